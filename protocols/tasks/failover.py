"""Tasks come to this custodian with a leadership or an import, and go when a leadership ends.

A custodian has each id once. A local call gives way to its *twin*, the call of the same id that its
client has submitted elsewhere, and leaves its messages to it. If two partitions that are led here
have one id, then one of these leaderships has usually ended unnoticed. So the second partition is
loaded only when the first leadership has ended, or has been confirmed.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from protocols.errors import Refused
from protocols.machine import Now
from protocols.signals import PartitionLed
from protocols.tasks.custodian import Custodian
from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.records import Frozen, KeptTask, TasksCopiedRecorded
from protocols.tasks.recovery import Recovery
from protocols.tasks.replication.partition import Partition, RowsOf
from protocols.tasks.replication.promotion import group_of
from protocols.tasks.replication.snapshots import kept_of
from protocols.tasks.state.steps import MAIL


class _Postponed(NamedTuple):
    """A leadership that waits for a commit in each partition that has some of its ids."""

    led: PartitionLed
    commits: dict[int, int]


class Failover:
    """Loads and unloads the partitions of one custodian."""

    def __init__(
        self, me: bytes, leaders: Leaders, custodian: Custodian, rows: RowsOf | None
    ) -> None:
        self._me = me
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
        partition = Partition(number, custodian.outbox)
        tasks, unreadable = partition.load(rows)
        ids = [each.whole.accepted.task for each in tasks]
        others = {task.partition for task in map(custodian.store.tasks.get, ids) if task}
        if rivals := sorted(others - {LOCAL, *confirmed}):
            for rival in rivals:
                custodian.outbox.commit(rival, ())
            commits = {rival: custodian.outbox.last(rival) for rival in rivals}
            self._postponed[number] = _Postponed(led, confirmed | commits)
            return
        self._leaders.started(led)
        custodian.partitions.by_number[number] = partition
        for key in unreadable:
            text = f"partition {number} has a row that cannot be read, and is left as it is"
            custodian.outbox.blame(self._me, f"{text}: {key[:80]!r}")
        dropped = self._drop_local(ids)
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
        self._pass_on_messages(dropped, now)
        custodian.claims.leadership_started(number, now.monotonic_ns)
        custodian.register_rows.leadership_started(number, now.monotonic_ns)

    def imported(
        self, partition: int, tasks: list[Frozen], left_out: list[Frozen], now: Now
    ) -> None:
        """Go on with tasks that come from a local store. Those that are left out have twins."""
        dropped = self._drop_local([each.task.accepted.task for each in tasks])
        recovery = Recovery(self._custodian, now)
        with self._custodian.store.loading():
            for each in tasks:
                if each.task.accepted.task not in self._custodian.store.tasks:
                    self._custodian.questions.restore(each.told)
                    recovery.restore(each.task, partition)
            recovery.finish()
        self._custodian.questions.imported({each.task.accepted.task for each in tasks})
        self._pass_on_messages([*dropped, *[each.task for each in left_out]], now)

    def _pass_on_messages(self, calls: Iterable[KeptTask], now: Now) -> None:
        """Give the messages of calls that were dropped to their twins, unless those have ended."""
        mail = self._custodian.open_steps.mail
        for call in calls:
            for step in call.steps if not call.envelope.is_workflow else ():
                if step.kind == MAIL:
                    with suppress(Refused):
                        mail(call.accepted.task, step.place, step.label, step.value, now=now)

    def _drop_local(self, ids: list[str]) -> list[KeptTask]:
        """Delete calls from the local store that their partition has, too, and return them."""
        custodian = self._custodian
        calls: list[KeptTask] = []
        for task in map(custodian.store.tasks.get, ids):
            if task is not None and task.partition == LOCAL:
                group = group_of(task, custodian.store)
                dropped = tuple([each.id for each in group])
                calls.append(kept_of(task, custodian.store))
                custodian.leave(group)
                custodian.outbox.persist(TasksCopiedRecorded(dropped, is_certain=True))
                custodian.followers.moved(dropped)
        return calls

    def leadership_ended(self, number: int, now: Now) -> list[str]:
        """Let go of a partition's tasks. Return those whose ends were about to be reported."""
        custodian, store = self._custodian, self._custodian.store
        if self._postponed.pop(number, None) is not None:
            # Loading may have made commits.
            return custodian.outbox.lose(number, store.tasks, now.monotonic_ns)
        if custodian.partitions.by_number.pop(number, None) is None:
            return []
        self._leaders.ended(number, now.monotonic_ns)
        custodian.claims.leadership_ended(number)
        custodian.promotion.leadership_ended(number)
        custodian.settlements.leadership_ended(number)
        tasks = {task.id: task for task in store.tasks.values() if task.partition == number}
        custodian.leave(tasks.values())
        untold = custodian.outbox.lose(number, store.tasks, now.monotonic_ns)
        custodian.followers.moved([task for task in tasks if task not in store.frozen])
        return [task for task in untold if task not in tasks or tasks[task].is_watched]
