"""Creates and copies mesh folders, and reads what their peers have stored."""

import contextlib
import shutil
from pathlib import Path

from mesh.storage.authority import create_mesh, enrol, load_peer
from mesh.storage.folder import MeshFolder
from mesh.storage.founding import FoundingSettings
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.partitions.storage.layout import read_founding, read_replicas


def folder_of(path: Path, names: str, partitions: int = 4, replicas: int = 3) -> MeshFolder:
    folder = create_mesh(path / "mesh", "test", FoundingSettings(partitions, replicas))
    for name in names:
        enrol(folder, name)
    return folder


def stored(folder: MeshFolder, name: str):
    """Return a peer's founding, and the records of its replicas that are not retired."""
    peer, path = load_peer(folder, name), folder.peer_folder(name).store
    writer = StoreWriter(path, peer.root, peer.keys.peer)
    with contextlib.closing(writer), contextlib.closing(StoreReader(path)) as store:
        return read_founding(store), [each for each in read_replicas(store) if not each.is_retired]


def copy_of(folder: MeshFolder) -> MeshFolder:
    return MeshFolder(shutil.copytree(folder.path, folder.path.with_name("copy")))
