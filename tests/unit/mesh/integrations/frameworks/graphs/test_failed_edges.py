"""A retry follows an edge that has raised, wherever its graph runs."""

import pytest
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import RetryPolicy

import mesh
from mesh.integrations.langgraph import MeshSaver, run_graph
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.graph_threads import Conversation, invoking


@pytest.mark.parametrize(
    ("where", "charges"),
    [("own", 1), ("subgraph", 1), ("actor", 1), ("retry policy", 3), ("older run", 3)],
)
def test_an_order_is_shipped_although_its_edge_has_raised_twice(where, charges):
    done, given = [], {"messages": ["order"]}

    def charge(state):
        done.append("charge")
        return {"messages": [("ai", "charged")]}

    def route(state):
        done.append("route")
        if done.count("route") < 3:
            raise ValueError("no warehouse")
        return "ship"

    policy = RetryPolicy() if where == "retry policy" else None
    builder = StateGraph(MessagesState).add_node(charge, retry_policy=policy)
    builder.add_node("ship", lambda state: {"messages": ["shipped"]})
    builder.add_edge(START, "charge").add_conditional_edges("charge", route)
    if where == "subgraph":
        inner = builder.compile()
        builder = StateGraph(MessagesState).add_node("outer", lambda state: inner.invoke(state))
        builder.add_edge(START, "outer")
    if where == "actor":
        saver = MeshSaver(mesh.Agent("a").actor("chat", key="user"))
        workflow = Conversation(builder.compile(saver)).turn(invoking(given))
    else:
        workflow = Workflow(lambda ctx: run_graph(builder.compile(MeshSaver()), given))
    if where == "older run":
        workflow.mesh_version = 10

    for _ in range(2):
        with pytest.raises(ValueError, match="no warehouse"):
            workflow.run()
    assert [each.text for each in workflow.run()["messages"]] == ["order", "charged", "shipped"]
    assert done.count("charge") == charges
