"""Describes a peer's replicas and routes to the commands that start, remove and recover peers."""

from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from mesh.local.ipc.one_shot_request import ask
from protocols.partitions.replica.status import ReplicaStatus
from protocols.partitions.routes import Route

if TYPE_CHECKING:
    from protocols.partitions.partitions import Partitions

VERB = "replication"


class Replication(msgspec.Struct, frozen=True):
    """A peer's report of its own replicas, and of each partition's leader and replicas (routes).

    Attributes:
        partitions: How many partitions the mesh has, or 0 if the peer has not heard of them yet.
        replication: How many voters each has if there are enough peers, or 0 likewise.
        may_hold_replicas: Whether the peer's credential has that right, and it does not decline
            them.
        preferred: The replicas that should lead their partitions.
    """

    peer: bytes
    partitions: int
    replication: int
    replicas: list[ReplicaStatus]
    routes: list[Route]
    may_hold_replicas: bool = True
    preferred: list[bytes] = []

    def route(self, partition: int) -> Route | None:
        """Return the route of a partition, if the peer has heard one."""
        return next((each for each in self.routes if each.partition == partition), None)


def describe_replication(peer: bytes, partitions: "Partitions") -> object:
    """Return this peer's replicas and routes as plain values, for the request ``replication``."""
    routes = [route for each in range(partitions.count) if (route := partitions.route(each))]
    state = Replication(
        peer,
        partitions.count,
        partitions.replication,
        partitions.status(),
        routes,
        not (partitions.lacks_right(peer) or partitions.declines(peer)),
        [partitions.preferred_leader(route) for route in routes],
    )
    return msgspec.to_builtins(state, builtin_types=[bytes])


def ask_replication(socket: Path, timeout_s: float) -> Replication:
    """Ask the peer at a local socket for its replicas and the routes that it knows.

    Raises:
        NoAnswer: It does not answer.
        QuestionRefused: It refuses.
    """
    return msgspec.convert(ask(socket, VERB, timeout_s=timeout_s), Replication)
