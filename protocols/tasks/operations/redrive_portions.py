"""Prepares the redrive of runs with many children in portions, one for each copy of the request.

First the children are paged in. If they are many and nothing objects to the redrive, their calls
are then dropped or opened again ahead of the run itself. The reopened children stay dormant
(`paging/dormant.py`) until the run has been redriven too.

Meanwhile the rows show an ended run whose open calls have yet to be stopped. So if the leader or
the asking peer is lost, these children are cancelled again without having run, and a later redrive
resumes them.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from operator import itemgetter

from protocols.machine import Now
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.outcomes import must_compensate
from protocols.tasks.lifecycle.redrive_plan import Objection, Plan, steps_to_retry, with_causes
from protocols.tasks.messages import CALL, DONE, RedriveWanted
from protocols.tasks.records import Redriven
from protocols.tasks.rows.index import Position
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import call_of
from protocols.tasks.state.task import FINISHED, LEFT, Task, steps_of, weight_of

Page = tuple[list[str], Position | None]
"""The tasks of one request, and how far the paged-out ones go if there are more."""
Reopen = Callable[[dict[Task, Redriven]], None]


class Preparation:
    """Loads and reopens the children of a large run in batches, ahead of the run's redrive.

    Attributes:
        asked_at: When its request last came.
    """

    def __init__(
        self, store: ResidentTasks, partitions: LedPartitions, page: Page, portion: int
    ) -> None:
        self._store = store
        self._partitions = partitions
        self._portion = portion
        self.page = page
        self._tops: list[Task] = []
        self._unloaded: list[tuple[str, int]] = []
        self._loaded: dict[Task, int] = {}
        """When each of these tasks had ended, which tells whether it has changed since."""
        self._entries: dict[Task, Redriven] | None = None
        self._calls: deque[tuple[Task, str, bool]] = deque()
        """The steps that are still to be prepared, and whether each is resumed or dropped."""
        self._callers: dict[Task, None] = {}
        self._dormant: list[Task] = []
        self.asked_at = 0

    @property
    def is_stale(self) -> bool:
        """Whether a run of this redrive has left memory, as happens when a leadership ends."""
        return any(task.state == LEFT for task in self._tops)

    def has_loaded(self, family: list[Task]) -> bool:
        """Return whether this preparation has loaded any of these tasks."""
        return not self._loaded.keys().isdisjoint(family)

    def go_on(self, tops: list[Task], plan: Plan, reopen: Reopen, now: Now) -> bool:
        """Prepare the next batch, and return whether the redrive can now finish in one step."""
        if any(task in self._store.unwinding for task in tops):
            return False
        if not self._loaded:
            self._tops = tops
            self._unloaded = [(task.id, task.partition) for task in tops if task.partition != LOCAL]
        if self._unloaded:
            self._load(now)
            return not self._unloaded and len(self._loaded) <= self._portion
        if self._entries is None:
            self._plan(tops, plan)
            return not self._calls
        calls = [self._calls.popleft() for _ in range(min(self._portion, len(self._calls)))]
        for caller, mine in groupby(calls, itemgetter(0)):
            if self._is_unchanged(caller):
                self._prepare(caller, {place: resumes for _, place, resumes in mine}, reopen)
        return not calls

    def _load(self, now: Now) -> None:
        partitions, room = self._partitions, float(self._portion)
        before = len(self._loaded)
        while self._unloaded and room > 0:
            if len(self._loaded) > before and partitions.has_loaded_enough:
                break
            if not partitions.page_in(*self._unloaded[-1], now, can_wait=True):
                break
            task, room = self._store.tasks.get(self._unloaded.pop()[0]), room - 1
            if task is not None and task not in self._loaded:
                self._loaded[task] = task.settled_wall
                self._unloaded += [(child, task.partition) for child in _retried_children(task)]
                room -= weight_of(task) - 1

    def _plan(self, tops: list[Task], plan: Plan) -> None:
        for task in filter(self._is_unchanged, tops):
            with suppress(Objection):  # The last portion reports it.
                plan.add(task)
        entries = self._entries = plan.entries
        if not self._store.has_room(len(entries), sum([len(task.input) for task in entries])):
            return
        for task, entry in entries.items():
            if task.steps is not None and not entry.is_compensating:
                self._calls += [(task, place, False) for place in entry.dropped or ()]
                self._calls += [(task, place, True) for place in entry.resumed]

    def _is_unchanged(self, task: Task) -> bool:
        is_over = task.state in FINISHED and task not in self._store.unwinding
        return is_over and task.settled_wall == self._loaded.get(task)

    def _prepare(self, caller: Task, resumes: dict[str, bool], reopen: Reopen) -> None:
        store, steps, entries = self._store, steps_of(caller), self._entries or {}
        # The causes could not be inferred again once some of them are gone.
        steps.status = with_causes(caller, steps)
        calls = [step for step in map(steps.by_place.get, resumes) if step and step.kind == CALL]
        children = {
            step.place: child
            for step in calls
            if resumes[step.place]
            and (child := store.tasks.get(step.child or step.source))
            and self._can_go_ahead(child)
        }
        reopen({child: entries[child] for child in children.values()})
        self._dormant += children.values()
        gone = [step.place for step in calls if step.place in children or not resumes[step.place]]
        dropped = steps.drop(gone)
        store.reshelve(store.release(caller, dropped), self.asked_at)
        for old in dropped:
            if child := children.get(old.place):
                steps.put(
                    call_of(old.place, old.label, child.id, old.begun_wall_ns, old.fingerprint)
                )
                store.ask(child.id, (caller.id, old.place))
        store.touch(caller)
        self._callers[caller] = None

    def _can_go_ahead(self, child: Task) -> bool:
        """Return whether a child, and all that resumes with it, can be reopened as dormant."""
        entry = (self._entries or {}).get(child)
        if entry is None or not (entry.is_child and self._is_unchanged(child)):
            return False
        if must_compensate(child):
            return False  # An interrupted redrive would cancel it, and so undo its work.
        for step in filter(None, map(steps_of(child).by_place.get, entry.resumed)):
            below = self._store.tasks.get(step.child or step.source)
            if step.kind == CALL and (below is None or _has_failed(below)):
                return False
        return not child.envelope.stands_for and child.bounds.turn is None

    def close(self) -> list[Task]:
        """Finish preparing a redrive, and stop the children of runs that were not redriven.

        Return the children that were reopened, and have yet to be resumed.
        """
        for caller in filter(_has_failed, self._callers):
            self._store.unwinding[caller] = list(reversed(steps_of(caller).open))
        return self._dormant


def _has_failed(task: Task) -> bool:
    return task.state in FINISHED and task.state != DONE


def _retried_children(task: Task) -> list[str]:
    if task.steps is not None and task.envelope.is_workflow and _has_failed(task):
        with suppress(Objection):
            steps = steps_to_retry(task, task.steps)
            return [s.child or s.source for s in steps if s.kind == CALL and not s.is_inherited]
    return []


class Preparations:
    """The redrives that one leader is preparing, by their requests."""

    def __init__(self) -> None:
        self.by_request: dict[RedriveWanted, Preparation] = {}

    def need(self, family: list[Task]) -> bool:
        """Return whether these related tasks must stay in memory for an unfinished redrive."""
        return any(each.has_loaded(family) for each in self.by_request.values())
