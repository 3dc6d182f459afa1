"""Turns the quotes for one task into offers for `ranking.py`, with the wait at each bidder."""

from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from mesh.definitions.limits import USD
from protocols.machine import Now
from protocols.quotes import Load, Quote, is_same_agent
from protocols.tasks.awards import BEGUN_ELSEWHERE, LOST, WON, ScoredBid
from protocols.tasks.messages import ANEW, AWAY, LIMITED, RETURNED
from protocols.tasks.placement.absent_hosts import AbsentHosts
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.bound_runs import (
    UNNAMED,
    had_unnamed_rival,
    is_bound,
    recorder_of,
)
from protocols.tasks.placement.offers import agent_behind, caller_of, terms_of
from protocols.tasks.placement.queue import Queue
from protocols.tasks.placement.ranking import DOUBTS, Offer, Terms, cost_of, rank
from protocols.tasks.placement.scheduler import OVERTAKING_LIMIT, pool_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.failures import failures_by_agent
from protocols.tasks.state.task import Task

AHEAD_US, AHEAD_MOST = 8_000, 8
"""Short tasks are sent ahead to a slot, up to this much work and this many tasks."""
BIDDERS_LIMIT = 65_536
"""From this many bidders on, the idle ones are forgotten between two lots."""

Answers = dict[bytes, tuple[Quote, ...] | str]
"""By peer, its quotes for a task or the reason why there are none."""


