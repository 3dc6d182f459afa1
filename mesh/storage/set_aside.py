"""What a journal held and nobody could take back, kept whole beside it.

One JSON file a record, ``set-aside/DIGEST.json``: when and why it was set aside, whose it is, and
its bytes as they were written. Nothing reads them but people, and `mesh doctor`.
"""

import base64
import hashlib
from pathlib import Path

import msgspec

from mesh.core.records import SetAside
from mesh.definitions.limits import UNDECODABLE
from mesh.storage.files import make_private_folder, write_atomically

NAME_BYTES = 8


class Kept(msgspec.Struct, frozen=True):
    """One such file."""

    at: int
    """Seconds since 1970."""
    why: str
    machines: tuple[str, ...]
    record: str
    """Base64."""


def keep_aside(folder: Path, aside: SetAside, at: int) -> Path:
    """Writes one down, durably; the same one again goes to the same file.

    Raises:
        ConfigurationError: the disk does not take it.
    """
    make_private_folder(folder)
    path = folder / f"{hashlib.blake2b(aside.data, digest_size=NAME_BYTES).hexdigest()}.json"
    record = base64.b64encode(aside.data).decode()
    write_atomically(path, msgspec.json.encode(Kept(at, aside.why, aside.machines, record)))
    return path


def kept_aside(folder: Path) -> dict[Path, Kept]:
    """All that was set aside and is there still, the oldest first."""
    found = {}
    for path in sorted(folder.glob("*.json")):
        try:
            found[path] = msgspec.json.decode(path.read_bytes(), type=Kept)
        except (OSError, *UNDECODABLE):
            continue  # somebody's own file
    return dict(sorted(found.items(), key=lambda each: each[1].at))
