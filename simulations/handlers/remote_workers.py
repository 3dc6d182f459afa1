"""Remote workers that come and go, attached to the peers' production `Fleet`.

Their handlers are modelled, and their links have no delay.

Invariants:
    adopted-again: a worker that was cut off may go on with its attempt, unless a later one has been
        sent or the task has ended. A leader that has changed meanwhile may not have told of that.
    workers-leave-nothing: once all workers have left, no peer has a record of one or of its slots.
"""

import random
from collections.abc import Mapping
from functools import partial
from typing import Any

import msgspec

from mesh.local.messages import Health, Price, Register, SkillDeclaration, SkillPrice
from mesh.runtime.workers.fleet import Fleet
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.events import LeadershipStarted
from protocols.quotes import is_own
from protocols.tasks.commands import BringJobs, HostSkills, JobsEnded
from protocols.tasks.events import AttemptsStarted, JobBrought, RunJob, RunJobs, TasksSettled
from protocols.tasks.messages import NIL, RETURNED, MovingJob, Outcome
from protocols.tasks.state.task import LOST
from simulations.clients.fleet import LABEL_SETS, SKILL
from simulations.scenario import Scenario
from simulations.world.hosted_skills import Executor, Key
from simulations.world.modelled_agents import ModelledSkill, Workers
from simulations.world.observations import PeerStopped
from simulations.world.peer import SimulatedPeer
from simulations.world.world import MakeExecutor, Violation, World

SCHEMA = '{"x-mesh": {"wait_for_workers": true}}'
DIAL_NS = 200 * MILLISECOND_NS
OUTAGE_MOST_NS = 3 * SECOND_NS
DRAIN_NS = 2 * SECOND_NS
ASKS = 45
COSTS = (0, 0, 10_000, 50_000)


class _Worker(Workers):
    """The handlers of one remote worker, for as long as it is attached to one peer."""

    def __init__(
        self, world: World, host: "_Host", skill: ModelledSkill, rng: random.Random
    ) -> None:
        super().__init__(world, host.peer, rng)
        self._skills = {skill.name: skill}
        self.host = host
        self.inputs: dict[str, msgspec.Raw] = {}
        """Those of the attempts that it has brought along."""

    def _say(self, command: msgspec.Struct) -> None:
        assert isinstance(command, JobsEnded), "modelled handlers say nothing else"
        for leader, end in command.ends:
            self.host.fleet.end(self.host.numbers.pop((leader, end.task, end.attempt), 0))
        super()._say(command)

    def go_on(self, run: RunJob) -> None:
        """Continue an attempt that it has brought along. What is left of it is drawn anew."""
        self._take(run, is_brought=True)

    def vanish(self) -> None:
        """Lose all its attempts."""
        self._all_end(LOST)


