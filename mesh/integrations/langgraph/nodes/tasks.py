"""Gives each call of a LangGraph `@task` the result that was recorded for it.

LangGraph numbers the calls of a node or an entrypoint in the order in which they are made, and
finds their results by name and number. That order can differ when the caller runs again, because
recorded results come at once. So a durable run records a fingerprint of the arguments with each
number, and hands the numbers out by fingerprint, as it does for subgraphs.

A call with new arguments continues an earlier call of that task, with a warning, if that call has
recorded something and has not been made again. It is an error if it is made after all.

LangGraph hands a call's outcome to its caller while the checkpointer is still storing it. A durable
run holds it back until then, or else a crash would repeat every call that the caller had run ahead.
"""

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from threading import Lock
from typing import Any, NamedTuple

from langgraph.checkpoint.serde.types import ERROR

from mesh.agent import WorkflowChanged
from mesh.agent.workflow.fallbacks import called_by, callers
from mesh.integrations.durable import units
from mesh.integrations.durable.failures import rebuilt
from mesh.integrations.langgraph import patches
from mesh.integrations.langgraph.digests import digest_of
from mesh.integrations.langgraph.history.current_node import RUN, Started, name_of_node, position
from mesh.integrations.langgraph.history.log import Log, is_on_loop
from mesh.integrations.langgraph.patches import CONFIG_KEY_SCRATCHPAD
from mesh.integrations.langgraph.saver import MeshSaver
from mesh.packages.patching import Function

INSTEAD = (
    "make each concurrent chain of calls a task of its own, and compute what changes in the "
    "arguments, such as a time, in an earlier task; a task should not change its arguments"
)


class _Execution(NamedTuple):
    """One execution of a node or an entrypoint.

    Attributes:
        left: the numbers of the earlier calls that it has not made again, by tool call and task.
        displaced: the earlier calls whose numbers went to calls with other arguments.
        is_retry: LangGraph's retry policy has started it, so failed calls run again.
    """

    left: dict[tuple[str, str], list[int]]
    displaced: set[Started]
    is_retry: bool


class TaskCalls:
    """Matches the `@task` calls that one attempt of a run makes with their recorded results."""

    def __init__(self, log: Log, thread_id: str) -> None:
        self.log, self._thread_id = log, thread_id
        self._known = {node: dict(each) for node, each in log.tasks.items()}
        self._executions: dict[Callable[[], int], _Execution] = {}
        """By LangGraph's counter, which is new each time that a node runs."""
        self._callers: set[str] = set()
        """The nodes that have made calls in the current leg."""
        self._lock = Lock()

    def begin_leg(self) -> None:
        """Notes which recorded calls must be made again, before the graph starts or resumes."""
        self._callers.clear()
        for node, calls in self.log.tasks.items():
            for number, (started, id) in calls.items():
                is_exempt = id in self.log.optional or started.call in self.log.outputs
                if self._may_continue(id) and not is_exempt:
                    self.log.left_over.expect(node, "calling the task", number, started)

    def accept(self, push: Callable[[int], Any], caller: Any, number: int, call: Any) -> Any:
        """Schedules a `@task` call with `push`, under its recorded number instead of `number`.

        Raises:
            WorkflowChanged: the call cannot be matched with the history.
        """
        settings = caller.config["configurable"]
        if settings.get(RUN) != self._thread_id:
            return push(number)
        node, counter = settings["checkpoint_ns"], settings[CONFIG_KEY_SCRATCHPAD].call_counter
        name = str(getattr(call.func, "__name__", type(call.func).__name__))
        positional, named = call.input
        digest = digest_of([name], [*positional, *({key: named[key]} for key in sorted(named))])
        started = Started(position()[1], name, digest)
        with self._lock:
            known = self._known.setdefault(node, {})
            if (execution := self._executions.get(counter)) is None:
                execution = self._executions[counter] = _Execution({}, set(), node in self._callers)
                self._callers.add(node)
                for its_number, (each, _) in known.items():
                    execution.left.setdefault((each.call, each.name), []).append(its_number)
            left = execution.left.get((started.call, name), [])
            earlier = next((each for each in left if known[each][0] == started), None)
            is_equal = earlier is not None
            is_displaced = not is_equal and started in execution.displaced
            if not is_equal:
                earlier = next((n for n in left if self._may_continue(known[n][1])), None)
            if earlier is None and not is_displaced:
                while number in known:
                    number = counter()
                if pushed := push(number):
                    known[number] = (started, pushed.id)
                    self.log.note_task(node, number, started, pushed.id)
                return pushed
            if earlier is not None:
                number = earlier
                left.remove(earlier)
                self.log.left_over.meet(node, "calling the task", number)
                if not is_equal:
                    execution.displaced.add(known[earlier][0])
        where = f"{name_of_node(node)} calls the task {name}"
        if is_displaced:
            taken = "in another order than before, and another call has taken its result"
            self._differs(f"{where} {taken}: {INSTEAD}")
        if not is_equal:
            changed = f"{where} with other arguments than before ({INSTEAD})"
            self._differs(changed, ", so it continues the earlier call")
        pushed = push(number)
        if pushed and not pushed.writes and not execution.is_retry:
            self._fail_as_before(pushed, where)
        if pushed and pushed.writes:
            self.log.watch.skip(pushed.config["configurable"]["checkpoint_ns"].__eq__)
        return pushed

    def _may_continue(self, id: str) -> bool:
        return id in self.log.progressed and id not in self.log.task_errors.after_retried

    def _fail_as_before(self, pushed: Any, where: str) -> None:
        recorded = self.log.task_errors.recorded
        if pushed.id not in recorded:
            return
        error = rebuilt(recorded[pushed.id])
        # A class that a function defines is a new one each time, so `except` would miss this one.
        if error is None or "<locals>" in type(error).__qualname__:
            advice = "define its class in a module, and keep it small and free of secrets"
            lost = f"{where}, whose earlier error cannot be raised again ({advice})"
            self._differs(lost, ", so the task runs again")
        else:
            self.log.errors[pushed.id] = error
            pushed.writes.append((ERROR, error))

    def _differs(self, difference: str, consequence: str = "") -> None:
        """Reports a difference. One without a consequence cannot be tolerated."""

        def report() -> None:
            _, step_runner = units.workflow()
            with step_runner.fatal(WorkflowChanged):
                if not consequence:
                    raise WorkflowChanged(difference)
                step_runner.history.differs(difference, consequence)

        async def on_loop() -> None:
            report()

        if is_on_loop():
            report()
        else:
            self.log.from_thread(on_loop())


