"""All that the integration patches in pydantic-ai, and every internal that it uses.

Requests, tool calls and approvals use the public `pydantic_ai.durable_exec` and capabilities. That
interface hands a run a streamed answer only when it is complete, so live streams need internals.
The base classes below give public names to the internal methods that they override.
"""

from abc import abstractmethod
from collections.abc import AsyncIterator, Callable
from typing import Any

from pydantic_ai import ModelResponse
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.durable_exec import BaseDurabilityCapability
from pydantic_ai.models import CompletedStreamedResponse, Model
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.tools import AgentDepsT

from mesh.packages.patching import Library

_library = Library("pydantic-ai-slim")

# streaming.py: events are debounced by the clock, which a replay cannot repeat.
DEBOUNCE = _library.patch("pydantic_ai._utils:group_by_temporal", "aiterable soft_max_interval")

# durability.py: no hook runs in the thread of a synchronous tool, which may change `deps`.
RUN_IN_THREAD = _library.patch("pydantic_ai._utils:run_sync", "func ...")

# cancelling.py: a step's run context refuses `cancel`, and an engine cannot supply its own.
CANCEL_IN_STEP = _library.patch("pydantic_ai.durable_exec._toolset:CancelGuard.cancel", "self")

# tool_results.py: an engine is given a tool's result only as JSON, and not its function.
TOOL_FUNCTION = _library.patch("pydantic_ai._function_schema:FunctionSchema.call", "self ...")
_library.expect_attributes("pydantic_ai._function_schema:FunctionSchema", "function")
_library.expect_attributes("pydantic_ai.toolsets.function:FunctionToolsetTool", "call_func")

# history.py: `run_stream` shows the results of its last tool calls to no hook.
FINAL_RESULTS = _library.patch("pydantic_ai._agent_graph:final_tool_results_request", "...")

# callbacks.py: no hook encloses another hook or these functions, or can answer for one.
_CAPABILITIES = "pydantic_ai.capabilities"
HOOK = _library.patch(f"{_CAPABILITIES}.hooks:_call_entry", "entry hook_name ...")
HISTORY_PROCESSOR = _library.patch(
    f"{_CAPABILITIES}.process_history:_run_history_processor", "processor ctx messages"
)
OUTPUT_FUNCTION = _library.patch("pydantic_ai._output:execute_output_function", "run_context ...")
OUTPUT_VALIDATOR = _library.patch("pydantic_ai._output:OutputValidator.validate", "run_context ...")
_FIELDS = {
    "pydantic_ai:ApprovalRequiredToolset": "approval_required_func",
    "pydantic_ai:FilteredToolset": "filter_func",
    "pydantic_ai:PreparedToolset": "prepare_func",
    "pydantic_ai:Tool": "prepare",
    "pydantic_ai.toolsets._tool_search:ToolSearchToolset": "search_fn",
    f"{_CAPABILITIES}:DynamicCapability": "capability_func",
    f"{_CAPABILITIES}:HandleDeferredToolCalls": "handler",
    f"{_CAPABILITIES}:PrepareOutputTools": "prepare_func",
    f"{_CAPABILITIES}:PrepareTools": "prepare_func",
    f"{_CAPABILITIES}:SelectModel": "selector",
}
for _path, _name in _FIELDS.items():
    _library.expect_attributes(_path, _name)
CALLBACK_FIELDS: dict[type, str] = {_library.find(path): name for path, name in _FIELDS.items()}
CONTEXTS: Any = (
    _library.find("pydantic_ai:RunContext"),
    _library.find("pydantic_ai.models:ModelSelectionContext"),
)
_OUTLETS = "metadata pending_messages _compaction_requests _event_stream_buffer"
_library.expect_attributes("pydantic_ai:RunContext", _OUTLETS)
CONTROLS = [
    _library.patch(f"pydantic_ai:RunContext.{name}", "...")
    for name in ("cancel", "load_capability", "submit_output")
]
is_async_callable = _library.find("pydantic_ai._utils:is_async_callable")

# callbacks.py: a run that checks a stream holds its reader back before any hook is called.
RUN = _library.patch("pydantic_ai.agent:AbstractAgent.run", "...")

build_tool_return_part = _library.find(
    "pydantic_ai._tool_execution:build_tool_return_part", "call tool_kind ..."
)
_DURABILITY = "pydantic_ai.durable_exec:BaseDurabilityCapability"
_library.find(f"{_DURABILITY}._build_durable_model")
_library.find(f"{_DURABILITY}._model_stream_event_handler", "self")
_library.find("pydantic_ai.models:Model._with_serving_wrapper", "self wrap")
_library.expect_attributes(
    "pydantic_ai.models:CompletedStreamedResponse", "_event_iterator _finished _parts_manager"
)

_LATER_FIELDS = (("_unforced_tool_choice", False), ("description_authority", "operator"))
"""The fields that requests and their tools have gained since release 2.82, with their defaults."""


def outlets_of(ctx: Any) -> dict[str, Any]:
    """Returns what the methods of a run context change, such as `enqueue`."""
    return {name: vars(ctx).get(name) for name in _OUTLETS.split()}


def function_of(tool: Any) -> Any:
    """Returns the application's function behind a toolset's tool, or None."""
    schema = getattr(getattr(tool, "call_func", None), "__self__", None)
    return getattr(schema, "function", None)


def is_later_default(fields: dict[Any, Any], name: Any) -> bool:
    """Whether a fingerprint must leave out a field, to match the records of an earlier release."""
    return (name, fields[name]) in _LATER_FIELDS


class StreamingDurability(BaseDurabilityCapability[AgentDepsT]):
    """A durability capability that can wrap its durable model, and read that model's events."""

    @abstractmethod
    def wrap_durable_model(self, model: Model) -> Model:
        """Returns the model that the run uses in place of the durable one."""

    @abstractmethod
    def get_event_recorder(self) -> EventStreamHandler[AgentDepsT] | None:
        """Returns what reads a request's events inside its step, or None for the default."""

    async def _build_durable_model(self, *given: Any, **named: Any) -> Any:
        return self.wrap_durable_model(await super()._build_durable_model(*given, **named))

    def _model_stream_event_handler(self) -> EventStreamHandler[AgentDepsT] | None:
        return self.get_event_recorder() or super()._model_stream_event_handler()


class OutermostModel(WrapperModel):
    """Wraps a durable model, and lets that put other wrappers, such as the meter, in its step."""

    def _with_serving_wrapper(self, wrap: Callable[[Model], Model]) -> Model:
        return type(self)(self.wrapped._with_serving_wrapper(wrap))


class RelayedResponse(CompletedStreamedResponse):
    """A streamed response whose events have been prepared by another response."""

    def relay(self, events: AsyncIterator[Any]) -> None:
        """Sets the events that the response yields."""
        self._event_iterator = events

    def add_event(self, event: Any) -> None:
        """Adds an event to the partial answer."""
        self._parts_manager.apply_event(event)

    def mark_finished(self) -> None:
        """Notes that the attribute `response` is the whole answer."""
        self._finished = True

    def get(self) -> ModelResponse:
        """Returns the answer so far."""
        return self.response if self._finished else super().get()
