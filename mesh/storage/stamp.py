"""How a peer notices that its partition store is a copy, which may be older than the original.

An empty stamp file lies in the peer's folder and is touched at every start. The store notes
what no program can give to a copy: its own inode number, and the inode number and change time of
the stamp file. An operator who has rolled back a whole file system deletes the stamp file.
"""

from pathlib import Path

from mesh.storage.files import PRIVATE_FILE, sync_file

STAMP_FILE = "journal.stamp"


class Stamp:
    """The stamp of one database. Its methods raise `OSError` if the disk refuses."""

    def __init__(self, database: Path) -> None:
        """Take the path of the database, beside which the stamp file lies."""
        self._database = database
        self._file = database.with_name(STAMP_FILE)

    def read(self) -> str:
        """Return the text for the database to note, or "" if there is no stamp file."""
        try:
            stamp = self._file.stat()
        except FileNotFoundError:
            return ""
        return f"{self._database.stat().st_ino} {stamp.st_ino} {stamp.st_ctime_ns}"

    def read_inodes(self) -> str:
        """Return the part of that text which `renew` does not change."""
        return self.read().rpartition(" ")[0]

    def renew(self) -> None:
        """Touch the stamp file durably, so that no text that was noted before matches it."""
        self._file.touch(PRIVATE_FILE)
        with self._file.open("rb") as file:
            sync_file(file.fileno())
