"""A worker process: runs the skills of agent files for one peer.

Threads: the reader takes messages off the socket and hands jobs out (`inbox`); plain
handlers run in threads of their skill (`threads`); coroutines run on the loop
in the main thread (`coroutines`), where also children are awaited. If there are only
coroutines, the loop also does the reading. The process ends with its peer's socket.

It is written for anyio, so that handlers may want asyncio or trio. A coroutine function
does not tell which, so all agents of one file say so, and share a loop.
"""

import contextlib
import importlib.util
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from functools import partial
from itertools import chain, count
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from mesh.agent.context.context import Context
from mesh.agent.declaration.agent import Agent, Loop, Skill
from mesh.agent.jobs import leaked_threads
from mesh.agent.jobs.running import IN_WORKER, PREPARE
from mesh.agent.masking.egress import checked
from mesh.agent.outcome import Cancelled
from mesh.agent.process import interpreter, lifetime
from mesh.agent.process.bid_health_polling import BidHealthPolling
from mesh.agent.process.blocked_loop import BlockedLoop
from mesh.agent.process.blocked_replays import BlockedReplays
from mesh.agent.process.code_digest import code_digest, handler_checksum
from mesh.agent.process.coroutine_handlers import CoroutineRunner
from mesh.agent.process.inbox import Inbox
from mesh.agent.process.loading import load_agents
from mesh.agent.process.loop import LoopHost
from mesh.agent.process.outbox import ObservedSender, Sender
from mesh.agent.process.thread_handlers import SHORT_US, ThreadRunner
from mesh.agent.records.step_records import ASK, AWAIT, CALL, RECEIVE, SLEEP
from mesh.agent.vault import vault
from mesh.local.errors import too_old
from mesh.local.messages import (
    HISTORY_VERSION,
    Accepted,
    Alive,
    Answer,
    Goodbye,
    Hello,
    JobEnd,
    Keep,
    Kept,
    LocalJob,
    LocalMessage,
    Overdue,
    Ping,
    Pong,
    Refused,
    Register,
    Replay,
    Resume,
    Return,
    Run,
    Settled,
    SkillDeclaration,
    Stop,
    Waiting,
    Welcome,
)
from mesh.local.workers.agent_files import BadAgentFile, split_target
from mesh.local.workers.dev_channel import dev_setup
from mesh.local.workers.handler_slot import JOB, Refuse
from mesh.local.workers.worker_command import EXIT_BAD_AGENT, EXIT_REFUSED, INHERITED

if TYPE_CHECKING:
    # These import anyio, which a process whose handlers never wait for the mesh does without.
    from mesh.agent.jobs.children import Children
    from mesh.agent.jobs.parking import Parking

T = TypeVar("T")
Runner = ThreadRunner | CoroutineRunner

LATE_QUOTES_LIMIT = 128
LEFT = 1
"""The number of the ping that follows a worker's goodbye. No job arrives after its answer."""
WAITING_S = 1.0
"""A coroutine job is reported to the peer, this often, once it has waited at least this long."""


