"""Decides where each of this peer's jobs runs: in a worker process, a remote worker, or the peer.

The table of running attempts is in `attempts`.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import cycle, groupby, islice
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec
import trio

from mesh.agent import Agent
from mesh.agent.vault import name_sources
from mesh.local.messages import (
    Alive,
    Bring,
    Ended,
    Goodbye,
    Health,
    JobEnd,
    LocalJob,
    LocalMessage,
    Log,
    Park,
    Ping,
    Pong,
    Price,
    Progress,
    Refused,
    Register,
    Resize,
    Resume,
    Return,
    Stop,
    Stuck,
    Submit,
    Waiting,
)
from mesh.local.workers.agent_files import split_target
from mesh.local.workers.handler_slot import host_here
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.connection import Link, LocalConnection
from mesh.runtime.log import get_logger
from mesh.runtime.ticks import next_tick
from mesh.runtime.workers.agent_reports import LOOK_S, AgentReports
from mesh.runtime.workers.arrivals import Arrivals
from mesh.runtime.workers.attempts import Attempts, JobId, WorkerLink, stop_status
from mesh.runtime.workers.blocked_workers import BlockedWorkers
from mesh.runtime.workers.fleet import SLOTS_LIMIT, Fleet
from mesh.runtime.workers.forked_worker import ForkedWorker
from mesh.runtime.workers.hosted_skills import (
    GroupKey,
    HostedSkills,
    MeshExcess,
    Offers,
    SkillConflict,
)
from mesh.runtime.workers.inline import InlineHost, InlinePort, SendInside, inline_skills
from mesh.runtime.workers.quote_jobs import QuoteJobs
from mesh.runtime.workers.replacing import Replacements
from mesh.runtime.workers.retiring import Retirements
from mesh.runtime.workers.rival_code import RivalCode
from mesh.runtime.workers.worker_process import WorkerProcess
from protocols import errors
from protocols.hosting import HostingLimit
from protocols.machine import MILLISECOND_NS
from protocols.quotes import is_own
from protocols.signals import BoardCopy, Group
from protocols.tasks.commands import HostSkills
from protocols.tasks.events import (
    JobBrought,
    ResumeJobs,
    ReturnJobs,
    RunJobs,
    RunQuote,
    StopJobs,
    StopQuote,
)
from protocols.tasks.messages import RETURNED
from protocols.tasks.parameters import LEASE_TTL_MS
from protocols.wire import NAME_LIMIT

STOP_GRACE_S = 2.0
"""How long a stopped job may go on before its worker is retired."""


class WorkerHost:
    """Runs one peer's jobs in its worker processes, in remote workers, or in the peer itself.

    Args:
        driver: Takes `HostSkills`, `JobsEnded`, `JobsWaiting`, `JobParked` and `JobProgress`.
        socket: The peer's local socket, to which workers connect.
        logs: The folder for the output of worker processes.
        show: Logs a handler's log line as an event.
        memory: The memory limit in bytes of a worker whose agents state none, or 0 for no limit.
        python: The interpreter for agent files that name none, or "" for the peer's own.
        labels: The labels that the peer has without any agent.
        secrets: The file that says where workers find secrets, or "" for the environment alone.
        name: The peer's name, for inline handlers.
        lease_left_ns: Returns how long an exclusive attempt, given by task and number, may still
            run.
        board: Tells which writes the peer's copy of the blackboard has.
        mesh_excess: Returns which limit of the whole mesh some skills would exceed.
        version: The mesh version, which decides whether inline handlers' results keep their types.
    """

    def __init__(
        self,
        driver: CommandSink,
        *,
        socket: Path,
        logs: Path,
        show: Callable[[dict[str, Any]], None] = lambda event: None,
        stop_grace_s: float = STOP_GRACE_S,
        memory: int = 0,
        python: str = "",
        labels: tuple[str, ...] = (),
        secrets: str = "",
        name: str = "",
        lease_left_ns: Callable[[str, int], int] = lambda task, attempt: 0,
        board: BoardCopy | None = None,
        mesh_excess: MeshExcess = lambda command: "",
    ) -> None:
        name_sources(secrets)
        self._driver = driver
        self._socket = socket
        self._logs = logs
        self._memory = memory
        self._python = python
        self._skills: HostedSkills[WorkerLink] = HostedSkills(labels, mesh_excess)
        self.fleet: Fleet[WorkerLink] = Fleet(mesh_excess)
        self._own = HostSkills((), labels=labels)
        """What this peer hosts without its remote workers."""
        self._declared: HostSkills | None = None
        self.forbidden: dict[str, str] = {}
        """Why each skill of the user's agents that the hosting limit excludes is not offered."""
        self._built_in: set[str] = set()
        self._rivals = RivalCode()
        self._inline_code: set[str] = set()
        self._show = show
        self._processes: list[WorkerProcess] = []
        self._links: dict[LocalConnection, WorkerLink] = {}
        self._waiting: list[LocalJob] = []
        self._nursery: trio.Nursery | None = None
        self._log = get_logger("mesh.workers")
        self._port = InlinePort(self._inline_said, name, labels)
        self._inline = InlineHost(self._ended_inline, self._port)
        self._attempts = Attempts(driver, show, self._forget)
        self._arrivals = Arrivals(driver, self._attempts, self.fleet, board)
        self._quotes = QuoteJobs(driver, show)
        self._reports = AgentReports(driver, self._skills, show, self._declare)
        self._blocked = BlockedWorkers(
            driver, self._skills, self.fleet, self._attempts, self._declare
        )
        self._replacements = Replacements(self, self._skills, self._reports, show)
        self._lease_left_ns = lease_left_ns
        self._retirements = Retirements(
            self._attempts, stop_grace_s, self._replacements.replace_stuck,
            lambda task, attempt: lease_left_ns(task, attempt) > 0,
        )  # fmt: skip

    # What there is to run.

    def add_file(self, target: str, forked: ForkedWorker | None = None) -> WorkerProcess:
        """Add an agent file, whose worker starts now or with `run`, and is `forked` if given."""
        process = self._process(target, python=self._python, forked=forked)
        self._add_process(process)
        return process

    def add_agent(self, agent: Agent, file: str) -> None:
        """Adds an agent that this process has imported, from `file`.

        Its inline skills run here; a worker for the others starts at their first use.
        """
        self._built_in |= {f"{skill.name}@{skill.version}" for skill in agent.skills.values()}
        for skill in self._inline.add(agent):
            self._skills.try_inline([skill.declaration()])
        others = [skill for skill in agent.skills.values() if not skill.inline]
        if others:
            process = self._process(f"{file}:{agent.name}", lazy=True)
            declared = [skill.declaration() for skill in others]
            self._skills.promise(process, agent.name, declared)
            self._add_process(process)
        self._declare()

    async def reload(self, file: str = "") -> list[dict[str, Any]]:
        """Replace the worker processes of agent files by new ones, which load the files afresh.

        Args:
            file: The agent file whose worker is replaced, or "" for all.

        Returns:
            For each file `{"target", "replaced", "error", "kept"}`; see `replacing`.
        """
        wanted = [
            p
            for p in self.processes
            if not p.is_lazy
            and file in ("", str(p.path), str(split_target(p.written)[0].resolve()))
        ]
        return [await self._replacements.replace(process) for process in wanted]

    async def try_file(self, target: str) -> dict[str, Any]:
        """Add an agent file only if it loads and its skills fit. Return a row as `reload` does."""
        # It takes the place of a worker that never ran, so a failure leaves nothing behind.
        return await self._replacements.replace(self._process(target))

    def move(self, socket: Path) -> None:
        """Makes workers that start from now on connect to this peer at another socket."""
        self._socket = socket
        for process in self._processes:
            process.socket = socket

    @property
    def processes(self) -> tuple[WorkerProcess, ...]:
        """The worker processes, including failed ones, but not those retired or on trial."""
        return tuple(p for p in self._processes if not p.is_retired and not p.is_trial)

    def code(self) -> set[str]:
        """Return the digests of the user's agent files, as workers and this peer loaded them."""
        return self._inline_code | {each.code for each in self.processes if not each.is_lazy}

    @property
    def ailing(self) -> list[dict[str, str]]:
        """The agents that cannot work now, and the files whose worker failed, with the reason."""
        failed = [(p.path.name, p.brief_error) for p in self.processes if p.state == "failed"]
        return [{"agent": agent, "reason": why} for agent, why in self._skills.ailing() + failed]

    @property
    def running(self) -> int:
        """How many jobs have not ended."""
        return len(self._attempts.running)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs workers and jobs until cancelled; then all processes are killed."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._inline.run)
            nursery.start_soon(self._retirements.run)
            nursery.start_soon(self._reports.run)
            nursery.start_soon(self._arrivals.run)
            nursery.start_soon(self._look_every_second)
            for process in self._processes:
                nursery.start_soon(self._run_process, process)
            self._declare()
            task_status.started()

    def claim(self, call: Submit) -> None:
        """Reserve a skill for the script that hosts and calls it, if one of its hosts is embedded.

        Raise `Refused` instead if another script here hosts the same name.
        """
        self._rivals.claim(call)

    def with_default_slot(self) -> set[str]:
        """Return the names of the skills that have one slot only because no number was stated."""
        return self._skills.with_default_slot()

    def hosts(self, skill: str, version: str) -> list[LocalConnection]:
        """Returns the connections of the workers that are given the jobs of a skill."""
        if f"{skill}@{version}" in self.forbidden:
            return []
        links = self._skills.links(skill, version) or self.fleet.hosts(skill, version)
        return [link.connection for link in links]

    def hand_over(self) -> None:
        """Have the running workflows suspended after their current steps."""
        for worker in self._links.values():
            runs = [job for job in worker.jobs if self._attempts.running[job].is_workflow]
            if runs and worker.returns:
                worker.connection.send(Return(jobs=runs, hand_over=True))

    # What a replacement needs.

    def start_trial(self, old: WorkerProcess, target: str) -> WorkerProcess:
        """Start a worker process for the agent file `target`, to replace `old` if it registers."""
        process = self._process(target, python="" if old.is_lazy else self._python)
        process.written, process.first_target = old.written, old.first_target
        process.is_trial, process.is_lazy = True, old.is_lazy
        self._add_process(process)
        return process

    def draining(self, target: str) -> list[WorkerProcess]:
        """Returns a file's replaced workers, which are still finishing their jobs."""
        return [p for p in self._processes if p.successor and p.first_target == target]

    def workers_of(self, process: WorkerProcess) -> list[WorkerLink]:
        """Returns the connection of a process, if it has one."""
        return [worker for worker in self._links.values() if worker.process is process]

    @property
    def inline(self) -> set[tuple[str, str]]:
        """Return the names and versions of the skills that run in the peer's own process."""
        return self._inline.hosted

    def skills_changed(self) -> None:
        """Declare the skills to the core, place waiting jobs, and drop replaced failed workers."""
        self._processes = [p for p in self._processes if not p.is_retired or p.state != "failed"]
        self._declare()
        self._place_waiting()

    def _process(self, target: str, **options: Any) -> WorkerProcess:
        return WorkerProcess(
            target,
            socket=self._socket,
            logs=self._logs,
            memory=self._memory,
            crashed=self._crashed,
            **options,
        )

    def _add_process(self, process: WorkerProcess) -> None:
        self._processes.append(process)
        if self._nursery is not None:
            self._nursery.start_soon(self._run_process, process)

    async def _run_process(self, process: WorkerProcess) -> None:
        await process.run()
        self._replacements.ended(process)
        if process.is_retired or process.is_trial:
            self._processes.remove(process)
        # It never can: what waits for it ends, and its skills are withdrawn.
        self._skills.withdraw_promise(process)
        self._declare()
        self._place_waiting()

    def _crashed(self, process: WorkerProcess) -> None:
        """Notes that a worker has ended, and is about to be started again."""
        if self._skills.crashed(process):
            self._declare()
            self._place_waiting()

    def limit_to(self, limit: HostingLimit) -> None:
        """Offer only the skills that this hosting limit allows."""
        self._skills.limit = limit
        self._declare()

    def _report_forbidden(self) -> None:
        reported, found = self.forbidden, self._skills.forbidden()
        self.forbidden = {skill: found[skill] for skill in sorted(found.keys() - self._built_in)}
        for skill, reason in self.forbidden.items():
            if skill not in reported:
                self._log.error("skill-forbidden", skill=skill, error=reason)
                self._show({"event": "agent.skill-forbidden", "skill": skill, "reason": reason})

    def _declare(self) -> None:
        self._report_forbidden()
        if (own := self._skills.changed()) is not None:
            self._own = own
            for worker in self.fleet.displaced_by(own):
                worker.connection.close()  # It is told why when it registers again.
        skills = self.fleet.added_to(self._own)
        if blocked := [key for key in self._blocked.skills() if not self._inline.hosts(*key)]:
            skills = msgspec.structs.replace(skills, blocked=tuple(blocked))
        if self._nursery is not None and skills != self._declared:
            self._declared = skills
            self._driver.submit(skills)
        self._reports.tell()
        self._declare_prices()

    def _declare_prices(self) -> None:
        for prices in self.fleet.changed_prices() if self._declared is not None else ():
            self._driver.submit(prices)

    async def _look_every_second(self) -> None:
        while True:
            await next_tick(LOOK_S)
            self.fleet.expire_prices(trio.current_time())
            self._declare_prices()
            self._blocked.look(self._links.values())

    # Jobs from the core.

    def execute(self, job: msgspec.Struct) -> None:
        """Carry out the core's order to run, stop, return, resume or adopt jobs, or to quote."""
        match job:
            case RunJobs():
                jobs, first = [self._attempts.take(run) for run in job.jobs], job.jobs[0]
                if first.group is None and not any(map(attrgetter("seller"), job.jobs)):
                    self._place(jobs)
                elif first.group is not None and is_own(first.group):
                    group = (first.skill, first.version, first.group)
                    self._spread(jobs, self._skills.links_of(group))
                else:
                    by_seller: dict[tuple[str, bool], list[LocalJob]] = {}
                    for run, taken in zip(job.jobs, jobs, strict=True):
                        by_seller.setdefault((run.seller, run.shuns_restricted), []).append(taken)
                    for (seller, shuns), theirs in by_seller.items():
                        self._place_with_seller(first.group, theirs, seller, shuns)
            case RunQuote():
                owner = self._skills if is_own(job.group) else self.fleet
                group = (job.request.skill, job.request.version, job.group)
                self._quotes.run(job, owner.links_of(group))
            case StopQuote():
                self._quotes.stop(job.number)
            case StopJobs():
                for job_id in job.jobs:
                    self._stop(job_id, job.reason)
            case ReturnJobs():
                self._ask_back(job.jobs)
            case JobBrought():
                self._arrivals.decided(job)
            case ResumeJobs():
                self._resume(job.jobs)
            case _:
                raise AssertionError(f"nobody performs {type(job).__name__}")

    def _place(self, jobs: Iterable[LocalJob], *, have_waited: bool = False) -> None:
        inline: list[LocalJob] = []
        batches: dict[WorkerLink, list[LocalJob]] = {}
        homeless: list[JobEnd] = []
        for job in jobs:
            if self._inline.hosts(job.skill, job.version) and self._skills.may_run_inline(
                (job.skill, job.version), self._attempts.running[job.job].agents
            ):
                inline.append(job)
                continue
            links = self._skills.links(job.skill, job.version)
            if self._own.groups:
                links = [
                    it for it in links if not self._skills.quotes(it, (job.skill, job.version))
                ]
            agents, key = self._attempts.running[job.job].agents, (job.skill, job.version)
            if agents:
                links = [link for link in links if self._skills.agent_at(link, key) in agents]
            if len(links) > 1:
                links = [link for link in links if link.can_replay(job)] or links
            if agents:
                links = [it for it in links if self._skills.agent_at(it, key) == agents[0]] or links
            if links:
                link = links[0] if len(links) == 1 else min(links, key=lambda k: len(k.jobs))
                link.jobs[job.job] = None
                self._attempts.running[job.job].link = link
                batches.setdefault(link, []).append(job)
            elif self._skills.is_promised(job.skill, job.version):
                self._waiting.append(job)
            elif not have_waited:  # The core started it before it heard that its worker had left.
                homeless.append(JobEnd(job=job.job, status=RETURNED))
            else:
                text = f"no worker of this peer has {job.skill}@{job.version} any more"
                homeless.append(
                    JobEnd(job=job.job, status="failed", error_kind="NoWorker", error_message=text)
                )
        if inline:
            self._inline.start(inline)
        for link, batch in batches.items():
            self._attempts.give(link, batch)
        if homeless:
            self._attempts.end(homeless)

    def _place_with_seller(
        self, group: Group, jobs: list[LocalJob], seller: str, shuns: bool
    ) -> None:
        key = (jobs[0].skill, jobs[0].version)
        if group is not None:
            self._place_remotely((*key, group), jobs, seller, shuns)
        elif seller:
            links = [it for name, _, it, _ in self._skills.sellers(key) if it and name == seller]
            for agents, alike in groupby(jobs, lambda job: self._attempts.running[job.job].agents):
                chosen = [it for it in links if (self._skills.agent_at(it, key),) == agents[:1]]
                self._spread(list(alike), chosen or links)
        else:
            self._place(jobs)

    def _place_remotely(
        self, group: GroupKey, jobs: list[LocalJob], seller: str, shuns: bool
    ) -> None:
        by_number = {job.job: job for job in jobs}

        def suits(link: WorkerLink, number: int) -> bool:
            job = by_number[number]
            return link.can_replay(job) and self.fleet.is_selected_by(link, job)

        for agents, alike in groupby(jobs, lambda job: self._attempts.running[job.job].agents):
            batch = list(alike)
            numbers = [job.job for job in batch]
            self._give(batch, self.fleet.place(group, numbers, suits, seller, shuns, agents))

    def _spread(self, jobs: list[LocalJob], links: list[WorkerLink]) -> None:
        links = sorted(links, key=lambda link: len(link.jobs))
        self._give(jobs, list(islice(cycle(links), len(jobs))))

    def _give(self, jobs: list[LocalJob], links: list[WorkerLink]) -> None:
        """Send each job to its worker, or give all of them back if there are no workers."""
        if not links:
            self._attempts.end([JobEnd(job=job.job, status=RETURNED) for job in jobs])
            return
        batches: dict[WorkerLink, list[LocalJob]] = {}
        for job, link in zip(jobs, links, strict=True):
            link.jobs[job.job] = None
            self._attempts.running[job.job].link = link
            batches.setdefault(link, []).append(job)
        for link, batch in batches.items():
            self._attempts.give(link, batch)

    def _place_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        self._place((it for it in waiting if it.job in self._attempts.running), have_waited=True)

    def _stop(self, job_id: JobId, reason: str) -> None:
        number = self._attempts.number_of(job_id)
        if number is None:
            return  # its end is on the way already
        job = self._attempts.running[number]
        job.stopped = reason
        if job.link is not None:
            job.link.connection.send(Stop(jobs=[number], reason=reason))
            self._retirements.stopped(job)
        elif any(waiting.job == number for waiting in self._waiting):
            self._waiting = [waiting for waiting in self._waiting if waiting.job != number]
            self._attempts.end([JobEnd(job=number, status=stop_status(reason))])
        else:
            self._inline.stop(number, reason)

    def _ask_back(self, jobs: Iterable[JobId]) -> None:
        """Has workers give back what they have not begun; what has no worker yet goes at once."""
        wanted: dict[WorkerLink, list[int]] = {}
        for job_id in jobs:
            number = self._attempts.number_of(job_id)
            if number is None:
                continue
            link = self._attempts.running[number].link
            if link is not None and link.returns:
                wanted.setdefault(link, []).append(number)
            elif any(waiting.job == number for waiting in self._waiting):
                self._waiting = [waiting for waiting in self._waiting if waiting.job != number]
                self._attempts.end([JobEnd(job=number, status=RETURNED)])
        for link, numbers in wanted.items():
            link.connection.send(Return(jobs=numbers))

    def _resume(self, jobs: Iterable[JobId]) -> None:
        for job_id in jobs:
            number = self._attempts.number_of(job_id)
            if number is None:
                continue
            link = self._attempts.running[number].link
            if link is not None:
                link.connection.send(Resume(jobs=[number]))
            else:
                self._port.resume(number)

    # From workers.

    def connect_inside(self, send: SendInside) -> None:
        """Give inline handlers the function with which they send requests to this peer."""
        host_here(self._port)
        self._port.connect(send)

    def attempt_of(self, link: Link, number: int) -> tuple[str, int] | None:
        """Return the task and attempt of a job, or None if it is unknown or another worker's.

        For a connection with a token, its guard checks whose job it is.

        Raises:
            Refused: Busy, while the job is still being brought here from another peer.
        """
        if (job := self._attempts.running.get(number)) is None:
            if self._arrivals.has(number):
                raise errors.Refused("Busy", "its attempt is moving here", 100 * MILLISECOND_NS)
            worker = self._links.get(link) if isinstance(link, LocalConnection) else None
            return None if worker is None else worker.abandoned.get(number)
        is_own = not isinstance(link, LocalConnection) or job.link is self._links.get(link, link)
        return job.id[1:] if is_own else None

    def joined(self, link: LocalConnection) -> None:
        """Takes in a worker that has said hello. Its pid tells whether this peer started it."""
        process = next((p for p in self._processes if p.pid and p.pid == link.pid), None)
        worker = self._links[link] = WorkerLink(link, process)
        if worker.is_remote:
            self.fleet.attach(worker, link.name, link.source)
            link.delayed = partial(self._attempts.delay, worker)
            self._attempts.avoid_numbers_of_others()

    def received(self, link: LocalConnection, message: LocalMessage) -> None:
        """Handles a message from a worker."""
        worker = self._links[link]
        worker.missed_beats = 0
        match message:
            case Ended():
                self._attempts.ended_by(worker, message.ends)
                self._quotes.ended(worker, message.ends)
                if self._arrivals:
                    self._arrivals.ended(worker, message.ends)
            case Bring() if worker.is_remote:
                self._arrivals.bring(worker, message)
            case Log() if message.job < 0:
                self._quotes.logged(worker, message)
            case Park() | Progress() | Log():
                if self._attempts.are_of(worker, message.job):
                    if isinstance(message, Park):
                        self.fleet.set_parked(message.job, message.waiting)
                    self._attempts.said(message)
            case Ping():
                link.send(
                    Pong(request=message.request, lease_ms=self._lease_ms(worker, message.job))
                )
            case Waiting():
                self._attempts.wait_at(worker, message.jobs)
                self._blocked.heard(worker, message)
            case Resize():
                self._resize(worker, message)
            case Stuck() | Alive():
                self._retirements.heard(worker, message)
            case Register() if worker.is_too_old(message):
                self._refuse_as_too_old(worker, message.agent)
            case Register() | Price() | Health() | Goodbye() if worker.is_remote:
                self._heard_remote(worker, message)
            case Register():
                self._register(worker, message)
            case Price() | Health():
                if not worker.is_leaving:
                    self._reports.heard(worker, message)
            case Goodbye():
                self._skills.remove(worker)
                self._rivals.remove(worker)
                self._declare()
            case _:
                self._log.warning("worker-message-ignored", kind=type(message).__name__)

    def _lease_ms(self, worker: WorkerLink, number: int) -> int:
        if not self._attempts.are_of(worker, number):
            return 0
        left_ms = self._lease_left_ns(*self._attempts.running[number].id[1:]) // MILLISECOND_NS
        return left_ms if 0 < left_ms <= LEASE_TTL_MS else 0  # One that has ended has no limit.

    def _resize(self, worker: WorkerLink, message: Resize) -> None:
        owner = self.fleet if worker.is_remote else self._skills
        slots = min(max(message.slots, 1), SLOTS_LIMIT)
        owner.resize(worker, (message.skill, message.version), message.agent, slots)
        self._declare()

    def left(self, link: LocalConnection) -> None:
        """Forget a worker that has disconnected, and end the jobs that it was running."""
        worker = self._links.pop(link)
        self._blocked.left(worker)
        self._skills.remove(worker)
        self._rivals.remove(worker)
        self._reports.left(worker)
        if worker.is_remote:
            self.fleet.detach(worker)
            self._arrivals.forget(worker)
        if worker.is_remote or worker.is_embedded:
            self._declare()  # Its slots go first, so that they are not filled again.
        self._quotes.left(worker)
        self._attempts.lost_with(worker)
        self._declare()

    def _heard_remote(
        self, worker: WorkerLink, message: Register | Price | Health | Goodbye
    ) -> None:
        if isinstance(message, Goodbye):
            worker.is_leaving = True
            self.fleet.drain(worker)
            if worker.returns and worker.jobs:
                worker.connection.send(Return(jobs=list(worker.jobs)))
        elif isinstance(message, Register):
            worker.registered(message)
            try:
                self.fleet.register(worker, message, self._own)
            except errors.Refused as error:
                self._log.error("worker-refused", name=worker.connection.name, error=error.message)
                worker.connection.send(Refused(request=0, kind=error.kind, message=error.message))
            else:
                if message.more:
                    return
        elif not self.fleet.report(worker, message, trio.current_time()):
            return
        self._declare()

    def _register(self, worker: WorkerLink, message: Register) -> None:
        self._skills.label(worker, worker.process, message.agent, message.labels)
        worker.memory.append(message.memory)
        self._reports.registered(worker, message)
        worker.registered(message)
        try:
            self._rivals.add(worker, message)
        except errors.Refused as error:
            worker.connection.send(Refused(request=0, kind=error.kind, message=error.message))
            return
        if worker.process is not None:
            worker.process.code = message.code
            worker.process.limit_memory(worker.memory)
            if self._replacements.registered(worker, worker.process, message):
                return
        worker.offers.append((message.agent, message.skills))
        if not message.more:
            offers, worker.offers = worker.offers, []
            self._take_agents(worker, offers)

    def _take_agents(self, worker: WorkerLink, offers: Offers) -> None:
        """Host all agents of a worker in one step, so that the mesh is told only once."""
        process, nursery = worker.process, self._nursery
        try:
            self._skills.check_room(offers, process)
        except SkillConflict as error:
            self._refuse(worker, offers[-1][0], error)
            if process is not None:
                process.is_refused = True
            return
        if process is None or nursery is None:
            self._host(worker, offers)
            return
        others = [(agent, [it for it in skills if not it.inline]) for agent, skills in offers]
        inline = [(agent, [it for it in skills if it.inline]) for agent, skills in offers]
        self._host(worker, others)
        if inline := [(agent, skills) for agent, skills in inline if skills]:
            nursery.start_soon(self._take_inline, worker, process, inline)
        else:
            process.ready()

    def _host(self, worker: WorkerLink, offers: Offers) -> None:
        if worker.connection.closed:
            return
        for agent, skills in offers:
            try:
                self._skills.add(worker, worker.process, agent, skills)
            except SkillConflict as error:
                self._refuse(worker, agent, error)
                break
        self._declare()
        self._place_waiting()

    def _refuse_as_too_old(self, worker: WorkerLink, agent: str) -> None:
        text = (
            f"the worker of the agent {agent[:NAME_LIMIT]} runs release 0.7 or older, and this "
            "peer needs 0.8 or newer: upgrade stigmesh where the worker runs, and start it again"
        )
        self._log.error("worker-refused", name=worker.connection.name, error=text)
        if worker.process is not None:
            worker.process.is_refused = True
        worker.connection.send(Refused(request=0, kind="ProtocolMismatch", message=text))

    def _refuse(self, worker: WorkerLink, agent: str, error: SkillConflict) -> None:
        self._log.error("skill-conflict", agent=agent, error=str(error))
        worker.connection.send(Refused(request=0, kind="SkillConflict", message=str(error)))

    async def _take_inline(
        self, worker: WorkerLink, process: WorkerProcess, offers: Offers
    ) -> None:
        """Imports an agent's file here for its inline skills; failing that, workers run them."""
        for agent, skills in offers:
            if all(self._inline.hosts(skill.name, skill.version) for skill in skills):
                continue
            found = await inline_skills(process.target, agent, skills)
            if found is None or not self._skills.try_inline(skills, agent):
                self._host(worker, [(agent, skills)])
            else:
                self._inline.add(found)
                self._inline_code.add(process.code)
                self._declare()
        process.ready()

    # Ends and words of jobs.

    def _forget(self, number: int) -> None:
        self._port.forget(number)
        self.fleet.end(number)

    def _ended_inline(self, ends: list[JobEnd]) -> None:
        self._attempts.end(ends)
        self._driver.flush()

    def _inline_said(self, message: Park | Progress | Log) -> None:
        if message.job in self._attempts.running:
            self._attempts.said(message)
