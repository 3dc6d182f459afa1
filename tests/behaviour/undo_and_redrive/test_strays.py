"""Descendants that no step refers to are undone and redriven like a workflow's other children."""

import pytest

from mesh.agent import Context
from mesh.testing import replay
from tests.support.local_mesh.workflow_rig import (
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

each_way = pytest.mark.parametrize("via", ["a step", "go_on", "a child that has returned"])


def host(agent, via, undone):
    @agent.workflow(strict=True)
    async def hold(ctx: Context) -> None:
        await ctx.step(do, "book")
        if "child" in undone:
            ctx.compensate(do, "release")
        await ctx.sleep(60)
        await ctx.step(do, "confirm")

    @agent.workflow(strict=True)
    async def start(ctx: Context) -> None:
        await ctx.submit("hold")

    @agent.workflow(strict=True, retries=0)
    async def trip(ctx: Context) -> object:
        if via == "a child that has returned":
            await ctx.call("start")
        elif not ctx.state:
            await ctx.submit("hold")
            if via == "go_on":
                return ctx.go_on(1)
        if "parent" in undone:
            ctx.compensate(do, "refund")
        await ctx.sleep(5)
        return await ctx.step(do_if_repaired, "pay")


@each_way
def test_a_redrive_resumes_what_the_failure_stopped(agent, via):
    host(agent, via, undone=())
    with local_mesh(agent) as mesh:
        run = mesh.client.submit("trip")
        ended(mesh, run)
        mesh.run(100)
        restart_all(mesh)
        repair()
        assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        assert result(mesh, run) == "pay"
        mesh.run(100)
        assert sorted(effects()) == ["book", "confirm", "pay"]


@each_way
def test_a_redrive_is_refused_if_a_descendant_has_undone_its_work(agent, via):
    host(agent, via, undone=("child",))
    with local_mesh(agent) as mesh:
        run = mesh.client.submit("trip")
        ended(mesh, run)
        mesh.run(10)
        repair()
        (refused,) = mesh.client.redrive(run.id)["refused"]
        assert "its undo steps have run" in refused["reason"]
        assert effects() == ["book", "release"]


@each_way
def test_descendants_undo_their_work_before_the_workflow_does(agent, via):
    host(agent, via, undone=("child", "parent"))
    with local_mesh(agent) as mesh:
        assert ended(mesh, mesh.client.submit("trip"))["warnings"] == []
        assert effects() == ["book", "release", "refund"]


def test_a_stray_that_a_redrive_has_resumed_is_still_undone_first(agent):
    @agent.workflow(strict=True)
    async def hold(ctx: Context) -> None:
        await ctx.sleep(20)
        ctx.compensate(do, "release")
        await ctx.receive("never")

    @agent.workflow(strict=True)
    async def start(ctx: Context) -> None:
        await ctx.submit("hold")

    @agent.workflow(strict=True, retries=0)
    async def trip(ctx: Context) -> None:
        await ctx.call("start")
        await ctx.step(do_if_repaired, "pay")
        ctx.compensate(do, "refund")
        await ctx.receive("never")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit("trip")
        ended(mesh, run)
        repair()
        assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        mesh.run(60)
        mesh.client.cancel(run.id)
        ended(mesh, run)
        assert effects() == ["pay", "release", "refund"]


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_run_warns_if_it_is_cancelled_after_a_crash_in_a_step(agent, is_killed):
    @agent.workflow(strict=True)
    async def book(ctx: Context) -> None:
        await ctx.step(do_slowly, "book")
        ctx.compensate(do, "release")
        await ctx.receive("never")

    with local_mesh({"peer-2": agent}, peers=3) as mesh:
        run = mesh.connect("peer-1").submit("book")
        mesh.run_until(effects)
        mesh.run(1)
        if is_killed:
            mesh.kill("peer-2")
            mesh.run(5)
        run.cancel()
        if is_killed:
            mesh.restart("peer-2")
        warnings = ended(mesh, run)["warnings"]
        assert ["may not be undone" in each for each in warnings] == [True] * is_killed
        assert ("release" in effects()) != is_killed


def test_a_peer_that_was_frozen_does_not_start_a_run_that_has_ended_elsewhere(agent):
    @agent.workflow(strict=True, slots=4)
    async def charge(ctx: Context, number: int) -> None:
        await ctx.step(do, f"charge {number}")

    with local_mesh({"peer-2": agent, "peer-3": agent}, peers=3) as mesh:
        client = mesh.connect("peer-1")
        list(client.map("charge", [{"number": number} for number in range(16)]))
        (preferred,) = ended(mesh, client.submit("charge", number=16))["history"]
        mesh.pause(preferred["peer"], 20)
        runs = [client.submit("charge", number=number) for number in range(17, 24)]
        lost = [each["status"] for run in runs for each in ended(mesh, run)["history"]]
        assert "lost" in lost, "no job was on its way to the frozen peer"
        mesh.run(25)
        assert sorted(effects()) == sorted(f"charge {number}" for number in range(24))


@each_way
def test_the_history_of_a_run_with_such_descendants_replays(agent, via):
    host(agent, via, undone=())
    with local_mesh(agent) as mesh:
        run = mesh.client.submit("trip")
        ended(mesh, run)
        repair()
        mesh.client.redrive(run.id)
        result(mesh, run)
        history = mesh.client.export(run.id)
    before = effects()
    assert not replay(history, agent).differences
    assert effects() == before
