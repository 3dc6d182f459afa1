"""Reads the partition store through a connection of its own, so it never waits for a write.

Every row that is returned has passed its CRC. A damaged key in the index would hide rows instead:
the search for them ends in the wrong place. That place is always next to the damaged entry, so
wherever a read reports that there is no row, the index entries on both sides of the gap are
compared with the table.
"""

import sqlite3
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from mesh.storage.database import Database, FileKind
from mesh.storage.errors import StorageFailed
from mesh.storage.store.tables import SPACE_BYTES, STORE, prefix_of, space_of, value_in
from mesh.storage.watchdog import Watchdog
from protocols.errors import StorageCorrupt
from protocols.partitions.storage.store import SPACE_LIMIT, Row

_RANGE = "SELECT key, crc, value FROM rows WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
_NEXT_KEY = "SELECT min(key) FROM rows WHERE key >= ?"
_DAMAGED_NEIGHBOURS = """
    SELECT count(*) FROM (
        SELECT * FROM (SELECT id, key FROM rows WHERE key < ? ORDER BY key DESC LIMIT 1)
        UNION ALL
        SELECT * FROM (SELECT id, key FROM rows WHERE key >= ? ORDER BY key LIMIT 1)
    ) AS entry
    WHERE entry.key IS NOT (SELECT key FROM rows NOT INDEXED WHERE id = entry.id)
"""
_MANY = 64
_GET_ANY = f"""
    WITH wanted (name) AS (VALUES {{}})
    SELECT name, id, crc, value FROM wanted LEFT JOIN rows ON key = name
    WHERE name NOT NULL AND (id NOT NULL OR ({_DAMAGED_NEIGHBOURS.replace("?", "name")}))
"""  # noqa: S608
"""Finds the rows that exist, and without an id those that damage may hide."""
_GET, _GET_MANY = _GET_ANY.format("(?)"), _GET_ANY.format(",".join(["(?)"] * _MANY))
_PAGES = "SELECT * FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
_ALL_ROWS = -1


