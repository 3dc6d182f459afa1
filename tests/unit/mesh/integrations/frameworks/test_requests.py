"""Requests of all three frameworks: limits, answers that are cut off or unusable, and retries."""

import json

import pytest
from pydantic import BaseModel

from mesh import Context
from mesh.agent.process.execution import end_with_error
from mesh.integrations.durable import units
from mesh.integrations.durable.clients import lengths_of
from mesh.integrations.durable.failures import status_of
from mesh.models import ModelRefused
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.scripted_model import Reply
from tests.unit.mesh.integrations.frameworks.endpoints import FRAMEWORKS

pytestmark = pytest.mark.parametrize("ask", FRAMEWORKS)
LENGTHS = ("max_tokens", "max_completion_tokens")


@pytest.fixture
def budget(monkeypatch):
    """A budget that grants every reservation. Real peers count, in `test_on_peers`."""

    async def granted():
        pass

    monkeypatch.setattr(Context, "budget", {"tokens": 4000})
    monkeypatch.setattr(Context, "_reserving", lambda *_: granted)
    monkeypatch.setattr(Context, "_on_loop", lambda ctx, wait: wait())
    yield
    lengths_of.cache_clear()  # a later endpoint may get the same port


@pytest.fixture
def pauses(monkeypatch):
    seconds = []

    async def sleep(pause):
        seconds.append(pause)

    monkeypatch.setattr(units, "sleep", sleep)
    return seconds


def in_turn(*replies):
    left = list(replies)
    return lambda body: left.pop(0)


def limits(body):
    return {name: body[name] for name in LENGTHS if body.get(name)}


@pytest.mark.parametrize("own", [None, 50])
def test_a_budget_sends_its_limit_in_both_fields(ask, model, budget, own):
    model.script = ["fine"]
    assert Workflow(lambda ctx: ask(model.url, own)).run() == "fine"
    assert [*map(limits, model.requests)] == [dict.fromkeys(LENGTHS, own or 1000)]


def test_without_a_budget_the_request_is_left_alone(ask, model):
    model.script = ["fine"]
    Workflow(lambda ctx: ask(model.url, 50)).run()
    assert [len(limits(body)) for body in model.requests] == [1]


@pytest.mark.parametrize(("refused", "taken"), [LENGTHS, LENGTHS[::-1]])
def test_a_field_that_the_endpoint_rejects_is_left_out_from_then_on(
    ask, model, budget, refused, taken
):
    complaint = Reply(f"{refused} is not supported, use {taken}", status=400)
    model.script = lambda body: complaint if refused in body else "fine"
    assert Workflow(lambda ctx: ask(model.url)).run() == "fine"
    model.requests.clear()
    assert Workflow(lambda ctx: ask(model.url)).run() == "fine"
    assert [*map(limits, model.requests)] == [{taken: 1000}]


def test_an_endpoint_that_ignores_the_limit_is_refused_under_a_budget(ask, model, budget):
    model.script = [Reply("long", usage=(10, 9000))]
    for _ in range(2):
        with pytest.raises(ModelRefused, match="ignored the limit"):
            Workflow(lambda ctx: ask(model.url)).run()
    assert len(model.requests) == 1


def test_an_answer_that_the_budget_cut_off_is_an_error_in_each_replay(ask, model, budget):
    model.script = [Reply("The answer is", finish="length")]
    workflow = Workflow(lambda ctx: ask(model.url))
    for _ in range(2):
        with pytest.raises(ModelRefused, match="cut off at 1000 tokens"):
            workflow.run()
    assert len(model.requests) == 1


@pytest.mark.parametrize("finish", ["length", "content_filter"])
def test_an_answer_that_the_endpoint_cut_off_is_an_error(ask, model, finish):
    model.script = [Reply("The answer is", finish=finish)]
    with pytest.raises(ModelRefused, match="cut"):
        Workflow(lambda ctx: ask(model.url)).run()


def test_the_callers_own_limit_may_shorten_an_answer_but_not_to_nothing(ask, model):
    model.script = ["one two three"]
    assert Workflow(lambda ctx: ask(model.url, 2)).run() == "one two"
    model.script = [Reply("", finish="length")]
    with pytest.raises(Exception, match=r"length|token limit"):
        Workflow(lambda ctx: ask(model.url, 2)).run()


def test_an_answer_that_the_provider_aborted_is_requested_again(ask, model, pauses):
    model.script = in_turn(Reply("It is", finish="insufficient_system_resource"), "It is 4")
    assert Workflow(lambda ctx: ask(model.url)).run() == "It is 4"


@pytest.mark.parametrize("headers", [{"retry-after": "40"}, {"retry-after-ms": "40000"}])
def test_a_retry_waits_as_long_as_the_provider_asks(ask, model, pauses, headers):
    model.script = in_turn(Reply("later", status=429, headers=headers), "fine")
    assert Workflow(lambda ctx: ask(model.url)).run() == "fine"
    assert pauses == [40]


def test_too_long_a_wait_is_an_error_that_replays_with_its_attributes(ask, model, pauses):
    wait = str(units.RETRY_AFTER_LIMIT_S + 1)
    model.script = [Reply("later", status=429, headers={"retry-after": wait})]
    workflow, seen = Workflow(lambda ctx: ask(model.url)), []
    workflow.provider_wait = 0  # A node's request would wait where it is.
    for _ in range(2):
        with pytest.raises(Exception, match="later") as caught:
            workflow.run()
        error = caught.value
        response = getattr(error, "response", None) or error.__cause__.response
        seen.append(
            (type(error), status_of(error), response.headers["retry-after"], response.json())
        )
        assert end_with_error(1, 0, error).retry_after_ms == 0, "a retry only replays it"
    assert seen[0] == seen[1]
    assert (len(model.requests), pauses) == (1, [])


class Sum(BaseModel):
    total: int


def test_a_retry_asks_again_for_an_answer_that_did_not_parse(ask, model):
    model.script = in_turn("oops", "oops again", json.dumps({"total": 4}))
    workflow = Workflow(lambda ctx: ask(model.url, output=Sum))
    for _ in range(2):
        with pytest.raises(Exception, match=r"JSON|Expecting value|retries"):
            workflow.run()
    assert workflow.run() == workflow.run() == Sum(total=4)
    assert len(model.requests) == 3


def test_a_failure_that_the_handler_acted_on_stays_until_it_is_redriven(ask, model):
    model.script = in_turn("oops", json.dumps({"total": 4}))

    async def body(ctx):
        try:
            return await ask(model.url, output=Sum)
        except Exception as error:  # noqa: BLE001
            return type(error)
        finally:
            await ctx.now()

    workflow = Workflow(body)
    kind = workflow.run()
    assert issubclass(kind, Exception)
    assert workflow.run() is kind
    assert len(model.requests) == 1
    workflow.redrive()
    assert workflow.run() == workflow.run() == Sum(total=4)
