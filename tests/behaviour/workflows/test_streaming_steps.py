"""Steps whose parts reach the handler before they are recorded, in virtual time."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from mesh import Agent, Context, NoRetry, StepFailed, TaskFailed
from mesh.agent import current_context
from mesh.agent.context import streaming_steps
from mesh.agent.context.live_feeds import live
from mesh.integrations.durable import units
from mesh.integrations.durable.runs import durable_run
from mesh.testing import LocalMesh

agent = Agent("talkers")
started: list[str] = []
saved: list[str] = []


async def tokens(name: str, count: int = 3, failures: int = 0) -> AsyncIterator[str]:
    """Yields a part each second, and different parts each time that it runs."""
    started.append(name)
    run = started.count(name)
    for number in range(count):
        yield f"{name}{run}.{number}"
        await current_context().sleep(1)
        if run <= failures:
            raise ConnectionError("cut off")


def save(part: str) -> None:
    saved.append(part)


def requested(name, failures=0):
    async def send(emit):
        async for part in tokens(name, failures=failures):
            emit(part)

    return units.kept_stream("model", name, send)


def parts_by(how, ctx, name, failures=0):
    """The same tokens from a streaming step, or from a framework's run beside the handler."""

    async def run(emit):
        async with durable_run("clerk", ""):
            async for part in requested(name, failures):
                emit(part)

    return ctx.stream_step(tokens, name, failures=failures) if how == "step" else live("it", run)


@agent.workflow(strict=True)
async def talk(ctx: Context, how: str, failures: int = 0, saves: bool = False):
    for name in "ab":
        async for part in parts_by(how, ctx, name, failures if name == "b" else 0):
            yield part
            if saves:
                await ctx.step(save, part)
    await ctx.sleep(20)


@agent.workflow(strict=True)
async def talk_in_run(ctx: Context):
    async with durable_run("clerk", ""):
        async for part in requested("a"):
            yield part
            await ctx.step(save, part)


@agent.workflow(strict=True)
async def stumble(ctx: Context):
    try:
        async for part in ctx.options(retries=0).stream_step(tokens, "a", failures=1):
            yield part
    except StepFailed as error:
        yield error.kind
    await ctx.sleep(20)


@agent.workflow(strict=True)
async def leave(ctx: Context) -> str:
    async for part in ctx.stream_step(tokens, "a", count=1000):
        if part.endswith(".1"):
            break
    await ctx.sleep(20)
    return part


@agent.workflow(strict=True)
async def chorus(ctx: Context, how: str) -> list[str]:
    heard = []

    async def listen(parts, hear):
        async for part in parts:
            hear(part)

    async def run(emit):
        async with durable_run("clerk", ""):
            await ctx.gather(*(listen(requested(name), emit) for name in "ab"))

    if how == "one run":
        await listen(live("it", run), heard.append)
    else:
        await ctx.gather(*(listen(parts_by(how, ctx, name), heard.append) for name in "ab"))
    await ctx.step(save, " ".join(heard))
    await ctx.sleep(20)
    return heard


@agent.workflow(strict=True)
async def approve(ctx: Context):
    async def run(emit):
        emit("before")
        emit(await ctx.ask("May I?"))
        return "after"

    feed = live("it", run)
    async for part in feed:
        yield part
    yield feed.value


@dataclass
class Word:
    letters: list[str]


async def words() -> AsyncIterator[Word]:
    word = Word([])
    for letter in "ab":
        word.letters.append(letter)
        yield word


@agent.workflow(retries=0)
async def spell(ctx: Context, is_wrong: bool = False) -> list[str]:
    spelt = []
    async for word in ctx.stream_step(save if is_wrong else words):
        word.letters.append("!")
        spelt.append("".join(word.letters))
    await ctx.sleep(20)
    return spelt


@agent.workflow
async def book(ctx: Context):
    ctx.compensate(save, "undone")
    async for part in ctx.stream_step(tokens, "a", count=1000):
        yield part


@agent.workflow
async def censor(ctx: Context):
    async for part in ctx.stream_step(tokens, "a"):
        if part == "a1.1":
            raise ValueError("not this word")
        yield part


async def refusing(parts: str) -> AsyncIterator[str]:
    for part in parts:
        yield part
    raise NoRetry("wrong key")


@agent.workflow(strict=True)
async def give_up(ctx: Context, parts: str):
    try:
        async for part in ctx.stream_step(refusing, parts):
            yield part
    except StepFailed as error:
        yield error.kind
    await ctx.sleep(20)


