"""Makes a project that was copied or moved with its mesh folder run its own files.

``mesh.json`` has absolute paths. It does not say where it was written, but the folder of a peer's
socket is named after that place. So each folder above a file can be tested for being the original.
"""

import os
import sys
from pathlib import Path

from mesh.local.ipc.discovery import read_mesh, runtime_place
from mesh.local.workers.agent_files import split_target
from mesh.storage.folder import RUNTIME, MeshFolder


def use_own_files(folder: MeshFolder) -> None:
    """Point a copied or moved project's stopped peers at the copy's files, in ``mesh.json``.

    That covers their agent files, secrets and sockets, whose paths still name the original.
    """
    here, said = Path(os.path.abspath(folder.path)), dict[str, None]()

    def own(target: str, sockets: Path) -> str:
        copy = _in_copy(target, sockets, here)
        if copy != target and split_target(copy)[0].is_file():
            said[f"this project was copied or moved, so it uses {copy} instead of {target}"] = None
            return copy
        if copy != target:
            said[f"there is no {copy}, so this copy of the mesh still uses {target}"] = None
        return target

    entries = read_mesh(folder.path, as_stored=True).peers
    places = {os.path.dirname(entry.socket) for entry in entries}
    foreign = {place for place in places if not _belongs_to(Path(place), here)}
    for entry in entries:
        if (place := os.path.dirname(entry.socket)) not in foreign:
            continue
        if folder.peer_folder(entry.name).running_pid() is not None:
            continue
        sockets = Path(place)
        folder.update_peer(
            entry.name,
            socket=folder.socket_path(entry.name),
            agents=[own(each, sockets) for each in entry.agents],
            secrets=own(entry.secrets, sockets),
            env_file=own(entry.env_file, sockets),
        )
    sys.stderr.writelines(f"mesh: {line}\n" for line in said)


def _in_copy(target: str, sockets: Path, here: Path) -> str:
    """Returns where a file of the original project is in the copy. Any other file stays."""
    for project in (here, *here.parents[:-1]) if os.path.isabs(target) else ():
        for original in Path(target).parents[:-1]:
            if _belongs_to(sockets, original / here.relative_to(project)):
                return target.replace(str(original), str(project), 1)
    return target


def _belongs_to(sockets: Path, folder: Path) -> bool:
    return sockets in (runtime_place(folder, sockets.parent), folder / RUNTIME)