class Bidder:
    """One agent at one peer, as a leader sees it across all lots for a skill.

    Attributes:
        load: What it reported last. Without slots, it is away.
        running: This leader's attempts there, except parked ones.
        line: The tasks that it has won, and that wait at the leader for one of its slots.
        lined: How many of those have each priority.
    """

    def __init__(self, peer: bytes) -> None:
        self.peer = peer
        self.load = Load()
        self.running: dict[Task, None] = {}
        self.line = Queue()
        self.lined: dict[int, int] = {}

    @property
    def has_room(self) -> bool:
        """Whether this bidder can be sent another attempt now.

        Unless it is away, every leader may have at least one attempt there, so that none starves.
        """
        return len(self.running) < self._places

    @property
    def takes_next(self) -> bool:
        """Whether the first task that waits for this bidder should be sent to it now.

        An urgent task waits at the host instead, where it gets the next slot of any leader.
        """
        if (first := self.line.first()) is None or not (places := self._places):
            return False
        beyond, priority = len(self.running) - places, first.envelope.priority
        if beyond < 0 or beyond >= OVERTAKING_LIMIT:
            return beyond < 0
        urgent = sum([task.envelope.priority >= priority for task in self.running])
        return urgent < places

    @property
    def _places(self) -> int:
        load = self.load
        ahead = min(AHEAD_MOST, AHEAD_US // load.mean_us) if load.mean_us else 0
        slots = max(1, load.share, load.slots - load.others) if load.slots else 0
        return slots * (1 + ahead)

    def ahead_of(self, priority: int) -> int:
        """Return how many tasks run at this bidder, or would start before one of `priority`."""
        lined = sum([count for each, count in self.lined.items() if each >= priority])
        return self.load.others + len(self.running) + lined


class Ranking(NamedTuple):
    """The scored answers to a task's request for quotes, best first, and the winner if any."""

    bids: tuple[ScoredBid, ...] = ()
    winner: tuple[Bidder, Offer] | None = None
    has_absent_bidder: bool = False


class Bidders:
    """Tracks the load of the agents that have sent this leader quotes, and ranks their quotes."""

    def __init__(self, catalogue: Catalogue, absent: AbsentHosts, records: AgentRecords) -> None:
        self._absent = absent
        self._catalogue = catalogue
        self._records = records
        self.known: dict[tuple[str, str, bytes, str], Bidder] = {}

    def trim(self) -> None:
        """Forget the idle bidders if there are too many."""
        if len(self.known) >= BIDDERS_LIMIT:
            self.known = {key: it for key, it in self.known.items() if it.running or len(it.line)}

    def heard(self, task: Task, peer: bytes, quotes: tuple[Quote, ...]) -> bool:
        """Record the loads in a peer's quotes, and return whether an agent is new or is back."""
        has_news = False
        for quote in quotes:
            bidder = self.at(task, peer, quote.bidder)
            has_news |= bool(quote.load.slots) and not bidder.load.slots
            bidder.load = quote.load
        return has_news

    def at(self, task: Task, peer: bytes, name: str) -> Bidder:
        """Return the agent with this `bidder_id` at a peer, and add it if it is new there."""
        if (
            bidder := self.known.get(key := (task.pool.skill, task.pool.version, peer, name))
        ) is None:
            bidder = self.known[key] = Bidder(peer)
        return bidder

    def of(self, task: Task, peer: bytes, quote: Quote) -> Bidder | None:
        """Return what this leader tracks of the agent that made a quote, or None if forgotten."""
        return self.known.get((task.pool.skill, task.pool.version, peer, quote.bidder))

    def slots_for(self, skill: tuple[str, str]) -> int:
        """Return how many slots the agents of a skill and version have reported in all."""
        return sum([each.load.slots for key, each in self.known.items() if key[:2] == skill])

    def rank(self, task: Task, answers: Answers, hosts: list[bytes], now: Now) -> Ranking:
        """Rank the answers of those peers that are among the `hosts` that can run a task now."""
        others: list[ScoredBid] = []
        recorder = only = recorder_of(task)
        # An agent that seems to have gone may only have gained or dropped its quote handler.
        if recorder and self._is_gone(task, recorder, answers, hosts, now.monotonic_ns):
            if recorder == UNNAMED:
                only = ""
            elif not had_unnamed_rival(task):
                only = UNNAMED
        has_absent_bidder = is_bound(task)
        # A run that has begun goes on whatever its agent would quote for it now.
        needs_price = not (is_bound(task) or (recorder and not task.bid_limits))
        offers: list[tuple[Bidder, Quote]] = []
        for peer, quotes in answers.items():
            name = self._catalogue.name_of(peer)
            if isinstance(quotes, str):
                others.append(ScoredBid(name, "", f"no answer: {quotes}", units=0))
                continue
            for quote in quotes:
                bidder = self.of(task, peer, quote) if peer in hosts else None
                has_price = quote.answer == "bid" and not (quote.is_unknown and task.bid_limits)
                if only and not is_same_agent(only, quote.bidder):
                    is_there = bool(bidder and bidder.load.slots)
                    others.append(
                        ScoredBid(name, quote.agent, _barred(task, quote, is_there), units=0)
                    )
                elif bidder and bidder.load.slots and (has_price or not needs_price):
                    offers.append((bidder, quote))
                else:
                    has_absent_bidder |= quote.answer == "bid" and peer in hosts
                    usual = "it has named no price" if quote.is_unknown else "it is away"
                    why = f"no answer: {quote.reason or usual}"
                    outcome = quote.answer if quote.answer == "abstained" else why
                    others.append(ScoredBid(name, quote.agent, outcome, units=0))
        limits = None if is_bound(task) else task.bid_limits
        terms = terms_of(self._catalogue, pool_of(task), limits, task.envelope.worth)
        if task.expires_wall or task.bounds.budgets:
            terms = _bounded(terms, task, now)
        made = [self._offer(task, *offer) for offer in offers]
        ranked = rank(made, terms, self._records, now, caller_of(task))
        bids = [each.bid for each in ranked] + others
        if not ranked or ranked[0].is_excluded:
            return Ranking(tuple(bids), None, has_absent_bidder)
        bids[0], best = replace(bids[0], outcome=WON, slots=1), ranked[0].offer
        bidder = self.known[task.pool.skill, task.pool.version, best.peer, best.seller]
        return Ranking(tuple(bids), (bidder, best))

    def _is_gone(
        self, task: Task, agent: str, answers: Answers, hosts: list[bytes], now: int
    ) -> bool:
        """Return whether no host has an agent any more, and none is away that might."""
        for peer in hosts:
            quotes = answers.get(peer, "")
            if isinstance(quotes, str) or any(is_same_agent(agent, it.bidder) for it in quotes):
                return False
        return not self.absent_for(task, now)

    def absent_for(self, task: Task, now: int) -> list[bytes]:
        """Return the peers that may soon have further agents for a task."""
        absent = self._absent.of(pool_of(task).key[:2], task.pool.requires, now)
        if not task.pool.to:
            absent += self._catalogue.remote.expected_from(
                *pool_of(task).key[:2], task.pool.requires, now
            )
        return [peer for peer in dict.fromkeys(absent) if task.pool.to in (b"", peer)]

    def _offer(self, task: Task, bidder: Bidder, quote: Quote) -> Offer:
        load, peer, ahead = bidder.load, bidder.peer, bidder.ahead_of(task.envelope.priority)
        return Offer(
            peer, quote.bidder, self._catalogue.name_of(peer), quote.agent,
            quote.agent or agent_behind(self._catalogue, pool_of(task), peer, ""), quote, 1,
            load.mean_us, max(0, ahead - load.slots + 1) / load.slots, load.full_us,
            ahead / load.slots, _failures(task, peer, quote),
            doubt="" if quote.answer == "bid" else "made no bid",
        )  # fmt: skip


def bidders_in(ranking: Ranking) -> list[str]:
    """Return the names of the agents whose bids are acceptable, the best first."""
    acceptable = (WON, LOST, *DOUBTS)
    return list(dict.fromkeys(bid.record for bid in ranking.bids if bid.outcome in acceptable))


def _bounded(terms: Terms, task: Task, now: Now) -> Terms:
    """Add the time until a task's deadline, and the smallest of its budgets that nobody raises."""
    return terms._replace(
        left_us=(task.expires_wall - now.wall_ns) / 1000 if task.expires_wall else inf,
        budget_usd=_budget_usd(task),
    )


def _budget_usd(task: Task) -> float:
    budgets = [it.limit(USD, task.account.raised) for it in task.bounds.budgets if not it.asks]
    return min(filter(None, budgets), default=inf)


def is_beyond_vote(task: Task, usd: int, duration_us: int) -> bool:
    """Return whether a bid outlasts a voter's time, or costs more than its call's budget.

    The call then need not use the voter's own agents. This is never True for a call that has to
    stay independent.
    """
    is_too_slow = duration_us > task.voting_ms * 1000
    return not task.is_independent and (is_too_slow or usd > _budget_usd(task))


def _barred(task: Task, quote: Quote, is_there: bool) -> str:
    """Return the outcome of a quote for a run that has begun at another agent."""
    if quote.answer != "bid" or not is_there:
        return "abstained" if quote.answer == "abstained" else "made no bid"
    limits, cost = task.bid_limits, cost_of(quote.cost, quote.usd)
    return (limits and limits.objection(cost, quote.confidence)) or BEGUN_ELSEWHERE


def _failures(task: Task, peer: bytes, quote: Quote) -> tuple[int, int]:
    """Count the attempts that an agent has failed at any peer, and those that went wrong here."""
    may_move = bool(quote.agent and task.history) and task.ending is None
    of_agent, here = failures_by_agent(task).get(quote.agent, 0) if may_move else 0, 0
    for attempt in reversed(task.history):
        if attempt.started_wall < task.redriven_wall or attempt.status in (ANEW, AWAY):
            break
        if attempt.status != LIMITED and attempt.message != RETURNED:
            here += (attempt.peer, attempt.lot) == (peer, quote.bidder)
    return of_agent, here
