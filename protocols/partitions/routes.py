"""Who leads a partition and who holds its replicas, as far as a peer has heard.

A route is a hint. Acting on an outdated one costs a redirect, and never a wrong answer.
"""

from collections.abc import Iterable
from typing import Annotated

import msgspec

from protocols.partitions.parameters import PARTITIONS_LIMIT, REPLICAS_LIMIT
from protocols.wire import CountField

PEER_BYTES = 32
NONCE_BYTES = 8

PartitionField = Annotated[int, msgspec.Meta(ge=0, lt=PARTITIONS_LIMIT)]
ReplicaField = Annotated[
    bytes, msgspec.Meta(min_length=PEER_BYTES + NONCE_BYTES, max_length=PEER_BYTES + NONCE_BYTES)
]
"""A replica's id: the id of its peer, followed by a nonce that this peer drew."""
ReplicasField = Annotated[tuple[ReplicaField, ...], msgspec.Meta(max_length=REPLICAS_LIMIT)]


class Generation(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """Which life of a partition something belongs to. Each recovery starts a later one.

    A recovery takes its wall clock's second as the number, or the next number if that is higher.
    So of two recoveries that know nothing of each other the later one wins, as far as clocks agree.
    """

    number: CountField
    nonce: CountField


NO_GENERATION = Generation(0, 0)
"""It ranks below every generation that a partition can have."""
FIRST_GENERATION = Generation(1, 0)


class Route(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the leader of a partition says of it.

    Attributes:
        configuration_index: A committed log index at which these were the replicas.
        voters: While the voters change, both the old and the new ones.
    """

    partition: PartitionField
    generation: Generation
    term: CountField
    leader: ReplicaField
    configuration_index: CountField
    voters: ReplicasField
    learners: ReplicasField

    @property
    def replicas(self) -> tuple[bytes, ...]:
        """The ids of the voters and the learners."""
        return (*self.voters, *self.learners)

    def is_newer_than(self, other: "Route") -> bool:
        """Return whether this route replaces another one of the same partition."""
        mine = (self.generation, self.term, self.configuration_index)
        return mine > (other.generation, other.term, other.configuration_index)


def peer_of(replica: bytes) -> bytes:
    """Return the id of the peer that holds a replica."""
    return replica[:PEER_BYTES]


def peers_of(routes: Iterable[Route]) -> list[bytes]:
    """Return the peers that hold any replica of these routes, each once."""
    return list(dict.fromkeys([peer_of(each) for route in routes for each in route.replicas]))


def nonce_of(replica: bytes) -> bytes:
    """Return the part of a replica's id that its peer drew."""
    return replica[PEER_BYTES:]
