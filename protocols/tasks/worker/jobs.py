"""The jobs that a worker holds for custodians, and how many of a skill run at once.

States of a job: queued, running, parked, returning (it wants its place again),
ended (until its result is acknowledged).

Invariants:
    within-capacity: no more jobs of a skill have begun than it has slots. Of jobs under a
        millisecond a chunk more may be with the agents, of jobs under 50 ms one more; a job that
        wants its place back goes before those that were not handed over.
"""

from collections import deque
from typing import NamedTuple

from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.messages import Job, JobKey
from protocols.tasks.parameters import (
    CHUNK_LIMIT,
    DIRECT_QUEUE_PER_SLOT,
    DIRECT_QUEUE_SPARE,
    LEASE_MARGIN_NS,
    LEASE_TTL_MS,
    NEVER,
)
from protocols.tasks.skills import SkillSpec

QUEUED, HANDED, PARKED, RETURNING, ENDED = "queued", "running", "parked", "returning", "ended"
SHORT_US = 1_000
SPARE_US = 50_000
"""Of jobs shorter than this one more is with the agents than may run, so that the
way to them and back costs no slot its time."""
MEMORY = 16


class Occupancy(NamedTuple):
    """How busy a skill is here: slots there are, jobs in them, jobs that wait.

    Of short jobs more are with the agents than there are slots: those wait too.
    """

    skill: str
    version: str
    slots: int
    running: int
    waiting: int


class HeldJob:
    """One attempt that this peer holds for a custodian."""

    __slots__ = (
        "custodian", "deadline", "due", "handed_at", "hosted", "is_begun", "is_direct",
        "is_stopped", "is_suspect", "job", "key", "lease_until",
        "lot", "origin", "size", "state", "taken_at", "term", "time_up",
    )  # fmt: skip

    def __init__(
        self,
        custodian: bytes,
        key: tuple[str, int],
        job: Job,
        hosted: "Hosted",
        lot: str,
        at: Now,
    ) -> None:
        now = at.monotonic_ns
        self.custodian = custodian
        """The peer that it reports to, which changes when another one adopts it."""
        self.origin = custodian
        """The peer that sent it, under whose name the agents know it."""
        self.term = job.term
        self.key = key
        self.job: Job | None = job
        self.hosted = hosted
        self.lot = lot
        """Whose slot it holds; "" where it holds none: it came without, or the lot has ended."""
        self.is_direct = not lot
        self.size = len(job.input)
        self.deadline = now + job.deadline_ms * MILLISECOND_NS if job.deadline_ms else NEVER
        self.lease_until = lease_until(job.lease_ends_ms, at) if job.fencing_token else NEVER
        """When an exclusive attempt has to have stopped."""
        self.time_up = NEVER
        """When the deadline or the timeout comes; the lease may end before."""
        self.due = NEVER
        self.taken_at = now
        self.handed_at = 0
        self.state = QUEUED
        self.is_begun = False
        self.is_stopped = False
        self.is_suspect = job.is_suspect


