"""The tasks of one leader in memory, with their askers, retention and totals.

An *asker* is a step, a parent or a client that wants a task's result. A child that a step refers to
stays as long as that step. Any other ended task is paged out, or left to the `Retention`.

Invariants:
    one-place: an accepted task waits in a queue or for its key, runs, waits for a retry or for
        steps, or is settled.
    one-attempt-out: a task has at most one attempt out, at one peer.
    tasks-add-up: the counts and bytes of undecided and settled tasks equal the sums over those
        tasks.
    kept-below: a child is here as long as a step refers to it, unless it is stored apart.
"""

from collections.abc import Collection, Iterable

import msgspec

from protocols.machine import Now
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import CALL, DONE, NIL, OPEN
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.parts import Part
from protocols.tasks.records import Frozen, Redriven, StepSnapshot, WorkflowStatus
from protocols.tasks.state.adoption_window import AdoptionWindow
from protocols.tasks.state.local_store import Retention
from protocols.tasks.state.mailbox import UNREAD
from protocols.tasks.state.steps import Steps, is_stray, is_undo
from protocols.tasks.state.task import (
    ACCEPTED,
    DEAD,
    FAILED,
    FINISHED,
    LEFT,
    RUNNING,
    UNFINISHED,
    PoolOfTask,
    Task,
    ended_call,
    steps_of,
)

CLIENT = ("", "")
"""The asker that stands for a client. It never withdraws."""
Asker = tuple[str, str]
"""The (task, place) of a step that refers to a child. The place is "" if no step does now."""
NOT_UNDONE = ("the undo step ", "its undo steps ")
"""The prefixes of the warnings which say that work was not undone."""


