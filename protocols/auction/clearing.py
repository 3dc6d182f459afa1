"""Commitments and clearing: the pure functions by which every bidder can check an award.

A commitment binds a bidder to a schedule without showing it. Clearing computes the winners from the
revealed schedules. The score of a unit is the expected time to a success in microseconds:

    (completion_us * multiplier // 10**6 + delay_us + cost) * 10**6 // max(confidence, 10**4)

`delay_us` is the round trip to the bidder, as the invitation states it. One unit of account weighs
as much as a second, and a confidence of c means 1/c expected attempts. Each further slot at one
bidder adds an eighth to its score. So peers that are nearly as fast as each other share a lot,
where a microsecond of difference would otherwise give all of it to one of them. The units of all
valid bids are sorted by (adjusted score, index, H(seed, bidder)), and the first ones win. All
arithmetic is in integers, so every bidder that recomputes the clearing gets the same result.

Laws (`tests/verification/properties/test_auction_clearing.py`): the order of bids is
irrelevant; min(units, offered) are awarded; a bidder's i-th unit wins only after
its (i-1)-th; improving a bid never loses units; a lower limit for one bidder
never takes units from another.

`delay_us` is 0 for the issuer itself. For any other peer it is not measured: it is `link_us` (500
microseconds), plus `request_us` for each time that a task is expected to record steps.
"""

import hashlib
from collections.abc import Iterable, Mapping

from protocols.auction.messages import (
    UNITS_PER_BID_LIMIT,
    Award,
    Invite,
    Opened,
    Sealed,
    Unit,
    Winner,
)
from protocols.quotes import Quote
from protocols.scores import MILLION as MILLION
from protocols.scores import score_of
from protocols.wire import encode

COMMITMENT_DOMAIN = "stigmesh/auction.commitment/1"
TIE_BREAK_DOMAIN = b"stigmesh/auction.tie-break/1"
NONCE_BYTES = 32
SEED_BYTES = 32

SPREAD = 8
"""The i-th slot of one bidder (from 0) counts (SPREAD + i) / SPREAD times its score."""


def commitment(lot: str, bidder: bytes, nonce: bytes, schedule: tuple[Unit | Quote, ...]) -> bytes:
    """Return the 32-byte hash with which a bidder commits to a schedule.

    It is SHA-256 over the canonical encoding of (domain, lot, bidder, nonce, schedule). The lot's
    name identifies its issuer, and the bidder is hashed too, so a commitment can neither be
    replayed in another lot nor copied by another bidder. The nonce has 32 secret bytes, so that a
    short schedule cannot be guessed.
    """
    sealed = [each.sealed if isinstance(each, Quote) else each for each in schedule]
    return hashlib.sha256(encode((COMMITMENT_DOMAIN, lot, bidder, nonce, sealed))).digest()


def opens(lot: str, sealed: bytes, opened: Opened) -> bool:
    """Return whether the revealed bid `opened` matches the commitment `sealed`."""
    return commitment(lot, opened.bidder, opened.nonce, opened.schedule) == sealed


def tie_break(seed: bytes, bidder: bytes) -> bytes:
    """Return the hash that ranks a bidder among equal offers. The seed is fixed before any bid."""
    return hashlib.sha256(TIE_BREAK_DOMAIN + seed + bidder).digest()


def score(unit: Unit, multiplier: int, delay_us: int = 0) -> int:
    """Return the expected microseconds until a task succeeds in this slot. Lower is better."""
    return score_of(unit.completion_us, unit.cost, unit.confidence, multiplier, MILLION, delay_us)


def scores(schedule: tuple[Unit, ...], multiplier: int, delay_us: int = 0) -> list[int] | None:
    """Return the score of each unit, or None if the schedule is invalid.

    A schedule is invalid if it is empty or too long, or if its scores decrease anywhere.
    """
    if not 0 < len(schedule) <= UNITS_PER_BID_LIMIT:
        return None
    if schedule[0] == schedule[-1] and schedule.count(schedule[0]) == len(schedule):
        return [score(schedule[0], multiplier, delay_us)] * len(schedule)
    result = [score(unit, multiplier, delay_us) for unit in schedule]
    if any(result[i] > result[i + 1] for i in range(len(result) - 1)):
        return None
    return result


def clear(
    units: int,
    multipliers: Mapping[bytes, int],
    seed: bytes,
    opened: Iterable[Opened],
    limits: Mapping[bytes, int],
    delays: Mapping[bytes, int] | None = None,
) -> tuple[Winner, ...]:
    """Award a lot's slots to the best-scoring units, and return the winners sorted by bidder.

    Args:
        units: how many slots the lot has.
        multipliers: each invited bidder's multiplier, in millionths. Other bids are ignored.
        seed: the invitation's tie-break seed.
        opened: reveals that match their commitments, at most one per bidder.
        limits: how many units of a bidder's schedule count, if it has forfeited some.
        delays: the round trip to each bidder in microseconds; 0 for a bidder that is missing.
    """
    offers: list[tuple[int, int, bytes, bytes]] = []
    for bid in opened:
        multiplier = multipliers.get(bid.bidder)
        if multiplier is None:
            continue
        ranked = scores(bid.schedule, multiplier, (delays or {}).get(bid.bidder, 0))
        if ranked is None:
            continue
        tie = tie_break(seed, bid.bidder)
        count = min(len(ranked), limits.get(bid.bidder, len(ranked)), units)
        offers.extend(
            (ranked[index] * (SPREAD + index) // SPREAD, index, tie, bid.bidder)
            for index in range(count)
        )
    offers.sort()
    won: dict[bytes, int] = {}
    for _, _, _, bidder in offers[:units]:
        won[bidder] = won.get(bidder, 0) + 1
    return tuple(Winner(bidder, won[bidder]) for bidder in sorted(won))


def multipliers_of(invite: Invite) -> dict[bytes, int]:
    """Return the multiplier of each invited peer, by peer id."""
    return {candidate.peer: candidate.multiplier for candidate in invite.candidates}


def delays_of(invite: Invite) -> dict[bytes, int]:
    """Return the round trip that the invitation assumes for each peer, in microseconds."""
    return {candidate.peer: candidate.delay_us for candidate in invite.candidates}


def contradiction(invite: Invite, book: tuple[Sealed, ...] | None, award: Award) -> str | None:
    """Return how an award contradicts its invitation, book or clearing, or None if it is valid.

    This reports only what no honest issuer can send, whichever messages were lost. So a missing
    reveal is not a contradiction.

    Args:
        invite: the invitation as this bidder got it.
        book: the book as this bidder got it, None if it never came.
        award: the award to check.
    """
    if book is not None and award.sealed != book:
        return "award changes the book"
    sealed = {line.bidder: line.commitment for line in award.sealed}
    if len(sealed) != len(award.sealed):
        return "book lists a bidder twice"
    multipliers = multipliers_of(invite)
    if any(bidder not in multipliers for bidder in sealed):
        return "book lists a peer that was not invited"
    if len({bid.bidder for bid in award.opened}) != len(award.opened):
        return "award lists a bid twice"
    for bid in award.opened:
        if bid.bidder not in sealed or not opens(award.lot, sealed[bid.bidder], bid):
            return "award holds a bid that does not match the book"
    limits = {line.bidder: line.slots for line in award.limits}
    winners = clear(invite.units, multipliers, invite.seed, award.opened, limits, delays_of(invite))
    if winners != award.winners:
        return "award does not follow from the book"
    return None
