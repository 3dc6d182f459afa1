"""Applies a task's limits at the gate. See docs/design/tasks.md#the-gate.

A task needs a permit under its concurrency limit, then a reservation in its budgets, and then a
booking under its rate limit. One that has to wait gives back what others could use meanwhile.
"""

from msgspec.structs import replace

from protocols.limits.money.budgets import Budgets
from protocols.limits.permits import Permits
from protocols.limits.rates import Rates, needs_booking
from protocols.limits.scopes import added_limits, terms_now
from protocols.machine import Now
from protocols.tasks.check_table import Stage
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.delivery_updates import DeliveryUpdates
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.versions import Versions
from protocols.tasks.state.task import ACCEPTED, Task


class LimitChecks:
    """Checks and observes one leader's tasks for their permits, budgets and rates."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        versions: Versions,
        deliveries: DeliveryUpdates,
        permits: Permits,
        budgets: Budgets,
        rates: Rates,
    ) -> None:
        self._catalogue = context.catalogue
        self._gate = gate
        self._versions = versions
        self._deliveries = deliveries
        self._permits = permits
        self._budgets = budgets
        self._rates = rates

    def admits(self, task: Task, now: Now) -> bool:
        """Return whether a task has all that its limits ask for. If not, request what is next."""
        if task.redriven_wall and task.bounds.budgets:
            self._deliveries.follow_budget(task, now)
        if self._catalogue.limited and (added := added_limits(task, self._catalogue)):
            self._stop_waiting(task)
            bounds = replace(task.bounds, skill=added)
            self._versions.move(task, replace(task.envelope, bounds=bounds), now)
        bounds = task.bounds
        if bounds.skill.concurrency:
            if self._budgets.awaits_people(task):
                self._stop_waiting(task)
                return False
            if task not in self._gate.sent_back and self._permits.lacks_host(task):
                self._stop_waiting(task)
                if task.account.permit is None:
                    return True  # Only the queue notices a new host, or asks for workers.
        terms = terms_now(task, self._catalogue) if bounds.skill.is_scoped else bounds.skill
        rate = terms.rate if bounds.skill.rate and needs_booking(task) else None
        return (
            (not bounds.skill.concurrency or self._permits.admits(task))
            and not (rate and terms.per and self._rates.diverts(task, rate))
            and (not bounds.budgets or self._budgets.admits(task, now))
            and (rate is None or self._rates.admits(task, rate, now.monotonic_ns))
        )

    def withdraw(self, task: Task, held_at: Stage, now: Now) -> None:
        """Give back what a task does not need while something other than its limits holds it."""
        if held_at in (Stage.PAUSE, Stage.SPACE):
            self._rates.withdraw(task)  # It may be held for long.
        if held_at is Stage.SPACE:
            self._budgets.withdraw(task)  # Running work may need what it has reserved.
        if task.bounds.skill.concurrency:
            self._stop_waiting(task)

    def may_take_slot(self, task: Task, now: Now) -> bool:
        """Return whether a queued task has its permit, also if its skill has just got a limit."""
        lacks_permit = task.bounds.skill.concurrency and task.account.permit is None
        if lacks_permit or (self._catalogue.limited and added_limits(task, self._catalogue)):
            self._gate.sent_back[task] = None
            return False
        return True

    def look(self, task: Task, now: Now) -> None:
        """Charge what a task has used, and free what it no longer needs."""
        self._budgets.look(task, now)
        self._rates.look(task, now.monotonic_ns)
        if task.bounds.skill.concurrency:
            self._permits.look(task)
            if task.state == ACCEPTED:
                self._yield_to_holders(task)

    def _stop_waiting(self, task: Task) -> None:
        self._permits.withdraw(task)
        self._yield_to_holders(task)

    def _yield_to_holders(self, task: Task) -> None:
        """Have a task without a permit give back what those with permits might wait for."""
        if task.account.permit is None and not task.envelope.stands_for:
            self._rates.withdraw(task)
            self._budgets.withdraw(task)
