"""Opens the partition store and changes it. Every call waits for the disk.

SQLite commits without a sync, and the writer then syncs the write-ahead log itself. SQLite's own
sync would be skipped for a write that changes no page, although it has to cover earlier writes.

A write is turned into as few statements as possible. Python gives up its interpreter lock
several times for each one, and while the event loop is busy, getting it back takes much longer
than the statement does.

A store notices that it is a copy by its stamp file (`stamp.py`). It keeps that finding
in ``meta`` until its replicas are retired, because the stamp is renewed before that. A store that
has lost synced writes (`sync_count.py`) counts as an older copy of itself.
"""

import contextlib
import errno
import math
import os
import sqlite3
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain, islice
from pathlib import Path

from mesh.local.syncing import sync_file
from mesh.storage.database import Database, FileKind, is_damaged_page
from mesh.storage.files import sync_folder
from mesh.storage.schema import PUT_META, count_in, migrate, read_meta
from mesh.storage.store.stamp import Stamp
from mesh.storage.store.sync_count import SyncCount
from mesh.storage.store.tables import STORE, crc_of, long_row, prefix_of, space_of
from mesh.storage.watchdog import Watchdog
from protocols.partitions.storage.store import KEY_LIMIT, ChangeRows, DeleteRows, DropSpace, Write

STATEMENT_ROWS = 128
"""Rows that one statement sets or deletes."""
SMALL_STATEMENT_ROWS = 16
"""Up to this many rows always share one statement."""
SHORT_BYTES = 64
"""Values up to this length are written last, so that new ones share pages. Counters and the state
of actors are short and change often, and each changed page is written whole."""
PLAIN_BYTES = 1024
"""A longer value is compressed. That halves a log entry, whose rows repeat ids and vectors."""
LARGE_BYTES = 32 * 1024
"""A longer value is written by itself, so that only one statement keeps a copy of such a value."""
CLEANUP_ROWS = 256
"""Rows of a dropped space that are deleted at a time."""
CLEANUP_BYTES = 2 * 1024 * 1024
"""Fewer are deleted at a time if their values take more than this."""
CACHE_KIB = 4 * 1024
SYNCS_TIMED = 4
SYNCS_KEPT_S = 300
"""The latest syncs say nothing about a disk that has not been synced for this long."""
IDLE_FACTOR, BURST_S = 10, 1.0
"""A writer is busy while it spends more than one part in `IDLE_FACTOR` of its time on writes, over
about `BURST_S`. Only a writer that is not busy overwrites the pages that it frees, because that
writes each value twice. A busy one uses them again soon."""

Statement = tuple[str, Sequence[object]]

_sync_file = partial(sync_file, data_only=True)

_EMPTY = bytearray()
_UPSERT = """
    INSERT INTO rows (key, crc, value) VALUES {}
    ON CONFLICT (key) DO UPDATE SET crc = excluded.crc, value = excluded.value
"""
_FILE_BYTES = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
_DELETE_KEYS = "DELETE FROM rows WHERE key IN ({})"
_DELETE_RANGE = "DELETE FROM rows WHERE key >= ? AND key < ?"
_HAS_ROWS = "EXISTS (SELECT 1 FROM rows WHERE key >= ? AND key < ?)"
_DROP = f"INSERT OR IGNORE INTO dropped SELECT ?, ? WHERE {_HAS_ROWS}"
_FORGET_DROPPED = f"DELETE FROM dropped WHERE start = ? AND NOT {_HAS_ROWS}"  # noqa: S608
_DELETE_FIRST_ROWS = """
    DELETE FROM rows WHERE id IN (
        SELECT id FROM (
            SELECT id, total(size) OVER (ORDER BY key) - size AS size_before FROM (
                SELECT id, key, ifnull(length(value), 0) AS size FROM rows
                WHERE key >= ? AND key < ? ORDER BY key LIMIT ?
            )
        ) WHERE size_before < ?
    )
"""


