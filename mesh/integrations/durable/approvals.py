"""Asks people to approve an agent's tool calls."""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from mesh.agent.workflow.step_positions import Branch
from mesh.integrations.durable import units


class ToolCall(NamedTuple):
    """A tool call that needs an approval. `arguments` is the text that the agent's model wrote."""

    agent: str
    tool: str
    id: str
    arguments: str
    metadata: Any = None


async def approved(calls: Sequence[ToolCall], who: str, *, blocks: bool = False) -> list[bool]:
    """Asks people about several tool calls at once, and returns whether each was approved.

    Args:
        calls: The tool calls. Each answer stays with the call that it was given for, even if a
            replay lists the calls in another order.
        who: The role that a peer must have to answer.
        blocks: Whether this runs in a framework's own task while the handler waits for nothing
            else, so that the workflow may be suspended meanwhile.
    """
    ctx, step_runner = units.workflow()
    waiting = step_runner.asking

    async def ask(call: ToolCall, lane: Branch) -> bool:
        about = {"tool": call.tool, "arguments": call.arguments}
        with suppress(ValueError):
            about["arguments"] = json.loads(call.arguments)
        if call.metadata:
            about["metadata"] = call.metadata
        waiting.blocked += blocks
        try:
            with step_runner.in_lane(lambda: lane):
                text = f"May {call.agent} call {call.tool}?"
                answer: str = await ctx.ask(text, options=["yes", "no"], about=about, who=who)
        finally:
            waiting.blocked -= blocks
        return answer == "yes"

    lanes = [step_runner.branch.lane(json.dumps(call._replace(metadata=None))) for call in calls]
    with units.lane("approvals"):
        return await ctx.gather(*map(ask, calls, lanes))
