"""Disks that are really full or read-only. What mounts needs a machine that lets it."""

import os
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from mesh.runtime.process import launcher
from tests.support.processes.rig import PATIENCE_S, RUNNING, LocalMesh, until, until_done
from tests.system.processes.storage.filling import submit_until_it_breaks, submit_until_refused
from tests.system.processes.storage.mounts import (
    python,
    require_mounts,
    run_read_only,
    start_on_small_disk,
)

pytestmark = [pytest.mark.slow, pytest.mark.mounts]

RUN_PEER = "import sys, pathlib; from mesh.runtime.process.peer import run_peer; \
sys.exit(run_peer(pathlib.Path(sys.argv[1]), sys.argv[2]))"
UNMEASURED = "from mesh.runtime.disk_space import DiskSpace; DiskSpace.measure = lambda _: False; "
"""Makes a peer refuse nothing, as when running work or another program uses up the reserve."""


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[LocalMesh]:
    """A mesh folder of two peers, none of which runs yet."""
    (tmp_path / "try").mkdir()
    require_mounts(tmp_path / "try")
    made = LocalMesh(tmp_path / ".mesh")
    RUNNING.append(made)
    made.create(2)
    try:
        yield made
    finally:
        made.down()
        RUNNING.remove(made)


def test_a_disk_that_fills_stops_its_peer_and_keeps_what_was_acknowledged(mesh: LocalMesh) -> None:
    place = mesh.folder.peer_folder("peer-1").path
    command = python("-c", UNMEASURED + RUN_PEER, str(mesh.path), "peer-1")
    process = start_on_small_disk(place, "6m", command)
    try:
        until(lambda: mesh.status("peer-1"), "the peer on the small disk to start")
        mesh.start(["peer-2"])
        mesh.converge()
        accepted = submit_until_it_breaks(mesh.socket("peer-1"))
        assert len(accepted) > 10
        _, err = process.communicate(timeout=PATIENCE_S)
        assert process.returncode == 1, err
        assert "full" in err
        assert "free some space" in err
        assert "Traceback" not in err
        with mesh.client() as client:
            assert client.home == "peer-2"
            assert client.call("echo", still="here") == {"still": "here"}
        mesh.up()
        # The only voter's files were copied off the small disk.
        assert mesh.cli("recover").row["recovered"]
        with mesh.client("peer-1") as client:
            for number, task in enumerate(accepted):
                assert until_done(client, task)["result"]["number"] == number
    finally:
        if process.poll() is None:
            process.kill()
            process.communicate()


def test_a_peer_without_a_quota_refuses_new_tasks_before_its_disk_is_full(mesh: LocalMesh) -> None:
    place = mesh.folder.peer_folder("peer-1").path
    command = python("-c", RUN_PEER, str(mesh.path), "peer-1")
    process = start_on_small_disk(place, "200m", command)
    try:
        until(lambda: mesh.status("peer-1"), "the peer on the small disk to start")
        mesh.start(["peer-2"])
        mesh.converge()
        with mesh.client("peer-1") as client:
            accepted, refused = submit_until_refused(client)
            assert refused.kind == "NoSpace"
            assert "that its disk has room for" in refused.message
            assert len(accepted) > 50
            assert all(client.task(task)["task"] == task for task in accepted)
        assert process.poll() is None
    finally:
        # The peer's lock is on the small disk, where `mesh down` cannot see it.
        for peer in psutil.Process(process.pid).children():
            peer.terminate()
        process.communicate(timeout=PATIENCE_S)


def test_a_drain_does_not_fill_the_disk_of_the_peer_that_stays(mesh: LocalMesh) -> None:
    place = mesh.folder.peer_folder("peer-1").path
    process = start_on_small_disk(place, "60m", python("-c", RUN_PEER, str(mesh.path), "peer-1"))
    try:
        until(lambda: mesh.status("peer-1"), "the peer on the small disk to start")
        mesh.start(["peer-2"])
        mesh.converge()
        with mesh.client("peer-2") as client:
            for _ in range(64):
                client.blobs.put(os.urandom(1024 * 1024))
        left = mesh.cli("drain", "peer-2", "--wait", timeout_s=90).row["blobs_left"]
        with mesh.client("peer-1") as client:
            assert 0 < len(client.blobs.ls().blobs) == 64 - left
            assert client.options(key="k", patience=5).call("echo", n=1) == {"n": 1}
        assert mesh.status("peer-1")["space"]["level"] == "ok"
    finally:
        for peer in psutil.Process(process.pid).children():
            peer.terminate()
        process.communicate(timeout=PATIENCE_S)


def test_a_folder_that_may_only_be_read_is_told_at_the_start(mesh: LocalMesh) -> None:
    words = ("-m", "mesh.cli", "up", "--detach", "--dir", str(mesh.path))
    ran = run_read_only(mesh.path, python(*words))
    assert ran.returncode == 2, ran.stderr
    assert str(mesh.path) in ran.stderr
    assert "read-only" in ran.stderr.lower()
    assert "Traceback" not in ran.stderr
    assert launcher.running(mesh.folder) == {}


def test_a_new_mesh_where_nothing_can_be_written_is_refused(mesh: LocalMesh) -> None:
    new = mesh.path.parent / "try"
    words = ("-m", "mesh.cli", "up", "-n", "1", "--detach", "--dir", str(new / ".mesh"))
    ran = run_read_only(new, python(*words))
    assert ran.returncode == 2, ran.stderr
    assert str(new) in ran.stderr
    assert "Traceback" not in ran.stderr
    assert os.listdir(new) == []


def test_a_peer_whose_journal_may_only_be_read_says_so(mesh: LocalMesh) -> None:
    place = mesh.folder.peer_folder("peer-1").path
    ran = run_read_only(place, python("-c", RUN_PEER, str(mesh.path), "peer-1"))
    assert ran.returncode == 1, ran.stderr
    assert "peer-1 stops" in ran.stderr
    assert str(place) in ran.stderr
    assert "Traceback" not in ran.stderr


def test_an_embedded_mesh_and_mesh_dev_name_a_full_disk_and_lose_nothing(tmp_path: Path) -> None:
    (disk := tmp_path / "disk").mkdir()
    require_mounts(disk)
    command = python("-m", "tests.system.processes.storage.owners_on_full_disk", str(disk))
    process = start_on_small_disk(disk, "64m", command)
    _, err = process.communicate(timeout=10 * PATIENCE_S)
    assert process.returncode == 0, err
    assert "because its disk is full" in err
    assert "Traceback" not in err
