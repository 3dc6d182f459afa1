"""Shares the leases that one leader may hold among the exclusive tasks that want them.

A *lane* has the keys of one submitter's tasks for the same slots, at one priority and depth. It
takes leases only a little ahead of the tasks that start, so a backlog that waits for slots leaves
the rest to others. Even at the limit, each lane can have a few leases out of a reserve.
"""

from collections import OrderedDict
from collections.abc import Hashable

from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.state.task import Task

LANE_LEAST = 8
"""A lane may always have this many leases, for as long as the reserve lasts."""
RESERVE = 256
AHEAD_SHARE = 4
"""A lane's tasks that have not started hold at most one lease for this many that are free."""


class _Lane:
    def __init__(self, key: Hashable) -> None:
        self.key = key
        self.names: OrderedDict[str, None] = OrderedDict()
        self.leases = 0
        self.ahead: set[str] = set()

    def may_take(self, free: int) -> bool:
        if self.leases < LANE_LEAST:
            return free + RESERVE > 0
        return free > 0 and len(self.ahead) < max(LANE_LEAST, free // AHEAD_SHARE)


class LeaseLanes:
    """Decides in which order a leader requests the leases of exclusive keys.

    The keys are grouped into *lanes* by their tasks' pool, priority, submitter and depth, and the
    lanes take turns.

    Attributes:
        ready: The lanes that may be able to take a lease, in the order in which they are served.
    """

    def __init__(self) -> None:
        self._lanes: dict[Hashable, _Lane] = {}
        self._waiting: dict[str, _Lane] = {}
        self._taken: dict[str, _Lane] = {}
        self.ready: OrderedDict[_Lane, None] = OrderedDict()
        self._blocked: OrderedDict[_Lane, None] = OrderedDict()

    def want(self, name: str, task: Task | None) -> None:
        """Queue the exclusive key `name` for a lease on behalf of `task`, the next to need it.

        With None, take the key out of the queue.
        """
        before, lane = self._waiting.pop(name, None), None
        if task is not None:
            key = (
                pool_of(task),
                task.envelope.priority,
                task.envelope.submitter,
                task.envelope.depth,
            )
            lane = self._waiting[name] = self._lanes[key] = self._lanes.get(key) or _Lane(key)
            lane.names[name] = self.ready[lane] = None
        if before is not None and before is not lane:
            del before.names[name]
            self.ready[before] = None

    def take(self, free: int) -> str:
        """Dequeue and return the exclusive key whose lease is requested next, or "" if none may be.

        `free` is how many more leases the leader may hold. A lane with few leases may go beyond
        that, out of a reserve.
        """
        while self.ready:
            lane = self.ready.popitem(last=False)[0]
            self._blocked.pop(lane, None)
            if lane.names and lane.may_take(free):
                name = lane.names.popitem(last=False)[0]
                self._taken[name], self.ready[lane] = self._waiting.pop(name), None
                lane.leases += 1
                lane.ahead.add(name)
                return name
            if lane.names:
                self._blocked[lane] = None
            elif not lane.leases:
                del self._lanes[lane.key]
        return ""

    def passed(self, name: str) -> None:
        """Stop counting an exclusive key's lease as taken ahead for a task that awaits a slot.

        Its task runs, or the key is busy. The same submitter may then take another lease ahead.
        """
        if (lane := self._taken.get(name)) is not None:
            lane.ahead.discard(name)
            self.ready[lane] = None

    def returned(self, name: str) -> None:
        """Stop counting an exclusive key's lease against the leader's limit on leases.

        The group of tasks (lane) that has waited longest for room under that limit tries again.
        """
        if self._blocked:
            self.ready[self._blocked.popitem(last=False)[0]] = None
        self.passed(name)
        if (lane := self._taken.pop(name, None)) is not None:
            lane.leases -= 1
