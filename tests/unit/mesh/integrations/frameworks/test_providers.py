"""Answers that are cut off, and errors inside them, with each framework and provider's client."""

from contextlib import AsyncExitStack, suppress

import agents
import anthropic
import httpx2
import msgspec
import openai
import pydantic_ai
import pytest
from langchain_anthropic import ChatAnthropic
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider

from mesh.integrations.durable import units
from mesh.integrations.durable.failures import is_transient
from mesh.integrations.langgraph import MeshSaver, run_graph, stream_graph
from mesh.integrations.openai_agents import run_agent, run_agent_streamed
from mesh.integrations.pydantic_ai import MeshDurability
from mesh.local.values.step_summaries import read_summary
from protocols.tasks.messages import Noted
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.providers import APIS, WHOLE, reply
from tests.support.frameworks.scripted_model import ScriptedModel

CLIENT = {"api_key": "none", "max_retries": 0}
CLAUDE, GEMINI = "claude-sonnet-5-5", "gemini-3-flash-preview"


async def with_pydantic_ai(api, url, http, is_streamed):
    if api == "gemini":
        from pydantic_ai.models.google import GoogleModel
        from pydantic_ai.providers.google import GoogleProvider

        provider = GoogleProvider(api_key="none", base_url=url, http_client=http)
        model = GoogleModel(GEMINI, provider=provider)
    elif api == "anthropic":
        client = anthropic.AsyncAnthropic(base_url=url, http_client=http, **CLIENT)
        model = AnthropicModel(CLAUDE, provider=AnthropicProvider(anthropic_client=client))
    else:
        client = openai.AsyncOpenAI(base_url=url, http_client=http, **CLIENT)
        kind = OpenAIChatModel if api == "chat" else OpenAIResponsesModel
        model = kind("m", provider=OpenAIProvider(openai_client=client))
    agent = pydantic_ai.Agent(model, name="a", retries=0, capabilities=[MeshDurability()])
    if not is_streamed:
        return (await agent.run("go")).output
    async with agent.run_stream("go") as result:
        return "".join([each async for each in result.stream_text(delta=True)])


async def with_openai_agents(api, url, http, is_streamed):
    kind = agents.OpenAIChatCompletionsModel if api == "chat" else agents.OpenAIResponsesModel
    client = openai.AsyncOpenAI(base_url=url, http_client=http, **CLIENT)
    agent = agents.Agent("a", model=kind("m", client))
    if not is_streamed:
        return (await run_agent(agent, "go")).final_output
    async for _ in (result := run_agent_streamed(agent, "go")).stream_events():
        pass
    return result.final_output


async def with_langgraph(api, url, http, is_streamed, is_blocking=False):
    async def node(state):
        return {"messages": await chat.ainvoke("go")}

    def blocking_node(state):
        return {"messages": chat.invoke("go")}

    builder = StateGraph(MessagesState).add_node("node", blocking_node if is_blocking else node)
    graph = builder.add_edge(START, "node").compile(checkpointer=MeshSaver())
    async with AsyncExitStack() as stack:
        if api == "gemini":
            from langchain_google_genai import ChatGoogleGenerativeAI

            chat = ChatGoogleGenerativeAI(model=GEMINI, base_url=url, **CLIENT)
            stack.push_async_callback(chat.client.aio.aclose)
        elif api == "anthropic":
            chat = ChatAnthropic(model=CLAUDE, base_url=url, **CLIENT)
        else:
            how = {"http_async_client": http, "use_responses_api": api == "responses"}
            chat = ChatOpenAI(model="m", base_url=url, **how, **CLIENT)
        if not is_streamed:
            return (await run_graph(graph, {"messages": []}))["messages"][0].text
        tokens = stream_graph(graph, {"messages": []}, stream_mode="messages")
        return "".join([each.text async for each, _ in tokens])


async def with_blocking_node(*given):
    return await with_langgraph(*given, is_blocking=True)


PAIRS = [
    (ask, api) for ask in (with_pydantic_ai, with_langgraph, with_blocking_node) for api in APIS
]
PAIRS += [(with_openai_agents, "chat"), (with_openai_agents, "responses")]
pytestmark = [
    pytest.mark.filterwarnings("ignore:Inheritance class Aiohttp"),
    pytest.mark.parametrize(("ask", "api"), PAIRS),
    pytest.mark.parametrize("is_streamed", [False, True], ids=["plain", "streamed"]),
]


@pytest.fixture(scope="module")
def server():
    with ScriptedModel([]) as model:
        yield model


@pytest.fixture
def workflow(ask, api, is_streamed, end, server, monkeypatch):
    """A workflow whose first request ends badly."""
    if api == "gemini":
        pytest.importorskip(
            "langchain_google_genai", reason="only `make newest` has Gemini's client"
        )

    async def no_pause(seconds):
        pass

    async def body(ctx):
        async with httpx2.AsyncClient(verify=False, trust_env=False, timeout=600) as http:
            return await ask(api, server.url, http, is_streamed)

    def script(request):
        streams = request.get("stream") or "alt=sse" in server.queries[-1]
        return reply(api, end if len(server.requests) == 1 else "whole", is_streamed=streams)

    monkeypatch.setattr(units, "sleep", no_pause)
    server.script, server.requests = script, []
    return Workflow(body)


@pytest.mark.parametrize("end", ["closed", "busy", 429, 503])
def test_a_passing_failure_is_retried(workflow, server, is_streamed):
    # Only another attempt can take back the tokens that a handler has seen.
    with suppress(Exception if is_streamed else ()):
        workflow.run()
    assert workflow.run() == WHOLE
    assert len(server.requests) == 2


@pytest.mark.parametrize("end", ["whole"])
def test_a_request_is_recorded_with_its_conversation_and_duration(workflow):
    workflow.run()
    bodies = [each.body for each in workflow.asked if getattr(each, "kind", "") == "note"]
    ends = [msgspec.msgpack.decode(body, type=Noted) for body in bodies]
    (noted,) = [each for each in ends if each.annotation.messages]
    assert [*map(msgspec.msgpack.decode, noted.annotation.messages)] == [
        {"role": role, "parts": [{"type": "text", "content": text}]}
        for role, text in (("user", "go"), ("assistant", WHOLE))
    ]
    (request,) = read_summary(noted.annotation.summary).operations
    assert noted.elapsed_us >= request.elapsed_us > 0
    assert request.scope[-1][1] in ("a", "node")


@pytest.mark.parametrize("end", ["invalid", "long", "filtered"])
def test_a_lasting_failure_is_an_error(workflow, server):
    with pytest.raises(Exception) as caught:  # noqa: PT011  # each framework has its own
        workflow.run()
    assert not is_transient(caught.value)
    assert len(server.requests) == 1
