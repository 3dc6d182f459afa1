"""Peers that are asked to stop, and asked again."""

import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from mesh.local.ipc.one_shot_request import ask
from mesh.runtime.process import launcher
from mesh.runtime.process.serve_file import Serving
from tests.support.processes.rig import (
    CREW,
    PATIENCE_S,
    POLL_S,
    LocalMesh,
    local_mesh,
    start_cli,
    start_serving,
    until,
    until_done,
)

LONG_S = 600


def until_running(mesh: LocalMesh) -> None:
    """An attempt begins after the task is acknowledged, and a peer without one stops at once."""
    until(lambda: mesh.status("peer-1")["work"]["running"], "the task to run")


@contextmanager
def busy_peer(mesh: LocalMesh) -> Iterator["subprocess.Popen[str]"]:
    """A peer in the foreground that runs a task of ten minutes, and may take as long to drain."""
    process = start_serving(mesh, "peer-1", Serving(host="127.0.0.1", drain_s=LONG_S))
    try:
        with mesh.client() as client:
            client.submit("sleep", seconds=LONG_S)
        until_running(mesh)
        yield process
    finally:
        process.kill()
        process.communicate()


def until_said(process: "subprocess.Popen[str]", word: str) -> None:
    assert process.stderr is not None
    for line in process.stderr:
        if word in line:
            return
    raise AssertionError(f"it ended without {word!r}")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_peer_that_is_asked_twice_to_stop_hurries_and_closes_its_files(
    tmp_path: Path, number: signal.Signals
) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    mesh.create(1)
    with busy_peer(mesh) as process:
        process.send_signal(number)
        until_said(process, "stops")
        process.send_signal(number)
        until_said(process, "hastens")
        # Whoever is impatient changes nothing any more.
        while process.poll() is None:
            process.send_signal(number)
            with suppress(subprocess.TimeoutExpired):
                process.wait(POLL_S)
        _, said = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == 0
    assert "Traceback" not in said
    assert not (mesh.folder.peer_folder("peer-1").path / "journal.db-wal").exists()


@pytest.mark.slow
def test_ctrl_c_again_and_again_leaves_no_peer_running(tmp_path: Path) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    up = start_cli("up", "-n", "1", "--dir", str(mesh.path))
    assert up.stdout is not None
    try:
        assert any("Ctrl-C stops them" in line for line in up.stdout)
        with mesh.client() as client:
            client.submit("sleep", seconds=LONG_S)
        until_running(mesh)
        up.send_signal(signal.SIGINT)
        until_said(up, "draining")
        while up.poll() is None:
            up.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                up.wait(POLL_S)
        assert up.returncode == 0
        assert mesh.pid("peer-1") == 0
        assert "hastens" in mesh.log("peer-1")
    finally:
        up.kill()
        up.communicate()
        mesh.down()


def test_peers_that_stop_together_stay_for_the_results_of_each_other(tmp_path: Path) -> None:
    path, gate = tmp_path / "marks", tmp_path / "gate"
    with local_mesh(tmp_path, 3, [CREW]) as mesh:
        with mesh.client("peer-1") as client:
            task = client.options(to="peer-1").submit("hold", path=str(path), gate=str(gate)).id
            until(path.exists, "the handler to begin")
        threading.Timer(1.5, gate.touch).start()  # Time enough for the idle peers to leave.
        assert launcher.stop(mesh.folder, mesh.names()) == []
        mesh.up()
        with mesh.client("peer-1") as client:
            assert until_done(client, task)["attempts"] == 1


@pytest.mark.slow
def test_a_peer_that_stays_for_others_ends_though_nobody_lets_it_go(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 1) as mesh:
        assert ask(mesh.socket("peer-1"), "stop", timeout_s=30) == {"idle": True}
        until(lambda: not mesh.pid("peer-1"), "its time to drain to be over")
