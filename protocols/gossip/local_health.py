"""How much a peer doubts its own timeouts. Gossip slows down by that while it is overloaded."""


class LocalHealth:
    """Lifeguard's local health multiplier: how much this peer doubts its own timeouts (IV-A).

    The score ranges from 0 (healthy) to `limit`, and timeouts are multiplied by score + 1.
    """

    def __init__(self, limit: int, enabled: bool) -> None:
        self._limit = limit
        self._enabled = enabled
        self.score = 0

    def apply(self, change: int) -> None:
        """Add `change` to the score, keeping it between 0 and the limit. Higher is less healthy."""
        if self._enabled:
            self.score = min(self._limit, max(0, self.score + change))

    def scale(self, duration_ns: int) -> int:
        """Return a timeout or an interval multiplied by score + 1."""
        return duration_ns * (self.score + 1)
