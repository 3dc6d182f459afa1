"""Tasks come to this custodian with a leadership or an import, and go when a leadership ends."""

from protocols.errors import Refused
from protocols.machine import Now
from protocols.signals import PartitionLed
from protocols.tasks.custodian import Custodian
from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.records import Frozen, TasksCopiedRecorded
from protocols.tasks.recovery import Recovery
from protocols.tasks.replication.partition import Partition, RowsOf
from protocols.tasks.replication.promotion import group_of


class Failover:
    """Loads and unloads the partitions of one custodian."""

    def __init__(
        self, me: bytes, leaders: Leaders, custodian: Custodian, rows: RowsOf | None
    ) -> None:
        self._me = me
        self._leaders = leaders
        self._custodian = custodian
        self._rows = rows

    def leadership_started(self, led: PartitionLed, now: Now) -> None:
        """Go on with the tasks of a partition from its rows."""
        assert self._rows is not None, "a custodian without partitions leads one"
        custodian, number = self._custodian, led.partition
        try:
            rows = self._rows(number)
        except Refused:
            return  # The leadership has ended already.
        self._leaders.started(led)
        partition = custodian.partitions.by_number[number] = Partition(number, custodian.outbox)
        tasks, unreadable = partition.load(rows)
        for key in unreadable:
            text = f"partition {number} has a row that cannot be read, and is left as it is"
            custodian.outbox.blame(self._me, f"{text}: {key[:80]!r}")
        self._drop_local([each.whole.accepted.task for each in tasks])
        recovery = Recovery(custodian, now)
        with custodian.store.loading():
            for each in tasks:
                if each.whole.accepted.task in custodian.store.tasks:
                    partition.delete_task(each.whole.accepted.task)  # Another partition has it.
                    custodian.partitions.change(number)
                    continue
                custodian.questions.restore(each.head.told)
                partition.restored(recovery.restore(each.whole, number))
            recovery.finish()
        custodian.claims.leadership_started(number, now.monotonic_ns)
        custodian.register_rows.leadership_started(number, now.monotonic_ns)

    def imported(self, partition: int, tasks: list[Frozen], now: Now) -> None:
        """Go on with tasks that come from a local store."""
        self._drop_local([each.task.accepted.task for each in tasks])
        recovery = Recovery(self._custodian, now)
        with self._custodian.store.loading():
            for each in tasks:
                if each.task.accepted.task not in self._custodian.store.tasks:
                    self._custodian.questions.restore(each.told)
                    recovery.restore(each.task, partition)
            recovery.finish()
        self._custodian.questions.imported({each.task.accepted.task for each in tasks})

    def _drop_local(self, ids: list[str]) -> None:
        """Delete calls from the local store that their partition has, too."""
        custodian = self._custodian
        for task in map(custodian.store.tasks.get, ids):
            if task is not None and task.partition == LOCAL:
                group = group_of(task, custodian.store)
                dropped = tuple([each.id for each in group])
                custodian.leave(group)
                custodian.outbox.persist(TasksCopiedRecorded(dropped, is_certain=True))
                custodian.followers.moved(dropped)

    def leadership_ended(self, number: int, now: Now) -> list[str]:
        """Let go of a partition's tasks. Return those whose ends were about to be reported."""
        custodian, store = self._custodian, self._custodian.store
        if custodian.partitions.by_number.pop(number, None) is None:
            return []
        self._leaders.ended(number, now.monotonic_ns)
        custodian.claims.leadership_ended(number)
        custodian.promotion.leadership_ended(number)
        custodian.settlements.leadership_ended(number)
        tasks = {task.id: task for task in store.tasks.values() if task.partition == number}
        custodian.leave(tasks.values())
        untold = custodian.outbox.lose(number, store.tasks)
        custodian.followers.moved([task for task in tasks if task not in store.frozen])
        return [task for task in untold if task not in tasks or tasks[task].is_watched]
