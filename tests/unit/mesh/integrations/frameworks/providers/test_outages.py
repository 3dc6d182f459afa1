"""Every model client's run outlasts an outage. The clients are real, and time is virtual."""

import asyncio
import gc
import json
from contextlib import aclosing
from functools import partial
from itertools import product

import agents
import httpx2
import openai
import pytest
from langchain_core.runnables import RunnableLambda
from langchain_openai import ChatOpenAI
from langgraph.func import entrypoint, task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode

from mesh import Agent, Bid, Context
from mesh.agent import current_context
from mesh.integrations.langgraph import MeshSaver, run_graph, stream_graph
from mesh.integrations.openai_agents import run_agent
from mesh.models import Model
from tests.support.frameworks import chatbots, forecasters
from tests.support.frameworks.providers import WHOLE, reply
from tests.support.local_mesh.workflow_rig import ended, local_mesh, restart_all, result

URL = "http://127.0.0.1:9/v1"


class Provider:
    """Answers in memory. `end` is as for `providers.reply`."""

    def __init__(self):
        self.end, self.body, self.answered = 503, None, []
        self.arguments = "{}"

    def __call__(self, request):
        body = json.loads(request.content)
        if body["messages"][-1]["content"] == "look":
            function = {"name": "look", "arguments": self.arguments}
            call = {"id": "1", "type": "function", "function": function}
            raw = reply("chat", "whole", is_streamed=False).raw
            raw["choices"][0]["message"] = {"role": "assistant", "tool_calls": [call]}
            return httpx2.Response(200, json=raw)
        self.answered += [body] * (self.end == "whole")
        sent = reply("chat", self.end, is_streamed=body.get("stream"))
        if not isinstance(sent.raw, list):
            return httpx2.Response(sent.status, json=self.body or sent.raw)

        async def events():
            for each in sent.raw:
                yield f"{each}\n\n".encode()

        return httpx2.Response(200, content=events(), headers={"content-type": "text/event-stream"})


@pytest.fixture
def provider(monkeypatch):
    transport = httpx2.MockTransport(provider := Provider())
    monkeypatch.setattr(httpx2.AsyncClient, "_transport_for_url", lambda *_: transport)

    async def in_this_thread(function, *arguments, **_):
        return function(*arguments)

    # Outside a framework's run, a `LocalMesh` has neither threads nor timers.
    monkeypatch.setattr("anyio.sleep", lambda seconds: current_context()._pause(seconds))  # noqa: SLF001
    monkeypatch.setattr("anyio.to_thread.run_sync", in_this_thread)
    monkeypatch.setattr("openai._base_client.asyncify", lambda it: partial(in_this_thread, it))
    return provider


def chat_model():
    http = httpx2.AsyncClient(verify=False)
    return ChatOpenAI(
        model="gpt-4o", base_url=URL, api_key="none", max_retries=0, http_async_client=http
    )


def graph_of(saver, nodes=1):
    async def think(state):
        return {"messages": await chat_model().ainvoke(state["messages"])}

    builder = StateGraph(MessagesState)
    for number in range(nodes):
        builder.add_node(f"think{number}", think).add_edge(START, f"think{number}")
    return builder.compile(saver)


async def own_client():
    return await Model("gpt-4o", url=URL).ask("May I?")


async def own_stream():
    parts = current_context().stream_step(Model("gpt-4o", url=URL).stream, "May I?")
    return "".join([part async for part in parts])


async def forecaster(name, is_streamed):
    async with openai.DefaultAsyncHttpxClient(verify=False) as http:
        client = openai.AsyncOpenAI(base_url=URL, api_key="none", max_retries=0, http_client=http)
        return await forecasters.FRAMEWORKS[name](client, http, "May I?", is_streamed)


async def chatbot(bot, text="May I?"):
    async with chatbots.client_of(URL) as client, aclosing(bot(client, own_client, text)) as parts:
        return "".join([part async for part in parts])


async def parallel_nodes():
    state = await run_graph(graph_of(MeshSaver(), 3), {"messages": ["May I?"]})
    return state["messages"][-1].text


async def streamed_graph():
    chunks = stream_graph(graph_of(MeshSaver()), {"messages": ["?"]}, stream_mode="messages")
    return "".join([chunk.text async for chunk, _ in chunks])


async def functional_graph():
    @task
    async def think(prompt):
        return str((await chat_model().ainvoke(prompt)).text)

    @entrypoint(checkpointer=MeshSaver())
    async def main(prompt):
        return await think(prompt)

    return await run_graph(main, "May I?")


