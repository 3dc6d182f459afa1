"""Keeps a copy of an embedded mesh's folder from continuing the same runs as its original.

The folder notes the path at which it was last used. It is a copy if that path is another folder,
which still holds the same mesh. So a folder that was moved, restored, or mounted elsewhere is not a
copy. A copy on another machine cannot be told apart from such folders.
"""

import contextlib
import os
from pathlib import Path

from mesh.local.errors import NoPeer
from mesh.local.ipc.discovery import NoMesh, is_running, read_mesh

LAST_PATH = "last-path"


def refuse_copy(folder: Path) -> None:
    """Raise `NoPeer` for a copy whose original is still there, unless somebody has started it."""
    try:
        original = Path(os.fsdecode((folder / LAST_PATH).read_bytes()))
        is_other = original.is_absolute() and not original.samefile(folder)
        is_copy = is_other and read_mesh(original).mesh == read_mesh(folder).mesh
    except (OSError, ValueError, NoMesh):
        return
    if is_copy and not is_running(folder):
        raise NoPeer(
            f"{folder} is a copy of {original}, and both would continue the same runs and "
            "schedules: delete the copy to start afresh, or delete the original to move it. To "
            f"run the copy all the same, delete {folder / LAST_PATH}"
        )


def note_path(folder: Path) -> None:
    """Record a folder's present path. Errors are ignored, so a full disk stops no start."""
    note, path = folder / LAST_PATH, os.fsencode(folder)
    with contextlib.suppress(OSError):
        if not (note.exists() and note.read_bytes() == path):
            note.write_bytes(path)
