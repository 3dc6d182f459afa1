"""The faults of a run whose clients commit rows: those of `injector.py`, and disasters.

Only a `Disaster` takes a majority of a partition's disks away.
"""

import random
from collections.abc import Sequence

from protocols.partitions.routes import peer_of
from simulations.clients.partitions import PartitionClients, PartitionLoad
from simulations.faults.injector import EMPTY_DISK, Injector, apart_ns, note_strike
from simulations.faults.partition_operator import Operator
from simulations.models.partition_history import History
from simulations.schedule import CHOSEN, Disaster, DiskTrouble, Fault
from simulations.world.disk import DiskImage
from simulations.world.peer import SimulatedPeer
from simulations.world.replica_disks import PartitionOnDisks, image_of, partitions_on, replicas_in
from simulations.world.world import World


class PartitionInjector(Injector):
    """Executes faults in a mesh that may shrink to one peer, and tells the history of losses."""

    members_least = 1

    def __init__(
        self,
        faults: Sequence[Fault],
        load: PartitionLoad,
        history: History,
        clients: PartitionClients,
        operator: Operator,
    ) -> None:
        super().__init__(faults, load.ambushes)
        self._load = load
        self._history = history
        self._clients = clients
        self._operator = operator
        self._lost: list[SimulatedPeer] = []

    @property
    def is_done(self) -> bool:
        """Whether no peer is about to leave, and the operator has nothing left to do."""
        return super().is_done and not self._operator.recoveries

    def evacuate_lost_peers(self, world: World) -> None:
        """Have the lost peers evacuated if too few others remain to replace their replicas."""
        if len(world.members) < self._load.replication:
            for peer in self._lost:
                self.evacuations.start(world, peer, lambda: None)

    def unblock_drains(self, world: World) -> None:
        """Remove the lost peers if a drain would leave one peer, because it waits for them."""
        if self._leaving and sum(peer not in self._leaving for peer in world.members) == 1:
            while self._lost:
                self.evacuations.start(world, self._lost.pop(), lambda: None)

    def _victim(self, world: World, who: str, rng: random.Random) -> SimulatedPeer | None:
        """Choose among the members. A ``busy`` one leads, and a ``working`` one has replicas."""
        if who not in CHOSEN:
            return super()._victim(world, who, rng)
        peers = world.members
        if who == "busy":
            peers = [peer for peer, _ in self._clients.sessions if peer in peers] or peers
        elif who == "working":
            peers = [peer for peer in peers if replicas_in(image_of(peer))] or peers
        return rng.choice(peers)

    def _strike(self, world: World, fault: Fault, rng: random.Random) -> None:
        if isinstance(fault, Disaster):
            self._cause_disaster(world, fault, rng)
        elif not (isinstance(fault, DiskTrouble) and fault.kind == "rot"):
            super()._strike(world, fault, rng)

    def _note_loss(self, peer: SimulatedPeer, *, is_replaced: bool) -> None:
        self._history.disks_lost += 1
        if not is_replaced:
            self._lost.append(peer)

    # Disasters.

    def _cause_disaster(self, world: World, fault: Disaster, rng: random.Random) -> None:
        """Take the disks of a majority, at a moment at which it is clear who the voters are."""
        peers = world.members
        partitions = partitions_on(peers, self._load.count)
        if not (
            self.is_done and world.now >= self._no_loss_until and all(map(_is_steady, partitions))
        ):
            self._postpone(world, fault)
            return
        voters = rng.choice(partitions).configurations[0].voters
        victims = [world.by_id[peer_of(each)] for each in rng.sample(voters, len(voters) // 2 + 1)]
        if fault.kind == "all-restored":
            victims = peers
        is_restored = fault.kind in ("restored", "all-restored")
        images = {p: self._backups[fault][p.name] if is_restored else EMPTY_DISK for p in victims}
        if not self._leaves_replicas(peers, images):
            return
        note_strike(world, "", fault, f"disaster: {fault.kind}")
        self._no_evacuation_until = max(self._no_evacuation_until, world.now + apart_ns(world))
        for number, partition in enumerate(partitions):
            if not partition.has_majority([victim.peer for victim in victims]):
                self._operator.recoveries[number] = partition.current[0].record.generation
        for victim, image in images.items():
            if fault.kind == "lost":
                self._lose_for_good(world, fault, victim)
            else:
                self._replace_disk(world, victim, image, rng.uniform(0, fault.down_ms))

    def _leaves_replicas(
        self, peers: list[SimulatedPeer], images: dict[SimulatedPeer, DiskImage]
    ) -> bool:
        """Return whether each partition keeps a complete replica of its newest generation.

        A removed replica on a surviving disk does not count, because the announcement that makes
        it delete itself may be on its way.
        """
        partitions = partitions_on(peers, self._load.count)
        newest = [each.current[0].record.generation for each in partitions]
        members = {member for each in partitions for member in each.configurations[0].members}
        kept = {
            replica.record.partition
            for peer in peers
            for replica in replicas_in(images[peer].store if peer in images else image_of(peer))
            if replica.is_complete and replica.record.generation == newest[replica.record.partition]
            if peer in images or replica.record.replica in members
        }
        return len(kept) == self._load.count


def _is_steady(partition: PartitionOnDisks) -> bool:
    """Return whether all members are there, and no learner is about to become a voter."""
    configuration = partition.configurations[0]
    standby = 1 if len(configuration.voters) == 1 else 0
    is_growing = len(configuration.learners) > standby
    return partition.has_majority() and not (
        partition.is_changing or partition.missing() or is_growing
    )
