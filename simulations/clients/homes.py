"""Clients that await calls of a real handler, which may outlast the peer that they use."""

import random
from functools import partial

import msgspec

from protocols.tasks.commands import TaskSpec
from simulations.clients.callers import Callers
from simulations.workloads.programs import LEAF, encoded
from simulations.world.world import World

KEYED = 0.5
"""The share of calls that have a caller's key. The others start on the fast path."""


class HomeLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many clients there are, and how much each submits."""

    clients: int = 0
    tasks: int = 10


class HomeClients:
    """Make the calls. `callers.py` takes them to another peer when their own is lost."""

    def __init__(self, load: HomeLoad, callers: Callers, rng: random.Random) -> None:
        self._load = load
        self._callers = callers
        self._rng = rng

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the calls."""
        for number in range(self._load.clients * self._load.tasks):
            world.after(self._rng.randrange(duration_ns), partial(self._call, world, number))

    def _call(self, world: World, number: int) -> None:
        rng, running = self._rng, world.homes
        if running:
            key = f"call-{number}" if rng.random() < KEYED else ""
            spec = TaskSpec(skill=LEAF, input=encoded({"index": rng.getrandbits(32)}), key=key)
            self._callers.submit(world, rng.choice(running), (spec,), "awaited")
