"""Evacuations in a simulated mesh. Like a person, they repeat the command when a peer stops.

Invariants:
    evacuated-peers-can-go: when an evacuation is reported, no partition has the peer as a voter.
"""

import random
from collections.abc import Callable
from functools import partial

import msgspec

from mesh.core.peer import PeerCore
from protocols.machine import MILLISECOND_NS
from protocols.partitions.commands import Evacuate
from protocols.partitions.events import Evacuated
from protocols.partitions.routes import peer_of
from simulations.world.peer import SimulatedPeer
from simulations.world.replica_disks import partitions_on
from simulations.world.world import Violation, World

RETRY_NS = 500 * MILLISECOND_NS


class Evacuation(msgspec.Struct):
    """What to do when a peer has been evacuated, and the process that was asked to do it."""

    then: Callable[[], None]
    is_own: bool = False
    asked: PeerCore | None = None


class Evacuations:
    """Sees each evacuation through to its end.

    Attributes:
        under_way: The evacuations that have not been reported yet.
    """

    hears = (Evacuated,)

    def __init__(self) -> None:
        self.under_way: dict[SimulatedPeer, Evacuation] = {}

    def start(
        self, world: World, leaving: SimulatedPeer, then: Callable[[], None], is_own: bool = False
    ) -> None:
        """Have a peer evacuated, with `is_own` by itself, and call `then` afterwards."""
        evacuation = self.under_way[leaving] = Evacuation(then, is_own)
        self._ask(world, leaving, evacuation, random.Random(f"{world.seed} {leaving.name}"))

    def _ask(
        self, world: World, leaving: SimulatedPeer, evacuation: Evacuation, rng: random.Random
    ) -> None:
        if self.under_way.get(leaving) is not evacuation:
            return
        world.after(RETRY_NS, partial(self._ask, world, leaving, evacuation, rng))
        running = [peer for peer in world.holders if peer.is_running]
        if evacuation.is_own and leaving in world.holders:
            running = [peer for peer in running if peer is leaving]
        is_asked = evacuation.asked and any(peer.core is evacuation.asked for peer in world.holders)
        if running and not is_asked:
            peer = rng.choice(running)
            core = peer.core
            if peer.submit(Evacuate(leaving.peer)) is None:
                evacuation.asked = core

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Check an evacuation that is reported against the disks."""
        assert isinstance(event, Evacuated), "it hears nothing else"
        leaving = world.by_id[event.peer]
        if leaving not in self.under_way:
            return
        for number, partition in enumerate(partitions_on(world.holders, world.layout.count)):
            if all(leaving.peer in map(peer_of, each.voters) for each in partition.configurations):
                raise Violation(
                    f"evacuated-peers-can-go: {leaving.name} still votes in partition {number}"
                )
        kind = "a lost peer" if leaving.is_gone else "a peer"
        world.coverage[f"{kind} is evacuated"] += 1
        world.after(0, self.under_way.pop(leaving).then)

    def finish(self, world: World) -> None:
        """Do nothing, because the run waits for evacuations to end."""
