"""Three agents with one skill and no bids, and the checks of what becomes of its tasks.

One fails at once, one is slow and healthy, and one is mostly at a usage limit. The seed decides
whether every peer has all three or the broken one is apart, and whether they are the peers' own or
remote workers. A few inputs fail at every agent.

Invariants:
    rival-is-reached: no task becomes a dead letter after failing only at the broken agent, unless
        its leader has known no host of the healthy one.
    limit-is-free: no task ends with the error of a usage limit.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from mesh.agent import Agent, Context
from mesh.agent.outcome import UsageLimit
from mesh.local.messages import Register
from mesh.runtime.workers.fleet import Fleet
from mesh.runtime.workers.hosted_skills import skill_spec
from protocols.tasks.commands import HostSkills, TaskSpec
from protocols.tasks.events import AttemptsStarted, TasksSettled
from simulations.clients.callers import Callers, Manner
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads.coders import SKILL, CoderLoad
from simulations.workloads.programs import encoded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

BROKEN, HEALTHY, LIMITED = "broken", "healthy", "limited"
HOPELESS_EVERY = 12
BATCH_MOST = 8


class Repaired(msgspec.Struct, frozen=True):
    """An agent has begun to work on a task."""

    task: str
    agent: str


def coder(name: str) -> Agent:
    """Return the agent of this name."""
    agent = Agent(name)

    @agent.skill(name=SKILL, slots=1, timeout=30)
    async def repair(ctx: Context, index: int) -> Any:
        attempt = ATTEMPT.get()
        if name == LIMITED and attempt.rng.random() < 0.7:
            attempt.cover("an agent meets its usage limit")
            raise UsageLimit("it has no tokens left", attempt.rng.choice((0.5, 3)))
        attempt.observe(Repaired(ctx.task, name))
        if name == BROKEN or index % HOPELESS_EVERY == 0:
            attempt.fail()
        await attempt.work(attempt.rng.randint(300, 1500))
        return {"index": index, "by": SKILL}

    return agent


def coders_at(world: World, position: int) -> tuple[str, ...]:
    """Return the agents of the peer at a position."""
    if world.seed % 2:
        return BROKEN, LIMITED, HEALTHY
    return (LIMITED, HEALTHY) if position % 2 else (BROKEN,)


class Coders:
    """Submits the tasks, and judges their ends."""

    hears = (Repaired, AttemptsStarted, TasksSettled)

    def __init__(self, load: CoderLoad, callers: Callers, rng: random.Random) -> None:
        self._load = load
        self._callers = callers
        self._rng = rng
        self._spec = skill_spec(coder(HEALTHY).skills[SKILL, "1"].declaration())
        self._tried_by: dict[str, set[str]] = {}
        self._excused: set[str] = set()

    def prepare(self, world: World) -> None:
        """Make the agents remote workers of their peers, if the seed says so."""
        for at, peer in enumerate(world.peers if self._load.batches and world.seed % 4 > 1 else ()):
            peer.with_remote_workers = _as_remote(coders_at(world, at))

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the batches, with every strategy."""
        rng = self._rng
        for _ in range(self._load.batches):
            first = rng.getrandbits(40)
            strategy = rng.choice(("auction", "auction", "least_loaded", "board"))
            specs = tuple(
                TaskSpec(SKILL, encoded({"index": index}), strategy=strategy)
                for index in range(first, first + rng.randint(1, BATCH_MOST))
            )
            world.after(rng.randrange(duration_ns), partial(self._submit, world, specs))

    def _submit(self, world: World, specs: tuple[TaskSpec, ...]) -> None:
        if homes := world.homes:
            manners: tuple[Manner, ...] = ("submitted", "awaited")
            self._callers.submit(world, self._rng.choice(homes), specs, self._rng.choice(manners))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow who has had each task, and check the invariants when it ends."""
        if isinstance(event, Repaired):
            self._tried_by.setdefault(event.task, set()).add(event.agent)
        elif isinstance(event, AttemptsStarted) and event.skill == SKILL:
            world.coverage["a last attempt shuns an agent"] += event.lot.startswith("other-than:")
            if not self._knows_healthy_host(world, peer):
                self._excused.update([key.task for key in event.attempts])
        elif isinstance(event, TasksSettled):
            for end in event.settled:
                if "no tokens left" in end.error_message:
                    raise Violation(f"limit-is-free: {end.task} is {end.state}")
                is_wasted = end.state == "dead" and self._tried_by.get(end.task) == {BROKEN}
                if is_wasted and end.task not in self._excused:
                    raise Violation(f"rival-is-reached: {end.task} died at the broken agent")

    def _knows_healthy_host(self, world: World, leader: SimulatedPeer) -> bool:
        hosts = () if leader.core is None else leader.core.tasks.healthy_hosts(self._spec)
        known = [at for at, it in enumerate(world.peers) if it.peer in hosts or it is leader]
        return any(HEALTHY in coders_at(world, at) for at in known)

    def finish(self, world: World) -> None:
        """Do nothing, because other checkers see to it that every task ends."""


def _as_remote(names: tuple[str, ...]) -> Callable[[HostSkills], HostSkills]:
    """Return what declares a peer's skills with these agents at remote workers instead."""
    fleet: Fleet[str] = Fleet()
    for name in names:
        declared = coder(name).skills[SKILL, "1"].declaration()
        fleet.attach(name, name)
        fleet.register(name, Register(agent=name, skills=[declared]), HostSkills(()))

    def with_workers(own: HostSkills) -> HostSkills:
        skills = tuple([each for each in own.skills if each[0].name != SKILL])
        agents = tuple([each for each in own.agents if each.skill != SKILL])
        return fleet.added_to(msgspec.structs.replace(own, skills=skills, agents=agents))

    return with_workers
