"""A reaction on real peers, through a reload, kill -9, a pause and a restore."""

import pytest

from tests.support.processes.rig import LocalMesh, local_mesh, until

AGENT = """
from mesh import Agent, Context

agent = Agent("clerk")

@agent.on("jobs/", deletes=True)
async def note(ctx: Context, key: str, value: int | None) -> None:
    await ctx.board.append("seen/" + key, ["old", value])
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
