"""A provider's own client is billed once, and stopped when the budget is spent.

Each answer has 900 tokens in and 100 out. A million of gpt-4o's cost $2.50 in and $10 out.
"""

import asyncio
import gzip
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from functools import partial

import anthropic
import httpx
import httpx2
import openai
import pytest

from mesh import Agent, BudgetExceeded, Context, Model, Refused, embedded
from mesh.agent.current import current_context
from mesh.testing import LocalMesh
from tests.support.frameworks import providers
from tests.support.frameworks.scripted_model import Reply, ScriptedModel

USD = 0.00325
ASKED = {"model": "gpt-4o", "messages": [{"role": "user", "content": "May I?"}], "max_tokens": 100}
CLIENTS = {
    "openai": (openai.OpenAI, openai.AsyncOpenAI),
    "anthropic": (anthropic.Anthropic, anthropic.AsyncAnthropic),
}


def answer(api, body):
    usage = {"input_tokens": 900, "output_tokens": 100}
    if api == "openai":
        return Reply("You may not.", usage=(900, 100))
    whole, events = providers.anthropic("whole", providers.WORDS)
    for each in (whole, events[0]["message"], events[-1]):
        each["usage"] = usage
    return Reply(raw=[*map(providers.framed, events)] if body.get("stream") else whole)


def create(api, client, is_streamed):
    if api == "anthropic":
        return client.messages.create(**ASKED, stream=is_streamed)
    usage = {"stream_options": {"include_usage": True}} if is_streamed else {}
    return client.chat.completions.create(**ASKED, stream=is_streamed, **usage)


def ask(api: str, url: str, is_streamed: bool = False) -> None:
    http = httpx2.Client(verify=False)  # Loading certificates takes long.
    with CLIENTS[api][0](base_url=url, api_key="x", http_client=http) as client:
        list(create(api, client, is_streamed))


async def ask_async(api: str, url: str, is_streamed: bool = False) -> None:
    http = httpx2.AsyncClient(verify=False)
    async with CLIENTS[api][1](base_url=url, api_key="x", http_client=http) as client:
        reply = await create(api, client, is_streamed)
        _ = [event async for event in reply] if is_streamed else reply


agent = Agent("asker")


@agent.skill
def plain(api: str, url: str, is_streamed: bool) -> None:
    for _ in range(9):
        ask(api, url, is_streamed)


@agent.skill
async def plain_async(api: str, url: str, is_streamed: bool) -> None:
    for _ in range(9):
        await ask_async(api, url, is_streamed)


@agent.skill
async def blocking_the_loop(api: str, url: str, is_streamed: bool) -> None:
    for _ in range(9):
        ask(api, url, is_streamed)


@agent.workflow
async def steps(ctx: Context, api: str, url: str, is_streamed: bool) -> None:
    for _ in range(9):
        await ctx.step(ask, api, url, is_streamed)


@agent.workflow
async def async_steps(ctx: Context, api: str, url: str, is_streamed: bool) -> None:
    for _ in range(9):
        await ctx.step(ask_async, api, url, is_streamed)


@agent.skill
async def beside_model(url: str) -> None:
    model = Model("gpt-4o", url=url, prices=(2.5, 10), max_tokens=100)
    await model.ask("May I?")
    await asyncio.to_thread(model.ask_sync, "May I?")
    async for part in model.stream("May I?"):
        if part == "You":
            await ask_async("openai", url)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with embedded(agent, dir=tmp_path_factory.mktemp("own")) as started:
        yield started


@pytest.mark.parametrize("is_streamed", [False, True])
@pytest.mark.parametrize("api", CLIENTS)
@pytest.mark.parametrize("skill", [plain, plain_async, blocking_the_loop, steps, async_steps])
def test_a_providers_own_client_is_billed_and_stopped_at_the_budget(
    client, skill, api, is_streamed
):
    with ScriptedModel(lambda body: answer(api, body)) as server:
        limited = client.options(budget={"tokens": 3000})
        run = limited.submit(skill, api=api, url=server.url, is_streamed=is_streamed)
        assert run.outcome(timeout=120).error.kind == "BudgetExceeded"
    spent = client.task(run.id)["spent"]
    assert (len(server.requests), spent["tokens"]) == (3, 3000)
    assert spent["usd"] == pytest.approx(3 * USD) or api == "anthropic"


