"""The text of an access token: its proof and its secret. No error quotes it."""

import base64
import hashlib
import hmac
from contextlib import suppress
from typing import NamedTuple

import msgspec

from mesh.local.grants import TOKEN_LIMIT, TOKEN_PREFIX, Grant
from protocols.identity import SIGNATURE_BYTES, Keyring
from protocols.tasks.rows.tables import UNREADABLE
from protocols.tokens.proofs import (
    INVALID,
    Token,
    read_description,
    unauthorized,
    verify_proof,
)
from protocols.trust import Trust

SECRET_BYTES = 32


class Bearer(NamedTuple):
    """A verified token, with its grant and its issuer's proof but without its secret."""

    token: Token
    grant: Grant
    proof: bytes


def hash_of(secret: bytes) -> bytes:
    """Return the SHA-256 hash of a token's secret, which the signed description stores."""
    return hashlib.sha256(secret).digest()


def text_of(proof: bytes, secret: bytes) -> str:
    """Encode a token's proof and secret as the text that its holder presents."""
    return TOKEN_PREFIX + base64.urlsafe_b64encode(proof + secret).decode().rstrip("=")


def grant_of(token: Token) -> Grant | None:
    """Return a token's grant, or None if it has anything that this release cannot enforce."""
    try:
        grant = msgspec.msgpack.decode(token.description.grant, type=Grant)
        grant.check()
    except (*UNREADABLE, ValueError):
        return None
    return msgspec.structs.replace(grant, id=token.id)


def _parts(text: str) -> tuple[bytes, bytes]:
    """Return the proof and the secret of a text, or no bytes if it cannot be a token."""
    data = b""
    if len(text) <= TOKEN_LIMIT:
        with suppress(ValueError):
            data = base64.urlsafe_b64decode(text.removeprefix(TOKEN_PREFIX) + "==")
    return data[:-SECRET_BYTES], data[-SECRET_BYTES:]


def names_prefixes(text: str) -> bool:
    """Return whether a token's text grants any blackboard prefix, without verifying the token."""
    token = read_description(_parts(text)[0][:-SIGNATURE_BYTES])
    grant = None if token is None else grant_of(token)
    return grant is not None and grant != grant.without_board()


def verify_text(text: str, trust: Trust, keyring: Keyring) -> Bearer:
    """Verify that a text is a token of this mesh, which may have ended.

    Raises:
        Refused: Unauthorized.
    """
    proof, secret = _parts(text)
    token = verify_proof(proof, trust, keyring)
    has_secret = hmac.compare_digest(hash_of(secret), token.description.secret_hash)
    # A token has one spelling, because a gateway counts connections and streams by the text.
    if not has_secret or text_of(proof, secret) != text or (grant := grant_of(token)) is None:
        raise unauthorized(INVALID)
    return Bearer(token, grant, proof)
