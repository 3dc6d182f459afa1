"""The faults of a mesh with partitions: those of `faults.py`, within what the guarantees cover.

A fault that destroys a disk or revokes a peer waits until every partition can bear it. That is
decided from what the disks hold. It also never overlaps with an evacuation, which may leave a
partition with fewer voters. Only a `Disaster` takes a majority away.
"""

import random
from collections.abc import Sequence
from functools import partial

import msgspec

from protocols.gossip.commands import Leave as SayGoodbye
from protocols.machine import MILLISECOND_NS, Instant
from protocols.partitions.commands import TransferLeaderships
from protocols.partitions.routes import peer_of
from simulations.ambushes import Ambushes
from simulations.clients.partitions import PartitionClients, PartitionLoad
from simulations.disk import DiskImage
from simulations.faults import GOODBYE_NS, PUT_BACK_MS, Injector, PeerFault, note_strike, to_ns
from simulations.models.partition_history import History
from simulations.partition_operator import Evacuation, Operator, members
from simulations.peer import SimulatedPeer
from simulations.replica_disks import PartitionOnDisks, image_of, partitions_on, replicas_in
from simulations.schedule import (
    CHOSEN,
    Blackout,
    Crash,
    Cut,
    Disaster,
    DiskTrouble,
    Fault,
    Leave,
    Lose,
    Partition,
    Pause,
    Restore,
    Revoke,
    names_in,
)
from simulations.world import World

POSTPONED_NS = 700 * MILLISECOND_NS
"""A fault that the partitions cannot bear now is tried again after this long."""
APART_ELECTIONS = 4
"""An evacuation and the loss of a disk are at least this many election timeouts apart."""
RETURNS = 0.4
"""The share of evacuated peers that come back with their disks, instead of a spare peer."""
SUDDEN = (Crash, Blackout, Pause, Cut, Partition, DiskTrouble, Restore, Lose)
EMPTY_DISK = DiskImage(0, 0, (), 0)


