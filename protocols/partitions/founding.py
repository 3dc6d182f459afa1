"""Founding the partitions of a mesh, which happens once, before its first peers start.

The founding replicas are written straight into the founders' stores. Nothing else says that a
peer is a founder, so one that loses its store joins with new replicas like any other peer.
"""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b

from protocols.errors import ConfigurationError
from protocols.partitions.membership.placement import Site, choose, voters_for
from protocols.partitions.membership.sites import Holder, preferences_for
from protocols.partitions.parameters import (
    DEFAULT_PARTITIONS,
    PARTITIONS_LIMIT,
    REPLICATION_FACTORS,
)
from protocols.partitions.routes import FIRST_GENERATION, NONCE_BYTES, Generation
from protocols.partitions.storage.layout import (
    DIGEST_BYTES,
    FOUNDING_KEY,
    PEER_SPACE,
    REPLICA_PREFIX,
    Founding,
    LogRecord,
    ReplicaRecord,
)
from protocols.partitions.storage.store import Change, ChangeRows, Write
from protocols.raft.configuration import Configuration
from protocols.raft.storage import HardState, Snapshot
from protocols.wire import encode


def check_numbers(partitions: int, replication: int) -> None:
    """Raise `ConfigurationError` unless a mesh can be founded with these numbers."""
    if not 1 <= partitions <= PARTITIONS_LIMIT:
        raise ConfigurationError(f"a mesh has 1 to {PARTITIONS_LIMIT} partitions, not {partitions}")
    if replication not in REPLICATION_FACTORS:
        raise ConfigurationError(f"a partition has 3 or 5 replicas, not {replication}")


def found(
    me: bytes,
    founders: Sequence[Site],
    partitions: int = DEFAULT_PARTITIONS,
    replication: int = REPLICATION_FACTORS[0],
    sole_voter: bytes = b"",
    generation: Generation = FIRST_GENERATION,
) -> Write:
    """Return the write that makes a founder's empty store ready for its first start.

    Every founder must be given the same arguments, apart from `me`. Founding a store again after
    its peer has run would bring back replicas that have forgotten their votes, and is never safe.
    Of two founders, `sole_voter` is the one that votes; by default it is the one with the lower id.
    Partitions that are restored from a backup start in a later `generation`.

    Raises:
        ConfigurationError: A number is out of range, or the founders are not distinct peers that
            include this one.
    """
    check_numbers(partitions, replication)
    peers = sorted((site.peer for site in founders), key=lambda peer: (peer != sole_voter, peer))
    if me not in peers or len(set(peers)) < len(peers):
        raise ConfigurationError("the founders must be distinct peers, and include this one")
    digest = blake2b(encode(sorted(founders)), digest_size=DIGEST_BYTES).digest()
    changes = [Change(FOUNDING_KEY, encode(Founding(digest, partitions, replication)))]
    configurations = _configurations(tuple(founders), tuple(peers), partitions, replication)
    for partition, configuration in enumerate(configurations):
        nonce = partition.to_bytes(NONCE_BYTES, "big")
        if me + nonce in configuration.members:
            record = ReplicaRecord(
                partition,
                me + nonce,
                generation,
                LogRecord(2 * partition + 1, start_index=1, start_term=1),
                rows_space=2 * partition + 2,
                hard_state=HardState(1),
                applied=Snapshot(1, 1, configuration),
                listed_at=(1, 1),
            )
            changes.append(Change(REPLICA_PREFIX + record.replica, encode(record)))
    return Write((ChangeRows(PEER_SPACE, tuple(changes)),), sync=True)


@lru_cache(maxsize=1)
def _configurations(
    founders: tuple[Site, ...], peers: tuple[bytes, ...], partitions: int, replication: int
) -> tuple[Configuration, ...]:
    """Place each partition's replicas. The result is kept, because every founder needs it."""
    preferences = preferences_for([Holder(site) for site in founders], replication, {})
    count, placed = voters_for(len(peers), replication), []
    for partition in range(partitions):
        nonce = partition.to_bytes(NONCE_BYTES, "big")
        voters, learners = peers[:1], peers[1:]
        if count > 1:
            chosen = choose(partition, count, founders, preferences=preferences)
            voters, learners = tuple(site.peer for site in chosen), ()
        placed.append(
            Configuration.of([peer + nonce for peer in voters], [peer + nonce for peer in learners])
        )
    return tuple(placed)
