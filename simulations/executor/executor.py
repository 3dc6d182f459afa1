"""Runs the real handlers of one simulated peer, in place of its worker processes.

Each skill runs as many jobs at once as it has slots, in order of arrival. Every action is delayed
by a short time that the seed chooses, so different seeds give different interleavings. The pending
actions of a killed peer never happen, and those of a paused peer wait until it resumes.
"""

import math
import random
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context as Variables
from contextvars import copy_context
from functools import partial
from typing import Any

import msgspec

from mesh.agent.context.context import Context
from mesh.agent.jobs.running import CURRENT, keeps_types, with_values_of
from mesh.agent.masking.redaction import SensitiveValues, using
from mesh.agent.process.execution import (
    end_away,
    end_stopped,
    end_with_error,
    end_with_value,
    metered,
)
from mesh.definitions.typed_values import decode_plain
from mesh.local.messages import Ask, Cancel, JobEnd, Keep, Log, Park, Part, Progress, Recall, Submit
from mesh.local.values.kept_types import KEEPS_TYPES
from mesh.runtime.local_server.connection import InsideLink
from mesh.runtime.workers.attempts import RunningJob, local_job, outcome_of, stop_status
from mesh.runtime.workers.quote_jobs import answer_in, quote_job
from protocols.auction.commands import SetPrice
from protocols.machine import MICROSECOND_NS, SECOND_NS
from protocols.quotes import agent_of
from protocols.tasks.causes import passed_on
from protocols.tasks.commands import JobParked, JobProgress, JobsEnded, QuoteGiven
from protocols.tasks.events import (
    QuestionOpened,
    ResumeJobs,
    ReturnJobs,
    RunJob,
    RunJobs,
    RunQuote,
    StopJobs,
    StopQuote,
    TasksAccepted,
)
from protocols.tasks.messages import RETURNED
from protocols.tasks.skill_specs import name_in
from protocols.wire import fitted
from simulations.executor.context import VirtualContext
from simulations.executor.coroutines import DrivenCoroutine, VirtualEvent
from simulations.executor.foreign_awaits import RefusingLoop
from simulations.executor.hosted_agents import HandlerSkill, HostedAgents, LogLine
from simulations.executor.local_server import SimulatedLocalServer
from simulations.executor.port import JobPort
from simulations.executor.probes import HANDLER, ORIGIN, RECORDS, Effect, Phase, effect_of
from simulations.executor.real_loops import mixed
from simulations.executor.recording import Asked, ending_of
from simulations.executor.scripts import CoroutineScript, Script, ThreadScript
from simulations.executor.standing_prices import poll_price
from simulations.executor.steps import StepFunctions
from simulations.executor.waits import VirtualWaits
from simulations.world.observations import JobFinished, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

Key = tuple[bytes, str, int]
"""The identity of an attempt: the id of its leader, its task's id, and its number."""


class Job:
    """One attempt that has been handed to the handlers of a simulated peer."""

    def __init__(self, number: int, run: RunJob, hosted: HandlerSkill) -> None:
        """Takes the job's number, the core's request to run it, and the skill that runs it."""
        self.number = number
        self.run = run
        self.key: Key = (run.leader, run.task, run.attempt)
        self.skill = hosted.skill
        self.agent = hosted.agent
        self.queue = hosted.key
        self.port: JobPort | None = None
        self.script: Script | None = None
        self.context: Context | None = None
        self.sensitive = SensitiveValues(local_job(number, run))
        self.has_slot = False
        self.has_begun = False
        self.begun = 0.0
        self.really_begun = 0.0
        self.stopped = ""
        self.is_over = False
        self.is_replayed = False
        self.shown_at = -1.0
        self.requests: dict[int, Effect] = {}
        """Those that the probe has seen, and the peer has not answered."""
        self.held_until = 0
        """Its messages reach its peer no sooner, so that a delay keeps them in order."""
        self.ends_after = 0
        """Its end reaches its peer no sooner, because a delayed request is still under way."""


