"""The rows of one partition as its leader reads and changes them.

All that one step changes in a partition takes effect together. Usually that is one commit. A change
that is too large for one is first staged in several commits, and then applied in as many. A new
leader finishes applying it if its last part was staged, and discards it otherwise.

A read sees every change that this leader has made, even one that has not been committed, or has not
yet reached the state machine of the partitions.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from contextlib import AbstractContextManager
from itertools import count
from typing import Protocol

from protocols.errors import Refused
from protocols.signals import RowChanges
from protocols.tasks.rows import tables
from protocols.tasks.rows.tables import Row, Staged
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.wire import encode

COMMIT_BYTES = 2 * tables.PIECE_BYTES
"""Changes of more than this many bytes are staged."""
ROW_BYTES = 16
"""What a change takes in a commit beside its key and value."""
PAGE_ROWS, PAGE_BYTES = 4096, 1024 * 1024

Changes = dict[bytes, bytes | None]


class RowRead(Protocol):
    """A key and its value, as they were read from a partition."""

    @property
    def key(self) -> bytes:
        """The row's key."""

    @property
    def value(self) -> bytes:
        """The row's value."""


class Rows(Protocol):
    """The rows of a partition that this peer leads, with the commits up to `last_commit`."""

    last_commit: int

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None if there is no such row."""

    def scan(self, start: bytes, end: bytes, max_rows: int, max_bytes: int) -> Sequence[RowRead]:
        """Return the first rows with `start <= key < end`, until one of the limits is reached."""

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context in which a damaged row raises an error without stopping the peer."""


RowsOf = Callable[[int], Rows]
"""Returns the rows of a partition, or raises `Refused` if this peer does not lead it."""
StandbyHas = Callable[[int, AbstractSet[bytes]], bool | None]
"""Returns whether this peer's copy of a one-voter partition has one of these rows, if known."""


def leads_nothing(partition: int) -> Rows:
    """Refuse as `NotLeader`. This is the `RowsOf` function of a peer that holds no replica."""
    raise Refused("NotLeader", f"this peer does not lead partition {partition}")


class PartitionRows:
    """Reads the rows of one partition, and collects the changes of a step.

    Attributes:
        changes: What this step has changed. None deletes a row.
    """

    def __init__(self, number: int, stored: Rows, outbox: CommitOutbox) -> None:
        self._number = number
        self._stored = stored
        self._outbox = outbox
        self.changes: Changes = {}
        self._under_way: deque[tuple[int, Changes]] = deque()
        """The changes of earlier steps, with the numbers of their last commits."""

    # Reading.

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None if there is no such row."""
        if key in self.changes:
            return self.changes[key]
        for number, changes in reversed(self._under_way):
            if number > self._stored.last_commit and key in changes:
                return changes[key]
        return self._stored.get(key)

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context in which a damaged row raises an error without stopping the peer."""
        return self._stored.inspecting()

    def pieces(self, key: bytes) -> Iterator[Row]:
        """Yield the rows that hold a key's value. A long value is split over several rows."""
        for number in count():
            piece = tables.piece_key(key, number)
            if (value := self.get(piece)) is not None:
                yield piece, value
            if value is None or len(value) < tables.PIECE_BYTES:
                return

    def value(self, key: bytes) -> bytes:
        """Return a key's whole value, joined from its pieces, or empty bytes if it has none."""
        return b"".join([piece for _, piece in self.pieces(key)])

    def scan(self, start: bytes, end: bytes, most: int) -> list[Row]:
        """Return up to `most` rows with `start <= key < end`, and none only if there are none."""
        return self._scan(start, end, most, [*self._unseen(), self.changes])

    def first(self, prefix: bytes, most: int) -> list[Row]:
        """Return the first rows whose keys start with a prefix."""
        return self.scan(prefix, tables.end_of(prefix), most)

    def all_before_step(self, prefix: bytes) -> Iterator[Row]:
        """Yield the rows whose keys start with a prefix, as they were before this step."""
        start, end = prefix, tables.end_of(prefix)
        while page := self._scan(start, end, PAGE_ROWS, self._unseen()):
            yield from page
            if len(page) < PAGE_ROWS and sum([len(k) + len(v) for k, v in page]) < PAGE_BYTES:
                return
            start = page[-1][0] + b"\0"

    def _unseen(self) -> list[Changes]:
        seen = self._stored.last_commit
        return [changes for number, changes in self._under_way if number > seen]

    def _scan(self, start: bytes, end: bytes, most: int, layers: Iterable[Changes]) -> list[Row]:
        own = {key: each[key] for each in layers for key in each if start <= key < end}
        if not own:
            return [(row.key, row.value) for row in self._stored.scan(start, end, most, PAGE_BYTES)]
        found: list[Row] = []
        while start < end and len(found) < most:
            stored = self._stored.scan(start, end, most + len(own), PAGE_BYTES)
            stop = stored[-1].key + b"\0" if stored else end
            values: Changes = {row.key: row.value for row in stored}
            values.update({key: own[key] for key in own if start <= key < stop})
            found += sorted([(key, value) for key, value in values.items() if value is not None])
            start = stop
        return found[:most]

    # Writing.

    def commit_part(self, changes: RowChanges) -> None:
        """Commit a portion of a large change that an earlier leader has stored but not applied."""
        self.release()
        self._outbox.commit(self._number, changes)
        self._under_way.append((self._outbox.last(self._number), dict(changes)))

    def commit(self, must_confirm: bool) -> None:
        """Commit the rows that this step has changed, in several commits if they are many.

        Without changes, `must_confirm` makes an empty commit, which proves that this peer still
        leads.
        """
        if not (self.changes or must_confirm):
            return
        outbox, number, parts = self._outbox, self._number, _parts_of(self.changes)
        if len(parts) == 1:
            outbox.commit(number, parts[0])
        else:
            keys = [tables.STAGED + b"%08d" % at for at in range(len(parts))]
            for key, part in zip(keys, parts, strict=True):
                outbox.commit(number, ((key, encode(Staged(part, key == keys[-1]))),))
            for key, part in zip(keys, parts, strict=True):
                outbox.commit(number, (*part, (key, None)))
        self._under_way.append((outbox.last(number), self.changes))
        self.changes = {}

    def release(self) -> None:
        """Free the in-memory copies of committed changes, as the stored rows now include them."""
        while self._under_way and self._under_way[0][0] <= self._stored.last_commit:
            self._under_way.popleft()


