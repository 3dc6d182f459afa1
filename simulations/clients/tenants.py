"""Tenants that compete for one skill: a big one with a backlog, and small and urgent ones."""

import random
from functools import partial
from typing import Annotated

import msgspec

from protocols.tasks.commands import TaskSpec
from simulations.clients.callers import Callers
from simulations.workloads.programs import BATCH, encoded
from simulations.world.world import World

BIG, SLOTS, CALL_MS = "big", 2, 400
"""The big tenant, each host's slots for the contested skill, and how long a call of it takes."""
BIG_CALLS, URGENT_CALLS = 6, 24


class TenantLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many runs the big tenant submits at the start, and how many come later."""

    backlog: Annotated[int, msgspec.Meta(ge=0)] = 0
    latecomers: Annotated[int, msgspec.Meta(ge=0)] = 0


class LatecomerSubmitted(msgspec.Struct, frozen=True):
    """A client has submitted a run that must not wait for the backlog."""

    run: int
    calls: int
    kind: str


class CallServed(msgspec.Struct, frozen=True):
    """A host has begun a call of a run. The runs of the backlog have negative numbers."""

    run: int
    call: int


def plan_runs(
    load: TenantLoad, callers: Callers, world: World, duration_ns: int, rng: random.Random
) -> None:
    """Plan the backlog, and spread the latecomers over the rest of the time."""

    def submit(run: int, calls: int, principal: str, priority: int = 0, kind: str = "") -> None:
        if homes := world.homes:
            home, inputs = rng.choice(homes), encoded({"index": run, "calls": calls})
            if kind:
                world.observe(home, LatecomerSubmitted(run, calls, kind))
            spec = TaskSpec(BATCH, inputs, principal=principal, priority=priority)
            callers.submit(world, home, (spec,))

    for run in range(-load.backlog, 0):
        world.after(0, partial(submit, run, BIG_CALLS, BIG))
    for run in range(load.latecomers):
        small = (1, f"small-{run}", 0, "a small tenant's call")
        urgent, batch = (1, BIG, 1, "an urgent call"), (URGENT_CALLS, BIG, 1, "an urgent batch")
        at = duration_ns * (run + 1) // (load.latecomers + 1)
        world.after(at, partial(submit, run, *rng.choice((small, small, urgent, batch))))
