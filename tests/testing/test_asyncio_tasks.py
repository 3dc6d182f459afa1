"""Workflows with asyncio tasks under kills, redrives, undo steps and forks."""

import asyncio

import pytest

from mesh import Context
from mesh.testing import ForeignAwait, replay
from tests.testing.workflow_rig import (
    answer,
    do,
    do_if_repaired,
    do_slowly,
    effects,
    ended,
    local_mesh,
    repair,
    restart_all,
    result,
    until_suspended,
)


async def task_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in coroutines]
    return [task.result() for task in tasks]


each_way = pytest.mark.parametrize("run_all", [asyncio.gather, task_group])


@each_way
def test_each_step_of_a_pool_runs_once_across_kills_and_in_a_fork(agent, run_all):
    @agent.workflow(strict=True)
    async def pool(ctx: Context) -> list[str]:
        async def work(name):
            async with places:
                await ctx.step(do, name)
                seen.append(await ctx.ask(name))

        seen, places = [], asyncio.Semaphore(2)
        await run_all(*map(work, "abc"))
        return [*seen, await ctx.step(do, "end")]

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(pool)
        for name in "bca":
            mesh.run(5)
            restart_all(mesh)
            answer(mesh, name, name)
        assert result(mesh, run) == ["b", "c", "a", "end"]
        assert not replay(mesh.client.export(run.id), agent).differences
        assert result(mesh, mesh.client.fork(run.id, "1")["task"]) == ["b", "c", "a", "end"]
    assert effects() == ["a", "b", "c", "end", "end"]


@each_way
def test_a_redrive_resumes_the_tasks_that_a_failure_cancelled(agent, run_all):
    @agent.workflow(strict=True)
    async def order(ctx: Context) -> list[str]:
        async def pay():
            await ctx.sleep(60)
            return await ctx.step(do_if_repaired, "pay")

        return await run_all(ctx.step(do, "book"), pay(), ctx.ask("Ship?"))

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(order)
        assert "cannot pay" in ended(mesh, run)["error"]["message"]
        repair()
        assert mesh.client.redrive(run.id)["redriven"]
        answer(mesh, "Ship?", "yes")
        assert result(mesh, run) == ["book", "pay", "yes"]
    assert effects() == ["book", "pay"]


def test_a_redrive_is_refused_after_a_cancelled_task_has_cleaned_up(agent):
    @agent.workflow(strict=True)
    async def order(ctx: Context) -> None:
        async def hold():
            try:
                await ctx.ask("Keep the seat?")
            finally:
                await ctx.step(do, "free the seat")

        await task_group(hold(), ctx.step(do_if_repaired, "pay"))

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(order)
        ended(mesh, run)
        assert "may have undone" in mesh.client.redrive(run.id)["refused"][0]["reason"]
    assert effects() == ["free the seat"]


@each_way
def test_undo_steps_of_tasks_run_in_the_reverse_of_the_recorded_order(agent, run_all):
    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        async def book(how, what):
            await ctx.step(how, what)
            ctx.compensate(do, f"no {what}")
            await ctx.receive("never")

        await run_all(book(do_slowly, "hotel"), book(do, "car"))

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(trip)
        until_suspended(mesh, run)
        run.cancel()
        assert ended(mesh, run)["state"] == "cancelled"
    assert effects() == ["hotel", "car", "no hotel", "no car"]


@each_way
def test_a_function_that_a_failure_cut_short_is_reported_as_not_undone(agent, run_all):
    @agent.workflow(strict=True)
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "apologise")
        await run_all(ctx.step(do_slowly, "hotel"), ctx.step(do_if_repaired, "pay"))

    with local_mesh(agent) as mesh:
        assert "0+step-1.1 had not ended" in str(ended(mesh, mesh.client.submit(trip))["warnings"])


def test_a_suspension_or_a_lost_race_is_no_result_of_a_task(agent):
    @agent.workflow(strict=True)
    async def race(ctx: Context) -> None:
        async def ask(text):
            do(str(await asyncio.gather(ctx.ask(text), return_exceptions=True)))

        await ctx.first(ask("Now?"), ctx.sleep(60))
        await ask("Later?")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(race)
        answer(mesh, "Later?", "yes")
        result(mesh, run)
    assert effects() == ["['yes']"]


def test_a_task_may_not_use_the_timers_of_the_loop(agent):
    @agent.workflow
    async def sleepy(ctx: Context) -> None:
        await asyncio.gather(asyncio.sleep(1), return_exceptions=True)

    with pytest.raises(ForeignAwait, match="call_later"), local_mesh(agent) as mesh:
        mesh.client.call(sleepy)
