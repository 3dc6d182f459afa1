"""Real electors with several agents, and what the commands say of their vote on one field."""

import pytest

from tests.support.processes.rig import local_mesh

pytestmark = [pytest.mark.processes, pytest.mark.slow]
JUROR = """
from mesh import Agent, Bid

agent = Agent({name!r})

@agent.skill
def judge(claim: str) -> dict:
    return dict(verdict="clean" if agent.name == "cy" else "fraud", reason=agent.name + claim)

if agent.name == "bob":
    @agent.quote("judge")
    def cheap() -> Bid:
        return Bid(cost=0)
"""


def test_the_commands_show_which_agent_said_what(tmp_path):
    files = [tmp_path / f"{name}.py" for name in ("ada", "bob", "cy")]
    for file in files:
        file.write_text(JUROR.format(name=file.stem))
    with local_mesh(tmp_path / "mesh", 4, [*map(str, files)]) as mesh:
        told = mesh.cli("decide", "judge", "claim=: so", "--on", "verdict").row
        assert (told["choice"], told["on"]) == ("fraud", "verdict")
        assert [it["agent"] for it in told["votes"]] == ["ada", "bob", "cy", "ada"]
        (dissent,) = told["dissent"]
        assert dissent["whole"] == {"verdict": "clean", "reason": "cy: so"}
        assert mesh.cli("verify", told["certificate"]).row["dissent"][0]["agent"] == "cy"
        voters = mesh.cli("why", told["ballot"]).row["voters"]
        assert [(it["agent"], it["whole"]) for it in voters] == [
            (it["agent"], it["whole"]) for it in told["votes"]
        ]
