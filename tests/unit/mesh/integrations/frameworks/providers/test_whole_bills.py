"""A bill has all that a reply reports, or lists what it leaves out as unpriced.

For a million tokens in and out, gpt-4o costs $2.50 and $10, claude-haiku-4-5 $1 and $5, and
claude-opus-4-5 $5 and $25. gemini-2.0-flash costs $0.10 and $0.40, $0.70 for audio and $0.025 for
cached text. gemini-2.5-flash-image costs $0.30 and $2.50, and $30 for the tokens of an image.
"""

import json
from itertools import count

import httpx2
import openai
import pydantic_ai
import pytest
from anthropic import AsyncAnthropic
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider

from mesh import Agent, Context, Model
from mesh.integrations.pydantic_ai import MeshDurability
from mesh.models import background
from mesh.testing import LocalMesh
from tests.support.frameworks import providers

URL = "http://127.0.0.1:9/v1"
TOKENS, LISTED = {"prompt_tokens": 1000, "completion_tokens": 100}, 0.0035
UNREADABLE = {"gpt-4o with unreadable usage": 1}
_ids = count()


@pytest.fixture
def bill(monkeypatch):
    """Runs ``ask(ctx, http)`` in a skill against a provider, and returns its principal's bill."""

    def bill(respond, ask, ends="done", **budget):
        transport, agent = httpx2.MockTransport(respond), Agent("asker")
        monkeypatch.setattr(httpx2.AsyncClient, "_transport_for_url", lambda *_: transport)

        @agent.skill(retries=0)
        async def work(ctx: Context) -> None:
            async with httpx2.AsyncClient(verify=False) as http:
                await ask(ctx, http)

        with LocalMesh(peers=1, agents=agent, dead_letters=["work"]) as mesh:
            run = mesh.client.options(principal="ada", budget=budget or None).submit("work")
            outcome = run.outcome()
            assert (outcome.error.kind if outcome.error else outcome.state) == ends, outcome.error
            mesh.run(1)
            found = mesh.client.budget("ada")
            assert not any(found["reserved"].values())
            return found

    return bill


def assert_billed(found, usd, unpriced=None):
    assert (found["spent"].get("usd", 0), found.get("unpriced")) == (pytest.approx(usd), unpriced)


def replying(*events):
    """Answers with one object, or with a stream of several."""
    if len(events) == 1:
        kind, text = "application/json", json.dumps(events[0])
    else:
        kind, text = "text/event-stream", "".join(f"{providers.framed(it)}\n\n" for it in events)
    return lambda _: httpx2.Response(200, text=text, headers={"content-type": kind})


def posting(path, **body):
    headers = {"anthropic-version": "2023-06-01"}
    return lambda _, http: http.post(f"{URL}/{path}", json=body, headers=headers)


def chat(usage, model="gpt-4o"):
    body, _ = providers.chat("whole", providers.WORDS)
    return replying(body | {"model": model, "usage": usage})


def openai_at(http):
    return OpenAIProvider(
        openai_client=openai.AsyncOpenAI(base_url=URL, api_key="x", http_client=http)
    )


def run_agent(model, **settings):
    agent = pydantic_ai.Agent(model, name="a", capabilities=[MeshDurability()])
    return agent.run("?", model_settings={"max_tokens": 200, **settings})


OWN_CLIENT = posting("chat/completions", model="gpt-4o")
ASKERS = {
    "own-client": OWN_CLIENT,
    "model": lambda *_: Model("gpt-4o", url=URL, prices=(2.5, 10), max_tokens=200).ask("?"),
    "framework": lambda _, http: run_agent(OpenAIChatModel("gpt-4o", provider=openai_at(http))),
}


@pytest.mark.parametrize("asker", ASKERS)
def test_a_stated_cost_wins_and_a_limit_counts_it(bill, asker):
    usage = TOKENS | {"total_tokens": 1100, "cost": 0.25, "num_search_queries": 3}
    assert_billed(found := bill(chat(usage), ASKERS[asker], usd=1), 0.25)
    assert found["counted"]["usd"] == pytest.approx(0.25)


