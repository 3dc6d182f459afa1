"""Warns a voter if a call that is kept at its own agents (`kept_calls.py`) passes over the market.

A vote that need not be independent may not want what staying costs: the lower bids of other hosts,
and their cached results.
"""

from protocols.machine import Now
from protocols.signals import Seller
from protocols.tasks.awards import ScoredBid
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.placement.price_book import PriceBook
from protocols.tasks.placement.ranking import cost_of
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import Task, steps_of

PASSED_OVER = "a voter's call of "
"""How the warning begins that a kept call has not used the market."""


class StayingCosts:
    """Compares this peer's own agents with the other hosts of a kept call's skill."""

    def __init__(
        self, context: LeaderContext, local: LocalStore, outcomes: Outcomes, book: PriceBook
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._catalogue = context.catalogue
        self._local = local
        self._outcomes = outcomes
        self._book = book

    def rivals(self, task: Task) -> list[bytes]:
        """Return the other peers that could run a call."""
        envelope = task.envelope
        able = self._catalogue.able(envelope.skill, envelope.version, envelope.requires)
        return [peer for peer in able if peer != self._me]

    def sellers(self, task: Task, peer: bytes) -> list[Seller]:
        """Return a host's standing prices for a call, which count only if nobody quotes."""
        skill = (task.envelope.skill, task.envelope.version)
        market = None if skill in self._catalogue.quoted else self._book.markets.get(skill)
        return [] if market is None else [*market.sellers(peer, task.envelope.requires)]

    def admitted(self, task: Task, now: Now) -> None:
        """Warn a voter if running its call here passes over a cheaper host or a cached result."""
        if not task.is_kept or task.is_independent or not self.rivals(task):
            return
        own = [cost_of(it.cost, it.usd) for it in self.sellers(task, self._me)]
        others = (it for peer in self.rivals(task) for it in self.sellers(task, peer))
        if task.bounds.skill.cache_ms:
            self._warn(task, "use the results that are cached for other callers", now)
        elif own and any(cost_of(it.cost, it.usd) < min(own) for it in others if not it.is_unknown):
            self._warn(task, "go to the host that bids less", now)

    def quoted_for(self, task: Task, bid: ScoredBid, now: Now) -> None:
        """Warn a voter if the own agents' `bid` has a price, and no other host was asked."""
        if cost_of(bid.cost, bid.usd) and not task.is_independent and self.rivals(task):
            self._warn(task, "ask whether other hosts bid less", now)

    def _warn(self, task: Task, forgone: str, now: Now) -> None:
        text = (
            f"{PASSED_OVER}{task.envelope.skill} runs at each elector's own agents, and does not "
            f"{forgone}: call it with `ctx.options(max_cost=…)` to place it like any other call, "
            "or make the vote independent to keep it there"
        )
        voter = self._local.voter_of(task)
        if voter is not None and text not in steps_of(voter).status.warnings:
            self._outcomes.warn(voter, (text,), now)

    def warnings_of(self, voter: str) -> list[str]:
        """Return a voter's warnings that its calls have passed over cheaper hosts or the cache."""
        task = self._store.tasks.get(voter)
        known = () if task is None or task.steps is None else task.steps.status.warnings
        return [text for text in known if text.startswith(PASSED_OVER)]