class LeftStaged:
    """Finishes or discards a large change that an earlier leader had stored in several parts.

    The change is applied, a portion at a time, only if its last part was stored.

    A part stays until all its changes are applied, and applying a change again does no harm.

    Attributes:
        unreadable: The key of a part that cannot be read. Nothing is applied then.
    """

    def __init__(self, rows: PartitionRows) -> None:
        self._rows = rows
        self._start = tables.STAGED if rows.first(tables.STAGED, 1) else b""
        self._parts: deque[tuple[bytes, RowChanges]] = deque()
        self._is_complete = False
        self._applied = 0
        self.unreadable: list[bytes] = []

    @property
    def is_done(self) -> bool:
        """Whether the earlier leader's change is wholly applied or discarded, or is unreadable."""
        return bool(self.unreadable) or not (self._start or self._parts)

    def go_on(self, most: int) -> None:
        """Read the next stored part of the change or, once all are read, apply `most` rows.

        If the change is incomplete, a part is deleted instead.
        """
        if self._start:
            self._read_part()
            return
        key, changes = self._parts[0]
        portion = changes[self._applied : self._applied + most] if self._is_complete else ()
        self._applied += most
        if not portion:
            self._parts.popleft()
            self._applied = 0
        self._rows.commit_part(portion or ((key, None),))

    def _read_part(self) -> None:
        start, self._start = self._start, b""
        for key, value in self._rows.scan(start, tables.end_of(tables.STAGED), 1):
            try:
                part = tables.staged_decoder.decode(value)
            except tables.UNREADABLE:
                self.unreadable.append(key)
                return
            self._parts.append((key, part.changes))
            self._start, self._is_complete = key + b"\0", part.is_last


def _parts_of(changes: Changes) -> list[RowChanges]:
    """Split changes into parts that each fit into a commit. There is at least one."""
    values_bytes = sum(map(len, filter(None, changes.values())))
    if sum(map(len, changes)) + values_bytes + ROW_BYTES * len(changes) <= COMMIT_BYTES:
        return [tuple(changes.items())]
    parts: list[list[tuple[bytes, bytes | None]]] = [[]]
    size = 0
    for key, value in changes.items():
        more = len(key) + len(value or b"") + ROW_BYTES
        if size + more > COMMIT_BYTES:
            parts.append([])
            size = 0
        parts[-1].append((key, value))
        size += more
    return [tuple(part) for part in parts]
