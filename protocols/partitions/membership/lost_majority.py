"""Deciding which partitions have lost their majority, and from which replica each is recovered."""

import enum
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from protocols.partitions.routes import Generation, PartitionField, ReplicaField, peer_of
from protocols.raft.configuration import Configuration
from protocols.raft.quorum import is_quorum
from protocols.wire import CountField


class Condition(enum.Enum):
    """Whether a replica can be read. One that has a leader is not checked, and counts as sound."""

    SOUND = 0
    UNCHECKED = 1
    DAMAGED = 2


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
    condition: Condition = Condition.SOUND

    @property
    def progress(self) -> tuple[Generation, int, int]:
        """How up to date its log is. A higher value is better."""
        return self.generation, self.last_term, self.last_index


class LostPartition(msgspec.Struct, frozen=True):
    """A partition whose replicas at the peers that answered are no majority.

    Attributes:
        best: The most up-to-date replica that is not known to be damaged, if there is one.
        missing: The peers whose voters did not answer, or have been wiped or retired.
        damaged: The peers whose replicas would be better than that one, but are damaged.
    """

    partition: int
    best: HeldReplica | None
    missing: tuple[bytes, ...] = ()
    damaged: tuple[bytes, ...] = ()


def lost_partitions(count: int, replicas: Iterable[HeldReplica]) -> list[LostPartition]:
    """Return the partitions that cannot elect a leader from among these replicas."""
    held = by_partition(replicas)
    lost = []
    for partition in range(count):
        if partition not in held:
            lost.append(LostPartition(partition, None))
            continue
        running = {each.replica for each in held[partition] if not each.is_retired}
        configuration = best_of(held[partition]).configuration
        if not is_quorum(configuration, running):
            voters = {*configuration.voters, *configuration.outgoing}
            missing = sorted({peer_of(voter) for voter in voters - running})
            best, damaged = best_readable(held[partition])
            lost.append(LostPartition(partition, best, tuple(missing), damaged))
    return lost


def best_readable(replicas: Sequence[HeldReplica]) -> tuple[HeldReplica | None, tuple[bytes, ...]]:
    """Return the best replica that is not damaged, and the peers of those that are ahead of it."""
    readable = [each for each in replicas if each.condition is not Condition.DAMAGED]
    best = best_of(readable) if readable else None
    ahead = [each for each in replicas if best is None or each.progress > best.progress]
    return best, tuple(sorted({peer_of(each.replica) for each in ahead}))


def by_partition(replicas: Iterable[HeldReplica]) -> Mapping[int, list[HeldReplica]]:
    """Group replicas by their partitions."""
    held: dict[int, list[HeldReplica]] = {}
    for replica in replicas:
        held.setdefault(replica.partition, []).append(replica)
    return held


def best_of(replicas: Sequence[HeldReplica]) -> HeldReplica:
    """Return the most up-to-date replica.

    Of equal ones it prefers a voter, and then one that is not retired.
    """

    def rank(each: HeldReplica) -> tuple[tuple[Generation, int, int], bool, bool, bytes]:
        is_voter = each.configuration.is_voter(each.replica)
        return each.progress, is_voter, not each.is_retired, each.replica

    return max(replicas, key=rank)
