"""The request by which a peer learns that it still leads, and that its commits so far are safe."""

import msgspec


class ConfirmLeader(msgspec.Struct, frozen=True, array_like=True, tag="leader.confirm"):
    """Asks a partition's leader to have a majority confirm that it still leads."""


class ConfirmedLeader(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `ConfirmLeader`: the peer that a majority has confirmed as the leader."""

    peer: bytes
