"""Runs a graph in a workflow, and asks people wherever it is interrupted.

A run is a series of legs, each from the input or from answers to the next interrupts or the end.
A leg that has ended is a step, so a replay runs none of its nodes. One that has not goes on from
its last checkpoint.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs, var_child_runnable_config
from langgraph._internal._serde import build_serde_allowlist
from langgraph.checkpoint.serde.types import INTERRUPT
from langgraph.pregel import Pregel
from langgraph.types import Command, Interrupt
from pydantic_core import to_jsonable_python

from mesh.agent import Context, Refused
from mesh.agent.places import Branch, below
from mesh.agent.questions import TEXT_LIMIT
from mesh.integrations.durable import units
from mesh.integrations.langgraph.models import wrap_chat_models
from mesh.integrations.langgraph.saver import MeshSaver

Graph = Pregel[Any, Any, Any, Any]
UNTYPED = {
    "description": "true, false, a text in quotes, or whatever else the graph expects.",
    "not": {"enum": ["true", "false", "True", "False"]},
}
"""The answer to an interrupt that names no schema. To a node's ``if``, the text "false" is true."""

wrap_chat_models()


async def run_graph(
    graph: Graph,
    input: Any,
    config: RunnableConfig | None = None,
    *,
    context: Any = None,
    who: str = "",
) -> Any:
    """`graph.ainvoke` in a workflow, on a thread of its own; interrupts become questions.

    Args:
        graph: compiled with a `MeshSaver`.
        input: as for ``ainvoke``.
        config: the same; its ``thread_id`` is replaced.
        context: the same.
        who: the role that a peer must have to answer.

    Raises:
        Refused: this is not in a workflow, or the graph cannot be made durable.
    """
    saver = _saver_of(graph)
    ctx, journal = units.workflow()
    with units.run(graph.get_name(), repr(input)) as lane, saver.opened(_types_of(graph)) as log:
        config = merge_configs(config, {"configurable": {"thread_id": ctx.idempotency_key}})

        async def leg(answers: dict[str, Any]) -> str:
            # Given again, LangGraph would take an answer for the node's next interrupt.
            resume = {key: answer for key, answer in answers.items() if key not in log.resumed}
            given = Command(resume=resume) if resume else None if log.latest else input
            with journal.in_lane(_node_lanes(lane)):
                output = await graph.ainvoke(given, config, context=context, durability="sync")
            if isinstance(output, dict) and INTERRUPT in output:
                return log.serde.dump([None, {each.id: each for each in output[INTERRUPT]}])
            return log.serde.dump([output, {}])

        answers: dict[str, Any] = {}
        while True:
            record = await units.kept(
                graph.get_name(), "", partial(leg, answers), keeps_errors=False
            )
            output, interrupts = log.serde.load(record)
            if not interrupts:
                return output
            values = await ctx.gather(*(_ask(ctx, each, who) for each in interrupts.values()))
            answers = dict(zip(interrupts, values, strict=True))


def durable_call(thing: Any) -> Callable[[Any], Awaitable[Any]] | None:
    """For `Agent.add`: what runs a graph that has a `MeshSaver`; None for other things."""
    if not (isinstance(thing, Pregel) and isinstance(thing.checkpointer, MeshSaver)):
        return None
    _saver_of(thing)

    async def call(input: Any) -> Any:
        return await run_graph(thing, input)

    return call


def _node_lanes(run: Branch) -> Callable[[], Branch]:
    """Finds the lane of the node that asks. Run again in a later leg, a node finds its steps."""
    lanes: dict[str, Branch] = {}

    def find() -> Branch:
        config = var_child_runnable_config.get() or {}
        node = config.get("configurable", {}).get("checkpoint_ns", "")
        if node not in lanes:
            lanes.setdefault(node, below(f"{run.place}0").lane(node))
        return lanes[node]

    return find


async def _ask(ctx: Context, interrupt: Interrupt[Any], who: str) -> Any:
    about = to_jsonable_python(interrupt.value, bytes_mode="base64", fallback=str)
    text = about.get("question") if isinstance(about, dict) else about
    if not (isinstance(text, str) and 0 < len(text) <= TEXT_LIMIT):
        text = f"{ctx.skill} is interrupted: what does it go on with?"
    elif isinstance(about, dict):
        about = {key: value for key, value in about.items() if key != "question"} or None
    schema = interrupt.response_schema if isinstance(interrupt.response_schema, dict) else UNTYPED
    return await ctx.ask(text, schema=schema, about=None if about == text else about, who=who)


def _graphs_in(graph: Graph) -> list[Graph]:
    inner = (each for _, each in graph.get_subgraphs(recurse=True))
    return [graph, *(each for each in inner if isinstance(each, Pregel))]


def _saver_of(graph: Graph) -> MeshSaver:
    if not isinstance(graph.checkpointer, MeshSaver):
        raise Refused(
            "NotDurable",
            f"{graph.get_name()} is not kept: compile it with `checkpointer=MeshSaver()`",
        )
    if any(each.interrupt_before_nodes or each.interrupt_after_nodes for each in _graphs_in(graph)):
        raise Refused(
            "NotDurable",
            f"{graph.get_name()} has `interrupt_before` or `interrupt_after`, which going on "
            "after a loss would pass unasked: call `interrupt()` in the node",
        )
    return graph.checkpointer


def _types_of(graph: Graph) -> set[tuple[str, ...]]:
    """The classes that its schemas name, as LangGraph finds them in its own strict mode."""
    types: set[tuple[str, ...]] = set()
    for each in _graphs_in(graph):
        schemas = getattr(getattr(each, "builder", None), "schemas", ())
        types |= build_serde_allowlist(schemas=list(schemas), channels=each.channels)
    return types
