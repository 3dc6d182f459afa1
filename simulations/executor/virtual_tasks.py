"""Runs the asyncio tasks of a handler under `LocalMesh`.

Tasks, futures, locks and queues need nothing of their loop but `call_soon`, so asyncio's own
classes work on a queue of callbacks. Once a handler has used that queue, all its coroutines go
through it, first in and first out as on a real loop.
"""

import asyncio
import logging
import math
from asyncio import _enter_task, _get_running_loop, _leave_task
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from contextvars import Context as Variables
from contextvars import ContextVar, copy_context
from typing import Any

from mesh.agent.workflow.asyncio_tasks import BranchTask
from simulations.executor.coroutines import DrivenCoroutine, unwind
from simulations.executor.lockstep_threads import LockstepThread

Action = Callable[[], None]


class Callbacks:
    """The callbacks that one attempt has scheduled.

    Attributes:
        is_used: Whether it has ever scheduled one.
        is_workflow: Whether its handler is a workflow.
        needs_loop: Whether it has used the loop for more than a workflow's own tasks.
        has_own_timer: Whether it has set a timer outside all steps and frameworks.
        threads: The framework's threads that have begun and not ended.
    """

    def __init__(
        self,
        soon: Callable[[Action], None],
        later: Callable[[float, Action], None],
        begun: Callable[[Variables], None],
        raised: Callable[[BaseException], None],
        is_workflow: bool,
    ) -> None:
        """Takes a function that has an action run as a step of the handler, and a timer.

        `begun` gets the context variables of each new task, and `raised` each callback's error.
        """
        self.is_used = self.needs_loop = self.has_own_timer = False
        self.is_workflow = is_workflow
        self.threads: dict[LockstepThread, None] = {}
        self._later = later
        self._soon = soon
        self._begun = begun
        self._raised = raised
        self._is_closed = False
        self._ready: list[Action] = []
        self._tasks: dict[asyncio.Task[Any], Variables] = {}
        self._timers: set[Future[None]] = set()

    @property
    def has_work(self) -> bool:
        """Whether a task, thread, timer or callback has yet to end."""
        return not self._is_closed and bool(
            self._ready or self.threads or self._timers or any(not t.done() for t in self._tasks)
        )

    @property
    def is_between_rounds(self) -> bool:
        """Whether every task that could go on has done so."""
        return not self._ready

    def add(self, action: Action) -> None:
        """Runs an action in the next round."""
        self.is_used = True
        if not (self._ready or self._is_closed):
            self._soon(self._run_round)
        self._ready.append(action)

    def add_later(self, seconds: float, action: Action) -> None:
        """Runs an action after some virtual seconds."""
        if seconds <= 0:
            self.add(action)
        elif seconds < math.inf:
            self._later(seconds, lambda: self.add(action))

    def call_later(
        self, seconds: float, callback: Any, args: tuple[Any, ...], variables: Variables
    ) -> Future[None]:
        """As `asyncio.AbstractEventLoop.call_later`, and returns what can cancel the call."""
        # The observer of a framework's context gets a task's step as its first argument.
        owners = [getattr(each, "__self__", None) for each in (callback, *args[:1])]
        for task in owners:
            if isinstance(task, asyncio.Task) and task not in self._tasks:
                self._tasks[task] = variables
                self._begun(variables)
                task._log_destroy_pending = False  # type: ignore[attr-defined]  # noqa: SLF001
        handle: Future[None] = Future()
        if 0 < seconds < math.inf:
            self._timers.add(handle)
            handle.add_done_callback(self._timers.discard)

        def call() -> None:
            self._timers.discard(handle)
            if handle.cancelled():
                return
            try:
                variables.run(callback, *args)
            except Exception as error:
                if any(isinstance(each, DrivenTask) for each in owners):
                    raise  # It has kept its coroutine's errors, so this one is for the test.
                self._raised(error)
                logging.getLogger("asyncio").exception("Exception in callback %r", callback)

        self.add_later(seconds, call)
        return handle

    def unretrieved_errors(self) -> list[BaseException]:
        """Returns the errors of the tasks that have failed, and that nobody has awaited."""
        # `exception()` would keep asyncio from logging them.
        errors = (task._exception for task in self._tasks if task._log_traceback)  # noqa: SLF001
        return [error for error in errors if error is not None]

    def close(self) -> None:
        """Unwinds the threads and tasks that have not ended."""
        self._is_closed = True
        while self.threads:
            self.threads.popitem()[0].close()
        while self._tasks:
            task, variables = self._tasks.popitem()
            if not task.done():
                _unwind_task(task, variables)
            if isinstance(task, BranchTask):
                task.close_unstarted()  # Its done callbacks may never run.

    def _run_round(self) -> None:
        ready, self._ready = self._ready, []
        for action in ready:
            if not self._is_closed:
                action()


