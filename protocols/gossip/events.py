"""What gossip tells the other machines, agents and people."""

import msgspec


class AnsweredIndirectly(msgspec.Struct, frozen=True, tag="gossip.answered-indirectly"):
    """A member answered a helper's ping and not this peer's, so the link to it may be cut."""

    peer: bytes
    helper: bytes


class PeerRevoked(msgspec.Struct, frozen=True, tag="gossip.peer-revoked"):
    """An authority ended a peer's credential; it may be this peer, or one never met.

    `kind` is ``revoked`` (its key, or this one credential), or ``issuer-revoked``.
    """

    peer: bytes
    name: str
    kind: str
    reason: str
    by: bytes


class CredentialOffered(msgspec.Struct, frozen=True, tag="gossip.credential-offered"):
    """A member has sent this peer a credential. Nothing of it has been checked."""

    by: bytes
    credential: bytes


class IssuerAdded(msgspec.Struct, frozen=True, tag="gossip.issuer-added"):
    """A root named a peer that may sign credentials until then, by the wall clock."""

    peer: bytes
    not_after_s: int


class RootRotated(msgspec.Struct, frozen=True, tag="gossip.root-rotated"):
    """A root has a successor, and retires then, by the wall clock."""

    root: bytes
    predecessor: bytes
    retires_s: int


class StatementsFull(msgspec.Struct, frozen=True, tag="gossip.statements-full"):
    """A statement was not kept: there is no room for more of this author. Told once."""

    author: bytes
