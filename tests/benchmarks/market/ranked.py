"""The market's ranking and records without peers, which is far quicker."""

from types import SimpleNamespace

from protocols.machine import SECOND_NS, Now
from protocols.scores import MILLION
from protocols.signals import Seller
from protocols.tasks.bounds import NO_WORTH, Score, Worth
from protocols.tasks.events import ScoreCommitted
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.ranking import Offer, Terms, rank
from tests.benchmarks.market.answers import MODELS
from tests.benchmarks.market.trial import (
    CONFIDENCE,
    HALF_WAY,
    NEWCOMER,
    USD_PER_ERROR,
    Routing,
    Trial,
)

SKILL, PEER, CLAIM = ("answer", "1"), b"peer", round(CONFIDENCE * MILLION)
START_S, TASK_S = 1e9, 1.01


def ranked(trial: Trial, states_worth: bool = True) -> Routing:
    """Route as `competing.market` does, with one leader that learns of everything at once."""
    context = SimpleNamespace(me=PEER.ljust(20), catalogue=None, outbox=TaskOutbox())
    records, routing = AgentRecords(context, None), Routing()
    terms = Terms(*SKILL, worth=Worth(0, round(USD_PER_ERROR * 1e9)) if states_worth else NO_WORTH)
    for at in range(len(trial.tasks)):
        now = Now(0, int((START_S + at * TASK_S) * SECOND_NS))
        if (due := trial.feedback_due(at)) is not None:
            value = MILLION * trial.is_right(routing[due], due)
            score = Score("judge", "", value, 1, routing[due], trial.tasks[due].kind, CLAIM)
            records.scored(ScoreCommitted(*SKILL, score, None), now)
        failed: list[str] = []
        while True:
            claim = rank(_offers(trial, at, failed), terms, records, now)[0].offer.claim
            record = records.attempted(*SKILL, claim, now)
            if claim.agent in trial.available(at):
                break
            records.refused(record, PEER, claim, "", now)
            failed.append(claim.agent)
        records.spent(record, claim, "", round(trial.usd(claim.agent, at) * 1e9), now)
        records.succeeded(record, PEER, claim, "", 1, now)
        routing.append(claim.agent)
    return routing


def _offers(trial: Trial, at: int, failed: list[str]) -> list[Offer]:
    kind, offers = trial.tasks[at].kind, []
    for agent in [it for it in MODELS if it != NEWCOMER or at >= HALF_WAY]:
        usd = round(trial.prices[agent, kind] * 1e9)
        price = Seller("", "", 1, confidence=CLAIM, usd=usd, category=kind)
        failures = (failed.count(agent), 0)
        offers.append(Offer(PEER, agent, "peer", agent, agent, price, failures=failures))
    return offers
