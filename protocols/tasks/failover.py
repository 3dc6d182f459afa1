"""Loads a partition's tasks when its leadership starts here, and lets go of them when it ends.

The rows are read in portions, one for each step, so that the peer goes on with its other work.
Nothing changes them in the meantime, and requests for the partition are told to come again soon.
The children of large runs are also resumed in portions (`paging/dormant.py`).

The new leader sends `Adopt` to the workers of the running attempts:

- `Adopt` carries the leader's term, so an earlier leader cannot take an attempt back.
- A worker that lacks the attempt promises never to start it, so the next attempt can start at once.
- Cancelled and lost attempts are adopted too, because their workers may never have been told to
  stop.
- A former leader neither acknowledges nor refuses results and steps until their partition has had a
  leader for 5 s. It acknowledges a success only once it has learnt that the task has ended or is
  unknown. So the worker still has the result when it is adopted.
"""

from collections.abc import Callable

from protocols.errors import Refused
from protocols.machine import Now
from protocols.signals import PartitionLed
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.paging.dormant import DormantTasks
from protocols.tasks.paging.loading import Loader
from protocols.tasks.paging.resumption import Resumption
from protocols.tasks.paging.unloading import Unloading
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.parts import Part, Parts, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pause import PAUSED
from protocols.tasks.placement.pools import Pools
from protocols.tasks.rows.histories import PORTION_BYTES, STEPS_PER_TASK, HistoryReader
from protocols.tasks.rows.index import RESIDENT
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.rows import LeftStaged, Rows, RowsOf
from protocols.tasks.rows.tables import LETTER, STEP, TASKS, Row, StoredTask
from protocols.tasks.state.questions import Questions


class _Loading:
    """A partition whose tasks this peer is reading from disk before it acts as the leader.

    Attributes:
        prefixes: Those of the next tasks to be read, the first one last.
        tasks: Those that have been read, and are not `dormant`.
        commits: Once all are read, it waits for these commits in the partitions that have some of
            its ids.
    """

    def __init__(
        self,
        parameters: TaskParameters,
        led: PartitionLed,
        partition: Partition,
        dormant: DormantTasks,
    ) -> None:
        self._portion = STEPS_PER_TASK * parameters.resident_tasks
        """A history of more rows is read in several steps."""
        self._at_once = parameters.portion_tasks
        self._staged: LeftStaged | None = LeftStaged(partition.rows)
        self.dormant = dormant
        self.is_read = False
        self._unlisted: list[str] = []
        """The tasks that were read from a partition without an index, and lack a row there."""
        self._history: HistoryReader | None = None
        """That of the last of the `prefixes`, if it is long."""
        self.led = led
        self.partition = partition
        self.prefixes: list[bytes] = []
        self.unreadable: list[bytes] = []
        self.tasks: list[StoredTask] = []
        self.commits: dict[int, int] = {}

    def read(self, most: int) -> int:
        """Read up to `most` further tasks, and return how much of that allowance is left."""
        if self._staged is not None:
            if not self._staged.is_done:
                self._staged.go_on(STEPS_PER_TASK * self._at_once)
                return 0
            self.unreadable += self._staged.unreadable + self.partition.open()
            self._staged = None
            self._find_after(TASKS + b"\0")
        most = self._read_tasks(most)
        if not self.partition.index.exists and len(self.partition.in_memory) > self._at_once:
            self._create_index()
        if not self.prefixes:
            self.dormant.connect(STEPS_PER_TASK * self._at_once)
            self.is_read = self.dormant.is_connected
        return most

    def _create_index(self) -> None:
        """Go on with the index of a large partition. It takes effect with the last portion."""
        if len(self._unlisted) > self._at_once or not self.prefixes:
            self.partition.rows.changes |= {
                RESIDENT + task.encode(): b"" for task in self._unlisted
            }
            self._unlisted.clear()
            if not self.prefixes:
                self.partition.index.create(())
            self.partition.rows.release()
            self.partition.commit(must_confirm=False)

    def _read_tasks(self, most: int) -> int:
        if self._history is not None:
            self._history.read_on()
            if self._history.is_done:
                self._take([], [self._history])
                self._history = None
                self._move_on()
            return 0
        rows: list[Row] = []
        size = 0
        while self.prefixes and most > 0 and size < PORTION_BYTES and len(rows) < self._portion:
            if (found := self._rows_unless_long(self.prefixes[-1])) is None:
                self._history = HistoryReader(self.partition.rows, self.prefixes[-1], self._portion)
                break
            self._move_on()
            rows += found
            most, size = most - bool(found), size + sum([len(value) for _, value in found])
        self._take(rows, [])
        return 0 if self.prefixes or size >= PORTION_BYTES else most

    def _move_on(self) -> None:
        last = self.prefixes.pop()
        if not self.prefixes:
            self._find_after(last)

    def _find_after(self, prefix: bytes) -> None:
        following, strays = self.partition.following(prefix, self._at_once)
        self.prefixes = following[::-1]
        self.unreadable += strays

    def _rows_unless_long(self, prefix: bytes) -> list[Row] | None:
        rows: list[Row] = []
        size = 0
        for row in self.partition.rows.all_before_step(prefix):
            if len(rows) >= self._portion or size > PORTION_BYTES:
                return None
            rows.append(row)
            size += len(row[1]) if row[0].startswith((prefix + LETTER, prefix + STEP)) else 0
        return rows

    def _take(self, rows: list[Row], histories: list[HistoryReader]) -> None:
        tasks, unreadable = self.partition.read(rows, histories)
        if not self.partition.index.exists:
            self._unlisted += [each.whole.accepted.task for each in tasks]
        for each in tasks:
            if len(self.tasks) < self._at_once or not self.dormant.add(each):
                self.tasks.append(each)
            if each.history is not None:
                self.dormant.add_history(each.whole.accepted.task, each.history)
        self.unreadable += unreadable


