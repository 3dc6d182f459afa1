r"""Numbers the ends of a partition's tasks, so that an archiver can read each of them once.

    j/FEED\0NUMBER   the id of the task whose end has this number
    j/FEED           the last number that was given out

The feed `FIRST` has the first end of each task. The feed `LATER` has the newest end of each task
that was redriven and has ended again. A number is committed together with the end, and stays the
same until the task is deleted or, in `LATER`, redriven again. No clock is involved.

A recovery may lose the end of the log, whose numbers an archiver may have seen. So each generation
of a partition starts at a number above those of all earlier ones.

Invariants:
    feeds-are-exact: the entries of the feeds are those that the heads of the tasks name.
"""

import msgspec
from msgspec.structs import replace

from protocols.tasks.records import TaskSnapshot
from protocols.tasks.rows import tables
from protocols.tasks.rows.index import entry_key, parsed
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.rows.tables import Ends
from protocols.wire import CountField, encode

FEEDS = b"j/"
FIRST, LATER = 0, 1
GENERATION_SHIFT = 30
GENERATIONS_LIMIT = 2**32 - 2**16
"""A later generation counts as this one, so that numbers fit into messages."""

Mark = tuple[int, int, bool]
_number = msgspec.msgpack.Decoder(CountField)
_task = msgspec.msgpack.Decoder(str)
_RANGES = (FEEDS + b"0", FEEDS + b"1")


class _Numbered(msgspec.Struct, array_like=True):
    """A `tables.Head`, of which only the numbers are decoded."""

    task: msgspec.Raw
    rank: int = 0
    told: tuple[str, ...] = ()
    ends: Ends | None = None


_numbered = msgspec.msgpack.Decoder(_Numbered)


def mark_of(kept: TaskSnapshot) -> Mark:
    """Return a task's times of acceptance and redrive, and whether it has ended.

    This value changes when the task ends, is redriven, or gives its id to a new task.
    """
    return kept.accepted_wall_ns, kept.redriven_wall_ns, kept.end is not None


def given_between(after: int, upto: int) -> int:
    """Return how many feed numbers above `after` and up to `upto` were certainly assigned.

    Numbers jump with each generation of a partition, so only those of the last one count.
    """
    return upto - max(after, upto >> GENERATION_SHIFT << GENERATION_SHIFT)


class Feeds:
    """One partition's two numbered lists of ended tasks, for first ends and for later ones.

    Attributes:
        last: For each feed, the number above which the next end is numbered.
    """

    def __init__(self, rows: PartitionRows, generation: int) -> None:
        self._rows = rows
        self.last = [min(generation - 1, GENERATIONS_LIMIT) << GENERATION_SHIFT] * len(_RANGES)

    def load(self) -> list[bytes]:
        """Read the last sequence number of each list of ended tasks. Return unreadable keys."""
        unreadable = []
        for feed, key in enumerate(_RANGES):
            try:
                stored = _number.decode(self._rows.get(key) or encode(0))
            except tables.UNREADABLE:
                unreadable.append(key)
            else:
                self.last[feed] = max(self.last[feed], stored)
        return unreadable

    def after(self, feed: int, number: int, most: int) -> list[tuple[int, str]]:
        """Return up to `most` (number, task id) pairs after `number`, and none only at the end."""
        range_ = _RANGES[feed]
        rows = self._rows.scan(entry_key(range_, "", number + 1), range_ + b"\1", most)
        return [(parsed(key)[0], _task_in(value)) for key, value in rows]

    def changed(self, kept: TaskSnapshot, ends: Ends | None, before: Mark) -> Ends | None:
        """Update the feeds for a task that has ended, was redriven or was replaced.

        Call this before the task's head row is overwritten. It returns the task's new numbers.
        """
        task = kept.accepted.task
        if ends is not None and before[0] != kept.accepted_wall_ns:
            self.remove(ends)
            ends = None
        if ends is None:
            # The task that a stand-in stands for is numbered in its own partition.
            is_end = kept.end is not None and not kept.envelope.stands_for
            return Ends(self._append(FIRST, task)) if is_end else None
        if ends.later:
            self._rows.changes[entry_key(_RANGES[LATER], "", ends.later)] = None
        first_end = ends.first_end
        if first_end is None:
            stored = tables.head_decoder.decode(self._head(task)).task
            first_end = replace(stored, history=stored.history[-1:])
        return Ends(ends.first, 0 if kept.end is None else self._append(LATER, task), first_end)

    def remove(self, ends: Ends | None) -> None:
        """Delete the feed entries with these numbers, because their task is deleted."""
        self._rows.changes.update(dict.fromkeys(_keys_of(ends)))

    def remove_paged_out(self, task: str) -> None:
        """Take a paged-out task off the lists of ended tasks, before its main row is deleted."""
        self.remove(_ends_in(self._head(task)))

    def _head(self, task: str) -> bytes:
        return self._rows.value(tables.prefix_of(task) + tables.HEAD)

    def _append(self, feed: int, task: str) -> int:
        number = self.last[feed] = self.last[feed] + 1
        self._rows.changes[entry_key(_RANGES[feed], "", number)] = encode(task)
        self._rows.changes[_RANGES[feed]] = encode(number)
        return number

    def check(self) -> None:
        """Assert that the lists of ended tasks match the numbers that the tasks' rows name.

        This reads the whole partition.
        """
        values = tables.joined(dict(self._rows.all_before_step(tables.TASKS)))[0]
        named = {
            key: encode(prefix[len(tables.TASKS) : -1].decode())
            for prefix, rows in tables.grouped(values.items())
            for key in _keys_of(_ends_in(rows.get(tables.HEAD, b"")))
        }
        stored = {k: task for k, task in self._rows.all_before_step(FEEDS) if k not in _RANGES}
        assert named == stored, "feeds-are-exact: an entry is missing, or belongs to no task"


def _task_in(value: bytes) -> str:
    try:
        return _task.decode(value)
    except tables.UNREADABLE:
        return ""


def _ends_in(head: bytes) -> Ends | None:
    try:
        return _numbered.decode(head).ends
    except tables.UNREADABLE:
        return None


def _keys_of(ends: Ends | None) -> list[bytes]:
    numbers = () if ends is None else (ends.first, ends.later)
    return [entry_key(_RANGES[feed], "", number) for feed, number in enumerate(numbers) if number]
