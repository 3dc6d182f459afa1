"""Finds out from the durations of its store's syncs that this peer's disk is slow.

The disk is slow from the moment that `SYNCS` syncs in a row have each taken more than `SLOW_NS`. It
stays so until a sync is quick, and no such series has been seen for `RECOVERY_NS`. A peer that
leads nothing may have nothing to write, so it makes syncs of its own while there is any doubt.

Syncs also count while the peer seems starved of processor time, because its journal syncs on its
event loop, so a slow disk causes just that. The simulator checks the handling of slow disks as
`slow-disks-lead-nothing` and `slow-disks-are-named`.
"""

from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant
from protocols.partitions.replica.troubles import Troubles
from protocols.partitions.storage.write_queue import WriteQueue
from protocols.signals import SLOW_DISK

SLOW_NS = 250 * MILLISECOND_NS
SYNCS = 4
RECOVERY_NS = 60 * SECOND_NS
"""A disk may be quick only because its peer has stopped leading, so it is not trusted at once."""
PROBE_NS = 5 * SECOND_NS


class DiskSpeed:
    """Begins and ends the trouble `SLOW_DISK`.

    Attributes:
        probe_at: When `probe` is wanted. It is `NEVER` unless the disk is slow or may be.
    """

    def __init__(self, troubles: Troubles, writes: WriteQueue) -> None:
        self._troubles = troubles
        self._writes = writes
        self._series: list[int] = []
        """The durations of the latest syncs, back to the last quick one."""
        self._slow_until: Instant | None = None
        self.probe_at = NEVER

    def synced(self, duration_ns: int, now: Instant) -> None:
        """Take the duration of a sync."""
        self._series = [*self._series, duration_ns][-SYNCS:] if duration_ns > SLOW_NS else []
        if len(self._series) == SYNCS:
            if self._slow_until is None:
                least_s = min(self._series) / SECOND_NS
                detail = f"its disk is slow: {SYNCS} syncs in a row took {least_s:.2f} s or more"
                self._troubles.note(SLOW_DISK, detail, now)
            self._slow_until = now + RECOVERY_NS
        elif not self._series and self._slow_until is not None and self._slow_until <= now:
            self._slow_until = None
            self._troubles.note(SLOW_DISK, "", now)
        if self._slow_until is not None:
            self.probe_at = now + PROBE_NS
        else:
            self.probe_at = now if self._series else NEVER

    def probe(self, now: Instant) -> None:
        """Ask for a sync."""
        self.probe_at = now + PROBE_NS
        self._writes.require_sync()
