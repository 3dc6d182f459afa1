"""A member's report of the secret keys in its mesh folder, so that stolen keys can be revoked.

Whoever takes a host's disk has every key in that folder. A member proves each key that it names,
by signing its own id with it. Otherwise a liar could have others' keys revoked along with its own.
"""

import msgspec

from protocols.identity import Keyring
from protocols.wire import PeerIdField, SignatureField

DOMAIN = "key-held"


class HeldKey(msgspec.Struct, frozen=True, array_like=True):
    """A proof that a peer holds a secret key: the public key, and its signature of the peer id."""

    key: PeerIdField
    signature: SignatureField


class HeldKeys(msgspec.Struct, frozen=True, array_like=True):
    """The keys in a member's folder, besides its own.

    Attributes:
        first_peer: The key of the folder's first peer, which ties the folder's peers together.
            That peer itself leaves it out.
        issuer: The folder's ``issuer.key``.
        has_root: A root key is there. This is not proved, because it only leads to advice.
    """

    first_peer: HeldKey | None = None
    issuer: HeldKey | None = None
    has_root: bool = False


def prove(held: Keyring, holder: bytes) -> HeldKey:
    """Sign the id of `holder` with the key `held`, to prove that this peer has that key."""
    return HeldKey(held.peer, held.sign(DOMAIN, holder))


def is_proved(held: HeldKey, holder: bytes, keyring: Keyring) -> bool:
    """Return whether the key in `held` has validly signed the id of `holder`."""
    return keyring.verify(DOMAIN, held.key, holder, held.signature)
