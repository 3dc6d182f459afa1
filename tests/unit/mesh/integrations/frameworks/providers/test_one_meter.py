"""Our client and the three frameworks bill what a provider on loopback has counted."""

import asyncio
import base64
import socket
from contextlib import aclosing
from unittest import mock

import agents
import openai
import pydantic_ai
import pytest
from langchain_openai import ChatOpenAI
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

import mesh.integrations.langgraph
import mesh.integrations.openai_agents
from mesh import Context
from mesh.agent import current_context
from mesh.agent.context.observing import Observation
from mesh.agent.failures.outages import outage_of
from mesh.agent.process.execution import end_stopped, metered
from mesh.integrations.durable.clients import lengths_of
from mesh.integrations.pydantic_ai import MeshDurability
from mesh.local.amounts import by_unit
from mesh.models import Model
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.scripted_model import Hold, Reply

NAME, PRICES = "gpt-4o", (2.5, 10, 1.25)
PROMPT, ANSWER = "Say how the tide is now. " * 5, "It is low and will soon turn."


async def own_client(client, http, heard):
    model = Model(NAME, url=str(client.base_url), prices=PRICES, retries=1)
    if not heard:
        await model.ask(PROMPT)
        return
    async with aclosing(model.stream(PROMPT)) as parts:
        async for part in parts:
            heard(part)


async def with_pydantic_ai(client, http, heard):
    model = OpenAIChatModel(NAME, provider=OpenAIProvider(openai_client=client))
    agent = pydantic_ai.Agent(model, name="a", capabilities=[MeshDurability()])
    if not heard:
        await agent.run(PROMPT)
        return
    async with agent.run_stream(PROMPT) as result:
        async for part in result.stream_text(delta=True, debounce_by=None):
            heard(part)


async def with_agents_sdk(client, http, heard):
    agent = agents.Agent("a", model=agents.OpenAIChatCompletionsModel(NAME, client))
    if not heard:
        await agents.Runner.run(agent, PROMPT)
        return
    async for event in agents.Runner.run_streamed(agent, PROMPT).stream_events():
        heard(getattr(getattr(event, "data", None), "delta", ""))


async def with_langchain(client, http, heard, prompt=PROMPT):
    url = str(client.base_url)
    chat = ChatOpenAI(model=NAME, base_url=url, api_key="x", max_retries=0, http_async_client=http)
    if not heard:
        await chat.ainvoke(prompt)
        return
    async with aclosing(chat.astream(prompt)) as chunks:
        async for chunk in chunks:
            heard(chunk.text)


each_client = pytest.mark.parametrize(
    "ask", [own_client, with_pydantic_ai, with_agents_sdk, with_langchain]
)
each_way = pytest.mark.parametrize("way", ["plain", "streamed"])


@pytest.fixture(params=[{}, {"usd": 5}], ids=["free", "budget"], autouse=True)
def budget(request, monkeypatch):
    async def granted():
        pass

    def reserving(ctx, reservation):
        ctx._meter.report(wanted=reservation)  # noqa: SLF001
        return granted

    monkeypatch.setattr(Context, "budget", request.param)
    monkeypatch.setattr(Context, "_reserving", reserving)
    monkeypatch.setattr(Context, "_on_loop", lambda ctx, wait: wait())
    monkeypatch.setattr("mesh.models.exchange.BACKOFF", mesh.Backoff(first=0.001))
    yield request.param
    lengths_of.cache_clear()  # A later endpoint may get the same port.


class Attempt:
    """One request in a step, with its `error`, its `bill`, and what a `limit` counts."""

    def __init__(self, ask, url, way):
        async def request():
            def heard(text):
                if way == "stopped" and "turn" in text:
                    task.cancel()

            async with openai.DefaultAsyncHttpxClient(verify=False, trust_env=False) as http:
                client = openai.AsyncOpenAI(
                    base_url=url, api_key="x", max_retries=0, http_client=http
                )
                task = asyncio.create_task(ask(client, http, way != "plain" and heard))
                (self.error,) = await asyncio.gather(task, return_exceptions=True)

        async def body(ctx):
            await ctx.step(request)
            return ctx._meter  # noqa: SLF001

        with mock.patch.object(Observation, "used", autospec=True) as used:
            meter = Workflow(body).run()
        self.limit, self.is_estimate = (
            by_unit(meter.total()),
            used.called and used.call_args.kwargs["is_estimate"],
        )
        self.bill = {unit: self.limit[unit] - it for unit, it in by_unit(meter.unbilled).items()}


