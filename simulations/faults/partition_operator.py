"""The operator of a simulated mesh, who recovers the partitions that have lost their majority.

The operator gives only the commands that a person has, and repeats them when a peer stops.
"""

import msgspec

from protocols.machine import MILLISECOND_NS
from protocols.partitions.commands import Recover
from protocols.partitions.events import LeadershipStarted
from protocols.partitions.routes import Generation
from simulations.models.partition_history import HEAD_KEY, History, Version
from simulations.world.peer import SimulatedPeer
from simulations.world.replica_disks import PartitionOnDisks, partitions_on
from simulations.world.world import World

RETRY_NS = 500 * MILLISECOND_NS


class Operator:
    """Sees each recovery through to its end.

    Attributes:
        recoveries: The partitions that have to be recovered, each with its lost generation.
    """

    hears = (LeadershipStarted,)

    def __init__(self, partitions: int, history: History) -> None:
        self._partitions = partitions
        self._history = history
        self.recoveries: dict[int, Generation] = {}

    def begin(self, world: World) -> None:
        """Look after the open work now, and again and again."""
        world.after(RETRY_NS, lambda: self.begin(world))
        peers = world.members
        for partition in list(self.recoveries):
            # The best replica can be chosen only while every peer answers.
            if all(peer.is_running for peer in peers):
                self._recover(world, partition, peers)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Notice that a recovery has ended."""
        assert isinstance(event, LeadershipStarted), "it hears nothing else"
        if event.generation > self.recoveries.get(event.partition, event.generation):
            world.coverage["a partition is recovered"] += 1
            del self.recoveries[event.partition]

    def finish(self, world: World) -> None:
        """Do nothing, because the run waits for the operator's work to end."""

    def _recover(self, world: World, partition: int, peers: list[SimulatedPeer]) -> None:
        """Recover a partition from its most up-to-date replica, unless that has been done."""
        found = [
            (status, peer)
            for peer in peers
            if peer.core is not None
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
