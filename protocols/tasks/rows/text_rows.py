r"""The rows of one partition's text index; see docs/reference/formats.md.

    x/\0SKILL                 a `Progress`: the skill has an index
    x/HASH p\0POSITION        a *pending* task, which is in no segment yet, with its weight
    x/HASH m\0POSITION        the number of the segment that a task is a member of
    x/HASH s\0TIME NUMBER     a `Summary` of a segment, the newest first
    x/HASH r\0NUMBER          its `Roster`
    x/HASH b\0NUMBER ROW      some of its slices
    x/HASH d\0NUMBER          it has members that have been loaded or deleted since

The index only rules tasks out (`bloom_filters.py`). Those that remain are read and searched like
any others, so a search finds the same tasks with it as without it.

Only tasks that have ended and are paged out are indexed, so their text cannot change. Paging a task
out or in, or deleting it, changes at most three small rows. `search/text_indexer.py` does the rest.

Invariants:
    text-index-is-complete: every ended, listed and paged-out task of a skill with an index is
        pending, is a member of a segment, or is older than the backfill has got. No other task is
        pending or a member.
"""

from functools import lru_cache
from hashlib import blake2b
from typing import Annotated, TypeVar

import msgspec

from protocols.tasks.rows import index, tables
from protocols.tasks.rows.bloom_filters import (
    ROWS,
    SLICES_PER_ROW,
    VALUE_BYTES,
    rows_of,
    slice_in,
)
from protocols.tasks.rows.index import (
    NUMBER_LIMIT,
    PagedOut,
    Position,
    entry_key,
    listed_key,
    parsed_listed,
)
from protocols.tasks.rows.kinds import Kind
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.state.task import FINISHED, Task
from protocols.wire import encode

TEXT = b"x/"
PENDING, MEMBERS, SUMMARIES, ROSTERS, SLICES, STALE = b"p", b"m", b"s", b"r", b"b", b"d"
SEGMENT_TASKS, SEGMENT_BYTES = 512, 1024 * 1024
"""This many pending tasks weigh at least this much, which by default starts a segment."""
COLUMNS_LIMIT = 4096
"""No task has more columns, because only values of a limited size are searched."""

Value = TypeVar("Value")


class Unusable(Exception):
    """An index cannot serve a request, for example because one of its rows cannot be read."""


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The state of a skill's text index: its backfill, its segments, and whether it is dropped.

    Attributes:
        backfill: Tasks before this position may be missing from it. None if none are.
        segments: How many segments have been built.
        is_dropped: Whether it is being deleted, and is neither used nor kept up to date.
    """

    backfill: Position | None = (NUMBER_LIMIT, "")
    segments: int = 0
    is_dropped: bool = False


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """The header of a segment, which is a batch of ended tasks that were indexed together.

    A text search reads it before any of the segment's Bloom filters.

    Attributes:
        oldest: When the segment's oldest task was accepted.
        unread: The versions of the skill whose values were left out, as they may be sensitive. If
            these values have become searchable, a search cannot rely on the filters.
    """

    number: int
    oldest: int
    unread: tuple[str, ...] = ()


class Member(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A task in a segment, which is a batch of tasks that were added to a text index together.

    `columns` is the number of its Bloom filters, and is all that remains of a removed task.
    """

    columns: Annotated[int, msgspec.Meta(ge=1, le=COLUMNS_LIMIT)]
    position: Position | None = None
    state: str = ""
    is_root: bool = False
    is_workflow: bool = False


class Roster(msgspec.Struct, frozen=True, array_like=True):
    """The tasks in one batch (segment) of a text index, in the order of their Bloom filters.

    `newest` is when the newest of them was accepted.
    """

    newest: int
    members: Annotated[list[Member], msgspec.Meta(max_length=COLUMNS_LIMIT)]


def decoded(value: bytes | None, kind: type[Value]) -> Value:
    """Return the value of a row, or raise `Unusable` if it is missing or cannot be read."""
    try:
        return msgspec.msgpack.decode(value or b"", type=kind)
    except tables.UNREADABLE:
        raise Unusable from None


