"""Sends one peer's reservations (draws) and spending to a budget's register (`balances.py`).

What the tasks of partitions spend and release is sent as statements of subtotals (`subtotals.py`),
which are safe to repeat. Other amounts are sent as differences, which err on the safe side. If the
outcome of a swap is unknown, such an amount may be drawn twice, but is given back at most once.
"""

from itertools import islice
from operator import neg
from typing import NamedTuple

import msgspec

from mesh.definitions.limits import BUDGETS_PREFIX
from protocols.limits.money.balances import (
    DRAWS_LIMIT,
    Asking,
    Balance,
    Change,
    Demand,
    Statement,
    Verdict,
    balance_in,
)
from protocols.limits.money.shortages import Shortage, shortage_of
from protocols.limits.money.subtotals import Subtotal
from protocols.limits.money.sums import Sums, net
from protocols.limits.registers import Register
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import CHAIN_ACCOUNTS, NOTHING, Amounts, Budget, minus, plus
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.task import UNFINISHED, Task
from protocols.wire import encode

POLL_LEAST_MS, POLL_MOST_MS = 250, 4_000
"""The range of intervals at which a waiting draw polls. The interval is the time since the balance
last changed."""
RECENT_NS = 100 * MILLISECOND_NS
"""A balance of this age is about as current as other leaders' settlements are."""


class Draw(msgspec.Struct, eq=False):
    """A task's request to reserve an amount of a principal's budget.

    If it is refused, `shortage` says why. If it is granted, it counts in `subtotal`.
    `asks_in` is the partition that would ask people for more, if that is not its task's.
    """

    task: Task
    budget: Budget
    need: Amounts
    is_new: bool
    may_block: bool = False
    asks_in: int | None = None
    shortage: Shortage | None = None
    subtotal: Subtotal | None = None


class Settlement(NamedTuple):
    """An update to a principal's budget: a task has spent `spent` more, and frees `released`.

    If it counts in a `subtotal`, it has brought that to `revision`.
    """

    principal: str
    task: Task
    spent: Amounts
    released: Amounts
    is_undo: bool = False
    is_booked: bool = False
    subtotal: Subtotal | None = None
    revision: int = 0

    @property
    def sums(self) -> Sums:
        """By how much it changes the budget."""
        spent, held = self.spent, tuple(map(neg, self.released))
        return Sums(
            spent, held, *[spent if it else NOTHING for it in (self.is_undo, self.is_booked)]
        )


class Principal(Register):
    """One leader's pending changes to a principal's budget.

    Attributes:
        subtotals: Those that have to be stated. `settlements` has what counts in none.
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
        self.subtotals: dict[Subtotal, None] = {}
        self.raised = 0
        self.refusal: Asking | None = None
        self.renews = False
        self._asked: list[list[Draw]] = []
        """The draws in the last change, for each of its demands."""
        self._settled = 0
        self._stated: dict[Subtotal, Statement] = {}

    @property
    def balance(self) -> Balance:
        """The budget's balance, as the register's leader last reported it."""
        return balance_in(self.value)

    def change(self) -> bytes:
        """Encode this leader's waiting budget requests and spending, to send to the register.

        The result is a `Change`, which the leader that stores the budget's balance applies.
        """
        equal: dict[tuple[Demand, int | None], list[Draw]] = {}
        for draw in self.draws:
            source = None
            if draw.subtotal is not None and draw.subtotal.is_led:
                self.subtotals[draw.subtotal], source = None, draw.subtotal.partition
            if draw.task.state not in UNFINISHED:
                draw.need = NOTHING
            budget = msgspec.structs.replace(draw.budget, payer="")
            partition = draw.task.partition if draw.asks_in is None else draw.asks_in
            partition = partition if budget.asks_for_calls else 0
            demand = Demand(budget, draw.need, draw.is_new, draw.may_block, partition)
            if len(equal) < DRAWS_LIMIT or (demand, source) in equal:
                equal.setdefault((demand, source), []).append(draw)
        self.subtotals = {each: None for each in self.subtotals if each.is_led}
        self._stated = {each: each.statement() for each in self.subtotals}
        settled = self.settlements
        self._asked, self._settled = list(equal.values()), len(settled)
        change = Change(
            spent=net([each.spent for each in settled]),
            released=plus(*[each.released for each in settled]),
            undo_spent=net([each.spent for each in settled if each.is_undo]),
            booked=net([each.spent for each in settled if each.is_booked]),
            raised=self.raised,
            refusal=self.refusal,
            renews=self.renews,
            demands=tuple([(demand, len(draws)) for (demand, _), draws in equal.items()]),
            statements=tuple(self._stated.values()),
            sources=tuple([source for _, source in equal]) if self._stated else (),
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
        grants: dict[Subtotal | None, list[Amounts]] = {}
        for draws, (granted, shortage) in zip(self._asked, verdicts, strict=False):
            for draw in draws[:granted]:
                grants.setdefault(draw.subtotal, []).append(draw.need)
            for number, draw in enumerate(draws):
                if number < granted or shortage:
                    draw.shortage = None if number < granted else shortage
                    del self.draws[draw]
                    self._answered.append(draw)
                elif len(self._asked) == DRAWS_LIMIT:  # A later draw may hold what it waits for.
                    self.draws[draw] = self.draws.pop(draw)
        for subtotal, statement in self._stated.items():
            subtotal.acknowledged(statement, grants.get(subtotal, ()))
            if subtotal.is_told:
                del self.subtotals[subtotal]
        if sum(each.granted for each in verdicts) == DRAWS_LIMIT:
            self.due = 0
        elif self.draws:
            quiet_ms = max(self.time_ms - max(self.balance.changed_ms), POLL_LEAST_MS)
            self.due = min(self.due, now + min(quiet_ms, POLL_MOST_MS) * MILLISECOND_NS)

    def add(self, draw: Draw, now: int) -> None:
        """Keep a task's request to reserve budget for the next update of the stored balance.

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
        untold = [each.stated.minus(each.told).spent for each in self.subtotals]
        spent = plus(has.spent, *untold, *[each.spent for each in self.settlements])
        draw.shortage = shortage_of(draw.budget, has.raised, spent, NOTHING, NOTHING, draw.is_new)
        return draw.shortage is None

    def doubted(self) -> None:
        """Handle an update of the budget's register whose outcome is unknown.

        Subtotals are stated again. Of the other settlements, only the spending that had no
        reservation is sent again, so that no reservation is released twice.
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
                spent=net([each.spent, before.spent]),
                released=plus(each.released, before.released),
            )
        self.settlements[self._settled :] = merged.values()
        for draw in islice(self.draws, DRAWS_LIMIT):
            draw.task.waits_for = f"the budget of {draw.budget.principal!r}, and for {why}"
