"""Time limits of the event loop around steps end the same way in every replay, or are refused."""

import asyncio
import threading
from typing import Any

import anyio
import pytest
import trio

from mesh.agent import Context
from mesh.agent.process.loop import LoopHost
from mesh.local.messages import JobEnd
from tests.support.workers.custody import Custody, decode, refusal_of

SOON_S, LONG_S = 0.05, 3600


@pytest.fixture(scope="module")
def on_asyncio() -> LoopHost:
    host = LoopHost("asyncio")
    threading.Thread(target=host.run, daemon=True).start()
    return host


async def timeout(step: Any, seconds: float) -> Any:
    async with asyncio.timeout(seconds):
        return await step


async def timeout_at(step: Any, seconds: float) -> Any:
    async with asyncio.timeout_at(asyncio.get_running_loop().time() + seconds):
        return await step


async def rescheduled(step: Any, seconds: float) -> Any:
    async with asyncio.timeout(None) as limit:
        limit.reschedule(asyncio.get_running_loop().time() + seconds)
        return await step


async def wait(step: Any, seconds: float) -> Any:
    task = asyncio.ensure_future(step)
    done, _ = await asyncio.wait([task], timeout=seconds)
    if done:
        return task.result()
    task.cancel()
    await asyncio.wait([task])
    raise TimeoutError


async def fail_after(step: Any, seconds: float) -> Any:
    with anyio.fail_after(seconds):
        return await step


async def or_late(step: Any) -> Any:
    try:
        return await step
    except TimeoutError:
        return "late"


each_limit = pytest.mark.parametrize(
    "limit", [timeout, timeout_at, rescheduled, asyncio.wait_for, wait]
)


def after(limit: Any) -> str:
    """The place of the step after the limited one, which `wait` runs in a task."""
    return "1" if limit is wait else "2"


def value_of(end: JobEnd) -> Any:
    assert end.status == "ok", end
    return decode(end.value)


@each_limit
@pytest.mark.parametrize("kind", ["receive", "ask", "call", "sleep", "step", "gather"])
def test_a_limit_that_ran_out_runs_out_in_every_replay(on_asyncio, limit, kind) -> None:
    began: list[None] = []

    async def slow_at_first() -> None:
        began.append(None)
        await asyncio.sleep(LONG_S if len(began) == 1 else 0)

    async def flow(ctx: Context) -> list[Any]:
        step = {
            "receive": lambda: ctx.receive("news"),
            "ask": lambda: ctx.ask("Go?"),
            "call": lambda: ctx.call("slow"),
            "sleep": lambda: ctx.sleep(LONG_S),
            "step": lambda: ctx.step(slow_at_first),
            "gather": lambda: ctx.gather(ctx.ask("Go?"), ctx.call("slow")),
        }[kind]()
        return [await or_late(limit(step, SOON_S)), await ctx.receive("go")]

    custody = Custody(flow, slow=Custody.OPEN)
    end = custody.attempt_in_worker(on_asyncio)
    assert (end.status, decode(end.value)) == ("away", [after(limit)])
    assert "ctx.first" in end.workflow.warnings[0]
    assert [place for place, step in custody.steps.items() if step.state == "open"] == [
        after(limit)
    ]
    custody.end(after(limit), "gone")
    assert value_of(custody.attempt_in_worker(on_asyncio)) == ["late", "gone"]
    assert len(began) <= 1


@each_limit
def test_a_call_that_ended_in_time_does_so_in_every_replay(on_asyncio, limit) -> None:
    async def flow(ctx: Context) -> list[Any]:
        return [await limit(ctx.call("quick"), LONG_S), await ctx.receive("go")]

    custody = Custody(flow, quick=7)
    assert custody.attempt_in_worker(on_asyncio).status == "away"
    assert [place for place, step in custody.steps.items() if step.state == "open"] == [
        after(limit)
    ]
    custody.end(after(limit), "gone")
    end = custody.attempt_in_worker(on_asyncio)
    assert value_of(end) == [7, "gone"]
    assert len(end.workflow.warnings) == 1


@each_limit
def test_a_message_that_came_in_time_does_so_in_every_replay(on_asyncio, limit) -> None:
    async def flow(ctx: Context) -> Any:
        return await or_late(limit(ctx.receive("news"), LONG_S))

    custody = Custody(flow)
    place = "0+receive-1.1" if limit is wait else "1"
    custody.replies = {place: "here"}
    if custody.attempt_in_worker(on_asyncio).status == "away":
        custody.end(place, "here")
    assert [value_of(custody.attempt_in_worker(on_asyncio)) for _ in range(2)] == ["here"] * 2


