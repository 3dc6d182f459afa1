"""A model at an endpoint, outside any mesh."""

import asyncio
import socket
import subprocess
import sys
from dataclasses import dataclass

import jsonschema_rs
import pydantic
import pytest
import trio

from mesh import Backoff, RetryAfter
from mesh.models import Model, ModelFailed, ModelRefused, NoModel, Usage
from mesh.models.bounds import DEFAULT_MAX_TOKENS, IMAGE_TOKENS, answer_bound, prompt_bound
from mesh.models.exchange import ANSWER_LIMIT
from tests.models.scripted import Reply, ScriptedModel

BUSY = Reply("slow down", status=429, headers={"Retry-After": "0"})


@dataclass
class Tide:
    port: str
    metres: float


class Port(pydantic.BaseModel):
    name: str
    berths: int = 1


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr("mesh.models.exchange.BACKOFF", Backoff(first=0.001))


@pytest.fixture(params=["thread", "asyncio", "trio"])
def use(request):
    """Calls a method of a model in each of the three ways."""

    def call(model, method, prompt, **how):
        async def awaited():
            made = getattr(model, method)(prompt, **how)
            return [part async for part in made] if method == "stream" else await made

        if request.param == "thread":
            made = getattr(model, f"{method}_sync")(prompt, **how)
            return list(made) if method == "stream" else made
        return trio.run(awaited) if request.param == "trio" else asyncio.run(awaited())

    return call


def in_turn(*replies):
    left = list(replies)
    return ScriptedModel(lambda _: left.pop(0))


def test_a_reply_has_its_text_and_its_cost(use):
    with in_turn(Reply("At six.", usage=(1000, 500))) as server:
        model = Model("m", url=server.url, prices=(2, 8), system="Be brief.", seed=1, top_k=2)
        reply = use(model, "reply", "When?", seed=None, top_k=3)
    assert (reply.value, reply.usage) == ("At six.", Usage(1000, 500, pytest.approx(0.006)))
    messages = [{"role": "system", "content": "Be brief."}, {"role": "user", "content": "When?"}]
    assert server.requests == [{"model": "m", "messages": messages, "top_k": 3}]


def test_a_stream_is_tried_again_only_before_its_first_part(use):
    cut = [Reply("a b c", breaks_after=words) for words in (0, 2)]
    with in_turn(BUSY, cut[0], "a b c", cut[1]) as server:
        model = Model("m", url=server.url)
        assert use(model, "stream", "?") == ["a", " b", " c"]
        with pytest.raises(ModelFailed, match="broke off"):
            use(model, "stream", "?")
    assert len(server.requests) == 4


@pytest.mark.parametrize(
    ("kind", "said", "value", "strict"),
    [
        (Tide, {"port": "Hull", "metres": 7}, Tide("Hull", 7), True),
        (list[Tide], {"value": [{"port": "Hull", "metres": 7}]}, [Tide("Hull", 7)], True),
        (bool, {"value": False}, False, True),
        (Port, {"name": "Hull"}, Port(name="Hull"), False),
        (dict[str, int], {"value": {"a": 1}}, {"a": 1}, False),
    ],
)
def test_an_answer_has_the_type_asked_for(kind, said, value, strict):
    with in_turn("Gladly!", {"other": 1}, said) as server:
        assert Model("m", url=server.url).ask_sync("?", type=kind) == value
    sent = server.requests[0]["response_format"]["json_schema"]
    assert (sent["schema"]["type"], sent["strict"]) == ("object", strict)
    assert jsonschema_rs.is_valid(sent["schema"], said)
    assert not jsonschema_rs.is_valid(sent["schema"], {**said, "other": 1})


def test_json_in_a_fence_is_read():
    with in_turn('```json\n{"value": 3}\n```') as server:
        assert Model("m", url=server.url).ask_sync("?", type=int) == 3


