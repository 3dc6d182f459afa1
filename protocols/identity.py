"""Who a peer is: an Ed25519 key, and what it signs under which domain.

A peer's id is its public key. Signatures cover `domain`, the mesh's id and the
bytes; each kind of message has a domain of its own (its tag), so that nothing
signed for one purpose, or in one mesh, can be shown for another.

Pure: secrets come from `entropy`, which the caller passes in.
"""

import base64
import hashlib
from functools import lru_cache
from typing import Protocol

from protocols import ed25519

PEER_ID_BYTES = 32
SIGNATURE_BYTES = 64
VERIFIED_MEMO_LIMIT = 16_384
MEMO_KEY_BYTES = 24
TEXTS_LIMIT = 1024
"""Ids whose text is kept."""


class Keyring(Protocol):
    """Signs as one peer, and verifies anybody's signatures."""

    @property
    def peer(self) -> bytes:
        """The id of the peer that signs."""

    def sign(self, domain: str, body: bytes) -> bytes:
        """Returns the signature of `body` under `domain`."""

    def verify(self, domain: str, author: bytes, body: bytes, signature: bytes) -> bool:
        """Returns whether `author` signed `body` under `domain`. This never raises."""


@lru_cache(maxsize=TEXTS_LIMIT)
def text_id(peer: bytes) -> str:
    """Formats a peer id for people and scripts, as lower-case base32 without padding."""
    return base64.b32encode(peer).decode().rstrip("=").lower()


def peer_of_text(text: str) -> bytes:
    """Parses a text id into a peer id.

    Raises:
        ValueError: it is not one.
    """
    peer = base64.b32decode(text.upper() + "=" * (-len(text) % 8))
    if len(peer) != PEER_ID_BYTES:
        raise ValueError(f"a peer id has {PEER_ID_BYTES} bytes, not {len(peer)}")
    return peer


def short_id(peer: bytes) -> str:
    """Returns the first eight characters of a text id, for display and never for comparing."""
    return text_id(peer[:5])


def signed_bytes(mesh: bytes, domain: str, body: bytes) -> bytes:
    """Returns the bytes to sign: an unambiguous encoding of domain, mesh and body."""
    prefix = f"stigmesh/{domain}".encode()
    return len(prefix).to_bytes(2, "big") + prefix + mesh + hashlib.sha256(body).digest()


class Ed25519Keyring:
    """The production keyring: one private key, and a memo of signatures found good.

    The memo is bounded (`VERIFIED_MEMO_LIMIT`), and holds only successes: a
    flood of bad signatures cannot push out what is known.
    """

    def __init__(self, seed: bytes, mesh: bytes) -> None:
        """Takes the 32-byte private seed and the 32-byte id of the mesh (its root public key)."""
        assert len(seed) == PEER_ID_BYTES, "an Ed25519 seed has 32 bytes"
        self._mesh = mesh
        self._peer, self._sign = ed25519.signer(seed)
        self._memo = _Memo()

    @property
    def peer(self) -> bytes:
        """The public key."""
        return self._peer

    def sign(self, domain: str, body: bytes) -> bytes:
        """Signs `body` under `domain` with Ed25519, and remembers the signature as valid."""
        covered = signed_bytes(self._mesh, domain, body)
        signature = self._sign(covered)
        self._memo.add(_memo_key(self._peer, signature, covered))
        return signature

    def verify(self, domain: str, author: bytes, body: bytes, signature: bytes) -> bool:
        """Returns whether `author` signed `body` under `domain`, and caches the answer."""
        if len(author) != PEER_ID_BYTES or len(signature) != SIGNATURE_BYTES:
            return False
        covered = signed_bytes(self._mesh, domain, body)
        memo_key = _memo_key(author, signature, covered)
        if memo_key in self._memo:
            return True
        if not ed25519.is_valid(author, signature, covered):
            return False
        self._memo.add(memo_key)
        return True


class _Memo:
    """A bounded set of keys, each in the one place that it has: a newer one there replaces it.

    All are in one piece of memory. An object for each, made among others and kept for longer,
    would keep the memory of all around it from being given back.
    """

    def __init__(self) -> None:
        self._keys = bytearray(VERIFIED_MEMO_LIMIT * MEMO_KEY_BYTES)

    def __contains__(self, key: bytes) -> bool:
        return self._keys[self._place(key)] == key

    def add(self, key: bytes) -> None:
        self._keys[self._place(key)] = key

    def _place(self, key: bytes) -> slice:
        start = int.from_bytes(key[:4]) % VERIFIED_MEMO_LIMIT * MEMO_KEY_BYTES
        return slice(start, start + MEMO_KEY_BYTES)


def _memo_key(author: bytes, signature: bytes, covered: bytes) -> bytes:
    return hashlib.blake2b(author + signature + covered, digest_size=MEMO_KEY_BYTES).digest()