class Worker:
    """One connection to a peer, and the agents behind it."""

    is_embedded = False

    def __init__(
        self,
        sock: socket.socket,
        agents: list[Agent],
        loop: Loop | LoopHost,
        *,
        may_inline: bool = True,
        code: str = "",
        observe: Callable[[object], None] | None = None,
    ) -> None:
        self._observe = observe
        self._may_inline = may_inline
        self._code = code
        self._agents = agents
        self._descriptor = sock.fileno()
        self._inbox = Inbox(sock, self._receive, self._end)
        self._outbox = Sender(sock) if observe is None else ObservedSender(sock, observe)
        slots = sum(it.slots for each in agents for it in each.skills.values())
        self._loop = loop if isinstance(loop, LoopHost) else LoopHost(loop, slots)
        self.ended = threading.Event()
        self._children: Children | None = None
        self._flush_posted = False
        self._draining = False
        self._runners: dict[tuple[str, str], Runner] = {}
        self._quoting: dict[tuple[str, str, str], tuple[Runner, Runner]] = {}
        """By skill, version and agent, the runners of a skill and of its quote handler."""
        self._late_quotes: set[int] = set()
        self._runner_of: dict[int, Runner] = {}
        self._on_loop: dict[int, LocalJob] = {}
        self._parkings: dict[int, Parking] = {}
        self._scopes: dict[int, list[Any]] = {}
        self._need_loop: list[int] = []
        """The jobs whose threads are waiting for the event loop."""
        self._overdue: Overdue | None = None
        """The message that the loop has yet to answer."""
        self._may_ask_to_retire = False
        self._lease_pings: dict[int, tuple[int, Callable[[float], None]]] = {}
        """By the number of an unanswered ping, its job and who takes the answer."""
        self._lease_numbers = count(-1, -1)
        self.peer = ""
        self.labels = tuple(sorted({label for agent in agents for label in agent.labels}))
        for agent in agents:
            for key, skill in agent.skills.items():
                runner = self._runners[key] = self._runner(skill)
                if skill.quote is not None:
                    self._quoting[*key, agent.name] = (runner, self._runner(skill.quote))

    def _runner(self, skill: Skill) -> Runner:
        if skill.is_async:
            return CoroutineRunner(skill, self._loop, self._coroutine_ended, self._context, self)
        return ThreadRunner(skill, self._inbox, self._outbox, self._context, self._forget, self)

    def run(self) -> None:
        """Registers and serves; the process ends with the connection."""
        askings = self._greet()
        if askings:
            # A coroutine that says how its agent is needs the loop, which runs in this thread.
            threading.Thread(target=self._register, args=(askings,), daemon=True).start()
        else:
            self._register(askings)
        self._start_threads(loop_may_read=True)
        self._loop.run()

    def leave(self) -> None:
        """Take no more jobs, suspend workflows after their running steps, and end when idle."""
        self._outbox.send(Goodbye())
        self._outbox.send(Ping(request=LEFT))

    def _greet(self) -> list[BidHealthPolling]:
        name = self._agents[0].name
        self._outbox.send(Hello(role="worker", name=name, pid=os.getpid(), typed_values=True))
        return [
            BidHealthPolling(agent, self._loop, self._outbox.send, self._running)
            for agent in self._agents
            if agent.bidding or agent.checking
        ]

    def _all_runners(self) -> list[Runner]:
        return list(dict.fromkeys(chain(self._runners.values(), *self._quoting.values())))

    def _start_threads(self, *, loop_may_read: bool) -> None:
        for skill in (skill for agent in self._agents for skill in agent.skills.values()):
            if (prepare := getattr(skill.function, PREPARE, None)) is not None:
                prepare()
        runners = self._all_runners()
        loop_may_read &= not any(isinstance(runner, ThreadRunner) for runner in runners)
        loop_reads = loop_may_read and self._loop.watch(self._descriptor, self._inbox.read_on_loop)
        self._inbox.start(behind_loop=loop_reads)
        on_loop = [each for each in runners if type(each) is CoroutineRunner]
        threading.Thread(
            target=self._watch_loop, args=(on_loop,), name="mesh-waiting", daemon=True
        ).start()

    def _stop_runners(self, reason: str) -> None:
        for job in reversed(list(self._runner_of)):  # Queued jobs go first, so that none begins.
            self._stop(job, reason)
        for runner in self._all_runners():
            if isinstance(runner, ThreadRunner):
                runner.close()

    def _watch_loop(self, runners: list[CoroutineRunner]) -> None:
        """Tell the peer what a blocked loop holds up, and that a worker with jobs still runs."""
        before: set[int] = set()
        blocked = BlockedReplays(self._loop, WAITING_S)
        loop, place = BlockedLoop(self._loop), ""
        while not self.ended.wait(WAITING_S):
            if stuck := blocked.check([each for runner in runners for each in runner.replays()]):
                self._outbox.send(stuck)
            waiting = [job for runner in runners for job in runner.waiting()]
            still = [job for job in waiting if job in before]
            has_jobs = bool(self._runner_of)
            was_at, place = place, loop.check(has_jobs and bool(runners))
            if still or place or was_at or has_jobs:
                skills = self._replaceable_skills() if place else []
                self._outbox.send(Waiting(jobs=still, blocked_at=place, blocked_skills=skills))
            before = set(waiting)
            if runners and self._may_ask_to_retire and leaked_threads.are_too_many(self._runner_of):
                self._may_ask_to_retire = False
                self._outbox.send(Alive(retire=True))

    def _replaceable_skills(self) -> list[tuple[str, str]]:
        """Return the skills that need the loop. An agent that bids keeps the tasks that it wins."""
        return [
            key
            for agent in self._agents
            for key, skill in agent.skills.items()
            if skill.is_async and skill.quote is None and agent.bidding is None
        ]

    def _register(self, askings: list[BidHealthPolling]) -> None:
        for asking in askings:
            asking.look()
        for left, agent in zip(range(len(self._agents))[::-1], self._agents, strict=True):
            skills = [self._declared(skill) for skill in agent.skills.values()]
            for quote in filter(None, [skill.quote for skill in agent.skills.values()]):
                _ = quote.signature  # Compiling hundreds in the first lot would outlast it.
            self._outbox.send(
                Register(
                    agent=agent.name,
                    skills=skills,
                    memory=agent.memory,
                    more=left > 0,
                    labels=list(agent.labels),
                    returns=True,
                    replays=True,
                    abandons=True,
                    beats=True,
                    mesh_version=HISTORY_VERSION,
                    code=self._code,
                    embedded=self.is_embedded,
                    source=agent.defined_in,
                    script=agent.script,
                    handlers={
                        "@".join(key): handler_checksum(skill.function)
                        for key, skill in agent.skills.items()
                        if skill.quote is None  # Agents that quote are meant to differ.
                    },
                )
            )
        for asking in askings:
            asking.start(until=self.ended)

    def _running(self, skill: tuple[str, str]) -> int:
        return list(self._runner_of.values()).count(self._runners[skill])

    def _declared(self, skill: Skill) -> SkillDeclaration:
        declared = skill.declaration()
        if declared.inline and not self._may_inline:
            # The peer does not have what this environment has.
            declared = msgspec.structs.replace(declared, inline=False)
        return declared

    # The port of elastic slots.

    def parked_jobs(self) -> set[int]:
        """Return the jobs that have given their slots back."""
        return {job for job, each in self._parkings.copy().items() if each.state != "running"}

    def jobs_awaiting_mesh(self) -> set[int]:
        """Return the jobs whose requests the mesh has yet to record or allow."""
        return self.children.unanswered_jobs(except_kinds=(ASK, AWAIT, CALL, RECEIVE, SLEEP))

    # The port of contexts.

    def secret(self, name: str) -> str:
        """Return the value of a secret."""
        return vault.secret(name)

    def send(self, message: LocalMessage) -> None:
        """Sends a handler's message to the peer."""
        self._outbox.send(checked(message))

    def ask_lease(self, job: int, answered: Callable[[float], None]) -> None:
        """Ask for how many seconds an exclusive job may still run.

        The answer never comes if the peer is lost meanwhile.
        """
        number = next(self._lease_numbers)
        self._lease_pings[number] = job, answered
        self._outbox.send(Ping(request=number, job=job))

    @property
    def children(self) -> "Children":
        """The children of this process; on the loop only."""
        if self._children is None:
            from mesh.agent.jobs.children import Children

            self._children = Children(self._send_request, self._loop.make_event)
        return self._children

    @property
    def is_on_loop(self) -> bool:
        """Whether this is the loop's thread."""
        return self._loop.runs_here

    def parking(self, job: int) -> "Parking":
        """Return the object that tracks whether a job holds its slot or has parked."""
        if job not in self._parkings:
            from mesh.agent.jobs.parking import Parking

            runner = self._runner_of[job]
            self._parkings[job] = Parking(
                job, self._outbox.send, runner.slot_changed, self._loop.make_event
            )
        return self._parkings[job]

    def run_on_loop(self, job: int, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Runs a coroutine of a plain handler's job, until the job is stopped."""

        async def run() -> T:
            import anyio

            with anyio.CancelScope() as scope:
                scopes = self._scopes.setdefault(job, [])
                scopes.append(scope)
                try:
                    return await function()
                finally:
                    scopes.remove(scope)
            raise Cancelled("the job was stopped while it waited for a child")

        self._need_loop.append(job)
        try:
            return self._loop.call(run)
        finally:
            self._need_loop.remove(job)

    # For clients that handlers open themselves: see `mesh.local.workers.handler_slot`.

    @contextlib.contextmanager
    def wait_in_thread(self, job: int) -> Iterator[Refuse]:
        """Gives a job's slot back while its thread waits."""
        if self._loop.runs_here:
            # Nobody can take what this coroutine gave back: the loop waits with it.
            yield self._refuse_stuck
        elif job < 0 or job not in self._runner_of:
            yield lambda task: None  # what a handler left running
        else:
            self.run_on_loop(job, partial(self._begin_wait, job))
            try:
                yield lambda task: None
            finally:
                self.run_on_loop(job, partial(self._end_wait, job))

    def wait_on_loop(self, job: int) -> contextlib.AbstractAsyncContextManager[None]:
        """Gives a job's slot back while its coroutine waits."""
        if job < 0 or job not in self._runner_of:
            return contextlib.nullcontext()  # what a handler left running has none
        return self.parking(job).waiting() if self._loop.runs_here else self._wait_elsewhere(job)

    @contextlib.asynccontextmanager
    async def _wait_elsewhere(self, job: int) -> AsyncIterator[None]:
        """Wait without a slot, in a plain handler that runs its own loop in its thread."""
        from anyio.to_thread import run_sync

        self.run_on_loop(job, partial(self._begin_wait, job))
        try:
            yield
        except BaseException:
            self._loop.post(self.parking(job).abandon_wait)
            raise
        await run_sync(self.run_on_loop, job, partial(self._end_wait, job))

    async def _begin_wait(self, job: int) -> None:
        self.parking(job).begin_wait()

    async def _end_wait(self, job: int) -> None:
        await self.parking(job).end_wait()

    def _refuse_stuck(self, task: str) -> None:
        for job in list(self._on_loop.values()):
            if job.task == task:
                raise RuntimeError(
                    f"a coroutine waits for {job.skill} with a blocking Client, which blocks the "
                    f"event loop that has to run {job.skill}: write "
                    f"`await ctx.call({job.skill!r}, …)`"
                )

    def _context(self, job: LocalJob) -> Context:
        if job.job < 0:
            from mesh.agent.context.quote_port import QuotePort

            return Context(job, QuotePort(self))
        return Context(job, self)

    # What the peer says, on the thread that reads, which may be the loop's.

    def _receive(self, message: object) -> None:
        if self._observe is not None:
            self._observe(message)
        match message:
            case Kept():
                if self._children is not None:
                    self._children.notice(message)
                self._loop.want()
                self._loop.post_or_call(self._tell_children, message)
            case Run():
                self._start(message.jobs)
            case Stop():
                for job in message.jobs:
                    self._stop(job, message.reason)
            case Overdue():
                self._answer_overdue(message)
            case Return():
                self._give_back(message.jobs, message.hand_over)
            case Resume():
                self._loop.want()
                self._loop.post(self._resume, message.jobs)
            case Replay():
                self._loop.want()
                self._loop.post(self._loop.spawn, self._replay, message)
            case Refused() if message.request == 0:
                print(f"the peer refused: {message.kind}: {message.message}", file=sys.stderr)
                lifetime.leave(EXIT_REFUSED)
            case Accepted() | Settled() | Refused() | Answer():
                self._loop.want()
                self._loop.post(self._tell_children, message)
            case Welcome() if message.is_too_old:
                print(f"mesh worker: {too_old(message.name)}", file=sys.stderr)
                self._outbox.send(Goodbye())
                self._outbox.drain()
                lifetime.leave(EXIT_REFUSED)
            case Welcome():
                self._welcomed(message)
            case Goodbye():
                self._drain()
            case Pong() if asked := self._lease_pings.pop(message.request, None):
                asked[1](message.lease_ms / 1000)
            case Pong() if self.is_embedded and message.request == LEFT:
                # Any other worker may see the answers to its supervisor's pings.
                self._give_back(list(self._runner_of), hand_over=True)
                self._drain()
            case _:
                pass  # answers that nobody waits for

    def _drain(self) -> None:
        self._draining = True
        if self._has_no_attempts():
            self._finish()

    def _welcomed(self, welcome: Welcome) -> None:
        self.peer = welcome.name
        self._may_ask_to_retire = not self.is_embedded
        self.labels = tuple(sorted({*self.labels, *welcome.labels}))
        agents = dict.fromkeys(self._runners.values(), "")
        agents |= {runner: key[2] for key, (runner, _) in self._quoting.items()}
        for runner, agent in agents.items():
            if isinstance(runner, CoroutineRunner):
                runner.let_slots_grow(self, agent)

    def _start(self, jobs: list[LocalJob]) -> None:
        first = 0
        while first < len(jobs):
            key = (jobs[first].skill, jobs[first].version)
            end = first + 1
            while end < len(jobs) and (jobs[end].skill, jobs[end].version) == key:
                if jobs[end].agent or jobs[first].agent:
                    break
                end += 1
            batch = jobs if first == 0 and end == len(jobs) else jobs[first:end]
            self._start_batch(key, batch)
            first = end

    def _start_batch(self, key: tuple[str, str], jobs: list[LocalJob]) -> None:
        runner = self._runners.get(key)
        if jobs[0].agent:
            runner = self._quoting.get((*key, jobs[0].agent), (None, None))[jobs[0].job < 0]
        if runner is None:
            for job in jobs:
                text = f"this worker has no skill {key[0]}@{key[1]}"
                self._outbox.add(
                    JobEnd(job=job.job, status="failed", error_kind="NoSkill", error_message=text)
                )
            self._outbox.flush()
            return
        for job in jobs:
            self._runner_of[job.job] = runner
        if isinstance(runner, ThreadRunner):
            runner.start(jobs)
        else:
            self._on_loop.update({job.job: job for job in jobs})
            self._loop.want()
            runner.take(jobs)
            self._loop.post_or_call(runner.fill)

    def _give_back(self, jobs: list[int], hand_over: bool) -> None:
        by_runner: dict[Runner, list[int]] = {}
        for job in jobs:
            runner = self._runner_of.get(job)
            if runner is not None:
                by_runner.setdefault(runner, []).append(job)
        for runner, mine in by_runner.items():
            if isinstance(runner, ThreadRunner):
                runner.give_back(mine)
            else:
                for end in runner.give_back(mine):
                    self._outbox.add(end)
                    self._forget(end.job)
                self._outbox.flush()
                if hand_over:
                    self._loop.post(runner.hand_over, mine)

    def _give_up_quote(self, job: int) -> None:
        """Have this process replaced before hanging quote handlers take all their slots."""
        self._late_quotes = {each for each in (*self._late_quotes, job) if each in self._runner_of}
        if self._may_ask_to_retire and len(self._late_quotes) >= LATE_QUOTES_LIMIT:
            self._may_ask_to_retire = False
            self._outbox.send(Alive(retire=True))
        if self._draining and self._has_no_attempts():
            self._finish()

    def _stop(self, job: int, reason: str) -> None:
        runner = self._runner_of.get(job)
        if job < 0:
            self._give_up_quote(job)
        if isinstance(runner, ThreadRunner):
            runner.stop(job, reason)
            if self._scopes.get(job):
                self._loop.post(self._cancel_waits, job)
        elif runner is not None and (end := runner.stop_waiting(job, reason)):
            # If this waited for a blocked loop, the peer would retire the worker.
            self._outbox.add(end)
            self._forget(job)
            self._outbox.flush()
        elif runner is not None:
            runner.halt(job)
            self._loop.post_or_call(runner.stop, job, reason)

    def _answer_overdue(self, message: Overdue) -> None:
        """Free the abandoned slots, and answer unless an overdue job holds up all the others."""
        runners = self._runner_of.copy()
        for job in message.abandoned:
            if isinstance(runner := runners.get(job), ThreadRunner):
                runner.abandon(job)
        others = runners.keys() - set(message.jobs) - self._late_quotes
        in_threads = {job for job in others if isinstance(runners[job], ThreadRunner)}
        if in_threads - set(self._need_loop) or self._loop.running_context().get(JOB, 0) in others:
            self._outbox.send(Alive())
        if self._overdue is None:
            self._overdue = message
            self._loop.want()
            self._loop.post(self._answer_on_loop, message)

    # On the loop.

    def _answer_on_loop(self, message: Overdue) -> None:
        self._overdue = None
        for job in message.abandoned:
            if isinstance(runner := self._runner_of.get(job), CoroutineRunner):
                runner.abandon(job)
        self._outbox.send(Alive())

    async def _replay(self, request: Replay) -> None:
        from mesh.agent.replay.requests import answer_replay

        key = (request.skill, request.version)
        skill = next(agent.skills[key] for agent in self._agents if key in agent.skills)
        self.send(await answer_replay(request, skill, self.children.ask))

    def _cancel_waits(self, job: int) -> None:
        for scope in self._scopes.get(job, ()):
            scope.cancel()

    def _resume(self, jobs: list[int]) -> None:
        for job in jobs:
            parking = self._parkings.get(job)
            if parking is not None:
                parking.resume()

    def _tell_children(self, message: Accepted | Refused | Settled | Answer | Kept) -> None:
        self.children.receive(message)

    def _coroutine_ended(self, end: JobEnd) -> None:
        self._outbox.add(end)
        runner = self._runner_of[end.job]
        if len(self._runner_of) == 1:
            self._outbox.flush()  # There is no other job whose end could join it.
        elif end.elapsed_us < SHORT_US and type(runner) is CoroutineRunner and runner.has_waiting:
            self._outbox.linger()  # The loop takes a turn for each job of a slot.
        else:
            self._flush_soon()
        self._forget(end.job)

    def _send_request(self, message: LocalMessage) -> None:
        """Send a handler's request. Steps that end together leave together, to share a commit."""
        message = checked(message)
        if type(message) is Keep and len(self._on_loop) > 1:
            self._outbox.hold(message)
            self._flush_soon()
        else:
            self._outbox.send(message)

    def _flush_soon(self) -> None:
        if not self._flush_posted:
            self._flush_posted = True
            self._loop.post_in_turn(self._flush)

    def _flush(self) -> None:
        self._flush_posted = False
        self._outbox.flush()

    # On any thread.

    def _forget(self, job: int) -> None:
        """Forget a job that has ended. A parked one has no slot to give back."""
        runner = self._runner_of.pop(job)
        self._on_loop.pop(job, None)
        self._scopes.pop(job, None)
        if self._lease_pings:
            for number, (asker, _) in self._lease_pings.copy().items():
                if asker == job:
                    self._lease_pings.pop(number, None)
        parking = self._parkings.pop(job, None)
        if parking is not None and parking.state != "running":
            runner.slot_changed(False)
        if self._draining and self._has_no_attempts():
            self._finish()

    def _has_no_attempts(self) -> bool:
        """Return whether all jobs have ended, apart from quotes that were told to stop."""
        return self._runner_of.copy().keys() <= self._late_quotes

    def _finish(self) -> None:
        self._outbox.drain()
        self._end(0)

    def _end(self, status: int) -> None:
        lifetime.leave(status)


def check_skills(agents: Sequence[Agent]) -> None:
    """Raise `BadAgentFile` if the skills of these agents cannot be offered together."""
    taken: dict[tuple[str, str], set[str]] = {}
    for agent in agents:
        for (name, version), skill in agent.skills.items():
            rivals, bidder = (
                taken.setdefault((name, version), set()),
                agent.name * bool(skill.quote),
            )
            if rivals and (not bidder or rivals & {"", bidder}):
                first = next(each for each in agents if (name, version) in each.skills)
                raise BadAgentFile(
                    f"two agents have a skill {name}@{version}, {first.name} and {agent.name}: "
                    "rename one of the two, or give it another version, or let both quote for it "
                    "under different names"
                )
            rivals.add(bidder)
        for skill in agent.skills.values():
            skill.declaration()


def _load(targets: list[str], chosen: str) -> tuple[list[Agent], Loop]:
    agents: list[Agent] = []
    for target in targets:
        found = load_agents(target)
        for agent in found:
            _check_interpreter(agent, target, chosen)
        agents += found
    check_skills(agents)
    loops = sorted({agent.loop for agent in agents})
    if len(loops) > 1:
        raise BadAgentFile(
            "agents for asyncio and for trio cannot share a worker process: define them in "
            "separate files"
        )
    if loops == ["trio"] and importlib.util.find_spec("trio") is None:
        raise BadAgentFile(f'{sys.executable} has no trio, which loop="trio" needs')
    return agents, agents[0].loop


def _choose_interpreter(targets: list[str], chosen: str) -> None:
    """Becomes the interpreter that the files ask for, where it is another one."""
    for target in targets:
        python = interpreter.wanted(target)
        if python and python != chosen and not interpreter.is_running(python):
            interpreter.become(python, sys.argv[1:])


def _check_interpreter(agent: Agent, target: str, chosen: str) -> None:
    if agent.python:
        python = interpreter.resolved(agent.python, split_target(target)[0])
        if python != chosen and not interpreter.is_running(python):
            raise BadAgentFile(
                f"agent {agent.name} asks for the interpreter {python}, but python= is only read "
                f"from {target} itself: define the agent in that file"
            )


def main() -> None:
    """Parse a worker's command line, and run the worker."""
    import argparse

    parser = argparse.ArgumentParser(prog="python -m mesh.agent.worker", description=__doc__)
    parser.add_argument("--socket", required=True, help="the local socket of the peer")
    parser.add_argument("--parent", type=int, default=0, help="exit when this process id ends")
    parser.add_argument("--chosen", default="", help="the interpreter that the peer chose")
    parser.add_argument("--slots", type=int, default=0, help="concurrent attempts for each skill")
    parser.add_argument("--label", action="append", default=[], help="a label for every agent")
    parser.add_argument("targets", nargs="+", metavar="FILE[:NAME]")
    options = parser.parse_args()
    serve(
        options.socket,
        options.targets,
        options.parent,
        options.chosen,
        options.slots,
        options.label,
    )


def serve(
    at: str,
    targets: list[str],
    parent: int = 0,
    chosen: str = "",
    slots: int = 0,
    labels: Sequence[str] = (),
) -> None:
    """Makes this process the worker of the peer at a socket; arguments as on the command line."""
    lifetime.clean_output()
    lifetime.allow_many_connections()
    # Else any handler's error may be Ctrl-C, and Ctrl-C any handler's error.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    if at.startswith(INHERITED):
        lifetime.outlast_sigterm()
        lifetime.outlast_log_reader()
    if parent:
        lifetime.die_with(parent)
        lifetime.offer_itself_first()
    agents: list[Agent] = []
    try:
        _choose_interpreter(targets, chosen)
        with _in_development(targets) as observe:
            agents, loop = _load(targets, chosen)
    except BadAgentFile as error:
        print(f"mesh worker: {error}", file=sys.stderr)
        lifetime.leave(EXIT_BAD_AGENT)
    except Exception:  # noqa: BLE001  # a user's file may raise anything
        print(f"mesh worker: cannot load {' '.join(targets)}:", file=sys.stderr)
        traceback.print_exc()
        lifetime.leave(EXIT_BAD_AGENT)
    for agent in agents:
        agent.labels = tuple(sorted({*agent.labels, *labels}))
        for skill in agent.skills.values() if slots else ():
            skill.slots, skill.most_slots, skill.has_own_threads = slots, slots, True
            skill.has_default_slot = False
    # An inline skill could be neither reloaded nor paused.
    may_inline, code = not chosen and observe is None, code_digest(targets)
    IN_WORKER.set()
    Worker(_connect(at), agents, loop, may_inline=may_inline, code=code, observe=observe).run()


def _in_development(
    targets: list[str],
) -> contextlib.AbstractContextManager[Callable[[object], None] | None]:
    if (setup := dev_setup()) is None:
        return contextlib.nullcontext()
    from mesh.agent.dev.session import loading

    return loading(setup, " ".join(targets))


def _connect(at: str) -> socket.socket:
    if at.startswith(INHERITED):
        sock = socket.socket(fileno=int(at.removeprefix(INHERITED)))
        sock.set_inheritable(False)
        return sock
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.connect(at)
    except OSError as error:
        print(f"mesh worker: no peer at {at}: {error}", file=sys.stderr)
        lifetime.leave(1)
    return sock


if __name__ == "__main__":
    main()
