"""Reading a key takes time in proportion to its parts, so a large one is read at intervals.

A key with over 256 live ops is not read while it is queued or has a task. Otherwise it is read at
intervals of 0.1 ms for each op, and of a second at most.
"""

from protocols.machine import MICROSECOND_NS, SECOND_NS

PAUSE_PER_OP_NS, PAUSE_LIMIT_NS = 100 * MICROSECOND_NS, SECOND_NS
"""About ten times as long as the reading takes."""
PAUSES_LIMIT = 1024


class LargeKeys:
    """Limits how often one share of a reaction reads a key that has many parts.

    Attributes:
        postponed: Those that have changed since, and are to be looked at after their pause.
    """

    def __init__(self) -> None:
        self._until: dict[str, int] = {}
        self.postponed: dict[str, None] = {}

    def note_read(self, key: str, ops: int, now: int) -> None:
        """Record that a key was read, and start a pause in proportion to its number of ops."""
        self.postponed.pop(key, None)
        self._until = {each: until for each, until in self._until.items() if until > now}
        if len(self._until) < PAUSES_LIMIT:
            self._until[key] = now + min(ops * PAUSE_PER_OP_NS, PAUSE_LIMIT_NS)

    def postpone(self, key: str, now: int) -> int | None:
        """Put off reading a large key that was read recently, and return when it may be read.

        Return None if the key may be read now.
        """
        if (until := self._until.get(key, now)) <= now:
            return None
        self.postponed[key] = None
        return until
