"""A run's budget becomes a register when it is first shared with voters or a chain.

The register is a row in the run's own partition. It opens with what the run has used and reserved,
and the run's tasks go on changing it in their own commits. Tasks elsewhere draw from it as from a
principal's budget. So there is one balance, and no moment at which it is on its way.

When a run first votes, writes, publishes or posts, its budget becomes the register
`mesh/budgets/mesh.chain/runs/PARTITION/TASK/TIME`. Voters and chains draw from it as from a
principal's budget, except that voters are not charged calls. Reserving all that is left instead
would stop the rest of the run during every vote, even a free one.
"""

from msgspec.structs import replace

from mesh.definitions.limits import BUDGETS_PREFIX
from protocols.limits.money.balances import Balance, Change, applied, balance_in, stamped
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.bounds import RUN_ACCOUNTS, Amounts, Budget, plus
from protocols.tasks.context import LeaderContext
from protocols.tasks.expiry.values import ExpiringValues
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.contributions import cost_in
from protocols.tasks.state.task import Task
from protocols.wire import encode

CHAIN_NS = 90 * 86_400 * SECOND_NS
"""How long the register of a chain or a run is kept."""


class SharedBudgets:
    """Keeps the balances of runs' budgets, which voters and chains may draw from too.

    Attributes:
        time_ms: The wall-clock time at which the budgets were last checked.
    """

    def __init__(self, context: LeaderContext, gate: Gate, expiring: ExpiringValues) -> None:
        self._partitions = context.partitions
        self._gate = gate
        self._expiring = expiring
        self.time_ms = 0

    def balance(self, payer: Task) -> Balance:
        """Return what has been spent and reserved of the budget that is set on `payer`."""
        has = payer.account
        if (stored := self._stored(payer)) is None:
            return Balance(has.used, has.held, has.raised, undo_spent=has.undo_spent)
        # A run can outlive its register, which then starts again from zero.
        spent = tuple(map(max, stored.spent, cost_in(has.used)))
        # People can raise the register alone, for a chain that has outlived the run.
        return replace(stored, spent=spent, raised=max(stored.raised, has.raised))

    def share(self, budget: Budget, payer: Task, now: Now) -> Budget:
        """Store a replicated task's budget in a register, so that other partitions can use it.

        Returns:
            The budget that names this register.
        """
        name, balance = _name_of(payer), self._stored(payer) or self.balance(payer)
        changed_ms = stamped(balance.changed_ms, balance.held, now.wall_ns // MILLISECOND_NS)
        raised = max(balance.raised, payer.account.raised)
        value = encode(replace(balance, raised=raised, changed_ms=changed_ms))
        self._expiring.put(payer.partition, BUDGETS_PREFIX + name, value, CHAIN_NS, now)
        self._gate.note(payer, has_register=True)
        asks = budget.asks and not budget.is_callers
        return Budget(budget.limits, asks, name, is_undoing=budget.is_undoing)

    def change(self, payer: Task, change: Change, held: Amounts) -> None:
        """Record in a shared budget what one of its run's own tasks has settled and reserved."""
        if (before := self._stored(payer)) is not None:
            after, _ = applied(before, replace(change, raised=payer.account.raised), self.time_ms)
            changed_ms = stamped(after.changed_ms, held, self.time_ms)
            value = encode(replace(after, held=plus(after.held, held), changed_ms=changed_ms))
            self._expiring.revise(payer.partition, BUDGETS_PREFIX + _name_of(payer), value)

    def _stored(self, payer: Task) -> Balance | None:
        if not (payer.account.has_register and payer.partition in self._partitions.by_number):
            return None
        value = self._expiring.get(payer.partition, BUDGETS_PREFIX + _name_of(payer))
        return None if value is None else balance_in(value)


def _name_of(payer: Task) -> str:
    """A key can give a later task the same id, so the name also has its time."""
    return f"{RUN_ACCOUNTS}{payer.partition}/{payer.id}/{payer.accepted_wall}"
