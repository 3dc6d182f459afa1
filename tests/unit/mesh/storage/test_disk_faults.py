"""Failed checkpoints, displaced files and damaged pages are noticed. New metadata is no fault."""

import os
import resource
import shutil
import sqlite3
from contextlib import closing, contextmanager
from itertools import count

import pytest

from mesh.core.records import StepRecord
from mesh.storage import database, write_ahead_log
from mesh.storage.errors import StorageFailed
from mesh.storage.founding import found_partitions
from mesh.storage.journal import Journal
from mesh.storage.store.birth_time import birth_ns
from mesh.storage.store.damaged_replicas import retire_damaged
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.stamp import SEAL_FILE, STAMP_FILE, Stamp
from mesh.storage.store.tables import prefix_of
from mesh.storage.store.writer import SYNCS_TIMED, StoreWriter
from protocols.partitions.storage.store import DropSpace, Write
from tests.support.processes.rig import until
from tests.support.storage.opened_store import MESH, PEER, put
from tests.unit.mesh.storage.founded_folders import folder_of, stored


@pytest.fixture
def path(tmp_path):
    (tmp_path / "peer").mkdir()
    return tmp_path / "peer" / "file.db"


@pytest.fixture(params=[StoreWriter, Journal])
def write(request, path, monkeypatch):
    """Yield a function that makes a number of writes to a store or a journal."""
    monkeypatch.setattr(write_ahead_log, "WAL_PAGES", 20)
    monkeypatch.setattr(database, "LOOK_S", 0)
    numbers = count(1)

    def write(times):
        for _ in range(times):
            number, value = next(numbers), os.urandom(10_000)
            if request.param is Journal:
                file.append([StepRecord(number=number, data=value, sync=False)])
            else:
                file.apply(put(1, {b"%d" % number: value}))

    with closing(request.param(path, MESH, PEER)) as file:
        yield write


@contextmanager
def files_limited_to(size):
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_a_failed_checkpoint_ends_all_writes_although_the_log_has_room(write, path):
    write(150)
    assert os.path.getsize(f"{path}-wal") < 40 * 4096
    with files_limited_to(path.stat().st_size), pytest.raises(StorageFailed, match="I/O error"):
        write(20)
    with pytest.raises(StorageFailed):
        write(1)


@pytest.mark.parametrize("suffix", ["", "-wal"])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_write_to_a_displaced_file_fails(write, path, suffix, is_replaced):
    write(1)
    file = path.with_name(path.name + suffix)
    file.unlink()
    if is_replaced:
        file.touch()
    with pytest.raises(StorageFailed, match=f"{file.name} was deleted"):
        write(1)


def test_writes_go_on_in_a_renamed_folder(write, path):
    write(1)
    moved = path.parent.rename(path.parent.with_name("moved")) / path.name
    write(20)
    assert moved.stat().st_size > 100_000


def test_one_fast_sync_shows_that_the_disk_is_not_slow(path):
    with closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.latest_syncs_s = [9.0] * (SYNCS_TIMED - 1) + [0.001]
        assert writer.sync_s() == 0.001


def lives(path, ends_cleanly=True):
    """Run a store as a peer does, and return whether it was a copy."""
    with closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.renew_stamp()
        if ends_cleanly:
            writer.note_stopped()
    return writer.is_copy


def change_mode(path, mode):
    stamp = path.with_name(STAMP_FILE)
    before = stamp.stat().st_ctime_ns
    until(lambda: stamp.chmod(mode) or stamp.stat().st_ctime_ns != before, "a later change time")


@pytest.mark.parametrize(("ends_cleanly", "mode"), [(True, 0o600), (True, 0o660), (False, 0o660)])
def test_new_metadata_makes_no_copy_where_files_have_birth_times(path, ends_cleanly, mode):
    lives(path, ends_cleanly)
    if not (ends_cleanly or Stamp(path).has_reserved_blocks()):
        pytest.skip("this file system reserves no blocks beyond the end of a file")
    change_mode(path, mode)
    StoreWriter(path, MESH, PEER).close()
    assert lives(path) == (not birth_ns(path))


@pytest.mark.parametrize("is_live", [False, True])
@pytest.mark.parametrize("ends_cleanly", [False, True])
def test_a_backup_that_is_copied_over_the_files_is_noticed(path, tmp_path, is_live, ends_cleanly):
    lives(path)
    shutil.copytree(path.parent, tmp_path / "cold")
    change_mode(path, 0o600)
    with closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.renew_stamp()
        shutil.copytree(path.parent, tmp_path / "live")
        change_mode(path, 0o600)
        if ends_cleanly:
            writer.note_stopped()
    shutil.copytree(tmp_path / ("live" if is_live else "cold"), path.parent, dirs_exist_ok=True)
    assert lives(path)


@pytest.mark.parametrize(("ends_cleanly", "left_out"), [(False, ""), (True, SEAL_FILE)])
def test_new_metadata_does_not_hide_a_restored_backup(path, tmp_path, ends_cleanly, left_out):
    with closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.renew_stamp()
        shutil.copytree(path.parent, tmp_path / "live", ignore=shutil.ignore_patterns(left_out))
        writer.apply(Write(put(1, {b"vote": b"b"}).operations, sync=True))
        if ends_cleanly:
            writer.note_stopped()
    shutil.copytree(tmp_path / "live", path.parent, dirs_exist_ok=True)
    change_mode(path, 0o660)
    assert lives(path)


def test_a_damaged_page_of_a_dropped_space_does_not_stop_the_store(path):
    with closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.apply(put(1, {b"%03d" % each: b"<%03d>" % each * 100 for each in range(200)}))
    data = path.read_bytes()
    page = data.index(b"<100>") // 4096 * 4096
    path.write_bytes(data[:page] + bytes(4096) + data[page + 4096 :])
    with closing(StoreWriter(path, MESH, PEER)) as writer, closing(StoreReader(path)) as reader:
        writer.apply(Write((DropSpace(1),), sync=False))
        while writer.has_dropped_rows:
            writer.clean_up()
        writer.apply(put(2, {b"key": b"value"}))
        assert reader.get(2, b"key") == b"value"


@pytest.mark.parametrize(("peers", "retired"), [("abc", [1]), ("a", [])])
def test_a_start_retires_the_damaged_replicas_that_others_can_replace(tmp_path, peers, retired):
    folder = folder_of(tmp_path, peers)
    found_partitions(folder)
    before = {each.partition: each for each in stored(folder, "a")[1]}
    with closing(sqlite3.connect(folder.peer_folder("a").store)) as file, file:
        key = prefix_of(before[1].rows_space) + b"key"
        file.execute("INSERT INTO rows (key, crc, value) VALUES (?, 0, x'00')", (key,))
    assert retire_damaged(folder, "a") == retired
    assert before.keys() - {each.partition for each in stored(folder, "a")[1]} == set(retired)
