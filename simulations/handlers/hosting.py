"""Hosts the real handlers of a run at its peers, beside their modelled skills."""

import random
from collections import ChainMap, Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from contextvars import copy_context
from functools import partial
from typing import Any
from unittest.mock import patch

import msgspec

from mesh.agent import Agent
from mesh.agent.context.steps import step_runner_of
from mesh.agent.workflow import scheduler
from mesh.local.errors import TaskFailed
from mesh.local.messages import Ask, Cancel, JobEnd, Keep, Part, Recall, Submit
from mesh.local.options import Backoff
from mesh.runtime.local_server.connection import InsideLink
from protocols.actors import mailboxes
from protocols.chains import verdicts
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.reactions import reactions, share
from protocols.tasks.events import ChildrenAccepted, RunJobs, RunQuote, StopQuote, TasksAccepted
from protocols.tasks.ids import keyed_id
from protocols.tasks.messages import NOTE, Noted
from protocols.tasks.state.failures import is_providers_fault
from simulations.clients.tenants import TenantLoad
from simulations.executor.coroutines import DrivenCoroutine
from simulations.executor.executor import HandlerExecutor, Job
from simulations.executor.hosted_agents import HandlerSkill, HostedAgents
from simulations.executor.services import VirtualServices
from simulations.handlers import chains, counters, limited, plain, subscribers, tenants, workflows
from simulations.handlers.attempt import ATTEMPT, Attempt
from simulations.handlers.coders import coder, coders_at
from simulations.handlers.reactors import reactor
from simulations.handlers.specialists import specialist
from simulations.scenario import Scenario
from simulations.workloads.programs import RACED, encoded
from simulations.workloads.quotes import agents_at
from simulations.world.hosted_skills import Key
from simulations.world.modelled_agents import Workers
from simulations.world.observations import ChildTold, HandlerRaised
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

HANDED_OVER_EVERY, HAND_OVER_NS = 5, 200 * MILLISECOND_NS
"""One job in so many is handed over within this time, if it is a workflow."""