@lru_cache(1024)
def range_of(skill: str, table: bytes = b"") -> bytes:
    """Return the key prefix of one table of a skill's text index, or of all its tables."""
    digest = blake2b(skill.encode(), digest_size=8, person=b"mesh text").hexdigest()
    return TEXT + digest.encode() + table


class TextRows:
    """Reads and writes one partition's full-text indexes, of which each skill can have one.

    Attributes:
        skills: The skills that have one.
        weights: At least the total weight of each skill's pending tasks, where that is known.
        to_clean: The skills whose stale segments are to be cleaned now.
        taken: The pending tasks that the indexer has read, and that have stayed paged out since.
    """

    def __init__(self, rows: PartitionRows) -> None:
        self._rows = rows
        self.skills: dict[str, Progress] = {}
        self.weights: dict[str, int] = {}
        self.to_clean: dict[str, None] = {}
        self.taken: dict[Position, None] = {}

    def load(self) -> None:
        """Load which skills have a text index in this partition, and the state of each index."""
        for key, value in self._rows.all_before_step(TEXT + b"\0"):
            skill = key.removeprefix(TEXT + b"\0").decode(errors="replace")
            try:
                self.skills[skill] = decoded(value, Progress)
            except Unusable:
                self.skills[skill] = Progress(is_dropped=True)
        self.clean_soon()

    def has(self, skill: str) -> bool:
        """Return whether a skill has an index that is kept up to date."""
        return skill in self.skills and not self.skills[skill].is_dropped

    def set_progress(self, skill: str, progress: Progress | None) -> None:
        """Store the state of a skill's text index. With None, forget an index that has no rows."""
        self._rows.changes[entry_key(TEXT, skill)] = None if progress is None else encode(progress)
        if progress is None:
            del self.skills[skill]
            self.weights.pop(skill, None)
        else:
            self.skills[skill] = progress

    def clean_soon(self) -> None:
        """Ask the indexer to remove the tasks that were loaded or deleted from all segments."""
        self.to_clean = dict.fromkeys(self.skills)

    # Tasks.

    def add(self, task: Task) -> None:
        """Queue a paged-out task for indexing, if it has ended and its skill has a text index."""
        if task.state in FINISHED and self.has(task.envelope.skill):
            sizes = [len(value) for value in (task.input, task.value) if len(value) <= VALUE_BYTES]
            size = sum(sizes) + len(task.error_message)
            self.set_pending(task.envelope.skill, (task.accepted_wall, task.id), size)

    def set_pending(self, skill: str, position: Position, size: int) -> None:
        """Queue the task at `position`, which has about `size` bytes of text, for indexing."""
        weight = max(size, -(-SEGMENT_BYTES // SEGMENT_TASKS))
        self._rows.changes[listed_key(range_of(skill, PENDING), *position)] = encode(weight)
        if skill in self.weights:
            self.weights[skill] += weight

    def is_pending(self, skill: str, position: Position) -> bool:
        """Return whether a task is queued to be added to its skill's text index."""
        return self._rows.get(listed_key(range_of(skill, PENDING), *position)) is not None

    def remove(self, paged_out: PagedOut) -> None:
        """Take a task that is loaded or deleted out of its skill's text index."""
        for key in paged_out.entries if self.skills else ():
            if key.startswith(index.BY_STATE):
                kind = Kind.of_range(key.rpartition(b"\0")[0])
                if kind.has_ended and self.has(kind.skill):
                    self._remove(kind.skill, parsed_listed(key))

    def _remove(self, skill: str, position: Position) -> None:
        self.taken.pop(position, None)
        number = self.segment_of(skill, position)
        if number is None:
            self._rows.changes[listed_key(range_of(skill, PENDING), *position)] = None
        else:
            self._rows.changes[listed_key(range_of(skill, MEMBERS), *position)] = None
            self._rows.changes[entry_key(range_of(skill, STALE), "", number)] = b""

    def segment_of(self, skill: str, position: Position) -> int | None:
        """Return the number of the batch (segment) of the text index that contains a task."""
        value = self._rows.get(listed_key(range_of(skill, MEMBERS), *position))
        return None if value is None else index.parsed(value)[0]

    def set_segment(self, skill: str, position: Position, number: int | None) -> None:
        """Record which batch (segment) of a text index has a task, or with None that none has.

        The task is no longer queued for indexing after this.
        """
        changes, value = self._rows.changes, None if number is None else index.number_key(number)
        changes[listed_key(range_of(skill, MEMBERS), *position)] = value
        changes[listed_key(range_of(skill, PENDING), *position)] = None

    # Segments. Reading raises `Unusable` if a row is missing or cannot be read.

    def roster(self, skill: str, number: int) -> Roster:
        """Return the list of the tasks in one batch (segment) of a skill's text index."""
        return decoded(self._rows.get(entry_key(range_of(skill, ROSTERS), "", number)), Roster)

    def slice(self, skill: str, number: int, bit: int) -> int:
        """Return a mask of the Bloom filters with `bit` set, in one batch of indexed tasks."""
        return slice_in(self._slices_row(skill, number, bit // SLICES_PER_ROW), bit)

    def slices(self, skill: str, number: int) -> list[int]:
        """Return the Bloom filters of one batch (segment) of indexed tasks, stored by bit.

        For each bit, the result has a mask (slice) of the filters in which that bit is set.
        """
        rows = [self._slices_row(skill, number, row) for row in range(ROWS)]
        return [slice_in(row, bit) for row in rows for bit in range(SLICES_PER_ROW)]

    def _slices_row(self, skill: str, number: int, row: int) -> bytes:
        value = self._rows.get(_slices_key(skill, number, row))
        if not value:
            raise Unusable
        return value

    def set_summary(self, skill: str, newest: int, number: int, summary: Summary | None) -> None:
        """Store the header by which searches find a batch of indexed tasks. None deletes it."""
        key = entry_key(range_of(skill, SUMMARIES), "", NUMBER_LIMIT - newest, number)
        self._rows.changes[key] = None if summary is None else encode(summary)

    def write_segment(self, skill: str, number: int, roster: Roster, slices: list[int]) -> None:
        """Store one batch (segment) of a text index: its list of tasks and their Bloom filters.

        The bits of tasks that have been removed are cleared.
        """
        kept = columns = 0
        for member in roster.members:
            if member.position is not None:
                kept |= (1 << member.columns) - 1 << columns
            columns += member.columns
        self._rows.changes[entry_key(range_of(skill, ROSTERS), "", number)] = encode(roster)
        for row, value in enumerate(rows_of([each & kept for each in slices], columns)):
            self._rows.changes[_slices_key(skill, number, row)] = value

    def delete_segment(self, skill: str, number: int, newest: int) -> None:
        """Delete the rows of a batch (segment) of a text index that has no tasks any more.

        `newest` is when the segment's newest task was accepted, which is part of its header's key.
        """
        self.set_summary(skill, newest, number, None)
        self._rows.changes[entry_key(range_of(skill, ROSTERS), "", number)] = None
        self._rows.changes |= dict.fromkeys(_slices_key(skill, number, row) for row in range(ROWS))

    def check(self) -> None:
        """Assert that the ended, paged-out tasks, and no others, are indexed or queued for that.

        Those that a backfill has yet to reach may be missing. This holds for each skill that has an
        index, and reads the whole index.
        """
        for skill in filter(self.has, self.skills):
            ended = set()
            for key, _ in self._rows.all_before_step(index.BY_STATE):
                kind = Kind.of_range(key.rpartition(b"\0")[0])
                if kind.skill == skill and kind.has_ended:
                    ended.add(parsed_listed(key))
            pending, members = (
                {parsed_listed(key) for key, _ in self._rows.all_before_step(range_of(skill, each))}
                for each in (PENDING, MEMBERS)
            )
            assert pending | members <= ended, "text-index-is-complete: a task has gone"
            assert pending.isdisjoint(members), "text-index-is-complete: a member is pending"
            backfill = self.skills[skill].backfill or (0, "")
            missing = [each for each in ended - pending - members if each >= backfill]
            assert not missing, "text-index-is-complete: a task is missing"


def _slices_key(skill: str, number: int, row: int) -> bytes:
    return entry_key(range_of(skill, SLICES), f"{row:02x}", number)
