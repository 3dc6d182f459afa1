"""Files that are whole or not there: written aside, synced, and put in place."""

import contextlib
import errno
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

from mesh.local.syncing import sync_file
from protocols.errors import ConfigurationError, ResourceUnavailable

PRIVATE_FOLDER = 0o700
PRIVATE_FILE = 0o600
_NO_DESCRIPTOR, _FEW = (errno.EMFILE, errno.ENFILE), 16
_SHORTAGES = (*_NO_DESCRIPTOR, errno.ENOSPC, errno.EDQUOT, errno.ENOMEM, errno.EIO)


def error_type_for(error: OSError) -> type[ConfigurationError]:
    """Return the exception that reports a failed file operation, by whether the cause may pass."""
    return ResourceUnavailable if error.errno in _SHORTAGES else ConfigurationError


def is_out_of_descriptors(error: BaseException | None) -> bool:
    """Return whether an error, or one that led to it, came from a lack of file descriptors."""
    while error is not None:
        if getattr(error, "errno", None) in _NO_DESCRIPTOR:
            return True
        if getattr(error, "sqlite_errorname", "").startswith("SQLITE_CANTOPEN"):
            return _has_few_descriptors()  # SQLite does not say why.
        error = error.__cause__ or error.__context__
    return False


def _has_few_descriptors() -> bool:
    try:
        with contextlib.ExitStack() as opened:
            for _ in range(_FEW):
                opened.callback(os.close, os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
    except OSError as error:
        return error.errno in _NO_DESCRIPTOR
    return False


def make_private_folder(path: Path) -> None:
    """Makes a folder, and those above it, for this user alone; nothing where it exists.

    Raises:
        ConfigurationError: it cannot be made, or is not a folder.
    """
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.mkdir(mode=PRIVATE_FOLDER, exist_ok=True)
    except OSError as error:
        raise error_type_for(error)(
            f"cannot make the folder {path}: {error.strerror}; choose another place by --dir, "
            "or make the folder above it writable for this user"
        ) from None


def write_atomically(path: Path, data: bytes, durable: bool = True) -> None:
    """Replaces a file as a whole; a reader sees the old or the new one. Mode 0600.

    Args:
        path: the file.
        data: all of it.
        durable: whether it must survive a power cut when this returns.

    Raises:
        ConfigurationError: the folder cannot be written to.
    """
    with refusing_unwritable(path):
        aside = _write_aside(path, data, durable)
        try:
            os.replace(aside, path)
        except BaseException:
            os.unlink(aside)
            raise
        if durable:
            sync_folder(path.parent)


def create_atomically(path: Path, data: bytes) -> None:
    """Makes a file that must not exist yet, as a whole, durably. Mode 0600.

    Raises:
        FileExistsError: it exists; nothing has changed.
        ConfigurationError: the folder cannot be written to.
    """
    with refusing_unwritable(path):
        aside = _write_aside(path, data, durable=True)
        try:
            # Unlike a rename, a link never replaces what is there.
            os.link(aside, path)
        finally:
            os.unlink(aside)
        sync_folder(path.parent)


def remove_durably(path: Path) -> None:
    """Delete a file, so that a power cut does not bring it back.

    Raises:
        ConfigurationError: The folder cannot be written to.
    """
    with refusing_unwritable(path):
        path.unlink()
        sync_folder(path.parent)


@contextlib.contextmanager
def refusing_unwritable(path: Path) -> Iterator[None]:
    """Turns the system's refusals into a `ConfigurationError`; an existing file's aside."""
    try:
        yield
    except FileExistsError:
        raise
    except OSError as error:
        raise error_type_for(error)(
            f"cannot write {path}: {error.strerror}; check that its folder exists, has room, and "
            "is writable for this user"
        ) from None


def _write_aside(path: Path, data: bytes, durable: bool) -> Path:
    aside = path.with_name(f".{path.name}.{secrets.token_hex(6)}")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    descriptor = os.open(aside, flags, PRIVATE_FILE)
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            if durable:
                file.flush()
                sync_file(file.fileno())
    except BaseException:
        os.unlink(aside)
        raise
    return aside


def sync_folder(folder: Path) -> None:
    """Make the names in a folder survive a power cut."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
