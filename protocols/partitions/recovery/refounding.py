"""Recovering all partitions of a mesh whose stores were copied, before any of its peers starts.

The copies get a new founding as well as new generations. Nobody has confirmed that the original
mesh is gone, and a new generation alone would make the original's replicas delete themselves if
the two ever met. Peers of different foundings ignore each other's partitions instead. A peer
that was alone also stores its origin, so that it can return to that mesh; see `restored_copy.py`.
"""

import math
import random
from collections.abc import Container, Mapping

import msgspec

from protocols.partitions.membership.lost_majority import best_of, best_readable, by_partition
from protocols.partitions.membership.members import Members
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.status import held_replica
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.routes import Generation, peer_of
from protocols.partitions.storage.layout import (
    DIGEST_BYTES,
    FOUNDING_KEY,
    LINEAGE_BYTES,
    ORIGIN_KEY,
    PEER_SPACE,
    Origin,
    read_founding,
    read_origin,
    read_replicas,
)
from protocols.partitions.storage.store import Change, ChangeRows, Store, Write
from protocols.wire import encode


def refound(
    stores: Mapping[bytes, Store], starting: Container[bytes], rng: random.Random
) -> dict[bytes, Write] | None:
    """Return a write for each peer's store, or None if these stores are not the whole mesh.

    The best replica of each partition becomes its only voter, and all others are retired. If it is
    damaged and has no equal, it is retired too, because only an operator may give up its data. If
    only some of the writes were carried out, the whole procedure can be repeated.

    Args:
        stores: The stores, by the ids of their peers.
        starting: The peers that will be started. Only their replicas are recovered from.
        rng: Draws the new ids.
    """
    founding = next(filter(None, map(read_founding, stores.values())), None)
    if founding is None:
        return None
    peers = {peer: _context(peer, store, rng) for peer, store in stores.items()}
    stored = [
        StoredReplica(record, peer)
        for peer in peers.values()
        for record in read_replicas(peer.store)
    ]
    usable = [e for e in stored if e.is_complete and peer_of(e.record.replica) in starting]
    held = by_partition(held_replica(each, None) for each in usable)
    best = {each.replica: each for each in map(best_of, held.values())}
    holders = {peer_of(member) for each in best.values() for member in each.configuration.members}
    if len(held) < founding.partitions or not holders <= stores.keys():
        return None
    sources = _undamaged_best(usable)
    number = 1 + max(each.record.generation.number for each in stored)
    for replica in stored:
        if replica.record.replica in sources:
            replica.recover(Generation(number, rng.getrandbits(62)))
        else:
            replica.retire()
        replica.save()
    in_order = sorted(best.values(), key=lambda each: each.partition)
    origin = Origin(founding, tuple([each.progress for each in in_order]))
    digest = founding.digest[:LINEAGE_BYTES] + rng.randbytes(DIGEST_BYTES - LINEAGE_BYTES)
    founding = msgspec.structs.replace(founding, digest=digest)
    for peer in peers.values():
        # A copy of a copy that was never shared still has the first one's origin.
        kept = encode(read_origin(peer.store) or origin) if holders == {peer.me} else None
        peer.writes.add(ChangeRows(PEER_SPACE, (Change(ORIGIN_KEY, kept),)))
        peer.writes.add(ChangeRows(PEER_SPACE, (Change(FOUNDING_KEY, encode(founding)),)))
        peer.writes.require_sync()
    return {peer.me: peer.writes.start() for peer in peers.values()}


def _undamaged_best(replicas: list[StoredReplica]) -> set[bytes]:
    """Return the id of one replica of each partition that can be recovered without any loss."""
    for replica in replicas:
        replica.inspect(math.inf)
    held = by_partition(held_replica(each, None) for each in replicas)
    choices = map(best_readable, held.values())
    return {best.replica for best, ahead in choices if best is not None and not ahead}


def _context(peer: bytes, store: Store, rng: random.Random) -> ReplicaContext:
    parameters = PartitionParameters()
    return ReplicaContext.of(peer, parameters, store, rng, Members(()))
