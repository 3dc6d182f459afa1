"""One connection to one of a peer's SQLite files, with the error handling that they share.

Every call is watched for a hanging disk. An error is reported either as a disk that refuses or
as a damaged file, and the first one is remembered. After a failed sync nobody tries again: the
system may have dropped the very pages that it failed to write, and a second sync would succeed
without them.
"""

import contextlib
import os
import sqlite3
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from mesh.storage.errors import StorageFailed, StorageForbidden
from mesh.storage.files import PRIVATE_FILE
from mesh.storage.sqlite_support import ADVICE, lacks_for_peers
from mesh.storage.watchdog import Watchdog
from mesh.storage.write_ahead_log import WriteAheadLog
from protocols.errors import ConfigurationError, StorageCorrupt

LOOK_S = 0.05
"""A commit checks that its files are still in place, unless one has done so within this time."""
WAL_KEEP_BYTES = 16 * 1024 * 1024
"""A longer log file is cut when it starts anew."""
PAGE_BYTES = 2048
"""The size of a new file's pages. Most commits change a few short rows in each of many pages, and a
changed page is written whole. Still smaller pages cost more system calls than they save bytes."""
BUSY_TIMEOUT_S = 1.0
READER_WAIT_MS = 10
"""How long emptying the log waits for readers: enough for one read, but not for a snapshot."""
STATEMENTS_LIMIT = 512
"""Compiled statements that a connection keeps."""
SECURE_DELETE = ("OFF", "ON", "FAST")
"""SQLite's modes. ``FAST`` overwrites only within pages that it writes anyway."""

_ADVICE = {
    sqlite3.SQLITE_FULL: "the disk, or its quota, is full: free some space, then start it again",
    sqlite3.SQLITE_IOERR: "look for disk errors in the system's log and check the free space, "
    "or move the mesh folder to another disk",
    sqlite3.SQLITE_READONLY: "make the file and its folder writable for this user; a disk with "
    "errors may have been mounted read-only",
    sqlite3.SQLITE_CANTOPEN: "check that the folder exists and that this user may write to it",
    sqlite3.SQLITE_BUSY: "another process has the file open: close it, then start the peer again",
}


class FileKind(msgspec.Struct, frozen=True):
    """What a kind of file is called, and what it holds.

    Attributes:
        name: What messages call it, such as ``journal``.
        migrations: The statements at index v take a file from version v to v + 1.
        damage_advice: What to do about a damaged file.
        vfs: The SQLite file system module to open it with, if not the default one.
    """

    name: str
    migrations: tuple[tuple[str, ...], ...]
    damage_advice: str
    vfs: str = ""


