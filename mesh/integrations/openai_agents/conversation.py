"""Lets the SDK's run loop reach the session and the steering messages of its durable run."""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from agents import ItemHelpers, TResponseInputItem

from mesh.agent.workflow.step_positions import Branch
from mesh.integrations.durable import units
from mesh.integrations.durable.conversations import Steer, steering_messages
from mesh.integrations.openai_agents import patches
from mesh.integrations.openai_agents.models import ORIGIN
from mesh.integrations.openai_agents.session import MeshSession


class Conversation(NamedTuple):
    """What a durable run was given, with the lane and the origin of its own requests."""

    session: MeshSession | None
    steer: Steer | None
    lane: Branch
    origin: str

    async def new_items(self) -> list[TResponseInputItem]:
        """Takes the calls that wait to steer the run, and returns their messages."""
        messages = await steering_messages(self.steer)
        return [item for each in messages for item in ItemHelpers.input_to_new_input_list(each)]


CONVERSATION: ContextVar[Conversation | None] = ContextVar("mesh_conversation", default=None)


def own_conversation() -> Conversation | None:
    """Returns the running conversation, or None in the run of one of its tools or guardrails."""
    found = CONVERSATION.get()
    if found is None or not units.in_run():
        return None
    is_own = found.lane is units.workflow()[1].branch and found.origin == ORIGIN.get()
    return found if is_own else None


def steered(turn: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    """Wraps a function that ends a round of tool calls, so that new messages follow it."""

    async def with_new_items(*given: Any, **named: Any) -> Any:
        result = await turn(*given, **named)
        goes_on = isinstance(result.next_step, patches.CONTINUING_STEPS)
        if goes_on and (conversation := own_conversation()):
            patches.add_input(named["run_state"], await conversation.new_items())
        return result

    return with_new_items