class ResidentTasks(Part):
    """A leader's tasks in memory, with their children, askers and attempts in flight.

    Attributes:
        frozen: tasks that have left the local store, and are not known to be imported yet.
        reserved: the ids of stand-ins that may be made in a moment.
        adoptions: while it is open, a worker may not have heard that another peer has adopted an
            attempt, so a task that is not here may go on elsewhere.
    """

    def __init__(
        self, parameters: TaskParameters, changed: dict[str, int], retention: Retention
    ) -> None:
        """`changed` collects the replicated tasks whose rows are to be written."""
        self._parameters = parameters
        self._changed = changed
        self.dormant: dict[Task, int] = {}
        """The tasks that are still to be woken (`paging/dormant.py`), and their last attempts."""
        self.unwinding: dict[Task, list[str]] = {}
        """The steps, last first, that ended, ending or clearing tasks have yet to let go of."""
        self.allowance = parameters.portion_tasks
        """How many more of these may be let go before the peer attends to its other work."""
        self.frozen: dict[str, Frozen] = {}
        self.reserved: dict[str, None] = {}
        self.adoptions = AdoptionWindow()
        self.tasks: dict[str, Task] = {}
        self.open_tasks = 0
        self.open_bytes = 0
        self.steps_bytes = 0
        """The bytes of the steps of undecided tasks."""
        self.flights: dict[bytes, dict[Task, None]] = {}
        """Tasks with an attempt out, by peer."""
        self.children: dict[str, dict[str, None]] = {}
        """The children of each task, even if the parent is not known here."""
        self.askers: dict[str, dict[Asker, None]] = {}
        """The askers of tasks that steps call. Any other task's asker is a client or its parent."""
        self.retention = retention

    def may_lack(self, task: str, now: int) -> bool:
        """Return whether a task that is not here may be on its way to a new leader.

        That leader may yet adopt the task's attempts, so their messages must not be refused.
        """
        return self.adoptions.holds_back(task, now) or task in self.frozen

    def touch(self, task: Task | None) -> None:
        """Mark a task as changed, so that its rows are written with this step if it has any."""
        if task is not None and task.partition != LOCAL:
            self._changed[task.id] = task.partition

    def replicate(self, task: Task, partition: int) -> None:
        """Assign a local task to a partition, so that its rows are written there in this step."""
        self.retention.release(task)
        task.partition = self._changed[task.id] = partition

    def lineage(self, task: Task) -> dict[Task, None]:
        """Return a task and its ancestors that are here."""
        found: dict[Task, None] = {}
        above: Task | None = task
        while above is not None and above not in found:
            found[above] = None
            above = self.tasks.get(above.envelope.parent)
        return found

    def is_at_rest(self, top: Task) -> bool:
        """Return whether a task and all its descendants that are in memory have ended."""
        if top.id not in self.children:
            return top.state in FINISHED
        tasks, seen = [top], {top.id}
        for task in tasks:
            if task.state not in FINISHED:
                return False
            children = [child for child in self.children.get(task.id, ()) if child not in seen]
            seen.update(children)
            tasks += filter(None, map(self.tasks.get, children))
        return True

    def add(self, task: Task) -> None:
        """Add a task that was accepted."""
        self.tasks[task.id] = task
        self.touch(task)
        self.open_tasks += 1
        self.open_bytes += task.size
        parent = task.envelope.parent
        if parent:
            self.children.setdefault(parent, {})[task.id] = None

    def absorb(self, other: "ResidentTasks") -> None:
        """Merge in another store of loaded but dormant tasks, none of which is here yet."""
        for parent in sorted(self.children.keys() & other.children.keys()):
            other.children[parent] |= self.children[parent]
        self.tasks |= other.tasks
        self.children |= other.children
        self.askers |= other.askers
        self.dormant |= other.dormant
        self.open_tasks += other.open_tasks
        self.open_bytes += other.open_bytes
        self.steps_bytes += other.steps_bytes

    # Who asks for a task.

    def ask(self, task: str, asker: Asker) -> bool:
        """Register a step, parent or client as wanting a task's result. Return True if new."""
        askers = self.askers.get(task)
        if askers is None:
            there = self.tasks.get(task)
            # The original submitter remains an asker, even though it was not a step.
            first = asker
            if there is not None and not (there.account.called_at and there.state in FINISHED):
                first = (there.envelope.parent, "")
            askers = self.askers[task] = {} if first[0] == asker[0] else {first: None}
        elif asker in askers:
            return False
        if asker[1] and not self.is_named(task):
            there = self.tasks.get(task)
            if there is not None and there.state in FINISHED:
                self.retention.release(there)
        askers[asker] = None
        self.touch(self.tasks.get(task))
        if asker[0]:
            self.children.setdefault(asker[0], {})[task] = None
        if is_stray(asker[1]) and task in self.tasks:
            # The workflow takes the place of the submitter, also after a redrive or a restart.
            self.unask(task, (self.tasks[task].envelope.parent, ""))
        return True

    def restore_askers(self, task: str, askers: Iterable[Asker]) -> None:
        """Restore the list of the steps, parents and clients that want an open task's result."""
        for asker in askers:
            self.askers.setdefault(task, {})[asker] = None
            if asker[0]:
                self.children.setdefault(asker[0], {})[task] = None

    def unask(self, task: str, asker: Asker, goes_on: bool = False) -> bool:
        """Record that a step, parent or client (an *asker*) no longer wants a task's result.

        Return whether the asker was the last step that referred to the task. With `goes_on`, the
        step's task remains an asker for as long as it exists.
        """
        askers = self.askers.get(task)
        if askers is None or asker not in askers:
            return False
        del askers[asker]
        self.touch(self.tasks.get(task))
        if goes_on:
            askers[asker[0], ""] = None
        elif all(other != asker[0] for other, _ in askers):
            self._disown(asker[0], task)
        if not askers:
            del self.askers[task]
        return asker[1] != "" and not self.is_named(task)

    def is_named(self, task: str) -> bool:
        """Return whether a step of some calling task refers to this task as its child."""
        askers = self.askers.get(task)
        return askers is not None and any(place for _, place in askers)

    def is_wanted(self, task: str) -> bool:
        """Return whether any of a task's entries in `askers` still wants its result.

        A task without such entries, as one that no step has called, gives False. A workflow that
        only waits for the task to stop does not count.
        """
        for asker, place in self.askers.get(task, ()):
            parent = self.tasks.get(asker)
            if parent is None or parent.ending is None or not place or is_undo(place):
                return True
        return False

    def _disown(self, parent: str, task_id: str) -> None:
        """Remove a task from an asker's children, unless that asker is its original parent."""
        task = self.tasks.get(task_id)
        siblings = self.children.get(parent)
        if siblings is None or (task is not None and task.envelope.parent == parent):
            return
        siblings.pop(task_id, None)
        if not siblings:
            del self.children[parent]

    # Ends.

    def settle(self, task: Task, monotonic_ns: int) -> None:
        """Move a task that has just ended from the open tasks to the retained ones.

        Its result is kept, and so is the input of a dead letter. For a restored task, the retention
        time starts again when it is restored.
        """
        self.open_tasks -= 1
        self.open_bytes -= task.size
        steps = task.steps
        if (
            steps is None
            and task.id not in self.askers
            and task.state != DEAD
            and not task.envelope.is_workflow
        ):
            # This shortcut handles nearly all tasks.
            task.size = len(task.value) + len(task.error_message) + len(task.input)
            for evicted in self.retention.retain(task, self.tasks, monotonic_ns):
                self.forget(evicted)
            return
        if steps is not None:
            self.steps_bytes -= steps.size
            if task.id in self.children and not self.postpones(task, steps.open):
                # A child may have ended just now too, so that its step is still open.
                still_open = [steps.by_place[place] for place in steps.open]
                self.reshelve(self.release(task, still_open, goes_on=True), monotonic_ns)
            # Changes to steps are not written while a task is local, or is being restored.
            if task.state == DONE and task.envelope.is_workflow and steps.changed is not None:
                self._unshare(task, steps)
        self._shelve(task, monotonic_ns)

    def postpones(self, task: Task, places: Collection[str]) -> bool:
        """Return whether a task has too many open calls to let go of their children in one step.

        If so, the places of these calls are queued in `unwinding`, to be handled in batches.
        """
        if task.partition == LOCAL or not places:
            return False
        most = self._parameters.portion_tasks if task.state == DONE else self.allowance
        if len(places) <= most:
            self.allowance -= len(places)
            return False
        self.unwinding[task] = list(places)[::-1]
        return True

    def _unshare(self, task: Task, steps: Steps) -> None:
        """Let a finished workflow copy the results of the children that other tasks refer to.

        Otherwise a popular key would tie all its callers together, so that none could be paged out.
        """
        for child in filter(None, map(self.tasks.get, tuple(self.children.get(task.id, ())))):
            named = [each for each in self.askers.get(child.id, ()) if each[1]]
            is_anothers = child.account.called_at and child.envelope.parent != task.id
            if not is_anothers and all(asker == task.id for asker, _ in named):
                continue
            for step in [steps.by_place.get(place) for asker, place in named if asker == task.id]:
                if step is not None and step.state == DONE:
                    steps.change(msgspec.structs.replace(step, is_own=True))
                    self.unask(child.id, (task.id, step.place))
                    child.account = msgspec.structs.replace(child.account, is_shared=True)

    def _shelve(self, ended: Task, now: int) -> None:
        """Shelve a task that has ended, unless a step still refers to it."""
        tasks = [ended]
        while tasks:
            task = tasks.pop()
            self.touch(task)
            if self.is_named(task.id):
                task.size = size_of(task)
                continue
            for asker, _ in self.askers.pop(task.id, ()):
                self._disown(asker, task.id)
            keeps_steps = task.envelope.is_workflow or task.account.called_at
            if task.steps is not None and not (keeps_steps or task in self.unwinding):
                tasks += self.let_go(task)
                task.steps = task.steps.only_unread()
            task.size = size_of(task)
            for evicted in self.retention.retain(task, self.tasks, now):
                self.forget(evicted)

    def let_go(self, task: Task) -> list[Task]:
        """Record that none of a task's steps needs its child any more.

        Return the ended children that no step refers to now.
        """
        assert task.steps is not None, "kept-below: it has no steps"
        return self.release(task, task.steps.by_place.values())

    def release(
        self, task: Task, steps: Iterable[StepSnapshot], goes_on: bool = False
    ) -> list[Task]:
        """Record that these steps of a task no longer need their children.

        Return the ended children that no step refers to now.
        """
        ended: list[Task] = []
        for step in steps:
            if step.child and self.unask(step.child, (task.id, step.place), goes_on):
                child = self.tasks.get(step.child)
                if child is not None and child.state in FINISHED:
                    ended.append(child)
        return ended

    def reshelve(self, tasks: Iterable[Task], now: int) -> None:
        """Hand ended tasks that no step refers to any more over to the `Retention`."""
        for task in tasks:
            self._shelve(task, now)

    def redrivable(self, skill: str, with_failed: bool) -> list[Task]:
        """Return the dead letters in memory of a skill, or of all skills for "", oldest first.

        If `with_failed`, the failed workflows that no step refers to follow them. Stand-ins are
        left out.
        """
        name, _, version = skill.partition("@")
        tasks = [
            task
            for task in self.tasks.values()
            if task.state == DEAD
            or (with_failed and task.state == FAILED and task.envelope.is_workflow)
        ]
        return sorted(
            [
                task
                for task in tasks
                if name in ("", task.envelope.skill)
                and version in ("", task.envelope.version)
                and not task.envelope.stands_for
                and (task.state == DEAD or not self.is_named(task.id))
            ],
            key=lambda task: (task.state != DEAD, task.settled_wall),
        )

    def reopen(self, task: Task, redriven: Redriven, now: Now) -> None:
        """Accept an ended task again, with the steps that `redriven` keeps."""
        if task.envelope.parent and not redriven.is_child:
            # The client that redrives it becomes an asker, whatever became of its parent.
            self.ask(task.id, CLIENT)
        self.retention.release(task)
        self.unwinding.pop(task, None)
        self.touch(task)
        task.reopen(redriven.deadline_wall_ns, now.wall_ns)
        task.size = len(task.input)
        self.open_tasks += 1
        self.open_bytes += task.size
        steps = task.steps
        if steps is None:
            return
        current = tuple([each for each in steps.status.warnings if not each.startswith(UNREAD)])
        steps.status = msgspec.structs.replace(steps.status, warnings=current)
        if task.envelope.is_workflow:
            self._rewind(task, steps, redriven, now)
        else:
            ended = self.let_go(task)
            steps.clear()
            self.reshelve(ended, now.monotonic_ns)
        self.steps_bytes += steps.size

    def rewind(self, task: Task, redriven: Redriven, now: Now) -> None:
        """Reset an unfinished workflow's steps as `redriven` says, so that they run again.

        Some steps are dropped, and others are opened again.
        """
        steps = task.steps = steps_of(task)
        self.touch(task)
        self.steps_bytes -= steps.size
        self._rewind(task, steps, redriven, now)
        self.steps_bytes += steps.size

    def _rewind(self, task: Task, steps: Steps, redriven: Redriven, now: Now) -> None:
        """Drop and resume the steps of a redriven workflow. Its children have been reopened."""
        dropped = redriven.dropped
        if dropped is None:
            dropped = tuple([each.place for each in steps.by_place.values() if _is_void(each)])
        resumed = [steps.by_place[each] for each in redriven.resumed if each in steps.by_place]
        resumed = [each for each in resumed if not self._is_open_call(task, each)]
        reopened = [each for each in resumed if each.state != DONE or each.kind == CALL]
        gone = dict.fromkeys((*dropped, *(each.place for each in reopened)))
        ended = self.release(task, steps.drop([each for each in gone if each in steps.by_place]))
        self.reshelve(ended, now.monotonic_ns)
        for step in resumed:
            if step.place in steps.by_place:
                steps.change(msgspec.structs.replace(step, is_withdrawn=False))
        for step in reopened:
            child = self.tasks.get(step.child or step.source)
            opened = StepSnapshot(
                step.place, step.kind, step.label, OPEN, child="" if child is None else child.id,
                begun_wall_ns=step.begun_wall_ns, fingerprint=step.fingerprint,
                is_repeatable=None if step.kind == CALL else step.is_repeatable,
            )  # fmt: skip
            if child is not None or step.kind != CALL:
                steps.put(opened)
            if child is not None:
                self.ask(child.id, (task.id, step.place))
                if child.state in FINISHED:
                    steps.put(ended_call(task, opened, child, now.wall_ns))
        status = steps.status
        if redriven.is_compensating:
            others = tuple([each for each in status.warnings if not each.startswith(NOT_UNDONE)])
            steps.status = msgspec.structs.replace(status, warnings=others, undo_failures=None)
        elif not redriven.is_open:
            steps.status = WorkflowStatus(
                status.warnings,
                mailbox_closed_at=status.mailbox_closed_at,
                fork_group=status.fork_group,
            )
        steps.awaited = ()

    def _is_open_call(self, task: Task, step: StepSnapshot) -> bool:
        """Return whether a step already waits for an undecided child."""
        is_asker = step.state == OPEN and (task.id, step.place) in self.askers.get(step.child, ())
        return is_asker and self.tasks[step.child].state in UNFINISHED

    def clear_steps(self, task: Task, state: msgspec.Raw | None, now: int) -> list[str]:
        """Remove all steps of an undecided task, and return the children left without an asker.

        With a `state`, a workflow continues as new, and its open children keep running. Without
        one, a plain handler is retried, and only children with a caller's key keep running, until
        it is clear whether the next attempt asks for them.
        """
        steps = task.steps
        assert steps is not None, "one-step-a-place: a task without steps has none to clear"
        in_portions = (
            len(steps) > self._parameters.portion_tasks
            and task.partition != LOCAL
            and task.state in UNFINISHED
        )
        cleared = () if in_portions else steps.by_place.values()
        self.steps_bytes -= steps.size
        steps.clear(state, in_portions)
        self.steps_bytes += steps.size
        if in_portions:
            self.unwinding[task] = list(reversed(steps.by_place))
        return self._unask_cleared(task, cleared, state is not None, now)

    def clear_further(self, task: Task, places: Iterable[str], now: int) -> list[str]:
        """Remove the next steps of a task whose steps are cleared in portions.

        Returns:
            The children that are left without an asker, as in `clear_steps`.
        """
        steps = steps_of(task)
        self.steps_bytes -= steps.size
        cleared = steps.drop([place for place in places if place in steps.by_place])
        self.steps_bytes += steps.size
        if not steps.by_place:
            steps.status = msgspec.structs.replace(steps.status, is_clearing=False)
            self.unwinding.pop(task, None)
        return self._unask_cleared(task, cleared, task.envelope.is_workflow, now)

    def _unask_cleared(
        self, task: Task, cleared: Iterable[StepSnapshot], is_anew: bool, now: int
    ) -> list[str]:
        unasked: list[str] = []
        ended: list[Task] = []
        for step in cleared:
            child = self.tasks.get(step.child) if step.child else None
            if child is None:
                continue
            is_open = child.state in UNFINISHED
            goes_on = is_open and (is_anew or child.key != "")
            is_last = self.unask(child.id, (task.id, step.place), goes_on)
            if is_last and not is_open:
                ended.append(child)
            elif is_open and child.id not in self.askers:
                unasked.append(child.id)
        self.touch(task)
        self.reshelve(ended, now)
        return unasked

    def replace(self, task: Task) -> None:
        """Remove a task that was stopped as no caller wanted it, so that its id can be reused."""
        self.retention.release(task)
        self._drop(task)

    def leave(self, task: Task) -> None:
        """Remove a task that goes on elsewhere. If undecided, it must have left its pool."""
        if task.state in UNFINISHED:
            self.open_tasks -= 1
            self.open_bytes -= task.size
            self.steps_bytes -= 0 if task.steps is None else task.steps.size
        else:
            self.retention.release(task)
        self._drop(task)
        task.leave_window()
        task.state = LEFT

    def erase(self, tasks: list[Task], now: int) -> None:
        """Remove ended tasks for good, and release the children of theirs that stay."""
        released: list[Task] = []
        for task in tasks:
            if task.steps is not None:
                released += self.let_go(task)
            for child in tuple(self.children.get(task.id, ())):
                self.unask(child, (task.id, ""))
                if (orphan := self.tasks.get(child)) and orphan.envelope.parent == task.id:
                    orphan.account = msgspec.structs.replace(orphan.account, is_orphan=True)
                    self.touch(orphan)
        for task in tasks:
            self.leave(task)
            task.input, task.value, task.steps = NIL, NIL, None  # Stale timers still refer to it.
        self.reshelve([task for task in released if task.state != LEFT], now)

    def forget(self, task: Task) -> None:
        """Remove a task that is no longer retained, and the descendants that only it refers to."""
        if task.steps is None:
            self._drop(task)
            return
        tasks = [task]
        while tasks:
            task = tasks.pop()
            if task.steps is not None:
                tasks += self.let_go(task)
            self._drop(task)

    def _drop(self, task: Task) -> None:
        del self.tasks[task.id]
        if self.dormant or self.unwinding:
            self.dormant.pop(task, None)
            self.unwinding.pop(task, None)
        self.touch(task)
        if task.id in self.askers:
            for asker, _ in self.askers.pop(task.id):
                self._disown(asker, task.id)
        parent = task.envelope.parent
        if parent:
            self._disown(parent, task.id)

    # Capacity, and attempts in flight.

    def has_room(self, count: int, size: int) -> bool:
        """Return whether `count` more undecided tasks, of `size` bytes in total, fit here."""
        return (
            self.open_tasks + count <= self._parameters.pending_tasks
            and self.open_bytes + size <= self._parameters.pending_bytes
        )

    def take_off(self, peer: bytes, task: Task) -> None:
        """Record that an attempt at a task is in flight at a peer."""
        flights = self.flights.get(peer)
        if flights is None:
            flights = self.flights[peer] = {}
        flights[task] = None

    def land(self, peer: bytes, task: Task) -> None:
        """Record that the attempt at a task is no longer in flight at a peer."""
        flights = self.flights[peer]
        del flights[task]
        if not flights:
            del self.flights[peer]

    def check(self) -> None:
        """Assert that each task is in one state with one attempt at most, and the totals add up."""
        undecided = [task for task in self.tasks.values() if task.state in UNFINISHED]
        settled = [task for task in self.tasks.values() if task.state in FINISHED]
        assert self.open_tasks == len(undecided), "tasks-add-up: undecided tasks"
        assert self.open_bytes == sum([t.size for t in undecided]), "tasks-add-up: open bytes"
        steps = [task.steps.size for task in undecided if task.steps is not None]
        assert self.steps_bytes == sum(steps), "tasks-add-up: bytes of steps"
        self._check_children()
        for task in settled:
            assert task.current is None, f"one-place: {task.state} with an attempt out"
        out: dict[Task, bytes] = {}
        for peer, flights in self.flights.items():
            for task in flights:
                assert task not in out, "one-attempt-out: an attempt at two peers"
                out[task] = peer
                assert task.state == RUNNING, f"one-attempt-out: {task.state}, and out"
        queues: dict[PoolOfTask, list[Task]] = {}
        for task in undecided:
            if task.state == RUNNING:
                assert task.current is not None, "one-place: running without an attempt"
                assert out.get(task) == task.current.peer, "one-attempt-out: out at another peer"
            else:
                assert task.current is None, f"one-place: {task.state} with an attempt out"
            if task.state == ACCEPTED and not task.is_aside:
                queues.setdefault(task.pool, []).append(task)
        for pool, waiting in queues.items():
            queued = list(pool.queue.upcoming())
            assert len(queued) == len(pool.queue), "one-place: a queue counts wrong"
            ids = sorted(task.id for task in waiting)
            assert ids == sorted(task.id for task in queued), "one-place: accepted, in no queue"

    def _check_children(self) -> None:
        for task in self.tasks.values():
            for step in task.steps.by_place.values() if task.steps is not None else ():
                if not keeps_child(task, step):
                    continue
                askers = self.askers.get(step.child, {})
                assert step.child in self.tasks, "kept-below: a child is forgotten"
                named = (task.id, step.place) in askers
                assert named, "kept-below: a child that does not know who asks for it"


def keeps_child(task: Task, step: StepSnapshot) -> bool:
    """Return whether a step still needs its child task, which must then stay with the caller.

    It does not once it has its own copy of the outcome, or if it is open and its task has ended.
    """
    is_released = step.child_version is not None or (task.state == DONE and step.is_own)
    return bool(step.child) and not (is_released or (step.state == OPEN and task.state in FINISHED))


def _is_void(step: StepSnapshot) -> bool:
    """Return whether a redrive that was recorded in format 1 dropped this step."""
    return step.state != DONE and (step.kind == CALL or step.state != OPEN)


def size_of(task: Task) -> int:
    """Return the retained bytes of an ended task: its input, result and own step results."""
    size = len(task.value) + len(task.error_message) + len(task.input)
    if task.steps is not None:
        # The value of a call is its child's.
        steps = task.steps.by_place.values()
        size += sum([len(s.value) + len(s.error_message) for s in steps if s.kind != CALL])
        size += sum([len(s.fingerprint) for s in steps]) + sum(map(len, task.steps.parts))
        size += task.steps.mail_size + task.steps.annotations_size
    return size