@pytest.mark.parametrize("budget", [None, {"usd": 1}])
def test_the_requests_of_model_beside_it_are_billed_once(client, budget):
    with ScriptedModel(lambda body: answer("openai", body)) as server:
        (run := client.options(budget=budget).submit(beside_model, url=server.url)).result(120)
    spent = client.task(run.id)["spent"]
    assert (len(server.requests), spent["tokens"]) == (4, 4000)
    assert spent["usd"] == pytest.approx(4 * USD)


# The rules of the bill, in virtual time.

USAGE = {"usage": {"prompt_tokens": 900, "completion_tokens": 100}}


def post(respond=None, model="gpt-4o"):
    respond = respond or (lambda _: httpx2.Response(200, json=USAGE))
    with httpx2.Client(transport=httpx2.MockTransport(respond)) as http:
        http.post("http://127.0.0.1/v1/chat/completions", json=ASKED | {"model": model})


def billed(handler, **budget):
    """Returns a plain skill's outcome, and the bill of its principal."""
    one = Agent("one")
    one.skill(name="work", retries=0)(handler)
    with LocalMesh(peers=1, agents=one, dead_letters=["work"]) as mesh:
        run = mesh.client.options(principal="ada", budget=budget or None).submit("work")
        outcome = run.outcome()
        mesh.run(1)
        bill = mesh.client.budget("ada")
        assert not any(bill["reserved"].values())
        for unit in ("tokens", "usd"):
            assert mesh.client.task(run.id)["spent"].get(unit, 0) == bill["spent"].get(unit, 0)
        return outcome, bill


@pytest.mark.parametrize("budget", [{}, {"tokens": 3300, "usd": 0.03}])
@pytest.mark.parametrize("reserves", [False, True])
@pytest.mark.parametrize(("tokens", "usd"), [(1000, USD), (1100, 0.01), (400, 0.001), (1000, 0)])
def test_a_handler_that_reports_it_too_pays_once_at_its_own_price(tokens, usd, reserves, budget):
    def work(ctx: Context) -> None:
        for _ in range(3):
            with ctx.reserve(tokens=1100, usd=0.01) if reserves else nullcontext():
                post()
                ctx.spend(tokens=tokens, usd=usd)

    outcome, bill = billed(work, **budget)
    assert (outcome.state, bill["spent"]["tokens"]) == ("done", 3 * max(1000, tokens))
    assert bill["spent"]["usd"] == pytest.approx(3 * (usd or USD))
    if budget:
        assert bill["counted"]["tokens"] == bill["spent"]["tokens"]
        assert bill["counted"]["usd"] == pytest.approx(3 * ((reserves and usd) or max(usd, USD)))


def test_a_fee_without_tokens_does_not_lower_the_bill_below_the_list_price():
    def work(ctx: Context) -> None:
        post()
        ctx.spend(usd=USD / 10)

    assert billed(work)[1]["spent"]["usd"] == pytest.approx(USD)


@pytest.mark.parametrize("reserved", [0, 10])
def test_a_budget_of_dollars_stops_it_also_inside_a_small_reservation(reserved):
    def work(ctx: Context) -> None:
        with ctx.reserve(tokens=reserved):
            for _ in range(9):
                post()

    outcome, bill = billed(work, usd=0.005)
    assert (outcome.error.kind, bill["spent"]["tokens"]) == ("BudgetExceeded", 1000)


@pytest.mark.parametrize("reserved", [0.001, 0.01])
def test_a_reservation_without_a_report_replaces_no_price(reserved):
    def work(ctx: Context) -> None:
        with ctx.reserve(usd=reserved):
            post()
        post()

    _, bill = billed(work, usd=1)
    assert bill["spent"]["usd"] == pytest.approx(max(reserved, USD) + USD)