@pytest.mark.parametrize(
    ("more", "usd", "unpriced"),
    [
        ({"cost": {"total_cost": 0.5}}, 0.5, None),
        ({"cost_in_usd_ticks": 2 * 10**9}, 0.2, None),
        ({"cost": 0.1, "is_byok": True, "cost_details": {"upstream_inference_cost": 2}}, 2.1, None),
        ({"cost": 0, "cost_details": {"upstream_inference_cost": 0}}, 0, None),
        ({"cost": 0}, LISTED, None),
        ({"cost": 0, "is_byok": True}, LISTED, UNREADABLE),
        *[
            ({"cost": it}, LISTED, UNREADABLE)
            for it in (-1, float("nan"), float("inf"), 10**400, "0.5", True, [1], {})
        ],
        ({"prompt_tokens_details": {"audio_tokens": "many"}}, LISTED, UNREADABLE),
        ({"completion_tokens_details": {"image_tokens": 101}}, LISTED, UNREADABLE),
        ({"prompt_audio_seconds": 9}, LISTED, {"gpt-4o prompt audio seconds": 9}),
        ({"server_tool_use": {"code_runs": 2}}, LISTED, {"gpt-4o code runs": 2}),
        ({"queue_time": 2.5, "completion_tokens_per_sec": 90}, LISTED, None),
    ],
    ids=lambda it: str(it)[:40],
)
def test_what_else_a_usage_says_is_priced_or_listed(bill, more, usd, unpriced):
    assert_billed(bill(chat(TOKENS | more), OWN_CLIENT), usd, unpriced)


def test_the_largest_counts_fill_the_bill_and_do_not_fail_the_request(bill):
    found = bill(chat(dict.fromkeys(TOKENS, 2**53 - 1)), OWN_CLIENT)
    assert found["spent"]["usd"] > 9_000_000


@pytest.mark.parametrize("usage", [None, {"words": 7}, TOKENS | {"prompt_tokens": -1}])
@pytest.mark.parametrize("asker", ["own-client", "model"])
def test_a_reply_without_a_usage_is_listed(bill, asker, usage):
    assert bill(chat(usage), ASKERS[asker])["unpriced"] == {"gpt-4o without usage": 1}


@pytest.mark.parametrize(
    ("asked", "answered", "usd"),
    [("gpt-4o-mini", "gpt-4o", LISTED), ("gpt-4o", "home-made", LISTED)],
)
def test_a_dearer_model_that_answers_is_billed(bill, asked, answered, usd):
    assert_billed(bill(chat(TOKENS, answered), posting("chat/completions", model=asked)), usd)


def test_what_is_unpriced_uses_up_the_dollars_that_its_request_has_reserved(bill):
    usage = {"prompt_tokens": 10, "completion_tokens": 10, "num_sources_used": 2}
    found, without = (bill(chat(it), ASKERS["model"], usd=1, tokens=9000) for it in (usage, None))
    assert_billed(found, 0.000125, {"gpt-4o num sources used": 2})
    assert found["counted"]["usd"] == without["counted"]["usd"] > 0.002
    assert found["counted"]["tokens"] == 20


@pytest.mark.parametrize(
    ("report", "billed", "counted"),
    [({}, 0.5, 0.5), ({"tokens": 1100}, 0, 0.5), ({"usd": 0.1}, 0.1, 0.1)],
)
def test_unpriced_usage_uses_up_a_reservation_unless_the_handler_prices_it(
    bill, report, billed, counted
):
    async def ask(ctx, http):
        async with ctx.reserve(usd=0.5):
            await posting("chat/completions", model="home-made")(ctx, http)
            if report:
                await ctx.spend(**report)

    found = bill(chat(TOKENS, "home-made"), ask, usd=1)
    assert_billed(found, billed, None if "usd" in report else {"home-made": 1})
    assert found["counted"]["usd"] == pytest.approx(counted)


