"""Erases an ended run on request: the task and its descendants, usually in one commit or record.

A child that another run refers to stays, with its own descendants. Descendants that live in
another partition or local store are not seen here, and the asking peer erases them separately.

If the descendants are many, a request erases only a portion of them, and the asking peer repeats
it. The run itself goes last, so that a repetition finds it. A long history disappears with that
commit, and its rows are deleted by the following ones (`rows/deletion.py`).

A dry run names the time at which the run was accepted, and the request itself has to repeat it.
So a request that arrives twice never erases a later task with the same idempotency key.

A replicated run that a client submitted leaves a tombstone. A frozen peer may still hold a copy of
the submission, which would otherwise create the run again.

Workers recognise an attempt by its task's id and its number, and remember results for a while. A
run with a caller's key is therefore not erased before the shortest retention has passed, or the
next task with that key could be given the erased result.
"""

from collections import ChainMap
from collections.abc import Container
from dataclasses import dataclass, field
from itertools import islice

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.majority_clock import DOUBT_NS
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import LOCAL, drawn_hint
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.messages import (
    BATCH_LIMIT,
    CALL,
    OPEN,
    PENDING,
    EraseTold,
    EraseWanted,
    Redirect,
    RunAnswer,
    TasksErased,
)
from protocols.tasks.paging.idle import IdleTasks
from protocols.tasks.paging.pager import Pager
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.bills import is_voting, owes_report
from protocols.tasks.state.cache_keys import kept_key, key_of
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.steps import PARTLY_ERASED
from protocols.tasks.state.task import UNFINISHED, Task, children_apart, steps_of, weight_of
from protocols.tasks.stored.reading import paged_out_children

STEPS_PER_TASK = 4
"""A history is long if it has this many steps for each of the `portion_tasks`."""
PORTION_PER_TASK = 2
"""One request erases this many for each of the `resident_tasks`, up to a quarter of a portion."""


@dataclass
class _Run:
    """What one request has found of a run.

    Attributes:
        seen: The tasks that are to be erased, the run itself first.
        ready: Those of them whose descendants have all been seen.
        called: The children of these tasks, including shared ones.
        spared: The shared children that have to be let go for the next portion to get further.
        unseen: About how many children were not looked at.
        weight: What those that are ready have cost to load, counted in tasks.
    """

    seen: dict[str, Task] = field(default_factory=dict)
    ready: list[Task] = field(default_factory=list)
    called: list[str] = field(default_factory=list)
    spared: list[Task] = field(default_factory=list)
    unseen: int = 0
    weight: float = 0


