"""A node that is a plain function waits for its provider too, on asyncio's own event loop."""

import pytest
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.runnables import RunnableLambda
from langgraph.graph import START, MessagesState, StateGraph

from mesh.agent.workflow import held_requests
from mesh.integrations.durable import units
from mesh.integrations.langgraph import MeshSaver, run_graph
from mesh.local.options import Backoff
from tests.support.frameworks.attempts import Workflow


class Recovering(GenericFakeChatModel):
    failures: list[int]

    def _generate(self, *given, **named):
        if self.failures:
            self.failures.pop()
            raise ConnectionError("down")
        return super()._generate(*given, **named)


def invoking(model):
    return model.invoke("?").text


def streaming(model):
    return "".join(chunk.text for chunk in model.stream("?"))


def catching(model):
    try:
        return invoking(model)
    except ConnectionError:
        return "fallback"


def chaining(model):
    return model.with_fallbacks([RunnableLambda(lambda _: "fallback")]).invoke("?")


def ending_a_chain(model):
    return invoking(RunnableLambda(lambda _: 1 / 0).with_fallbacks([model]))


@pytest.mark.parametrize(
    ("ask", "answer"),
    [
        (invoking, "fine"),
        (streaming, "fine"),
        (ending_a_chain, "fine"),
        (catching, "fallback"),
        (chaining, "fallback"),
    ],
)
def test_a_plain_node_pays_once_and_waits_for_its_provider_unless_it_has_a_fallback(
    monkeypatch, ask, answer
):
    monkeypatch.setattr(held_requests, "PAUSES", Backoff(first=0.001, most=0.001))
    monkeypatch.setattr(units, "BACKOFF", held_requests.PAUSES)
    model, paid = Recovering(messages=iter(["fine"]), failures=[1] * 5), []

    def node(state):
        paid.append(1)
        return {"messages": [ask(model)]}

    graph = StateGraph(MessagesState).add_node(node).add_edge(START, "node").compile(MeshSaver())
    state = Workflow(lambda _: run_graph(graph, {"messages": []})).run()
    assert (state["messages"][-1].text, paid) == (answer, [1])
