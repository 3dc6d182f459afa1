"""An application's running asyncio loop, on which embedded workers run their coroutines.

The application's own tasks, timers and executor stay as they are. An idle worker has no task there.
"""

import asyncio
import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextvars import Context
from functools import partial
from typing import Any

import anyio

from mesh.agent.jobs.leaked_threads import CountedExecutor
from mesh.agent.jobs.step_threads import end_idle_threads
from mesh.agent.process.loop import LoopHost
from mesh.agent.process.nested_turns import NestedTurns
from mesh.agent.process.stalled_handlers import locked_out
from mesh.local.workers.handler_slot import JOB, NESTING, WAITS_IN_THREAD, Turns, mesh_context

CLEANUP_S = 1.0
"""How long cancelled handlers get to clean up before the application goes on without them."""
LOOK_S, WARN_S = 0.25, 5.0
REQUEST_S = 1.0
"""A blocking call that takes longer probably waits for a handler."""
OWN_MODULES = ("mesh.agent.", "mesh.integrations.")
DEBUGGERS = ("bdb", "pydevd", "_pydevd_")
TURNS = "_mesh_turns"
"""The attribute in which a loop keeps its `NestedTurns`."""


class ApplicationLoop(LoopHost):
    """The loop of the task that creates this.

    Attributes:
        stuck: The tasks for which a blocking client's wait is refused, because they need the loop.
        locked_out_s: How long all handlers have waited for the application during such a wait.
        on_shutdown: What is called when the application cancels all tasks, before any notices.
    """

    def __init__(self, slots: int) -> None:
        super().__init__("asyncio", slots)
        self.stuck: set[str] = set()
        self.locked_out_s, self._has_warned = 0.0, False
        self._is_awaiting = False
        self.on_shutdown: list[Callable[[], None]] = []
        self._loop = loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._sentinel: _Sentinel | None = None
        self._thread = threading.get_ident()
        self._event_type = type(anyio.Event())
        self._call_threadsafe = self._call_in_turn = self._call_soon
        self._spawn = self._start_task
        self._ready.set()
        self._cpu_clock: int | None = None
        with contextlib.suppress(AttributeError):  # macOS has none.
            self._cpu_clock = time.pthread_getcpuclockid(self._thread)
        if TURNS not in vars(loop):
            vars(loop)[TURNS] = NestedTurns(loop)
            ours = CountedExecutor(self._threads, "mesh-asyncio")
            vars(loop)["run_in_executor"] = partial(_run_in_executor, loop.run_in_executor, ours)
        self._nesting: NestedTurns = vars(loop)[TURNS]
        WAITS_IN_THREAD[self._refuse_stuck] = self._thread
        NESTING.append(self._nest)

    @property
    def is_running(self) -> bool:
        """Whether anybody runs the loop. A test's fixture may have left it standing."""
        return self._loop.is_running()

    def cpu_s(self) -> float:
        """Return the processor time of the loop's thread, or 0 if that is not known."""
        try:
            return 0.0 if self._cpu_clock is None else time.clock_gettime(self._cpu_clock)
        except OSError:  # The thread has ended.
            return 0.0

    def is_held_by_application(self) -> bool:
        """Return False if a handler or a debugger has the loop, where no other loop would help."""
        modules = (str(frame.f_globals.get("__name__")) for frame, _ in self._frames())
        if any(name.startswith(OWN_MODULES + DEBUGGERS) for name in modules):
            return False
        return not self.running_context().get(JOB)

    def holder_among(self, jobs: Mapping[int, str], handlers: Mapping[Any, str]) -> str:
        """Return the skill that has the loop, or "". Under uvloop, only its code gives it away."""
        frames = [frame for frame, _ in self._frames()]
        if any(str(each.f_globals.get("__name__")).startswith(DEBUGGERS) for each in frames):
            return ""
        called = (handlers[each.f_code] for each in frames if each.f_code in handlers)
        return jobs.get(self.running_context().get(JOB, 0)) or next(called, "")

    async def release(self) -> None:
        """End what the workers, which have disconnected, have left on the loop."""
        WAITS_IN_THREAD.pop(self._refuse_stuck, None)
        with contextlib.suppress(ValueError):
            NESTING.remove(self._nest)
        if asyncio.get_running_loop() is not self._loop:
            return
        self._run_calls()
        for task in self._tasks:
            if not task.cancelling():
                task.cancel()
        if self._sentinel is not None:
            await asyncio.wait([self._sentinel], timeout=CLEANUP_S)
        end_idle_threads()

    def _nest(self) -> Turns | None:
        return self._turns() if self.runs_here and self._nesting.can_nest() else None

    @contextlib.contextmanager
    def _turns(self) -> Iterator[Callable[[], None]]:
        futures: set[object] = set()
        look_at, warn_at = time.monotonic() + LOOK_S, time.monotonic() + WARN_S
        begin_at = time.monotonic() + REQUEST_S

        def run() -> None:
            nonlocal futures, look_at
            # A short request begins no job, which the application's next block might strand.
            if self._tasks or self._is_awaiting or time.monotonic() >= begin_at:
                turn(True)
            if time.monotonic() >= look_at:
                unserved = self._nesting.sockets.unserved_waiters()
                before, futures = futures, locked_out(unserved)
                look_at = time.monotonic() + LOOK_S
                # Give up on a connection before its timeout makes a handler repeat the request.
                waited_s = math.inf if futures <= unserved else self.locked_out_s + LOOK_S
                self.locked_out_s = waited_s if futures and futures == before else 0.0
                if look_at > warn_at and self._tasks and not self._has_warned:
                    self._has_warned = True
                    logging.getLogger("mesh.embedded").warning(
                        "a blocking Client holds up the application's tasks, and any handler that "
                        "needs one: await the client of `async with mesh.embedded(…)` instead"
                    )

        self.stuck, self._is_awaiting = set(), False
        try:
            with self._nesting.nested() as turn:
                if self._tasks:  # The application may be polling for one of them.
                    turn(False)
                yield run
        finally:
            self.locked_out_s = 0.0

    def _refuse_stuck(self, task: str) -> None:
        self._is_awaiting = bool(task)  # Without an id, it is only waiting to be accepted.
        if self.locked_out_s and task in self.stuck:
            raise RuntimeError(
                f"a blocking Client waits for task {task} on the event loop that is running that "
                "task, so it could never end. The task goes on when the loop does: await it with "
                "the client of `async with mesh.embedded(…)`, or pass own_loop=True there"
            )

    def _call_soon(self, function: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # A closed loop is treated like a blocked one.
            self._loop.call_soon_threadsafe(function, context=mesh_context())

    def _poke(self) -> None:
        async def run() -> None:
            self._run_calls()

        def ended(task: asyncio.Task[None]) -> None:
            if task.cancelled():
                self._call_soon(self._poke)

        asyncio.Task(run(), loop=self._loop).add_done_callback(ended)

    def _start_task(
        self, function: Callable[..., Coroutine[Any, Any, Any]], *arguments: Any
    ) -> Callable[[], object]:
        if self._sentinel is None or self._sentinel.cancelling():
            self._sentinel = _Sentinel(self.on_shutdown)
        # The application's task factory might start it eagerly, before its runner is ready.
        task = asyncio.Task(function(*arguments), loop=self._loop)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task.cancel

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not self._tasks and self._sentinel is not None:
            self._sentinel.dismissed.set()
            self._sentinel = None


class _Sentinel(asyncio.Task[Any]):
    """A task that nobody knows, so that whoever cancels it is cancelling all of them."""

    def __init__(self, listeners: list[Callable[[], None]]) -> None:
        self.dismissed = asyncio.Event()
        self._listeners = listeners
        super().__init__(self.dismissed.wait(), name="mesh-handlers", context=Context())

    def cancel(self, msg: Any = None) -> bool:
        for listener in () if self.dismissed.is_set() else self._listeners:
            listener()
        return super().cancel(msg)


def _run_in_executor(plain: Any, ours: Any, executor: Any, func: Any, *args: Any) -> Any:
    """Keep handlers out of the default executor, whose few threads may all be waiting for them."""
    return plain(ours if executor is None and JOB.get() else executor, func, *args)
