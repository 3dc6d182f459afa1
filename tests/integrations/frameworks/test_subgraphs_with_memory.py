"""A subgraph with `checkpointer=True` gets the input of each call exactly once."""

import pytest
from langgraph.func import task
from langgraph.graph import END, START, StateGraph
from langgraph.types import interrupt

from mesh.integrations.langgraph import MeshSaver
from tests.integrations.frameworks.test_langgraph import State, workflow_of
from tests.integrations.frameworks.test_subgraphs import make_strict, upper
from tests.integrations.frameworks.test_task_calls import running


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


def test_it_may_be_a_node_itself():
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
