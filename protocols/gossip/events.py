"""The events that gossip reports to the other state machines, agents and operators."""

import msgspec


class AnsweredIndirectly(msgspec.Struct, frozen=True, tag="gossip.answered-indirectly"):
    """A member answered a helper's ping and not this peer's, so the link to it may be cut."""

    peer: bytes
    helper: bytes


class PeerRevoked(msgspec.Struct, frozen=True, tag="gossip.peer-revoked"):
    """An authority has revoked a peer's credential. The peer may be this one, or an unknown one.

    `kind` is ``revoked`` (its key, or this one credential), or ``issuer-revoked``.
    """

    peer: bytes
    name: str
    kind: str
    reason: str
    by: bytes


class CredentialOffered(msgspec.Struct, frozen=True, tag="gossip.credential-offered"):
    """A member has sent this peer a new credential, which nobody has verified yet."""

    by: bytes
    credential: bytes


class IssuerAdded(msgspec.Struct, frozen=True, tag="gossip.issuer-added"):
    """A root has appointed `peer` as an issuer of credentials until `not_after_s` (wall clock)."""

    peer: bytes
    not_after_s: int


class RootRotated(msgspec.Struct, frozen=True, tag="gossip.root-rotated"):
    """The key `root` succeeds the root `predecessor`, which retires at `retires_s` (wall clock)."""

    root: bytes
    predecessor: bytes
    retires_s: int


class StatementsFull(msgspec.Struct, frozen=True, tag="gossip.statements-full"):
    """A statement was dropped, because the limit on its author's statements has been reached.

    Gossip emits this event only once.
    """

    author: bytes
