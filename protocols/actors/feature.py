"""Attaches actors to the task engine."""

from protocols.actors.administration import ActorAdministration
from protocols.actors.calls import ActorCalls
from protocols.actors.expiry import ActorExpiry
from protocols.actors.mailboxes import Mailboxes
from protocols.actors.turn_steps import TurnSteps
from protocols.limits.feature import Limits
from protocols.tasks.check_table import Check, Stage
from protocols.tasks.engine import Engine
from protocols.tasks.hooks import Observer
from protocols.tasks.messages import PEEK, TURN_KINDS, ChannelBatch


def attach_actors(engine: Engine, limits: Limits) -> None:
    """Have leaders run one turn of an actor at a time, keep its memory, and forward calls to it."""
    context, hooks = engine.context, engine.context.hooks
    expiry = ActorExpiry(context, engine.discarded)
    mailboxes = Mailboxes(
        context, engine.pools, engine.gate, engine.versions, engine.outcomes, engine.attempts,
        engine.channels, expiry, engine.open_steps.end,
    )  # fmt: skip
    hooks.parts += (mailboxes, expiry)
    hooks.checks.add(Check(Stage.INPUT, "turn", mailboxes.admits))
    ActorAdministration(expiry).add_requests(hooks.requests)

    steps = TurnSteps(context, engine.gate, mailboxes)
    hooks.steps |= dict.fromkeys(TURN_KINDS, steps.carry_out)
    hooks.attempt_requests[PEEK] = steps.peek
    hooks.memories.append(steps)

    calls = ActorCalls(
        context, engine.pools, engine.gate, engine.versions, engine.outcomes, engine.submissions,
        engine.channels, mailboxes, limits.budgets, limits.extras.take,
    )  # fmt: skip
    hooks.messages[ChannelBatch] = calls.received
    hooks.observers += (Observer("turn", calls.look), Observer("chain", calls.look_below_turn))
    hooks.stand_ins.append(calls)
    limits.budgets.turn_payments.append(calls)
