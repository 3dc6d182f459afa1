"""What all replicas at one peer share."""

import random

import msgspec

from protocols.partitions.membership.members import Members
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.disk_space import Space
from protocols.partitions.replica.raft_outbox import RaftOutbox
from protocols.partitions.storage.store import Store
from protocols.partitions.storage.write_queue import WriteQueue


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

    @classmethod
    def of(
        cls,
        me: bytes,
        parameters: PartitionParameters,
        store: Store,
        rng: random.Random,
        members: Members,
    ) -> "ReplicaContext":
        """Return the context of a peer that has written and sent nothing yet."""
        outbox = RaftOutbox()
        space = Space(me, parameters, members, outbox)
        return cls(me, parameters, store, WriteQueue(), rng, outbox, members, space)
