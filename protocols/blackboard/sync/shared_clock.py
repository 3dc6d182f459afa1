"""The shared clock: the median of the members' clocks, which times expiries and timestamps.

Wall clocks differ, by minutes if they are not synchronised. So each peer sends its wall time with
its digests, and uses the median of the members' clocks and its own. A peer whose clock is off by
ten minutes therefore writes and reads by the others' time. A dishonest minority cannot move the
median beyond the range of the honest clocks.

The members' times are stored relative to this peer's monotonic clock, so setting this peer's wall
clock changes only its own vote.

In a mesh that forwards, a peer hears only its neighbours, of which most may be liars. So every
member that it has not heard counts as agreeing with its own clock, and only a majority of all
members can move its time. If the neighbours' median differs from that time, the peer *polls* the
other members, a few at a time, until it no longer differs.
"""

from bisect import bisect_left, insort
from collections.abc import Collection

from protocols.blackboard.parameters import MEMBERS_LIMIT
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.neighbours import Everybody, Overlay
from protocols.quorum import tolerated

CLOSE_MS = 2_000
"""A smaller offset from the median is ignored, because message delays can explain it."""
APART_MS = 24 * 3600 * 1000
"""If there are only two clocks and they differ by more, each peer uses its own."""
HEARD = 3
"""How many of a member's latest readings are kept. The least delayed of them counts."""
POLLED, POLL_NS = 16, 400 * MILLISECOND_NS
"""How many members a poll asks at once, and the pause before it asks the next ones."""
REPOLL_NS, REPOLL_MOST_NS = 30 * SECOND_NS, 3600 * SECOND_NS
"""The first and the longest pause after a poll of all members that has changed nothing."""


class SharedClock:
    """The time that this peer's blackboard uses: the median of all members' wall clocks.

    Attributes:
        ahead_ms: How far that time is ahead of this peer's wall clock, as of the last `step`.
        doubt_ms: How far it may be too fast, if exactly half of the clocks are behind it.
    """

    def __init__(self, members: Collection[bytes] = (), overlay: Overlay | None = None) -> None:
        self._members = members
        self._overlay = Everybody(members) if overlay is None else overlay
        self._unpolled: list[bytes] = []
        self._poll_at: Instant = 0
        self._repoll_ns = REPOLL_NS
        self.ahead_ms = self.doubt_ms = 0
        self._heard: dict[bytes, list[int]] = {}
        """Each member's latest wall times, minus this peer's monotonic time on their arrival."""
        self._clocks: list[int] = []
        """The greatest of those offsets for each member, sorted."""

    @property
    def is_sampled(self) -> bool:
        """Whether this peer usually hears the clocks of only some members."""
        return self._overlay.forwards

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
        if clocks[-1] - clocks[0] >= CLOSE_MS and self.is_sampled:
            at = bisect_left(clocks, own)
            clocks[at:at] = [own] * (len(self._members) - len(self._clocks))
        # Of two middle clocks take the later one, because a clock that was never set is behind.
        ahead = clocks[len(clocks) // 2] - own
        most = APART_MS if len(clocks) == 2 else abs(ahead)
        self.ahead_ms = ahead if CLOSE_MS <= abs(ahead) <= most else 0
        doubt = clocks[len(clocks) // 2] - clocks[(len(clocks) - 1) // 2]
        self.doubt_ms = doubt if CLOSE_MS <= doubt <= APART_MS else 0

    def review(self, now: Now) -> list[bytes]:
        """Return the members to ask for their time now, if the neighbours dispute the shared time.

        Otherwise forget the clocks of distant members unless they are needed, as they grow old.
        """
        at, members, neighbours = now.monotonic_ns, self._members, self._overlay.neighbours()
        shared = (now.wall_ns - at) // MILLISECOND_NS + self.ahead_ms
        near = sorted(max(self._heard[peer]) for peer in neighbours if peer in self._heard)
        if not near or abs(near[len(near) // 2] - shared) < 2 * CLOSE_MS:
            self._unpolled = []
            if at - self._poll_at >= REPOLL_MOST_NS:
                self._repoll_ns = REPOLL_NS
            if not self.ahead_ms and len(self._heard) > len(near):
                for peer in [each for each in self._heard if each not in neighbours]:
                    self.forget(peer)
            return []
        if at < self._poll_at or 2 * len(near) <= len(neighbours):
            return []
        unpolled = self._unpolled or list(members)
        asked, self._unpolled = unpolled[:POLLED], unpolled[POLLED:]
        self._poll_at = at + (POLL_NS if self._unpolled else self._repoll_ns)
        if not self._unpolled:
            self._repoll_ns = min(2 * self._repoll_ns, REPOLL_MOST_NS)
        return [peer for peer in asked if peer in members]

    def shared(self, now: Now) -> Now:
        """Return `now` with its wall time replaced by the shared time."""
        return Now(now.monotonic_ns, now.wall_ns + self.ahead_ms * MILLISECOND_NS)

    def has_passed(self, wall_ms: int, now: Now) -> bool:
        """Return whether `wall_ms` has passed on all clocks, except those of f possible liars.

        Garbage collection waits for this, and not just for the median. If few members have
        reported, the median may be a clock that is an hour ahead. A sample may have more than f
        liars, so it does not count, and collection takes all members' clocks from `proposals`.
        """
        if self.is_sampled:
            return wall_ms < now.wall_ns // MILLISECOND_NS + self.ahead_ms
        own = (now.wall_ns - now.monotonic_ns) // MILLISECOND_NS
        clocks = sorted((*self._clocks, own))
        least_ahead_ms = min(self.ahead_ms, clocks[tolerated(len(clocks))] - own)
        return wall_ms < now.wall_ns // MILLISECOND_NS + least_ahead_ms
