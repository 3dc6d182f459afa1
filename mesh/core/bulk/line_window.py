"""The congestion window: how many bytes may be in flight without building a long queue.

The model is BBR's (Cardwell et al. 2016): the highest recent delivery rate, times the least round
trip. On top of that comes a queue of `TARGET_NS`, which is LEDBAT's target (RFC 6817). TCP below us
handles losses and shares the line with other programs.

Deviations from BBR: nothing is paced by a timer, and the line is never drained to measure the round
trip again. Instead, a delay that remains at the smallest window counts as part of the round trip,
because it comes from a longer route, other traffic or a busy peer.

Invariants:
    window-bounded: the window is never smaller than `LEAST_BYTES`, or larger than `MOST_BYTES`.
"""

from collections import deque

from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant

LEAST_BYTES, MOST_BYTES = 32 * 1024, 1024 * 1024
TARGET_NS = 100 * MILLISECOND_NS
"""How long a control message should wait behind data."""
CROWDED_NS = 5 * TARGET_NS
"""A queue this long shows that the line has become slower, so earlier rates are forgotten."""
RATE_PERIOD_NS = 3 * SECOND_NS
"""A delivery rate is remembered for between one and two such periods."""
NEAR_NS = 5 * MILLISECOND_NS
"""A path whose round trip has ever been this short has no slow line in it."""
SHARED_BYTES = 128 * 1024
"""The largest window that delay from other traffic can justify on a path that is not near. Without
this limit, senders that share a line would mistake each other's queues for the path's own delay,
and keep enlarging their windows."""
STEPS = 8
"""How many times per window the receiver should confirm the bytes that it has received."""


class Window:
    """The congestion window of one sender, which counts sent and confirmed bytes as totals.

    Attributes:
        round_trip_ns: The latest round trip, including queues, or 0 before the first.
    """

    def __init__(self) -> None:
        self.sent = self.confirmed = 0
        self._sends: deque[tuple[int, Instant, int, Instant, bool]] = deque()
        """For each send: the total sent and its time, the total confirmed and its time, and whether
        the window was close to its minimum."""
        self._confirmed_at: Instant = 0
        self.reset()

    def reset(self) -> None:
        """Forget all measurements of the path, and count no bytes as in flight."""
        self.confirmed = self.sent
        self._sends.clear()
        self._size = LEAST_BYTES
        self.round_trip_ns = 0
        self._least_ns = self._base_ns = NEVER
        """The shortest round trip, and the same plus the delay that other traffic causes."""
        self._period = 0
        self._rate = self._earlier_rate = 0

    @property
    def is_near(self) -> bool:
        """Whether the path is known to have no slow line in it."""
        return self._least_ns <= NEAR_NS

    def size(self, now: Instant) -> int:
        """Return how many bytes may be unconfirmed."""
        return self._size if now // RATE_PERIOD_NS <= self._period + 1 else LEAST_BYTES

    def step(self, now: Instant) -> int:
        """Return the number of bytes after which the receiver should send a confirmation."""
        step = self.size(now) // STEPS
        return max(step, LEAST_BYTES // 2) if self.is_near else step

    def room(self, now: Instant) -> int:
        """Return how many more bytes may be sent, which is negative if the window is exceeded."""
        return self.size(now) - self.sent + self.confirmed

    def add(self, count: int, now: Instant) -> None:
        """Count bytes that are being sent."""
        if self.sent == self.confirmed:
            self._confirmed_at = now
        self.sent += count
        is_small = self.size(now) <= LEAST_BYTES + LEAST_BYTES // 4
        self._sends.append((self.sent, now, self.confirmed, self._confirmed_at, is_small))

    def confirm(self, total: int, now: Instant) -> None:
        """Record that the receiver has confirmed the bytes up to `total`, and resize the window."""
        if not self.confirmed < total <= self.sent:
            return
        self.confirmed, self._confirmed_at = total, now
        last = None
        while self._sends and self._sends[0][0] <= total:
            last = self._sends.popleft()
        if last is not None:
            _, sent_at, confirmed, since, was_small = last
            self._measure(now - sent_at, was_small)
            self._resize(total - confirmed, max(1, now - since), now)

    def _measure(self, round_trip_ns: int, was_small: bool) -> None:
        self.round_trip_ns = round_trip_ns
        self._least_ns = min(self._least_ns, round_trip_ns)
        self._base_ns = min(self._base_ns, round_trip_ns)
        if was_small:
            # In small steps, so that one late answer does not open the window.
            excess_ns = round_trip_ns - self._base_ns - TARGET_NS // 4
            self._base_ns += max(0, min(excess_ns, TARGET_NS // 4))

    def _resize(self, delivered: int, interval_ns: int, now: Instant) -> None:
        period, queue_ns = now // RATE_PERIOD_NS, self.round_trip_ns - self._base_ns
        if period != self._period:
            self._earlier_rate = self._rate if period == self._period + 1 else 0
            self._period, self._rate = period, 0
        if queue_ns > CROWDED_NS:
            self._rate = self._earlier_rate = 0
        self._rate = max(self._rate, delivered * SECOND_NS // interval_ns)
        size = self._size_for(self._base_ns, delivered)
        if not self.is_near:
            size = min(size, max(SHARED_BYTES, self._size_for(self._least_ns, delivered)))
        self._size = min(MOST_BYTES, max(LEAST_BYTES, size))

    def _size_for(self, base_ns: int, delivered: int) -> int:
        size = max(self._rate, self._earlier_rate) * (base_ns + TARGET_NS) // SECOND_NS
        if self.round_trip_ns - base_ns < TARGET_NS // 2:
            return max(size, delivered * 3 // 2)  # Otherwise a long line would fill very slowly.
        return size
