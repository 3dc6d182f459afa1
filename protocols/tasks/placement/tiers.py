"""Decides which of the ranked sellers of a skill may have the next task in a queue.

Sellers with nearly the same score form a *tier*. At first only the best tier is on the *shortlist*
of those whose slots may be bought and filled. Each further tier joins it once the queue has waited
a little longer, which gives the better sellers time to recall their idle slots from other leaders.
Where dollars are at stake, that wait is as long as they are worth.
"""

from typing import NamedTuple

import msgspec

from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, NEVER, SECOND_NS
from protocols.scores import MILLION, errors_us
from protocols.signals import LotResult, Seller, Shortlist
from protocols.tasks.awards import LOST, PRICE, WON, Award, Claim, ScoredBid
from protocols.tasks.bounds import BidLimits, Worth
from protocols.tasks.placement.ranking import FAILED_BEFORE
from protocols.tasks.state.failures import FAILED_STATUSES
from protocols.tasks.state.task import Task

MARGIN = 8
"""A score is clearly worse than another if it exceeds it by more than one part in this many."""
WAIT_LEAST_NS, WAIT_MOST_NS = 50 * MILLISECOND_NS, 250 * MILLISECOND_NS
"""Between these bounds, the wait for a tier is what its score is better than the next one's."""
WAITS_MOST_NS, WAITS_LONGEST_NS = SECOND_NS, 86_400 * SECOND_NS
"""When all tiers have joined at the latest, without and with dollars at stake."""
FAILURES_LIMIT = 4
"""How many of a task's newest attempts put their sellers last if they have failed."""
CORRECTION_STEP = 10_000
"""The auction is told corrections in these steps, so that it need not hear of every change."""
BUSY = "no free slot"


class Needs(NamedTuple):
    """A task's requirements for sellers: its bid limits, its worth, and where it has failed.

    In `failed`, a seller of None means the whole peer.
    """

    limits: BidLimits | None
    failed: tuple[tuple[bytes, str | None], ...]
    worth: Worth | None = None
    failed_agents: tuple[str, ...] = ()


def needs_of(task: Task, now: int) -> Needs:
    """Return a task's `Needs`: its bid limits, and the sellers to use only as a last resort."""
    attempts = [
        attempt
        for attempt in task.history[-FAILURES_LIMIT:]
        if attempt.status in FAILED_STATUSES and attempt.started_wall >= task.redriven_wall
    ]
    failed = [(attempt.peer, attempt.claim and attempt.claim.seller) for attempt in attempts]
    # Another agent's code may not replay a workflow's steps.
    agents = () if task.steps else tuple([attempt.agent for attempt in attempts])
    if now < task.avoid_until:
        failed += [(peer, None) for peer in task.avoid]
    return Needs(task.bid_limits, tuple(failed), task.envelope.worth, agents)


def band_of(limits: BidLimits) -> int:
    """Return the number, above 0, of the bucket (band) of bid limits that are similar to these.

    Each band has its own pool, so a task that waits for a cheap host does not hold up tasks that
    accept a dear one. A pool for each exact limit would let callers create any number of them.
    """
    cost = 0 if limits.max_cost is None else 1 + limits.max_cost.bit_length()
    return 1 + 11 * cost + limits.min_confidence * 10 // MILLION


class Entry(NamedTuple):
    """A seller in a ranking, with its scored bid.

    The seller may get tasks if the bid's outcome is `LOST` (acceptable, though not the winner) or
    `FAILED_BEFORE` (a last resort).
    """

    peer: bytes
    seller: Seller
    bid: ScoredBid
    claim: Claim | None = None