class _Host:
    """Executes the jobs of one running peer, at its own agents or at its remote workers."""

    def __init__(
        self, world: World, peer: SimulatedPeer, own: Executor, owed: dict[str, int]
    ) -> None:
        self._owed = owed
        self._world = world
        self._own = own
        self._count = 0
        self.peer = peer
        self.fleet: Fleet[_Worker] = Fleet()
        self.workers: list[_Worker] = []
        self.numbers: dict[Key, int] = {}
        self._brought: dict[tuple[str, int], tuple[_Worker, MovingJob]] = {}
        peer.with_remote_workers = self.fleet.added_to

    @property
    def handlings(self) -> Mapping[Key, object]:
        return {k: v for each in (self._own, *self.workers) for k, v in each.handlings.items()}

    def hear(self, event: msgspec.Struct) -> None:
        self._own.hear(event)

    def execute(self, job: Any) -> None:
        if isinstance(job, JobBrought):
            self._decided(job)
        elif not isinstance(job, RunJobs):
            for each in (self._own, *self.workers):
                each.execute(job)
        elif (group := job.jobs[0].group) is None or is_own(group):
            self._own.execute(job)
        else:
            for run in job.jobs:
                self._place(run, group)

    def bring(self, worker: _Worker, runs: list[RunJob]) -> None:
        for run in runs:
            job = MovingJob(run.task, run.attempt, run.skill, run.version, run.group or ())
            self._brought[run.task, run.attempt] = (worker, job)
            worker.inputs[run.task] = run.input
        if runs:
            self._ask(worker, ASKS)

    def _ask(self, worker: _Worker, times: int) -> None:
        if not times or worker not in self.workers:
            self._brought = {key: it for key, it in self._brought.items() if it[0] is not worker}
        if self.peer.is_running:
            jobs = tuple([(job, 0) for _, job in self._brought.values()])
            specs = [self.fleet.spec_for(each, (SKILL, "1"), "") for each in self.workers[:1]]
            self._tell(BringJobs(jobs, specs=tuple(specs)))
        if any(each is worker for each, _ in self._brought.values()):
            self._world.after(DIAL_NS, partial(self._ask, worker, times - 1))
        elif worker in self.workers and self.fleet.report(worker, Health(agent=SKILL), 0):
            self._declare_when_running()

    def _declare_when_running(self) -> None:
        if self.peer.workers is self and self.peer.is_running:
            self.declare()
        elif self.peer.workers is self:
            self._world.after(DIAL_NS, self._declare_when_running)

    def _decided(self, answer: JobBrought) -> None:
        worker, _ = self._brought.pop((answer.task, answer.attempt), (None, None))
        is_owed = self._owed.get(answer.task) == answer.attempt
        if (run := answer.run) is None:
            if is_owed:
                raise Violation(f"adopted-again: {answer.task}/{answer.attempt} is refused")
            self._world.coverage["an attempt that a worker brings is superseded"] += 1
        elif worker is None or worker not in self.workers:
            end = Outcome(run.task, run.attempt, LOST, NIL, 0)
            self._world.after(0, partial(self._tell, JobsEnded(((run.leader, end),))))
        else:
            self._world.coverage["an attempt outlives its peer"] += not is_owed
            self._world.coverage["an attempt outlasts an outage"] += is_owed
            self._owed.pop(run.task, None)
            self._count += 1
            self.numbers[run.leader, run.task, run.attempt] = self._count
            self.fleet.occupy(worker, (run.skill, run.version), self._count)
            worker.go_on(msgspec.structs.replace(run, input=worker.inputs[run.task]))

    def _place(self, run: RunJob, group: tuple[str, ...]) -> None:
        self._count += 1
        key = (run.skill, run.version, group)
        if chosen := self.fleet.place(key, (self._count,), seller=run.seller, agents=run.agents):
            self.numbers[run.leader, run.task, run.attempt] = self._count
            chosen[0].execute(RunJobs((run,)))
        else:
            end = Outcome(run.task, run.attempt, RETURNED, NIL, 0)
            self._world.after(0, partial(self._tell, JobsEnded(((run.leader, end),))))

    def _tell(self, command: msgspec.Struct) -> None:
        if self.peer.workers is self:
            self.peer.submit(command)

    def declare(self) -> None:
        self.peer.host()
        for prices in self.fleet.changed_prices():
            self._tell(prices)


