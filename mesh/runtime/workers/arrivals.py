"""The attempts that remote workers bring from other peers, until their leaders have answered."""

from collections.abc import Iterable

import msgspec
import trio

from mesh.local.messages import Bring, Brought, JobEnd
from mesh.runtime.driver import CommandSink
from mesh.runtime.workers.attempts import Attempts, WorkerLink
from mesh.runtime.workers.fleet import Fleet
from protocols.quotes import labels_of
from protocols.signals import VECTOR_BYTES_LIMIT, AwaitVector, BoardCopy, Labels
from protocols.tasks.commands import BringJobs, JobsEnded, RefusedJobEnded
from protocols.tasks.events import JobBrought
from protocols.tasks.messages import MOVING, NIL, MovingJob, Outcome
from protocols.tasks.skill_specs import SkillSpec
from protocols.tasks.state.task import LOST

ASK_S, ASKS_LIMIT = 0.2, 50
"""The pause between two requests for an attempt, and how many are made."""
BEHIND_LIMIT = 8
"""For how many of those pauses an attempt waits for its writes to the blackboard to arrive."""
ARRIVALS_LIMIT = 8192


class _Arrival(msgspec.Struct):
    worker: WorkerLink
    message: Bring
    job: MovingJob
    group: Labels
    spec: SkillSpec
    asks: int = 0


class Arrivals:
    """Asks leaders to let remote workers continue, at this peer, attempts begun at another."""

    def __init__(
        self,
        driver: CommandSink,
        attempts: Attempts,
        fleet: Fleet[WorkerLink],
        board: BoardCopy | None,
    ) -> None:
        self._board = board
        self._driver = driver
        self._attempts = attempts
        self._fleet = fleet
        self._open: dict[tuple[str, int], _Arrival] = {}
        self._refused: dict[tuple[WorkerLink, int], MovingJob] = {}
        """The jobs that were told to stop, whose ends will say what they have spent."""
        self._has_some = trio.Event()

    def bring(self, worker: WorkerLink, message: Bring) -> None:
        """Queue a worker's request to continue an attempt here, or refuse it at once.

        It is refused if the worker does not offer the attempt's skill.
        """
        key, skill = (message.task, message.attempt), (message.skill, message.version)
        group = self._fleet.group_for(worker, skill, message.agent)
        try:
            job = msgspec.convert((*key, *skill, labels_of(group, ())), MovingJob)
        except msgspec.ValidationError:
            job = None
        is_too_much = len(self._open) >= ARRIVALS_LIMIT or len(message.seen) > VECTOR_BYTES_LIMIT
        if job is None or group is None or key in self._open or is_too_much:
            worker.connection.send(Brought(job=message.job))
        else:
            spec = self._fleet.spec_for(worker, skill, message.agent)
            self._refused.pop((worker, message.job), None)
            self._open[key] = _Arrival(worker, message, job, group, spec)
            self._has_some.set()

    def ended(self, worker: WorkerLink, ends: Iterable[JobEnd]) -> None:
        """Stop asking leaders to move jobs here that have ended, and report refused ones' costs."""
        spent = {end.job: end.spent for end in ends}
        for key, each in list(self._open.items()):
            if each.worker is worker and each.message.job in spent:
                self._refused[worker, each.message.job] = self._open.pop(key).job
        for number, amounts in spent.items():
            job = self._refused.pop((worker, number), None)
            if job is not None and amounts is not None:
                self._driver.submit(RefusedJobEnded(job, amounts))

    def forget(self, worker: WorkerLink) -> None:
        """Stop asking for the jobs of a worker that has gone."""
        self._open = {key: each for key, each in self._open.items() if each.worker is not worker}
        self._refused = {key: job for key, job in self._refused.items() if key[0] is not worker}

    def has(self, job: int) -> bool:
        """Return whether a job that came from another peer awaits its leader's consent to move."""
        return any(each.message.job == job for each in self._open.values())

    def __bool__(self) -> bool:
        """Return whether any attempt is being asked for, or was refused and has not ended."""
        return bool(self._open or self._refused)

    def decided(self, answer: JobBrought) -> None:
        """Tell a worker whether its attempt may continue here, and register the attempt if so."""
        arrival, run = self._open.pop((answer.task, answer.attempt), None), answer.run
        jobs = []
        if arrival is not None:
            worker, number = arrival.worker, arrival.message.job
            if run is not None and number not in self._attempts.running:
                jobs.append(self._attempts.take(run, number))
                self._attempts.running[number].link, worker.jobs[number] = worker, None
                self._fleet.occupy(worker, (run.skill, run.version), number, arrival.message.agent)
                self._attempts.name_source(worker, jobs)
            elif run is None and len(self._refused) < ARRIVALS_LIMIT:
                self._refused[worker, number] = arrival.job
            worker.connection.send(Brought(job=number, jobs=jobs))
        if run is not None and not jobs:
            lost = Outcome(run.task, run.attempt, LOST, NIL, 0, MOVING, "its worker has gone")
            self._driver.submit(JobsEnded(((run.leader, lost),)))

    async def run(self) -> None:
        """Keep asking the leaders about the undecided attempts, until cancelled."""
        while True:
            if not self._open:
                self._has_some = trio.Event()
                await self._has_some.wait()
                self._ask()
            await trio.sleep(ASK_S)
            self._ask()

    def _ask(self) -> None:
        ready: list[_Arrival] = []
        for key, each in list(self._open.items()):
            each.asks += 1
            is_behind = self._board is not None and not self._board.includes(each.message.seen)
            if each.asks > (BEHIND_LIMIT if is_behind else ASKS_LIMIT):
                self.decided(JobBrought(*key, None))
            elif is_behind:
                self._driver.submit(AwaitVector(each.message.seen))
            else:
                ready.append(each)
        jobs = [(each.job, each.message.ran_ms) for each in ready]
        groups = [each.group for each in ready]
        specs = {(each.spec.name, each.spec.version): each.spec for each in ready}
        self._driver.submit(BringJobs(tuple(jobs), tuple(groups), tuple(specs.values())))
