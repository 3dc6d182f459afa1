"""Gives a simulated store a quota or a full disk, and measures it as a real peer does."""

import random
from collections.abc import Callable

from protocols.blackboard.commands import RoomMeasured
from protocols.machine import MILLISECOND_NS, Instant
from protocols.partitions.commands import SpaceMeasured
from protocols.signals import FULL_PERCENT
from simulations.world.observations import DiskCrowded, QuotaMeasured
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

MEASURED_NS = 250 * MILLISECOND_NS
QUOTAS = (0.7, 1.4)
"""A quota is between these multiples of what the store holds when it is set."""
ROOMS = (0.0, 1.0, 1.04)
"""A full disk has room for one of these multiples of it."""
AMPLE_BYTES = 1 << 40


def limit(world: World, peer: SimulatedPeer, until: Instant, rng: random.Random) -> None:
    """Hold a peer to a quota until that time or until faults end, also if it is restarted."""
    quota = round(peer.disk.store.size() * rng.uniform(*QUOTAS))

    def measure(is_over: bool) -> None:
        world.observe(peer, QuotaMeasured())
        used = peer.disk.store.size()
        peer.submit(SpaceMeasured(used, AMPLE_BYTES if is_over else quota, not is_over))

    _repeat(world, peer, until, measure)


def crowd(world: World, peer: SimulatedPeer, until: Instant, rng: random.Random) -> None:
    """Have another program fill a peer's disk, so that deleting runs may help or may not."""
    room = round(peer.disk.store.size() * rng.choice(ROOMS))

    def measure(is_over: bool) -> None:
        used = peer.disk.store.size()
        world.observe(peer, DiskCrowded(not is_over and 100 * used >= FULL_PERCENT * room))
        peer.submit(SpaceMeasured(used, AMPLE_BYTES if is_over else room, False))
        if peer.is_running:
            peer.submit(RoomMeasured(AMPLE_BYTES if is_over else 0))

    _repeat(world, peer, until, measure)


def _repeat(
    world: World, peer: SimulatedPeer, until: Instant, measure: Callable[[bool], None]
) -> None:
    is_over = world.is_at_peace or world.now >= until
    if peer.is_running:
        measure(is_over)
    # A paused process still has its last measurement, whereas a new one has none.
    if not is_over or (peer.core is not None and not peer.is_running):
        world.after(MEASURED_NS, lambda: _repeat(world, peer, until, measure))
