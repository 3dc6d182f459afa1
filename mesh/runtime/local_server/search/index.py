"""The search index, which stores each blackboard entry with its words, fields and vector.

It is derived from the blackboard, so any part of it may be lost. Each row has the mark of the
state from which it was made, and `follower` reads the keys again whose marks differ. One thread
changes the index at a time, and never that of the event loop. Searches read `snapshots` of it.
"""

import errno
import shutil
import sqlite3
import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import msgspec

from mesh.runtime.disk_space import RESERVE_BYTES, RESERVE_SHARE
from mesh.runtime.local_server.search import tables, words
from mesh.runtime.local_server.search.contents import STORED, checksum, restored, row_of, unpacked
from mesh.runtime.local_server.search.filters import field_rows
from mesh.runtime.local_server.search.models import model_of
from mesh.runtime.local_server.search.parts import Part, PartFiles, Row
from mesh.runtime.local_server.search.query import Query
from mesh.runtime.local_server.search.ranking import Ranking
from mesh.runtime.local_server.search.snapshots import Snapshot, Snapshots, State
from mesh.runtime.local_server.search.tables import BY_KEY, Damaged, as_json, insert, select
from mesh.runtime.local_server.search.vectors import (
    COPIED_BYTES,
    VectorFile,
    load_numpy,
    stamp_of,
    unit_vectors,
)
from mesh.runtime.local_server.search.words import Style, terms_of
from protocols.blackboard.keys import PHEROMONE
from protocols.blackboard.values.crdts import Entry
from protocols.errors import Refused

