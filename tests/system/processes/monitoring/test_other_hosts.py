"""`mesh trace`, `why` and `logs --task` give the same answer in every host's folder."""

from tests.support.processes.rig import RUNNING, LocalMesh, until

AGENT = """
from mesh import Agent, Context
agent = Agent("both")

@agent.skill
async def greet(ctx: Context, host: str) -> None:
    ctx.log(f"at {host}")

@agent.workflow
async def both(ctx: Context) -> None:
    for host in ("peer-1", "bert"):
        await ctx.options(to=host).call("greet", host=host)
"""


def test_hosts_agree_and_name_a_peer_that_cannot_be_read(tmp_path):
    def agreed(*words):
        rows = anna.cli(*words).rows
        return rows == bert.cli(*words).rows and rows

    (file := tmp_path / "both.py").write_text(AGENT)
    anna, bert = LocalMesh(tmp_path / "anna"), LocalMesh(tmp_path / "bert")
    RUNNING.extend((anna, bert))
    try:
        anna.cli("up", "-n", "1", "--detach", "--agents", str(file))
        bert.cli("join", anna.cli("invite", "--no-replicas").row["token"], "--name", "bert")
        bert.cli("up", "--detach", "--agents", str(file))
        task = bert.cli("call", "both").row["task"]
        until(lambda: agreed("trace", task), "the same trace")
        rows = agreed("trace", task[:-2])
        assert [row["state"] for row in rows] == ["done"] * 3
        lines = agreed("logs", "--task", rows[-1]["task"])
        assert {line["writer"] for line in lines} == {"peer-1", "bert"}
        assert "at bert" in [line.get("text") for line in lines]
        assert anna.cli("why", task).row == bert.cli("why", task).row
        bert.down()
        assert "events of bert may be missing" in anna.cli("trace", task).err
    finally:
        for mesh in (anna, bert):
            mesh.down()
            RUNNING.remove(mesh)
