r"""The rows by which a partition finds its paged-out tasks; see docs/reference/formats.md.

    t/ID\0z              a `PagedOut`: the task is not in its leader's memory
    a/ID                 the task is in its leader's memory, so a new leader loads it
    d/\0TIME ID          a family that has to be loaded at that time
    b/\0TIME ID          a family that was paged out at that time, during a backoff
    q/LANE\0ORDER ID     the first task of a family that waits in a lane
    e/POLICY\0TIME ID    a family that ended at that time
    l/FACET\0ORDER ID    a task in a list, the newest first
    c/PARENT\0ORDER ID   a child of a task, the oldest first
    k/\0QUESTION         a question as lists show it
    o/\0TIME QUESTION    an open question
    u/\0TIME QUESTION    an open question of which nobody has been notified
    n/RANGE              the number of rows in a range, such as q/LANE

A task never changes while it is paged out, so its entries are written once, and are deleted when it
is loaded. Only its expiry may be moved. The rows `a/ID` exist only once the partition has the
row `a/`, which is written when its first task is paged out. Until then a new leader loads all.

Invariants:
    index-is-exact: the entries are those that the `PagedOut` rows list, and the counts are right.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from protocols.tasks.ids import BLOCK_START_LENGTH
from protocols.tasks.rows import tables
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.state.mailbox import Summary
from protocols.wire import encode

RESIDENT, DUE, QUEUED, ENDED, LISTED, CHILDREN = b"a/", b"d/", b"q/", b"e/", b"l/", b"c/"
QUESTIONS, OPEN_QUESTIONS, UNTOLD, COUNTS = b"k/", b"o/", b"u/", b"n/"
BACKING_OFF = b"b/"
BY_STATE = LISTED + b"s"
"""The facet that every listed task has: its state, its kind and its skill."""
ENTRIES = (DUE, BACKING_OFF, QUEUED, ENDED, LISTED, CHILDREN, QUESTIONS, OPEN_QUESTIONS, UNTOLD)
COUNTED = (QUEUED, ENDED, BY_STATE, OPEN_QUESTIONS)
"""The tables whose ranges are counted. The counts also tell a new leader which ranges exist."""
NUMBER_LENGTH = 16
NUMBER_LIMIT = 2**64 - 1
_REVERSED = bytes.maketrans(bytes(range(33, 127)), bytes(range(126, 32, -1)))
"""Reverses the order of the characters that ids consist of."""

Position = tuple[int, str]
"""A place in a list: a time of acceptance, and an id."""


class PagedOut(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What is known of a paged-out task without reading its other rows.

    Attributes:
        state: Its state.
        entries: The keys of its entries in the index.
        rows: The last letters of its other rows' keys, or nothing if these have to be scanned.
        head: The task that stands for its family in the index, or "" if this one does.
        others: Further members of the family. Starting from its head, these name them all.
        shown: If it has a long history, the places of the steps that a lookup needs.
        callers: Of a head: the id, caller, place and end of each member that is stored apart.
        mailbox: The totals of its unread messages, if it has any (`stored/mail.py`).
        without_caller: Of such a head: its expiry once its caller is deleted, if not at once.
    """

    state: str
    entries: tuple[bytes, ...]
    rows: bytes = b""
    head: str = ""
    others: tuple[str, ...] = ()
    waits_for: str = ""
    is_held: bool = False
    progress: str = ""
    step_count: int = 0
    step_bytes: int = 0
    has_undo_left: bool = False
    shown: tuple[str, ...] = ()
    callers: tuple[tuple[str, str, str, int], ...] = ()
    mailbox: Summary | None = None
    without_caller: bytes = b""


_paged_out = msgspec.msgpack.Decoder(PagedOut)
_count = msgspec.msgpack.Decoder(int)


def number_key(number: int) -> bytes:
    """Encode a number as 16 hexadecimal digits, so that keys sort in numeric order."""
    if not 0 <= number <= NUMBER_LIMIT:
        number = 0 if number < 0 else NUMBER_LIMIT
    return b"%016x" % number


def entry_key(range_: bytes, name: str, *order: int) -> bytes:
    """Return the key of an entry, which is sorted within its range by these numbers."""
    key = range_ + b"\0"
    for number in order:
        key += number_key(number)
    return key + name.encode()


