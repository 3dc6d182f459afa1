"""How a peer notices that its partition store is a copy, which may be older than the original.

An empty stamp file lies in the peer's folder and is touched at every start. The store notes
what no program can give to a copy: its own inode number, and the inode number and change time of
the stamp file. An operator who has rolled back a whole file system deletes the stamp file.

A new owner, mode or security label also moves the change time. The *seal* tells that from a backup
that was copied over the files. It is a file that is created anew at every start and clean stop, and
holds its own inode number and birth time, so an older seal's text does not fit it. A clean stop
adds the store's count of syncs, which an older store does not fit.

After a crash, a backup from the same run would fit. So then the stamp's metadata must really have
changed, and the seal must still have the blocks that were reserved beyond its end. Copying over a
file truncates it first, which frees those.
"""

import contextlib
import ctypes
import os
from hashlib import blake2b
from pathlib import Path

from mesh.local.syncing import sync_file
from mesh.storage.files import PRIVATE_FILE, sync_folder
from mesh.storage.store.birth_time import birth_ns

STAMP_FILE = "journal.stamp"
SEAL_FILE = "journal.seal"
_STOPPED = "stopped"
_RESERVED_BYTES = 128 * 1024
_FALLOC_FL_KEEP_SIZE = 1


class Stamp:
    """The stamp of one database. Its methods raise `OSError` if the disk refuses."""

    def __init__(self, database: Path) -> None:
        """Take the path of the database, beside which the stamp file lies."""
        self._database = database
        self._file = database.with_name(STAMP_FILE)
        self._seal = database.with_name(SEAL_FILE)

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
        self._seal.unlink(missing_ok=True)
        self._file.touch(PRIVATE_FILE)
        with self._file.open("rb") as file:
            sync_file(file.fileno())

    def seal(self, noted: str, final_syncs: int | None = None) -> None:
        """Create a new seal for the text that the database has noted, if the disk allows it."""
        with contextlib.suppress(OSError):
            self._seal.unlink(missing_ok=True)
            self._seal.touch(PRIVATE_FILE, exist_ok=False)
            state = self._metadata() if final_syncs is None else f"{_STOPPED} {final_syncs}"
            with self._seal.open("wb", buffering=0) as file:
                file.write(f"{noted}\n{self._identity()}\n{state}\n".encode())
                if final_syncs is None:
                    _reserve_blocks(file.fileno())
                sync_file(file.fileno())
            sync_folder(self._seal.parent)

    def is_only_relabelled(self, noted: str, syncs: int) -> bool:
        """Return whether the seal shows that only metadata has changed since a text was noted."""
        try:
            text, identity, state, _ = self._seal.read_text("ascii").split("\n")
            is_original = bool(identity) and (text, identity) == (noted, self._identity())
            has_same_files = noted.rpartition(" ")[0] == self.read_inodes()
            if state.startswith(_STOPPED):
                is_latest = state == f"{_STOPPED} {syncs}"
            else:
                is_latest = self.has_reserved_blocks() and state != self._metadata()
            return is_original and has_same_files and is_latest
        except (OSError, ValueError):
            return False

    def has_reserved_blocks(self) -> bool:
        """Return whether the seal has blocks beyond its end. Some file systems reserve none."""
        return self._seal.stat().st_blocks * 512 >= _RESERVED_BYTES

    def _identity(self) -> str:
        """Identify the files by inode and birth time, because inode numbers are reused."""
        born = birth_ns(self._seal), birth_ns(self._file)
        return f"{self._seal.stat().st_ino} {born[0]} {born[1]}" if all(born) else ""

    def _metadata(self) -> str:
        file, status = self._file, self._file.stat()
        found: list[object] = [status.st_uid, status.st_gid, status.st_mode]
        if hasattr(os, "listxattr"):
            with contextlib.suppress(OSError):  # The file system may have no extended attributes.
                found += [(name, os.getxattr(file, name)) for name in sorted(os.listxattr(file))]
        return blake2b(repr(found).encode(), digest_size=16).hexdigest()


def _reserve_blocks(descriptor: int) -> None:
    """Reserve disk blocks without making the file longer, as `posix_fallocate` would."""
    library = ctypes.CDLL(None)
    if fallocate := getattr(library, "fallocate64", None) or getattr(library, "fallocate", None):
        start, length = ctypes.c_int64(0), ctypes.c_int64(_RESERVED_BYTES)
        fallocate(descriptor, _FALLOC_FL_KEEP_SIZE, start, length)