TASK_CALLS: ContextVar[TaskCalls | None] = ContextVar("mesh_task_calls", default=None)
"""The `@task` calls of the durable graph run that the current code belongs to."""


@dataclass
class _Call:
    """A call that is being made: the error that its caller is handling, and the id that it gets."""

    handling: BaseException | None
    id: str = ""


_CALL: ContextVar[_Call | None] = ContextVar("mesh_task_call", default=None)
"""A call is accepted in another coroutine than the one that makes it."""


def wrap_task_calls() -> None:
    """Wraps the methods that make a call, accept it and take its end; to be called once.

    LangGraph has no hook for the first two, and tells a checkpointer of an error only when the
    caller may have gone on already.
    """
    patches.TASK_CALL.apply(_make_call)
    patches.TASK_ACCEPT.apply(_accept_push)
    patches.TASK_WRITES.apply(_put_writes)


def _make_call(make: Function) -> Function:
    def make_call(function: Any, /, *args: Any, **kwargs: Any) -> Any:
        reset = _CALL.set(call := _Call(sys.exception()))
        try:
            with called_by(callers()):
                outcome = make(function, *args, **kwargs)
        finally:
            _CALL.reset(reset)
        calls = TASK_CALLS.get()
        return outcome if calls is None else _once_recorded(outcome, call, calls.log)

    return make_call


def _once_recorded(outcome: Any, call: _Call, log: Log) -> Any:
    """Returns a future of the same kind that ends as `outcome` did, once that is recorded."""
    loop = outcome.get_loop() if asyncio.isfuture(outcome) else None
    held: Any = Future() if loop is None else loop.create_future()

    def pass_on(record: Future[None] | None) -> None:
        if outcome.cancelled() or (record is not None and record.cancelled()):
            held.cancel()
            return
        error = outcome.exception()
        error = (record and record.exception()) or error
        with suppress(InvalidStateError, asyncio.InvalidStateError):  # The caller has cancelled.
            if error is None:
                held.set_result(outcome.result())
            else:
                held.set_exception(error)

    def ended(_: object) -> None:
        if (record := log.being_recorded.get(call.id)) is None:
            pass_on(None)
        elif loop is None:
            record.add_done_callback(pass_on)
        else:
            record.add_done_callback(lambda it: loop.call_soon_threadsafe(pass_on, it))

    outcome.add_done_callback(ended)
    held.add_done_callback(lambda _: held.cancelled() and outcome.cancel())
    return held


def _accept_push(accept: Function) -> Function:
    def accept_push(loop: Any, task: Any, write_idx: int, call: Any = None) -> Any:
        calls = TASK_CALLS.get()
        if calls is None or call is None or not isinstance(loop.checkpointer, MeshSaver):
            return accept(loop, task, write_idx, call)
        pushed = calls.accept(partial(accept, loop, task, call=call), task, write_idx, call)
        if pushed and (made := _CALL.get()) is not None:
            made.id = pushed.id
            if made.handling is not None:
                calls.log.task_errors.handling[pushed.id] = made.handling
        return pushed

    return accept_push


def _put_writes(put: Function) -> Function:
    def put_writes(loop: Any, task_id: str, writes: Any, **how: Any) -> None:
        log: Log | None = getattr(loop, "mesh_log", None)
        if log is not None and isinstance(error := dict(writes).get(ERROR), Exception):
            log.note_error(task_id, error)
        if log is not None and writes:
            log.being_recorded[task_id] = Future()
        put(loop, task_id, writes, **how)

    return put_writes
