"""Passes the costs that workers and quote handlers report on to the budgets and the bills."""

from mesh.definitions.panel_labels import host_labels
from protocols.limits.money.budgets import Budgets
from protocols.limits.money.extras import ExtraCosts
from protocols.machine import Now
from protocols.tasks.bounds import NOTHING, Amounts
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.attempts import GIVEN_UP
from protocols.tasks.messages import ANY_PARTITION, JobKey, Outcome, SpentLate, SpentLateAck
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.state.quote_holds import QuoteHold
from protocols.tasks.state.task import LOST, Attempt, Task


class Metering:
    """The engine's `Meter` for one leader."""

    def __init__(self, context: LeaderContext, budgets: Budgets, extras: ExtraCosts) -> None:
        self._store = context.store
        self._partitions = context.partitions
        self._catalogue = context.catalogue
        self._outbox = context.outbox
        self._budgets = budgets
        self._extras = extras

    def allowance(self, task: Task) -> Amounts | None:
        """Return the most tokens and dollars that an attempt may spend, or None for no limit."""
        return self._budgets.allowance(task)

    def charge(self, task: Task, attempt: Attempt, outcome: Outcome, now: Now) -> None:
        """Charge an outcome's extras, and what its attempt has used while it seemed to be over.

        The rest of a current attempt's spending is settled by `Budgets.look`, once it has ended.
        """
        if outcome.spent is not None and attempt is not task.current:
            is_final = outcome.status not in GIVEN_UP
            unbilled = outcome.unbilled or NOTHING
            self._budgets.ended_late(task, attempt, outcome.spent, unbilled, is_final)
        if outcome.extras is not None:
            self._extras.take(task, attempt.number, outcome.extras, now)
        may_have_been_lost = attempt.is_restored or attempt.status == LOST
        if may_have_been_lost and outcome.elapsed_us and task.bounds.budgets:
            self._budgets.settle_outage(task, attempt, outcome.elapsed_us, now)

    def spent_late(self, link: bytes, message: SpentLate, now: Now) -> None:
        """Charge a task with the spending of an attempt that could not move to a new peer.

        The attempt's remote worker has reconnected to the sending peer, which reports its cost.
        Only a peer that might have taken the attempt over is believed.
        """
        self._partitions.page_in_ancestors(message.job.task, ANY_PARTITION, now)
        job, task = message.job, self._store.tasks.get(message.job.task)
        if task is None or link in self._catalogue.limits:
            return
        attempt, pool = task.attempt(job.attempt), pool_of(task)
        fits = job.skill == pool.skill and host_labels(pool.requires) <= {*job.labels}
        if attempt is not None and attempt is task.current:
            return  # The report comes again, and is taken once the attempt has been given up.
        if fits and attempt is not None:
            self._budgets.ended_late(task, attempt, message.spent, NOTHING, False)
        self._outbox.send_about(task, link, SpentLateAck(JobKey(job.task, job.attempt)))

    def reopen(self, task: Task) -> None:
        """Restore the tab of an attempt that is back, so that nothing is charged twice."""
        self._budgets.reopen(task)

    def reserve_for_quote(self, hold: QuoteHold, now: Now) -> None:
        """Change the reservation of a quote handler."""
        self._budgets.reserve_for_quote(hold, now)

    def settle_quotes(
        self, task: Task, quotes: list[tuple[str, Amounts]], calls: dict[int, Amounts]
    ) -> None:
        """Charge a task for its quotes, and end their reservations."""
        self._budgets.settle_quotes(task, quotes, calls)
