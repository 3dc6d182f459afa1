"""Notices that a store has lost synced writes.

SQLite takes damage in its write-ahead log for the torn end of a power cut, and silently drops all
that follows. A replica must not vote after that, because it may have acknowledged those writes.

So each synced write raises a count in the store, and the count is copied to a small file once the
sync has returned. That file is never synced. A power cut can therefore leave it behind the store,
but only a disk that has lost synced data leaves it ahead.
"""

import contextlib
import os
from pathlib import Path

from mesh.storage.database import Database
from mesh.storage.files import PRIVATE_FILE
from mesh.storage.store.tables import crc_of

KEY = b"\0"
"""The count's key in ``rows``. It sorts before every space, so no reader sees it."""
COUNT_BYTES, CRC_BYTES = 8, 4


class SyncCount:
    """The count of one store's synced writes.

    Attributes:
        has_lost_writes: Whether the store was behind the file when it was opened.
        is_stored: Whether the store had the newest count then.
    """

    def __init__(self, store: Path, database: Database) -> None:
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
        row = database.execute("SELECT crc, value FROM rows WHERE key = ?", (KEY,)).fetchone()
        with contextlib.ExitStack() as opened:
            self._file = os.open(f"{store}-syncs", flags, PRIVATE_FILE)
            opened.callback(self.close)
            data = os.pread(self._file, CRC_BYTES + COUNT_BYTES, 0)
            opened.pop_all()
        noted = _count_in(int.from_bytes(data[:CRC_BYTES]), data[CRC_BYTES:]) or 0
        stored = None if row is None else _count_in(*row)
        self.count = max(noted, stored or 0)
        self.has_lost_writes = stored is not None and stored < noted
        self.is_stored = stored == self.count

    def next_row(self) -> list[object]:
        """Raise the count, and return the columns of its row."""
        self.count += 1
        value = self.count.to_bytes(COUNT_BYTES)
        return [bytearray(KEY), crc_of(KEY, value), bytearray(value)]

    def note_synced(self) -> None:
        """Copy the count to the file. Its row must have been synced."""
        value = self.count.to_bytes(COUNT_BYTES)
        # The write has succeeded, and a file that stays behind does no harm.
        with contextlib.suppress(OSError):
            os.pwrite(self._file, crc_of(KEY, value).to_bytes(CRC_BYTES) + value, 0)

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)


def _count_in(crc: object, value: object) -> int | None:
    if isinstance(value, bytes) and len(value) == COUNT_BYTES and crc == crc_of(KEY, value):
        return int.from_bytes(value)
    return None
