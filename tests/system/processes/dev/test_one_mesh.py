"""`mesh dev` and `mesh up` in one folder, in each order."""

import pytest

from mesh.cli.dev.data_files import ECHOES_LIMIT
from tests.support.processes.dev_terminal import PATIENCE_S, DevTerminal
from tests.support.processes.rig import LocalMesh, until

pytestmark = [pytest.mark.processes, pytest.mark.slow]

APP = """
import os, time
from pathlib import Path
from mesh import Agent

agent = Agent("app")
HERE = Path(__file__).parent
PROMPT = (HERE / "prompt.md").read_text()
print("loading", PROMPT)

@agent.skill
def prompt() -> str:
    return PROMPT + os.environ.get("ENDING", "")

@agent.skill(retries=0)
def waits() -> str:
    print("waiting")
    while not (HERE / "go").exists():
        time.sleep(0.05)
    return PROMPT
"""
WRITES = """
import sqlite3, subprocess
with open(HERE / "own.log", "a") as log:
    log.write("loaded")
with sqlite3.connect(HERE / "own.db") as db:
    db.execute(f"create table t{os.getpid()} (n)")
(HERE / "own.log").read_text(), (HERE / "own.db").read_bytes()
subprocess.run("echo $$ > built.txt", shell=True, cwd=HERE)
(HERE / "built.txt").read_text()
"""


@pytest.fixture
def mesh(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "prompt.md").write_text("a")
    (tmp_path / ".env").write_text("ENDING=opensesame")
    mesh = LocalMesh(tmp_path / ".mesh")
    yield mesh
    mesh.down()


def up(mesh, *words, expect=0):
    return mesh.cli("up", "--detach", *map(str, words), expect=expect, timeout_s=PATIENCE_S)


def answers(mesh):
    with mesh.client() as client:
        decision = client.decide("prompt", {}, rule="unanimous")
    assert decision.is_certified
    return [vote.answer for vote in decision.votes]


def test_up_enlarges_a_development_mesh_and_dev_takes_it_back(mesh, tmp_path):
    with DevTerminal(tmp_path) as dev:
        dev.expect(r"peers +1; a vote tolerates(?s:.*)ready: ")
        dev.interrupt()
    (tmp_path / "broken.py").write_text("1 / 0")
    up(mesh, "-n", 4, "--agents", tmp_path / "broken.py", expect=2)
    ran = up(mesh, "--agents", tmp_path / "app.py", "--env-file", tmp_path / ".env")
    assert ran.row["tolerates"] == 1
    assert "opensesame" not in ran.out + ran.err
    files = [file for file in mesh.path.rglob("*") if file.is_file()]
    assert not [file for file in files if b"opensesame" in file.read_bytes()]
    mesh.cli("electors", "add", "peer-2", "peer-3", "peer-4")  # A script of an earlier release.
    mesh.kill("peer-1")
    up(mesh)
    assert answers(mesh) == ["aopensesame"] * 4
    mesh.cli("down")

    (tmp_path / ".env").unlink()
    with DevTerminal(tmp_path) as dev:
        dev.expect(r"peers +4\n(?s:.*)ready: ")
        assert answers(mesh) == ["a"] * 4
        dev.save("app.py", "1 / 0", then="not loaded: the old code keeps running")
        assert [dev.text.count(it) for it in ("loading a", "ZeroDivisionError")] == [1, 1]
        dev.interrupt()


def test_dev_enlarges_a_mesh_and_up_brings_peers_into_it(mesh, tmp_path):
    (tmp_path / ".env").unlink()
    up(mesh, "-n", 2)
    with DevTerminal(tmp_path, "-n", "3") as dev:
        dev.expect("a mesh already runs")
    assert len(mesh.names()) == 2
    assert not mesh.folder.dev_lock.exists()
    mesh.cli("down")

    with DevTerminal(tmp_path, "-n", "3") as dev:
        dev.expect(r"3 peers now vote(?s:.*)ready: ")
        mesh.kill("peer-1")
        dev.expect("peer-1 has ended: `mesh up` starts it again")
        dev.save("prompt.md", "b", then="reloaded: prompt.md")
        assert up(mesh, "-n", 4).row["tolerates"] == 1
        dev.save("prompt.md", "c", then="reloaded: prompt.md")
        assert answers(mesh) == ["c"] * 4
        dev.process.kill()
        until(lambda: not any(map(mesh.pid, mesh.names())), "the end of all peers")


def test_a_prompt_reloads_beside_running_work_and_own_files_cause_no_loop(mesh, tmp_path):
    (tmp_path / ".env").unlink()
    (tmp_path / "prompt.md").unlink()
    with DevTerminal(tmp_path) as dev:
        dev.expect("fix it, and save the file")
        dev.save("prompt.md", "a", then="reloaded: prompt.md")
        with dev.client() as client:
            run = client.submit("waits")
            dev.expect("waiting\n")
            dev.save("prompt.md", "b", then="reloaded: prompt.md")
            assert client.call("prompt") == "b"
            (tmp_path / "go").touch()
            assert run.result(PATIENCE_S) == "a"
        dev.save("app.py", APP + WRITES)
        dev.save("prompt.md", "c", then="built.txt changes whenever the agents load")
        assert dev.text.count("reloaded: built.txt") <= ECHOES_LIMIT
        assert "own." not in dev.text
        dev.interrupt()
