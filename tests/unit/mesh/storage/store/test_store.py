"""The SQLite store: its file, its syncs, its background work, and copies of it."""

import contextlib
import os
import random
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh.storage.store import threads as threads_module
from mesh.storage.store import writer as writer_module
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.stamp import Stamp
from mesh.storage.store.writer import CLEANUP_BYTES, CLEANUP_ROWS, StoreWriter
from protocols.errors import ConfigurationError
from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import (
    ChecksumComputed,
    ComputeChecksum,
    DropSpace,
    Row,
    Write,
    Written,
)
from tests.support.processes.rig import until
from tests.support.storage.opened_store import MESH, PATIENCE_S, PEER, OpenedStore, put, rows_of


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "peer ?#%").mkdir()
    return tmp_path / "peer ?#%" / "partitions.db"


@pytest.fixture
def store(path: Path) -> Iterator[OpenedStore]:
    with contextlib.closing(OpenedStore(path)) as opened:
        yield opened


@contextlib.contextmanager
def without_threads(path: Path) -> Iterator[tuple[StoreWriter, StoreReader]]:
    with (
        contextlib.closing(StoreWriter(path, MESH, PEER)) as writer,
        contextlib.closing(StoreReader(path)) as reader,
    ):
        yield writer, reader


def test_the_files_are_for_their_owner_alone(store: OpenedStore, path: Path) -> None:
    modes = {file.name: file.stat().st_mode & 0o777 for file in path.parent.iterdir()}
    assert modes == {
        "partitions.db": 0o600,
        "partitions.db-wal": 0o600,
        "partitions.db-syncs": 0o600,
        "journal.stamp": 0o600,
    }


def test_the_store_of_another_peer_or_a_newer_release_is_refused(path: Path) -> None:
    StoreWriter(path, MESH, PEER).close()
    with pytest.raises(ConfigurationError, match="is the partition store of peer"):
        StoreWriter(path, MESH, b"q" * 32)
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("UPDATE meta SET value = 7 WHERE key = 'version'")
    with pytest.raises(ConfigurationError, match="has version 7, and this release knows up to 6"):
        StoreWriter(path, MESH, PEER)


def test_an_empty_file_is_an_empty_store_whatever_log_lies_beside_it(path: Path) -> None:
    log = path.with_name("partitions.db-wal")
    with without_threads(path) as (writer, _):
        writer.apply(put(1, {b"a": b"1"}, sync=True))
        left = log.read_bytes()
    path.write_bytes(b"")
    log.write_bytes(left)
    with without_threads(path) as (writer, reader):
        assert reader.spaces() == []
        assert not writer.is_copy


