"""What a connection needs of SQLite, and how it empties its log beside a reader."""

import sqlite3
from contextlib import closing

import pytest

from mesh.storage import database
from mesh.storage.sqlite_support import lacks_for_search
from protocols.errors import ConfigurationError


@pytest.fixture
def file(tmp_path):
    with closing(database.Database(tmp_path / "a", database.FileKind("file", (), ""))) as opened:
        yield opened


def test_a_log_that_a_snapshot_holds_is_emptied_afterwards(file, tmp_path, monkeypatch):
    def execute(sql):
        if "TRUNCATE" in sql:
            waits.extend(run(f"PRAGMA busy_timeout -- {len(waits)}").fetchall()[0])
        return run(sql)

    waits, run = [], file.execute
    monkeypatch.setattr(file, "execute", execute)
    monkeypatch.setattr(database, "LOOK_S", 0)
    file.use_write_ahead_log()
    run("CREATE TABLE notes AS SELECT 'secret' AS text")
    with closing(sqlite3.connect(file.path)) as reader:
        reader.executescript("BEGIN; SELECT * FROM notes")
        with file.overwriting():
            run("DELETE FROM notes")
        file.after_commit()
        assert b"secret" in (tmp_path / "a-wal").read_bytes()
    for _ in range(2):
        file.after_commit()
    assert not (tmp_path / "a-wal").read_bytes()
    assert waits == [database.READER_WAIT_MS, 0, 0]


def test_an_old_library_is_named(file, monkeypatch):
    assert not lacks_for_search()
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))
    assert "3.27" in lacks_for_search()
    with pytest.raises(ConfigurationError, match=r"needs SQLite 3\.24"):
        file.use_write_ahead_log()
