"""A disk that is full: the peer stops with a clear error, and keeps what it acknowledged."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.processes.rig import PATIENCE_S, RUNNING, LocalMesh, until, until_done
from tests.system.processes.storage.filling import submit_until_it_breaks

PAGES = 400
"""1.6 MB: what the peers need, and a few dozen tasks."""


@pytest.mark.slow
def test_a_full_disk_stops_the_peer_and_loses_nothing_it_acknowledged(tmp_path: Path) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    RUNNING.append(mesh)
    mesh.create(2)
    limited = [sys.executable, "-m", "tests.system.processes.storage.short_of_disk"]
    process = subprocess.Popen(
        [*limited, str(mesh.path), "peer-1", str(PAGES)],
        cwd=ROOT,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        until(lambda: mesh.status("peer-1"), "the limited peer to start")
        mesh.start(["peer-2"])
        mesh.converge()
        accepted = submit_until_it_breaks(mesh.socket("peer-1"))
        assert len(accepted) > 10
        _, err = process.communicate(timeout=PATIENCE_S)
        assert process.returncode == 1
        assert "full" in err
        assert "free some space" in err
        assert "Traceback" not in err
        with mesh.client() as client:
            assert client.home == "peer-2"
            assert client.call("echo", still="here") == {"still": "here"}
        mesh.up()
        with mesh.client("peer-1") as client:
            for number, task in enumerate(accepted):
                assert until_done(client, task)["result"]["number"] == number
    finally:
        if process.poll() is None:
            process.kill()
            process.communicate()
        mesh.down()
        RUNNING.remove(mesh)


def test_a_journal_that_cannot_be_written_at_all_is_told_at_the_start(tmp_path: Path) -> None:
    mesh = LocalMesh(tmp_path / ".mesh")
    mesh.create(1)
    mesh.folder.peer_folder("peer-1").journal.mkdir()
    ran = mesh.cli("up", "--detach", expect=2)
    assert str(mesh.folder.peer_folder("peer-1").journal) in ran.err
    assert "Traceback" not in ran.err
    mesh.down()
