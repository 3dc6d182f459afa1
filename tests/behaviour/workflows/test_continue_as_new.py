"""`go_on` keeps a run's identity, messages and scheduled time, and may change its version."""

from typing import Any

import pytest

from mesh.agent import Agent, Context
from tests.support.local_mesh.workflow_rig import (
    ended,
    local_mesh,
    restart_all,
    result,
    until_suspended,
)


def counters(version: str) -> Agent:
    """Version 1 goes on as `version`; versions 2 and 10 say who they are."""
    agent = Agent("counters")

    @agent.workflow(name="count", version="1", retries=0)
    async def first(ctx: Context, start: int) -> Any:
        if ctx.state is not None:
            return ["1", ctx.state]
        return ctx.go_on(start + await ctx.receive("add"), version=version)

    for number in ("2", "10"):
        declare(agent, number)

    @agent.workflow(name="count", version="0")
    async def other_inputs(ctx: Context, text: str) -> None:
        pass

    return agent


def declare(agent: Agent, number: str) -> None:
    @agent.workflow(name="count", version=number, strict=True)
    async def later(ctx: Context, start: int) -> Any:
        await ctx.sleep(10)
        return [number, ctx.state + await ctx.receive("add")]


@pytest.mark.parametrize("fault", ["none", "restart", "failover"])
@pytest.mark.parametrize(("version", "runs_as"), [("2", "2"), ("latest", "10")])
def test_a_run_goes_on_as_another_version_with_its_state_and_messages(version, runs_as, fault):
    with local_mesh(counters(version), peers=3) as mesh:
        mesh.run(5)
        run = mesh.client.submit("count@1", start=1)
        for number in (10, 100):
            mesh.client.send(run.id, "add", number)
        mesh.run(2)
        if fault == "restart":
            restart_all(mesh)
        if fault == "failover":
            mesh.kill("peer-1")
        assert run.result() == [runs_as, 111]
        assert mesh.client.task(run.id)["skill"] == f"count@{runs_as}"


def test_without_a_version_a_run_stays_with_its_own() -> None:
    with local_mesh(counters("")) as mesh:
        run = mesh.client.submit("count@1", start=1)
        mesh.client.send(run.id, "add", 10)
        assert run.result() == ["1", 11]


@pytest.mark.parametrize(("version", "said"), [("7", "count@7"), ("0", "refuses its input")])
def test_a_version_that_cannot_take_the_run_ends_it_with_the_reason(version, said) -> None:
    with local_mesh(counters(version)) as mesh:
        run = mesh.client.submit("count@1", start=1)
        mesh.client.send(run.id, "add", 10)
        assert said in ended(mesh, run)["error"]["message"]
        assert mesh.client.redrive(run.id)["redriven"] == [run.id]


def test_a_run_waits_for_a_version_whose_host_is_down(agent) -> None:
    @agent.workflow(name="count", version="1")
    async def first(ctx: Context, start: int) -> Any:
        return ctx.go_on(await ctx.receive("add"), version="2")

    newer = Agent("newer")
    declare(newer, "2")
    with local_mesh({"peer-1": agent, "peer-2": newer}, peers=2) as mesh:
        run = mesh.client.submit("count@1", start=0)
        until_suspended(mesh, run)
        mesh.kill("peer-2")
        mesh.run(30)
        for number in (1, 2):
            mesh.client.send(run.id, "add", number)
        mesh.run(30)
        mesh.restart("peer-2")
        assert run.result() == ["2", 3]


def test_a_submission_with_the_same_key_still_joins_a_run_that_changed_its_version() -> None:
    with local_mesh(counters("2")) as mesh:
        keyed = mesh.client.options(key="counter")
        run = keyed.submit("count@1", start=1)
        mesh.client.send(run.id, "add", 10)
        mesh.run(2)
        assert keyed.submit("count@1", start=1).id == run.id
        restart_all(mesh)
        assert keyed.submit("count@1", start=1).id == run.id
        mesh.client.send(run.id, "add", 100)
        assert result(mesh, run) == ["2", 111]


def test_a_parent_replays_its_call_of_a_child_that_changed_its_version(agent) -> None:
    @agent.workflow(strict=True)
    async def parent(ctx: Context) -> Any:
        handle = await ctx.submit("count@1", start=1)
        for number in (10, 100):
            await ctx.send(handle.id, "add", number)
            await ctx.sleep(6)
        return await handle

    with local_mesh([agent, counters("2")]) as mesh:
        assert mesh.client.call(parent) == ["2", 111]


def test_the_scheduled_time_is_the_same_however_late_and_in_every_generation(agent) -> None:
    seen: list[float | None] = []

    @agent.skill
    def child(ctx: Context) -> float | None:
        return ctx.scheduled_time

    @agent.workflow(strict=True)
    async def report(ctx: Context) -> Any:
        seen.append(ctx.scheduled_time)
        await ctx.sleep(7)
        if ctx.state is None:
            return ctx.go_on("again")
        return [await ctx.call(child), await ctx.now()]

    with local_mesh(agent, peers=3) as mesh:
        first = mesh.client.schedule("* * * * *", report)["next"]
        mesh.run_until(lambda: seen)
        (row,) = mesh.client.schedules()
        mesh.client.unschedule("report")
        of_child, now = result(mesh, row["last_task"])
        assert (seen, of_child) == ([first] * 4, None)
        assert now > first + 14
        seen.clear()
        mesh.client.call(report)
        assert set(seen) == {None}


def test_a_message_with_a_key_is_not_delivered_again_to_the_next_generation(agent) -> None:
    @agent.workflow(strict=True)
    async def total(ctx: Context) -> Any:
        number = await ctx.receive("add")
        return ctx.go_on((ctx.state or 0) + number) if number else ctx.state

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(total)
        for _ in range(3):
            mesh.client.options(key="first").send(run.id, "add", 5)
            restart_all(mesh)
        mesh.client.send(run.id, "add", 0)
        assert result(mesh, run) == 5
