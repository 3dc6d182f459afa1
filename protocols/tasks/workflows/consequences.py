"""Applies the ends of tasks and attempts to steps, callers and descendants.

`Outcomes.changed` lists what has ended. Callers are told how their children ended, the steps of a
plain handler's failed attempt are cleared, and tasks without an asker are stopped. All of this
happens before any new work starts, except that very many children are stopped in portions. The gate
keeps those from starting meanwhile.
"""

from collections.abc import Sequence

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.outcomes import (
    FELL_BACK,
    LATE,
    OVER,
    PUT,
    REDRIVEN,
    UNDO_DUE,
    Change,
    Outcomes,
)
from protocols.tasks.lifecycle.own_posts import own_chains
from protocols.tasks.lifecycle.stopping import WHY, Stopping
from protocols.tasks.messages import (
    ANEW,
    ASK,
    AWAY,
    DONE,
    OPEN,
    RECEIVE,
    WAITING_KINDS,
    Step,
)
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.records import StepsRecorded
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.mailbox import NAME_LIMIT
from protocols.tasks.state.people import PLACE, question_of
from protocols.tasks.state.steps import Steps
from protocols.tasks.state.task import (
    CANCELLED,
    FAILED,
    UNFINISHED,
    WAITING,
    Task,
    ended_call,
    steps_of,
)
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.tasks.workflows.separate_children import set_apart
from protocols.tasks.workflows.withdrawals import Withdrawals
from protocols.wire import encode

STOPS_LIMIT = 10_000
"""How many descendants are stopped in one step of the machine. The rest follow at once."""
RETRIED = "its parent's attempt failed"
SUPERSEDED = "an earlier attempt of its parent gave the result"


