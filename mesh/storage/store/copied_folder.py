"""Recovering a mesh folder that was copied as a whole, or moved to another disk or owner.

A copied store may be an old one, so its replicas must not vote again. If every store of the mesh is
a copy, no replica would be left. The first start therefore recovers all partitions, provided that
the folder holds all their replicas. The file ``recovering`` exists while the stores are rewritten,
so that the next start repeats an interrupted recovery.
"""

import contextlib
import os
import random

from mesh.storage.files import remove_durably, write_atomically
from mesh.storage.folder import PEERS, MeshFolder, PeerFolder
from mesh.storage.keys import load_key, load_peer_keys
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.errors import MeshError
from protocols.identity import peer_of_text


def recover_copied_folder(folder: MeshFolder) -> bool:
    """Recover the partitions if all stores are copies and no peer runs. Return whether it did.

    Raises:
        MeshError: The folder or a store cannot be written.
    """
    with folder.locked(), contextlib.ExitStack() as opened:
        is_resumed = folder.recovering.exists()
        # Peers that were removed have stores too, and may be taken back.
        places = [PeerFolder(path) for path in sorted((folder.path / PEERS).glob("*/"))]
        if not is_resumed and any(each.running_pid() not in (None, os.getpid()) for each in places):
            return False
        mesh = load_key(folder.root_public, "root-public")
        writers: dict[bytes, StoreWriter] = {}
        for place in places:
            if not place.store.exists():
                continue
            try:
                peer = load_peer_keys(place.key).peer
                writer = StoreWriter(place.store, mesh, peer)
            except MeshError:
                continue  # That peer says what is wrong with its files when it starts.
            writers[peer] = opened.enter_context(contextlib.closing(writer))
            if not (writer.is_copy or is_resumed):
                return False
        # Other starts need not import Raft.
        from protocols.partitions.recovery.refounding import refound

        readers = {
            peer: opened.enter_context(contextlib.closing(StoreReader(writer.path)))
            for peer, writer in writers.items()
        }
        writes = refound(readers, _starting(folder), random.Random(os.urandom(16)))
        if writes is not None:
            write_atomically(folder.recovering, b"")
            for peer, write in writes.items():
                writers[peer].apply(write, completes_retirement=True)
        if folder.recovering.exists():
            remove_durably(folder.recovering)
        return writes is not None


def _starting(folder: MeshFolder) -> set[bytes]:
    """Return the peers that will start, and whose replicas will be heard."""
    places = {peer_of_text(each.id): folder.peer_folder(each.name) for each in folder.peers()}
    return {
        peer
        for peer, place in places.items()
        if not place.revoked.exists() and place.may_hold_replicas()
    }
