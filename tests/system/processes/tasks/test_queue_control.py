"""`mesh queue` on real peers that are killed and frozen."""

import signal

import pytest

from tests.support.processes.rig import finish, local_mesh, start_cli, until, until_done

AGENT = """
import asyncio, os
from mesh import Agent, Context
agent = Agent("notes")

@agent.skill
async def tick(file: str, line: str) -> bool:
    with open(file, "a") as effects:
        print(line, file=effects)
    await asyncio.sleep(0.05)
    return os.path.exists(file + ".end")

@agent.workflow
async def count(ctx: Context, file: str) -> None:
    async def one(line):
        return await tick(file, line)
    async def loop(name):
        n = 0
        while not await ctx.step(one, f"{name}{n}"):
            n += 1
    await asyncio.gather(loop("a"), loop("b"))
"""


@pytest.mark.slow
def test_pauses_and_priorities_outlast_frozen_and_killed_peers(tmp_path):
    (source := tmp_path / "notes.py").write_text(AGENT)
    file = tmp_path / "effects"
    with local_mesh(tmp_path, 3, [str(source)]) as mesh:
        with mesh.client("peer-1") as client:
            run = client.submit("count", file=str(file)).id
            until(file.exists, "the first step")
            assert mesh.cli("queue", "pause", run).row["missing_peers"] == []
            until(lambda: client.task(run)["state"] == "accepted", "the run to be suspended")
            before = file.read_text()
            mesh.signal("peer-3", signal.SIGSTOP)
            assert client.pause(skill="tick", reason="why not")["missing_peers"] == ["peer-3"]
            mesh.signal("peer-3", signal.SIGCONT)
            until(lambda: not client.pause(skill="tick")["missing_peers"], "peer-3 to follow")
            task = client.submit("tick", file=str(file), line="plain").id
        assert mesh.cli("queue", "priority", task, "-5").row["previous"] == 0
        mesh.kill_all()
        mesh.up()
        assert [row["kind"] for row in mesh.cli("queue").rows] == ["run", "skill"]
        for words in (("why", task), ("queue",)):
            assert "why not" in finish(start_cli(*words, "--dir", str(mesh.path))).out
        assert "mesh queue resume --skill tick" in str(mesh.cli("doctor", expect=None).rows)
        assert file.read_text() == before
        (tmp_path / "effects.end").touch()
        mesh.cli("queue", "resume", "--skill", "tick")
        with mesh.client() as client:
            client.resume(run)
            assert [until_done(client, each)["priority"] for each in (run, task)] == [0, -5]
        lines = file.read_text().split()
        assert len(lines) == len(set(lines)) == len(before.split()) + 3
