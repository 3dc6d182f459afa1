"""Says when SQLite's write-ahead log is due for a checkpoint, and whether its files are in place.

SQLite ignores the errors of its automatic checkpoints, so the peer makes them itself. Python does
not expose the log's length, and the file is reused instead of being cut. But every frame carries
the salt of the log's header, which changes whenever the log starts anew. So the log has
reached a certain frame exactly if that frame has the header's salt.
"""

import contextlib
import os
from pathlib import Path

WAL_PAGES = 1000
"""The length of the write-ahead log, in units of 4 KiB, at which it is moved into the main file."""

_HEADER_BYTES, _HEADER_SALT_AT = 32, 16
_FRAME_HEADER_BYTES, _FRAME_SALT_AT = 24, 8
_SALT_BYTES = 8


class WriteAheadLog:
    """The log of an open database. Its methods raise `OSError` if the disk refuses."""

    def __init__(self, database: Path, page_bytes: int) -> None:
        database = database.resolve()
        names = database.name, f"{database.name}-wal"
        frames_bytes = (WAL_PAGES * 4096 // page_bytes - 1) * (_FRAME_HEADER_BYTES + page_bytes)
        self._salt_at = _HEADER_BYTES + frames_bytes + _FRAME_SALT_AT
        self._old_salt = b""
        with contextlib.ExitStack() as opened:
            # This descriptor follows a folder that is renamed, which does no harm.
            self._folder = os.open(database.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            opened.callback(os.close, self._folder)
            # SQLite holds no locks on its log, so a second descriptor does no harm.
            self._file = os.open(names[1], os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._folder)
            opened.callback(os.close, self._file)
            self._inodes = {name: self._inode_of(name) for name in names}
            self._opened = opened.pop_all()

    def is_long(self) -> bool:
        """Return whether the log is as long as `WAL_PAGES` says, or longer."""
        salt = os.pread(self._file, _SALT_BYTES, self._salt_at)
        if not salt or salt == self._old_salt:
            return False
        if salt == os.pread(self._file, _SALT_BYTES, _HEADER_SALT_AT):
            return True
        self._old_salt = salt
        return False

    def displaced(self) -> list[str]:
        """Name the files that were deleted, moved or replaced, which no restart would see."""
        return [name for name, inode in self._inodes.items() if self._inode_of(name) != inode]

    def close(self) -> None:
        """Close the descriptors. This is safe twice."""
        self._opened.close()

    def _inode_of(self, name: str) -> int | None:
        try:
            return os.stat(name, dir_fd=self._folder).st_ino
        except FileNotFoundError:
            return None
