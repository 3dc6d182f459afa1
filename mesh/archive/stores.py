"""Where the files of an archive or of backups are: in a folder, or in an S3 bucket.

A file appears whole or not at all, and is never replaced. Of several writers that create the same
name, exactly one succeeds.
"""

import os
import re
import secrets
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.local.syncing import sync_file

STAGING = ".staging"
ABANDONED_S = 24 * 3600
"""A staged file of this age was left by a writer that was killed."""
_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://")
_MISTYPED_S3 = re.compile(r"\s*s3(:|//)", re.IGNORECASE)


class Store(Protocol):
    """Files by name. Each method raises `StoreUnavailable` if the store fails."""

    def names(self, folder: str) -> list[str]:
        """Return the names of the files in a folder, without the folder."""

    def create(self, name: str, source: Path) -> bool:
        """Store a copy of a file durably. Return False if that name exists already."""

    def local(self, name: str, scratch: Path) -> Path | None:
        """Return a file on this host, in `scratch` if it is a copy, or None if there is none."""

    def delete(self, name: str) -> None:
        """Delete a file durably, if it exists."""


def store_at(target: str, content: str = "an archive") -> Store:
    """Return the store for a path or an ``s3://`` address.

    Raises:
        ArchiveError: It is neither.
    """
    url = _URL.match(target)
    if not target or (url[1] != "s3" if url else _MISTYPED_S3.match(target)):
        raise ArchiveError(f"{target!r} cannot hold {content}: give a folder or s3://BUCKET/PREFIX")
    if url is None:
        return Folder(Path(target))
    try:
        from mesh.archive.bucket import Bucket
    except ImportError:
        text = "S3 needs the extra `archive`: pip install 'stigmesh[archive]'"
        raise ArchiveError(text) from None
    return Bucket(target)


class Folder:
    """A folder on a file system that has hard links. Only its owner can read what it creates."""

    def __init__(self, path: Path) -> None:
        self._path = path.resolve()

    def names(self, folder: str) -> list[str]:
        """See `Store`."""
        with self._explained(), suppress(FileNotFoundError):
            return os.listdir(self._path / folder)
        return []

    def create(self, name: str, source: Path) -> bool:
        """See `Store`. The file is written where readers do not look, and then linked."""
        final, staged = self._path / name, self._path / STAGING / secrets.token_hex(16)
        with self._explained():
            for folder in (self._path, staged.parent, final.parent):
                folder.mkdir(0o700, parents=True, exist_ok=True)
            self._remove_abandoned()
            try:
                staged.touch(0o600)
                shutil.copyfile(source, staged)
                _sync(staged)
                os.link(staged, final)
            except FileExistsError:
                return False
            finally:
                staged.unlink(missing_ok=True)
            _sync(final.parent)
            _sync(self._path)
        return True

    def local(self, name: str, scratch: Path) -> Path | None:
        """See `Store`."""
        with self._explained():
            return self._path / name if (self._path / name).exists() else None

    def delete(self, name: str) -> None:
        """See `Store`."""
        with self._explained(), suppress(FileNotFoundError):
            (self._path / name).unlink()
            _sync((self._path / name).parent)

    def _remove_abandoned(self) -> None:
        for staged in (self._path / STAGING).iterdir():
            with suppress(FileNotFoundError):
                if staged.stat().st_mtime < time.time() - ABANDONED_S:
                    staged.unlink()

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StoreUnavailable(
                f"the folder {self._path} cannot be used: {error.strerror or error}. Check its "
                "permissions and free space, and that its file system has hard links"
            ) from None


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
