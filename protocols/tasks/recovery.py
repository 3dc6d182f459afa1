"""Restores a custodian's tasks from records or rows, and writes the records of a snapshot."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, repeat

import msgspec

from protocols.machine import Now
from protocols.tasks.fingerprints import fingerprint
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.outcomes import OVER, Change, Outcomes
from protocols.tasks.lifecycle.stopping import UNCLAIMED
from protocols.tasks.lifecycle.submission import replace
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.messages import DONE, NIL, OPEN
from protocols.tasks.paging.resumption import Resumption
from protocols.tasks.placement.exclusive import Exclusion, is_between_steps
from protocols.tasks.placement.pools import Pools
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
    KeptStep,
    KeptTask,
    QuestionsToldRecorded,
    StepsRecorded,
    TasksCopiedRecorded,
    TasksErasedRecorded,
    TasksKept,
    TasksRecorded,
    TasksRedrivenRecorded,
)
from protocols.tasks.replication.snapshots import kept_of, own, records_of_kept, stored_steps
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.steps import MAIL, Steps, call_of, ended_call, steps_of
from protocols.tasks.state.store import TaskStore, keeps_child
from protocols.tasks.state.task import (
    OWN_STATUSES,
    RUNNING,
    SETTLED,
    Attempt,
    Task,
    restore_history,
)


class Recovery:
    """Restores a custodian's tasks from the journal's records, from rows, or from an import.

    Rows and imports may come from another peer and may be wrong, so inconsistent data is left out.
    The custodian may be working on other tasks meanwhile.
    """

    def __init__(
        self,
        me: bytes,
        store: TaskStore,
        questions: Questions,
        pools: Pools,
        exclusion: Exclusion,
        versions: Versions,
        outcomes: Outcomes,
        resumption: Resumption,
        now: Now,
    ) -> None:
        self._me = me
        self._store = store
        self._questions = questions
        self._pools = pools
        self._exclusion = exclusion
        self._versions = versions
        self._outcomes = outcomes
        self._resumption = resumption
        self._now = now
        self._restored: dict[Task, None] = {}
        self._leaseless: list[Task] = []
        """Tasks whose attempts were in flight under a lease that another task holds now."""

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
                    task = self._undecided(key.task)
                    if task is not None:
                        wall = record.wall_ns
                        self._out(task, key.attempt, record.lot, record.peer, wall, token)
            case AttemptsEnded():
                for ending in record.endings:
                    task = self._undecided(ending.task)
                    if task is not None:
                        self._end_attempt(task, ending, record.wall_ns)
            case EndsRecorded():
                for end in record.ends:
                    task = self._undecided(end.task)
                    if task is not None and end.state in SETTLED:
                        if end.is_unasked:
                            self._unname(task)
                        self._outcomes.restore_end(task, end, record.wall_ns, self._now)
                        self._end_calls(task, record.wall_ns)
            case TasksRedrivenRecorded():
                for one in record.tasks:
                    task = self._store.tasks.get(one.task)
                    if task is not None and task.state in SETTLED and task.state != DONE:
                        self._store.reopen(task, one, Now(self._now.monotonic_ns, record.wall_ns))
            case StepsRecorded():
                task = self._undecided(record.task)
                if task is not None:
                    if _is_unclaimed(task, record):
                        self._unname(task)
                    self._put_steps(task, record)
            case AccountsRecorded():
                for task_id, account in record.accounts:
                    task = self._store.tasks.get(task_id)
                    if task is not None:
                        task.account = account
            case TasksKept():
                for kept in record.tasks:
                    self.restore(kept, LOCAL)
            case QuestionsToldRecorded():
                self._questions.restore(record.questions)
            case TasksCopiedRecorded():
                self._freeze(record)
            case TasksErasedRecorded():
                erased = filter(None, map(self._store.tasks.get, record.tasks))
                self._store.erase([t for t in erased if t.state in SETTLED], self._now.monotonic_ns)

    def _undecided(self, task_id: str) -> Task | None:
        task = self._store.tasks.get(task_id)
        return task if task is not None and task.state not in SETTLED else None

    def _accept(self, envelope: Envelope, entry: Accepted, wall: int) -> None:
        """Restore an acceptance: of a new task, of a reused id, or for one more asker."""
        there = self._store.tasks.get(entry.task)
        asker = (envelope.parent, entry.place)
        if there is None or there.is_unasked:
            print_ = fingerprint(envelope.skill, entry.input) if entry.key else b""
            self._add(envelope, entry, wall, print_, LOCAL)
        elif there.state not in SETTLED:
            self._store.ask(entry.task, asker)
        parent = self._undecided(envelope.parent) if entry.place else None
        if parent is not None:
            self._store.ask(entry.task, asker)
            self._put(
                parent,
                call_of(entry.place, envelope.skill, entry.task, wall, entry.step_fingerprint),
            )
            parent.advance((entry.place,))

    def _add(
        self, envelope: Envelope, entry: Accepted, wall: int, print_: bytes, partition: int
    ) -> Task:
        pool = self._pools.of(envelope)
        # Copy the input, so that one task does not keep the whole record in memory.
        task_input = msgspec.Raw(entry.input).copy()
        task = Task(
            entry.task, envelope, pool, task_input, entry.key, entry.weight_us, print_, wall
        )
        task.accepted_by = self._me
        task.partition, task.is_awaited = partition, entry.is_awaited
        there = self._store.tasks.get(entry.task)
        if there is not None and not there.is_unasked:
            self._forget(there)
        if entry.task in self._store.tasks:
            replace(self._store, task)
        else:
            self._store.add(task)
        self._restored[task] = None
        return task

    def _forget(self, task: Task) -> None:
        """Remove a task that was restored but not queued yet."""
        if task.state not in SETTLED:
            self._exclusion.left(task)
            if task.current is not None:
                self._outcomes.release(task)
        self._store.leave(task)
        self._restored.pop(task, None)

    def _freeze(self, record: TasksCopiedRecorded) -> None:
        """Restore that tasks were frozen for import, or have arrived in their partition."""
        store, questions = self._store, self._questions
        known = [task for task in map(store.tasks.get, record.tasks) if task is not None]
        if record.is_certain:
            for task_id in record.tasks:
                store.frozen.pop(task_id, None)
        else:
            for task in known:
                if task.steps is not None:
                    self._mend(task, task.steps, task.steps.by_place)
            store.frozen |= {
                t.id: Frozen(kept_of(t, store), questions.told_before(t)) for t in known
            }
        for task in known:
            self._forget(task)

    # Steps.

    def _put(self, task: Task, *steps: KeptStep) -> None:
        """Restore recorded steps of an undecided task."""
        if task.steps is None:
            task.steps = Steps()
        before = task.steps.size
        for step in steps:
            if step.kind == MAIL:
                task.steps.post(step)
                continue
            child = self._store.tasks.get(step.child) if step.child else None
            known = task.steps.by_place.get(step.place)
            if known is not None and step.is_withdrawn:
                if not step.child:
                    ended = self._store.release(task, (known,))
                    self._store.reshelve(ended, self._now.monotonic_ns)
                if known.state != OPEN and step.state != OPEN:
                    task.steps.change(step)
                    continue
            if known is not None and known.state != OPEN:
                task.steps.drop((step.place,))  # the step was run again
            task.steps.put(step)
            if child is not None and child.state in SETTLED and step.state == OPEN:
                task.steps.put(ended_call(step, child, child.settled_wall))
        self._store.steps_bytes += task.steps.size - before

    def _put_steps(self, task: Task, record: StepsRecorded) -> None:
        if record.is_anew:
            if task.steps is None:
                task.steps = Steps()
            # The journal may still show its attempt in flight. That attempt is then lost.
            self._store.clear_steps(task, msgspec.Raw(record.state).copy(), self._now.monotonic_ns)
        for step in record.steps:
            if step.child:
                self._store.ask(step.child, (task.id, step.place))
            self._put(task, own(step))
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
            parent = self._undecided(parent_id) if place else None
            self._store.unask(task.id, (parent_id, place))
            if parent is not None and parent.steps is not None and place in parent.steps.by_place:
                before = parent.steps.size
                parent.steps.drop((place,))
                self._store.steps_bytes += parent.steps.size - before

    def _end_calls(self, task: Task, wall: int) -> None:
        """End the open calls of a task that has ended."""
        for parent_id, place in tuple(self._store.askers.get(task.id, ())):
            parent = self._undecided(parent_id) if place else None
            if parent is None or parent.steps is None:
                continue
            step = parent.steps.by_place.get(place)
            if step is not None and step.state == OPEN:
                self._put(parent, ended_call(step, task, wall))

    def _end_attempt(self, task: Task, ending: Ending, wall: int) -> None:
        self._outcomes.restore_ending(task, ending, wall)
        is_own = ending.status in OWN_STATUSES and not task.envelope.is_workflow
        if is_own and task.steps is not None:
            self._store.clear_steps(task, None, self._now.monotonic_ns)

    def _out(self, task: Task, number: int, lot: str, peer: bytes, wall: int, token: int) -> None:
        if task.current is not None:
            self._outcomes.release(task)
        attempt = Attempt(number, lot, peer, None, self._now.monotonic_ns, wall)
        # Never send it again: whether or not it was acknowledged, it could run twice.
        attempt.is_resent = attempt.is_restored = True
        task.history += (attempt,)
        task.attempts = max(task.attempts, number)
        task.current = attempt
        task.state = RUNNING
        task.pool.running += 1
        if task.steps is not None:
            task.steps.awaited = ()
        self._store.take_off(peer, task)
        if token:
            attempt.token = token
            if not self._exclusion.restored(task, attempt, self._now.monotonic_ns):
                self._leaseless.append(task)

    def restore(self, kept: KeptTask, partition: int, history: Steps | None = None) -> Task:
        """Restore one task from its snapshot form, and its history if that was read separately."""
        task = self._add(
            kept.envelope, kept.accepted, kept.accepted_wall_ns, kept.fingerprint, partition
        )
        task.accepted_by = kept.accepted_by or task.accepted_by
        restore_history(task, kept)
        self._store.restore_askers(task.id, kept.askers)
        task.steps = stored_steps(kept, history)
        if task.steps is not None:
            self._store.steps_bytes += task.steps.size
        task.due_wall = kept.due_wall_ns
        task.account = kept.account or task.account
        end = kept.end if kept.end is not None and kept.end.state in SETTLED else None
        if end is not None:
            self._outcomes.restore_end(task, end, kept.settled_wall_ns, self._now)
        elif task.history and not task.history[-1].status:
            last, task.history = task.history[-1], task.history[:-1]
            self._out(task, last.number, last.lot, last.peer, last.started_wall, last.token)
        elif is_between_steps(task) and task.history[-1].token:
            exclusion = self._exclusion
            if exclusion.restored(task, task.history[-1], self._now.monotonic_ns):
                exclusion.ended(task, task.history[-1])
        task.failures, task.losses, task.refusals = kept.failures, kept.losses, kept.refusals
        task.suspicions = kept.suspicions
        task.attempts_before = kept.attempts_before
        task.redriven_wall = kept.redriven_wall_ns
        if end is not None:
            self._end_calls(task, kept.settled_wall_ns)
        return task

    def finish(self, unmended: Mapping[str, list[str]] | None = None) -> None:
        """Finish restoring. Of the tasks in `unmended`, only those steps lack their children."""
        # A full shelf may have evicted some of them already.
        restored = [task for task in self._restored if self._store.tasks.get(task.id) is task]
        whole = {task.id: task.steps.by_place for task in restored if task.steps is not None}
        for task_id, places in {**whole, **(unmended or {})}.items():
            if (task := self._store.tasks.get(task_id)) is not None and task.steps is not None:
                self._mend(task, task.steps, places)
                self._store.touch(task)
        leaseless = [task for task in self._leaseless if task in self._restored]
        self._resumption.resume(restored, self._restored, self._now, leaseless)
        self._questions.restored(restored)

    def _mend(self, task: Task, steps: Steps, places: Iterable[str]) -> None:
        """Reconnect a task's steps to their children, now that all tasks are loaded.

        A snapshot stores a child's value only once, so it is copied back into the step. If a
        custodian was lost while it wrote many records, the last ones may be missing. A step whose
        child is unknown is therefore dropped, and runs again.
        """
        before = steps.size
        gone: list[str] = []
        for step in tuple(map(steps.by_place.get, places)):
            if step is None or not keeps_child(task, step):
                continue
            child = self._store.tasks.get(step.child)
            if child is None:
                self._store.unask(step.child, (task.id, step.place))
                gone.append(step.place)
                continue
            self._store.ask(child.id, (task.id, step.place))
            if step.state == DONE and step.value == NIL and not step.is_own:
                steps.change(msgspec.structs.replace(step, value=child.value), is_stored=True)
            elif step.state == OPEN and child.state in SETTLED:
                self._outcomes.changed.append(Change(child, OVER, None))
        steps.drop(gone)
        if task.state not in SETTLED:
            self._store.steps_bytes += steps.size - before


def kept_records(
    store: TaskStore, questions: Questions, promotion: Promotion
) -> Iterator[msgspec.Struct]:
    """The local store of a custodian, for a snapshot of the journal."""
    frozen = list(promotion.in_journal())
    local = [task for task in store.tasks.values() if task.partition == LOCAL]
    told = [each.told for each in frozen] + [questions.told_at(task) for task in local]
    if any(told):
        yield QuestionsToldRecorded(tuple(chain.from_iterable(told)))
    if frozen:
        yield from records_of_kept(each.task for each in frozen)
        yield TasksCopiedRecorded(tuple(each.task.accepted.task for each in frozen))
    yield from records_of_kept(kept_of(task, store) for task in local)


def _is_unclaimed(task: Task, record: StepsRecorded) -> bool:
    """Whether a workflow starts its undo steps here because its parent did not call it again.

    The parent's step was dropped at that moment, and no other record says so.
    """
    ending = None if record.status is None else record.status.ending
    if ending is None or task.ending is not None:
        return False
    return ending.is_unasked and ending.error_message == UNCLAIMED
