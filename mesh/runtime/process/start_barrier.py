"""Lets many peers that start together join only when all of them listen and have their skills.

Otherwise each would dial peers that do not listen yet, and would spread a new record to all members
for each step of its start. The barrier is a pipe that the peers inherit. Each closes its end when
it is ready, or by ending, so no process coordinates them and a crash holds nobody up.
"""

import os
import time
from collections.abc import Callable

import trio

WAIT_EACH_S = 0.5
"""How long all may wait for each one that starts. That bounds the delay by an agent that hangs."""
LOOK_S = 0.2


class StartBarrier:
    """Is made before the peers are forked. Each of them calls `wait`, and its maker `close`."""

    def __init__(self, peers: int) -> None:
        self._passed, self._held = os.pipe()
        self._ends = time.monotonic() + WAIT_EACH_S * peers

    def close(self) -> None:
        """Take no part in it."""
        os.close(self._held)
        os.close(self._passed)

    async def wait(self, is_ready: Callable[[], bool]) -> None:
        """Wait until this peer is ready, and then until all are, or until the time is up."""
        with open(self._passed, "rb") as passed, trio.move_on_after(self._left_s()):  # noqa: ASYNC230
            try:
                while not is_ready():  # noqa: ASYNC110 - the workers' states are not events
                    await trio.sleep(LOOK_S)
            finally:
                os.close(self._held)
            await trio.lowlevel.wait_readable(passed)

    def _left_s(self) -> float:
        return max(0.0, self._ends - time.monotonic())
