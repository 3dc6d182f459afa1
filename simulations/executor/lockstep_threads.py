"""Threads that take turns with the simulation, so that the seed decides the order of everything.

Invariant: of the simulation and all its threads, exactly one runs at any moment.
"""

import threading
from collections.abc import Callable
from contextvars import Context as Variables
from typing import Any

from mesh.agent.outcome import Abandoned

UNWINDING_S = 1.0
"""Real seconds that a thread has to end in when its mesh is closed."""


class LockstepThread(threading.Thread):
    """Runs a function only while the simulation waits in `resume`.

    Attributes:
        outcome: The function's value and error, once it has ended.
    """

    def __init__(self, function: Callable[[], Any], variables: Variables, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self.outcome: tuple[Any, BaseException | None] | None = None
        self._function = function
        self._variables = variables
        self._is_abandoned = False
        self._to_thread = threading.Lock()
        self._to_world = threading.Lock()
        self._to_thread.acquire()
        self._to_world.acquire()

    def run(self) -> None:
        """Calls the function, in the thread."""
        try:
            self.outcome = (self._variables.run(self._function), None)
        except BaseException as error:  # noqa: BLE001  # It is kept for whoever waits.
            self.outcome = (None, error)
        self._to_world.release()

    def resume(self) -> None:
        """Lets the function run until it pauses or ends."""
        if self.ident is None:
            self.start()
        else:
            self._to_thread.release()
        self._to_world.acquire()

    def pause(self) -> None:
        """Lets the simulation run until it calls `resume`. Only the thread itself calls this."""
        if not self._is_abandoned:
            self._to_world.release()
            self._to_thread.acquire()
        if self._is_abandoned:
            raise Abandoned

    def close(self) -> None:
        """Unwinds the function, should it still wait."""
        if self.is_alive() and not self._is_abandoned:
            self._is_abandoned = True
            self._to_thread.release()
            self.join(UNWINDING_S)
