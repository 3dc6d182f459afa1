"""Loads a partition's tasks when its leadership starts here, and lets go of them when it ends.

The rows are read in portions, one for each step, so that the peer goes on with its other work.
Nothing changes them in the meantime, and requests for the partition are told to come again soon.
"""

from protocols.errors import Refused
from protocols.machine import Now
from protocols.signals import PartitionLed
from protocols.tasks.custodian import Custodian
from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.placement.pause import PAUSED
from protocols.tasks.replication.histories import PORTION_BYTES, STEPS_PER_TASK, HistoryReader
from protocols.tasks.replication.partition import Partition
from protocols.tasks.replication.rows import Rows, RowsOf
from protocols.tasks.replication.tables import LETTER, STEP, Row, StoredTask
from protocols.tasks.state.task import UNDECIDED


class _Loading:
    """A leadership whose tasks are being read.

    Attributes:
        prefixes: Those of the tasks that are still to be read.
        commits: Once all are read, it waits for these commits in the partitions that have some of
            its ids.
    """

    def __init__(self, led: PartitionLed, partition: Partition, portion: int) -> None:
        """A history of more than `portion` rows is read in several steps."""
        self._portion = portion
        self._history: HistoryReader | None = None
        """That of the last of the `prefixes`, if it is long."""
        self.led = led
        self.partition = partition
        self.prefixes, self.unreadable = partition.open()
        self.tasks: list[StoredTask] = []
        self.commits: dict[int, int] = {}

    def read(self, most: int) -> int:
        """Read at most this many further tasks, and return how many more could have been read."""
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
        following, strays = self.partition.following(self.prefixes.pop())
        self.prefixes += following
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
        self.tasks += tasks
        self.unreadable += unreadable


class Failover:
    """Loads and unloads the partitions of one custodian."""

    def __init__(
        self,
        parameters: TaskParameters,
        leaders: Leaders,
        custodian: Custodian,
        rows: RowsOf | None,
    ) -> None:
        self._portion = max(1, parameters.resident_tasks // 8)
        self._left = self._portion
        """What may be read until the next wake. Many leaderships can start in one step."""
        self._history_portion = STEPS_PER_TASK * parameters.resident_tasks
        self._leaders = leaders
        self._custodian = custodian
        self._rows = rows
        self._loading: dict[int, _Loading] = {}

    def leadership_started(self, led: PartitionLed, now: Now) -> None:
        """Begin to read the tasks of a partition, and go on with them at once if they are few."""
        rows = self._rows_of(led.partition)
        if rows is not None:
            partition = Partition(led.partition, rows, self._custodian.outbox, led.generation)
            self._loading[led.partition] = _Loading(led, partition, self._history_portion)
            self._custodian.partitions.loading.add(led.partition)
            self._advance(led.partition, now)

    def deadline(self) -> int:
        """Return when `read_on` is wanted. It is called with every wake."""
        return 0 if self._loading and self._unread() else NEVER

    def read_on(self, now: Now) -> list[int]:
        """Read a further portion of one partition, and return it if it is led from now on."""
        self._left = self._portion
        return [number for number in self._unread()[:1] if self._advance(number, now)]

    def load_postponed(self, now: Now) -> list[int]:
        """Go on with the partitions that need not wait for commits any longer, and return them."""
        if not self._loading:
            return []
        is_committed = self._custodian.outbox.is_committed
        ready = [
            number
            for number, loading in self._loading.items()
            if loading.commits and all(is_committed(*commit) for commit in loading.commits.items())
        ]
        return [number for number in ready if self._advance(number, now)]

    def _unread(self) -> list[int]:
        return [number for number, loading in self._loading.items() if loading.prefixes]

    def _rows_of(self, number: int) -> Rows | None:
        """Return the rows of a partition, or None if its leadership has ended already."""
        assert self._rows is not None, "a custodian without partitions leads one"
        try:
            return self._rows(number)
        except Refused:
            return None

    def _advance(self, number: int, now: Now) -> bool:
        """Take the next step towards leading a partition, and return whether it was the last."""
        custodian, loading = self._custodian, self._loading[number]
        if self._rows_of(number) is None:
            loading.prefixes, loading.commits = [], {}  # It only waits for `leadership_ended`.
            return False
        self._left = loading.read(self._left)
        if loading.prefixes:
            return False
        ids = [each.whole.accepted.task for each in loading.tasks]
        if commits := custodian.loader.confirm_rivals(ids, loading.commits):
            loading.commits |= commits
            return False
        self._stop_loading(number)
        self._lead(loading, now)
        return True

    def _stop_loading(self, number: int) -> None:
        del self._loading[number]
        self._custodian.partitions.loading.remove(number)

    def _lead(self, loading: _Loading, now: Now) -> None:
        custodian, partition, number = self._custodian, loading.partition, loading.led.partition
        self._leaders.started(loading.led)
        custodian.partitions.by_number[number] = partition
        if PAUSED in partition.registers:
            custodian.gate.paused.add(number)
        custodian.loader.restore(partition, loading.tasks, loading.unreadable, now)
        custodian.pager.leadership_started(partition, now)
        custodian.indexer.leadership_started(partition)
        if partition.index.exists:
            self._drop_twins_of_paged_out(number, now)
        custodian.claims.leadership_started(number, now.monotonic_ns)
        custodian.channels.leadership_started(number)
        custodian.cleaning.leadership_started(partition.actors, now)
        custodian.topics.load(partition)
        custodian.retention.review(number, now)
        custodian.token_expiry.watch(number, now)
        custodian.deliveries.hosts_changed()
        custodian.register_rows.leadership_started(number, now.monotonic_ns)

    def _drop_twins_of_paged_out(self, number: int, now: Now) -> None:
        """Stop the local calls that the partition has too. Ended ones go when they are wanted."""
        for task in tuple(self._custodian.store.tasks.values()):
            is_open = task.partition == LOCAL and task.state in UNDECIDED
            if is_open and self._leaders.partition_of(task.id) == number:
                self._custodian.partitions.page_in(task.id, number, now)

    def leadership_ended(self, number: int, now: Now) -> list[str]:
        """Let go of a partition's tasks. Return those whose ends were about to be reported."""
        custodian, store = self._custodian, self._custodian.store
        if number in self._loading:
            self._stop_loading(number)
            # Loading may have made commits.
            return custodian.outbox.lose(number, custodian.pager.remaining(), now.monotonic_ns)
        if custodian.partitions.by_number.pop(number, None) is None:
            return []
        self._leaders.ended(number, now.monotonic_ns)
        custodian.claims.leadership_ended(number)
        del custodian.topics.by_partition[number]
        custodian.promotion.leadership_ended(number)
        custodian.settlements.leadership_ended(number)
        tasks = {task.id: task for task in store.tasks.values() if task.partition == number}
        custodian.leave(tasks.values())
        custodian.gate.resume(number)
        custodian.pager.leadership_ended(number)
        untold = custodian.outbox.lose(number, custodian.pager.remaining(), now.monotonic_ns)
        paged_out = [
            task
            for task in custodian.followers.followed
            if task not in store.tasks
            and self._leaders.partition_of(task) not in self._leaders.terms
        ]
        moved = dict.fromkeys((*tasks, *paged_out))
        custodian.followers.moved([task for task in moved if task not in store.frozen])
        # `is_watched` cannot narrow these down, because an ended task loses it in paging.
        return untold
