"""The signed part of an access token, which shows what an issuer has granted.

A proof is an encoded `Description`, followed by the issuer's signature of it. It holds only a hash
of the token's secret, so a peer that is shown a proof cannot connect with it.
"""

from typing import Annotated, NamedTuple

import msgspec

from protocols.credentials import (
    CLOCK_TOLERANCE_S,
    CREDENTIAL_DOMAIN,
    ROLE_ISSUER,
    SUCCESSIONS_LIMIT,
    Credential,
    SignedCredential,
    Succession,
)
from protocols.errors import Refused
from protocols.identity import SIGNATURE_BYTES, Keyring
from protocols.machine import SECOND_NS
from protocols.succession import shown
from protocols.tasks.rows.tables import UNREADABLE
from protocols.tokens.rows import REVOKED, SUSPENDED, UNKNOWN, id_of
from protocols.trust import ISSUER_REVOKED, Trust
from protocols.wire import NameField, encode

DOMAIN = "access-token"
PROOF_BYTES = 3072
ProofField = Annotated[bytes, msgspec.Meta(max_length=PROOF_BYTES)]
Seconds = Annotated[int, msgspec.Meta(ge=0, le=2**36)]
INVALID, EXPIRED = "invalid", "expired"
ISSUER_EXPIRED, ROOT_RETIRED = "issuer-expired", "root-retired"
_REASONS = {
    INVALID: "is not an access token of this mesh; check that it is complete, or ask for a new one",
    EXPIRED: "has expired; ask for a new one",
    REVOKED: "has been revoked; ask for a new one",
    UNKNOWN: "is not in this mesh's registry; ask for a new one",
    SUSPENDED: "is suspended, because the mesh's data was recovered or restored; ask an operator "
    "to run `mesh token resume`, or ask for a new one",
    ISSUER_REVOKED: "was signed by an issuer that has been revoked; ask for a new one",
    ISSUER_EXPIRED: "was signed by an issuer whose credential has expired; ask for a new one",
    ROOT_RETIRED: "goes back to a root key that has been retired; ask for a new one",
}


class Description(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The content of an access token that its issuer signs.

    Attributes:
        grant: An encoded `mesh.local.grants.Grant`, without its id, which is a hash of all this.
        roots: How the issuer's root became one, for a peer that has not heard of it yet.
        is_exact: It has only the rights that it names. A token of an earlier release may also put
            blobs, give scores and end its principal's chains.
    """

    grant: bytes
    created_s: Seconds
    secret_hash: bytes
    issuer: SignedCredential
    roots: Annotated[tuple[Succession, ...], msgspec.Meta(max_length=SUCCESSIONS_LIMIT)]
    is_exact: bool = False


class Claims(msgspec.Struct, frozen=True):
    """The part of an access token's grant that leaders check, such as its principal and roles."""

    name: NameField
    principal: NameField
    person: NameField
    roles: tuple[NameField, ...]
    expiry: Seconds
    read_only: bool


class Token(NamedTuple):
    """An access token's decoded description, with its id, claims and issuer's credential."""

    id: str
    claims: Claims
    issuer: Credential
    description: Description

    def why_ended(self, trust: Trust, wall_ns: int) -> str:
        """Return why the token is invalid whatever the registry says, such as expiry, or ""."""
        wall_s, retires_s = wall_ns // SECOND_NS, trust.roots.get(self.description.issuer.signer)
        if wall_s >= self.claims.expiry:
            return EXPIRED
        if trust.is_issuer_revoked(self.issuer):
            return ISSUER_REVOKED
        if retires_s is not None and wall_s > retires_s + CLOCK_TOLERANCE_S:
            return ROOT_RETIRED
        return ISSUER_EXPIRED if wall_s > self.issuer.not_after_s + CLOCK_TOLERANCE_S else ""


def unauthorized(reason: str) -> Refused:
    """Return the `Unauthorized` error for a token's state or for a reason from `why_ended`."""
    return Refused("Unauthorized", f"the token {_REASONS.get(reason, _REASONS[INVALID])}")


def sign_proof(description: Description, issuer: Keyring) -> bytes:
    """Return a new token's proof: its encoded description, followed by the issuer's signature."""
    body = encode(description)
    return body + issuer.sign(DOMAIN, body)


def read_description(body: bytes) -> Token | None:
    """Decode a description without verifying anything, or return None if it is not one."""
    try:
        description = msgspec.msgpack.decode(body, type=Description)
        claims = msgspec.msgpack.decode(description.grant, type=Claims)
        issuer = msgspec.msgpack.decode(description.issuer.body, type=Credential)
    except UNREADABLE:
        return None
    return Token(id_of(claims.name, body), claims, issuer, description)


def verify_proof(proof: bytes, trust: Trust, keyring: Keyring) -> Token:
    """Return the token that an issuer of this mesh has signed. `Token.why_ended` is not checked.

    Raises:
        Refused: Unauthorized.
    """
    body, signature = proof[:-SIGNATURE_BYTES], proof[-SIGNATURE_BYTES:]
    if len(proof) <= PROOF_BYTES and (token := read_description(body)) is not None:
        issuer, named = token.issuer, token.description.issuer
        if (
            issuer.mesh == trust.mesh
            and ROLE_ISSUER in issuer.roles
            and named.signer in shown(token.description.roots, trust.mesh, trust.roots, keyring)
            and keyring.verify(CREDENTIAL_DOMAIN, named.signer, named.body, named.signature)
            and keyring.verify(DOMAIN, issuer.subject, body, signature)
        ):
            return token
    raise unauthorized(INVALID)
