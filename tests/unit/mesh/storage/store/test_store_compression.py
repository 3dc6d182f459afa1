"""Long values are stored compressed, and are checked like all others."""

import contextlib
import random
import sqlite3
from unittest import mock

import pytest

from mesh.storage.errors import StorageFailed
from mesh.storage.store.tables import COMPRESSED
from mesh.storage.store.writer import LARGE_BYTES, PLAIN_BYTES, StoreWriter
from protocols.errors import StorageCorrupt
from protocols.partitions.storage.store import LAST_KEY
from tests.support.storage.opened_store import MESH, PEER, OpenedStore, put, rows_of

ROWS = {
    b"empty": b"",
    b"noise": random.Random(1).randbytes(2 * LARGE_BYTES),
    b"row": b"x" * (PLAIN_BYTES + 1),
    b"short": b"x" * PLAIN_BYTES,
    b"text": b"words " * LARGE_BYTES,
    b"text too": b"others " * LARGE_BYTES,
}


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "partitions.db"
    with contextlib.closing(OpenedStore(path)) as store:
        store.apply(put(1, ROWS))
    return path


def query(path, sql):
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as database:
        return database.execute(sql).fetchall()


def test_only_long_values_that_get_shorter_are_compressed(path):
    stored = query(
        path, "SELECT substr(key, 9), length(value) FROM rows WHERE length(key) > 8 ORDER BY key"
    )
    assert [key for key, size in stored if size != len(ROWS[key])] == [b"row", b"text", b"text too"]
    with contextlib.closing(OpenedStore(path)) as store:
        assert rows_of(store, 1) == ROWS
        assert store.get(1, b"text") == ROWS[b"text"]


def test_a_scan_counts_the_whole_length_of_a_value(path):
    with contextlib.closing(OpenedStore(path)) as store:
        assert len(store.scan(1, b"text", LAST_KEY, 10, LARGE_BYTES)) == 1


@pytest.mark.parametrize(
    ("key", "damage"),
    [
        (b"text", f"crc = crc - {COMPRESSED}"),
        (b"noise", f"crc = crc + {COMPRESSED}"),
        (b"text", "value = substr(value, 2)"),
    ],
)
def test_damage_to_the_mark_or_the_value_is_found(path, key, damage):
    query(path, f"UPDATE rows SET {damage} WHERE substr(key, 9) = x'{key.hex()}'")
    with contextlib.closing(OpenedStore(path)) as store, pytest.raises(StorageCorrupt):
        store.get(1, key)


def test_a_store_of_version_1_opens_whole(tmp_path, monkeypatch):
    path = tmp_path / "partitions.db"
    with monkeypatch.context() as patch, contextlib.closing(OpenedStore(path)) as store:
        patch.setattr("mesh.storage.store.writer.LARGE_BYTES", 1 << 30)
        patch.setattr("mesh.storage.store.writer.PLAIN_BYTES", 1 << 30)
        store.apply(put(1, ROWS))
    query(path, "UPDATE meta SET value = 1 WHERE key = 'version'")
    with contextlib.closing(OpenedStore(path)) as store:
        assert rows_of(store, 1) == ROWS
    assert query(path, "SELECT value FROM meta WHERE key = 'version'") == [(6,)]


@pytest.mark.parametrize("before", [0, 300])
def test_nothing_is_written_after_a_statement_could_not_be_made(path, monkeypatch, before):
    monkeypatch.setattr("mesh.storage.store.writer.long_row", mock.Mock(side_effect=MemoryError))
    short = {b"%d" % number: bytes(100) for number in range(before)}
    with contextlib.closing(StoreWriter(path, MESH, PEER)) as writer:
        for rows in (short | ROWS, {b"later": b""}):
            with pytest.raises(StorageFailed, match="memory"):
                writer.apply(put(1, rows, sync=True))
    with contextlib.closing(OpenedStore(path)) as store:
        assert rows_of(store, 1) == ROWS
