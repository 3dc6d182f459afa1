"""The tasks of one skill that are waiting for a slot, in the order of `service_order.py`.

A pool in which too many tasks are parked is *saturated*. The lanes with many of them are then
held: they start only children, which let the parked tasks finish. Other lanes go on as usual.
"""

from collections.abc import Collection, Iterator
from itertools import islice

from protocols.tasks.parameters import PARKED_SPARE
from protocols.tasks.placement.bound_runs import is_bound
from protocols.tasks.service_order import LaneKey, ServiceOrder
from protocols.tasks.state.task import Task

PARKED_LANES_LIMIT = 64
"""The lanes of a saturated pool share this many parked tasks. With as many lanes, all are held."""


class Queue(ServiceOrder[Task]):
    """A queue of tasks. Whoever ends a queued task has to remove it."""

    def __init__(self) -> None:
        super().__init__()
        self.had_bound_runs = False
        """Such runs keep the pool on quotes, even if every agent that quotes is away."""
        self._parked: dict[Task, LaneKey] = {}
        self._parked_in: dict[LaneKey, int] = {}

    def push(self, task: Task) -> None:
        """Add a new task in the order of its priority, submitter, depth and weight."""
        if task.steps is not None:
            self.had_bound_runs |= is_bound(task)
        envelope = task.envelope
        rank = (envelope.depth, False, task.weight_us)
        self.add(task, envelope.priority, envelope.submitter, rank)

    def push_front(self, task: Task) -> None:
        """Add a task that has waited before, ahead of new ones that otherwise rank equally."""
        self.had_bound_runs |= is_bound(task)
        envelope = task.envelope
        self.add(task, envelope.priority, envelope.submitter, (envelope.depth, True, 0))

    def put_back(self, tasks: list[Task]) -> None:
        """Return tasks that were popped but could not be used to the front, in their order."""
        for task in reversed(tasks):
            self.push_front(task)
            self.advance(task)

    def purge(self, leaving: Collection[Task]) -> None:
        """Remove these queued tasks."""
        for task in leaving:
            self.remove(task)

    def head(self, is_saturated: bool) -> Task | None:
        """Return the next task that may start, or None."""
        if not is_saturated:
            return self.first()
        return self.first_beside(self._is_held) if self.unheld else None

    def pop(self, is_saturated: bool = False) -> Task | None:
        """Remove and return the next task that may start, or None.

        If the pool `is_saturated`, the tasks for which `holds` is true are passed over.
        """
        task = self.head(True) if is_saturated else self.first()
        if task is not None:
            self.take(task, is_saturated)
        return task

    def peek(self, count: int) -> list[Task]:
        """Return the next tasks in order, without removing them."""
        return list(islice(self, count))

    def upcoming(self) -> Iterator[Task]:
        """Iterate over a copy of the whole queue, in order."""
        return iter(list(self))

    # Saturation.

    def note_parked(self, task: Task) -> None:
        """Count a task that waits for its children under its priority and submitter.

        A submitter with many such tasks may be kept from starting more top-level tasks.
        """
        key = self._parked[task] = (task.envelope.priority, task.envelope.submitter)
        self._parked_in[key] = self._parked_in.get(key, 0) + 1

    def note_unparked(self, task: Task) -> None:
        """Stop counting a task as waiting for its children, because it goes on or has ended."""
        key = self._parked.pop(task)
        self._parked_in[key] -= 1
        if not self._parked_in[key]:
            del self._parked_in[key]

    @property
    def unheld(self) -> int:
        """How many queued tasks may start even while too many of the pool's tasks are parked."""
        if len(self._parked_in) >= PARKED_LANES_LIMIT:
            return self.children
        return self.size - sum(map(self.top_level_in, filter(self._is_held, self._parked_in)))

    def holds(self, task: Task) -> bool:
        """Return whether a task must wait while too many of the pool's tasks are parked.

        That applies to top-level tasks whose priority and submitter have many of the parked ones.
        """
        envelope = task.envelope
        return not envelope.depth and self._is_held((envelope.priority, envelope.submitter))

    def _is_held(self, key: LaneKey) -> bool:
        lanes = len(self._parked_in)
        if key not in self._parked_in:
            return lanes >= PARKED_LANES_LIMIT
        return self._parked_in[key] >= min(PARKED_SPARE, PARKED_LANES_LIMIT // lanes)
