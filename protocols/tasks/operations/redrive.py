"""Redrive: dead letters, and workflows that failed, are accepted once more.

A redriven task keeps its id, so whoever has its idempotency key finds the task and not its
tombstone. Its retry count is reset, but attempt numbers keep rising, because they fence effects.
`lifecycle/redrive_plan.py` decides what becomes of a workflow's steps and children.

A task stores the nonce of its last redrive. So a request that reaches two successive leaders, or
that a client repeats at another peer, takes effect once.

A redriven task's failures, losses and suspicions are reset, and it gets as much time until its
deadline as it had at first. Only the last nonce is kept, so a repetition still runs the task if
another redrive of it or its parent came in between.
"""

from collections import deque
from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.causes import chains_in, with_raised_limits
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import TasksResumed
from protocols.tasks.ids import LOCAL
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.outcomes import REDRIVEN, Change, Outcomes
from protocols.tasks.lifecycle.redrive_plan import Objection, Plan
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.messages import CALL, REDRIVEN_LIMIT, RedriveTold, RedriveWanted
from protocols.tasks.operations.redrive_portions import Page, Preparation, Preparations
from protocols.tasks.paging.pager import Pager
from protocols.tasks.paging.resumption import Resumption
from protocols.tasks.parameters import LOOKUPS_LIMIT, NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement import transitions
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.records import Redriven
from protocols.tasks.rows.index import Position
from protocols.tasks.rows.kinds import Kind
from protocols.tasks.search.listing import Listing
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.resident_tasks import CLIENT, ResidentTasks
from protocols.tasks.state.task import DEAD, FAILED, UNFINISHED, Task, steps_of

PREPARING = "a large run is still being loaded or prepared for this redrive: try it again"
PREPARATIONS_LIMIT = 8
"""How many redrives are prepared in portions at a time. Further ones wait for their turn."""
BUSY_RETRY_NS = 100 * MILLISECOND_NS
REMEMBERED_NS = 10 * SECOND_NS
"""How long a request that was carried out may still arrive a second time."""
UNKNOWN_HERE = "not known here"
"""The reason given for a task that this leader does not have."""
REASON_LIMIT = 4096
PAGED_IN_LIMIT = 256
"""How many paged-out tasks one page of a request for all dead letters loads."""
_UNASKED = RedriveWanted(0, (), "")
"""Stands for the request when the leader itself resumes a run's children."""


