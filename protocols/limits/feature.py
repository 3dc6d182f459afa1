"""Attaches budgets, bills, rates, permits and the cache to the task engine."""

from typing import NamedTuple

from protocols.limits.cache import Cache
from protocols.limits.cache_checks import IS_CACHED, CacheChecks
from protocols.limits.checks import LimitChecks
from protocols.limits.messages import (
    ApprovalTold,
    ApprovalWanted,
    CacheTold,
    CacheWanted,
    PermitsWanted,
    SpendingAck,
    SpendingReport,
    SwapAnswer,
    SwapRegister,
    SwapWanted,
)
from protocols.limits.money.approvals import Approvals
from protocols.limits.money.budgets import Budgets
from protocols.limits.money.extras import ExtraCosts
from protocols.limits.money.ledger import Ledger
from protocols.limits.money.metering import Metering
from protocols.limits.money.settlements import UncommittedSettlements
from protocols.limits.money.shared_budgets import SharedBudgets
from protocols.limits.money.spending_reports import SpendingReports
from protocols.limits.money.subtotals import Subtotals
from protocols.limits.permits import Permits
from protocols.limits.rates import Rates
from protocols.limits.register_rows import RegisterRows
from protocols.limits.registers import Registers
from protocols.limits.work import LimitWork
from protocols.tasks.check_table import Check, Stage
from protocols.tasks.engine import Engine
from protocols.tasks.hooks import BEFORE_ADVANCE, SEND, Chore, Observer
from protocols.tasks.messages import LIMIT, SPEND, SpentLate


class Limits(NamedTuple):
    """The parts of the limits that other features may call."""

    registers: Registers
    budgets: Budgets
    extras: ExtraCosts


def attach_limits(engine: Engine) -> Limits:
    """Have leaders bill what tasks spend, and keep them within budgets, rates and permits."""
    context, hooks, gate = engine.context, engine.context.hooks, engine.gate
    registers = Registers(context.leaders, engine.rng, context.outbox)
    settlements, subtotals = UncommittedSettlements(context), Subtotals(context)
    settlements.add_chores(hooks.chores)
    ledger, approvals = Ledger(context, gate, engine.local), Approvals(context)
    budgets = Budgets(
        context, gate, registers, settlements, subtotals, engine.attempts, engine.submissions,
        engine.local, ledger, SharedBudgets(context, gate, engine.expiring), approvals,
    )  # fmt: skip
    extras = ExtraCosts(context, gate, ledger, registers, engine.outcomes)
    permits, rates = Permits(context, engine.local, gate, registers), Rates(gate, registers)

    checks = LimitChecks(
        context, gate, engine.versions, engine.delivery_updates, permits, budgets, rates
    )
    hooks.checks.add(
        Check(Stage.LIMITS, "", checks.admits, checks.withdraw),
        Check(Stage.LAST, "", checks.may_take_slot),
    )
    hooks.observers.append(Observer("", checks.look))
    metering = Metering(context, budgets, extras)
    hooks.meters.append(metering)
    hooks.messages[SpentLate] = metering.spent_late

    work = LimitWork(registers, budgets, extras, rates, permits, settlements, subtotals)
    rows = RegisterRows(context, engine.expiring, work)
    hooks.gate_parts.append(work)
    hooks.attempt_requests |= dict.fromkeys((SPEND, LIMIT), work.wanted)
    hooks.commands[SwapRegister] = work.swap
    hooks.messages[SwapWanted] = rows.wanted
    hooks.messages[SwapAnswer] = work.swapped
    hooks.messages[PermitsWanted] = work.called
    hooks.messages[ApprovalWanted] = work.approval_wanted
    hooks.messages[ApprovalTold] = work.approval_told
    hooks.chores[SEND].append(Chore(approvals.work_lists(), approvals.send))

    reports = SpendingReports(context, gate, ledger, engine.expiring)
    hooks.messages[SpendingReport] = reports.received
    hooks.messages[SpendingAck] = reports.acknowledged
    hooks.chores[BEFORE_ADVANCE].append(Chore(reports.work_lists(), reports.enter))
    hooks.chores[SEND].append(Chore(reports.work_lists(), reports.send))
    hooks.parts += (rows, subtotals, settlements, permits, reports, approvals)
    return Limits(registers, budgets, extras)


def attach_cache(engine: Engine) -> None:
    """Have equal calls of a skill share one result. It observes a task after all other features."""
    context, hooks = engine.context, engine.context.hooks
    cache = Cache(
        context.me, engine.boot, context.catalogue, context.leaders, engine.clients.outbox
    )
    hooks.client_parts.append(cache)
    hooks.messages[CacheWanted] = cache.wanted
    hooks.messages[CacheTold] = cache.told
    checks = CacheChecks(
        context, engine.pools, engine.gate, engine.outcomes, engine.versions, engine.loops, cache
    )
    checks.add_checks(hooks.checks)
    hooks.observers.append(Observer(IS_CACHED, checks.look))
