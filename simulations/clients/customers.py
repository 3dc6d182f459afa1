"""Clients that submit more work for a few customers than their limits let run at once."""

import random
from functools import partial
from typing import Annotated

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.commands import TaskSpec
from simulations.clients.callers import Callers
from simulations.clients.runs import RunClients
from simulations.schedule import Share
from simulations.workloads.limits import AUDIT_MS, CONCURRENCY, CRUNCH, CUSTOMERS, FETCH, SETTLE
from simulations.workloads.programs import encoded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

DURATIONS_MS = (10, 300, 1_000, 2_500, 6_000)
STOPPED_WITHIN_S = 6
EXCLUSIVE = 0.25
"""The share of the plain tasks that also need one exclusive key, whatever their customer."""


class LimitLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many tasks run under limits."""

    tasks: int = 0
    customers: Annotated[int, msgspec.Meta(ge=1, le=len(CUSTOMERS))] = 3
    stopped: Share = 0.1
    """The chance that a task is cancelled, and also that it has a short deadline."""


class Customers:
    """Submits the tasks, and cancels some."""

    def __init__(
        self, load: LimitLoad, callers: Callers, runners: RunClients, rng: random.Random
    ) -> None:
        self._load = load
        self._customers = CUSTOMERS[: load.customers]
        self._callers = callers
        self._runners = runners
        self._rng = rng

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan all tasks."""
        for _ in range(self._load.tasks):
            world.after(self._rng.randrange(duration_ns), partial(self._submit, world))

    def audit(self, world: World) -> None:
        """Ask for every permit at once. All other work must have ended."""
        for skill in (CRUNCH, SETTLE):
            for customer in self._customers * CONCURRENCY:
                spec = TaskSpec(skill, encoded({"customer": customer, "ms": AUDIT_MS}))
                self._callers.submit(world, self._rng.choice(world.homes), (spec,))

    def _submit(self, world: World) -> None:
        if not world.homes:
            return
        rng, stopped = self._rng, self._load.stopped
        customer = min(rng.choices(self._customers, k=2))
        skill = rng.choice((CRUNCH, SETTLE, FETCH))
        value = {"sent_ns": world.now} if skill == FETCH else {"ms": rng.choice(DURATIONS_MS)}
        spec = TaskSpec(
            skill,
            encoded({"customer": customer, **value}),
            priority=rng.choice((0, 0, 5)),
            exclusive="account" if skill == CRUNCH and rng.random() < EXCLUSIVE else None,
            deadline_ms=rng.randint(100, STOPPED_WITHIN_S * 1000) if rng.random() < stopped else 0,
        )
        then = partial(self._plan_cancel, world) if rng.random() < stopped else None
        peer, is_awaited = rng.choice(world.homes), rng.getrandbits(1)
        self._callers.submit(world, peer, (spec,), "awaited" if is_awaited else "submitted", then)

    def _plan_cancel(self, world: World, peer: SimulatedPeer, tasks: tuple[str, ...]) -> None:
        cancel = partial(self._runners.cancel, world, peer, tasks[0])
        world.after(self._rng.randrange(STOPPED_WITHIN_S * SECOND_NS), cancel)
