"""Attaches queues to the task engine."""

from protocols.limits.money.budgets import Budgets
from protocols.queues.offers import Offers
from protocols.queues.predecessors import Predecessors
from protocols.queues.tickets import Tickets
from protocols.tasks.check_table import Check, Stage
from protocols.tasks.engine import Engine
from protocols.tasks.hooks import ENDS_FOLLOWED, Chore


def attach_queues(engine: Engine, budgets: Budgets) -> None:
    """Have leaders answer takers, and hold each task until those that it comes after are done."""
    context, hooks = engine.context, engine.context.hooks
    offers = Offers(context, engine.pools, engine.reasons, engine.announcements)
    tickets = Tickets(
        context, engine.pools, engine.gate, engine.outcomes, engine.timers, budgets, offers
    )
    tickets.add_requests(hooks.requests)
    predecessors = Predecessors(engine.gate, engine.watches)
    hooks.parts.append(predecessors)
    hooks.checks.add(Check(Stage.START, "after", predecessors.admits))
    hooks.chores[ENDS_FOLLOWED].append(Chore((engine.watches.for_leader,), predecessors.note_ends))
