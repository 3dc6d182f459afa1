"""Budgets: the limits on what attempts reserve and spend. `ledger.py` keeps the bills.

A run lives in one partition, so its budget is an account that is stored with its tasks. A
principal's budget is a register, and is drawn from before a reservation is recorded
(`principals.py`, `subtotals.py`). A reservation that does not fit waits as long as others may still
settle for less than they reserved. After that it is refused, or people are asked to raise the
budget. See docs/design/tasks.md. A chain's budget (`causes.py`) works as a principal's does, so a
task may draw from several registers, one after the other. So does a run's budget for its voters and
all that its writes, events and posts start (`shared_budgets.py`).

Undo steps may go beyond each budget by its *allowance* (`Budget.allowance`). All undo steps under
one budget share it, and what they spend is charged like anything else.

An actor's turn is in another partition than its caller. Its stand-in reserves for it there, as if
the turn were an attempt of the stand-in (`actors/calls.py`). Its voters and posted chains draw from
the caller's register themselves.

A reservation belongs to its attempt, so a workflow is not suspended while it holds one.

A waiting reservation can deadlock when its own task or an ancestor holds one, so in that case it is
refused after a minute without progress. A lost voter can leave an amount reserved in a register,
so leaders renew what their tasks hold. Other requests wait for a minute if nobody does, and for 15
minutes without progress otherwise. These refusals name the reservations as the cause. An exhausted
budget refuses reservations, or asks people for more with one question for all that wait at a
leader. Voters, and other runs under a run's budget, have another partition ask (`approvals.py`).

A spent budget refuses new runs. A run that has begun, and has spent nothing in the exhausted unit,
may still make calls (`exemptions.py`). A reaction to a delete has the allowance of an undo
step.

Invariants:
    within-budget: an amount is reserved only if it fits in addition to everything that is already
        spent and reserved.
    tabs-close: only the current attempt, or the next one, holds reservations. If the end of an
        attempt was never reported, what it had reserved counts as spent, until its totals arrive.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from operator import neg, sub
from typing import Literal

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT, BUDGETS_PREFIX, PEOPLE, USD
from protocols.errors import Refused
from protocols.limits.messages import ApprovalTold, ApprovalWanted
from protocols.limits.money import legacy
from protocols.limits.money.advice import MORE_TASKS, advice_for, verdict_on
from protocols.limits.money.approvals import Approvals
from protocols.limits.money.balances import ABANDONED_MS, DEADLOCK_MS, Balance, Change
from protocols.limits.money.exemptions import with_exemptions
from protocols.limits.money.ledger import Ledger
from protocols.limits.money.principals import Draw, Principal, Settlement
from protocols.limits.money.settlements import UncommittedSettlements
from protocols.limits.money.shared_budgets import SharedBudgets
from protocols.limits.money.shortages import Shortage, shortage_of
from protocols.limits.money.subtotals import Subtotal, Subtotals
from protocols.limits.money.sums import Sums
from protocols.limits.registers import Registers
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.bounds import (
    CALLS,
    HOLDS_LIMIT,
    NOTHING,
    SECONDS,
    STOPPED_ACCOUNTS,
    UNLIMITED,
    VOTE_ACCOUNTS,
    Account,
    Amounts,
    Budget,
    Draws,
    Report,
    Tab,
    in_fixed_words,
    in_words,
    minus,
    only,
    plus,
    total,
)
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import keyed_id
from protocols.tasks.lifecycle.attempts import GIVEN_UP, Attempts
from protocols.tasks.lifecycle.readoption import may_outlast
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.options import VoterTerms
from protocols.tasks.parameters import NEVER, REQUESTS_LIMIT
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.attempt_request import AttemptRequest
from protocols.tasks.state.bills import is_voting, payer_of
from protocols.tasks.state.contributions import (
    cost_in,
    with_quotes,
)
from protocols.tasks.state.failures import EXCEEDED
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.people import ANSWER_TO, Put
from protocols.tasks.state.quote_holds import QuoteHold
from protocols.tasks.state.steps import busy
from protocols.tasks.state.task import (
    ACCEPTED,
    CANCELLED,
    DONE,
    FAILED,
    LEFT,
    LOST,
    REFUSED,
    UNFINISHED,
    Attempt,
    Task,
)
from protocols.wire import encode

STUCK = (
    "none of them has been settled for a long time, so they may be waiting for this one, or were "
    "left by a peer that failed; do not reserve inside a reservation, or set a larger budget"
)
NOT_APPROVED = "an increase was asked for, and not approved"
LOOK_NS = 10 * SECOND_NS
"""How often all waiting reservations are tried again, even if nothing has changed here."""
RENEW_NS = DEADLOCK_MS * MILLISECOND_NS // 4
"""How often a register is told that reservations are still in use."""
TICK_LEAST_NS, TICK_MOST_NS = 10 * MILLISECOND_NS, SECOND_NS
"""The range of intervals at which a budget of seconds is charged. The less is left, the shorter."""
UNCHARGED_MS = 1000
"""Less time than this is not worth a commit while its attempt runs, unless a budget limits it."""
RETURNED_NS = 3 * SECOND_NS
"""An attempt that has ended during an outage sends its outcome within this time of its return."""
YES = msgspec.Raw(encode("yes"))
Verdict = Literal["yes", "no", "unknown"]
VERDICTS: dict[bool | None, Verdict | None] = {True: "yes", False: "no", None: None}
SPACE = "default"
"""The space of a question that no task has asked."""
REJOINING_NS = 5 * SECOND_NS
"""A redrive resumes a turn before its caller, whose budget it may raise within this time."""

OUT_OF_REACH = (
    "the run that paid for this turn no longer waits for it, and its budget cannot be charged any "
    "more; redrive that run, or this turn with `mesh redrive --raise-budget`"
)


class _Want(msgspec.Struct, eq=False):
    """A reservation that a task needs to start an attempt, or that a running attempt requests.

    `drawn` is what the budget of each principal has granted, once that budget was asked.
    `in_subtotals` is the part of that which counts in subtotals.
    `used_ms` is the time that an actor's turn had used when it first asked its caller.
    """

    task: Task
    request: AttemptRequest | QuoteHold | None
    number: int
    most: Amounts
    since: int
    drawn: dict[str, Amounts] = {}
    in_subtotals: dict[Subtotal, Amounts] = {}
    used_ms: int = AMOUNT_LIMIT
    has_asked_people: bool = False
    head_starts: dict[str, bool] = {}
    is_apart: bool = False


class _Spender(msgspec.Struct):
    """What is remembered, in addition to its tab, about a running attempt that has sent a report.

    Attributes:
        open: The reservations that it holds or is waiting for, according to its latest report.
        is_overdrawn: Whether it has already overspent a budget once.
        principals: Their registers as of its last spending. They are kept here because
            `Registers` forgets an idle register.
    """

    open: frozenset[int] = frozenset()
    is_overdrawn: bool = False
    principals: dict[str, Principal] = {}


class Budgets:
    """Enforces budgets for the tasks that one peer leads: reserves, charges and refunds."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        registers: Registers,
        uncommitted: UncommittedSettlements,
        subtotals: Subtotals,
        attempts: Attempts,
        submissions: Submissions,
        local: LocalStore,
        ledger: Ledger,
        shared: SharedBudgets,
        approvals: Approvals,
    ) -> None:
        self._approvals = approvals
        self._context = context
        self._local = local
        self._ledger = ledger
        self._shared = shared
        self._store = context.store
        self._gate = gate
        self._registers = registers
        self._uncommitted = uncommitted
        self._subtotals = subtotals
        self._attempts = attempts
        self._submissions = submissions
        self.turn_payments = ledger.turn_payments
        """The hook to which actors attach."""
        self._wants: dict[object, _Want] = {}
        """The pending reservations, by task or by the key of their request."""
        self._waiting: dict[str, deque[_Want]] = {}
        """The waiting reservations, by the id of the budget's task or of the question to people."""
        self._changed: dict[str, None] = {}
        self._moved_at: dict[str, int] = {}
        """For each budget, when a reservation that was waiting for it last made progress."""
        self._questions: dict[str, str] = {}
        """The last question about each principal's budget. All partitions led here share it."""
        self._drawing: dict[Draw, _Want] = {}
        self._unopened: dict[Subtotal, list[Draw]] = {}
        """The draws that wait for the first commit of their subtotal."""
        self._answered: list[Draw] = []
        self._head_starts = submissions.head_starts
        self._spenders: dict[Task, _Spender] = {}
        self._sharing: dict[Task, dict[object, AttemptRequest]] = {}
        """By turn, the votes and posts that wait for the registers of its caller."""
        self._running: dict[Task, int] = {}
        """The attempts that hold a slot, and the time up to which they have been charged."""
        self._metered_ms: dict[Task, int] = {}
        """How many milliseconds each current attempt has been charged so far."""
        self._uncharged_ms: dict[Task, int] = {}
        """The milliseconds that are left for a later commit of each current attempt."""
        self._returned: dict[Task, int] = {}
        """When an attempt was first heard of again, if its outage is not charged yet."""
        self._holders: dict[Task, None] = {}
        """The tasks that hold reservations."""
        self._look_at = self._tick_at = self._renew_at = NEVER

    # Reservations.

    def admits(self, task: Task, now: Now) -> bool:
        """Return whether the budgets allow a task's next attempt to start.

        If not, request the reservation. The task is checked again once that is granted.
        """
        floor = task.bounds.skill.reserve
        if task.account.tab is not None or (task.account.is_charged and floor == NOTHING):
            return True
        self._reserve(task, floor, now)
        return False

    def awaits_people(self, task: Task) -> bool:
        """Return whether a task cannot start unless people raise a budget."""
        return task in self._wants and self._wants[task].has_asked_people

    def withdraw(self, task: Task) -> None:
        """Give back what is reserved for an attempt that cannot start yet."""
        if (tab := task.account.tab) is not None and not tab.holds:
            self._put(task, Tab(tab.attempt, spent=tab.spent))
            self._gate.note(task, tab=None)

    def _reserve(self, task: Task, floor: Amounts, now: Now) -> None:
        if task not in self._wants:
            want = self._wants[task] = _Want(task, None, 0, floor, now.monotonic_ns)
            self._try(want, now)

    def reported(self, request: AttemptRequest, report: Report, now: Now) -> None:
        """Record what a running attempt has spent, and reserve more if it asks for that.

        An attempt that keeps overspending is stopped. A report for a vote or a first write is
        answered with the budgets that the voters or the chain are to draw from.

        Raises:
            Refused: Too many reservations are open or waiting. The spending is still recorded.
        """
        task = request.task
        tab = _tab_of(task)
        self._shared.time_ms = now.wall_ns // MILLISECOND_NS
        if report.voted is not None:
            if report.chain:
                legacy.charge(self._context, self._ledger, task, report.chain, report.voted)
                request.answer(VoterTerms())
            else:
                self._share(request, now)
            return
        prepaid = self._prepaid(task, tab, report)
        if report.number > tab.reported:
            spender = self._spenders.setdefault(task, _Spender())
            spender.open = frozenset(report.open)
            holds = {number: most for number, most in tab.holds.items() if number in spender.open}
            spent = total([report.spent, *prepaid.values()])
            lost = _lost_tab(task, tab.attempt)
            if lost is not None and report.number >= lost.reported and self._can_refund(task):
                # The skill's own reservation stays charged until the attempt ends.
                tab = self._refund(task, tab, tuple(map(max, spent, lost.floor)))
                self._gate.note(task, tab=tab)
            spent = tuple(map(max, tab.spent, spent))
            # Spending is unreserved if it settles no reservation and exceeds the skill's own.
            covered = tuple(map(max, tab.spent, tab.floor))
            is_unreserved = holds == tab.holds and minus(spent, covered) != NOTHING
            tab = replace(
                tab, reported=report.number, spent=spent, holds=holds, unbilled=report.unbilled
            )
            self._put(task, tab)
            if is_unreserved and self._has_run_away(task, now):
                return
        if report.most is None or report.number in tab.holds or report.number in prepaid:
            request.answer(self.allowance(task))
        elif request.key not in self._wants:
            # A request for nothing only asks whether anything is left, and adds no hold.
            is_full = report.most != NOTHING and len(tab.holds) >= HOLDS_LIMIT
            if is_full or len(self._wants) >= REQUESTS_LIMIT:
                raise busy("too many budget reservations are open or waiting: try again shortly")
            want = _Want(task, request, report.number, report.most, now.monotonic_ns)
            want.is_apart = report.is_apart
            self._wants[request.key] = want
            self._try(want, now)

    def allowance(self, task: Task) -> Amounts | None:
        """Return the most tokens and dollars that an attempt may spend, or None for no limit.

        The amounts are totals for the attempt, and rely on the balances that are known here.
        Budgets that ask people for more do not count, and none does once undo steps are due.
        """
        own, least = _tab_of(task).spent, list(UNLIMITED)
        for budget in self._budgets_of(task) if task.ending is None else ():
            if budget.asks or budget.limits[:CALLS] == UNLIMITED[:CALLS]:
                continue
            if budget.principal:
                found = self._registers.find(BUDGETS_PREFIX + budget.principal, Principal)
                limit, used = budget, Balance() if found is None else found.balance
            else:
                payer = self._store.tasks.get(budget.payer, task)
                limit, used = _with_ceiling(budget, payer), self._used_of(budget, payer)
            for unit, others in enumerate(minus(_counted(limit, used), own)[:CALLS]):
                least[unit] = max(0, min(least[unit], limit.limit(unit, used.raised) - others))
        return None if tuple(least) == UNLIMITED else tuple(least)

    def _prepaid(self, task: Task, tab: Tab, report: Report) -> dict[int, Amounts]:
        """Return the reservations that were charged when the attempt was lost, and are open."""
        if (lost := _lost_tab(task, tab.attempt)) is None:
            return {}
        holds = {
            number: most
            for number, most in lost.holds.items()
            if number in report.open or number > report.number
        }
        if holds != lost.holds:
            self._gate.note(task, lost_tab=replace(lost, holds=holds))
        return holds

    def _can_refund(self, task: Task) -> bool:
        """Return whether limits can count less. The totals that a run reports must only grow."""
        return not any(map(payer_of, self._ledger.payers(task)))

    def _refund(self, task: Task, tab: Tab, spent: Amounts) -> Tab:
        """Give back what a lost attempt was charged beyond `spent`, and return its tab then."""
        less = cost_in(minus(tab.spent, spent))
        if less == NOTHING:
            return tab
        self._gate.touch(task)
        self._ledger.attribute(task, tab.attempt, tuple(map(neg, less)))
        if self._can_refund(task):
            self._charge(task, tuple(map(neg, less)))
        else:
            self._ledger.enter(task, tuple(map(neg, less)), less)
        return replace(tab, spent=minus(tab.spent, less))

    def _share(self, request: AttemptRequest, now: Now) -> None:
        """Tell a task's peer which budgets its voters, writes, events and posts pass on."""
        task, budgets = request.task, self._with_payers(request.task)
        if isinstance(budgets, Budget):
            request.refuse(EXCEEDED, _forgotten(budgets))
        elif (shared := self._registers_of(budgets, now)) is not None:
            request.answer(VoterTerms(budgets=shared, asker=task.bounds.asker or task.id))
        else:  # The peer asks again until it is answered. An answer to a turn need not wait for it.
            for turn in (payer for each, payer in budgets if self._must_ask(each, payer)):
                self._sharing.setdefault(turn, {})[request.key] = request

    def _with_payers(self, task: Task) -> list[tuple[Budget, Task]] | Budget:
        """Return a task's budgets, each with its payer, or else one whose payer is gone."""
        budgets = []
        for budget in self._budgets_of(task):
            payer = task if budget.principal else self._store.tasks.get(budget.payer or task.id)
            if payer is None:
                return budget
            budgets.append((budget, payer))
        return budgets

    def _must_ask(self, budget: Budget, payer: Task) -> bool:
        """Return whether a turn has yet to learn the registers of its caller's budgets."""
        is_new = budget.is_callers and payer.turn.shared is None and not payer.account.has_register
        return is_new and bool(payer.turn.payer)

    def _registers_of(
        self, budgets: list[tuple[Budget, Task]], now: Now
    ) -> tuple[Budget, ...] | None:
        """Return budgets as other partitions draw from them, or None if it is too early."""
        for budget, payer in budgets:
            if self._must_ask(budget, payer):
                for payments in self.turn_payments:
                    payments.ask_for_registers(payer)
                return None
        # A register needs a partition.
        if not all(each.principal or self._local.replicate(payer) for each, payer in budgets):
            return None
        shared: list[Budget] = []
        for budget, payer in budgets:
            if budget.principal:
                shared.append(replace(budget, payer=""))
            elif budget.is_callers and payer.turn.shared and not _is_raised_alone(payer):
                shared += [replace(it, is_undoing=budget.is_undoing) for it in payer.turn.shared]
                # Chains report to the last run that they draw from, which has to be the turn.
                own = [each for each, of in budgets if of is payer and not each.principal]
                if own == [budget]:
                    shared.append(self._shared.share(Budget(UNLIMITED, False), payer, now))
            else:
                shared.append(self._shared.share(_with_ceiling(budget, payer), payer, now))
        return tuple(shared)

    def _used_of(self, budget: Budget, payer: Task) -> Balance:
        """Return what counts against a run's budget. A turn's voters may count at its caller's."""
        has = payer.account
        if budget.is_callers and payer.turn.shared:
            return Balance(has.used_directly, has.held, has.raised, undo_spent=has.undo_spent)
        return self._shared.balance(payer)

    def register_changed(self, key: str) -> None:
        """If `key` is the register of a run's budget, retry the reservations that wait for it."""
        if (run := Budget(NOTHING, False, key.removeprefix(BUDGETS_PREFIX)).run) in self._waiting:
            self._changed[run] = None

    def retry(self, tasks: Iterable[str]) -> bool:
        """Have the reservations retried that wait for these tasks, and return if there are any."""
        self._changed |= {task: None for task in tasks if task in self._waiting}
        return bool(self._changed)

    def _has_run_away(self, task: Task, now: Now) -> bool:
        """Stop an attempt that overspends a budget for the second time, and return True if so."""
        for budget, used in self._used(task):
            short = shortage_of(
                budget, used.raised, _counted(budget, used), NOTHING, NOTHING, False
            )
            if short is None:
                continue
            if self._spenders[task].is_overdrawn:
                self._stop(task, budget, short, now)
                return True
            self._spenders[task].is_overdrawn = True
            break
        return False

    def _try(self, want: _Want, now: Now) -> None:
        self._wait(want, self._obstacle(want, now), now)

    def _wait(self, want: _Want, obstacle: str, now: Now) -> None:
        if obstacle:
            self._waiting.setdefault(obstacle, deque()).append(want)
            self._look_at = min(self._look_at, now.monotonic_ns + LOOK_NS)

    def _obstacle(self, want: _Want, now: Now) -> str:
        """Grant, refuse or forward a reservation and return "", or return a task to wait for."""
        task = want.task
        if not self._is_live(want):
            self._drop(want)
            if want.request is not None and want.request.is_live:
                want.request.answer()  # The handler no longer waits, but its peer keeps asking.
            return ""
        before = _tab_of(task)
        is_new = want.request is None and not task.account.is_charged
        if want.request is None:
            tab = replace(before, floor=want.most)
        elif want.most == NOTHING:
            tab = before  # The attempt only asks whether anything is left.
        else:
            most = tuple(map(max, want.most, before.holds.get(want.number, NOTHING)))
            tab = replace(before, holds={**before.holds, want.number: most})
        call = only(CALLS, is_new and not task.envelope.stands_for)
        need = plus(minus(tab.held, before.held), call)
        for budget in reversed(self._budgets_of(task, is_next=want.request is None)):
            if budget.principal:
                if task.envelope.stands_for:
                    continue  # The turn draws from the principal's budget itself.
                more = minus(need, want.drawn.get(budget.principal, NOTHING))
                more = self._limited(budget, task, more)
                if budget.asks_for_calls and is_new and self._has_head_start(want, budget):
                    more = minus(more, call)
                if budget.only_counts and not more[CALLS]:
                    continue
                is_asked = want.request is not None and more != NOTHING
                if is_asked and self._uncommitted.has_unreserved(task):
                    return task.id  # The draw would overtake that spending.
                if self._must_be_replicated(want, more):
                    task.waits_for = "its partition, which stores what it reserves"
                    return task.id
                if budget.principal not in want.drawn or more != NOTHING:
                    asks_in = self._asks_in(task, budget) if budget.asks_for_calls else None
                    draw = Draw(task, budget, more, is_new, self._may_block(want), asks_in)
                    self._draw(want, draw, now)
                    return ""
            elif (obstacle := self._check(want, budget, need, is_new, now)) is not None:
                return obstacle
        for subtotal, granted in want.in_subtotals.items():
            self._subtotals.record(subtotal, task, granted)
        drawn, want.drawn, want.in_subtotals = want.drawn, {}, {}
        self._drop(want)
        self._put(task, tab, call, drawn)
        self._note_holder(task, now)
        if want.request is None:
            self._gate.note(task, is_charged=True)
            self._gate.touch(task)
        elif isinstance(want.request, AttemptRequest):
            want.request.answer(self.allowance(task))
        else:
            want.request.answer()
        return ""

    def _must_be_replicated(self, want: _Want, more: Amounts) -> bool:
        """Return whether a task has to reach its partition before it draws tokens or dollars.

        No other leader could settle for a local task. One that spends is replicated anyway.
        """
        if not any(more[:CALLS]) or isinstance(want.request, QuoteHold):
            return False
        may_move = self._local.voter_of(want.task) is None
        return may_move and not self._local.replicate(want.task)

    def _has_head_start(self, want: _Want, budget: Budget) -> bool:
        if (name := budget.principal) not in want.head_starts:
            want.head_starts[name] = self._head_starts.allows(budget, want.task.envelope.cause)
        return want.head_starts[name]

    def _budgets_of(self, task: Task, is_next: bool = False) -> tuple[Budget, ...]:
        """Return the budgets of a task's latest or next attempt."""
        is_new_work = is_next or _runs_undo_steps(task)
        bounds = task.bounds_of_new_work() if is_new_work else task.bounds
        return bounds.budgets and with_exemptions(task, bounds.budgets, self._store)

    def _check(
        self, want: _Want, budget: Budget, need: Amounts, is_new: bool, now: Now
    ) -> str | None:
        """Return None if a task's budget has room, and otherwise what `_obstacle` returns."""
        payer = self._store.tasks.get(budget.payer or want.task.id)
        if payer is None:
            self._refuse(want, _forgotten(budget), now)
            return ""
        if budget.is_callers:
            return self._ask_caller(want, budget, payer, need, now)
        while True:
            has = self._shared.balance(payer)
            short = shortage_of(budget, has.raised, _counted(budget, has), has.held, need, is_new)
            if short is None:
                return None
            if not short.is_final and not self._may_be_stuck(want, payer, has, now):
                want.task.waits_for = f"others to settle {self._name(budget, want.task, short)}"
                self._gate.backlog.set_aside(want.task)
                return payer.id
            obstacle = self._at_end(want, budget, short, need, payer.accepted_wall, now)
            if obstacle is not None:
                return obstacle
            self._gate.note(payer, raised=has.raised + 1)
            self._changed[payer.id] = None

    def _may_be_stuck(self, want: _Want, payer: Task, has: Balance, now: Now) -> bool:
        """Return whether no waiter has made progress for so long that a reservation gives up."""
        since = max(want.since, self._moved_at.get(payer.id, 0))
        waited_ms = (now.monotonic_ns - since) // MILLISECOND_NS
        if waited_ms >= ABANDONED_MS and has.held != payer.account.held:
            return True
        return waited_ms >= DEADLOCK_MS and self._may_block(want)

    def _may_block(self, want: _Want) -> bool:
        """Return whether a task or an ancestor holds a reservation that may wait for this one."""
        own, *above = map(_tab_of, self._ledger.payers(want.task))
        own = replace(own, holds={}) if want.is_apart else own
        return any(each.held != NOTHING for each in (own, *above))

    def _at_end(
        self, want: _Want, budget: Budget, short: Shortage, need: Amounts, since: int, now: Now
    ) -> str | None:
        """Handle an exhausted budget.

        Returns:
            None if people have allowed the same amount again, and otherwise what `_obstacle`
                returns.
        """
        task, unit = want.task, short.unit
        name = self._name(budget, task, short)
        advice = advice_for(budget, task, can_fit=need[unit] <= budget.limit(unit, 0))
        register = self._principal(budget.principal) if budget.asks_for_calls else None
        shared = register.balance.asking or None if register else None
        if shared and shared.is_refused and budget.asks_for(unit):
            advice = NOT_APPROVED
        elif budget.asks_for(unit) and budget.limits[unit]:
            asks_in = self._asks_in(task, budget)
            own = task.partition if asks_in is None else asks_in
            may_ask = shared is None or shared.partition == own
            text, key = self._question_for(task, budget, short, since)
            if asks_in is None:
                asking, is_approved = self._ask_here(task, budget, text, key, may_ask, now)
            else:
                own_id = keyed_id(SPACE, key)
                host = _host_of(task, budget) or own_id
                asking, is_approved = f"{key}/{host}", None
                if may_ask:
                    partition = self._context.leaders.partition_of(host)
                    wanted = ApprovalWanted(
                        partition, asking, host, budget, unit, short.raised, since
                    )
                    # No vote outlives its run, so nobody is asked for the voters of an ended one.
                    may_outlive = not (budget.run and is_voting(task.envelope))
                    is_approved = self._approvals.verdict(wanted, own_id * may_outlive, now)
            if is_approved is None:
                task.waits_for = ANSWER_TO + text
                if not want.has_asked_people:
                    want.has_asked_people = True
                    self._gate.recheck((task,))
                if not budget.principal:
                    self._gate.backlog.set_aside(task)
                return asking
            if is_approved:
                task.waits_for = ""
                return None
            advice = NOT_APPROVED
            if register and shared:
                register.refusal = shared._replace(raised=short.raised, is_refused=True)
        if advice == NOT_APPROVED and budget.asks_for_calls and unit == CALLS:
            advice += f"; unless this is an endless loop, {MORE_TASKS}"
        if task.current is not None and need[USD] > budget.limit(USD, short.raised):
            task.current.is_too_dear = True
        parts = ((short.spent, "spent"), (short.held, "reserved"), (need[unit], "wanted"))
        told = ", ".join(f"{in_words(unit, amount)} {what}" for amount, what in parts if amount)
        if short.is_final:
            verdict = verdict_on(budget, short, need[unit], told)
            self._refuse(want, f"{name} {verdict}: {advice}", now)
        else:
            self._refuse(want, f"{name} is held by other reservations ({told}): {STUCK}", now)
        return ""

    # Questions to people.

    def _asks_in(self, task: Task, budget: Budget) -> int | None:
        """Return the partition that asks people for a task (`approvals.py`), or else None."""
        is_remote = budget.run or (budget.principal and is_voting(task.envelope))
        if not is_remote:
            return None
        return self._context.leaders.partition_of(_host_of(task, budget) or task.id)

    def _question_for(
        self, task: Task | None, budget: Budget, short: Shortage, since: int
    ) -> tuple[str, str]:
        """Return the text and the key of the question whether to raise a budget."""
        asked = [it for it in enumerate(budget.limits) if budget.asks_for(it[0])]
        # These words identify the question, so rewording them would lose the open ones.
        more = [in_fixed_words(*it) for it in asked if 0 < it[1] < AMOUNT_LIMIT]
        subject = self._name(budget, task, short, in_fixed_words)
        ended, question = f"The{subject[3:]} is at its end.", f"Allow {' and '.join(more)} more?"
        key = f"budget/{keyed_id(str(since), f'{ended} {question}')}"
        if budget.asks_for_calls and short.unit == CALLS:
            ended += f" Unless that is an endless loop, {MORE_TASKS} next time."
        return f"{ended} {question}", key

    def _ask_here(
        self, task: Task, budget: Budget, text: str, key: str, may_ask: bool, now: Now
    ) -> tuple[str, bool | None]:
        """Find or ask a question beside a task. Return its id, and `_is_approved` for it."""
        asking = keyed_id(task.envelope.space, key)  # Its id if it was migrated from a shard.
        self._submissions.partitions.page_in_beside(task, asking, now)
        if asking not in self._store.tasks or self._store.tasks[asking].is_unasked:
            asking = self._submissions.id_below(task, task.envelope.space, key)
            self._submissions.partitions.page_in_beside(task, asking, now)
        if budget.principal:
            asking = self._shared_question(budget.principal, key, asking)
        question = self._store.tasks.get(asking)
        if may_ask and (question is None or question.is_unasked):
            self._ask(task, key, text, now)
        return asking, _is_approved(question)

    def approval_wanted(self, link: bytes, wanted: ApprovalWanted, now: Now) -> None:
        """Ask people on behalf of a voter, as its host would. Reply once they have answered."""
        number, partitions = wanted.partition, self._context.partitions
        if (led := partitions.by_number.get(number)) is None:
            return
        if (forward := led.forward(wanted.host)) is not None:
            told = ApprovalTold(forward.partition, wanted.name, "elsewhere")
            self._context.outbox.send(link, told)
        elif wanted.budget.principal and partitions.page_in_ancestors(wanted.host, number, now):
            host = partitions.resident(wanted.host, number)
            verdict = self._verdict(host, wanted, now)
            if verdict is not None:
                told = ApprovalTold(number, wanted.name, verdict)
                self._context.outbox.send_for(number, link, told)

    def _verdict(self, host: Task | None, wanted: ApprovalWanted, now: Now) -> Verdict | None:
        budget, short = wanted.budget, Shortage(wanted.unit, True, 0, 0, wanted.raised)
        if budget.run == wanted.host:
            return "unknown" if host is None else self._verdict_of_run(host, budget, short, now)
        text, key = self._question_for(None, budget, short, wanted.since_ms)
        if wanted.host == keyed_id(SPACE, key):
            if host is None:
                self._ask_alone(wanted.partition, key, text, now)
            return VERDICTS[_is_approved(host)]
        if host is None:
            return "unknown"
        return VERDICTS[self._ask_here(host, budget, text, key, host.state in UNFINISHED, now)[1]]

    def _verdict_of_run(
        self, payer: Task, shared: Budget, short: Shortage, now: Now
    ) -> Verdict | None:
        """Ask the question that a run asks for itself, and raise its budget if people agree.

        A run that has ended asks no new question. If it has left none, it is "unknown".
        """
        if (raised := self._shared.balance(payer).raised) > short.raised:
            return "yes"
        own = [it for it in payer.bounds.budgets if it.asks and not (it.principal or it.payer)]
        if not own or raised < short.raised:
            return "no"
        budget = replace(own[-1], is_undoing=shared.is_undoing)
        text, key = self._question_for(payer, budget, short, payer.accepted_wall)
        is_open = payer.state in UNFINISHED
        asking, is_approved = self._ask_here(payer, budget, text, key, is_open, now)
        question = self._store.tasks.get(asking)
        if not is_open and (question is None or question.state not in (*UNFINISHED, DONE)):
            return "unknown"
        if is_approved:
            self._gate.note(payer, raised=short.raised + 1)
            self._gate.write()
            self._changed[payer.id] = None
        return VERDICTS[is_approved]

    def approval_told(self, link: bytes, told: ApprovalTold) -> None:
        """Retry the voters' reservations once people have answered for them."""
        if self._approvals.told(link, told):
            self.retry((told.name,))

    def _ask_alone(self, partition: int, key: str, text: str, now: Now) -> None:
        spec = TaskSpec(PEOPLE, msgspec.Raw(encode(Put(text, ("yes", "no")))), key=key, space=SPACE)
        command = SubmitTasks(0, (spec,))
        with suppress(Refused):  # The voter's leader asks again.
            planned = self._submissions.checks.plan(command, now)
            assert not isinstance(planned, bytes), "every leader knows that skill"
            self._submissions.accept(command, planned, partition, self._context.me, now)

    def _shared_question(self, principal: str, key: str, own: str) -> str:
        """Return the id of this question if this peer asked it in any partition, or else `own`."""
        tasks = self._store.tasks
        asked = tasks.get(self._questions.get(principal, ""))
        if asked is not None and asked.key == key and not asked.is_unasked:
            return asked.id
        self._questions = {name: each for name, each in self._questions.items() if each in tasks}
        self._questions[principal] = own
        return own

    def _ask(self, task: Task, key: str, text: str, now: Now) -> None:
        envelope = task.envelope
        spec = TaskSpec(
            PEOPLE, msgspec.Raw(encode(Put(text, ("yes", "no")))), key=key, parent=task.id,
            traceparent=envelope.traceparent, space=envelope.space, principal=envelope.principal,
            tags=envelope.tags,
        )  # fmt: skip
        with suppress(Refused):  # If there is no room, it is tried again later.
            self._submissions.call(task, (spec,), now)

    def _name(
        self,
        budget: Budget,
        task: Task | None,
        short: Shortage,
        words: Callable[[int, int], str] = in_words,
    ) -> str:
        whose = f"{'the chain' if budget.is_of_chain else 'principal'} {budget.principal!r}"
        if budget.principal.startswith(VOTE_ACCOUNTS):
            whose = f"the voters of task {budget.principal.split('/')[2]}"
        if budget.run:
            whose = f"task {budget.run}"
        if budget.principal.startswith(STOPPED_ACCOUNTS):
            whose = f"the stopped task {budget.principal.removeprefix(STOPPED_ACCOUNTS)}"
        if task is not None and not budget.principal:
            payer = self._store.tasks[budget.payer or task.id]
            whose = f"{payer.envelope.skill} (task {payer.id})"
        limit = words(short.unit, budget.limit(short.unit, short.raised))
        included = ", which includes the allowance for undo steps," * budget.is_undoing
        return f"the budget of {limit} for {whose}{included}"

    def _is_live(self, want: _Want) -> bool:
        if want.request is None:
            return self._gate.keeps(want.task) and want.task.current is None
        spender = self._spenders.get(want.task)
        is_open = spender is None or want.most == NOTHING or want.number in spender.open
        return want.request.is_live and is_open

    def _refuse(self, want: _Want, text: str, now: Now) -> None:
        self._drop(want)
        if want.task.envelope.stands_for:
            for payments in self.turn_payments:
                payments.deny(want.task, text)
        elif want.request is None and want.task.ending is not None:
            self._attempts.skip_undo(want.task, now, f"because {text}")
        elif want.request is None:
            self._attempts.stop(want.task, FAILED, EXCEEDED, text, now)
        else:
            want.request.refuse(EXCEEDED, text)

    def _drop(self, want: _Want) -> None:
        del self._wants[want.task if want.request is None else want.request.key]
        for subtotal, granted in want.in_subtotals.items():
            want.drawn[subtotal.principal] = minus(want.drawn[subtotal.principal], granted)
            self._restate(subtotal, Sums().minus(Sums(held=granted)))
        for principal, drawn in want.drawn.items():
            if drawn != NOTHING:
                # No account records this amount, so no other leader could give it back.
                self._give_back(Settlement(principal, want.task, NOTHING, drawn))

    # Calls of actors.

    def _ask_caller(
        self, want: _Want, budget: Budget, turn: Task, need: Amounts, now: Now
    ) -> str | None:
        """Do what `_check` does, for the budgets of a turn's caller."""
        # The turn's seconds grow while it waits, so no grant would ever catch up with them.
        has = self._used_of(budget, turn)
        used_ms = has.spent[SECONDS]
        want.used_ms = min(want.used_ms, used_ms)
        total = minus(plus(has.spent, has.held, need), only(SECONDS, used_ms - want.used_ms))
        if minus(total, turn.turn.granted) == NOTHING:
            return None
        if turn.state not in UNFINISHED:
            text = (
                f"the run that paid for the turn {turn.id} no longer waits for it, so its budget "
                "is closed; use a principal's budget for work that outlives its caller"
            )
            self._refuse(want, text, now)
            return ""
        if (denied := turn.turn.denied) is not None and minus(denied[0], total) == NOTHING:
            if budget.is_undoing and _fits_allowance(budget, turn.account, need):
                return None
            if turn.turn.payer not in turn.turn.callers:
                if abs(now.wall_ns - turn.redriven_wall) < REJOINING_NS:
                    return turn.id
                added = tuple([limit * turn.account.raised for limit in budget.limits])
                if minus(total, plus(turn.turn.granted, added)) == NOTHING:
                    return None
            self._gate.note_turn(turn, denied=None)
            self._refuse(want, denied[1], now)
            return ""
        for payments in self.turn_payments:
            payments.reserve(turn, total)
        want.task.waits_for = "the budget of the run that called its actor"
        self._gate.backlog.set_aside(want.task)
        return turn.id

    def used_by(self, task: Task) -> Amounts:
        """Return what a task and its descendants have spent or reserved."""
        has = task.account
        return plus(has.used_directly if task.turn.shared else has.used, has.held)

    def covers(self, stand_in: Task, total: Amounts, now: Now) -> bool:
        """Return whether a stand-in has reserved the `total` that its actor's turn asks for.

        If not, request the reservation. The stand-in is checked again once that is granted.
        """
        floor = minus(total, stand_in.account.used_directly)
        if minus(floor, _tab_of(stand_in).floor) == NOTHING:
            return True
        self._reserve(stand_in, floor, now)
        return False

    def charge(self, stand_in: Task, total: Amounts) -> str:
        """Charge an ended stand-in with the `total` that its actor's turn may use, if that fits.

        Returns:
            An empty string if the stand-in was charged, and otherwise the reason for the refusal.
        """
        need = minus(total, stand_in.account.used_directly)
        for budget in (each for each in stand_in.bounds.budgets if not each.principal):
            payer = self._store.tasks.get(budget.payer or stand_in.id)
            if payer is None or budget.is_callers:
                return OUT_OF_REACH
            has = self._shared.balance(payer)
            if short := shortage_of(
                budget, has.raised, _counted(budget, has), has.held, need, False
            ):
                name = self._name(budget, stand_in, short)
                return f"{name} is used up: {advice_for(budget, stand_in)}"
        self.charge_spent(stand_in, total, NOTHING)
        return ""

    def charge_spent(self, stand_in: Task, total: Amounts, unbilled: Amounts) -> None:
        """Charge an ended stand-in with all that its turn has spent, whether or not that fits."""
        spent = minus(total, stand_in.account.used_directly)
        unbilled = _part_of(spent, unbilled, stand_in.account.unbilled_directly)
        self._charge(stand_in, spent, unbilled=unbilled)
        self._gate.write()

    def ceiling(self, stand_in: Task) -> Amounts:
        """Return how much a turn can spend in all before its caller's run has no budget left."""
        least = (AMOUNT_LIMIT,) * len(NOTHING)
        for budget, used in self._used(stand_in):
            if not budget.principal:
                limits = tuple([budget.limit(unit, used.raised) for unit in range(len(least))])
                least = tuple(map(min, least, minus(limits, _counted(budget, used))))
        return plus(least, stand_in.account.used_directly)

    def settle_call(self, stand_in: Task, total: Amounts, unbilled: Amounts) -> None:
        """Charge a stand-in with what its turn has spent in all, and free the rest."""
        if total != NOTHING or stand_in.account.tab is not None:
            spent = minus(total, stand_in.account.used_directly)
            unbilled = minus(unbilled, stand_in.account.unbilled_directly)
            self._put(stand_in, Tab(_tab_of(stand_in).attempt, spent=spent, unbilled=unbilled))

    def registers_for(self, stand_in: Task, now: Now) -> tuple[Budget, ...] | None:
        """Share the budgets of a stand-in's run as registers, for the actor's turn to draw from.

        Returns:
            The shared budgets, or None if they are not ready and the caller has to ask again.
        """
        if isinstance(budgets := self._with_payers(stand_in), Budget):
            return ()
        return self._registers_of([each for each in budgets if not each[0].principal], now)

    def release(self, stand_in: Task, total: Amounts, spent: Amounts, unbilled: Amounts) -> None:
        """Charge a stand-in with its turn's spending, and cut its reservation down to `total`."""
        self.charge_spent(stand_in, spent, unbilled)
        if (tab := stand_in.account.tab) is not None:
            floor = map(min, tab.floor, minus(total, stand_in.account.used_directly))
            self._put(stand_in, replace(tab, floor=tuple(floor)))

    def enter_drawn(self, stand_in: Task, totals: Draws) -> None:
        """Bill a stand-in's run for what the voters and posted chains of its turn have spent.

        The run's registers have counted these totals already.
        """
        by_voters, by_chains, unbilled = map(minus, totals, stand_in.turn.drawn)
        self._ledger.enter_report(stand_in, by_voters, unbilled, is_voter=True)
        self._ledger.enter_report(stand_in, by_chains, NOTHING, is_voter=False)

    def _look_at_turn(self, turn: Task, now: Now) -> None:
        """Answer those who wait for a turn's registers, and release what it does not need."""
        is_open = turn.state in UNFINISHED
        if is_open and turn.turn.shared and turn.id not in self._waiting:
            for payments in self.turn_payments:
                payments.give_back(turn)
        if turn.turn.shared is not None or not is_open:
            for request in self._sharing.pop(turn, {}).values():
                if request.is_live and turn.state != LEFT:
                    self._share(request, now)

    # Quotes.

    def reserve_for_quote(self, hold: QuoteHold, now: Now) -> None:
        """Raise the reservation of a quote handler, or lower it to what the handler has spent."""
        task, most, tab = hold.task, hold.message.total, _tab_of(hold.task)
        self._gate.touch(task)
        if not hold.message.request:
            if hold.number in tab.holds:
                least = tuple(map(min, most, tab.holds[hold.number]))
                self._put(task, replace(tab, holds={**tab.holds, hold.number: least}))
        elif len(tab.holds) >= HOLDS_LIMIT or len(self._wants) >= REQUESTS_LIMIT:
            hold.refuse("Busy", "too many budget reservations are open or waiting")
        elif hold.key not in self._wants:
            want = self._wants[hold.key] = _Want(task, hold, hold.number, most, now.monotonic_ns)
            self._try(want, now)

    def settle_quotes(
        self, task: Task, quotes: list[tuple[str, Amounts]], calls: dict[int, Amounts]
    ) -> None:
        """Charge a task for its quotes, and end their reservations.

        `quotes` has each bidder's agent and what it reports in all, of which the task may have paid
        a part already. `calls` has the cost by the number of a hold. A hold that is not among them
        counts as spent.
        """
        if self._store.tasks.get(task.id) is not task:
            return
        tab = _tab_of(task)
        holds, spent = tab.quote_holds, total([each for _, each in quotes])
        # A bidder that has restarted counts from zero again, so the calls may say more.
        reported = total([calls[number] for number in holds if number in calls])
        more = tuple(map(max, reported, minus(spent, task.account.quoted)))
        if not holds and more == NOTHING:
            return
        self._gate.note(task, quoted=plus(task.account.quoted, more))
        self._gate.touch(task)
        lost = [most for number, most in holds.items() if number not in calls]
        parts = with_quotes(task.account.by_agent, plus(more, *lost), quotes)
        self._gate.note(task, by_agent=parts)
        if holds:
            own = {number: most for number, most in tab.holds.items() if number not in holds}
            self._put(task, replace(tab, holds=own), plus(more, *lost))
        else:
            self._charge(task, more)

    # Principals.

    def _principal(self, name: str) -> Principal:
        """Return a principal's register, and schedule a swap for it."""
        found = self._registers.find(BUDGETS_PREFIX + name, Principal)
        principal = found or Principal(name, self._answered)
        self._registers.want(principal)
        return principal

    def _note_holder(self, task: Task, now: Now) -> None:
        if task.state == LEFT or _tab_of(task).held == NOTHING:
            self._holders.pop(task, None)
        elif any(each.principal for each in task.bounds.budgets):
            if not self._holders:
                self._renew_at = now.monotonic_ns + RENEW_NS
            self._holders[task] = None

    def _renew(self, now: Now) -> None:
        """Let registers tell a long reservation from one that a lost peer has left behind."""
        self._renew_at, tasks = now.monotonic_ns + RENEW_NS, self._store.tasks
        self._holders = {it: None for it in self._holders if tasks.get(it.id) is it}
        for task in self._holders:
            for budget in task.bounds.budgets:
                if budget.principal and not (budget.only_counts or budget.run):
                    self._principal(budget.principal).renews = True

    def _balance(self, name: str, spender: _Spender | None) -> Balance:
        """Return the latest balance that is known here, and have the register read again."""
        known = principal = self._principal(name)
        if spender is not None:
            if not principal.time_ms:
                known = spender.principals.get(name, principal)
            spender.principals[name] = principal
        return known.balance

    def _draw(self, want: _Want, draw: Draw, now: Now) -> None:
        name = draw.budget.principal
        if tasks := self._head_starts.take_deferred(name):
            self._give_back(Settlement(name, draw.task, only(CALLS, tasks), NOTHING))
        self._drawing[draw] = want
        if not want.task.waits_for.startswith(ANSWER_TO):
            want.task.waits_for = f"the budget of {name!r}"
        if draw.need != NOTHING and (subtotal := self._subtotals.of(draw.task, name)) is not None:
            draw.subtotal = subtotal
            subtotal.pending += 1
            if not subtotal.is_committed:
                if not subtotal.revision:
                    self._commit(Settlement(name, draw.task, NOTHING, NOTHING), subtotal)
                self._unopened.setdefault(subtotal, []).append(draw)
                return
        self._principal(name).add(draw, now.monotonic_ns)

    def _drawn(self, draw: Draw, now: Now) -> None:
        want, subtotal = self._drawing.pop(draw), draw.subtotal
        if subtotal is not None:
            subtotal.pending -= 1
        if draw.shortage is None:
            name = draw.budget.principal
            want.drawn[name] = plus(want.drawn.get(name, NOTHING), draw.need)
            if subtotal is not None:
                before = want.in_subtotals.get(subtotal, NOTHING)
                want.in_subtotals[subtotal] = plus(before, draw.need)
        elif self._is_live(want):
            principal = self._principal(draw.budget.principal)
            since = principal.balance.since_ms
            obstacle = self._at_end(want, draw.budget, draw.shortage, draw.need, since, now)
            if obstacle is not None:
                self._wait(want, obstacle, now)
                return
            principal.raised = draw.shortage.raised + 1
        self._try(want, now)

    def _settle(self, settlement: Settlement) -> None:
        task = settlement.task
        if settlement.spent == settlement.released == NOTHING:
            return
        if task.envelope.stands_for:
            return  # Its turn has settled with the principal.
        if task.state == LEFT:
            return  # The task's next leader may settle the same amount.
        if (subtotal := self._subtotals.of(task, settlement.principal)) is not None:
            self._commit(settlement, subtotal)
        elif not self._uncommitted.hold(settlement):
            self._give_back(settlement)

    def _commit(self, settlement: Settlement, subtotal: Subtotal) -> None:
        self._subtotals.change(subtotal, settlement.task, settlement.sums)
        subtotal.pending += 1
        self._uncommitted.hold(settlement._replace(subtotal=subtotal, revision=subtotal.revision))

    def _give_back(self, settlement: Settlement) -> None:
        if (subtotal := settlement.subtotal) is None:
            self._principal(settlement.principal).settlements.append(settlement)
        else:
            subtotal.pending -= 1
            subtotal.committed_revision = settlement.revision
            if settlement.spent != NOTHING or settlement.released != NOTHING:
                self._restate(subtotal, settlement.sums)

    def _restate(self, subtotal: Subtotal, more: Sums) -> None:
        if subtotal.is_led:
            subtotal.restate(more)
            self._principal(subtotal.principal).subtotals[subtotal] = None

    def _follow_subtotals(self, now: int) -> None:
        """State the subtotals of earlier leaders, and send the draws that have waited for a row."""
        for subtotal in self._subtotals.inherited:
            self._restate(subtotal, Sums())
        self._subtotals.inherited.clear()
        for subtotal in [it for it in self._unopened if it.is_committed or not it.is_led]:
            for draw in self._unopened.pop(subtotal):
                self._principal(subtotal.principal).add(draw, now)
        self._subtotals.watch(now)

    # Accounts.

    def _put(
        self, task: Task, tab: Tab, more: Amounts = NOTHING, drawn: dict[str, Amounts] | None = None
    ) -> None:
        """Replace an attempt's tab. `more` is spent in addition, and `drawn` covers both."""
        before = _tab_of(task)
        spent = minus(tab.spent, before.spent)
        self._gate.note(task, tab=tab)
        if tab.held == NOTHING:
            self._holders.pop(task, None)
        # It may exceed the new spending, if the handler's own price has replaced a listed one.
        unbilled = _part_of(minus(tab.spent, before.unbilled), tab.unbilled, before.unbilled)
        self._ledger.attribute(task, tab.attempt, tuple(map(sub, spent, unbilled)))
        self._charge(task, plus(spent, more), before.held, tab.held, drawn, unbilled)

    def _charge(
        self,
        task: Task,
        spent: Amounts,
        released: Amounts = NOTHING,
        held: Amounts = NOTHING,
        drawn: dict[str, Amounts] | None = None,
        unbilled: Amounts = NOTHING,
    ) -> None:
        """Count spending against a task's limits, and enter all but `unbilled` in the ledger."""
        is_undo = self._is_undoing(task)
        for budget in task.bounds.budgets:
            if not (name := budget.principal):
                continue
            if drawn is not None and name not in drawn and budget.only_counts:
                self._head_starts.defer(name, spent[CALLS])
                continue
            freed = minus(plus(released, (drawn or {}).get(name, NOTHING)), held)
            amounts = self._limited(budget, task, spent), self._limited(budget, task, freed)
            self._settle(Settlement(name, task, *amounts, is_undo, budget.is_of_principal))
        if spent == unbilled == NOTHING and released == held:
            return
        self._ledger.enter(task, tuple(map(sub, spent, unbilled)), unbilled)
        for each in self._ledger.payers(task):
            if released != held:
                self._gate.note(each, held=plus(minus(each.account.held, released), held))
            if is_undo:
                self._gate.note(each, undo_spent=plus(each.account.undo_spent, spent))
            if each.account.has_register:
                change = Change(spent, released, spent if is_undo else NOTHING)
                self._shared.change(each, change, held)
            if each.id in self._waiting:
                self._changed[each.id] = None
            if each.account.turn.shared:
                self._gate.touch(each)

    def _limited(self, budget: Budget, task: Task, amounts: Amounts) -> Amounts:
        """Return the part of a task's amounts that a budget's register counts."""
        if budget.only_counts:
            return only(CALLS, amounts[CALLS])
        if budget.run and is_voting(task.envelope):
            return (*amounts[:CALLS], 0, *amounts[CALLS + 1 :])
        return amounts

    def _is_undoing(self, task: Task) -> bool:
        return any(budget.is_undoing for budget in self._budgets_of(task))

    def look(self, task: Task, now: Now) -> None:
        """Update a task's account after an attempt started, paused or ended, or people answered."""
        if task.id in self._waiting:
            self._changed[task.id] = None
        if task.turn.payer:
            self._look_at_turn(task, now)
        if task.current is None:
            self._spenders.pop(task, None)
            self._returned.pop(task, None)
        if task.account.tab is not None:
            self._note_holder(task, now)  # It may have reserved under an earlier leader.
        if task.state == LEFT:
            self._running.pop(task, None)
            self._returned.pop(task, None)
            self._metered_ms.pop(task, None)
            self._uncharged_ms.pop(task, None)
            return
        if task.account.spent_by:
            self._ledger.look(task)
        if task.state != ACCEPTED and task.account.tab and (late := task.account.tab.quote_holds):
            self.settle_quotes(task, [], late)  # It has started or ended during a lot.
        self._meter(task, now.monotonic_ns)
        last = task.history[-1] if task.history else None
        said, unbilled = None, NOTHING
        if last is not None and last is not task.current:
            said, unbilled, last.spent = last.spent, last.unbilled, None
        tab = task.account.tab
        if said is None and (tab is None or _is_open(task, tab)):
            return
        tab = _tab_of(task)
        has_not_run = not task.envelope.stands_for and (last is None or last.number < tab.attempt)
        if last is not None and last.status == REFUSED and last.is_over:
            has_not_run = True
        lost = _lost_tab(task, tab.attempt)
        if said is not None and lost is not None:
            tab = self._refund(task, tab, said)
            self._gate.note(task, tab=tab)
        if said is None:
            said = tab.spent if has_not_run else plus(tab.spent, tab.held)
            if not has_not_run and self._may_go_on(task):
                holds = tab.holds if lost is None else lost.holds | tab.holds
                floor = tab.floor if lost is None else lost.floor
                reported = max(tab.reported, 0 if lost is None else lost.reported)
                paid = replace(tab, spent=said, holds=holds, floor=floor, reported=reported)
                self._gate.note(task, lost_tab=paid)
        elif lost is not None or (last and last.status in GIVEN_UP and self._may_go_on(task)):
            paid = Tab(tab.attempt, spent=tuple(map(max, tab.spent, said)), unbilled=unbilled)
            self._gate.note(task, lost_tab=paid)
        self._put(task, Tab(tab.attempt, spent=said, unbilled=unbilled))
        self._gate.note(task, tab=None)
        if task.account.hold is not None:
            self._note_take(task, tab.attempt, tuple(map(max, tab.spent, said)))

    def taker_reported(self, task: Task, attempt: Attempt, spent: Amounts) -> None:
        """Charge the new part of what a queue's taker reports, even if its attempt has ended."""
        hold = task.account.hold
        if attempt is task.current:
            tab = _tab_of(task)
            self._put(task, replace(tab, spent=tuple(map(max, tab.spent, spent))))
        elif hold is None or (charged := hold.charged.get(attempt.number)) is None:
            self.ended_late(task, attempt, spent, NOTHING, False)  # It began before `TAKE_COSTS`.
        elif (more := minus(spent, charged)) != NOTHING:
            self._note_take(task, attempt.number, plus(charged, more))
            self._ledger.attribute(task, attempt.number, more)
            self._charge(task, more)
        self._gate.touch(task)

    def _note_take(self, task: Task, number: int, charged: Amounts) -> None:
        if (hold := task.account.hold) is not None and number in hold.charged:
            self._gate.note(task, hold=replace(hold, charged=hold.charged | {number: charged}))

    def _may_go_on(self, task: Task) -> bool:
        """Return whether an attempt that was closed without its totals may still report them."""
        if task.envelope.stands_for or task.state == LEFT:
            return False
        return any(it.status in GIVEN_UP for it in task.history) or may_outlast(task)

    def ended_late(
        self, task: Task, attempt: Attempt, spent: Amounts, unbilled: Amounts, is_final: bool
    ) -> None:
        """Record the spending that a lost or stopped attempt reports late. Repeating is safe.

        Further spending is charged. An estimate replaces its reservation on the bill. If the
        handler has ended by itself, the totals are final, and its other reservations are refunded.
        """
        lost, tab = task.account.lost_tab, task.account.tab
        is_stopped = attempt.status == CANCELLED
        is_newer = lost is None or (is_stopped and lost.attempt < attempt.number)
        if is_newer and (is_stopped or (attempt.status == LOST and not task.bounds.budgets)):
            lost = Tab(attempt.number)  # It has never had a tab.
        is_closed = tab is None or tab.attempt != attempt.number
        if lost is None or lost.attempt != attempt.number or not is_closed:
            return
        if is_final and attempt.status == LOST:
            lost = self._refund(task, lost, spent)
            if task.account.lost_tab is not None:
                self._gate.note(task, lost_tab=lost)
        if (more := minus(spent, lost.spent)) != NOTHING and self._may_go_on(task):
            lost = replace(lost, spent=plus(lost.spent, more), holds={})
            self._gate.note(task, lost_tab=lost)
            self._gate.touch(task)
            self._ledger.attribute(task, attempt.number, more)
            self._charge(task, more)
        if (less := _part_of(minus(lost.spent, lost.unbilled), unbilled, lost.unbilled)) != NOTHING:
            self._gate.note(task, lost_tab=replace(lost, unbilled=plus(lost.unbilled, less)))
            self._gate.touch(task)
            self._ledger.attribute(task, attempt.number, tuple(map(neg, less)))
            self._ledger.enter(task, tuple(map(neg, less)), less)

    def reopen(self, task: Task) -> None:
        """Restore the spending record (tab) of an attempt that counted as lost and is back.

        What was reserved for the next attempt is released.
        """
        self._gate.touch(task)
        attempt = task.current
        assert attempt is not None, "tabs-close: no attempt goes on"
        number, lost = attempt.number, _lost_tab(task, attempt.number)
        if (tab := task.account.tab) is not None and tab.attempt != number:
            if tab.quote_holds:
                self.settle_quotes(task, [], tab.quote_holds)
            self._put(task, Tab(tab.attempt, spent=tab.spent))
            tab = None
        if tab is None and lost is not None:
            tab = replace(lost, holds={}, floor=NOTHING, reported=0)
        if tab is not None:  # A new leader needs the outage too.
            missed_ms, attempt.missed_ns = attempt.missed_ns // MILLISECOND_NS, 0
            tab = replace(tab, missed_ms=tab.missed_ms + missed_ms)
        if tab != task.account.tab:
            self._gate.note(task, tab=tab)

    # Seconds.

    def _meter(self, task: Task, now: int) -> None:
        """Charge the time for which an attempt has held its slot."""
        held_ms, rest_ns = divmod(now - self._running.pop(task, now), MILLISECOND_NS)
        elapsed_ms = held_ms + self._uncharged_ms.pop(task, 0)
        before_ms = self._metered_ms.pop(task, 0)
        if task.state == DONE:
            # Refund the time that the attempt spent queued at its worker.
            elapsed_ms = min(elapsed_ms, math.ceil(task.elapsed_us / 1000) - before_ms)
        elif task.current is not None:
            if 0 < elapsed_ms < UNCHARGED_MS and not _is_timed(task):
                self._uncharged_ms[task], elapsed_ms = elapsed_ms, 0
            self._metered_ms[task] = before_ms + elapsed_ms
        if elapsed_ms:
            self._charge(task, only(SECONDS, elapsed_ms))
        if task.bounds.budgets and task.current is not None and not task.current.is_parked:
            self._running[task] = now - rest_ns
            if _is_timed(task):
                self._tick_at = min(self._tick_at, now + TICK_LEAST_NS)

    def settle_outage(self, task: Task, attempt: Attempt, elapsed_us: int, now: Now) -> None:
        """Charge a task's budget of seconds for the time that an attempt ran while it seemed lost.

        `elapsed_us` is the whole running time, which the attempt has reported at its end.
        """
        if attempt is task.current:
            missed_ms, ended_wall = _missed_ms(task, attempt), now.wall_ns
        elif attempt.status == LOST and may_outlast(task):
            lost = _lost_tab(task, attempt.number)
            missed_ms, ended_wall = 0 if lost is None else lost.missed_ms, attempt.ended_wall
        else:
            return
        metered_ms = (ended_wall - attempt.started_wall) // MILLISECOND_NS - missed_ms
        more_ms = max(0, elapsed_us // 1000 - metered_ms)
        if attempt is not task.current:
            self.ended_late(task, attempt, only(SECONDS, more_ms), NOTHING, False)
        elif missed_ms:
            self._charge_outage(task, attempt, min(missed_ms, more_ms))

    def _follow_outage(self, task: Task, attempt: Attempt) -> None:
        """Charge an attempt's outage once it is known to have run throughout that."""
        is_back = attempt.is_heard and (missed_ms := _missed_ms(task, attempt))
        if is_back and attempt.seen - self._returned.setdefault(task, attempt.seen) >= RETURNED_NS:
            self._charge_outage(task, attempt, missed_ms)

    def _charge_outage(self, task: Task, attempt: Attempt, ran_ms: int) -> None:
        attempt.missed_ns = 0
        self._returned.pop(task, None)
        if (tab := task.account.tab) is not None:
            self._gate.note(task, tab=replace(tab, missed_ms=0))
        self._gate.touch(task)
        self._metered_ms[task] = self._metered_ms.get(task, 0) + ran_ms
        self._charge(task, only(SECONDS, ran_ms))

    def _tick(self, now: Now) -> None:
        """Stop the attempts whose seconds are used up, unless people may allow more."""
        timed = [task for task in self._running if _is_timed(task) and task.current is not None]
        for task in timed:
            assert task.current is not None, "only running attempts are timed"
            self._follow_outage(task, task.current)
            self._meter(task, now.monotonic_ns)
        pause = TICK_MOST_NS
        for task in timed:
            for budget, used in self._used(task):
                left_ms = budget.limit(SECONDS, used.raised) - _counted(budget, used)[SECONDS]
                if left_ms <= 0:
                    short = Shortage(SECONDS, True, used.spent[SECONDS], 0, used.raised)
                    self._stop(task, budget, short, now)
                    break
                pause = min(pause, left_ms * MILLISECOND_NS // len(timed))
        self._tick_at = now.monotonic_ns + max(pause, TICK_LEAST_NS) if timed else NEVER

    def _used(self, task: Task) -> Iterator[tuple[Budget, Balance]]:
        """Yield each budget that stops attempts instead of asking people, with its usage."""
        for budget in self._budgets_of(task):
            if budget.asks or budget.only_counts:
                continue
            if budget.principal:
                yield budget, self._balance(budget.principal, self._spenders.get(task))
            elif (payer := self._store.tasks.get(budget.payer or task.id)) is not None:
                yield _with_ceiling(budget, payer), self._used_of(budget, payer)

    def _stop(self, task: Task, budget: Budget, short: Shortage, now: Now) -> None:
        spent, advice = in_words(short.unit, short.spent), advice_for(budget, task)
        text = f"{self._name(budget, task, short)} is used up ({spent} spent): {advice}"
        if budget.is_undoing and _runs_undo_steps(task):
            self._attempts.skip_undo(task, now, f"because {text}")
        else:
            self._attempts.stop(task, FAILED, EXCEEDED, text, now)

    # Steps.

    def follow(self, now: Now) -> None:
        """Retry the waiting reservations that may fit now, oldest first, and run due timers."""
        self._shared.time_ms = now.wall_ns // MILLISECOND_NS
        for settlement in self._uncommitted.ready:
            self._give_back(settlement)
            if settlement.task.id in self._waiting:
                self._changed[settlement.task.id] = None
        self._uncommitted.ready.clear()
        self._follow_subtotals(now.monotonic_ns)
        if self._tick_at <= now.monotonic_ns:
            self._tick(now)
        if self._holders and self._renew_at <= now.monotonic_ns:
            self._renew(now)
        if self._look_at <= now.monotonic_ns:
            waiting, self._waiting, self._look_at = self._waiting, {}, NEVER
            for wants in waiting.values():
                for want in wants:
                    self._try(want, now)
            self._moved_at = {key: at for key, at in self._moved_at.items() if key in self._waiting}
        for draw in self._answered:
            self._drawn(draw, now)
        self._answered.clear()
        while self._changed:
            changed, _ = self._changed.popitem()
            wants = self._waiting.pop(changed, deque())
            while wants and (obstacle := self._obstacle(wants[0], now)) != changed:
                self._wait(wants.popleft(), obstacle, now)
                self._moved_at[changed] = now.monotonic_ns
            if wants:
                self._waiting[changed] = wants

    def deadline(self) -> int:
        """Return when waiting reservations are next retried, or a budget's timer is due."""
        if self._changed or self._answered:
            return 0
        return min(self._look_at, self._tick_at, self._renew_at if self._holders else NEVER)

    def check(self) -> None:
        """Assert that no task holds a budget reservation for an attempt that has ended."""
        for task in self._store.tasks.values():
            tab = task.account.tab
            if tab is not None and task not in self._gate.touched:
                assert _is_open(task, tab), "tabs-close: one has outlived its attempt"


def _host_of(task: Task, budget: Budget) -> str:
    """Return the task that asks people for a voter, or "" if its vote is held by a client."""
    return budget.run or task.bounds.asker


def _is_approved(question: Task | None) -> bool | None:
    """Return whether people have agreed to raise a budget, or None if they have not answered."""
    if question is None or question.is_unasked or question.state in UNFINISHED:
        return None
    return question.value == YES


def _forgotten(budget: Budget) -> str:
    return (
        f"the budget of task {budget.payer} is no longer stored, because that task ended long "
        "ago; submit the work as a new task"
    )


def _counted(budget: Budget, used: Balance) -> Amounts:
    return budget.counted(used.raised, used.spent, used.undo_spent)


def _part_of(spent: Amounts, unbilled: Amounts, before: Amounts) -> Amounts:
    """Return how much of some new spending is not billed, given two running totals of that."""
    return NOTHING if unbilled == before else tuple(map(min, spent, minus(unbilled, before)))


def _runs_undo_steps(task: Task) -> bool:
    """Return whether a task's latest attempt does. One that only winds down has no allowance."""
    return task.steps is not None and 0 < task.steps.status.undo_attempt == task.attempts


def _fits_allowance(budget: Budget, turn: Account, need: Amounts) -> bool:
    """Return whether a turn may undo its work although its caller's budget has refused that."""
    used = enumerate(plus(turn.undo_spent, turn.held, need))
    return all(much <= budget.allowance(unit) * (1 + turn.raised) for unit, much in used)


def _with_ceiling(budget: Budget, payer: Task) -> Budget:
    """Return a budget, or what was left of it if it is in another partition."""
    ceiling = payer.turn.ceiling if budget.is_callers else None
    return budget if ceiling is None or _is_raised_alone(payer) else replace(budget, limits=ceiling)


def _is_raised_alone(turn: Task) -> bool:
    """Return whether a turn was redriven with a raised budget, and without its caller."""
    return bool(turn.account.raised) and turn.turn.payer not in turn.turn.callers


def _tab_of(task: Task) -> Tab:
    """Return the tab of a task's current attempt, or of its next one."""
    if task.account.tab is not None:
        return task.account.tab
    return Tab(task.attempts + 1 if task.current is None else task.current.number)


def _lost_tab(task: Task, number: int) -> Tab | None:
    """Return what an attempt was charged when it was given up, if it was."""
    lost = task.account.lost_tab
    return lost if lost is not None and lost.attempt == number else None


def _missed_ms(task: Task, attempt: Attempt) -> int:
    """Return how long the current attempt has counted as lost without being charged for it."""
    tab = task.account.tab
    return attempt.missed_ns // MILLISECOND_NS + (0 if tab is None else tab.missed_ms)


def _is_open(task: Task, tab: Tab) -> bool:
    if task.current is not None:
        return task.current.number == tab.attempt
    return task.state in UNFINISHED and task.attempts < tab.attempt


def _is_timed(task: Task) -> bool:
    """Return whether an attempt stops when its seconds are used up. Undo steps never do."""
    budgets = task.bounds.budgets if task.ending is None else ()
    return any(budget.limits[SECONDS] < AMOUNT_LIMIT for budget in budgets)
