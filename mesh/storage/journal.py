"""The journal: what a peer promised, in one SQLite file.

One row per group commit holds all records of the group, framed as one
MessagePack list behind a checksum. Rows are numbered without gaps over all
boots. A checkpoint replaces everything before it, in one transaction.
A row for each record would cost a search in the tree for each.

A running peer cannot wait for that transaction. It stages the rows of a new checkpoint behind
those of the present one (`begin_checkpoint`, `stage`), switches to them in one small transaction
(`commit_checkpoint`), and deletes the rows that no longer count in slices (`sweep`). Groups may be
appended between any two of these calls. ``meta`` says which rows count, and whether there may be
others. Outside that window, a row that should not be there is damage.

States: open -> failed (for good) -> closed, or open -> closed.

Invariants:
    journal-without-holes: after a failure nothing is ever appended again, so
        that no later record can be durable where an earlier one is not.
    journal-append-durable: what `append` returned for survives kill -9; where
        the group was synced, it survives a power cut too.
    journal-order: `read` yields the checkpoint, then every group in the order
        of the appends, or raises.

WAL's own checksums make a torn tail end cleanly after the last whole
transaction. Ours cover what SQLite's do not: rot in the main file.
"""

import contextlib
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec

from mesh.core.records import StepRecord
from mesh.storage.database import Database, FileKind
from mesh.storage.framing import decode_row, encode_row
from mesh.storage.schema import CREATE_META, PUT_META, count_in, migrate, read_meta, version_of
from mesh.storage.watchdog import Watchdog
from protocols.errors import ConfigurationError, StorageCorrupt

Durability = Literal["process", "disk"]

CHECKPOINT_MINIMUM = 8 * 1024 * 1024
"""Journal bytes below which no checkpoint is worth its writes."""
CHECKPOINT_ROW_BYTES = 256 * 1024
"""A checkpoint's records go into rows of about this size."""
SWEEP_ROWS, SWEEP_BYTES = 4096, 1024 * 1024
"""One `sweep` deletes at most this many rows, and no more than it takes to reach these bytes."""
OLD_VERSION = 1
"""The version whose peers kept their tasks in shards."""

JOURNAL = FileKind(
    name="journal",
    migrations=(
        (
            CREATE_META,
            "CREATE TABLE journal (sequence INTEGER PRIMARY KEY, body BLOB NOT NULL)",
            "CREATE TABLE checkpoint (row INTEGER PRIMARY KEY, body BLOB NOT NULL)",
            "INSERT INTO meta VALUES ('version', 0), ('boot', 0), ('covered', 0), "
            "('checkpoint_rows', 0), ('checkpoint_bytes', 0)",
        ),
        (),  # The same tables, without records of shards. Only `mesh.migration` makes this step.
    ),
    damage_advice="Do not keep using it: restore it from a backup, or remove this peer from the "
    "mesh permanently and add one with a new key; replicated tasks are safe in their partitions",
)

_INSERT_GROUP = "INSERT INTO journal VALUES (?, ?)"
_INSERT_CHECKPOINT = "INSERT INTO checkpoint VALUES (?, ?)"
_SET_META = "UPDATE meta SET value = ? WHERE key = ?"
_LAST_ROW = 2**62


class _Checkpoint(msgspec.Struct):
    """Which rows a checkpoint has, and what it replaces.

    Attributes:
        covered: It replaces the groups up to this one.
        base: Its rows are numbered from the one after this.
    """

    covered: int
    base: int = 0
    rows: int = 0
    size: int = 0


