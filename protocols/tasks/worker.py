"""The worker's half: attempts taken for custodians, run by this peer's agents.

Nothing is persisted: an attempt that is forgotten with this process is run
again by its custodian, which has it on disk. So nothing here waits for a disk.

Invariants:
    held-once: a worker holds an attempt once for each custodian, and lets go of it only when its
        result is acknowledged or dropped for a named limit.
"""

from collections.abc import Container, Iterable, Sized

import msgspec

from mesh.limits import NotAValue, check_value
from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import CapacityChanged, SlotsGranted
from protocols.tasks import commands
from protocols.tasks.delivery import Delivery
from protocols.tasks.errands import Errands
from protocols.tasks.events import (
    AttemptsRan,
    RanAttempt,
    ResumeJobs,
    ReturnJobs,
    RunJob,
    RunJobs,
    StopJobs,
)
from protocols.tasks.jobs import (
    ENDED,
    HANDED,
    PARKED,
    QUEUED,
    HeldJob,
    Hosted,
    Occupancy,
    key_of,
    lease_left_ns,
    lease_until,
)
from protocols.tasks.keepers import NamingOutbox
from protocols.tasks.messages import (
    BATCH_LIMIT,
    INPUT_LIMIT,
    LEASE_OVER,
    NIL,
    RETURNED,
    SUSPECT,
    Assign,
    Beat,
    CancelJobs,
    Extended,
    Job,
    JobKey,
    Outcome,
    Parked,
    Progress,
    ReclaimJobs,
    Rejected,
    ResultsAck,
    StepsTold,
    TaskEnd,
)
from protocols.tasks.parameters import (
    GRANTS_LIMIT,
    JOBS_BYTES_LIMIT,
    JOBS_PER_CUSTODIAN_LIMIT,
    NEVER,
    TERM,
    TaskParameters,
)
from protocols.tasks.workload import Observing, OwnLoad
from protocols.trace_context import is_sampled

TRACE_AT = slice(3, 35)
"""The trace id in a W3C traceparent."""
TEXT_LIMIT = 4096
GREETINGS = 3
"""How often a new keeper of a shard hears from here, in case a message is lost."""
SHORT_NS = 50 * MILLISECOND_NS
"""Attempts that were here for no longer were kept alone to their end."""
HEIRS_NS = 10 * SECOND_NS
"""Nobody will keep a shard any more that nobody has kept for so long."""
STOPPED = ("cancelled", "timeout")
"""How attempts end that were told to stop."""
Jobs = dict[tuple[str, int], HeldJob]