class Consequences(Part):
    """Applies the consequences of the ends of one leader's tasks and attempts."""

    def __init__(
        self,
        context: LeaderContext,
        outcomes: Outcomes,
        open_steps: OpenSteps,
        stopping: Stopping,
        withdrawals: Withdrawals,
        local: LocalStore,
        fork_groups: ForkGroups,
        gate: Gate,
    ) -> None:
        self._gate = gate
        self._stops = context.hooks.stops
        self._parameters = context.parameters
        self._store = context.store
        self._partitions = context.partitions
        self._outcomes = outcomes
        self._open_steps = open_steps
        self._stopping = stopping
        self._withdrawals = withdrawals
        self._local = local
        self._fork_groups = fork_groups
        self._outbox = context.outbox

    def follow(self, now: Now) -> None:
        """Apply the pending ends of tasks and attempts to steps and descendants."""
        changed, stopping = self._outcomes.changed, self._stopping
        stops = 0
        while True:
            # The list may grow during this loop.
            for change in changed:
                self._follow(change, now)
            changed.clear()
            if stopping.queue and stops < STOPS_LIMIT:
                stops += 1
                stopping.stop_next(now)
            elif self._store.unwinding and self._store.allowance > 0:
                self._unwind(now)
            else:
                return

    def work_lists(self) -> WorkLists:
        """Return the ends not applied yet, the tasks to cancel, and those with calls to release."""
        return self._outcomes.changed, self._stopping.queue, self._store.unwinding

    def deadline(self) -> int:
        """Return when to go on with the children of tasks that have ended or are ending."""
        return 0 if self._store.unwinding else NEVER

    def _unwind(self, now: Now) -> None:
        """Let go of a portion of the steps of a task that has ended, is ending or is clearing."""
        store = self._store
        task = next(iter(store.unwinding))
        places, steps = store.unwinding.pop(task), steps_of(task)
        portion = [places.pop() for _ in range(min(len(places), store.allowance))]
        store.allowance -= max(1, len(portion))
        if places:
            store.unwinding[task] = places
        if task.is_clearing:
            unasked = store.clear_further(task, portion, now.monotonic_ns)
            self._stopping.queue += [(child, RETRIED) for child in unasked]
            return
        calls = [steps.by_place[place] for place in portion if place in steps.open]
        if task.state in UNFINISHED:
            self._withdrawals.stop_children(task, calls, now)
            return
        store.reshelve(store.release(task, calls, goes_on=True), now.monotonic_ns)
        if task.state != DONE:
            children = [step.child for step in calls] if places else None
            self._stopping.stop_below(task.id, WHY[task.state], children)
        if not places:
            store.reshelve((task,), now.monotonic_ns)

    def _follow(self, change: Change, now: Now) -> None:
        task, steps = change.task, change.steps
        if change.what == OVER:
            self._over(task, steps, now)
        elif change.what == PUT:
            self._put(task, now)
        elif change.what == REDRIVEN:
            assert steps is not None, "one-step-a-place: redriven without steps"
            if task.ending is not None:
                self._withdrawals.leave_undo_steps(task, now)
            for place in steps.open:
                self._open_steps.wait(task, steps.by_place[place], now)
        elif change.what == UNDO_DUE:
            if task.state in UNFINISHED:
                for note_stop in self._stops:
                    note_stop(task, steps_of(task), now)
                self._withdrawals.wind_down(task, now)
        elif change.what == LATE:
            assert steps is not None, "nothing-below: it had no steps"
            attempt = task.history[-1]
            for place in steps.open:
                child = self._store.tasks.get(steps.by_place[place].child)
                if child is not None and child.accepted_wall >= attempt.started_wall:
                    self._stopping.leave(task.id, child, SUPERSEDED)
        elif change.what == AWAY:
            assert steps is not None, "awaited-step-wakes: put away without steps"
            if task.state == WAITING and any(place not in steps.open for place in steps.awaited):
                self._open_steps.go_on(task)
        elif change.what == ANEW:
            self._keep_posts(task, own_chains(task, steps_of(task)))
            self._begin_anew(task, change.state, now)
        elif change.what == FELL_BACK:
            if task.state in UNFINISHED:
                # The next agent gets the messages that this one had received.
                receives = [it for it in steps_of(task).by_place.values() if it.kind == RECEIVE]
                self._withdrawals.withdraw(task, receives, now)
                self._keep_posts(task, ())
                self._begin_anew(task, change.state, now)
        elif not task.envelope.is_workflow:
            self._clear(task, None, now)

    def _keep_posts(self, task: Task, chains: Sequence[bytes]) -> None:
        """Say which chains stay a task's own when its history is cleared."""
        if chains or task.account.posts:
            self._gate.note(task, posts=tuple(chains))

    def _begin_anew(self, task: Task, state: msgspec.Raw, now: Now) -> None:
        self._clear(task, state, now)
        self._outbox.record(task, StepsRecorded(now.wall_ns, task.id, (), True, state))

    def _put(self, task: Task, now: Now) -> None:
        """Open the single step of a task that people answer: its question."""
        if task.state != WAITING:
            return  # it was stopped at once
        try:
            question = question_of(task.input)
        except UNDECODABLE as error:  # another peer accepted it as a question
            self._outcomes.end(task, FAILED, "InvalidInput", str(error), now, None)
            return
        label = question.text.partition("\n")[0][:NAME_LIMIT]
        task.steps = steps = Steps()
        kept = self._open_steps.begin(
            task, Step(PLACE, ASK, label, msgspec.Raw(encode(question))), question, now
        )
        steps.awaited = (PLACE,)
        self._store.steps_bytes += steps.size
        record = StepsRecorded(now.wall_ns, task.id, tuple(kept))
        self._outbox.record(task, record)

    def _over(self, task: Task, steps: Steps | None, now: Now) -> None:
        """Notify the callers of an ended task, and stop its descendants unless it is done."""
        for parent_id, place in tuple(self._store.askers.get(task.id, ())):
            parent = self._store.tasks.get(parent_id) if place else None
            if parent is not None and parent.state in UNFINISHED and parent.steps is not None:
                step = parent.steps.by_place.get(place)
                # A redriven dead letter ends a second time, but its step must not.
                if step is None or step.state != OPEN or step.child != task.id:
                    continue
                if task.is_unasked:
                    self._withdrawals.withdraw(parent, (step,), now)
                else:
                    self._outcomes.pass_up(parent, task, now)
                    ended = ended_call(parent, step, task, now.wall_ns)
                    self._open_steps.end(parent, ended, now)
                    if led := self._partitions.by_number.get(parent.partition):
                        most = self._parameters.family_tasks
                        set_apart(self._store, led, parent, ended, task, most)
        if steps is not None or task.account.posts:
            for note_stop in self._stops:
                note_stop(task, steps or steps_of(task), now)
        if steps is not None:
            self._close(task, steps)
        self._local.ended(task)
        if task.state != DONE:
            self._fork_groups.stopped(task)
            if task not in self._store.unwinding:
                self._stopping.stop_below(task.id, WHY[task.state])

    def _close(self, task: Task, steps: Steps) -> None:
        """Close the open questions, sleeps and receives of a task."""
        for place in steps.open:
            step = steps.by_place[place]
            if step.kind in WAITING_KINDS:
                self._open_steps.close(task, step, CANCELLED)

    def _clear(self, task: Task, state: msgspec.Raw | None, now: Now) -> None:
        """Clear all steps of a task. With a `state`, its open children keep running."""
        steps = task.steps
        assert steps is not None, "one-step-a-place: a task without steps makes them anew"
        self._close(task, steps)
        for child in self._store.clear_steps(task, state, now.monotonic_ns):
            self._stopping.queue.append((child, RETRIED))