SOCKET_NS = 20 * MICROSECOND_NS
"""How long a message between a worker and its peer takes."""
STEP_MOST_NS = 50 * MICROSECOND_NS
"""The maximum random delay before a coroutine that is ready takes its next step."""
GRACE_S = 2.0
"""The seconds that a stopped handler has to end, before it is killed."""
PROGRESS_INTERVAL_S = 0.1
TEXT_LIMIT = 4096


class _JobStage:
    """Where the script of one job runs."""

    def __init__(self, executor: "HandlerExecutor", job: Job) -> None:
        self._executor = executor
        self._job = job

    @property
    def loop(self) -> RefusingLoop:
        return self._executor.agents.loop

    def soon(self, action: Callable[[], None]) -> None:
        self._executor.soon(self._job, action, may_outlive=True)

    def later(self, seconds: float, action: Callable[[], None]) -> None:
        self._executor.later_for(self._job, seconds, action, may_outlive=True)

    def linger(self, script: Script) -> None:
        self._executor.lingering[script] = self._executor.agents.scripts[script] = None

    def forget(self, script: Script) -> None:
        self._executor.lingering.pop(script, None)
        self._executor.agents.scripts.pop(script, None)

    def raised(self, error: BaseException) -> None:
        self._executor.agents.raised(self._job.skill, error)

    def begun(self, variables: Variables) -> None:
        if (probe := self._executor.agents.probe) is not None:
            with suppress(RuntimeError):  # The task shares the context that is running.
                variables.run(ORIGIN.set, probe.origin())

    def check(self) -> None:
        self._executor.agents.check()


class _StepStage:
    """Where functions run that are steps of one job."""

    def __init__(self, executor: "HandlerExecutor", job: Job, script: Script) -> None:
        self._executor = executor
        self._job = job
        self._script = script

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> DrivenCoroutine:
        return self._script.spawn(coroutine)

    def takes(self, seconds: float | None, function: Callable[..., Any]) -> float:
        return self._executor.step_takes(seconds, function)

    def reached(self, effect: Effect, phase: Phase) -> float:
        return self._executor.reached(self._job, effect, phase)

    def take_slept(self) -> float:
        probe = self._executor.agents.probe
        return 0.0 if probe is None else probe.take_slept()

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        self._executor.after(seconds, action)

    async def sleep(self, seconds: float) -> None:
        await self._executor.waits.sleep(seconds)

    async def at_most(self, event: VirtualEvent, seconds: float) -> None:
        await self._executor.waits.at_most(event, seconds)


