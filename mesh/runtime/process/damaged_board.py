"""Sets a damaged `board.db` aside, so that its peer fetches the blackboard from the others.

The file is kept, because it may have entries that no other peer has. While it is there, further
damage is left to the operator, so a failing disk causes no loop of restarts.
"""

import contextlib

from mesh.storage.board_file import BOARD_STORE, SET_ASIDE
from mesh.storage.errors import StorageFailed
from mesh.storage.files import sync_folder
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_peer_keys
from mesh.storage.known_peers_file import read_known


def is_replaceable(folder: MeshFolder, name: str, error: str) -> bool:
    """Return whether an error reports a damaged blackboard that can be fetched from other peers.

    That needs another known peer, and no damaged file that was set aside before.
    """
    place = folder.peer_folder(name)
    if BOARD_STORE.damage_advice not in error or (place.path / SET_ASIDE).exists():
        return False
    return bool(read_known(place.path).keys() - {load_peer_keys(place.key).peer})


def set_board_aside(folder: MeshFolder, name: str) -> None:
    """Rename a stopped peer's store, with its write-ahead log.

    Raises:
        StorageFailed: The disk has refused that.
    """
    place = folder.peer_folder(name)
    try:
        for ending in ("", "-wal", "-shm"):
            with contextlib.suppress(FileNotFoundError):
                (place.path / f"{place.board.name}{ending}").rename(
                    place.path / f"{SET_ASIDE}{ending}"
                )
        sync_folder(place.path)
    except OSError as error:
        raise StorageFailed(f"cannot set {place.board} aside: {error}. Check the disk") from None