def test_a_synced_write_that_changes_nothing_still_syncs_earlier_writes(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()

    def sync(descriptor: int) -> None:
        (disk / "partitions.db-wal").write_bytes(os.pread(descriptor, 1 << 24, 0))

    with without_threads(path) as (writer, _):
        shutil.copy(path, disk)
        monkeypatch.setattr(writer_module, "_sync_file", sync)
        writer.apply(put(1, {b"a": b"1"}))
        writer.apply(Write((), sync=True))
        writer.apply(put(1, {b"b": b"2"}))
        monkeypatch.undo()
    with without_threads(disk / "partitions.db") as (_, reader):
        assert rows_of(reader, 1) == {b"a": b"1"}


def test_opening_moves_what_a_killed_process_left_into_the_main_file(
    path: Path, tmp_path: Path
) -> None:
    with without_threads(path) as (writer, _):
        writer.apply(put(1, {b"a": b"not synced"}))
        left = Path(shutil.copytree(path.parent, tmp_path / "left")) / path.name
    assert b"not synced" not in left.read_bytes()
    with without_threads(left):
        assert b"not synced" in left.read_bytes()


def test_reads_go_on_while_a_write_waits_for_the_disk(
    store: OpenedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.apply(put(1, {b"a": b"1"}))
    syncing, synced = threading.Event(), threading.Event()
    monkeypatch.setattr(
        writer_module, "_sync_file", lambda _: (syncing.set(), synced.wait(PATIENCE_S))
    )
    store.threads.submit(put(1, {b"b": b"2"}, sync=True))
    assert syncing.wait(PATIENCE_S)
    assert store.get(1, b"a") == b"1"
    assert store.threads.take_answers() == []
    synced.set()
    assert store.answers(1) == [Written()]


def test_later_writes_neither_wait_for_a_checksum_nor_change_it(
    store: OpenedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_compute = threading.Event()
    monkeypatch.setattr(
        threads_module,
        "checksum_of",
        lambda rows: may_compute.wait(PATIENCE_S) and checksum_of(rows),
    )
    for number in range(3):
        changes = put(1, {b"a": b"%d" % number}).operations
        store.threads.submit(Write((ComputeChecksum(1, number), *changes), sync=False))
        assert store.answers(1) == [Written()]
    store.apply(Write((DropSpace(1),), sync=True))
    until(lambda: store.spaces() == [], "the space to be deleted")
    may_compute.set()
    assert store.answers(3) == [
        ChecksumComputed(number, checksum_of([Row(b"a", b"%d" % number)])) for number in range(3)
    ]


def test_checksums_beyond_the_limit_are_all_answered(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(threads_module, "SNAPSHOTS_LIMIT", 1)
    with contextlib.closing(OpenedStore(path)) as store:
        store.apply(put(1, {b"%d" % number: b"" for number in range(2000)}))
        for number in range(6):
            store.threads.submit(Write((ComputeChecksum(1, number),), sync=False))
        checksums = [each for each in store.answers(12) if each != Written()]
        assert [each.request for each in checksums] == list(range(6))


@pytest.mark.parametrize(
    ("count", "size", "at_a_time"),
    [(3 * CLEANUP_ROWS, 10, CLEANUP_ROWS), (3, CLEANUP_BYTES, 1)],
)
def test_a_dropped_space_is_deleted_a_little_at_a_time_and_across_restarts(
    path: Path, count: int, size: int, at_a_time: int
) -> None:
    with without_threads(path) as (writer, reader):
        value = random.Random(1).randbytes(size)
        writer.apply(put(2, {b"%d" % number: value for number in range(count)}))
        writer.apply(put(1, {b"\xff": b"before"}))
        writer.apply(put(3, {b"": b"after"}))
        writer.apply(Write((DropSpace(2),), sync=False))
        assert len(rows_of(reader, 2)) == count
        writer.clean_up()
        assert len(rows_of(reader, 2)) == count - at_a_time
    with contextlib.closing(OpenedStore(path)) as store:
        until(lambda: not store.writer.has_dropped_rows, "the space to be deleted")
        assert store.spaces() == [1, 3]


# Copies.


def start(path: Path, retires: bool = True) -> bool:
    """Open the files as a peer that starts does, and return whether the store is a copy."""
    with without_threads(path) as (writer, _):
        is_copy = writer.is_copy
        writer.renew_stamp()
        if retires:
            writer.apply(Write((), sync=False), completes_retirement=True)
    return is_copy


def test_restarts_and_a_renamed_folder_make_no_copy(path: Path, tmp_path: Path) -> None:
    StoreWriter(path, MESH, PEER).close()
    assert not start(path)
    assert not start(path)
    assert not start(path.parent.rename(tmp_path / "moved") / path.name)


@pytest.mark.parametrize("has_started", [False, True])
def test_a_copied_folder_is_noticed_once(path: Path, tmp_path: Path, has_started: bool) -> None:
    StoreWriter(path, MESH, PEER).close()
    if has_started:
        start(path)
    copy = Path(shutil.copytree(path.parent, tmp_path / "copy")) / path.name
    assert start(copy)
    assert not start(copy)


def test_a_store_that_is_overwritten_with_its_older_self_is_noticed(path: Path) -> None:
    start(path)
    older = path.read_bytes()
    stamp = path.with_name("journal.stamp")
    changed_ns = stamp.stat().st_ctime_ns
    until(lambda: not start(path) and stamp.stat().st_ctime_ns != changed_ns, "a later start")
    path.write_bytes(older)
    assert start(path)


def test_a_deleted_stamp_is_remembered_until_the_replicas_are_retired(path: Path) -> None:
    start(path)
    path.with_name("journal.stamp").unlink()
    StoreWriter(path, MESH, PEER).close()
    assert start(path, retires=False)
    assert start(path)
    assert not start(path)


@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_power_cut_while_the_stamp_is_renewed_makes_no_copy(
    path: Path, is_renewed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(path)
    stamp = path.with_name("journal.stamp")
    changed_ns = stamp.stat().st_ctime_ns

    def cut_power(_: Stamp) -> None:
        if is_renewed:
            until(lambda: stamp.touch() or stamp.stat().st_ctime_ns != changed_ns, "a change")
        raise SystemExit

    with without_threads(path) as (writer, _), monkeypatch.context() as patch:
        patch.setattr(Stamp, "renew", cut_power)
        with pytest.raises(SystemExit):
            writer.renew_stamp()
    assert not start(path)
