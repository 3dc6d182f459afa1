"""Runs an OpenAI Agents SDK agent in a workflow, and asks people when it needs an approval.

The SDK has no interface for durable engines: its hooks can watch a request or a tool call, but
not answer it. So the two internal functions by which its run loop finds models and calls tools
are wrapped, and the extra names the versions that have them. That reaches handoffs, agents as
tools, guardrails and the tools of MCP servers, without copies of the user's agents.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from agents import (
    Agent,
    InputGuardrail,
    ModelBehaviorError,
    OutputGuardrail,
    Runner,
    RunResult,
    ToolApprovalItem,
    TResponseInputItem,
)
from agents.run_internal import run_loop, tool_execution
from pydantic_core import to_json

from mesh.agent import Refused
from mesh.integrations.durable import units
from mesh.integrations.durable.answers import current_answers
from mesh.integrations.durable.approvals import ToolCall, approved
from mesh.integrations.durable.runs import durable_run
from mesh.integrations.openai_agents.models import (
    IN_TOOL,
    MAIN,
    find_model,
    naming_requests,
    sent_by,
)
from mesh.integrations.openai_agents.tools import call_tool

for _module, _name, _wrapper in (
    (run_loop, "get_model", find_model),
    (tool_execution, "_invoke_function_tool_with_metadata", call_tool),
    (InputGuardrail, "run", naming_requests(InputGuardrail.run)),
    (OutputGuardrail, "run", naming_requests(OutputGuardrail.run)),
):
    if not hasattr(_module, _name):
        raise ImportError(f"this version of openai-agents has no {_module.__name__}.{_name}")
    setattr(_module, _name, _wrapper)


async def run_agent(
    agent: Agent[Any], input: str | list[TResponseInputItem], *, who: str = "", **how: Any
) -> RunResult:
    """Runs an OpenAI Agents SDK agent durably inside a workflow, and returns its `RunResult`.

    Use it instead of `Runner.run`. Model requests and tool calls are recorded as steps, and each
    tool approval becomes a question to people.

    Args:
        agent: The agent that starts the run.
        input: A prompt, or the items of a conversation.
        who: The role that a peer must have to approve a tool call.
        **how: Further arguments of `Runner.run`, such as ``context``, ``max_turns`` and
            ``run_config``.

    Raises:
        Refused: This was called outside a workflow, or a ``session`` was passed.
    """
    if how.get("session") is not None:
        raise Refused(
            "NotDurable",
            "a durable run cannot use a session, because each replay would add its items to the "
            "session again: pass the conversation as input, such as `result.to_input_list()`",
        )

    async def first_input() -> Any:
        return input

    origin = IN_TOOL if units.in_run() else MAIN
    async with durable_run(agent.name, repr(input)) as lane:
        # Requests go by their first item, which has to be the same in each replay.
        given = await units.kept(f"{agent.name}.input", "", first_input)
        try:
            with sent_by(origin):
                return await _run_with_approvals(agent, given, who, how)
        except ModelBehaviorError as error:
            current_answers().blame(lane, error)
            raise


async def _run_with_approvals(
    agent: Agent[Any], input: Any, who: str, how: dict[str, Any]
) -> RunResult:
    result = await Runner.run(agent, input, **how)
    how.pop("context", None)  # the state has it
    while items := result.interruptions:
        answers = await approved([_call_of(item) for item in items], who)
        state = result.to_state()
        for item, is_allowed in zip(items, answers, strict=True):
            if is_allowed:
                state.approve(item)
            else:
                state.reject(item)
        result = await Runner.run(agent, state, **how)
    return result


def durable_call(thing: Any) -> Callable[[str], Awaitable[Any]] | None:
    """Returns an async function that runs `thing` durably, if it is an OpenAI Agents SDK agent.

    It returns None for any other object. `Agent.add` uses it to register an agent as a workflow.
    """

    async def call(prompt: str) -> Any:
        return (await run_agent(thing, prompt)).final_output

    return call if isinstance(thing, Agent) else None


def _call_of(item: ToolApprovalItem) -> ToolCall:
    # Calls of shells and patches have no arguments, but an action.
    arguments = item.arguments or to_json(item.raw_item, fallback=str).decode()
    return ToolCall(item.agent.name, item.name or "a tool", item.call_id or "", arguments)