class Worker:
    """The attempts that this peer holds."""

    def __init__(
        self,
        me: bytes,
        boot: int,
        parameters: TaskParameters,
        outbox: NamingOutbox,
        errands: Errands,
    ) -> None:
        self._me = me
        self._errands = errands
        self._boot = boot
        self._parameters = parameters
        self._outbox = outbox
        self._hosted: dict[tuple[str, str], Hosted] = {}
        self._grants: dict[tuple[str, bytes], SlotsGranted] = {}
        self._jobs: dict[bytes, Jobs] = {}
        self._delivery = Delivery(boot, parameters, outbox)
        self._bytes = 0
        self._beat_at = NEVER
        self._touched: dict[Hosted, None] = {}
        self._observing = Observing(parameters, outbox)
        self._load = OwnLoad(me, parameters, outbox, self._hosted)
        self._spending = Spending(outbox)
        self._answers: dict[bytes, list[Outcome]] = {}
        self._parkings: dict[tuple[bytes, bool], list[JobKey]] = {}
        self._greeted: dict[bytes, int] = {}
        """Shards whose new keepers have yet to hear so many times from here."""
        self.is_draining = False

    def owes_nothing(self, members: Container[bytes]) -> bool:
        """Nothing runs here, and nobody who is there has a result to come.

        Others are gone. What ended here for them they run again, should they come back.
        """
        return all(
            (custodian not in members or self._is_unkept(custodian))
            and all(job.state == ENDED for job in jobs.values())
            and not self._is_awaited(custodian, jobs)
            for custodian, jobs in self._jobs.items()
        )

    def _is_unkept(self, member: bytes) -> bool:
        """Whether nobody takes results for a member's shard: two of its disks may be lost."""
        return self._outbox.is_held(member) and self._delivery.is_unheeded(member, HEIRS_NS)

    def _is_awaited(self, custodian: bytes, jobs: Jobs) -> bool:
        """Whether results for a peer that is gone are for whoever keeps its shard.

        That one does not know what the peer kept alone, and never says that it has it. And where
        most of the disks with a shard are lost, nobody keeps it.
        """
        if not self._outbox.is_away(custodian):
            return False
        is_copied = any(not job.is_alone for job in jobs.values())
        return not self._delivery.is_unheeded(custodian, HEIRS_NS if is_copied else 0)

    @property
    def occupancy(self) -> tuple[Occupancy, ...]:
        """How busy each skill is that this peer hosts, or still runs."""
        return tuple(hosted.occupancy for hosted in self._hosted.values())

    def runs(self, task: str) -> bool:
        """Whether an attempt at this task runs here."""
        return any(
            key[0] == task and job.state != ENDED
            for jobs in self._jobs.values()
            for key, job in jobs.items()
        )

    def holds(self, custodian: bytes, task: str, attempt: int) -> bool:
        """Whether an attempt is here for a custodian: to be run, or with a result to deliver."""
        return (task, attempt) in self._jobs.get(custodian, {})

    def about_alone(self, custodian: bytes, message: msgspec.Struct) -> msgspec.Struct | None:
        """What a peer may say whose shard another one keeps: of tasks that it keeps alone.

        It may not know yet that it has lost the others, and what became of them since.
        """
        held = self._jobs.get(custodian, {})
        alone = {key for key, job in held.items() if job.is_alone}
        match message:
            case Assign():
                jobs = tuple([job for job in message.jobs if job.term <= TERM])
                return msgspec.structs.replace(message, jobs=jobs) if jobs else None
            case Extended() | CancelJobs() | ReclaimJobs():
                keys = tuple([key for key in message.jobs if (key.task, key.attempt) in alone])
                return msgspec.structs.replace(message, jobs=keys) if keys else None
            case ResultsAck(batches):
                return ResultsAck(self._delivery.about(batches, alone))
            case StepsTold():
                return message if (message.task, message.attempt) in alone else None
        return message

    def running(self, task: str, attempt: int) -> HeldJob | None:
        """The attempt of that number at a task that runs here; of number 0, the newest."""
        if attempt:
            found = [jobs.get((task, attempt)) for jobs in self._jobs.values()]
        else:
            found = [
                job for jobs in self._jobs.values() for key, job in jobs.items() if key[0] == task
            ]
        alive = [job for job in found if job is not None and job.state != ENDED]
        return max(alive, key=lambda job: job.key[1], default=None)

    def standing(self, tasks: frozenset[str], now: int) -> dict[str, TaskEnd]:
        """What can be said here of tasks that others keep: that they run, or their results.

        A result that another custodian is about to have is that one's to tell: it may be lost
        with this peer, and then the task gives another.
        """
        found: dict[str, TaskEnd] = {}
        for jobs in self._jobs.values():
            for (task, _), job in jobs.items():
                if task in tasks and job.state != ENDED and not job.is_stopped:
                    found[task] = TaskEnd(task, PARKED if job.state == PARKED else HANDED)
        for custodian, end, ended_at in self._delivery.kept(tasks):
            job = self._jobs[custodian][(end.task, end.attempt)]
            # Whether the result of an exclusive attempt counts, its custodian alone can say.
            if end.status != "ok" or job.lease_until < NEVER:
                continue
            if self._has_heirs(job, ended_at, now):
                found[end.task] = TaskEnd(end.task, HANDED)
            else:
                found[end.task] = TaskEnd(
                    end.task, "done", end.value, end.error_kind, end.error_message, end.attempt,
                    end.incomplete, self._me, end.confidence, end.elapsed_us,
                )  # fmt: skip
        return found

    def _has_heirs(self, job: HeldJob, ended_at: int, now: int) -> bool:
        """Whether the result must be left to a leader, which may end the task in another way."""
        if not self._outbox.is_held(job.custodian):
            return False
        # Only a call that its client would submit again may end without a leader. And if this
        # peer sent the attempt itself and no longer has the task, then it has replicated it.
        if not job.is_alone or not job.is_resubmittable or job.custodian == self._me:
            return True
        # What lasts longer is copied while it runs. Whoever keeps the shard now may know better.
        if ended_at - job.taken_at < SHORT_NS or now - ended_at >= HEIRS_NS:
            return False
        is_away = self._outbox.is_away(job.custodian)
        return not (is_away and self._delivery.is_unheeded(job.custodian))

    # What is hosted and granted.

    def host(self, command: commands.HostSkills, now: Now) -> None:
        """Every skill that this peer hosts now."""
        given = {(spec.name, spec.version): (spec, slots) for spec, slots in command.skills}
        sick = frozenset(command.sick)
        for key, hosted in tuple(self._hosted.items()):
            if key not in given:
                self._withdraw(key, hosted)
        for key, (spec, slots) in given.items():
            known = self._hosted.get(key)
            before = known.offered if known is not None else 0
            if known is None:
                known = self._hosted[key] = Hosted(spec, slots)
            known.spec, known.slots, known.is_sick = spec, slots, key in sick
            self._touched[known] = None
            if known.offered != before and not self.is_draining:
                self._outbox.emit(CapacityChanged(*key, known.offered))
            if known.is_sick:
                self._hand_back(known, "sick")

    def _withdraw(self, key: tuple[str, str], hosted: Hosted) -> None:
        """What is queued goes back; what runs, runs on."""
        if hosted.slots and not self.is_draining:
            self._outbox.emit(CapacityChanged(*key, 0))
        hosted.slots = 0
        self._hand_back(hosted, "no-skill")
        if not any(
            job.hosted is hosted and job.state != ENDED
            for jobs in self._jobs.values()
            for job in jobs.values()
        ):
            del self._hosted[key]

    def _hand_back(self, hosted: Hosted, reason: str) -> None:
        """What waits here for a place is to be run elsewhere."""
        self._give_back(tuple(hosted.queue), reason)

    def _give_back(self, given: Iterable[HeldJob], reason: str) -> None:
        """Jobs that have not begun are their custodians' again."""
        keys: dict[bytes, list[JobKey]] = {}
        for job in given:
            job.hosted.leave(job)
            self._bytes -= job.size
            jobs = self._jobs[job.custodian]
            del jobs[job.key]
            if not jobs:
                del self._jobs[job.custodian]
            keys.setdefault(job.custodian, []).append(key_of(job))
        for custodian, mine in keys.items():
            for at in range(0, len(mine), BATCH_LIMIT):
                part = tuple(mine[at : at + BATCH_LIMIT])
                self._outbox.send(custodian, Rejected("", part, reason))

    def lent(self, command: SlotsGranted) -> None:
        """An issuer may assign so many at once; what it assigned before goes on."""
        key = (command.lot, command.issuer)
        if command.slots <= 0:
            self._grants.pop(key, None)
            for job in self._jobs.get(command.issuer, {}).values():
                if job.lot == command.lot and job.state != ENDED:
                    job.hosted.orphan(job)
                    self._touched[job.hosted] = None
        elif key in self._grants or len(self._grants) < GRANTS_LIMIT:
            self._grants[key] = command

    def drain(self, now: Now) -> None:
        """Takes no new work."""
        if not self.is_draining:
            for key, hosted in self._hosted.items():
                if hosted.slots:
                    self._outbox.emit(CapacityChanged(*key, 0))
        self.is_draining = True

    # Assigned, cancelled, acknowledged.

    def assign(self, link: bytes, message: Assign, now: Now) -> None:
        """Jobs from a custodian. Those that are held or ended already are not run again."""
        grant = self._grants.get((message.lot, link)) if message.lot else None
        version = message.version or (grant.version if grant is not None else "")
        hosted = self._hosted.get((message.skill, version))
        reason = reason_against(hosted, message, grant, self.is_draining)
        jobs = self._jobs.get(link, {})
        serves_others = len(self._jobs) > (link in self._jobs)
        refused: dict[str, list[JobKey]] = {}
        for job in message.jobs:
            key = (job.task, job.attempt)
            held = jobs.get(key)
            if held is not None:
                if held.state == ENDED:
                    self._delivery.hurry(link, now.monotonic_ns)
                continue
            recent = self._delivery.recent(link, job.task, job.attempt)
            if recent is not None:
                self._answers.setdefault(link, []).append(recent)
            elif fault := _fault_of(job):
                self._answers.setdefault(link, []).append(fault)
            elif reason or hosted is None or is_full(hosted, message, jobs, job, self._bytes):
                refused.setdefault(reason or "busy", []).append(JobKey(job.task, job.attempt))
            elif job.fencing_token and lease_left_ns(job.lease_ends_ms, now.wall_ns) <= 0:
                refused.setdefault(LEASE_OVER, []).append(JobKey(job.task, job.attempt))
            elif job.is_suspect and holds_suspect((*self._jobs.values(), jobs)):
                refused.setdefault(SUSPECT, []).append(JobKey(job.task, job.attempt))
            elif serves_others and job.attempt and self.running(*key):
                # Of one key two custodians may keep a task. Handlers name their attempt by task
                # and number alone, so this one is to come again under the next number.
                refused.setdefault(RETURNED, []).append(JobKey(job.task, job.attempt))
            else:
                held = HeldJob(link, key, job, hosted, message.lot, now)
                jobs[key] = held
                self._bytes += held.size
                hosted.take(held)
        if jobs:
            self._jobs[link] = jobs
            if self._beat_at == NEVER:
                self._beat_at = now.monotonic_ns + self._parameters.beat_ns
        if hosted is not None:
            self._touched[hosted] = None
        for why, keys in refused.items():
            self._outbox.send(link, Rejected(message.lot, tuple(keys), why))

    def extended(self, link: bytes, message: Extended, now: Now) -> None:
        """A custodian renewed leases."""
        jobs = self._jobs.get(link, {})
        for end in message.jobs:
            job = jobs.get((end.task, end.attempt))
            if job is not None and job.lease_until < NEVER and job.state != ENDED:
                job.lease_until = lease_until(end.ends_ms, now)
                job.hosted.time(job)

    def cancel(self, link: bytes, message: CancelJobs) -> list[str]:
        """The custodian wants these stopped; returns the tasks whose children are kept here."""
        jobs = self._jobs.get(link, {})
        stopped: list[HeldJob] = []
        for key in message.jobs:
            job = jobs.get((key.task, key.attempt))
            if job is None or job.state == ENDED:
                continue
            if job.state == QUEUED:
                self._end(
                    job, outcome_without_value(job, "cancelled", "Cancelled", "before it began")
                )
            elif not job.is_stopped:
                job.is_stopped = True
                stopped.append(job)
        self._stop(stopped, "cancelled")
        return [job.key[0] for job in stopped if not job.keeps_steps]

    def reclaimed(self, link: bytes, message: ReclaimJobs) -> None:
        """Another slot is free for these: what has not begun goes back."""
        held = self._jobs.get(link, {})
        queued: list[HeldJob] = []
        handed: list[tuple[bytes, str, int]] = []
        for key in message.jobs:
            job = held.get((key.task, key.attempt))
            if job is None or job.is_stopped:
                continue
            if job.state == QUEUED:
                queued.append(job)
            elif job.state == HANDED and not job.is_begun:
                handed.append((link, *job.key))
        self._give_back(queued, RETURNED)
        self._touched.update((job.hosted, None) for job in queued)
        if handed:
            self._outbox.perform(ReturnJobs(tuple(handed)))

    def _stop(self, jobs: list[HeldJob], reason: str) -> None:
        if jobs:
            stopped = tuple((job.custodian, *job.key) for job in jobs)
            self._outbox.perform(StopJobs(stopped, reason))
        # After the word to stop: no handler shall take it for an answer, and go on.
        for job in jobs:
            self._errands.over(job, "")

    def acknowledged(self, link: bytes, message: ResultsAck) -> None:
        """The custodian has these results."""
        self._let_go(link, self._delivery.acknowledged(link, message.batches))

    def forsake(self, custodian: bytes) -> list[str]:
        """A custodian was revoked: its work stops; returns the tasks whose children are here."""
        self._let_go(custodian, self._delivery.forsake(custodian))
        held = self._jobs.get(custodian, {}).values()
        return self.cancel(custodian, CancelJobs(tuple(map(key_of, held))))

    def _let_go(self, custodian: bytes, outcomes: list[Outcome]) -> None:
        jobs = self._jobs.get(custodian, {})
        for outcome in outcomes:
            jobs.pop((outcome.task, outcome.attempt), None)
        if not jobs:
            self._jobs.pop(custodian, None)
            if not self._jobs and not self._greeted:
                self._beat_at = NEVER

    def custodian_up(self, peer: bytes, now: Now) -> None:
        """A custodian is back: it gets at once what it has not acknowledged."""
        self._delivery.hurry(peer, now.monotonic_ns)

    def greet(self, shard: bytes, now: Now) -> None:
        """Another peer leads a shard now: it is told at once what is held for it here.

        Also where that is nothing: a peer that is never heard of may be of an older release, and
        is given no task of a shard that changed hands.
        """
        if self._outbox.is_away(shard):
            self._greeted[shard] = GREETINGS
        elif shard not in self._jobs:
            self._greeted.pop(shard, None)
            return
        self._beat_at = min(self._beat_at, now.monotonic_ns)

    # The agents' side.

    def ended(self, command: commands.JobsEnded) -> list[str]:
        """Agents ended attempts; returns the tasks that were stopped, and whose children are here.

        What they submitted between the word to stop and the end nobody awaits.
        """
        stopped: list[str] = []
        sums: dict[Hosted, list[int]] = {}
        returned: dict[HeldJob, None] = {}
        for custodian, outcome in command.ends:
            job = self._jobs.get(custodian, {}).get((outcome.task, outcome.attempt))
            if job is None or job.state == ENDED:
                continue
            if outcome.status == RETURNED:
                returned[job] = None
                continue
            outcome = fit_to_send(job, outcome)
            entry = sums.setdefault(job.hosted, [0, 0])
            entry[0] += 1
            entry[1] += outcome.elapsed_us
            if outcome.status in STOPPED and not job.keeps_steps:
                stopped.append(outcome.task)
            self._end(job, outcome)
        if returned:
            self._give_back(returned, RETURNED)
            self._touched.update((job.hosted, None) for job in returned)
        for hosted, (count, elapsed_us) in sums.items():
            hosted.observe(count, elapsed_us)
        return stopped

    def _end(self, job: HeldJob, outcome: Outcome) -> None:
        job.hosted.leave(job)
        self._errands.over(job, outcome.status)
        self._spending.ended(job, outcome)
        job.job = None
        self._bytes -= job.size
        self._answers.setdefault(job.custodian, []).append(outcome)
        self._touched[job.hosted] = None

    def parked(self, command: commands.JobParked) -> None:
        """A job awaits a child, or wants to go on."""
        job = self._jobs.get(command.custodian, {}).get((command.task, command.attempt))
        if job is None:
            return
        if command.waiting and job.state == HANDED:
            job.hosted.park(job)
            self._parkings.setdefault((job.custodian, True), []).append(key_of(job))
        elif not command.waiting and job.state == PARKED:
            job.hosted.come_back(job)
        self._touched[job.hosted] = None

    def progress(self, command: commands.JobProgress) -> None:
        """A running handler says how far it is."""
        if (command.task, command.attempt) in self._jobs.get(command.custodian, {}):
            fraction = max(0, min(command.fraction, 1_000_000))
            self._outbox.send(
                command.custodian,
                Progress(command.task, command.attempt, fraction, command.text[:TEXT_LIMIT]),
                prompt=True,
            )

    # Steps.

    def end_step(self, now: Now) -> None:
        """Starts what has a place, sends what ended, says how busy this peer is."""
        mono = now.monotonic_ns
        for hosted in self._touched:
            self._start(hosted, mono)
        for (custodian, waiting), keys in self._parkings.items():
            for at in range(0, len(keys), BATCH_LIMIT):
                self._outbox.send(custodian, Parked(tuple(keys[at : at + BATCH_LIMIT]), waiting))
        self._parkings.clear()
        if self._answers:
            self._spending.tell(mono)
            for custodian, outcomes in self._answers.items():
                self._delivery.send(custodian, outcomes, now)
            self._answers.clear()
            for custodian, outcome in self._delivery.drop_beyond_limits(mono):
                self._let_go(custodian, [outcome])
        if self._touched:
            for hosted in self._touched:
                self._observing.look(hosted, mono)
            self._load.look(mono)
            self._touched.clear()

    def _start(self, hosted: Hosted, now: int) -> None:
        hosted.begin(now)
        if not (hosted.may_resume or hosted.may_hand):
            return
        resumed: list[HeldJob] = []
        while hosted.may_resume:
            job = hosted.returning.popleft()
            hosted.resume(job)
            resumed.append(job)
            self._parkings.setdefault((job.custodian, False), []).append(key_of(job))
        runs: list[RunJob] = []
        while hosted.may_hand:
            if hosted.queue[0].lease_until <= now:
                job, why = hosted.queue[0], "its lease ended before it began"
                self._end(job, outcome_without_value(job, "cancelled", "LeaseOver", why))
                continue
            job = hosted.queue.popleft()
            hosted.hand(job, now)
            runs.append(run_of(job, now))
        if resumed:
            keys = tuple((job.custodian, *job.key) for job in resumed)
            self._outbox.perform(ResumeJobs(keys))
        if runs:
            self._outbox.perform(RunJobs(tuple(runs)))

    def wake(self, now: Now) -> list[str]:
        """Stops what is overdue, beats, sends again.

        Returns:
            The tasks that were overdue, and whose children are kept here.
        """
        mono = now.monotonic_ns
        stopped: list[str] = []
        for hosted in self._hosted.values():
            if hosted.due <= mono:
                overdue = [job for job in hosted.overdue(mono) if not job.is_stopped]
                for job in overdue:
                    job.is_stopped = True
                    if not job.keeps_steps:
                        stopped.append(job.key[0])
                # An attempt without a lease has not failed: its custodian has it run again.
                lapsed = [job for job in overdue if job.lease_until <= mono]
                self._stop([job for job in overdue if job not in lapsed], "timeout")
                self._stop(lapsed, "cancelled")
        if self._beat_at <= mono:
            self._beat(mono)
        self._delivery.wake(mono)
        self._observing.wake(mono)
        self._load.wake(mono)
        return stopped

    def _beat(self, now: int) -> None:
        for shard in tuple(self._greeted):
            if shard not in self._jobs:
                self._outbox.send(shard, Beat(self._boot, (), ()), prompt=True)
            self._greeted[shard] -= 1
            if not self._greeted[shard]:
                del self._greeted[shard]
        for custodian, jobs in self._jobs.items():
            self._outbox.send(custodian, beat_of(self._boot, jobs.values()), prompt=True)
        is_awaited = self._jobs or self._greeted
        self._beat_at = now + self._parameters.beat_ns if is_awaited else NEVER

    def deadline(self) -> int:
        """When `wake` is wanted."""
        least = min(
            self._beat_at, self._delivery.deadline(), self._observing.deadline(), self._load.due
        )
        for hosted in self._hosted.values():
            if hosted.due < least:
                least = hosted.due
        return least

    def check(self) -> None:
        """Asserts what is said on top."""
        check_held(self._jobs, self._hosted.values(), self._bytes)
        self._errands.check(
            {
                (job.custodian, *job.key)
                for jobs in self._jobs.values()
                for job in jobs.values()
                if job.state != ENDED and not job.is_stopped
            }
        )
        self._delivery.check()


