"""Runs one execution of a handler (a script) step by step, under the simulation's control.

A coroutine is stepped directly. A synchronous function that cannot wait, or is inline, is
simply called. Any other synchronous function gets its own thread. That thread and the simulation
never run at the same time, so the seed still determines the order of everything.

An execution that was cut off by its peer's death is not unwound, because kill -9 runs no
``finally`` block. It is closed together with the mesh. The asyncio tasks and timers that a skill
leaves behind go on until they end or their peer dies, as on a worker's loop.
"""

import asyncio
import contextlib
import math
import threading
from collections.abc import Callable, Coroutine
from contextvars import Context as Variables
from contextvars import copy_context
from typing import Any, Protocol, TypeVar

import trio

from mesh.agent import Agent, Cancelled, Skill
from mesh.agent.jobs.children import Event
from mesh.agent.outcome import Abandoned
from mesh.agent.workflow import event_loop
from simulations.executor.coroutines import ENDED, DrivenCoroutine, VirtualEvent
from simulations.executor.errors import ForeignAwait, foreign_await
from simulations.executor.foreign_awaits import RefusingLoop, homeless
from simulations.executor.lockstep_threads import LockstepThread
from simulations.executor.virtual_tasks import CALLBACKS, Callbacks, DrivenTask

T = TypeVar("T")


class Stopped(BaseException):
    """Interrupts a wait of a synchronous handler whose attempt was stopped."""


class Stage(Protocol):
    """The environment of a script, which lets virtual time pass between the script's steps."""

    @property
    def loop(self) -> RefusingLoop:
        """Stands in for asyncio's loop during a step."""

    def soon(self, action: Callable[[], None]) -> None:
        """Calls `action` after a short delay, unless the peer is dead by then."""

    def later(self, seconds: float, action: Callable[[], None]) -> None:
        """Calls `action` after some virtual seconds, unless the script is gone by then."""

    def linger(self, script: "Script") -> None:
        """Keeps running a script that has leftovers, although its attempt is over."""

    def forget(self, script: "Script") -> None:
        """Lets go of a script whose leftovers have ended."""

    def raised(self, error: BaseException) -> None:
        """Notes an error of a callback, or of an asyncio task that nobody has awaited."""

    def begun(self, variables: Variables) -> None:
        """Notes in the context variables of a new branch or task which line has started it."""

    def check(self) -> None:
        """Raises the error that must fail the test, if the last step has produced one."""


