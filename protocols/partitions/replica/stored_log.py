"""A replica's Raft log in the store. This is the `LogStore` that Raft reads.

A log is compacted by age as well as by length, so that erased runs do not stay in a quiet one. A
leader keeps the entries that an answering follower still needs.
"""

from collections import deque
from collections.abc import Sequence
from itertools import islice

from protocols.errors import StorageCorrupt
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.storage.layout import LogRecord, Segment, decode_stored, log_key
from protocols.partitions.storage.store import LAST_KEY, Change, ChangeRows, DeleteRows, DropSpace
from protocols.raft.storage import Entry, entry_size
from protocols.wire import encode

SEGMENTS_PER_LOG = 4
"""A segment holds this fraction of the entries that a log keeps."""
SEGMENTS_LIMIT = 64
"""Every term starts a segment. A log with more of them is compacted, however short it is."""
STRETCH = 32
"""For a follower that is catching up, a log grows to this many times its usual length."""
CACHE_BYTES = 1024 * 1024
"""The newest entries stay in memory until they are applied, up to this size."""
READ_ENTRIES = 1024


class StoredLog:
    """The entries of one log. It changes the `LogRecord` that it is given; its owner saves that.

    Attributes:
        cache_bytes: The size of the entries that it keeps in memory.
    """

    def __init__(self, record: LogRecord, context: ReplicaContext) -> None:
        self._record = record
        self._store = context.store
        self._writes = context.writes
        self._parameters = context.parameters
        self._space = context.space
        self._last = record.start_index + sum(segment.entries for segment in record.segments)
        self._cache: deque[Entry] = deque()
        self.cache_bytes = 0

    def first_index(self) -> int:
        """Return the index of the first entry that has not been compacted."""
        return self._record.start_index + 1

    def last_index(self) -> int:
        """Return the index of the last entry."""
        return self._last

    def term(self, index: int) -> int:
        """Return the term of an entry, or of the position that the log starts after."""
        assert self._record.start_index <= index <= self._last, "an index outside the log"
        before = self._last
        for segment in reversed(self._record.segments):
            before -= segment.entries
            if index > before:
                return segment.term
        return self._record.start_term

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Return the first entries from `low` up to, but not including, `high`.

        Raises:
            StorageCorrupt: The store lacks them.
        """
        high = min(high, low + READ_ENTRIES)
        if self._cache and low >= (first := self._cache[0].index):
            return list(islice(self._cache, low - first, high - first))
        space = self._record.space
        rows = self._store.scan(space, log_key(low), log_key(high), high - low, max(max_bytes, 1))
        entries = [decode_stored(row.value, Entry) for row in rows]
        if not entries or entries[0].index != low or entries[-1].index != low + len(entries) - 1:
            raise StorageCorrupt(f"the log of a partition lacks entries from index {low} on")
        return entries

    def is_cached(self, index: int) -> bool:
        """Return whether an entry is among the newest ones, which are kept in memory."""
        return bool(self._cache) and self._cache[0].index <= index

    def fills_segment(self, index: int) -> bool:
        """Return whether the entries after an index are as many as a segment holds."""
        return (self._last - index) * SEGMENTS_PER_LOG >= self._parameters.log_entries

    def size_between(self, low: int, high: int) -> int:
        """Return the bytes in the whole segments that lie after index `low`, up to `high`."""
        size, start = 0, self._record.start_index
        for segment in self._record.segments:
            if low <= start and start + segment.entries <= high:
                size += segment.size
            start += segment.entries
        return size

    def append(self, entries: Sequence[Entry]) -> None:
        """Store entries in place of all those with the same or a higher index."""
        if entries[0].index <= self._last:
            self._truncate(entries[0].index)
        assert entries[0].index == self._last + 1, "a gap in the log"
        segments = self._record.segments
        for entry in entries:
            if not segments or segments[-1].term != entry.term or self._is_full(segments[-1]):
                segments.append(Segment(entry.term, 0, 0))
            size = entry_size(entry)
            segments[-1].entries += 1
            segments[-1].size += size
            self.cache_bytes += size
        self._last = entries[-1].index
        self._cache += entries
        while self.cache_bytes > CACHE_BYTES:
            self.cache_bytes -= entry_size(self._cache.popleft())
        changes = tuple([Change(log_key(entry.index), encode(entry)) for entry in entries])
        self._writes.add(ChangeRows(self._record.space, changes))

    def reset(self, index: int, term: int, space: int) -> None:
        """Drop all entries, and start again after the given position in another space."""
        record = self._record
        self._writes.add(DropSpace(record.space))
        record.space, record.start_index, record.start_term = space, index, term
        record.segments = []
        self._last = index
        self._cache.clear()
        self.cache_bytes = 0

    def compact(self, applied: int, needed: int) -> None:
        """Delete old entries if the log is too long.

        Args:
            applied: No entry after this index is deleted.
            needed: A follower needs the entries after this index. They are kept unless the log
                has been stretched to its limit.
        """
        self.uncache(applied)
        record, before = self._record, self._record.start_index
        while len(record.segments) > 1:
            end = record.start_index + record.segments[0].entries
            if end > applied or not self._is_too_long(STRETCH if end > needed else 1):
                break
            record.start_index, record.start_term = end, record.segments.pop(0).term
        if record.start_index > before:
            self._delete_after(before)

    def expire(self, index: int) -> None:
        """Delete the applied entries up to an index, but at most one segment of them."""
        record, before = self._record, self._record.start_index
        segment = record.segments[0]
        removed = min(segment.entries, index - before)
        record.start_index, record.start_term = before + removed, segment.term
        _shorten(segment, removed)
        if not segment.entries:
            del record.segments[0]
        self.uncache(record.start_index)
        self._delete_after(before)
        self._writes.overwrite()

    def uncache(self, index: int) -> None:
        """Take the entries up to an index out of memory. The store must have them."""
        while self._cache and self._cache[0].index <= index:
            self.cache_bytes -= entry_size(self._cache.popleft())

    def _delete_after(self, before: int) -> None:
        """Delete the entries between the log's former start and its present one."""
        start, stop = log_key(before + 1), log_key(self._record.start_index + 1)
        self._writes.add(DeleteRows(self._record.space, start, stop))

    def _is_full(self, segment: Segment) -> bool:
        return (
            segment.entries * SEGMENTS_PER_LOG >= self._parameters.log_entries
            or segment.size * SEGMENTS_PER_LOG >= self._space.log_bytes
        )

    def _is_too_long(self, stretch: int) -> bool:
        segments = self._record.segments
        return (
            len(segments) > SEGMENTS_LIMIT * stretch
            or self._last - self._record.start_index > self._parameters.log_entries * stretch
            or sum([segment.size for segment in segments]) > self._space.log_bytes * stretch
        )

    def _truncate(self, index: int) -> None:
        assert index > self._record.start_index, "a compacted entry is replaced"
        segments = self._record.segments
        while self._last >= index:
            segment = segments[-1]
            removed = min(segment.entries, self._last - index + 1)
            _shorten(segment, removed)
            self._last -= removed
            if not segment.entries:
                segments.pop()
        while self._cache and self._cache[-1].index >= index:
            self.cache_bytes -= entry_size(self._cache.pop())
        self._writes.add(DeleteRows(self._record.space, log_key(index), LAST_KEY))


def _shorten(segment: Segment, removed: int) -> None:
    # The sizes of single entries are not kept, and an estimate is enough for compaction.
    segment.size -= segment.size * removed // segment.entries
    segment.entries -= removed
