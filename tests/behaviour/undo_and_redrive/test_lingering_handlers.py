"""Undo steps and an actor's next turn wait for a stopped handler that its worker cannot kill."""

import asyncio
from contextlib import suppress

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh
from protocols.machine import SECOND_NS
from protocols.tasks.parameters import TaskParameters
from simulations.executor import executor
from tests.support.local_mesh.workflow_rig import do, do_slowly, effects, ended, local_mesh

agent, bank = Agent("shop"), Agent("bank")
accounts = agent.actor("account", key="name")
NO_MEMORY = TaskParameters(resident_bytes=1, family_tasks=1, portion_tasks=2)


@pytest.fixture(autouse=True)
def _workers_retire_slowly(monkeypatch):
    monkeypatch.setattr(executor, "GRACE_S", 1000)


@bank.skill(retries=0)
async def charge(ctx: Context, seconds: int) -> None:
    do("charging")
    for _ in range(seconds):
        with suppress(asyncio.CancelledError):
            await ctx.sleep(1)
    do("charged")


@agent.workflow(retries=0)
async def pay(ctx: Context, seconds: int) -> None:
    await ctx.call("charge", seconds=seconds)


@agent.workflow(retries=0)
async def order(ctx: Context, skill: str = "charge", seconds: int = 40, limit: int = 999) -> None:
    ctx.compensate(do, "refunded")
    await ctx.options(timeout=limit).call(skill, seconds=seconds)


@accounts.handler(retries=0)
async def turn(ctx: Context, name: str) -> None:
    await ctx.step(do, "begun")
    await ctx.step(do_slowly, "ended")


@pytest.mark.parametrize("settings", [{}, {"tasks": NO_MEMORY}], ids=["resident", "paged"])
@pytest.mark.parametrize("how", ["cancel", "grandchild", "exclusive", "timeout"])
def test_undo_steps_wait_for_a_child_that_does_not_stop(how, settings):
    inputs = {"grandchild": {"skill": "pay"}, "timeout": {"limit": 2}}.get(how, {})
    with local_mesh([agent, bank], **settings) as mesh:
        client = mesh.client.options(exclusive="k") if how == "exclusive" else mesh.client
        run = client.submit("order", **inputs)
        mesh.run_until(effects)
        if how != "timeout":
            run.cancel()
        ended(mesh, run)
        assert effects() == ["charging", "charged", "refunded"]


@pytest.mark.parametrize("limit", [2, 999], ids=["timeout", "cancel"])
def test_a_new_leader_waits_too(limit):
    with local_mesh({"peer-1": [agent], "peer-2": [agent], "peer-3": [bank]}, peers=3) as mesh:
        run = mesh.client.submit("order", seconds=60, limit=limit)
        mesh.run(10)
        run.cancel()
        mesh.run(2)
        leader = mesh.client.why(run.id)["custodian"]
        assert leader != "peer-3"
        mesh.kill(leader)
        mesh.run(5)
        mesh.restart(leader)
        ended(mesh, run)
        assert effects() == ["charging", "charged", "refunded"]


def test_undo_steps_run_with_a_warning_if_the_child_never_stops():
    with local_mesh([agent, bank]) as mesh:
        run = mesh.client.submit("order", seconds=320)
        mesh.run_until(effects)
        run.cancel()
        assert "may not be undone" in str(ended(mesh, run)["warnings"])
        assert effects() == ["charging", "refunded"]
        mesh.run(30)


@pytest.mark.parametrize("limit", [2, 999], ids=["timeout", "cancel"])
def test_the_next_turn_waits_for_one_that_does_not_stop(limit, monkeypatch):
    def stop_late(self, job, reason):
        job.stopped = reason
        self.later(40 * SECOND_NS, job, lambda: self._kill(job))

    monkeypatch.setattr(executor.HandlerExecutor, "_stop", stop_late)
    with LocalMesh(peers=1, agents=[agent], seed=1, takes={do_slowly: 100}) as mesh:
        first = mesh.client.options(timeout=limit).submit("turn", name="a")
        mesh.client.submit("turn", name="a")
        mesh.run(10)
        first.cancel()
        mesh.run(25)
        assert effects().count("begun") == 1
        mesh.run(25)
        assert effects().count("begun") == 2
        mesh.run(100)
