"""Records the Agents SDK's callbacks, and its tools that are not function tools."""

from collections.abc import Callable
from functools import partial
from typing import Any

import agents
from agents import AgentBase, RunContextWrapper
from agents.lifecycle import AgentHooksBase, RunHooksBase
from agents.mcp import MCPServer

from mesh.integrations.durable import units
from mesh.integrations.durable.callbacks.functions import cells_of, has_own_code, parts_of
from mesh.integrations.durable.callbacks.intercepting import Field, route_overrides, routed
from mesh.integrations.durable.callbacks.recording import (
    Callback,
    is_recording,
    recorded,
    recorded_now,
)
from mesh.integrations.durable.descriptions import fingerprint
from mesh.integrations.openai_agents import patches
from mesh.integrations.openai_agents.sandboxes import in_sandbox
from mesh.packages.patching import Function

EDITS = ("create_file", "update_file", "delete_file")
OF_AGENT_TOOLS = ("custom_output_extractor", "input_builder")
HOOKS = {
    base: [name for name in vars(base) if name.startswith("on_")]
    for base in (RunHooksBase, AgentHooksBase)
}
ACTING = ("executor", "on_invoke_tool", "computer", *EDITS)
_SYNCHRONOUS = ("handoff_history_mapper", "output_guardrail_blocked_message")
_MACHINERY = (
    AgentBase, RunContextWrapper, MCPServer, agents.Model, agents.RunResult,
    agents.RunResultStreaming, agents.RunState, *patches.CALLBACK_FIELDS,
)  # fmt: skip
_SUBJECTS = ("tool_call_id", "call_id", "name", "server_name", "path")
_HOLDERS = ("context", "run_context", "ctx_wrapper", "data", "tool_call")


def record_callbacks() -> None:
    """Makes the SDK's callbacks steps of durable runs. Call this once."""
    for kind, names in patches.CALLBACK_FIELDS.items():
        for name in names.split():
            Field(kind, name, _Editor if name == "editor" else _stand_in)
    for base, methods in HOOKS.items():
        route_overrides(base, methods, _route)
    patches.COMPUTER_ACTIONS.apply(lambda act: routed(_route, None, "computer", act))
    for patch in patches.ERROR_HANDLERS:
        patch.apply(_with_recorded_handlers)


def record_callbacks_of(agent_tool: Any) -> None:
    """Does the same for the arguments of `Agent.as_tool`, which are kept only in a closure."""
    for function in [*parts_of(patches.implementation_of(agent_tool))]:
        for name, cell in cells_of(function):
            if name in OF_AGENT_TOOLS:
                cell.cell_contents = routed(_route, None, name, cell.cell_contents)


def _stand_in(owner: Any, name: str, value: Any) -> Any:
    if name == patches.FAILURE_FUNCTION and not patches.is_agent_tool(owner):
        return value  # It runs inside the tool's step.
    is_recorded = name in ACTING or has_own_code(value)
    return routed(_route, owner, name, value) if is_recorded else value


class _Editor:
    def __init__(self, tool: Any, _: str, editor: Any) -> None:
        self._tool, self._editor = tool, editor

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._editor, name)
        return routed(_route, self._tool, name, value) if name in EDITS else value


def _with_recorded_handlers(resolve: Function) -> Function:
    def with_handlers(*, error_handlers: Any, **named: Any) -> Any:
        if error_handlers and is_recording():
            error_handlers = {
                kind: routed(_route, None, kind, each) for kind, each in error_handlers.items()
            }
        return resolve(error_handlers=error_handlers, **named)

    return with_handlers


def _route(
    owner: Any, name: str, function: Function, given: tuple[Any, ...], named: dict[str, Any]
) -> Any:
    invoke: Callable[[], Any] = partial(function, *given, **named)
    if not units.in_run():
        return invoke()
    if name == "computer":
        given = given[1:]
    elif name == "call_model_input_filter":
        invoke = partial(_filtered_in_place, invoke, given[0].model_data)
    arguments = {f"argument {number}": each for number, each in enumerate(given, 1)} | named
    near = [each for each in arguments.values() if _is_of_sdk(each)]
    near += filter(_is_of_sdk, [getattr(each, part, None) for each in near for part in _HOLDERS])
    subject: list[Any] = [getattr(each, part, None) for each in near for part in _SUBJECTS]
    is_on_input = isinstance(owner, agents.InputGuardrail)
    if is_on_input or name == "needs_approval":
        subject.append(fingerprint(given[-1]))
    shared = {}
    for number, each in enumerate(near):
        if isinstance(each, AgentBase):
            shared[f"agent {number}"] = vars(each)
        elif isinstance(each, RunContextWrapper):
            shared["approvals"] = patches.approvals_of(each)
    if isinstance(owner, agents.Handoff):
        arguments["target"] = patches.target_of(owner)
    callback = Callback(
        label=name if owner is None else f"{_name_of(owner)}.{name.lstrip('_')}",
        function=function,
        subject="/".join(each for each in subject if isinstance(each, str)),
        arguments=arguments,
        shared=shared,
        machinery=_MACHINERY,
        acts=name in ACTING,
        is_beside_request=is_on_input,
    )
    if name == "on_invoke_tool":
        return in_sandbox(owner, given[0], partial(recorded, callback), partial(_awaited, invoke))
    return (recorded_now if name in _SYNCHRONOUS else recorded)(callback, invoke)


def _is_of_sdk(value: Any) -> bool:
    is_subclass = isinstance(value, AgentBase | RunContextWrapper)
    return is_subclass or type(value).__module__.startswith(("agents.", "openai.", "mcp"))


def _name_of(owner: Any) -> str:
    for base in HOOKS:
        if isinstance(owner, base):
            return base.__name__.removesuffix("Base")
    if hasattr(owner, "get_name"):
        return str(owner.get_name())
    return str(getattr(owner, "name", getattr(owner, "tool_name", type(owner).__name__)))


async def _awaited(invoke: Callable[[], Any]) -> Any:
    result = invoke()
    return await result if hasattr(result, "__await__") else result


async def _filtered_in_place(invoke: Callable[[], Any], data: Any) -> Any:
    """Applies a filter's result to its argument, so that only the difference is recorded."""
    result = await _awaited(invoke)
    if type(result) is not type(data) or not isinstance(result.input, list):
        return result
    data.input[:], data.instructions = result.input, result.instructions
    return data
