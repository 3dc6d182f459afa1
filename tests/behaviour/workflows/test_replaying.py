"""Histories that were exported from a mesh are replayed against other code."""

import asyncio
import json
import stat
from typing import Annotated

import anyio
import pytest
import trio

from mesh import Agent, Context, NoRetry, Refused, Sensitive, StepFailed
from mesh.agent.replay import comparison as replaying
from mesh.integrations.durable import units
from mesh.local import run_history
from mesh.local.api import async_exports
from mesh.local.generated import exports
from mesh.testing import BadHistory, LocalMesh, ReplayMismatch, RunHistory, replay
from protocols.tasks.operations import export as pages

effects = []


def price(item: str) -> int:
    effects.append(item)
    return len(item)


def broken() -> None:
    raise NoRetry("out of stock")


def agent_of(body, **options):
    """An agent whose workflow `order` runs `body`."""
    agent = Agent("shop", loop=options.pop("loop", "asyncio"))

    @agent.skill
    async def double(number: int) -> int:
        effects.append(number)
        return 2 * number

    @agent.workflow(**options)
    async def order(ctx: Context, item: str) -> object:
        return await body(ctx, item)

    return agent


def recorded(body, answer=None, **options):
    """The history of a run of `body`, once it waits, or has ended after an answer."""
    with LocalMesh(agents=agent_of(body), seed=1) as mesh:
        run = mesh.client.options(**options).submit("order", item="tea")
        mesh.run(30)
        if answer is not None:
            mesh.answer(mesh.questions()[0]["id"], answer)
            run.outcome()
        history = mesh.connect("peer-3").export(run.id)
    effects.clear()
    return history


def differences(history, body, **options):
    with pytest.raises(ReplayMismatch) as caught:
        replay(history, agent_of(body, **options))
    assert effects == []
    assert all(difference in str(caught.value) for difference in caught.value.report.differences)
    return " | ".join(caught.value.report.differences)


async def original(ctx, item, text="Ship it?", number=None):
    cents = await ctx.step(price, item)
    total = await ctx.call("double", number=number or cents)
    return [total, await ctx.ask(text)]


@pytest.fixture(scope="module")
def waiting():
    return recorded(original)


@pytest.fixture(scope="module")
def finished():
    return recorded(original, "yes")


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_the_same_code_replays_and_starts_nothing(waiting, finished, loop):
    agent = agent_of(original, version="2", loop=loop)
    report = replay(waiting, agent)
    assert (report.outcome, report.steps, report.differences) == ("waiting", 3, ())
    assert (report.recorded_version, report.version) == ("1", "2")
    report = replay(finished, agent)
    assert (report.outcome, report.result) == ("returned", [6, "yes"])
    assert effects == []


@pytest.mark.parametrize("run", [lambda main: asyncio.run(main()), trio.run])
def test_an_async_test_replays_a_function(finished, run):
    async def main():
        return replay(finished, agent_of(original).skills["order", "1"].function)

    assert run(main).result == [6, "yes"]


def test_a_step_may_be_added_where_a_waiting_run_has_not_been(waiting, finished):
    async def longer(ctx, item):
        return [await original(ctx, item), await ctx.step(price, "wrapping")]

    assert replay(waiting, agent_of(longer)).outcome == "waiting"
    assert "the recorded run returned [6, 'yes']" in differences(finished, longer)


async def other_question(ctx, item):
    return await original(ctx, item, text="Burn it?")


async def other_step(ctx, item):
    return await ctx.step(len, item)


async def other_arguments(ctx, item):
    return await original(ctx, "coffee", number=9)


async def shorter(ctx, item):
    return await ctx.step(price, item)


async def named_step_first(ctx, item):
    await ctx.options(name="check").step(len, item)
    return await original(ctx, item)


async def raising(ctx, item):
    await ctx.step(price, item)
    return {}["total"]


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("body", "sides"),
    [
        (other_question, ["Burn it?", "Ship it?"]),
        (other_step, ["len", "price"]),
        (other_arguments, ['price("coffee")', 'price("tea")', "double with another number"]),
        (shorter, ["no longer asks", "a call of double", "Ship it?"]),
        (named_step_first, ['price("tea") at place 1', "place :check", "len"]),
        (raising, ["raises KeyError", "was waiting"]),
    ],
)
def test_every_difference_names_both_sides(waiting, body, sides, strict):
    said = differences(waiting, body, strict=strict)
    assert [side for side in sides if side not in said] == []


def test_a_finished_run_must_return_the_same(finished):
    async def as_float(ctx, item):
        total, answer = await original(ctx, item)
        return [float(total), answer]

    said = differences(finished, as_float)
    assert said == "the workflow returns [6.0, 'yes'], and the recorded run returned [6, 'yes']"