class StoreWriter:
    """The one connection that changes a store. One thread uses it at a time.

    Its methods raise `StorageFailed` if the disk refuses and `StorageCorrupt` if they find damage.
    After either, nothing is written again.

    Attributes:
        is_copy: Whether the store may be an older copy whose replicas are not retired yet.
        has_dropped_rows: Whether `clean_up` may have work to do.
        latest_syncs_s: How long the last few syncs took. A new writer has infinity here.
    """

    def __init__(
        self,
        path: Path,
        mesh: bytes,
        peer: bytes,
        watchdog: Watchdog | None = None,
        page_limit: int | None = None,
        kind: FileKind = STORE,
    ) -> None:
        """Open the store of `peer` in `mesh`. A missing or empty file becomes an empty store.

        Args:
            path: The file. Its folder must exist.
            mesh: The id of the mesh.
            peer: The id of the peer.
            watchdog: Told of every call that may hang. The caller starts and stops it.
            page_limit: The most 4 KiB pages that the file may have, or None for no limit.
            kind: What it holds. Only a partition store has to notice that it is a copy.

        Raises:
            ConfigurationError: The store belongs to another peer, or a newer release wrote it.
        """
        self.path = path
        self.is_copy = False
        self.has_dropped_rows = True
        self.latest_syncs_s = [math.inf] * SYNCS_TIMED
        self._is_sparing = False
        self._rested_at = self._synced_at = 0.0
        self._noted_stamp = ""
        self._stamp = Stamp(path)
        self._database = Database(path, kind, watchdog)
        with contextlib.ExitStack() as opened:
            opened.callback(self._database.close)
            with self._reporting("open"):
                self._configure(page_limit)
                migrate(self._database, mesh, peer)
                # SQLite holds no locks on its log, so a second descriptor does no harm.
                self._log = os.open(f"{path.resolve()}-wal", os.O_RDWR | os.O_CLOEXEC)
                opened.callback(os.close, self._log)
                self._syncs = SyncCount(path, self._database)
                opened.callback(self._syncs.close)
                self._store_sync_count()
                meta = read_meta(self._database, mesh, peer)
                if kind is STORE:
                    self._compare_stamp(meta)
                # A killed process may have left writes that were never synced, or whose sync
                # failed. The checkpoint writes them again and syncs them.
                self._database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
                sync_folder(path.parent)
            self._opened = opened.pop_all()

    def _configure(self, page_limit: int | None) -> None:
        execute = self._database.execute
        self._database.use_write_ahead_log()
        execute("PRAGMA synchronous=NORMAL")
        execute("PRAGMA temp_store=MEMORY")
        execute(f"PRAGMA cache_size=-{CACHE_KIB}")
        self._database.secure_delete("ON")
        if page_limit is not None:
            self._database.limit_size(page_limit * 4096)

    def _store_sync_count(self) -> None:
        if not self._syncs.is_stored:
            # Emptying the log first makes room on a full disk.
            self._database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            finding = [(PUT_META, ("is_copy", 1))] if self._syncs.has_lost_writes else []
            self._commit([*finding, (_upsert(1), self._syncs.next_row())], sync=True)

    def _compare_stamp(self, meta: dict[str, object]) -> None:
        self.is_copy = bool(count_in(self._database, meta, "is_copy"))
        stamp = self._stamp.read()
        if stamp and meta.get("stamp") in (stamp, self._stamp.read_inodes()):
            return
        if "stamp" in meta:
            if self._stamp.is_only_relabelled(str(meta["stamp"]), self._syncs.count):
                return
            self.is_copy = True
            self._commit([(PUT_META, ("is_copy", 1))], sync=True)
        if not stamp:
            self._stamp.renew()
            sync_folder(self.path.parent)
        self._commit([(PUT_META, ("stamp", self._stamp.read()))], sync=True)

    def renew_stamp(self) -> None:
        """Renew the stamp file, so that the store as it was before this start counts as a copy.

        In the meantime only the inode numbers are noted, so a power cut at any moment is harmless.
        """
        with self._reporting("record the peer's start in"):
            self._commit([(PUT_META, ("stamp", self._stamp.read_inodes()))], sync=True)
            self._stamp.renew()
            self._noted_stamp = self._stamp.read()
            self._commit([(PUT_META, ("stamp", self._noted_stamp))], sync=True)
            self._stamp.seal(self._noted_stamp)

    def note_stopped(self) -> None:
        """Seal the stamp of `renew_stamp`, after the peer's last write."""
        self._stamp.seal(self._noted_stamp, final_syncs=self._syncs.count)

    def sync_s(self) -> float | None:
        """Return the shortest of the latest syncs. The others may have waited for a processor."""
        latest = self.latest_syncs_s
        is_known = math.inf not in latest and time.monotonic() < self._synced_at + SYNCS_KEPT_S
        return min(latest) if is_known else None

    def apply(self, write: Write, completes_retirement: bool = False) -> None:
        """Carry out a write in one transaction. Checksums are left to the caller.

        Args:
            write: What to change, and whether to sync.
            completes_retirement: The replicas that were found in a copy are all retired once this
                write is there, so the same transaction clears `is_copy`.
        """
        statements = _statements(write, self._syncs.next_row() if write.sync else [])
        if completes_retirement:
            statements = chain(statements, [(PUT_META, ("is_copy", 0))])
        if write.keeps_copy:
            with self._reporting("keep a copy of"):
                self._keep_copy()
        self._database.refuse_after_failure()
        try:  # As `_reporting`, whose generator every commit would wait for.
            self._follow_load()
            if write.overwrites:
                with self._database.overwriting():
                    self._commit(statements, write.sync)
            else:
                self._commit(statements, write.sync)
        except (sqlite3.Error, OSError) as error:
            raise self._database.judge("write to", error) from error
        if completes_retirement:
            self.is_copy = False
        if DropSpace in map(type, write.operations):
            self.has_dropped_rows = True

    def _keep_copy(self) -> None:
        """Copy the store to a new file beside it. No watchdog applies, for this may take long."""
        prefix = time.strftime("superseded-%Y%m%dT%H%M%SZ-", time.gmtime())
        descriptor, name = tempfile.mkstemp(".db", prefix, self.path.parent)
        os.close(descriptor)
        try:
            with contextlib.closing(sqlite3.connect(name)) as copy:
                copy.execute("PRAGMA synchronous=FULL")
                copy.execute("PRAGMA fullfsync=ON")
                self._database.connection.backup(copy)
        except sqlite3.Error:
            os.unlink(name)
            raise
        sync_folder(self.path.parent)

    def clean_up(self) -> None:
        """Delete the next few rows of a dropped space."""
        with self._reporting("delete rows from"):
            found = self._database.execute("SELECT start, crc FROM dropped LIMIT 1").fetchone()
            if found is None:
                self.has_dropped_rows = False
                return
            start, crc = found
            if not isinstance(start, bytes) or crc != crc_of(start, b""):
                raise self._database.damaged("its list of dropped spaces has a wrong checksum")
            end = prefix_of(space_of(start) + 1)
            delete = (_DELETE_FIRST_ROWS, (start, end, CLEANUP_ROWS, CLEANUP_BYTES))
            self._follow_load()
            try:
                self._commit([delete, (_FORGET_DROPPED, (start, start, end))], sync=False)
            except sqlite3.Error as error:
                if not is_damaged_page(error):
                    raise
                # The space may have been dropped for this very damage. Its other rows stay.
                self._database.connection.rollback()
                self._commit([("DELETE FROM dropped WHERE start = ?", (start,))], sync=False)

    def close(self) -> None:
        """Close the file. This is safe after a failure, and safe twice."""
        database = self._database
        database.failure = database.failure or f"the {database.kind.name} {self.path} is closed"
        database.watch()
        try:
            self._opened.close()
        finally:
            database.unwatch()

    def _follow_load(self) -> None:
        is_sparing = self._rested_at > time.monotonic() + BURST_S or self._lacks_room_to_overwrite()
        if is_sparing != self._is_sparing:
            self._is_sparing = is_sparing
            self._database.secure_delete("FAST" if is_sparing else "ON")

    def _lacks_room_to_overwrite(self) -> bool:
        """Return whether the disk lacks room to log the overwriting of most of a blackboard."""
        if self._database.kind is STORE:
            return False
        disk = os.fstatvfs(self._log)
        [(file_bytes,)] = self._database.execute(_FILE_BYTES).fetchall()
        return bool(disk.f_bavail * disk.f_frsize < 2 * file_bytes)

    def _commit(self, statements: Iterable[Statement], sync: bool) -> None:
        database, started = self._database, time.monotonic()
        rest = iter(statements)  # They are made one by one, because each has copies of its values.
        try:
            statements = first = list(islice(rest, 2))
            if len(first) > 1:
                statements = chain([("BEGIN IMMEDIATE", ()), *first], rest, [("COMMIT", ())])
            for sql, parameters in statements:
                database.execute(sql, parameters)
        except MemoryError as error:  # Making a statement may fail inside the transaction.
            raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM)) from error
        if sync:
            database.watch()
            began = time.monotonic()
            try:
                _sync_file(self._log)
                self._syncs.note_synced()
            finally:
                database.unwatch()
            self.latest_syncs_s = [*self.latest_syncs_s[1:], time.monotonic() - began]
            self._synced_at = began
        database.after_commit()
        ended = time.monotonic()
        rested_at = max(self._rested_at, started) + IDLE_FACTOR * (ended - started)
        self._rested_at = min(rested_at, ended + 2 * BURST_S)

    @contextlib.contextmanager
    def _reporting(self, action: str) -> Iterator[None]:
        self._database.refuse_after_failure()
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            raise self._database.judge(action, error) from error