def reason_against(
    hosted: Hosted | None, message: Assign, grant: SlotsGranted | None, is_draining: bool
) -> str:
    """Why none of what a custodian assigns is taken; "" where nothing is against it."""
    if hosted is None or not hosted.slots:
        return "no-skill"
    if hosted.is_sick:
        return "sick"
    if is_draining:
        return "busy"
    if message.lot and (grant is None or grant.skill != message.skill):
        return "no-slot"
    return ""


def is_full(hosted: Hosted, message: Assign, jobs: Sized, job: Job, size: int) -> bool:
    """Whether a job is too much beside those of its custodian and `size` bytes of all."""
    is_queue_full = not message.lot and hosted.direct >= hosted.direct_limit
    is_too_large = size + len(job.input) > JOBS_BYTES_LIMIT
    return len(jobs) >= JOBS_PER_CUSTODIAN_LIMIT or is_too_large or is_queue_full


def holds_suspect(held: Iterable[dict[tuple[str, int], HeldJob]]) -> bool:
    """Whether a suspect of poison is here, whoever sent it: of two nobody could tell which it was.

    One that awaits a child does not count, or the child might never run.
    """
    return any(
        job.is_suspect and job.state not in (PARKED, ENDED)
        for jobs in held
        for job in jobs.values()
    )


