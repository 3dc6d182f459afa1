"""A generated graph does what plain LangGraph does, whichever node, edge or reducer has a fault."""

from random import Random
from typing import Annotated, TypedDict

import pytest
from langgraph.config import get_stream_writer
from langgraph.graph import END, START, StateGraph
from langgraph.runtime import Runtime
from langgraph.types import Command, Send

from mesh.agent import current_context
from mesh.integrations.langgraph import MeshSaver, run_graph, stream_graph
from tests.verification.frameworks.faults import PROGRAMS, SEED, under_each_fault

EDGES = ("conditional", "send", "two", "static", "command")
NODES = ("plain", "stepping", "subgraph")


async def echo(text: str) -> str:
    return text


def layers_of(random, number):
    """The nodes of a layer run side by side, and the first one leads to the next layer."""
    return [
        [
            (
                f"{depth}{letter}",
                NODES[(number + depth) % 3],
                random.choice(EDGES if depth else EDGES[:3]),
            )
            for letter in "ab"[: random.randint(1, 2)]
        ]
        for depth in range(random.randint(2, 3))
    ]


def built(layers, world, is_durable):
    def merge(old, new):
        if new:
            world.reach("reducer")
        return sorted(old + new)

    class State(TypedDict):
        done: Annotated[list, merge]

    def add(name, kind, how, targets):
        async def said(text):
            is_step = is_durable and kind == "stepping"
            return await current_context().step(echo, text) if is_step else text

        async def node(state, runtime: Runtime):
            done = [await said(name)]
            if kind == "subgraph":
                inner = built([[(f"{name}i", "plain", "conditional")]], world, is_durable)
                done += (await inner.compile().ainvoke({"done": []}))["done"]
            world.reach(f"node {name}")
            runtime.context[name] = True
            get_stream_writer()(name)
            return (
                Command(update={"done": done}, goto=targets) if how == "command" else {"done": done}
            )

        async def edge(state):
            await said("edge")
            world.reach(f"edge {name}")
            return [it if how == "conditional" else Send(it, state) for it in targets] or END

        async def second(state):
            world.reach(f"second {name}")
            return END

        graph.add_node(name, node)
        for route in {"two": [edge, second], "static": [], "command": []}.get(how, [edge]):
            graph.add_conditional_edges(name, route)
        for target in targets if how == "static" else ():
            graph.add_edge(name, target)

    async def start(state):
        world.reach(f"start {layers[0][0][0]}")
        return [name for name, *_ in layers[0]]

    graph = StateGraph(State).add_conditional_edges(START, start)
    for layer, following in zip(layers, [*layers[1:], []], strict=True):
        for each in layer:
            add(*each, [name for name, *_ in following if each is layer[0]])
    return graph


def may_repeat(world, site):
    """What runs beside the fault is cut short. A crash also loses a node until its edges end."""
    (kind, _, at), (other, _, name) = world.aim[0].partition(" "), site.partition(" ")
    if site in ("reducer", world.aim[0]) or kind == "reducer":
        return True
    has_returned = (other, name, world.fault) == ("node", at, "raise")
    return name[0] == at[0] and not has_returned


@pytest.mark.parametrize("number", range(PROGRAMS or 2))
def test_a_graph_does_all_its_work_and_repeats_none_that_has_finished(number):
    layers = layers_of(Random(f"{SEED}/{number}"), number)

    async def program(world, is_durable):
        graph = built(layers, world, is_durable).compile(MeshSaver() if is_durable else None)
        given, context = {"done": []}, {"start": True}
        if number % 2:
            stream = stream_graph if is_durable else type(graph).astream
            chunks = stream(graph, given, context=context, stream_mode=["custom", "updates"])
            return sorted([repr(each) async for each in chunks]), context
        run = run_graph if is_durable else type(graph).ainvoke
        return await run(graph, given, context=context), context

    for value, calls, world, ending in under_each_fault(program):
        case = layers, world.aim, world.fault
        assert ending == (value, None, []), case
        assert not set(calls - world.calls) - {"reducer"}, case
        again = {site: n for site, n in (world.calls - calls).items() if site != "reducer"}
        assert all(n == 1 and may_repeat(world, site) for site, n in again.items()), (case, again)
        assert len({site.split()[1][0] for site in again}) <= 1, (case, again)