@pytest.mark.parametrize("limit", [timeout, timeout_at, rescheduled])
@pytest.mark.parametrize("first", ["message", "limit"])
def test_a_long_limit_goes_on_while_the_run_is_suspended(on_asyncio, limit, first) -> None:
    async def flow(ctx: Context) -> Any:
        return await or_late(limit(ctx.receive("news"), LONG_S))

    custody = Custody(flow)
    end = custody.attempt_in_worker(on_asyncio)
    assert end.status == "away"
    places = sorted(decode(end.value), key=lambda place: custody.steps[place].kind)
    assert [custody.steps[place].kind for place in places] == ["receive", "sleep"]
    # Both end before the workflow is in memory again; the order of the history decides.
    for place in places if first == "message" else reversed(places):
        custody.end(place, "here")
    for _ in range(2):
        value = value_of(custody.attempt_in_worker(on_asyncio))
        assert value == ("here" if first == "message" else "late")


@each_limit
def test_a_strict_workflow_refuses_a_limit_before_the_step_begins(on_asyncio, limit) -> None:
    async def flow(ctx: Context) -> Any:
        try:
            return await limit(ctx.call("quick"), LONG_S)
        except Exception:  # noqa: BLE001  # The refusal cannot be caught.
            return "caught"

    custody = Custody(flow, quick=7)
    custody.become(flow, strict=True)
    end = custody.attempt_in_worker(on_asyncio)
    assert refusal_of(end) == "LoopTimeout"
    assert "ctx.first" in end.error_message
    assert custody.steps == {}


@each_limit
def test_a_limit_within_a_step_is_left_alone(on_asyncio, limit) -> None:
    async def fetch() -> str:
        return await or_late(limit(asyncio.sleep(LONG_S), 0.001))

    async def flow(ctx: Context) -> str:
        return await ctx.step(fetch)

    custody = Custody(flow)
    custody.become(flow, strict=True)
    assert value_of(custody.attempt_in_worker(on_asyncio)) == "late"
    assert list(custody.steps) == ["1"]


@pytest.mark.parametrize("limit", [timeout, asyncio.wait_for, wait])
@pytest.mark.parametrize("seconds", [0, -1])
def test_a_limit_that_is_over_from_the_start_ends_alike_in_a_replay(
    on_asyncio, limit, seconds
) -> None:
    async def flow(ctx: Context) -> Any:
        return await or_late(limit(ctx.call("quick"), seconds))

    custody = Custody(flow, quick=7)
    values = [value_of(custody.attempt_in_worker(on_asyncio)) for _ in range(3)]
    assert values == values[:1] * 3


def test_a_limit_around_a_loop_of_steps_ends_it_at_the_same_step_in_a_replay(on_asyncio) -> None:
    async def flow(ctx: Context) -> int:
        count = 0
        try:
            async with asyncio.timeout(SOON_S):
                while True:
                    count = await ctx.step(int, count + 1)
        except TimeoutError:
            return count

    custody = Custody(flow)
    custody.page = 1000
    first = value_of(custody.attempt_in_worker(on_asyncio))
    assert value_of(custody.attempt_in_worker(on_asyncio)) == first


def test_a_limit_that_ran_out_between_two_steps_does_so_in_a_replay(on_asyncio) -> None:
    async def flow(ctx: Context) -> str:
        try:
            async with asyncio.timeout(SOON_S):
                await ctx.call("quick")
                await asyncio.Event().wait()
        except TimeoutError:
            return await ctx.step(str, "late")
        return "in time"

    custody = Custody(flow, quick=7)
    assert [value_of(custody.attempt_in_worker(on_asyncio)) for _ in range(2)] == ["late"] * 2


def test_polling_with_a_limit_does_not_mix_up_its_rounds(on_asyncio) -> None:
    async def flow(ctx: Context) -> list[Any]:
        return [await or_late(timeout(ctx.call("poll", n=n), 0.3)) for n in range(4)]

    custody = Custody(flow, poll=lambda n: n if n != 1 else Custody.OPEN)
    custody.page = 1000
    first = value_of(custody.attempt_in_worker(on_asyncio))
    assert first[1] == "late"
    assert value_of(custody.attempt_in_worker(on_asyncio)) == first