def _fault_of(job: Job) -> Outcome | None:
    """How an attempt ends at once whose input no agent gets: honest custodians accept none such."""
    try:
        check_value(job.input)
    except NotAValue as error:
        kind, why = "InvalidInput", str(error)
        return Outcome(job.task, job.attempt, "rejected", NIL, 0, kind, why)
    return None


def run_of(held: HeldJob, now: int) -> RunJob:
    """What the agents are given, with what remains of the deadline."""
    job = held.job
    assert job is not None, "held-once: a job that has ended is run"
    deadline_ms = 0
    if held.deadline < NEVER:
        deadline_ms = max(1, (held.deadline - now) // MILLISECOND_NS)
    spec = held.hosted.spec
    return RunJob(
        held.custodian, job.task, job.term, job.attempt, spec.name, spec.version, job.input,
        job.timeout_ms, deadline_ms, job.depth, job.traceparent, job.parent, job.space,
        job.principal, job.fencing_token, job.tracestate, job.steps, job.state, job.budget,
        job.workflow, job.scheduled_ms,
    )  # fmt: skip


def fit_to_send(job: HeldJob, outcome: Outcome) -> Outcome:
    """How an attempt ended, as its custodian may be told."""
    if len(outcome.value) > INPUT_LIMIT:
        text = f"a result of {len(outcome.value)} bytes is over {INPUT_LIMIT}"
        return outcome_without_value(job, "rejected", "TooLarge", text)
    try:
        check_value(outcome.value)
    except NotAValue as error:
        return outcome_without_value(job, "rejected", "InvalidOutput", str(error))
    if not len(outcome.value):
        # Nothing at all would break the message that it is put into.
        return msgspec.structs.replace(outcome, value=NIL)
    return outcome


def outcome_without_value(job: HeldJob, status: str, kind: str, message: str) -> Outcome:
    """How an attempt ended that gave no value."""
    return Outcome(job.key[0], job.key[1], status, NIL, 0, kind, message)


def beat_of(boot: int, jobs: Iterable[HeldJob]) -> Beat:
    """What a custodian is told of all that is held for it."""
    running: list[JobKey] = []
    parked: list[JobKey] = []
    for job in jobs:
        (parked if job.state == PARKED else running).append(key_of(job))
    return Beat(boot, tuple(running), tuple(parked))


class Spending:
    """Where attempts spent their time here, told once they have ended; `tell` closes a step.

    Only differences of this peer's own monotonic clock, so that they can be held
    against what other peers measured, whose clocks differ. One event for each
    custodian, skill and tracestate in a step.
    """

    def __init__(self, outbox: NamingOutbox) -> None:
        self._outbox = outbox
        self._ended: list[tuple[HeldJob, str, str, Outcome]] = []

    def ended(self, held: HeldJob, outcome: Outcome) -> None:
        """An attempt has ended; its job is still there."""
        trace = state = ""
        if held.job is not None and is_sampled(held.job.traceparent):
            trace, state = held.job.traceparent[TRACE_AT], held.job.tracestate
        self._ended.append((held, trace, state, outcome))

    def tell(self, now: int) -> None:
        """Tells of those that ended since the last call."""
        told: dict[tuple[bytes, str, str], list[RanAttempt]] = {}
        for held, trace, state, outcome in self._ended:
            handed = held.handed_at or now
            ran = RanAttempt(
                outcome.task,
                outcome.attempt,
                outcome.status,
                trace,
                (handed - held.taken_at) // MICROSECOND_NS,
                (now - handed) // MICROSECOND_NS,
                outcome.elapsed_us,
            )
            told.setdefault((held.custodian, held.hosted.spec.name, state), []).append(ran)
        self._ended.clear()
        for (custodian, skill, state), attempts in told.items():
            self._outbox.emit(AttemptsRan(custodian, skill, tuple(attempts), state))


def check_held(
    held: dict[bytes, dict[tuple[str, int], HeldJob]], hosts: Iterable[Hosted], size: int
) -> None:
    """Asserts that what a worker holds is held once, and that the counts are counts."""
    running: dict[Hosted, int] = {}
    for custodian, jobs in held.items():
        assert jobs, "held-once: an empty custodian is kept"
        assert len(jobs) <= JOBS_PER_CUSTODIAN_LIMIT, "held-once: too many jobs"
        for key, job in jobs.items():
            assert (job.custodian, job.key) == (custodian, key), "held-once: misfiled"
            size -= 0 if job.state == ENDED else job.size
            if job.state == HANDED:
                running[job.hosted] = running.get(job.hosted, 0) + 1
    assert not size, "held-once: the bytes are wrong"
    for hosted in hosts:
        hosted.check()
        assert running.get(hosted, 0) == hosted.running, "within-capacity: the count is wrong"
