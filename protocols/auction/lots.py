"""An issuer's state: its demands, the lots that it has opened, and the slots that it holds."""

from collections.abc import Iterator

from protocols.auction.events import BidSummary, LotCleared
from protocols.auction.messages import Award, Candidate, Invite, Opened
from protocols.auction.sealed_bids import SealedBids
from protocols.machine import Now
from protocols.signals import LotBid, LotResult, Shortlist

WON, LOST, SILENT, UNREVEALED, DECLINED = "won", "lost", "silent", "unrevealed", "declined: "


Key = tuple[str, str, tuple[str, ...], int]
"""What identifies a demand: its skill, version, required labels and band."""


class Demand:
    """How many slots of one skill an issuer wants, and the lot that is open for them.

    Attributes:
        key: (skill, version, required labels, band); version "" for any.
        requests: how often a task is expected to ask the issuer to record steps.
        own_share: the part of a task's duration, in millionths, that is not spent on that.
        priority, urgent: as in `SlotsWanted`.
        failures: how many lots in a row have won too few slots.
        retry_at: no lot is opened before this instant; None if one may be.
        last_attempt: when the last lot ended.
        has_vacancy: whether a bidder announced a vacancy while the lot was open.
        avoid: peers that are not invited before `avoid_until`, if others host the skill.
    """

    __slots__ = (
        "avoid",
        "avoid_until",
        "estimate_us",
        "failures",
        "has_vacancy",
        "key",
        "last_attempt",
        "lot",
        "own_share",
        "priority",
        "requests",
        "retry_at",
        "shortlist",
        "trace",
        "units",
        "urgent",
    )

    def __init__(self, key: Key) -> None:
        self.key = key
        self.units = 0
        self.estimate_us = 0
        self.requests = 0
        self.priority = self.urgent = 0
        self.own_share = 1_000_000
        self.trace = ""
        self.lot: Lot | None = None
        self.failures = 0
        self.retry_at: int | None = None
        self.last_attempt = 0
        self.has_vacancy = False
        self.avoid: tuple[bytes, ...] = ()
        self.avoid_until = 0
        self.shortlist: Shortlist | None = None

    @property
    def skill(self) -> tuple[str, str]:
        """The name and version of the skill for which slots are wanted."""
        return self.key[:2]

    @property
    def hosts(self) -> frozenset[bytes] | None:
        """The peers on the demand's shortlist, or None if it has no shortlist."""
        return None if self.shortlist is None else frozenset(each[0] for each in self.shortlist)

    @property
    def requires(self) -> tuple[str, ...]:
        """The labels that a bidder must have."""
        return self.key[2]


class Shared:
    """The slots of one demand that an issuer has recently given up for other, waiting issuers.

    Attributes:
        slots: how many slots it has agreed to return.
        given_at: when the last of them was recalled.
        rests_until: no lot is opened for the demand before this instant.
    """

    __slots__ = ("given_at", "rests_until", "slots")

    def __init__(self) -> None:
        self.slots = 0
        self.given_at = 0
        self.rests_until = 0


class Lot(SealedBids[Opened]):
    """The issuer's state of one lot for slots, from invitation until every winner has answered.

    Attributes:
        shortlisted: the sellers that each bidder may bid for; `sellers` has the one that it chose.
        winners: the slots awarded to each bidder. It does not decrease when slots are lost.
        unanswered: winners whose `Accept` is awaited.
        limits: for each bidder that forfeited slots, how many of its units still count.
        unasked: in a pair, the other bidder, which is invited once the issuer has sealed its bid.
        is_extended: whether the window was extended for distant candidates, as nobody had bid.
        is_pair: whether at most one peer other than the issuer is invited.
    """

    __slots__ = (
        "award",
        "expires_at",
        "invite",
        "is_extended",
        "is_pair",
        "key",
        "limits",
        "opened_at",
        "opened_wall_ns",
        "sellers",
        "shortlisted",
        "trace",
        "unanswered",
        "unasked",
        "winners",
    )

    def __init__(self, me: bytes, invite: Invite, key: Key, trace: str, now: Now) -> None:
        super().__init__()
        self.unasked: tuple[bytes, ...] = ()
        self.put(me, invite)
        self.key = key
        self.trace = trace
        self.opened_at, self.opened_wall_ns = now.monotonic_ns, now.wall_ns
        self.is_extended = False
        self.shortlisted: dict[bytes, list[str]] = {}
        self.sellers: dict[bytes, str | None] = {}
        self.winners: dict[bytes, int] = {}
        self.unanswered: dict[bytes, None] = {}
        self.limits: dict[bytes, int] = {}
        self.award: Award | None = None
        self.expires_at = 0

    def put(self, me: bytes, invite: Invite) -> None:
        """Set the lot's invitation and candidates. It may be replaced until others are invited."""
        self.invite = invite
        self.invited = frozenset(candidate.peer for candidate in invite.candidates)
        others = tuple(c.peer for c in invite.candidates if c.peer != me)
        self.is_pair = len(others) <= 1
        self.unasked = others if self.is_pair and me in self.invited else ()

    @property
    def id(self) -> str:
        """The lot's name."""
        return self.invite.lot

    @property
    def candidates(self) -> tuple[Candidate, ...]:
        """The invited peers, with their multipliers."""
        return self.invite.candidates

    def silent(self) -> list[bytes]:
        """Return the candidates that were asked, and have neither bid nor declined."""
        asked = (each.peer for each in self.candidates if each.peer not in self.unasked)
        return [it for it in asked if it not in self.commitments and it not in self.declines]

    def story(self, now: Now) -> LotCleared:
        """Build the lot's report: each candidate's bid, and what the latest award gives it."""
        winners = () if self.award is None else self.award.winners
        won = {winner.bidder: winner.slots for winner in winners}
        return LotCleared(
            self.id,
            self.invite.skill,
            self.invite.version,
            self.invite.units,
            sum(won.values()),
            tuple(
                self._summary(candidate, won.get(candidate.peer, 0))
                for candidate in self.candidates
            ),
            self.opened_wall_ns,
            now.wall_ns,
            self.trace,
        )

    def result(self, story: LotCleared) -> LotResult:
        """Convert the lot's report to the `LotResult` that is stored with a task's attempts."""
        bids = [
            LotBid(
                bid.bidder, bid.outcome, bid.units, bid.slots_won, bid.first_completion_us,
                bid.first_cost, bid.confidence, bid.multiplier, candidate.delay_us,
            )
            for bid, candidate in zip(story.bids, self.candidates, strict=True)
        ]  # fmt: skip
        return LotResult(
            tuple(bids), story.opened_wall_ns, story.cleared_wall_ns, story.units, story.awarded
        )

    def _summary(self, candidate: Candidate, won: int) -> BidSummary:
        peer = candidate.peer
        bid = self.opened.get(peer)
        if peer in self.declines:
            outcome = DECLINED + self.declines[peer]
        elif peer not in self.commitments:
            outcome = SILENT
        elif bid is None:
            outcome = UNREVEALED
        else:
            outcome = WON if won else LOST
        if bid is None or not bid.schedule:
            return BidSummary(peer, 0, 0, 0, 0, candidate.multiplier, won, outcome)
        first = bid.schedule[0]
        return BidSummary(
            peer,
            len(bid.schedule),
            first.completion_us,
            first.cost,
            first.confidence,
            candidate.multiplier,
            won,
            outcome,
        )


