"""Withdraws steps that a workflow no longer waits for, after a race or before its undo steps.

A withdrawn step stays in the history, so that a replay neither runs it nor sees its end. A question
is closed, a child is stopped unless it has another asker, and a message that the step had received
goes back to the front of the mailbox.

A handler also stops waiting when an error is about to end it, and its retry should find those steps
open. The worker therefore delays a withdrawal until the handler continues, for two seconds at most.

Invariants:
    no-message-swallowed: a message that a withdrawn step received is available to another step.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.stopping import WHY, Stopping
from protocols.tasks.messages import BEGIN, NIL, OPEN, UNDO, WAITING_KINDS
from protocols.tasks.records import StepSnapshot, StepsRecorded
from protocols.tasks.state.mailbox import taken_by
from protocols.tasks.state.steps import is_undo
from protocols.tasks.state.task import CANCELLED, UNFINISHED, WAITING, Task, steps_of
from protocols.tasks.workflows.open_steps import OpenSteps

GIVEN_UP = "its parent stopped waiting for it"


class Withdrawals:
    """Withdraws the steps that workflows no longer wait for, and stops the work behind them."""

    def __init__(
        self,
        context: LeaderContext,
        attempts: Attempts,
        open_steps: OpenSteps,
        stopping: Stopping,
        fork_groups: ForkGroups,
    ) -> None:
        self._stand_ins = context.hooks.stand_ins
        self._store = context.store
        self._attempts = attempts
        self._open_steps = open_steps
        self._stopping = stopping
        self._fork_groups = fork_groups
        self._outbox = context.outbox

    def withdraw(self, task: Task, steps: Iterable[StepSnapshot], now: Now) -> None:
        """Withdraw these steps, open or ended. Withdrawing one again changes nothing."""
        recorded: list[StepSnapshot] = []
        letters: list[StepSnapshot] = []
        for step in steps:
            if not step.is_withdrawn:
                recorded.append(self._withdraw(task, step, now))
                letters += self._letters_of(task, step)
        if recorded:
            record = StepsRecorded(now.wall_ns, task.id, tuple(recorded))
            self._outbox.record(task, record)
        if letters and steps_of(task).status.mailbox_closed_at is not None:
            letters += steps_of(task).mail.values()
            letters.sort(key=lambda each: each.begun_wall_ns)
        for letter in letters:
            self._open_steps.deliver(task, letter, now)

    def _withdraw(self, task: Task, step: StepSnapshot, now: Now) -> StepSnapshot:
        steps = task.steps
        assert steps is not None, "one-step-a-place: a task without steps withdraws one"
        withdrawn = replace(step, is_withdrawn=True)
        if step.state != OPEN:
            steps.change(withdrawn)
            return withdrawn
        if step.child:
            withdrawn = replace(withdrawn, child="", source=step.child)
            self._store.reshelve(self._store.release(task, (step,)), now.monotonic_ns)
            self._stopping.queue.append((step.child, GIVEN_UP))
        if step.place == UNDO and task.ending is not None:
            withdrawn = replace(withdrawn, value=self._fork_groups.claim(task, now))
        was_open = step.place in steps.open
        withdrawn = replace(
            withdrawn, state=CANCELLED, error_kind="Cancelled", body=NIL,
            error_message="the workflow stopped waiting for it", ended_wall_ns=now.wall_ns,
            due_wall_ns=0,
        )  # fmt: skip
        self._open_steps.end(task, withdrawn, now)
        if was_open and step.kind in WAITING_KINDS:
            self._open_steps.close(task, withdrawn, CANCELLED)
        return withdrawn

    def _letters_of(self, task: Task, step: StepSnapshot) -> list[StepSnapshot]:
        """Return the messages that a step received, as they were before that."""
        taken, values = steps_of(task).taken, taken_by(step)
        return [
            replace(taken[key], state=OPEN, value=values[key]) for key in values if key in taken
        ]

    def leave_undo_steps(self, task: Task, now: Now) -> None:
        """Withdraw the open steps that a forced cancel left, before a redrive runs undo steps.

        The undo steps themselves, and functions that have begun, stay open.
        """
        steps = steps_of(task)
        left = [steps.by_place[place] for place in steps.open if not is_undo(place)]
        self.withdraw(
            task, [each for each in left if each.kind != BEGIN or each.place == UNDO], now
        )

    def wind_down(self, task: Task, now: Now) -> None:
        """Tell a workflow that its undo steps are due, and stop everything that it waits for.

        Children that have no other asker remain its steps while they end, so that it can let them
        run their undo steps first. The step of a keyed child is withdrawn when that has ended, so
        that its key is free again. A function that has begun may still record its end.
        """
        steps = steps_of(task)
        self.withdraw(task, (steps.by_place[UNDO],), now)
        waits = {place: steps.by_place[place] for place in steps.open}
        children = {place: self._store.tasks.get(step.child) for place, step in waits.items()}
        calls = {
            place: None for place, child in children.items() if child and not child.bounds.turn
        }
        later = calls if self._store.postpones(task, calls) else {}
        self.stop_children(task, [step for step in waits.values() if step.place not in later], now)
        if task.state == WAITING:
            self._open_steps.go_on(task)

    def stop_children(self, task: Task, waits: list[StepSnapshot], now: Now) -> None:
        """Stop or withdraw these open steps of a workflow whose undo steps are due."""
        ending = task.ending
        assert ending is not None, "only a workflow that is ending winds down"
        given_up: list[StepSnapshot] = []
        for step in waits:
            child = self._store.tasks.get(step.child)
            if child is None:
                given_up += [step] * (step.kind != BEGIN)
            elif any(asker != task.id for asker, _ in self._store.askers[child.id]):
                given_up.append(step)
            elif child.state in UNFINISHED:
                why, frees_key = WHY[ending.state], bool(child.key)
                if not any(each.wind_down(task, child, why) for each in self._stand_ins):
                    self._attempts.stop(
                        child, CANCELLED, "Cancelled", why, now, is_unasked=frees_key
                    )
        self.withdraw(task, given_up, now)
