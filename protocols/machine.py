"""The interface of every protocol: a machine without I/O.

A machine is told what happened and what time it is, and answers with effects.
It never reads a clock, opens a socket or draws global randomness, so the same
code runs over real sockets and in simulation.
"""

from collections.abc import Iterable
from typing import Protocol

import msgspec

from protocols.effects import Effect

Instant = int
"""A point on the monotonic clock of one peer, in nanoseconds."""
NEVER: Instant = 2**63 - 1
"""Later than anything that is ever due."""

MICROSECOND_NS = 1_000
MILLISECOND_NS = 1_000_000
SECOND_NS = 1_000_000_000


class Now(msgspec.Struct, frozen=True, gc=False):
    """The time of one step.

    Timers run on `monotonic_ns`; what is persisted is written as `wall_ns`.
    Drivers give only these two. For tasks, `majority_clock.py` corrects the date.

    Attributes:
        lead_ns: How far the host's own clock is ahead of `wall_ns`.
        doubt_ns: By how much `wall_ns` may be ahead, after a jump that no majority has confirmed.
        lag_ns: By how much `wall_ns` may be behind, if no majority has agreed since the start.
    """

    monotonic_ns: int
    wall_ns: int
    lead_ns: int = 0
    doubt_ns: int = 0
    lag_ns: int = 0

    @property
    def own_wall_ns(self) -> int:
        """The date by the host's own clock."""
        return self.wall_ns + self.lead_ns

    @property
    def certain_wall_ns(self) -> int:
        """The date that has surely been reached. Whatever deletes by age goes by this."""
        return self.wall_ns - self.doubt_ns

    @property
    def latest_wall_ns(self) -> int:
        """The date that has surely not been passed. The age of what is stored counts from this."""
        return self.wall_ns + self.lag_ns


class Machine(Protocol):
    """One protocol, driven by local commands, remote messages and time."""

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Takes local intent.

        Raises:
            Refused: the command is refused, and nothing has changed.
        """

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Takes a verified remote message. Never raises, whatever it holds.

        Args:
            link: the peer that sent it, as authenticated by its link.
            author: the peer that signed it; equal to `link` for unsigned messages.
            message: a plain message struct, or `wire.Verified` for a signed one.
            now: the time of this step.
        """

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Does all that is due at `now`; harmless when nothing is."""

    def deadline(self) -> Instant | None:
        """The monotonic instant at which `wake` is wanted, or None."""

    def snapshot(self) -> Iterable[msgspec.Struct]:
        """The records that, restored in order, give today's durable state."""

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Rebuilds the durable state; called once, before anything else. `wake` follows."""

    def check(self) -> None:
        """Asserts the invariants that the machine's modules state."""


def until_next_tick(wall_ns: int, period_ns: int) -> int:
    """Return the time until the next multiple of a period on the wall clock: ⅛ to 1⅛ periods.

    Timers on this grid go off together, also at peers whose clocks agree. An idle peer then wakes
    up once in each period, instead of once for each timer. A wrong clock only spoils that.
    """
    early_ns = period_ns // 8  # A tick that comes this much too early is not repeated.
    return period_ns + early_ns - (wall_ns + early_ns) % period_ns


class Stateless:
    """The timers and stored state of a `Machine` that only carries messages between runtimes."""

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Do nothing."""
        return ()

    def deadline(self) -> Instant | None:
        """Return None, because there are no timers."""
        return None

    def snapshot(self) -> Iterable[msgspec.Struct]:
        """Return no records."""
        return ()

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Do nothing."""

    def check(self) -> None:
        """Do nothing."""
