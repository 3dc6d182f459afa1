"""Bids are corrected by records that fade, and that no single principal can decide."""

import random
from types import SimpleNamespace

import pytest

from protocols.machine import SECOND_NS, Now
from protocols.scores import MILLION
from protocols.signals import Seller
from protocols.tasks.awards import BEGUN_ELSEWHERE, QUOTE, Award, Claim, ScoredBid, decoded_award
from protocols.tasks.bounds import Score, Worth
from protocols.tasks.events import ScoreCommitted
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.placement import agent_records
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.ranking import Offer, Terms, rank
from protocols.tasks.placement.tallies import PRINCIPALS_LIMIT


class Market:
    """The records of one leader, without a blackboard."""

    def __init__(self):
        self.seconds = 1e9
        context = SimpleNamespace(me=bytes(20), catalogue=None, outbox=TaskOutbox())
        self.records = AgentRecords(context, None)

    @property
    def now(self):
        return Now(0, int(self.seconds * SECOND_NS))

    def ran(self, agent, how="succeeded", principal="", confidence=1, category=""):
        claim = Claim("", round(confidence * MILLION), agent, category)
        record = self.records.attempted("s", "1", claim, self.now)
        more = {"succeeded": (principal, 1000), "failed": (principal,), "refused": (principal,)}[
            how
        ]
        getattr(self.records, how)(record, b"p", claim, *more, self.now)

    def score(self, agent, value, principal="", category=""):
        score = Score("b", principal, round(value * MILLION), 1, agent, category, 800_000)
        self.records.scored(ScoreCommitted("s", "1", score, None), self.now)

    def read(self, agent, category=""):
        return self.records.of("s", "1", agent).read(category, self.now)

    def winner(self, dollars, category=""):
        offers = []
        for agent, usd in dollars.items():
            price = Seller("", "", 1, confidence=800_000, usd=round(usd * 1e9), category=category)
            offers.append(Offer(b"p", agent, "p", agent, agent, price))
        terms = Terms("s", "1", worth=Worth(0, 10**9))
        return rank(offers, terms, self.records, self.now)[0].offer.agent


@pytest.mark.parametrize(("claimed", "expected"), [(1, 0.55), (0.5, 1), (0.1, 1)])
def test_only_a_claim_above_the_rate_of_success_is_corrected(claimed, expected):
    market = Market()
    for how in ["succeeded", "failed"] * 50:
        market.ran("a", how, confidence=claimed)
    assert market.read("a").correction == pytest.approx(expected, abs=0.03)
    assert market.read("another").correction == 1


@pytest.mark.parametrize(("seconds", "tasks"), [(1200, 0), (-1200, 0), (0, 400)])
def test_failures_are_forgiven_with_time_and_with_the_work_of_others(seconds, tasks):
    market = Market()
    for _ in range(5):
        market.ran("a", "failed")
    assert market.read("a").correction < 0.5
    market.seconds += seconds
    for _ in range(tasks):
        market.ran("another")
    assert market.read("a").correction > 0.9


def test_a_providers_refusals_count_at_once_and_pass_within_minutes_or_with_one_success():
    market = Market()
    for agent in "ab":
        for how in ["succeeded"] * 50 + ["refused"] * 100:
            market.ran(agent, how)
        assert market.read(agent).correction < 1 / 3
    market.ran("a")
    assert market.read("a").correction == 1
    market.seconds += 360
    assert market.read("b").correction > 0.85


@pytest.mark.parametrize(("others", "least", "most"), [(0, 0, 0), (1, 0.45, 0.5), (20, 0.45, 0.5)])
def test_a_principal_counts_fully_alone_and_otherwise_at_most_as_much_as_the_rest(
    others, least, most
):
    market = Market()
    for number in range(40 * bool(others)):
        market.score("a", 1, f"good-{number % others}")
    for _ in range(2000):
        market.score("a", 0, "flood")
    scores = market.read("a").scores
    assert least <= round(scores.observed / scores.weight, 6) <= most
    assert len(market.records.of("s", "1", "a").own.tracks[""].scores) <= PRINCIPALS_LIMIT + 1


def test_an_agent_that_was_wrong_is_tried_again_and_wins_back_its_work():
    market, winners = Market(), []
    for _ in range(5):
        market.score("cheap", 0)
    for _ in range(900):
        market.seconds += 1
        winners.append(market.winner({"cheap": 0.01, "dear": 0.3}))
        market.score(winners[-1], 0.95)
    assert (set(winners[:20]), set(winners[-100:])) == ({"dear"}, {"cheap"})


def test_the_market_comes_within_a_tenth_of_thompson_sampling_on_the_same_feedback():
    prices = {"small": 0.02, "tuned": 0.05, "large": 0.2, "late": 0.08}
    chances = {"small": (0.5, 0.8), "tuned": (0.1, 0.9), "large": (0.8, 0.9), "late": (0.85, 0.4)}

    def cost(seed, is_central):
        market, rng, total = Market(), random.Random(seed), 0.0
        counts, due = {(agent, kind): [1, 1] for agent in prices for kind in (0, 1)}, {}
        for number in range(600):
            market.seconds += 1
            kind, here = rng.randrange(2), dict(list(prices.items())[: 3 + (number >= 300)])
            if is_central:
                agent = min(here, key=lambda it: here[it] + rng.betavariate(*counts[it, kind]))
            else:
                agent = market.winner(here, str(kind))
            total += prices[agent] + 1 - chances[agent][kind]
            if number % 5 == 0:
                due[number + 20] = (agent, kind, rng.random() < chances[agent][kind])
            if number in due:
                agent, kind, is_right = due[number]
                counts[agent, kind][is_right] += 1
                market.score(agent, is_right, category=str(kind))
        return total

    ours, central = (sum(cost(seed, each) for seed in range(5)) for each in (False, True))
    assert ours <= 1.1 * central