PLAIN = {"own": own_client} | {it: partial(forecaster, it, False) for it in forecasters.FRAMEWORKS}
STREAMS = {
    "own stream": own_stream,
    "streamed graph": streamed_graph,
    "stream in a node": partial(forecaster, "langgraph", True),
    **{bot.__name__: partial(chatbot, bot) for bot in chatbots.STREAMING},
}
EVERY = {
    **PLAIN,
    **STREAMS,
    "parallel nodes": parallel_nodes,
    "functional graph": functional_graph,
    "in a pydantic-ai tool": partial(chatbot, chatbots.pydantic_run, "look"),
    "in an agents-sdk tool": partial(chatbot, chatbots.sdk_run, "look"),
}


def hosting(ask, **options):
    agent = Agent("bots")

    @agent.actor("chat", key="user").handler(strict=True, **options)
    async def chat(ctx: Context, user: str) -> str:
        return await ask()

    return local_mesh(agent)


def outlast(mesh, provider, run):
    """A suspended run also survives a restart. A request that waits where it is needs none."""

    def is_waiting():
        told = mesh.client.why(run.id)
        assert not told["error"], (told["error"]["message"], told["warnings"])
        is_held = "(gpt-4o) was unavailable, so a request waited" in str(told["warnings"])
        return is_held or "(gpt-4o), which is unavailable" in (told["waits_for"] or "")

    mesh.run(40)
    mesh.run_until(is_waiting)
    provider.end = "whole"
    if not mesh.running(run):
        restart_all(mesh)
    return result(mesh, run)


IN_NODES = ("streamed graph", "stream in a node")


@pytest.mark.parametrize(
    ("name", "end"),
    [*((it, 503) for it in EVERY), *((it, "busy") for it in STREAMS if it not in IN_NODES)],
)
def test_a_turn_outlasts_an_outage_and_pays_for_each_answer_once(provider, name, end):
    provider.end = end
    with hosting(EVERY[name]) as mesh:
        assert outlast(mesh, provider, mesh.client.submit("chat", user="u")) == WHOLE
    assert len(provider.answered) == (3 if "parallel" in name else 2 if "tool" in name else 1)
    assert str(provider.answered[-1]).count("May I?") <= 1


def test_a_graph_on_a_stored_thread_outlasts_an_outage(provider):
    agent = Agent("bots")
    actor = agent.actor("thread", key="user")
    graph = graph_of(MeshSaver(actor))

    @actor.handler(strict=True)
    async def chat(ctx: Context, user: str) -> list[str]:
        state = await run_graph(graph, {"messages": ["May I?"]})
        return [str(each.text) for each in state["messages"]]

    with local_mesh(agent) as mesh:
        assert outlast(mesh, provider, mesh.client.submit("chat", user="u")) == ["May I?", WHOLE]


@pytest.mark.parametrize(("status", "code"), [(401, "bad_key"), (429, "insufficient_quota")])
@pytest.mark.parametrize("name", PLAIN)
def test_a_refusal_that_does_not_pass_ends_the_run(provider, name, status, code):
    provider.end, provider.body = status, {"error": {"code": code, "message": "no"}}
    with hosting(PLAIN[name]) as mesh:
        told = ended(mesh, mesh.client.submit("chat", user="u"))
    assert (told["state"], "unavailable" in str(told)) == ("dead", False)


@pytest.mark.parametrize("name", PLAIN)
def test_geminis_delay_is_read_from_the_body(provider, name):
    info = {"@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": "50.5s"}
    provider.end, provider.body = 429, [{"error": {"code": 429, "details": [{}, info]}}]
    with hosting(PLAIN[name]) as mesh:
        run = mesh.client.submit("chat", user="u")
        mesh.run(10)
        provider.end, provider.body = "whole", None
        mesh.run(40)
        assert not provider.answered
        assert result(mesh, run) == WHOLE


@pytest.mark.parametrize("how", [{}, {"failure_error_function": None}])
@pytest.mark.parametrize("is_agent", [False, True])
def test_an_agent_does_not_go_on_without_a_tool_that_meets_an_outage(provider, is_agent, how):
    provider.arguments = '{"input": "May I?"}' if is_agent else "{}"

    async def ask():
        async with chatbots.client_of(URL) as client:
            bot = agents.Agent("bot", model=agents.OpenAIChatCompletionsModel("gpt-4o", client))
            tool = agents.function_tool(own_client, name_override="look", **how)
            tools = [bot.as_tool("look", "Checks.", **how) if is_agent else tool]
            config = agents.RunConfig(tracing_disabled=True)
            return (await run_agent(bot.clone(tools=tools), "look", run_config=config)).final_output

    with hosting(ask) as mesh:
        outlast(mesh, provider, mesh.client.submit("chat", user="u"))
    assert provider.answered[-1]["messages"][-1]["content"] == WHOLE


