"""The award of an attempt as `mesh why` and the web UI show it, with the reason in words."""

from typing import Any

from protocols.machine import SECOND_NS
from protocols.scores import MILLION
from protocols.tasks.awards import BIDS_LIMIT, LOST, WON, Award, ScoredBid, decoded_award, score_of
from protocols.tasks.events import AttemptView

NAMED_MOST = 3
"""How many better bidders a reason names."""


def award_view(attempt: AttemptView, skill: str) -> dict[str, Any] | None:
    """Return the bids and outcome of the auction that placed an attempt, or None if not stored."""
    award = decoded_award(attempt.award)
    if award is None:
        return None
    return {
        "lot": attempt.lot,
        "skill": skill,
        "kind": award.kind,
        "units": award.units,
        "awarded": award.awarded,
        "opened": award.opened_wall_ns / SECOND_NS,
        "cleared": award.cleared_wall_ns / SECOND_NS,
        "bids": [_bid_view(bid) for bid in award.bids],
        "agents": [
            {"agent": name, "bids": places} for name, places in _by_agent(award).items() if name
        ],
        "is_full": len(award.bids) >= BIDS_LIMIT,
        "reason": reason_of(award),
        **_error_view(award.bids[0]),
    }


def _error_view(bid: ScoredBid) -> dict[str, Any]:
    """Return what a wrong answer has cost in a ranking. Earlier releases stored no dollars."""
    if not (bid.error_usd or bid.is_error_assumed):
        return {}
    return {
        "usd_per_error": bid.error_usd / 1e9,
        "seconds_per_error": bid.error_us / MILLION,
        "is_error_assumed": bid.is_error_assumed,
    }


def _agent_of(bid: ScoredBid) -> str:
    """Return the name of a bid's agent. That of a standing price may also name its worker."""
    return bid.record or bid.agent


def _by_agent(award: Award) -> dict[str, list[int]]:
    """Return the places of each agent's bids in an award, which has the best first."""
    places: dict[str, list[int]] = {}
    for place, bid in enumerate(award.bids):
        places.setdefault(_agent_of(bid), []).append(place)
    return places


def _bid_view(bid: ScoredBid) -> dict[str, Any]:
    return {
        "bidder": bid.peer,
        "agent": bid.agent or None,
        "units": bid.units,
        "completion_ms": bid.expected_us / 1000,
        "cost": bid.cost / MILLION,
        "confidence": bid.confidence / MILLION,
        "multiplier": bid.multiplier / MILLION,
        "correction": bid.correction / MILLION,
        "delay_ms": bid.delay_us / 1000,
        "score": bid.score / MILLION if bid.score >= 0 else None,
        "usd": bid.usd / 1e9,
        "expected_usd": bid.expected_usd / 1e9,
        "category": bid.category or None,
        "exploration": bid.bonus / MILLION,
        "slots": bid.slots,
        "outcome": bid.outcome,
    }


def reason_of(award: Award) -> str:
    """Explain in a sentence why the winning bid won, compared with other agents' if any bid."""
    winner, *others = award.bids
    rivals = [bid for bid in others if bid.score >= 0 and _agent_of(bid) != _agent_of(winner)]
    others = rivals or others
    priced = sorted((bid for bid in others if bid.score >= 0), key=lambda bid: bid.score)
    if not priced:
        return f"{winner.name} won because it made the only bid"
    if better := [bid for bid in priced if bid.score < winner.score]:
        if barred := [bid for bid in better if bid.outcome not in (WON, LOST)]:
            told = ", ".join(f"{bid.name} ({bid.outcome})" for bid in barred[:NAMED_MOST])
            return f"{winner.name} won because better bids could not be used: {told}"
        return (
            f"{winner.name} won because it had a slot free, and shares the work with "
            f"{better[0].name} ({_scores(winner, better[0])})"
        )
    rival = priced[0]
    if rival.score == winner.score:
        return f"{winner.name} won a tie with {rival.name}"
    return (
        f"{winner.name} won because it had the best score: it beat {rival.name} mainly by "
        f"{_advantage(winner, rival)} ({_scores(winner, rival)})"
    )


def _scores(winner: ScoredBid, rival: ScoredBid) -> str:
    return f"score {winner.score / MILLION:.4g} against {rival.score / MILLION:.4g}"


_ADVANTAGES = {
    "cost": "a lower cost",
    "confidence": "a higher confidence",
    "correction": "a better record of success",
    "expected_us": "a shorter expected time",
    "multiplier": "a better record of speed",
    "delay_us": "an earlier start",
    "usd_us": "a lower price in dollars",
}


def _advantage(winner: ScoredBid, rival: ScoredBid) -> str:
    """Name the one number of the winner that would have improved the rival's score most."""
    numbers = {name: getattr(rival, name) for name in (*_ADVANTAGES, "error_us")}

    def score_with(name: str) -> int:
        failing = winner.failing if name == "correction" else rival.failing
        return score_of(**numbers | {name: getattr(winner, name)}, failing=failing)

    best = min(_ADVANTAGES, key=score_with)
    own = winner.confidence * winner.correction // MILLION - winner.bonus
    if (
        best == "correction"
        and winner.bonus
        and own * MILLION <= rival.confidence * rival.correction
    ):
        return "the benefit of the doubt, as it has had little feedback"
    return _ADVANTAGES[best]
