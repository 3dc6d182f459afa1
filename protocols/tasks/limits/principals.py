"""Sends one peer's reservations (draws) and spending to a budget's register (`balances.py`).

It errs on the safe side. If the outcome of a swap is unknown, an amount may be drawn twice, but it
is given back at most once.
"""

from itertools import islice
from typing import NamedTuple

import msgspec

from mesh.definitions.limits import AMOUNT_LIMIT, BUDGETS_PREFIX
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import (
    CHAIN_ACCOUNTS,
    NOTHING,
    Amounts,
    Budget,
    Shortage,
    minus,
    plus,
    shortage_of,
)
from protocols.tasks.limits.balances import (
    DRAWS_LIMIT,
    Asking,
    Balance,
    Change,
    Demand,
    Verdict,
    balance_in,
)
from protocols.tasks.routing.registers import Register, decoded
from protocols.tasks.state.task import UNFINISHED, Task
from protocols.wire import encode

POLL_LEAST_MS, POLL_MOST_MS = 250, 4_000
"""The range of intervals at which a waiting draw polls. The interval is the time since the balance
last changed."""
RECENT_NS = 100 * MILLISECOND_NS
"""A balance of this age is about as current as other leaders' settlements are."""


class Draw(msgspec.Struct, eq=False):
    """A task's request to reserve an amount of a principal's budget.

    If it is refused, `shortage` says why.
    """

    task: Task
    budget: Budget
    need: Amounts
    is_new: bool
    may_block: bool = False
    shortage: Shortage | None = None


class Settlement(NamedTuple):
    """An update to a principal's budget: a task has spent `spent` more, and frees `released`."""

    principal: str
    task: Task
    spent: Amounts
    released: Amounts
    is_undo: bool = False
    is_booked: bool = False


class Principal(Register):
    """One leader's pending changes to a principal's budget.

    Attributes:
        raised: How many times people have raised the budget, according to the answers seen here.
        refusal: A question that people have refused here, until the register has that.
        renews: The register is to be told that a task here still holds a reservation.
    """

    def __init__(self, name: str, answered: list[Draw]) -> None:
        """Create the register. Draws that are granted or refused are appended to `answered`."""
        super().__init__(BUDGETS_PREFIX + name, is_named=not name.startswith(CHAIN_ACCOUNTS))
        self._answered = answered
        self.draws: dict[Draw, None] = {}
        self.settlements: list[Settlement] = []
        self.raised = 0
        self.refusal: Asking | None = None
        self.renews = False
        self._asked: list[list[Draw]] = []
        """The draws in the last change, for each of its demands."""
        self._settled = 0

    @property
    def balance(self) -> Balance:
        """The budget's balance, as the register's leader last reported it."""
        return balance_in(self.value)

    def change(self) -> bytes:
        """Encode this leader's waiting budget requests and spending, to send to the register.

        The result is a `Change`, which the leader that stores the budget's balance applies.
        """
        equal: dict[Demand, list[Draw]] = {}
        for draw in self.draws:
            if draw.task.state not in UNFINISHED:
                draw.need = NOTHING
            budget = msgspec.structs.replace(draw.budget, payer="")
            partition = draw.task.partition if budget.asks_for_calls else 0
            demand = Demand(budget, draw.need, draw.is_new, draw.may_block, partition)
            if len(equal) < DRAWS_LIMIT or demand in equal:
                equal.setdefault(demand, []).append(draw)
        settled = self.settlements
        self._asked, self._settled = list(equal.values()), len(settled)
        change = Change(
            spent=_net([each.spent for each in settled]),
            released=plus(*[each.released for each in settled]),
            undo_spent=_net([each.spent for each in settled if each.is_undo]),
            booked=_net([each.spent for each in settled if each.is_booked]),
            raised=self.raised,
            refusal=self.refusal,
            renews=self.renews,
            demands=tuple([(demand, len(draws)) for demand, draws in equal.items()]),
        )
        return encode(change)

    def agreed(self, now: int) -> None:
        """Handle the answer that the budget's register has applied this leader's last `Change`.

        The spending that it reported is dropped here, and each requested reservation is granted, is
        refused or goes on waiting.
        """
        del self.settlements[: self._settled]
        self._settled, self.renews = 0, False
        if self.balance.raised >= self.raised:
            self.raised = 0
        if self.refusal and (
            self.balance.asking == self.refusal or self.balance.raised != self.refusal.raised
        ):
            self.refusal = None
        verdicts = decoded(self.answer, list[Verdict], list[Verdict]())
        for draws, (granted, shortage) in zip(self._asked, verdicts, strict=False):
            for number, draw in enumerate(draws):
                if number < granted or shortage:
                    draw.shortage = None if number < granted else shortage
                    del self.draws[draw]
                    self._answered.append(draw)
                elif len(self._asked) == DRAWS_LIMIT:  # A later draw may hold what it waits for.
                    self.draws[draw] = self.draws.pop(draw)
        if sum(each.granted for each in verdicts) == DRAWS_LIMIT:
            self.due = 0
        elif self.draws:
            quiet_ms = max(self.time_ms - max(self.balance.changed_ms), POLL_LEAST_MS)
            self.due = min(self.due, now + min(quiet_ms, POLL_MOST_MS) * MILLISECOND_NS)

    def add(self, draw: Draw, now: int) -> None:
        """Queue a task's request to reserve budget for the next update of the stored balance.

        A request that only asks whether a posted chain has anything left is granted at once
        instead, if a recently read balance says so.
        """
        if not (self.time_ms and now - self.told_at < RECENT_NS and self._has_some_left(draw)):
            self.draws[draw] = None
        else:
            self._answered.append(draw)

    def read(self) -> None:
        """Grant the requests that only ask whether a posted chain has budget left, if it has."""
        for draw in list(islice(self.draws, DRAWS_LIMIT)):
            if self._has_some_left(draw):
                del self.draws[draw]
                self._answered.append(draw)

    def _has_some_left(self, draw: Draw) -> bool:
        """Return whether a draw only asks if a posted chain has anything left, and it has."""
        if draw.need != NOTHING or not draw.budget.asks_for_calls or draw.budget.is_undoing:
            return False
        has = self.balance
        spent = plus(has.spent, *[each.spent for each in self.settlements])
        draw.shortage = shortage_of(draw.budget, has.raised, spent, NOTHING, NOTHING, draw.is_new)
        return draw.shortage is None

    def doubted(self) -> None:
        """Handle an update of the budget's register whose outcome is unknown.

        So that no reservation is released twice, only the spending that had no reservation is sent
        again.
        """
        self.settlements[: self._settled] = [
            each._replace(spent=minus(each.spent, each.released), released=NOTHING)
            for each in self.settlements[: self._settled]
        ]

    def stalled(self, why: str) -> None:
        """Merge each task's unsent spending updates, so that an outage does not pile them up."""
        merged: dict[Settlement, Settlement] = {}
        for each in self.settlements[self._settled :]:
            empty = each._replace(spent=NOTHING, released=NOTHING)
            before = merged.get(empty, empty)
            merged[empty] = each._replace(
                spent=_net([each.spent, before.spent]),
                released=plus(each.released, before.released),
            )
        self.settlements[self._settled :] = merged.values()
        for draw in islice(self.draws, DRAWS_LIMIT):
            draw.task.waits_for = f"the budget of {draw.budget.principal!r}, and for {why}"


def _net(amounts: list[Amounts]) -> Amounts:
    """Return a sum that is negative if it refunds more than it charges."""
    return tuple([min(AMOUNT_LIMIT, sum(each)) for each in zip(NOTHING, *amounts, strict=True)])
