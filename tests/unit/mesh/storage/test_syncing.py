"""Syncs flush the drive's cache on macOS, whose system call is imitated here."""

import contextlib
import errno
import fcntl
import os
import re
from pathlib import Path

import pytest

import mesh
from mesh.storage.database import Database
from mesh.storage.files import write_atomically
from mesh.storage.journal import JOURNAL
from protocols.errors import ResourceUnavailable

F_FULLFSYNC = 51


def imitate_macos(monkeypatch, failure=0):
    calls = []

    def control(descriptor, command):
        calls.append(command)
        if failure:
            raise OSError(failure, os.strerror(failure))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("fsync"))
    return calls


@pytest.mark.parametrize(
    ("failure", "expected"), [(0, [F_FULLFSYNC]), (errno.ENOTSUP, [F_FULLFSYNC, "fsync"])]
)
def test_a_file_and_its_folder_get_the_strongest_sync(monkeypatch, tmp_path, failure, expected):
    calls = imitate_macos(monkeypatch, failure)
    write_atomically(tmp_path / "file", b"data")
    assert calls == expected * 2


def test_a_failed_sync_is_not_covered_up_by_a_weaker_one(monkeypatch, tmp_path):
    calls = imitate_macos(monkeypatch, errno.EIO)
    with pytest.raises(ResourceUnavailable):
        write_atomically(tmp_path / "file", b"data")
    assert calls == [F_FULLFSYNC]


def test_sqlite_syncs_fully(tmp_path):
    with contextlib.closing(Database(tmp_path / "file", JOURNAL, None).connection) as connection:
        assert connection.execute("PRAGMA fullfsync").fetchone() == (1,)


def test_every_module_uses_sync_file():
    root = Path(mesh.__file__).parent
    plain = [it for it in root.rglob("*.py") if re.search(rb"os\.f(data)?sync", it.read_bytes())]
    assert plain == [root / "local" / "syncing.py"]
