"""Deciding which partitions have lost their majority, and from which replica each is recovered."""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from protocols.partitions.routes import Generation, PartitionField, ReplicaField, peer_of
from protocols.raft.configuration import Configuration
from protocols.raft.quorum import is_quorum
from protocols.wire import CountField


class HeldReplica(msgspec.Struct, frozen=True, array_like=True):
    """A replica that has a state of its partition, as its peer reports it.

    Attributes:
        configuration: The latest one that it knows.
    """

    partition: PartitionField
    replica: ReplicaField
    generation: Generation
    last_term: CountField
    last_index: CountField
    configuration: Configuration
    is_retired: bool

    @property
    def progress(self) -> tuple[Generation, int, int]:
        """How up to date its log is. A higher value is better."""
        return self.generation, self.last_term, self.last_index


class LostPartition(msgspec.Struct, frozen=True):
    """A partition whose replicas at the peers that answered are no majority.

    Attributes:
        best: The most up-to-date replica, or None if none has survived.
        missing: The peers whose voters did not answer, or have been wiped or retired.
    """

    partition: int
    best: HeldReplica | None
    missing: tuple[bytes, ...] = ()


def lost_partitions(count: int, replicas: Iterable[HeldReplica]) -> list[LostPartition]:
    """Return the partitions that cannot elect a leader from among these replicas."""
    held = by_partition(replicas)
    lost = []
    for partition in range(count):
        if partition not in held:
            lost.append(LostPartition(partition, None))
            continue
        best = best_of(held[partition])
        running = {each.replica for each in held[partition] if not each.is_retired}
        configuration = best.configuration
        if not is_quorum(configuration, running):
            voters = {*configuration.voters, *configuration.outgoing}
            missing = sorted({peer_of(voter) for voter in voters - running})
            lost.append(LostPartition(partition, best, tuple(missing)))
    return lost


def by_partition(replicas: Iterable[HeldReplica]) -> Mapping[int, list[HeldReplica]]:
    """Group replicas by their partitions."""
    held: dict[int, list[HeldReplica]] = {}
    for replica in replicas:
        held.setdefault(replica.partition, []).append(replica)
    return held


def best_of(replicas: Sequence[HeldReplica]) -> HeldReplica:
    """Return the most up-to-date replica.

    Of equal ones it prefers a voter, and then one that is not retired, because the log of a retired
    replica may be damaged without its peer having noticed.
    """

    def rank(each: HeldReplica) -> tuple[tuple[Generation, int, int], bool, bool, bytes]:
        is_voter = each.configuration.is_voter(each.replica)
        return each.progress, is_voter, not each.is_retired, each.replica

    return max(replicas, key=rank)