PAGE_BYTES = 16 * 1024
CACHE_KIB = 8 * 1024
LOG_BYTES = 32 * 1024 * 1024
"""SQLite's write-ahead log is cut back to this size."""
SMALL_BYTES = 4 * 1024 * 1024
"""The index may grow this far into the disk's reserve, so that a few new keys stop no search."""
TAKEN_AT_ONCE = 256
"""The old values of this many keys are in memory together."""
OPENED_AT_ONCE = 16 * 1024
EXPIRING_LIMIT = 64
"""So many of the keys that expire next are kept in memory."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """A blackboard key's new state, to be written to the search index.

    `entry` is None if the key is absent. `mark` is a number that changes whenever the key does.
    """

    key: str
    entry: Entry | None
    mark: int = 0
    wall_ms: int = 0
    style: Style = words.DEFAULT


class SearchIndex:
    """The index in one folder. Its methods raise `Damaged`, or refuse with ``DiskFault``.

    Attributes:
        path: The SQLite database.
        generation: Counts how often it was opened. Each time it may be another file.
    """

    def __init__(self, folder: Path) -> None:
        self.path = folder / "index.db"
        self.generation = 0
        self._folder = folder
        self._connection: sqlite3.Connection | None = None
        self._inode = 0
        self._bytes_limit: int | None = None
        self._state = State(0, [], (), {})
        self._snapshots = Snapshots(self.path)
        self._files: dict[int, VectorFile] = {}
        self._freed: list[tuple[int, int, int]] = []
        """The last version that has each vector which is gone, its length and its slot."""
        self._expiring: list[tuple[int, str]] = []

    def open(self) -> None:
        """Opens or creates the index, unless it is open and its files are still there."""
        with self._faults():
            if self.is_intact():
                return
            if self._connection is not None and stamp_of(self.path)[:1] != (self._inode,):
                raise Damaged("its database was deleted")
            self.close()
            self.generation += 1
            format = zlib.crc32(repr((tables.FORMAT, words.version())).encode()) >> 1
            if not self.path.exists() or self._connect() != format:
                self.delete()
                self._connect()
                self._db.executescript(
                    f"begin; {tables.SCHEMA} pragma user_version = {format}; commit"
                )
            self._inode = self.path.stat().st_ino
            for length in select(self._db, "distinct dimensions", "keys where dimensions > 0"):
                self._verify_vectors(length)
            self._open_parts()

    def is_intact(self) -> bool:
        """Returns whether the index is open, and nobody else has cut or deleted its files."""
        try:
            return (
                self._connection is not None
                and stamp_of(self.path)[:1] == (self._inode,)
                and all(each.is_untouched() for each in self._files.values())
                and all(each.segment.is_untouched() for each in self._state.parts)
            )
        except OSError:
            return False

    def close(self) -> None:
        """Closes the files, after the searches that are reading them."""
        self._snapshots.close()
        if self._connection is not None:
            self._connection.close()
        self._connection, self._files, self._freed = None, {}, []
        self._state = State(self._state.version + 1, [], (), {})

    def delete(self) -> None:
        """Closes and deletes the files."""
        self.close()
        with self._faults(), suppress(FileNotFoundError):
            self.path.unlink(missing_ok=True)  # Without it, `open` ignores what is left.
            for file in self._folder.iterdir():
                file.unlink()

    def marks(self, after: str, limit: int, prefix: str) -> dict[str, int | None]:
        """Return the next `limit` indexed keys under `prefix` after `after`, each with its mark.

        A mark identifies the state of the key that was indexed, and so shows if that is out of
        date.
        """
        rows = "(select key, mark from keys where key > ? and key < ? order by key limit ?)"
        bounds = after, prefix + "\U0010ffff", limit
        with self._faults():
            return dict(select(self._db, "json_array(key, mark)", rows, bounds))

    def outdated(self, wall_ms: int, limit: int) -> list[str]:
        """Query the database for up to `limit` keys that have expired by `wall_ms`."""
        rows = "(select key from keys where expires_ms <= ? limit ?)"
        with self._faults():
            return select(self._db, "key", rows, (wall_ms, limit))

    def expired(self, wall_ms: int) -> list[str] | None:
        """Returns the keys that have expired at a time, or None if many have. This does no I/O."""
        keys = [key for ends_ms, key in self._expiring if ends_ms <= wall_ms]
        return keys if len(keys) < EXPIRING_LIMIT else None

    def take(self, changes: Sequence[Change]) -> None:
        """Write changed blackboard entries to the index in one transaction. No key may repeat."""
        gone: list[int] = []
        rows: list[Row] = []
        with self._faults():
            self._snapshots.before_change()
            with self._db:
                for start in range(0, len(changes), TAKEN_AT_ONCE):
                    self._take(changes[start : start + TAKEN_AT_ONCE], gone, rows)
                languages = {each.style.language for each in changes} - {*self._state.languages}
                insert(self._db, "replace into languages", [[each] for each in languages])
                parts = self._part_files.changed(self._state.parts, gone, rows)
            self._publish(parts, (*self._state.languages, *languages))

    def snapshot(self) -> Snapshot:
        """Return a read-only view of the index as it is now. This does no I/O.

        It must not be called while the index is being changed.
        """
        return Snapshot(self._snapshots, self._state)

    def ranked(self, query: Query) -> Ranking:
        """Run a query on the index as it is now, and return keys with their scores, best first."""
        with closing(self.snapshot()) as snapshot:
            return snapshot.ranked(query)

    # Opening.

    @property
    def _db(self) -> sqlite3.Connection:
        assert self._connection is not None, "the index is open"
        return self._connection

    def _connect(self) -> int:
        """Returns the format of the database."""
        self._folder.mkdir(mode=0o700, exist_ok=True)
        self.path.touch(mode=0o600)
        self._connection = sqlite3.connect(self.path, check_same_thread=False, cached_statements=64)
        self._db.executescript(
            f"pragma page_size = {PAGE_BYTES}; pragma journal_mode = wal; "
            f"pragma cache_size = -{CACHE_KIB}; pragma journal_size_limit = {LOG_BYTES}; "
            "pragma synchronous = normal; pragma temp_store = memory; pragma cell_size_check = on"
        )
        return int(self._db.execute("pragma user_version").fetchone()[0])

    def _verify_vectors(self, dimensions: int) -> None:
        """Clears the marks of the keys whose vectors are lost, so that they are read again."""
        file, last = self._file(dimensions), -1
        rows = (
            "keys where dimensions = ?1 and slot > ?2 "
            "and slot < ?3 + (select min(slot) from keys where dimensions = ?1 and slot > ?2)"
        )
        item, step = "json_array(slot, checksum)", COPIED_BYTES // dimensions
        while checksums := sorted(select(self._db, item, rows, (dimensions, last, step))):
            last = checksums[-1][0]
            if lost := file.adopt(checksums):
                with self._db:
                    self._db.execute(
                        "update keys set mark = null, dimensions = null, slot = null "
                        "where dimensions = ? and slot in (select value from json_each(?))",
                        (dimensions, as_json(lost)),
                    )

    def _open_parts(self) -> None:
        """Clears the marks of the keys whose rows are lost, so that they are read again."""
        numpy, last = load_numpy(), 0
        item = (
            "json_array(row_digest, id, ifnull(dimensions, 0), ifnull(slot, 0), ifnull(model, 0))"
        )
        rows = "(select * from keys where id > ? and row_digest is not null order by id limit ?)"
        keys = [numpy.zeros((0, 5), "i8")]
        while some := select(self._db, item, rows, (last, OPENED_AT_ONCE)):
            keys.append(numpy.array(some, "i8"))
            last = int(keys[-1][:, 1].max())
        self._part_files = PartFiles(self._folder)
        parts, lost = self._part_files.opened(numpy.concatenate(keys))
        if lost:
            with self._db:
                self._db.execute(
                    "update keys set mark = null, row_digest = null "
                    "where id in (select value from json_each(?))",
                    [as_json(lost)],
                )
        self._publish(parts, tuple(select(self._db, "name", "languages")))

    def _publish(self, parts: list[Part], languages: tuple[str, ...]) -> None:
        self._state = State(self._state.version + 1, parts, languages, dict(self._files))
        self._part_files.keep_only(parts)
        rows = "(select * from keys where expires_ms is not null order by expires_ms limit ?)"
        self._expiring = select(self._db, "json_array(expires_ms, key)", rows, [EXPIRING_LIMIT])

    def _file(self, dimensions: int) -> VectorFile:
        if dimensions not in self._files:
            self._files[dimensions] = VectorFile(self._folder, dimensions)
        return self._files[dimensions]

    @contextmanager
    def _faults(self) -> Iterator[None]:
        try:
            with tables.faults():
                yield
        except (Damaged, Refused):
            self.close()
            raise

    # Writing.

    def _take(self, changes: Sequence[Change], replaced: list[int], rows: list[Row]) -> None:
        """Writes to the tables, and adds to the ids whose rows die and to the new rows."""
        db, item = self._db, f"json_array(key, id, dimensions, slot, {STORED})"
        listed = as_json([each.key for each in changes])
        known: dict[str, tuple[int, bytes]] = {}
        for key, id, dimensions, slot, *stored in select(db, item, BY_KEY, [listed]):
            known[key] = id, restored(*stored)
            replaced.append(id)
            if dimensions:
                self._freed.append((self._state.version, dimensions, slot))
        self._free_slots()
        entries = [each.entry for each in changes if each.entry is not None]
        if entries:
            self._check_room()
        vectors = unit_vectors(each.embedding for each in entries)
        (last,) = db.execute("select coalesce(max(id), 0) from keys").fetchone()
        keys, contents, gone, old, new = [], [], [], [], {}
        for change in changes:
            entry, (id, before) = change.entry, known.get(change.key, (last + 1, None))
            if before is not None and (entry is None or entry.value != before):
                old.append(id)
            if entry is None:
                gone += [] if before is None else [id]
                continue
            last, value = max(last, id), unpacked(entry.value)
            if entry.value != before:
                new[id] = value
            sensed_ms = change.wall_ms if entry.type == PHEROMONE else None
            place = self._add_vector(vectors.get(entry.embedding))
            digest: int | None = None
            model = model_of(value) if place[0] else 0
            terms = b"" if entry.type == PHEROMONE else terms_of(value, change.style)
            if terms or place[0]:
                key = change.key.encode()
                digest = checksum(key + b"\0" + terms)
                rows.append(Row(key, digest, terms, (id, place[0] or 0, place[1] or 0, model)))
            times = entry.expires_ms or None, sensed_ms
            keys.append((id, change.key, change.mark, *times, *place, model, digest))
            contents.append(row_of(id, entry, value))
        for table, ids in (("keys", gone), ("contents", gone), ("fields", old)):
            if ids:
                statement = f"delete from {table} where id in (select value from json_each(?))"
                db.execute(statement, [as_json(ids)])
        insert(db, "replace into keys", keys)
        insert(db, "replace into contents", contents)
        insert(db, "replace into fields", [row for id in new for row in field_rows(id, new[id])])
        for file in self._files.values():
            file.flush()

    def _free_slots(self) -> None:
        oldest = self._snapshots.oldest(default=self._state.version + 1)
        for version, dimensions, slot in self._freed:
            if version < oldest:
                self._files[dimensions].remove(slot)
        self._freed = [each for each in self._freed if each[0] >= oldest]

    def _add_vector(self, vector: bytes | None) -> tuple[int | None, ...]:
        if vector is None:
            return None, None, None
        return len(vector) // 4, self._file(len(vector) // 4).add(vector), checksum(vector)

    def _check_room(self) -> None:
        disk = shutil.disk_usage(self._folder)
        reserve = min(RESERVE_BYTES, disk.total // RESERVE_SHARE)
        # New tasks need room beyond the reserve, and what is taken now goes through the log too.
        if disk.free >= reserve + reserve // 2 + 2 * LOG_BYTES:
            self._bytes_limit = None
            return
        size = self._db.execute("pragma page_count").fetchone()[0] * PAGE_BYTES
        size += sum(each.stat().st_size for each in self._folder.glob("*.vectors"))
        size += sum(each.segment.size for each in self._state.parts)
        self._bytes_limit = self._bytes_limit or size + SMALL_BYTES
        if size >= self._bytes_limit:
            raise OSError(errno.ENOSPC, "only the space that is reserved for running work is free")
