"""The bids by which an attempt was placed. They are stored with it, for `mesh why`."""

from collections.abc import Callable, Sequence

import msgspec

from protocols.scores import MILLION
from protocols.scores import score_of as score_of
from protocols.signals import LotResult
from protocols.wire import encode

LOT, PRICE, QUOTE = "lot", "price", "quote"
WON, LOST = "won", "lost"
NO_BIDDER = "NoBidder"
FORMAT = "protocols.tasks.awards.Award"
BIDS_LIMIT = 16
"""How many bids an award or a dead letter lists."""
AWARDS_LIMIT = 8
"""How many of a task's newest attempts keep their awards."""
SCORE_MOST = 2**63 - 1


class ScoredBid(msgspec.Struct, frozen=True, array_like=True):
    """One bidder's answer, with the arguments and the result of `score_of`.

    Attributes:
        peer: The name of its peer.
        agent: Who has bid behind that peer, or "" if that does not matter.
        outcome: `WON`, `LOST`, or in a few words why it could not win.
        score: -1 if it named no price.
        units: How many slots it offered, of which it won `slots`.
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

    @property
    def name(self) -> str:
        """The bidder as people see it."""
        return f"{self.agent} at {self.peer}" if self.agent else self.peer


class Award(msgspec.Struct, frozen=True, array_like=True):
    """How an attempt was placed: by a `LOT` alone, by standing `PRICE`, or by `QUOTE`.

    The first bid is that of the attempt's host. `awarded` of `units` slots were given out.
    """

    kind: str
    bids: tuple[ScoredBid, ...]
    opened_wall_ns: int
    cleared_wall_ns: int
    units: int = 1
    awarded: int = 1

    def encoded(self) -> bytes:
        """Return the stored form, which many attempts may share."""
        replace = msgspec.structs.replace
        bids = [
            replace(bid, score=SCORE_MOST) if bid.score > SCORE_MOST else bid
            for bid in self.bids[:BIDS_LIMIT]
        ]
        return encode(replace(self, bids=tuple(bids)))


_decoder = msgspec.msgpack.Decoder(Award)


def decoded_award(stored: bytes) -> Award | None:
    """Return an attempt's award, or None if it has no valid one."""
    try:
        award = _decoder.decode(stored)
    except (msgspec.MsgspecError, ValueError):
        return None
    return award if award.bids else None


def award_of_lot(lot: LotResult, winner: bytes, name_of: Callable[[bytes], str]) -> Award:
    """Return the award for the slots that one bidder has won in a lot."""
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


def no_bidder_text(skill: str, bids: Sequence[ScoredBid]) -> str:
    """Return the message of a `NO_BIDDER` dead letter, which lists each host's answer."""
    answers = [
        f"{bid.name}: {bid.outcome}"
        + f" (cost {bid.cost / MILLION:g}, confidence {bid.confidence / MILLION:g})"
        * (bid.score >= 0)
        for bid in bids[:BIDS_LIMIT]
    ]
    if len(bids) > BIDS_LIMIT:
        answers.append(f"and {len(bids) - BIDS_LIMIT} more")
    return (
        f"no host of {skill} made an acceptable bid: {'; '.join(answers)}. Redrive the task when "
        "the hosts or their prices have changed, or submit it with wider limits"
    )
