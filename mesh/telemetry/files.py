"""Reads whole lines from log files that grow, are rotated or are truncated.

Two kinds of rotation are supported: renaming the file and starting a new one (a peer's events), and
copying the file and truncating it (a worker's output).
"""

import os
from collections.abc import Iterator
from pathlib import Path

READ_BYTES = 1024 * 1024
LINE_LIMIT = 1024 * 1024
"""The maximum number of bytes in a line. A longer line is returned in pieces."""


def lines_of(path: Path) -> Iterator[bytes]:
    """Yields the complete lines that a file has now, or nothing if the file does not exist."""
    rest = b""
    try:
        with path.open("rb") as file:
            while data := file.read(READ_BYTES):
                *whole, rest = (rest + data).split(b"\n")
                yield from whole
                if len(rest) > LINE_LIMIT:
                    yield rest
                    rest = b""
    except FileNotFoundError:
        return


class Follower:
    """Follows a log file like ``tail -F``, and returns its new lines even across rotations.

    Args:
        path: The file to follow. It need not exist yet.
        from_end: Whether to skip the lines that the file already has.
    """

    def __init__(self, path: Path, from_end: bool) -> None:
        self._path = path
        self._file = -1
        self._rest = b""
        self._open()
        if from_end and self._file >= 0:
            os.lseek(self._file, 0, os.SEEK_END)

    def read(self) -> list[bytes]:
        """Returns the complete lines that were added to the file since the previous call."""
        lines = self._drain()
        if self._is_replaced():
            # It may have grown between our last look and its new name.
            lines += self._drain()
            self.close()
            if self._rest:
                lines.append(self._rest)
                self._rest = b""
            self._open()
            lines += self._drain()
        return lines

    def close(self) -> None:
        """Closes the file."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _open(self) -> None:
        try:
            self._file = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            self._file = -1

    def _drain(self) -> list[bytes]:
        lines: list[bytes] = []
        if self._file < 0:
            return lines
        if os.fstat(self._file).st_size < os.lseek(self._file, 0, os.SEEK_CUR):
            os.lseek(self._file, 0, os.SEEK_SET)
            self._rest = b""
        while data := os.read(self._file, READ_BYTES):
            *whole, self._rest = (self._rest + data).split(b"\n")
            lines += whole
            if len(self._rest) > LINE_LIMIT:
                lines.append(self._rest)
                self._rest = b""
        return lines

    def _is_replaced(self) -> bool:
        try:
            now = os.stat(self._path)
        except FileNotFoundError:
            return False
        if self._file < 0:
            return True
        return os.fstat(self._file).st_ino != now.st_ino