class Script:
    """One execution of a handler in the simulation.

    Attributes:
        value: The value that the handler returned.
        error: The exception that the handler raised instead.
        has_waited: Whether the handler has waited for its context, where that is tracked.
    """

    def __init__(self, stage: Stage, agent: Agent, skill: Skill, ended: Callable[[], None]) -> None:
        """Takes the stage, the agent and skill to run, and a function to call at the end."""
        self._stage = stage
        self._loop = agent.loop
        self._told = ended
        self.skill = skill
        self.is_stopped = False
        self.has_waited = False
        self.value: Any = None
        self.error: BaseException | None = None
        self._coroutines: dict[DrivenCoroutine, DrivenTask] = {}
        self._callbacks = Callbacks(
            lambda action: stage.soon(lambda: self._guarded(action)),
            stage.later,
            stage.begun,
            stage.raised,
            skill.is_workflow,
        )
        self._is_asyncio = skill.is_async and agent.loop == "asyncio"
        self._is_lingering = False

    @property
    def has_leftovers(self) -> bool:
        """Whether the handler has ended, but its asyncio tasks or timers have not."""
        return self._is_lingering and self._callbacks.has_work

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> DrivenCoroutine:
        """Begins a branch of the handler."""
        driven = DrivenCoroutine(coroutine, copy_context(), self._wake)
        driven.variables.run(CALLBACKS.set, self._callbacks if self._is_asyncio else None)
        self._stage.begun(driven.variables)
        self._coroutines[driven] = DrivenTask(driven)
        driven.wake()
        return driven

    def stop(self) -> None:
        """Cancels every branch, the innermost first."""
        self.is_stopped = True
        for coroutine in reversed(self._coroutines):
            self.cancel(coroutine)

    def close(self) -> None:
        """Unwinds the handler's unfinished coroutines, once it has ended or the mesh is closed."""
        with contextlib.ExitStack() as stack:
            if self._callbacks.needs_loop:  # It starts tasks while it cleans up.
                stack.enter_context(contextlib.suppress(ForeignAwait))
                stack.enter_context(self._stage.loop.guarding(self.skill.name))
            self._callbacks.close()
            while self._coroutines:  # One that unwinds may start another.
                coroutine, task = self._coroutines.popitem()
                with contextlib.ExitStack() as as_task:
                    if self._callbacks.needs_loop:  # A framework's cleanup asks for its task.
                        as_task.enter_context(contextlib.suppress(ForeignAwait))
                        as_task.enter_context(self._stage.loop.guarding(self.skill.name, task))
                    coroutine.close()
            self._callbacks.close()

    def cancel(self, coroutine: DrivenCoroutine) -> None:
        """Cancels one branch."""
        if coroutine in self._coroutines:
            self._coroutines[coroutine].interrupt(self._cancellation())

    def loop_deadline(self) -> float:
        """Returns when anyio's cancel scopes around the caller run out."""
        return event_loop.deadline() if self._callbacks.has_own_timer else math.inf

    async def checkpoint(self) -> None:
        """Lets the handler's asyncio tasks run, if it has any."""
        if self._callbacks.is_used:
            await asyncio.sleep(0)

    async def run_all(
        self, functions: list[Callable[[], Coroutine[Any, Any, None]]], stop: Event | None = None
    ) -> None:
        """Runs branches side by side, until all have ended; `stop` cancels those that have not."""
        over = VirtualEvent()
        left = len(functions)

        async def run(function: Callable[[], Coroutine[Any, Any, None]]) -> None:
            nonlocal left
            try:
                await function()
            except BaseException:
                left = 1
                raise
            finally:
                left -= 1
                if not left:
                    over.set()

        async def watch(event: Event) -> None:
            await event.wait()
            over.set()

        coroutines = [self.spawn(run(function)) for function in functions]
        if stop is not None:
            coroutines.append(self.spawn(watch(stop)))
        try:
            await over.wait()
            errors = [each.error for each in coroutines if each.error is not None]
        finally:
            for coroutine in coroutines if not self.is_stopped else ():
                self.cancel(coroutine)
            for coroutine in coroutines:
                await coroutine.ended.wait()
        for error in errors:
            # As in anyio's task groups, a branch that was cancelled by itself only ends the others.
            if self.is_stopped or not isinstance(error, asyncio.CancelledError):
                raise error

    def end(self, value: Any, error: BaseException | None) -> None:
        """Stores the value that the handler returned or the error that it raised, and reports it.

        Raises:
            BaseException: The error is one that must fail the test instead of the task.
        """
        self.value, self.error = value, error
        foreign = homeless(self.skill.name, error) if self.skill.is_async else None
        if foreign is not None:
            raise foreign from error
        if error is not None and not isinstance(error, HANDLERS_OWN):
            raise error
        self._told()

    def _cancellation(self) -> BaseException:
        return asyncio.CancelledError() if self._loop == "asyncio" else _trio_cancelled()

    def _wake(self, coroutine: DrivenCoroutine) -> None:
        soon = self._callbacks.add if self._callbacks.is_used else self._stage.soon
        soon(lambda: self._step(coroutine))

    def _guarded(self, action: Callable[[], None]) -> None:
        with self._stage.loop.guarding(self.skill.name):
            action()
        self._stage.check()
        if self._is_lingering and self._callbacks.is_between_rounds:
            self._note_unretrieved_errors()
            if not self._callbacks.has_work:
                self._is_lingering = False
                self._stage.forget(self)
                self.close()

    def _note_unretrieved_errors(self) -> None:
        for error in self._callbacks.unretrieved_errors():
            self._stage.raised(error)

    def _step(self, coroutine: DrivenCoroutine) -> None:
        if coroutine not in self._coroutines:
            return  # It was closed.
        task, loop = self._coroutines[coroutine], self._stage.loop
        with loop.guarding(self.skill.name, task if self._is_asyncio else None):
            trap = coroutine.step()
            if asyncio.isfuture(trap) and isinstance(trap.get_loop(), RefusingLoop):
                task.wait_for(trap, lambda: self._step(coroutine))
                return
            is_ours = trap is ENDED or trap is None or isinstance(trap, VirtualEvent)
            if not is_ours:
                coroutine.throws = foreign_await(self.skill.name, f"{type(trap).__name__} {trap!r}")
                refusal = coroutine.throws
                coroutine.step()  # so that the traceback shows where
                raise refusal
        self._stage.check()
        if trap is ENDED:
            del self._coroutines[coroutine]
            coroutine.ended.set()
            for callback, variables in task.done_callbacks:
                self._callbacks.call_later(0, callback, (task,), variables)
            self._coroutine_ended(coroutine)
        elif trap is None:
            coroutine.wake()  # it lets others go first
        else:
            self._await(coroutine, trap)

    def _await(self, coroutine: DrivenCoroutine, event: VirtualEvent) -> None:
        coroutine.waits_for = event
        event.join(coroutine)
        if self.is_stopped and self._loop == "trio":
            self.cancel(coroutine)  # every checkpoint raises again there
        elif event.happened:
            coroutine.wake()

    def _coroutine_ended(self, coroutine: DrivenCoroutine) -> None:
        """A branch has ended; for subclasses."""


