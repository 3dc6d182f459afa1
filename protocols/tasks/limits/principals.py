"""The register that holds what a principal has spent and reserved over all its runs.

It errs on the safe side. If the outcome of a swap is unknown, an amount may be drawn twice, but it
is given back at most once.
"""

from itertools import islice
from typing import NamedTuple

import msgspec

from mesh.limits import BUDGETS_PREFIX
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import (
    CHAIN_ACCOUNTS,
    NOTHING,
    Amount,
    Amounts,
    Budget,
    Shortage,
    minus,
    plus,
    shortage_of,
)
from protocols.tasks.routing.registers import Register, decoded
from protocols.tasks.state.task import UNFINISHED, Task
from protocols.wire import encode

PATIENCE_MS = 60_000
"""If no reservation has been settled for this long, a draw stops waiting for them."""
POLL_LEAST_MS, POLL_MOST_MS = 250, 4_000
"""The range of intervals at which a waiting draw polls. The interval is the time since the balance
last changed."""
RECENT_NS = 100 * MILLISECOND_NS
"""A balance of this age is about as current as other leaders' settlements are."""
ASKING_MS = 60_000
"""If no task of the asking partition has drawn for this long, another partition may ask."""
DRAWS_LIMIT = 1024
"""The maximum number of draws that one swap answers."""


class Asking(NamedTuple):
    """The one question about a chain's budget that has been raised `raised` times.

    Attributes:
        partition: The one that asks. Tasks there still waited for the answer at `time_ms`.
        is_refused: People have not approved.
    """

    raised: Amount
    partition: int
    time_ms: Amount
    is_refused: bool = False


class Balance(msgspec.Struct, frozen=True):
    """The value of the register, which was created at `since_ms` in its partition's time.

    `changed_ms` says for each unit when an amount was last reserved or settled. `undo_spent` is the
    part of `spent` that undo steps have caused.
    """

    spent: Amounts = NOTHING
    held: Amounts = NOTHING
    raised: Amount = 0
    since_ms: Amount = 0
    changed_ms: Amounts = NOTHING
    undo_spent: Amounts = NOTHING
    asking: Asking | msgspec.UnsetType = msgspec.UNSET


class Draw(msgspec.Struct, eq=False):
    """A task's request to reserve an amount. If it is refused, `shortage` says why."""

    task: Task
    budget: Budget
    need: Amounts
    is_new: bool
    shortage: Shortage | None = None


class Settlement(NamedTuple):
    """A task has spent the additional amount `spent`, and no longer holds `released`."""

    principal: str
    task: Task
    spent: Amounts
    released: Amounts
    is_undo: bool = False


