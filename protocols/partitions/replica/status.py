"""What a peer can say about its own replicas."""

import msgspec

from protocols.partitions.membership.lost_majority import HeldReplica
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.routes import Generation
from protocols.raft.configuration import Configuration
from protocols.raft.replica import Replica, Role


class ReplicaStatus(msgspec.Struct, frozen=True):
    """One replica at this peer.

    Attributes:
        role: ``leader``, ``follower``, ``candidate``, ``learner``, ``starting`` or ``retired``.
        lag: At a leader, by how many committed entries each follower is behind.
        last_term: With `generation` and `last_index`, this says which replica a partition should
            be recovered from: the complete one for which they are highest.
        voters: The voters of its latest configuration.
        leader: The replica that it follows or is, or None if it knows of no leader.
    """

    partition: int
    replica: bytes
    generation: Generation
    role: str
    term: int
    applied_index: int
    commit_index: int
    lag: tuple[tuple[bytes, int], ...]
    is_retired: bool
    is_complete: bool
    last_term: int
    last_index: int
    voters: tuple[bytes, ...] = ()
    leader: bytes | None = None

    @property
    def progress(self) -> tuple[Generation, int, int]:
        """How up to date its log is. A higher value is better."""
        return self.generation, self.last_term, self.last_index


def status_of(stored: StoredReplica, raft: Replica | None) -> ReplicaStatus:
    """Describe a replica. `raft` is None unless it is running."""
    record = stored.record
    commit_index = record.applied.index if raft is None else raft.commit_index
    lag: list[tuple[bytes, int]] = []
    if raft is None:
        role = "retired" if record.is_retired else "starting"
    elif raft.role is Role.LEADER:
        role = "leader"
        for follower, progress in raft.followers.items():
            lag.append((follower, max(0, commit_index - progress.match_index)))
    elif raft.role is not Role.FOLLOWER:
        role = "candidate"
    else:
        role = "follower" if raft.configuration.is_voter(raft.id) else "learner"
    _, last_term, last_index = stored.progress
    return ReplicaStatus(
        record.partition,
        record.replica,
        record.generation,
        role,
        record.hard_state.term,
        record.applied.index,
        commit_index,
        tuple(lag),
        record.is_retired,
        stored.is_complete,
        last_term,
        last_index,
        _configuration_of(stored, raft).voters,
        None if raft is None else raft.leader,
    )


def held_replica(stored: StoredReplica, raft: Replica | None) -> HeldReplica:
    """Describe a complete replica for a recovery. `raft` is None unless it is running."""
    record, configuration = stored.record, _configuration_of(stored, raft)
    return HeldReplica(
        record.partition,
        record.replica,
        *stored.progress,
        configuration,
        record.is_retired,
        stored.condition,
    )


def _configuration_of(stored: StoredReplica, raft: Replica | None) -> Configuration:
    return stored.configuration if raft is None else raft.configuration