class Handlers:
    """The real handlers of one run, which every peer hosts."""

    def __init__(self, scenario: Scenario, reactor_versions: tuple[str, ...] = ()) -> None:
        """The skills of runs are hosted where there are runs, or clients who call one of them."""
        self._load = load = scenario.runs
        self._deadlock_ns = scenario.actors.deadlock_ms * MILLISECOND_NS or mailboxes.DEADLOCK_NS
        self._agent = agent = Agent("simulated")
        self._hosted: HostedAgents | None = None
        self._reactors = [
            reactor(version, scenario.reactions.orders > 0) for version in reactor_versions
        ]
        self._has_coders = scenario.coders.batches > 0
        self._has_specialists = scenario.quotes.is_any
        self._specialist = partial(specialist, takes_orders=bool(scenario.quotes.orders))
        agent.skill(slots=1, retries=5, timeout=60)(plain.nest)
        if scenario.actors.is_any:
            counters.declare(agent)
        if scenario.tenants != TenantLoad():
            tenants.declare(agent)
        if scenario.topics.batches:
            subscribers.declare(agent)
        if scenario.chains.posts:
            chains.declare(agent)
        if scenario.limits.tasks:
            limited.declare(agent)
        if load.is_any or scenario.homes.clients:
            slots = load.slots
            options: dict[str, Any] = {"slots": slots, "retries": 3, "timeout": 20}
            if load.unavailable:
                options |= {"provider_wait": 600, "backoff": Backoff(1, most=2)}
            agent.workflow(**options)(workflows.flow)
            agent.workflow(**options, strict=True)(workflows.saga)
            agent.skill(slots=slots, retries=2, timeout=20)(plain.crew)
            agent.skill(slots=slots, retries=2, timeout=60)(plain.relay)
            agent.skill(slots=slots, retries=5, timeout=10)(plain.leaf)
            agent.skill(slots=slots, retries=2, timeout=10)(plain.broken)

    def _agents(self, world: World) -> HostedAgents:
        if self._hosted is None:
            hosts = {
                peer.name: [
                    self._agent,
                    *self._reactors,
                    *map(self._specialist, agents_at(at) * self._has_specialists),
                    *map(coder, coders_at(world, at) * self._has_coders),
                ]
                for at, peer in enumerate(world.peers)
            }
            self._hosted = HostedAgents(
                list(hosts), hosts, 0.0,
                lambda: world.now / SECOND_NS, None, None, None, is_bare=True,
            )  # fmt: skip
        return self._hosted

    def skills(self, world: World, peer: SimulatedPeer) -> tuple[HandlerSkill, ...]:
        """Returns the skills that a peer hosts from the start."""
        skills = self._agents(world).skills[peer.name]
        return tuple(each for each in skills if each.agent not in self._reactors)

    def reactions(self, world: World) -> tuple[HandlerSkill, ...]:
        """Returns the skills of all the reactions' versions, which are deployed during the run."""
        skills = self._agents(world).skills[world.peers[0].name]
        return tuple(each for each in skills if each.agent in self._reactors)

    def executor(self, world: World, peer: SimulatedPeer, rng: random.Random) -> "Executors":
        """Creates the executor for all jobs of a peer that has just started."""
        real = ObservedExecutor(self._agents(world), world, peer, random.Random(rng.random()))
        return Executors(Workers(world, peer, rng), real)

    @contextmanager
    def running(self, world: World) -> Iterator[None]:
        """Shorten waits as the scenario says, and unwind what is left at the end.

        With an odd seed, reactions handle a few keys in portions, as they do very many.
        """
        away_s = self._load.patience_ms / 1000 or scheduler.AWAY_S
        with (
            patch.object(scheduler, "AWAY_S", away_s),
            patch.object(workflows, "CLOSING", self._load.closing),
            patch.object(workflows, "UNAVAILABLE", self._load.unavailable),
            patch.object(mailboxes, "DEADLOCK_NS", self._deadlock_ns),
            patch.object(reactions, "AWAY_NS", 2 * reactions.LOST_NS),
            patch.object(verdicts, "AWAY_NS", 2 * reactions.LOST_NS),
            patch.object(share, "SCAN_KEYS", 2 if world.seed % 2 else share.SCAN_KEYS),
            patch.object(share, "NOTED_LIMIT", 1 if world.seed % 2 else share.NOTED_LIMIT),
            closing(self._agents(world)),
        ):
            yield


class Executors:
    """Gives each job of a peer to its modelled agents or to its real handlers."""

    def __init__(self, modelled: Workers, real: HandlerExecutor) -> None:
        self._modelled = modelled
        self._real = real

    @property
    def handlings(self) -> Mapping[Key, object]:
        """The attempts that have not ended."""
        return ChainMap[Key, Any](self._modelled.handlings, self._real.handlings)

    @property
    def services(self) -> VirtualServices:
        """What answers the requests of this peer's clients."""
        return self._real.server.questions

    def execute(self, job: Any) -> None:
        """Takes what the core wants performed. Each side ignores attempts that it does not have."""
        if not isinstance(job, RunJobs):
            self._modelled.execute(job)
            self._real.execute(job)
            return
        for run in job.jobs:
            executor = self._modelled if self._modelled.hosts(run.skill) else self._real
            executor.execute(RunJobs((run,)))

    def hear(self, event: msgspec.Struct) -> None:
        """Takes an event of the core, which only real handlers wait for."""
        self._real.hear(event)


