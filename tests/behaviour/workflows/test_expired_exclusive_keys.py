"""A workflow whose exclusive key expires in an outage never goes on silently after a rival."""

import pytest

from mesh.agent import Context
from protocols.tasks.state.task import Lease
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.workflow_rig import (
    do,
    effects,
    ended,
    local_mesh,
    result,
    until_suspended,
)


@pytest.fixture
def holders(monkeypatch):
    """The skills that got the key. A rival may lose its leader before it has any effect."""
    skills, granted = set(), Lease.granted

    def note(lease, *grant):
        skills.add(lease.task.envelope.skill)
        granted(lease, *grant)

    monkeypatch.setattr(Lease, "granted", note)
    return skills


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
def test_a_run_that_a_rival_has_overtaken_stops_if_it_is_strict_or_else_warns(
    agent, is_strict, holders
):
    host(agent, is_strict)
    overtaken = (is_overtaken(agent, is_strict, seed, holders) for seed in range(1, 20))
    assert any(overtaken), "no rival was quicker than the run after the outage"


def is_overtaken(agent, is_strict, seed, holders):
    diary.clear()
    holders.clear()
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
        has_run = "rival" in effects()
        has_lost = has_run or "rival" in holders
        if has_lost and is_strict:
            assert ended(mesh, run)["error"]["kind"] == "ExclusiveKeyLost"
            assert "write" not in effects()
            assert mesh.client.redrive(run.id)["redriven"] == [run.id]
        mesh.client.send(run.id, "go")
        result(mesh, run)
        warnings = mesh.client.task(run.id)["warnings"]
        assert ["another task may have had it" in each for each in warnings] == [True] * has_lost
    return has_run


@pytest.mark.parametrize("has_rival", [True, False])
@pytest.mark.parametrize("depth", [1, 2])
def test_a_run_that_has_lent_its_key_goes_on_and_is_warned_of_a_rival(agent, depth, has_rival):
    host(agent, is_strict=True)

    @agent.workflow(strict=True)
    async def lend(ctx: Context, levels: int) -> None:
        await ctx.step(do, f"read {levels}")
        if levels == depth:
            await ctx.receive("go")
        if levels:
            await ctx.options(exclusive="ledger").call("lend", levels=levels - 1)
        await ctx.step(do, f"write {levels}")

    with local_mesh(agent) as mesh:
        run = mesh.client.options(exclusive="ledger").submit("lend", levels=depth)
        mesh.run_until(effects)
        if has_rival:
            mesh.client.options(exclusive="ledger").submit("rival")
        mesh.client.send(run.id, "go")
        told = ended(mesh, run)
        assert (told["state"], "rival" in effects()[:-1]) == ("done", has_rival)
        assert ["for a descendant" in each for each in told["warnings"]] == [True] * has_rival