def _unwind_task(task: asyncio.Task[Any], variables: Variables) -> None:
    """Unwinds it as the current task, for which a framework's cleanup may ask."""
    awaited = task._fut_waiter  # type: ignore[attr-defined]  # noqa: SLF001
    if awaited is not None and awaited.done() and not awaited.cancelled():
        awaited.exception()  # The task will not wake to read it, and asyncio would log that.
    loop = task.get_loop()
    with ExitStack() as stack:
        if _get_running_loop() is loop and asyncio.current_task() is None:
            _enter_task(loop, task)
            stack.callback(_leave_task, loop, task)
        unwind(task.get_coro(), variables)


CALLBACKS: ContextVar[Callbacks | None] = ContextVar("mesh_callbacks", default=None)


class DrivenTask:
    """Lets a coroutine that the simulation drives await futures, and open a `TaskGroup`."""

    def __init__(self, coroutine: DrivenCoroutine) -> None:
        self._coroutine = coroutine
        self._awaited: asyncio.Future[Any] | None = None
        self._cancels = 0
        self.done_callbacks: list[tuple[Any, Variables]] = []

    def wait_for(self, future: asyncio.Future[Any], step: Action) -> None:
        """Has the coroutine take its next step when a future that it has yielded is done."""
        future._asyncio_future_blocking = False  # noqa: SLF001  # As every kind of task must.
        self._awaited, self._step = future, step
        future.add_done_callback(self._resume, context=self._coroutine.variables.copy())

    def _resume(self, future: asyncio.Future[Any]) -> None:
        self._awaited = None
        if not future.cancelled():
            future.exception()  # Otherwise asyncio logs it, if another error is thrown instead.
        self._step()

    def interrupt(self, error: BaseException) -> None:
        """Raises an error in the coroutine, or cancels the future that it waits for."""
        if self._awaited is None:
            self._coroutine.cancel(error)
        elif not self._awaited.cancel(*error.args[:1]):
            self._coroutine.throws = error

    def cancel(self, msg: object = None) -> bool:
        """As `asyncio.Task.cancel`."""
        self._cancels += 1
        self.interrupt(asyncio.CancelledError(msg))
        return not self.done()

    def cancelling(self) -> int:
        """As `asyncio.Task.cancelling`."""
        return self._cancels

    def uncancel(self) -> int:
        """As `asyncio.Task.uncancel`."""
        self._cancels = max(0, self._cancels - 1)
        return self._cancels

    def done(self) -> bool:
        """As `asyncio.Task.done`."""
        return self._coroutine.ended.happened

    def add_done_callback(self, callback: Any, *, context: Variables | None = None) -> None:
        """As `asyncio.Task.add_done_callback`."""
        self.done_callbacks.append((callback, copy_context() if context is None else context))

    def remove_done_callback(self, callback: Any) -> int:
        """As `asyncio.Task.remove_done_callback`."""
        before = self.done_callbacks
        self.done_callbacks = [each for each in before if each[0] != callback]
        return len(before) - len(self.done_callbacks)

    def get_name(self) -> str:
        """As `asyncio.Task.get_name`, which `logging` calls."""
        return "workflow"

    def get_loop(self) -> asyncio.AbstractEventLoop:
        """As `asyncio.Task.get_loop`."""
        return asyncio.get_running_loop()

    # What anyio's cancel scopes read of a task.

    def get_coro(self) -> object:
        """As `asyncio.Task.get_coro`."""
        return self._coroutine.native

    @property
    def _must_cancel(self) -> bool:
        return self._coroutine.throws is not None

    @property
    def _fut_waiter(self) -> asyncio.Future[Any] | None:
        return self._awaited
