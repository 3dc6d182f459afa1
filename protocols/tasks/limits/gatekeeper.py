"""Decides when a task may pass the gate into its queue. See docs/design/tasks.md#the-gate.

The checks run in this order: the task's start time has come, it passes the checks of the features
(`hooks.py`), it is not part of a loop, no equal task has or is computing its result, it has a
permit under its concurrency limit, it fits into its budgets, and it has a turn under its rate
limit. A task that has to wait is touched when the wait may be over, and then goes through all
checks again.

Loop detection, which limits the number of identical calls in a run, is off unless a skill or a call
sets `repeats=`. Programs that poll, or that sample one prompt many times, must keep working.
"""

import heapq
from collections import OrderedDict
from collections.abc import Iterable

from msgspec.structs import replace

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.sources import handed_by
from protocols.tasks.bounds import Report, call_digest
from protocols.tasks.causes import TOO_MANY_HOPS, owner_in
from protocols.tasks.commands import SwapRegister
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.kept_calls import KeptCalls
from protocols.tasks.dispatch.staying_costs import StayingCosts
from protocols.tasks.lifecycle.delivery_updates import DeliveryUpdates
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.limits.budgets import Budgets
from protocols.tasks.limits.cache import PERSONAL, Cache, Cached, key_of
from protocols.tasks.limits.extras import ExtraCosts
from protocols.tasks.limits.permits import Permits
from protocols.tasks.limits.rates import Rates, needs_turn
from protocols.tasks.limits.scopes import terms_now
from protocols.tasks.limits.settlements import UncommittedSettlements
from protocols.tasks.limits.subtotals import Subtotals
from protocols.tasks.messages import DONE, NIL, PermitsWanted, SwapAnswer
from protocols.tasks.parameters import CLOCK_LOOK_NS, NEVER
from protocols.tasks.parts import TimedPart, WorkLists
from protocols.tasks.pause_table import SKILL
from protocols.tasks.placement.gate import Gate, Request, is_voters_call
from protocols.tasks.placement.pause import WAITS_FOR
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.placement.versions import Versions
from protocols.tasks.routing.registers import Registers
from protocols.tasks.routing.space import awaited_space
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.steps import request_of
from protocols.tasks.state.task import ACCEPTED, DEAD, FAILED, WAITING, Task
from protocols.tasks.state.timers import STALE_LIMIT

SET_BACK_NS = 60 * SECOND_NS
"""If the clock goes back by more, the tasks of built-in skills work out their times again."""
LOOP = "LoopDetected"
COUNTS_LIMIT = 65_536
"""How many distinct calls are counted for loop detection. The least recent one is evicted."""


