"""A reaction on real peers, through a reload, kill -9, a pause and a restore."""

import pytest

from tests.support.processes.fleet import invite, started
from tests.support.processes.rig import LocalMesh, local_mesh, until

AGENT = """
from mesh import Agent, Context

agent = Agent("clerk")

@agent.on("jobs/", deletes=True)
async def note(ctx: Context, key: str, value: int | None) -> None:
    await ctx.board.append("seen/" + key, ["old", value])
"""

ASKING = """
from mesh import Agent, Context

agent = Agent("clerk")

@agent.on("jobs/")
async def note(ctx: Context, key: str, value: int) -> None:
    if value == 1:
        await ctx.ask("Go on?")
    await ctx.board.append("seen/" + key, [value, await ctx.board.get(ctx.change.key)])
"""


def handled(client, count):
    def is_done():
        rows = [(row["done"], row["pending"], row["scanning"]) for row in client.reactions()]
        return rows == [(count, 0, False)]

    until(is_done, f"{count} handled changes")
    until(lambda: sum(len(each.value) for each in client.board.ls("seen/")) == count, "the notes")


@pytest.mark.slow
def test_each_version_is_handled_once_across_a_reload_a_kill_and_a_restore(tmp_path):
    file, backups = tmp_path / "clerk.py", str(tmp_path / "backups")
    file.write_text(AGENT)
    with local_mesh(tmp_path, 3, [str(file)]) as mesh, mesh.client() as client:
        client.board.put_many({f"jobs/{n}": 1 for n in range(20)})
        handled(client, 20)
        file.write_text(AGENT.replace("old", "new"))
        mesh.cli("reload", "--all")
        mesh.cli("queue", "pause", "--reaction", "note")
        client.board.put("jobs/0", 2)
        client.board.delete("jobs/1")
        mesh.cli("backup", backups)
        mesh.kill(client.tasks(skill="note")[0]["custodian"])
        until(lambda: not client.reactions().unanswered, "new leaders")
        client.resume(reaction="note")
        handled(client, 22)
        assert client.board.get("seen/jobs/0") == [["old", 1], ["new", 2]]

    restored = LocalMesh(tmp_path / "restored")
    restored.cli("restore", backups, "--agents", str(file))
    try:
        restored.up()
        with restored.client() as client:
            client.resume(reaction="note")
            client.board.put("jobs/2", 3)
            handled(client, 23)
            assert client.board.get("seen/jobs/1") == [["old", 1], ["new", None]]
    finally:
        restored.down()


@pytest.mark.slow
def test_a_task_that_began_at_a_remote_worker_keeps_its_key_across_a_restore(tmp_path):
    file, backups = tmp_path / "clerk.py", str(tmp_path / "backups")
    file.write_text(ASKING)
    with (
        local_mesh(tmp_path, 1) as mesh,
        mesh.client() as client,
        started(invite(mesh), agents=str(file)),
    ):
        client.board.put("jobs/a", 0)
        handled(client, 1)
        client.board.put("jobs/a", 1)
        until(client.questions, "the question")
        client.board.put("jobs/a", 2)
        mesh.cli("backup", backups)

    restored = LocalMesh(tmp_path / "restored")
    restored.cli("restore", backups, "--agents", str(file))
    try:
        restored.up()
        with restored.client() as client:
            until(client.questions, "the question")
            client.answer(client.questions()[0]["id"], "yes")
            handled(client, 3)
            assert client.board.get("seen/jobs/a") == [[0, 0], [1, 2], [2, 2]]
    finally:
        restored.down()
