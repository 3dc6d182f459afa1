"""All that the integration patches in LangGraph and LangChain, and every internal that it uses.

Checkpoints and the store use public interfaces. Each comment below says why no public one will do,
and names the module that has the wrappers.
"""

from collections.abc import Callable
from types import FrameType, FunctionType
from typing import Any

from mesh.packages.patching import Function, Library, Patch

_core, _graph = Library("langchain-core"), Library("langgraph")
_checkpoint, _prebuilt = Library("langgraph-checkpoint"), Library("langgraph-prebuilt")

# methods.py: a checkpointer is told neither when a run starts and ends, nor which graph uses it.
_PREGEL = "langgraph.pregel:Pregel"
GRAPH_AINVOKE = _graph.patch(f"{_PREGEL}.ainvoke", "input config stream_mode version ...")
GRAPH_ASTREAM = _graph.patch(f"{_PREGEL}.astream", "input config durability ...")
GRAPH_ASTREAM_EVENTS = _graph.patch(f"{_PREGEL}.astream_events", "...")
GRAPH_CHECKPOINTER = _graph.patch(f"{_PREGEL}._state_checkpointer", "self config")

# models.py: callbacks can neither limit an answer nor supply one, and a model may bypass a cache.
_MODEL = "langchain_core.language_models:BaseChatModel"
MODEL_GENERATE = _core.patch(f"{_MODEL}.generate", "messages stop ...")
MODEL_AGENERATE = _core.patch(f"{_MODEL}.agenerate", "messages stop ...")
MODEL_STREAM = _core.patch(f"{_MODEL}.stream", "input ...")
MODEL_ASTREAM = _core.patch(f"{_MODEL}.astream", "input ...")
# A request cannot ask whether `with_fallbacks` is around it, so that is read from the stack.
FALLBACKS: str = _core.find("langchain_core.runnables.fallbacks:RunnableWithFallbacks").__module__

# tools.py: only the code that builds a node can give it a `wrap_tool_call`.
_TOOLS = "langgraph.prebuilt:ToolNode"
TOOL_RUN = _prebuilt.patch(f"{_TOOLS}._run_one", "self call input_type tool_runtime")
TOOL_ARUN = _prebuilt.patch(f"{_TOOLS}._arun_one", "self call input_type tool_runtime")
TOOL_OUTPUTS = _prebuilt.patch(f"{_TOOLS}._combine_tool_outputs", "outputs ...")
TOOL_FAILURE = _prebuilt.patch("langgraph.prebuilt.tool_node:_handle_tool_error", "e ...")

# open_calls.py: `create_react_agent` refuses an unanswered call before the model is reached.
HISTORY_CHECK = _prebuilt.patch(
    "langgraph.prebuilt.chat_agent_executor:_validate_chat_history", "messages"
)

# subgraphs.py and tasks.py: LangGraph numbers subgraphs and calls in the order in which they start.
_LOOPS = "langgraph.pregel._loop"
_LOOP = f"{_LOOPS}:PregelLoop"
LOOP_CONSTRUCTORS = [
    _graph.patch(f"{_LOOPS}:{name}.__init__", "input config nodes checkpointer ...")
    for name in ("SyncPregelLoop", "AsyncPregelLoop")
]
TASK_CALL = _graph.patch("langgraph.func:_TaskFunction.__call__", "...")
TASK_ACCEPT = _graph.patch(f"{_LOOP}.accept_push", "self task write_idx call")

# tasks.py and skipped_calls.py: a checkpointer may hear of an end only after the graph has gone on.
TASK_WRITES = _graph.patch(f"{_LOOP}.put_writes", "task_id writes ...")
NODE_END = _graph.patch("langgraph.pregel._runner:PregelRunner.commit", "self task exception")

# node_changes.py: a callback can neither enclose a node nor set context variables for it.
NODE_RUN = _graph.patch("langgraph.pregel._runner:run_with_retry", "task ...")
NODE_ARUN = _graph.patch("langgraph.pregel._runner:arun_with_retry", "task ...")

# chunks.py: a chunk does not say which work made it. These are wrapped on a streamed run's loops.
LOOP_START = _graph.patch(f"{_LOOP}._first", "...").name
LOOP_TICK = _graph.patch(f"{_LOOP}.tick", "self").name
LOOP_AFTER_TICK = _graph.patch(f"{_LOOP}.after_tick", "self").name
LOOP_OUTPUT = _graph.patch(f"{_LOOP}.output_writes", "task_id ...").name

# subgraphs.py: `durability="sync"` does not cover a first checkpoint. This precedes each step.
SYNC_BEFORE_NODES = _graph.patch(f"{_LOOPS}:SyncPregelLoop.match_cached_writes", "self").name
ASYNC_BEFORE_NODES = _graph.patch(f"{_LOOPS}:AsyncPregelLoop.amatch_cached_writes", "self").name

