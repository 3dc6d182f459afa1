"""Tool calls that need approval, as questions."""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from mesh.agent.places import Branch
from mesh.integrations.durable import units


class ToolCall(NamedTuple):
    """What an agent wants to do; `arguments` is the text that its model wrote."""

    agent: str
    tool: str
    id: str
    arguments: str
    metadata: Any = None


async def approved(calls: Sequence[ToolCall], who: str, *, blocks: bool = False) -> list[bool]:
    """Asks people about all calls at once.

    Args:
        calls: each answer stays with the very call that it was given for, in whatever order a
            replay lists them.
        who: the role that a peer must have to answer.
        blocks: this is a framework's task, and the handler waits for nothing else: it may be put
            away meanwhile.
    """
    ctx, journal = units.workflow()
    waiting = journal.asking

    async def ask(call: ToolCall, lane: Branch) -> bool:
        about = {"tool": call.tool, "arguments": call.arguments}
        with suppress(ValueError):
            about["arguments"] = json.loads(call.arguments)
        if call.metadata:
            about["metadata"] = call.metadata
        waiting.blocked += blocks
        try:
            with journal.in_lane(lambda: lane):
                text = f"May {call.agent} call {call.tool}?"
                answer: str = await ctx.ask(text, options=["yes", "no"], about=about, who=who)
        finally:
            waiting.blocked -= blocks
        return answer == "yes"

    lanes = [journal.branch.lane(json.dumps(call._replace(metadata=None))) for call in calls]
    with units.lane("approvals"):
        return await ctx.gather(*map(ask, calls, lanes))