class PartitionInjector(Injector):
    """Executes faults in a mesh whose peers have stores."""

    def __init__(
        self,
        faults: Sequence[Fault],
        load: PartitionLoad,
        history: History,
        clients: PartitionClients,
        operator: Operator,
    ) -> None:
        super().__init__(faults)
        self._load = load
        self._history = history
        self._clients = clients
        self._operator = operator
        self.ambushes = Ambushes()
        self._no_evacuation_until: Instant = 0
        self._no_loss_until: Instant = 0
        self._leaving: dict[SimulatedPeer, None] = {}
        """Peers that are being evacuated, or have been and have not stopped yet."""
        self._lost: list[SimulatedPeer] = []

    @property
    def is_done(self) -> bool:
        """Whether no peer is about to leave, and the operator has nothing left to do."""
        return not (self._leaving or self._operator.evacuations or self._operator.recoveries)

    def make_peace(self, world: World) -> None:
        """Mend and restart everything, and stop the peers that have been revoked."""
        for revoked in world.revoked:
            self._remove(world, world.by_id[revoked], "left")
        super().make_peace(world)

    def evacuate_lost_peers(self, world: World) -> None:
        """Have the lost peers evacuated if too few others remain to replace their replicas."""
        if len(members(world)) < self._load.replication:
            for peer in self._lost:
                self._operator.evacuations[peer] = Evacuation(lambda: None)

    def _victim(self, world: World, who: str, rng: random.Random) -> SimulatedPeer | None:
        """Choose among the members. A ``busy`` one leads, and a ``working`` one has replicas."""
        if who not in CHOSEN:
            return super()._victim(world, who, rng)
        peers = members(world)
        if who == "busy":
            peers = [peer for peer, _ in self._clients.sessions if peer in peers] or peers
        elif who == "working":
            peers = [peer for peer in peers if replicas_in(image_of(peer))] or peers
        return rng.choice(peers)

    def _strike(self, world: World, fault: Fault, rng: random.Random) -> None:
        if isinstance(fault, DiskTrouble) and fault.kind == "rot":
            return  # it keeps a peer from starting, which is the loss of a disk at an unknown time
        if isinstance(fault, SUDDEN) and self._load.ambushes > rng.random():
            self.ambushes.add(world, partial(self._strike_near, world, fault, rng), rng)
        else:
            self._strike_now(world, fault, rng)

    def _strike_near(
        self, world: World, fault: Fault, rng: random.Random, peer: SimulatedPeer | None
    ) -> None:
        """Strike from an ambush, at the peer in it unless the fault names its own."""
        if self._is_over:
            return
        if peer is None or any(names_in(fault)) or isinstance(fault, Blackout):
            self._strike_now(world, fault, rng)
        elif isinstance(fault, Partition):
            self._strike_now(world, msgspec.structs.replace(fault, near=(peer.name,)), rng)
        elif isinstance(fault, Crash):
            self._crash(world, msgspec.structs.replace(fault, fuse=None), peer)
        elif isinstance(fault, PeerFault):
            self._befall(world, fault, peer, rng)

    def _strike_now(self, world: World, fault: Fault, rng: random.Random) -> None:
        if isinstance(fault, Disaster):
            self._cause_disaster(world, fault, rng)
        elif isinstance(fault, Revoke):
            if (peer := self._victim(world, fault.peer, rng)) is not None:
                self._revoke(world, fault, peer, rng)
        else:
            super()._strike(world, fault, rng)

    def _postpone(self, world: World, fault: Fault) -> None:
        world.after(POSTPONED_NS, self._due(world, fault))

    def _black_out(self, world: World, fault: Blackout, rng: random.Random) -> None:
        super()._black_out(world, fault, rng)
        if fault.power:
            world.coverage["all hosts lose power"] += 1
            # A process that died earlier has left unsynced writes in its host's memory too.
            for peer in world.peers:
                if peer.disk.store is not None:
                    peer.disk.store.lose_power()

    # Orderly stops.

    def _leave(self, world: World, fault: Leave, peer: SimulatedPeer) -> None:
        if not fault.for_good:
            if peer.is_running:
                note_strike(world, peer.name, fault, "leave")
                self._stop_in_order(world, fault, peer)
        elif world.now < self._no_evacuation_until or not self.is_done:
            self._postpone(world, fault)
        elif len(members(world)) > 1 and peer in members(world):
            note_strike(world, peer.name, fault, "leave for good")
            self._leaving[peer] = None
            self._operator.evacuations[peer] = Evacuation(partial(self._go, world, fault, peer))

    def _stop_in_order(self, world: World, fault: Leave, peer: SimulatedPeer) -> None:
        core = peer.core

        def say_goodbye() -> None:
            if peer.core is core and peer.is_running:
                peer.submit(SayGoodbye())
            world.after(GOODBYE_NS, stop)

        def stop() -> None:
            if peer.core is core:
                self._returns[peer.name] = (fault.down_ms, fault.moved)
                peer.stop("left")

        peer.submit(TransferLeaderships())
        world.after(random.Random(fault.draw).randrange(GOODBYE_NS), say_goodbye)

    def _go(self, world: World, fault: Leave, peer: SimulatedPeer) -> None:
        """Stop an evacuated peer, and count on its disk no more."""
        if peer.is_running:
            peer.submit(SayGoodbye())
        self._remove(world, peer, "left")
        del self._leaving[peer]
        self._history.disks_lost += 1
        self._no_loss_until = world.now + _apart_ns(world)
        if random.Random(fault.draw).random() < RETURNS:
            world.after(to_ns(fault.down_ms), partial(self._come_back, world, peer))
        else:
            world.after(to_ns(fault.down_ms), partial(self._begin_spare, world, fault))

    def _come_back(self, world: World, peer: SimulatedPeer) -> None:
        # Its old replicas could outvote a recovery that it took no part in choosing.
        if not self._is_over and not self._operator.recoveries:
            world.coverage["an evacuated peer comes back"] += 1
            peer.is_gone = False
            self._restart(world, peer)

    def _remove(self, world: World, peer: SimulatedPeer, why: str) -> None:
        peer.is_gone = True
        peer.stop(why)

    # Lost disks.

    def _may_lose(self, world: World, fault: Fault, peer: SimulatedPeer) -> bool:
        """Return whether the partitions can bear the loss of a peer's disk, or else postpone it."""
        peers = members(world)
        if peer not in peers:
            return False
        is_calm = self.is_done and world.now >= self._no_loss_until
        if is_calm and all(
            each.can_bear((peer.peer,)) for each in partitions_on(peers, self._load.count)
        ):
            self._no_evacuation_until = max(self._no_evacuation_until, world.now + _apart_ns(world))
            return True
        self._postpone(world, fault)
        return False

    def _restore(self, world: World, fault: Restore, peer: SimulatedPeer) -> None:
        if self._may_lose(world, fault, peer):
            note_strike(world, peer.name, fault, "restore")
            image = EMPTY_DISK if fault.wiped else self._backups[fault][peer.name]
            self._replace_disk(world, peer, image, fault.down_ms)

    def _replace_disk(
        self, world: World, peer: SimulatedPeer, image: DiskImage, down_ms: float
    ) -> None:
        world.coverage["a store is restored" if image.store.rows else "a store is wiped"] += 1
        self._history.disks_lost += 1
        self._returns[peer.name] = (max(PUT_BACK_MS, down_ms), False)
        peer.stop()
        peer.forgot(peer.disk.restore(image))
        peer.is_doubted |= image.boot > 0

    def _lose(self, world: World, fault: Lose, peer: SimulatedPeer) -> None:
        if self._may_lose(world, fault, peer):
            note_strike(world, peer.name, fault, "lose")
            self._lose_for_good(world, fault, peer)

    def _lose_for_good(self, world: World, fault: Lose | Disaster, peer: SimulatedPeer) -> None:
        self._history.disks_lost += 1
        self._lost.append(peer)
        self._remove(world, peer, "crash")
        world.after(to_ns(fault.down_ms), partial(self._begin_spare, world, fault))

    def _revoke(self, world: World, fault: Revoke, peer: SimulatedPeer, rng: random.Random) -> None:
        others = [each for each in members(world) if each is not peer and each.is_running]
        if not (others and self._may_lose(world, fault, peer)):
            return
        if world.revoke(rng.choice(others), peer):
            note_strike(world, peer.name, fault, "revoke")
            self._history.disks_lost += 1
            self._lost.append(peer)
            down_ns = to_ns(fault.down_ms)
            self._no_evacuation_until += down_ns
            world.after(down_ns, partial(self._remove, world, peer, "left"))
            world.after(down_ns, partial(self._begin_spare, world, fault))

    # Disasters.

    def _cause_disaster(self, world: World, fault: Disaster, rng: random.Random) -> None:
        """Take the disks of a majority, at a moment at which it is clear who the voters are."""
        peers = members(world)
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
        self._no_evacuation_until = max(self._no_evacuation_until, world.now + _apart_ns(world))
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
        """Return whether each partition keeps a complete replica of its newest generation."""
        newest = [
            each.current[0].record.generation for each in partitions_on(peers, self._load.count)
        ]
        kept = {
            replica.record.partition
            for peer in peers
            for replica in replicas_in(images[peer].store if peer in images else image_of(peer))
            if replica.is_complete and replica.record.generation == newest[replica.record.partition]
        }
        return len(kept) == self._load.count


def _apart_ns(world: World) -> int:
    return APART_ELECTIONS * world.settings.partitions.election_ns


def _is_steady(partition: PartitionOnDisks) -> bool:
    """Return whether all members are there, and no learner is about to become a voter."""
    configuration = partition.configurations[0]
    standby = 1 if len(configuration.voters) == 1 else 0
    is_growing = len(configuration.learners) > standby
    return partition.has_majority() and not (
        partition.is_changing or partition.missing() or is_growing
    )
