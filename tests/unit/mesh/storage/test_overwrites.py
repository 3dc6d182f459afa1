"""Memory and disk of a blackboard follow what is live, not what was written.

A million overwrites are `python -m tests.benchmarks.overwrites`.
"""

import os
import random
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from mesh.storage.board_file import BoardFile
from mesh.storage.journal import CHECKPOINT_MINIMUM
from protocols.blackboard.commands import WriteRows
from tests.support.storage.overwriting import BATCH, Overwriting

KEYS = 200
WRITES = 20_000


@pytest.mark.slow
def test_twenty_thousand_overwrites_of_two_hundred_keys_leave_two_hundred(tmp_path: Path) -> None:
    run = Overwriting(tmp_path, KEYS)
    for _ in range(WRITES // 4 // BATCH):
        run.batch()
    early = run.held()
    for _ in range(WRITES * 3 // 4 // BATCH):
        run.batch()
    for before, after in zip(early, run.held(), strict=True):
        assert after.live == KEYS
        assert after.segments <= KEYS
        assert after.hashes <= 12 * KEYS
        assert after.snapshot_bytes < 1.5 * before.snapshot_bytes
        # A journal is written anew when it has outgrown what it stands for.
        assert after.journal_bytes < 4 * CHECKPOINT_MINIMUM
    assert run.read(0) == run.read(1) == run.values
    run.close()


@pytest.mark.parametrize(("free_bytes", "is_overwritten"), [(10**6, False), (10**9, True)])
def test_freed_pages_of_a_blackboard_are_overwritten_only_if_there_is_room(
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
