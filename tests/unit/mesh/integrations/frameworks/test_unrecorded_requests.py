"""A model request that a replay would send again stops a strict run, and warns in any other."""

import asyncio
from contextlib import suppress

import agents
import httpx2
import openai
import pydantic_ai
import pytest
from langchain_core.language_models import GenericFakeChatModel
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from mesh.agent import Refused, current_context
from mesh.agent.context.steps import step_runner_of
from mesh.integrations.langgraph import MeshSaver, run_graph
from mesh.integrations.openai_agents import run_agent
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.scripted_model import ScriptedModel
from tests.unit.mesh.integrations.frameworks.endpoints import FRAMEWORKS, client_of
from tests.unit.mesh.integrations.frameworks.sdk_model import Calling


@pytest.fixture
def model():
    with ScriptedModel(["draft"]) as model:
        yield model


async def plain_runner(url):
    async with client_of(url) as client:
        agent = agents.Agent("a", model=agents.OpenAIChatCompletionsModel("m", client))
        return (await agents.Runner.run(agent, "go")).final_output


async def plain_pydantic_agent(url):
    async with client_of(url) as client:
        model = OpenAIChatModel("m", provider=OpenAIProvider(openai_client=client))
        return (await pydantic_ai.Agent(model).run("go")).output


async def langchain_stream(url):
    chunks = GenericFakeChatModel(messages=iter(["draft"])).astream("go")
    return "".join([each.text async for each in chunks])


async def client_in_a_thread(url):
    with openai.OpenAI(base_url=url, api_key="none", max_retries=0) as client:
        answer = await asyncio.to_thread(client.chat.completions.create, model="m", messages=[])
    return answer.choices[0].message.content


UNRECORDED = [plain_runner, plain_pydantic_agent, langchain_stream, client_in_a_thread]


def outcome(body, *, is_strict=True, mesh_version=9):
    """The result and the warnings of a workflow whose questions are answered with yes."""

    async def with_warnings(ctx):
        history = step_runner_of(ctx).history
        history.is_strict = is_strict
        return await body(ctx), history.warnings

    workflow = Workflow(with_warnings)
    workflow.mesh_version = mesh_version
    return workflow.finish(lambda text, about: "yes")


@pytest.mark.parametrize("ask", UNRECORDED)
def test_a_strict_run_stops_before_the_request_although_its_handler_catches(ask, model):
    async def body(ctx):
        with suppress(Exception):
            await ask(model.url)

    with pytest.raises(Refused, match=r"not recorded.*run_agent"):
        outcome(body)
    assert model.requests == []


@pytest.mark.parametrize("ask", UNRECORDED)
@pytest.mark.parametrize("how", [{"is_strict": False}, {"mesh_version": 0}])
def test_other_runs_go_on_with_a_warning(ask, how, model):
    value, (warning,) = outcome(lambda ctx: ask(model.url), **how)
    assert value == "draft"
    assert "not recorded" in warning


@pytest.mark.parametrize("ask", UNRECORDED)
def test_a_step_records_the_request(ask, model):
    assert outcome(lambda ctx: ctx.step(ask, model.url)) == ("draft", [])


@pytest.mark.parametrize("ask", FRAMEWORKS)
def test_a_durable_run_records_the_request(ask, model):
    assert outcome(lambda ctx: ask(model.url)) == ("draft", [])


@pytest.mark.parametrize(
    ("path", "headers", "is_of_model"),
    [
        ("/v1/messages", {"anthropic-version": "2023-06-01"}, True),
        ("/v1beta/models/m:generateContent", {}, True),
        ("/v1/messages", {}, False),
        ("/surveys/1/responses", {}, False),
    ],
)
def test_only_requests_to_models_count(path, headers, is_of_model):
    async def body(ctx):
        transport = httpx2.MockTransport(lambda request: httpx2.Response(200))
        async with httpx2.AsyncClient(transport=transport) as http:
            await http.post(f"http://127.0.0.1{path}", headers=headers, json={"max_tokens": 1})

    assert bool(outcome(body, is_strict=False)[1]) is is_of_model


def as_node(work):
    async def node(state):
        return {"messages": await work(lambda: asyncio.sleep(0, interrupt("Go on?")))}

    async def body(ctx):
        builder = StateGraph(MessagesState).add_node(node).add_edge(START, "node")
        builder.add_node("later", lambda state: {"messages": interrupt("Send it?")})
        graph = builder.add_edge("node", "later").compile(checkpointer=MeshSaver())
        return (await run_graph(graph, {"messages": []}))["messages"][0].text

    return body


def test_the_result_of_a_node_covers_the_requests_after_its_questions(model):
    async def work(question):
        await question()
        return await client_in_a_thread(model.url)

    assert outcome(as_node(work)) == ("draft", [])
    assert len(model.requests) == 1


def test_a_node_cannot_return_another_draft_than_the_approved_one(model):
    async def work(question):
        draft = await client_in_a_thread(model.url)
        await question()
        return draft

    with pytest.raises(Refused, match="not recorded before"):
        outcome(as_node(work))
    assert len(model.requests) == 1


def test_a_tool_is_stopped_only_if_it_repeats_a_request_that_a_step_has_followed(model):
    @agents.function_tool
    async def write():
        draft = await client_in_a_thread(model.url)
        await current_context().now()
        return draft

    async def body(ctx):
        step_runner_of(ctx).history.is_strict = True
        agent = agents.Agent("a", model=Calling(("write", {})), tools=[write])
        return (await run_agent(agent, "go")).final_output

    workflow = Workflow(body)
    assert workflow.run() == workflow.run() == "draft"
    workflow.cut([workflow.steps[place].label for place in workflow.ended].index("write"))
    with pytest.raises(Refused, match="not recorded before a step"):
        workflow.run()
    assert len(model.requests) == 1
