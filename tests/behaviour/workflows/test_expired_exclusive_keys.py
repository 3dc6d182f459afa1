"""A workflow whose exclusive key expires in an outage never goes on silently after a rival."""

import pytest

from mesh.agent import Context
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.workflow_rig import (
    do,
    effects,
    ended,
    local_mesh,
    result,
    until_suspended,
)


def host(agent, is_strict):
    @agent.workflow(strict=is_strict)
    async def book(ctx: Context) -> None:
        await ctx.options(exclusive="ledger").call("prepare")  # The key is lent to this child.
        await ctx.step(do, "read")
        await ctx.receive("go")
        await ctx.step(do, "write")

    @agent.skill
    def prepare() -> None:
        pass

    @agent.skill
    def rival() -> str:
        return do("rival")


def test_a_run_goes_on_without_a_warning_if_nobody_had_its_key_meanwhile(agent):
    host(agent, is_strict=True)
    with local_mesh(agent) as mesh:
        run = mesh.client.options(exclusive="ledger").submit("book")
        mesh.run_until(effects)
        until_suspended(mesh, run)
        mesh.kill("peer-1")
        mesh.run(70)
        mesh.restart("peer-1")
        mesh.run(5)
        mesh.client.send(run.id, "go")
        told = ended(mesh, run)
        assert (told["state"], told["warnings"], effects()) == ("done", [], ["read", "write"])


@pytest.mark.parametrize("is_strict", [True, False])
def test_a_run_that_a_rival_has_overtaken_stops_if_it_is_strict_or_else_warns(agent, is_strict):
    host(agent, is_strict)
    # With seed 1, a rival gets the key but loses its leader before it runs, and leaves no effect.
    overtaken = (is_overtaken(agent, is_strict, seed) for seed in range(2, 20))
    assert any(overtaken), "no rival was quicker than the run after the outage"


def is_overtaken(agent, is_strict, seed):
    diary.clear()
    with local_mesh(agent, peers=4, seed=seed) as mesh:
        run = mesh.client.options(exclusive="ledger", key="run").submit("book")
        mesh.run_until(effects)
        until_suspended(mesh, run)
        for key in "abc":
            mesh.client.options(exclusive="ledger", key=key).submit("rival")
        for peer in mesh.peers:
            mesh.kill(peer)
        mesh.run(70)
        for peer in mesh.peers:
            mesh.restart(peer)
        mesh.run(20)
        has_lost = "rival" in effects()
        if has_lost and is_strict:
            assert ended(mesh, run)["error"]["kind"] == "ExclusiveKeyLost"
            assert "write" not in effects()
            assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        mesh.client.send(run.id, "go")
        result(mesh, run)
        warnings = mesh.client.task(run.id)["warnings"]
        assert ["another task may have had it" in each for each in warnings] == [True] * has_lost
    return has_lost
