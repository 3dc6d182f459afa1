"""The shared clock: the median of the members' clocks, which times expiries and timestamps.

Wall clocks differ, by minutes if they are not synchronised. So each peer sends its wall time with
its digests, and uses the median of the members' clocks and its own. A peer whose clock is off by
ten minutes therefore writes and reads by the others' time. A dishonest minority cannot move the
median beyond the range of the honest clocks.

The members' times are stored relative to this peer's monotonic clock, so setting this peer's wall
clock changes only its own vote.
"""

from bisect import insort

from protocols.blackboard.parameters import MEMBERS_LIMIT
from protocols.machine import MILLISECOND_NS, Now
from protocols.quorum import tolerated

CLOSE_MS = 2_000
"""A smaller offset from the median is ignored, because message delays can explain it."""
APART_MS = 24 * 3600 * 1000
"""If there are only two clocks and they differ by more, each peer uses its own."""
HEARD = 3
"""How many of a member's latest readings are kept. The least delayed of them counts."""


class SharedClock:
    """The time that this peer's blackboard uses: the median of all members' wall clocks.

    Attributes:
        ahead_ms: How far that time is ahead of this peer's wall clock, as of the last `step`.
        doubt_ms: How far it may be too fast, if exactly half of the clocks are behind it.
    """

    def __init__(self) -> None:
        self.ahead_ms = self.doubt_ms = 0
        self._least_ahead_ms = 0
        self._heard: dict[bytes, list[int]] = {}
        """Each member's latest wall times, minus this peer's monotonic time on their arrival."""
        self._clocks: list[int] = []
        """The greatest of those offsets for each member, sorted."""

    def heard(self, peer: bytes, wall_ms: int, now: Now) -> None:
        """Record the wall time that a member has reported. A time of 0 is ignored."""
        if wall_ms and (peer in self._heard or len(self._heard) < MEMBERS_LIMIT):
            told = [*self._heard.get(peer, ()), wall_ms - now.monotonic_ns // MILLISECOND_NS]
            self.forget(peer)
            self._heard[peer] = told = told[-HEARD:]
            insort(self._clocks, max(told))

    def forget(self, peer: bytes) -> None:
        """Forget the clock of a member that is gone."""
        if told := self._heard.pop(peer, None):
            self._clocks.remove(max(told))

    def step(self, now: Now) -> None:
        """Recompute the median of all clocks, and its offset from this peer's wall clock."""
        own = (now.wall_ns - now.monotonic_ns) // MILLISECOND_NS
        clocks = self._clocks.copy()
        insort(clocks, own)
        # Of two middle clocks take the later one, because a clock that was never set is behind.
        ahead = clocks[len(clocks) // 2] - own
        most = APART_MS if len(clocks) == 2 else abs(ahead)
        self.ahead_ms = ahead if CLOSE_MS <= abs(ahead) <= most else 0
        doubt = clocks[len(clocks) // 2] - clocks[(len(clocks) - 1) // 2]
        self.doubt_ms = doubt if CLOSE_MS <= doubt <= APART_MS else 0
        self._least_ahead_ms = min(self.ahead_ms, clocks[tolerated(len(clocks))] - own)

    def shared(self, now: Now) -> Now:
        """Return `now` with its wall time replaced by the shared time."""
        return Now(now.monotonic_ns, now.wall_ns + self.ahead_ms * MILLISECOND_NS)

    def has_passed(self, wall_ms: int, now: Now) -> bool:
        """Return whether `wall_ms` has passed on all clocks, except those of f possible liars.

        Garbage collection waits for this, and not just for the median. If few members have
        reported, the median may be a clock that is an hour ahead.
        """
        return wall_ms < now.wall_ns // MILLISECOND_NS + self._least_ahead_ms
