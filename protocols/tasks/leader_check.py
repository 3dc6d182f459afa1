"""The request by which a peer learns that it still leads, and that its commits so far are safe."""

import msgspec

from protocols.machine import Now
from protocols.tasks.custodian import Custodian
from protocols.tasks.replication.partition import Partition


class ConfirmLeader(msgspec.Struct, frozen=True, array_like=True, tag="leader.confirm"):
    """Asks who leads a partition."""


class ConfirmedLeader(msgspec.Struct, frozen=True, array_like=True):
    """The peer that a majority has confirmed."""

    peer: bytes


def confirm_leader(
    custodian: Custodian, partition: Partition, request: ConfirmLeader, now: Now
) -> ConfirmedLeader:
    """Name this peer. Like every answer, it leaves only after a majority has confirmed it."""
    return ConfirmedLeader(custodian.peer)
