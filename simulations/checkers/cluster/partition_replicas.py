"""Where the replicas of the partitions are, and what their disks hold.

Invariants:
    replicas-are-placed: each partition comes to rest with its full number of voters, on as many
        zones and hosts as possible. It has a learner only beside a sole voter.
    replicas-are-equal: all replicas come to hold exactly the rows of the last confirmed commit.
    stores-hold-no-leftovers: no store keeps a removed or retired replica, an unused space, or log
        entries that its replica does not count.
    stored-rows-are-whole: at any time, a replica's stored rows are those that one commit has left.
    restarts-move-no-replica: peers that only stop and start again change no membership.
"""

from functools import partial

import msgspec

from protocols.machine import MILLISECOND_NS
from protocols.partitions.events import ReplicaRetired, RouteChanged
from protocols.partitions.messages import SnapshotChunk
from protocols.partitions.routes import Route, peer_of
from protocols.partitions.storage.layout import PEER_SPACE
from protocols.raft.configuration import Configuration
from simulations.models.partition_history import HEAD_KEY, History
from simulations.world.observations import PeerStarted, Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.replica_disks import PartitionOnDisks, image_of, replicas_in
from simulations.world.world import Violation, World

INSTALLED_NS = (5 * MILLISECOND_NS, 150 * MILLISECOND_NS)
"""A disk is looked at this long after the last chunk of a snapshot was sent to it."""


def find_fault(
    peers: list[SimulatedPeer],
    partitions: list[PartitionOnDisks],
    replication: int,
    history: History,
) -> Violation | None:
    """Return the first thing on the members' disks that is not as it should be at rest."""
    for number, partition in enumerate(partitions):
        if flaw := _misplaced(partition, peers, replication):
            return Violation(f"replicas-are-placed: partition {number} {flaw}")
    names = {peer.peer: peer.name for peer in peers}
    for number, partition in enumerate(partitions):
        latest = history.latest(number)
        for replica in partition.replicas:
            record = replica.record
            name = f"the replica of partition {number} at {names[peer_of(record.replica)]}"
            if record.replica not in partition.configurations[0].members:
                return Violation(f"stores-hold-no-leftovers: {name} is no member")
            if len(replica.log) != sum(segment.entries for segment in record.log.segments):
                return Violation(f"stores-hold-no-leftovers: {name} has stray log entries")
            if replica.rows != latest.rows:
                return Violation(f"replicas-are-equal: {name} differs from commit {latest.number}")
    for peer in peers:
        image = image_of(peer)
        records = [replica.record for replica in replicas_in(image)]
        used = {PEER_SPACE, *(r.rows_space for r in records), *(r.log.space for r in records)}
        if unused := sorted(set(image.rows) - used):
            return Violation(f"stores-hold-no-leftovers: {peer.name} has the spaces {unused}")
    return None


def _misplaced(partition: PartitionOnDisks, peers: list[SimulatedPeer], replication: int) -> str:
    configuration = partition.configurations[0]
    if partition.is_changing:
        return "is still changing its membership"
    if partition.missing():
        return "has a member that is lost or retired"
    voters = max(count for count in (1, 3, 5) if count <= min(len(peers), replication))
    learners = 1 if len(peers) == 2 else 0
    found = len(configuration.voters), len(configuration.learners)
    if found != (voters, learners):
        return f"has {found[0]} voters and {found[1]} learners among {len(peers)} peers"
    holders = [peer for peer in peers if peer.peer in map(peer_of, configuration.members)]
    if len(holders) < len(configuration.members):
        return "has two replicas at one peer"
    for what, place in (("zones", _zone_of), ("hosts", _host_of)):
        used, available = len(set(map(place, holders))), len(set(map(place, peers)))
        if used < min(len(holders), available):
            return f"uses {used} of {available} {what}"
    return ""


def _zone_of(peer: SimulatedPeer) -> str:
    return "".join(peer.labels)


def _host_of(peer: SimulatedPeer) -> str:
    return peer.machine


class StoredRowsAreWhole:
    """Looks at a disk after snapshots and restarts, before later commits overwrite any damage."""

    hears = (SnapshotChunk, PeerStarted)

    def __init__(self, history: History) -> None:
        self._history = history

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Look at the disk of a peer that starts, or that is about to install a snapshot."""
        match event:
            case PeerStarted():
                self._look(peer)
            case Sent(to, SnapshotChunk() as chunk) if chunk.snapshot is not None:
                for delay_ns in INSTALLED_NS:
                    world.after(delay_ns, partial(self._look, world.by_id[to]))

    def finish(self, world: World) -> None:
        """Do nothing, because `find_fault` compares the rows at the end."""

    def _look(self, peer: SimulatedPeer) -> None:
        for replica in replicas_in(image_of(peer)):
            named = self._history.named_in(replica.rows.get(HEAD_KEY, b""))
            if replica.rows != (named[0].rows if named else {}):
                raise Violation(
                    f"stored-rows-are-whole: {peer.name} has rows of partition "
                    f"{replica.record.partition} that no commit has left"
                )


class MembershipChanges:
    """Counts what happens to replicas, and allows no change where the membership is fixed.

    Attributes:
        founded: If the membership is fixed, the configuration of each partition.
    """

    hears = (RouteChanged, ReplicaRetired, SnapshotChunk, PeerStarted)

    def __init__(self) -> None:
        self.founded: list[Configuration] = []
        self._routes: dict[int, Route] = {}
        self._removed: set[bytes] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the routes that peers are told."""
        match event:
            case RouteChanged(route):
                self._follow(world, route)
            case ReplicaRetired():
                world.coverage["a replica is retired"] += 1
            case Sent(message=SnapshotChunk() as chunk) if chunk.snapshot is not None:
                world.coverage["a snapshot is sent"] += 1
                world.coverage["rows change while a snapshot is sent"] += bool(chunk.changes)
            case PeerStarted() if self._removed:
                held = {each.record.replica for each in replicas_in(image_of(peer)) if each.can_run}
                is_back = not peer.disk.is_store_a_copy and bool(held & self._removed)
                world.coverage["a removed replica returns"] += is_back

    def finish(self, world: World) -> None:
        """Count the logs that have been compacted."""
        for peer in world.peers:
            for replica in replicas_in(image_of(peer)):
                world.coverage["a log starts after its first entry"] += (
                    replica.record.log.start_index > 1
                )

    def _follow(self, world: World, route: Route) -> None:
        known = self._routes.get(route.partition)
        if known is not None and not route.is_newer_than(known):
            return
        self._routes[route.partition] = route
        configuration = Configuration.of(route.voters, route.learners)
        if self.founded and configuration != self.founded[route.partition]:
            raise Violation(f"restarts-move-no-replica: partition {route.partition} has changed")
        if known is None or known.generation != route.generation:
            return
        for replica in set(known.voters) - set(route.replicas):
            holder = world.by_id[peer_of(replica)]
            self._removed.add(replica)
            is_healthy = holder.is_running and any(
                each.can_run and each.record.replica == replica
                for each in replicas_in(image_of(holder))
            )
            world.coverage["a healthy voter is moved" if is_healthy else "a voter is replaced"] += 1
        world.coverage["a sole voter is joined by others"] += (
            len(known.voters) == 1 < len(route.voters)
        )
