"""Cancels the descendants of a task once no step or client (*asker*) wants their results.

Every step and client that refers to a child is one of its askers; see docs/design/workflows.md.

Invariants:
    nothing-below: no descendant of a cancelled, expired or failed task keeps running, except those
        that have another asker, and undo steps. Very many are stopped in portions, and none of
        them starts meanwhile.
"""

from collections import deque
from collections.abc import Iterable

from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.outcomes import must_compensate
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.messages import DONE
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.state.steps import is_fresh, is_undo
from protocols.tasks.state.task import (
    CANCELLED,
    DEAD,
    EXPIRED,
    FAILED,
    FINISHED,
    UNFINISHED,
    Task,
    steps_of,
)

WHY = {
    CANCELLED: "its parent was cancelled",
    EXPIRED: "its parent's deadline passed",
    FAILED: "its parent failed",
    DEAD: "its parent failed",
}
UNCLAIMED = "the next attempt of its parent did not ask for it"


class Stopping(Part):
    """Cancels the child tasks of one leader whose results no caller wants any more."""

    def __init__(
        self, context: LeaderContext, attempts: Attempts, watchers: ResultWatchers
    ) -> None:
        self._parameters = context.parameters
        self._store = context.store
        self._attempts = attempts
        self._watchers = watchers
        self.queue: deque[tuple[str, str]] = deque()
        """Tasks to be stopped, and why."""
        self._looked_at = 0

    def stop_below(self, top: str, why: str, children: list[str] | None = None) -> None:
        """Stop a task's descendants at any depth, except those that another caller still wants.

        With `children`, only these of its own children are looked at.
        """
        seen = {top: None}
        above = [top]
        while above:
            parent = above.pop()
            is_chosen = parent == top and children is not None
            task = self._store.tasks.get(parent)
            if task and task.state != DONE and task in self._store.unwinding and not is_chosen:
                continue  # Its children are being stopped in portions.
            below = children if is_chosen else self._store.children.get(parent)
            for child_id in tuple(below or ()):
                child = self._store.tasks.get(child_id)
                if child is None or child_id in seen:
                    continue
                seen[child_id] = None
                if child.state in UNFINISHED:
                    self.leave(parent, child, why)
                elif all(asker == parent for asker, _ in self._store.askers.get(child_id, ())):
                    above.append(child_id)

    def leave(self, parent: str, child: Task, why: str) -> None:
        """Record that a parent no longer wants a child's result.

        If no other step or client wants it, the child is queued to be cancelled. The parent's
        recorded steps still refer to the child.
        """
        above = self._store.tasks.get(parent)
        is_over = above is not None and above.state in FINISHED
        still_open = () if above is None or above.steps is None else above.steps.open
        for asker in tuple(self._store.askers.get(child.id, ())):
            if asker[0] == parent and not (is_over and asker[1] and asker[1] not in still_open):
                self._store.unask(child.id, asker)
        if child.id not in self._store.askers:
            self.queue.append((child.id, why))

    def stop_next(self, now: Now) -> None:
        """Cancel the next child in the queue, unless a step or client wants its result again."""
        self._looked_at = now.monotonic_ns
        child_id, why = self.queue.popleft()
        child = self._store.tasks.get(child_id)
        if child is None or child.state not in UNFINISHED or child_id in self._store.askers:
            return
        self._attempts.stop(child, CANCELLED, "Cancelled", why, now, is_unasked=True)

    def claimed(self, task: Task, now: Now) -> None:
        """Cancel the children of a task's earlier attempts that its retry has not called in time.

        The children of a workflow belong to its history, not to an attempt, unless they are fresh.
        A keyed child with undo steps goes on too, because it could not run again once undone.
        """
        attempt, steps = task.current, task.steps
        if attempt is None or now.monotonic_ns - attempt.started < self._parameters.claim_ns:
            return
        asked = steps.asked if steps is not None else None
        if attempt.is_restored:
            is_too_early = not attempt.is_heard  # Only its worker can say what it awaits.
        else:
            is_too_early = task.envelope.is_workflow and asked is None  # It has not started.
        if is_too_early:
            self._attempts.await_claims(task, now)
            return
        for child_id in tuple(self._store.children.get(task.id, ())):
            child = self._store.tasks.get(child_id)
            if child is None or child.state in FINISHED or (child.key and must_compensate(child)):
                continue
            askers = self._store.askers.get(child_id, ())
            known = () if steps is None else steps.by_place
            places = [place for asker, place in askers if asker == task.id and place in known]
            if task.envelope.is_workflow and not any(map(is_fresh, places)):
                continue
            if steps is None or not places:
                if child.accepted_wall < attempt.started_wall:
                    self.leave(task.id, child, UNCLAIMED)
                continue
            is_claimed = any(place in (asked or ()) for place in places)
            if attempt.is_restored and not is_claimed:
                # A restart or failover forgets requests. What is left is when the steps began, and
                # that a worker follows the children it awaits.
                begun = max(steps.by_place[place].begun_wall_ns for place in places)
                is_followed = self._watchers.has(attempt.peer, child_id)
                is_claimed = begun >= attempt.started_wall or is_followed
            if not is_claimed:
                before = steps.size
                steps.drop(places)
                self._store.touch(task)
                self._store.steps_bytes += steps.size - before
                self.leave(task.id, child, UNCLAIMED)

    def work_lists(self) -> WorkLists:
        """Return the tasks that are to be stopped."""
        return (self.queue,)

    def deadline(self) -> int:
        """Return when to stop more tasks: at once, if one step of the machine was not enough."""
        return self._looked_at if self.queue else NEVER

    def restored(self, tasks: Iterable[Task], now: Now) -> None:
        """Cancel the descendants of restored tasks whose results no step or client wants."""
        self._looked_at = now.monotonic_ns
        for task in tasks:
            if task.current is not None and task.current.number > 1:
                self._attempts.await_claims(task, now)
            if task.is_clearing:
                self._store.unwinding[task] = list(reversed(steps_of(task).by_place))
            if task.id not in self._store.children or task in self._store.unwinding:
                continue
            if places := self._left_to_unwind(task):
                self._store.unwinding[task] = places
            elif task.state not in (*UNFINISHED, DONE):
                self.stop_below(task.id, WHY[task.state])

    def _left_to_unwind(self, task: Task) -> list[str]:
        """Return the open calls of an ended or ending task that the last leader did not get to."""
        if task.partition == LOCAL or (task.state in UNFINISHED and task.ending is None):
            return []
        store, steps, places = self._store, steps_of(task), []
        for place in reversed(steps.open):
            child = store.tasks.get(steps.by_place[place].child)
            if child is not None and (task.id, place) in store.askers.get(child.id, ()):
                is_ending = child.ending and not child.falls_back
                is_told = is_undo(place) or is_ending or child.bounds.turn
                if task.state in FINISHED or not is_told:
                    places.append(place)
        return places

    def check(self) -> None:
        """Assert that no unwanted descendant of a cancelled, expired or failed task runs on."""
        if self.queue:
            return
        for task in self._store.tasks.values():
            is_stopped = task.state not in (*UNFINISHED, DONE) and task not in self._store.unwinding
            if task.steps is not None and is_stopped:
                for child_id in self._store.children.get(task.id, ()):
                    child = self._store.tasks.get(child_id)
                    if child is not None and child.state in UNFINISHED and child.ending is None:
                        others = self._store.askers.get(child_id, ())
                        is_wanted = any(asker != task.id for asker, _ in others)
                        is_held = child in self._store.dormant and child.current is None
                        assert is_wanted or is_held, "nothing-below"
