"""Runs a LangGraph graph in a workflow, and asks people whenever the graph is interrupted.

A run is a series of legs. Each leg starts from the input or from people's answers, and stops at the
next interrupts or at the graph's end. A finished leg is a recorded step, so a replay runs none of
its nodes. An unfinished leg resumes from its last checkpoint. The questions between the legs are
steps too.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langgraph._internal._serde import build_serde_allowlist
from langgraph.checkpoint.serde.types import INTERRUPT
from langgraph.pregel import Pregel

from mesh.agent import Refused
from mesh.agent.places import Branch
from mesh.integrations.durable import units
from mesh.integrations.durable.answers import current_answers
from mesh.integrations.durable.runs import durable_run
from mesh.integrations.langgraph.interrupts import INTERRUPTS, Interrupts, wrap_interrupt
from mesh.integrations.langgraph.left_over import wrap_node_ends
from mesh.integrations.langgraph.models import wrap_chat_models
from mesh.integrations.langgraph.nodes import RUN, Nodes, id_of_node
from mesh.integrations.langgraph.questions import Refusal, ask
from mesh.integrations.langgraph.saver import Log, MeshSaver
from mesh.integrations.langgraph.subgraphs import SUBGRAPHS, Subgraphs, wrap_loops
from mesh.integrations.langgraph.tasks import TASK_CALLS, TaskCalls, wrap_task_calls
from mesh.integrations.langgraph.tools import wrap_tool_node

Graph = Pregel[Any, Any, Any, Any]

wrap_chat_models()
wrap_interrupt()
wrap_loops()
wrap_node_ends()
wrap_task_calls()
wrap_tool_node()


async def run_graph(
    graph: Graph,
    input: Any,
    config: RunnableConfig | None = None,
    *,
    context: Any = None,
    who: str = "",
) -> Any:
    """Runs a LangGraph graph durably inside a workflow, and returns its output.

    Use it instead of `graph.ainvoke`. The run gets its own LangGraph thread id, and each
    ``interrupt()`` in the graph becomes a question to people.

    Args:
        graph: A graph that was compiled with a `MeshSaver` as its checkpointer.
        input: The graph's input, as for ``ainvoke``.
        config: The configuration, as for ``ainvoke``. Its ``thread_id`` is replaced.
        context: The runtime context, as for ``ainvoke``.
        who: The role that a peer must have to answer the questions.

    Raises:
        Refused: This was called outside a workflow, or the graph cannot be made durable.
    """
    saver = _saver_of(graph)
    async with durable_run(graph.get_name(), repr(input), runs_nodes=True) as lane:
        with saver.opened([*_types_of(graph), Refusal]) as log:
            return await _run_legs(graph, input, config, context, who, lane=lane, log=log)


async def _run_legs(
    graph: Graph,
    input: Any,
    config: RunnableConfig | None,
    context: Any,
    who: str,
    *,
    lane: Branch,
    log: Log,
) -> Any:
    ctx, journal = units.workflow()
    thread_id = ctx.idempotency_key
    config = merge_configs(config, {"configurable": {"thread_id": thread_id, RUN: thread_id}})
    interrupts = Interrupts(Nodes(lane, thread_id))
    subgraphs, calls = Subgraphs(log, thread_id), TaskCalls(log, thread_id)

    async def leg() -> str:
        nodes = interrupts.nodes = Nodes(lane, thread_id)
        log.left_over.clear()
        calls.begin_leg()
        subgraphs.begin_leg()
        given = None if log.latest else input
        reset, reset_subgraphs = INTERRUPTS.set(interrupts), SUBGRAPHS.set(subgraphs)
        reset_calls = TASK_CALLS.set(calls)
        try:
            with journal.in_lane(nodes.lane):
                output = await graph.ainvoke(given, config, context=context, durability="sync")
        except Exception:
            for (node, call), own in nodes.lanes.items():
                if not call and (error := log.errors.get(id_of_node(node))):
                    current_answers().blame(own, error)
            raise
        finally:
            INTERRUPTS.reset(reset)
            SUBGRAPHS.reset(reset_subgraphs)
            TASK_CALLS.reset(reset_calls)
        if isinstance(output, dict) and INTERRUPT in output:
            raised = {each.id: each for each in output[INTERRUPT]}
            interrupts.check_answerable(raised)
            return log.serde.dump([None, raised, interrupts.notes_on(raised)])
        return log.serde.dump([output, {}])

    while True:
        record = await units.kept(graph.get_name(), "", leg, keeps_errors=False)
        output, raised, *rest = log.serde.load(record)
        if not raised:
            return output
        notes = rest[0] if rest else {}
        interrupts.take_notes(raised, notes)
        remarks = notes.get("remarks", {})
        questions = (ask(ctx, each, remarks.get(id, ""), who) for id, each in raised.items())
        for each, answer in zip(raised.values(), await ctx.gather(*questions), strict=True):
            interrupts.add(each, answer)


def durable_call(thing: Any) -> Callable[[Any], Awaitable[Any]] | None:
    """Returns an async function that runs `thing` durably, if it is a graph with a `MeshSaver`.

    It returns None for any other object. `Agent.add` uses it to register a graph as a workflow.
    """
    if not (isinstance(thing, Pregel) and isinstance(thing.checkpointer, MeshSaver)):
        return None
    _saver_of(thing)

    async def call(input: Any) -> Any:
        return await run_graph(thing, input)

    return call


def _graphs_in(graph: Graph) -> list[Graph]:
    inner = (each for _, each in graph.get_subgraphs(recurse=True))
    return [graph, *(each for each in inner if isinstance(each, Pregel))]


def _saver_of(graph: Graph) -> MeshSaver:
    if not isinstance(graph.checkpointer, MeshSaver):
        raise Refused(
            "NotDurable",
            f"{graph.get_name()} is not durable: compile it with `checkpointer=MeshSaver()`",
        )
    if any(each.interrupt_before_nodes or each.interrupt_after_nodes for each in _graphs_in(graph)):
        raise Refused(
            "NotDurable",
            f"{graph.get_name()} has `interrupt_before` or `interrupt_after`, and resuming after "
            "a crash would skip that interrupt without asking: call `interrupt()` in the node "
            "instead",
        )
    return graph.checkpointer


def _types_of(graph: Graph) -> set[tuple[str, ...]]:
    """The classes that its schemas name, as LangGraph finds them in its own strict mode."""
    types: set[tuple[str, ...]] = set()
    for each in _graphs_in(graph):
        schemas = getattr(getattr(each, "builder", None), "schemas", ())
        types |= build_serde_allowlist(schemas=list(schemas), channels=each.channels)
    return types