@pytest.mark.parametrize(
    ("reply", "error", "words", "requests"),
    [
        (BUSY, RetryAfter, "429: slow down", 3),
        (Reply("", status=429, headers={"Retry-After": "inf"}), RetryAfter, "429", 1),
        (
            Reply("", status=503, headers={"Retry-After": "Fri, 01 Jan 2100 00:00:00 GMT"}),
            RetryAfter, "503", 1,
        ),
        (Reply("o" * 9000, status=500), ModelFailed, "500: o{500}$", 3),
        (Reply("no such model", status=404), ModelRefused, "Check the model's name", 1),
        (Reply("odd", status=202), ModelFailed, "no chat completion", 3),
        (Reply('{"val', finish="length"), ModelRefused, "raise max_tokens", 1),
        (Reply(finish="content_filter"), ModelRefused, "declined", 1),
        (Reply("x" * (ANSWER_LIMIT + 1)), ModelRefused, "is over", 1),
        (Reply("three"), ModelFailed, "does not fit the type", 3),
    ],
)  # fmt: skip
def test_only_what_may_pass_is_tried_again(reply, error, words, requests):
    with ScriptedModel([reply]) as server, pytest.raises(error, match=words):
        Model("m", url=server.url, retries=2).ask_sync("?", type=int)
    assert len(server.requests) == requests


def test_an_endpoint_that_is_away_or_silent_is_named(use):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}/v1"
        with pytest.raises(ModelFailed, match=f"{url} cannot be reached"):
            use(Model("m", url=url, retries=0), "ask", "?")
        closed.listen()
        with pytest.raises(ModelFailed, match="Timeout"):
            use(Model("m", url=url, retries=0, timeout=0.1), "ask", "?")


def test_only_the_key_that_was_named_is_sent_and_none_is_shown(monkeypatch):
    monkeypatch.setenv("OPENAI_API_KEY", "sk-the-right-one")
    monkeypatch.setenv("MESH_SECRET_RIGHT", "sk-the-right-one")
    monkeypatch.setenv("MESH_SECRET_WRONG", "sk-the-wrong-one")
    with ScriptedModel(["yes"], key="sk-the-right-one") as server:
        assert Model("m", url=server.url, secret="right").ask_sync("?") == "yes"
        with pytest.raises(ModelRefused, match=r"Bearer \[secret wrong\]"):
            Model("m", url=server.url, secret="wrong").ask_sync("?")
        with pytest.raises(ModelRefused, match="Bearer none"):
            Model("m", url=server.url).ask_sync("?")


def test_usage_that_is_not_told_is_counted_at_its_most():
    with in_turn(Reply("At six.", usage=False)) as server:
        usage = Model("m", url=server.url).reply_sync("When?", max_tokens=50).usage
    assert usage == Usage(prompt_bound(server.requests[0]["messages"]), 50, 0, is_estimate=True)


@pytest.mark.parametrize(
    ("how", "words"),
    [
        ({"url": "localhost:8080"}, "no URL"),
        ({"url": ""}, "no URL"),
        ({"url": "http://me:word@localhost"}, "name a secret"),
        ({"secret": "openai"}, "give its url"),
        ({"api_key": "sk"}, "name a secret"),
        ({"prices": 3}, "million tokens"),
        ({"prices": (1, -1)}, "million tokens"),
        ({"max_tokens": 0}, "1 at least"),
        ({"rate": "often"}, "no rate"),
        ({"n": 3}, "once for each"),
    ],
)
def test_what_makes_no_sense_is_refused_at_once(how, words):
    with pytest.raises((TypeError, ValueError), match=words):
        Model("m", **how)


def test_extras_are_needed_at_the_first_request_only(monkeypatch):
    code = "import sys, mesh.models as m; m.Model(); print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert not {"openai", "numpy", "gguf", "huggingface_hub", "xllamacpp"} & set(loaded)
    monkeypatch.setitem(sys.modules, "xllamacpp", None)
    with pytest.raises(NoModel, match=r"pip install 'stigmesh\[local-models\]'"):
        Model().ask_sync("?")


def test_bounds_cover_images_and_leave_room_in_a_budget():
    assert prompt_bound([{"content": [{"type": "image_url", "image_url": "u"}]}]) > IMAGE_TOKENS
    assert answer_bound({"tokens": 1e9}) == DEFAULT_MAX_TOKENS
    assert answer_bound({"tokens": 2000}) == 500
    assert answer_bound({"tokens": 2000, "usd": 100}, usd_per_token=0.5) == 50