def test_a_failed_run_must_raise_the_same():
    async def failing(ctx, item):
        await ctx.step(broken)

    async def catching(ctx, item):
        with pytest.raises(StepFailed):
            await ctx.step(broken)

    history = recorded(failing)
    assert replay(history, agent_of(failing)).outcome == "raised"
    assert "returns None, and the recorded run raised StepFailed" in differences(history, catching)


def test_an_input_that_the_new_code_refuses_is_a_difference(waiting):
    @Agent("shop").workflow
    async def order(ctx: Context, item: int) -> None: ...

    with pytest.raises(ReplayMismatch, match="InvalidInput"):
        replay(waiting, order)


async def racing(ctx, item):
    winner = await ctx.first(ctx.receive("stop"), ctx.sleep(8), ctx.sleep(100))
    both = await ctx.gather(ctx.map("double", [{"number": 1}, {"number": 2}]), ctx.now())
    return [list(winner), both, ctx.random.random(), await ctx.ask("Ship it?")]


async def continuing(ctx, item):
    if ctx.state is None:
        return ctx.go_on({"cents": await ctx.step(price, item)})
    return [ctx.state["cents"], ctx.random.random(), await ctx.ask("Ship it?")]


async def sharing(ctx, item):
    await ctx.board.put("item", item)
    blob = await ctx.blobs.put(bytes(range(256)) * 5000)
    size = len(await ctx.blobs.get(blob))
    return [await ctx.board.get("item"), size, await ctx.ask("Ship it?")]


async def fresh(ctx, item):
    doubled = await ctx.options(fresh=True).call("double", number=2)
    return [doubled, await ctx.step(price, item), await ctx.ask("Ship it?")]


async def keyed(ctx, item):
    cents = await ctx.options(key="now!7").step(price, item)
    return [await ctx.options(key="go!").call("double", number=cents), await ctx.ask("Ship it?")]


async def spending(ctx, item):
    await ctx.limit("bank", "10/s")
    async with ctx.reserve(tokens=5):
        await ctx.spend(tokens=await ctx.step(price, item))
    return await ctx.ask("Ship it?")


async def undone(ctx, item):
    ctx.compensate(price, "refund")
    await ctx.step(price, item)
    await ctx.ask("Ship it?")
    raise NoRetry("no courier")


@pytest.mark.parametrize("answer", [None, "yes"])
@pytest.mark.parametrize("body", [racing, continuing, sharing, fresh, keyed, spending, undone])
def test_what_a_context_offers_replays_from_a_file(body, answer, tmp_path):
    history = recorded(body, answer, budget={"tokens": 100})
    history.save(tmp_path / "run.json")
    assert RunHistory.load(tmp_path / "run.json") == history
    report = replay(tmp_path / "run.json", agent_of(body))
    assert (report.outcome == "waiting") == (answer is None)
    assert effects == []


def test_an_export_has_a_blob_whose_name_is_in_no_value():
    async def reading(ctx, item):
        return len(await ctx.blobs.get(name))

    with LocalMesh(agents=agent_of(reading), seed=1) as mesh:
        name = mesh.client.blobs.put(b"price list").blob
        run = mesh.client.submit("order", item="tea")
        run.result()
        history = mesh.client.export(run.id)
    assert replay(history, agent_of(reading)).result == len(b"price list")


def test_a_blob_that_the_history_lacks_is_named(monkeypatch):
    monkeypatch.setattr(exports, "BLOBS_LIMIT", 1000)
    assert "does not have the blob" in differences(recorded(sharing), sharing)


def test_a_secret_is_not_in_the_history_and_not_needed_for_its_replay(monkeypatch):
    async def signing(ctx, item):
        return await ctx.step(len, ctx.secret("replayed-token"))

    with monkeypatch.context() as patch:
        patch.setenv("MESH_SECRET_REPLAYED_TOKEN", "very-secret-token")
        patch.setattr("mesh.agent.vault.KEPT_S", 0)
        history = recorded(signing)
    assert b"very-secret-token" not in history.to_json()
    assert replay(history, agent_of(signing)).result == len("very-secret-token")


