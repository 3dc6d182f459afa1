"""How much a peer doubts its own timeouts. Gossip slows down by that while it is overloaded."""

from protocols.machine import MILLISECOND_NS

POINT_NS = 8 * MILLISECOND_NS
"""The score is at least the average lateness of this peer's timers, divided by this."""
SMOOTHING = 16
"""The average follows about this many timers, and a single one adds at most one point."""


class LocalHealth:
    """Lifeguard's local health multiplier: how much this peer doubts its own timeouts (IV-A).

    The score ranges from 0 (healthy) to `limit`, and timeouts are multiplied by score + 1.

    Lifeguard raises it when a probe fails. But where many peers share too few processors, the idle
    ones still answer each other in time, while they starve the busy ones and then accuse them. All
    of them wake a little late, however, so that sets a lower bound for the score. Peers on one
    machine wake at the same ticks, so a crowded machine shows in this way even before it is busy.
    """

    def __init__(self, limit: int, enabled: bool) -> None:
        self._limit = limit if enabled else 0
        self.score = self._points = self._late_ns = 0

    def apply(self, change: int) -> None:
        """Add `change` to the score, keeping it between 0 and the limit. Higher is less healthy."""
        self._points = min(self._limit, max(0, self._points + change))
        self.score = max(self._points, min(self._limit, self._late_ns // POINT_NS))

    def woke(self, late_ns: int) -> None:
        """Take the lateness of one timer into the average."""
        self._late_ns += (min(late_ns, SMOOTHING * POINT_NS) - self._late_ns) // SMOOTHING
        self.apply(0)

    def scale(self, duration_ns: int) -> int:
        """Return a timeout or an interval multiplied by score + 1."""
        return duration_ns * (self.score + 1)
