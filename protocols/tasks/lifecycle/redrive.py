"""Redrive: dead letters, and workflows that failed, are accepted once more.

A redriven task keeps its id, so whoever has its idempotency key finds the task and not its
tombstone. Its retry count is reset, but attempt numbers keep rising, because they fence effects.
`redrive_plan.py` decides what becomes of a workflow's steps and children.

A task stores the nonce of its last redrive. So a request that reaches two successive leaders, or
that a client repeats at another peer, takes effect once.
"""

from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.events import TasksResumed
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.outcomes import REDRIVEN, Change, Outcomes
from protocols.tasks.lifecycle.redrive_plan import Objection, Plan
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.messages import REDRIVEN_LIMIT, RedriveTold, RedriveWanted
from protocols.tasks.parameters import LOOKUPS_LIMIT
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.records import Redriven, TasksRedrivenRecorded
from protocols.tasks.replication.index import Position
from protocols.tasks.replication.kinds import Kind
from protocols.tasks.replication.led_partitions import LedPartitions
from protocols.tasks.replication.promotion import Promotion
from protocols.tasks.state.commit_outbox import CustodianOutbox
from protocols.tasks.state.store import CLIENT, TaskStore
from protocols.tasks.state.task import DEAD, FAILED, UNDECIDED, Task
from protocols.tasks.stored.listing import Listing

BUSY_RETRY_NS = 100 * MILLISECOND_NS
REMEMBERED_NS = 10 * SECOND_NS
"""How long a request that was carried out may still arrive a second time."""
UNKNOWN_HERE = "not known here"
"""The reason given for a task that this custodian does not have."""
REASON_LIMIT = 4096
PAGED_IN_LIMIT = 256
"""How many paged-out tasks one page of a request for all dead letters loads."""


