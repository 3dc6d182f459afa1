"""What all replicas at one peer share."""

import random
from collections.abc import Iterable, Sequence

import msgspec

from protocols.partitions.membership.members import Members
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.replica.disk_space import Space
from protocols.partitions.replica.lateness import Lateness
from protocols.partitions.replica.leader_choice import LeaderPlan, suitable_leaders
from protocols.partitions.replica.raft_outbox import RaftOutbox
from protocols.partitions.replica.troubles import Troubles
from protocols.partitions.round_trips import RoundTrips
from protocols.partitions.routes import peer_of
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
    round_trips: RoundTrips
    troubles: Troubles
    plan: LeaderPlan
    lateness: Lateness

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
        trips = RoundTrips(me, parameters.announce_ns, outbox)
        troubles = Troubles(me, parameters, members, space, outbox)
        return cls(
            me,
            parameters,
            store,
            WriteQueue(),
            rng,
            outbox,
            members,
            space,
            trips,
            troubles,
            LeaderPlan(members),
            Lateness(parameters),
        )

    def tell(self, concerned: Iterable[bytes], message: msgspec.Struct) -> None:
        """Send a message to all members, or in a mesh that forwards only to those concerned."""
        if not self.members.overlay.forwards:
            self.outbox.broadcast(message)
            return
        for peer in dict.fromkeys(concerned):
            if peer != self.me and peer in self.members.up:
                self.outbox.send(peer, message)

    def suitable_leaders(
        self, partition: int, count: int, voters: Sequence[bytes], leader: bytes
    ) -> list[bytes]:
        """Return the voters that should lead one of `count` partitions, the best first."""
        suitable = suitable_leaders(partition, voters, leader, self.members, self.round_trips)
        # Without a plan the leader stays, or a peer that has one would undo the move.
        planned = self.plan.leader_of(partition, count) or peer_of(leader)
        suitable.sort(key=lambda voter: peer_of(voter) != planned)
        return suitable
