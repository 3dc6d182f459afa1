"""A child that a workflow cancels is stopped, whatever happens to the network or the peers."""

import pytest

from mesh import Context, TaskFailed
from tests.testing.workflow_rig import (
    children,
    do,
    do_if_repaired,
    do_slowly,
    effects,
    ended,
    local_mesh,
    repair,
    result,
)


@pytest.fixture(autouse=True)
def _child(agent) -> None:
    @agent.workflow(strict=True)
    async def charge(ctx: Context) -> str:
        await ctx.sleep(100)
        return "charged"


@pytest.mark.parametrize("how", ["awaited", "left", "as a step"])
def test_a_cancel_outlasts_a_network_split(agent, how):
    has_begun = []

    @agent.workflow(strict=True)
    async def order(ctx: Context) -> str:
        child = await ctx.submit("charge")
        await ctx.sleep(2)
        if not has_begun:
            has_begun.append(True)
            mesh.partition(*[[peer] for peer in mesh.peers])
        if how == "as a step":
            await ctx.step(child.cancel)
        else:
            child.cancel()
        try:
            return await child if how == "awaited" else "cancelled"
        except TaskFailed as failure:
            return failure.state

    with local_mesh({"peer-3": agent}, peers=3) as mesh:
        mesh.run(5)
        run = mesh.client.submit(order)
        assert mesh.client.task(run.id)["custodian"] != "peer-3"
        mesh.run_until(lambda: has_begun)
        mesh.run(12)
        mesh.heal()
        assert run.result() == "cancelled"
        assert children(mesh, run) == ["cancelled"]


def test_a_child_that_the_loser_of_a_failed_race_cancelled_comes_back_in_a_redrive(agent):
    @agent.workflow(strict=True)
    async def order(ctx: Context) -> str:
        async def pay() -> str:
            child = await ctx.submit("charge")
            try:
                return await child
            finally:
                child.cancel()

        async def check() -> None:
            await ctx.sleep(1)
            await ctx.step(do_if_repaired, "check")

        return (await ctx.gather(pay(), check(), fail_fast=True))[0]

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(order)
        ended(mesh, run)
        repair()
        mesh.client.redrive(run.id)
        assert result(mesh, run) == "charged"


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize("kind", ["plain", "saga"])
@pytest.mark.parametrize("restarts", [False, True])
def test_the_key_of_a_child_is_free_again_when_its_caller_is_undone(agent, kind, peers, restarts):
    async def quote(ctx: Context) -> str:
        if kind == "saga":
            ctx.compensate(do, "undo quote")
        await ctx.sleep(5)
        return "quoted"

    (agent.skill if kind == "plain" else agent.workflow)(quote)

    @agent.workflow(strict=True)
    async def order(ctx: Context) -> str:
        ctx.compensate(do, "undo order")
        return await ctx.options(key="k").call("quote")

    with local_mesh(agent, peers) as mesh:
        mesh.run(5)
        first = mesh.client.options(key="first").submit(order)
        mesh.run(1)
        first.cancel()
        if restarts:
            mesh.kill(leader := mesh.client.task(first.id)["custodian"])
            mesh.restart(leader)
        ended(mesh, first)
        undone = (
            list(dict.fromkeys(effects())) if restarts else effects()
        )  # A crash may repeat one.
        assert undone == ["undo quote"] * (kind == "saga") + ["undo order"]
        assert result(mesh, mesh.client.options(key="second").submit(order)) == "quoted"


@pytest.fixture
def order(agent):
    """A workflow whose keyed child takes ten seconds to undo."""

    @agent.workflow(strict=True)
    async def quote(ctx: Context) -> str:
        await ctx.step(do, "quote")
        ctx.compensate(do_slowly, "undo quote")
        await ctx.sleep(5)
        return "quoted"

    @agent.workflow(strict=True)
    async def order(ctx: Context, is_saga: bool = False) -> str:
        if is_saga:
            ctx.compensate(do, "undo order")
        return await ctx.options(key="k").call("quote")

    @agent.skill
    async def plain_order(ctx: Context) -> str:
        return await ctx.options(key="k").call("quote")

    return order


@pytest.mark.parametrize("caller", ["order", "plain_order"])
@pytest.mark.parametrize("is_saga", [False, True])
@pytest.mark.parametrize("is_near", [False, True])
def test_a_call_waits_for_the_undo_steps_of_a_stopped_child_and_runs_it_again(
    agent, order, caller, is_saga, is_near
):
    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        first = mesh.client.options(key="first").submit(order, is_saga=is_saga)
        mesh.run(1)
        first.cancel()
        mesh.run(1)
        second = mesh.client.options(key="near" if is_near else "far").submit(caller)
        assert result(mesh, second) == "quoted"
        partitions = {mesh.client.task(run.id)["partition"] for run in (first, second)}
        assert (len(partitions) == 1) == is_near
        assert [each for each in effects() if "quote" in each] == ["quote", "undo quote", "quote"]


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize(("after_s", "state"), [(1, "cancelled"), (20, "done")])
def test_a_client_joins_a_stopped_child_until_that_has_ended(agent, order, after_s, state, peers):
    with local_mesh(agent, peers) as mesh:
        mesh.run(5)
        first = mesh.client.submit(order)
        mesh.run(1)
        first.cancel()
        mesh.run(after_s)
        assert mesh.client.options(key="k").submit("quote").outcome().state == state
