"""Makes a graph's own methods durable, if its checkpointer is a `MeshSaver` with actors.

They keep their meaning: an interrupt ends the run, and ``Command(resume=…)`` continues it.
"""

from collections.abc import Callable
from typing import Any

from mesh.integrations.durable import units
from mesh.integrations.langgraph import patches
from mesh.integrations.langgraph.history.log import LOG
from mesh.integrations.langgraph.running import Graph, Run, types_of
from mesh.integrations.langgraph.saver import MeshSaver

Method = Callable[..., Any]


def wrap_graph_methods() -> None:
    """Wraps the methods of LangGraph's graphs that start a run or use a thread. Call this once."""
    patches.GRAPH_AINVOKE.apply(_ainvoke)
    patches.GRAPH_ASTREAM.apply(_astream)
    patches.GRAPH_ASTREAM_EVENTS.apply(_astream_events)
    patches.GRAPH_CHECKPOINTER.apply(_state_checkpointer)


def _starts_a_run(graph: Graph) -> bool:
    saver = graph.checkpointer
    return isinstance(saver, MeshSaver) and saver.actors is not None and LOG.get() is None


def _ainvoke(original: Method) -> Method:
    async def ainvoke(self: Graph, input: Any, config: Any = None, **options: Any) -> Any:
        # LangGraph puts any other form of output together from `astream`.
        form = options.get("stream_mode", "values"), options.get("version", "v1")
        if _starts_a_run(self) and form == ("values", "v1"):
            return await Run(self, input, config, options, None).invoke()
        return await original(self, input, config, **options)

    return ainvoke


def _astream(original: Method) -> Method:
    def astream(self: Graph, input: Any, config: Any = None, **options: Any) -> Any:
        if _starts_a_run(self):
            return Run(self, input, config, options, None).stream()
        return original(self, input, config, **options)

    return astream


def _astream_events(original: Method) -> Method:
    def astream_events(self: Graph, *given: Any, **named: Any) -> Any:
        if _starts_a_run(self):
            raise units.refusal(
                "NotDurable",
                "`astream_events` reports callbacks, which a replay does not repeat: use "
                '`astream(…, stream_mode="messages")` for tokens',
            )
        return original(self, *given, **named)

    return astream_events


def _state_checkpointer(original: Method) -> Method:
    def checkpointer(self: Graph, config: Any) -> Any:
        saver = original(self, config)
        return saver.with_types(types_of(self)) if isinstance(saver, MeshSaver) else saver

    return checkpointer
