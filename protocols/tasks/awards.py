"""The bids that decided where an attempt runs. They are stored with the attempt, for `mesh why`."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from mesh.definitions.limits import CATEGORY_LIMIT
from mesh.definitions.quantities import usd_text
from protocols.quotes import TIMED_OUT
from protocols.scores import MILLION
from protocols.scores import score_of as score_of
from protocols.signals import LotResult
from protocols.wire import NAME_LIMIT, encode

LOT, PRICE, QUOTE = "lot", "price", "quote"
WON, LOST = "won", "lost"
DISPROVED, OVERSPENDS = "under min_confidence by its feedback", "over max_cost by its spending"
RULED_OUT = (DISPROVED, OVERSPENDS)
"""The outcomes of bids that are within the caller's limits only until they are corrected."""
BEGUN_ELSEWHERE = "another agent has begun the run"
"""The outcome of a bid that could win otherwise."""
NO_BIDDER = "NoBidder"
BIDS_LIMIT = 16
"""How many bids an award or a dead letter lists."""
AWARDS_LIMIT = 8
"""How many of a task's newest attempts keep their awards."""
SCORE_MOST = 2**63 - 1


class ScoredBid(msgspec.Struct, frozen=True, array_like=True):
    """One bid in an auction, with its score and the figures from which `score_of` computed it.

    Attributes:
        peer: The name of its peer.
        agent: Who has bid behind that peer, or "" if that does not matter.
        outcome: `WON`, `LOST`, or in a few words why it could not win.
        score: -1 if it named no price.
        units: How many slots it offered, of which it won `slots`.
        record: The name of its agent's record, or "" if no record was consulted.
        usd: The billionths of a dollar that it quoted, which were corrected to `expected_usd`.
        bonus: What its confidence was raised by, so that it would be tried.
        error_us: The time that a wrong answer is worth, or -1. `error_usd` is the same in
            billionths of a dollar. It `is_error_assumed` if nobody has stated it.
    """

    peer: str
    agent: str
    outcome: str
    cost: int = 0
    confidence: int = MILLION
    expected_us: int = 0
    multiplier: int = MILLION
    correction: int = MILLION
    delay_us: int = 0
    score: int = -1
    units: int = 1
    slots: int = 0
    record: str = ""
    category: str = ""
    usd: int = 0
    expected_usd: int = 0
    usd_us: int = 0
    error_us: int = -1
    bonus: int = 0
    error_usd: int = 0
    is_error_assumed: bool = False
    failing: int = 0

    @property
    def name(self) -> str:
        """The bidder's display name: ``AGENT at PEER``, or only the peer's name."""
        return f"{self.agent} at {self.peer}" if self.agent else self.peer


class Award(msgspec.Struct, frozen=True, array_like=True):
    """The stored result of the bidding that chose an attempt's peer, with the competing bids.

    `kind` says whether an auction of slots (`LOT`), standing prices (`PRICE`) or quotes for this
    task (`QUOTE`) decided. The first bid is that of the attempt's host. `awarded` of `units` slots
    were given out.
    """

    kind: str
    bids: tuple[ScoredBid, ...]
    opened_wall_ns: int
    cleared_wall_ns: int
    units: int = 1
    awarded: int = 1

    def encoded(self) -> bytes:
        """Return the award as bytes for storage, with at most `BIDS_LIMIT` bids.

        Many attempts may share these bytes.
        """
        replace = msgspec.structs.replace
        bids = [
            replace(bid, score=SCORE_MOST) if bid.score > SCORE_MOST else bid
            for bid in _listed(self.bids)
        ]
        return encode(replace(self, bids=tuple(bids)))


def _listed(bids: Sequence[ScoredBid]) -> Sequence[ScoredBid]:
    """Return the bids that fit. An agent's further hosts make room for its rivals."""
    if len(bids) <= BIDS_LIMIT:
        return bids
    is_idle = [bid.score < 0 and bid.outcome != BEGUN_ELSEWHERE for bid in bids]
    first: dict[str, int] = {}
    for at in sorted(range(len(bids)), key=is_idle.__getitem__):
        first.setdefault(bids[at].record or bids[at].agent, at)
    best = set(first.values())
    kept = sorted(range(len(bids)), key=lambda at: (is_idle[at], at not in best))
    return [bids[at] for at in sorted(kept[:BIDS_LIMIT])]


