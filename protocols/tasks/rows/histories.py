"""Reads a long history from its rows in portions, so that the peer goes on with its other work.

The rows must not change meanwhile. They do not while their task is paged out, or while a new leader
is still loading their partition.
"""

from operator import itemgetter

from protocols.tasks.records import StepSnapshot
from protocols.tasks.rows import tables
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.rows.snapshots import put_stored
from protocols.tasks.state.steps import Steps

STEPS_PER_TASK = 8
"""A portion has this many steps for each of the `resident_tasks`, which is about 4,000."""
PORTION_BYTES = 4 * 1024 * 1024


class HistoryReader:
    """Loads the recorded steps and messages of one task from its rows, a portion at a time.

    Attributes:
        steps: The steps and messages that have been read so far, in their order.
        ranks: The rank of each, by its row's key.
        pieces: How many rows each of the long ones takes.
        is_damaged: A row could not be read.
    """

    def __init__(self, rows: PartitionRows, prefix: bytes, portion: int) -> None:
        self._rows = rows
        self._portion = portion
        self.prefix = prefix
        self._start, self._end = prefix + tables.LETTER, tables.end_of(prefix + tables.STEP)
        self._unplaced: list[tuple[int, StepSnapshot]] = []
        self.steps = Steps()
        self.ranks: dict[bytes, int] = {}
        self.pieces: dict[bytes, int] = {}
        self.is_damaged = False

    @property
    def is_done(self) -> bool:
        """Whether the whole history is read and in order, or a damaged row has stopped that."""
        return self.is_damaged or (self._start >= self._end and not self._unplaced)

    def read_on(self) -> None:
        """Decode a further portion of the rows or, after the last, put a portion in order."""
        if self._start < self._end:
            try:
                self._decode()
            except tables.UNREADABLE:
                self.is_damaged = True
            return
        most, size = 2 * self._portion, self.steps.size + 4 * PORTION_BYTES
        while self._unplaced and most > 0 and self.steps.size < size:
            put_stored(self.steps, self._unplaced.pop()[1])
            most -= 1

    def _decode(self) -> None:
        rows, size = self._portion, 0
        while rows > 0 and size < PORTION_BYTES:
            page = self._rows.scan(self._start, self._end, rows)
            if not page:
                self._start = self._end
                self._unplaced.sort(key=itemgetter(0), reverse=True)
                return
            self._start, rows = page[-1][0] + b"\0", rows - len(page)
            for key, value in page:
                size += len(value)
                if not tables.is_further_piece(key):
                    whole = self._whole(key, value)
                    self._unplaced.append(tables.read_step(self.prefix, key, whole))
                    self.ranks[key] = self._unplaced[-1][0]

    def _whole(self, key: bytes, first: bytes) -> bytes:
        if len(first) < tables.PIECE_BYTES:
            return first
        values, pieces = tables.joined(dict(self._rows.pieces(key)))
        self.pieces |= pieces
        return values[key]
