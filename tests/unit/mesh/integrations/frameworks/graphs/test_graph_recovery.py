"""A LangGraph thread stays usable after a turn that went wrong, with a real model client."""

import re
import sys
from dataclasses import make_dataclass
from typing import TypedDict

import openai
import pytest
from langchain_core.messages import AIMessage
from langchain_openai import ChatOpenAI
from langgraph.prebuilt import create_react_agent
from langgraph.types import interrupt

import mesh
from mesh.agent import Refused
from mesh.integrations.durable.conversations import INTERRUPTED, NOT_STARTED
from mesh.integrations.langgraph import MeshSaver
from tests.support.frameworks.chatbots import said
from tests.support.frameworks.graph_threads import (
    CONFIG,
    SAVER,
    Conversation,
    chain,
    invoking,
    listed,
    streaming,
)
from tests.support.frameworks.scripted_model import Reply, ScriptedModel
from tests.support.paths import ROOT

MANUAL = ROOT / "docs/reference/frameworks.md"


@pytest.fixture
def model():
    with ScriptedModel(lambda body: "fine") as model:
        yield model


@pytest.fixture
def llm(model):
    # Each turn has an event loop of its own, so no connection may outlive its request.
    how = {"verify": False, "headers": {"Connection": "close"}}
    with openai.DefaultHttpxClient(**how) as http:
        yield ChatOpenAI(
            model="m", base_url=model.url, api_key="none", max_retries=0, http_client=http,
            http_async_client=openai.DefaultAsyncHttpxClient(**how),
        )  # fmt: skip


def talk_with(llm, method="invoke"):
    def ask(state):
        return getattr(llm, method)([("system", "Be kind."), *state["messages"]])

    def node(state):
        return {"messages": ask(state) if method == "invoke" else [*ask(state)]}

    async def async_node(state):
        return {"messages": await (ask(state) if method == "ainvoke" else listed(ask(state)))}

    return Conversation(chain(async_node if method.startswith("a") else node))


@pytest.mark.parametrize("method", ["invoke", "ainvoke"])
@pytest.mark.parametrize("has_headers", [False, True])
def test_a_stream_that_closes_early_is_requested_again(model, llm, method, has_headers):
    llm.include_response_headers = has_headers
    model.script = [Reply("one two", breaks_after=1)]
    turn = talk_with(llm, method).turn(streaming({"messages": "go"}, stream_mode="messages"))
    with pytest.raises(Exception, match="mid-answer"):
        turn.run()
    model.script = ["three four"]
    assert "".join(each.content for each, _ in turn.run()) == "three four"


@pytest.mark.filterwarnings("ignore:create_react_agent")
def test_a_new_message_follows_a_tool_that_interrupted_or_failed(model, llm):
    def pay(fails: bool) -> str:
        """Pays."""
        return 1 / 0 if fails else interrupt("Pay?")

    talk = Conversation(create_react_agent(llm, [pay], prompt="Be kind.", checkpointer=SAVER))
    model.script = lambda body: Reply(calls=[("pay", {"fails": len(body["messages"]) > 2})])
    assert "__interrupt__" in talk.do(invoking({"messages": "a"}))
    with pytest.raises(ZeroDivisionError):
        talk.do(invoking({"messages": "b"}))
    model.script = lambda body: "fine"
    talk.do(invoking({"messages": "c"}))
    assert said(model.requests[-1]) == ["a", "pay()", INTERRUPTED, "b", "pay()", INTERRUPTED, "c"]


@pytest.mark.parametrize("method", ["invoke", "ainvoke", "stream", "astream"])
def test_only_the_calls_without_a_result_are_closed(model, llm, method):
    calls = [{"name": id, "args": {}, "id": id} for id in "ab"]
    invalid = [{"name": "c", "args": "{", "id": "c"}]
    answer = AIMessage("", tool_calls=calls, invalid_tool_calls=invalid)
    result = {"role": "tool", "content": "A", "tool_call_id": "a"}
    talk_with(llm, method).do(invoking({"messages": [answer, result, "next"]}))
    assert said(model.requests[0]) == ["a()", "b()", "c()", "A", INTERRUPTED, NOT_STARTED, "next"]


def test_the_manuals_code_removes_a_refused_message(model, llm):
    talk = talk_with(llm)
    code, names = re.search(r"(?s)python\n(from contextlib.*?)```", MANUAL.read_text())[1], {}
    exec(code, names)

    async def send(graph):
        async with names["removing_refused"](graph, CONFIG):
            await streaming({"messages": "poison"}, stream_mode="messages")(graph)

    model.script = lambda body: Reply("no", status=400) if "poison" in said(body) else "fine"
    talk.do(invoking({"messages": "hi"}))
    turn = talk.turn(send)
    for _ in range(2):
        with pytest.raises(openai.BadRequestError):
            turn.run()
    talk.do(invoking({"messages": "next"}))
    # The refused stream was sent with the question for its usage, and then without.
    assert [*map(said, model.requests[3:])] == [["hi", "fine", "[Removed.]", "next"]]


def test_a_thread_opens_after_its_class_was_renamed_as_the_error_says(monkeypatch):
    def deploy(name, types=()):
        monkeypatch.undo()
        kind = make_dataclass(name, ["name"])
        kind.__module__ = __name__
        monkeypatch.setattr(sys.modules[__name__], name, kind, raising=False)

        class State(TypedDict):
            profile: kind

        saver = MeshSaver(mesh.Agent("a").actor("chat", key="user"), types=types)
        talk.graph = chain(lambda state: state, state=State, saver=saver)
        return kind

    talk = Conversation(None)
    talk.do(invoking({"profile": deploy("Old")("ada")}))
    deploy("New")
    with pytest.raises(Refused, match=rf"Old = NewName.*\('{__name__}', 'Old'\)"):
        talk.do(invoking({}))
    new = deploy("New", [(__name__, "Old")])
    monkeypatch.setattr(sys.modules[__name__], "Old", new, raising=False)
    assert talk.do(invoking({})) == {"profile": new("ada")}
