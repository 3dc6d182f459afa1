"""Loads a partition's tasks when its leadership starts here, and lets go of them when it ends."""

from typing import NamedTuple

from protocols.errors import Refused
from protocols.machine import Now
from protocols.signals import PartitionLed
from protocols.tasks.custodian import Custodian
from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.replication.partition import Partition
from protocols.tasks.replication.rows import RowsOf
from protocols.tasks.state.task import UNDECIDED


class _Postponed(NamedTuple):
    """A leadership that waits for a commit in each partition that has some of its ids."""

    led: PartitionLed
    commits: dict[int, int]


class Failover:
    """Loads and unloads the partitions of one custodian."""

    def __init__(self, leaders: Leaders, custodian: Custodian, rows: RowsOf | None) -> None:
        self._leaders = leaders
        self._custodian = custodian
        self._rows = rows
        self._postponed: dict[int, _Postponed] = {}

    def leadership_started(self, led: PartitionLed, now: Now) -> None:
        """Go on with the tasks of a partition from its rows."""
        self._load(led, {}, now)

    def load_postponed(self, now: Now) -> list[int]:
        """Load the partitions that need not wait any longer, and return them."""
        if not self._postponed:
            return []
        is_committed = self._custodian.outbox.is_committed
        ready = [
            number
            for number, postponed in self._postponed.items()
            if all(is_committed(*commit) for commit in postponed.commits.items())
        ]
        for number in ready:
            self._load(*self._postponed.pop(number), now)
        return ready

    def _load(self, led: PartitionLed, confirmed: dict[int, int], now: Now) -> None:
        assert self._rows is not None, "a custodian without partitions leads one"
        custodian, number = self._custodian, led.partition
        try:
            rows = self._rows(number)
        except Refused:
            return  # The leadership has ended already.
        partition = Partition(number, rows, custodian.outbox, led.generation)
        tasks, unreadable = partition.load()
        ids = [each.whole.accepted.task for each in tasks]
        if commits := custodian.loader.confirm_rivals(ids, confirmed):
            self._postponed[number] = _Postponed(led, confirmed | commits)
            return
        self._leaders.started(led)
        custodian.partitions.by_number[number] = partition
        custodian.loader.restore(partition, tasks, unreadable, now)
        custodian.pager.leadership_started(partition)
        if partition.index.exists:
            self._drop_twins_of_paged_out(number, now)
        custodian.claims.leadership_started(number, now.monotonic_ns)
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
        if self._postponed.pop(number, None) is not None:
            # Loading may have made commits.
            return custodian.outbox.lose(number, custodian.pager.remaining(), now.monotonic_ns)
        if custodian.partitions.by_number.pop(number, None) is None:
            return []
        self._leaders.ended(number, now.monotonic_ns)
        custodian.claims.leadership_ended(number)
        custodian.promotion.leadership_ended(number)
        custodian.settlements.leadership_ended(number)
        tasks = {task.id: task for task in store.tasks.values() if task.partition == number}
        custodian.leave(tasks.values())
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
        return [task for task in untold if task not in tasks or tasks[task].is_watched]