class Tiers:
    """A pool's sellers, ranked by score, and the shortlist of those that may get tasks so far.

    Attributes:
        admitted: The rank of each seller on the shortlist, by its peer and name.
        capacity: How many slots those sellers have in all.
    """

    def __init__(self, needs: Needs, entries: list[Entry]) -> None:
        self.needs = needs
        self.entries = sorted(entries, key=_order)
        self._waits = _waits([it for it in self.entries if it.bid.outcome in (LOST, FAILED_BEFORE)])
        self._awards: dict[tuple[int, int], bytes] = {}
        self.admitted: dict[tuple[bytes, str | None], int] = {}
        self.shortlist: Shortlist = ()
        self.capacity = 0

    def admit(self, waited_ns: int) -> int:
        """Set the shortlist for a queue that has waited `waited_ns`.

        Returns:
            The waiting time at which the next tier joins the shortlist, or `NEVER`.
        """
        count = sum(wait <= waited_ns for wait in self._waits)
        if count != len(self.admitted):
            entries = self.entries[:count]
            self.admitted = {(it.peer, it.seller.name): rank for rank, it in enumerate(entries)}
            self.capacity = sum(it.seller.slots for it in entries)
            self.shortlist = tuple(
                (it.peer, it.seller.name, _stepped(it.bid.correction)) for it in entries
            )
        return self._waits[count] if count < len(self._waits) else NEVER

    @property
    def is_widened(self) -> bool:
        """Whether the queue has waited so long that sellers beyond the best may get tasks too."""
        return bool(self.admitted) and self._waits[len(self.admitted) - 1] > 0

    @property
    def is_holding_out(self) -> bool:
        """Whether some usable sellers are not on the shortlist yet."""
        return len(self.admitted) < len(self._waits)

    def preference(self, rank: int, delay_us: float) -> tuple[int, float]:
        """Return the sort key for a slot of the seller at `rank`, where a task waits `delay_us`."""
        return self._waits[rank], self.entries[rank].bid.score + delay_us

    def award(self, rank: int, lot: LotResult) -> bytes:
        """Return the encoded `Award` that explains why the seller at `rank` got an attempt."""
        key, replace = (rank, lot.opened_wall_ns), msgspec.structs.replace
        if key not in self._awards:
            bids = [entry.bid for entry in self.entries]
            for better in range(rank):
                if self._waits[better] < self._waits[rank]:
                    bids[better] = replace(bids[better], outcome=BUSY)
            slots = sum(bid.slots for bid in lot.bids if bid.peer == self.entries[rank].peer)
            winner = replace(bids.pop(rank), outcome=WON, slots=slots)
            bids.sort(key=lambda bid: (bid.score < 0, bid.score))
            self._awards[key] = Award(
                PRICE, (winner, *bids), lot.opened_wall_ns, lot.cleared_wall_ns, lot.units,
                lot.awarded,
            ).encoded()  # fmt: skip
        return self._awards[key]


def _stepped(correction: int) -> int:
    return min(correction, MILLION) // CORRECTION_STEP * CORRECTION_STEP


def _order(entry: Entry) -> tuple[bool, bool, int]:
    return entry.bid.outcome != LOST, entry.bid.outcome != FAILED_BEFORE, entry.bid.score


def _waits(entries: list[Entry]) -> list[int]:
    """Return how long a queue must have waited before each of these sorted sellers is used."""
    waits, wait, first = [], 0, 0
    for rank, entry in enumerate(entries):
        if step := _wait_between(entries[first], entry):
            is_long = step > WAIT_MOST_NS or wait > WAITS_MOST_NS
            wait, first = min(wait + step, WAITS_LONGEST_NS if is_long else WAITS_MOST_NS), rank
        waits.append(wait)
    return waits


def _wait_between(best: Entry, other: Entry) -> int:
    if other.bid.outcome != best.bid.outcome:
        return WAIT_MOST_NS
    gap_us = other.bid.score - best.bid.score
    # Measured speed alone makes no tier, just as among hosts without prices.
    is_as_reliable = other.bid.correction * (MARGIN + 1) >= best.bid.correction * MARGIN
    is_alike = is_as_reliable and other.seller.price == best.seller.price
    is_dearer = other.bid.usd_us > best.bid.usd_us or other.bid.error_us > 0
    is_alike = is_alike and other.bid.usd_us * MARGIN <= best.bid.usd_us * (MARGIN + 1)
    if other.bid.is_error_assumed:
        is_alike &= (_errors_us(other.bid) - _errors_us(best.bid)) * MARGIN <= best.bid.score
    elif other.bid.error_us > 0:
        is_alike = False
    if is_alike or gap_us * MARGIN <= best.bid.score:
        return 0
    if is_dearer:
        return max(gap_us * MICROSECOND_NS, WAIT_LEAST_NS)
    return min(max(gap_us * MICROSECOND_NS, WAIT_LEAST_NS), WAIT_MOST_NS)


def _errors_us(bid: ScoredBid) -> int:
    return errors_us(bid.confidence, bid.correction, bid.error_us, bid.failing)
