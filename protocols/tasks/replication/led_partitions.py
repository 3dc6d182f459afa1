"""The partitions that this peer leads: where a task is, and the rows that each step changes."""

from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.messages import NOT_HERE, PENDING, UNKNOWN
from protocols.tasks.replication.partition import Partition
from protocols.tasks.replication.snapshots import kept_of
from protocols.tasks.state.commit_outbox import CustodianOutbox
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.store import TaskStore
from protocols.tasks.state.task import Task


class LedPartitions:
    """The partitions of one custodian.

    Attributes:
        by_number: The partitions, for reading. `change` returns one that is to be changed.
    """

    def __init__(
        self, leaders: Leaders, store: TaskStore, questions: Questions, outbox: CustodianOutbox
    ) -> None:
        self._leaders = leaders
        self._store = store
        self._questions = questions
        self._outbox = outbox
        self.by_number: dict[int, Partition] = {}
        self._touched: dict[int, bool] = {}
        """The partitions that this step concerns, and whether it has to confirm a read."""

    def change(self, partition: int) -> Partition:
        """Return a partition whose changes are committed when this step ends."""
        self._touched.setdefault(partition, False)
        return self.by_number[partition]

    def confirm(self, partition: int) -> None:
        """Hold what this step says until a majority has confirmed that this peer still leads."""
        if partition != LOCAL:
            self._touched[partition] = True

    def locate(self, task_id: str, partition: int, must_confirm: bool = True) -> Task | int:
        """Find a task for a peer that takes this one for the leader of a partition.

        With `LOCAL` for the partition, the peer asks for whatever is here. That a partition
        lacks the task is confirmed by a majority, unless the caller is about to commit anyway.

        Returns:
            The task; the partition that has claimed its id; `UNKNOWN` if the partition has no such
            task; `NOT_HERE` if this peer cannot say; or `PENDING` if it will be able to soon.
        """
        is_leader = partition in self.by_number or self._leaders.is_standalone
        task = self._store.tasks.get(task_id)
        if task is not None and (is_leader or partition == LOCAL or task.partition != LOCAL):
            return task
        if task_id in self._store.frozen or task_id in self._store.reserved:
            return PENDING
        if not is_leader:
            return NOT_HERE
        if self._leaders.is_standalone:
            return UNKNOWN
        if must_confirm:
            self.confirm(partition)
        forward = self.by_number[partition].forwards.get(task_id)
        return UNKNOWN if forward is None else forward.partition

    def copies(self, task: Task) -> int:
        """Return how many copies to show for a task. It has one until its partition commits it."""
        partition = self.by_number.get(task.partition)
        is_committed = partition is not None and partition.has_committed(task.id)
        return self._leaders.copies(task.partition) if is_committed else 1

    def end_step(self) -> None:
        """Write the rows of the tasks that have changed, and commit."""
        changed, stepped, store = self._outbox.changed, self._outbox.stepped, self._store
        for task_id, number in changed.items():
            if number not in self.by_number:
                continue
            task = store.tasks.get(task_id)
            if task is None or task.partition != number:
                self.change(number).delete_task(task_id)
            else:
                kept = kept_of(task, store, with_steps=False)
                self.change(number).write_task(task, kept, self._questions.told_at(task))
        for task_id, number in stepped.items():
            if task_id not in changed and number in self.by_number:
                self.change(number).write_steps(store.tasks[task_id])
        changed.clear()
        stepped.clear()
        for number, must_confirm in self._touched.items():
            self.by_number[number].commit(must_confirm)
        self._touched.clear()

    @property
    def has_changes(self) -> bool:
        """Whether `end_step` has anything to do."""
        return bool(self._outbox.changed or self._outbox.stepped or self._touched)

    def check(self) -> None:
        """Assert that every replicated task has current rows, and that no others have any."""
        counts = dict.fromkeys(self.by_number, 0)
        for task in self._store.tasks.values():
            if task.partition != LOCAL:
                assert task.partition in counts, "rows-are-current: its partition is not led here"
                counts[task.partition] += 1
                kept = kept_of(task, self._store, with_steps=False)
                told = self._questions.told_at(task)
                self.by_number[task.partition].check_task(task, kept, told)
        for number, count in counts.items():
            assert count == len(self.by_number[number]), "rows-are-current: rows of no task"
