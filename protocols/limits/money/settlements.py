"""Delays refunds to a principal's budget until the task's account is committed.

If a settlement reached the principal's register and the commit was then lost, the next leader would
find the reservation still open, and give it back a second time.

Invariants:
    given-back-once: a settlement is sent only after the commit that closes its reservation.
"""

from collections import Counter, deque
from operator import gt

from protocols.limits.money.principals import Settlement
from protocols.machine import Now
from protocols.tasks.bounds import CALLS
from protocols.tasks.context import LeaderContext
from protocols.tasks.hooks import COMMITTED, WRITTEN, Chore
from protocols.tasks.ids import LOCAL
from protocols.tasks.parts import Part
from protocols.tasks.state.task import Task


class UncommittedSettlements(Part):
    """Holds back updates to principals' budgets until the tasks' accounts are committed.

    Attributes:
        ready: The settlements whose commits have been reported. The consumer clears this list.
    """

    def __init__(self, context: LeaderContext) -> None:
        self._outbox = context.outbox
        self.ready: list[Settlement] = []
        self._new: list[tuple[int, Settlement]] = []
        """The settlements of this step, with their partitions."""
        self._waiting: dict[int, deque[tuple[int, Settlement]]] = {}
        """The settlements of earlier steps by partition, with the numbers of their commits."""
        self._unreserved: dict[int, Counter[Task]] = {}
        """By partition, how many of each task's settlements cost more than they release."""

    def hold(self, settlement: Settlement) -> bool:
        """Keep back an update to a principal's budget until the task's account is committed.

        Return False, and keep nothing back, for a task in the local store.
        """
        if settlement.task.partition == LOCAL:
            return False
        self._new.append((settlement.task.partition, settlement))
        if _is_unreserved(settlement):
            self._unreserved.setdefault(settlement.task.partition, Counter())[settlement.task] += 1
        return True

    def has_unreserved(self, task: Task) -> bool:
        """Return whether a task has uncommitted spending beyond what it had reserved."""
        return task in self._unreserved.get(task.partition, ())

    def add_chores(self, chores: dict[str, list[Chore]]) -> None:
        """Have the settlements tied to their commits, and released when those are reported."""
        chores[WRITTEN].append(Chore((self._new,), self._written))
        chores[COMMITTED].append(Chore((self._waiting,), self._committed))

    def _written(self, now: Now) -> None:
        """Tie the budget updates of this step to the commits for which they have to wait."""
        for partition, settlement in self._new:
            waiting = self._waiting.setdefault(partition, deque())
            waiting.append((self._outbox.last(partition), settlement))
            self._release(partition)
        self._new.clear()

    def _committed(self, now: Now) -> None:
        for partition in tuple(self._waiting):
            self._release(partition)

    def _release(self, partition: int) -> None:
        """Add to `ready` the budget updates whose commits in this partition are now done."""
        waiting = self._waiting[partition]
        while waiting and self._outbox.is_committed(partition, waiting[0][0]):
            self.ready.append(settlement := waiting.popleft()[1])
            if _is_unreserved(settlement):
                counts = self._unreserved[partition]
                counts[settlement.task] -= 1
                if not counts[settlement.task]:
                    del counts[settlement.task]
        if not waiting:
            del self._waiting[partition]

    def leadership_ended(self, partition: int) -> None:
        """Drop a lost partition's unsent budget updates, whose commits may be lost.

        The next leader finds the committed ones in the partition's subtotals.
        """
        self._new[:] = [each for each in self._new if each[0] != partition]
        self._waiting.pop(partition, None)
        self._unreserved.pop(partition, None)


def _is_unreserved(settlement: Settlement) -> bool:
    return any(map(gt, settlement.spent[:CALLS], settlement.released))
