"""Where an archive's files are: in a folder, or in an S3 bucket.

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
from datetime import timedelta
from pathlib import Path
from typing import Protocol

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, PreconditionError
from obstore.store import S3Store

from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.storage.files import sync_file

STAGING = ".staging"
ABANDONED_S = 24 * 3600
"""A staged file of this age was left by a writer that was killed."""
RETRIES, RETRY_TIME = 3, timedelta(seconds=20)
_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://")


class Store(Protocol):
    """Files by name. Each method raises `StoreUnavailable` if the store fails."""

    def names(self, folder: str) -> list[str]:
        """Return the names of the files in a folder, without the folder."""

    def create(self, name: str, source: Path) -> bool:
        """Store a copy of a file durably. Return False if that name exists already."""

    def local(self, name: str, scratch: Path) -> Path | None:
        """Return a file on this host, in `scratch` if it is a copy, or None if there is none."""


def store_at(target: str) -> Store:
    """Return the store for a path or an ``s3://`` address.

    Raises:
        ArchiveError: It is neither.
    """
    url = _URL.match(target)
    if not target or (url is not None and url[1] != "s3"):
        raise ArchiveError(
            f"{target!r} cannot hold an archive: give a folder or s3://BUCKET/PREFIX"
        )
    return Folder(Path(target)) if url is None else Bucket(target)


class Folder:
    """A folder on a file system that has hard links."""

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
            for folder in (staged.parent, final.parent):
                folder.mkdir(parents=True, exist_ok=True)
            self._remove_abandoned()
            try:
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


class Bucket:
    """A prefix in an S3 bucket. The ``AWS_`` environment variables say how to reach it."""

    def __init__(self, url: str) -> None:
        self._url = url
        try:
            self._store = S3Store.from_url(
                url,
                retry_config={"max_retries": RETRIES, "retry_timeout": RETRY_TIME},
            )
        except (BaseError, ValueError) as error:
            text = f"{url} cannot be opened: {_reason(error)}. Write s3://BUCKET/PREFIX"
            raise ArchiveError(f"{text}, and check the AWS_ environment variables") from None

    def names(self, folder: str) -> list[str]:
        """See `Store`."""
        with self._explained():
            pages = obstore.list(self._store, f"{folder}/", chunk_size=1000)
            return [each["path"].removeprefix(f"{folder}/") for page in pages for each in page]

    def create(self, name: str, source: Path) -> bool:
        """See `Store`. This is a single PUT with ``If-None-Match``."""
        with self._explained():
            try:
                obstore.put(self._store, name, source, mode="create", use_multipart=False)
            except (AlreadyExistsError, PreconditionError):
                return False
        return True

    def local(self, name: str, scratch: Path) -> Path | None:
        """See `Store`."""
        copy = scratch / name
        with self._explained():
            try:
                found = obstore.get(self._store, name)
            except FileNotFoundError:
                return None
            copy.parent.mkdir(parents=True, exist_ok=True)
            with copy.open("wb") as file:
                file.writelines(found.stream())
        return copy

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError) as error:
            raise StoreUnavailable(
                f"{self._url} cannot be used: {_reason(error)}. Check that the server runs and has "
                "the bucket, and the AWS_ environment variables"
            ) from None


def _reason(error: Exception) -> str:
    """Return obstore's message without the dump that follows it."""
    return " ".join(str(error).partition("\n\nDebug source")[0].split())
