"""Handlers that call others and ask people, as generators: what agents would do with a job.

A handler yields a list of `TaskSpec`s, and is sent their values in that order once all have ended;
or a `Step`, and is sent how that ended. What it returns is the result of its attempt.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

import msgspec

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.messages import Outcome, Step
from tests.support.tasks.mesh import Mesh, Peer, Run, echo, raw

Handler = Callable[[Any], Generator[Any, Any, Any]]


class _Call:
    """One attempt that runs, and what it waits for."""

    def __init__(self, peer: Peer, job: events.RunJob, steps: Generator[Any, Any, Any]) -> None:
        self.peer, self.machine, self.job, self.steps = peer, peer.machine, job, steps
        self.request = 0
        self.wanted: Any = None
        self.tasks: tuple[str, ...] = ()
        self.ended: dict[str, events.Settled] = {}


class Scripts:
    """Runs the handlers of some skills by script, and echoes for all others."""

    def __init__(self, mesh: Mesh, others: Run | None = None, **handlers: Handler) -> None:
        self.mesh = mesh
        self.handlers = handlers
        self.others = others or echo()
        self.calls: list[_Call] = []
        mesh.listeners.append(self._hear)

    def run(self, peer: Peer, job: events.RunJob) -> tuple[int, Outcome] | None:
        if job.skill not in self.handlers:
            return self.others(peer, job)
        steps = self.handlers[job.skill](msgspec.msgpack.decode(job.input))
        call = _Call(peer, job, steps)
        self.calls.append(call)
        self.mesh.after(0, lambda: self._go_on(call, None))
        return None

    def _go_on(self, call: _Call, answer: Any) -> None:
        key = (call.job.leader, call.job.task, call.job.attempt)
        if call.peer.machine is not call.machine or key not in call.peer.running:
            self.calls.remove(call)
            return
        try:
            call.wanted = call.steps.send(answer)
        except StopIteration as end:
            self.calls.remove(call)
            outcome = Outcome(call.job.task, call.job.attempt, "ok", raw(end.value), 1000)
            call.peer.end(key, outcome)
            return
        self._want(call)

    def _want(self, call: _Call) -> None:
        if call.peer.machine is not call.machine:
            return
        call.tasks, call.ended = (), {}
        self.mesh.request += 1
        call.request = self.mesh.request
        job = call.job
        try:
            if isinstance(call.wanted, Step):
                step = commands.KeepStep(call.request, job.task, job.attempt, call.wanted)
                call.peer.command(step)
            else:
                own = [
                    msgspec.structs.replace(each, parent=job.task, attempt=job.attempt)
                    for each in call.wanted
                ]
                call.peer.command(commands.SubmitTasks(call.request, tuple(own)))
        except Refused:
            self.mesh.after(100 * MILLISECOND_NS, lambda: self._go_on(call, None))

    def _hear(self, peer: Peer, event: msgspec.Struct) -> None:
        for call in [each for each in self.calls if each.peer is peer]:
            match event:
                case events.ChildrenAccepted(request, tasks) if request == call.request:
                    call.tasks = tasks
                case events.ChildrenSettled(settled):
                    call.ended.update((one.task, one) for one in settled)
                case events.StepAnswered(request, step) if request == call.request:
                    if step is not None:
                        self._later(call, step)
                    elif event.retry_ms >= 0:
                        self.mesh.after(event.retry_ms * MILLISECOND_NS, self._wanting(call))
                case events.SubmissionRefused(request) if request == call.request:
                    if event.kind == "Superseded":
                        self.mesh.after(0, partial(self._give_up, call))
                    else:
                        self.mesh.after(max(event.retry_after_ns, 1), self._wanting(call))
            if call.tasks and all(task in call.ended for task in call.tasks):
                ended = [call.ended[task] for task in call.tasks]
                call.tasks = ()
                self._later(call, [msgspec.msgpack.decode(one.value) for one in ended])

    def _give_up(self, call: _Call) -> None:
        job = call.job
        key = (job.leader, job.task, job.attempt)
        self.calls.remove(call)
        if call.peer.machine is call.machine and key in call.peer.running:
            call.peer.end(key, Outcome(job.task, job.attempt, "cancelled", raw(None), 1000))

    def _later(self, call: _Call, answer: Any) -> None:
        self.mesh.after(0, lambda: self._go_on(call, answer))

    def _wanting(self, call: _Call) -> Callable[[], None]:
        return lambda: self._want(call)
