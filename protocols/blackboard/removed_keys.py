"""Remembers the keys that have recently lost their last op, so that watchers learn of that.

Every peer remembers every removal, so the removals are packed into one buffer, at a tenth of the
memory that objects would take. A record is a key followed by `_TAIL`, and is read from its end.
"""

from struct import Struct
from typing import NamedTuple

REMOVED_LIMIT = 20_000
"""At least this many keys' removals are remembered."""
SLACK_SHARE = 8
"""The buffer is compacted once it exceeds that limit by 1 / `SLACK_SHARE`."""

_TAIL = Struct("<QQI")
"""A `Removal`, and the length of its key in bytes."""


class Removal(NamedTuple):
    """When a key lost its last op, and since when it has read as absent, as change positions."""

    position: int
    absent_from: int


class RemovedKeys:
    """The latest removals of keys in this boot. A listed key may have been written again since.

    Attributes:
        forgotten: The highest positions among the removals that were evicted to make room.
    """

    def __init__(self) -> None:
        self._records = bytearray()
        self._count = 0
        self.forgotten = Removal(0, 0)

    def add(self, key: str, removal: Removal) -> None:
        """Record the latest removal of a key, and evict old removals if there are too many."""
        self._append(key, removal)
        if self._count > REMOVED_LIMIT + REMOVED_LIMIT // SLACK_SHARE:
            self._make_room()

    def after(self, position: int) -> list[tuple[str, Removal]]:
        """Return the last removal of each key that was removed after `position`, latest first."""
        found: dict[str, Removal] = {}
        records, end = self._records, len(self._records)
        while end:
            tail = end - _TAIL.size
            removed_at, absent_from, length = _TAIL.unpack_from(records, tail)
            if removed_at <= position:
                break
            end = tail - length
            found.setdefault(records[end:tail].decode(), Removal(removed_at, absent_from))
        return list(found.items())

    def _append(self, key: str, removal: Removal) -> None:
        encoded = key.encode()
        self._records += encoded + _TAIL.pack(*removal, len(encoded))
        self._count += 1

    def _make_room(self) -> None:
        latest = self.after(-1)
        if dropped := [removal for _, removal in latest[REMOVED_LIMIT:]]:
            absent_from = max(each.absent_from for each in (self.forgotten, *dropped))
            self.forgotten = Removal(dropped[0].position, absent_from)
        self._records, self._count = bytearray(), 0
        for key, removal in reversed(latest[:REMOVED_LIMIT]):
            self._append(key, removal)
