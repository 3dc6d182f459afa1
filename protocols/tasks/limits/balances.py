"""The value of a budget's register, and how its leader applies the changes that peers send."""

from typing import Annotated, NamedTuple

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.tasks.bounds import (
    NOTHING,
    Amount,
    Amounts,
    Budget,
    Shortage,
    minus,
    plus,
    shortage_of,
)
from protocols.tasks.routing.registers import decoded

DEADLOCK_MS = 60_000
"""If nothing is settled for this long, a draw gives up if a reservation may be waiting for it. So
it does if nothing was renewed either, because a lost leader can leave an amount reserved."""
ABANDONED_MS = 900_000
"""Any other draw does after this long. A run's own tasks do not renew what they hold of it."""
ASKING_MS = 60_000
"""If no task of the asking partition has drawn for this long, another partition may ask."""
DRAWS_LIMIT = 1024
"""The maximum number of demands in one change, and of the draws that it grants."""

Signed = Annotated[
    tuple[Annotated[int, msgspec.Meta(ge=-AMOUNT_LIMIT, le=AMOUNT_LIMIT)], ...],
    msgspec.Meta(min_length=len(NOTHING), max_length=len(NOTHING)),
]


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
    part of `spent` that undo steps have caused. `booked` is the part for which the ledger has the
    bill, so the rest is the balance from before the ledger. `baseline` is the ledger's sum at the
    last reset. At `renewed_ms`, some task still held a reservation. `unpriced_baseline` is to the
    ledger's counts of unpriced things what `baseline` is to its sum, by a digest of each name.
    """

    spent: Amounts = NOTHING
    held: Amounts = NOTHING
    raised: Amount = 0
    since_ms: Amount = 0
    changed_ms: Amounts = NOTHING
    undo_spent: Amounts = NOTHING
    asking: Asking | msgspec.UnsetType = msgspec.UNSET
    booked: Amounts | msgspec.UnsetType = msgspec.UNSET
    baseline: Amounts | msgspec.UnsetType = msgspec.UNSET
    renewed_ms: Amount | msgspec.UnsetType = msgspec.UNSET
    unpriced_baseline: dict[str, int] | msgspec.UnsetType = msgspec.UNSET


class Demand(NamedTuple):
    """What equal draws want. `may_block` if a reservation may in turn be waiting for them."""

    budget: Budget
    need: Amounts
    is_new: bool
    may_block: bool
    partition: int


class Verdict(NamedTuple):
    """How many equal draws are granted. The others are refused with a shortage, or else wait."""

    granted: Amount
    shortage: Shortage | None


class Change(msgspec.Struct, frozen=True, omit_defaults=True):
    """What to add to the fields of a `Balance`, and then how many draws make each demand."""

    spent: Signed = NOTHING
    released: Amounts = NOTHING
    undo_spent: Signed = NOTHING
    booked: Signed = NOTHING
    raised: Amount = 0
    refusal: Asking | None = None
    demands: Annotated[tuple[tuple[Demand, Amount], ...], msgspec.Meta(max_length=DRAWS_LIMIT)] = ()
    renews: bool = False

    @property
    def only_reads(self) -> bool:
        """Whether it adds and reserves nothing, so that repeating it does no harm."""
        needs = [demand.need for demand, _ in self.demands]
        return all(each == NOTHING for each in (self.spent, self.released, *needs))


def balance_in(value: bytes | None) -> Balance:
    """Return the balance in a register. An invalid one counts as empty."""
    return decoded(value, Balance, Balance())


def applied(before: Balance, change: Change, time_ms: int) -> tuple[Balance, list[Verdict]]:
    """Return the balance after a change, and a verdict for each of its demands."""
    spent, held = plus(before.spent, change.spent), minus(before.held, change.released)
    raised, undone = max(before.raised, change.raised), plus(before.undo_spent, change.undo_spent)
    changed_ms = stamped(before.changed_ms, minus(before.held, held), time_ms)
    asking = change.refusal or before.asking or None
    asking = asking if asking and asking.raised == raised else None
    renewed_ms = time_ms if change.renews and held != NOTHING else before.renewed_ms
    is_in_use = time_ms - (renewed_ms or 0) <= DEADLOCK_MS
    verdicts, room = [], DRAWS_LIMIT
    for (budget, need, is_new, may_block, partition), count in change.demands:
        counted, granted, short = budget.counted(raised, spent, undone), 0, None
        while granted < min(count, room) and not (
            short := shortage_of(budget, raised, counted, held, need, is_new)
        ):
            held, changed_ms = plus(held, need), stamped(changed_ms, need, time_ms)
            granted += 1
        room -= granted
        patience_ms = ABANDONED_MS if (is_in_use or budget.run) and not may_block else DEADLOCK_MS
        if short and not short.is_final and time_ms - changed_ms[short.unit] <= patience_ms:
            short = None
        if short and budget.asks_for_calls and budget.asks_for(short.unit):
            asking = _claimed(asking, Asking(raised, partition, time_ms))
        verdicts.append(Verdict(granted, short))
    after = replace(
        before, spent=spent, held=held, raised=raised, changed_ms=changed_ms, undo_spent=undone,
        asking=asking or msgspec.UNSET, renewed_ms=renewed_ms,
    )  # fmt: skip
    if change.booked != NOTHING:
        after = replace(after, booked=plus(before.booked or NOTHING, change.booked))
    if not (before.since_ms or change.only_reads):
        after = replace(after, since_ms=time_ms)
    return after, verdicts


def _claimed(asking: Asking | None, claim: Asking) -> Asking:
    """Return who asks, once a partition has found that somebody has to."""
    if asking is None:
        return claim
    patience_ms = ASKING_MS // 4 if claim.partition == asking.partition else ASKING_MS
    is_old = claim.time_ms - asking.time_ms > patience_ms
    return claim if is_old and not asking.is_refused else asking


def stamped(times_ms: Amounts, moved: Amounts, time_ms: int) -> Amounts:
    """Return `Balance.changed_ms` after an amount was reserved or settled."""
    return tuple(
        [max(then, time_ms) if much else then for then, much in zip(times_ms, moved, strict=True)]
    )
