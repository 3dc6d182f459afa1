"""Attaches queues to the task engine."""

from protocols.queues.offers import Offers
from protocols.queues.predecessors import Predecessors
from protocols.queues.tickets import Tickets
from protocols.tasks.engine import Engine
from protocols.tasks.hooks import Check


def attach_queues(engine: Engine) -> None:
    """Have leaders answer takers, and hold each task until those that it comes after are done."""
    context, hooks = engine.context, engine.context.hooks
    offers = Offers(context, engine.pools, engine.reasons, engine.announcements)
    tickets = Tickets(
        context, engine.pools, engine.gate, engine.outcomes, engine.timers, engine.budgets, offers
    )
    tickets.add_requests(hooks.requests)
    predecessors = Predecessors(engine.gate, engine.watches)
    hooks.parts.append(predecessors)
    hooks.checks.append(Check("after", predecessors.admits))
    hooks.followed_ends.append(predecessors.note_ends)
