"""Retires the damaged replicas of a peer that has stopped on damage, before it runs again.

The leaders then replace them. A replica is left alone if the other voters are no majority, because
only an operator may decide what becomes of such a partition.
"""

import contextlib
import math
import os
import random

from msgspec.structs import replace

from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key, load_peer_keys
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.errors import StorageCorrupt
from protocols.partitions.membership.lost_majority import Condition
from protocols.partitions.membership.members import Members
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.storage.layout import read_replicas
from protocols.raft.quorum import is_quorum


def retire_damaged(folder: MeshFolder, name: str) -> list[int]:
    """Read a stopped peer's replicas from end to end. Return the partitions of those that retired.

    Raises:
        MeshError: The store cannot be used at all.
    """
    place = folder.peer_folder(name)
    if not place.store.exists():
        return []
    mesh, peer = load_key(folder.root_public, "root-public"), load_peer_keys(place.key).peer
    retired = []
    with (
        contextlib.closing(StoreWriter(place.store, mesh, peer)) as writer,
        contextlib.closing(StoreReader(place.store)) as store,
    ):
        rng = random.Random(os.urandom(16))
        context = ReplicaContext.of(peer, PartitionParameters(), store, rng, Members(()))
        for record in read_replicas(store):
            # Only a replica that counts as retired can be loaded in spite of a damaged log.
            replica = StoredReplica(replace(record, is_retired=True), context)
            others = set(replica.configuration.members) - {record.replica}
            if record.is_retired or not is_quorum(replica.configuration, others):
                continue
            io_errors: list[StorageCorrupt] = []  # Those may pass, so they are not damage.
            store.on_failure = io_errors.append
            replica.inspect(math.inf)
            if replica.condition is Condition.DAMAGED and not io_errors:
                replica.retire()
                replica.save()
                retired.append(record.partition)
        if retired:
            writer.apply(context.writes.start())
    return sorted(retired)