class Principal(Register):
    """One leader's pending changes to a principal's budget.

    Attributes:
        raised: How many times people have raised the budget, according to the answers seen here.
        refusal: A question that people have refused here, until the register has that.
    """

    def __init__(self, name: str, answered: list[Draw]) -> None:
        """Create the register. Draws that are granted or refused are appended to `answered`."""
        super().__init__(BUDGETS_PREFIX + name, is_named=not name.startswith(CHAIN_ACCOUNTS))
        self._answered = answered
        self.draws: dict[Draw, None] = {}
        self.settlements: list[Settlement] = []
        self.raised = 0
        self.refusal: Asking | None = None
        self._drawn: list[Draw] = []
        self._settled = 0

    @property
    def balance(self) -> Balance:
        """The balance as it was last reported."""
        return decoded(self.value, Balance, Balance())

    def propose(self, time_ms: int) -> bytes:
        """Apply the settlements, and then the draws that fit."""
        before = self.balance
        spent, held, raised = before.spent, before.held, max(before.raised, self.raised)
        for each in self.settlements:
            spent, held = plus(spent, each.spent), minus(held, each.released)
        undone = plus(before.undo_spent, *[each.spent for each in self.settlements if each.is_undo])
        self._settled = len(self.settlements)
        self._drawn = []
        changed_ms = _stamped(before.changed_ms, minus(before.held, held), time_ms)
        asking = self.refusal or before.asking or None
        asking = asking if asking and asking.raised == raised else None
        # Skip the draws that have to wait, because a later one may hold what they are waiting for.
        waiting: set[tuple[Budget, Amounts, bool]] = set()
        for draw in self.draws:
            if len(self._drawn) == DRAWS_LIMIT:
                break
            if draw.task.state not in UNFINISHED:
                draw.need = NOTHING
            if (draw.budget, draw.need, draw.is_new) in waiting:
                continue
            counted = draw.budget.counted(raised, spent, undone)
            draw.shortage = shortage_of(draw.budget, raised, counted, held, draw.need, draw.is_new)
            if draw.shortage is None:
                held, changed_ms = plus(held, draw.need), _stamped(changed_ms, draw.need, time_ms)
            short = draw.shortage
            if short is None or short.is_final or time_ms - changed_ms[short.unit] > PATIENCE_MS:
                self._drawn.append(draw)
                if short and draw.budget.asks_for_calls and draw.budget.asks_for(short.unit):
                    asking = _claimed(asking, Asking(raised, draw.task.partition, time_ms))
            else:
                waiting.add((draw.budget, draw.need, draw.is_new))
        since_ms, asks = before.since_ms or time_ms, asking or msgspec.UNSET
        return encode(Balance(spent, held, raised, since_ms, changed_ms, undone, asks))

    def agreed(self, now: int) -> None:
        """Answer the draws that the swap has decided."""
        del self.settlements[: self._settled]
        self._settled = 0
        if self.balance.raised >= self.raised:
            self.raised = 0
        if self.refusal and (
            self.balance.asking == self.refusal or self.balance.raised != self.refusal.raised
        ):
            self.refusal = None
        for draw in self._drawn:
            self.draws.pop(draw, None)
        self._answered += self._drawn
        if len(self._drawn) == DRAWS_LIMIT:
            self.due = 0
        elif self.draws:
            quiet_ms = max(self.time_ms - max(self.balance.changed_ms), POLL_LEAST_MS)
            self.due = min(self.due, now + min(quiet_ms, POLL_MOST_MS) * MILLISECOND_NS)

    def add(self, draw: Draw, now: int) -> None:
        """Take a draw, which the next swap answers unless a recent balance does."""
        if not (self.time_ms and now - self.told_at < RECENT_NS and self._has_some_left(draw)):
            self.draws[draw] = None
        else:
            self._answered.append(draw)

    def read(self) -> None:
        """Grant the draws that need no swap."""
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
        """Keep only the unreserved spending of the settlements that may have been applied."""
        self.settlements[: self._settled] = [
            each._replace(spent=minus(each.spent, each.released), released=NOTHING)
            for each in self.settlements[: self._settled]
        ]

    def stalled(self, why: str) -> None:
        """Merge each task's settlements, so that their number stays bounded during an outage."""
        merged: dict[tuple[Task, bool], Settlement] = {}
        for name, task, spent, released, is_undo in self.settlements[self._settled :]:
            before = merged.get((task, is_undo), Settlement(name, task, NOTHING, NOTHING))
            merged[task, is_undo] = Settlement(
                name, task, plus(spent, before.spent), plus(released, before.released), is_undo
            )
        self.settlements[self._settled :] = merged.values()
        for draw in islice(self.draws, DRAWS_LIMIT):
            draw.task.waits_for = f"the budget of {draw.budget.principal!r}, and for {why}"


def _claimed(asking: Asking | None, claim: Asking) -> Asking:
    """Return who asks, once a partition has found that somebody has to."""
    if asking is None:
        return claim
    patience_ms = ASKING_MS // 4 if claim.partition == asking.partition else ASKING_MS
    is_old = claim.time_ms - asking.time_ms > patience_ms
    return claim if is_old and not asking.is_refused else asking


def _stamped(times_ms: Amounts, moved: Amounts, time_ms: int) -> Amounts:
    return tuple([time_ms if much else then for then, much in zip(times_ms, moved, strict=True)])
