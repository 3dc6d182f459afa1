"""Runs are exported and moved on real peers, whose workers do the replay."""

import asyncio
import signal
from pathlib import Path

import pytest

from mesh import AsyncClient
from mesh.agent.process.loading import load_agents
from mesh.testing import ReplayMismatch, replay
from tests.support.processes.rig import local_mesh, until, until_done

SOURCE = """
from mesh import Agent, Context

agent = Agent("shop")


def charge(log: str, amount: int) -> int:
    with open(log, "a") as file:
        print(amount, file=file)
    return amount


async def sell(ctx: Context, log: str, amount: int) -> int:
    receipt = await ctx.blobs.put(b"x" * await ctx.step(charge, log, amount))
    size = len(await ctx.blobs.get(receipt))
    await ctx.receive("ship")
    return size


@agent.workflow(name="order", version="1")
async def order_1(ctx: Context, log: str, amount: int) -> list:
    return ["old", await sell(ctx, log, amount)]
"""
SECOND_VERSION = """

@agent.workflow(name="order", version="2")
async def order_2(ctx: Context, log: str, amount: int) -> list:
    return ["new", await sell(ctx, log, min(amount, 100))]
"""


def is_suspended(client, task):
    row = client.task(task)
    return row["state"] == "waiting" and "ship" in (row["waits_for"] or "")


async def from_a_coroutine(folder, task):
    async with AsyncClient(dir=folder) as client:
        history = await client.export(task)
        return len(history.steps), (await client.move("order", "2", dry_run=True))["moved"]


@pytest.mark.slow
def test_a_move_survives_the_death_of_all_peers(tmp_path: Path) -> None:
    source, log, saved = tmp_path / "shop.py", tmp_path / "charges", tmp_path / "run.json"
    source.write_text(SOURCE)
    with local_mesh(tmp_path, 3, [str(source)]) as mesh:
        with mesh.client("peer-2") as client:
            small, large = (client.submit("order", log=str(log), amount=n).id for n in (7, 500))
            until(lambda: is_suspended(client, small) and is_suspended(client, large), "both wait")
        assert "no peer hosts order@2" in mesh.cli("move", "order", "2", expect=1).err

        assert mesh.cli("export", large, str(saved)).row["blobs"] == 1
        source.write_text(SOURCE + SECOND_VERSION)
        (agent,) = load_agents(str(source))
        assert replay(saved, agent, version="1").outcome == "waiting"
        with pytest.raises(ReplayMismatch, match="charge"):
            replay(saved, agent)

        mesh.cli("reload", "--all")
        with mesh.client() as client:
            until(lambda: all("order@2" in peer["skills"] for peer in client.peers()), "version 2")
        assert asyncio.run(from_a_coroutine(mesh.path, small)) == (4, [small])
        for words in (["--dry-run"], []):
            ran = mesh.cli("move", "order", "2", *words, expect=1)
            assert ran.row["moved"] == [small]
            assert [(each["task"], each["kind"]) for each in ran.row["refused"]] == [
                (large, "ReplayMismatch")
            ]
            assert f"task {large} is not moved: at place 1" in ran.err
        assert mesh.cli("move", "order", "2", "--task", small).row["refused"] == []

        for name in mesh.names():
            mesh.signal(name, signal.SIGKILL)
        until(lambda: not any(map(mesh.pid, mesh.names())), "all to be gone")
        mesh.up()
        with mesh.client() as client:
            for task in (small, large):
                client.send(task, "ship")
            assert until_done(client, small)["result"] == ["new", 7]
            assert until_done(client, large)["result"] == ["old", 500]
    assert sorted(log.read_text().split()) == ["500", "7"]
