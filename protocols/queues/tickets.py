"""Hands a queue's task to one taker, and accepts what that taker reports.

A take is an attempt whose peer is `TAKER`, so no worker can report on it, and no peer's death ends
it. Its number is its fencing token, and its lot binds the ticket to a principal. It ends with its
taker's report, with its task, or when its lease runs out (`tasks/lifecycle/task_timers.py`).

Clocks only decide when a lease lapses. Whose result counts follows from the attempts' numbers.
A cost that comes with a known ticket is that attempt's total. It is charged even if the report is
refused, because the money is spent either way.

Invariants:
    newest-ticket-wins: only the newest attempt at a task can be renewed, or give its result.
"""

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.limits.money.budgets import Budgets
from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, Now
from protocols.queues.messages import (
    Action,
    FindWork,
    ListWork,
    ReportWork,
    TakeWork,
    WorkItem,
    WorkTaken,
)
from protocols.queues.offers import Offers
from protocols.sources import of_peers
from protocols.tasks.bounds import NOTHING, Hold
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import AttemptsStarted, TaskProgressed
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.messages import RETURNED, JobKey, Outcome
from protocols.tasks.options import QUEUE
from protocols.tasks.placement import transitions
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.request_table import ANY_MEMBER, RequestTable
from protocols.tasks.routing.leaders import generation_of
from protocols.tasks.rows.partition import Partition
from protocols.tasks.skill_specs import fault_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import (
    CANCELLED,
    DONE,
    EXPIRED,
    LAPSED,
    OK,
    REFUSED,
    TAKER,
    UNFINISHED,
    Attempt,
    Task,
)
from protocols.tasks.state.timers import Timers

STATUSES: dict[Action, str] = {
    "finish": OK,
    "fail": "failed",
    "reject": "rejected",
    "give back": REFUSED,
}
"""The status with which each report ends its attempt."""
TAKE_AGAIN = "stop working on it, and take another task"


class QueueHost:
    """The right of the peers whose hosting limit, if they have one, includes a request's queue."""

    def require(
        self, catalogue: Catalogue, sender: bytes, request: FindWork | ListWork | TakeWork
    ) -> None:
        """Refuse a request unless its sender may host the queue."""
        if sender in catalogue.limits and not catalogue.may_host(sender, request.queue):
            text = f"this peer's hosting limit does not include {request.queue}: use another peer"
            raise Refused("Forbidden", text)


