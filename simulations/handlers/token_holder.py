"""The holder of a worker token, whose workers feed false results to honest electors."""

from collections.abc import Sequence
from typing import Any

import msgspec

from mesh.local.messages import Price, Register, SkillDeclaration, SkillPrice
from mesh.runtime.workers.fleet import Fleet
from protocols.quotes import is_own
from protocols.sources import of_token
from protocols.tasks.commands import HostSkills, JobsEnded, JobsGiven
from protocols.tasks.events import RunJob, RunJobs
from protocols.tasks.messages import NIL, RETURNED, Outcome
from protocols.wire import encode
from simulations.world.observations import JobFinished, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World


class TokenHolder:
    """Attaches workers with one token to a peer's production `Fleet`. They bid least, and lie."""

    def __init__(
        self,
        world: World,
        peer: SimulatedPeer,
        skills: Sequence[SkillDeclaration],
        lie: object,
        *,
        workers: int,
        is_restricted: bool,
    ) -> None:
        executor: Any = peer.workers
        self._world, self._peer, self._lie = world, peer, msgspec.Raw(encode(lie))
        self._source = of_token("partner", is_restricted=is_restricted)
        self._fleet: Fleet[int] = Fleet()
        self._own_agents, executor.execute = executor.execute, self._execute
        self.lies = 0
        for link in range(workers):
            self._fleet.attach(link, f"worker-{link}", self._source)
            self._fleet.register(link, Register(agent="partner", skills=[*skills]), HostSkills(()))
            prices = [SkillPrice(name=it.name, version=it.version, duration_us=1) for it in skills]
            self._fleet.report(link, Price(agent="partner", prices=prices, valid_ms=0), 0)
        peer.with_remote_workers = self._fleet.added_to
        peer.host()
        for command in self._fleet.changed_prices():
            peer.submit(command)

    def _execute(self, job: Any) -> None:
        if not isinstance(job, RunJobs) or is_own(job.jobs[0].group):
            self._own_agents(job)
            return
        for run in job.jobs:
            self._world.at(self._world.now, self._answer, run)

    def _answer(self, run: RunJob) -> None:
        key = (run.leader, run.task, run.attempt)
        self._world.observe(self._peer, JobHanded(*key, run.skill, run.fencing_token))
        group = (run.skill, run.version, run.group or ())
        end = Outcome(run.task, run.attempt, RETURNED, NIL, 0)
        if self._fleet.place(group, (0,), seller=run.seller, shuns_restricted=run.shuns_restricted):
            self._fleet.end(0)
            self.lies += 1
            self._peer.submit(JobsGiven((key,), self._source))
            end = Outcome(run.task, run.attempt, "ok", self._lie, 1)
        self._world.observe(self._peer, JobFinished(*key, end.status))
        self._peer.submit(JobsEnded(((run.leader, end),)))