class Gatekeeper(TimedPart):
    """Holds a leader's tasks back until their start times, dependencies and limits allow them.

    Attributes:
        due: When `follow` should be called even if no task was touched.
    """

    def __init__(
        self,
        context: LeaderContext,
        local: LocalStore,
        pools: Pools,
        gate: Gate,
        outcomes: Outcomes,
        registers: Registers,
        budgets: Budgets,
        extras: ExtraCosts,
        settlements: UncommittedSettlements,
        subtotals: Subtotals,
        cache: Cache,
        versions: Versions,
        deliveries: DeliveryUpdates,
        permits: Permits,
        kept_calls: KeptCalls,
        staying_costs: StayingCosts,
    ) -> None:
        self._store = context.store
        self._hooks = context.hooks
        self._local = local
        self._pools = pools
        self._unsent = settlements.ready, subtotals.inherited
        self._gate = gate
        self._outcomes = outcomes
        self._registers = registers
        self._budgets = budgets
        self._extras = extras
        self._cache = cache
        self._versions = versions
        self._deliveries = deliveries
        self._permits = permits
        self._kept_calls = kept_calls
        self._staying_costs = staying_costs
        self._catalogue = context.catalogue
        self._rates = Rates(gate, registers)
        self._counts: OrderedDict[tuple[str, bytes], int] = OrderedDict()
        """The number of equal calls, by run and digest."""
        self._later: list[tuple[int, int, Task]] = []
        """The tasks that are waiting for a wall-clock time, in a heap with lazy deletion."""
        self._order = self._last_wall = 0
        self.due = NEVER

    def wanted(self, request: Request, now: Now) -> None:
        """Handle an attempt's spending report, budget reservation or rate limit request.

        Raises:
            Refused: The request cannot be granted, either now or at all.
            ValueError: The request is malformed.
        """
        body = request_of(request.step)
        self.due = 0
        if isinstance(body, Report):
            self._budgets.reported(request, body, now)
            self._extras.take(request.task, request.attempt, body.extras, now)
        else:
            self._rates.wanted(request, body, now.monotonic_ns)

    def swap(self, command: SwapRegister, now: Now) -> None:
        """Read or compare-and-swap a register for a client."""
        self.due = 0
        self._registers.swap(command, now.monotonic_ns)

    def swapped(self, answer: SwapAnswer, now: Now) -> None:
        """Pass a leader's answer to a compare-and-swap on to the limit or client that asked."""
        self.due = 0
        self._registers.answered(answer, now.monotonic_ns)

    def register_changed(self, key: str) -> None:
        """Schedule another check of the limits, because a shared value (register) has changed.

        The register is in a partition that is led here, and may hold a budget that tasks wait for.
        """
        self.due = 0
        self._budgets.register_changed(key)

    def replicated(self, tasks: Iterable[Task]) -> None:
        """Retry the reservations that have waited for these tasks to reach a partition led here."""
        if self._budgets.retry(tasks):
            self.due = 0

    def called(self, message: PermitsWanted) -> None:
        """Handle another leader's request to update the register of a concurrency limit."""
        self.due = 0
        self._permits.called(message)

    def follow(self, now: Now) -> None:
        """Check changed and due tasks against their limits, and queue those that may start now.

        The limits include start times, concurrency, budgets and rates. A check may end a task, and
        may mark other tasks for another check.
        """
        gate, mono = self._gate, now.monotonic_ns
        if now.wall_ns < self._last_wall - SET_BACK_NS:  # A jump of the clock was taken back.
            for _, _, task in self._later:
                if task.state == WAITING and task.envelope.skill in self._hooks.skills:
                    self._outcomes.due(task)
        self._last_wall = now.wall_ns
        while self._later and self._later[0][0] <= now.wall_ns:
            task = heapq.heappop(self._later)[2]
            if task.state == WAITING:
                self._outcomes.due(task)
        self._rates.follow(mono)
        if self._permits.releases:
            self._permits.follow()
        touched = tuple(gate.touched)
        gate.touched.clear()
        # Handle ended and running tasks first, because they decide whether waiting ones can start.
        for task in touched:
            self._look(task, now)
        self._budgets.follow(now)
        for task in touched:
            if task in gate.held and task.state == ACCEPTED and self._admits(task, now):
                self._let_through(task, now)
            elif task.waits_for:
                gate.backlog.note_held(task)

    def _let_through(self, task: Task, now: Now) -> None:
        """Queue a task, in another version if its own has been replaced."""
        pool, key = pool_of(task), key_of(task) if task.bounds.skill.cache_ms else None
        self._versions.follow_host(task, now)
        if key is not None and task.pool is not pool:
            self._cache.leave(key, task, now.monotonic_ns)
            self._gate.note(task, digest=b"")
            self._gate.touch(task)
        else:
            if task.kept_until:
                self._staying_costs.admitted(task, now)
            self._gate.open(task)

    def finish_input(self, now: Now) -> None:
        """Store tasks' changed accounts, send due updates of registers, and set the timer."""
        mono = now.monotonic_ns
        self._gate.write()
        self._registers.follow(mono)
        self.due = min(self._registers.due, self._budgets.deadline(), self._rates.deadline())
        if len(self._later) > 2 * self._store.open_tasks + STALE_LIMIT:
            self._later = sorted(each for each in self._later if each[2].state == WAITING)
        while self._later and self._later[0][2].state != WAITING:
            heapq.heappop(self._later)
        if self._later:
            self.due = min(self.due, mono + min(self._later[0][0] - now.wall_ns, CLOCK_LOOK_NS))

    def work_lists(self) -> WorkLists:
        """Return the pending work: tasks to check, budget settlements and released permits."""
        return self._gate.touched, *self._unsent, self._permits.releases

    def deadline(self) -> int:
        """Return when waiting tasks next have to be checked against their limits."""
        if self._permits.releases and self._permits.has_released:
            return 0
        return 0 if self._gate.touched or any(self._unsent) else self.due

    def _look(self, task: Task, now: Now) -> None:
        if task.state != ACCEPTED:
            self._gate.held.pop(task, None)
            self._gate.sent_back.pop(task, None)
            if self._gate.space.lines:
                self._gate.space.forget(task)
        if (
            task.current is None
            and task.attempts
            and task not in self._gate.held
            and task not in self._gate.followed
            and not task.turn.ticket
        ):
            task.waits_for = ""
        self._budgets.look(task, now)
        self._rates.look(task, now.monotonic_ns)
        bounds = task.bounds
        if bounds.skill.concurrency:
            self._permits.look(task)
            if task.state == ACCEPTED:
                self._yield_to_holders(task)
        for bound, look in self._hooks.observers:
            if getattr(bounds, bound):
                look(task, now)
        if task.account.nth:
            self._count(task, task.account.nth)
        if bounds.skill.cache_ms and task.account.digest:
            self._share(task, now)

    def _admits(self, task: Task, now: Now) -> bool:
        if self._is_ready(task, now):
            return self._is_within_limits(task, now)
        if task.bounds.skill.concurrency:
            self._withdraw(task)
        return False

    def _withdraw(self, task: Task) -> None:
        self._permits.withdraw(task)
        self._yield_to_holders(task)

    def _yield_to_holders(self, task: Task) -> None:
        """Have a task without a permit give back what those with permits might wait for."""
        if task.account.permit is None and not task.envelope.stands_for:
            self._rates.withdraw(task)
            self._budgets.withdraw(task)

    def _is_ready(self, task: Task, now: Now) -> bool:
        """Return whether nothing but its limits keeps a task from starting."""
        bounds, envelope = task.bounds, task.envelope
        if reason := self._local.holds_back(task):
            task.waits_for = reason
            return False
        if self._gate.pauses.may_be_old and self._gate.awaits_pauses(task):
            task.waits_for = "news of what was paused while this peer was out of touch"
            self._pools.touch(pool_of(task))  # It may have left a slot unused.
            return False
        if is_voters_call(envelope) and self._place_voters_call(task, now):
            return False
        if (built_in := self._hooks.skills.get(envelope.skill)) is not None:
            if until := built_in.advance(task, now):
                self._put_off(task, until)
            return False
        for bound, admits in self._hooks.early_checks:
            if getattr(bounds, bound) and not admits(task, now):
                return False
        if envelope.stands_for:
            if self._gate.holds_actor_call(task):
                return False
            self._note_digest(task)
            if not bounds.run or self._is_no_loop(task, now):
                for stand_ins in self._hooks.stand_ins:
                    stand_ins.forward(task, now)
            return False
        if not (task.attempts or task.turn.has_arrived) and now.wall_ns < bounds.not_before_wall_ns:
            task.waits_for = "its time"
            self._put_off(task, bounds.not_before_wall_ns)
            return False
        for bound, admits in self._hooks.checks:
            if getattr(bounds, bound) and not admits(task, now):
                return False
        if bounds.event is not None and not self._deliveries.admits(task, bounds.event, now):
            return False
        if bounds.chain_fault and not task.redriven_wall:
            self._outcomes.end(task, DEAD, TOO_MANY_HOPS, bounds.chain_fault, now, None)
            self._pools.touch(pool_of(task))
            return False
        for bound, admits in self._hooks.late_checks:
            if getattr(bounds, bound) and not admits(task, now):
                return False
        if self._gate.lingering.delays_undo_steps(task):
            return False
        self._note_digest(task)
        if self._gate.pauses.by_target and self._is_paused(task, now):
            return False
        if self._gate.space.exhausted and self._lacks_space(task, now):
            return False
        # A result from the cache needs no slot, so it does not wait behind the backlog.
        if self._cached(task, now) is None and self._gate.backlog.turns_away(task):
            return False
        if self._waits_for_resume(task):
            return False
        return (not bounds.run or self._is_no_loop(task, now)) and (
            not bounds.skill.cache_ms or self._is_to_compute(task, now)
        )

    def _place_voters_call(self, task: Task, now: Now) -> bool:
        """Return whether a voter's call has to wait before it can be placed."""
        before = key_of(task)
        must_wait = self._kept_calls.place(task, now)
        if key_of(task) != before:
            self._cache.leave(before, task, now.monotonic_ns)
        return must_wait

    def _is_within_limits(self, task: Task, now: Now) -> bool:
        if task.redriven_wall and task.bounds.budgets:
            self._deliveries.follow_budget(task, now)
        if self._catalogue.limited and (added := self._gate.added_limits(task)):
            self._withdraw(task)
            bounds = replace(task.bounds, skill=added)
            self._versions.move(task, replace(task.envelope, bounds=bounds), now)
        bounds = task.bounds
        if bounds.skill.concurrency:
            if self._budgets.awaits_people(task):
                self._withdraw(task)
                return False
            if task not in self._gate.sent_back and self._permits.lacks_host(task):
                self._withdraw(task)
                if task.account.permit is None:
                    return True  # Only the queue notices a new host, or asks for workers.
        terms = terms_now(task, self._catalogue) if bounds.skill.is_scoped else bounds.skill
        rate = terms.rate if bounds.skill.rate and needs_turn(task) else None
        return (
            (not bounds.skill.concurrency or self._permits.admits(task))
            and not (rate and terms.per and self._rates.diverts(task, rate))
            and (not bounds.budgets or self._budgets.admits(task, now))
            and (rate is None or self._rates.admits(task, rate, now.monotonic_ns))
        )

    def _is_paused(self, task: Task, now: Now) -> bool:
        """Return whether an operator's pause holds a task, and then let others overtake it."""
        pause, backlog = self._gate.pauses.of(task), self._gate.backlog
        if pause is not None:
            self._stand_back(task, now)
            # The pause of a skill holds whole lanes, whose tasks can stay where they are.
            if not backlog.turns_away(task) and pause.target != (SKILL, task.envelope.skill, ""):
                backlog.divert(task, "/".join(pause.target))
        return pause is not None

    def _lacks_space(self, task: Task, now: Now) -> bool:
        """Return whether a task waits for disk space. Those of partitions with room overtake it."""
        space, backlog = self._gate.space, self._gate.backlog
        full = space.cause(task)
        if full is None or space.is_invited(task):
            return False
        self._stand_back(task, now)
        self._budgets.withdraw(task)  # Running work may need what it has reserved.
        if not backlog.turns_away(task) and (
            space.is_everywhere or not backlog.divert(task, f"space/{task.partition}")
        ):
            task.waits_for = awaited_space(full)
            space.hold(task, now)
        return True

    def _stand_back(self, task: Task, now: Now) -> None:
        """Have a task that may be held for long give up what others could use."""
        task.waits_for = ""  # A lookup names the cause, which may end while this is on disk.
        self._pools.touch(pool_of(task))  # It may have left a slot unused.
        self._rates.withdraw(task)
        self._cache.leave(key_of(task), task, now.monotonic_ns)

    def _waits_for_resume(self, task: Task) -> bool:
        if is_paused := self._gate.is_paused(task):
            task.waits_for = WAITS_FOR
        return is_paused

    def _note_digest(self, task: Task) -> None:
        bounds, envelope = task.bounds, task.envelope
        if (bounds.run or bounds.skill.cache_ms) and not task.account.digest:
            # A result may depend on who calls, so callers with tokens share no cached results.
            owner = f"\0{envelope.principal}" if envelope.submitted_by else ""
            if not owner and (caused_by := owner_in(envelope.cause)):
                owner = f"\0{envelope.principal}\0by {caused_by}"
            if bounds.skill.cache_ms and (limits := envelope.bid_limits) and limits.min_confidence:
                owner += f"\0\0{limits.min_confidence}"  # Others may accept a less sure agent.
            if bounds.skill.cache_ms and (worth := envelope.worth) and worth.error is not None:
                owner += f"\0\0\0{worth.error}"
            digest = call_digest(
                envelope.space + owner, envelope.skill, envelope.version, task.input
            )
            self._gate.note(task, digest=digest)

    def _put_off(self, task: Task, until: int) -> None:
        self._gate.put_off(task)
        self._order += 1
        heapq.heappush(self._later, (until, self._order, task))

    # Loops.

    def _is_no_loop(self, task: Task, now: Now) -> bool:
        bounds = task.bounds
        if not task.account.nth:
            self._gate.note(task, nth=self._counts.get((bounds.run, task.account.digest), 0) + 1)
            self._count(task, task.account.nth)
        if task.account.nth <= bounds.repeats:
            return True
        text = (
            f"{task.envelope.skill} was called with the same inputs more than {bounds.repeats} "
            f"times below task {bounds.run}: if that is not an endless loop, allow more with "
            "repeats="
        )
        self._outcomes.end(task, FAILED, LOOP, text, now, None)
        self._pools.touch(pool_of(task))
        return False

    def _count(self, task: Task, nth: int) -> None:
        key = (task.bounds.run, task.account.digest)
        self._counts[key] = max(nth, self._counts.pop(key, 0))
        if len(self._counts) > COUNTS_LIMIT:
            self._counts.popitem(last=False)

    # The cache.

    def _cached(self, task: Task, now: Now) -> Cached | None:
        """Return the result that a task can take from the cache. A task that has run takes none."""
        if not task.bounds.skill.cache_ms or task.attempts:
            return None
        found = self._cache.get(key_of(task), now.monotonic_ns)
        if found is not None and found.source == PERSONAL:
            self._gate.note_personal(task)
            found = self._cache.get(key_of(task), now.monotonic_ns)
        return None if found is None or found.source == PERSONAL else found

    def _is_to_compute(self, task: Task, now: Now) -> bool:
        key, mono = key_of(task), now.monotonic_ns
        if (found := self._cached(task, now)) is not None:
            self._gate.note(task, is_cached=True, cached_from=found.source)
            self._outcomes.rely(task, handed_by(found.peer, found.sources), now)
            self._outcomes.cached(task, found.value, found.confidence, now)
            self._pools.touch(pool_of(task))
            return False
        if self._cache.get(key, mono) is not None:
            return True
        leader = self._cache.leader(key, task, self._gate, mono)
        # A descendant of the task that computes the result would be waiting for itself.
        if task.attempts or leader in self._store.lineage(task):
            return True
        task.waits_for = f"the result of an equal task{'' if leader is None else f', {leader.id}'}"
        if not self._cache.is_asking_for(key, task):
            self._gate.backlog.set_aside(task)
        return False

    def _share(self, task: Task, now: Now) -> None:
        key, mono = key_of(task), now.monotonic_ns
        if task.account.is_personal:
            until = mono + task.bounds.skill.cache_ms * MILLISECOND_NS
            self._cache.put(task.account.digest, Cached(NIL, -1, until, PERSONAL), mono)
        age = abs(now.latest_wall_ns - task.settled_wall)
        left = task.bounds.skill.cache_ms * MILLISECOND_NS - age
        has_gap = task.incomplete or task.account.has_gap
        is_fit = not (has_gap or any(score.is_bad for score in task.account.feedback))
        if task.state == DONE and left > 0 and is_fit and not task.account.is_cached:
            cached = Cached(
                task.value, task.confidence, mono + left, task.id, task.producer,
                task.envelope.sources,
            )  # fmt: skip
            self._cache.put(key, cached, mono)
        elif not self._gate.keeps(task):
            self._cache.leave(key, task, mono)
        elif task.current is not None and self._cache.get(key, mono) is None:
            self._cache.leader(key, task, self._gate, mono)

    def check(self) -> None:
        """Check the invariants of the gate, the registers and the budgets."""
        self._gate.check()
        self._registers.check()
        self._budgets.check()
