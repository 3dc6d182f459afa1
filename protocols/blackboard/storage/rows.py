"""The blackboard's rows: those in its store, overlaid with the changes that are not there yet.

    recent    changes since the last write began
    writing   changes that are being written; the store may or may not show them
    store     everything else

The store is not read until a first write to it has finished. So the same code holds a blackboard
in memory if it has no store, or may not use one yet.

A query between two steps of the state machine must not change any state, because a flight
recording replays the steps and not the queries. So this module caches rows only within one step,
and leaves all other caching to SQLite and the operating system.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Protocol

SPACE = 0
"""The number of the only key space that the blackboard uses in its `RowStore`."""
FIRST_PAGE_ROWS, PAGE_ROWS, PAGE_BYTES = 4, 256, 256 * 1024
"""The sizes of a scan's pages. The first page is small, because most scans stop early."""
ROW_BYTES = 150
"""About how much memory a changed row takes beside its value."""
CHUNK_KEYS = 512
REMEMBERED_BYTES = 8 * 1024 * 1024
"""The size of the cache that saves one step from reading a row twice."""
FEW_ROWS, AHEAD_ROWS = 8, 64
"""Rows are prefetched only if more than `FEW_ROWS` are needed, `AHEAD_ROWS` at a time."""


class StoredRow(Protocol):
    """A row, as a store returns it."""

    @property
    def key(self) -> bytes:
        """The row's key."""

    @property
    def value(self) -> bytes:
        """The row's value."""


class RowStore(Protocol):
    """The read methods of a store that follows `protocols.partitions.storage.store`."""

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None if there is no such row."""

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key's row, in order, with None for a row that does not exist."""

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> Sequence[StoredRow]:
        """Return the first rows with `start <= key < end`, until one of the limits is reached."""


class Layer:
    """A sorted map of changed rows in memory. The value None marks a deleted row."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self.size = 0
        # The sorted keys are kept in chunks, so that an insertion moves only a few of them.
        self._chunks: list[list[bytes]] = [[]]
        self._bounds: list[bytes] = []

    def set(self, key: bytes, value: bytes | None) -> None:
        """Record a row's new value, or its deletion if `value` is None."""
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
        """Remove a row's change from this layer, without marking the row as deleted."""
        self.size -= len(self.values.pop(key) or b"") + ROW_BYTES
        at = bisect_right(self._bounds, key)
        chunk = self._chunks[at]
        del chunk[bisect_left(chunk, key)]
        if at and not chunk:
            del self._chunks[at], self._bounds[at - 1]

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys with `start <= key < end`, in order."""
        found: list[bytes] = []
        for chunk in islice(self._chunks, bisect_right(self._bounds, start), None):
            low = bisect_left(chunk, start)
            high = min(bisect_left(chunk, end), low + limit - len(found))
            found += chunk[low:high]
            if high < len(chunk):
                break
        return found

    def copy(self) -> "Layer":
        """Return a copy that later changes to this layer do not affect."""
        copy = Layer()
        chunks = [chunk[:] for chunk in self._chunks]
        vars(copy).update(values=self.values.copy(), _chunks=chunks, _bounds=self._bounds[:])
        return copy


class Rows:
    """An ordered map from bytes to bytes, made of two layers of changes over a store on disk.

    Attributes:
        store: The rows on disk, or None while all rows are in memory.
    """

    def __init__(self) -> None:
        self.store: RowStore | None = None
        self.recent = Layer()
        self.writing = Layer()
        self._new: dict[bytes, None] = {}
        """The recent rows that exist in no lower layer, so deleting one needs no write to disk."""
        self._cache: dict[bytes, bytes | None] | None = None
        self._cache_room = 0
        """How many more bytes the cache may take in this step."""

    def __enter__(self) -> None:
        """Cache the rows that are read from the store until the `with` block ends."""
        self._cache, self._cache_room = {}, REMEMBERED_BYTES

    def __exit__(self, *_: object) -> None:
        self._cache, self._cache_room = None, 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a row, or None if there is no such row."""
        if key in (values := self.recent.values) or key in (values := self.writing.values):
            return values[key]
        if self.store is None:
            return None
        remembered = self._cache
        if remembered is not None and key in remembered:
            return remembered[key]
        value = self.store.get(SPACE, key)
        if remembered is not None and self._cache_room > 0:
            remembered[key] = value
            self._cache_room -= ROW_BYTES + len(value or b"")
        return value

    def read_ahead(self, keys: Iterable[bytes]) -> None:
        """Prefetch rows into this step's cache, because reading them together is faster."""
        remembered, recent, writing = self._cache, self.recent.values, self.writing.values
        if remembered is None or self.store is None or self._cache_room <= 0:
            return
        wanted = [key for key in keys if not (key in remembered or key in recent or key in writing)]
        for start in range(0, len(wanted) - FEW_ROWS, AHEAD_ROWS):
            if self._cache_room > 0:
                some = wanted[start : start + AHEAD_ROWS]
                values = self.store.get_many(SPACE, some)
                remembered.update(zip(some, values, strict=True))
                self._cache_room -= ROW_BYTES * len(some) + sum(map(len, filter(None, values)))

    def put(self, key: bytes, value: bytes) -> None:
        """Set the value of a row, whether or not the row exists."""
        self.recent.set(key, value)

    def add(self, key: bytes, value: bytes) -> None:
        """Insert a row that the caller knows does not exist yet."""
        if self.store is not None and key not in self.recent.values:
            self._new[key] = None
        self.recent.set(key, value)

    def delete(self, key: bytes) -> None:
        """Delete a row that the caller knows to exist."""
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
        """Yield the rows with `start <= key < end`. Changes made during the scan may be missed."""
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
        """Return the first rows of a range, and the key up to which that page is complete."""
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
        """Move the recent changes into the `writing` layer, and start an empty `recent` layer."""
        assert not self.writing.values, "a second write while one is under way"
        self.writing, self.recent, self._new = self.recent, Layer(), {}

    def end_write(self, store: RowStore) -> None:
        """Discard the `writing` layer, because `store` now contains its changes."""
        self.store, self.writing, self._cache = store, Layer(), None

    def copy_onto(self, snapshot: RowStore | None) -> "Rows":
        """Return a frozen copy of all rows, given a snapshot of the store taken at this moment."""
        copy = Rows()
        copy.recent, copy.writing = self.recent.copy(), self.writing
        if self.store is not None:
            assert snapshot is not None, "a copy without the store"
            copy.store = snapshot
        return copy


def end_of(prefix: bytes) -> bytes:
    """Return the smallest key that sorts after every key that begins with `prefix`."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,))
