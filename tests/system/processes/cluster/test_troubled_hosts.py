"""A slow disk or a blocked worker is named at other peers, which take over its work."""

import shutil

import pytest

from tests.support.processes.gates import PATIENCE_S, TENANTS, Call
from tests.support.processes.rig import local_mesh, until

pytestmark = pytest.mark.slow
SLOW_SYNCS = """
import os, time
real = os.fdatasync
def slowly(descriptor):
    if os.path.exists(os.path.dirname(os.readlink(f"/proc/self/fd/{descriptor}")) + "/slow"):
        time.sleep(0.5)
    real(descriptor)
os.fdatasync = slowly
# SQLite's own syncs cannot be slowed from here. They would make the peer seem starved.
from mesh.runtime.overload import Overload
Overload.is_starved = True
"""


def troubles(mesh):
    return [(row["name"], row["kind"]) for row in mesh.status("peer-1").get("troubles", ())]


def warning(mesh, check):
    (row,) = [row for row in mesh.cli("doctor", expect=None).rows if row["check"] == check]
    return str(row)


def test_a_peer_with_a_slow_disk_gives_up_its_partitions(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(SLOW_SYNCS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    with local_mesh(tmp_path, 3) as mesh, mesh.client("peer-1") as client:

        def leaders():
            client.submit("echo", text="work").result(PATIENCE_S)
            return {row["leader"] for row in mesh.cli("partitions", expect=None).rows}

        until(lambda: "peer-2" in leaders(), "peer-2 to lead", PATIENCE_S)
        (slow := mesh.folder.peer_folder("peer-2").path / "slow").touch()
        until(lambda: leaders() == {"peer-1", "peer-3"}, "the others to lead", PATIENCE_S)
        assert troubles(mesh) == [("peer-2", "disk-latency")]
        assert "peer-2" in warning(mesh, "disk-latency")
        slow.unlink()


def test_tasks_leave_a_blocked_peer_unless_they_name_it(tmp_path):
    with local_mesh(tmp_path, 2, [TENANTS]) as mesh, mesh.client("peer-2") as client:
        there = client.options(to="peer-2")
        blocking = Call(there, tmp_path, "blocks_loop").begun()
        views = [client, client.options(strategy="least_loaded")] * 4
        calls = [Call(view, tmp_path, "leaves_thread") for view in views]
        until(lambda: troubles(mesh) == [("peer-2", "blocked-worker")], "the report", PATIENCE_S)
        assert "tenants.py:" in warning(mesh, "blocked-worker")
        named = Call(there, tmp_path, "leaves_thread")
        calls += [Call(view, tmp_path, "leaves_thread") for view in views]
        assert blocking.pid not in {each.finish() for each in calls}
        assert blocking.finish() == named.finish()
        until(lambda: not troubles(mesh), "the end of the report", PATIENCE_S)


def test_tasks_move_to_another_worker_of_the_same_peer(tmp_path):
    files = [TENANTS, str(shutil.copy(TENANTS, tmp_path / "twin.py"))]
    with local_mesh(tmp_path, 1, files) as mesh, mesh.client() as client:
        blocking = Call(client, tmp_path, "blocks_loop").begun()
        calls = [Call(client, tmp_path, "leaves_thread") for _ in range(6)]
        assert blocking.pid not in {each.finish() for each in calls}
        blocking.finish()
