"""What the disks of a simulated mesh hold of its partitions, read without asking any core."""

from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import count, takewhile

import msgspec

from protocols.partitions.routes import peer_of
from protocols.partitions.storage.layout import (
    PEER_SPACE,
    REPLICA_PREFIX,
    ReplicaRecord,
    RowChanges,
    decode_stored,
    entry_decoder,
)
from protocols.partitions.storage.store import ChangeRows, Write
from protocols.raft.configuration import Configuration
from protocols.raft.storage import Entry
from protocols.tasks.records import TaskSnapshot
from protocols.tasks.rows import tables
from simulations.world.peer import SimulatedPeer
from simulations.world.store import StoreImage


class DiskReplica(msgspec.Struct, frozen=True):
    """One replica on a disk.

    Attributes:
        can_run: It is neither retired nor part of a restored copy.
    """

    record: ReplicaRecord
    rows: Mapping[bytes, bytes]
    log: Mapping[bytes, bytes]
    can_run: bool

    def unapplied(self) -> list[Entry]:
        """Return the entries that have not been applied to the rows."""
        entries = [decode_stored(value, Entry) for _, value in sorted(self.log.items())]
        return [entry for entry in entries if entry.index > self.record.applied.index]

    @property
    def is_complete(self) -> bool:
        """Whether it has had its first rows, from the founding or from a snapshot."""
        return self.record.applied.index > 0


def replicas_in(image: StoreImage, is_copy: bool = False) -> list[DiskReplica]:
    """Return the replicas in a store."""
    records = [
        decode_stored(value, ReplicaRecord)
        for key, value in sorted(image.rows.get(PEER_SPACE, {}).items())
        if key.startswith(REPLICA_PREFIX)
    ]
    return [
        DiskReplica(
            record,
            image.rows.get(record.rows_space, {}),
            image.rows.get(record.log.space, {}),
            can_run=not (record.is_retired or is_copy),
        )
        for record in records
    ]


def image_of(peer: SimulatedPeer) -> StoreImage:
    """Return what a peer's store holds now."""
    return peer.disk.store.copy()


def committed_keys(peers: Iterable[SimulatedPeer]) -> bytes:
    """Return the keys of all rows that the replicas at these peers have applied, in one string."""
    return b" ".join(
        key for peer in peers for replica in replicas_in(image_of(peer)) for key in replica.rows
    )


def committed_heads(peers: Iterable[SimulatedPeer], task: str) -> list[TaskSnapshot]:
    """Return a task without its steps, as each replica at these peers has applied it."""
    key = tables.prefix_of(task) + tables.HEAD
    heads = (_value_in(each.rows, key) for peer in peers for each in replicas_in(image_of(peer)))
    return [tables.head_decoder.decode(head).task for head in heads if head]


def _value_in(rows: Mapping[bytes, bytes], key: bytes) -> bytes:
    """Return a value, which may take several rows, or no bytes if there is none."""
    keys = takewhile(rows.__contains__, (tables.piece_key(key, number) for number in count()))
    return b"".join([rows[each] for each in keys])


def logged_heads(write: Write) -> Iterator[TaskSnapshot]:
    """Yield the tasks, without their steps, in the log entries that a write stores.

    A head that takes several rows, because it holds a large result, is left out.
    """
    rows = (
        row for each in write.operations if isinstance(each, ChangeRows) for row in each.changes
    )
    # Only the keys of a log, which are big-endian indexes, begin with NUL.
    entries = (decode_stored(r.value, Entry) for r in rows if r.key.startswith(b"\0") and r.value)
    for content in (entry_decoder.decode(entry.data) for entry in entries if entry.data):
        for row in content.changes if isinstance(content, RowChanges) else ():
            is_head = row.key.partition(b"\0")[2] == tables.HEAD
            is_whole = len(row.value or b"") < tables.PIECE_BYTES
            if is_head and is_whole and row.value and row.key.startswith(tables.TASKS):
                yield tables.head_decoder.decode(row.value).task


def has_committed_undo(peers: Iterable[SimulatedPeer], task: str) -> bool:
    """Return whether a replica at these peers has applied that a workflow's undo steps are due."""
    tasks = committed_heads(peers, task)
    statuses = filter(None, [each.status for each in tasks])
    return any(status.ending is not None and not status.falls_back for status in statuses)


class PartitionOnDisks:
    """All replicas of one partition.

    Attributes:
        replicas: All of them, whatever their generation.
        current: Those of the newest generation.
        configurations: Those that may be in force. The first is the newest one that a replica has
            applied, and the others are in logs after it.
    """

    def __init__(self, replicas: list[DiskReplica]) -> None:
        self.replicas = replicas
        newest = max((each.record.generation for each in replicas), default=None)
        self.current = [each for each in replicas if each.record.generation == newest]
        self.configurations = [Configuration()]
        if self.current:
            applied = max((each.record.applied for each in self.current), key=lambda at: at.index)
            later = [
                entry.configuration
                for replica in self.current
                for entry in replica.unapplied()
                if entry.configuration is not None and entry.index > applied.index
            ]
            self.configurations = list(dict.fromkeys([applied.configuration, *later]))

    @property
    def is_changing(self) -> bool:
        """Whether a change of its membership may be under way."""
        return len(self.configurations) > 1 or self.configurations[0].is_joint

    def missing(self, without: Container[bytes] = ()) -> set[bytes]:
        """Return the members that can never run again if the given peers are lost too."""
        members = {member for each in self.configurations for member in each.members}
        running = {each.record.replica for each in self.current if each.can_run}
        return {each for each in members if each not in running or peer_of(each) in without}

    def has_majority(self, without: Container[bytes] = ()) -> bool:
        """Return whether every possible set of voters keeps a majority without these peers."""
        missing = self.missing(without)
        return bool(self.current) and all(
            2 * len(missing.intersection(voters)) < len(voters) for voters in self._voter_sets()
        )

    def can_bear(self, without: Container[bytes]) -> bool:
        """Return whether it keeps a majority without these peers, even if learners are promoted."""
        smallest = min(map(len, self._voter_sets()), default=0)
        tolerated = max(1, (smallest - 1) // 2)
        return self.has_majority(without) and len(self.missing(without)) <= tolerated

    def _voter_sets(self) -> list[tuple[bytes, ...]]:
        return [
            half for each in self.configurations for half in (each.voters, each.outgoing) if half
        ]


def partitions_on(peers: Iterable[SimulatedPeer], count: int) -> list[PartitionOnDisks]:
    """Return the partitions as the disks of these peers hold them."""
    found: list[list[DiskReplica]] = [[] for _ in range(count)]
    for peer in peers:
        for replica in replicas_in(image_of(peer), peer.disk.is_store_a_copy):
            found[replica.record.partition].append(replica)
    return [PartitionOnDisks(replicas) for replicas in found]
