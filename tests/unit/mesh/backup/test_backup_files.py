"""The files of backups: what counts as one, what damage does, and what `--keep` deletes."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from mesh.archive.stores import Folder
from mesh.backup import format as layout
from mesh.backup.format import BackupError
from mesh.backup.pruning import delete_abandoned, prune
from mesh.backup.reader import backup_ids, open_backup, open_recent
from mesh.backup.verifying import verify
from protocols.partitions.storage.store import Row
from tests.support.storage.backup_files import BLOB, MESH, PEER, ROWS, SECTIONS, begun, written


def test_the_newest_finished_backup_is_read_across_its_parts(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(layout, "PART_BYTES", 49)
    older, newest = written(tmp_path), written(tmp_path, 1)
    _, unfinished = begun(tmp_path, 2)
    backup = open_backup(str(tmp_path))
    assert (backup.manifest, list(backup.rows(0))) == (newest, ROWS)
    assert [part.rows for part in newest.sections["partition/0"]] == [7, 7, 6]
    assert open_backup(str(tmp_path), older.backup).manifest == older
    with pytest.raises(BackupError, match="has no backup"):
        open_backup(str(tmp_path), unfinished.backup)


def test_every_changed_truncated_or_missing_file_is_noticed(tmp_path: Path) -> None:
    written(tmp_path)
    for file in list(tmp_path.glob("*/2*")):
        verify(open_backup(str(tmp_path)))
        good = file.read_bytes()
        flipped = [good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in range(len(good))]
        for bad in [*flipped[::5], good[:-2], None]:
            file.unlink() if bad is None else file.write_bytes(bad)
            with pytest.raises(BackupError):
                verify(open_backup(str(tmp_path)))
        file.write_bytes(good)


@pytest.mark.parametrize(
    ("section", "rows", "finding"),
    [
        ("partition/0", ROWS[::-1], "out of order"),
        ("ledger", [], "strong keys"),
        ("ledger", ROWS, "strong keys"),
        (f"tasks/{PEER}", ROWS, "does not decode"),
        ("contents", [Row(BLOB.blob, b"blot")], "wrong content"),
    ],
)
def test_wrong_content_with_a_right_hash_is_noticed(tmp_path, section, rows, finding) -> None:
    written(tmp_path, sections={**SECTIONS, section: rows})
    with pytest.raises(BackupError, match=finding):
        verify(open_backup(str(tmp_path)))


@pytest.mark.parametrize(
    ("name", "finding"),
    [("PART_LIMIT", "over the limit"), ("MANIFEST_LIMIT", "over the limit"), ("FORMAT", "newer")],
)
def test_what_is_too_large_or_too_new_is_refused(tmp_path, monkeypatch, name, finding) -> None:
    written(tmp_path)
    monkeypatch.setattr(layout, name, 0)
    with pytest.raises(BackupError, match=finding):
        verify(open_backup(str(tmp_path)))


def test_pruning_spares_other_meshes_running_backups_and_the_last_whole_one(tmp_path) -> None:
    store, foreign = Folder(tmp_path), written(tmp_path, mesh=b"x" * 32)
    too_slow, its_manifest = begun(tmp_path, 1)
    old, whole = written(tmp_path, 2), written(tmp_path, 3)
    _, running = begun(tmp_path, 29)
    partial, *newest = [written(tmp_path, hour, absent=["bert"]) for hour in (30, 31, 32)]
    delete_abandoned(store, MESH, newest[-1].started_wall_ns)
    assert prune(store, newest[-1], 2) == [old.backup, partial.backup]
    with pytest.raises(BackupError, match="were deleted"):
        too_slow.finish(its_manifest)
    kept = [each.backup for each in (foreign, whole, *newest)]
    assert backup_ids(store) == kept
    assert {name.rpartition(".")[0] for name in store.names("data")} == {*kept, running.backup}


def test_a_damaged_backup_goes_away_as_its_error_says(tmp_path) -> None:
    store, name = Folder(tmp_path), layout.manifest_name(written(tmp_path).backup)
    (tmp_path / name).write_text("{")
    with pytest.raises(BackupError, match=f"To discard it, delete {name}"):
        open_backup(str(tmp_path))
    store.delete(name)
    delete_abandoned(store, MESH, (newest := written(tmp_path, 25)).started_wall_ns)
    assert all(part.startswith(newest.backup) for part in store.names("data"))


def test_a_damaged_manifest_is_pruned_in_its_turn_and_a_newer_format_never(tmp_path) -> None:
    store, foreign = Folder(tmp_path), written(tmp_path, mesh=b"x" * 32)
    newer, damaged = written(tmp_path, 1), written(tmp_path, 2)
    for each, text in ((foreign, "{"), (damaged, "{"), (newer, '{"format": 3}')):
        (tmp_path / layout.manifest_name(each.backup)).write_text(text)
    assert prune(store, written(tmp_path, 3), 2) == []
    assert prune(store, written(tmp_path, 4), 2) == [damaged.backup]
    assert not list(tmp_path.glob(f"*/{damaged.backup}*"))


def test_only_a_recent_backup_that_lacks_nothing_is_good_enough(tmp_path, monkeypatch) -> None:
    target, partial = str(tmp_path), written(tmp_path, 2, absent=["bert"])
    monkeypatch.setattr("time.time", lambda: partial.started_wall_ns / 1e9)
    with pytest.raises(BackupError, match="has no backup that lacks nothing"):
        open_recent(target, 3600)
    whole = written(tmp_path)
    (tmp_path / layout.manifest_name(written(tmp_path, 1).backup)).write_text("{")
    assert open_recent(target, 7201).manifest == whole
    with pytest.raises(BackupError, match="too old"):
        open_recent(target, 7199)
    written(tmp_path, 100)
    with pytest.raises(BackupError, match="from the future"):
        open_recent(target, 7201)


@pytest.mark.parametrize("change", [{"mesh": "é"}, {"mesh": "aa"}, {"peers": {"1": "anna"}}])
def test_a_manifest_with_an_invalid_id_is_damaged(tmp_path, change) -> None:
    writer, manifest = begun(tmp_path)
    writer.finish(replace(manifest, **change))
    with pytest.raises(BackupError, match="is damaged"):
        open_backup(str(tmp_path), manifest.backup)


def test_only_its_owner_can_read_what_a_folder_store_creates(tmp_path) -> None:
    written(tmp_path / "new")
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {0o600, 0o700}
