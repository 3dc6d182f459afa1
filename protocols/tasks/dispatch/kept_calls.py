"""Keeps the calls of a voter at its elector's own agents, so that no other party can sway it.

A kept call waits in the pool for this peer instead of its envelope's, and its attempts are marked,
so that no remote worker gets them. Nothing of that is stored: the gate decides it for each attempt.

    undecided ──the own agents host it──► kept ──┬─ they decline it, or are gone ──► out, for good
        ▲                                  │     ├─ its run moves into a partition
        └────its workflow is suspended─────┘     └─ unless its vote is independent: it has waited
                                                    too long, it fails, or their bid is over its
                                                    budget or the voting time

A call that is out is placed like any other, and its result names the parties that gave it. That
would cost an independent vote an answer, so its calls wait, and the ballot waits for them.

Other votes may not want what staying costs. `staying_costs.py` warns their voters.

Invariants:
    kept-in-time: a kept call that has not begun has a timer, or is on its way out.
"""

import heapq
from collections.abc import Iterable

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import NO_PRICE, PRICES_VALID_NS
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.quoted_tasks import QuotedTasks
from protocols.tasks.dispatch.staying_costs import StayingCosts
from protocols.tasks.messages import JobKey, ReclaimJobs
from protocols.tasks.options import QUEUE
from protocols.tasks.parameters import JOBS_PER_LEADER_LIMIT, NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.price_book import PriceBook
from protocols.tasks.placement.quote_ranking import is_beyond_vote
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import ACCEPTED, GONE_OUT, RUNNING, UNFINISHED, Task

VOTING_MS = 60_000
"""The voting time that is assumed after a restart, until the ballot has asked its voter again."""
PATIENCE_SHARE = 4
"""A call waits for this share of the voting time, or of a shorter limit of its own."""
LOOK_NS = 5 * SECOND_NS
"""How often a call of an independent vote checks that the own agents still host it."""


