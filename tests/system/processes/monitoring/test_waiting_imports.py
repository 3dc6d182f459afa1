"""`mesh doctor` reports work that waits in a peer's local store for its partition."""

import signal
import threading
from pathlib import Path
from typing import Any

import pytest

from mesh.local.ipc.one_shot_request import ask
from tests.support.processes.rig import LocalMesh, local_mesh, until


def imports(mesh: LocalMesh) -> list[dict[str, Any]]:
    rows = mesh.cli("doctor", expect=None, timeout_s=90).rows
    return [row for row in rows if row["check"] == "imports"]


@pytest.mark.slow
def test_frozen_work_is_reported_until_its_partition_is_back(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh, mesh.client("peer-1") as client:
        until(lambda: all(row["healthy"] for row in mesh.cli("partitions").rows), "the replicas")
        client.call("sleep", seconds=0.3)
        results: list[Any] = []
        caller = threading.Thread(target=lambda: results.append(client.call("sleep", seconds=2)))
        for name in ("peer-2", "peer-3"):
            mesh.signal(name, signal.SIGSTOP)
        caller.start()
        try:
            until(lambda: not any(row["leader"] for row in mesh.cli("partitions").rows), "the cut")
            found = imports(mesh)
        finally:
            for name in ("peer-2", "peer-3"):
                mesh.signal(name, signal.SIGCONT)
            caller.join()
        assert [(row["subject"], row["level"]) for row in found] == [("peer-1", "warning")]
        assert found[0]["found"].startswith("1 task ")
        assert "`mesh up`" in found[0]["remedy"]
        assert (len(results), imports(mesh)) == (1, [])


@pytest.mark.slow
def test_a_busy_mesh_whose_calls_keep_moving_is_not_reported(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh, mesh.client("peer-1") as client:
        until(lambda: all(row["healthy"] for row in mesh.cli("partitions").rows), "the replicas")
        done = threading.Event()

        def work() -> None:
            while not done.is_set():
                list(client.map("sleep", [{"seconds": 0.15 + n / 1000} for n in range(200)]))

        caller = threading.Thread(target=work)
        caller.start()
        try:
            until(lambda: ask(mesh.socket("peer-1"), "importing")["tasks"], "calls to move")
            assert [imports(mesh) for _ in range(3)] == [[], [], []]
        finally:
            done.set()
            caller.join()
