"""The partitions that this peer leads: where a task is, and the rows that each step changes."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager

from mesh.definitions.limits import LISTED_WRITES_LIMIT
from protocols.errors import Refused, StorageCorrupt
from protocols.machine import Now
from protocols.signals import DamageMet
from protocols.tasks.causes import chains_in
from protocols.tasks.chain_messages import WrittenParts
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import ANY_PARTITION, NOT_HERE, PENDING, UNKNOWN
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.rows import legacy
from protocols.tasks.rows.index import PagedOut
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.snapshots import snapshot_of
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import FINISHED, Task

LOADED_BYTES = 8 * 1024 * 1024
"""A step that has paged in this much pages in only what a request names."""


class LedPartitions(Part):
    """The partitions that this peer leads. It finds and pages in tasks, and commits their rows.

    Attributes:
        by_number: The partitions, for reading. `change` returns one that is to be changed.
        loading: The partitions that this peer will lead once it has read their tasks.
        loaded_bytes: How much has been paged in, or copied into channels, since the last commit.
    """

    def __init__(
        self,
        leaders: Leaders,
        store: ResidentTasks,
        questions: Questions,
        outbox: CommitOutbox,
        chain_changes: list[Callable[[Now], None]],
        load_family: Callable[[Partition, str, PagedOut, Now, bool], bool],
    ) -> None:
        """`load_family` pages in a task with its family, as `Loader.page_in` does."""
        self._load_family = load_family
        self._chain_changes = chain_changes
        self._leaders = leaders
        self._store = store
        self._questions = questions
        self._outbox = outbox
        self.by_number: dict[int, Partition] = {}
        self.loading: set[int] = set()
        self.loaded_bytes = 0
        self._touched: dict[int, bool] = {}
        """The partitions that this step concerns, and whether it has to confirm a read."""

    def change(self, partition: int) -> Partition:
        """Return a partition for the caller to change. It is committed when this step ends."""
        self._touched.setdefault(partition, False)
        return self.by_number[partition]

    def confirm(self, partition: int) -> None:
        """Delay this step's answers about a partition until a majority confirms this leader."""
        if partition != LOCAL:
            self._touched[partition] = True

    def note_read(self, partition: int) -> None:
        """Record that this step's answer reads a partition, without confirming the leadership."""
        if partition in self.by_number:
            self._touched.setdefault(partition, False)

    def answered(self, mark: int, *partitions: int) -> None:
        """Make the messages since `mark` wait for the commits of the partitions that they reveal.

        These are `partitions`, and all that this step has confirmed, changed or noted as read.
        """
        outbox = self._outbox
        used = {*partitions, *self._touched, *outbox.changed.values(), *outbox.stepped.values()}
        outbox.rests_on(mark, *used)

    @contextmanager
    def inspecting(self) -> Iterator[None]:
        """Make damaged rows fail a read-only query in this block, instead of stopping the peer.

        The replicas are then compared, which finds the damaged one and has it replaced.

        Raises:
            Refused: Unavailable.
        """
        try:
            with ExitStack() as stack:
                for led in self.by_number.values():
                    stack.enter_context(led.rows.inspecting())
                yield
        except StorageCorrupt:
            self._outbox.emit(DamageMet())
            text = "its leader's store is damaged; `mesh doctor` says how to repair that"
            raise Refused("Unavailable", text) from None

    def partition_of(self, task_id: str) -> int:
        """Return the partition that an id belongs to."""
        return self._leaders.partition_of(task_id)

    def paged_out(self, task_id: str, partition: int) -> tuple[Partition, PagedOut] | None:
        """Return a paged-out task's partition and index record, or None if it is not paged out.

        `ANY_PARTITION` means the partition that the id belongs to.
        """
        led = self.by_number.get(
            self.partition_of(task_id) if partition == ANY_PARTITION else partition
        )
        found = None if led is None else led.index.paged_out(task_id)
        return None if led is None or found is None else (led, found)

    def paged_out_as_ended(self, task_id: str) -> Partition | None:
        """Return the partition led here in which a task is paged out and has ended, or None."""
        for led in self.by_number.values():
            if (found := led.index.paged_out(task_id)) is not None and found.state in FINISHED:
                return led
        return None

    def has_erased_any(self, ids: Sequence[str]) -> bool:
        """Return whether a partition that is led here has a tombstone for any of these ids."""
        for led in self.by_number.values():
            if led.tombstones.may_exist and any(
                self.partition_of(task) == led.number and led.tombstones.has(task) for task in ids
            ):
                return True
        return False

    def page_in(self, task_id: str, partition: int, now: Now, can_wait: bool = False) -> bool:
        """Load a task into memory if it is paged out. Return False if the caller has to wait.

        Only a caller that `can_wait`, by asking again soon, gets a long history read in portions.
        """
        task = self._store.tasks.get(task_id)
        if task is not None and task.partition != LOCAL:  # A local call gives way to its twin.
            return True
        found = self.paged_out(task_id, partition)
        return found is None or self._load_family(found[0], task_id, found[1], now, can_wait)

    def page_in_beside(self, relative: Task, task_id: str, now: Now) -> bool:
        """Page in a task from the partition of `relative`. Local tasks are in memory already."""
        return relative.partition == LOCAL or self.page_in(task_id, relative.partition, now)

    def resident(self, task_id: str, partition: int) -> Task | None:
        """Return a task that is in memory, or None.

        A task in the local store is returned only for `ANY_PARTITION`, because a named partition
        may have its own copy of that task.
        """
        task = self._store.tasks.get(task_id)
        is_final = task is not None and (task.partition != LOCAL or partition == ANY_PARTITION)
        return task if is_final else None

    def has(self, task_id: str, partition: int) -> bool:
        """Return whether this partition has a task, in memory or paged out."""
        task = self._store.tasks.get(task_id)
        is_here = task is not None and task.partition == partition
        return is_here or self.paged_out(task_id, partition) is not None

    def locate(
        self,
        task_id: str,
        partition: int,
        now: Now,
        must_confirm: bool = True,
        can_wait: bool = False,
    ) -> Task | int:
        """Page a task in if that is needed, and then find it as `look_for` does."""
        is_ready = self.page_in(task_id, partition, now, can_wait)
        return self.look_for(task_id, partition, must_confirm) if is_ready else PENDING

    def look_for(self, task_id: str, partition: int, must_confirm: bool = True) -> Task | int:
        """Find a task in memory for a peer that believes this peer to lead `partition`.

        With `ANY_PARTITION`, the peer asks for whatever is here. That a partition
        lacks the task is confirmed by a majority, unless the caller is about to commit anyway.

        Returns:
            The task; the partition that has claimed its id; `UNKNOWN` if the partition has no such
            task; `NOT_HERE` if this peer cannot say; or `PENDING` if it will be able to soon.
        """
        is_leader = partition in self.by_number
        task = self._store.tasks.get(task_id) if is_leader else self.resident(task_id, partition)
        if task is not None:
            return task
        if task_id in self._store.frozen or task_id in self._store.reserved:
            return PENDING
        if not is_leader:
            return NOT_HERE
        if must_confirm:
            self.confirm(partition)
        forward = self.by_number[partition].forward(task_id)
        return UNKNOWN if forward is None else forward.partition

    @property
    def has_loaded_enough(self) -> bool:
        """Whether this step has paged in so much that work which can wait should load no more."""
        return self.loaded_bytes >= LOADED_BYTES

    def page_in_ancestors(
        self, parent: str, partition: int, now: Now, can_wait: bool = False
    ) -> bool:
        """Page in a task that is about to get an unfinished child, and all its ancestors.

        `can_wait` and the result are as in `page_in`.
        """
        seen = {""}
        while parent not in seen:
            if not self.page_in(parent, partition, now, can_wait):
                return False
            seen.add(parent)
            above = self._store.tasks.get(parent)
            parent = "" if above is None else above.envelope.parent
        return True

    def copies(self, task: Task) -> int:
        """Return how many replicas to show for a task, which is 1 until it is committed."""
        partition = self.by_number.get(task.partition)
        is_committed = partition is not None and partition.has_committed(task.id)
        return self._leaders.copies(task.partition) if is_committed else 1

    def note_writes(
        self, task: Task, vector: bytes, written: Sequence[tuple[str, str]] = (),
        parts: WrittenParts = (),
    ) -> None:  # fmt: skip
        """Add what an attempt may have written to the known writes of its task's posted chains."""
        if task.partition in self.by_number:
            rows = self.change(task.partition).chains
            for chain in chains_in(task.envelope.cause):
                rows.note_writes(chain, vector, written, LISTED_WRITES_LIMIT, parts)

    def write(self) -> list[Task]:
        """Write or delete the rows of the tasks that have changed in this step.

        Return the tasks that were written, except those of which only steps have changed.
        """
        written: list[Task] = []
        changed, stepped, store = self._outbox.changed, self._outbox.stepped, self._store
        for task_id, number in changed.items():
            if number not in self.by_number:
                continue
            task = store.tasks.get(task_id)
            if task is None or task.partition != number:
                self.change(number).delete_task(task_id)
            else:
                led = self.change(number)
                if task.envelope.cause:
                    caller = store.tasks.get(task.envelope.parent)
                    has_caller = caller is not None and caller.state not in FINISHED
                    led.chains.note_task(task, task_id not in led.in_memory, has_caller)
                    if task.envelope.parent:
                        led.chains.note_child(task)
                    if task.incomplete:
                        led.chains.note_incomplete(task)
                    if task.account.spent_by:
                        legacy.note_spent(led, task)
                has, extras = task.account, task.account.extras
                if has.own != has.booked or (extras is not None and extras.own != extras.booked):
                    led.bills.book(task)
                kept = snapshot_of(task, store, with_steps=False)
                led.write_task(task, kept, self._questions.told_at(task))
                written.append(task)
        for task_id, number in stepped.items():
            if task_id not in changed and number in self.by_number:
                self.change(number).write_steps(store.tasks[task_id])
        changed.clear()
        stepped.clear()
        return written

    def commit(self, now: Now) -> None:
        """Commit what this step has written."""
        for number, must_confirm in self._touched.items():
            led = self.by_number[number]
            if led.chains.has_changes:
                led.chains.finish_input(now.wall_ns)
                for note_change in self._chain_changes:
                    note_change(now)
            led.commit(must_confirm)
        self._touched.clear()
        self.loaded_bytes = 0

    def work_lists(self) -> WorkLists:
        """Return the tasks to write and the partitions to commit when this step ends."""
        return self._outbox.changed, self._outbox.stepped, self._touched

    def check(self) -> None:
        """Assert that every replicated task has current rows, and that no others have any."""
        tasks: dict[int, list[str]] = {number: [] for number in self.by_number}
        for task in self._store.tasks.values():
            if task.partition != LOCAL:
                assert task.partition in tasks, "rows-are-current: its partition is not led here"
                tasks[task.partition].append(task.id)
                kept = snapshot_of(task, self._store, with_steps=False)
                told = self._questions.told_at(task)
                self.by_number[task.partition].check_task(task, kept, told)
        for number, mine in tasks.items():
            self.by_number[number].check(mine)
