"""Keeps the calls of a voter at its elector's own agents, so that no other party can sway it.

A kept call waits in the pool for this peer instead of its envelope's, and its attempts are marked,
so that no remote worker gets them. Nothing of that is stored: the gate decides it for each attempt.

    undecided ──the own agents host it──► kept ──┬─ it has waited too long ──► out, for good
        ▲                                  │     ├─ they decline it, or it fails
        └────its workflow is suspended─────┘     └─ its run moves into a partition

A call that is out is placed like any other, and its result names the parties that gave it.

Invariants:
    kept-in-time: a kept call that has not begun has a timer, or is on its way out.
"""

import heapq
from collections.abc import Iterable

from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.quoted_tasks import QuotedTasks
from protocols.tasks.messages import JobKey, ReclaimJobs
from protocols.tasks.options import QUEUE
from protocols.tasks.parameters import JOBS_PER_CUSTODIAN_LIMIT, NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import ACCEPTED, GONE_OUT, UNFINISHED, Task

VOTING_MS = 60_000
"""The voting time that is assumed after a restart, until the ballot has asked its voter again."""
PATIENCE_SHARE = 4
"""A call waits for this share of the voting time, or of a shorter limit of its own."""


class KeptCalls(Part):
    """Decides which calls of this peer's voters wait for its own agents, and for how long."""

    def __init__(
        self,
        context: LeaderContext,
        local: LocalStore,
        pools: Pools,
        gate: Gate,
        quoted: QuotedTasks,
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._catalogue = context.catalogue
        self._outbox = context.outbox
        self._local = local
        self._pools = pools
        self._gate = gate
        self._quoted = quoted
        self._timers: list[tuple[int, int, Task]] = []
        """When each kept call goes out, in a heap with lazy deletion."""
        self._order = 0

    def place(self, task: Task, now: Now) -> None:
        """Put a voter's call that is at the gate into the pool in which it is to wait."""
        envelope, voter = task.envelope, self._local.voter_of(task)
        slots = self._catalogue.own_slots(envelope.skill, envelope.version, envelope.requires)
        if voter is None or not slots or not _may_stay(task):
            if task.is_kept:
                self._pools.transfer(task, self._pools.of(envelope))
            return
        pool = self._pools.get(envelope.skill, envelope.version, self._me, envelope.requires)
        pool.known = pool.known or task.pool.known
        self._pools.transfer(task, pool)
        if (lacking := min(slots, JOBS_PER_CUSTODIAN_LIMIT) - pool.total) > 0:
            pool.hold("", self._me, lacking, 0)
        if not task.kept_until:
            task.kept_until = now.monotonic_ns + _patience_ns(task, voter, now)
            self._order += 1
            heapq.heappush(self._timers, (task.kept_until, self._order, task))

    def let_out(self, tasks: Iterable[Task]) -> None:
        """Send the kept ones of these tasks back through the gate, unless they have begun."""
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
        """Let out the calls that have waited for long enough."""
        while self.deadline() <= now.monotonic_ns:
            self.let_out((heapq.heappop(self._timers)[2],))

    def work_lists(self) -> WorkLists:
        """Return the timers."""
        return (self._timers,)

    def deadline(self) -> int:
        """Return when the next call goes out."""
        while self._timers:
            due, _, task = self._timers[0]
            if task.kept_until == due and task.state in UNFINISHED:
                return due
            heapq.heappop(self._timers)
        return NEVER

    def check(self) -> None:
        """Check the invariant in the module docstring."""
        timed = {task for due, _, task in self._timers if task.kept_until == due}
        for task in self._store.tasks.values():
            if task.state == ACCEPTED and task.is_kept and task not in self._gate.touched:
                assert task in timed, "kept-in-time: it would wait for ever"


def _may_stay(task: Task) -> bool:
    """Return whether a call needs neither a partition, nor another peer, nor the market."""
    envelope, bounds = task.envelope, task.bounds
    # As for any call, the attempt after a failure prefers another peer.
    if task.kept_until == GONE_OUT or task.failures or task.losses or task.avoid:
        return False
    if envelope.to or envelope.stands_for or envelope.exclusive is not None:
        return False
    if envelope.strategy == QUEUE:
        return False
    return envelope.bid_limits is None and not bounds.skill.concurrency


def _patience_ns(task: Task, voter: Task, now: Now) -> int:
    limits = [(voter.voting_ms or VOTING_MS) * MILLISECOND_NS]
    limits += [wall - now.wall_ns for wall in (task.expires_wall, task.start_by_wall) if wall]
    delay_ns = max(0, task.bounds.not_before_wall_ns - now.wall_ns)
    return delay_ns + max(1, min(limits) // PATIENCE_SHARE)
