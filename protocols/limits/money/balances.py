"""The value of a budget's register, and how its leader applies the changes that peers send."""

from typing import Annotated, NamedTuple

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.limits.money.shortages import Shortage, shortage_of
from protocols.limits.money.sums import Sums
from protocols.tasks.bounds import NOTHING, Amount, Amounts, Budget, minus, plus
from protocols.tasks.messages import PARTITIONS_LIMIT
from protocols.tasks.rows.tables import decoded
from protocols.wire import CountField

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
Source = Annotated[int, msgspec.Meta(ge=0, lt=PARTITIONS_LIMIT)]
Instant = tuple[CountField, CountField]
"""A partition's term, and a number that rises within it."""


class Asking(NamedTuple):
    """Which partition asks people to raise a chain's budget, so that only one question is asked.

    Attributes:
        raised: How many times the budget had been raised before this question.
        partition: The partition that asks. Its tasks still waited for the answer at `time_ms`.
        is_refused: People have not approved.
    """

    raised: Amount
    partition: int
    time_ms: Amount
    is_refused: bool = False


class Balance(msgspec.Struct, frozen=True):
    """What has been spent and reserved of a budget, as stored in the budget's register.

    Attributes:
        since_ms: When the register was created, in its partition's time.
        changed_ms: For each unit, when an amount was last reserved or settled.
        undo_spent: The part of `spent` that undo steps have caused.
        booked: The part of `spent` for which the ledger has the bill. The rest is the balance from
            before the ledger.
        baseline: The ledger's sum at the last reset.
        renewed_ms: The last time at which some task was known to hold a reservation.
        unpriced_baseline: The ledger's counts of unpriced things at the last reset, by a digest of
            each name.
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
    """A request to reserve the amount `need` from a budget.

    Tasks that ask for identical reservations (*draws*) share one demand. `may_block` says that an
    existing reservation may itself be waiting for these draws.
    """

    budget: Budget
    need: Amounts
    is_new: bool
    may_block: bool
    partition: int


class Verdict(NamedTuple):
    """The answer to a `Demand`: how many of its identical budget reservations are granted.

    The others are refused if `shortage` is set, and otherwise have to wait.
    """

    granted: Amount
    shortage: Shortage | None


class Statement(NamedTuple):
    """A partition's subtotal of a budget (`subtotals.py`), as its leader tells the register.

    Attributes:
        term: That leader's term, in which it numbers the subtotal's statements.
        opened: When the subtotal started at zero.
        revision: How many changes of its row the sums include.
    """

    partition: Source
    term: CountField
    opened: Instant
    number: CountField
    revision: CountField
    sums: Sums


class Change(msgspec.Struct, frozen=True, omit_defaults=True):
    """An update that a peer sends to the leader that stores a budget's balance.

    It has the statements of partitions, the amounts that were spent and released outside any
    subtotal, and the new requests for reservations, each with the number of tasks that make it.
    `sources` has, for each of those, the partition in whose subtotal it counts.
    """

    spent: Signed = NOTHING
    released: Amounts = NOTHING
    undo_spent: Signed = NOTHING
    booked: Signed = NOTHING
    raised: Amount = 0
    refusal: Asking | None = None
    demands: Annotated[tuple[tuple[Demand, Amount], ...], msgspec.Meta(max_length=DRAWS_LIMIT)] = ()
    renews: bool = False
    statements: Annotated[tuple[Statement, ...], msgspec.Meta(max_length=PARTITIONS_LIMIT)] = ()
    sources: Annotated[tuple[Source | None, ...], msgspec.Meta(max_length=DRAWS_LIMIT)] = ()

    @property
    def only_reads(self) -> bool:
        """Whether this change spends, releases and reserves nothing, and so is safe to repeat."""
        needs = [demand.need for demand, _ in self.demands]
        return all(each == NOTHING for each in (self.spent, self.released, *needs))


def balance_in(value: bytes | None) -> Balance:
    """Decode a register's value as a `Balance`. A missing or invalid value gives an empty one."""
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
    """Return a budget's time of last change for each unit, after the amounts `moved` have changed.

    The time becomes `time_ms` for each unit in which `moved` is not zero, and never goes back.
    """
    return tuple(
        [max(then, time_ms) if much else then for then, much in zip(times_ms, moved, strict=True)]
    )
