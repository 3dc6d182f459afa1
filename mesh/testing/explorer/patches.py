"""Makes the tools and nodes of agent frameworks effects that faults can be aimed at.

A framework's callbacks can neither hold a tool up nor fail in its place. So the innermost function
that all its tools pass through is wrapped, and an injected error meets the framework's own error
handling and retries. Only the frameworks that the application has imported are wrapped.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from copy import copy
from functools import cache, partial
from typing import Any

from mesh.agent.current import current_context
from mesh.packages.patching import Function, Library, Patch
from mesh.testing.users_code import first_line
from simulations.executor.context import VirtualContext, block_thread
from simulations.executor.foreign_awaits import RefusingLoop
from simulations.executor.probes import Effect, Phase, shown

Describe = Callable[..., Effect | None]
Wrapper = Callable[[Function], Function]


def _reached(effect: Effect | None, phase: Phase) -> float:
    context = current_context()
    return context.reached(effect, phase) if effect and isinstance(context, VirtualContext) else 0


async def _hold(seconds: float) -> None:
    loop: object = asyncio.get_running_loop() if seconds else None
    if isinstance(loop, RefusingLoop):
        await asyncio.sleep(seconds)


async def _probed(effect: Effect | None, work: Callable[[], Awaitable[Any]]) -> Any:
    await _hold(_reached(effect, "before"))
    value = await work()
    await _hold(_reached(effect, "after"))
    return value


def _async(describe: Describe, usual: Function) -> Function:
    async def run(*args: Any, **named: Any) -> Any:
        return await _probed(describe(*args, **named), partial(usual, *args, **named))

    return run


def _sync(describe: Describe, usual: Function) -> Function:
    def run(*args: Any, **named: Any) -> Any:
        effect = describe(*args, **named)
        if seconds := _reached(effect, "before"):
            block_thread(seconds)
        value = usual(*args, **named)
        if seconds := _reached(effect, "after"):
            block_thread(seconds)
        return value

    return run


def _tool(name: str, arguments: object, id: str | None, function: Any) -> Effect:
    about = shown((), arguments) if isinstance(arguments, dict) else str(arguments)
    return Effect("tool", name, about, id or "", first_line(function) if function else "")


def _langchain_tool(tool: Any, tool_input: object, *_: Any, **how: Any) -> Effect:
    function = getattr(tool, "func", None) or getattr(tool, "coroutine", None)
    return _tool(tool.name, tool_input, how.get("tool_call_id"), function)


def _node(runnable: Any, input: object = None, config: Any = None, **_: Any) -> Effect | None:
    """Edges and writes are runnables too, and the calls of a `ToolNode` are effects already."""
    metadata = (config or {}).get("metadata", {})
    if runnable.name != metadata.get("langgraph_node") or hasattr(runnable, "tools_by_name"):
        return None
    line = first_line(runnable.func or runnable.afunc)
    return Effect("node", runnable.name, "", metadata.get("langgraph_checkpoint_ns", ""), line)


def _async_node(runnable: Any, *args: Any, **named: Any) -> Effect | None:
    return _node(runnable, *args, **named) if runnable.afunc else None  # Or it calls `invoke`.


def _pydantic_tool(toolset: Any, name: str, tool_args: object, ctx: Any, tool: Any) -> Effect:
    function = getattr(getattr(tool.call_func, "__self__", None), "function", None)
    return _tool(name, tool_args, ctx.tool_call_id, function)


def _sdk_tool(usual: Function) -> Function:
    """The invoker turns a tool's errors into text, so the probe has to go inside it."""

    async def call(invoker: Any, ctx: Any, input: str) -> Any:
        twin, invoke = copy(invoker), invoker._invoke_tool_impl
        effect = _tool(ctx.tool_name, input, ctx.tool_call_id, invoker._get_wrapped_callable())
        twin._invoke_tool_impl = _async(lambda *_: effect, invoke)
        return await usual(twin, ctx, input)

    return call


@cache
def _patches(package: str) -> list[tuple[Patch, Wrapper]]:
    if package == "agents.run_internal":
        sdk, invoker = Library("openai-agents"), "agents.tool:_FailureHandlingFunctionToolInvoker"
        sdk.expect_attributes(invoker, "_invoke_tool_impl _get_wrapped_callable")
        return [(sdk.patch(f"{invoker}.__call__", "self ctx input"), _sdk_tool)]
    if package == "pydantic_ai":
        path, names = "pydantic_ai:FunctionToolset.call_tool", "self name tool_args ctx tool"
        return [(Library("pydantic-ai-slim").patch(path, names), partial(_async, _pydantic_tool))]
    core, tool = Library("langchain-core"), "langchain_core.tools:BaseTool"
    graph, node = Library("langgraph"), "langgraph._internal._runnable:RunnableCallable"
    return [
        (core.patch(f"{tool}.run", "tool_input ..."), partial(_sync, _langchain_tool)),
        (core.patch(f"{tool}.arun", "tool_input ..."), partial(_async, _langchain_tool)),
        (graph.patch(f"{node}.invoke", "input config ..."), partial(_sync, _node)),
        (graph.patch(f"{node}.ainvoke", "input config ..."), partial(_async, _async_node)),
    ]


@contextmanager
def probing_frameworks() -> Iterator[None]:
    """Tells the probe of every tool and node during a ``with`` block."""
    with ExitStack() as undo:
        for package in ("agents.run_internal", "pydantic_ai", "langgraph.pregel"):
            for patch, wrapper in _patches(package) if package in sys.modules else ():
                undo.callback(setattr, *patch, getattr(*patch))
                patch.apply(wrapper)
        yield