class RemoteWorkers:
    """Keeps a scenario's number of workers attached, and replaces them."""

    hears = (PeerStopped, AttemptsStarted, TasksSettled, LeadershipStarted)

    def __init__(self, scenario: Scenario, own: MakeExecutor, rng: random.Random) -> None:
        self._load = scenario.workers
        self._skill = ModelledSkill(SKILL, self._load.slots, behaviour=scenario.behaviour)
        self._own = own
        self._rng = rng
        self._running: dict[int, list[RunJob]] = {}
        """The attempts of the workers that are between two peers."""
        self._owed: dict[str, int] = {}
        """By task, the attempt that has to be adopted again when its worker is back."""
        self._latest: dict[str, int] = {}
        """The last attempt of each open task that was sent since the last change of leaders."""
        self._attached: dict[int, _Worker] = {}
        """The workers by their place in the fleet, which decides their labels."""

    def executor(self, world: World, peer: SimulatedPeer, rng: random.Random) -> Executor:
        """Return what executes all the jobs of a peer that has just started."""
        own = self._own(world, peer, rng)
        return _Host(world, peer, own, self._owed) if self._load.count else own

    def start(self, world: World) -> None:
        """Start all workers."""
        for place in range(self._load.count):
            self._attach_within(world, place, SECOND_NS)

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the replacements and the outages."""
        load, rng = self._load, self._rng
        for _ in range(round(load.count * load.replaced * duration_ns / (60 * SECOND_NS))):
            place, drains = rng.randrange(load.count), rng.random() < load.drained
            replace = partial(self._replace, world, place, drains, 0)
            world.after(rng.randrange(duration_ns), replace)
        for _ in range(load.outages):
            at, away_ns = rng.randrange(duration_ns), rng.randrange(OUTAGE_MOST_NS)
            for place in range(load.count):
                world.after(at, partial(self._replace, world, place, False, away_ns))
        for _ in range(load.cuts):
            at = rng.randrange(duration_ns)
            for place in range(load.count):
                world.after(at, partial(self._cut_off, world, place, rng.randrange(OUTAGE_MOST_NS)))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the attempts that can be adopted again, and move the workers of a stopped peer."""
        match event:
            case AttemptsStarted():
                for key in event.attempts if event.skill == SKILL else ():
                    self._latest[key.task] = key.attempt
                    self._owed.pop(key.task, None)
            case TasksSettled():
                for each in event.settled:
                    self._latest.pop(each.task, None)
                    self._owed.pop(each.task, None)
            case _:
                self._latest.clear()
                self._owed.clear()
                if isinstance(event, PeerStopped):
                    self._move_away(world, peer)

    def _cut_off(self, world: World, place: int, away_ns: int) -> None:
        worker = self._attached.get(place)
        if worker is not None and worker.host.peer.is_running:
            runs = self._running[place] = [it.job for it in worker.handlings.values()]
            latest = [it for it in runs if self._latest.get(it.task) == it.attempt]
            self._owed |= {it.task: it.attempt for it in latest}
            self._replace(world, place, False, away_ns)

    def _move_away(self, world: World, peer: SimulatedPeer) -> None:
        for place in [place for place, each in self._attached.items() if each.host.peer is peer]:
            self._running[place] = [it.job for it in self._attached.pop(place).handlings.values()]
            world.coverage["a worker moves to another peer"] += 1
            self._attach_within(world, place, DIAL_NS)

    def _attach_within(self, world: World, place: int, most_ns: int) -> None:
        world.after(self._rng.randint(1, most_ns), partial(self._attach, world, place))

    def _attach(self, world: World, place: int) -> None:
        rng, skill = self._rng, self._skill
        host = rng.choice(world.homes).workers if world.homes else None
        if not isinstance(host, _Host):
            self._attach_within(world, place, DIAL_NS)
            return
        worker = self._attached[place] = _Worker(world, host, skill, rng)
        worker.labels = labels = LABEL_SETS[place % len(LABEL_SETS)]
        declared = SkillDeclaration(
            name=SKILL, input_schema=SCHEMA, output_schema=skill.spec().output_schema.decode(),
            slots=skill.slots, retries=skill.retries, timeout_ms=skill.timeout_ms,
        )  # fmt: skip
        host.workers.append(worker)
        host.fleet.attach(worker, f"worker-{rng.getrandbits(32):x}")
        if self._running.get(place):  # As its supervisor does, until the attempts have arrived.
            host.fleet.report(worker, Health(agent=SKILL, sick="returning"), 0)
        registration = Register(agent=SKILL, skills=[declared], labels=list(labels))
        host.fleet.register(worker, registration, HostSkills(()))
        price = SkillPrice(name=SKILL, cost=rng.choice(COSTS))
        host.fleet.report(worker, Price(agent=SKILL, prices=[price], valid_ms=0), 0)
        host.declare()
        host.bring(worker, self._running.pop(place, []))

    def _replace(self, world: World, place: int, drains: bool, away_ns: int) -> None:
        worker = self._attached.get(place)
        if worker is None or not worker.host.peer.is_running:
            return
        del self._attached[place]
        world.coverage["a worker is replaced"] += 1
        world.after(away_ns, partial(self._attach_within, world, place, DIAL_NS))
        if drains:
            worker.host.fleet.drain(worker)
            worker.host.declare()
        world.after(drains * DRAIN_NS, partial(self._detach, world, worker))

    def _detach(self, world: World, worker: _Worker) -> None:
        host = worker.host
        if host.peer.workers is not host:
            return
        if not host.peer.is_running:
            world.at(host.peer.paused_until, self._detach, world, worker)
            return
        host.workers.remove(worker)
        host.fleet.detach(worker)
        host.declare()
        if worker.handlings and host.peer.workers is host:
            world.coverage["a worker is lost with its attempts"] += 1
            worker.vanish()

    def finish(self, world: World) -> None:
        """Let all workers leave, and check the invariant."""
        while self._attached:
            self._detach(world, self._attached.popitem()[1])
        for peer in world.honest:
            if peer.core is not None and isinstance(peer.workers, _Host):
                given = ("_mesh_excess", "_version")  # Its constructor's arguments are no tables.
                fleet = vars(peer.workers.fleet)
                left = [table for table, rows in fleet.items() if rows and table not in given]
                left += ["slots" for each in peer.core.tasks.occupancy if each.skill == SKILL]
                if left:
                    raise Violation(f"workers-leave-nothing: {peer.name} still has {left}")