def test_embeddings_without_a_usage_use_up_their_reservation(bill):
    ask = posting("embeddings", model="text-embedding-3-large", input="a" * 400)
    found = bill(replying({"data": []}), ask, tokens=1000)
    assert (found["spent"]["tokens"], found["counted"]["tokens"]) == (100, 418)
    assert found["unpriced"] == {"text-embedding-3-large without usage": 1}


# Gemini


def test_geminis_tokens_are_priced_by_modality(bill):
    usage = {"promptTokenCount": 1000, "candidatesTokenCount": 1100, "totalTokenCount": 2100}
    usage["candidatesTokensDetails"] = [{"modality": "IMAGE", "tokenCount": 1000}]
    ask = posting("models/gemini-2.5-flash-image:generateContent")
    assert_billed(bill(replying({"usageMetadata": usage}), ask), 0.0003 + 0.00025 + 0.03)


@pytest.mark.parametrize("is_streamed", [False, True])
def test_an_interaction_is_billed_and_stopped_at_the_budget(bill, is_streamed):
    usage = {
        "total_input_tokens": 3000, "total_cached_tokens": 1000, "total_output_tokens": 100,
        "total_thought_tokens": 300, "total_tokens": 3400,
        "input_tokens_by_modality": [
            {"modality": "audio", "tokens": 1000}, {"modality": "scent", "tokens": 5},
        ],
        "grounding_tool_count": [{"type": "google_maps", "count": 1}],
    }  # fmt: skip
    whole = {"status": "completed", "usage": usage}
    first = {"event_type": "interaction.created", "interaction": {"status": "in_progress"}}
    last = {"event_type": "interaction.completed", "interaction": whole}
    once = posting("interactions", model="gemini-2.0-flash", input="?", stream=is_streamed)

    async def ask(ctx, http):
        for _ in range(9):
            await once(ctx, http)

    respond = replying(first, last) if is_streamed else replying(whole)
    found = bill(respond, ask, "BudgetExceeded", usd=0.0035)
    unpriced = {"gemini-2.0-flash google maps": 2, "gemini-2.0-flash scent tokens": 10}
    assert_billed(found, 2 * (0.0001 + 0.0007 + 0.000025 + 0.00016), unpriced)


def test_another_services_interactions_are_not_billed(bill):
    assert_billed(bill(replying({"id": "1"}), posting("interactions", agent="Ada")), 0)


# Anthropic

HAIKU = "claude-haiku-4-5"
TURN = {"input_tokens": 1000, "output_tokens": 100}
LONG = {"input_tokens": 10_000, "output_tokens": 1000}


def claude(iteration):
    cached = {"cache_creation_input_tokens": 0, "cache_read_input_tokens": 0}
    iterations = [LONG | iteration, TURN | {"type": "message"}]
    usage = TURN | {"iterations": [each | cached for each in iterations]}
    whole, events = providers.anthropic("whole", providers.WORDS)
    first = events[0]["message"]
    whole["model"] = first["model"] = HAIKU
    whole["usage"], first["usage"] = usage, LONG | {"output_tokens": 1}
    next(it for it in events if it["type"] == "message_delta")["usage"] = usage
    streamed, plain = replying(*events), replying(whole)
    return lambda it: (streamed if json.loads(it.content).get("stream") else plain)(it)


def with_anthropic(_, http):
    client = AsyncAnthropic(base_url=URL, api_key="x", http_client=http)
    return run_agent(AnthropicModel(HAIKU, provider=AnthropicProvider(anthropic_client=client)))


@pytest.mark.parametrize(
    "ask",
    [posting("messages", model=HAIKU, max_tokens=200, stream=it) for it in (False, True)]
    + [with_anthropic],
    ids=["plain", "streamed", "framework"],
)
@pytest.mark.parametrize(
    ("iteration", "usd", "unpriced"),
    [
        ({"type": "compaction"}, 0.015, None),
        ({"type": "advisor_message", "model": "claude-opus-4-5"}, 0.075, None),
        ({"type": "advisor_message", "model": "home-made"}, 0, {"home-made": 1}),
        ({"type": "fallback_message", "model": "claude-opus-4-5"}, 0.075, None),
    ],
    ids=["compaction", "advisor", "unknown-advisor", "fallback"],
)
def test_iterations_are_billed_once_at_their_models_prices(bill, ask, iteration, usd, unpriced):
    found = bill(claude(iteration), ask, tokens=50_000)
    assert_billed(found, 0.0015 + usd, unpriced)
    assert found["spent"]["tokens"] == 12_100


