"""A peer that has stopped for lack of space has no faulty disk."""

import contextlib
import errno
import os
import shutil
import sqlite3

import pytest

from mesh.cli.doctor.machine import other_disks
from mesh.cli.doctor.peers import Seen, _state
from mesh.local.ipc.discovery import disk_fault
from mesh.runtime.process.peer import noting_damage
from mesh.storage.errors import StorageFailed
from mesh.telemetry.health_metrics import of_disk


def write(code):
    if code:
        raise OSError(code, os.strerror(code))
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.executescript("PRAGMA max_page_count = 1; CREATE TABLE rows (value)")


@pytest.mark.parametrize("code", [None, errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_only_a_fault_counts_as_a_failed_disk(tmp_path, code):
    with pytest.raises((OSError, sqlite3.Error)) as refusal:
        write(code)
    with pytest.raises((StorageFailed, ExceptionGroup)), noting_damage(tmp_path):
        raise StorageFailed(f"cannot write: {refusal.value}")
    has_failed = code == errno.EIO
    finding = _state(Seen("anna", "", "", None, disk_error=disk_fault(tmp_path)), False)
    assert f"because its disk {'failed' if has_failed else 'is full'}" in str(finding)
    assert ("mesh_disk_failed", {}, has_failed) in of_disk(tmp_path)


def test_a_peer_folder_on_another_file_system_has_its_own_free_space(tmp_path, monkeypatch):
    places = beside, mounted, _ = [tmp_path / name for name in ("anna", "bert", "missing")]
    beside.mkdir()
    mounted.symlink_to("/dev")
    monkeypatch.setattr(
        shutil, "disk_usage", {mounted: shutil.disk_usage(beside)._replace(free=0)}.get
    )
    [finding] = other_disks(tmp_path, places)
    assert (finding.level, "free for bert" in str(finding)) == ("problem", True)
