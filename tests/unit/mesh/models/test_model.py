"""A model at an endpoint, outside any mesh."""

import asyncio
import socket
import subprocess
import sys
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import jsonschema_rs
import pydantic
import pytest
import trio

from mesh import Backoff, RetryAfter
from mesh.models import Model, ModelFailed, ModelRefused, NoModel, Usage
from mesh.models.bounds import DEFAULT_MAX_TOKENS, IMAGE_TOKENS, answer_bound, prompt_bound
from mesh.models.exchange import ANSWER_LIMIT
from tests.support.frameworks.scripted_model import Reply, ScriptedModel

BUSY = Reply("slow down", status=429, headers={"Retry-After": "0"})


@dataclass
class Tide:
    port: str
    metres: float


class Port(pydantic.BaseModel):
    name: str
    berths: int = 1


class Ebb(pydantic.BaseModel):
    kind: Literal["ebb"]


class Flow(pydantic.BaseModel):
    kind: Literal["flow"]


class Turn(pydantic.BaseModel):
    last: Ebb = pydantic.Field(description="The one before.")
    now: Ebb | Flow = pydantic.Field(discriminator="kind")


class River(pydantic.BaseModel):
    branches: list[Annotated["River", pydantic.Field(description="A branch.")]]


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
        (dict[str, Any], {"value": {"a": 1}}, {"a": 1}, False),
        (tuple[int, int], {"value": [1, 2]}, (1, 2), False),
        (set[int], {"value": [1]}, {1}, False),
        (River, {"branches": [{"branches": []}]}, River(branches=[{"branches": []}]), False),
    ],
)
def test_an_answer_has_the_type_asked_for(kind, said, value, strict):
    with in_turn("Gladly!", {"other": 1}, said) as server:
        assert Model("m", url=server.url).ask_sync("?", type=kind) == value
    sent = server.requests[0]["response_format"]["json_schema"]
    assert (sent["schema"]["type"], sent["strict"]) == ("object", strict)
    assert jsonschema_rs.is_valid(sent["schema"], said)
    assert not jsonschema_rs.is_valid(sent["schema"], {**said, "other": 1})


def test_a_strict_schema_has_the_form_that_the_openai_package_gives_it(use):
    with in_turn({"last": {"kind": "ebb"}, "now": {"kind": "flow"}}) as server:
        assert use(Model("m", url=server.url), "ask", "?", type=Turn).now == Flow(kind="flow")
    sent = server.requests[0]["response_format"]["json_schema"]
    last, now = sent["schema"]["properties"].values()
    assert (sent["strict"], "$ref" in last, "oneOf" in now) == (True, False, False)


@pytest.mark.parametrize(
    "form", ["{}", "```json\n{}\n```", "<think>Is it {{}}?</think>\n{}", "Hm.</think>```{}```"]
)
def test_json_is_read_in_a_fence_and_after_reasoning(form):
    with in_turn(form.format('{"value": ["</think>"]}')) as server:
        assert Model("m", url=server.url).ask_sync("?", type=list[str]) == ["</think>"]


def completion(content, **usage):
    return Reply(raw={"choices": [{"message": {"content": content}}], "usage": usage})


def chunk(content, finish=None, **more):
    return {"choices": [{"delta": {"content": content}, "finish_reason": finish}], **more}


@pytest.mark.parametrize(
    ("reply", "tokens"),
    [
        (completion([{"type": "thinking", "thinking": []}, {"type": "text", "text": "a"}]), None),
        (completion("a", prompt_tokens=3, completion_tokens=2, total_tokens=None), 5),
        (completion("a", prompt_tokens=3, completion_tokens=None, total_tokens=9), 9),
        (completion("a", prompt_tokens=3, completion_tokens=None), None),
        (completion("a", prompt_tokens="many", completion_tokens=-1), None),
        (Reply("a", finish="eos", usage=(1, 1)), 2),
    ],
)
def test_an_answer_is_read_in_the_forms_that_servers_send(reply, tokens):
    with in_turn(reply) as server:
        read = Model("m", url=server.url, retries=0).reply_sync("?")
    assert (read.value, None if read.usage.is_estimate else read.usage.tokens) == ("a", tokens)


@pytest.mark.parametrize(
    ("raw", "text"),
    [
        ([chunk("a\u2028b\x85c", "stop")], "a\u2028b\x85c"),
        ([chunk("a"), ": waiting", "event: ping", chunk("b"), "data: [DONE]"], "ab"),
        (['data: {"choices":\ndata: [{"delta": {"content": "a"}}]}', "data: [DONE]"], "a"),
        ([chunk([{"type": "thinking", "text": "hm"}]), chunk([{"text": "a"}], "stop")], "a"),
        ([r'data: {"choices": [{"delta": {"content": "a\ud83c"}}]}', "data: [DONE]"], "a?"),
        (completion("a").raw, "a"),
    ],
)
def test_a_stream_is_read_in_the_forms_that_servers_send(use, raw, text):
    with in_turn(Reply(raw=raw)) as server:
        assert "".join(use(Model("m", url=server.url, retries=0), "stream", "?")) == text