def _statements(write: Write, columns: list[object]) -> Iterator[Statement]:
    """Yield statements that have the effect of a write's operations.

    Ranges are deleted first, and the changes follow together: the last one of each key, unless a
    later range covers it. `columns` has those of further rows to set.
    """
    changes: dict[int, dict[bytes, bytes | None]] = {}
    dropped: list[int] = []
    for operation in write.operations:
        space = operation.space
        if isinstance(operation, ChangeRows):
            changed = changes.setdefault(space, {})
            for change in operation.changes:
                changed[change.key] = change.value
        elif isinstance(operation, DeleteRows):
            start, end = operation.start, operation.end
            earlier = changes.get(space, {})
            changes[space] = {key: earlier[key] for key in earlier if not start <= key < end}
            yield _DELETE_RANGE, (prefix_of(space) + start, prefix_of(space) + end)
        elif isinstance(operation, DropSpace):
            dropped.append(space)
    for changed in changes.values():
        assert max(map(len, changed), default=0) <= KEY_LIMIT, "a key is longer than the limit"
    yield from _change_statements(changes, columns)
    for space in dropped:
        start = prefix_of(space)
        yield _DROP, (start, crc_of(start, b""), start, prefix_of(space + 1))


def _change_statements(
    changes: dict[int, dict[bytes, bytes | None]], columns: list[object]
) -> Iterator[Statement]:
    """Yield the statements for rows by space. They bind `bytearray`, which is much faster.

    For each `bytes`, the `sqlite3` module first looks for an adapter, and fails to find one twice.
    """
    deleted: list[object] = []
    short: list[object] = []
    for space, changed in changes.items():
        prefix = bytearray(prefix_of(space))
        for key, value in changed.items():
            stored_key = prefix + key
            if value is None:
                deleted.append(stored_key)
            elif len(value) <= SHORT_BYTES:
                short += (stored_key, crc_of(stored_key, value), _EMPTY + value)
            elif len(value) > LARGE_BYTES:
                yield _upsert(1), long_row(stored_key, value)
            else:
                if len(value) > PLAIN_BYTES:
                    columns += long_row(stored_key, value)
                else:
                    columns += (stored_key, crc_of(stored_key, value), _EMPTY + value)
                if len(columns) == 3 * STATEMENT_ROWS:
                    yield _upsert(STATEMENT_ROWS), columns
                    columns = []
    for start, end in _portions(len(deleted)):
        yield _DELETE_KEYS.format(",".join("?" * (end - start))), deleted[start:end]
    columns += short
    for start, end in _portions(len(columns) // 3):
        yield _upsert(end - start), columns[3 * start : 3 * end]


@cache
def _upsert(rows: int) -> str:
    return _UPSERT.format(",".join(["(?,?,?)"] * rows))


def _portions(count: int) -> Iterator[tuple[int, int]]:
    """Divide rows among statements of a few sizes.

    A connection keeps each compiled statement together with a copy of its last values, so every
    further size would cost memory.
    """
    start = 0
    while start < count:
        size = count - start
        if size > SMALL_STATEMENT_ROWS:
            size = min(STATEMENT_ROWS, 1 << (size.bit_length() - 1))
        yield start, start + size
        start += size