@pytest.mark.parametrize("usd", [0, 0.5])
def test_a_model_without_a_price_uses_up_its_reservation_unless_the_handler_prices_it(usd):
    def work(ctx: Context) -> None:
        for _ in range(2):
            with ctx.reserve(usd=1):
                post(model="home-made")
                ctx.spend(usd=usd)

    _, bill = billed(work, usd=5)
    assert bill.get("unpriced") == (None if usd else {"home-made": 2})
    assert bill["counted"]["usd"] == 2 * (usd or 1)


@pytest.mark.parametrize("reserved", [{}, {"tokens": 2000}])
@pytest.mark.parametrize(
    ("path", "fix"),
    [
        ("chat/completions", "set_price('home-made'"),
        ("embeddings", "set_price('home-made'"),
        ("responses/compact", "set_price('home-made'"),
        ("images/generations", "ctx.reserve(usd="),
    ],
)
def test_a_request_without_a_price_is_refused_under_a_budget_of_dollars(path, fix, reserved):
    sent = []

    def work(ctx: Context) -> None:
        http = httpx2.Client(transport=httpx2.MockTransport(sent.append))
        with ctx.reserve(**reserved):
            http.post(f"http://127.0.0.1/v1/{path}", json={"model": "home-made", "input": "?"})

    error = billed(work, usd=5)[0].error
    assert ("UnknownPrice" in str(error), fix in str(error), sent) == (True, True, [])


@pytest.mark.parametrize("api", CLIENTS)
@pytest.mark.parametrize(
    ("budget", "kind"), [({"usd": 1}, "UnknownPrice"), ({"tokens": 9}, "BudgetExceeded")]
)
def test_a_refusal_passes_through_the_client_at_once(api, budget, kind):
    def work() -> str:
        http = httpx2.Client(transport=httpx2.MockTransport(pytest.fail))
        client = CLIENTS[api][0](base_url="http://127.0.0.1/v1", api_key="x", http_client=http)
        sender = client.messages if api == "anthropic" else client.chat.completions
        with pytest.raises(Refused) as refusal:
            sender.create(**ASKED | {"model": "home-made"})
        assert isinstance(refusal.value, BudgetExceeded) == (kind == "BudgetExceeded")
        return refusal.value.kind

    assert billed(work, **budget)[0].value == kind


class Provider:
    """Answers after a second with `written` tokens, and notes how many requests overlap."""

    def __init__(self, written=100, read=10):
        self.usage = {"prompt_tokens": read, "completion_tokens": written}
        self.active, self.overlaps = 0, []

    async def __call__(self, request):
        self.active += 1
        self.overlaps.append(self.active)
        await asyncio.sleep(1)
        self.active -= 1
        if not json.loads(request.content).get("stream"):
            return httpx2.Response(200, json={"usage": self.usage})
        return httpx2.Response(200, content=self._events())

    async def _events(self):
        last = {"choices": [{"delta": {}, "finish_reason": "stop"}], "usage": self.usage}
        yield f"data: {json.dumps(last)}\n\ndata: [DONE]\n\n".encode()

    async def send(self, path="chat/completions", **more):
        http = httpx2.AsyncClient(transport=httpx2.MockTransport(self))
        body = {"model": "gpt-4o", "messages": ["?"], **more}
        request = http.build_request("POST", f"http://127.0.0.1/v1/{path}", json=body)
        return await http.send(request, stream="stream" in more)

    def at_once(self, count, **more):
        return asyncio.gather(*[self.send(**more) for _ in range(count)], return_exceptions=True)


@pytest.mark.parametrize(
    ("budget", "more", "overlaps"),
    [
        ({"usd": 5}, {}, [1, 1, 2, 3]),
        ({}, {}, [1, 2, 3, 4]),
        ({"calls": 5}, {}, [1, 2, 3, 4]),
        *[
            ({"usd": 5}, more, [1, 2, 3, 4])
            for more in (
                {"max_tokens": 100},
                {"max_completion_tokens": 100},
                {"path": "responses", "input": "?", "max_output_tokens": 100},
                {"path": "models/x:generateContent", "generationConfig": {"maxOutputTokens": 100}},
            )
        ],
    ],
)
def test_only_a_request_whose_cost_is_a_guess_goes_alone(budget, more, overlaps):
    provider = Provider()

    async def work() -> None:
        await provider.at_once(4, **more)

    billed(work, **budget)
    assert provider.overlaps == overlaps