class Holding:
    """The slots that an issuer holds at one bidder from one lot.

    Attributes:
        is_accepted: whether the bidder has confirmed them.
        owed: how many of them were recalled, and must be returned when their tasks end.
        is_for_equal: whether they were last recalled for an issuer of the same priority.
    """

    __slots__ = ("bidder", "is_accepted", "is_for_equal", "key", "lot", "owed", "slots")

    def __init__(self, lot: str, bidder: bytes, key: Key) -> None:
        self.lot = lot
        self.bidder = bidder
        self.key = key
        self.slots = 0
        self.owed = 0
        self.is_accepted = self.is_for_equal = False


class Holdings:
    """All slots that an issuer holds, by lot and bidder, with their total for each demand."""

    def __init__(self) -> None:
        self._held: dict[tuple[str, bytes], Holding] = {}
        self._sums: dict[Key, int] = {}

    def __len__(self) -> int:
        return len(self._held)

    def __iter__(self) -> Iterator[Holding]:
        return iter(tuple(self._held.values()))

    def get(self, lot: str, bidder: bytes) -> Holding | None:
        """Return the slots held at `bidder` from `lot`, or None if there are none."""
        return self._held.get((lot, bidder))

    def of(self, bidder: bytes) -> list[Holding]:
        """Return the holdings at one bidder, from all lots."""
        return [holding for holding in self._held.values() if holding.bidder == bidder]

    def sum(self, key: Key) -> int:
        """Return how many slots the issuer holds for a demand, at all bidders together."""
        return self._sums.get(key, 0)

    def owed(self, key: Key) -> int:
        """Return how many of a demand's slots were recalled, and have yet to be returned."""
        return sum(holding.owed for holding in self._held.values() if holding.key == key)

    def add(self, lot: str, bidder: bytes, key: Key, slots: int) -> Holding:
        """Add won slots to a holding and return it. It is unconfirmed until the bidder accepts."""
        assert slots > 0, "only slots that were won are held"
        holding = self._held.get((lot, bidder))
        if holding is None:
            holding = self._held[(lot, bidder)] = Holding(lot, bidder, key)
        holding.slots += slots
        holding.is_accepted = False
        self._sums[key] = self._sums.get(key, 0) + slots
        return holding

    def take(self, holding: Holding, slots: int) -> None:
        """Remove returned or lost slots from a holding, and delete the holding if it is empty."""
        assert 0 < slots <= holding.slots, "only slots that are held are taken away"
        holding.slots -= slots
        holding.owed = max(0, holding.owed - slots)
        if not holding.slots:
            del self._held[(holding.lot, holding.bidder)]
        self._sums[holding.key] -= slots
        if not self._sums[holding.key]:
            del self._sums[holding.key]

    def check(self) -> None:
        """Assert that no holding is empty, and that each demand's total matches its holdings."""
        sums: dict[Key, int] = {}
        for (lot, bidder), holding in self._held.items():
            assert holding.slots > 0, "held-slots-add-up: an empty holding is kept"
            assert 0 <= holding.owed <= holding.slots, "held-slots-add-up: more is owed than held"
            assert (holding.lot, holding.bidder) == (lot, bidder), "held-slots-add-up: misfiled"
            sums[holding.key] = sums.get(holding.key, 0) + holding.slots
        assert sums == self._sums, "held-slots-add-up: the sum by skill is wrong"
