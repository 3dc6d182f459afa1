"""Guards of runs: steps, what is below a task, and people."""

from typing import Any
from unittest.mock import patch

import msgspec

from protocols.machine import Now
from protocols.queues import tickets
from protocols.queues.predecessors import Predecessors
from protocols.tasks import messages
from protocols.tasks.lifecycle.outcomes import Change, Outcomes
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.local_store.replay import JournalReplay
from protocols.tasks.messages import NIL, SPENT
from protocols.tasks.operations.signals_and_answers import AnsweredAlready, SignalsAndAnswers
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.pauses import Pauses
from protocols.tasks.state.resident_tasks import CLIENT, Asker, ResidentTasks
from protocols.tasks.state.task import Task
from protocols.tasks.workflows import open_steps
from protocols.tasks.workflows.consequences import Consequences
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.tasks.workflows.step_requests import StepRequests
from simulations.mutants.patches import Mutant, Patch, nothing


def _always(*_: object) -> bool:
    return True


def _any_attempt() -> Patch:
    def any_of(self: Any, link: bytes, message: Any, now: Now) -> Task | None:
        task: Task | None = self._store.tasks.get(message.task)
        return task if task is not None and task.current is not None else None

    return patch.object(StepRequests, "_current", any_of)


def _told_before_the_disk() -> Patch:
    send = TaskOutbox.send

    def eager(
        self: TaskOutbox, to: bytes, message: msgspec.Struct, *, prompt: bool = False, **more: Any
    ) -> None:
        is_answer = isinstance(message, messages.StepsTold)
        send(self, to, message, prompt=prompt or is_answer, **more)

    return patch.object(TaskOutbox, "send", eager)


def _workflows_make_all_anew() -> Patch:
    follow = Consequences._follow  # noqa: SLF001 - a mutant is an insider

    def forgetful(self: Any, change: Change, now: Now) -> None:
        if change.what == "failed" and change.steps is not None:
            self._clear(change.task, None, now)
        else:
            follow(self, change, now)

    return patch.object(Consequences, "_follow", forgetful)


def _callers_retry() -> Patch:
    failed = Outcomes.failed

    def stubborn(self: Outcomes, task: Task, status: str, *rest: Any) -> None:
        failed(self, task, "failed" if status == SPENT else status, *rest)

    return patch.object(Outcomes, "failed", stubborn)


def _stateless() -> Patch:
    begin_anew = Outcomes.begin_anew

    def forgetful(self: Outcomes, task: Task, state: msgspec.Raw, *rest: Any) -> None:
        begin_anew(self, task, NIL, *rest)

    return patch.object(Outcomes, "begin_anew", forgetful)


def _first_asker_stops_all() -> Patch:
    def leave(self: Any, parent: str, child: Task, why: str) -> None:
        for asker in tuple(self._store.askers.get(child.id, ())):
            self._store.unask(child.id, asker)
        self.queue.append((child.id, why))

    return patch.object(Stopping, "leave", leave)


def _redriven_for_nobody() -> Patch:
    ask = ResidentTasks.ask

    def deaf(self: ResidentTasks, task: str, asker: Asker) -> bool:
        return asker != CLIENT and ask(self, task, asker)

    return patch.object(ResidentTasks, "ask", deaf)


def _acknowledges_every_answer() -> Patch:
    taken = vars(SignalsAndAnswers)["_taken"]

    def lenient(*arguments: Any) -> Any:
        try:
            return taken(*arguments)
        except AnsweredAlready as refusal:
            return refusal.by

    return patch.object(SignalsAndAnswers, "_taken", lenient)


def _kept_letter(letter: StepSnapshot, task: Task) -> StepSnapshot:
    return letter


_QUEUE = ("takers",)
_FLOWS = ("workflows",)

RUN_MUTANTS = (
    Mutant("any attempt may have steps kept", _any_attempt, ("unclaimed",)),
    Mutant("steps are told before they are on disk", _told_before_the_disk, _FLOWS),
    Mutant(
        "a restart forgets steps",
        lambda: patch.object(JournalReplay, "_put_steps", nothing),
        ("cut-off-restarts",),
    ),
    Mutant("a workflow that failed begins with nothing", _workflows_make_all_anew, _FLOWS),
    Mutant(
        "a handler that failed finds its old children",
        lambda: patch.object(Consequences, "_clear", nothing),
        ("runs",),
    ),
    Mutant(
        "what is below a stopped task goes on",
        lambda: patch.object(Stopping, "stop_below", nothing),
        ("tree", "nested"),
    ),
    Mutant(
        "children that nobody claims go on",
        lambda: patch.object(Stopping, "claimed", nothing),
        ("unclaimed",),
    ),
    Mutant("callers retry what no retry helps", _callers_retry, ("runs", "tree")),
    Mutant("a workflow that begins anew loses its state", _stateless, _FLOWS),
    Mutant(
        "a workflow that was put away is not woken",
        lambda: patch.object(OpenSteps, "go_on", nothing),
        _FLOWS,
    ),
    Mutant(
        "a shared child stops with the first who asked", _first_asker_stops_all, ("runs", "tree")
    ),
    Mutant("a pause holds nothing", lambda: patch.object(Pauses, "of", nothing), ("operators",)),
    Mutant(
        "a void ticket is accepted", lambda: patch.object(tickets, "_is_repeat", _always), _QUEUE
    ),
    Mutant(
        "predecessors hold nothing", lambda: patch.object(Predecessors, "admits", _always), _QUEUE
    ),
    Mutant("a redriven child stops with its parents", _redriven_for_nobody, ("tree",)),
    Mutant("a second answer is acknowledged too", _acknowledges_every_answer, _FLOWS),
    Mutant(
        "a message is received again and again",
        lambda: patch.object(open_steps, "taken_of", _kept_letter),
        _FLOWS,
    ),
)
