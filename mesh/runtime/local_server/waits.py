"""How services wait: trio's way, or in a simulated mesh that of virtual time."""

from collections import OrderedDict
from typing import Protocol

import trio


class Happening(Protocol):
    """Something that happens once."""

    def set(self) -> None:
        """It has happened."""

    async def wait(self) -> None:
        """Waits until it has."""


class Waits(Protocol):
    """What a service waits with."""

    def event(self) -> Happening:
        """Something that may be waited for."""

    def time(self) -> float:
        """Seconds."""

    async def sleep(self, seconds: float) -> None:
        """Waits so long."""

    async def at_most(self, event: Happening, seconds: float) -> None:
        """Waits for an event, so long at most."""


class Slots:
    """A first-come, first-served semaphore that works in real and in virtual time."""

    def __init__(self, count: int, waits: Waits) -> None:
        self._free = count
        self._waits = waits
        self._waiting = OrderedDict[object, Happening]()

    async def acquire(self) -> None:
        """Waits for a slot. A wait that is cancelled takes none."""
        if self._free:
            self._free -= 1
            return
        ticket = object()
        turn = self._waiting[ticket] = self._waits.event()
        try:
            await turn.wait()
        except BaseException:
            if self._waiting.pop(ticket, None) is None:
                self.release()
            raise

    def release(self) -> None:
        """Passes a slot to the longest wait, or frees it."""
        if self._waiting:
            self._waiting.popitem(last=False)[1].set()
        else:
            self._free += 1

    async def __aenter__(self) -> None:
        await self.acquire()

    async def __aexit__(self, kind: object, *_: object) -> None:
        if kind is GeneratorExit:
            self._free += 1
        else:
            self.release()


class TrioWaits:
    """Waits under trio."""

    def event(self) -> Happening:
        """A trio event."""
        return trio.Event()

    def time(self) -> float:
        """Trio's clock."""
        return trio.current_time()

    async def sleep(self, seconds: float) -> None:
        """Waits so long."""
        await trio.sleep(seconds)

    async def at_most(self, event: Happening, seconds: float) -> None:
        """Waits for an event, so long at most."""
        with trio.move_on_after(seconds):
            await event.wait()