@pytest.mark.parametrize(
    ("raw", "error", "words", "requests"),
    [
        ([chunk("", "error", error={"code": 400, "message": "big"})], ModelRefused, "400: big", 1),
        ([{"error": {"type": "invalid_request_error", "message": "no"}}], ModelRefused, ": no", 1),
        ([{"choices": [{"error": {"code": 502, "message": "gone"}}]}], ModelFailed, "gone", 2),
        ([chunk("a"), {"error": "overloaded"}], ModelFailed, "overloaded", 1),
        ({"error": {"code": "401", "message": "who?"}}, ModelRefused, "Check the key", 1),
        ({"object": "error", "code": 400, "message": "long"}, ModelRefused, "400: long", 1),
        (["data: [DONE]"], ModelFailed, "broke off", 2),
    ],
)  # fmt: skip
def test_an_error_inside_a_200_keeps_its_text_and_its_meaning(use, raw, error, words, requests):
    with ScriptedModel([Reply(raw=raw)]) as server, pytest.raises(error, match=words):
        use(Model("m", url=server.url, retries=1), "stream", "?")
    assert len(server.requests) == requests


@pytest.mark.parametrize("method", ["ask", "stream"])
@pytest.mark.parametrize(
    ("reply", "how", "error", "words"),
    [
        (Reply("It is", finish="length"), {}, ModelRefused, "the endpoint's own limit"),
        (Reply("It is", finish="model_length"), {"max_tokens": 9}, ModelRefused, "own limit"),
        (Reply("", finish="length"), {"max_tokens": 9}, ModelRefused, "at 9 tokens"),
        (Reply("<think>So it is"), {"max_tokens": 2}, ModelRefused, "raise max_tokens"),
        (Reply("It is", finish="abort"), {"max_tokens": 9}, ModelFailed, "broke off.*abort"),
        (Reply("It is", finish="insufficient_system_resource"), {}, ModelFailed, "broke off"),
    ],
)
def test_an_answer_that_was_cut_off_is_an_error(use, method, reply, how, error, words):
    with in_turn(reply) as server, pytest.raises(error, match=words):
        use(Model("m", url=server.url, retries=0), method, "?", **how)


def test_a_caller_who_limits_a_text_gets_its_beginning():
    with in_turn("a b c") as server:
        reply = Model("m", url=server.url).reply_sync("?", max_tokens=2)
    assert (reply.value, reply.finish) == ("a b", "length")


def test_a_rejected_length_field_is_replaced_and_not_sent_again():
    def newer_model(body):
        return Reply("Use max_completion_tokens", status=400) if "max_tokens" in body else "a b c"

    with ScriptedModel(newer_model) as server:
        model = Model("m", url=server.url, retries=0, max_tokens=2)
        assert [model.ask_sync("?"), model.ask_sync("?")] == ["a b", "a b"]
    assert len(server.requests) == 3


def test_the_extra_arguments_of_the_openai_package_work(use):
    with in_turn("a") as server:
        model = Model(
            "m", url=server.url, extra_body={"top_k": 3, "min_p": 0}, extra_query={"version": "1"}
        )
        use(model, "ask", "?", extra_body={"top_k": 4}, extra_headers={"User-Agent": "tides"})
    messages = [{"role": "user", "content": "?"}]
    assert server.requests == [{"model": "m", "messages": messages, "top_k": 4, "min_p": 0}]
    assert (server.headers[0]["user-agent"], server.queries) == ("tides", ["version=1"])


def test_headers_from_the_environment_go_only_to_the_endpoint_they_are_for(use, monkeypatch):
    monkeypatch.setenv("OPENAI_ORG_ID", "private-org")
    monkeypatch.setenv("OPENAI_PROJECT_ID", "private-project")
    monkeypatch.setenv("OPENAI_ADMIN_KEY", "private-admin")
    monkeypatch.setenv("OPENAI_CUSTOM_HEADERS", "X-Key: private\nAuthorization: Bearer private")
    with ScriptedModel(["a"]) as server:
        use(Model("m", url=server.url), "ask", "?")
        monkeypatch.setenv("OPENAI_BASE_URL", server.url)
        use(Model("m", url=server.url), "ask", "?")
    stranger, meant = server.headers
    assert "private" not in str(stranger)
    assert (meant["x-key"], meant["openai-organization"]) == ("private", "private-org")


@pytest.mark.parametrize("header", [{"retry-after-ms": "90000"}, {"Retry-After": "90"}])
def test_a_long_wait_that_the_endpoint_asks_for_is_left_to_the_mesh(header):
    with in_turn(Reply("", status=429, headers=header)) as server, pytest.raises(RetryAfter) as e:
        Model("m", url=server.url).ask_sync("?")
    assert e.value.seconds == 90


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


def test_usage_that_is_not_told_is_estimated():
    with in_turn(Reply("At six.", usage=False)) as server:
        usage = Model("m", url=server.url).reply_sync("When?", max_tokens=50).usage
    assert usage == Usage(5, 1, 0, is_estimate=True)


@pytest.mark.parametrize(
    ("how", "words"),
    [
        ({"url": "localhost:8080"}, "not an endpoint URL"),
        ({"url": ""}, "not an endpoint URL"),
        ({"url": "http://me:word@localhost"}, "use secret= instead"),
        ({"secret": "openai"}, "needs url="),
        ({"api_key": "sk"}, "name a secret"),
        ({"prices": 3}, "million tokens"),
        ({"prices": (1, -1)}, "million tokens"),
        ({"max_tokens": 0}, "at least 1"),
        ({"rate": "often"}, "not a valid rate"),
        ({"n": 3}, "once for each"),
        ({"extra_body": {"n": 3}}, "once for each"),
        ({"extra_body": {"max_tokens": -1}}, "at least 1"),
        ({"extra_headers": "X-Key: a"}, "must be a mapping"),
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
