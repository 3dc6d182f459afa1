"""Timeouts, sleeps and defaults at their edges do what they say, or are refused at once."""

import math
from datetime import timedelta
from typing import Any

import pytest

from mesh.agent import Context, Unanswered
from tests.support.local_mesh.workflow_rig import DAY_S, ended, local_mesh

OVER = [0, 0.0, -5, timedelta(0), timedelta(seconds=-5), 1e-9]


@pytest.mark.parametrize("timeout", OVER, ids=repr)
def test_a_timeout_that_is_over_does_not_wait(agent, timeout) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> list[str]:
        seen = [await ctx.ask("Go?", timeout=timeout, default="no")]
        for wait in (ctx.ask, ctx.receive):
            try:
                await wait("news", timeout=timeout)
            except Unanswered:
                seen.append("nothing")
        return seen

    with local_mesh(agent) as mesh:
        assert mesh.client.submit(flow).result(5) == ["no", "nothing", "nothing"]
        assert mesh.questions() == []


def test_a_timeout_of_zero_takes_the_messages_that_are_there(agent) -> None:
    @agent.workflow(strict=True)
    async def drain(ctx: Context) -> list[int]:
        await ctx.receive("go")
        got = []
        try:
            while True:
                got.append(await ctx.receive("news", timeout=0))
        except TimeoutError:
            return got

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(drain)
        for number in range(3):
            mesh.client.send(run.id, "news", number)
        mesh.client.send(run.id, "go")
        assert run.result(5) == [0, 1, 2]


@pytest.mark.parametrize("kind", ["workflow", "skill"])
@pytest.mark.parametrize("duration", OVER, ids=repr)
def test_a_sleep_that_is_over_does_not_wait(agent, kind, duration) -> None:
    @getattr(agent, kind)
    async def flow(ctx: Context) -> int:
        await ctx.sleep(duration)
        return ctx.attempt

    with local_mesh(agent) as mesh:
        assert mesh.client.submit(flow).result(1) == 1


def test_durations_may_be_timedeltas(agent) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        await ctx.sleep(timedelta(days=1))
        await ctx.ask("Go?", timeout=timedelta(days=2), default="no")

    with local_mesh(agent) as mesh:
        mesh.client.call(flow)
        assert round(mesh.now / DAY_S) == 3


def test_a_timeout_computed_from_the_clock_does_not_change_a_strict_replay(agent) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> str:
        await ctx.sleep(10 + ctx.attempt)
        return await ctx.ask("Go?", timeout=10 + ctx.attempt, default="no")

    with local_mesh(agent) as mesh:
        assert mesh.client.call(flow) == "no"


@pytest.mark.parametrize("duration", [math.nan, math.inf, 1e30, "soon", True], ids=repr)
@pytest.mark.parametrize("wait", ["sleep", "ask", "receive"])
def test_what_is_no_duration_is_refused_by_name(agent, wait, duration) -> None:
    @agent.workflow(retries=0)
    async def flow(ctx: Context) -> None:
        await (
            ctx.sleep(duration) if wait == "sleep" else getattr(ctx, wait)("x", timeout=duration)
        )

    with local_mesh(agent) as mesh:
        told = ended(mesh, mesh.client.submit(flow))
        assert told["error"]["kind"] in ("NotADuration", "ValueError")
        first_line = told["error"]["message"].partition("\n")[0]
        assert ("seconds" if wait == "sleep" else "timeout") in first_line


@pytest.mark.parametrize(
    "how",
    [
        {"type": bool, "default": "maybe"},
        {"options": ["yes", "no"], "default": "maybe"},
        {"schema": {"type": "integer"}, "default": "maybe"},
    ],
    ids=["type", "options", "schema"],
)
def test_a_default_that_is_no_valid_answer_never_fails_only_when_the_time_is_up(agent, how):
    @agent.workflow(retries=0)
    async def flow(ctx: Context) -> Any:
        return await ctx.ask("Go?", timeout=100, **how)

    with local_mesh(agent) as mesh:
        told = ended(mesh, mesh.client.submit(flow))
        if told["state"] == "done":
            assert told["result"] == "maybe"
        else:
            assert ("default" in told["error"]["message"], mesh.now < 60) == (True, True)


@pytest.mark.parametrize("how", [{"type": bool}, {"options": ["yes", "no"]}, {}], ids=str)
def test_none_is_a_default_for_any_question(agent, how) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> list[Any]:
        return [await ctx.ask("Go?", timeout=10, default=None, **how), await ctx.sleep(10)]

    with local_mesh(agent) as mesh:
        assert mesh.client.call(flow) == [None, None]
