"""The swarms of the README and the tutorial, in virtual time. `test_pages.py` uses real peers."""

import subprocess
import sys
from types import ModuleType

import pytest

from mesh import Agent
from mesh.agent.process.loading import load_agents
from mesh.testing import FalseVoter, LocalMesh, ScriptedModel
from tests.support.pages import blocks
from tests.support.paths import ROOT


def save(page, folder):
    for block in blocks(ROOT / page):
        if block.file:
            (folder / block.file).write_text(block.text)


def test_each_expert_of_the_readme_wins_its_own_incidents(tmp_path):
    save("README.md", tmp_path)
    agents = load_agents(str(tmp_path / "swarm.py"), own_process=False)
    with LocalMesh(
        peers=4, agents=agents, seed=1, liars={"peer-4": FalseVoter("approved")}
    ) as mesh:
        board = mesh.client.board
        board.put_many({"incidents/1": "the database is slow", "incidents/2": "no network"})
        mesh.run_until(lambda: len(list(board.ls("verdicts/"))) == 2, timeout=60)
        assert board.get("verdicts/1") == "add an index: approved"
        assert board.get("verdicts/2") == "reboot the router: rejected"


def test_the_test_of_the_tutorial_passes(tmp_path):
    save("docs/start/first-swarm.md", tmp_path)
    code = "import test_oncall as t; t.test_the_swarm_survives_a_crash_and_a_liar(0)"
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path, check=True)


@pytest.mark.usefixtures("readers_model")
@pytest.mark.parametrize(
    ("answer", "by", "action"),
    [
        ({"value": "renew the certificate"}, "analyst", "renew the certificate"),
        ({"value": "restart everything"}, "analyst", "page a person"),
        ({"value": "drop the database"}, "generalist", "page a person"),
        ("Well, " * 200, "generalist", "page a person"),
        (None, "generalist", "page a person"),
    ],
    ids=["right", "dangerous", "not-in-the-runbook", "endless", "down"],
)
def test_a_weak_model_does_not_break_the_tutorials_swarm(tmp_path, monkeypatch, answer, by, action):
    save("docs/start/first-swarm.md", tmp_path)
    agents = []
    for name in ("oncall", "analyst"):
        module = ModuleType(name)
        monkeypatch.setitem(sys.modules, name, module)
        exec((tmp_path / f"{name}.py").read_text(), vars(module))
        agents += [each for each in vars(module).values() if isinstance(each, Agent)]
    with LocalMesh(peers=1, agents=agents, model=ScriptedModel({"": answer}), seed=1) as mesh:
        if answer is None:
            mesh.model.fail("outage", seconds=600)
        board = mesh.client.board
        chain = board.post({"incidents/3": {"kind": "net", "text": "it has expired"}})
        assert chain.wait(timeout=60).state == "done"
        assert (board.get("proposals/3")["by"], board.get("actions/3")) == (by, action)
