"""Peers with fixed standing prices, and callers that limit what they pay."""

import random
from functools import partial

import msgspec

from protocols.auction.commands import SetPrice
from protocols.scores import MILLION
from protocols.tasks.bounds import Terms
from protocols.tasks.commands import TaskSpec
from simulations.clients.agents import WORK
from simulations.clients.callers import Callers
from simulations.workloads.programs import encoded
from simulations.world.observations import PeerStarted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

LEAST_COST = MILLION
LIMITS = (None, None, None, LEAST_COST - 1, LEAST_COST, 3 * LEAST_COST)


def cost_at(world: World, peer: SimulatedPeer) -> int:
    """Return what a peer asks. The first one is clearly the cheapest."""
    return LEAST_COST * (1 + 2 * world.peers.index(peer))


class PricedCalls:
    """Sets the prices, and submits `count` single tasks at even intervals."""

    hears = (PeerStarted,)

    def __init__(self, count: int, callers: Callers, rng: random.Random) -> None:
        self._count = count
        self._callers = callers
        self._rng = rng

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Have a peer state its price before it offers its skills, as a worker does."""
        if self._count:
            peer.prices = (SetPrice(*WORK, cost=cost_at(world, peer)),)

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the calls."""
        for number in range(self._count):
            world.after(duration_ns * number // self._count, partial(self._call, world))

    def _call(self, world: World) -> None:
        rng, limit = self._rng, self._rng.choice(LIMITS)
        terms = None if limit is None else Terms(max_cost=limit)
        spec = TaskSpec(WORK[0], encoded({"index": rng.getrandbits(40)}), terms=terms)
        if homes := world.homes:
            self._callers.submit(
                world, rng.choice(homes), (spec,), rng.choice(("submitted", "awaited"))
            )

    def finish(self, world: World) -> None:
        """There is nothing left to do."""
