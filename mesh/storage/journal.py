"""The journal: what a peer promised, in one SQLite file.

One row per group commit holds all records of the group, framed as one
MessagePack list behind a checksum. Rows are numbered without gaps over all
boots. A checkpoint replaces everything before it, in one transaction.
A row for each record would cost a search in the tree for each.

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

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Literal

from mesh.core.records import StepRecord
from mesh.storage.database import Database, FileKind
from mesh.storage.framing import decode_row, encode_row
from mesh.storage.schema import CREATE_META, count_in, migrate, read_meta, version_of
from mesh.storage.watchdog import Watchdog
from protocols.errors import ConfigurationError, StorageCorrupt

Durability = Literal["process", "disk"]

CHECKPOINT_MINIMUM = 8 * 1024 * 1024
"""Journal bytes below which no checkpoint is worth its writes."""
CHECKPOINT_ROW_BYTES = 256 * 1024
"""A checkpoint's records go into rows of about this size."""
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


class Journal:
    """One peer's journal. One caller at a time; the file is locked for this process.

    Nothing on the append path costs a system call that SQLite does not need:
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
            self._execute(f"PRAGMA max_page_count={page_limit:d}")
        meta = read_meta(self._database, mesh, peer)
        self.boot, self._covered, self._checkpoint_rows, self._checkpoint_bytes = (
            count_in(self._database, meta, key)
            for key in ("boot", "covered", "checkpoint_rows", "checkpoint_bytes")
        )
        last, size = self._execute(
            "SELECT max(sequence), sum(length(body)) FROM journal"
        ).fetchone()
        self._sequence = max(last or 0, self._covered)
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
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("append to", error) from error
        self._sequence = sequence
        self._last_number = last
        self._journal_bytes += len(row)

    def read(self) -> Iterator[bytes]:
        """The checkpoint's records, then the journal's, in order. Exhaust it before appending.

        Raises:
            StorageCorrupt: a row is damaged or missing; names file and row.
            StorageFailed: the disk refused.
        """
        self._database.refuse_after_failure()
        expected = 0
        rows = self._database.connection.cursor()
        try:
            rows.execute("SELECT row, body FROM checkpoint ORDER BY row")
            for number, row in rows:
                expected += 1
                yield from self._checked("checkpoint", expected, number, row)
            if expected != self._checkpoint_rows:
                raise self._corrupt("checkpoint", expected + 1, "it is missing")
            expected = self._covered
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

    def should_checkpoint(self, gone: int = 0, *, is_busy: bool = False) -> bool:
        """Whether the journal has outgrown its checkpoint, so that a new one pays.

        `gone`: by about how many bytes the state has shrunk since the last one.
        `is_busy`: work would wait for it, so it is put off until there is twice as much.
        """
        journal, checkpoint = self._journal_bytes, self._checkpoint_bytes
        if is_busy:
            journal //= 2
        if gone and journal + checkpoint > max(CHECKPOINT_MINIMUM, 3 * (checkpoint - gone)):
            return True
        return journal > max(CHECKPOINT_MINIMUM, 2 * checkpoint)

    def checkpoint(self, records: Iterable[bytes]) -> None:
        """Replaces everything so far by `records`, in one synced transaction.

        When `records` itself raises, nothing has changed and the journal goes on.

        Raises:
            StorageFailed: the disk refused; the old state stays readable.
        """
        self._database.refuse_after_failure()
        try:
            self._set_sync(True)
            self._execute("BEGIN IMMEDIATE")
            self._execute("DELETE FROM checkpoint")
            rows, size = self._write_checkpoint(records)
            self._execute("DELETE FROM journal WHERE sequence <= ?", (self._sequence,))
            for key, value in (
                ("version", len(JOURNAL.migrations)),
                ("covered", self._sequence),
                ("checkpoint_rows", rows),
                ("checkpoint_bytes", size),
            ):
                self._execute(_SET_META, (value, key))
            self._execute("COMMIT")
            self._set_sync(self._always_sync)
        except (sqlite3.Error, OSError) as error:
            raise self._database.fail("write a checkpoint to", error) from error
        except BaseException:
            self._roll_back()
            raise
        self._covered = self._sequence
        self._checkpoint_rows = rows
        self._checkpoint_bytes = size
        self._journal_bytes = 0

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

    def _write_checkpoint(self, records: Iterable[bytes]) -> tuple[int, int]:
        """Writes the rows of a checkpoint; how many, and their bytes."""
        number = 0
        size = 0
        batch: list[bytes] = []
        batch_bytes = 0
        for record in records:
            batch.append(record)
            batch_bytes += len(record)
            if batch_bytes >= CHECKPOINT_ROW_BYTES:
                number += 1
                size += self._write_checkpoint_row(number, batch)
                batch = []
                batch_bytes = 0
        if batch:
            number += 1
            size += self._write_checkpoint_row(number, batch)
        return number, size

    def _write_checkpoint_row(self, number: int, records: list[bytes]) -> int:
        row = encode_row(number, records)
        self._execute(_INSERT_CHECKPOINT, (number, row))
        return len(row)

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
