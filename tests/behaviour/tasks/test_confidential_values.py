"""Sensitive values belong to their run, and no secret leaves a handler."""

from datetime import UTC, date, datetime
from typing import Annotated, Any

import pytest

from mesh import Agent, Context, Refused, Sensitive, TaskFailed
from mesh.local.blob_requests import PIECE
from mesh.testing import LocalMesh

SECRET = "sk-7f3a9c1e55d2b8e04a6d"
Word = Annotated[str, Sensitive]
agent = Agent("confidential")
desk = agent.actor("desk", key="name")
WAYS = {
    "value": lambda ctx, url: ctx.board.put("last/url", url),
    "bytes": lambda ctx, url: ctx.board.put("last/url", url.encode()),
    "key": lambda ctx, url: ctx.board.put(url, 1),
    "blob": lambda ctx, url: ctx.blobs.put(url.encode()),
    "seam": lambda ctx, url: ctx.blobs.put(bytes(PIECE - 20) + url.encode()),
    "input": lambda ctx, url: ctx.call("say", text=url),
    "tag": lambda ctx, url: ctx.options(tags={"url": url}).call("say", text=""),
    "exclusive": lambda ctx, url: ctx.options(exclusive=url).call("say", text=""),
    "option": lambda ctx, url: ctx.ask("Which?", options=[url]),
    "default": lambda ctx, url: ctx.ask("Which?", default=url, timeout=1),
    "role": lambda ctx, url: ctx.ask("Which?", who=url),
    "name": lambda ctx, url: ctx.options(name=url).sleep(1),
    "message": lambda ctx, url: ctx.receive(url),
    "vote": lambda ctx, url: ctx.decide("say", {"text": url}),
}


@agent.skill
def say(text: str) -> str:
    return text


@agent.skill(retries=0)
def pay(ctx: Context, password: Word, card: Annotated[dict, Sensitive]) -> str:
    return ctx.ask_sync(f"Is {password} right for {card['cvv']}?")


@agent.skill
def issue() -> Word:
    return "k1"


@agent.workflow(retries=0)
async def collect(ctx: Context) -> None:
    await ctx.ask(f"{await ctx.call(issue)} and {await ctx.receive('code', type=Word)}")


@agent.workflow(retries=0, strict=True)
async def leak(ctx: Context, way: str) -> Any:
    url = f"urls/?key={ctx.secret('confidential')}&a"
    if way == "state":
        return ctx.go_on({"next": url})
    try:
        await WAYS[way](ctx, url)
    except Refused as refused:
        await ctx.sleep(600)  # The replay after this has to meet the same refusal.
        return [refused.kind, refused.message]


@desk.handler
async def file(ctx: Context, name: str) -> None:
    await ctx.memory.set(ctx.secret("confidential"), 1)


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setenv("MESH_SECRET_CONFIDENTIAL", SECRET)
    with LocalMesh(agents=[agent], peers=1) as mesh:
        yield mesh.client


def question_of(client, run):
    with pytest.raises(TimeoutError):
        run.result(5)
    return client.questions()[0]


def test_a_sensitive_input_is_masked_for_its_run_and_has_no_effect_on_another(client):
    run = client.submit("pay", password="password", card={"number": "4000123412", "cvv": 123})
    asked = question_of(client, run)
    assert asked["question"] == "Is [sensitive password] right for [sensitive card]?"
    text = "Your password, number 4000123412"
    assert client.call("say", text=text) == text
    client.answer(asked["id"], "Order number 123")
    assert run.result() == "Order number 123", "field names and short values may be chance"


def test_a_run_cannot_return_its_own_sensitive_input_unmarked(client):
    run = client.submit("pay", password="password", card={"cvv": 123})
    client.answer(question_of(client, run)["id"], "password")
    assert run.outcome().error.kind == "SecretInResult"


def test_sensitive_results_and_messages_are_masked_for_the_run_that_gets_them(client):
    run = client.submit("collect")
    client.send(run.id, "code", "0815")
    assert question_of(client, run)["question"] == "[sensitive value] and [sensitive value]"


@pytest.mark.parametrize(
    ("kind", "value", "telling"),
    [
        (str, "zq", "zq"),
        (int, 8642, "8642"),
        (bool, True, "True"),
        (bytes, b"\xffzq-key", "zq"),
        (date, date(1987, 6, 5), "1987"),
        (datetime, datetime(1987, 6, 5, tzinfo=UTC), "1987"),
        (list[str], [f"zq-{number}" for number in range(500)], "zq"),
        (dict[str, int], {"zq@example.org": 1}, "zq"),
        (str, "".join(f"zq{number}" for number in range(50_000)), "zq"),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_value_of_any_length_or_shape_is_masked(kind, value, telling):
    own = Agent("shapes")

    @own.skill(retries=0)
    def fail(given: Annotated[kind, Sensitive]) -> None:
        raise ValueError(f"{given} or {given!r}")

    with LocalMesh(agents=[own], peers=1) as mesh, pytest.raises(TaskFailed) as caught:
        mesh.client.call("fail", given=value)
    assert "[sensitive given]" in caught.value.message
    assert telling not in caught.value.message.partition("Traceback")[0]


@pytest.mark.parametrize("way", WAYS)
def test_a_request_with_a_secret_is_refused_in_every_replay(client, way):
    run = client.submit("leak", way=way)
    kind, message = run.result(2000)
    assert kind == "SecretInInput"
    assert "[secret confidential]" in message
    assert SECRET not in repr([client.steps(run.id), client.why(run.id)])


def test_undo_steps_after_a_refused_question_are_found(monkeypatch):
    monkeypatch.setenv("MESH_SECRET_CONFIDENTIAL", SECRET)
    own, undone = Agent("undoing"), []

    def undo() -> None:
        undone.append(True)

    @own.workflow(strict=True)
    async def book(ctx: Context) -> None:
        with pytest.raises(Refused):
            await ctx.ask("Which?", options=[ctx.secret("confidential")])
        await ctx.now()
        ctx.compensate(undo)
        await ctx.ask("Well?")

    with LocalMesh(agents=[own], peers=1) as mesh:
        run = mesh.client.submit("book")
        with pytest.raises(TimeoutError):
            run.result(300)
        run.cancel()
        run.outcome(300)
    assert undone == [True]


def test_the_end_of_an_attempt_carries_no_secret(client):
    assert client.submit("leak", way="state").outcome(60).error.kind == "SecretInResult"
    turn = client.submit(file, name="a")
    assert "[secret confidential]" in turn.outcome(60).error.message
    assert SECRET not in repr(client.steps(turn.id))