class Redrives(Part):
    """Reopens one leader's dead letters and failed workflows, so that they run again."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        exclusion: Exclusion,
        gate: Gate,
        outcomes: Outcomes,
        submissions: Submissions,
        local: LocalStore,
        fork_groups: ForkGroups,
        resumption: Resumption,
        pager: Pager,
        preparations: Preparations,
    ) -> None:
        self._me = context.me
        self._catalogue = context.catalogue
        self._store = context.store
        self._partitions = context.partitions
        self._pools = pools
        self._exclusion = exclusion
        self._gate = gate
        self._outcomes = outcomes
        self._submissions = submissions
        self._local = local
        self._fork_groups = fork_groups
        self._resumption = resumption
        self._pager = pager
        self._outbox = context.outbox
        self._portion = context.parameters.portion_tasks
        self._listing = Listing(self._partitions)
        self._preparing = preparations.by_request
        self._dormant: deque[Task] = deque()
        """The children that were reopened in portions, and are now to be woken."""
        self._done: dict[tuple[bytes, int, int, Position | None], int] = {}
        """Until when a completed request may arrive again, by peer, boot, number and page."""

    def redrive(self, link: bytes, message: RedriveWanted, now: Now) -> RedriveTold | None:
        """Redrive tasks for a peer, and return which were redriven and which were refused.

        A large run takes several requests, each answered with `is_preparing` until the last.
        Return None for a duplicate of a request that redrove some tasks.
        """
        member, mono = self._catalogue.members.get(link), now.monotonic_ns
        asked = (link, 0 if member is None else member.boot, message.request, message.after)
        if mono < self._done.pop(asked, 0):
            self._done[asked] = mono + REMEMBERED_NS
            return None
        key = replace(message, request=0, begun_ns=0, nonce="")
        if key in self._preparing and self._preparing[key].is_stale:
            self._close(key)
        known = self._preparing.get(key)
        wanted, searched_to = page = known.page if known else self._wanted(message, now)
        del wanted[REDRIVEN_LIMIT - len(message.shared) :]
        if not self._prepare(key, link, message, page, now):
            return self._not_yet(message, (*wanted, *message.shared), now)
        try:
            told = self._redrive(link, wanted, message, now)
        except Refused as error:
            here = [*wanted, *filter(self._store.tasks.__contains__, message.shared)]
            repeated = dict.fromkeys(task for task in wanted if self._is_repeated(task, message))
            refused = tuple([(task, error.message) for task in here if task not in repeated])
            return RedriveTold(message.request, tuple(repeated), refused)
        finally:
            self._close(key)
        if told.tasks or told.resumed:
            self._done[asked] = mono + REMEMBERED_NS
            if len(self._done) > LOOKUPS_LIMIT:
                del self._done[next(iter(self._done))]
        return replace(told, searched_to=searched_to, begun_ns=message.begun_ns or now.wall_ns)

    def plan_rewind(self, task: Task, now: Now) -> Plan:
        """Plan to repeat the steps that made an open workflow's current attempt fail.

        Raises:
            Objection: That could give a wrong result, or is too much work for one input.
        """
        steps = steps_of(task)
        causes = filter(None, map(steps.by_place.get, steps.status.causes))
        if sum(step.kind == CALL for step in causes) > self._portion:
            raise Objection(f"the error has stopped over {self._portion} of its calls: redrive it")
        plan = self._plan(_UNASKED, now)
        plan.add_open(task)
        return plan

    def rewind(self, task: Task, plan: Plan, now: Now) -> None:
        """Apply a plan from `plan_rewind`: reset the failed steps, and reopen their children."""
        entry = plan.entries.pop(task)
        self._reopen(self._me, _UNASKED, plan.entries, now)
        self._store.rewind(task, entry, now)
        self._local.redriven({task: entry}, now)

    def _prepare(
        self, key: RedriveWanted, link: bytes, request: RedriveWanted, page: Page, now: Now
    ) -> bool:
        """Do a portion of what a large run needs first, and return whether that was the last."""
        named = (*page[0], *request.shared)
        if key not in self._preparing:
            if len(self._preparing) >= PREPARATIONS_LIMIT:
                return False
            self._preparing[key] = Preparation(self._store, self._partitions, page, self._portion)
        preparation = self._preparing[key]
        preparation.asked_at = now.monotonic_ns
        if not all(self._page_in(task, now) for task in named):
            return False
        new = [task for task in page[0] if not self._is_repeated(task, request)]
        tops = [task for task in map(self._store.tasks.get, new) if task and task.steps]
        reopen = partial(self._reopen, link, request, now=now, as_dormant=True)
        return preparation.go_on(tops, self._plan(request, now), reopen, now)

    def _not_yet(self, request: RedriveWanted, named: tuple[str, ...], now: Now) -> RedriveTold:
        """Keep what has been loaded, and return the answer that has a request sent again."""
        here = list(filter(None, map(self._store.tasks.get, named)))
        for task in {above: None for each in here for above in self._store.lineage(each)}:
            self._pager.pin(task, now)
        for partition in self._partitions.by_number:
            self._partitions.confirm(partition)  # The next portion waits for this one's commit.
        refused = dict.fromkeys(named, PREPARING)
        told = RedriveTold(request.request, (), tuple(refused.items()), begun_ns=request.begun_ns)
        return replace(told, is_preparing=True)

    def _close(self, key: RedriveWanted) -> None:
        if key in self._preparing:
            self._dormant += self._preparing.pop(key).close()

    def work_lists(self) -> WorkLists:
        """Return the tasks to wake, and the redrives that are being prepared."""
        return self._dormant, self._preparing

    def deadline(self) -> int:
        """Return when to resume more redriven children, or to drop an abandoned redrive."""
        if self._dormant or not self._preparing:
            return 0 if self._dormant else NEVER
        return min([each.asked_at for each in self._preparing.values()]) + REMEMBERED_NS

    def wake(self, now: Now) -> None:
        """Resume a batch of redriven children, and drop the unfinished redrives nobody repeats."""
        for key, preparation in tuple(self._preparing.items()):
            if preparation.asked_at + REMEMBERED_NS <= now.monotonic_ns:
                self._close(key)
        if count := min(self._portion, len(self._dormant)):
            self._resumption.wake_dormant([self._dormant.popleft() for _ in range(count)], now)

    def _is_repeated(self, task_id: str, request: RedriveWanted) -> bool:
        task = self._store.tasks.get(task_id) if request.nonce else None
        return task is not None and task.account.redrive_nonce == request.nonce

    def _wanted(self, request: RedriveWanted, now: Now) -> Page:
        """Return the tasks to redrive, and how far the paged-out ones go if there are more."""
        if request.tasks or request.shared:
            return list(request.tasks), None
        page = self._listing.newest(partial(_is_redrivable, request), request.after, PAGED_IN_LIMIT)
        searched_to = page[-1][0] if len(page) == PAGED_IN_LIMIT else None
        unloaded: list[str] = []
        for position, partition in page:
            if not self._partitions.page_in(position[1], partition, now, can_wait=True):
                unloaded, searched_to = [position[1]], position
                break
            if self._partitions.has_loaded_enough:
                searched_to = position
                break
        tasks = self._store.redrivable(request.skill, request.with_failed)
        tasks = [task for task in tasks if task.state == DEAD or not self._is_apart(task)]
        if request.after is not None:
            # A task that an earlier page has redriven may have failed again by now.
            older = [task for task in tasks if (task.accepted_wall, task.id) < request.after]
            tasks = [task for task in older if task.redriven_wall < request.begun_ns]
        return [*unloaded, *[task.id for task in tasks]], searched_to

    def _is_apart(self, task: Task) -> bool:
        led, place = self._partitions.by_number.get(task.partition), task.account.called_at
        return bool(place and led and led.is_called_at(task.id, task.envelope.parent, place))

    def _page_in(self, task_id: str, now: Now) -> bool:
        """Load a task from any partition, with its ancestors. Return False if that has to wait."""
        tasks, partitions = self._store.tasks, self._partitions
        for partition in () if task_id in tasks else tuple(partitions.by_number):
            if not partitions.page_in(task_id, partition, now, can_wait=True):
                return False
        top = tasks.get(task_id)
        if top is None or top.partition == LOCAL:
            return True
        return partitions.page_in_ancestors(top.envelope.parent, top.partition, now, can_wait=True)

    def _plan(self, request: RedriveWanted, now: Now) -> Plan:
        page_in = partial(self._partitions.page_in_beside, now=now)
        return Plan(
            self._store, self._catalogue, request, now.wall_ns, page_in, self._fork_groups.undoer_of
        )

    def _redrive(
        self, link: bytes, wanted: Iterable[str], request: RedriveWanted, now: Now
    ) -> RedriveTold:
        plan = self._plan(request, now)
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
        self._reopen(link, request, entries, now)
        for task in resumed:
            if task.state in UNFINISHED:
                # Its caller is not redriven yet, so the client keeps it from being stopped.
                self._store.ask(task.id, CLIENT)
        for task in chosen if request.raise_budget else ():
            self._gate.note(task, raised=task.account.raised + 1)
        self._gate.write()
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

    def _reopen(
        self,
        link: bytes,
        request: RedriveWanted,
        entries: dict[Task, Redriven],
        now: Now,
        as_dormant: bool = False,
    ) -> None:
        for task in entries:
            # The queues of keys drop ended tasks lazily, so an old entry may still be there.
            self._exclusion.purge(task)
        limits = dict(request.limits)
        for task, entry in entries.items():
            _tie_again(self._store, task)
            self._store.reopen(task, entry, now)
            if limits:
                task.envelope = with_raised_limits(task.envelope, limits)
            self._fork_groups.redriven(task)
            if task.steps is not None:
                self._outcomes.changed.append(Change(task, REDRIVEN, task.steps))
            task.pool = self._pools.like(task)
            if as_dormant:
                transitions.delay(task)
                self._store.dormant[task] = task.attempts
            elif task.envelope.stands_for:
                self._outcomes.wait_for_shared(task)
            else:
                self._gate.enter(task)
        self._local.redriven(entries, now)
        by = f"{text_id(link)} {request.user}"
        for task in entries:
            self._submissions.resume(task, now)
            self._gate.note(task, redriven_by=by, redrive_nonce=request.nonce)
            if task.turn.payer and chains_in(task.envelope.cause):
                self._gate.note_turn(task, owes_report=True)
        self._gate.write()
        children = [task for task, entry in entries.items() if entry.is_child]
        for partition in dict.fromkeys([task.partition for task in children]):
            mine = [task for task in children if task.partition == partition]
            self._outbox.emit_about(mine[0], TasksResumed(tuple([task.id for task in mine])))


def _tie_again(store: ResidentTasks, task: Task) -> None:
    """Return a task that runs again, and its ancestors, to the families of their parents."""
    for child in store.lineage(task):
        parent, place = store.tasks.get(child.envelope.parent), child.account.called_at
        if not place:
            continue
        child.account = replace(child.account, called_at="")
        store.touch(child)
        step = None if parent is None else steps_of(parent).by_place.get(place)
        if parent and step and step.child == child.id and step.child_version is not None:
            tied = replace(step, is_own=False, child_version=None, is_repeatable=None)
            steps_of(parent).change(tied)
            store.ask(child.id, (parent.id, place))
            store.touch(parent)


def _is_redrivable(request: RedriveWanted, kind: Kind) -> bool:
    """Return whether a request that names no tasks is for paged-out tasks of this kind."""
    is_failed = request.with_failed and kind.state == FAILED and kind.is_workflow
    return (kind.state == DEAD or is_failed) and request.skill.partition("@")[0] in ("", kind.skill)
