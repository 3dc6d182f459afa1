"""Places tasks by their hosts' standing prices, within their callers' limits on bids.

The pool is given a `Tiers` for the task at the head of its queue. It fills only the slots of that
ranking's shortlist, and the auction buys no others. So a changed price applies to the very next
task, also in slots that are already held. See docs/design/market.md#standing-prices.

A *seller* is a set of slots with one price: an agent file of a peer, or a remote worker. Agents
without a price are sellers too, and are ranked in this way once their results are scored.

1. While the leader has tasks, it asks the hosts for their sellers once a second, and they report
   changes at once.
2. It ranks the sellers for the first task of the queue. It leaves out those beyond the caller's
   limits, and puts last those at which the task has failed. While another agent can be tried, that
   goes for all sellers of an agent that has failed.
3. Sellers whose scores are within an eighth, or differ only in measured speed, form a *tier*. The
   best tier is the *shortlist*, and only its sellers are invited and given tasks. So a changed
   price applies to the next task, even under a running lease.
4. If the queue neither empties nor gains slots, the next tier joins after 50 to 250 ms, and all
   have joined within 1 s. A tier that costs more dollars, or more wrong answers at a stated price,
   joins only after the time that the difference is worth. An empty queue resets the shortlist.

Tasks with similar limits form a *band* with its own queue, so those that wait for a cheap host do
not hold up the others.
"""

from dataclasses import dataclass

from protocols.machine import MILLISECOND_NS, NEVER, Now
from protocols.signals import PricesListed
from protocols.tasks.awards import no_bidder_text
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.parts import TimedPart
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.price_book import Market, PriceBook
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.placement.tiers import Needs, Tiers, needs_of

RANKED_NS = 50 * MILLISECOND_NS
"""How long a ranking is reused while no price changes and no attempt fails."""
ROUNDS_LIMIT = 64
"""How many tasks with different needs, or without a bidder, one input handles in a pool."""


@dataclass(slots=True)
class _Wait:
    """Since when a queue has been neither empty nor gaining slots, and the most that it had."""

    since: int
    slots: int


class StandingPrices(TimedPart):
    """Ranks hosts by their standing prices, and sends a leader's queued tasks to the best."""

    def __init__(
        self, book: PriceBook, pools: Pools, attempts: Attempts, outcomes: Outcomes
    ) -> None:
        self._book = book
        self._pools = pools
        self._attempts = attempts
        self._outcomes = outcomes
        self._waits: dict[Pool, _Wait] = {}
        self._hopeless: dict[Pool, None] = {}
        """The pools for whose next task no host is within the limits."""
        self.due = NEVER

    def wake(self, now: Now) -> None:
        """End as `NoBidder` a batch of the tasks for which no host's price is within the limits."""
        if not self._hopeless:
            return
        mono, pools, self._hopeless, self.due = now.monotonic_ns, self._hopeless, {}, NEVER
        for pool in pools:
            self._pools.touch(pool)
            market = self._book.market((pool.skill, pool.version))
            for _ in range(max(1, ROUNDS_LIMIT // len(pools))):
                task = pool.queue.head(pool.is_saturated)
                if task is None or task.bid_limits is None:
                    break
                ranking = self._book.rank(market, pool, needs_of(task, mono), now)
                if not self._book.is_hopeless(market, pool, ranking, mono):
                    break
                text = no_bidder_text(pool.skill, [entry.bid for entry in ranking.entries])
                self._outcomes.no_bidder(task, text, now)

    def listed(self, listed: PricesListed, now: Now) -> None:
        """Store a host's standing prices, and have the skill's queued tasks placed again."""
        self._book.listed(listed, now.monotonic_ns)
        for pool in self._pools.all():
            if pool.skill == listed.skill and len(pool.queue):
                self._pools.touch(pool)

    def hosts_changed(self, now: Now) -> None:
        """Discard the rankings by price, and have the waiting pools' tasks placed again."""
        for market in self._book.markets.values():
            market.revision += 1
        for pool in self._pools.all():
            pool.rivals = None
        self._waits = {pool: wait for pool, wait in self._waits.items() if len(pool.queue)}
        for pool in self._waits:
            self._pools.touch(pool)

    def fill(self, pool: Pool, now: Now) -> bool:
        """Send a pool's queued tasks to the hosts with the best standing prices.

        Return False, and send nothing, if the pool is not placed by prices, for example because no
        host states a price, no caller limits the bids, and no scores tell its agents apart.
        """
        if not (self._book.markets or pool.band or pool.rivals != ()) or pool.has_no_lots:
            return False
        skill = (pool.skill, pool.version)
        is_ranked = pool.band or self._book.has_scored_rivals(pool, now)
        market = self._book.market(skill) if is_ranked else self._book.markets.get(skill)
        if market is None or not (market.is_priced or is_ranked):
            if pool.ranking is not None:
                self._waits.pop(pool, None)
                self._pools.drop_ranking(pool, now.monotonic_ns)
            return False
        again_at = self._place(market, pool, now)
        if len(pool.queue):
            pool.again_at = min(pool.again_at, again_at)
        else:
            self._waits.pop(pool, None)
        return True

    def _place(self, market: Market, pool: Pool, now: Now) -> int:
        """Place the tasks at the head of a queue. Return when to try again."""
        mono = now.monotonic_ns
        for _ in range(ROUNDS_LIMIT):
            if (task := pool.queue.head(pool.is_saturated)) is None:
                return NEVER
            needs = needs_of(task, mono)
            ranking, again_at = self._shortlist(market, pool, needs, now)
            self._pools.apply_ranking(pool, ranking, mono)
            if ranking.admitted:
                self._attempts.fill(pool, now)
            elif self._book.is_hopeless(market, pool, ranking, mono):
                # This input has reported its ends already.
                self._hopeless[pool], self.due = None, min(self.due, mono + MILLISECOND_NS)
            if (task := pool.queue.head(pool.is_saturated)) is None or needs_of(
                task, mono
            ) == needs:
                return min(again_at, market.ask_at)
        return mono + MILLISECOND_NS

    def _shortlist(self, market: Market, pool: Pool, needs: Needs, at: Now) -> tuple[Tiers, int]:
        """Return the ranking with the sellers that may be used now, and when that changes."""
        now = at.monotonic_ns
        answered_by = self._book.ask(market, pool, now)
        stamp = (market.revision, self._book.records.revision, now // RANKED_NS)
        ranking, wait = pool.ranking, self._waits.setdefault(pool, _Wait(now, pool.seated))
        is_gaining = pool.total > wait.slots
        if ranking is None or not ranking.admitted or (is_gaining and not ranking.is_widened):
            wait.since, wait.slots = now, pool.total
        if ranking is None or (ranking.needs, pool.ranked) != (needs, stamp):
            ranking, pool.ranked = self._book.rank(market, pool, needs, at), stamp
        if now < answered_by:
            ranking.admit(-1)
            return ranking, answered_by
        return ranking, wait.since + ranking.admit(now - wait.since)
