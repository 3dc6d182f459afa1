"""How voters draw from the budgets of the task that holds their vote.

A voter's task is at its own peer, so it can reach only budgets that are registers. A run's own
budget is not one. It is therefore mirrored in an account whose limit is what the rest of the run
has left. A further account, the *meter*, counts what the voters of one attempt spend. The
attempt's peer reads it after each vote, and reports it to the leader, which charges the run.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mesh.limits import AMOUNT_LIMIT
from protocols.tasks.bounds import UNLIMITED, VOTE_ACCOUNTS, Budget, minus
from protocols.tasks.causes import chains_in, passed_on
from protocols.tasks.options import VoterTerms
from protocols.tasks.state.task import Task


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


def _account_of(task: Task) -> str:
    """A key can give a later task the same id, so the name also has its time."""
    return f"{VOTE_ACCOUNTS}{task.id}/{task.accepted_wall}"