class Claim(NamedTuple):
    """What the winning bid for an attempt promised: its confidence, duration and dollars.

    The agent's real performance is later compared with these promises.

    Attributes:
        seller: The name of its slots at its peer, or its `bidder_id`.
        agent: The name of its record.
    """

    seller: str
    confidence: int
    agent: str
    category: str = ""
    duration_us: int = 0
    usd: int = 0


_decoder = msgspec.msgpack.Decoder(Award)


def decoded_award(stored: bytes) -> Award | None:
    """Return an attempt's award, or None if it has no valid one."""
    try:
        award = _decoder.decode(stored)
    except (msgspec.MsgspecError, ValueError):
        return None
    return award if award.bids else None


def claim_of(stored: bytes, seller: str) -> Claim | None:
    """Return the winning bid of an encoded award, or None if the winner has no agent record."""
    award = decoded_award(stored)
    if award is None or not (bid := award.bids[0]).record:
        return None
    confidence = min(max(bid.confidence, 0), MILLION)
    agent, category = bid.record[:NAME_LIMIT], bid.category[:CATEGORY_LIMIT]
    return Claim(seller, confidence, agent, category, 0, max(0, bid.usd))


def award_of_lot(lot: LotResult, winner: bytes, name_of: Callable[[bytes], str]) -> Award:
    """Build the `Award` that records why `winner` got slots in an auction, with all its bids."""
    bids = [
        ScoredBid(
            name_of(bid.peer), "", bid.outcome, bid.cost, bid.confidence, bid.expected_us,
            bid.multiplier, MILLION, bid.delay_us,
            score_of(
                bid.expected_us, bid.cost, bid.confidence, bid.multiplier, delay_us=bid.delay_us
            ) if bid.units else -1,
            bid.units, bid.slots,
        )
        for bid in sorted(lot.bids, key=lambda bid: bid.peer != winner)
    ]  # fmt: skip
    return Award(LOT, tuple(bids), lot.opened_wall_ns, lot.cleared_wall_ns, lot.units, lot.awarded)


def _price_in_words(bid: ScoredBid) -> str:
    return f"cost {bid.cost / MILLION:g}" + f", {usd_text(bid.usd / 1e9)}" * bool(bid.usd)


def _correction_in_words(bid: ScoredBid) -> str:
    if bid.outcome == DISPROVED:
        confidence = max(0, bid.confidence * bid.correction // MILLION - bid.bonus)
        return f", which its record corrects to a confidence of {confidence / MILLION:.3g}"
    is_told = bid.outcome == OVERSPENDS and bid.expected_usd > 0
    return f", which its record corrects to {usd_text(bid.expected_usd / 1e9)}" * is_told


def no_bidder_text(skill: str, bids: Sequence[ScoredBid]) -> str:
    """Return the message of a `NO_BIDDER` dead letter, which lists each host's answer."""
    answers = [
        f"{bid.name}: {bid.outcome}"
        + f" ({_price_in_words(bid)}, confidence {bid.confidence / MILLION:g})" * (bid.score >= 0)
        + _correction_in_words(bid)
        for bid in bids[:BIDS_LIMIT]
    ]
    if len(bids) > BIDS_LIMIT:
        answers.append(f"and {len(bids) - BIDS_LIMIT} more")
    fading = ". An agent that its record rules out gets another chance when that has faded"
    advice = (
        "Redrive the task when the hosts or their prices have changed, or submit it with wider "
        "limits"
    )
    if late := next((bid for bid in bids if TIMED_OUT in bid.outcome), None):
        advice = (
            f"The quote handler of {late.agent} for {skill} keeps timing out: make it faster, or "
            "raise the `timeout` of its `@agent.quote`, or a command's `quote_timeout`. Then "
            "redrive the task"
        )
    return (
        f"no host of {skill} made an acceptable bid: {'; '.join(answers)}. {advice}"
    ) + fading * any(bid.outcome in RULED_OUT for bid in bids)


def declined_text(agent: str, bids: Sequence[ScoredBid]) -> str:
    """Return the error message of a task that the only agent which may run it has declined."""
    outcomes = ", ".join(sorted({bid.outcome for bid in bids if bid.agent}))
    return f"the agent {agent} made no acceptable bid ({outcomes})"
