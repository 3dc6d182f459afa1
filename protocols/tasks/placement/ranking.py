"""Scores and ranks the bids for a task, whether they are quotes or standing prices.

Agents compete, and hosts only serve them. A bid is corrected by its agent's record, so an agent
ranks where its best host does. What this leader has seen of single hosts only tells these apart.

Feedback arrives only for the agent that won, so this is a bandit problem. An agent is ranked by an
upper confidence bound of its fading scores, as in discounted UCB (Garivier and Moulines). The bound
is Wilson's, and its width is that of MOSS (Audibert and Bubeck), which is 0 for an agent that has
had its share of the scores. So without feedback nothing is explored, and a ranking that is repeated
for a waiting task gives the same answer.

An agent that quotes no dollars is charged what it usually spends, if any rival quotes some or a
worth is stated. If `usd_per_second` is stated, an agent without a measured duration is taken to
need half of the usual time, so that it is tried where that would pay. `usd_per_second=0` counts as
a billionth of a dollar.

The chance of a good result is called p. Without feedback, p is the claim times (successes + 3) /
(the sum of the claims + 3), but at most the claim. It is divided by one plus the provider's recent
refusals.

With feedback, p is the chance of a result times an upper confidence bound of the mean score, in
which the claim counts as two scores. The bound's z² is ¼ · ln(the rivals' mean count of scores /
the agent's own count), as in MOSS, and at least 0. A second try of an agent that has scored badly
pays only if many scores follow, and the best guess at their number is that of the scores so far. So
z² is multiplied by the square of the share of `EXPLORED_SCORES` that the bidders have had.
`min_confidence` goes by the mean, without the bound.

Once the agents that bid have scores, a wrong answer has a cost even if nobody has stated one. It is
`ERROR_PRICES` times the lowest price among the bids that can win, so a higher bid leaves it as it
is. An attempt without a result is retried, so it then costs only its own price.

An agent that a limit rules out gets no further samples. So scores and dollars are also summed with
a half-life of 30 minutes, and a limit rules an agent out only while both sums agree, or while the
scores miss it by two standard deviations. Failures only put an agent last.
"""

from collections.abc import Iterable
from math import inf, log, sqrt
from typing import NamedTuple

from msgspec.structs import replace

from protocols.machine import MILLISECOND_NS, Now
from protocols.quotes import Quote
from protocols.scores import MILLION, USD_PER_SECOND, score_of, usd_as_time
from protocols.signals import Seller
from protocols.tasks.awards import DISPROVED, LOST, OVERSPENDS, SCORE_MOST, Claim, ScoredBid
from protocols.tasks.bounds import NO_WORTH, BidLimits, Worth
from protocols.tasks.placement.agent_records import UNKNOWN, AgentRecords, Record, reading_for
from protocols.tasks.placement.tallies import SCORED, Reading, Tally

UNKNOWN_US = 1_000
"""What a task is taken to last if nobody has claimed or measured a duration."""
UNTRIED_SHARE = 0.5
"""Where time has a stated price, an agent without a measured duration is hoped to need this share
of the usual one. Otherwise a slow agent would keep its work beside a slightly dearer, quick one."""
WAIT_MOST_US = 2**62
CLAIM_WEIGHT = 2.0
"""A claimed confidence counts as this many scores."""
EXPLORATION = 0.25
"""Scales the width of the bound. Scores are scarce, so a wider one costs more than it finds."""
EXPLORED_SCORES = 100
"""The bound has its full width once the bidders have had this many scores in all."""
CERTAINTY = 4.0
"""The square of the standard deviations by which old feedback must miss `min_confidence`."""
TRUSTED_LEAST = 1 / 3
"""An agent whose correction is lower ranks behind the others, however cheap it is, until that has
faded."""
ERROR_PRICES = 50
"""A wrong answer is assumed to cost this many times the lowest price. An agent that scores a third
loses to one that scores 0.9 at ten times its price from 16 on. The rest allows for bad luck."""
UNPRICED_US = 2_000_000
"""For that, a bid without a cost or dollars counts as at least this much. Errors would otherwise be
free wherever one agent is."""
SCORES_LEAST = 1 / 8
"""Scores that have faded below this weight no longer give errors a cost."""
FAILED_BEFORE = "failed at this task before"
DISCREDITED = "under min_confidence after correction"
OVERSPENT = "over max_cost after correction"
DISTRUSTED = "fails far more often than it claims"
TOO_SLOW = "too slow for the deadline"
TOO_DEAR = "over the budget"
DOUBTS = (DISCREDITED, OVERSPENT, DISTRUSTED, TOO_SLOW, TOO_DEAR)
"""The outcomes of bids that win only if no other can, because only work can earn trust back."""


