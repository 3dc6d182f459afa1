"""How voters and posted chains draw from the budget of a run before mesh version 11.

A voter's task is at its own peer, so it can reach only budgets that are registers. A run's own
budget is not one. It is therefore mirrored in an account whose limit is what the rest of the run
has left. A further account, the *meter*, counts what the voters of one attempt spend. The
attempt's peer reads it after each vote, and reports it to the leader, which charges the run.

The three modules named `legacy` in `limits/`, `rows/` and `local_server/data/` keep the earlier
mechanism: mirrors of a run's budget, a meter for its voters, and a chain's bill from its register.
A chain that was posted before the finalisation keeps it until it expires, because its turns and
voters may have spent something that their runs have yet to hear of. Each cause says which of its
chains are in the ledger.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.tasks.bounds import (
    NOTHING,
    UNLIMITED,
    VOTE_ACCOUNTS,
    Budget,
    Report,
    Tab,
    minus,
    plus,
)
from protocols.tasks.causes import chains_in, passed_on
from protocols.tasks.context import LeaderContext
from protocols.tasks.limits.ledger import Ledger
from protocols.tasks.messages import OWN, REST
from protocols.tasks.options import VoterTerms
from protocols.tasks.placement.gate import Gate
from protocols.tasks.rows.legacy import charge_poster
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import Task, steps_of


def terms_for_voters(task: Task, budgets: Iterable[tuple[Budget, Task]]) -> VoterTerms:
    """Return what the voters of a running task inherit, given each budget with its payer."""
    # A posted chain's report adds up the accounts of its tasks, and voters are not among those.
    inherited, is_metered = list[Budget](), bool(chains_in(task.envelope.cause))
    for budget, payer in budgets:
        if budget.principal:
            inherited.append(replace(budget, payer=""))
            continue
        has, is_metered = payer.account, True
        others = minus(budget.counted(has.raised, has.spent, has.undo_spent), has.voted)
        left = [
            most if most == AMOUNT_LIMIT else budget.limit(unit, has.raised) - others[unit]
            for unit, most in enumerate(budget.limits)
        ]
        limits = tuple([min(max(0, each), AMOUNT_LIMIT) for each in left])
        inherited.append(Budget(limits, False, _account_of(payer)))
    meter = f"{_account_of(task)}/{task.attempts}" if is_metered else ""
    if meter:
        inherited.append(Budget(UNLIMITED, False, meter))
    return VoterTerms(passed_on("vote", task.envelope.cause), tuple(inherited), meter)


def charge(
    context: LeaderContext, gate: Gate, ledger: Ledger, task: Task, tab: Tab, report: Report
) -> None:
    """Charge a run with the total that its peer has read from a meter, or in a chain's report."""
    total, partitions = report.voted or NOTHING, context.partitions
    if not report.chain:
        if (more := minus(total, tab.voted)) != NOTHING:
            gate.note(task, tab=replace(tab, voted=plus(tab.voted, more)))
            ledger.enter_report(task, more, NOTHING, is_voter=True)
    elif task.partition in partitions.by_number and _pays_for(task, report.chain, context.store):
        more = charge_poster(partitions.change(task.partition), report.chain, total)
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


def _account_of(task: Task) -> str:
    """A key can give a later task the same id, so the name also has its time."""
    return f"{VOTE_ACCOUNTS}{task.id}/{task.accepted_wall}"
