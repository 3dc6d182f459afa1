"""Which faults of a peer need a person, and which may pass."""

import errno
import os
import sys

import pytest

from mesh.cli import main
from mesh.runtime.process import launcher
from mesh.runtime.process.faults import needs_repair
from mesh.storage import files
from mesh.storage.authority import NotAdmitted
from mesh.storage.errors import StorageFailed, StorageForbidden


def test_a_late_clock_and_a_failed_write_may_pass():
    assert not needs_repair(NotAdmitted("not-yet-valid", "", ""))
    assert needs_repair(NotAdmitted("expired", "", ""))
    assert not needs_repair(StorageFailed())
    assert needs_repair(StorageForbidden())


@pytest.mark.parametrize(("code", "status"), [(errno.ENOSPC, 1), (errno.EROFS, 2)])
def test_a_full_disk_at_the_start_is_not_a_usage_error(tmp_path, monkeypatch, code, status):
    def refuse(descriptor):
        raise OSError(code, os.strerror(code))

    folder = tmp_path / "mesh"
    launcher.prepare(folder, 1, [])
    monkeypatch.setattr(files, "sync_file", refuse)
    monkeypatch.setattr(os, "execv", lambda *_: pytest.fail("the peer was started"))
    monkeypatch.setattr(sys, "argv", ["mesh", "serve", "--dir", str(folder), "--quota", "5GiB"])
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == status
