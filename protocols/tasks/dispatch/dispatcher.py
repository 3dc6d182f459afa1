"""Assigns queued tasks to slots, in the pools that an input has changed."""

from protocols.machine import Now
from protocols.signals import PeerBarred
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.quoted_tasks import QuotedTasks
from protocols.tasks.dispatch.standing_prices import StandingPrices
from protocols.tasks.events import BreakerChanged
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.direct import DirectTasks
from protocols.tasks.lifecycle.last_attempts import LastAttempts
from protocols.tasks.lifecycle.reclaiming import Reclaiming
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.lifecycle.task_timers import TaskTimers
from protocols.tasks.options import QUEUE
from protocols.tasks.parts import Part
from protocols.tasks.placement.breakers import OPEN, Breakers
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.work_announcements import Announcements
from protocols.tasks.state.timers import Timers


class Dispatcher(Part):
    """Assigns a leader's queued tasks to slots, and tells the auction how many more it needs."""

    def __init__(
        self,
        context: LeaderContext,
        timers: Timers,
        breakers: Breakers,
        pools: Pools,
        gate: Gate,
        attempts: Attempts,
        direct: DirectTasks,
        quoted: QuotedTasks,
        reclaiming: Reclaiming,
        prices: StandingPrices,
        stopping: Stopping,
        task_timers: TaskTimers,
        last_attempts: LastAttempts,
        announcements: Announcements,
    ) -> None:
        self._announcements = announcements
        self._last_attempts = last_attempts
        self._store = context.store
        self._timers = timers
        self._breakers = breakers
        self._pools = pools
        self._gate = gate
        self._attempts = attempts
        self._direct = direct
        self._quoted = quoted
        self._reclaiming = reclaiming
        self._prices = prices
        self._stopping = stopping
        self._task_timers = task_timers
        self._outbox = context.outbox

    def dispatch(self, now: Now) -> None:
        """Send the attempts that can start now, and release the slots that are not needed."""
        mono, attempts = now.monotonic_ns, self._attempts
        if self._breakers.changed:
            self._tell_breakers(mono)
        dirty = self._pools.dirty
        # Tasks may be left that a later portion is going to cancel or expire.
        is_behind = not self._task_timers.left and self._timers.next() <= mono
        self._gate.is_stopping = is_behind or bool(self._store.unwinding or self._stopping.queue)
        if self._gate.doomed and not self._gate.is_stopping:
            self._gate.release_doomed()
        if self._gate.stirred:
            self._quoted.follow()
        while dirty:
            looked_at = tuple(dirty)
            dirty.clear()
            for pool in looked_at:
                may_quote = self._quoted.skills or pool.queue.had_bound_runs or pool.is_for_panel
                if may_quote and self._quoted.serves(pool):
                    pool.retried.clear()
                    self._quoted.fill(pool, now)
                    continue
                if pool.placing == QUEUE and pool.queue.size:
                    self._announcements.announce(pool)
                if pool.retried:
                    self._last_attempts.divert(pool, now)
                has_host = not pool.to or self._direct.tend(pool, mono)
                if not self._prices.fill(pool, now) and has_host and pool.queue.size:
                    attempts.fill(pool, now)
                self._reclaiming.sent_ahead(pool, now)
                self._pools.settle_demand(pool, mono)
        if attempts.vacated:
            for slots, count in attempts.vacated.items():
                self._pools.vacate(slots, count, mono)
            attempts.vacated.clear()

    def _tell_breakers(self, now: int) -> None:
        changed = tuple(self._breakers.changed)
        self._pools.touch_spread()
        self._breakers.changed.clear()
        for breaker in changed:
            skill, version, peer = breaker.key
            state, is_barred = breaker.told
            breaker.told = (breaker.state, breaker.is_barred)
            if breaker.is_barred != is_barred:
                self._outbox.emit(PeerBarred(skill, version, peer, breaker.is_barred))
            if breaker.state != state:
                self._outbox.emit(
                    BreakerChanged(
                        peer, skill, version, breaker.state,
                        *self._breakers.faults(breaker, now), max(0, breaker.until - now)
                        if breaker.state == OPEN else 0,
                    )
                )  # fmt: skip
            if breaker.state == OPEN:
                for pool in self._pools.shut(breaker.key):
                    self._pools.touch(pool)

    def check(self) -> None:
        """Assert that each pool's counts of running and waiting tasks match the tasks in memory."""
        self._pools.check_counters(self._store.tasks.values())