class Offer(NamedTuple):
    """The bid of one agent at one host, with what the leader knows of that host's load.

    Attributes:
        seller: The name of its slots at that peer. `peer_name` and `title` are for people.
        agent: The name of its record.
        mean_us: The duration that was measured at the host, or 0.
        turns: How many tasks one of its slots has to finish before this one could start.
        full_us: For how long all its slots have been taken by the same attempts.
        failures: How often this task has failed at the agent, and how often at this host.
        obstacle: Why it cannot win. With a `doubt`, it wins only if no other can.
    """

    peer: bytes
    seller: str
    peer_name: str
    title: str
    agent: str
    price: Quote | Seller
    slots: int = 1
    mean_us: int = 0
    turns: float = 0
    full_us: int = 0
    busyness: float = 0
    failures: tuple[int, int] = (0, 0)
    obstacle: str = ""
    doubt: str = ""

    @property
    def claim(self) -> Claim:
        """The bid's promises, against which an attempt is judged if this offer wins."""
        price = self.price
        return Claim(
            self.seller, price.confidence, self.agent, price.category, price.duration_us, price.usd
        )


class Ranked(NamedTuple):
    """An offer with its score. These are sorted by the fields before the offer.

    `failing` is the chance that an attempt gives no result, in millionths.
    """

    is_excluded: bool
    failures: tuple[int, int]
    is_doubted: bool
    score: int
    busyness: float
    offer: Offer
    bid: ScoredBid
    failing: int

    @property
    def standing(self) -> tuple[bool, tuple[int, int], bool]:
        """What it is sorted by before its score counts."""
        return self.is_excluded, self.failures, self.is_doubted


class Terms(NamedTuple):
    """The properties of a task that affect how its bids are ranked.

    A bid that would take longer than `left_us`, or cost more than `budget_usd`, cannot succeed.
    If the skill `retries_errors`, a wrong answer costs only another try.
    """

    skill: str
    version: str
    limits: BidLimits | None = None
    worth: Worth = NO_WORTH
    left_us: float = inf
    budget_usd: float = inf
    is_workflow: bool = False
    retries_errors: bool = False