class Redrives:
    """Redrives the tasks of one custodian."""

    def __init__(
        self,
        store: TaskStore,
        partitions: LedPartitions,
        pools: Pools,
        gate: Gate,
        exclusion: Exclusion,
        outcomes: Outcomes,
        submissions: Submissions,
        promotion: Promotion,
        catalogue: Catalogue,
        fork_groups: ForkGroups,
        outbox: CustodianOutbox,
    ) -> None:
        self._store = store
        self._partitions = partitions
        self._listing = Listing(partitions)
        self._pools = pools
        self._gate = gate
        self._exclusion = exclusion
        self._outcomes = outcomes
        self._submissions = submissions
        self._promotion = promotion
        self._catalogue = catalogue
        self._fork_groups = fork_groups
        self._outbox = outbox
        self._done: dict[tuple[bytes, int, int, Position | None], int] = {}
        """Until when a completed request may arrive again, by peer, boot, number and page."""

    def redrive(self, link: bytes, message: RedriveWanted, now: Now) -> RedriveTold | None:
        """Redrive tasks for a peer. A duplicate of a request that redrove some is ignored."""
        member, mono = self._catalogue.members.get(link), now.monotonic_ns
        asked = (link, 0 if member is None else member.boot, message.request, message.after)
        if mono < self._done.pop(asked, 0):
            self._done[asked] = mono + REMEMBERED_NS
            return None
        wanted, searched_to = self._wanted(message, now)
        del wanted[REDRIVEN_LIMIT - len(message.shared) :]
        for task in (*wanted, *message.shared):
            self._page_in(task, now)
        try:
            told = self._redrive(link, wanted, message, now)
        except Refused as error:
            here = [*wanted, *filter(self._store.tasks.__contains__, message.shared)]
            repeated = dict.fromkeys(task for task in wanted if self._is_repeated(task, message))
            refused = tuple([(task, error.message) for task in here if task not in repeated])
            return RedriveTold(message.request, tuple(repeated), refused)
        if told.tasks or told.resumed:
            self._done[asked] = mono + REMEMBERED_NS
            if len(self._done) > LOOKUPS_LIMIT:
                del self._done[next(iter(self._done))]
        return replace(told, searched_to=searched_to, begun_ns=message.begun_ns or now.wall_ns)

    def _is_repeated(self, task_id: str, request: RedriveWanted) -> bool:
        task = self._store.tasks.get(task_id) if request.nonce else None
        return task is not None and task.account.redrive_nonce == request.nonce

    def _wanted(self, request: RedriveWanted, now: Now) -> tuple[list[str], Position | None]:
        """Return the tasks to redrive, and how far the paged-out ones go if there are more."""
        if request.tasks or request.shared:
            return list(request.tasks), None
        page = self._listing.newest(partial(_is_redrivable, request), request.after, PAGED_IN_LIMIT)
        searched_to = page[-1][0] if len(page) == PAGED_IN_LIMIT else None
        for position, partition in page:
            self._partitions.page_in(position[1], partition, now)
            if self._partitions.has_loaded_enough:
                searched_to = position
                break
        tasks = self._store.redrivable(request.skill, request.with_failed)
        if request.after is not None:
            # A task that an earlier page has redriven may have failed again by now.
            older = [task for task in tasks if (task.accepted_wall, task.id) < request.after]
            tasks = [task for task in older if task.redriven_wall < request.begun_ns]
        return [task.id for task in tasks], searched_to

    def _page_in(self, task_id: str, now: Now) -> None:
        """Load a task from any partition, with its ancestors and the children that may resume."""
        tasks, partitions = self._store.tasks, self._partitions
        for partition in () if task_id in tasks else tuple(partitions.by_number):
            partitions.page_in(task_id, partition, now)
        top = tasks.get(task_id)
        if top is None or top.partition == LOCAL:
            return
        partitions.page_in_ancestors(top.envelope.parent, top.partition, now)
        partitions.page_in_descendants(top, now)

    def _redrive(
        self, link: bytes, wanted: Iterable[str], request: RedriveWanted, now: Now
    ) -> RedriveTold:
        page_in = partial(self._partitions.page_in, now=now)
        plan = Plan(
            self._store, self._catalogue, request, now.wall_ns, page_in, self._fork_groups.undoer_of
        )
        chosen: list[Task] = []
        resumed: list[Task] = []
        refused: list[tuple[str, str]] = []
        waiting: list[tuple[str, str]] = []
        repeated: list[str] = []
        shared = dict.fromkeys(request.shared)
        for task_id in dict.fromkeys((*wanted, *shared)):
            task = self._store.tasks.get(task_id)
            if task is None:
                refused += [] if task_id in shared else [(task_id, UNKNOWN_HERE)]
                continue
            if self._is_repeated(task_id, request):
                repeated.append(task_id)
                continue
            try:
                if task_id not in shared:
                    plan.add(task)
                    chosen.append(task)
                elif plan.add_shared(task):
                    resumed.append(task)
            except Objection as objection:
                refused.append((task_id, str(objection)[:REASON_LIMIT]))
                if len(waiting) + len(objection.shared) <= REDRIVEN_LIMIT:
                    waiting += [(task_id, child) for child in objection.shared]
        entries = plan.entries
        if entries and not self._store.has_room(
            len(entries), sum(len(task.input) for task in entries)
        ):
            raise Refused(
                "Busy",
                "the queue here has no room for the redriven tasks; try again shortly",
                BUSY_RETRY_NS,
            )
        self._reopen(entries, now)
        for task in entries:
            self._gate.note(
                task, redriven_by=f"{text_id(link)} {request.user}", redrive_nonce=request.nonce
            )
        for task in resumed:
            if task.state in UNDECIDED:
                # Its caller is not redriven yet, so the client keeps it from being stopped.
                self._store.ask(task.id, CLIENT)
        for task in chosen if request.raise_budget else ():
            self._gate.note(task, raised=task.account.raised + 1)
        self._gate.write()
        if children := tuple([task.id for task, entry in entries.items() if entry.is_child]):
            self._outbox.emit(TasksResumed(children))
        return RedriveTold(
            request.request,
            (*[task.id for task in chosen], *[task for task in repeated if task not in shared]),
            tuple(refused),
            waiting=tuple(waiting),
            resumed=(
                *[task.id for task in resumed],
                *[task for task in repeated if task in shared],
            ),
        )

    def _reopen(self, entries: dict[Task, Redriven], now: Now) -> None:
        for task in entries:
            # Queues drop ended tasks lazily, so an old entry may still be there.
            task.pool.queue.purge()
            self._exclusion.purge(task)
        for task, entry in entries.items():
            self._store.reopen(task, entry, now)
            self._fork_groups.redriven(task)
            if task.steps is not None:
                self._outcomes.changed.append(Change(task, REDRIVEN, task.steps))
            task.pool = self._pools.like(task)
            if task.envelope.stands_for:
                self._outcomes.wait_for_shared(task)
            else:
                self._gate.enter(task)
        local = tuple([entry for task, entry in entries.items() if task.partition == LOCAL])
        if local:
            self._outbox.persist(TasksRedrivenRecorded(now.wall_ns, local))
        for task in entries:
            self._promotion.want(task)
            self._submissions.resume(task, now)


def _is_redrivable(request: RedriveWanted, kind: Kind) -> bool:
    """Return whether a request that names no tasks is for paged-out tasks of this kind."""
    is_failed = request.with_failed and kind.state == FAILED and kind.is_workflow
    return (kind.state == DEAD or is_failed) and request.skill in ("", kind.skill)