def test_sensitive_values_are_exported_on_request_and_masked_in_differences():
    agent = Agent("vault")

    @agent.workflow
    async def login(ctx: Context, pin: Annotated[str, Sensitive]) -> Annotated[str, Sensitive]:
        return pin

    @agent.workflow(name="login", version="2")
    async def reverse(ctx: Context, pin: str) -> Annotated[str, Sensitive]:
        return pin[::-1]

    with LocalMesh(agents=agent, seed=1) as mesh:
        run = mesh.client.submit(login, pin="4711")
        run.result()
        with pytest.raises(Refused, match="Sensitive"):
            mesh.client.export(run.id)
        history = mesh.client.export(run.id, sensitive=True)
    assert replay(history, agent, version="1").result == "4711"
    with pytest.raises(ReplayMismatch) as caught:
        replay(history, agent)
    assert "4711" not in f"{caught.value} {history!r} {history.input!r}"
    assert "1174" not in str(caught.value)


def test_a_replay_that_does_not_end_is_given_up(waiting, monkeypatch):
    async def endless(ctx, item):
        await anyio.sleep_forever()

    monkeypatch.setattr(replaying, "REPLAY_S", 0.05)
    assert "did not get through its history" in differences(waiting, endless)


def test_code_without_the_workflow_is_refused(waiting):
    with pytest.raises(LookupError, match="no workflow order@3; it has order@1"):
        replay(waiting, agent_of(original), version="3")
    with pytest.raises(TypeError, match="neither an Agent"):
        replay(waiting, price)


def test_a_history_of_many_pages_is_read_whole_and_within_limits(waiting, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 1)
    assert recorded(original) == waiting
    for limit in ("STEPS_LIMIT", "VALUES_LIMIT"):
        with monkeypatch.context() as patch:
            patch.setattr(exports, limit, 4)
            with pytest.raises(Refused, match="TooLarge"):
                recorded(original)


def test_pages_of_different_revisions_are_never_joined():
    asked = []

    async def ask(request):
        asked.append(request.arguments["after"])
        return {"run": {"revision": len(asked)}, "values": [b"\xc0"], "steps": [], "left": 2}

    with pytest.raises(Refused, match="HistoryChanged"):
        asyncio.run(async_exports.read_history(ask, "task", sensitive=False))
    assert asked == [0, 1] * async_exports.READS


def test_a_file_is_readable_json_for_its_owner_alone(waiting, tmp_path):
    waiting.save(tmp_path / "run.json")
    (file,) = tmp_path.iterdir()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    written = json.loads(file.read_text())
    assert (written["format"], written["format_version"]) == ("mesh-history", 1)
    assert written["run"]["input"] == {"json": {"item": "tea"}}


DEEP = json.loads("[" * 200 + "]" * 200)


@pytest.mark.parametrize(
    ("damage", "said"),
    [
        (lambda file: file.update(format_version=2), "format version 2"),
        (lambda file: file.update(format="other"), "its format is not"),
        (lambda file: file["run"].pop("input"), "input"),
        (lambda file: file["run"].update(input=7), "must be written as"),
        (lambda file: file["run"].update(input={"msgpack": "!"}), "not the history"),
        (lambda file: file["run"].update(input={"msgpack": "wQ=="}), "cannot be read"),
        (lambda file: file["run"].update(input={"json": DEEP}), "deep"),
        (lambda file: file["run"].update(input={"json": 2**70}), "not the history"),
        (lambda file: file["run"].update(go_on_state={"json": "x"}), "go_on_state"),
        (lambda file: file["run"]["steps"].append(file["run"]["steps"][0]), "same place"),
        (lambda file: file["run"]["steps"][0].update(place=""), "place"),
    ],
)
def test_a_damaged_file_is_refused(waiting, tmp_path, damage, said):
    file = json.loads(waiting.to_json())
    damage(file)
    (tmp_path / "run.json").write_text(json.dumps(file))
    with pytest.raises(BadHistory, match=said):
        replay(tmp_path / "run.json", agent_of(original))


@pytest.mark.parametrize(
    "content", [b"", b"\xff\xfe", b'{"a":' * 100_000, b"{}" + b" " * 2**21], ids=len
)
def test_what_is_no_history_is_refused(tmp_path, monkeypatch, content):
    monkeypatch.setattr(run_history, "FILE_LIMIT", 2**20)
    (tmp_path / "run.json").write_bytes(content)
    with pytest.raises(BadHistory, match="larger" if len(content) > 2**20 else "not the history"):
        RunHistory.load(tmp_path / "run.json")


def test_a_frameworks_steps_that_the_new_code_does_not_reach_are_a_difference():
    def drafting(prompt):
        async def write():
            effects.append(prompt)
            return "a draft"

        async def body(ctx, item):
            with units.run("writer"):
                draft = await units.kept("model request", prompt, write)
                with units.lane(draft):
                    return await ctx.ask("Ship it?")

        return body

    history = recorded(drafting("Be brief"))
    assert replay(history, agent_of(drafting("Be brief"))).outcome == "waiting"
    assert "no longer asks for model request" in differences(history, drafting("Be thorough"))
