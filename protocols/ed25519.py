"""Makes and verifies Ed25519 signatures, and accepts exactly those that OpenSSL accepts.

Libraries disagree about some signatures that only a dishonest signer makes (Chalkias, Garillot and
Nikolaenko, "Taming the many EdDSAs", 2020). Peers must not, because one would blame another for
passing on a signature that it had found good.

libsodium takes half of OpenSSL's time, so it is asked first. It rejects keys and commitments of
small order, which OpenSSL accepts, so OpenSSL has the last word on whatever libsodium rejects. Some
builds of libsodium multiply by the cofactor, and so accept more than OpenSSL. Those are not used.

Signing is deterministic, so all libraries agree about it, and libsodium is quicker at that too.
"""

from collections.abc import Callable
from functools import cache

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

PROBE_KEY = bytes.fromhex("3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29")
PROBE_SIGNATURE = bytes.fromhex(
    "feaf9d07b868cc52786305312c376563c622b0386a10d105e3c1501b28d65f7e"
    "318814e3ab3fe9b851515fcf7dfb455f4a28a5fb9011fba4df8f84c8248eac07"
)
"""A signature of the empty message that is valid only after a multiplication by the cofactor."""

Verifier = Callable[[bytes, bytes, bytes], bool]


def signer(seed: bytes) -> tuple[bytes, Callable[[bytes], bytes]]:
    """Return the public key of a private seed, and a function that signs messages with it.

    The function cannot be pickled, so the seed can never get into a flight recording.
    """
    key = Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()
    return key, lambda message: _crypto_sign()(message, seed + key)[:64]


def is_valid(key: bytes, signature: bytes, message: bytes) -> bool:
    """Return whether a signature of 64 bytes was made with a key of 32 bytes for a message."""
    assert (len(key), len(signature)) == (32, 64), "libsodium does not check these lengths"
    quick = _libsodium()
    if quick is not None and quick(key, signature, message):
        return True
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


@cache
def _crypto_sign() -> Callable[[bytes, bytes], bytes]:
    """Return libsodium's function for signing. Commands that sign nothing never load it."""
    from nacl.bindings import crypto_sign

    return crypto_sign


@cache
def _libsodium() -> Verifier | None:
    """Return libsodium's check, if it may be used. Commands that verify nothing never load it."""
    from nacl.bindings import crypto_sign_open
    from nacl.exceptions import BadSignatureError

    def accepts(key: bytes, signature: bytes, message: bytes) -> bool:
        try:
            crypto_sign_open(signature + message, key)
        except BadSignatureError:
            return False
        return True

    return None if accepts(PROBE_KEY, PROBE_SIGNATURE, b"") else accepts
