"""Small LangGraph graphs, and the workflows that run them."""

import asyncio
import dataclasses
import itertools
import operator
from typing import Annotated, TypedDict

from langchain_core.messages import AIMessage
from langgraph.func import entrypoint, task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import interrupt

from mesh.integrations.langgraph import MeshSaver, run_graph
from tests.support.frameworks.attempts import Workflow


@dataclasses.dataclass
class Named:
    text: str


@dataclasses.dataclass
class Unnamed:
    text: str


class State(TypedDict, total=False):
    said: Annotated[list, operator.add]
    named: Named


def beside(*nodes, **how):
    builder = StateGraph(State)
    for number, node in enumerate(nodes):
        builder.add_node(f"node{number}", node).add_edge(START, f"node{number}")
    return builder.compile(**{"checkpointer": MeshSaver(), **how})


def workflow_of(graph, **skills):
    return Workflow(lambda ctx: run_graph(graph, {"said": []}), **skills)


def asks_twice(state):
    return {"said": [interrupt("first"), interrupt({"question": "second"})]}


def as_subgraph(node):
    return beside(node, checkpointer=None)


def calling(tools, *calls, wrap=lambda node: node, **skills):
    """A workflow whose `ToolNode` makes these calls, and that returns what they gave."""
    made = [{"id": f"c{n}", "name": name, "args": args} for n, (name, args) in enumerate(calls)]
    builder = StateGraph(MessagesState).add_node("tools", wrap(ToolNode(tools)))
    graph = builder.add_edge(START, "tools").compile(checkpointer=MeshSaver())

    async def body(ctx):
        state = await run_graph(graph, {"messages": [AIMessage("", tool_calls=made)]})
        return [each.content for each in state["messages"][1:]]

    return Workflow(body, **skills)


def upper(text, about):
    return text.upper()


def racing(start):
    """Runs `start` for "a" and "b" concurrently. "a" is first only the first time."""
    firsts = itertools.chain("a", itertools.repeat("b"))

    async def both():
        first, has_ended = next(firsts), asyncio.Event()

        async def one(name):
            if name != first:
                await has_ended.wait()
            try:
                return await start(name)
            finally:
                has_ended.set()

        results = await asyncio.gather(one("a"), one("b"), return_exceptions=True)
        for each in results:
            if isinstance(each, Exception):
                raise each
        return results

    return both


def in_a_node(function):
    async def node(state):
        return {"said": await function()}

    return workflow_of(beside(node))


def make_strict(workflow):
    workflow.become(workflow.skill.function, strict=True)
    return workflow


def running(function):
    flow = entrypoint(checkpointer=MeshSaver())(function)
    return Workflow(lambda ctx: run_graph(flow, {}))


@task
async def shout(name):
    return name.upper()