def test_categories_hosts_and_records_are_bounded(monkeypatch):
    for name in ("CATEGORIES_LIMIT", "HOSTS_LIMIT", "RECORDS_LIMIT"):
        monkeypatch.setattr(agent_records, name, 2)
    market = Market()
    for category in "uvwx":
        market.ran("a", "failed", category=category)
    views, _ = market.records.views("s", "", 9, market.now)
    assert {view.category: view.totals.failures for view in views} == {"u": 1, "v": 1, "…": 2}
    assert market.read("a", "new").correction < 1, "a new category is no fresh start"
    assert len(market.records.of("s", "1", "a").hosts) == 2
    for agent in "bc":
        market.ran(agent)
    assert market.read("a", "u").correction == 1


@pytest.mark.parametrize(("others", "most"), [(0, 1000), (10, 2.5)])
def test_one_principal_among_others_cannot_decide_durations_and_dollars(others, most):
    market, claim = Market(), Claim("", MILLION, "a", usd=1000)
    for principal, count, real in (("alice", others, 1000), ("flood", 500, 1_000_000)):
        for _ in range(count):
            record = market.records.attempted("s", "1", claim, market.now)
            market.records.spent(record, claim, principal, real, market.now)
            market.records.succeeded(record, b"p", claim, principal, real, market.now)
    reading = market.read("a")
    ratios = [reading.usd_ratio, reading.recent_usd_ratio, reading.duration_us / 1000]
    assert ratios == pytest.approx([most] * 3)


def test_a_full_award_keeps_the_rival_to_which_a_run_can_fall_back():
    hosts = [ScoredBid(f"p{at}", "own", "lost", score=1) for at in range(20)]
    idle = [ScoredBid("p", f"a{at}", "abstained") for at in range(20)]
    rival = ScoredBid("q", "a0", BEGUN_ELSEWHERE)
    assert rival in decoded_award(Award(QUOTE, (*hosts, *idle, rival), 0, 0).encoded()).bids


def ranked_by_default(market, dollars, confidence=800_000):
    prices = {
        agent: Seller("", "", 1, confidence=confidence, usd=round(usd * 1e9))
        for agent, usd in dollars.items()
    }
    offers = [Offer(b"p", agent, "p", agent, agent, price) for agent, price in prices.items()]
    return [each.bid for each in rank(offers, Terms("s", "1"), market.records, market.now)]


def scored_market(**means):
    market = Market()
    for _ in range(30):
        for agent, mean in means.items():
            market.score(agent, mean)
    return market


@pytest.mark.parametrize("cheap_mean", [0.4, 0])
@pytest.mark.parametrize(("usd", "wins"), [(0.01, True), (0.1, True), (1, False), (1000, False)])
def test_a_higher_bid_does_not_raise_the_assumed_cost_of_an_error(cheap_mean, usd, wins):
    market = scored_market(cheap=cheap_mean, perfect=1)
    best, other = ranked_by_default(market, {"cheap": 0.01, "perfect": usd})
    assert best.error_usd == other.error_usd == 50 * 10_001_000
    assert (best.agent == "perfect") == (wins or not cheap_mean), "false claims always rank last"


def test_a_bid_that_cannot_win_does_not_lower_the_assumed_cost_of_an_error():
    market = scored_market(junk=0, cheap=1 / 3, good=0.9)
    bids = ranked_by_default(market, {"junk": 1e-9, "cheap": 1, "good": 10})
    assert [bid.agent for bid in bids] == ["good", "cheap", "junk"]


def test_a_slightly_better_agent_is_not_worth_many_times_the_price():
    bids = ranked_by_default(scored_market(cheap=0.85, dear=0.95), {"cheap": 1e-4, "dear": 1e-3})
    assert bids[0].agent == "cheap"


def test_a_failed_attempt_costs_a_retry_and_not_an_assumed_error():
    market = scored_market(honest=1, dear=1)
    for how in ["succeeded", "failed"] * 20:
        market.ran("honest", how, confidence=0.8)
    assert ranked_by_default(market, {"honest": 1, "dear": 3})[0].agent == "honest"
    assert ranked_by_default(market, {"honest": 1, "dear": 1.1})[0].agent == "dear"


def test_errors_have_no_assumed_cost_before_the_first_score_or_once_all_have_faded():
    market, dollars = Market(), {"a": 1, "b": 2}
    unscored = ranked_by_default(market, dollars)
    assert [(bid.error_us, bid.score) for bid in unscored] == [
        (-1, 1_250_001_250),
        (-1, 2_500_001_250),
    ]
    market.score("a", 1)
    assert ranked_by_default(market, dollars)[0].is_error_assumed
    market.seconds += 30 * 86_400
    assert ranked_by_default(market, dollars)[0].error_us == -1


@pytest.mark.parametrize("claim", [500_000, 800_000, MILLION])
def test_an_untried_rival_is_tried_and_keeps_the_work_despite_unlucky_scores(claim):
    for seed in range(10):
        market, rng, winners = Market(), random.Random(seed), []
        for _ in range(200):
            market.seconds += 5
            winners.append(ranked_by_default(market, {"cheap": 1, "good": 10}, claim)[0].agent)
            is_right = rng.random() < (0.9 if winners[-1] == "good" else 1 / 3)
            score = Score("b", "", is_right * MILLION, 1, winners[-1], "", claim)
            market.records.scored(ScoreCommitted("s", "1", score, None), market.now)
        assert winners[100:].count("good") >= 85, seed
