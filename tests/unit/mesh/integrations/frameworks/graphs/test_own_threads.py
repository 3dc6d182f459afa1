"""A subgraph with a `thread_id` of its own gets its answers, or the run says why it cannot."""

import asyncio
import itertools
import uuid

import pytest
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt

from mesh.agent import Refused
from mesh.agent.workflow.history import History
from mesh.integrations.langgraph import MeshSaver
from tests.support.frameworks.graphs import (
    State,
    beside,
    calling,
    make_strict,
    running,
    upper,
    workflow_of,
)


def asking(checkpointer):
    return beside(lambda _: {"said": [interrupt("a"), interrupt("b")]}, checkpointer=checkpointer)


def on_thread(config, thread_id):
    return {**config, "configurable": {**config["configurable"], "thread_id": thread_id}}


@pytest.mark.parametrize("checkpointer", [None, True])
def test_with_the_config_of_its_node_it_gets_its_answers(checkpointer):
    inner = asking(checkpointer)

    def node(state, config):
        return inner.invoke({"said": ["hi"]}, on_thread(config, "own"))

    plain = beside(node, checkpointer=InMemorySaver())
    for given in ({"said": []}, Command(resume="A"), Command(resume="B")):
        expected = plain.invoke(given, {"configurable": {"thread_id": "plain"}})
    assert expected == {"said": ["hi", "A", "B"]}
    for value in make_strict(workflow_of(beside(node))).finish_from_each_step(upper):
        assert value == expected


@pytest.mark.parametrize("checkpointer", [None, False])
def test_an_asking_subgraph_that_starts_anew_each_time_is_refused(checkpointer):
    inner, threads = asking(checkpointer), itertools.count()

    def node(state, config):
        own = on_thread(config, str(next(threads))) if checkpointer is None else config
        return inner.invoke({"said": []}, own)

    with pytest.raises(Refused, match="the same `thread_id` each time"):
        workflow_of(beside(node)).finish(upper)


@pytest.mark.parametrize("saver", [InMemorySaver, MeshSaver])
def test_the_interrupt_of_a_separate_graph_is_refused_as_a_result(saver):
    inner = asking(saver())
    workflow = running(lambda _: inner.invoke({"said": []}, {"configurable": {"thread_id": "own"}}))
    with pytest.raises(Refused, match="without a `thread_id`"):
        workflow.finish(upper)
    assert not workflow.questions()


@pytest.mark.parametrize("shares_the_id", [False, True])
def test_a_node_may_pass_on_the_question_of_a_separate_graph(shares_the_id):
    inner = beside(lambda _: {"said": [interrupt("a")]}, checkpointer=InMemorySaver())

    def node(state, config):
        thread_id = config["configurable"]["thread_id"] if shares_the_id else "own"
        own = {"configurable": {"thread_id": thread_id}}
        (asked,) = inner.invoke({"said": []}, own)["__interrupt__"]
        return inner.invoke(Command(resume=interrupt(asked.value)), own)

    assert make_strict(workflow_of(beside(node))).finish(upper) == {"said": ["A"]}


def test_a_loss_does_not_make_the_questions_of_tool_calls_changing_ones(monkeypatch):
    warnings = []
    monkeypatch.setattr(History, "warn", lambda _, text: warnings.append(text))
    builder = StateGraph(State).add_node("x", lambda _: {"said": [interrupt("x")]})
    builder.add_node("y", lambda _: {"said": [interrupt("y")]})
    inner = builder.add_edge(START, "x").add_edge("x", "y").compile()

    @tool
    async def act(name: str, config: RunnableConfig) -> str:
        """Acts."""
        return " ".join((await inner.ainvoke({"said": [name]}, on_thread(config, name)))["said"])

    workflow = calling([act], *[("act", {"name": name}) for name in "abcd"])
    expected = workflow.finish(upper)
    for count in range(len(workflow.ended) - 1, 10, -7):
        workflow.cut(count)
        assert workflow.finish(upper) == expected
    assert warnings == []


@pytest.mark.parametrize("checkpointer", [None, True])
@pytest.mark.parametrize("is_concurrent", [False, True])
def test_a_subgraph_that_does_not_ask_may_have_a_new_thread_each_time(is_concurrent, checkpointer):
    inner = beside(lambda _: {"said": ["reply"]}, checkpointer=checkpointer)
    later = beside(lambda _: {"said": ["later"]}, checkpointer=None)

    async def node(state, config):
        async def one(text):
            own = on_thread(config, str(uuid.uuid4()))
            return (await inner.ainvoke({"said": [text]}, own))["said"][0]

        said = await asyncio.gather(*map(one, "ab")) if is_concurrent else [await one("a"), "b"]
        return await later.ainvoke({"said": [*said, interrupt("c"), interrupt("d")]})

    value = make_strict(workflow_of(beside(node))).finish(upper)
    assert value == {"said": ["a", "b", "C", "D", "later"]}
