"""Takes the inputs of budgets, rates and permits, and does their timed work at the gate."""

from collections.abc import Sequence

from protocols.limits.messages import (
    ApprovalTold,
    ApprovalWanted,
    PermitsWanted,
    SwapAnswer,
    SwapRegister,
)
from protocols.limits.money.budgets import Budgets
from protocols.limits.money.extras import ExtraCosts
from protocols.limits.money.settlements import UncommittedSettlements
from protocols.limits.money.subtotals import Subtotals
from protocols.limits.permits import Permits
from protocols.limits.rates import Rates
from protocols.limits.registers import Registers
from protocols.machine import Now
from protocols.tasks.bounds import Report
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import GatePart, WorkLists
from protocols.tasks.state.attempt_request import AttemptRequest
from protocols.tasks.state.steps import request_of


class LimitWork(GatePart):
    """Asks for a round of the gate after each input that may have changed what a limit allows."""

    def __init__(
        self,
        registers: Registers,
        budgets: Budgets,
        extras: ExtraCosts,
        rates: Rates,
        permits: Permits,
        settlements: UncommittedSettlements,
        subtotals: Subtotals,
    ) -> None:
        self._registers = registers
        self._budgets = budgets
        self._extras = extras
        self._rates = rates
        self._permits = permits
        self._unsent = settlements.ready, subtotals.inherited
        self.due = NEVER

    def wanted(self, request: AttemptRequest, now: Now) -> None:
        """Handle an attempt's spending report, budget reservation or rate limit request.

        Raises:
            Refused: The request cannot be granted, either now or at all.
            ValueError: The request is malformed.
        """
        body = request_of(request.step)
        self.due = 0
        if isinstance(body, Report):
            self._budgets.reported(request, body, now)
            self._extras.take(request.task, request.attempt, body.extras, now)
        else:
            self._rates.wanted(request, body, now.monotonic_ns)

    def swap(self, command: SwapRegister, now: Now) -> None:
        """Read or compare-and-swap a register for a client."""
        self.due = 0
        self._registers.swap(command, now.monotonic_ns)

    def swapped(self, link: bytes, answer: SwapAnswer, now: Now) -> None:
        """Pass a leader's answer to a compare-and-swap on to the limit or client that asked."""
        self.due = 0
        self._registers.answered(answer, now.monotonic_ns)

    def register_changed(self, key: str) -> None:
        """Schedule another check of the limits, because a shared value (register) has changed.

        The register is in a partition that is led here, and may hold a budget that tasks wait for.
        """
        self.due = 0
        self._budgets.register_changed(key)

    def tasks_replicated(self, ids: Sequence[str]) -> None:
        """Retry the reservations that have waited for these tasks to reach a partition led here."""
        if self._budgets.retry(ids):
            self.due = 0

    def called(self, link: bytes, message: PermitsWanted, now: Now) -> None:
        """Handle another leader's request to update the register of a concurrency limit."""
        self.due = 0
        self._permits.called(message)

    def approval_wanted(self, link: bytes, message: ApprovalWanted, now: Now) -> None:
        """Ask people for more of a budget on behalf of a voter, or tell it what they have said."""
        self.due = 0
        self._budgets.approval_wanted(link, message, now)

    def approval_told(self, link: bytes, message: ApprovalTold, now: Now) -> None:
        """Retry the reservations of the voters that have waited for this answer."""
        self.due = 0
        self._budgets.approval_told(link, message)

    def before_observers(self, now: Now) -> None:
        """Touch the tasks whose booked time has come, and report the released permits."""
        self._rates.follow(now.monotonic_ns)
        if self._permits.releases:
            self._permits.follow()

    def before_checks(self, now: Now) -> None:
        """Retry the reservations that may fit now."""
        self._budgets.follow(now)

    def after_rounds(self, now: Now) -> None:
        """Send the due updates of registers, and set the timer."""
        self._registers.follow(now.monotonic_ns)
        self.due = min(self._registers.due, self._budgets.deadline(), self._rates.deadline())

    def work_lists(self) -> WorkLists:
        """Return the settlements to send, and the released permits."""
        return *self._unsent, self._permits.releases

    def deadline(self) -> int:
        """Return when waiting tasks next have to be checked against their limits."""
        if self._permits.releases and self._permits.has_released:
            return 0
        return 0 if any(self._unsent) else self.due

    def check(self) -> None:
        """Assert the invariants of the registers and the budgets."""
        self._registers.check()
        self._budgets.check()
