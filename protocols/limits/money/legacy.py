"""How a run pays for a chain that it has posted before mesh version 11 and its ledger.

Such a chain draws from an account that mirrors what the run's budget had left, and its bill comes
from its register. The run's peer reports that bill when the run gets the chain's report.

The three modules named `legacy` in `limits/`, `rows/` and `local_server/data/` serve these chains
until they expire, because their turns and voters may have spent something that their runs have yet
to hear of. Each cause says which of its chains are in the ledger.
"""

from protocols.limits.money.ledger import Ledger
from protocols.tasks.bounds import (
    NOTHING,
    Amounts,
)
from protocols.tasks.causes import chains_in
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import OWN, REST
from protocols.tasks.rows.legacy import charge_poster
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import Task, steps_of


def charge(
    context: LeaderContext, ledger: Ledger, task: Task, chain: bytes, total: Amounts
) -> None:
    """Charge a run for a chain that it has posted, given the total in the chain's report."""
    partitions = context.partitions
    if task.partition in partitions.by_number and _pays_for(task, chain, context.store):
        more = charge_poster(partitions.change(task.partition), chain, total)
        ledger.enter_report(task, more, NOTHING, is_voter=False)


def _pays_for(task: Task, chain: bytes, store: ResidentTasks) -> bool:
    """Return whether a chain is a task's own, and has drawn from the budget of its run."""
    if all(budget.principal for budget in task.bounds.budgets):
        return False
    if chains_in(task.envelope.cause) and any(it.bounds.turn for it in store.lineage(task)):
        return False  # A turn tells its caller only a total, so an outer chain would count twice.
    own = (REST, chain.hex(), OWN, False)
    steps = reversed(steps_of(task).by_place.values())
    return any((it.kind, it.label, it.value, it.is_inherited) == own for it in steps)
