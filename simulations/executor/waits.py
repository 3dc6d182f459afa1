"""How a simulated peer's services wait: in virtual time."""

from collections.abc import Callable
from contextvars import copy_context

from mesh.runtime.local_server.waits import Happening
from protocols.machine import SECOND_NS
from simulations.executor.coroutines import ENDED, DrivenCoroutine, VirtualEvent
from simulations.world.world import World

After = Callable[[float, Callable[[], None]], None]
"""A function that calls an action after some virtual seconds, unless the peer has died."""


class VirtualWaits:
    """Provides the clock, sleeps and timeouts of a simulated peer's services, in virtual time."""

    def __init__(self, world: World, after: After) -> None:
        """Takes the simulation, and a function that calls an action after a delay."""
        self._world = world
        self._after = after

    def event(self) -> VirtualEvent:
        """Returns a new event that can be awaited in virtual time."""
        return VirtualEvent()

    def time(self) -> float:
        """Returns the virtual time in seconds."""
        return self._world.now / SECOND_NS

    async def sleep(self, seconds: float) -> None:
        """Waits for `seconds` virtual seconds."""
        over = VirtualEvent()
        self._after(seconds, over.set)
        await over.wait()

    async def at_most(self, event: Happening, seconds: float) -> None:
        """Waits for an event, but for at most `seconds` virtual seconds."""
        assert isinstance(event, VirtualEvent), "made by these"
        either = VirtualEvent()
        waiting = DrivenCoroutine(_then(event, either), copy_context(), DrivenCoroutine.step)
        trap = waiting.step()
        if trap is not ENDED:
            event.join(waiting)
        self._after(seconds, either.set)
        await either.wait()


async def _then(event: VirtualEvent, either: VirtualEvent) -> None:
    await event.wait()
    either.set()
