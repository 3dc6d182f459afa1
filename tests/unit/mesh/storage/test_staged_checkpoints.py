"""A checkpoint that is written in slices, between appends, and stopped at any of them."""

import shutil
from pathlib import Path

import pytest

from mesh.storage import journal as journal_module
from mesh.storage.errors import StorageFailed
from mesh.storage.journal import Journal, checkpoint_rows
from protocols.errors import StorageCorrupt
from tests.unit.mesh.storage.journals import MESH, PEER, edit, open_journal, records, stored


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(journal_module, "CHECKPOINT_ROW_BYTES", 1)
    monkeypatch.setattr(journal_module, "SWEEP_ROWS", 3)


def slices(journal, state):
    """Write a checkpoint, and pause after each call."""
    rows = list(checkpoint_rows(journal.begin_checkpoint(), state))
    yield
    for row in rows:
        yield journal.stage(row)
    yield journal.commit_checkpoint()
    while journal.sweep():
        yield


def test_a_crash_after_any_slice_leaves_every_record_exactly_once(tmp_path: Path) -> None:
    (tmp_path / "peer").mkdir()
    journal = open_journal(tmp_path / "peer" / "journal.db")
    written = []
    for _ in range(3):
        for _ in slices(journal, list(written)):
            for _ in range(2):  # The crash comes before, and after, the next append.
                copy = shutil.copytree(tmp_path / "peer", tmp_path / "copy", dirs_exist_ok=True)
                assert stored(copy / "journal.db") == written
                assert stored(copy / "journal.db") == written, "also once it has been swept"
                written.append(b"%d" % len(written))
                journal.append(records(len(written), written[-1]))
    assert len(written) > 50
    assert list(journal.read()) == written
    journal.close()


def test_a_checkpoint_replaces_what_came_before_it_began(tmp_path: Path) -> None:
    journal = open_journal(tmp_path / "journal.db")
    journal.append(records(1, b"old"))
    begun = slices(journal, [b"given", b"up"])
    next(begun), next(begun)
    steps = slices(journal, [b"state"])
    next(steps)
    journal.append(records(2, b"meanwhile"))
    list(steps)
    journal.close()
    assert stored(tmp_path / "journal.db") == [b"state", b"meanwhile"]


def test_what_was_appended_meanwhile_counts_towards_the_next_one(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(journal_module, "CHECKPOINT_MINIMUM", 1000)
    journal = open_journal(tmp_path / "journal.db")
    journal.append(records(1, bytes(2000)))
    list(slices(journal, []))
    assert not journal.should_checkpoint()
    steps = slices(journal, [])
    next(steps)
    journal.append(records(2, bytes(2000)))
    list(steps)
    assert journal.should_checkpoint()
    journal.close()


def test_a_disk_that_fills_while_rows_are_staged_loses_nothing(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "journal.db", MESH, PEER, page_limit=50)
    journal.append(records(1, b"kept"))
    with pytest.raises(StorageFailed, match="full"):
        list(slices(journal, [bytes(50_000)] * 10))
    journal.close()
    assert stored(tmp_path / "journal.db") == [b"kept"]


@pytest.mark.parametrize(
    "damage",
    [
        "DELETE FROM checkpoint WHERE row = 3",
        "UPDATE meta SET value = 3 WHERE key = 'checkpoint_base'",
        "UPDATE meta SET value = 1 WHERE key = 'covered'",
    ],
)
def test_damage_is_not_taken_for_rows_that_no_longer_count(tmp_path: Path, damage: str) -> None:
    path = tmp_path / "journal.db"
    journal = open_journal(path)
    for _ in range(2):
        list(slices(journal, [b"a", b"b"]))
    journal.append(records(1, b"c"))
    journal.close()
    edit(path, damage)
    journal = open_journal(path)
    with pytest.raises(StorageCorrupt):
        list(journal.read())
    journal.close()
