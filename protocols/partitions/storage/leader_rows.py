"""The rows of a partition as its leader reads them: the store, and its own commits on top."""

from bisect import bisect_left, insort
from collections.abc import Iterable
from contextlib import AbstractContextManager

from protocols.partitions.storage.layout import PAGE_BYTES, PAGE_ROWS
from protocols.partitions.storage.store import Change, Row, Store

BULK_SHARE = 16
"""If more than one in this many keys come or go at once, one pass beats a search for each."""


class LeaderRows:
    """Reads that see every commit of this leader, whether or not it has been applied yet.

    What they return may be shown to others only after a later `Commit` has been reported. They
    are valid until the leadership ends.

    Attributes:
        last_commit: The number of the last commit that they see.
    """

    def __init__(self, store: Store, space: int) -> None:
        self._store = store
        self._space = space
        self.last_commit = 0
        self._pending: dict[bytes, Change] = {}
        """The last change of each key that is not known to be in the store."""
        self._numbers: dict[bytes, int] = {}
        """The commit that made each of these changes."""
        self._keys: list[bytes] = []
        """Their keys, in order."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None if there is no such row."""
        change = self._pending.get(key)
        return self._store.get(self._space, key) if change is None else change.value

    def scan(
        self, start: bytes, end: bytes, max_rows: int, max_bytes: int = PAGE_BYTES
    ) -> list[Row]:
        """Return the first rows with `start <= key < end`, limited as in `Store.scan`."""
        found: list[Row] = []
        page_rows, page_bytes = max_rows, max_bytes
        while start < end:
            stored = self._store.scan(self._space, start, end, page_rows, page_bytes)
            size = sum([len(row.key) + len(row.value) for row in stored])
            is_cut = len(stored) >= page_rows or size >= page_bytes
            stop = stored[-1].key + b"\0" if stored and is_cut else end
            values: dict[bytes, bytes | None] = {row.key: row.value for row in stored}
            for key in self._keys[bisect_left(self._keys, start) : bisect_left(self._keys, stop)]:
                values[key] = self._pending[key].value
            for key in sorted(values):
                if (value := values[key]) is not None:
                    found.append(Row(key, value))
                    max_bytes -= len(key) + len(value)
                    if len(found) >= max_rows or max_bytes <= 0:
                        return found
            # Rows that this leader has deleted may hide many more pages.
            start, page_rows, page_bytes = stop, max(page_rows, PAGE_ROWS), PAGE_BYTES
        return found

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context in which damage is raised too, but does not stop the peer."""
        return self._store.inspecting()

    def copy_onto(self, snapshot: Store) -> "LeaderRows":
        """Return rows that stay as these are now, given a snapshot of the store as it is now."""
        copy = LeaderRows(snapshot, self._space)
        copy.add(self.last_commit, self.pending())
        return copy

    def pending(self) -> list[Change]:
        """Return the changes that the store may lack, in the order of their keys."""
        return [self._pending[key] for key in self._keys]

    def add(self, number: int, changes: Iterable[Change]) -> None:
        """Show the changes of a commit."""
        self.last_commit = number
        pending, numbers = self._pending, self._numbers
        new: list[bytes] = []
        for change in changes:
            if change.key not in pending:
                new.append(change.key)
            pending[change.key] = change
            numbers[change.key] = number
        if len(new) * BULK_SHARE > len(self._keys):
            self._keys += new
            self._keys.sort()
        else:
            for key in new:
                insort(self._keys, key)

    def release(self, number: int, changes: Iterable[Change]) -> None:
        """Let go of the changes of the commits up to a number, which the store has now."""
        pending, numbers = self._pending, self._numbers
        gone: list[bytes] = []
        for change in changes:
            if numbers.get(change.key, number + 1) <= number:
                del pending[change.key], numbers[change.key]
                gone.append(change.key)
        if len(gone) * BULK_SHARE > len(self._keys):
            self._keys = [key for key in self._keys if key in pending]
        else:
            for key in gone:
                del self._keys[bisect_left(self._keys, key)]