def checkpoint_rows(first: int, records: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the rows of a checkpoint of these records, numbered from `first`."""
    batch: list[bytes] = []
    size = 0
    for record in records:
        batch.append(record)
        size += len(record)
        if size >= CHECKPOINT_ROW_BYTES:
            yield encode_row(first, batch)
            first, batch, size = first + 1, [], 0
    if batch:
        yield encode_row(first, batch)


class Journal:
    """One peer's journal. One caller at a time; the file is locked for this process.

    An append makes few system calls:
    the lock is kept (`locking_mode=EXCLUSIVE`), and one INSERT is one transaction.
    """

    def __init__(
        self,
        path: Path,
        mesh: bytes,
        peer: bytes,
        durability: Durability = "process",
        watchdog: Watchdog | None = None,
        page_limit: int | None = None,
        *,
        is_old: bool = False,
    ) -> None:
        """Opens the journal of `peer` in `mesh` (their 32-byte ids), making it where missing.

        Args:
            path: the file; its folder must exist.
            mesh: the mesh's id; a journal of another mesh is refused.
            peer: the peer's id; a journal of another peer is refused.
            durability: `disk` syncs every group, `process` only those that ask for it.
            watchdog: told of every call that may hang; the caller starts and stops it.
            page_limit: the most 4 KiB pages that the file may have, or None for no limit.
            is_old: opens a journal of `OLD_VERSION` for its migration. It keeps that version until
                a `checkpoint` replaces its records.

        Raises:
            ConfigurationError: another peer's journal, one of a newer release, or one that has to
                be migrated first.
            StorageCorrupt: the file is damaged.
            StorageFailed: the disk refused.
        """
        self.path = path
        self._is_old = is_old
        self._always_sync = durability == "disk"
        self._queries = 0
        self._closed = False
        self._last_number: int | None = None
        self._staged: _Checkpoint | None = None
        self._replaced_bytes = 0
        """The bytes of the groups that the staged checkpoint replaces."""
        self._database = Database(path, JOURNAL, watchdog)
        self._execute = self._database.execute
        try:
            self._set_up(mesh, peer, page_limit)
        except (sqlite3.Error, OSError) as error:
            self._database.close()
            raise self._database.judge("open", error) from error
        except BaseException:
            self._database.close()
            raise

    def _set_up(self, mesh: bytes, peer: bytes, page_limit: int | None) -> None:
        self._execute("PRAGMA locking_mode=EXCLUSIVE")
        self._database.use_write_ahead_log()
        if self._database.secure_delete() == "OFF":
            self._database.secure_delete("FAST")
        self._synced = False
        self._set_sync(True)
        if version_of(self._database) != OLD_VERSION:
            migrate(self._database, mesh, peer)
        elif not self._is_old:
            raise ConfigurationError(
                f"an earlier release wrote {self.path}: stop the peers of this folder, and run "
                "`mesh migrate`"
            )
        if page_limit is not None:
            self._database.limit_size(page_limit * 4096)
        meta = {"checkpoint_base": 0, "unswept": 0, **read_meta(self._database, mesh, peer)}
        count = partial(count_in, self._database, meta)
        self.boot, self._is_unswept = count("boot"), bool(count("unswept"))
        self._current = _Checkpoint(
            *map(count, ("covered", "checkpoint_base", "checkpoint_rows", "checkpoint_bytes"))
        )
        last, size = self._execute(
            "SELECT max(sequence), sum(length(body)) FROM journal WHERE sequence > ?",
            (self._current.covered,),
        ).fetchone()
        self._sequence = max(last or 0, self._current.covered)
        self._journal_bytes = int(size or 0)
        self._set_sync(self._always_sync)

    @property
    def groups(self) -> int:
        """How many groups were appended, over all boots."""
        return self._sequence

    @property
    def synced(self) -> bool:
        """Whether commits wait for the disk at this moment, as SQLite itself reports it."""
        # The query's text is new each time: SQLite answers when it compiles, and Python
        # keeps compiled statements by their text.
        self._queries += 1
        row = self._execute(f"PRAGMA synchronous -- {self._queries}").fetchone()
        return int(row[0]) == 2

    def next_boot(self) -> int:
        """Counts this start, durably, and returns its number: 1 at the first.

        Raises:
            StorageFailed: the disk refused.
        """
        self._database.refuse_after_failure()
        try:
            self._set_sync(True)
            self._execute(_SET_META, (self.boot + 1, "boot"))
            self._set_sync(self._always_sync)
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("record the peer's start in", error) from error
        self.boot += 1
        return self.boot

    def append(self, records: Sequence[StepRecord]) -> None:
        """Writes a group of records, all or none, and returns when they are durable.

        Args:
            records: in order, and right behind those of the last append.

        Raises:
            StorageFailed: the disk refused; none of them counts as durable, and
                every later call is refused as well.
        """
        self._database.refuse_after_failure()
        if not records:
            return
        first, last = records[0].number, records[-1].number
        assert last - first == len(records) - 1, "journal-without-holes: inside a group"
        assert self._last_number in (None, first - 1), "journal-without-holes: between groups"
        sync = self._always_sync or any(record.sync for record in records)
        sequence = self._sequence + 1
        row = encode_row(sequence, [record.data for record in records])
        try:
            if sync is not self._synced:
                self._set_sync(sync)
            self._execute(_INSERT_GROUP, (sequence, row))
            self._database.after_commit()
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("append to", error) from error
        self._sequence = sequence
        self._last_number = last
        self._journal_bytes += len(row)

    def read(self) -> Iterator[bytes]:
        """Yield the checkpoint's records, then the journal's. Read them all before appending.

        Raises:
            StorageCorrupt: a row is damaged or missing; names file and row.
            StorageFailed: the disk refused.
        """
        self._database.refuse_after_failure()
        while self.sweep():
            pass
        current = self._current
        expected = current.base
        rows = self._database.connection.cursor()
        try:
            rows.execute("SELECT row, body FROM checkpoint ORDER BY row")
            for number, row in rows:
                expected += 1
                yield from self._checked("checkpoint", expected, number, row)
            if expected != current.base + current.rows:
                raise self._corrupt("checkpoint", expected + 1, "it is missing")
            expected = current.covered
            rows.execute("SELECT sequence, body FROM journal ORDER BY sequence")
            for number, row in rows:
                expected += 1
                yield from self._checked("journal", expected, number, row)
            if expected != self._sequence:
                raise self._corrupt("journal", expected + 1, "it is missing")
        except (sqlite3.Error, OSError) as error:
            raise self._database.judge("read", error) from error
        finally:
            rows.close()

    def should_checkpoint(self, *, is_busy: bool = False) -> bool:
        """Return whether the journal has outgrown its checkpoint, so that a new one pays.

        `is_busy`: work would wait for it, so it is put off until there is twice as much.
        """
        journal, checkpoint = self._journal_bytes, self._current.size
        if is_busy:
            journal //= 2
        return journal > max(CHECKPOINT_MINIMUM, 2 * checkpoint)

    def checkpoint(self, records: Iterable[bytes]) -> None:
        """Replaces everything so far by `records`, in one synced transaction.

        When `records` itself raises, nothing has changed and the journal goes on.

        Raises:
            StorageFailed: the disk refused; the old state stays readable.
        """
        written = _Checkpoint(self._sequence)
        with self._transaction(sync=True):
            self._execute("DELETE FROM checkpoint")
            for row in checkpoint_rows(1, records):
                self._insert(written, row)
            self._execute("DELETE FROM journal WHERE sequence <= ?", (self._sequence,))
            self._execute(_SET_META, (len(JOURNAL.migrations), "version"))
            self._describe(written)
        self._current, self._staged, self._journal_bytes = written, None, 0

    def begin_checkpoint(self) -> int:
        """Begin a checkpoint that replaces everything so far. Return the number of its first row.

        Like the three methods that follow, this raises `StorageFailed` if the disk refuses.
        """
        while self.sweep():
            pass
        with self._transaction():
            self._execute(PUT_META, ("unswept", 1))
        self._is_unswept = True
        self._staged = _Checkpoint(self._sequence, self._current.base + self._current.rows)
        self._replaced_bytes = self._journal_bytes
        return self._staged.base + 1

    def stage(self, row: bytes) -> None:
        """Write the next of the new checkpoint's `checkpoint_rows`. It does not count yet."""
        assert self._staged is not None, "a row of no checkpoint"
        with self._transaction():
            self._insert(self._staged, row)

    def commit_checkpoint(self) -> None:
        """Make the staged rows the checkpoint, durably."""
        assert self._staged is not None, "a commit of no checkpoint"
        with self._transaction(sync=True):
            self._describe(self._staged)
        self._current, self._staged = self._staged, None
        self._journal_bytes -= self._replaced_bytes

    def sweep(self) -> bool:
        """Delete some rows that do not count. Return whether there may be more.

        This gives up a checkpoint that has been begun and not committed.
        """
        if not self._is_unswept:
            return False
        self._staged, current = None, self._current
        with self._transaction():
            self._is_unswept = (
                self._delete_some("journal", "sequence", 0, current.covered)
                or self._delete_some("checkpoint", "row", 0, current.base)
                or self._delete_some("checkpoint", "row", current.base + current.rows, _LAST_ROW)
            )
            if not self._is_unswept:
                self._execute(PUT_META, ("unswept", 0))
        return self._is_unswept

    def overwriting(self) -> contextlib.AbstractContextManager[None]:
        """Overwrite on disk the rows that are deleted meanwhile. It may raise `StorageFailed`."""
        return self._deleting(self._database.overwriting())

    def sparing(self) -> contextlib.AbstractContextManager[None]:
        """Like `overwriting`, but overwrite no freed page, whatever SQLite's default is."""
        return self._deleting(self._database.sparing())

    @contextlib.contextmanager
    def _deleting(self, mode: contextlib.AbstractContextManager[None]) -> Iterator[None]:
        self._database.refuse_after_failure()
        try:
            with mode:
                yield
        except sqlite3.Error as error:
            raise self._database.fail("overwrite old records in", error) from error

    def close(self) -> None:
        """Closes the file; safe after a failure, and safe twice.

        Raises:
            StorageFailed: the disk refused; what was appended is still durable.
        """
        if self._closed:
            return
        self._closed = True
        failure = self._database.failure
        self._database.failure = failure or f"the journal {self.path} is closed"
        try:
            self._database.close()
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("close", error) from error

    @contextlib.contextmanager
    def _transaction(self, sync: bool = False) -> Iterator[None]:
        self._database.refuse_after_failure()
        try:
            self._set_sync(sync)
            self._execute("BEGIN IMMEDIATE")
            yield
            self._execute("COMMIT")
            self._database.after_commit()
            self._set_sync(self._always_sync)
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("write a checkpoint to", error) from error
        except BaseException:
            self._roll_back()
            raise

    def _insert(self, checkpoint: _Checkpoint, row: bytes) -> None:
        checkpoint.rows += 1
        checkpoint.size += len(row)
        self._execute(_INSERT_CHECKPOINT, (checkpoint.base + checkpoint.rows, row))

    def _describe(self, checkpoint: _Checkpoint) -> None:
        for key, value in (
            ("covered", checkpoint.covered),
            ("checkpoint_base", checkpoint.base),
            ("checkpoint_rows", checkpoint.rows),
            ("checkpoint_bytes", checkpoint.size),
        ):
            self._execute(PUT_META, (key, value))

    def _delete_some(self, table: str, key: str, after: int, last: int) -> bool:
        """Delete the first rows with `after < key <= last`. Return whether there were any."""
        rows = f"FROM {table} WHERE {key} > ? AND {key} <= ?"
        first = f"SELECT {key}, length(body) {rows} ORDER BY {key} LIMIT {SWEEP_ROWS}"
        end, size = after, 0
        for number, length in self._execute(first, (after, last)).fetchall():
            end, size = number, size + (length or 0)
            if size >= SWEEP_BYTES:
                break
        self._execute(f"DELETE {rows}", (after, end))
        return end > after

    def _checked(self, table: str, expected: int, number: object, row: object) -> list[bytes]:
        if number != expected:
            raise self._corrupt(table, expected, f"it is missing; the next row is {number}")
        try:
            return decode_row(expected, row)
        except ValueError as error:
            raise self._corrupt(table, expected, str(error)) from None

    def _set_sync(self, sync: bool) -> None:
        if sync is not self._synced:
            # A script is compiled anew each time. A compiled statement that Python kept
            # might do nothing: SQLite applies this one while it compiles.
            self._database.connection.executescript(
                f"PRAGMA synchronous={'FULL' if sync else 'NORMAL'}"
            )
            self._synced = sync

    def _roll_back(self) -> None:
        try:
            if self._database.connection.in_transaction:
                self._execute("ROLLBACK")
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("roll back", error) from error

    def _corrupt(self, table: str, row: int, why: str) -> StorageCorrupt:
        return self._database.damaged(f"row {row} of {table}: {why}")
