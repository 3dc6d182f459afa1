"""The operator of a simulated mesh, who evacuates peers and recovers partitions.

The operator gives only the commands that a person has, and repeats them when a peer stops.

Invariants:
    evacuated-peers-can-go: when an evacuation is reported, no partition has the peer as a voter.
"""

import random
from collections.abc import Callable

import msgspec

from mesh.core.peer import PeerCore
from protocols.machine import MILLISECOND_NS
from protocols.partitions.commands import Evacuate, Recover
from protocols.partitions.events import Evacuated, LeadershipStarted
from protocols.partitions.routes import Generation, peer_of
from simulations.models.partition_history import HEAD_KEY, History, Version
from simulations.peer import SimulatedPeer
from simulations.replica_disks import PartitionOnDisks, partitions_on
from simulations.world import Violation, World

RETRY_NS = 500 * MILLISECOND_NS


def members(world: World) -> list[SimulatedPeer]:
    """Return the peers that have joined and are neither gone nor revoked. Some may be down."""
    return [p for p in world.peers if p.starts and not p.is_gone and p.peer not in world.revoked]


class Evacuation(msgspec.Struct):
    """A peer that is being evacuated, the process that was asked, and what to do afterwards."""

    then: Callable[[], None]
    asked: PeerCore | None = None


class Operator:
    """Sees each evacuation and recovery through to its end.

    Attributes:
        evacuations: The evacuations that are under way.
        recoveries: The partitions that have to be recovered, each with its lost generation.
    """

    hears = (Evacuated, LeadershipStarted)

    def __init__(self, partitions: int, history: History, rng: random.Random) -> None:
        self._partitions = partitions
        self._history = history
        self._rng = rng
        self.evacuations: dict[SimulatedPeer, Evacuation] = {}
        self.recoveries: dict[int, Generation] = {}

    def begin(self, world: World) -> None:
        """Look after the open work now, and again and again."""
        world.after(RETRY_NS, lambda: self.begin(world))
        peers = members(world)
        for leaving, evacuation in list(self.evacuations.items()):
            running = [peer for peer in peers if peer.is_running]
            is_asked = evacuation.asked and any(peer.core is evacuation.asked for peer in peers)
            if running and not is_asked:
                peer = self._rng.choice(running)
                core = peer.core
                if peer.submit(Evacuate(leaving.peer)) is None:
                    evacuation.asked = core
        for partition in list(self.recoveries):
            # The best replica can be chosen only while every peer answers.
            if all(peer.is_running for peer in peers):
                self._recover(world, partition, peers)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Notice that an evacuation or a recovery has ended."""
        if isinstance(event, LeadershipStarted):
            if event.generation > self.recoveries.get(event.partition, event.generation):
                world.coverage["a partition is recovered"] += 1
                del self.recoveries[event.partition]
        elif isinstance(event, Evacuated) and world.by_id[event.peer] in self.evacuations:
            leaving = world.by_id[event.peer]
            self._check_evacuated(world, leaving)
            world.coverage[
                "a lost peer is evacuated" if leaving.is_gone else "a peer is evacuated"
            ] += 1
            world.after(0, self.evacuations.pop(leaving).then)

    def finish(self, world: World) -> None:
        """Do nothing, because the run waits for the operator's work to end."""

    def _check_evacuated(self, world: World, leaving: SimulatedPeer) -> None:
        for number, partition in enumerate(partitions_on(members(world), self._partitions)):
            if all(leaving.peer in map(peer_of, each.voters) for each in partition.configurations):
                raise Violation(
                    f"evacuated-peers-can-go: {leaving.name} still votes in partition {number}"
                )

    def _recover(self, world: World, partition: int, peers: list[SimulatedPeer]) -> None:
        """Recover a partition from its most up-to-date replica, unless that has been done."""
        found = [
            (status, peer)
            for peer in peers
            if peer.core is not None and peer.core.partitions is not None
            for status in peer.core.partitions.status()
            if status.partition == partition and status.is_complete
        ]
        if not found:
            return
        best, peer = max(
            found, key=lambda each: (each[0].generation, each[0].last_term, each[0].last_index)
        )
        if best.generation > self.recoveries[partition] and not best.is_retired:
            return
        on_disks = partitions_on(peers, self._partitions)[partition]
        self._history.recover(partition, self._held_by(on_disks))
        refusal = peer.submit(Recover(partition))
        if refusal is not None:
            world.coverage[f"a recovery is refused: {refusal.kind}"] += 1

    def _held_by(self, partition: PartitionOnDisks) -> list[Version]:
        """Return the newest version that each complete replica has on its disk."""
        held = []
        for replica in partition.current:
            if replica.is_complete:
                stored = [replica.rows.get(HEAD_KEY, b""), *(e.data for e in replica.unapplied())]
                held += self._history.named_in(b"".join(stored))[-1:]
        return held