class Database:
    """A connection for one thread at a time. Each statement commits unless ``BEGIN`` came first.

    Attributes:
        failure: The message of the first error, or None while there has been none.
    """

    def __init__(self, path: Path, kind: FileKind, watchdog: Watchdog | None = None) -> None:
        """Open the file, and create it for this user alone if it is missing.

        Raises:
            StorageFailed: The disk refused.
        """
        self.path = path
        self.kind = kind
        self.failure: str | None = None
        self._watchdog = watchdog or Watchdog(f"an unwatched {kind.name}", lambda message: None)
        self._calls = 0
        self._log: WriteAheadLog | None = None
        self._look_at = 0.0
        self._must_empty_log = False
        try:
            _make_private(path)
            self.connection = sqlite3.connect(
                f"{path.absolute().as_uri()}?vfs={kind.vfs}" if kind.vfs else path,
                timeout=BUSY_TIMEOUT_S,
                isolation_level=None,
                check_same_thread=False,
                cached_statements=STATEMENTS_LIMIT,
                uri=bool(kind.vfs),
            )
            self._cursor = self.connection.cursor()
            self._cursor.execute("PRAGMA fullfsync=ON")  # Only macOS needs it: see `sync_file`.
        except (sqlite3.Error, OSError) as error:
            raise self.fail("open", error) from error

    def use_write_ahead_log(self) -> None:
        """Put the file into write-ahead mode. Call `after_commit` from then on.

        Raises:
            ConfigurationError: Its file system does not support that, or SQLite is too old.
        """
        if lack := lacks_for_peers():
            raise ConfigurationError(f"{lack}, and this is {sqlite3.sqlite_version}: {ADVICE}")
        self.execute(f"PRAGMA page_size={PAGE_BYTES}")  # An existing file keeps its own.
        mode = self.execute("PRAGMA journal_mode=WAL").fetchone()[0]
        if mode != "wal":
            raise ConfigurationError(
                f"SQLite cannot keep a write-ahead log for {self.path} (it offers {mode!r}): "
                "put the mesh folder on a local disk"
            )
        self.execute("PRAGMA wal_autocheckpoint=0")
        self.execute(f"PRAGMA journal_size_limit={WAL_KEEP_BYTES}")
        self.execute("PRAGMA schema_version").fetchall()  # The first read creates the log.
        self._log = WriteAheadLog(self.path, self._page_bytes())

    def limit_size(self, most_bytes: int) -> None:
        """Make writes fail as on a full disk if the file would grow beyond this size."""
        self.execute(f"PRAGMA max_page_count={most_bytes // self._page_bytes():d}").fetchall()

    def _page_bytes(self) -> int:
        return int(self.execute("PRAGMA page_size").fetchall()[0][0])

    def after_commit(self) -> None:
        """Checkpoint a long log, and check the files. Call it before a commit is acknowledged.

        Raises:
            StorageFailed: A file is no longer the one that was opened.
            sqlite3.Error, OSError: The disk refused.
        """
        assert self._log is not None, "only a file with a write-ahead log is written"
        self.watch()
        try:
            if (now := time.monotonic()) >= self._look_at:
                self._look_at = now + LOOK_S
                for name in self._log.displaced():
                    self.failure = (
                        f"cannot write to the {self.kind.name} {self.path}: {name} was deleted, "
                        "moved or replaced while it was open. Put it back if you can, start the "
                        "peer again, and change a peer's files only while it is stopped"
                    )
                    raise StorageFailed(self.failure)
                if self._must_empty_log:
                    self._empty_log(0)
            if self._log.is_long():
                self.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        except sqlite3.Error as error:
            # A full disk has lost nothing, and the next commit tries again.
            if _primary_code(error) != sqlite3.SQLITE_FULL:
                raise
        finally:
            self.unwatch()

    @contextlib.contextmanager
    def overwriting(self) -> Iterator[None]:
        """Overwrite the pages that are freed meanwhile, and then empty the write-ahead log.

        If a reader holds a snapshot, a commit after its end empties the log instead.
        """
        before = self.secure_delete()
        self.secure_delete("ON")
        yield
        self.secure_delete(before)
        self._empty_log(READER_WAIT_MS)

    @contextlib.contextmanager
    def sparing(self) -> Iterator[None]:
        """Leave the pages that are freed meanwhile as they are, until they are used again."""
        before = self.secure_delete()
        self.secure_delete("FAST")
        yield
        self.secure_delete(before)

    def _empty_log(self, wait_ms: int) -> None:
        # See `secure_delete` for why each statement has a new text.
        self.execute(f"PRAGMA busy_timeout={wait_ms} -- {self._calls}").fetchall()
        try:
            ((is_busy, _, _),) = self.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        finally:
            usual_ms = round(BUSY_TIMEOUT_S * 1000)
            self.execute(f"PRAGMA busy_timeout={usual_ms} -- {self._calls}").fetchall()
        self._must_empty_log = bool(is_busy)

    def secure_delete(self, mode: str = "") -> str:
        """Set how much of what is deleted SQLite overwrites, and return the mode in force."""
        # SQLite applies this while it compiles, and Python keeps compiled statements by their text.
        sql = f"PRAGMA secure_delete{mode and '='}{mode} -- {self._calls}"
        return SECURE_DELETE[int(self.execute(sql).fetchall()[0][0])]

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> sqlite3.Cursor:
        """Run a statement. Its result is valid until the next one."""
        self._calls += 1
        self._watchdog.ticket = self._calls
        try:
            return self._cursor.execute(sql, parameters)
        except UnicodeDecodeError as error:
            # SQLite quotes a rotten schema in its message, which Python then cannot read.
            rotten = sqlite3.DatabaseError("its schema is damaged")
            rotten.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
            raise rotten from error
        finally:
            self._watchdog.ticket = 0

    def watch(self) -> None:
        """Tell the watchdog that a call to the disk begins which `execute` does not make."""
        self._calls += 1
        self._watchdog.ticket = self._calls

    def unwatch(self) -> None:
        """Tell the watchdog that the call has returned."""
        self._watchdog.ticket = 0

    def close(self) -> None:
        """Close the connection, which rolls back an open transaction."""
        if self._log is not None:
            self._log.close()
        # A cursor that still holds a failed statement would keep the file open and locked.
        self._cursor.close()
        self.connection.close()

    def refuse_after_failure(self) -> None:
        """Raise `StorageFailed` if anything has failed before."""
        if self.failure is not None:
            raise StorageFailed(self.failure)

    def fail(self, action: str, error: Exception) -> StorageFailed:
        """Remember that the disk refused an action, and return the error to raise."""
        advice = _ADVICE.get(_primary_code(error), "check the disk and the file's permissions")
        message = f"cannot {action} the {self.kind.name} {self.path}: {error}; {advice}"
        self.failure = self.failure or message
        is_read_only = _primary_code(error) in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM)
        if is_read_only or isinstance(error, PermissionError):
            return StorageForbidden(message)
        return StorageFailed(message)

    def damaged(self, finding: str) -> StorageCorrupt:
        """Remember that the file is damaged, and return the error to raise."""
        kind = self.kind
        message = f"the {kind.name} {self.path} is damaged: {finding}. {kind.damage_advice}"
        self.failure = self.failure or message
        return StorageCorrupt(message)

    def judge(self, action: str, error: Exception) -> StorageFailed | StorageCorrupt:
        """Return `fail` for a disk that refuses, and `damaged` for any other error."""
        if isinstance(error, OSError) or _primary_code(error) in _ADVICE:
            return self.fail(action, error)
        return self.damaged(str(error))


def _make_private(path: Path) -> None:
    """Create the file for this user alone; SQLite gives its log the same mode."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, PRIVATE_FILE)
    except FileExistsError:
        # Never opened beside SQLite: closing any descriptor of a file drops its locks.
        return
    os.close(descriptor)


def is_damaged_page(error: Exception) -> bool:
    """Return whether SQLite has found the structure of its file broken."""
    return _primary_code(error) == sqlite3.SQLITE_CORRUPT


def _primary_code(error: Exception) -> int:
    """Return SQLite's result code without its extension, or -1."""
    code = getattr(error, "sqlite_errorcode", None)
    return code & 0xFF if isinstance(code, int) else -1