class StoreReader:
    """The `Store` that a core reads. One thread uses it at a time.

    A read that fails raises `StorageCorrupt`, also if the disk refused it, because that is the
    one error which a core passes on to its driver.

    Attributes:
        on_failure: Called with that error before it is raised, so that the peer stops even if
            a caller catches it.
    """

    def __init__(
        self, path: Path, watchdog: Watchdog | None = None, kind: FileKind = STORE
    ) -> None:
        """Open a store that a `StoreWriter` of this process has open.

        Raises:
            StorageFailed: The file cannot be opened.
        """
        self._database = Database(path, kind, watchdog)
        self.on_failure: Callable[[StorageCorrupt], None] = lambda error: None
        self._is_inspecting = False

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None if there is no such row."""
        stored_key = prefix_of(space) + key
        try:
            found = self._database.execute(_GET, (bytearray(stored_key),)).fetchall()
        except sqlite3.Error as error:
            raise self._unreadable(error) from error
        return self._found(*found[0]) if found else None

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would for each of a few keys."""
        prefix, found = prefix_of(space), dict[bytes, bytes]()
        stored_keys = [prefix + key for key in keys]
        try:
            for start in range(0, len(keys), _MANY):
                # A `bytearray` is bound much faster than `bytes`.
                some = list(map(bytearray, stored_keys[start : start + _MANY]))
                rows = self._database.execute(_GET_MANY, [*some, *[None] * (_MANY - len(some))])
                self._database.watch()
                found |= {row[0]: self._found(*row) for row in rows.fetchall()}
        except sqlite3.Error as error:
            raise self._unreadable(error) from error
        finally:
            self._database.unwatch()
        return [found.get(key) for key in stored_keys]

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        """Return the first rows with `start <= key < end`, as `Store.scan` describes."""
        found: list[Row] = []
        size = 0
        with closing(self.rows(space, start, end, max(max_rows, 1))) as rows:
            for row in rows:
                found.append(row)
                size += len(row.key) + len(row.value)
                if size >= max_bytes:
                    break
        return found

    def rows(
        self, space: int, start: bytes, end: bytes, max_rows: int = _ALL_ROWS
    ) -> Generator[Row, None, None]:
        """Yield the rows with `start <= key < end`. Exhaust or close it before the next read."""
        database, prefix = self._database, prefix_of(space)
        first = after = prefix + start
        try:
            # An open cursor would keep showing the store as it is now, so it is always closed.
            with closing(database.connection.cursor()) as cursor:
                database.watch()
                for key, crc, value in cursor.execute(_RANGE, (first, prefix + end, max_rows)):
                    checked = self._checked(key, crc, value)
                    if after is first:
                        self._check_neighbours(first, first)
                    if key < after:
                        raise self._damaged(f"the keys of space {space} are out of order")
                    after = key + b"\0"
                    yield Row(key[SPACE_BYTES:], checked)
                    database.watch()
            self._check_neighbours(first, after)
        except sqlite3.Error as error:
            raise self._unreadable(error) from error
        finally:
            database.unwatch()

    @contextmanager
    def inspecting(self) -> Iterator[None]:
        """Have the reads in this context raise an error at damage without calling `on_failure`.

        An I/O error does call it. Such an error may be temporary, so it must not count as damage.
        """
        before, self._is_inspecting = self._is_inspecting, True
        try:
            yield
        finally:
            self._is_inspecting = before

    def spaces(self) -> list[int]:
        """Return the numbers of the spaces that hold rows, in ascending order."""
        spaces: list[int] = []
        start = prefix_of(0)
        try:
            while True:
                (key,) = self._database.execute(_NEXT_KEY, (start,)).fetchone()
                self._check_neighbours(start, start)
                if key is None:
                    return spaces
                if not isinstance(key, bytes) or key < start or space_of(key) > SPACE_LIMIT:
                    raise self._damaged("its index holds a key that belongs to no space")
                spaces.append(space_of(key))
                start = prefix_of(spaces[-1] + 1)
        except sqlite3.Error as error:
            raise self._unreadable(error) from error

    def hold_snapshot(self) -> None:
        """Show the store as it is now until `close`, whatever is written in the meantime."""
        try:
            self._database.execute("BEGIN")
            self._database.execute("SELECT count(*) FROM meta").fetchall()
        except sqlite3.Error as error:
            raise self._unreadable(error) from error

    def sizes(self) -> tuple[int, int]:
        """Return the bytes of the pages that are in use, and of all pages. This reads no rows."""
        try:
            pages, unused, page_bytes = self._database.execute(_PAGES).fetchone()
        except sqlite3.Error as error:
            raise self._unreadable(error) from error
        return (pages - unused) * page_bytes, pages * page_bytes

    def close(self) -> None:
        """Close the connection."""
        self._database.close()

    def _checked(self, key: object, crc: object, value: object) -> bytes:
        if not isinstance(key, bytes) or not isinstance(value, bytes):
            raise self._damaged("a row holds something other than bytes")
        checked = value_in(key, crc, value)
        if checked is None:
            row = f"the row {key[SPACE_BYTES:][:64].hex()} of space {space_of(key)}"
            raise self._damaged(f"{row} has a wrong checksum")
        return checked

    def _found(self, key: bytes, id_: int | None, crc: object, value: object) -> bytes:
        if id_ is None:
            raise self._mismatch(key)
        return self._checked(key, crc, value)

    def _mismatch(self, key: bytes) -> StorageCorrupt:
        return self._damaged(f"its index does not match its rows near space {space_of(key)}")

    def _check_neighbours(self, start: bytes, end: bytes) -> None:
        """Check the last index entry before `start`, and the first one from `end` on."""
        if self._database.execute(_DAMAGED_NEIGHBOURS, (start, end)).fetchone()[0]:
            raise self._mismatch(start)

    def _damaged(self, finding: str) -> StorageCorrupt:
        return self._reported(self._database.damaged(finding))

    def _unreadable(self, error: sqlite3.Error) -> StorageCorrupt:
        return self._reported(self._database.judge("read", error))

    def _reported(self, cause: StorageCorrupt | StorageFailed) -> StorageCorrupt:
        error = cause if isinstance(cause, StorageCorrupt) else StorageCorrupt(str(cause))
        if error is not cause or not self._is_inspecting:
            self.on_failure(error)
        return error
