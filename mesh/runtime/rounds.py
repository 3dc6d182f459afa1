"""Decides how long a peer gathers inputs before it flushes them together.

A *round* lasts from an input to the end of the flush that follows it. Each flush costs a write, a
frame for each peer, and a search for the next deadline, however few inputs it has. A peer with time
to spare still flushes after each batch of inputs, because that is the quickest answer.

A peer is *saturated* while its rounds are long and follow each other almost without a break. Its
inputs wait for the processor then, and not for each other, so it keeps a round open for as long as
further inputs are waiting, up to `ROUND_NS`. It never sleeps for more, because peers that sleep at
the same time leave the processors idle.

Time in which the journal waits for the disk does not count, so a slow disk saturates nothing.
"""

from collections.abc import Callable

from protocols.machine import MILLISECOND_NS, Instant

ROUND_NS = 50 * MILLISECOND_NS
"""How long an input may wait for others. It is small beside every timeout of the protocols."""
WINDOW_NS = 100 * MILLISECOND_NS
BUSY_PERCENT = 80
LONG_NS = 5 * MILLISECOND_NS
"""A window is saturated if rounds fill `BUSY_PERCENT` of it, and take this long on average. Shorter
ones come from a few callers who each wait for an answer, so there is nothing to gather."""


class Rounds:
    """Measures how busy a peer is between flushes, to decide whether to batch its inputs.

    Args:
        now: Reads the monotonic clock.

    Attributes:
        inputs: How many inputs the present round has.
        is_gathering: Whether the present round began while the peer was saturated.
    """

    def __init__(self, now: Callable[[], Instant]) -> None:
        self._now = now
        self.inputs = 0
        self.is_gathering = False
        self._began = self._window_began = self._saturated_until = 0
        self._count = self._busy_ns = 0

    def add_input(self, now: Instant) -> None:
        """Count an input of the core. The first one after a flush begins a new round (batch)."""
        if not self.inputs:
            self._began, self.is_gathering = now, now < self._saturated_until
        self.inputs += 1

    def may_wait(self) -> bool:
        """Return whether the flush may wait for further inputs, to handle them in one batch.

        It may if the peer is saturated, until the batch has been open for `ROUND_NS`.
        """
        return self.is_gathering and self._now() < self._began + ROUND_NS

    def without_counting(self, sync: Callable[[], None]) -> None:
        """Call `sync`, which waits for the disk, without counting that time as busy time."""
        began = self._now()
        sync()
        waited_ns = self._now() - began
        self._busy_ns -= waited_ns
        self._window_began += waited_ns

    def flushed(self) -> None:
        """Record that a batch of inputs was flushed, and how long the peer was busy with it.

        After each `WINDOW_NS`, these times decide whether the peer counts as saturated.
        """
        if not self.inputs:
            return
        now, self.inputs, self.is_gathering = self._now(), 0, False
        self._count += 1
        self._busy_ns += now - self._began
        if (window_ns := now - self._window_began) >= WINDOW_NS:
            is_busy = 100 * self._busy_ns >= BUSY_PERCENT * window_ns
            is_long = self._busy_ns >= LONG_NS * self._count
            self._saturated_until = now + 2 * WINDOW_NS if is_busy and is_long else 0
            self._window_began, self._count, self._busy_ns = now, 0, 0