# Background responses


class Later:
    """A provider whose responses are queued, then in progress, and complete from the third poll."""

    def __init__(self):
        self.polls = {}

    def __call__(self, request):
        if request.method == "POST":
            self.polls[named := f"resp_{next(_ids)}"] = 0
        else:
            self.polls[named := request.url.path.rpartition("/")[2]] += 1
        body, _ = providers.responses("whole", providers.WORDS)
        body |= {"id": named, "model": "gpt-4o", "background": True, "usage": TURN}
        if (polls := self.polls[named]) < 3:
            # A usage so far is not the final one.
            usage = TURN | {"output_tokens": 1} if polls == 2 else None
            body |= {"status": "in_progress" if polls else "queued", "output": [], "usage": usage}
        return httpx2.Response(200, json=body)


async def start(http, api="responses"):
    asked = {"model": "gpt-4o", "input": "?", "background": True}
    return f"{URL}/{api}/{(await http.post(f'{URL}/{api}', json=asked)).json()['id']}"


async def poll(http, url, times=5):
    for _ in range(times):
        await http.get(url)


@pytest.mark.parametrize("api", ["responses", "interactions"])
@pytest.mark.parametrize("polls", [0, 2, 3, 6])
def test_a_background_response_is_billed_once_or_listed(bill, api, polls):
    async def ask(_, http):
        await poll(http, await start(http, api), polls)

    listed = (0, {"gpt-4o background response": 1})
    assert_billed(bill(Later(), ask), *((LISTED,) if polls >= 3 else listed))


def test_a_spent_budget_refuses_the_next_response_and_no_poll(bill):
    async def ask(_, http):
        for url in [await start(http), await start(http)]:
            await poll(http, url)
        await start(http)

    assert_billed(bill(Later(), ask, "BudgetExceeded", usd=0.006), 2 * LISTED)


def test_a_background_response_keeps_its_reservation_until_its_usage_arrives(bill):
    provider = Later()

    async def ask(_, http):
        for _ in range(9):
            await poll(http, await start(http))
        for _ in range(9):
            await start(http)

    found = bill(provider, ask, "BudgetExceeded", usd=0.15)
    assert_billed(found, 9 * LISTED, {"gpt-4o background response": 3})
    assert found["counted"]["usd"] == pytest.approx(9 * LISTED + 3 * 0.15 / 4, abs=0.003)


def test_a_later_task_pays_only_if_it_is_the_first_to_fetch_the_usage(bill):
    provider, urls = Later(), []

    async def begin(_, http):
        urls.append(await start(http))

    assert_billed(bill(provider, begin), 0, {"gpt-4o background response": 1})
    assert_billed(bill(provider, lambda _, http: poll(http, urls[0])), LISTED)
    assert_billed(bill(provider, lambda _, http: poll(http, urls[0])), 0)


def test_a_response_that_the_process_has_forgotten_stays_listed(bill, monkeypatch):
    monkeypatch.setattr(background, "REMEMBERED_LIMIT", 2)
    monkeypatch.setattr(background, "_known", background.OrderedDict())

    async def ask(_, http):
        for url in [await start(http) for _ in range(3)]:
            await poll(http, url)

    assert_billed(bill(Later(), ask), 2 * LISTED, {"gpt-4o background response": 1})


def test_a_frameworks_polls_cost_nothing_until_the_usage_arrives(bill):
    def ask(_, http):
        model = OpenAIResponsesModel("gpt-4o", provider=openai_at(http))
        return run_agent(model, openai_background=True)

    found = bill(provider := Later(), ask, usd=1)
    assert_billed(found, LISTED)
    assert (list(provider.polls.values()), found["spent"]["tokens"]) == ([3], 1100)
