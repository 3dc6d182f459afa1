"""How long a pool keeps the slots that it is not using.

A pool gives idle slots back quickly, and that of a suspended workflow at once. But if it then soon
needs slots again, it has paid for an auction that it could have saved. So each time that happens,
it keeps them twice as long, until a bidder recalls one for another leader, or its tasks pause.
"""

from protocols.machine import SECOND_NS, Instant

DOUBLINGS_LIMIT = 3
SOON_NS = 2 * SECOND_NS
CONTENDED_NS = 5 * SECOND_NS
"""After a recall, nothing is kept longer for this long."""


class IdleTime:
    """What one pool has learned about its own demand, and that of other leaders.

    Attributes:
        doublings: How often the usual time is doubled.
    """

    __slots__ = ("_contended_until", "_returned_at", "doublings")

    def __init__(self) -> None:
        self.doublings = self._contended_until = 0
        self._returned_at: Instant | None = None

    def returned(self, now: Instant) -> None:
        """Note that idle slots were given back."""
        self._returned_at = now

    def wanted(self, now: Instant) -> None:
        """Note that more slots are asked for."""
        if self._returned_at is not None:
            was_wasted = self._contended_until <= now < self._returned_at + SOON_NS
            self.doublings = min(self.doublings + 1, DOUBLINGS_LIMIT) if was_wasted else 0
            self._returned_at = None

    def contended(self, now: Instant) -> None:
        """Note that others may be waiting for the pool's slots."""
        self.doublings, self._contended_until = 0, now + CONTENDED_NS