class Erasure:
    """Deletes ended runs with their descendants, when their leader gets an `EraseWanted`."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        outcomes: Outcomes,
        local: LocalStore,
        pager: Pager,
        idle: IdleTasks,
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._partitions = context.partitions
        self._gate = gate
        self._outcomes = outcomes
        self._local = local
        self._pager = pager
        self._idle = idle
        self._outbox = context.outbox
        self._parameters = parameters = context.parameters
        self._catalogue = context.catalogue
        self._portion = min(
            PORTION_PER_TASK * parameters.resident_tasks,
            parameters.portion_tasks / 4,
        )
        self._tickets: dict[str, int] = {}
        """By run: the step that erased its last portion, if that may be uncommitted."""

    def answer(self, link: bytes, wanted: EraseWanted, top: Task, now: Now) -> None:
        """Erase an ended run, or the next portion of a large one, and answer the asking member."""
        self._tickets = {run: at for run, at in self._tickets.items() if self._outbox.is_held(at)}
        if top.id in self._tickets:
            return  # Repeated requests must not pile portions up. An unanswered one comes again.
        try:
            told = self._erase(wanted, top, now)
        except Refused as error:
            self._outbox.send(link, RunAnswer(wanted.request, error.kind, error.message))
            return
        if told is None:
            self._outbox.send(link, Redirect(wanted.request, PENDING), prompt=True)
        else:
            self._outbox.send(link, RunAnswer(wanted.request, erased=told))

    def _erase(self, wanted: EraseWanted, top: Task, now: Now) -> EraseTold | None:
        """Return what is erased, or None if the request has to be sent again shortly."""
        if not wanted.is_dry_run and wanted.accepted_wall_ns != top.accepted_wall:
            raise Refused(
                "UnknownTask", "the task no longer exists, and its id now belongs to a later task"
            )
        if top.state in UNFINISHED:
            raise _not_ended("it", top)
        if top.turn.has_arrived or top.turn.callers:
            raise Refused(
                "Busy",
                "its outcome is still being delivered to its actor or its callers: try again in "
                "a few seconds",
            )
        run = _Run()
        is_whole = self._gather(top, run, now)
        for task in () if is_whole else filter(self._is_long, run.seen.values()):
            self._pager.pin(task, now)
        if is_whole is None:
            return None
        erased = run.seen
        keyed = [task for task in erased.values() if _has_callers_key(task)]
        ended = max([task.settled_wall for task in keyed if task.attempts], default=0)
        if ended and not is_whole:
            ended = max(ended, top.settled_wall)  # Those that are unseen may have ended later.
        age_ns, least_ns = now.latest_wall_ns - ended, self._parameters.least_age_ns
        # An end that lies far ahead was dated by a wrong clock, and must not prevent the erasure.
        wait_ns = max(0, least_ns - age_ns) if ended and age_ns > -DOUBT_NS else 0
        kept = [task.envelope.stands_for for task in erased.values() if task.envelope.stands_for]
        kept = [task for task in dict.fromkeys(kept + run.called) if task not in erased]
        told = EraseTold(
            top.accepted_wall,
            len(erased) + run.unseen if wanted.is_dry_run else len(run.ready),
            tuple(kept[:BATCH_LIMIT]),
            top.key if top in keyed else "",
            len(keyed) if wanted.is_dry_run else sum(map(_has_callers_key, run.ready)),
            -(-wait_ns // MILLISECOND_NS),
            is_partial=not is_whole,
            is_cut=len(kept) > BATCH_LIMIT,
        )
        if wanted.is_dry_run:
            return told
        if wait_ns:
            raise Refused(
                "Busy",
                "it has an idempotency key, and workers may still remember its result: try again "
                f"in {-(-wait_ns // SECOND_NS)} s",
            )
        led = self._partitions.by_number.get(top.partition)
        if led and led.index.deleting and any(map(self._is_long, run.ready)):
            return None
        for task in run.spared if is_whole else (*run.spared, *run.ready):
            self._detach(task, erased, now)
        if not is_whole:
            self._tickets[top.id] = self._outbox.ticket(top.partition)
            for task in erased.values():
                if task.envelope.is_workflow:
                    self._outcomes.warn(task, (PARTLY_ERASED,), now)
        if run.ready:
            self._remove(list(erased.values()) if is_whole else run.ready, now)
        return told

    # What is erased.

    def _gather(self, top: Task, run: _Run, now: Now) -> bool | None:
        """Add a task and its unshared descendants to a run, or a portion of those stored apart.

        Returns:
            Whether that is all of them, or None if loading has to wait.
        """
        later: dict[Task, list[str]] = {}
        if (children := self._descendants(top, later, now)) is None:
            return None
        erased = self._unshared(top, children, run.seen)
        self._check(top, erased, is_below=bool(run.seen))
        erased = {task.id: task for task in erased.values() if task.id not in run.seen}
        run.seen |= erased
        run.called += [child for t in erased.values() for child in self._called(t, children[t])]
        left = [child for task in erased.values() for child in later[task]]
        cut = [
            task for task in erased.values() if len(later[task]) > self._parameters.portion_tasks
        ]
        run.unseen += len(left) + sum([max(0, _calls_of(t) - len(later[t])) for t in cut])
        for child in left:
            if run.weight >= self._portion:
                return False
            run.unseen -= 1
            if not (is_whole := self._gather_child(child, top.partition, run, now)):
                return is_whole
        if cut:
            return False
        run.ready += erased.values()
        run.weight += sum([weight_of(task) for task in erased.values()])
        return True

    def _gather_child(self, child: str, partition: int, run: _Run, now: Now) -> bool | None:
        if not self._partitions.page_in(child, partition, now, can_wait=True):
            return False if run.weight else None
        task = self._store.tasks.get(child)
        if task is None or child in run.seen:
            return True
        if not self._is_shared(task, run.seen):
            return self._gather(task, run, now)
        run.spared.append(task)
        run.called.append(child)
        run.weight += weight_of(task)
        return True

    def _descendants(
        self, top: Task, later: dict[Task, list[str]], now: Now
    ) -> dict[Task, list[Task]] | None:
        """Load a run, and return the children of each member. None if that has to wait.

        Children that are stored apart, or are too many, are only noted in `later`. That has at most
        one more than a portion for each member.
        """
        store, led = self._store, self._partitions.by_number.get(top.partition)
        most = self._parameters.portion_tasks
        children: dict[Task, list[Task]] = {top: []}
        members = [top]
        for task in members:
            entries = paged_out_children(led, task.id) if led else ()
            stored = list(islice((each for each in entries if each not in store.tasks), most + 1))
            if led and len(members) + len(stored) + len(store.children.get(task.id, ())) > most:
                mine = [each for each in self._children(task) if not self._was_spared(each, task)]
                later[task] = [*[each.id for each in mine[: most + 1]], *stored][: most + 1]
                # What has not ended must be found before anything is erased.
                doubtful = [t for t in mine if t.state in UNFINISHED or t.id in store.children]
                found = list(islice((t for t in doubtful if not store.is_at_rest(t)), most))
            else:
                apart = children_apart(task) if stored else ()
                later[task] = [each for each in stored if each in apart]
                loose = [each for each in stored if each not in apart]
                if not all(self._partitions.page_in(each, top.partition, now) for each in loose):
                    return None
                found = self._children(task)
            children[task] = found
            members += [each for each in found if each not in children]
            children |= {each: [] for each in found if each not in children}
        return children

    def _children(self, task: Task) -> list[Task]:
        found = map(self._store.tasks.get, self._store.children.get(task.id, ()))
        return [child for child in found if child and child.partition == task.partition]

    def _was_spared(self, child: Task, caller: Task) -> bool:
        """Return whether an earlier portion has let a shared child go."""
        return child.account.is_orphan and all(
            asker != caller.id for asker, _ in self._store.askers.get(child.id, ())
        )

    def _unshared(
        self, top: Task, children: dict[Task, list[Task]], above: dict[str, Task]
    ) -> dict[str, Task]:
        """Return the members of a run that no other run has a part in. `above` has further ones."""
        erased = {task.id: task for task in children}
        doubtful, run = list(children), ChainMap(erased, above)
        while doubtful:
            task = doubtful.pop()
            if task is not top and task.id in erased and self._is_shared(task, run):
                del erased[task.id]
                doubtful += children[task]
        return erased

    def _called(self, task: Task, children: list[Task]) -> list[str]:
        """Return a task's children, and the shared ones of which it has only copied the results."""
        steps = steps_of(task).by_place.values()
        own = dict.fromkeys([child.id for child in children])
        copied = [step.child for step in steps if step.is_own and step.child_version is None]
        stored = (it for it in copied if it not in own and self._partitions.has(it, task.partition))
        return [*own, *islice(stored, BATCH_LIMIT + 1)]  # One more shows that the list is cut.

    def _is_shared(self, task: Task, erased: Container[str]) -> bool:
        parent = task.envelope.parent
        if task.account.is_shared or self._other_caller(task, erased):
            return True
        if parent in erased:
            return False
        # A client or another run has started it, and this run has only joined it by its key.
        return (
            not parent or task.state in UNFINISHED or self._partitions.has(parent, task.partition)
        )

    def _other_caller(self, task: Task, erased: Container[str]) -> str:
        """Return a task that stays and whose step refers to this one, or an empty string."""
        parent, place = task.envelope.parent, task.account.called_at
        led = self._partitions.by_number.get(task.partition)
        if place and led and parent not in erased and led.is_called_at(task.id, parent, place):
            return parent
        askers = self._store.askers.get(task.id, ())
        return next((asker for asker, place in askers if place and asker not in erased), "")

    def _check(self, top: Task, erased: dict[str, Task], is_below: bool) -> None:
        if not is_below and (caller := self._other_caller(top, erased)):
            raise Refused(
                "PartOfRun", f"it is a step of the task {caller}: erase that task instead"
            )
        for task in erased.values():
            if task.state in UNFINISHED:
                raise _not_ended(f"its descendant {task.id}", task)
            if task.account.tab is not None or owes_report(task):
                raise Refused("Busy", "its spending is still being charged: try again shortly")

    # Erasing.

    def _is_long(self, task: Task) -> bool:
        return len(task.steps or ()) > STEPS_PER_TASK * self._parameters.portion_tasks

    def _detach(self, child: Task, run: dict[str, Task], now: Now) -> None:
        """Make a run that is erased in portions stop referring to a child."""
        store = self._store
        for asker, place in [each for each in store.askers.get(child.id, ()) if each[0] in run]:
            steps = steps_of(run[asker])
            if (step := steps.by_place.get(place)) is not None and step.state != OPEN:
                steps.change(replace(step, child="", source=child.id, is_own=False))
                store.touch(run[asker])
            store.unask(child.id, (asker, place))
        if child.envelope.parent in run:
            child.account = replace(child.account, is_orphan=True, called_at="")
            store.touch(child)
        if child.id not in run and child.state not in UNFINISHED:
            store.reshelve((child,), now.monotonic_ns)

    def _remove(self, tasks: list[Task], now: Now) -> None:
        self._local.erased(tasks)
        if tasks[0].partition != LOCAL:
            partition = self._partitions.change(tasks[0].partition)
            partition.text.clean_soon()
            if not tasks[0].envelope.parent:
                partition.tombstones.add(
                    tasks[0].id, now.latest_wall_ns + self._parameters.keys_age_ns
                )
                self._pager.look_again()
            for task in filter(self._is_long, tasks):
                if not partition.index.deleting:
                    partition.condemn(task)
                    self._pager.look_again()
        self._announce(tasks)
        self._store.erase(tasks, now.monotonic_ns)
        for task in tasks:
            self._idle.forget(task)
            self._gate.forget(task)

    def _announce(self, tasks: list[Task]) -> None:
        """Have all members drop their copies of the results, once the erasure is durable."""
        members = dict.fromkeys((self._me, *self._catalogue.members))
        for at in range(0, len(tasks), BATCH_LIMIT):
            batch = tasks[at : at + BATCH_LIMIT]
            cached = [key_of(t) for t in batch if t.bounds.skill.cache_ms]
            cached += [kept_key(t.account.digest) for t in batch if _may_have_been_kept(t)]
            message = TasksErased(tuple([t.id for t in batch]), tuple(filter(None, cached)))
            for member in members:
                self._outbox.send(member, message)


def _calls_of(task: Task) -> int:
    return sum([step.kind == CALL for step in steps_of(task).by_place.values()])


def _has_callers_key(task: Task) -> bool:
    return bool(task.key) and not drawn_hint(task.key) and not task.envelope.stands_for


def _not_ended(subject: str, task: Task) -> Refused:
    return Refused(
        "NotEnded",
        f"{subject} is still {task.state}: wait for its end, or cancel it with "
        f"`mesh cancel {task.id}`",
    )


def _may_have_been_kept(task: Task) -> bool:
    """Return whether a voter's elector may have cached a task's result under a key of its own."""
    return bool(task.bounds.skill.cache_ms) and is_voting(task.envelope)
