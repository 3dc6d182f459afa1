"""A subgraph that a node or tool call starts takes only the checkpoints that were made for it."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest
from langchain_core.messages import HumanMessage
from langchain_core.tools import tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt

from mesh.agent import WorkflowChanged
from mesh.integrations.langgraph.nodes.subgraphs import Subgraphs
from tests.support.frameworks.attempts import AWAY
from tests.support.frameworks.graphs import (
    as_subgraph,
    beside,
    calling,
    in_a_node,
    make_strict,
    racing,
    upper,
    workflow_of,
)

ASKING = as_subgraph(lambda state: {"said": [interrupt(state["said"][0])]})


async def ask(name):
    return (await ASKING.ainvoke({"said": [name]}))["said"][-1]


def test_concurrent_subgraphs_of_a_node_keep_their_checkpoints():
    assert make_strict(in_a_node(racing(ask))).finish(upper) == {"said": ["A", "B"]}


def test_concurrent_subgraphs_of_a_tool_call_keep_their_checkpoints():
    both = racing(ask)

    @tool
    async def act() -> str:
        """Acts."""
        return " ".join(await both())

    assert calling([act], ("act", {})).finish(upper) == ["A B"]


def test_subgraphs_in_threads_keep_their_checkpoints():
    firsts = itertools.chain("a", itertools.repeat("b"))

    def node(state):
        first, has_ended = next(firsts), threading.Event()

        def one(name):
            assert name == first or has_ended.wait(30)
            try:
                return ASKING.invoke({"said": [name]})["said"][-1]
            finally:
                has_ended.set()

        with ThreadPoolExecutor(2) as pool:
            futures = [pool.submit(copy_context().run, one, name) for name in "ab"]
        return {"said": [each.result() for each in futures]}

    assert workflow_of(beside(node)).finish(upper) == {"said": ["A", "B"]}


def test_subgraphs_are_told_apart_by_their_settings():
    graph = as_subgraph(lambda state, config: {"said": [interrupt(config["configurable"]["of"])]})

    async def start(name):
        return (await graph.ainvoke({"said": []}, {"configurable": {"of": name}}))["said"][0]

    assert in_a_node(racing(start)).finish(upper) == {"said": ["A", "B"]}


def test_the_ids_that_messages_are_given_are_no_difference():
    builder = StateGraph(MessagesState).add_edge(START, "node")
    builder.add_node("node", lambda state: {"messages": [interrupt(state["messages"][0].content)]})
    graph, ids = builder.compile(), itertools.count()

    async def start(name):
        state = await graph.ainvoke({"messages": [HumanMessage(name, id=str(next(ids)))]})
        return state["messages"][-1].content

    assert in_a_node(racing(start)).finish(upper) == {"said": ["A", "B"]}


def two_graphs(*names):
    graphs = {
        text: beside(lambda _, text=text: {"said": [interrupt(text)]}, checkpointer=None, name=name)
        for text, name in zip("ab", names, strict=True)
    }

    async def start(text):
        return (await graphs[text].ainvoke({"said": []}))["said"][0]

    return in_a_node(racing(start))


def test_graphs_with_one_input_need_names_of_their_own():
    assert two_graphs("one", "other").finish(upper) == {"said": ["A", "B"]}
    with pytest.raises(WorkflowChanged, match=r"compile\(name="):
        two_graphs(None, None).finish(upper)


def test_a_concurrent_subgraph_that_starts_late_does_not_get_the_answer_of_another():
    firsts, answers = iter("ab"), []

    async def one(name, first):
        if name != first:
            await asyncio.Event().wait()
        answers.append(await ask(name))

    async def both():
        first = next(firsts)
        await asyncio.gather(one("a", first), one("b", first))

    with pytest.raises(WorkflowChanged, match=r"node0 starts .* concurrently .* `Send`"):
        in_a_node(both).finish(upper)
    assert answers == []


@pytest.mark.parametrize("how", ["plain", "async", "tool", "gather"])
def test_an_input_that_changes_is_an_error_only_in_a_strict_workflow(how):
    times = itertools.count()

    def given():
        return {"said": ["a", next(times)]}

    async def node(state):
        if how == "gather":
            return (await asyncio.gather(ASKING.ainvoke(given())))[0]
        return await ASKING.ainvoke(given())

    @tool
    async def act() -> str:
        """Acts."""
        return str(await ASKING.ainvoke(given()))

    def workflow():
        if how == "tool":
            return calling([act], ("act", {}))
        return workflow_of(beside((lambda _: ASKING.invoke(given())) if how == "plain" else node))

    assert "['a', 0, 'A']" in str(workflow().finish(upper))
    with pytest.raises(WorkflowChanged, match="another graph or input"):
        make_strict(workflow()).finish(upper)


def test_a_loop_that_changes_its_order_does_not_return_swapped_answers():
    names = ["a", "b"]

    async def loop():
        names.reverse()
        return [await ask(name) for name in names]

    with pytest.raises(WorkflowChanged, match="another order"):
        in_a_node(loop).finish(upper)


@pytest.mark.parametrize("is_stored", [False, True])
def test_subgraphs_in_a_row_go_on_also_in_a_stored_run_without_fingerprints(is_stored, monkeypatch):
    async def loop():
        return [await ask(name) for name in "aba"]

    def as_released(subgraphs, init, loop, input, given, caller):
        init(loop, input, **given)

    workflow, answers = make_strict(in_a_node(loop)), itertools.count(1)
    with monkeypatch.context() as patch:
        if is_stored:
            patch.setattr(Subgraphs, "start", as_released)
        assert workflow.run() is AWAY
        workflow.end(*workflow.questions(), 0)
        assert workflow.run() is AWAY
    workflow.end(*workflow.questions(), next(answers))
    assert workflow.finish(lambda *_: next(answers)) == {"said": [0, 1, 2]}


def test_concurrent_subgraphs_come_to_the_same_wherever_the_run_is_lost():
    graph = as_subgraph(lambda state: {"said": [state["said"][0].upper()]})

    async def both():
        states = await asyncio.gather(*(graph.ainvoke({"said": [name]}) for name in "ab"))
        return [each["said"][-1] for each in states]

    for value in make_strict(in_a_node(both)).finish_from_each_step(upper):
        assert value == {"said": ["A", "B"]}


@pytest.mark.parametrize("is_async", [False, True])
def test_a_subgraph_may_go_without_checkpoints(is_async):
    graph = beside(lambda state: {"said": ["inner"]}, checkpointer=False)

    async def node(state):
        return await graph.ainvoke(state)

    workflow = workflow_of(beside(node if is_async else lambda state: graph.invoke(state)))
    assert make_strict(workflow).finish(upper) == {"said": ["inner"]}
