"""Runs a plain step in a lockstep thread, so that other handlers go on while it sleeps.

As on a worker, the function runs on after its step's timeout or cancellation, until its peer dies.
"""

from collections.abc import Callable
from contextvars import copy_context
from typing import Any

from simulations.executor.coroutines import VirtualEvent
from simulations.executor.lockstep_threads import LockstepThread


class StepThread(LockstepThread):
    """One try of a plain step.

    Attributes:
        ended: It is set once the thread has its `outcome`.
        locks: How many locks the function holds. With one it keeps its turn, because the test or
            an async handler might wait for that lock on the simulation's thread.
    """

    def __init__(
        self,
        function: Callable[[], Any],
        after: Callable[[float, Callable[[], None]], None],
        take_slept: Callable[[], float],
    ) -> None:
        """Takes the function, its peer's timer, and what tells how long it slept in its turn."""
        super().__init__(function, copy_context(), "step")
        self._after, self._take_slept = after, take_slept
        self._wanted = 0.0
        self.ended = VirtualEvent()
        self.locks = 0

    def take_turn(self) -> None:
        """Runs the function until it sleeps or ends."""
        self.resume()
        seconds, self._wanted = self._wanted + self._take_slept(), 0.0
        if self.outcome is None:
            self._after(seconds, self.take_turn)
        elif seconds:
            self._after(seconds, self.ended.set)
        else:
            self.ended.set()

    def sleep(self, seconds: float) -> bool:
        """Lets virtual time pass, in the thread. Returns False if it has to keep its turn."""
        if self.locks:
            return False
        if seconds:
            self._wanted = seconds
            self.pause()
        return True
