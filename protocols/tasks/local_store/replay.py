"""Rebuilds the local store from the records of the journal, after a restart."""

from itertools import chain, repeat

import msgspec

from protocols.machine import Now
from protocols.tasks.fingerprints import fingerprint
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.stopping import UNCLAIMED
from protocols.tasks.messages import DONE, SPENT
from protocols.tasks.paging.recovery import Recovery
from protocols.tasks.placement.versions import Versions
from protocols.tasks.records import (
    Accepted,
    AccountsRecorded,
    AttemptsEnded,
    AttemptsRecorded,
    Ending,
    EndsRecorded,
    Envelope,
    Frozen,
    QuestionsToldRecorded,
    SnapshotsRecorded,
    StepsRecorded,
    TasksErasedRecorded,
    TasksFrozen,
    TasksRecorded,
    TasksRedrivenRecorded,
)
from protocols.tasks.rows.snapshots import own, snapshot_of
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import MAIL, Steps, call_of
from protocols.tasks.state.task import (
    FINISHED,
    OWN_STATUSES,
    Task,
    steps_of,
)


class JournalReplay:
    """Applies records to the tasks of a `Recovery`, which resumes them afterwards."""

    def __init__(
        self,
        store: ResidentTasks,
        questions: Questions,
        versions: Versions,
        outcomes: Outcomes,
        recovery: Recovery,
        now: Now,
    ) -> None:
        self._store = store
        self._questions = questions
        self._versions = versions
        self._outcomes = outcomes
        self._recovery = recovery
        self._now = now

    def apply(self, record: msgspec.Struct) -> None:
        """Apply one record of the journal. Records must come in the order they were written."""
        match record:
            case TasksRecorded():
                for envelope, entries in record.groups:
                    for entry in entries:
                        self._accept(envelope, entry, record.wall_ns)
            case AttemptsRecorded():
                # `tokens` is either empty, or has an entry for each attempt, which may be 0.
                tokens = chain(record.tokens, repeat(0))
                for key, token in zip(record.attempts, tokens, strict=False):
                    task = self._recovery.undecided(key.task)
                    if task is not None:
                        wall = record.wall_ns
                        self._recovery.start_attempt(
                            task, key.attempt, record.lot, record.peer, wall, token, record.award
                        )
            case AttemptsEnded():
                for ending in record.endings:
                    task = self._recovery.undecided(ending.task)
                    if task is not None:
                        self._end_attempt(task, ending, record.wall_ns)
            case EndsRecorded():
                for end in record.ends:
                    task = self._recovery.undecided(end.task)
                    if task is not None and end.state in FINISHED:
                        is_unclaimed = not task.ending and end.error_message.startswith(UNCLAIMED)
                        if end.is_unasked or is_unclaimed:
                            self._unname(task)
                        self._outcomes.restore_end(task, end, record.wall_ns, self._now)
                        self._recovery.end_calls(task, record.wall_ns)
            case TasksRedrivenRecorded():
                then = Now(self._now.monotonic_ns, record.wall_ns)
                for one in record.tasks:
                    task = self._store.tasks.get(one.task)
                    if one.is_open:
                        if task is not None and task.state not in FINISHED:
                            self._store.rewind(task, one, then)
                    elif task is not None and task.state in FINISHED and task.state != DONE:
                        self._store.reopen(task, one, then)
            case StepsRecorded():
                task = self._recovery.undecided(record.task)
                if task is not None:
                    if _is_unclaimed(task, record):
                        self._unname(task)
                    self._put_steps(task, record)
            case AccountsRecorded():
                for task_id, account in record.accounts:
                    task = self._store.tasks.get(task_id)
                    if task is not None:
                        task.account = account
            case SnapshotsRecorded():
                for kept in record.tasks:
                    self._recovery.restore(kept, LOCAL)
            case QuestionsToldRecorded():
                self._questions.restore(record.questions)
            case TasksFrozen():
                self._freeze(record)
            case TasksErasedRecorded():
                erased = filter(None, map(self._store.tasks.get, record.tasks))
                self._store.erase(
                    [t for t in erased if t.state in FINISHED], self._now.monotonic_ns
                )

    def _accept(self, envelope: Envelope, entry: Accepted, wall: int) -> None:
        """Restore an acceptance: of a new task, of a reused id, or for one more asker."""
        there = self._store.tasks.get(entry.task)
        asker = (envelope.parent, entry.place)
        if there is None or there.is_unasked:
            print_ = fingerprint(envelope.skill, entry.input) if entry.key else b""
            self._recovery.add(envelope, entry, wall, print_, LOCAL)
        elif there.state not in FINISHED:
            self._store.ask(entry.task, asker)
        parent = self._recovery.undecided(envelope.parent) if entry.place else None
        if parent is not None:
            self._store.ask(entry.task, asker)
            self._recovery.put_steps(
                parent,
                call_of(entry.place, envelope.skill, entry.task, wall, entry.step_fingerprint),
            )
            parent.advance((entry.place,))

    def _freeze(self, record: TasksFrozen) -> None:
        """Restore that tasks were frozen for import, or have arrived in their partition."""
        store, questions = self._store, self._questions
        known = [task for task in map(store.tasks.get, record.tasks) if task is not None]
        if record.is_certain:
            for task_id in record.tasks:
                store.frozen.pop(task_id, None)
        else:
            for task in known:
                if task.steps is not None:
                    self._recovery.mend(task, task.steps, task.steps.by_place)
            store.frozen |= {
                t.id: Frozen(snapshot_of(t, store), questions.told_before(t)) for t in known
            }
        for task in known:
            self._recovery.forget(task)

    def _put_steps(self, task: Task, record: StepsRecorded) -> None:
        if record.is_anew:
            if task.steps is None:
                task.steps = Steps()
            # The journal may still show its attempt in flight. That attempt is then lost.
            self._store.clear_steps(task, msgspec.Raw(record.state).copy(), self._now.monotonic_ns)
        for step in record.steps:
            if step.child:
                self._store.ask(step.child, (task.id, step.place))
            self._recovery.put_steps(task, own(step))
        task.advance([step.place for step in record.steps if step.kind != MAIL])
        if record.envelope is not None:
            self._versions.assign(task, record.envelope)
        if record.status is not None or record.parts is not None:
            steps = task.steps = steps_of(task)
            steps.status = record.status or steps.status
            before = steps.size
            if record.parts is not None:
                steps.put_parts(record.first_part, record.parts)
            self._store.steps_bytes += steps.size - before

    def _unname(self, task: Task) -> None:
        """Remove the steps that refer to a task which was stopped for lack of askers."""
        for parent_id, place in tuple(self._store.askers.get(task.id, ())):
            parent = self._recovery.undecided(parent_id) if place else None
            self._store.unask(task.id, (parent_id, place))
            if parent is not None and parent.steps is not None and place in parent.steps.by_place:
                before = parent.steps.size
                parent.steps.drop((place,))
                self._store.steps_bytes += parent.steps.size - before

    def _end_attempt(self, task: Task, ending: Ending, wall: int) -> None:
        self._outcomes.restore_ending(task, ending, wall)
        is_own = (
            ending.status in (*OWN_STATUSES, "rejected", SPENT) and not task.envelope.is_workflow
        )
        if is_own and task.steps is not None:
            self._store.clear_steps(task, None, self._now.monotonic_ns)


def _is_unclaimed(task: Task, record: StepsRecorded) -> bool:
    """Whether a workflow starts its undo steps here because its parent did not call it again.

    The parent's step was dropped at that moment, and no other record says so.
    """
    ending = None if record.status is None else record.status.ending
    if ending is None or task.ending is not None:
        return False
    return ending.is_unasked and ending.error_message == UNCLAIMED
