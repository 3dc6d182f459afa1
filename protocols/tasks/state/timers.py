"""Timers for the few tasks that need one: retries, deadlines, queue ages, claims and leases.

A claim timer limits how long a new attempt has to ask for the children of earlier ones. The timers
are a heap with lazy deletion: an entry is ignored if its task has moved on.
"""

import heapq
from collections.abc import Iterator

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.parameters import NEVER
from protocols.tasks.state.task import RUNNING, UNFINISHED, WAITING, Task

RETRY, DEADLINE, CLAIM, QUEUE_AGE, LEASE = range(5)
STALE_LIMIT = 1024
FAILOVER_GRACE_NS = 10 * SECOND_NS
"""What a new leader leaves of a lease at least, because its holder could not renew meanwhile."""
_LIVE = {
    RETRY: (WAITING,),
    DEADLINE: UNFINISHED,
    CLAIM: (RUNNING,),
    QUEUE_AGE: UNFINISHED,
    LEASE: (RUNNING,),
}
Entry = tuple[int, int, int, Task, int]
"""The due time, a tie-breaker, the kind of timer, the task, and its `_occasion` at the time."""


class Timers:
    """One leader's timers for retries, deadlines, queue ages, claims and takers' leases.

    Attributes:
        heap: All of them, for use as a work list.
    """

    def __init__(self) -> None:
        self.heap: list[Entry] = []
        self._order = 0
        self._sweep_size = STALE_LIMIT

    def retry(self, at: int, task: Task) -> None:
        """Schedule a task's next attempt."""
        self._put(at, RETRY, task)

    def deadline(self, at: int, task: Task) -> None:
        """Schedule a task's expiry."""
        self._put(at, DEADLINE, task)

    def queue_age(self, task: Task, now: Now) -> None:
        """Schedule the expiry of a task that has a limit on how long it may wait in a queue."""
        if task.envelope.queue_age_ms and (wall := task.start_by_wall):
            self._put(now.monotonic_ns + max(0, wall - now.wall_ns), QUEUE_AGE, task)

    def claim(self, at: int, task: Task) -> None:
        """Schedule when to stop the children of earlier attempts that were not asked for again."""
        self._put(at, CLAIM, task)

    def lease(self, task: Task, now: Now, least_ns: int = 0) -> None:
        """Schedule the end of a taker's lease. Another leader's clock cannot lengthen it."""
        hold = task.account.hold
        left = 0 if hold is None else max(least_ns, hold.until_wall_ns - now.wall_ns)
        most = 0 if hold is None else hold.lease_ms * MILLISECOND_NS
        self._put(now.monotonic_ns + min(left, most), LEASE, task)

    def _put(self, at: int, what: int, task: Task) -> None:
        self._order += 1
        heapq.heappush(self.heap, (at, self._order, what, task, _occasion(what, task)))
        if len(self.heap) > self._sweep_size:
            self.heap[:] = [entry for entry in self.heap if _is_live(entry)]
            heapq.heapify(self.heap)
            self._sweep_size = max(STALE_LIMIT, 2 * len(self.heap))

    def next(self) -> int:
        """Return when the next timer is due."""
        heap = self.heap
        while heap and not _is_live(heap[0]):
            heapq.heappop(heap)
        return heap[0][0] if heap else NEVER

    def pending(self) -> list[tuple[str, int]]:
        """Return the task and the time of each timer."""
        return [(entry[3].id, entry[0]) for entry in self.heap if _is_live(entry)]

    def skip(self, duration_ns: int) -> None:
        """Make every timer due `duration_ns` earlier."""
        self.heap[:] = [(entry[0] - duration_ns, *entry[1:]) for entry in self.heap]

    def due(self, now: int) -> Iterator[tuple[int, Task]]:
        """Remove each timer that is due, and yield its kind and its task."""
        while self.next() <= now:
            _, _, what, task, _ = heapq.heappop(self.heap)
            yield what, task


def _occasion(what: int, task: Task) -> int:
    """Return a value that tells this timer from that of a later retry or of a redrive."""
    if what == QUEUE_AGE:
        return task.start_by_wall
    if what == LEASE:
        hold = task.account.hold
        return task.attempts + (0 if hold is None else hold.until_wall_ns << 64)
    return task.due_wall if what == RETRY else task.redriven_wall


def _is_live(entry: Entry) -> bool:
    _, _, what, task, occasion = entry
    return task.state in _LIVE[what] and occasion == _occasion(what, task)
