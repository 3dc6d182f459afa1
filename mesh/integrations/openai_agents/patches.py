"""All that the integration patches in the OpenAI Agents SDK, and every internal that it uses.

The SDK's hooks can watch a request or a tool call, but not answer it. A `ModelProvider` is not
asked for an agent that has a model object, and copies of the user's agents would miss those that
guardrails, handoffs and tools reach from their own code. Sessions and approvals need no patch.
"""

import dataclasses
from typing import Any

from mesh.patching import Library

_sdk = Library("openai-agents")
_LOOP = "agents.run_internal.run_loop"

# models.py meters and records requests, and names those of a guardrail after it.
GET_MODEL = _sdk.patch(f"{_LOOP}:get_model", "agent run_config")
GUARDRAILS = [_sdk.patch(f"agents:{kind}Guardrail.run", "...") for kind in ("Input", "Output")]

# tools.py records calls.
_INVOKE = "agents.run_internal.tool_execution:_invoke_function_tool_with_metadata"
INVOKE_TOOL = _sdk.patch(_INVOKE, "function_tool context arguments ...")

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
