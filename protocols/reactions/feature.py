"""Attaches reactions to the task engine."""

from protocols.board_view import KeysChanged
from protocols.reactions.joins import JoinRequests
from protocols.reactions.reactions import Reactions
from protocols.reactions.requests import ReactionRequests
from protocols.reactions.version_claims import VersionClaims
from protocols.tasks.check_table import Check, Stage
from protocols.tasks.engine import Engine
from protocols.tasks.hooks import Observer


def attach_reactions(engine: Engine) -> Reactions:
    """Have leaders turn changes of the blackboard into tasks, and answer requests about that."""
    context, hooks = engine.context, engine.context.hooks
    reactions = Reactions(
        context, engine.pools, engine.gate, engine.versions, engine.attempts, engine.submissions,
        engine.outcomes, engine.quoted, engine.board,
    )  # fmt: skip
    hooks.parts.append(reactions)
    hooks.sources.append(reactions)
    hooks.commands[KeysChanged] = reactions.keys_changed
    hooks.checks.add(Check(Stage.START, "event", reactions.admits))
    hooks.checks.add(Check(Stage.SLOT, "event", reactions.late_reads.is_up_to_date))
    hooks.observers.append(Observer("event", reactions.look))
    hooks.entry_observers.append(reactions.late_reads)
    ReactionRequests(context, engine.discarded, reactions).add_requests(hooks.requests)
    JoinRequests(context, reactions, engine.outcomes).add_requests(hooks.requests)
    VersionClaims(engine.expiring).add_requests(hooks.requests)
    return reactions
