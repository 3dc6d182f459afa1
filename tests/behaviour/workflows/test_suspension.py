"""A workflow behaves the same whether it waits in memory or is suspended."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from mesh import BudgetExceeded, Restart
from mesh.agent import Context, RetryAfter, StepFailed
from tests.support.local_mesh.workflow_rig import (
    DAY_S,
    answer,
    do,
    effects,
    ended,
    local_mesh,
    restart_all,
    result,
    until_suspended,
)


async def stay(ctx: Context, seconds: int) -> None:
    for _ in range(seconds // 2):
        await ctx.sleep(2)


async def suspend(ctx: Context, seconds: int) -> None:
    await ctx.sleep(seconds)


either_way = pytest.mark.parametrize("wait", [stay, suspend])
ONE_AFTER_THE_OTHER = ["begin", "end"] * 2


# Exclusive keys.


@either_way
def test_runs_with_one_exclusive_key_do_not_overlap(agent, wait) -> None:
    @agent.workflow(strict=True)
    async def nightly(ctx: Context) -> None:
        await ctx.step(do, "begin")
        await wait(ctx, 8)
        await ctx.step(do, "end")

    with local_mesh(agent, peers=3) as mesh:
        clients = [mesh.connect(peer).options(exclusive="nightly") for peer in mesh.peers]
        for run in [client.submit(nightly) for client in (*clients, clients[0])]:
            run.result()
        assert effects() == ["begin", "end"] * 4


@pytest.mark.slow
@pytest.mark.parametrize("homes", [("peer-1", "peer-1"), ("peer-1", "peer-2")], ids=["one", "two"])
@pytest.mark.parametrize("event", ["many leases", "a restart", "a failover"])
def test_a_suspended_run_keeps_its_exclusive_key_through(agent, event, homes) -> None:
    @agent.workflow(strict=True)
    async def nightly(ctx: Context) -> None:
        await ctx.step(do, "begin")
        await ctx.receive("go")
        await ctx.step(do, "end")

    with local_mesh(agent, peers=4) as mesh:
        mesh.run(5)
        runs = []
        for home in homes:
            runs.append(mesh.connect(home).options(exclusive="nightly").submit(nightly).id)
            mesh.run(2)
        if event == "a restart":
            restart_all(mesh)
        if event == "a failover":
            mesh.kill("peer-1")
        mesh.run(150 if event == "many leases" else 80)
        assert effects() == ["begin"]
        for run in runs:
            mesh.client.send(run, "go")
        for run in runs:
            result(mesh, run)
        assert effects() == ONE_AFTER_THE_OTHER


def test_a_suspended_run_that_is_cancelled_frees_its_exclusive_key(agent) -> None:
    @agent.workflow(strict=True)
    async def nightly(ctx: Context) -> None:
        await ctx.step(do, "begin")
        await ctx.receive("go")

    with local_mesh(agent, peers=3) as mesh:
        first = mesh.client.options(exclusive="nightly").submit(nightly)
        mesh.run_until(effects)
        mesh.connect("peer-2").options(exclusive="nightly").submit(nightly)
        mesh.run(3)
        first.cancel()
        mesh.run(15)
        assert effects() == ["begin", "begin"]


# Children.


@either_way
def test_a_child_outlives_continue_as_new(agent, wait) -> None:
    @agent.skill
    async def export(ctx: Context) -> str:
        await ctx.sleep(33)
        return do("exported")

    @agent.workflow(strict=True)
    async def watch(ctx: Context) -> Any:
        if ctx.state is None:
            return ctx.go_on((await ctx.submit(export)).id)
        await wait(ctx, 40)
        return ctx.state

    with local_mesh(agent) as mesh:
        assert result(mesh, mesh.client.call(watch)) == "exported"
        assert effects() == ["exported"]


@either_way
def test_a_child_that_is_awaited_late_is_not_cancelled_meanwhile(agent, wait) -> None:
    @agent.skill
    async def export(ctx: Context) -> str:
        await ctx.sleep(100)
        return do("exported")

    @agent.workflow(strict=True)
    async def watch(ctx: Context) -> str:
        handle = await ctx.submit(export)
        try:
            await wait(ctx, 10)
            await stay(ctx, 60)
            return await handle
        finally:
            handle.cancel()

    with local_mesh(agent) as mesh:
        assert mesh.client.call(watch) == "exported"
        assert effects() == ["exported"]


# Streams.


@pytest.mark.parametrize("event", ["nothing", "a restart", "a failover"])
def test_a_late_reader_gets_the_parts_of_a_suspended_run(agent, event) -> None:
    @agent.workflow(strict=True)
    async def review(ctx: Context) -> AsyncIterator[str]:
        yield "draft"
        await ctx.sleep(10)
        yield "second draft"
        yield await ctx.ask("Good?")

    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        run = mesh.client.submit(review)
        mesh.run_until(mesh.questions)
        mesh.run(DAY_S)
        if event == "a restart":
            restart_all(mesh)
        if event == "a failover":
            mesh.kill("peer-1")
            mesh.run(30)
        parts = mesh.connect("peer-2").handle(run.id).parts(timeout=20)
        assert [next(parts), next(parts)] == ["draft", "second draft"]
        answer(mesh, "Good?", "yes")
        assert list(parts) == ["yes"]


@either_way
def test_a_reader_gets_each_part_once_and_no_restart(agent, wait) -> None:
    @agent.workflow(strict=True)
    async def count(ctx: Context) -> AsyncIterator[int]:
        for number in range(3):
            yield number
            await wait(ctx, 10)

    with local_mesh(agent, peers=3) as mesh:
        assert list(mesh.client.stream(count)) == [0, 1, 2]


@either_way
def test_steps_in_a_loop_over_a_stream_run_once_for_each_part(agent, wait) -> None:
    @agent.skill
    async def words(ctx: Context) -> AsyncIterator[str]:
        for word in "abc":
            yield word
            await ctx.sleep(3)

    @agent.workflow(strict=True)
    async def post(ctx: Context) -> None:
        async for word in ctx.stream(words):
            assert not isinstance(word, Restart)
            await ctx.step(do, word)
            await wait(ctx, 10)

    with local_mesh(agent, peers=3) as mesh:
        mesh.client.call(post)
        assert effects() == ["a", "b", "c"]


# Retry delays.


@pytest.mark.parametrize("is_repeatable", [True, False])
@pytest.mark.parametrize("seconds", [4, 300])
@pytest.mark.parametrize("crashes", [False, True])
def test_a_retry_delay_is_neither_forgotten_nor_begun_again(
    agent, seconds, crashes, is_repeatable
) -> None:
    tries: list[float] = []

    def fetch() -> None:
        tries.append(mesh.now)
        if len(tries) == 1:
            raise RetryAfter(seconds)

    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        await ctx.options(repeatable=is_repeatable, retries=1).step(fetch)

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(flow)
        mesh.run(seconds / 2)
        if crashes:
            restart_all(mesh)
        result(mesh, run)
        assert seconds <= tries[1] - tries[0] < 1.25 * seconds + 1


@pytest.mark.parametrize("backoff", [1, 60])
def test_the_tries_of_a_step_are_counted_across_suspensions(agent, backoff) -> None:
    def fetch() -> None:
        raise ConnectionError(do("try"))

    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        with contextlib.suppress(StepFailed):
            await ctx.options(retries=3, backoff=backoff).step(fetch)
        await ctx.sleep(60)

    with local_mesh(agent) as mesh:
        mesh.client.call(flow)
        assert effects() == ["try"] * 4


def test_suspensions_use_up_no_retries(agent) -> None:
    @agent.workflow(strict=True, retries=0, timeout=5)
    async def flow(ctx: Context) -> int:
        for _ in range(40):
            await ctx.sleep(6)
        return ctx.attempt

    with local_mesh(agent) as mesh:
        assert mesh.client.call(flow) > 40


# Budgets and rates.


@either_way
def test_a_reservation_around_a_wait_costs_what_was_spent(agent, wait) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        for _ in range(3):
            async with ctx.reserve(tokens=600):
                await wait(ctx, 10)
                await ctx.spend(tokens=100)
            await wait(ctx, 10)

    with local_mesh(agent) as mesh:
        run = mesh.client.options(budget={"tokens": 1000}).submit(flow)
        told = ended(mesh, run)
        assert (told["state"], told["spent"]["tokens"]) == ("done", 300)


@either_way
@pytest.mark.parametrize("budget", [None, {"tokens": 1000}])
def test_what_a_handler_spends_between_steps_is_counted_once(agent, wait, budget) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        for _ in range(3):
            await ctx.spend(tokens=100)
            await wait(ctx, 10)
        await ctx.spend(tokens=1)

    with local_mesh(agent) as mesh:
        run = (mesh.client.options(budget=budget) if budget else mesh.client).submit(flow)
        assert ended(mesh, run)["spent"]["tokens"] == 301


@either_way
def test_a_refused_reservation_is_refused_in_a_replay_too(agent, wait) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> str:
        try:
            async with ctx.reserve(tokens=2000):
                model = "large"
        except BudgetExceeded:
            model = "small"
        await wait(ctx, 10)
        return model

    with local_mesh(agent) as mesh:
        assert mesh.client.options(budget={"tokens": 1000}).call(flow) == "small"


@either_way
@pytest.mark.parametrize("where", ["skill", "handler"])
def test_a_run_takes_one_turn_of_a_rate_however_often_it_wakes(agent, wait, where) -> None:
    @agent.workflow(strict=True, rate="1/h" if where == "skill" else None)
    async def flow(ctx: Context) -> None:
        if where == "handler":
            await ctx.limit("provider", "1/h")
        for _ in range(3):
            await wait(ctx, 10)

    with local_mesh(agent) as mesh:
        mesh.client.call(flow)
        assert mesh.now < 60


def test_a_log_line_is_written_once_however_often_a_run_wakes(agent) -> None:
    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        async def branch(name: str, seconds: int) -> None:
            await ctx.sleep(seconds)
            ctx.log(name)

        ctx.log("begin")
        await ctx.gather(branch("late", 30), branch("early", 10))
        ctx.log("between")
        await ctx.receive("go")
        ctx.log("end")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(flow)
        mesh.run(40)
        until_suspended(mesh, run)
        mesh.client.send(run.id, "go")
        run.result()
        assert [line.text for line in mesh.logs] == ["begin", "early", "late", "between", "end"]


def test_days_that_pass_at_once_stop_for_the_child_of_a_suspended_workflow(agent) -> None:
    @agent.workflow(strict=True)
    async def child(ctx: Context) -> None:
        await ctx.sleep(DAY_S)
        ctx.log("woken")

    @agent.workflow(strict=True)
    async def flow(ctx: Context) -> None:
        await ctx.call(child)

    with local_mesh(agent) as mesh:
        mesh.run_until(mesh.client.submit(flow), timeout=3 * DAY_S)
        assert [line.at for line in mesh.logs] == [pytest.approx(DAY_S, abs=60)]
