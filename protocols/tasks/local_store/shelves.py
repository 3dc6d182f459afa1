"""Retains the local tasks that have ended, so that they can be looked up for a while.

There are three shelves, each with its own limits: dead letters, workflows, and all others. A child
that a step refers to is on none, and is retained with its caller. Replicated tasks are on none
either, because they are paged out (`paging/`).

If runs are kept for less time than calls, voters have a fourth shelf, and go when runs do. A voter
whose spending has not been acknowledged by then moves to the shelf of the calls.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping

from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import OPEN
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.state.bills import is_voting, owes_report
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import DEAD, FINISHED, Task


class Shelf:
    """Ended tasks that share one retention policy, counted with their descendants."""

    __slots__ = ("_age_ns", "_below", "_most_bytes", "_most_tasks", "bytes", "since", "tasks")

    def __init__(self, most_tasks: int, most_bytes: int, age_ns: int) -> None:
        self._most_tasks = most_tasks
        self._most_bytes = most_bytes
        self._age_ns = age_ns
        self.since: OrderedDict[Task, int] = OrderedDict()
        """When each task ended, by the monotonic clock, because the wall clock may jump."""
        self._below: dict[Task, tuple[int, int]] = {}
        """The number and bytes of descendants, for the tasks that have any."""
        self.tasks = 0
        self.bytes = 0

    def put(self, task: Task, now: int, below: tuple[int, int]) -> None:
        """Retain a task that has just ended, or that no step refers to any more.

        `below` is the number and the bytes of the descendants that it retains.
        """
        self.since[task] = now
        if below != (0, 0):
            self._below[task] = below
        self.tasks += 1 + below[0]
        self.bytes += task.size + below[1]

    def take(self, task: Task) -> None:
        """Take an ended task off this list of retained tasks, without deleting the task."""
        del self.since[task]
        self._taken(task)

    def pop(self) -> Task:
        """Remove and return the oldest task."""
        task = self.since.popitem(last=False)[0]
        self._taken(task)
        return task

    def _taken(self, task: Task) -> None:
        self.tasks -= 1
        self.bytes -= task.size
        if self._below and task in self._below:
            tasks, size = self._below.pop(task)
            self.tasks -= tasks
            self.bytes -= size

    @property
    def is_crowded(self) -> bool:
        """Whether the shelf exceeds its limit on tasks or bytes."""
        return self.tasks > self._most_tasks or self.bytes > self._most_bytes

    def is_over(self, now: int) -> bool:
        """Return whether the oldest task has outlived its retention time."""
        return next(iter(self.since.values()), now) < now - self._age_ns

    def check(self) -> None:
        """Assert that the counts of retained tasks and bytes match the tasks that are retained."""
        below = self._below.values()
        tasks = len(self.since) + sum(tasks for tasks, _ in below)
        assert self.tasks == tasks, "tasks-add-up: tasks on a shelf"
        size = sum(task.size for task in self.since) + sum(size for _, size in below)
        assert self.bytes == size, "tasks-add-up: bytes on a shelf"


class Shelves:
    """Retains one peer's ended local tasks within limits on their number, size and age.

    This is the `Retention` of the peer's `ResidentTasks`.
    """

    def __init__(self, parameters: TaskParameters) -> None:
        self._ended = Shelf(
            parameters.settled_tasks, parameters.settled_bytes, parameters.settled_age_ns
        )
        self._dead = Shelf(parameters.dead_tasks, parameters.dead_bytes, parameters.dead_age_ns)
        self._runs = Shelf(parameters.runs_tasks, parameters.runs_bytes, parameters.runs_age_ns)
        voters_ns = max(parameters.runs_age_ns, parameters.least_age_ns)
        self._voters = Shelf(parameters.settled_tasks, parameters.settled_bytes, voters_ns)
        self._voters_go_early = voters_ns < parameters.settled_age_ns

    def retain(self, task: Task, tasks: Mapping[str, Task], now: int) -> Iterable[Task]:
        """Retain an ended task if it is local, and return the older tasks evicted to make room."""
        if task.partition != LOCAL:
            return ()
        if task.steps is None and task.state != DEAD and not task.envelope.is_workflow:
            # This shortcut handles nearly all tasks.
            goes_early = self._voters_go_early and is_voting(task.envelope)
            shelf = self._voters if goes_early else self._ended
            shelf.since[task] = now
            shelf.tasks += 1
            shelf.bytes += task.size
        else:
            shelf = self._shelf_of(task)
            shelf.put(task, now, _below(task, tasks))
        evicted: list[Task] = []
        while shelf.is_crowded and len(shelf.since) > 1:
            evicted.append(shelf.pop())
        return evicted

    def release(self, task: Task) -> None:
        """Take a task off the list of retained, ended tasks, if it is on that list."""
        shelf = self._shelf_of(task)
        if task in shelf.since:
            shelf.take(task)

    def _shelf_of(self, task: Task) -> Shelf:
        if task in self._voters.since:
            return self._voters
        if task.state == DEAD:
            return self._dead
        return self._runs if task.envelope.is_workflow else self._ended

    def weigh_again(self, restored: Iterable[Task], tasks: Mapping[str, Task]) -> None:
        """Recompute the retained size of restored tasks, now that their descendants are loaded."""
        for task in restored:
            shelf = self._shelf_of(task)
            if task.steps is not None and task in shelf.since:
                since = shelf.since[task]
                shelf.take(task)
                shelf.put(task, since, _below(task, tasks))

    def pop_expired(self, now: int) -> Iterator[Task]:
        """Remove and yield the tasks whose retention time has passed."""
        while self._voters.is_over(now):
            if owes_report(task := self._voters.pop()) and not self._ended.is_crowded:
                self._ended.put(task, now, (0, 0))
            else:
                yield task
        for shelf in (self._ended, self._dead, self._runs):
            while shelf.is_over(now):
                yield shelf.pop()

    def check(self, store: ResidentTasks) -> None:
        """Assert that exactly the ended local tasks that no step refers to are retained.

        The counts of retained tasks and bytes are checked too.
        """
        shelves = (self._ended, self._dead, self._runs, self._voters)
        for shelf in shelves:
            shelf.check()
        loose = [
            task.id
            for task in store.tasks.values()
            if task.partition == LOCAL and task.state in FINISHED and not store.is_named(task.id)
        ]
        kept = sorted(task.id for shelf in shelves for task in shelf.since)
        assert kept == sorted(loose), "tasks-add-up: ended, and on no shelf"


def _below(top: Task, tasks: Mapping[str, Task]) -> tuple[int, int]:
    """Return the number and bytes of the descendants that an ended task retains."""
    seen, left, size = {top.id}, [top], 0
    while left:
        steps = left.pop().steps
        for step in () if steps is None else steps.by_place.values():
            child = tasks.get(step.child) if step.state != OPEN else None
            if child is not None and child.id not in seen:
                seen.add(child.id)
                size += child.size
                left.append(child)
    return len(seen) - 1, size
