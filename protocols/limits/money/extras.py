"""Bills an attempt's extra costs (`extra_costs.py`), and warns if they exceed a budget.

Extras never touch a tab or a register, so they cannot refuse or stop any work. An attempt sends
their running totals with each report and with its end, and a turn sends them to the stand-in that
pays. The account keeps the last totals, so a repeated or a late message counts once.
"""

from operator import sub

from mesh.definitions.extra_costs import NO_EXTRAS, Extras, with_counts
from mesh.definitions.limits import AMOUNT_LIMIT, BUDGETS_PREFIX, USD
from protocols.limits.money.balances import Balance
from protocols.limits.money.ledger import Ledger
from protocols.limits.money.principals import Principal
from protocols.limits.registers import Registers
from protocols.machine import Now
from protocols.tasks.bounds import CALLS, NOTHING, Budget, in_words
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.contributions import cost_in
from protocols.tasks.state.task import UNFINISHED, Task, steps_of

ATTEMPTS_LIMIT = 4
"""Of how many attempts the totals are kept. An earlier one can no longer add to the bill."""
UNPRICED = (
    "its budget in usd does not cover all that it has used, because some of that has no known "
    "price: `mesh task` names it, and `set_price` gives a model a price"
)
REPORTED_TWICE = (
    "it reports dollars with `ctx.spend`, and its bill also has the list prices of what its calls "
    "have used without a set price: if that is the same cost, report it in the call instead"
)


class ExtraCosts:
    """Bills a leader's tasks for costs that budgets do not limit, such as hosted tools."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        ledger: Ledger,
        registers: Registers,
        outcomes: Outcomes,
    ) -> None:
        self._store = context.store
        self._gate = gate
        self._ledger = ledger
        self._registers = registers
        self._outcomes = outcomes

    def take(self, task: Task, attempt: int, totals: Extras | None, now: Now) -> None:
        """Bill the new part of an attempt's extra costs, and warn if they exceed a budget."""
        if totals is not None:
            self._enter(task, attempt, totals)
            may_be_twice = totals.repeated[USD] and task.account.extra.run.spent[USD]
            is_new = may_be_twice and REPORTED_TWICE not in steps_of(task).status.warnings
            if is_new and task.state in UNFINISHED and self._has_listed_price_below(task):
                self._outcomes.warn(task, (REPORTED_TWICE,), now)
        for budget in task.bounds.budgets:
            run = self._store.tasks.get(budget.payer or task.id)
            if run is None or run.account.extras is None or run.state not in UNFINISHED:
                continue
            known = steps_of(run).status.warnings
            if new := [each for each in self._warnings(budget, run) if each not in known]:
                self._outcomes.warn(run, new, now)

    def _has_listed_price_below(self, task: Task) -> bool:
        """Return whether a descendant is billed dollars that it has not reported itself."""
        left = [task]
        while left:
            for child in map(self._store.tasks.get, self._store.children.get(left.pop().id, ())):
                if child is None or not child.account.extra.run.spent[USD]:
                    continue
                if any(it.spent[USD] > it.repeated[USD] for _, it in child.account.extra.attempts):
                    return True
                left.append(child)
        return False

    def _enter(self, task: Task, attempt: int, totals: Extras) -> None:
        has = task.account.extra
        latest = dict(has.attempts)
        if len(latest) >= ATTEMPTS_LIMIT and attempt < min(latest):
            return
        spent = cost_in(totals.spent)
        totals = Extras(spent, totals.unpriced, tuple(map(min, spent, totals.repeated)))
        before = latest.get(attempt, NO_EXTRAS)
        if (more := totals.since(before)) == NO_EXTRAS:
            return
        latest[attempt] = before.plus(more)
        has = has._replace(attempts=tuple(sorted(latest.items())[-ATTEMPTS_LIMIT:]))
        if not (task.envelope.stands_for or task.bounds.asker):
            has = has._replace(own=with_counts(has.own, more.unpriced))
        self._gate.note(task, extras=has)
        billed = tuple(map(sub, more.spent, more.repeated))
        self._ledger.attribute(task, attempt, billed)
        self._ledger.add_extras(task, more._replace(repeated=NOTHING))
        self._ledger.enter(task, billed, more.repeated)
        self._gate.touch(task)
        self._gate.write()

    def _warnings(self, budget: Budget, run: Task) -> list[str]:
        has = run.account
        used = Balance(has.used, raised=has.raised)
        if budget.principal:
            register = self._registers.find(BUDGETS_PREFIX + budget.principal, Principal)
            used = Balance() if register is None else register.balance
        found = [UNPRICED] if has.extra.run.unpriced and budget.limits[USD] < AMOUNT_LIMIT else []
        for unit, more in enumerate(has.uncounted[:CALLS]):
            limit = budget.limit(unit, used.raised)
            if more and max(used.spent[unit], has.used[unit]) + more > limit:
                found.append(
                    f"its bill has passed the budget of {in_words(unit, limit)}, because "
                    "hosted tools are billed without being limited; to limit them, use them inside "
                    "`ctx.reserve`"
                )
        return found
