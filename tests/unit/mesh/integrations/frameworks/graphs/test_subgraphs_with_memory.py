"""A subgraph with `checkpointer=True` gets the input of each call exactly once."""

import asyncio

import pytest
from langchain_core.messages import AIMessage
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import task
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Send, interrupt

from mesh.agent import WorkflowChanged
from mesh.integrations.langgraph import MeshSaver, run_graph
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.graphs import (
    State,
    beside,
    make_strict,
    running,
    upper,
    workflow_of,
)


def remembering(asks):
    def reply(state):
        return {"said": [interrupt("reply") if asks else "REPLY"]}

    return StateGraph(State).add_node(reply).add_edge(START, "reply").compile(checkpointer=True)


def twice(node):
    builder = StateGraph(State).add_node("talk", node).add_edge(START, "talk")
    builder.add_conditional_edges("talk", lambda state: "talk" if len(state["said"]) < 2 else END)
    return make_strict(workflow_of(builder.compile(checkpointer=MeshSaver())))


@pytest.mark.parametrize("asks", [False, True])
def test_calls_in_a_loop_come_to_the_same_wherever_the_run_is_lost(asks):
    graph = remembering(asks)
    workflow = twice(lambda state: {"said": [" ".join(graph.invoke({"said": ["hi"]})["said"])]})
    for value in workflow.finish_from_each_step(upper):
        assert value == {"said": ["hi REPLY", "hi REPLY hi REPLY"]}


def test_a_subgraph_with_memory_may_be_a_node_itself():
    first, *others = twice(remembering(asks=False)).finish_from_each_step(upper)
    assert len(first["said"]) > 2
    assert all(value == first for value in others)


def test_a_call_after_an_interrupt_is_a_new_one():
    graph = remembering(asks=False)

    @task
    async def say(text):
        return (await graph.ainvoke({"said": [text]}))["said"]

    async def flow(given):
        await say("hi")
        return await say(interrupt("next"))

    for value in make_strict(running(flow)).finish_from_each_step(upper):
        assert value == ["hi", "REPLY", "NEXT", "REPLY"]


def test_callers_that_run_again_each_get_the_result_of_their_own_call():
    graph = remembering(asks=False)

    def talk(state):
        return {"said": [" ".join(graph.invoke(state)["said"]), interrupt("more?")]}

    builder = StateGraph(State).add_node(talk)
    builder.add_conditional_edges(START, lambda _: [Send("talk", {"said": [n]}) for n in "ab"])
    outer = builder.compile(checkpointer=MeshSaver()).with_config(max_concurrency=1)
    said = ["a REPLY", "MORE?", "a REPLY b REPLY", "MORE?"]
    assert make_strict(workflow_of(outer)).finish(upper) == {"said": said}


def consulting(turns, saver, asks=False, failing=()):
    """Passes each letter of a turn to a subgraph from a tool call; capitals go to a second one."""
    graphs = remembering(asks), remembering(asks)
    graphs[1].name = "second"

    @tool
    async def consult(text: str) -> str:
        """Consults."""
        if text in failing:
            await asyncio.sleep(0.2)
            raise ConnectionError(failing.pop())
        if text == "-":
            return "nothing"
        return " ".join((await graphs[text.isupper()].ainvoke({"said": [text]}))["said"])

    def plan(state):
        turn = sum(each.type == "ai" for each in state["messages"])
        texts = (*turns, "")[turn]
        calls = [{"id": text, "name": "consult", "args": {"text": text}} for text in texts]
        return {"messages": [AIMessage("", tool_calls=calls)]}

    builder = StateGraph(MessagesState).add_node(plan).add_node(ToolNode([consult]))
    builder.add_conditional_edges(
        "plan", lambda s: "tools" if s["messages"][-1].tool_calls else END
    )
    return builder.add_edge(START, "plan").add_edge("tools", "plan").compile(checkpointer=saver)


def outputs(state):
    return [each.content for each in state["messages"] if each.type == "tool"]


@pytest.mark.parametrize("asks", [False, True])
@pytest.mark.parametrize("turns", ["a b", "ab cd", "-a b", "aB C"])
def test_tool_calls_find_the_state_that_they_find_in_plain_langgraph(turns, asks):
    plain = consulting(turns.split(), InMemorySaver())
    config = {"configurable": {"thread_id": "plain"}}
    expected = outputs(asyncio.run(plain.ainvoke({"messages": []}, config)))
    graph = consulting(turns.split(), MeshSaver(), asks)

    async def body(ctx):
        return outputs(await run_graph(graph, {"messages": []}))

    workflow = make_strict(Workflow(body))
    if turns == "ab cd":
        assert expected == ["a REPLY", "b REPLY", "a REPLY c REPLY", "b REPLY d REPLY"]
    for value in [workflow.finish(upper)] if asks else workflow.finish_from_each_step(upper):
        assert value == expected


@pytest.mark.parametrize("turns", ["aB cD", "ab cd"])
def test_a_retry_that_changes_the_order_of_tool_calls_is_a_difference(turns):
    graph = consulting(turns.split(), MeshSaver(), failing=["c"])

    async def body(ctx):
        return outputs(await run_graph(graph, {"messages": []}))

    workflow = make_strict(Workflow(body))
    with pytest.raises(ConnectionError):
        workflow.run()
    for _ in range(2):
        workflow.redrive()
        with pytest.raises(WorkflowChanged, match="the state of another one"):
            workflow.run()


@pytest.mark.parametrize("how", ["subgraph", "after another subgraph", "task"])
def test_the_cleanup_of_a_failure_does_not_cost_it_its_state(how):
    graph, outages = remembering(asks=False), [ConnectionError()]
    stateless = beside(lambda _: {"said": ["clean"]}, checkpointer=None)

    def say():
        return " ".join(graph.invoke({"said": ["hi"]})["said"])

    def clean_up():
        stateless.invoke({"said": ["failed"]})

    def talk(state):
        try:
            if state["said"] and outages:
                raise outages.pop()
        except ConnectionError:
            task(clean_up)().result() if how == "task" else clean_up()
            raise
        if how == "after another subgraph":
            stateless.invoke({"said": []})
        said = task(say)().result() if how == "task" else say()
        interrupt("more?")
        return {"said": [said]}

    workflow = twice(talk)
    with pytest.raises(ConnectionError):
        workflow.finish(upper)
    assert workflow.finish(upper) == {"said": ["hi REPLY", "hi REPLY hi REPLY"]}
