"""A replica's persistent state: the store, overlaid with what has not been synced yet.

    compacted | applied | committed | synced | handed out in a write | only in memory

The commit index may also run ahead of the synced index. Entries after the synced index
are read from memory and never from the store, so it does not matter when the store
starts to show a write. The same holds for the whole log while a snapshot is unsynced.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence

import msgspec

from protocols.raft.configuration import Configuration
from protocols.raft.storage import Entry, HardState, LogStore, Snapshot, Write, entry_size

SCAN_BYTES = 1024 * 1024
"""How much of the log is read at a time when looking for configurations at start."""


class _PendingWrite(msgspec.Struct):
    """A write that the host has taken and not yet reported as synced."""

    number: int
    last_index: int
    """How far the store will agree with the log after this write. Truncation lowers it."""
    snapshot: Snapshot | None


class Log:
    """The entries, term and vote of one replica, and how far they are synced and applied.

    Attributes:
        configuration: The latest configuration in the log, whether or not it is committed.
    """

    __slots__ = (
        "_applied_term",
        "_applying",
        "_configurations",
        "_handed_out_index",
        "_hard_state_write",
        "_last_term_since",
        "_next_write",
        "_pending",
        "_snapshot",
        "_snapshot_write",
        "_store",
        "_unsynced",
        "applied_index",
        "commit_index",
        "configuration",
        "hard_state",
        "last_index",
        "last_term",
        "synced_index",
    )

    def __init__(self, store: LogStore, hard_state: HardState, applied: Snapshot) -> None:
        self._store = store
        self.hard_state = hard_state
        self.last_index = self.synced_index = self._handed_out_index = store.last_index()
        assert store.first_index() - 1 <= applied.index <= self.last_index, (
            "the applied index lies outside the stored log"
        )
        self.last_term = store.term(self.last_index)
        assert self.last_term <= hard_state.term, "the stored term is older than the stored log"
        # Entries from this index on have `last_term`, which spares most reads of the store.
        self._last_term_since = self.last_index
        self.commit_index = self.applied_index = applied.index
        self._applied_term = applied.term
        self._applying: Sequence[Entry] = ()
        self._unsynced: list[Entry] = []
        self._snapshot: Snapshot | None = None
        self._pending: deque[_PendingWrite] = deque()
        self._next_write = 1
        # The numbers of the writes that carry the hard state and the snapshot, or 0 once synced.
        self._hard_state_write = self._snapshot_write = 0
        # The configuration as of the applied index and every later one, each with its index.
        self._configurations = [(applied.index, applied.configuration)]
        self.configuration = applied.configuration
        index = applied.index
        while index < self.last_index:
            entries = store.entries(index + 1, self.last_index + 1, SCAN_BYTES)
            self._note_configurations(entries)
            index = entries[-1].index

    # Reading

    @property
    def first_index(self) -> int:
        """The first index that has not been compacted."""
        if self._snapshot is not None:
            return self._snapshot.index + 1
        return self._store.first_index()

    def term(self, index: int) -> int:
        """Return the term of an entry between `first_index - 1` and `last_index`."""
        if index >= self._last_term_since:
            return self.last_term
        if index > self.synced_index:
            return self._unsynced[index - self.synced_index - 1].term
        if self._snapshot is not None:
            return self._snapshot.term
        return self._store.term(index)

    def holds(self, index: int, term: int) -> bool:
        """Whether the log has this entry. The index must be `first_index - 1` or higher."""
        return index <= self.last_index and self.term(index) == term

    def entries(self, low: int, high: int, max_bytes: int) -> tuple[list[Entry], int]:
        """Return entries from `low` up to but excluding `high`, and their size.

        The result has as many entries as fit into `max_bytes`, and at least one.
        """
        offset = self.synced_index + 1
        stored: Sequence[Entry] = ()
        if low < offset:
            stored = self._store.entries(low, min(high, offset), max_bytes)
            assert stored and stored[0].index == low, "the store returned the wrong entries"
            if low + len(stored) < offset:
                high = min(high, low + len(stored))
        found: list[Entry] = []
        total = 0
        for index in range(low, high):
            entry = stored[index - low] if index < offset else self._unsynced[index - offset]
            size = entry_size(entry)
            if found and total + size > max_bytes:
                break
            found.append(entry)
            total += size
        return found, total

    def last_possible_match(self, index: int, term: int) -> int:
        """Return the highest index where this log can agree with one that has the given entry.

        Terms never decrease along a log, so this is the last entry up to `index` whose term
        is at most `term`. A result below `first_index - 1` says only that it was compacted.
        """
        low = self.first_index - 1
        if index < low:
            return index
        indexes = range(low, min(index, self.last_index) + 1)
        return low + bisect_right(indexes, term, key=self.term) - 1

    # Configurations

    @property
    def configuration_index(self) -> int:
        """The index from which the latest configuration is known to be in force."""
        return self._configurations[-1][0]

    def configuration_at(self, index: int) -> Configuration:
        """Return the configuration as of an index that is not below the applied index."""
        if self._configurations[-1][0] <= index:
            return self._configurations[-1][1]
        return next(found for start, found in reversed(self._configurations) if start <= index)

    def _note_configurations(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.configuration is not None:
                self._configurations.append((entry.index, entry.configuration))
                self.configuration = entry.configuration

    def _forget_configurations_after(self, index: int) -> None:
        while self._configurations[-1][0] > index:
            self._configurations.pop()
        self.configuration = self._configurations[-1][1]

    # Changing

    def set_hard_state(self, hard_state: HardState) -> None:
        """Change the term or the vote."""
        if hard_state != self.hard_state:
            self.hard_state = hard_state
            self._hard_state_write = self._next_write

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries that directly follow the last one."""
        assert entries[0].index == self.last_index + 1
        self._unsynced.extend(entries)
        self._note_configurations(entries)
        last = entries[-1]
        if last.term != self.last_term:
            self.last_term, self._last_term_since = last.term, last.index
        self.last_index = last.index

    def merge(self, entries: Sequence[Entry]) -> None:
        """Add a leader's entries, replacing the log from the first conflict on (paper 5.3)."""
        for position, entry in enumerate(entries):
            if not self.holds(entry.index, entry.term):
                if entry.index <= self.last_index:
                    self._truncate_after(entry.index - 1)
                self.append(entries[position:])
                return

    def _truncate_after(self, index: int) -> None:
        assert index >= self.commit_index, "a committed entry would be overwritten"
        self.last_term = self.term(index)
        self.last_index = self._last_term_since = index
        self.synced_index = min(self.synced_index, index)
        del self._unsynced[index - self.synced_index :]
        self._handed_out_index = min(self._handed_out_index, index)
        for write in self._pending:
            write.last_index = min(write.last_index, index)
        self._forget_configurations_after(index)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot that lies beyond the commit index."""
        assert snapshot.index > self.commit_index
        self._forget_configurations_after(self.commit_index)
        self._configurations.append((snapshot.index, snapshot.configuration))
        self.configuration = snapshot.configuration
        self._snapshot, self._snapshot_write = snapshot, self._next_write
        self._unsynced.clear()
        for write in self._pending:
            write.last_index = 0
        self.last_index = self._last_term_since = self.commit_index = snapshot.index
        self.synced_index = self._handed_out_index = snapshot.index
        self.last_term = snapshot.term

    def commit(self, index: int) -> None:
        """Raise the commit index to `index`, unless it is higher already."""
        assert index <= self.last_index
        self.commit_index = max(self.commit_index, index)

    # Writing

    @property
    def has_write(self) -> bool:
        """Whether entries, the hard state or a snapshot have changed since `take_write`."""
        return (
            self._handed_out_index < self.last_index
            or self._hard_state_write == self._next_write
            or self._snapshot_write == self._next_write
        )

    @property
    def awaited_write(self) -> int | None:
        """The number of the write that will make the current state durable, or None if it is."""
        if self.has_write:
            return self._next_write
        return self._pending[-1].number if self._pending else None

    @property
    def is_hard_state_synced(self) -> bool:
        """Whether the present term and vote are durable."""
        return not self._hard_state_write

    def take_write(self) -> Write | None:
        """Return one `Write` with all changes since the previous one, or None if there are none."""
        if not self.has_write:
            return None
        number = self._next_write
        write = Write(
            number,
            self.hard_state if self._hard_state_write == number else None,
            self._snapshot if self._snapshot_write == number else None,
            tuple(self._unsynced[self._handed_out_index - self.synced_index :]),
        )
        self._pending.append(_PendingWrite(number, self.last_index, write.snapshot))
        self._handed_out_index = self.last_index
        self._next_write += 1
        return write

    def synced(self, number: int) -> None:
        """Record that all writes up to `number` are durable."""
        assert number < self._next_write, "a write was reported as synced before it was taken"
        if self._hard_state_write <= number:
            self._hard_state_write = 0
        if self._snapshot_write <= number:
            self._snapshot, self._snapshot_write = None, 0
        while self._pending and self._pending[0].number <= number:
            write = self._pending.popleft()
            if write.snapshot is not None:
                self._applying = ()
                self._set_applied(write.snapshot.index, write.snapshot.term)
            if write.last_index > self.synced_index:
                del self._unsynced[: write.last_index - self.synced_index]
                self.synced_index = write.last_index

    # Applying

    @property
    def has_committed(self) -> bool:
        """Whether the next batch of entries can be applied.

        Applying waits for the term to be synced. Otherwise a replica could restart with
        entries applied, in an earlier term than the one in which they were committed.
        """
        return (
            self.applied_index < self.commit_index
            and self.applied_index < self.synced_index
            and not (self._applying or self._snapshot_write or self._hard_state_write)
        )

    def take_committed(self, max_bytes: int) -> Sequence[Entry]:
        """Return the next batch of committed entries to apply, which is empty if none is ready."""
        if not self.has_committed:
            return ()
        high = min(self.commit_index, self.synced_index) + 1
        self._applying = tuple(self.entries(self.applied_index + 1, high, max_bytes)[0])
        return self._applying

    def applied(self, index: int) -> Sequence[Entry]:
        """Record that the host has applied entries up to `index`, and return the newly applied."""
        count = index - self.applied_index
        if count <= 0:
            return ()
        assert count <= len(self._applying), "an entry was applied before it was handed out"
        done, self._applying = self._applying[:count], self._applying[count:]
        self._set_applied(index, done[-1].term)
        return done

    @property
    def applied_snapshot(self) -> Snapshot:
        """The metadata of a snapshot taken at the applied index."""
        index = self.applied_index
        return Snapshot(index, self._applied_term, self.configuration_at(index))

    def _set_applied(self, index: int, term: int) -> None:
        self.applied_index, self._applied_term = index, term
        while len(self._configurations) > 1 and self._configurations[1][0] <= index:
            del self._configurations[0]
