"""Reading a key takes time in proportion to its parts, so a large one is read at intervals.

A key with over 256 live ops is not read while it is queued or has a task. Otherwise it is read at
intervals of 0.1 ms for each op, and of a second at most.
"""

from protocols.machine import MICROSECOND_NS, SECOND_NS

PAUSE_PER_OP_NS, PAUSE_LIMIT_NS = 100 * MICROSECOND_NS, SECOND_NS
"""About ten times as long as the reading takes."""
PAUSES_LIMIT = 1024


class LargeKeys:
    """The large keys that one share has read lately.

    Attributes:
        postponed: Those that have changed since, and are to be looked at after their pause.
    """

    def __init__(self) -> None:
        self._until: dict[str, int] = {}
        self.postponed: dict[str, None] = {}

    def note_read(self, key: str, ops: int, now: int) -> None:
        """Begin a key's pause."""
        self.postponed.pop(key, None)
        self._until = {each: until for each, until in self._until.items() if until > now}
        if len(self._until) < PAUSES_LIMIT:
            self._until[key] = now + min(ops * PAUSE_PER_OP_NS, PAUSE_LIMIT_NS)

    def postpone(self, key: str, now: int) -> int | None:
        """Return when a key may be read again, or None if that is now."""
        if (until := self._until.get(key, now)) <= now:
            return None
        self.postponed[key] = None
        return until