def test_the_outer_of_two_limits_is_the_one_that_ran_out_in_a_replay_too(on_asyncio) -> None:
    async def flow(ctx: Context) -> list[Any]:
        try:
            return await timeout(or_late(timeout(ctx.receive("news"), LONG_S)), SOON_S)
        except TimeoutError:
            return ["outer"]

    custody = Custody(flow)
    assert [value_of(custody.attempt_in_worker(on_asyncio)) for _ in range(2)] == [["outer"]] * 2


def test_a_shielded_call_outlives_a_limit(on_asyncio) -> None:
    async def flow(ctx: Context) -> list[Any]:
        call = asyncio.ensure_future(ctx.options(name="slow").ask("Go?"))
        return [await or_late(asyncio.wait_for(asyncio.shield(call), SOON_S)), await call]

    custody = Custody(flow)
    assert custody.attempt_in_worker(on_asyncio).status == "away"
    custody.end(":slow", "yes")
    first = value_of(custody.attempt_in_worker(on_asyncio))
    assert first[1] == "yes"
    assert value_of(custody.attempt_in_worker(on_asyncio)) == first


@pytest.mark.parametrize("order", [["approve", "reject"], ["reject", "approve"]])
def test_the_winner_of_asyncio_wait_is_the_same_in_a_replay(on_asyncio, order) -> None:
    async def flow(ctx: Context) -> list[str]:
        tasks = {
            asyncio.ensure_future(ctx.options(name=name).receive(name)): name
            for name in ("approve", "reject")
        }
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait(tasks)
        return [tasks[task] for task in done]

    custody = Custody(flow)
    for name in order:
        assert custody.attempt_in_worker(on_asyncio).status == "away"
        custody.end(f":{name}")
    assert [value_of(custody.attempt_in_worker(on_asyncio)) for _ in range(2)] == [order[:1]] * 2


def test_as_completed_yields_children_in_the_same_order_in_a_replay(on_asyncio) -> None:
    async def flow(ctx: Context) -> list[str]:
        handles = [await ctx.submit("offer", name=name) for name in "cba"]
        tasks = [asyncio.ensure_future(handle.result()) for handle in handles]
        return [await each for each in asyncio.as_completed(tasks)]

    custody = Custody(flow, offer=lambda name: name)
    custody.delays = {"1": 0.06, "2": 0.03}
    first = value_of(custody.attempt_in_worker(on_asyncio))
    assert first == [decode(custody.steps[place].value) for place in custody.ended]
    assert value_of(custody.attempt_in_worker(on_asyncio)) == first


# Deadlines of trio and anyio.


@pytest.mark.parametrize("kind", ["receive", "ask", "sleep"])
def test_a_deadline_around_a_long_wait_is_refused_on_the_first_run(loop, kind) -> None:
    async def flow(ctx: Context) -> Any:
        return await fail_after(getattr(ctx, kind)(LONG_S if kind == "sleep" else "news"), 60)

    custody = Custody(flow)
    end = custody.attempt_in_worker(loop)
    assert refusal_of(end) == "LoopTimeout"
    assert "timeout=" in end.error_message
    assert custody.steps == {}


@pytest.mark.parametrize("is_late", [False, True])
def test_a_deadline_around_a_call_works_with_a_warning(loop, is_late) -> None:
    async def flow(ctx: Context) -> Any:
        return await or_late(fail_after(ctx.call("work"), SOON_S if is_late else 60))

    custody = Custody(flow, work=Custody.OPEN if is_late else 7)
    for _ in range(2):
        end = custody.attempt_in_worker(loop)
        assert value_of(end) == ("late" if is_late else 7)
        assert len(end.workflow.warnings) == 1


def test_a_strict_workflow_refuses_a_deadline_around_a_call(loop) -> None:
    async def flow(ctx: Context) -> Any:
        return await fail_after(ctx.call("work"), 60)

    custody = Custody(flow, work=7)
    custody.become(flow, strict=True)
    assert refusal_of(custody.attempt_in_worker(loop)) == "LoopTimeout"


async def test_a_deadline_around_a_slow_call_keeps_the_run_in_memory(autojump_clock) -> None:
    async def flow(ctx: Context) -> str:
        with trio.move_on_after(600):
            return await ctx.call("work")
        return "late"

    assert await Custody(flow, work=Custody.OPEN).value() == "late"


async def test_a_deadline_that_ended_a_loop_ends_it_at_the_same_step_in_a_replay(
    autojump_clock,
) -> None:
    async def flow(ctx: Context) -> int:
        count = 0
        with trio.move_on_after(10):
            while True:
                count += await ctx.call("work")
        return count

    custody = Custody(flow, work=1)
    custody.pause = lambda place: 3
    assert await custody.value() == 3
    assert await custody.value() == 3
