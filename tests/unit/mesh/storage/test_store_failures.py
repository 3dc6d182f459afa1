"""The SQLite store when its file is damaged, its disk fails, or its process is killed."""

import contextlib
import errno
import os
import random
import select
import signal
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from mesh.storage.errors import StorageFailed
from mesh.storage.store import writer as writer_module
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.tables import prefix_of
from mesh.storage.store.writer import StoreWriter
from mesh.storage.watchdog import Watchdog
from protocols.errors import ConfigurationError, StorageCorrupt
from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import ComputeChecksum, DropSpace, Write
from tests.support.paths import ROOT
from tests.support.storage.opened_store import (
    MESH,
    PATIENCE_S,
    PEER,
    UNLIMITED,
    OpenedStore,
    put,
    rows_of,
)
from tests.unit.mesh.storage.numbered_writes import numbered_rows

ROWS = {b"key-%03d" % number: b"value-%03d" % number for number in range(400)}
KILLS = 6


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A closed store with `ROWS` in space 1."""
    with contextlib.closing(StoreWriter(tmp_path / "partitions.db", MESH, PEER)) as writer:
        writer.apply(put(1, ROWS))
        return writer.path


def test_a_write_that_keeps_a_copy_leaves_the_earlier_rows_in_a_private_file(path: Path) -> None:
    with contextlib.closing(OpenedStore(path)) as store:
        store.apply(put(1, {b"late": b"value"}))
        store.apply(Write((DropSpace(1),), sync=True, keeps_copy=True))
    [kept] = path.parent.glob("superseded-*")
    assert kept.stat().st_mode & 0o077 == 0
    with contextlib.closing(OpenedStore(kept)) as store:
        assert rows_of(store, 1) == {**ROWS, b"late": b"value"}


def test_a_damaged_value_fails_every_kind_of_read(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"value-123", b"value-321"))
    with contextlib.closing(OpenedStore(path)) as store:
        reported = []
        store.on_failure = reported.append
        assert store.get(1, b"key-122") == b"value-122"
        with pytest.raises(StorageCorrupt, match="of space 1 has a wrong checksum") as caught:
            store.get(1, b"key-123")
        assert str(path) in str(caught.value)
        assert reported == [caught.value]
        with pytest.raises(StorageCorrupt):
            rows_of(store, 1)


def test_damage_that_a_checksum_finds_is_its_answer_and_the_store_goes_on(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"value-123", b"value-321"))
    with contextlib.closing(OpenedStore(path)) as store:
        both = Write((ComputeChecksum(1, 1), ComputeChecksum(9, 2)), sync=False)
        assert [each.digest for each in store.apply(both)] == [b"damaged", checksum_of([])]
        store.apply(put(9, {b"key": b"value"}))
        assert store.get(9, b"key") == b"value"


def test_damage_that_an_inspection_finds_does_not_stop_the_peer(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"value-123", b"value-321"))
    with contextlib.closing(OpenedStore(path)) as store:
        reported = []
        store.on_failure = reported.append
        with pytest.raises(StorageCorrupt), store.inspecting():
            store.scan(1, b"", b"z", UNLIMITED, UNLIMITED)
        assert reported == []
        with pytest.raises(StorageCorrupt):
            store.get(1, b"key-123")
        assert len(reported) == 1


def test_a_disk_that_refuses_an_inspection_stops_the_peer(path: Path, monkeypatch) -> None:
    def refuse(*arguments):
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = sqlite3.SQLITE_IOERR
        raise error

    with contextlib.closing(OpenedStore(path)) as store, monkeypatch.context() as patch:
        reported = []
        store.on_failure = reported.append
        patch.setattr("mesh.storage.database.Database.execute", refuse)
        with pytest.raises(StorageCorrupt, match="disk I/O error") as caught, store.inspecting():
            store.scan(1, b"", b"z", UNLIMITED, UNLIMITED)
        assert reported == [caught.value]


@pytest.mark.parametrize("damaged", [b"aey-123", b"zey-123", b"key-124"])
def test_a_damaged_key_in_the_index_does_not_hide_rows(path: Path, damaged: bytes) -> None:
    data = path.read_bytes()
    in_table = data.index(b"value-123")
    places = (at for at in range(len(data)) if data.startswith(b"key-123", at))
    for at in [at for at in places if not 0 < in_table - at < 16]:
        data = data[:at] + damaged + data[at + len(damaged) :]
    path.write_bytes(data)
    with contextlib.closing(OpenedStore(path)) as store:
        with pytest.raises(StorageCorrupt):
            store.get(1, b"key-123")
        with pytest.raises(StorageCorrupt):
            store.scan(1, b"key-123", b"key-124", UNLIMITED, UNLIMITED)
        with pytest.raises(StorageCorrupt):
            store.scan(1, b"key-120", b"key-130", UNLIMITED, UNLIMITED)
        with contextlib.closing(StoreReader(path)) as reader, pytest.raises(StorageCorrupt):
            reader.get_many(1, [b"key-123"])


def test_many_rows_are_read_like_single_ones(path: Path) -> None:
    keys = [b"", *ROWS, b"key-123", b"key-123x", b"z"]
    with contextlib.closing(OpenedStore(path)), contextlib.closing(StoreReader(path)) as reader:
        assert reader.get_many(1, keys) == [ROWS.get(key) for key in keys]
        assert not any(reader.get_many(2, keys))


def test_a_flipped_bit_never_yields_a_wrong_value(path: Path, rng: random.Random) -> None:
    sound = path.read_bytes()
    used = [at for at, byte in enumerate(sound) if byte]
    noticed = 0
    for at in rng.sample(used, 40):
        path.write_bytes(sound[:at] + bytes([sound[at] ^ 1 << rng.randrange(8)]) + sound[at + 1 :])
        try:
            with (
                contextlib.closing(StoreWriter(path, MESH, PEER)),
                contextlib.closing(StoreReader(path)) as reader,
            ):
                assert rows_of(reader, 1).items() <= ROWS.items()
                assert all(reader.get(1, key) in (ROWS[key], None) for key in ROWS)
                reader.spaces()
        except (StorageCorrupt, StorageFailed, ConfigurationError):
            noticed += 1
    assert noticed


def test_a_damaged_list_of_dropped_spaces_deletes_nothing(path: Path) -> None:
    with contextlib.closing(StoreWriter(path, MESH, PEER)) as writer:
        writer.apply(Write((*put(3, ROWS).operations, DropSpace(3)), sync=False))
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("UPDATE dropped SET start = ?", (prefix_of(1),))
    with contextlib.closing(OpenedStore(path)) as store:
        with pytest.raises(StorageCorrupt, match="list of dropped spaces"):
            store.answers(1)
        assert rows_of(store, 1) == ROWS


def test_a_write_that_does_not_fit_is_not_reported_and_leaves_no_trace(path: Path) -> None:
    with contextlib.closing(OpenedStore(path, page_limit=40)) as store:
        large = random.Random(1).randbytes(1_000_000)
        too_much = put(1, {b"key-000": None, b"large": large}, sync=True)
        with pytest.raises(StorageFailed, match="full: free some space") as caught:
            store.apply(too_much)
        assert str(path) in str(caught.value)
        with pytest.raises(StorageFailed):
            store.writer.apply(put(1, {b"small": b""}))
    with contextlib.closing(OpenedStore(path)) as store:
        assert rows_of(store, 1) == ROWS


def test_a_failed_sync_is_not_reported_and_not_tried_again(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with contextlib.closing(OpenedStore(path)) as store:
        monkeypatch.setattr(writer_module, "_sync_file", fail)
        with pytest.raises(StorageFailed, match="cannot write to the partition store"):
            store.apply(put(1, {b"a": b""}, sync=True))
        monkeypatch.undo()
        with pytest.raises(StorageFailed, match="Input/output error"):
            store.writer.apply(Write((), sync=True))


def test_a_sync_that_hangs_alarms_the_watchdog(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    alarmed = threading.Event()
    watchdog = Watchdog("a write", lambda message: alarmed.set(), limit_s=0.05, tick_s=0.01)

    def hang(descriptor: int) -> None:
        watchdog.start()
        alarmed.wait(PATIENCE_S)

    with contextlib.closing(OpenedStore(path, watchdog=watchdog)) as store:
        monkeypatch.setattr(writer_module, "_sync_file", hang)
        store.threads.submit(Write((), sync=True))
        assert alarmed.wait(PATIENCE_S)
    watchdog.stop()


@pytest.mark.slow
def test_kill_9_leaves_whole_writes_and_all_that_were_reported(
    path: Path, rng: random.Random
) -> None:
    number = 0
    for kill in range(KILLS):
        command = [
            sys.executable,
            "-m",
            "tests.unit.mesh.storage.numbered_writes",
            str(path),
            str(number),
        ]
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, bufsize=0) as child:
            try:
                assert select.select([child.stdout], [], [], PATIENCE_S)[0], "it did not start"
                if kill == 0:
                    with pytest.raises(StorageFailed, match="another process has the file open"):
                        StoreWriter(path, MESH, PEER)
                select.select([], [], [], rng.uniform(0, 0.03))
            finally:
                child.kill()
            reported = int(child.stdout.read().split()[-1])
        assert child.returncode == -signal.SIGKILL
        with contextlib.closing(OpenedStore(path)) as store:
            assert not store.writer.is_copy
            number = int(store.get(2, b"0"))
            assert number in (reported, reported + 1)
            assert rows_of(store, 2) == rows_of(store, 10 + number) == numbered_rows(number)
            assert store.spaces()[-1] == 10 + number
            assert rows_of(store, 1) == ROWS
