"""The event loop of a worker: asyncio's or trio's, run in the main thread when first needed."""

import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context
from types import FrameType
from typing import TYPE_CHECKING, Any, TypeVar

from mesh.agent.declaration.agent import Loop
from mesh.agent.jobs.leaked_threads import CountedExecutor

if TYPE_CHECKING:
    from mesh.agent.jobs.children import Event

T = TypeVar("T")

EXECUTOR_THREADS = 512
"""The most threads of asyncio's default executor, which starts them as they are needed.

All handlers share it. With asyncio's own few, plain functions that wait for others in the same
executor, as LangGraph's entrypoints do for their tasks, take every thread and wait for ever.
"""


class LoopHost:
    """Runs the loop, and takes calls for it from other threads."""

    def __init__(self, backend: Loop, slots: int = 0, *, ignores_policy: bool = False) -> None:
        """Takes the kind of loop, and the slots for which its executor needs further threads.

        With `ignores_policy`, it is asyncio's own loop even if the process has chosen another.
        """
        self._ignores_policy = ignores_policy
        self._threads = EXECUTOR_THREADS + slots
        self._backend = backend
        self._wanted = threading.Event()
        self._ready = threading.Event()
        self._call_threadsafe: Callable[..., object] = _not_running
        self._call_in_turn: Callable[..., object] = _not_running
        self._spawn: Callable[..., Callable[[], object]] = _not_running
        self._calls: deque[tuple[Callable[..., Any], tuple[Any, ...]]] = deque()
        self._poked = False
        self._arrived: Any = None
        self._thread = 0
        self._event_type: Callable[[], Event] = _not_running
        self._watched: tuple[int, Callable[[], None]] | None = None

    @property
    def runs_here(self) -> bool:
        """Whether this is the loop's thread."""
        return threading.get_ident() == self._thread

    @property
    def has_started(self) -> bool:
        """Whether the loop takes calls."""
        return self._ready.is_set()

    def stack(self) -> traceback.StackSummary:
        """Return the calls that the loop's thread is in, the outermost first; from any thread."""
        return traceback.StackSummary.extract(self._frames())

    def running_context(self) -> Context:
        """Return the context variables of the task that has the loop, if any; from any thread.

        Neither asyncio nor trio offers this to another thread, so it is read from their frames.
        """
        for frame, _ in self._frames():
            place = frame.f_globals.get("__name__"), frame.f_code.co_name
            found = None
            if place == ("asyncio.events", "_run"):
                found = getattr(frame.f_locals.get("self"), "_context", None)
            elif place == ("trio._core._run", "unrolled_run"):
                found = getattr(frame.f_locals.get("task"), "context", None)
            if isinstance(found, Context):
                return found
        return Context()

    def _frames(self) -> list[tuple[FrameType, int]]:
        frame = sys._current_frames().get(self._thread)  # noqa: SLF001  # It is documented.
        return [] if frame is None else list(traceback.walk_stack(frame))[::-1]

    def make_event(self) -> "Event":
        """Make an event of the caller's loop, which may be one that a plain handler runs itself."""
        if self.runs_here:
            # `anyio.Event` finds out each time which loop runs, and a step needs several events.
            return self._event_type()
        import anyio

        return anyio.Event()

    def watch(self, descriptor: int, read: Callable[[], None]) -> bool:
        """Have the loop call `read` whenever a descriptor is readable. Call this before `run`.

        Returns:
            Whether it will. Trio has no callbacks, and a task would save nothing over a thread.
        """
        self._watched = (descriptor, read)
        return self._backend == "asyncio"

    def run(self) -> None:
        """Blocks for ever: waits until the loop is wanted, then runs it."""
        self._wanted.wait()
        self._thread = threading.get_ident()
        if self._backend == "asyncio":
            self._run_asyncio()
        else:
            import trio

            trio.run(self._run_trio)

    def prepare(self) -> None:
        """Have the loop start, without waiting for it."""
        self._wanted.set()

    def want(self) -> None:
        """Makes sure that the loop runs; returns when it does."""
        if not self._ready.is_set():
            self._wanted.set()
            self._ready.wait()

    def post(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Calls a plain function on the loop, in order, from any thread."""
        self._calls.append((function, arguments))
        if not self._poked:
            self._poked = True
            self._call_threadsafe(self._poke)

    def post_in_turn(self, function: Callable[[], object]) -> None:
        """As `post`, but not for signal handlers: the loop's own thread does not wake the loop."""
        if self._poked or not self.runs_here:
            self.post(function)
        else:
            self._calls.append((function, ()))
            self._poked = True
            self._call_in_turn(self._poke)

    def post_or_call(self, function: Callable[..., Any], *arguments: Any) -> None:
        """As `post`, but call at once if the order allows it. The function must not use anyio."""
        if self._calls or not self.runs_here:
            self.post(function, *arguments)
        else:
            function(*arguments)

    def spawn(
        self, function: Callable[..., Coroutine[Any, Any, Any]], *arguments: Any
    ) -> Callable[[], object]:
        """Starts a task, on the loop's thread only; returns what cancels it."""
        return self._spawn(function, *arguments)

    def call(self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Runs a coroutine on the loop, from another thread, and returns its value."""
        self.want()
        future: Future[T] = Future()

        async def run() -> None:
            try:
                future.set_result(await function())
            except BaseException as error:  # noqa: BLE001  # raised again in the thread that waits
                future.set_exception(error)

        self.post(self.spawn, run)
        return future.result()

    def _run_asyncio(self) -> None:
        import asyncio

        loop = asyncio.SelectorEventLoop() if self._ignores_policy else asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        loop.set_default_executor(CountedExecutor(self._threads, "asyncio"))
        tasks: set[asyncio.Task[Any]] = set()

        def spawn(function: Callable[..., Coroutine[Any, Any, Any]], *arguments: Any) -> Any:
            # Plainly, not in a task group: a third of the cost, and a handler is
            # cancelled as asyncio's own tasks are.
            task = loop.create_task(function(*arguments))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
            return task.cancel

        self._call_threadsafe, self._call_in_turn = loop.call_soon_threadsafe, loop.call_soon
        self._spawn = spawn
        serving = loop.create_task(self._serve_calls())
        if self._watched is not None:
            # After the task's first turn, for which the reading thread may be waiting.
            loop.call_soon(loop.add_reader, *self._watched)
        while not loop.is_closed():
            # `sys.exit()` in any task of a handler breaks out of asyncio's loop, and so do
            # `loop.stop()` and cancelling all tasks. The others have lost nothing, and go on.
            try:
                loop.run_until_complete(serving)
            except BaseException:  # noqa: BLE001
                traceback.print_exc()
            if serving.done():
                serving = loop.create_task(self._serve_calls())

    async def _run_trio(self) -> None:
        import trio

        async with trio.open_nursery() as nursery:

            def spawn(function: Callable[..., Coroutine[Any, Any, Any]], *arguments: Any) -> Any:
                scope = trio.CancelScope()
                nursery.start_soon(scoped, scope, function, arguments)
                return scope.cancel

            async def scoped(
                scope: trio.CancelScope,
                function: Callable[..., Coroutine[Any, Any, Any]],
                arguments: tuple[Any, ...],
            ) -> None:
                with scope:
                    await function(*arguments)

            self._call_threadsafe = trio.lowlevel.current_trio_token().run_sync_soon
            self._call_in_turn = self._call_threadsafe
            self._spawn = spawn
            await self._serve_calls()

    async def _serve_calls(self) -> None:
        import anyio

        self._arrived = anyio.Event()
        self._event_type = type(self._arrived)
        self._arrived.set()  # there may be calls from before
        self._ready.set()
        # Calls run in a task, for anyio does not work in a bare callback.
        while True:
            await self._arrived.wait()
            self._arrived = self._event_type()
            self._run_calls()

    def _run_calls(self) -> None:
        self._poked = False
        while self._calls:
            function, arguments = self._calls.popleft()
            function(*arguments)

    def _poke(self) -> None:
        self._arrived.set()


def _not_running(*arguments: Any) -> Any:
    raise RuntimeError("this worker's event loop is not running yet")