PAID = []


@pytest.fixture(autouse=True)
def _nothing_is_paid():
    PAID.clear()


async def pay_and_ask(state=None):
    """Pays."""
    PAID.append(1)
    return (await chat_model().ainvoke("May I?")).text


async def pay_and_stream():
    PAID.append(1)
    return "".join([chunk.text async for chunk in chat_model().astream("May I?")])


async def pay_and_take_a_step():
    PAID.append(1)
    return await own_client()


async def in_tool_node(tool=pay_and_ask, **how):
    builder = StateGraph(MessagesState).add_node(ToolNode([tool], **how)).add_edge(START, "tools")
    calls = [{"id": "1", "name": tool.__name__, "args": {}}]
    message = {"role": "ai", "content": "", "tool_calls": calls}
    state = await run_graph(builder.compile(MeshSaver()), {"messages": [message]})
    return str(state["messages"][-1].text)


async def in_node(work=pay_and_ask, *, is_streamed=False, **how):
    async def node(state):
        return {"messages": [await work()]}

    builder = StateGraph(MessagesState).add_node(node, **how).add_edge(START, "node")
    graph, input = builder.compile(MeshSaver()), {"messages": []}
    if is_streamed:
        return str([each async for each in stream_graph(graph, input, stream_mode="messages")])
    return str((await run_graph(graph, input))["messages"][-1].text)


async def in_tool(bot):
    async with chatbots.client_of(URL) as client:
        return "".join([part async for part in bot(client, pay_and_take_a_step, "look")])


async def in_guardrail():
    @agents.input_guardrail(run_in_parallel=False)
    async def check(context, agent, input):
        return agents.GuardrailFunctionOutput(await pay_and_take_a_step(), False)

    async with chatbots.client_of(URL) as client:
        bot = chatbots.sdk_bot(client, own_client).clone(input_guardrails=[check])
        config = agents.RunConfig(tracing_disabled=True)
        return (await run_agent(bot, "May I?", run_config=config)).final_output


async def beside_a_request():
    async def pay():
        PAID.append(1)
        await asyncio.sleep(30)
        return "paid"

    return (await current_context().gather(in_node(pay), own_client()))[1]


async def cleaning_up():
    try:
        return await in_node()
    except KeyError:
        return "another error"
    except Exception as error:
        raise RuntimeError("it failed") from error


PAYING = {
    "node": in_node,
    "stream in a node": partial(in_node, pay_and_stream),
    "step in a node": partial(in_node, pay_and_take_a_step),
    "tool node": in_tool_node,
    "tool node that handles errors": partial(in_tool_node, handle_tool_errors=True),
    "pydantic-ai": partial(in_tool, chatbots.pydantic_run),
    "agents-sdk": partial(in_tool, chatbots.sdk_run),
    "guardrail": in_guardrail,
    "beside a request": beside_a_request,
    "handler without a fallback": cleaning_up,
}


@pytest.mark.parametrize("name", PAYING)
def test_work_that_pays_and_then_meets_an_outage_pays_once(provider, name):
    with hosting(PAYING[name]) as mesh:
        assert outlast(mesh, provider, mesh.client.submit("chat", user="u")) == WHOLE
    assert PAID == [1]


async def catching(work):
    try:
        return await work()
    except openai.APIError:
        return "fallback"


async def with_fallbacks():
    PAID.append(1)
    return await chat_model().with_fallbacks([RunnableLambda(fall_back)]).ainvoke("May I?")


async def fall_back(_):
    return "fallback"


async def around_a_task():
    @entrypoint(checkpointer=MeshSaver())
    async def main(_):
        paying = task(pay_and_ask)()
        try:
            return await paying
        except openai.APIError:
            return "fallback"

    return await run_graph(main, "")


async def handle_error(state):
    return {"messages": ["fallback"]}


FALLING_BACK = {
    "in the node": partial(in_node, partial(catching, pay_and_ask)),
    "in the handler": partial(catching, in_node),
    "around a stream": partial(catching, partial(in_node, is_streamed=True)),
    "around branches": partial(catching, lambda: current_context().gather(in_node())),
    "around a task": around_a_task,
    "with_fallbacks": partial(in_node, with_fallbacks),
    "error handler": partial(in_node, error_handler=handle_error),
    "text of a tool's error": partial(in_tool_node, handle_tool_errors=lambda _: "fallback"),
}


