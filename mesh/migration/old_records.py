"""The records of journal version 1 that no peer writes any more.

Each peer's replicated tasks were a *shard*: a Raft group named by the peer's id, whose entries
were lists of task records. The machine ``custody`` stored this peer's replicas of shards. Only the
fields that the migration reads are declared, and the sizes are not limited: commit addc65ee wrote
groups with more learners than it would read back.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from protocols.tasks import records

CUSTODY = "custody"
DATA, PIECE, MEMBERS = 1, 2, 3
"""Kinds of entries: task records, a piece of them that the next entry continues, and members."""
DECODE_ERRORS = (msgspec.MsgspecError, RecursionError, UnicodeDecodeError)


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of a shard's log."""

    term: int
    kind: int
    data: bytes = b""


class Members(msgspec.Struct, frozen=True, array_like=True):
    """The peers that hold a shard."""

    voters: tuple[bytes, ...] = ()
    learners: tuple[bytes, ...] = ()


class ShardRecord(msgspec.Struct, frozen=True, array_like=True):
    """A record about one shard."""

    shard: bytes


class GroupRecord(ShardRecord, frozen=True, array_like=True, tag="group"):
    """Starts an empty replica. A peer with a wiped disk may have founded its shard twice."""

    founded: int
    life: int
    is_doubtful: bool
    members: Members


class EntriesRecord(ShardRecord, frozen=True, array_like=True, tag="entries"):
    """Entries that replace everything after the index `before`."""

    before: int
    entries: tuple[Entry, ...]


class PartRecord(ShardRecord, frozen=True, array_like=True, tag="part"):
    """A part of a snapshot. Offset 0 starts a new one."""

    offset: int
    data: bytes


class SnapshotRecord(ShardRecord, frozen=True, array_like=True, tag="snapshot"):
    """The parts are complete, and replace the entries up to `index`."""

    index: int
    term: int
    members: Members


class DroppedRecord(ShardRecord, frozen=True, array_like=True, tag="dropped"):
    """The peer gave up its replica."""


class KnownRecord(ShardRecord, frozen=True, array_like=True, tag="known"):
    """The holders of a shard, as a peer that need not be one of them was told."""

    term: int
    holders: tuple[bytes, ...]


class TermRecord(ShardRecord, frozen=True, array_like=True, tag="term"):
    """A term and a vote, which do not matter once all peers are stopped."""


class DoubtRecord(ShardRecord, frozen=True, array_like=True, tag="doubt"):
    """Whether the replica may vote, which does not matter either."""


class ClockRecord(ShardRecord, frozen=True, array_like=True, tag="clock"):
    """How far the leader's clock was ahead. Partitions use their leader's own clock."""


class TasksCopiedRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.copied"):
    """Unreplicated tasks were proposed to the peer's shard, or are certain to be in it."""

    tasks: tuple[str, ...]
    is_certain: bool = False


custody_decoder: msgspec.msgpack.Decoder[ShardRecord] = msgspec.msgpack.Decoder(
    GroupRecord | EntriesRecord | PartRecord | SnapshotRecord | DroppedRecord | KnownRecord
    | TermRecord | DoubtRecord | ClockRecord
)  # fmt: skip
task_decoder: msgspec.msgpack.Decoder[msgspec.Struct] = msgspec.msgpack.Decoder(
    records.TasksRecorded | records.AttemptsRecorded | records.AttemptsEnded | records.EndsRecorded
    | records.SnapshotsRecorded | records.TasksRedrivenRecorded | records.StepsRecorded
    | records.QuestionsToldRecorded | records.AccountsRecorded | TasksCopiedRecorded
)  # fmt: skip


class Reader:
    """Decodes records, and counts those that it has to skip.

    Attributes:
        skipped: How many records could not be read or applied.
    """

    def __init__(self) -> None:
        self.skipped = 0

    def decode(
        self, decoder: msgspec.msgpack.Decoder[Any], encoded: Iterable[bytes | msgspec.Raw]
    ) -> Iterator[Any]:
        """Yield the records that decode."""
        for data in encoded:
            try:
                yield decoder.decode(data)
            except DECODE_ERRORS:
                self.skipped += 1
