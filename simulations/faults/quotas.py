"""Gives a simulated store a quota for a while, and measures it as a real peer does."""

import random

from protocols.machine import MILLISECOND_NS, Instant
from protocols.partitions.commands import SpaceMeasured
from simulations.world.observations import QuotaMeasured
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

MEASURED_NS = 250 * MILLISECOND_NS
QUOTAS = (0.7, 1.4)
"""A quota is between these multiples of what the store holds when it is set."""
AMPLE_BYTES = 1 << 40


def limit(world: World, peer: SimulatedPeer, until: Instant, rng: random.Random) -> None:
    """Hold a peer to a quota until that time or until faults end, also if it is restarted."""
    quota = round(peer.disk.store.size() * rng.uniform(*QUOTAS))

    def measure() -> None:
        is_over = world.is_at_peace or world.now >= until
        if peer.is_running:
            world.observe(peer, QuotaMeasured())
            used = peer.disk.store.size()
            peer.submit(SpaceMeasured(used, AMPLE_BYTES if is_over else quota, not is_over))
        # A paused process still has its last measurement, whereas a new one has none.
        if not is_over or (peer.core is not None and not peer.is_running):
            world.after(MEASURED_NS, measure)

    measure()