# interrupts.py: LangGraph hands out answers by their order.
_interrupt = _graph.find("langgraph.types:interrupt", "value response_schema")

# message_ids.py: nothing supplies the ids that these draw. `add_messages()` has the inner function.
MESSAGE_INIT = _core.patch("langchain_core.messages:BaseMessage.__init__", "self content ...")
GENERATED_ID: str = _core.find("langchain_core.utils.utils:LC_AUTO_PREFIX")
_MESSAGES = "langgraph.graph.message"
_add_messages = _graph.find(f"{_MESSAGES}:add_messages", "left right ...")().func
as_messages = _graph.find(f"{_MESSAGES}:_coerce_to_messages", "messages")

# records.py: a serialiser cannot be told to keep tuples, and nested objects bypass its methods.
_SERDE = "langgraph.checkpoint.serde.jsonplus"
ENCODE = _checkpoint.patch(f"{_SERDE}:_msgpack_enc", "data")
_encode_object = _checkpoint.find(f"{_SERDE}:_msgpack_default", "obj")
_ormsgpack = _checkpoint.find(f"{_SERDE}:ormsgpack")
_CONSTRUCTOR = _checkpoint.find(f"{_SERDE}:EXT_CONSTRUCTOR_SINGLE_ARG")
_WITH_TUPLES = _checkpoint.find(f"{_SERDE}:_option") | _ormsgpack.OPT_PASSTHROUGH_TUPLE

# removed_nodes.py: only the names of channels say which nodes a checkpoint has work for.
EDGE_TO: str = _graph.find("langgraph.graph.state:_CHANNEL_BRANCH_TO").format("")
JOIN = "join:"

_CONSTANTS = "langgraph._internal._constants"
CONFIG_KEY_RESUMING: str = _graph.find(f"{_CONSTANTS}:CONFIG_KEY_RESUMING")
CONFIG_KEY_RUNTIME: str = _graph.find(f"{_CONSTANTS}:CONFIG_KEY_RUNTIME")
CONFIG_KEY_SCRATCHPAD: str = _graph.find(f"{_CONSTANTS}:CONFIG_KEY_SCRATCHPAD")
CONFIG_KEY_TASK_ID: str = _graph.find(f"{_CONSTANTS}:CONFIG_KEY_TASK_ID")
ERROR_SOURCE_NODE: str = _graph.find(f"{_CONSTANTS}:ERROR_SOURCE_NODE")
CONTROL_WRITES: frozenset[str] = _graph.find("langgraph.pregel._task_status:CONTROL_WRITES")
NODE_CALLER: str = _graph.find("langgraph.pregel._retry:run_with_retry").__module__
SyncPregelLoop = _graph.find(f"{_LOOPS}:SyncPregelLoop")
build_serde_allowlist = _graph.find(
    "langgraph._internal._serde:build_serde_allowlist", "schemas channels ..."
)
is_interrupt_id = _graph.find("langgraph.pregel._utils:is_xxh3_128_hexdigest")
read_task_statuses = _graph.find("langgraph.pregel._task_status:read_task_statuses")
matches_filter = _checkpoint.find(
    "langgraph.store.memory:_compare_values", "item_value filter_value"
)
matches_namespace = _checkpoint.find("langgraph.store.memory:_does_match", "match_condition key")
coerce_context = _graph.find("langgraph.pregel.main:_coerce_context", "context_schema context")
_output = _graph.find(
    "langgraph.pregel.main:_output",
    "stream_mode print_mode stream_subgraphs getter empty_exc version output_mapper state_mapper",
)

_core.expect_attributes(_MODEL, "_identifying_params")
_prebuilt.expect_attributes(_TOOLS, "_handle_tool_errors")
_graph.expect_attributes(_PREGEL, "_output_mapper _state_mapper")
_graph.expect_attributes(
    _LOOP, "_put_checkpoint_fut checkpoint checkpointer checkpointer_put_writes config stream"
)
_graph.expect_attributes(_LOOP, "checkpoint_pending_writes nodes step stop")
_graph.expect_attributes("langgraph.pregel._runner:PregelRunner", "put_writes")
_graph.expect_attributes("langgraph._internal._queue:AsyncQueue", "_put")
_graph.expect_attributes(
    "langgraph._internal._scratchpad:PregelScratchpad", "call_counter subgraph_counter"
)


def redirect_interrupt(wrapper: Callable[[Function], Function]) -> None:
    """Wraps `interrupt` by replacing its code, because programs have imported it by name."""
    original = FunctionType(_interrupt.__code__, _interrupt.__globals__)
    _interrupt.__globals__["_mesh_interrupt"] = wrapper(original)
    _interrupt.__code__ = _redirected.__code__


