"""Restores the many children of large runs in portions, so that a new leader stays responsive.

While a partition is read, its children without a running attempt are built in a store of their own,
which nothing else can see. When all rows have been read, that store joins the leader's, at the
cost of copying a few dictionaries. These tasks are then *dormant*: they answer requests and can be
cancelled, but those that are undecided merely wait, without a timer or a place in a queue. The
leader wakes a portion of them at a time, oldest first.
"""

import heapq

from msgspec.structs import replace

from protocols.tasks.messages import ASK, DONE, NIL, OPEN
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.placement import transitions
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import Pool, pool_of
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.snapshots import task_of
from protocols.tasks.rows.tables import StoredTask
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import Steps
from protocols.tasks.state.task import FINISHED, WAITING, Task


class DormantTasks:
    """The child tasks that a new leader has loaded, and has yet to resume in batches.

    Attributes:
        store: Holds the tasks until `join` hands them to the leader.
        unmended: For each history that was connected to its dormant children in advance, the places
            of the steps that refer to other children.
    """

    def __init__(
        self,
        parameters: TaskParameters,
        store: ResidentTasks,
        questions: Questions,
        partitions: LedPartitions,
        pools: Pools,
        partition: Partition,
    ) -> None:
        self._resident = store
        self._questions = questions
        self._partitions = partitions
        self._pools = pools
        self._partition = partition
        self.store = ResidentTasks(parameters, {}, store.retention)
        self.unmended: dict[str, list[str]] = {}
        self._histories: list[tuple[str, Steps, list[str]]] = []
        self._by_pool: dict[Pool, list[Task]] = {}
        self._asking: dict[Task, tuple[str, ...]] = {}
        """Those that have questions, and the questions of which people were notified."""
        self._by_age: list[tuple[int, int, str, Task]] = []

    def __len__(self) -> int:
        return len(self._by_age)

    def add(self, stored: StoredTask) -> bool:
        """Add a stored task as dormant. Return False if it has to be restored as usual instead."""
        kept, store = stored.whole, self.store
        if not _can_be_dormant(stored):
            return False
        task = task_of(kept, self._pools.of(kept.envelope))
        task.partition = self._partition.number
        store.add(task)
        store.restore_askers(task.id, kept.askers)
        store.dormant[task] = task.attempts
        if task.steps is not None:
            store.steps_bytes += task.steps.size
            self._histories.append((task.id, task.steps, list(task.steps.by_place)))
            if any(step.kind == ASK for step in kept.steps):
                self._asking[task] = stored.head.told
        if task.state in FINISHED:
            store.settle(task, 0)
        else:
            task.state = WAITING
            self._by_pool.setdefault(pool_of(task), []).append(task)
        self._partition.restored(task, stored.head)
        heapq.heappush(self._by_age, (task.accepted_wall, stored.head.rank, task.id, task))
        return True

    def add_history(self, task: str, steps: Steps) -> None:
        """Have `connect` also link a non-dormant task's long history to its dormant children."""
        self._histories.append((task, steps, list(steps.by_place)))
        self.unmended[task] = []

    @property
    def is_connected(self) -> bool:
        """Whether `connect` has copied the children's results into all their callers' steps."""
        return not self._histories

    def connect(self, most: int) -> None:
        """Copy children's results into up to `most` further steps of their callers' histories.

        All tasks must have been added before this is called.
        """
        while self._histories and most > 0:
            caller, steps, places = self._histories[-1]
            portion, before = places[-most:], steps.size
            del places[-most:]
            self._connect(caller, steps, portion)
            if (task := self.store.tasks.get(caller)) and task.state not in FINISHED:
                self.store.steps_bytes += steps.size - before
            most -= 1 + len(portion)
            if not places:
                self._histories.pop()

    def _connect(self, caller: str, steps: Steps, places: list[str]) -> None:
        for step in map(steps.by_place.__getitem__, places):
            if not step.child or step.child_version is not None:
                continue
            is_asked = (caller, step.place) in self.store.askers.get(step.child, ())
            child = self.store.tasks[step.child] if is_asked else None
            if child is None or (step.state == OPEN and child.state in FINISHED):
                self.unmended.setdefault(caller, []).append(step.place)
            elif step.state == DONE and step.value == NIL and not step.is_own:
                steps.change(replace(step, value=child.value), is_stored=True)

    def twins(self) -> list[str]:
        """Return the ids of the newly loaded children that the leader has in memory already."""
        return sorted(self.store.tasks.keys() & self._resident.tasks.keys())

    def join(self) -> None:
        """Add the loaded child tasks to the leader's tasks in memory, without resuming them.

        A task that the leader already has from another partition is deleted instead.
        """
        for twin in map(self.store.tasks.__getitem__, self.twins()):
            if twin.state == WAITING:
                self._by_pool[pool_of(twin)].remove(twin)
            self.store.leave(twin)
            self._asking.pop(twin, None)
            self._partitions.change(self._partition.number).delete_task(twin.id)
        for tasks in filter(None, self._by_pool.values()):
            transitions.count_delayed(self._pools.of(tasks[0].envelope), tasks)
        self._resident.absorb(self.store)
        self._questions.restore([each for told in self._asking.values() for each in told])
        self._questions.restored(self._asking)

    def take_oldest(self, most: int) -> list[Task]:
        """Remove and return up to `most` of the oldest dormant tasks, to be resumed next."""
        return [heapq.heappop(self._by_age)[-1] for _ in range(min(most, len(self)))]


def _can_be_dormant(stored: StoredTask) -> bool:
    """Return whether a task is a child that holds no slot, lease, reservation or actor's key."""
    kept, bounds = stored.whole, stored.whole.envelope.bounds
    if not (kept.envelope.parent and kept.accepted_by) or stored.history is not None:
        return False
    if bounds is not None and (bounds.turn is not None or bounds.event is not None):
        return False
    if kept.account is not None and kept.account.tab is not None:
        return False
    if kept.end is not None:
        is_numbered = stored.head.ends is not None or bool(kept.envelope.stands_for)
        has_open_calls = any(step.child and step.state == OPEN for step in kept.steps)
        return kept.end.state in FINISHED and is_numbered and not has_open_calls
    is_unwinding = kept.status is not None and (kept.status.ending or kept.status.is_clearing)
    return not is_unwinding and all(last.status and not last.token for last in kept.history[-1:])