def parsed(key: bytes, numbers: int = 1) -> tuple[int, str]:
    """Split an index key into its first sort number, such as a time, and its name, such as an id.

    `numbers` is how many sort numbers the key has. A malformed key gives an empty name.
    """
    rest = key.rpartition(b"\0")[2]
    try:
        return int(rest[:NUMBER_LENGTH], 16), rest[numbers * NUMBER_LENGTH :].decode()
    except ValueError:
        return 0, ""


def listed_key(range_: bytes, accepted_wall: int, task: str) -> bytes:
    """Return the key of a task in a list, which is sorted by time and id, both descending."""
    order = number_key(NUMBER_LIMIT - accepted_wall)
    return range_ + b"\0" + order + task.encode().translate(_REVERSED)


def parsed_listed(key: bytes) -> Position:
    """Return the time and the id in a key that `listed_key` has made."""
    number, name = parsed(key)
    return NUMBER_LIMIT - number, name.encode().translate(_REVERSED).decode()


class Index:
    """The secondary index by which a partition finds, lists and counts its paged-out tasks.

    Attributes:
        exists: Whether the partition has ever paged out a task.
        counts: The number of entries in each counted range that has any.
        deleting: The head of a family that is partly deleted (`deletion.py`), or "".
    """

    def __init__(self, rows: PartitionRows) -> None:
        self._rows = rows
        self.exists = False
        self.counts: dict[bytes, int] = {}
        self.deleting = ""
        self._recounted: dict[bytes, None] = {}

    def load(self) -> list[bytes]:
        """Load the index's counts of entries, and return the keys of rows that are unreadable."""
        self.exists = self._rows.get(RESIDENT) is not None
        unreadable = []
        for key, value in self._rows.all_before_step(COUNTS) if self.exists else ():
            try:
                self.counts[key.removeprefix(COUNTS)] = _count.decode(value)
            except tables.UNREADABLE:
                unreadable.append(key)
        return unreadable

    def create(self, resident: Iterable[str]) -> None:
        """Start the index of a partition whose tasks are all in memory."""
        self.exists = True
        self._rows.changes[RESIDENT] = b""
        for task in resident:
            self.set_resident(task, True)

    # Reading.

    def resident(self) -> list[bytes]:
        """Return the prefixes of the rows of the tasks that a new leader loads."""
        keys = [key.removeprefix(RESIDENT) for key, _ in self._rows.all_before_step(RESIDENT)]
        return [tables.TASKS + task + b"\0" for task in keys if task]

    def resident_after(self, prefix: bytes, most: int) -> list[bytes]:
        """Return up to `most` row prefixes of the tasks to load, starting after `prefix`."""
        start = RESIDENT + prefix.removeprefix(tables.TASKS)
        rows = self._rows.scan(start, tables.end_of(RESIDENT), most)
        return [tables.TASKS + key.removeprefix(RESIDENT) + b"\0" for key, _ in rows]

    def paged_out(self, task: str) -> PagedOut | None:
        """Return what is known of a task if it is paged out, and is not being deleted."""
        found = self._read(task)
        is_deleted = self.deleting and found is not None and self.deleting == (found.head or task)
        return None if is_deleted else found

    def being_deleted(self, task: str) -> PagedOut | None:
        """Return a task's `PagedOut` if a deletion in several commits includes it, or else None."""
        found = self._read(task) if self.deleting else None
        return found if found is not None and self.deleting == (found.head or task) else None

    def _read(self, task: str) -> PagedOut | None:
        value = self._rows.get(tables.prefix_of(task) + tables.PAGED_OUT) if self.exists else None
        try:
            return None if value is None else _paged_out.decode(value)
        except tables.UNREADABLE:
            return PagedOut("", ())

    def may_have_any(self, tasks: Sequence[str]) -> bool:
        """Return whether any of these tasks may be paged out, using at most one read.

        The new ids of a client that numbers its keys are neighbours, and no row lies between them.
        """
        first, last = min(tasks, default=""), max(tasks, default="")
        are_neighbours = first != last and last.startswith(first[:BLOCK_START_LENGTH])
        if not (self.exists and are_neighbours):
            return self.exists
        start, end = tables.prefix_of(first), tables.end_of(tables.prefix_of(last))
        return bool(self._rows.scan(start, end, 1))

    def first(self, range_: bytes, most: int) -> list[bytes]:
        """Return the first `most` keys of the index under the key prefix `range_`."""
        return [key for key, _ in self._rows.first(range_ + b"\0", most)] if self.exists else []

    def from_number(self, range_: bytes, number: int, most: int) -> list[bytes]:
        """Return the keys of up to `most` entries of a range, from the sort number `number` on."""
        start, end = entry_key(range_, "", number), tables.end_of(range_ + b"\0")
        return [key for key, _ in self._rows.scan(start, end, most)] if self.exists else []

    def ranges(self, table: bytes) -> list[bytes]:
        """Return the key prefixes (ranges) in a table whose count of entries is above zero."""
        return [range_ for range_ in self.counts if range_.startswith(table)]

    # Writing.

    def set_resident(self, task: str, is_resident: bool) -> None:
        """Record whether a task is in memory, and so has to be loaded by a new leader."""
        if not self.exists:
            return
        key, changes = RESIDENT + task.encode(), self._rows.changes
        if key in changes and (changes[key] is None) == is_resident:
            del changes[key]  # This undoes a change of the same step.
        else:
            changes[key] = b"" if is_resident else None

    def add(self, task: str, paged_out: PagedOut, entries: Mapping[bytes, bytes]) -> None:
        """Write the rows which say that a task is paged out, and the entries that it lists."""
        changes = self._rows.changes
        changes[tables.prefix_of(task) + tables.PAGED_OUT] = encode(paged_out)
        changes.update(entries)
        for key in entries:
            self._recount(key, 1)

    def remove(self, task: str, paged_out: PagedOut) -> None:
        """Delete the entries of a task that is loaded or deleted."""
        self._rows.changes[tables.prefix_of(task) + tables.PAGED_OUT] = None
        for key in paged_out.entries:
            if key.startswith(ENTRIES):
                self._rows.changes[key] = None
                self._recount(key, -1)

    def move_expiry(self, head: str, paged_out: PagedOut, to: bytes) -> None:
        """Change when paged-out, ended tasks expire, by replacing their expiry key with `to`.

        Nothing changes if they have no such key in the index.
        """
        for entry in [key for key in paged_out.entries if key.startswith(ENDED)][:1]:
            self.discard(entry)
            entries = tuple([to if each == entry else each for each in paged_out.entries])
            self.add(head, msgspec.structs.replace(paged_out, entries=entries), {to: b""})

    def discard(self, key: bytes) -> None:
        """Delete an entry if it is still there, so that a wrong one cannot block its range."""
        if self._rows.get(key) is not None:
            self._rows.changes[key] = None
            self._recount(key, -1)

    def forget(self, range_: bytes) -> None:
        """Delete the count of a range that has turned out to be empty."""
        if self.counts.pop(range_, None) is not None:
            self._recounted[range_] = None

    def _recount(self, key: bytes, change: int) -> None:
        if key.startswith(COUNTED):
            range_ = key.rpartition(b"\0")[0]
            self._recounted[range_] = None
            count = self.counts[range_] = self.counts.get(range_, 0) + change
            if count <= 0:
                del self.counts[range_]

    def finish_input(self) -> None:
        """Store the index's counts of entries that have changed in this step."""
        for range_ in self._recounted:
            count = self.counts.get(range_)
            self._rows.changes[COUNTS + range_] = encode(count) if count else None
        self._recounted.clear()

    def check(self, resident: Iterable[str]) -> None:
        """Assert that the index's entries and counts match the paged-out tasks.

        This reads the whole partition.
        """
        if not self.exists:
            return
        rows = dict(self._rows.all_before_step(b""))
        end = b"\0" + tables.PAGED_OUT
        out = {
            key.removesuffix(end) + b"\0": _paged_out.decode(value)
            for key, value in rows.items()
            if key.startswith(tables.TASKS) and key.endswith(end)
        }
        listed = sorted(key for each in out.values() for key in each.entries)
        entries = [key for key in rows if key.startswith(ENTRIES)]
        assert listed == entries, "index-is-exact: an entry is missing, or belongs to no task"
        counts = Counter(key.rpartition(b"\0")[0] for key in entries if key.startswith(COUNTED))
        assert counts == self.counts, "index-is-exact: a count is wrong"
        stored = {k[2:]: _count.decode(v) for k, v in rows.items() if k.startswith(COUNTS)}
        assert stored == self.counts, "index-is-exact: a stored count is wrong"
        loaded = set(map(tables.prefix_of, resident))
        assert loaded == set(self.resident()), "index-is-exact: a new leader would load others"
        assert loaded.isdisjoint(out), "index-is-exact: a task is in memory, and paged out"
        stored_tasks = {prefix for prefix, _ in tables.grouped(rows.items())}
        assert stored_tasks == loaded | set(out), "index-is-exact: rows that nothing finds"
