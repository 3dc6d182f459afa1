"""Stores the state of `mesh dev` in a mesh folder: its session, and the electors to appoint.

A *development mesh* is one in which `mesh dev` has run, and which has no other hosts. Its new peers
become electors, as they would in a new mesh. That needs running peers, so the wish is noted before
they are enrolled, and outlasts a start that fails. A restored mesh gets the electors that its votes
wait for in the same way.

Unless a number of electors was given, new peers do not become electors if one of the earlier peers
is none, which shows that somebody has chosen. That is checked when they would be appointed. Other
meshes keep their electors. That includes embedded ones, whose agents are at one peer.
"""

import fcntl
from io import FileIO

import msgspec

from mesh.storage.files import write_atomically
from mesh.storage.folder import MeshFolder


class Enlargement(msgspec.Struct, frozen=True):
    """A stored reminder that peers are being added to a mesh, and have yet to become electors.

    `earlier` has the ids of the peers from before, and `electors` limits the number of electors.
    """

    earlier: list[str]
    electors: int | None = None


def is_development(folder: MeshFolder) -> bool:
    """Return whether a folder holds a development mesh."""
    return folder.dev_lock.exists() and not folder.read().seeds


def appoints_new_peers(folder: MeshFolder) -> bool:
    """Return whether new peers of a mesh folder may become electors without an operator asking.

    That is so in a development mesh, and in one that was restored from a backup.
    """
    return is_development(folder) or folder.from_backup.exists()


def note_enlargement(folder: MeshFolder, *, grows: bool, electors: int | None) -> None:
    """Write a reminder to make the peers that are about to be added electors, if they may be.

    If an earlier command has left such a reminder, only its limit of electors is updated.
    """
    noted = pending_enlargement(folder)
    if noted is None and grows and appoints_new_peers(folder):
        noted = Enlargement([entry.id for entry in folder.peers()])
    if noted is not None:
        noted = Enlargement(noted.earlier, electors or noted.electors)
        write_atomically(folder.enlarging, msgspec.json.encode(noted))


def pending_enlargement(folder: MeshFolder) -> Enlargement | None:
    """Return the stored reminder that new peers have yet to be made electors, or None."""
    try:
        noted = msgspec.json.decode(folder.enlarging.read_bytes(), type=Enlargement)
    except (OSError, msgspec.DecodeError):
        return None
    return noted if appoints_new_peers(folder) else None  # Another host may have joined since.


def note_session(lock: FileIO, pid: int, setup: str) -> None:
    """Write the pid and the setup of `mesh dev` into its lock file, which the caller holds."""
    lock.truncate(lock.write(f"{pid}\n{setup}".encode()))


def running_session(folder: MeshFolder) -> tuple[str, str] | None:
    """Return the pid and the setup of the `mesh dev` that runs here, or None if none does.

    Either text may be empty.
    """
    try:
        with folder.dev_lock.open("rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                pid, _, setup = lock.read().decode(errors="replace").partition("\n")
                return pid, setup
    except OSError:
        pass
    return None