class ObservedExecutor(HandlerExecutor):
    """Tells the checkers which children handlers get, and which errors end them.

    It cuts tracebacks off errors, because their paths would make a run differ between machines.
    """

    def __init__(
        self, agents: HostedAgents, world: World, peer: SimulatedPeer, rng: random.Random
    ) -> None:
        super().__init__(agents, world, peer, rng)
        self._calls: Counter[tuple[str, int, str]] = Counter()
        """How often each attempt has made each call."""

    def execute(self, job: Any) -> None:
        """Carries out a request of the core."""
        if isinstance(job, RunQuote | StopQuote):
            self._world.observe(self._peer, job)
        super().execute(job)

    def _begin(self, job: Job) -> None:
        variables = copy_context()
        variables.run(ATTEMPT.set, Attempt(self._world, self._peer, job.key, self.waits, self._rng))
        variables.run(super()._begin, job)
        if job.skill.is_workflow and job.number % HANDED_OVER_EVERY == 0:
            self.later(self._rng.randrange(HAND_OVER_NS), job, partial(self._hand_over, job))

    def _hand_over(self, job: Job) -> None:
        """Treat a workflow as a worker does that is told to stop."""
        if not job.is_over and (step_runner := step_runner_of(job.context)) is not None:
            self._world.coverage["a workflow is handed over"] += 1
            step_runner.scheduler.hand_over()

    def _end_of(self, job: Job, value: Any, error: BaseException | None) -> JobEnd:
        end = super()._end_of(job, value, error)
        if error is None or job.number < 0:
            return end
        if isinstance(error, TaskFailed):
            self._world.coverage["a handler ends with its child's error"] += 1
        raised = HandlerRaised(*job.key, type(error).__name__, end.error_message)
        self._world.observe(self._peer, raised)
        return msgspec.structs.replace(end, error_message=_without_traceback(end.error_message))

    def asked(
        self, number: int, link: InsideLink, message: Submit | Cancel | Ask | Keep | Recall | Part
    ) -> None:
        """Observes a handler's request to its peer."""
        if isinstance(message, Submit):
            for each in message.inputs:
                self._calls[message.parent, message.attempt, _call(message.skill, each)] += 1
        elif isinstance(message, Keep) and message.kind == NOTE:
            noted = msgspec.msgpack.decode(message.body, type=Noted)
            if "\n" in noted.error_message:
                text = _without_traceback(noted.error_message)
                cut = msgspec.structs.replace(noted, error_message=text)
                message = msgspec.structs.replace(message, body=encoded(cut))
        super().asked(number, link, message)

    def hear(self, event: msgspec.Struct) -> None:
        """Takes an event of the core."""
        if isinstance(event, TasksAccepted | ChildrenAccepted) and event.request:
            self._children_told(event)
        super().hear(event)

    def _children_told(self, event: TasksAccepted | ChildrenAccepted) -> None:
        specs = self._world.requests[event.request]
        parent = (specs[0].parent, specs[0].attempt)
        job = next((job for key, job in self.handlings.items() if key[1:] == parent), None)
        if job is None:
            return
        generation = (msgspec.msgpack.decode(job.run.state) or (0,))[0]
        for given, spec in zip(event.tasks, specs, strict=True):
            # The child of a call of an actor is its stand-in, which is never shared.
            key = "" if given in self._world.turns.calls else spec.key
            child = keyed_id(spec.space, key) if key else given
            call = _call(spec.skill, spec.input)
            told = ChildTold(
                *job.key, generation, spec.place, child, call, spec.fresh, key,
                self._calls[*parent, call], RACED in msgspec.msgpack.decode(spec.input),
                "" if given == child else given,
            )  # fmt: skip
            self._world.observe(self._peer, told)


def _call(skill: str, inputs: msgspec.Raw) -> str:
    given = msgspec.msgpack.decode(inputs)
    return f"{skill} {given.get('counter', '')}{given['index']}"


def _without_traceback(text: str) -> str:
    first, _, rest = text.partition("\n")
    return f"{first}\n{rest.splitlines()[-1]}" if is_providers_fault(text) else first


def ask_some_peer(
    world: World,
    rng: random.Random,
    request: Callable[[VirtualServices], Any],
    then: Callable[[Any, Refused | None], None],
) -> None:
    """Run a request at a random peer's services, and call `then` once with its answer or refusal.

    If no peer runs or that peer dies, the refusal is ``Unavailable``.
    """
    peer, gone = rng.choice(world.homes) if world.homes else None, Refused("Unavailable", "no peer")
    if peer is None or not isinstance(peer.workers, Executors):
        then(None, gone)
        return
    core, services, waiting = peer.core, peer.workers.services, [then]

    def ended(done: DrivenCoroutine) -> None:
        if done.error is not None and not isinstance(done.error, Refused):
            raise done.error
        if waiting:
            waiting.pop()(None if done.error else done.value, done.error)

    def watch() -> None:
        if waiting and peer.core is core:
            world.after(SECOND_NS, watch)
        elif waiting:
            waiting.pop()(None, gone)

    services.run(request(services), ended)
    watch()
