"""Reading a replica from end to end, before a partition is recovered from it.

Only a leader reads its rows, so the peer of any other replica would not know of damage. A recovered
replica leads, and damage to it would stop the peer at every start. The reading is done in parts, so
that a large replica does not keep its peer from answering.
"""

from protocols.errors import StorageCorrupt
from protocols.partitions.membership.lost_majority import Condition
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.storage.layout import PAGE_BYTES, ReplicaRecord, decode_stored, log_key
from protocols.partitions.storage.store import LAST_KEY, Row
from protocols.raft.storage import Entry

PAGE_ROWS = 4096
ROW_COST_BYTES = 128
"""Reading a row counts as this many bytes more than it has, because small rows take time too."""


class Inspection:
    """How far the log and then the rows of one replica have been read. A change outdates it."""

    def __init__(self, record: ReplicaRecord, context: ReplicaContext, write: int) -> None:
        """Begin an inspection. `write` numbers the last write that may change the replica."""
        self.condition = Condition.UNCHECKED
        self._record = record
        self._context = context
        self._write = write
        self._next_index = record.log.start_index + 1
        self._end_index = self._next_index + sum([each.entries for each in record.log.segments])
        self._next_key = b""

    def advance(self, max_bytes: float) -> int:
        """Read on until the condition is known or about this much is read. Return how much was."""
        read = 0
        is_stored = self._context.writes.written >= self._write
        while is_stored and self.condition is Condition.UNCHECKED and read < max_bytes:
            try:
                rows = self._read_log() if self._next_index < self._end_index else self._read_rows()
            except StorageCorrupt:
                self.condition = Condition.DAMAGED
            else:
                read += sum([len(row.key) + len(row.value) + ROW_COST_BYTES for row in rows])
        return read

    def _read_log(self) -> list[Row]:
        start, end = log_key(self._next_index), log_key(self._end_index)
        rows = self._read(self._record.log.space, start, end)
        indexes = [decode_stored(row.value, Entry).index for row in rows]
        if not rows or indexes != list(range(self._next_index, self._next_index + len(rows))):
            raise StorageCorrupt(f"the log lacks entries from index {self._next_index} on")
        self._next_index += len(rows)
        return rows

    def _read_rows(self) -> list[Row]:
        rows = self._read(self._record.rows_space, self._next_key, LAST_KEY)
        if rows:
            self._next_key = rows[-1].key + b"\0"
        else:
            self.condition = Condition.SOUND
        return rows

    def _read(self, space: int, start: bytes, end: bytes) -> list[Row]:
        with self._context.store.inspecting():
            return self._context.store.scan(space, start, end, PAGE_ROWS, PAGE_BYTES)