class Failover(Part):
    """Loads a partition's tasks when this peer becomes its leader, and unloads them afterwards."""

    def __init__(
        self,
        context: LeaderContext,
        questions: Questions,
        pools: Pools,
        gate: Gate,
        watchers: ResultWatchers,
        resumption: Resumption,
        unloading: Unloading,
        loader: Loader,
        parts: Parts,
        on_loaded: Callable[[int, Now], None],
        rows: RowsOf,
    ) -> None:
        self._store = context.store
        self._questions = questions
        self._partitions = context.partitions
        self._pools = pools
        self._gate = gate
        self._watchers = watchers
        self._resumption = resumption
        self._unloading = unloading
        self._loader = loader
        self._outbox = context.outbox
        self._portion = max(1, context.parameters.resident_tasks // 8)
        self._left = self._portion
        """What may be read until the next wake. Many leaderships can start in one step."""
        self._parameters = context.parameters
        self._waking: dict[int, DormantTasks] = {}
        self._leaders = context.leaders
        self._rows = rows
        self._parts = parts
        self._on_loaded = on_loaded
        """Called when a partition that took several portions is led from now on."""
        self._loading: dict[int, _Loading] = {}

    def take_over(self, led: PartitionLed, now: Now) -> None:
        """Start loading a newly led partition's tasks, and resume them at once if they are few."""
        rows = self._rows_of(led.partition)
        if rows is not None:
            partition = Partition(led.partition, rows, self._outbox, led.generation)
            dormant = DormantTasks(
                self._parameters,
                self._store,
                self._questions,
                self._partitions,
                self._pools,
                partition,
            )
            self._loading[led.partition] = _Loading(self._parameters, led, partition, dormant)
            self._partitions.loading.add(led.partition)
            self._advance(led.partition, now)

    def work_lists(self) -> WorkLists:
        """Return the partitions that are being taken over."""
        return self._waking, self._loading

    def deadline(self) -> int:
        """Return 0 if a newly led partition has tasks to load or resume now, and else `NEVER`."""
        return 0 if self._waking or (self._loading and self._unread()) else NEVER

    def wake(self, now: Now) -> None:
        """Load the next batch of a newly led partition's tasks, and resume a batch of loaded ones.

        Those that are resumed in batches are the *dormant* children of large runs.
        """
        self._left = self._portion
        for number, dormant in tuple(self._waking.items())[:1]:
            self._resumption.wake_dormant(dormant.take_oldest(self._parameters.portion_tasks), now)
            if not dormant:
                del self._waking[number]
        for number in self._unread()[:1]:
            self._loading[number] = self._loading.pop(number)  # A large one holds up no others.
            if self._advance(number, now):
                self._on_loaded(number, now)

    def load_postponed(self, now: Now) -> None:
        """Go on loading the newly led partitions that waited for commits which are now done."""
        if not self._loading:
            return
        is_committed = self._outbox.is_committed
        ready = [
            number
            for number, loading in self._loading.items()
            if loading.commits and all(is_committed(*commit) for commit in loading.commits.items())
        ]
        for number in [number for number in ready if self._advance(number, now)]:
            self._on_loaded(number, now)

    def _unread(self) -> list[int]:
        outbox = self._outbox
        unread = [number for number, loading in self._loading.items() if not loading.is_read]
        return [number for number in unread if outbox.is_committed(number, outbox.last(number))]

    def _rows_of(self, number: int) -> Rows | None:
        """Return the rows of a partition, or None if its leadership has ended already."""
        try:
            return self._rows(number)
        except Refused:
            return None

    def _advance(self, number: int, now: Now) -> bool:
        """Take the next step towards leading a partition, and return whether it was the last."""
        loading = self._loading[number]
        if self._rows_of(number) is None:
            loading.is_read, loading.commits = True, {}  # It only waits for `step_down`.
            return False
        self._left = loading.read(self._left)
        if not loading.is_read:
            return False
        ids = [each.whole.accepted.task for each in loading.tasks] + loading.dormant.twins()
        if commits := self._loader.confirm_rivals(ids, loading.commits):
            loading.commits |= commits
            return False
        self._stop_loading(number)
        self._lead(loading, now)
        return True

    def _stop_loading(self, number: int) -> None:
        del self._loading[number]
        self._partitions.loading.remove(number)

    def _lead(self, loading: _Loading, now: Now) -> None:
        partition, number = loading.partition, loading.led.partition
        self._leaders.started(loading.led)
        self._partitions.by_number[number] = partition
        if PAUSED in partition.registers:
            self._gate.paused.add(number)
        self._loader.restore(partition, loading.tasks, loading.unreadable, now, loading.dormant)
        if loading.dormant:
            self._waking[number] = loading.dormant
        self._parts.leadership_started(number, now)

    def step_down(self, number: int, now: Now) -> list[str]:
        """Unload a lost partition's tasks, and return the ids of those with unreported ends."""
        store = self._store
        if number in self._loading:
            self._stop_loading(number)
            # Loading may have made commits.
            return self._outbox.lose(number)
        if self._partitions.by_number.pop(number, None) is None:
            return []
        self._leaders.ended(number, now.monotonic_ns)
        self._waking.pop(number, None)
        self._parts.leadership_ended(number)
        tasks = {task.id: task for task in store.tasks.values() if task.partition == number}
        self._unloading.leave(tasks.values())
        self._gate.resume(number)
        untold = self._outbox.lose(number)
        paged_out = [
            task
            for task in self._watchers.followed
            if task not in store.tasks
            and self._leaders.partition_of(task) not in self._leaders.terms
        ]
        moved = dict.fromkeys((*tasks, *paged_out))
        self._watchers.moved([task for task in moved if task not in store.frozen])
        # `is_watched` cannot narrow these down, because an ended task loses it in paging.
        return untold