def rank(
    offers: list[Offer], terms: Terms, records: AgentRecords, now: Now, caller: str | None = None
) -> list[Ranked]:
    """Score the offers for a task, and return them with the best first.

    With a `caller`, failures that another principal's inputs may have caused are left out.
    """
    # An agent that has not been measured yet must not look faster than all the others.
    measured = [
        _whole_us(offer, terms, records, now) if terms.is_workflow else offer.mean_us
        for offer in offers
    ]
    usual_us = min(filter(None, measured), default=UNKNOWN_US)
    agents: dict[tuple[str, str], list[Offer]] = {}
    for offer in offers:
        agents.setdefault((offer.agent, offer.price.category), []).append(offer)
    known = [records.of(terms.skill, terms.version, agent) for agent, _ in agents]
    readings = [record.read(key[1], now) for record, key in zip(known, agents, strict=True)]
    if caller is not None:
        readings = [reading_for(caller, each) for each in readings]
    fair_share = sum([each.scores.weight for each in readings]) / max(1, len(agents))
    has_dollars = terms.worth != NO_WORTH or any(offer.price.usd for offer in offers)
    maturity = min(1.0, sum([each.scores_ever for each in readings]) / EXPLORED_SCORES)
    scorer = _Scorer(terms, fair_share, EXPLORATION * maturity**2, has_dollars)
    ranked: list[Ranked] = []
    for hosts, record, reading in zip(agents.values(), known, readings, strict=True):
        ranked += scorer.of_hosts(hosts, record, reading, usual_us, now)
    if ranked and terms.worth.error is None and not terms.retries_errors and are_scored(readings):
        ranked = _with_assumed_error(ranked, terms.worth)
    ranked.sort(key=lambda each: each[:5])
    if ranked and ranked[0].is_excluded and any(it.bid.outcome == DISPROVED for it in ranked):
        # No score will come to age the old ones, so the tasks that are turned away do.
        known[0].own.clocks.tick(SCORED, now.wall_ns // MILLISECOND_NS)
    return ranked


def are_scored(readings: Iterable[Reading]) -> bool:
    """Return whether some rival agents have scores, which then decide between them."""
    return sum([each.scores.weight for each in readings]) >= SCORES_LEAST


def _with_assumed_error(ranked: list[Ranked], worth: Worth) -> list[Ranked]:
    """Score bids again, with a cost of errors that follows from the lowest price."""
    best = min([each.standing for each in ranked])
    contenders = [each.bid for each in ranked if each.standing == best]
    if len({bid.record for bid in contenders}) == 1:  # It wins anyway, and must not set the figure.
        contenders = [each.bid for each in ranked]
    error_us = min(ERROR_PRICES * min(map(_price_us, contenders)), SCORE_MOST)
    error_usd = min(error_us * _usd_per_second(worth) // MILLION, SCORE_MOST)
    scored = []
    for each in ranked:
        bid = replace(
            each.bid, error_us=error_us, error_usd=error_usd, is_error_assumed=True,
            failing=each.failing,
        )  # fmt: skip
        score = score_of(
            bid.expected_us, bid.cost, bid.confidence, bid.multiplier, bid.correction,
            bid.delay_us, bid.usd_us, error_us, bid.failing,
        )  # fmt: skip
        scored.append(each._replace(score=score, bid=replace(bid, score=score)))
    return scored


def _price_us(bid: ScoredBid) -> int:
    """Return a bid's corrected price, without the wait for a slot."""
    charge_us = bid.cost + bid.usd_us
    price_us = bid.expected_us * bid.multiplier // MILLION + charge_us
    return price_us if charge_us else max(price_us, UNPRICED_US)


def _usd_per_second(worth: Worth) -> int:
    return USD_PER_SECOND if worth.second is None else max(1, worth.second)


def _whole_us(offer: Offer, terms: Terms, records: AgentRecords, now: Now) -> int:
    """Return how long a host's runs take. The host itself measures only their time in a slot."""
    record = records.of(terms.skill, terms.version, offer.agent)
    return round(record.read(offer.price.category, now, (offer.peer, offer.seller)).duration_us)


class _Scorer(NamedTuple):
    """Scores the offers for one task.

    Attributes:
        fair_share: How many scores its agents have on average.
        exploration: Scales the width of the bound.
        has_dollars: Whether dollars count, even those that an agent spends without quoting them.
    """

    terms: Terms
    fair_share: float
    exploration: float
    has_dollars: bool

    def of_hosts(
        self, offers: list[Offer], record: Record, agent: Reading, usual_us: int, now: Now
    ) -> list[Ranked]:
        """Score an agent's hosts. The most reliable one has exactly the agent's record."""
        category, scored = offers[0].price.category, []
        hosts = [
            record.read(category, now, (offer.peer, offer.seller)) if offers[1:] else UNKNOWN
            for offer in offers
        ]
        best = max([host.correction for host in hosts])
        for offer, host in zip(offers, hosts, strict=True):
            untried_us = 0 if self.terms.is_workflow else offer.mean_us
            assumed_us = agent.expected_us(usual_us) if agent.duration_us else untried_us
            expected_us = host.expected_us(assumed_us or usual_us)
            if self.terms.worth.second is not None and not agent.duration_us:
                expected_us *= UNTRIED_SHARE
            multiplier = agent.multiplier + (host.multiplier - agent.multiplier) * host.belief
            scored.append(self._of(offer, agent, host.correction / best, expected_us, multiplier))
        return scored

    def _of(
        self, offer: Offer, agent: Reading, of_host: float, expected_us: float, multiplier: float
    ) -> Ranked:
        price, limits, worth = offer.price, self.terms.limits, self.terms.worth
        claimed, scores = price.confidence / MILLION, agent.scores
        reliability = correction = hopeful = mean = certain = agent.correction * of_host
        if claimed and (scores.weight or self.fair_share):
            # A claim covers failures and wrong answers alike, and scores tell only of the latter.
            weight = scores.weight + CLAIM_WEIGHT
            mean = _mean_score(scores, claimed, agent)
            width = self.exploration * max(0.0, log((self.fair_share + CLAIM_WEIGHT) / weight))
            factor = agent.availability * of_host / claimed
            correction, hopeful = mean * factor, _upper_bound(mean, weight, width) * factor
            certain = _upper_bound(mean, weight, CERTAINTY)
        usd = round(price.usd * agent.usd_ratio if price.usd else agent.usd * self.has_dollars)
        objection, doubt = offer.obstacle, ""
        if limits is not None:
            quoted = cost_of(price.cost, price.usd)
            objection = objection or limits.objection(quoted, price.confidence)
            # Failures rule nobody out: they give no result, and their retries need an agent.
            if agent.recent_scores.weight:
                certain = min(certain, max(mean, _mean_score(agent.recent_scores, claimed, agent)))
            recent_usd = price.usd * agent.recent_usd_ratio if price.usd else agent.recent_usd
            if scores.weight and round(certain * MILLION) < limits.min_confidence:
                objection = objection or DISPROVED
            elif limits.objection(cost_of(price.cost, min(usd, round(recent_usd))), MILLION):
                objection = objection or OVERSPENDS
            elif round(price.confidence * correction) < limits.min_confidence:
                doubt = DISCREDITED
            elif limits.objection(cost_of(price.cost, usd), MILLION):
                doubt = OVERSPENT
        # A caller who has put a price on wrong answers may well prefer many cheap ones.
        if (hopeful if worth.error is None else reliability) < TRUSTED_LEAST:
            doubt = DISTRUSTED
        duration_us = price.duration_us or max(1, round(expected_us))
        if duration_us * (multiplier if price.duration_us else 1) > self.terms.left_us:
            doubt = TOO_SLOW
        elif usd > self.terms.budget_usd:
            doubt = TOO_DEAR
        doubt = offer.doubt or doubt
        # Attempts that have run for long are expected to run for as long again.
        each_us = max(offer.mean_us or duration_us, offer.full_us)
        second = _usd_per_second(worth)
        numbers = (
            duration_us, price.cost, price.confidence,
            round(multiplier * MILLION) if price.duration_us else MILLION,
            round(hopeful * MILLION), min(int(offer.turns * each_us), WAIT_MOST_US),
            min(usd_as_time(usd, second), SCORE_MOST),
            -1 if worth.error is None else min(usd_as_time(worth.error, second), SCORE_MOST),
        )  # fmt: skip
        score = score_of(*numbers)
        outcome = objection or (FAILED_BEFORE if any(offer.failures) else doubt or LOST)
        bid = ScoredBid(
            offer.peer_name, offer.title, outcome, price.cost, price.confidence, duration_us,
            *numbers[3:6], score, offer.slots, 0, offer.agent, price.category, price.usd,
            min(usd, SCORE_MOST), *numbers[6:], round((hopeful - correction) * price.confidence),
            worth.error or 0,
        )  # fmt: skip
        failing = max(0, MILLION - round(agent.availability * of_host * MILLION))
        return Ranked(
            bool(objection), offer.failures, bool(doubt), score, offer.busyness, offer, bid, failing
        )


def cost_of(cost: int, usd: int) -> int:
    """Return what `max_cost` limits: a bid's cost and its dollars, in millionths."""
    return cost + usd // 1000


def _mean_score(scores: Tally, claimed: float, agent: Reading) -> float:
    """Return the chance that a result is right, for which its claim counts as some scores."""
    assumed = min(1.0, claimed * agent.correction / agent.availability)
    scale = claimed * scores.weight / scores.claimed if scores.claimed else 1.0
    total = scores.observed * scale + assumed * CLAIM_WEIGHT
    return min(1.0, total / (scores.weight + CLAIM_WEIGHT))


def _upper_bound(mean: float, weight: float, width: float) -> float:
    """Return the upper end of Wilson's interval, whose `width` is the square of its z."""
    spread = sqrt(width * (mean * (1 - mean) * weight + width / 4))
    return (mean * weight + width / 2 + spread) / (weight + width)
