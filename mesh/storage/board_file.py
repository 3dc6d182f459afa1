"""The blackboard's store, `board.db`. It has the tables, checks and code of the partition store.

The file is created by its first write, so a peer whose upgrade is not finalised has none.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from msgspec.structs import replace

from mesh.core.board_rows import write_of
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.tables import STORE
from mesh.storage.store.writer import StoreWriter
from mesh.storage.watchdog import Watchdog
from protocols.blackboard.commands import WriteRows
from protocols.blackboard.storage.rows import Rows
from protocols.errors import StorageCorrupt
from protocols.partitions.storage.store import Row

SET_ASIDE = "superseded-board.db"
BOARD_STORE = replace(
    STORE,
    name="blackboard store",
    migrations=STORE.migrations[:1],
    damage_advice="Check the disk. If the mesh has other peers, the next start renames the file to "
    f"{SET_ASIDE} and fetches the blackboard from them; move an earlier file of that name away "
    "first. Otherwise restore a backup",
)


class BoardFile:
    """One thread may write while another one reads. Errors are those of the partition store.

    Attributes:
        on_failure: Called with the error of a read before that is raised.
    """

    def __init__(
        self,
        path: Path,
        mesh: bytes,
        peer: bytes,
        read_watchdog: Watchdog | None = None,
        write_watchdog: Watchdog | None = None,
    ) -> None:
        """Open the store of `peer` in `mesh`, if it exists."""
        self._path = path
        self._owner = mesh, peer
        self._read_watchdog, self._write_watchdog = read_watchdog, write_watchdog
        self.on_failure: Callable[[StorageCorrupt], None] = lambda error: None
        self._reader: StoreReader | None = None
        self._writer = self._open() if path.exists() else None

    def _open(self) -> StoreWriter:
        writer = StoreWriter(self._path, *self._owner, self._write_watchdog, kind=BOARD_STORE)
        try:
            self._reader = StoreReader(self._path, self._read_watchdog, BOARD_STORE)
        except BaseException:
            writer.close()
            raise
        self._reader.on_failure = lambda error: self.on_failure(error)
        return writer

    @property
    def is_open(self) -> bool:
        """Whether the file has been opened. Until then, a write that has failed may be repeated."""
        return self._writer is not None

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None if there is no such row."""
        return self._reader.get(space, key) if self._reader else None

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would for each of a few keys."""
        return self._reader.get_many(space, keys) if self._reader else [None] * len(keys)

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        """Return the first rows with `start <= key < end`."""
        return self._reader.scan(space, start, end, max_rows, max_bytes) if self._reader else []

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context in which damage does not call `on_failure`."""
        return self._reader.inspecting() if self._reader else nullcontext()

    def spaces(self) -> list[int]:
        """Return the numbers of the spaces that hold rows."""
        return self._reader.spaces() if self._reader else []

    def sizes(self) -> tuple[int, int]:
        """Return the bytes of the pages that are in use, and of all pages."""
        return self._reader.sizes() if self._reader else (0, 0)

    def write(self, job: WriteRows) -> None:
        """Carry out a write, and wait until it is on the disk."""
        self._writer = self._writer or self._open()
        self._writer.apply(write_of(job))

    def take(self, rows: Rows) -> None:
        """Move the changes out of the memory of rows that no running peer uses."""
        rows.begin_write()
        self.write(WriteRows(rows.writing.values))
        rows.end_write(self)

    @contextlib.contextmanager
    def snapshot(self) -> Iterator[StoreReader | None]:
        """Show the store as it is now until the block ends, or None if there is no file yet."""
        if self._reader is None:
            yield None
            return
        with contextlib.closing(StoreReader(self._path, kind=BOARD_STORE)) as reader:
            reader.hold_snapshot()
            yield reader

    def close(self) -> None:
        """Close the file."""
        for connection in (self._reader, self._writer):
            if connection is not None:
                connection.close()
