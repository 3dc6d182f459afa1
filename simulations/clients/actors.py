"""Clients that call counter actors, directly and through handlers, and read their logs at last."""

import random
from functools import partial

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.machine import SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.commands import TaskSpec
from protocols.tasks.events import ChildrenSettled
from protocols.tasks.state.task import DONE
from simulations.clients.callers import Callers, Manner
from simulations.clients.runs import RunClients
from simulations.schedule import Share
from simulations.workloads import counters
from simulations.workloads.counters import (
    COUNTERS,
    CallAccepted,
    CallAnswered,
    CounterCall,
    draw_call,
)
from simulations.workloads.programs import encoded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

CANCELLED_WITHIN_NS = 2 * SECOND_NS


class ActorLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many calls of actors are made. The table ``[runs]`` says how many are redriven."""

    calls: int = 0
    """Calls by clients. Some are followed at once by another of the same handler."""
    visits: int = 0
    """Workflows and plain handlers that call actors."""
    cancelled: Share = 0.12
    deadline: Share = 0.06
    budgeted: Share = 0.4
    """Of the visits: those that have a budget."""
    deadlock_ms: int = 6_000
    """A wait for a key is taken for a deadlock after so long; 0: as in production."""

    @property
    def is_any(self) -> bool:
        """Whether there are actors at all."""
        return bool(self.calls or self.visits)


class ActorClients:
    """Makes the calls, and tells the checkers how they are answered."""

    hears = (ChildrenSettled,)

    def __init__(
        self, load: ActorLoad, callers: Callers, runs: RunClients, rng: random.Random
    ) -> None:
        self._load = load
        self._callers = callers
        self._runs = runs
        self._rng = rng
        self._calls: dict[str, CounterCall] = {}

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan all calls."""
        load, rng = self._load, self._rng
        for _ in range(load.calls):
            call = draw_call(rng, depth=rng.choice((0, 0, 1, 2)))
            world.after(rng.randrange(duration_ns), partial(self._call, world, call))
        for _ in range(load.visits):
            world.after(rng.randrange(duration_ns), partial(self._visit, world))
        for index in range(load.calls // 10):
            jot = TaskSpec(counters.JOT, encoded({"counter": COUNTERS[index % 2], "index": index}))
            world.after(rng.randrange(duration_ns), partial(self._submit, world, jot))

    def audit(self, world: World) -> None:
        """Read and clear every counter. All other work must have ended."""
        for counter in COUNTERS:
            self._call(world, CounterCall(counters.AUDIT, counter, counters.SHARED_CALLS, "audit"))

    def _call(self, world: World, call: CounterCall) -> None:
        world.observe(world.peers[0], call)
        self._submit(world, TaskSpec(call.skill, encoded(call.inputs), key=call.key), call)

    def _visit(self, world: World) -> None:
        rng = self._rng
        skill = rng.choice((counters.VISIT, counters.VISIT, counters.PLAIN_VISIT))
        index = rng.getrandbits(48)
        payer = index if rng.random() < self._load.budgeted else 0
        terms = Terms(budget=(counters.budget_of(payer), *[AMOUNT_LIMIT] * 3)) if payer else None
        self._submit(world, TaskSpec(skill, encoded({"index": index, "payer": payer}), terms=terms))

    def _submit(self, world: World, spec: TaskSpec, call: CounterCall | None = None) -> None:
        rng = self._rng
        if not spec.key and rng.random() < self._load.deadline:
            spec = replace(spec, deadline_ms=rng.randint(100, 5_000))
        manners: tuple[Manner, ...] = (
            "submitted",
            "awaited",
            "submitted" if spec.key else "keyless",
        )
        if homes := world.homes:
            then = partial(self._accepted, world, call)
            self._callers.submit(world, rng.choice(homes), (spec,), rng.choice(manners), then)

    def _accepted(
        self, world: World, call: CounterCall | None, peer: SimulatedPeer, tasks: tuple[str, ...]
    ) -> None:
        rng = self._rng
        if call is not None:
            self._calls[tasks[0]] = call
            world.observe(peer, CallAccepted(call))
        if world.is_at_peace:
            return
        if rng.random() < self._load.cancelled:
            cancel = partial(self._runs.cancel, world, peer, tasks[0])
            world.after(rng.randrange(CANCELLED_WITHIN_NS), cancel)
        if call is not None and rng.random() < 0.3:
            again = call if call.key else replace(call, index=rng.getrandbits(48), depth=0)
            world.after(rng.randrange(SECOND_NS // 20), partial(self._call, world, again))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Pass on what clients are told."""
        assert isinstance(event, ChildrenSettled), "it hears nothing else"
        for end in event.settled:
            if (call := self._calls.get(end.task)) is not None:
                result = msgspec.msgpack.decode(end.value) if end.state == DONE else None
                world.observe(peer, CallAnswered(call, result, end.error_kind))

    def finish(self, world: World) -> None:
        """Do nothing, because the checkers judge."""