class CoroutineScript(Script):
    """The run of a coroutine handler."""

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Starts the handler's coroutine. Its first step runs after a short delay."""
        self._main = self.spawn(coroutine)

    def adopt(self, coroutine: Coroutine[Any, Any, Any], trap: VirtualEvent) -> None:
        """Takes over a coroutine that was started on a real loop and is now awaiting `trap`."""
        self._main = DrivenCoroutine(coroutine, copy_context(), self._wake)
        self._coroutines[self._main] = DrivenTask(self._main)
        self._await(self._main, trap)

    def _coroutine_ended(self, coroutine: DrivenCoroutine) -> None:
        if coroutine is self._main:
            self._note_unretrieved_errors()
            self._is_lingering = self._callbacks.has_work and not self.skill.is_workflow
            if not self._is_lingering:
                self.close()  # What ran beside it has nobody left to serve.
            self.end(coroutine.value, coroutine.error)
            if self._is_lingering:
                self._stage.linger(self)


class ThreadScript(Script):
    """The run of a plain handler."""

    _thread: LockstepThread | None = None
    """None where the handler is simply called."""
    _is_blocked = False

    def start(self, function: Callable[[], Any]) -> None:
        """Runs the function until it waits for something, or ends."""
        self._wanted: Coroutine[Any, Any, Any] | None = None
        self._main: DrivenCoroutine | None = None
        self._thread = LockstepThread(function, copy_context(), self.skill.name)
        self._let_it_run()

    def wait_in_thread(self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Runs a coroutine in the simulation, and blocks the handler's thread until it ends.

        Raises:
            Cancelled: the job was stopped meanwhile.
        """
        self._wanted = function()
        self.has_waited = True
        assert self._thread is not None, "it is the caller"
        try:
            self._thread.pause()
        except Abandoned:
            if self._wanted is not None:  # The thread is being unwound, so nobody has taken it.
                self._wanted.close()
            raise
        coroutine = self._main
        assert coroutine is not None, "the world ran what was wanted"
        if isinstance(coroutine.error, Stopped):
            raise Cancelled("the job was stopped while it waited for a child")
        if coroutine.error is not None:
            raise coroutine.error
        value: T = coroutine.value
        return value

    def poll(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Lets the simulation run briefly, if this is called from the handler's own thread."""
        if threading.current_thread() is self._thread:
            has_waited = self.has_waited
            with contextlib.suppress(Cancelled):
                self.wait_in_thread(function)
            self.has_waited = has_waited

    def block(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """As `poll`, but like `time.sleep`, it goes on waiting when the attempt is stopped."""
        if threading.current_thread() is self._thread:
            self._is_blocked = True
            try:
                self.poll(function)
            finally:
                self._is_blocked = False

    def cancel(self, coroutine: DrivenCoroutine) -> None:
        """Cancels one branch, unless it stands for a blocking call."""
        if not (self._is_blocked and coroutine is self._main):
            super().cancel(coroutine)

    def close(self) -> None:
        """Unwinds the thread, should it still wait."""
        super().close()
        if self._thread is not None:
            self._thread.close()

    def _cancellation(self) -> BaseException:
        return Stopped()

    def _let_it_run(self) -> None:
        assert self._thread is not None, "it has been started"
        self._thread.resume()
        wanted, self._wanted = self._wanted, None
        if wanted is None:
            assert self._thread.outcome is not None, "it has ended, if it does not wait"
            self.end(*self._thread.outcome)
        else:
            self._main = self.spawn(wanted)
            if self.is_stopped:
                self.cancel(self._main)

    def _coroutine_ended(self, coroutine: DrivenCoroutine) -> None:
        if coroutine is self._main:
            self._let_it_run()


HANDLERS_OWN = (
    Exception, SystemExit, GeneratorExit, asyncio.CancelledError, trio.Cancelled, Stopped, Abandoned
)  # fmt: skip
"""What a handler may raise to end its attempt; anything else (Ctrl-C, a test's verdict) ends the
test."""


def _trio_cancelled() -> BaseException:
    """A genuine `trio.Cancelled`, which only trio can make."""
    caught: list[BaseException] = []

    async def cancelled() -> None:
        with trio.CancelScope() as scope:
            scope.cancel()
            try:
                await trio.lowlevel.checkpoint()
            except trio.Cancelled as error:
                caught.append(error)
                raise

    trio.run(cancelled)
    return caught[0].with_traceback(None)
