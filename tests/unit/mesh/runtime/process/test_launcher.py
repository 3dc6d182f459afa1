"""Several people start one mesh at once."""

import fcntl
import subprocess
import sys
from pathlib import Path

import pytest

from mesh.runtime.process import converging, launcher
from mesh.storage.authority import create_mesh
from mesh.storage.folder import MeshFolder
from protocols.errors import ConfigurationError

PREPARE = """
import sys
from pathlib import Path
from mesh.runtime.process import launcher
folder = launcher.prepare(Path(sys.argv[1]), 6, [])
launcher._reserve_doors(folder, [entry.name for entry in folder.peers()])
"""


@pytest.mark.processes
def test_a_mesh_that_is_prepared_several_times_at_once_is_prepared_once(tmp_path: Path) -> None:
    path = tmp_path / "new" / ".mesh"
    command = [sys.executable, "-c", PREPARE, str(path)]
    ups = [subprocess.Popen(command, stderr=subprocess.PIPE, text=True) for _ in range(4)]
    for up in ups:
        _, error = up.communicate(timeout=60)
        assert up.returncode == 0, error
    peers = MeshFolder.open(path).peers()
    assert [entry.name for entry in peers] == [f"peer-{n}" for n in range(1, 7)]
    assert len({entry.door for entry in peers}) == len(peers)


def test_whoever_fails_removes_no_mesh_that_another_made_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / ".mesh"

    def after_another(descriptor: int, operation: int) -> None:
        monkeypatch.undo()
        create_mesh(path, "theirs")
        fcntl.flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", after_another)
    with pytest.raises(ConfigurationError, match="no agent file"):
        launcher.prepare(path, 1, ["missing.py"])
    assert MeshFolder.open(path).read().name == "theirs"
    assert not launcher.prepare(path, 1, []).is_new


def test_whoever_fails_leaves_nothing_of_a_mesh_of_its_own(tmp_path: Path) -> None:
    path = tmp_path / ".mesh"
    with pytest.raises(ConfigurationError, match="no agent file"):
        launcher.prepare(path, 1, ["missing.py"])
    assert not path.exists()
    assert launcher.prepare(path, 1, []).is_new


def test_one_more_peer_runs_what_all_others_run(tmp_path: Path) -> None:
    path, shop = tmp_path / ".mesh", tmp_path / "shop.py"
    shop.write_text("")
    launcher.prepare(path, 2, [str(shop)]).update_peers(python="/usr/bin/python3")
    folder = launcher.prepare(path, 3, [])
    folder.update_peer("peer-3", labels=["gpu"])
    third, fourth = launcher.prepare(path, 4, []).peers()[2:]
    assert third.agents == fourth.agents == [str(shop)]
    assert third.python == fourth.python == "/usr/bin/python3"
    assert (third.labels, fourth.labels) == (["gpu"], [])


def test_peers_that_run_different_agents_leave_a_new_one_the_built_in_one(tmp_path: Path) -> None:
    shop = tmp_path / "shop.py"
    shop.write_text("")
    launcher.prepare(tmp_path / ".mesh", 2, [f"{shop}@peer-1"])
    assert launcher.prepare(tmp_path / ".mesh", 3, []).peers()[2].agents == [launcher.PROBE]


def test_a_peer_is_found_although_its_socket_moves_as_it_starts(tmp_path, monkeypatch):
    folder, moved = launcher.prepare(tmp_path / "mesh", 1, []), tmp_path / "moved.sock"

    def status(entries, with_members=False):
        folder.update_peer("peer-1", socket=moved)
        said = {"id": "1", "skills": [], "ready": True, "agents": [], "alive": 1, "members": []}
        return {entry.name: said for entry in entries if entry.socket == str(moved)}

    monkeypatch.setattr(converging, "_statuses", status)
    monkeypatch.setattr(converging, "running", lambda folder: {"peer-1": 0})
    monkeypatch.setattr(converging, "is_paused", lambda pid: False)
    monkeypatch.setattr(converging, "_replication", lambda entries, statuses: [])
    assert converging.wait_converged(folder, 30.0, expected=["peer-1"]).converged


def test_a_module_may_be_for_one_peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "agent.py").write_text("")
    monkeypatch.chdir(tmp_path)
    placed = launcher.place_agents(["shop.agent@b"], ["a", "b"])
    assert placed == {"a": [], "b": [f"{tmp_path}//shop/agent.py"]}
    with pytest.raises(ConfigurationError, match="no module of that name"):
        launcher.place_agents(["shop.nothing"], ["a"])
