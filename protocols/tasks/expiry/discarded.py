"""Deletes the rows under discarded prefixes (`rows/prefixes.py`), one commit after another."""

from protocols.machine import Now
from protocols.tasks.expiry.sweeper import Sweeper
from protocols.tasks.parameters import NEVER
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.prefixes import GARBAGE, mark_discarded

PREFIXES_PER_STEP = 64
ROWS_PER_STEP, BYTES_PER_STEP = 1024, 4 * 1024 * 1024


class DiscardedRows(Sweeper):
    """Deletes groups of rows of any size in the background, in the partitions led here."""

    awaits_commits = True

    def discard(self, led: Partition, prefix: bytes, now: Now) -> None:
        """Have all rows with a prefix deleted."""
        mark_discarded(led.rows, prefix)
        self.watch(led.number, 0, now)

    def _next_expiry(self, led: Partition, now: Now) -> int:
        return 0 if led.rows.first(GARBAGE, 1) else NEVER

    def _delete_portion(self, led: Partition, now: Now) -> None:
        rows, count, size = led.rows, 0, 0
        for marker, _ in rows.first(GARBAGE, PREFIXES_PER_STEP):
            for key, value in rows.all_before_step(marker.removeprefix(GARBAGE)):
                rows.changes[key] = None
                count, size = count + 1, size + len(value)
                if count >= ROWS_PER_STEP or size >= BYTES_PER_STEP:
                    return
            rows.changes[marker] = None