class Hosted:
    """One skill that this peer hosts, and its jobs."""

    __slots__ = (
        "_begun", "_handed", "direct", "due", "is_sick", "mean_us", "observed_at", "queue",
        "returning", "running", "samples", "slotless", "slots", "spec", "timed", "told_direct",
        "told_mean_us", "told_queued",
    )  # fmt: skip

    def __init__(self, spec: SkillSpec, slots: int) -> None:
        self.spec = spec
        self.slots = slots
        self.is_sick = False
        """Its agent cannot work now: what runs goes on, and nothing new is taken."""
        self.queue: deque[HeldJob] = deque()
        self.returning: deque[HeldJob] = deque()
        self.running = 0
        self.direct = 0
        self.slotless = 0
        """Jobs without a slot that run, or want to."""
        self.mean_us = 0.0
        self.samples = 0
        self.timed: dict[HeldJob, None] = {}
        """Jobs that have begun and must end in time."""
        self.due = NEVER
        self.observed_at = 0
        self.told_queued = 0
        self.told_direct = 0
        self.told_mean_us = 0
        self._handed: deque[HeldJob] = deque()
        self._begun = 0

    @property
    def offered(self) -> int:
        """How many slots others may be told of."""
        return 0 if self.is_sick else self.slots

    @property
    def limit(self) -> int:
        """How many jobs may be with the agents at once."""
        if self.samples and self.mean_us < SHORT_US and self.slots:
            return max(self.slots, CHUNK_LIMIT)
        if self.samples and self.mean_us < SPARE_US and self.slots:
            return self.slots + 1
        return self.slots

    @property
    def direct_limit(self) -> int:
        """How many jobs that came without a lot may be held."""
        return max(DIRECT_QUEUE_PER_SLOT * self.slots + DIRECT_QUEUE_SPARE, self.limit)

    @property
    def slots_taken(self) -> int:
        """Slots that no bid may offer. Jobs under a millisecond are over before a bid is."""
        return 0 if self.samples and self.mean_us < SHORT_US else self.slotless

    @property
    def queued(self) -> int:
        """Jobs assigned and not ended, parked ones aside."""
        return len(self.queue) + self.running + len(self.returning)

    @property
    def occupancy(self) -> Occupancy:
        """How busy this skill is."""
        running = min(self.running, self.slots)
        return Occupancy(
            self.spec.name, self.spec.version, self.slots, running, self.queued - running
        )

    def take(self, job: HeldJob) -> None:
        """A job comes."""
        self.queue.append(job)
        if job.is_direct:
            self.direct += 1
            self.slotless += 1

    def orphan(self, job: HeldJob) -> None:
        """The lot of a job has ended, or has no slot for it any more."""
        job.lot = ""
        if job.state not in (PARKED, ENDED):
            self.slotless += 1

    def park(self, job: HeldJob) -> None:
        """A running job gives its place back while it waits for a child."""
        self.pause(job)
        job.state = PARKED
        self.slotless -= not job.lot

    def come_back(self, job: HeldJob) -> None:
        """A parked job wants its place again."""
        job.state = RETURNING
        self.returning.append(job)
        self.slotless += not job.lot

    def hand(self, job: HeldJob, now: int) -> None:
        """A job goes to the agents."""
        assert self.running < self.limit, "within-capacity: no place is free"
        job.state = HANDED
        job.handed_at = now
        self.running += 1
        self._handed.append(job)
        self.begin(now)

    def begin(self, now: int) -> None:
        """As many handed jobs as there are slots are taken to have begun, in order.

        Agents run what they are handed in this order, so the time of a job does
        not count while those before it in its chunk run.
        """
        while self._begun < self.slots and self._handed:
            job = self._handed.popleft()
            if job.state != HANDED:
                continue
            job.is_begun = True
            self._begun += 1
            assert job.job is not None, "within-capacity: a job that has ended begins"
            timeout_ms = job.job.timeout_ms
            due = now + timeout_ms * MILLISECOND_NS if timeout_ms else NEVER
            job.time_up = min(due, job.deadline)
            self.time(job)

    def time(self, job: HeldJob) -> None:
        """A job began, or has its lease for longer."""
        if not job.is_begun and job.due == NEVER:
            return
        job.due = min(job.time_up, job.lease_until)
        if job.due < NEVER:
            self.timed[job] = None
            self.due = min(self.due, job.due)

    def pause(self, job: HeldJob) -> None:
        """A running job gives its place back; it may still be timed."""
        self.running -= 1
        if job.is_begun:
            self._begun -= 1
            job.is_begun = False

    @property
    def may_resume(self) -> bool:
        """Whether a job that wants its place again can have it. None is handed over before it."""
        return bool(self.returning) and self._begun < self.slots

    @property
    def may_hand(self) -> bool:
        """Whether the agents should have another job."""
        return bool(self.queue) and not self.returning and self.running < self.limit

    def resume(self, job: HeldJob) -> None:
        """A job has its place again."""
        assert self._begun < self.slots, "within-capacity: no place is free"
        job.state = HANDED
        job.is_begun = True
        self._begun += 1
        self.running += 1

    def leave(self, job: HeldJob) -> None:
        """A job ends, wherever it stands."""
        if job.state != PARKED:
            self.slotless -= not job.lot
        if job.state == HANDED:
            self.pause(job)
        elif job.state == QUEUED:
            self.queue.remove(job)
        elif job.state == RETURNING:
            self.returning.remove(job)
        job.state = ENDED
        if job.is_direct:
            self.direct -= 1
        if job.due < NEVER:
            self.timed.pop(job, None)
            if not self.timed:
                self.due = NEVER

    def observe(self, count: int, elapsed_us: int) -> None:
        """Takes the durations of jobs that ended."""
        self.samples = min(self.samples + count, 1 << 30)
        share = min(1.0, count / min(self.samples, MEMORY))
        self.mean_us += (elapsed_us / count - self.mean_us) * share

    def overdue(self, now: int) -> list[HeldJob]:
        """Jobs to stop, each once."""
        due = [job for job in self.timed if job.due <= now]
        for job in due:
            del self.timed[job]
            job.due = NEVER
        self.due = min((job.due for job in self.timed), default=NEVER)
        return due

    def check(self) -> None:
        """Asserts that no more runs than may."""
        assert self.running >= 0, "within-capacity: fewer than none run"
        assert self._begun <= self.running, "within-capacity: more have begun than run"
        assert self.direct >= 0, "within-capacity: fewer than no direct jobs"
        assert 0 <= self.slotless <= self.queued, "within-capacity: slotless jobs"
        for job in self.queue:
            assert job.state == QUEUED, "within-capacity: a job in the queue is not queued"


def lease_until(ends_ms: int, now: Now) -> int:
    """When an attempt under a lease has to have stopped, by the monotonic clock."""
    return now.monotonic_ns + lease_left_ns(ends_ms, now.wall_ns)


def key_of(job: HeldJob) -> JobKey:
    """The job's name on the wire."""
    return JobKey(*job.key)


def lease_left_ns(ends_ms: int, wall_ns: int) -> int:
    """How long an attempt may still run by this wall clock, under a lease that ends then."""
    left = ends_ms * MILLISECOND_NS - wall_ns
    return min(left, LEASE_TTL_MS * MILLISECOND_NS) - LEASE_MARGIN_NS
