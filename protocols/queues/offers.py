"""Says which tasks of a queue are ready, blocked and held. Nothing here changes a task.

The ready tasks are those in the queues of pools, so finding the next ones costs the same however
many wait on disk behind them.
"""

import heapq
from collections.abc import Iterator
from itertools import islice

import msgspec

from mesh.definitions.limits import LISTED_INPUT_BYTES
from protocols.machine import MILLISECOND_NS, Now
from protocols.queues.messages import (
    OFFERS_LIMIT,
    FindWork,
    ListWork,
    Offer,
    WorkFound,
    WorkItem,
    WorkListed,
)
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import NIL
from protocols.tasks.operations.wait_reasons import WaitReasons
from protocols.tasks.options import QUEUE
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.work_announcements import Announcements
from protocols.tasks.rows import index
from protocols.tasks.rows.kinds import Kind
from protocols.tasks.rows.partition import Partition
from protocols.tasks.state.task import ACCEPTED, OWN_STATUSES, TAKER, UNFINISHED, WAITING, Task
from protocols.wire import TEXT_LIMIT

READY, BLOCKED, HELD = "ready", "blocked", "held"
LISTED_TEXT = 256
"""How much a list shows of a reason, a note or an error. `mesh why` has the rest."""


class Offers:
    """Tells takers which tasks of one leader's queues are ready, blocked or held."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        reasons: WaitReasons,
        announcements: Announcements,
    ) -> None:
        self._announcements = announcements
        self._store = context.store
        self._catalogue = context.catalogue
        self._partitions = context.partitions
        self._pools = pools
        self._reasons = reasons

    def find(self, link: bytes, partition: Partition, request: FindWork, now: Now) -> WorkFound:
        """Offer a taker those of this leader's next ready tasks that are in `partition`.

        If the taker holds a task already, offer only that. If nothing is ready, the taker's peer is
        told when something is.
        """
        known = self._catalogue.queue(request.queue)
        digest = b"" if known is None else known.spec.digest()
        for task in self._store.flights.get(TAKER, ()) if request.lot else ():
            if task.history[-1].lot == request.lot and task.partition == partition.number:
                return WorkFound((Offer(task.id, task.attempts - 1),), True, digest)
        ready = list(islice(self._ready(request), OFFERS_LIMIT))
        if not ready and known is not None:
            self._announcements.watch(link, request.queue, request.labels)
        offers = [
            Offer(task.id, task.attempts, task.envelope.priority, place, task.accepted_wall)
            for place, task in enumerate(ready)
            if task.partition == partition.number
        ]
        return WorkFound(tuple(offers), False, digest)

    def _ready(self, request: FindWork) -> Iterator[Task]:
        """Yield the ready tasks that suit a taker, in the order of service."""
        labels = set(request.labels)
        lines = [
            (task for task in pool.queue if task.partition in self._partitions.by_number)
            for pool in self._pools.all()
            if (pool.skill, pool.placing) == (request.queue, QUEUE) and labels >= {*pool.requires}
        ]
        return heapq.merge(*lines, key=_urgency)

    def listed(self, link: bytes, partition: Partition, request: ListWork, now: Now) -> WorkListed:
        """Count a partition's tasks of a queue, and describe the first of those in memory."""
        found: dict[str, list[Task]] = {READY: [], BLOCKED: [], HELD: []}
        for task in map(self._store.tasks.get, partition.in_memory):
            is_open = task is not None and task.state in UNFINISHED
            if task and is_open and (task.pool.skill, task.pool.placing) == (request.queue, QUEUE):
                found[self._state_of(task)].append(task)
        counts = {state: len(tasks) for state, tasks in found.items()}
        for stored, state in ((ACCEPTED, READY), (WAITING, BLOCKED)):
            for range_ in partition.index.ranges(index.BY_STATE + stored.encode()):
                if Kind.of_range(range_).skill == request.queue:
                    counts[state] += partition.index.counts[range_]
        firsts = (heapq.nsmallest(request.most, each, key=_urgency) for each in found.values())
        items = [self._shortened(task, now) for tasks in firsts for task in tasks]
        return WorkListed(counts, tuple(items))

    def _state_of(self, task: Task) -> str:
        if task.state not in UNFINISHED:
            return task.state
        if task.current is not None:
            return HELD
        is_held_back = task.state == WAITING or task.waits_for or self._reasons.is_paused(task)
        return BLOCKED if is_held_back else READY

    def describe(self, task: Task, now: Now, with_input: bool) -> WorkItem:
        """Return a task as its taker sees it."""
        envelope, state, attempt = task.envelope, self._state_of(task), task.current
        errors = [each.message for each in task.history if each.status in OWN_STATUSES]
        hold = task.account.hold if attempt is not None else None
        return WorkItem(
            task.id, envelope.skill, state, task.input if with_input else NIL, task.attempts,
            max(0, envelope.retries - task.failures), envelope.priority, task.accepted_wall,
            envelope.requires, envelope.tags, task.bounds.after,
            taker="" if attempt is None else attempt.agent,
            lease_ends_ms=0 if hold is None else hold.until_wall_ns // MILLISECOND_NS,
            waits_for=self._reasons.of(task, None, now)[:TEXT_LIMIT] if state == BLOCKED else "",
            progress=task.progress,
            last_error=errors[-1] if errors else "",
            fencing_token=0 if hold is None else hold.fencing_token,
        )  # fmt: skip

    def _shortened(self, task: Task, now: Now) -> WorkItem:
        spec = self._catalogue.spec(task.envelope.skill, task.envelope.version)
        is_sensitive = task.envelope.sensitive or spec is None or b"sensitive" in spec.input_schema
        item = self.describe(task, now, len(task.input) <= LISTED_INPUT_BYTES and not is_sensitive)
        texts = {name: getattr(item, name) for name in ("waits_for", "progress", "last_error")}
        cut = {name: f"{it[:LISTED_TEXT]}…" for name, it in texts.items() if len(it) > LISTED_TEXT}
        return msgspec.structs.replace(item, **cut)


def _urgency(task: Task) -> tuple[int, int]:
    return -task.envelope.priority, task.accepted_wall