class HandlerExecutor:
    """Executes the jobs of one running simulated peer, until that peer's process ends."""

    def __init__(
        self, agents: HostedAgents, world: World, peer: SimulatedPeer, rng: random.Random
    ) -> None:
        self.agents = agents
        self.handlings: dict[Key, Job] = {}
        self.lingering: dict[Script, None] = {}
        """The scripts whose handlers have ended, and have left asyncio tasks or timers behind."""
        self._world = world
        self._peer = peer
        self._with_undo_steps: set[tuple[str, str]] = set()
        self._core = peer.core
        self._rng = rng
        self._hosted = {s.key: s for s in agents.skills[peer.name]}
        self._plain = {s.key[:2]: s for s in self._hosted.values() if not s.skill.quote}
        self._waiting: dict[tuple[str, str, str], deque[Job]] = {
            key: deque() for key in self._hosted
        }
        self._running = dict.fromkeys(self._hosted, 0)
        self._numbers: dict[int, Job] = {}
        self._number = 0
        self.waits = VirtualWaits(world, self.after)
        self.server = SimulatedLocalServer(
            world, peer, rng, agents.files, self.after, self._attempt_of
        )
        for key, hosted in self._hosted.items():
            bid = partial(self._bid, hosted.name)
            poll_price(hosted, partial(self._running.__getitem__, key), bid, self.after)
            if peer.liar is not None and not (hosted.agent.bidding or hosted.skill.quote):
                self.after(0, partial(self._make_up_price, SetPrice(*key[:2], agent=key[2])))

    def _attempt_of(self, link: object, number: int) -> tuple[str, int] | None:
        job = self._numbers.get(number)
        return None if job is None else job.key[1:]

    # From the core.

    def hear(self, event: msgspec.Struct) -> None:
        """Passes an event of the peer's core on to its clients and handlers."""
        self.server.notify(event)
        if isinstance(event, QuestionOpened):
            self.agents.questions[event.id] = None
        if isinstance(event, TasksAccepted) and self.agents.has_recording:
            self._accepted(event)

    def _accepted(self, event: TasksAccepted) -> None:
        """Recordings tell calls with the same inputs apart by where they come from."""
        assert self._core is not None, "it has just said so"
        tasks = self._core.tasks
        caller = tasks.view(event.parent) if event.parent else None
        places = {} if caller is None else {step.child: step.place for step in caller.steps}
        for task in event.tasks:
            view, inputs = tasks.view(task), tasks.input(task)
            if view is None or inputs is None:
                continue  # it has ended: somebody has submitted it again
            # A fresh child of another attempt is the same call.
            place = places.get(task, "").partition("!")[0]
            self.agents.accepted(task, view.skill, inputs, event.parent, place)

    def execute(self, job: Any) -> None:
        """Carries out a `RunJobs`, `StopJobs`, `ReturnJobs` or `ResumeJobs` request of the core."""
        match job:
            case RunJobs():
                for run in job.jobs:
                    self._take(run)
            case RunQuote():
                self._quote(job)
            case StopQuote() if -job.number in self._numbers:
                self._stop(self._numbers[-job.number], "timeout")
            case StopJobs():
                for key in job.jobs:
                    self._stop(self.handlings.get(key), job.reason)
            case ReturnJobs():
                for key in job.jobs:
                    self._give_back(key)
            case ResumeJobs():
                for key in job.jobs:
                    resumed = self.handlings.get(key)
                    if resumed is not None and resumed.port is not None:
                        parking = resumed.port.parking(resumed.number)
                        self.soon(resumed, parking.resume)

    def _take(self, run: RunJob) -> None:
        self._number += 1
        agent = name_in(run.agents[0]) if run.agents else agent_of(run.group)
        key = (run.skill, run.version)
        job = Job(self._number, run, self._hosted[*key, agent] if agent else self._plain[key])
        self._numbers[job.number] = self.handlings[job.key] = job
        self._world.observe(self._peer, JobHanded(*job.key, run.skill, run.fencing_token))
        self._waiting[job.queue].append(job)
        self._fill(job.queue)

    def _quote(self, asked: RunQuote) -> None:
        """Run a quote handler as a job that is no attempt, and needs no slot."""
        local = quote_job(asked)
        run = RunJob(
            b"", local.task, 0, 0, local.skill, local.version, local.input, local.timeout_ms, 0, 0,
            "", "", local.space, local.principal, budget=local.budget, sensitive=local.sensitive,
            cause=passed_on("call", b"", owner=local.caused_by),
        )  # fmt: skip
        job = Job(local.job, run, self._hosted[local.skill, local.version, local.agent])
        assert job.skill.quote is not None, "only an agent that quotes is asked"
        job.skill = job.skill.quote
        self._numbers[job.number] = job
        self.soon(job, partial(self._begin, job))

    def _fill(self, skill: tuple[str, str, str]) -> None:
        waiting, slots = self._waiting[skill], self._hosted[skill].slots
        while waiting and self._running[skill] < slots:
            job = waiting.popleft()
            job.has_slot = True
            self._running[skill] += 1
            self.soon(job, partial(self._begin_unless_held, job))

    def _give_back(self, key: Key) -> None:
        """What has not begun may run elsewhere."""
        job = self.handlings.get(key)
        if job is not None and job in (waiting := self._waiting[job.queue]):
            waiting.remove(job)
            self._finish(job, JobEnd(job=job.number, status=RETURNED))

    def _stop(self, job: Job | None, reason: str) -> None:
        if job is None or job.stopped:
            return
        job.stopped = reason
        self._world.coverage[f"a handler is stopped: {reason}"] += 1
        script = job.script
        if script is None or job.is_over or not job.has_begun:
            waiting = self._waiting[job.queue]
            if job in waiting:
                waiting.remove(job)
            self._finish(job, end_stopped(job.number, 0, reason))
            return
        if job.context is not None:
            job.context._stop(reason)  # noqa: SLF001
        self.soon(job, script.stop)
        self.later(round(GRACE_S * SECOND_NS), job, partial(self._kill, job))

    def _kill(self, job: Job) -> None:
        """End a handler that did not stop. A real peer lets the others in its process finish."""
        why = f"its worker was killed, because it did not stop ({job.stopped})"
        status = stop_status(job.stopped)
        self._finish(
            job, JobEnd(job=job.number, status=status, error_kind="Killed", error_message=why)
        )

    # Time.

    def soon(self, job: Job, action: Callable[[], None], *, may_outlive: bool = False) -> None:
        """Calls `action` for a job after a short delay that the seed chooses."""
        self.later(self._rng.randrange(1, STEP_MOST_NS), job, action, may_outlive=may_outlive)

    def later(
        self, delay_ns: int, job: Job, action: Callable[[], None], *, may_outlive: bool = False
    ) -> None:
        """Calls `action` after `delay_ns`, unless the job has ended by then.

        An action that `may_outlive` the job is also called for as long as its script lingers.
        """

        def due() -> None:
            if job.number in self._numbers or (may_outlive and job.script in self.lingering):
                action()

        self._unless_dead(delay_ns, due)

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Calls `action` after `seconds` virtual seconds, unless the peer is dead by then."""
        # A wait that is rounded to none would be begun again for ever.
        self._unless_dead(max(int(seconds > 0), round(seconds * SECOND_NS)), action)

    def _unless_dead(self, delay_ns: int, action: Callable[[], None]) -> None:
        world, peer = self._world, self._peer

        def due() -> None:
            if peer.core is not self._core:
                return
            if peer.paused_until > world.now:
                world.at(peer.paused_until, due)
            else:
                action()

        world.after(delay_ns, due)

    def _latency_ns(self, job: Job | None) -> int:
        return max(SOCKET_NS, 0 if job is None else job.held_until - self._world.now)

    def reached(self, job: Job, effect: Effect, phase: Phase) -> float:
        """Returns for how many virtual seconds the probe holds a job up at an effect."""
        probe = self.agents.probe
        if probe is None or job.number < 0 or self._peer.core is not self._core:
            return 0.0
        return probe.reached(self._peer.name, job, effect, phase)

    # A job's life.

    def _begin_unless_held(self, job: Job) -> None:
        if seconds := self.reached(job, HANDLER, "before"):
            self.later_for(job, seconds, partial(self._begin, job))
        else:
            self._begin(job)

    def _begin(self, job: Job) -> None:
        job.has_begun = True
        job.begun = self.agents.clock()
        job.really_begun = time.monotonic()
        if job.number > 0:
            self.agents.accounts.tasks[job.agent.name].add(job.run.task)
        assert self._core is not None, "it belongs to a peer that runs"
        job.port = JobPort(self, job.number, self._peer.name, self._core.labels)
        job.port.children.with_undo_steps = self._with_undo_steps
        self.agents.note_secrets(job.skill.signature.input_schema, lambda: job.run.input)
        if self.agents.replays(job.skill):
            self._replay(job)
            return
        with using(job.sensitive):
            self._begin_handler(job)

    def reload(self) -> None:
        """Offer the skills that `agents` lists for this peer now. Running attempts go on."""
        self._peer.skills = skills = self.agents.skills[self._peer.name]
        for skill in skills:
            self._hosted[skill.key] = skill
            if not skill.skill.quote:
                self._plain[skill.key[:2]] = skill
            self._waiting.setdefault(skill.key, deque())
            self._running.setdefault(skill.key, 0)
        self._peer.host()

    def _begin_handler(self, job: Job) -> None:
        local = local_job(job.number, job.run)
        try:
            with with_values_of(local):
                inputs = job.skill.inputs_of(local)
        except Exception as error:  # noqa: BLE001  # inputs that do not fit end the job
            self._over(job, end_with_error(job.number, 0, error))
            return
        script_class = CoroutineScript if job.skill.is_async else ThreadScript
        script = script_class(
            _JobStage(self, job), job.agent, job.skill, partial(self._script_ended, job)
        )
        job.script = script
        function: Callable[..., Any] = partial(job.skill.function, **inputs)
        if job.run.budget is not None:
            self._context(job)  # what it uses may have to wait for a reservation
        if job.skill.signature.takes_context:
            context = self._context(job)
            function = partial(job.skill.function, context, **inputs)
            if job.skill.is_workflow:
                function = partial(
                    context._follow_handler,  # noqa: SLF001
                    job.skill.function,
                    inputs,
                    leave=partial(self._put_away, job, script),
                    after=partial(self.later_for, job),
                    strict=job.skill.strict,
                    provider_wait=job.skill.provider_wait,
                    retries=job.skill.retries,
                    fallback=job.skill.fallback,
                )
        variables = copy_context()
        variables.run(CURRENT.set, partial(self._context, job))
        variables.run(KEEPS_TYPES.set, keeps_types(local))
        variables.run(self._run, job, script, function)

    def _context(self, job: Job) -> Context:
        if job.context is None:
            assert job.script is not None, "it has begun"
            assert job.port is not None, "made when it began"
            local = local_job(job.number, job.run)
            stage = _StepStage(self, job, job.script)
            call = self.agents.call(job.run.task)
            functions = StepFunctions(self.agents, job.agent, job.skill, call, stage)
            job.context = VirtualContext(local, job.port, job.script, self.agents.clock, functions)
            job.context._meter.has_ended = job.is_over  # noqa: SLF001
            self.agents.accounts.open(job.agent.name, job.context._meter)  # noqa: SLF001
        return job.context

    def later_for(
        self, job: Job, seconds: float, action: Callable[[], None], *, may_outlive: bool = False
    ) -> None:
        """As `later`, in seconds."""
        # Never at once: who asks for the last bit of a second would ask for ever.
        self.later(max(1, math.ceil(seconds * SECOND_NS)), job, action, may_outlive=may_outlive)

    def _put_away(self, job: Job, script: Script) -> None:
        """A workflow waits for steps alone, and need not stay in memory."""
        self._world.coverage["a workflow is put away"] += 1
        self.soon(job, script.stop)

    def _run(self, job: Job, script: Script, function: Callable[..., Any]) -> None:
        agents = self.agents
        # Under a probe `time.sleep` is virtual, so a handler needs no context in order to wait.
        may_wait = job.context is not None or agents.probe is not None
        if isinstance(script, CoroutineScript):
            coroutine = function()
            if agents.must_record(job.skill) or agents.may_record(job.skill):
                self._run_for_real(job, script, coroutine)
            else:
                agents.scripts[script] = None
                script.start(coroutine)
        elif isinstance(script, ThreadScript) and may_wait and not job.skill.inline:
            assert job.port is not None, "made when it began"
            job.port.script = script
            agents.scripts[script] = None
            script.start(function)
        else:
            # It may well have an event loop of its own, for as long as it runs.
            try:
                value, error = function(), None
            except BaseException as raised:  # noqa: BLE001  # `end` passes on what is not its own
                value, error = None, raised
            script.end(value, error)

    def _run_for_real(self, job: Job, script: CoroutineScript, coroutine: Any) -> None:
        must, agents = self.agents.must_record(job.skill), self.agents
        stretch = agents.loops.run(job.agent, coroutine)
        if stretch.trap is not None:
            if must or stretch.foreign:
                coroutine.close()
                raise mixed(job.skill.name)
            # It calls other skills: from here on it is driven by hand, as in any test.
            agents.scripts[script] = None
            script.adopt(coroutine, stretch.trap)
        elif stretch.foreign or must:
            self._over(job, self._end_of(job, stretch.value, stretch.error), stretch.seconds)
        else:
            script.end(stretch.value, stretch.error)

    def _replay(self, job: Job) -> None:
        replay = self.agents.replay
        assert replay is not None, "asked before"
        ending = replay.ending(self._asked(job))
        job.is_replayed = True
        self._over(job, ending.end(job.number), ending.seconds)

    def _script_ended(self, job: Job) -> None:
        script = job.script
        assert script is not None, "it has just ended"
        self.agents.scripts.pop(script, None)
        if job.number not in self._numbers or job.is_over:
            return
        if job.stopped:
            self._finish(job, end_stopped(job.number, 0, job.stopped))
        elif job.context is not None and job.context._awaited:  # noqa: SLF001
            self._finish(job, end_away(job.number, 0, job.context._awaited))  # noqa: SLF001
        else:
            seconds = 0.0
            if self.agents.must_record(job.skill):
                if script.has_waited:
                    raise mixed(job.skill.name)
                seconds = time.monotonic() - job.really_begun
            self._over(job, self._end_of(job, script.value, script.error), seconds)

    def _end_of(self, job: Job, value: Any, error: BaseException | None) -> JobEnd:
        with using(job.sensitive):
            if error is not None:
                self.agents.raised(job.skill, error)
                return end_with_error(job.number, 0, error, job.skill.backoff)
            with with_values_of(local_job(job.number, job.run)):
                return end_with_value(job.skill, job.number, 0, value, job.context)

    def _over(self, job: Job, end: JobEnd, seconds: float = 0.0) -> None:
        """The handler has ended; its end is told after the time that it takes."""
        job.is_over = True
        stated = None if job.number < 0 else self.agents.takes(job.skill, self._rng)
        taken = (seconds if stated is None else stated) / self._peer.speed
        taken += self.reached(job, HANDLER, "after")
        self.later(round(taken * SECOND_NS), job, lambda: self._note_and_finish(job, end, seconds))

    def _note_and_finish(self, job: Job, end: JobEnd, seconds: float) -> None:
        agents = self.agents
        if end.status == "ok":
            agents.note_secrets(job.skill.signature.output_schema, lambda: end.value)
        if job.is_replayed and agents.replay is not None:
            agents.replay.ended(self._asked(job))
        elif agents.record is not None and (seconds or agents.must_record(job.skill)):
            if end.incomplete:
                raise mixed(job.skill.name)
            agents.record.add(self._asked(job), ending_of(end, seconds))
        self._finish(job, end)

    def _finish(self, job: Job, end: JobEnd) -> None:
        """The job is no more; its peer is told of its end."""
        del self._numbers[job.number]
        job.is_over = True
        self._vacate(job)
        if job.port is not None:
            self.server.forget(job.port.link)
        if job.number < 0:
            self._unless_dead(
                SOCKET_NS, partial(self._bid, job.queue[0], answer_in(self._metered(job, end)))
            )
            return
        del self.handlings[job.key]
        elapsed = self.agents.clock() - job.begun if job.has_begun else 0.0
        end = msgspec.structs.replace(end, elapsed_us=round(elapsed * 1_000_000))
        running = RunningJob(job.number, job.run)
        running.agent = fitted(job.agent.name)
        outcome = outcome_of(running, self._metered(job, end))

        def told() -> None:
            if self.agents.probe is not None:
                self.agents.probe.ended(self._peer.name, job, end)
            is_outage = outcome.workflow is not None and outcome.workflow.outage is not None
            self._world.observe(self._peer, JobFinished(*job.key, end.status, is_outage))
            self._peer.submit(JobsEnded(((job.run.leader, outcome),)))

        self._unless_dead(max(self._latency_ns(job), job.ends_after - self._world.now), told)

    def _metered(self, job: Job, end: JobEnd) -> JobEnd:
        end = metered(end, job.context)
        if job.context is not None:
            self.agents.accounts.close(job.context._meter)  # noqa: SLF001
        return end

    def step_takes(self, seconds: float | None, function: Callable[..., Any]) -> float:
        """Returns a step's virtual duration: the one that the test sets, or else `seconds` or 0."""
        stated = self.agents.step_takes(function, self._rng)
        return ((seconds or 0.0) if stated is None else stated) / self._peer.speed

    def _vacate(self, job: Job) -> None:
        if job.has_slot:
            job.has_slot = False
            skill = job.queue
            self._running[skill] -= 1
            self._fill(skill)

    def _asked(self, job: Job) -> Asked:
        run = job.run
        inputs = decode_plain(run.input)
        version = f"{run.version} of {job.agent.name}" if job.number < 0 else run.version
        return Asked(job.skill.name, version, inputs, self.agents.call(run.task))

    # What ports pass on.

    def note_secret(self, value: str) -> None:
        """Keeps a secret that a handler has read out of the test's recording."""
        if value and (recording := self.agents.record or self.agents.replay) is not None:
            recording.note_secrets([value])

    def said(self, number: int, message: Park | Progress | Log) -> None:
        """Handles a handler's progress report, log line, or notice that it is waiting."""
        job = self._numbers.get(number)
        if job is None:
            return
        match message:
            case Park():
                parked = JobParked(*job.key, message.waiting)
                self.later(self._latency_ns(job), job, lambda: self._tell(parked))
            case Progress():
                now = self.agents.clock()
                if now - job.shown_at >= PROGRESS_INTERVAL_S or message.fraction >= 1:
                    job.shown_at = now
                    fraction = round(message.fraction * 1_000_000)
                    said = JobProgress(*job.key, fraction, message.text[:TEXT_LIMIT])
                    self.later(SOCKET_NS, job, lambda: self._tell(said))
            case Log(is_span=False):
                fields = decode_plain(message.fields) or {}
                line = (job.run.task, job.run.attempt, message.level, message.text, fields)
                self.agents.logs.append(LogLine(self.agents.clock(), self._peer.name, *line))

    def asked(
        self, number: int, link: InsideLink, message: Submit | Cancel | Ask | Keep | Recall | Part
    ) -> None:
        """Forwards a handler's request, such as submitting a child task, to the peer."""
        job, delay_ns = self._numbers.get(number), 0
        if job is not None and self.agents.probe is not None and (effect := effect_of(message)):
            if isinstance(message, Submit | Ask):
                job.requests[message.request] = effect
            seconds = self.reached(job, effect, "after" if effect.kind in RECORDS else "before")
            delay_ns = round(seconds * SECOND_NS)
            job.ends_after = max(job.ends_after, self._world.now + delay_ns)
            if not effect.is_remote:
                job.held_until = max(job.held_until, self._world.now + delay_ns)
        latency_ns = max(self._latency_ns(job), delay_ns)
        self._unless_dead(latency_ns, lambda: self.server.receive(link, message))

    def answered(self, number: int, request: int) -> None:
        """Tells the probe that the peer has carried out a handler's request."""
        job = self._numbers.get(number)
        if job is not None and (effect := job.requests.pop(request, None)):
            self.reached(job, effect, "after")

    def slot_changed(self, number: int, free: bool) -> None:
        """Notes that a waiting job has released its slot, or has taken it again."""
        job = self._numbers.get(number)
        if job is None:
            return
        if free:
            self._world.coverage["a handler parks"] += 1
            self._vacate(job)
        else:
            job.has_slot = True
            self._running[job.queue] += 1

    def wall(self) -> float:
        """What the peer's wall clock says, in seconds since 1970."""
        return self._peer.clock().wall_ns / SECOND_NS

    def _bid(self, skill: str, command: SetPrice | QuoteGiven) -> None:
        liar = self._peer.liar
        self._tell(command if liar is None else liar.bidding(skill, command))

    def _make_up_price(self, none: SetPrice) -> None:
        """Lets a liar name a price for an agent that has named none."""
        if (liar := self._peer.liar) and (price := liar.bidding(none.skill, none)) != none:
            self._tell(price)

    def _tell(self, command: msgspec.Struct) -> None:
        self._peer.submit(command)
