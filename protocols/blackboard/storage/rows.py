"""The blackboard's rows: those in its store, overlaid with the changes that are not there yet.

    recent    changes since the last write began
    writing   changes that are being written; the store may or may not show them
    store     everything else

Until a first write has ended, the store is never read. So the same code holds a blackboard in
memory if it has no store, or may not use one yet.

Reading changes nothing outside the blackboard's own steps, because a flight recording repeats the
steps and not the queries between them. The cache of rows is SQLite's and the operating system's.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Protocol

SPACE = 0
"""The store's only space."""
FIRST_PAGE_ROWS, PAGE_ROWS, PAGE_BYTES = 4, 256, 256 * 1024
"""Most scans end early, so their pages begin small."""
ROW_BYTES = 150
"""About how much memory a changed row takes beside its value."""
CHUNK_KEYS = 512
REMEMBERED_BYTES = 8 * 1024 * 1024
"""How much one step remembers of the rows that it has read, so that it need not read them twice."""
FEW_ROWS, AHEAD_ROWS = 8, 64
"""Reading ahead pays for more than a few rows, and takes so many at a time."""


class StoredRow(Protocol):
    """A row, as a store returns it."""

    @property
    def key(self) -> bytes:
        """Its key."""

    @property
    def value(self) -> bytes:
        """Its value."""


class RowStore(Protocol):
    """The reading side of a store that keeps the rules of `protocols.partitions.storage.store`."""

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None if there is no such row."""

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would for each of a few keys."""

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> Sequence[StoredRow]:
        """Return the first rows with `start <= key < end`, until one of the limits is reached."""


