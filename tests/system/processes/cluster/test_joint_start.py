"""More than a few peers that start together join together, each with one record."""

from pathlib import Path

import pytest

from mesh.local.ipc.one_shot_request import ask
from mesh.runtime.process import launcher, start_barrier
from tests.support.processes.rig import PATIENCE_S, LocalMesh, until

PEERS = launcher.FEW_PEERS + 1
AGENT = """
import pathlib, time
from mesh import Agent

while not pathlib.Path(__file__).with_name("go").exists():
    time.sleep(0.05)
agent = Agent("late")


@agent.skill
def double(n: int) -> int:
    return 2 * n
"""


@pytest.fixture
def held(tmp_path):
    """Peers that all listen, and of which the first is still loading its agent."""
    (tmp_path / "late.py").write_text(AGENT)
    mesh = LocalMesh(tmp_path / ".mesh")
    try:
        mesh.create(PEERS, [f"{tmp_path / 'late.py'}@peer-1"])
        launcher.start(mesh.folder, mesh.names())
        sockets = [Path(entry.socket) for entry in mesh.folder.peers()]
        until(lambda: all(map(Path.exists, sockets)), "all to listen")
        yield mesh
    finally:
        mesh.down()


def status(mesh, name):
    return ask(Path(mesh.folder.peer(name).socket), "status", timeout_s=PATIENCE_S)


def test_the_first_record_of_a_peer_has_its_skills_and_its_code(held, tmp_path):
    (tmp_path / "go").touch()
    held.converge()
    first = status(held, "peer-2")["members"][0]
    assert (first["name"], first["incarnation"], len(first["skills"])) == ("peer-1", 1, 1)
    assert first["agents_digest"]


def test_an_agent_that_hangs_holds_the_others_up_only_for_a_while(held):
    within_s = PATIENCE_S + PEERS * start_barrier.WAIT_EACH_S
    until(lambda: status(held, "peer-2")["alive"] == PEERS, "all to meet", within_s)
    assert not status(held, "peer-1")["ready"]


def test_peers_that_wait_for_others_can_be_stopped(held):
    assert launcher.stop(held.folder, held.names()) == []
    logs = [held.folder.peer_folder(name).log.read_text() for name in held.names()]
    assert not any("Traceback" in log for log in logs)
