"""All that the integration patches in the OpenAI Agents SDK, and every internal that it uses.

The SDK's hooks can watch a request or a tool call, but not answer it. A `ModelProvider` is not
asked for an agent that has a model object, and copies of the user's agents would miss those that
guardrails, handoffs and tools reach from their own code. Sessions and approvals need no patch.
"""

import dataclasses
from typing import Any

from mesh.packages.patching import Library

_sdk = Library("openai-agents")
_LOOP = "agents.run_internal.run_loop"

# models.py meters and records requests, and names those of a guardrail after it.
GET_MODEL = _sdk.patch(f"{_LOOP}:get_model", "agent run_config")
GUARDRAILS = [_sdk.patch(f"agents:{kind}Guardrail.run", "...") for kind in ("Input", "Output")]

# tools.py records calls.
_INVOKE = "agents.run_internal.tool_execution:_invoke_function_tool_with_metadata"
INVOKE_TOOL = _sdk.patch(_INVOKE, "function_tool context arguments ...")
failure_function_of = _sdk.find(
    "agents.tool:resolve_function_tool_failure_error_function", "function_tool context"
)
TOOL_FAILURE = _sdk.patch(
    "agents.tool:maybe_invoke_function_tool_failure_error_function",
    "function_tool context error ...",
)

# conversation.py adds steering messages between turns. `RunState.add_input` needs a paused run.
TURNS = [
    _sdk.patch(path, "run_state ...")
    for path in (
        "agents.run:run_single_turn",
        "agents.run:resolve_interrupted_turn",
        f"{_LOOP}:run_single_turn_streamed",
        f"{_LOOP}:resolve_interrupted_turn",
    )
]

# callbacks.py records what these fields hold. No hook encloses a callback, or can answer for it.
FAILURE_FUNCTION = "_failure_error_function"
_APPROVALS = "needs_approval on_approval"
_FIELDS = {
    "agents:Agent": "tool_use_behavior",
    "agents:ApplyPatchTool": f"editor custom_data_extractor {_APPROVALS}",
    "agents:ComputerTool": "on_safety_check custom_data_extractor",
    "agents:CustomTool": f"on_invoke_tool custom_data_extractor {_APPROVALS}",
    "agents:FunctionTool": f"is_enabled needs_approval custom_data_extractor {FAILURE_FUNCTION}",
    "agents:Handoff": "on_invoke_handoff input_filter is_enabled failure_error_function",
    "agents:HostedMCPTool": "on_approval_request",
    "agents:InputGuardrail": "guardrail_function",
    "agents:LocalShellTool": "executor",
    "agents:ModelRetrySettings": "policy",
    "agents:OutputGuardrail": "guardrail_function",
    "agents:RunConfig": (
        "call_model_input_filter handoff_history_mapper handoff_input_filter "
        "output_guardrail_blocked_message session_input_callback tool_error_formatter"
    ),
    "agents:ShellTool": f"executor {_APPROVALS}",
    "agents:ToolInputGuardrail": "guardrail_function",
    "agents:ToolOutputGuardrail": "guardrail_function",
    "agents.mcp.server:_MCPServerWithClientSession": "tool_filter",
}
for _path, _names in _FIELDS.items():
    _sdk.expect_attributes(_path, _names)
CALLBACK_FIELDS: dict[type, str] = {_sdk.find(path): names for path, names in _FIELDS.items()}
COMPUTER_ACTIONS = _sdk.patch(
    "agents.run_internal.tool_actions:ComputerAction._execute_action_and_capture",
    "computer tool_call ...",
)
ERROR_HANDLERS = [
    _sdk.patch(f"{module}:resolve_run_error_handler_result", "error_handlers ...")
    for module in ("agents.run", _LOOP, "agents.run_internal.turn_resolution")
]
CUSTOM_DATA = "_custom_data"
"""Where an MCP tool leaves what its server's `custom_data_extractor` has returned."""
_sdk.expect_attributes("agents.tool_context:ToolContext", CUSTOM_DATA)
_sdk.expect_attributes("agents:Handoff", "_agent_ref")
_sdk.expect_attributes("agents:RunContextWrapper", "_approvals")
_sdk.expect_attributes("agents.tool:_FailureHandlingFunctionToolInvoker", "_invoke_tool_impl")

get_model = _sdk.find(f"{_LOOP}:get_model")
invoke = _sdk.find(_INVOKE)
Invoked = _sdk.find("agents.tool:_FunctionToolInvocationResult", "output is_sdk_generated_error")
CONTINUING_STEPS = tuple(
    _sdk.find(f"agents.run_internal.run_steps:NextStep{name}") for name in ("RunAgain", "Handoff")
)
_RESPONSE_MARKS = (
    "_request_id",
    _sdk.find("agents.usage:_RAW_USAGE_ATTRIBUTE"),
    _sdk.find("agents.usage:_REQUEST_WITHOUT_USAGE_ATTR"),
)
_sdk.expect_attributes("agents:FunctionTool", "_is_agent_tool")
_sdk.expect_attributes("agents:RunState", "_pending_input")

# In newer releases, a model can decide whether its turn is over, and update its own settings.
_Response = _sdk.find("agents:ModelResponse")
_CONTROL = "_agents_control"
_Control = (
    _sdk.find("agents.items:_StreamResponseControl") if hasattr(_Response, "end_turn") else None
)
if _HAS_UPDATES := hasattr(_Response, "_configuration_updates"):
    _sdk.expect_attributes("agents:ModelResponse", "_from_provider_output _ordered_output")


def is_agent_tool(tool: Any) -> bool:
    """Returns whether a function tool was made by `Agent.as_tool`."""
    return bool(tool._is_agent_tool)


def implementation_of(tool: Any) -> Any:
    """Returns the function that does the work of a function tool."""
    return getattr(tool.on_invoke_tool, "_invoke_tool_impl", tool.on_invoke_tool)


def target_of(handoff: Any) -> Any:
    """Returns the agent that a handoff leads to, or None if its own code chooses one."""
    return handoff._agent_ref and handoff._agent_ref()


def approvals_of(context: Any) -> Any:
    """Returns what a run context's `approve_tool` and `reject_tool` change."""
    return context._approvals


def add_input(state: Any, items: list[Any]) -> None:
    """Adds input to a running run. The SDK checks it with the guardrails, and stores it."""
    state._pending_input += items


def whole_output(response: Any) -> Any:
    """Returns the items of a `ModelResponse`, including those that the SDK keeps apart."""
    return response._ordered_output() if _HAS_UPDATES else response.output


def build_response(**fields: Any) -> Any:
    """Builds a `ModelResponse` whose ``output`` came from `whole_output`."""
    return (_Response._from_provider_output if _HAS_UPDATES else _Response)(**fields)


def marks_of(event: Any) -> dict[str, Any]:
    """Returns the private attributes that the SDK has set on an event and on its response."""
    response = event.response
    marks = {name: getattr(response, name) for name in _RESPONSE_MARKS if hasattr(response, name)}
    if _Control and isinstance(control := getattr(event, _CONTROL, None), _Control):
        marks[_CONTROL] = dataclasses.asdict(control)
    return marks


def restore_marks(event: Any, marks: dict[str, Any]) -> None:
    """Sets the attributes that `marks_of` returned."""
    for name in _RESPONSE_MARKS:
        if name in marks:
            object.__setattr__(event.response, name, marks[name])
    if _Control and _CONTROL in marks:
        object.__setattr__(event, _CONTROL, _Control(**marks[_CONTROL]))
