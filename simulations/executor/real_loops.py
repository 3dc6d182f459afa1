"""Real event loops for handlers that are being recorded: one handler at a time, from end to end."""

import asyncio
import time
import types
from collections.abc import Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

import msgspec
import trio

from mesh.agent import Agent
from simulations.executor.coroutines import VirtualEvent
from simulations.executor.errors import BadRecording


class Stretch(msgspec.Struct, frozen=True):
    """The result of running a coroutine on a real loop until it ended or awaited its context.

    Attributes:
        foreign: How often the coroutine awaited something real, such as I/O.
        trap: The event of its context that it is awaiting now, or None if it has ended.
        value: The value that it returned.
        error: The exception that it raised instead.
        seconds: The real time that it took.
    """

    foreign: int
    trap: VirtualEvent | None
    value: Any
    error: Exception | None
    seconds: float


class RealLoops:
    """Runs coroutines until they end, or wait for their context."""

    def __init__(self) -> None:
        self._runner: asyncio.Runner | None = None
        self._thread: ThreadPoolExecutor | None = None

    def run(self, agent: Agent, coroutine: Coroutine[Any, Any, Any]) -> Stretch:
        """Runs a coroutine under the loop that its agent expects."""
        if self._thread is None and not _in_loop():
            return self._run(agent, coroutine)
        # The test itself is a coroutine: no loop runs within another, but beside it.
        self._thread = self._thread or ThreadPoolExecutor(1)
        return self._thread.submit(copy_context().run, self._run, agent, coroutine).result()

    def _run(self, agent: Agent, coroutine: Coroutine[Any, Any, Any]) -> Stretch:
        begun = time.monotonic()
        if agent.loop == "trio":
            stretch: Stretch = trio.run(_forwarded, coroutine)
        else:
            # One loop for all, so that connections may be kept from call to call.
            self._runner = self._runner or asyncio.Runner()
            stretch = self._runner.run(_forwarded(coroutine))
        return msgspec.structs.replace(stretch, seconds=time.monotonic() - begun)

    def close(self) -> None:
        """Closes the loop that was kept."""
        if self._runner is not None and self._thread is not None:
            self._thread.submit(self._runner.close).result()
        elif self._runner is not None:
            self._runner.close()
        if self._thread is not None:
            self._thread.shutdown()


def _in_loop() -> bool:
    """Whether this thread runs a loop already, as a notebook's or an async test's does."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return trio.lowlevel.in_trio_run()
    return True


async def _forwarded(coroutine: Coroutine[Any, Any, Any]) -> Stretch:
    return await _forward(coroutine)


@types.coroutine
def _forward(coroutine: Coroutine[Any, Any, Any]) -> Generator[Any, Any, Stretch]:
    """Passes what a coroutine awaits to the running loop, and the answers back."""
    foreign = 0
    answer: Any = None
    failure: BaseException | None = None
    while True:
        try:
            trap = coroutine.send(answer) if failure is None else coroutine.throw(failure)
        except StopIteration as finished:
            return Stretch(foreign, None, finished.value, None, 0)
        except Exception as error:  # noqa: BLE001  # what a handler raises is recorded, too
            return Stretch(foreign, None, None, error, 0)
        if isinstance(trap, VirtualEvent):
            return Stretch(foreign, trap, None, None, 0)
        foreign += 1
        answer, failure = None, None
        try:
            answer = yield trap
        except BaseException as error:  # noqa: BLE001  # cancellations belong to the coroutine
            failure = error


def mixed(skill: str) -> BadRecording:
    """Returns the error for a recorded handler that awaits both real I/O and its context."""
    return BadRecording(
        f"skill {skill} does real I/O and calls other skills as well, so its result cannot be "
        "recorded: move the I/O into a skill of its own, and call that"
    )