def _redirected(value: Any, *, response_schema: Any = None) -> Any:
    # This runs with the globals of LangGraph's module.
    return globals()["_mesh_interrupt"](value, response_schema)


def redirect_add_messages(wrapper: Callable[[Function], Function]) -> None:
    """Wraps `add_messages` in the same way. LangGraph also recognises it by its identity."""
    original = FunctionType(_add_messages.__code__, _add_messages.__globals__)
    _add_messages.__globals__["_mesh_add_messages"] = wrapper(original)
    _add_messages.__code__ = _redirected_merge.__code__


def _redirected_merge(left: Any, right: Any, *, format: Any = None) -> Any:
    return globals()["_mesh_add_messages"](left, right, format=format)


def encode_with_tuples(data: Any) -> Any:
    """Encodes like `ENCODE`, but writes tuples as LangGraph writes sets."""

    def default(value: Any) -> Any:
        if type(value) is not tuple:
            return _encode_object(value)
        return _ormsgpack.Ext(_CONSTRUCTOR, encode_with_tuples(["builtins", "tuple", [*value]]))

    return _ormsgpack.packb(data, default=default, option=_WITH_TUPLES)


def wrap_loop_method(loop: Any, name: str, wrapper: Callable[[Function], Function]) -> None:
    """Wraps a method of one loop, and leaves its class alone."""
    Patch(loop, name).apply(wrapper)


def tap_chunks(loop: Any, tap: Callable[[Any], Any]) -> None:
    """Passes each chunk through `tap` as it enters the queue of a loop's stream."""
    Patch(loop.stream.__call__.__self__, "_put").apply(lambda put: lambda chunk: put(tap(chunk)))


def count_steps_from(loop: Any, first: int) -> None:
    """Has a loop that resumes count its recursion limit from an earlier step, and not anew."""

    def wrapper(start: Function) -> Function:
        def started(**named: Any) -> Any:
            step, result = loop.step, start(**named)
            if loop.step == step:  # A new input would have made a checkpoint.
                loop.stop -= step - first
            return result

        return started

    wrap_loop_method(loop, LOOP_START, wrapper)


def start_nodes_after_checkpoints(loop: Any) -> None:
    """Has a loop wait for the checkpoint of its input or fork, as it does for all others."""

    def blocking(match: Function) -> Function:
        def matched() -> Any:
            if (written := getattr(loop, "_put_checkpoint_fut", None)) is not None:
                written.result()
            return match()

        return matched

    def awaiting(match: Function) -> Function:
        async def matched() -> Any:
            if (written := getattr(loop, "_put_checkpoint_fut", None)) is not None:
                await written
            return await match()

        return matched

    if isinstance(loop, SyncPregelLoop):
        wrap_loop_method(loop, SYNC_BEFORE_NODES, blocking)
    else:
        wrap_loop_method(loop, ASYNC_BEFORE_NODES, awaiting)


def set_last_write(loop: Any, future: Any) -> None:
    """Sets the future that a loop waits for after each of its steps."""
    loop._put_checkpoint_fut = future


def loop_of(runner: Any) -> Any:
    """Returns the loop whose nodes a runner executes, or None if that loop is gone."""
    return getattr(runner.put_writes(), "__self__", None)


def formatted_chunk(graph: Any, chunk: Any, mode: Any, subgraphs: bool, version: str) -> Any:
    """Returns a chunk in the form in which `astream` yields it with these options."""
    mappers = graph._output_mapper, graph._state_mapper
    (formatted,) = _output(mode, (), subgraphs, [chunk].pop, IndexError, version, *mappers)
    return formatted


def error_setting_of(node: Any) -> Any:
    """Returns the ``handle_tool_errors`` of a `ToolNode`."""
    return node._handle_tool_errors


def has_fallback_left(frame: FrameType) -> bool:
    """Returns whether a frame of `RunnableWithFallbacks` is trying another than its last one."""
    chain, tried = frame.f_locals.get("self"), frame.f_locals.get("runnable")
    return tried is not None and tried is not [None, *getattr(chain, "fallbacks", ())][-1]


def settings_of(model: Any) -> Any:
    """Returns the settings that identify a chat model."""
    return model._identifying_params


def node_of(task: Any) -> list[Any]:
    """Returns the runnables of a task that come before its writers and its conditional edges."""
    steps = getattr(task.proc, "steps", [])
    return list(steps[: len(steps) - len(task.writers)])


def functions_of(*runnables: Any) -> list[Any]:
    """Returns the application's functions behind nodes or tools."""
    names = ("func", "afunc", "coroutine")
    return [vars(each).get(name) for each in runnables if each is not None for name in names]
