"""Credential chains for tests that need nothing special of them."""

from protocols.credentials import (
    NO_CURVE,
    ROLE_ISSUER,
    ROLE_PEER,
    Credential,
    encode_chain,
    issue,
)
from protocols.identity import Keyring


def make_chain(
    mesh: bytes, signer: Keyring, peer: bytes, *roles: str, ends_s: int = 2**40
) -> bytes:
    """A peer's chain by a key that names itself the issuer, as a mesh's root may."""

    def said(subject: bytes, *roles: str) -> Credential:
        return Credential(mesh, subject, NO_CURVE, roles, (), 0, ends_s, 1)

    issuer, named = said(signer.peer, ROLE_ISSUER), said(peer, ROLE_PEER, *roles)
    return encode_chain(issue(signer, issuer), issue(signer, named))