@pytest.mark.parametrize("name", FALLING_BACK)
def test_a_fallback_is_taken_without_a_wait(provider, name):
    with hosting(FALLING_BACK[name]) as mesh:
        told = ended(mesh, mesh.client.submit("chat", user="u"))
    assert (told["result"], PAID) == ("fallback", [1]), told["error"]
    assert "waited" not in str(told["warnings"])


async def with_a_fallback_that_declines():
    try:
        return await in_node()
    except openai.APIError as error:
        if error.code == "invalid":
            return "fallback"
        raise


@pytest.mark.parametrize("ask", [in_node, PAYING["pydantic-ai"], with_a_fallback_that_declines])
def test_an_outage_that_escapes_paying_work_ends_the_run_until_a_redrive(provider, ask):
    with hosting(ask, provider_wait=20) as mesh:
        told = ended(mesh, run := mesh.client.submit("chat", user="u"))
        assert (told["state"], PAID) == ("dead", [1])
        provider.end = "whole"
        mesh.client.redrive(run.id)
        assert result(mesh, run) == WHOLE


def test_a_wait_ends_before_its_attempt_times_out(provider):
    with hosting(in_node, timeout=30) as mesh:
        told = ended(mesh, mesh.client.submit("chat", user="u"))
    assert ("503" in told["error"]["message"], PAID) == (True, [1])


@pytest.mark.parametrize(
    "ask", [partial(in_node, pay_and_stream), partial(in_node, is_streamed=True)]
)
def test_a_node_whose_stream_keeps_breaking_has_only_the_runs_retries(provider, ask, caplog):
    provider.end = "busy"
    with hosting(ask) as mesh:
        told = ended(mesh, mesh.client.submit("chat", user="u"))
    assert (told["state"], len(PAID)) == ("dead", 3)
    assert "failed midway" in str(told["warnings"])
    del mesh
    gc.collect()
    assert "OpenAIStreamServerError" not in caplog.text  # asyncio logs an error that nobody read.


def test_a_tool_that_is_given_up_on_is_reported(provider):
    with hosting(PAYING["tool node that handles errors"], provider_wait=20) as mesh:
        told = ended(mesh, mesh.client.submit("chat", user="u"))
    assert ("503" in told["result"], PAID) == (True, [1])
    assert "went on without a tool" in str(told["warnings"])


@pytest.mark.parametrize("status", [500, 502])
@pytest.mark.parametrize("name", ["own", "langgraph"])
def test_an_outage_does_not_use_up_a_budget(provider, name, status):
    provider.end = status
    with hosting(PLAIN[name]) as mesh:
        run = mesh.client.options(budget={"tokens": 10_000}).submit("chat", user="u")
        assert outlast(mesh, provider, run) == WHOLE


@pytest.mark.parametrize("are_tools", [False, True])
def test_a_payment_beside_the_failed_request_is_made_once(provider, are_tools):
    paid = []

    async def pay(state=None):
        """Pays."""
        paid.append(1)
        await asyncio.sleep(20)

    async def look(state=None):
        """Checks."""
        await chat_model().ainvoke("May I?")

    builder = StateGraph(MessagesState)
    for number, node in enumerate([ToolNode([pay, look])] if are_tools else [pay, look]):
        builder.add_node(str(number), node).add_edge(START, str(number))

    async def ask():
        calls = [{"id": name, "name": name, "args": {}} for name in ("pay", "look")]
        message = {"role": "ai", "content": "", "tool_calls": calls}
        await run_graph(builder.compile(MeshSaver()), {"messages": [message]})
        return "done"

    with hosting(ask) as mesh:
        outlast(mesh, provider, mesh.client.submit("chat", user="u"))
    assert paid == [1]


@pytest.mark.parametrize(
    ("client", "status"),
    [*product(PLAIN, (402, 503)), ("parallel nodes", 503), ("in a tool", 503)],
)
def test_a_run_does_not_wait_if_another_agent_has_bid(provider, client, status):
    cheap, dear, provider.end = Agent("cheap"), Agent("dear"), status

    @cheap.workflow(name="chat")
    async def asking(ctx: Context) -> str:
        if client != "in a tool":
            return await EVERY[client]()
        async with chatbots.client_of(URL) as http:
            return (await run_agent(chatbots.sdk_bot(http, own_client), "look")).final_output

    @dear.workflow(name="chat")
    async def knowing(ctx: Context) -> str:
        return "known"

    cheap.quote("chat")(lambda: Bid(cost=1))
    dear.quote("chat")(lambda: Bid(cost=20))
    with local_mesh([cheap, dear]) as mesh:
        told = ended(mesh, mesh.client.submit("chat"))
    assert (told["result"], len(told["history"])) == ("known", 2), told["warnings"]
    assert told["history"][0]["message"].splitlines()[-1].startswith("The provider")
