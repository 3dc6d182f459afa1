"""Local reputation: what a peer's words have been worth to this one.

Nothing here is gossiped, and nothing is for ever: each kept promise takes a
lapse back, and a new boot starts clean.

In a lot for slots, the issuer multiplies a peer's claimed duration by its *multiplier*, which is
the moving average of actual over claimed duration, between ½ and 4. Missing answers, unrevealed
bids and forfeits can triple it. Agents that state prices are judged by their records.

Bidders in turn decline an issuer as `distrusted` for a while if it sent a wrong award or none.
"""

from protocols.auction.clearing import MILLION
from protocols.auction.parameters import ESTIMATE_UNKNOWN_US, REPUTATIONS_LIMIT
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant

Skill = tuple[str, str]
"""Name and version."""
RATIO_LEAST = MILLION // 2
RATIO_MOST = 4 * MILLION
RATIO_WEIGHT = 8
"""An observation moves the ratio by one part in so many."""
RATIOS_LIMIT = 64
"""Skills of one peer whose ratio is remembered; the one least lately seen makes room."""
LAPSES_LIMIT = 8
SHUN_FIRST_NS = 50 * MILLISECOND_NS
SHUN_MOST_NS = 5 * SECOND_NS


class Reputation:
    """What is remembered of one peer.

    Attributes:
        ratios: actual over claimed duration by skill and version, millionths. A peer may be
            quick at one and slow at another, and says so of each.
        lapses: promises not kept, less those kept since.
        shunned_until: passed over before this instant, while there are others.
        is_distant: its bids arrive after the usual window has closed.
        passed_over: the last lot that did not wait for it, and when its usual window ended.
        omissions: awards of its that left out a reveal which was seen here. Loss
            looks the same, so they are shown, and have no consequence.
    """

    __slots__ = ("is_distant", "lapses", "omissions", "passed_over", "ratios", "shunned_until")

    def __init__(self) -> None:
        self.ratios: dict[Skill, int] = {}
        self.lapses = 0
        self.shunned_until: Instant | None = None
        self.omissions = 0
        self.is_distant = False
        self.passed_over: tuple[str, Instant] = ("", 0)

    def multiplier(self, skill: Skill) -> int:
        """What this peer's claims for a skill are multiplied by, millionths."""
        return self.ratios.get(skill, MILLION) * (4 + self.lapses) // 4

    def shunned(self, now: Instant) -> bool:
        """Whether the peer is to be passed over."""
        return self.shunned_until is not None and now < self.shunned_until


class Reputations:
    """The reputation of every peer that has one; the oldest are forgotten first."""

    def __init__(self) -> None:
        self._of: dict[bytes, Reputation] = {}
        self._neutral = Reputation()

    def __len__(self) -> int:
        return len(self._of)

    def of(self, peer: bytes) -> Reputation:
        """The reputation of a peer, to read."""
        return self._of.get(peer, self._neutral)

    def lapse(self, peer: bytes, now: Instant) -> None:
        """The peer did not do what it had undertaken."""
        reputation = self._own(peer)
        pause = min(SHUN_FIRST_NS << reputation.lapses, SHUN_MOST_NS)
        reputation.lapses = min(reputation.lapses + 1, LAPSES_LIMIT)
        reputation.shunned_until = now + pause

    def keep(self, peer: bytes) -> None:
        """The peer did what it had undertaken."""
        reputation = self._of.get(peer)
        if reputation is not None:
            reputation.lapses = max(0, reputation.lapses - 1)
            reputation.shunned_until = None

    def answer(self, peer: bytes) -> None:
        """The peer is there after all, if late: it may be asked again."""
        reputation = self._of.get(peer)
        if reputation is not None:
            reputation.shunned_until = None

    def set_distant(self, peer: bytes, is_distant: bool) -> None:
        """Record whether a lot has to be extended for the peer's bid to arrive."""
        if self.of(peer).is_distant != is_distant:
            self._own(peer).is_distant = is_distant

    def pass_over(self, peer: bytes, lot: str, window_ends: Instant) -> None:
        """A lot has closed early, without waiting for this distant peer."""
        self._own(peer).passed_over = (lot, window_ends)

    def came_late(self, peer: bytes, lot: str, now: Instant) -> None:
        """A bid has missed its lot. The peer is distant, unless that lot only closed early."""
        passed_lot, window_ends = self.of(peer).passed_over
        self.set_distant(peer, lot != passed_lot or now > window_ends)

    def omit(self, peer: bytes) -> None:
        """An award of the peer's left out a reveal that was seen here."""
        self._own(peer).omissions += 1

    def observe(self, peer: bytes, skill: Skill, claimed_us: int, actual_us: int) -> None:
        """A task took so long where so much had been claimed."""
        if claimed_us <= 0 or actual_us < 0:
            return
        reputation = self._own(peer)
        seen = min(max(actual_us * MILLION // claimed_us, RATIO_LEAST), RATIO_MOST)
        if claimed_us == ESTIMATE_UNKNOWN_US and skill not in reputation.ratios:
            seen = MILLION  # Nobody knew the duration yet, so this bid was no claim.
        ratio = reputation.ratios.pop(skill, MILLION)
        ratio += (seen - ratio) // RATIO_WEIGHT
        assert RATIO_LEAST <= ratio <= RATIO_MOST, "a mean stays among its terms"
        if len(reputation.ratios) >= RATIOS_LIMIT:
            del reputation.ratios[next(iter(reputation.ratios))]
        reputation.ratios[skill] = ratio

    def renew(self, peer: bytes) -> None:
        """The peer has a new boot: its lapses are forgiven, its speed is remembered."""
        reputation = self._of.get(peer)
        if reputation is not None:
            reputation.lapses = 0
            reputation.shunned_until = None

    def forget(self, peer: bytes) -> None:
        """Drop the reputation of a peer that gossip has forgotten."""
        self._of.pop(peer, None)

    def _own(self, peer: bytes) -> Reputation:
        reputation = self._of.get(peer)
        if reputation is None:
            if len(self._of) >= REPUTATIONS_LIMIT:
                del self._of[next(iter(self._of))]
            reputation = self._of[peer] = Reputation()
        return reputation