@pytest.mark.parametrize(
    ("provider", "more"),
    [(partial(Provider, 30_000), {}), (partial(Provider, read=30_000), {"max_tokens": 100})],
    ids=["a long answer", "a stored conversation"],
)
def test_a_request_reserves_what_the_earlier_ones_have_shown(provider, more):
    provider = provider()

    async def work() -> None:
        await provider.send(**more)
        await provider.at_once(9, **more)

    billed(work, tokens=100_000)
    assert len(provider.overlaps) == 3


@pytest.mark.parametrize(("tokens", "opened"), [(100_000, 4), (3000, 2)])
def test_streams_that_are_read_only_when_all_are_open_do_not_wait_for_ever(tokens, opened):
    provider = Provider()

    async def work() -> None:
        for reply in await provider.at_once(4, stream=True):
            if not isinstance(reply, BudgetExceeded):
                await reply.aread()

    outcome, bill = billed(work, tokens=tokens)
    assert (outcome.state, bill["counted"]["tokens"]) == ("done", 110 * opened)


def test_a_request_that_is_given_up_while_it_waits_holds_nothing():
    provider = Provider()

    async def work() -> None:
        first = asyncio.create_task(provider.send(max_tokens=2000))
        await asyncio.sleep(0.1)
        with suppress(TimeoutError):
            await asyncio.wait_for(provider.send(max_tokens=2000), 0.5)
        await first
        await provider.send(max_tokens=2000)

    assert billed(work, tokens=3000)[1]["counted"]["tokens"] == 220


def test_requests_that_still_wait_when_their_attempt_ends_are_not_billed():
    provider = Provider()

    async def work() -> None:
        waiting = provider.at_once(4, max_tokens=2000)
        await asyncio.sleep(0.5)
        assert not waiting.done()

    _, bill = billed(work, tokens=3000)
    assert (provider.overlaps, bill["spent"]["tokens"] < 100) == ([1], True)


def test_requests_inside_a_reservation_of_the_whole_budget_reserve_nothing():
    provider = Provider()

    async def work(ctx: Context) -> None:
        async with ctx.reserve(tokens=500):
            await provider.at_once(4)
            ctx.spend(tokens=0)

    _, bill = billed(work, tokens=500)
    assert (provider.overlaps, bill["counted"]["tokens"]) == ([1, 2, 3, 4], 440)


@pytest.mark.parametrize("principal", [None, "ada"])
@pytest.mark.parametrize("more", [{}, {"max_tokens": 990}])
def test_an_actors_requests_keep_within_its_callers_budget(principal, more):
    provider, one = Provider(990), Agent("one")

    @one.actor("clerk", key="name").handler
    async def turn(ctx: Context, name: str) -> None:
        async def ask() -> None:
            await provider.at_once(6, **more)

        await ctx.step(ask)

    @one.workflow
    async def work(ctx: Context) -> None:
        await ctx.call("turn", name="Bo")

    with LocalMesh(peers=1, agents=one) as mesh:
        mesh.client.options(principal=principal, budget={"tokens": 3500}).submit("work").result()
    assert len(provider.overlaps) == 3


def test_a_request_waits_for_a_person_to_raise_the_budget():
    provider, one = Provider(990), Agent("one")

    @one.skill
    async def work() -> None:
        await provider.at_once(2, max_tokens=990)

    with LocalMesh(peers=1, agents=one) as mesh:
        run = mesh.client.options(budget={"tokens": 2000, "ask": True}).submit("work")
        mesh.run(30)
        (question,) = mesh.client.questions()
        assert len(provider.overlaps) == 1
        mesh.client.answer(question["id"], "yes")
        run.result()
    assert len(provider.overlaps) == 2


@pytest.mark.parametrize("way", ["pool", "executor"])
def test_threads_are_billed_and_stopped_in_virtual_time_too(way):
    def in_pool() -> None:
        with ThreadPoolExecutor(1) as pool:
            list(pool.map(lambda _: post(), range(9)))

    async def in_executor() -> None:
        for _ in range(9):
            await asyncio.get_running_loop().run_in_executor(None, post)

    outcome, bill = billed(in_pool if way == "pool" else in_executor, tokens=3000)
    assert (outcome.error.kind, bill["spent"]["tokens"]) == ("BudgetExceeded", 3000)


