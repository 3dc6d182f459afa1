"""Deleting entries is the remedy for a full disk, so it must not need much room itself."""

import os
import random
from contextlib import closing
from types import SimpleNamespace

import pytest

from mesh.storage.board_file import BoardFile
from protocols.blackboard.commands import WriteRows


@pytest.mark.parametrize(("free_bytes", "is_overwritten"), [(10**6, False), (10**9, True)])
def test_freed_pages_are_overwritten_only_if_there_is_room(
    tmp_path, monkeypatch, free_bytes, is_overwritten
):
    rows = {bytes([number]): random.Random(number).randbytes(45_000) for number in range(50)}
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=free_bytes, f_frsize=1))
    monkeypatch.setattr("mesh.storage.store.writer.IDLE_FACTOR", 0)
    for changes in rows, dict.fromkeys(rows):
        with closing(BoardFile(tmp_path / "board.db", bytes(32), bytes(32))) as file:
            file.write(WriteRows(changes))
            logged = (tmp_path / "board.db-wal").stat().st_size
    assert (logged > 10**6) == is_overwritten
