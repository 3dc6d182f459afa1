"""Local reputation: how well other peers have kept their promises to this one.

Reputations are not gossiped, and no penalty is permanent. A broken promise is a *lapse*. Each kept
promise cancels one lapse, and a peer's restart cancels all of them.

In a lot for slots, the issuer multiplies a peer's claimed duration by its *multiplier*, which is
the moving average of actual over claimed duration, between ½ and 4. Missing answers, unrevealed
bids and forfeits can triple it. Agents that state prices are judged by their records.

Bidders in turn decline an issuer as `distrusted` for a while if it sent a wrong award or none.
"""

from protocols.auction.clearing import MILLION
from protocols.auction.parameters import ESTIMATE_UNKNOWN_US, REPUTATIONS_LIMIT
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant

Skill = tuple[str, str]
"""A skill's name and version."""
RATIO_LEAST = MILLION // 2
RATIO_MOST = 4 * MILLION
RATIO_WEIGHT = 8
"""Each observation has a weight of 1 / `RATIO_WEIGHT` in the moving average."""
RATIOS_LIMIT = 64
"""The most skills of one peer whose ratio is kept. The least recently observed is evicted."""
LAPSES_LIMIT = 8
SHUN_FIRST_NS = 50 * MILLISECOND_NS
SHUN_MOST_NS = 5 * SECOND_NS


class Reputation:
    """What this peer has observed of one other peer's speed and reliability.

    Attributes:
        ratios: the moving average of actual over claimed duration, in millionths. There is one for
            each skill and version, as a peer may be quick at one and slow at another.
        lapses: the number of broken promises, less those kept since.
        shunned_until: before this instant, the peer is invited only if there is no other.
        is_distant: whether its bids arrive after the usual window has closed.
        passed_over: the last lot that did not wait for it, and when its usual window ended.
        omissions: how many of its awards left out a reveal that this peer had witnessed. A lost
            message looks the same, so they are only shown, and have no consequence.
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
        """Return the factor, in millionths, by which the peer's claimed durations are scaled.

        It is the observed ratio for the skill, raised by a quarter for each lapse.
        """
        return self.ratios.get(skill, MILLION) * (4 + self.lapses) // 4

    def shunned(self, now: Instant) -> bool:
        """Return whether the peer is still in the penalty period that follows a lapse."""
        return self.shunned_until is not None and now < self.shunned_until


class Reputations:
    """The reputations of other peers, in a bounded table that evicts the oldest first."""

    def __init__(self) -> None:
        self._of: dict[bytes, Reputation] = {}
        self._neutral = Reputation()

    def __len__(self) -> int:
        return len(self._of)

    def of(self, peer: bytes) -> Reputation:
        """Return a peer's reputation, or a neutral one if it has none.

        Callers must not change it.
        """
        return self._of.get(peer, self._neutral)

    def lapse(self, peer: bytes, now: Instant) -> None:
        """Record a broken promise, and shun the peer for a time that doubles with each lapse."""
        reputation = self._get_or_create(peer)
        pause = min(SHUN_FIRST_NS << reputation.lapses, SHUN_MOST_NS)
        reputation.lapses = min(reputation.lapses + 1, LAPSES_LIMIT)
        reputation.shunned_until = now + pause

    def keep(self, peer: bytes) -> None:
        """Record a kept promise, which cancels one of the peer's lapses and ends its shunning."""
        reputation = self._of.get(peer)
        if reputation is not None:
            reputation.lapses = max(0, reputation.lapses - 1)
            reputation.shunned_until = None

    def answer(self, peer: bytes) -> None:
        """Stop shunning a peer that has answered, even if late. Its lapses remain."""
        reputation = self._of.get(peer)
        if reputation is not None:
            reputation.shunned_until = None

    def set_distant(self, peer: bytes, is_distant: bool) -> None:
        """Record whether a lot has to be extended for the peer's bid to arrive."""
        if self.of(peer).is_distant != is_distant:
            self._get_or_create(peer).is_distant = is_distant

    def pass_over(self, peer: bytes, lot: str, window_ends: Instant) -> None:
        """Record that `lot` closed before `window_ends`, without waiting for this distant peer."""
        self._get_or_create(peer).passed_over = (lot, window_ends)

    def came_late(self, peer: bytes, lot: str, now: Instant) -> None:
        """Mark a peer whose bid missed its lot as distant, unless the lot had only closed early."""
        passed_lot, window_ends = self.of(peer).passed_over
        self.set_distant(peer, lot != passed_lot or now > window_ends)

    def omit(self, peer: bytes) -> None:
        """Count an award by `peer` that left out a reveal which this peer had witnessed."""
        self._get_or_create(peer).omissions += 1

    def observe(self, peer: bytes, skill: Skill, claimed_us: int, actual_us: int) -> None:
        """Update a peer's moving average of actual over claimed duration with one finished task."""
        if claimed_us <= 0 or actual_us < 0:
            return
        reputation = self._get_or_create(peer)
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
        """Forgive the lapses of a peer that has restarted, but keep its duration ratios."""
        reputation = self._of.get(peer)
        if reputation is not None:
            reputation.lapses = 0
            reputation.shunned_until = None

    def forget(self, peer: bytes) -> None:
        """Drop the reputation of a peer that gossip has forgotten."""
        self._of.pop(peer, None)

    def _get_or_create(self, peer: bytes) -> Reputation:
        reputation = self._of.get(peer)
        if reputation is None:
            if len(self._of) >= REPUTATIONS_LIMIT:
                del self._of[next(iter(self._of))]
            reputation = self._of[peer] = Reputation()
        return reputation