class Layer:
    """Changed rows in the order of their keys. None stands for a deleted row."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self.size = 0
        # The sorted keys are kept in chunks, so that an insertion moves only a few of them.
        self._chunks: list[list[bytes]] = [[]]
        self._bounds: list[bytes] = []

    def set(self, key: bytes, value: bytes | None) -> None:
        """Note a change."""
        values = self.values
        if key in values:
            self.size += len(value or b"") - len(values[key] or b"")
        else:
            self.size += len(value or b"") + ROW_BYTES
            at = bisect_right(self._bounds, key)
            chunk = self._chunks[at]
            insort(chunk, key)
            if len(chunk) >= 2 * CHUNK_KEYS:
                self._chunks[at : at + 1] = chunk[:CHUNK_KEYS], chunk[CHUNK_KEYS:]
                self._bounds.insert(at, chunk[CHUNK_KEYS])
        values[key] = value

    def forget(self, key: bytes) -> None:
        """Take back a change."""
        self.size -= len(self.values.pop(key) or b"") + ROW_BYTES
        at = bisect_right(self._bounds, key)
        chunk = self._chunks[at]
        del chunk[bisect_left(chunk, key)]
        if at and not chunk:
            del self._chunks[at], self._bounds[at - 1]

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """Return the first keys with `start <= key < end`."""
        found: list[bytes] = []
        for chunk in islice(self._chunks, bisect_right(self._bounds, start), None):
            low = bisect_left(chunk, start)
            high = min(bisect_left(chunk, end), low + limit - len(found))
            found += chunk[low:high]
            if high < len(chunk):
                break
        return found

    def copy(self) -> "Layer":
        """Return a layer that later changes do not affect."""
        copy = Layer()
        chunks = [chunk[:] for chunk in self._chunks]
        vars(copy).update(values=self.values.copy(), _chunks=chunks, _bounds=self._bounds[:])
        return copy


class Rows:
    """An ordered map of bytes.

    Attributes:
        store: What lies below the two layers, or None if nothing does.
    """

    def __init__(self) -> None:
        self.store: RowStore | None = None
        self.recent = Layer()
        self.writing = Layer()
        self._new: dict[bytes, None] = {}
        """The recent rows that hide no older one, so that deleting them leaves nothing to write."""
        self._remembered: dict[bytes, bytes | None] | None = None
        self._room = 0
        """How many more bytes may be remembered."""

    def __enter__(self) -> None:
        """Remember what is read from the store until the block ends."""
        self._remembered, self._room = {}, REMEMBERED_BYTES

    def __exit__(self, *_: object) -> None:
        self._remembered, self._room = None, 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None if there is no such row."""
        if key in (values := self.recent.values) or key in (values := self.writing.values):
            return values[key]
        if self.store is None:
            return None
        remembered = self._remembered
        if remembered is not None and key in remembered:
            return remembered[key]
        value = self.store.get(SPACE, key)
        if remembered is not None and self._room > 0:
            remembered[key] = value
            self._room -= ROW_BYTES + len(value or b"")
        return value

    def read_ahead(self, keys: Iterable[bytes]) -> None:
        """Remember rows that this step will need, because reading them together is faster."""
        remembered, recent, writing = self._remembered, self.recent.values, self.writing.values
        if remembered is None or self.store is None or self._room <= 0:
            return
        wanted = [key for key in keys if not (key in remembered or key in recent or key in writing)]
        for start in range(0, len(wanted) - FEW_ROWS, AHEAD_ROWS):
            if self._room > 0:
                some = wanted[start : start + AHEAD_ROWS]
                values = self.store.get_many(SPACE, some)
                remembered.update(zip(some, values, strict=True))
                self._room -= ROW_BYTES * len(some) + sum(map(len, filter(None, values)))

    def put(self, key: bytes, value: bytes) -> None:
        """Set a row that may exist."""
        self.recent.set(key, value)

    def add(self, key: bytes, value: bytes) -> None:
        """Set a row that does not exist."""
        if self.store is not None and key not in self.recent.values:
            self._new[key] = None
        self.recent.set(key, value)

    def delete(self, key: bytes) -> None:
        """Delete a row that exists."""
        if key in self._new or (self.store is None and key not in self.writing.values):
            self._new.pop(key, None)
            self.recent.forget(key)
        else:
            self.recent.set(key, None)

    def pop(self, key: bytes) -> bytes | None:
        """Delete a row if it exists, and return its value."""
        value = self.get(key)
        if value is not None:
            self.delete(key)
        return value

    def under(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows whose keys begin with a prefix, from the key `start` on."""
        return self.scan(max(prefix, start), end_of(prefix))

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with `start <= key < end`. Changes in the meantime may be missed."""
        limit = FIRST_PAGE_ROWS
        while start < end:
            page, start = self._page(start, end, limit)
            for key in sorted(page):
                if key < start and (value := page[key]) is not None:
                    yield key, value
            limit = min(4 * limit, PAGE_ROWS)

    def _page(
        self, start: bytes, end: bytes, limit: int
    ) -> tuple[dict[bytes, bytes | None], bytes]:
        """Return the first rows of a range, and the key before which none is missing."""
        page: dict[bytes, bytes | None] = {}
        if self.store is not None:
            stored = self.store.scan(SPACE, start, end, limit, PAGE_BYTES)
            page = {row.key: row.value for row in stored}
            size = sum([len(row.key) + len(row.value) for row in stored])
            if len(stored) >= limit or size >= PAGE_BYTES:
                end = stored[-1].key + b"\0"
        for layer in (self.writing, self.recent):
            if values := layer.values:
                keys = layer.keys_in(start, end, limit)
                for key in keys:
                    page[key] = values[key]
                if len(keys) >= limit:
                    end = keys[-1] + b"\0"
        return page, end

    def begin_write(self) -> None:
        """Make the recent changes those that are being written."""
        assert not self.writing.values, "a second write while one is under way"
        self.writing, self.recent, self._new = self.recent, Layer(), {}

    def end_write(self, store: RowStore) -> None:
        """Note that the store has the changes that were being written."""
        self.store, self.writing, self._remembered = store, Layer(), None

    def copy_onto(self, snapshot: RowStore | None) -> "Rows":
        """Return the rows as they are now, given a snapshot of the store that was taken now."""
        copy = Rows()
        copy.recent, copy.writing = self.recent.copy(), self.writing
        if self.store is not None:
            assert snapshot is not None, "a copy without the store"
            copy.store = snapshot
        return copy


def end_of(prefix: bytes) -> bytes:
    """Return the least key that sorts after all keys with a prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,))
