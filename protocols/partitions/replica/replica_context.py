"""What all replicas at one peer share."""

import random

import msgspec

from protocols.partitions.membership.members import Members
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.disk_space import Space
from protocols.partitions.replica.raft_outbox import RaftOutbox
from protocols.partitions.storage.store import Store
from protocols.partitions.storage.write_queue import WriteQueue
from protocols.versions import NEWEST_VERSION, ActiveVersion


class ReplicaContext(msgspec.Struct, frozen=True):
    """The peer's id, settings, disk, randomness, outgoing effects and view of the other peers."""

    me: bytes
    parameters: PartitionParameters
    store: Store
    writes: WriteQueue
    rng: random.Random
    outbox: RaftOutbox
    members: Members
    space: Space
    version: ActiveVersion

    @classmethod
    def of(
        cls,
        me: bytes,
        parameters: PartitionParameters,
        store: Store,
        rng: random.Random,
        members: Members,
        version: ActiveVersion | None = None,
    ) -> "ReplicaContext":
        """Return the context of a peer that has written and sent nothing yet."""
        outbox = RaftOutbox()
        space = Space(me, parameters, members, outbox)
        version = version or ActiveVersion(NEWEST_VERSION)
        return cls(me, parameters, store, WriteQueue(), rng, outbox, members, space, version)