@pytest.fixture
def mesh():
    started.clear()
    saved.clear()
    with LocalMesh(peers=3, agents=agent) as mesh:
        yield mesh


def answer(*runs):
    return [f"{run}.{number}" for run in runs for number in range(3)]


def kill_at(mesh, handle, last):
    for part in handle.parts():
        if part == last:
            mesh.run(0.5)
            mesh.kill(*mesh.running(handle))


both_ways = pytest.mark.parametrize("how", ["step", "run"])


@both_ways
def test_parts_arrive_at_once_and_are_one_record_that_is_replayed(mesh, how):
    handle = mesh.client.submit(talk, how=how)
    came = [(part, len(started), bool(mesh.running(handle))) for part in handle.parts()]
    assert came == [(part, 1 + part.count("b"), True) for part in answer("a1", "b1")]
    assert [step["kind"] for step in mesh.client.steps(handle.id)].count("sleep") == 1
    assert len(mesh.client.steps(handle.id)) == 3
    assert started == ["a", "b"]


@both_ways
def test_only_the_interrupted_step_starts_again(mesh, how):
    handle = mesh.client.submit(talk, how=how)
    kill_at(mesh, handle, "b1.1")
    assert handle.result() == answer("a1", "b2")


@both_ways
def test_the_handler_never_sees_two_tries(mesh, how):
    assert mesh.client.call(talk, how=how, failures=2, saves=True) == saved == answer("a1", "b3")


@both_ways
def test_no_step_acts_on_a_part_that_is_not_recorded(mesh, how):
    handle = mesh.client.submit(talk, how=how, saves=True)
    kill_at(mesh, handle, "b1.0")
    assert handle.result() == saved == answer("a1", "b2")


@pytest.mark.parametrize("parts", ["", "ab"])
def test_a_final_error_is_raised_with_or_without_parts_before_it(mesh, parts):
    assert mesh.client.call(give_up, parts=parts) == [*parts, "NoRetry"]


def test_a_step_inside_a_run_waits_for_the_streamed_request_too(mesh):
    handle = mesh.client.submit(talk_in_run)
    assert next(handle.parts()) == "a1.0"
    mesh.run(1)
    assert not saved
    assert handle.result() == saved == answer("a1")


def test_a_failure_is_replayed_after_the_parts_before_it(mesh):
    assert mesh.client.call(stumble) == ["a1.0", "ConnectionError"]
    assert started == ["a"]


def test_leaving_the_loop_closes_the_generator(mesh):
    handle = mesh.client.submit(leave)
    assert handle.result() == "a1.1"
    assert mesh.client.steps(handle.id)[0]["error"]["kind"] == "LeftEarly"


def test_an_error_of_the_handler_does_not_record_half_an_answer(mesh):
    assert mesh.client.call(censor) == answer("a2")


@pytest.mark.parametrize("how", ["step", "run", "one run"])
def test_concurrent_streams_interleave_in_a_replay_as_they_did_at_first(mesh, how):
    heard = mesh.client.call(chorus, how=how)
    assert sorted(heard) == answer("a1", "b1")
    assert saved == [" ".join(heard)]


def test_a_run_that_waits_for_a_person_is_suspended(mesh):
    handle = mesh.client.submit(approve)
    mesh.run(5)
    parts = handle.parts()
    assert (mesh.running(), next(parts)) == ([], "before")
    mesh.answer(mesh.questions()[0]["id"], "yes")
    assert list(parts) == ["yes", "after"]


def test_parts_are_typed_copies(mesh):
    assert mesh.client.call(spell) == ["a!", "ab!"]


def test_a_cancel_in_mid_stream_runs_the_undo_steps(mesh):
    handle = mesh.client.submit(book)
    next(handle.parts())
    handle.cancel()
    assert (handle.outcome().state, saved, started) == ("cancelled", ["undone"], ["a"])


def test_the_parts_of_a_step_are_limited(mesh, monkeypatch):
    monkeypatch.setattr(streaming_steps, "PARTS_LIMIT", 20)
    with pytest.raises(TaskFailed, match="over the limit of 20 bytes"):
        mesh.client.call(spell)


def test_a_function_that_does_not_yield_is_refused(mesh):
    with pytest.raises(TaskFailed, match="save is not one"):
        mesh.client.call(spell, is_wrong=True)