def test_a_thread_gets_none_of_the_programs_own_context_variables():
    own = ContextVar("own", default="unset")

    def work(ctx: Context) -> list:
        own.set("set")
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(lambda: [own.get(), current_context() is ctx]).result()

    assert billed(work)[0].value == ["unset", True]


@pytest.mark.parametrize("path", ["chat/completions", "interactions"])
def test_a_workflow_is_refused_a_request_outside_a_step(path):
    provider, one = Provider(), Agent("one")

    @one.workflow
    async def work(ctx: Context) -> None:
        await provider.send(path, input="?")

    with LocalMesh(peers=1, agents=one, dead_letters=["work"]) as mesh:
        assert "NotDurable" in str(mesh.client.submit("work").outcome().error)
    assert provider.overlaps == []


def raising(error):
    def respond(request):
        raise error

    return respond


@pytest.mark.parametrize(
    ("respond", "tokens"),
    [
        (lambda _: httpx2.Response(429), 0),
        (raising(httpx2.ConnectError("refused")), 0),
        (lambda _: httpx2.Response(504), 5),
        (raising(httpx2.ReadTimeout("late")), 5),
        (
            lambda _: httpx2.Response(200, json={"choices": [{"message": {"content": "a" * 40}}]}),
            15,
        ),
    ],
)
def test_a_request_without_a_usage_is_estimated_unless_it_was_free(respond, tokens):
    _, bill = billed(lambda: post(respond), tokens=1000)
    assert bill["spent"]["tokens"] == tokens


@pytest.mark.parametrize("closes", [False, True])
def test_a_stream_that_is_left_is_billed_for_what_has_arrived(closes):
    event = b'data: {"choices": [{"delta": {"content": "' + b"a" * 40 + b'"}}]}\n\n'
    transport, kept = (
        httpx2.MockTransport(lambda _: httpx2.Response(200, content=iter([event] * 9))),
        [],
    )

    def work() -> None:
        http, url = httpx2.Client(transport=transport), "http://127.0.0.1/v1/chat/completions"
        response = http.send(
            http.build_request("POST", url, json=ASKED | {"stream": True}), stream=True
        )
        kept.append(chunks := response.iter_bytes())
        assert [next(chunks), next(chunks)] == [event] * 2
        if closes:
            response.close()

    assert billed(work)[1]["spent"]["tokens"] == 25


@pytest.mark.parametrize("http", [httpx, httpx2])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("way", "is_packed"), [("raw", False), ("bytes", False), ("bytes", True)])
def test_a_reply_is_billed_once_and_unchanged_however_it_is_read(http, is_async, way, is_packed):
    body, read = json.dumps(USAGE).encode(), []
    sent, headers = (gzip.compress(body), {"content-encoding": "gzip"}) if is_packed else (body, {})
    parts, url = [sent[:20], sent[20:]], "http://127.0.0.1/v1/chat/completions"

    async def async_parts():
        for part in parts:
            yield part

    content = async_parts() if is_async else iter(parts)
    transport = http.MockTransport(lambda _: http.Response(200, headers=headers, content=content))

    def work() -> None:
        with http.Client(transport=transport).stream("POST", url, json=ASKED) as response:
            read.extend(getattr(response, f"iter_{way}")())

    async def work_async() -> None:
        async with http.AsyncClient(transport=transport).stream("POST", url, json=ASKED) as reply:
            read.extend([part async for part in getattr(reply, f"aiter_{way}")()])

    _, bill = billed(work_async if is_async else work)
    assert (b"".join(read), bill["spent"]["tokens"]) == (body, 1000)


def test_a_package_that_a_handler_imports_later_is_watched():
    script = """
import sys
from mesh import Agent
Agent("a")
assert "httpx" not in sys.modules
import httpx
assert httpx.Client.send.__wrapped__ and httpx.AsyncClient.send.__wrapped__
assert type(httpx.__loader__).__name__ == "SourceFileLoader"
"""
    subprocess.run([sys.executable, "-c", script], check=True)