class Tickets:
    """Answers the requests of takers for the partitions that are led here."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        gate: Gate,
        outcomes: Outcomes,
        timers: Timers,
        budgets: Budgets,
        offers: Offers,
    ) -> None:
        self._store = context.store
        self._partitions = context.partitions
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._outbox = context.outbox
        self._pools = pools
        self._gate = gate
        self._outcomes = outcomes
        self._timers = timers
        self._budgets = budgets
        self._offers = offers

    def add_requests(self, table: RequestTable) -> None:
        """Have these requests answered."""
        host = QueueHost()
        table.add(FindWork, self._offers.find, host)
        table.add(ListWork, self._offers.listed, host)
        table.add(TakeWork, self._take, host)
        # The ticket in the request is what allows a report.
        table.add(ReportWork, self._report, ANY_MEMBER)

    # Taking.

    def _take(self, link: bytes, partition: Partition, request: TakeWork, now: Now) -> WorkTaken:
        offered = [
            (task, offer)
            for offer in request.offers
            if (task := self._store.tasks.get(offer.task)) is not None
            and task.partition == partition.number
            and (task.pool.skill, task.pool.placing) == (request.queue, QUEUE)
        ]
        for task, offer in offered:
            earlier = task.attempt(offer.attempts + 1)
            if earlier is not None and earlier.lot == request.lot:
                is_held = earlier is task.current
                return WorkTaken(self._offers.describe(task, now, True) if is_held else None)
        for task, offer in offered:
            pool = pool_of(task)
            if task.attempts == offer.attempts and task in pool.queue:
                pool.queue.take(task)
                self._pools.touch(pool)
                if self._gate.may_run(task, now):
                    self._begin(task, request, now)
                    return WorkTaken(self._offers.describe(task, now, True))
        return WorkTaken()

    def _begin(self, task: Task, request: TakeWork, now: Now) -> None:
        number = task.attempts + 1
        attempt = Attempt(number, request.lot, TAKER, None, now.monotonic_ns, now.wall_ns)
        attempt.agent, task.progress = request.taker, ""
        transitions.begin(self._store, task, attempt)
        task.account = replace(task.account, hold=self._first_hold(task, request, now))
        self._extend(task, attempt, request.lease_ms, now)
        key = JobKey(task.id, attempt.number)
        self._outbox.emit_about(task, AttemptsStarted(TAKER, attempt.lot, task.pool.skill, (key,)))

    def _first_hold(self, task: Task, request: TakeWork, now: Now) -> Hold:
        """Return the hold of a new take, with its fencing token and nothing charged yet."""
        last = task.account.hold or Hold(request.lease_ms, 0)
        kept = {attempt.number for attempt in task.history}
        charged = {number: each for number, each in last.charged.items() if number in kept}
        # A restore or a recovery may have lost takes, whose tokens only the clock can exceed.
        is_restored = generation_of(self._leaders.terms[task.partition]) > 1
        token = max(last.fencing_token + 1, now.wall_ns // MILLISECOND_NS) if is_restored else 0
        return Hold(request.lease_ms, 0, charged | {task.attempts: NOTHING}, token)

    def _extend(self, task: Task, attempt: Attempt, lease_ms: int, now: Now) -> None:
        """Let a lease run from now on, but not beyond its attempt's timeout."""
        until = now.wall_ns + lease_ms * MILLISECOND_NS
        if timeout_ms := task.envelope.timeout_ms:
            until = min(until, attempt.started_wall + timeout_ms * MILLISECOND_NS)
        hold = replace(
            task.account.hold or Hold(lease_ms, 0), lease_ms=lease_ms, until_wall_ns=until
        )
        task.account = replace(task.account, hold=hold)
        self._outbox.touch(task)
        self._timers.lease(task, now)

    # Reports.

    def _report(
        self, link: bytes, partition: Partition, report: ReportWork, now: Now
    ) -> WorkItem | None:
        """Apply a taker's report, or return None while its task is being paged in.

        Raises:
            Refused: The ticket is unknown or no longer valid, or the result does not fit.
        """
        if not self._partitions.page_in(report.task, partition.number, now, can_wait=True):
            return None
        task = self._store.tasks.get(report.task)
        is_here = task is not None and task.partition == partition.number
        attempt = task.attempt(report.attempt) if task and is_here else None
        if task is None or attempt is None or (attempt.peer, attempt.lot) != (TAKER, report.lot):
            raise Refused(
                "UnknownTicket",
                "this ticket is not known: it is mistyped, belongs to another principal, or its "
                "task has been deleted. Use the ticket that the take has returned, with the same "
                "token",
            )
        is_current = attempt is task.current
        if report.spent is not None:
            self._partitions.page_in_ancestors(task.envelope.parent, partition.number, now)
            self._budgets.taker_reported(task, attempt, report.spent)
        if report.action == "finish" and (is_current or _may_finish_late(task, attempt)):
            self._finish(link, task, attempt, report, now)
        elif is_current:
            self._apply(task, attempt, report, now)
        elif not _is_repeat(task, attempt, report):
            raise _void(task, attempt)
        return self._offers.describe(task, now, False)

    def _apply(self, task: Task, attempt: Attempt, report: ReportWork, now: Now) -> None:
        if report.action == "renew":
            assert task.account.hold is not None, "a task that is taken has a lease"
            self._extend(task, attempt, report.lease_ms or task.account.hold.lease_ms, now)
            if report.text:
                task.progress = report.text
                progressed = TaskProgressed(task.id, attempt.number, 0, report.text)
                self._outbox.emit_about(task, progressed)
        else:
            self._before_end(task, attempt, report)
            if report.action == "give back":
                self._outcomes.refused(task, RETURNED, now)
            else:
                kind = "TakerFailed" if report.action == "fail" else "NoRetry"
                self._outcomes.failed(task, STATUSES[report.action], kind, report.text, now)

    def _finish(
        self, link: bytes, task: Task, attempt: Attempt, report: ReportWork, now: Now
    ) -> None:
        assert attempt.number == task.attempts, "newest-ticket-wins"
        known = self._catalogue.hosted_or_remembered(task.pool.skill, task.pool.version)
        if fault := fault_of(None if known is None else known.check_output, report.value):
            text = f"the result does not fit {task.pool.skill}: {fault}. Correct it, and retry"
            raise Refused("InvalidOutput", text)
        self._before_end(task, attempt, report)
        self._outcomes.rely(task, (*of_peers(link), *(report.source or ())), now)
        elapsed_us = max(0, now.wall_ns - attempt.started_wall) // MICROSECOND_NS
        outcome = Outcome(task.id, attempt.number, OK, report.value, elapsed_us)
        self._outcomes.done(task, attempt, outcome, now)

    def _before_end(self, task: Task, attempt: Attempt, report: ReportWork) -> None:
        """Have an attempt's pool looked at, and what it has not spent of its reservation freed."""
        self._pools.touch(pool_of(task))
        if report.spent is not None and attempt is task.current:
            attempt.spent = report.spent
            self._gate.touched[task] = None


def _may_finish_late(task: Task, attempt: Attempt) -> bool:
    """Return whether a lease has lapsed, and nobody else has taken the task since."""
    return attempt.status == LAPSED and attempt.number == task.attempts and task.state in UNFINISHED


def _is_repeat(task: Task, attempt: Attempt, report: ReportWork) -> bool:
    """Return whether this report has ended its attempt before."""
    if attempt.status != STATUSES.get(report.action):
        return False
    return report.action != "finish" or task.value == report.value


def _void(task: Task, attempt: Attempt) -> Refused:
    """Return why a ticket is of no use any more."""
    if task.state in (CANCELLED, EXPIRED):
        return Refused("Cancelled", f"the task was stopped ({task.error_message}): {TAKE_AGAIN}")
    if attempt.number < task.attempts:
        text = f"{task.history[-1].agent} has taken the task since, so this ticket is void"
        return Refused("TicketVoid", f"{text}: {TAKE_AGAIN}")
    if _may_finish_late(task, attempt):
        text = "the lease has ended, and the task is back in its queue: finish it now if its result"
        return Refused("LeaseExpired", f"{text} is ready, or else {TAKE_AGAIN}")
    if task.state == DONE:
        text = "this ticket has finished the task already, and that result stays"
        return Refused("TicketVoid", f"{text}: take another task")
    how = "lease has ended" if attempt.status == LAPSED else "attempt was failed or given back"
    return Refused("TicketVoid", f"this ticket's {how}: {TAKE_AGAIN}")
