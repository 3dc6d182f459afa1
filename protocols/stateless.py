"""The base of machines that only carry messages between the runtimes of two peers."""

from collections.abc import Iterable

import msgspec

from protocols.effects import Effect
from protocols.machine import Instant, Now


class Stateless:
    """The part of `protocols.machine.Machine` that concerns timers and stored state."""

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
