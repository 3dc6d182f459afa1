"""Changes the priority of an open run, and of its descendants that had the same priority.

A request names how often the priority has been changed before, so a late copy cannot undo a newer
change. The run changes first, so that new children inherit. The existing ones follow in portions,
one for each repetition of the request. After a failover, the next repetition begins again with
the priority that the run's account remembers.
"""

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import PENDING, PriorityWanted, Redirect, RunAnswer
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.placement.versions import Versions
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.schedule import is_schedule
from protocols.tasks.state.task import ACCEPTED, UNFINISHED, Task

WALKS_LIMIT = 64
"""How many unfinished changes are remembered. The oldest is forgotten, and has to begin again."""


class Priorities:
    """Changes the priority of a run and its descendants, at the run's leader."""

    def __init__(
        self, context: LeaderContext, local: LocalStore, gate: Gate, versions: Versions
    ) -> None:
        self._portion = context.parameters.portion_tasks
        self._store = context.store
        self._local = local
        self._gate = gate
        self._versions = versions
        self._outbox = context.outbox
        self._walks: dict[Task, tuple[list[str], set[str]]] = {}
        """For each unfinished change, the tasks that are left and those that were visited."""

    def answer(self, link: bytes, wanted: PriorityWanted, task: Task, now: Now) -> bool:
        """Set the priority of the next batch of a run's tasks, and answer the asking member.

        Return False if tasks are left and the member has to ask again. A refusal returns True.
        """
        try:
            is_done = self._carry_out(wanted, task, now)
        except Refused as error:
            self._outbox.send(link, RunAnswer(wanted.request, error.kind, error.message))
            return True
        if is_done:
            told = (task.envelope.priority, task.account.priority_changes)
            self._outbox.send(link, RunAnswer(wanted.request, priority=told))
        else:
            self._outbox.send(link, Redirect(wanted.request, PENDING))
        return is_done

    def _carry_out(self, wanted: PriorityWanted, task: Task, now: Now) -> bool:
        changes, before = task.account.priority_changes, task.envelope.priority
        if not wanted.is_dry_run and (changes, before) == (wanted.changes + 1, wanted.priority):
            return self._walk(task, now)
        self._check(task)
        if wanted.is_dry_run:
            return True
        if changes != wanted.changes:
            text = f"somebody else has just set the priority of task {task.id} to {before}"
            raise Refused("Conflict", f"{text}; try again to override that")
        if before == wanted.priority and changes:
            before = task.account.priority_before  # This completes a change that was interrupted.
        self._gate.note(task, priority_changes=changes + 1, priority_before=before)
        self._gate.touch(task)
        self._local.replicate(task)
        self._set([task], wanted.priority, now)
        self._walks.pop(task, None)
        return self._walk(task, now)

    def _check(self, task: Task) -> None:
        if is_schedule(task):
            raise Refused("InvalidInput", f"task {task.id} is a schedule: use `mesh schedule`")
        if task.state not in UNFINISHED and self._store.is_at_rest(task):
            raise Refused("Ended", f"task {task.id} has ended: it is {task.state}")
        if other := task.envelope.stands_for:
            text = f"task {task.id} only waits for the task {other}: name that one instead"
            raise Refused("InvalidInput", text)

    def _walk(self, top: Task, now: Now) -> bool:
        """Change a portion of a task's descendants, and return whether none are left."""
        old, new = top.account.priority_before, top.envelope.priority
        left, seen = self._walks.pop(top, ([top.id], set()))
        changing: list[Task] = []
        for _ in range(self._portion):
            if not left:
                break
            task = self._store.tasks.get(left.pop())
            if task is None or task.id in seen or task.envelope.priority not in (old, new):
                continue
            seen.add(task.id)
            left += list(self._store.children.get(task.id, ()))[::-1]
            if task.state in UNFINISHED:
                changing.append(task)
        self._set(changing, new, now)
        if left:
            self._walks[top] = (left, seen)
            if len(self._walks) > WALKS_LIMIT:
                del self._walks[next(iter(self._walks))]
        return not left

    def _set(self, tasks: list[Task], priority: int, now: Now) -> None:
        for task in [task for task in tasks if task.envelope.priority != priority]:
            if is_queued := task.state == ACCEPTED and not task.is_aside:
                pool_of(task).queue.purge((task,))
            self._versions.move(task, replace(task.envelope, priority=priority), now)
            task.leave_window()  # Its lane depends on its priority.
            if is_queued:
                self._gate.take_back(task)
