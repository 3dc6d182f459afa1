"""Telling the stopped peers of a mesh folder about a recovery that they have missed.

A replica retires when it hears of a later generation. But peers that start together can elect a
leader of the old generation first, and that leader runs tasks again that have finished since. So a
recovery leaves its generations in the file ``missed-recovery`` of each absent local peer, and that
peer applies the same rule before its replicas run. Their rows stay, and can still be recovered.
"""

import contextlib
import os
import random
from collections.abc import Container

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.storage.files import remove_durably, write_atomically
from mesh.storage.folder import PEERS, MeshFolder, PeerFolder
from mesh.storage.keys import load_peer_keys
from mesh.storage.store.reader import StoreReader
from mesh.storage.store.writer import StoreWriter
from protocols.errors import ConfigurationError, MeshError
from protocols.identity import peer_of_text
from protocols.partitions.membership.members import Members
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.routes import NO_GENERATION, Generation
from protocols.partitions.storage.layout import Founding, read_founding, read_replicas


class Recovery(msgspec.Struct, frozen=True):
    """The latest generation of each recovered partition. They rank only within their founding."""

    founding: Founding
    generations: dict[int, Generation]


def note_recovery(
    folder: MeshFolder, recovery: Recovery, present: Container[bytes]
) -> dict[str, str]:
    """Leave the file for every local peer that has a store and is not among `present`.

    A lost peer's broken disk must not hold up the recovery, so failures are only returned: the
    name of each such peer, with the reason.
    """
    failures = {}
    # A running peer must not be reported as lost just because its key is unreadable.
    running: set[str] = set()
    with contextlib.suppress(MeshError, OSError):
        running = {each.name for each in folder.peers() if peer_of_text(each.id) in present}
    # Peers that were removed have stores too, and may be taken back.
    for place in map(PeerFolder, sorted((folder.path / PEERS).glob("*/"))):
        if place.path.name in running:
            continue
        try:
            if place.store.exists() and load_peer_keys(place.key).peer not in present:
                write_atomically(place.missed_recovery, msgspec.json.encode(recovery))
        except (MeshError, OSError) as error:
            failures[place.path.name] = str(error)
    return failures


def retire_superseded(place: PeerFolder, mesh: bytes, peer: bytes) -> None:
    """Retire the replicas that a missed recovery has superseded, before the peer opens its store.

    Raises:
        MeshError: The file or the store cannot be used.
    """
    try:
        recovery = msgspec.json.decode(place.missed_recovery.read_bytes(), type=Recovery)
    except FileNotFoundError:
        return
    except (OSError, *UNDECODABLE) as error:
        raise ConfigurationError(
            f"cannot read {place.missed_recovery}: {error}; run `mesh recover` to write it again"
        ) from None
    with (
        contextlib.closing(StoreWriter(place.store, mesh, peer)) as writer,
        contextlib.closing(StoreReader(place.store)) as store,
    ):
        generations = recovery.generations if read_founding(store) == recovery.founding else {}
        rng = random.Random(os.urandom(16))
        context = ReplicaContext.of(peer, PartitionParameters(), store, rng, Members(()))
        for record in read_replicas(store):
            if record.generation < generations.get(record.partition, NO_GENERATION):
                replica = StoredReplica(record, context)
                replica.retire()
                replica.save()
        if context.writes.is_wanted:
            writer.apply(context.writes.start())
    remove_durably(place.missed_recovery)