@each_client
@each_way
@pytest.mark.parametrize(
    ("how", "micro_usd"),
    [
        pytest.param({}, 750, id="whole"),
        pytest.param({"cached": 80}, 650, id="cached"),
        pytest.param({"reasoning": 200}, 2750, id="reasoning"),
        pytest.param({"finish": "content_filter"}, 750, id="filtered"),
    ],
)
def test_an_answer_is_billed_as_the_provider_counts_it(model, ask, way, how, micro_usd):
    model.script = [Reply(ANSWER, usage=(100, 50), **how)]
    attempt = Attempt(ask, model.url, way)
    assert bool(attempt.error) == ("finish" in how)
    assert attempt.bill["tokens"] == model.tokens
    assert attempt.bill["usd"] == pytest.approx(micro_usd / 1e6)
    assert (attempt.limit, attempt.is_estimate) == (attempt.bill, False)


@each_client
@pytest.mark.parametrize("way", ["plain", "streamed", "stopped"])
def test_without_a_usage_the_bill_is_an_estimate_and_the_limit_keeps_the_reservation(
    model, budget, ask, way
):
    pause = Hold(None)
    model.script = [Reply(ANSWER, pause=pause) if way == "stopped" else Reply(ANSWER, usage=False)]
    attempt = Attempt(ask, model.url, way)
    pause.release()
    assert attempt.is_estimate
    assert attempt.bill["tokens"] == pytest.approx(model.tokens, rel=0.1)
    assert attempt.limit["tokens"] > 4096 if budget else attempt.limit == attempt.bill


@each_client
@each_way
def test_a_request_that_outlives_its_attempt_is_billed_once_as_stopped(model, budget, ask, way):
    is_streamed, parts, ends = way == "streamed", [], []
    pause = Hold(None) if is_streamed else model.hold(lambda _: True)
    model.script = [Reply(ANSWER, pause=pause) if is_streamed else ANSWER]

    async def request():
        async with openai.DefaultAsyncHttpxClient(verify=False, trust_env=False) as http:
            client = openai.AsyncOpenAI(base_url=model.url, api_key="x", http_client=http)
            task = asyncio.create_task(ask(client, http, is_streamed and parts.append))
            while not ("turn" in "".join(parts) if is_streamed else pause.arrived.is_set()):
                assert not (await asyncio.wait([task], timeout=0.01))[0]
            ends.append(metered(end_stopped(1, 0, "cancelled"), current_context()))
            task.cancel()
            await asyncio.wait([task])

    async def body(ctx):
        await ctx.step(request)
        return ctx._meter  # noqa: SLF001

    meter = Workflow(body).run()
    pause.release()
    (end,) = ends
    assert end.spent == meter.total()
    limit, unbilled = end.spent[0], (end.unbilled or [0])[0]
    assert limit - unbilled == pytest.approx(len(PROMPT + ANSWER * is_streamed) / 4, abs=6)
    assert limit > 4096 if budget else not unbilled


def refusal(status, advice="", **error):
    return Reply(
        raw={"error": {"message": "No.", **error}},
        status=status,
        headers={"x-should-retry": advice},
    )


REFUSALS = {
    "wrong-key": (refusal(401), False),
    "busy": (refusal(429), True),
    "openai-credit": (refusal(429, code="credit_balance_exhausted"), False),
    "anthropic-credit": (refusal(400, message="Your credit balance is too low."), False),
    "do-not-retry": (refusal(500, "false"), False),
    "do-retry": (refusal(404, "true"), True),
}


@each_client
@each_way
@pytest.mark.parametrize(("reply", "may_pass"), REFUSALS.values(), ids=REFUSALS)
def test_a_refusal_is_free_and_is_an_outage_only_if_it_may_pass(model, ask, way, reply, may_pass):
    model.script = [reply]
    attempt = Attempt(ask, model.url, way)
    assert not any(attempt.limit.values())
    assert bool(outage_of(attempt.error)) == may_pass
    assert may_pass or len(model.requests) == 1


@each_client
@each_way
def test_an_unreachable_provider_is_free(ask, way):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        attempt = Attempt(ask, f"http://127.0.0.1:{closed.getsockname()[1]}/v1", way)
    assert outage_of(attempt.error)
    assert not any(attempt.limit.values())


@pytest.mark.parametrize("ask", [with_agents_sdk, with_langchain])
def test_an_endpoint_that_rejects_the_question_for_usage_is_asked_once(model, ask):
    model.script = lambda body: refusal(422) if "stream_options" in body else ANSWER
    assert [Attempt(ask, model.url, "streamed").error for _ in range(2)] == [None, None]
    assert len(model.requests) == 3


def test_a_file_reserves_no_more_than_the_model_can_read(model):
    data = f"data:application/pdf;base64,{base64.b64encode(bytes(2**20)).decode()}"
    prompt = [("user", [{"type": "file", "file": {"filename": "a.pdf", "file_data": data}}])]
    model.script = [Reply(ANSWER, usage=False)]
    attempt = Attempt(lambda *given: with_langchain(*given, prompt), model.url, "plain")
    assert attempt.error is None
    assert attempt.limit["usd"] < 0.4
