"""The place outside the peers' volumes where a mesh keeps what a new container needs to join it."""

import fcntl
import hashlib
from pathlib import Path
from typing import NamedTuple, Protocol

from mesh.storage.files import make_private_folder, refusing_unwritable, write_atomically
from protocols.errors import MeshError

VALUE = "value"
"""The name of the file, or of the key in a Secret, that holds a value."""


class NotYet(MeshError):
    """A step cannot be done now, and may succeed if it is repeated later."""


class Stored(NamedTuple):
    """A value, and the version that a writer must name to replace it."""

    value: bytes
    version: str


class Store(Protocol):
    """Named values with compare-and-swap. A store that cannot be reached raises `NotYet`."""

    def read(self, name: str) -> Stored | None:
        """Return a value, or None if it certainly does not exist."""

    def write(self, name: str, value: bytes, version: str | None) -> bool:
        """Replace that version, or create the value for None. Return False if another write won."""


class FolderStore:
    """A `Store` on one host. Each value has a subfolder, so that it can be mounted on its own."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __str__(self) -> str:
        return str(self._path)

    def read(self, name: str) -> Stored | None:
        """See `Store`."""
        path = self._path / name / VALUE
        try:
            value = path.read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise NotYet(f"cannot read {path}: {error.strerror}") from None
        return Stored(value, hashlib.sha256(value).hexdigest())

    def write(self, name: str, value: bytes, version: str | None) -> bool:
        """See `Store`."""
        folder = self._path / name
        make_private_folder(folder)
        with refusing_unwritable(folder), (folder / "lock").open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            found = self.read(name)
            if (found.version if found else None) != version:
                return False
            write_atomically(folder / VALUE, value)
        return True