class KeptCalls(Part):
    """Decides which calls of this peer's voters wait for its own agents, and for how long."""

    def __init__(
        self,
        context: LeaderContext,
        local: LocalStore,
        pools: Pools,
        gate: Gate,
        quoted: QuotedTasks,
        book: PriceBook,
        costs: StayingCosts,
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._catalogue = context.catalogue
        self._outbox = context.outbox
        self._local = local
        self._pools = pools
        self._gate = gate
        self._quoted = quoted
        self._costs = costs
        self._book = book
        self._timers: list[tuple[int, int, Task]] = []
        """When each kept call goes out, in a heap with lazy deletion."""
        self._order = 0
        self._unpriced: dict[Task, None] = {}
        """The calls that wait at the gate for standing prices, until `_priced_by`."""
        self._priced_by = NEVER

    def place(self, task: Task, now: Now) -> bool:
        """Queue a voter's call for this peer's own agents if it may stay, or else for any host.

        Return True if the call has to wait for standing prices before that can be decided.
        """
        envelope, voter = task.envelope, self._local.voter_of(task)
        slots = self._own_slots(task)
        if voter is not None:
            task.voting_ms, task.is_independent = voter.voting_ms or VOTING_MS, voter.is_independent
        stays = voter is not None and slots and _may_stay(task)
        if stays and not (task.is_independent or task.kept_until) and self._costs.rivals(task):
            if self._awaits_prices(task, now.monotonic_ns):
                return True
            own = self._costs.sellers(task, self._me)
            if own and all(is_beyond_vote(task, it.usd, it.duration_us) for it in own):
                task.kept_until, stays = GONE_OUT, False
        if not stays:
            if task.is_kept:
                self._pools.transfer(task, self._pools.of(envelope))
            return False
        pool = self._pools.get(envelope.skill, envelope.version, self._me, envelope.requires)
        pool.known = pool.known or task.pool.known
        self._pools.transfer(task, pool)
        task.avoid = ()
        if (lacking := min(slots, JOBS_PER_LEADER_LIMIT) - pool.total) > 0:
            pool.hold("", self._me, lacking, 0)
        if not task.kept_until:
            self._look_at(task, now.monotonic_ns + _patience_ns(task, now))
        return False

    def _own_slots(self, task: Task) -> int:
        envelope = task.envelope
        return self._catalogue.own_slots(envelope.skill, envelope.version, envelope.requires)

    def _look_at(self, task: Task, due: int) -> None:
        task.kept_until = due
        self._order += 1
        heapq.heappush(self._timers, (due, self._order, task))

    # Standing prices.

    def _awaits_prices(self, task: Task, now: int) -> bool:
        """Return whether the own standing price is still to come, or its rivals' if it has one."""
        skill = (task.envelope.skill, task.envelope.version)
        if skill in self._catalogue.quoted:
            return False
        market = self._book.market(skill)
        is_free = all(it.price == NO_PRICE for it in self._costs.sellers(task, self._me))
        if is_free and market.knows(self._me, now - PRICES_VALID_NS):
            return False
        if (until := self._book.ask(market, pool_of(task), now)) <= now:
            return False
        self._unpriced[task], self._priced_by = None, min(self._priced_by, until)
        return True

    def prices_listed(self) -> None:
        """Place again the voters' calls that were waiting for hosts' standing prices to arrive."""
        self._gate.recheck(self._unpriced)
        self._unpriced.clear()
        self._priced_by = NEVER

    # Waiting and leaving.

    def waiting(self, started: set[str]) -> Iterable[tuple[Task, Task]]:
        """Yield (voter, call) for each call that still waits for this peer's own agents.

        Only calls of a vote that must be independent count, and not those in `started`.
        """
        for due, _, task in self._timers:
            is_kept = task.kept_until == due and task.is_kept and task.is_independent
            is_queued = task.state in (ACCEPTED, RUNNING) and task.id not in started
            if is_kept and is_queued and (voter := self._local.voter_of(task)) is not None:
                yield voter, task

    def let_out(self, tasks: Iterable[Task]) -> None:
        """Stop keeping these calls for this peer's agents, and requeue those not yet begun."""
        for task in tasks:
            if task.kept_until:
                task.kept_until = GONE_OUT
            if task.state not in UNFINISHED or not task.is_kept:
                continue
            if task.current is not None:
                reclaim = ReclaimJobs((JobKey(task.id, task.current.number),))
                self._outbox.send_about(task, self._me, reclaim)
            elif task in self._gate.held:
                self._gate.touch(task)
            elif task.state == ACCEPTED and not self._quoted.take_back(task):
                pool_of(task).queue.remove(task)
                self._gate.take_back(task)

    def wake(self, now: Now) -> None:
        """Open to other hosts the calls that have waited too long for this peer's own agents.

        A call of an independent vote goes on waiting for as long as those agents host its skill.
        """
        if self._priced_by <= now.monotonic_ns:
            self.prices_listed()
        while self.deadline() <= now.monotonic_ns:
            task = heapq.heappop(self._timers)[2]
            if task.is_independent and task.is_kept and self._own_slots(task):
                self._look_at(task, now.monotonic_ns + LOOK_NS)
            else:
                self.let_out((task,))

    def work_lists(self) -> WorkLists:
        """Return the timers, and the calls that wait for prices."""
        return self._timers, self._unpriced

    def deadline(self) -> int:
        """Return when the next call's wait for this peer's agents, or for prices, is over."""
        while self._timers:
            due, _, task = self._timers[0]
            if task.kept_until == due and task.state in UNFINISHED:
                return min(due, self._priced_by)
            heapq.heappop(self._timers)
        return self._priced_by

    def check(self) -> None:
        """Assert that each unstarted call kept for this peer's agents has a timer or is leaving."""
        timed = {task for due, _, task in self._timers if task.kept_until == due}
        for task in self._store.tasks.values():
            if task.state == ACCEPTED and task.is_kept and task not in self._gate.touched:
                assert task in timed, "kept-in-time: it would wait for ever"


def _may_stay(task: Task) -> bool:
    """Return whether a call needs neither a partition, nor another peer, nor the market."""
    envelope, bounds = task.envelope, task.bounds
    if task.kept_until == GONE_OUT:
        return False
    if (task.failures or task.losses or task.avoid) and not task.is_independent:
        return False  # As for any call, the attempt after a failure prefers another peer.
    if envelope.to or envelope.stands_for or envelope.exclusive is not None:
        return False
    if envelope.strategy == QUEUE:
        return False
    return envelope.bid_limits is None and not bounds.skill.concurrency


def _patience_ns(task: Task, now: Now) -> int:
    if task.is_independent:
        return LOOK_NS
    limits = [task.voting_ms * MILLISECOND_NS]
    limits += [wall - now.wall_ns for wall in (task.expires_wall, task.start_by_wall) if wall]
    delay_ns = max(0, task.bounds.not_before_wall_ns - now.wall_ns)
    return delay_ns + max(1, min(limits) // PATIENCE_SHARE)
