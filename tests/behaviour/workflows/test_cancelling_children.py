"""A child that a workflow cancels is stopped, whatever happens to the network or the peers."""

import pytest

from mesh import Context, TaskFailed
from tests.support.local_mesh.workflow_rig import (
    children,
    do,
    do_if_repaired,
    do_slowly,
    effects,
    ended,
    local_mesh,
    repair,
    restart_all,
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
def test_an_undone_caller_frees_the_key_of_a_child_without_undo_steps(agent, kind, peers, restarts):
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
        second = mesh.client.options(key="second").submit(order)
        if kind == "saga":
            assert "use a new key" in ended(mesh, second)["error"]["message"]
        else:
            assert result(mesh, second) == "quoted"


def host_order(agent, has_undo):
    """Host a workflow with a keyed child, whose undo step takes ten seconds if it has one."""

    async def quote(ctx: Context) -> str:
        await ctx.step(do, "quote")
        await ctx.sleep(5)
        return "quoted"

    async def with_undo(ctx: Context) -> str:
        ctx.compensate(do_slowly, "undo quote")
        return await quote(ctx)

    agent.workflow(name="quote", strict=True)(with_undo if has_undo else quote)

    @agent.workflow(strict=True)
    async def order(ctx: Context) -> str:
        return await ctx.options(key="k").call("quote")


@pytest.mark.parametrize("after_s", [1, 20])
@pytest.mark.parametrize("is_near", [False, True])
def test_a_child_that_is_undone_never_runs_again_under_its_key(agent, is_near, after_s):
    host_order(agent, has_undo=True)
    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        first = mesh.client.options(key="first").submit("order")
        mesh.run(1)
        first.cancel()
        mesh.run(after_s)
        second = mesh.client.options(key="near" if is_near else "far").submit("order")
        assert "it was undone" in ended(mesh, second)["error"]["message"]
        partitions = {mesh.client.task(run.id)["partition"] for run in (first, second)}
        assert (len(partitions) == 1) == is_near
        assert effects() == ["quote", "undo quote"]


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize(("has_undo", "after_s"), [(False, 1), (True, 1), (True, 20)])
def test_a_client_may_name_the_key_of_a_stopped_child(agent, has_undo, after_s, peers):
    host_order(agent, has_undo)
    with local_mesh(agent, peers) as mesh:
        mesh.run(5)
        first = mesh.client.submit("order")
        mesh.run(1)
        first.cancel()
        mesh.run(after_s)
        end = mesh.client.options(key="k").submit("quote").outcome()
        assert end.state == ("cancelled" if has_undo else "done")


def test_a_child_that_had_nothing_to_undo_frees_its_key(agent):
    @agent.workflow(strict=True)
    async def quote(ctx: Context) -> str:
        await ctx.sleep(5)
        ctx.compensate(do, "undo quote")
        return "quoted"

    @agent.workflow(strict=True)
    async def order(ctx: Context) -> str:
        return await ctx.options(key="k").call("quote")

    with local_mesh(agent) as mesh:
        first = mesh.client.submit(order)
        mesh.run(1)
        first.cancel()
        mesh.run(5)
        assert result(mesh, mesh.client.submit(order)) == "quoted"


@pytest.mark.parametrize("trouble", ["crash", "error"])
def test_a_keyed_child_is_not_undone_because_its_plain_caller_is_slow_to_ask_again(agent, trouble):
    @agent.workflow(strict=True)
    async def quote(ctx: Context) -> str:
        ctx.compensate(do, "undo quote")
        await ctx.step(do, "quote")
        await ctx.sleep(200)
        return "quoted"

    @agent.skill
    async def order(ctx: Context) -> str:
        await ctx.sleep(45)
        child = await ctx.options(key="k").submit("quote")
        if trouble == "error" and ctx.attempt == 1:
            await ctx.sleep(1)
            raise ConnectionError("it stumbled")
        return await child

    with local_mesh(agent) as mesh:
        run = mesh.client.options(key="first").submit(order)
        mesh.run(50)
        if trouble == "crash":
            restart_all(mesh)
        assert result(mesh, run) == "quoted"
        assert effects() == ["quote"]


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize("where", ["itself", "a child", "a keyed child"])
def test_a_stopped_child_does_not_repeat_an_unrepeatable_step_under_its_key(agent, where, peers):
    @agent.workflow(strict=True)
    async def debit(ctx: Context) -> None:
        await ctx.options(repeatable=False).step(do, "debit")

    @agent.workflow(strict=True)
    async def pay(ctx: Context) -> None:
        below = ctx.options(key="debit-17") if where == "a keyed child" else ctx
        await (debit(ctx) if where == "itself" else below.call(debit))
        await ctx.sleep(30)

    @agent.workflow(strict=True)
    async def order(ctx: Context) -> None:
        await ctx.options(key="pay-17").call(pay)

    with local_mesh(agent, peers) as mesh:
        first = mesh.client.submit(order)
        mesh.run_until(effects)
        mesh.run(2)
        first.cancel()
        mesh.run(2)
        restart_all(mesh)
        second = ended(mesh, mesh.client.submit(order))
    assert effects() == ["debit"]
    if where == "a keyed child":
        assert second["state"] == "done"
    else:
        assert "which is not repeatable" in second["error"]["message"]


@pytest.mark.parametrize("peers", [1, 3])
def test_a_redrive_resumes_a_stopped_child_after_its_unrepeatable_step(agent, peers):
    @agent.workflow(strict=True)
    async def pay(ctx: Context) -> str:
        await ctx.options(repeatable=False).step(do, "debit")
        await ctx.sleep(30)
        return "paid"

    @agent.workflow(strict=True, retries=0)
    async def order(ctx: Context) -> str:
        payment = await ctx.options(key="pay-17").submit(pay)
        await ctx.sleep(2)
        await ctx.step(do_if_repaired, "pack")
        return await payment.result()

    with local_mesh(agent, peers) as mesh:
        ended(mesh, run := mesh.client.submit(order))
        mesh.run(2)
        repair()
        mesh.client.redrive(run.id)
        assert (result(mesh, run), effects()) == ("paid", ["debit", "pack"])
