"""The jobs that a worker holds for leaders, and how many jobs of a skill run at once.

A job is queued, running, parked, returning (waiting to get its place back), or ended (until its
result is acknowledged). The queued and returning jobs of all leaders wait in one order of service.
A queued job joins that order only when this peer's blackboard has what the job has to see.

Invariants:
    within-capacity: no more jobs of a skill have started than it has slots. The agents may be
        handed a whole chunk of jobs that take under a millisecond, or one extra job if they take
        under 50 ms.
"""

from collections import deque
from typing import NamedTuple

from protocols.board_vectors import Lapse, dated, extended, joined
from protocols.machine import MILLISECOND_NS, Now
from protocols.signals import Group, Labels, Seller
from protocols.sources import Sources, merged
from protocols.tasks.messages import Job, JobKey, Outcome, Progress
from protocols.tasks.parameters import (
    CHUNK_LIMIT,
    DIRECT_QUEUE_PER_SLOT,
    DIRECT_QUEUE_SPARE,
    LEASE_MARGIN_NS,
    LEASE_TTL_MS,
    NEVER,
)
from protocols.tasks.service_order import RESUMING, ServiceOrder
from protocols.tasks.skill_specs import PlainAgent, SkillSpec
from protocols.wire import fitted

QUEUED, HANDED, PARKED, RETURNING, ENDED = "queued", "running", "parked", "returning", "ended"
SHORT_US = 1_000
SPARE_US = 50_000
"""If jobs are shorter than this, the agents are handed one more than can run, so that no slot is
idle during the round trip to them."""
MEMORY = 16
NO_LABELS: frozenset[str] = frozenset()
HostedKey = tuple[str, str, Group]


class Occupancy(NamedTuple):
    """How busy a skill is at this peer: its slots, and its running and waiting jobs.

    The agents may hold more short jobs than there are slots. The extra ones count as waiting.
    """

    skill: str
    version: str
    slots: int
    running: int
    waiting: int


class HeldJob:
    """One attempt that this peer holds for a leader."""

    __slots__ = (
        "agent",
        "agents",
        "deadline",
        "due",
        "handed_at",
        "has_bid",
        "has_put",
        "hosted",
        "is_begun",
        "is_board_stale",
        "is_delayed",
        "is_direct",
        "is_replaced",
        "is_stalled",
        "is_stopped",
        "is_suspect",
        "job",
        "key",
        "lapse",
        "leader",
        "lease_until",
        "lot",
        "may_move",
        "missing",
        "needs",
        "only_agent",
        "origin",
        "progress",
        "requires",
        "seller",
        "shuns",
        "shuns_restricted",
        "size",
        "sources",
        "state",
        "taken_at",
        "taken_ms",
        "term",
        "time_up",
        "told_vector",
        "vector",
        "worker_version",
    )  # fmt: skip

    def __init__(
        self,
        leader: bytes,
        key: tuple[str, int],
        job: Job,
        hosted: "Hosted",
        lot: str,
        at: Now,
    ) -> None:
        now = at.monotonic_ns
        self.leader = leader
        """The leader that the job reports to. It changes when a new leader adopts the job."""
        self.origin = leader
        """The leader that sent the job. The agents know the job under this peer's id."""
        self.term = job.term
        self.key = key
        self.job: Job | None = job
        self.hosted = hosted
        self.lot = lot
        """The lot whose slot the job holds, or "" if it came without one or the lot has ended."""
        self.is_direct = not lot
        self.may_move = True
        """False if its task may have named this peer."""
        self.seller = ""
        self.size = len(job.input)
        self.deadline = now + job.deadline_ms * MILLISECOND_NS if job.deadline_ms else NEVER
        self.lease_until = lease_until(job.lease_ends_ms, at) if job.fencing_token else NEVER
        """When an exclusive attempt must have stopped."""
        self.time_up = NEVER
        """When the deadline or the timeout is reached. The lease may end earlier."""
        self.due = NEVER
        self.taken_at = now
        self.handed_at = 0
        self.state = QUEUED
        self.is_begun = False
        self.is_board_stale = False
        self.is_delayed = False
        """Its timeout has been put off since the last heartbeat."""
        self.is_stalled = False
        """It counts as begun because it has a slot, but the agents say that it has not started."""
        self.is_stopped = False
        self.is_suspect = job.is_suspect
        self.worker_version: int | None = None
        self.progress: Progress | None = None
        """What its handler has reported last, which is repeated for a new leader."""
        self.vector = self.told_vector = job.vector
        """The blackboard's writes that it has to see, and what its leader last said of them."""
        self.lapse: Lapse = ""
        self.missing = b""
        """The writes for lack of which it has been stopped."""
        self.has_put = self.is_replaced = False
        self.taken_ms = at.wall_ns // MILLISECOND_NS
        self.sources: Sources = job.sources
        """The parties that it has relied on, or none unless a voter awaits it."""
        self.shuns_restricted = False
        self.only_agent = ""
        """The id of the one agent that may run it, if it is a voter's (`voter_agents.py`)."""
        self.agent = ""
        """The id of the agent that it was handed to, if its peer has named that."""
        self.agents: tuple[str, ...] = ()
        """As in `RunJob`."""
        self.requires: Labels = ()
        self.needs = NO_LABELS
        """Those of the required labels that decide which agent may run it."""
        self.shuns = ""
        """For a last attempt that has to go to another agent, its lot."""
        self.has_bid = False

    def rely(self, sources: Sources) -> None:
        """Add to the parties that this job's result relies on, if a voter awaits the job."""
        if self.sources:
            self.sources = merged(self.sources, sources)

    def depend(self, vector: bytes) -> None:
        """Add the writes in `vector` to the blackboard writes that this job has to see."""
        self.vector = extended(self.vector, vector)

    def passed_on(self, more: bytes = b"") -> bytes:
        """Return the version vector that this job's children have to see.

        That is its own, extended by the writes that it waited for before its start, and by `more`.
        """
        if (job := self.job) is None or not (job.needs or job.inherits or more):
            return self.vector
        return extended(self.vector, dated(joined(job.needs, job.inherits, more), self.taken_ms))

    @property
    def may_go_back(self) -> bool:
        """Whether the job has not started, so that it can be returned to its leader."""
        is_waiting = self.is_stalled or not self.is_begun
        return self.state in (QUEUED, HANDED) and is_waiting and not self.is_stopped


class Hosted:
    """One skill that this peer hosts in one group, and its jobs."""

    __slots__ = (
        "_begun",
        "_handed",
        "agents",
        "behind",
        "by_agent",
        "direct",
        "direct_from",
        "due",
        "failed_last",
        "group",
        "handed_at",
        "held",
        "is_changing",
        "is_left_to_others",
        "is_restricted",
        "is_shared",
        "is_sick",
        "last_attempts",
        "mean_us",
        "observed_at",
        "only_agent",
        "queue",
        "quick",
        "running",
        "running_at",
        "samples",
        "sellers",
        "slotless",
        "slots",
        "spec",
        "succeeded_at",
        "timed",
        "told_direct",
        "told_mean_us",
        "told_priority",
        "told_queued",
    )  # fmt: skip

    def __init__(self, spec: SkillSpec, slots: int, group: Group = None) -> None:
        self.group = group
        self.held = 0
        """The number of its jobs that have not ended."""
        self.spec = spec
        self.slots = slots
        self.is_restricted = False
        """Whether all its workers have restricted tokens."""
        self.is_sick = self.is_left_to_others = False
        """Whether its agent is unhealthy. Running jobs continue, and no new ones are accepted."""
        self.queue: ServiceOrder[HeldJob] = ServiceOrder()
        """The jobs that are queued or returning."""
        self.behind: dict[HeldJob, bytes] = {}
        """The queued jobs that wait outside `queue`, each for a vector of the blackboard."""
        self.running = 0
        self.direct = 0
        self.direct_from: dict[bytes, int] = {}
        """How many of the jobs without a lot each leader has sent."""
        self.handed_at = 0
        self.slotless = 0
        """The number of jobs without a slot that are running or waiting to run."""
        self.mean_us = 0.0
        self.samples = 0
        self.timed: dict[HeldJob, None] = {}
        """The handed jobs that have a deadline, and started ones with a timeout or a lease."""
        self.due = NEVER
        self.observed_at = 0
        self.told_queued = 0
        self.told_direct = 0
        self.told_priority: int | None = None
        self.told_mean_us = 0
        self._handed: deque[HeldJob] = deque()
        self._begun = 0
        self.agents: tuple[PlainAgent, ...] = ()
        self.only_agent = ""
        self.is_shared = False
        """Whether it has several agents, among which `agent_choice.py` chooses."""
        self.by_agent: tuple[tuple[Labels, int], ...] = ()
        self.sellers: tuple[Seller, ...] = ()
        """As `by_agent` and `agents` in `CapacityChanged`."""
        self.is_changing = False
        """An agent's slots are about to change, and no job starts until then."""
        self.running_at: dict[str, int] = {}
        self.succeeded_at: dict[str, int] = {}
        self.quick: set[str] = set()
        self.failed_last: set[str] = set()
        """By the ids of its agents: their jobs, their last success, and how the last job ended."""
        self.last_attempts: dict[HeldJob, None] = {}
        """The queued jobs that shun an agent."""

    def staff(self, agents: tuple[PlainAgent, ...]) -> None:
        """Replace the agents that serve this group of slots."""
        ids = {agent.id for agent in agents}
        self.agents, self.is_changing = agents, False
        self.only_agent = agents[0].id if len(agents) == 1 else ""
        self.is_shared = len(agents) > 1 and sum([it.slots for it in agents]) == self.slots
        is_labelled = self.is_shared and any(it.lacks for it in agents)
        self.by_agent = tuple([(it.lacks, it.slots) for it in agents if is_labelled])
        sharing = agents if self.is_shared else ()
        self.sellers = tuple(
            [Seller(it.unpriced_seller, fitted(it.name), it.slots) for it in sharing]
        )
        self.succeeded_at = {key: at for key, at in self.succeeded_at.items() if key in ids}
        self.quick &= ids
        self.failed_last &= ids

    def note_end(self, job: HeldJob, outcome: Outcome) -> None:
        """Record which of a group's agents has run a job, and whether it was quick or failed."""
        actual = [it.id for it in self.agents if fitted(it.name) == outcome.agent]
        if actual and job.agent not in actual:  # The chosen one had gone, or could not replay it.
            if job.state == HANDED:
                self._count_at(job.agent, -1)
                self._count_at(actual[0], 1)
            job.agent = actual[0]
        is_ok = outcome.status == "ok"
        is_quick = is_ok and outcome.elapsed_us < SPARE_US
        (self.quick.add if is_quick else self.quick.discard)(job.agent)
        (self.failed_last.discard if is_ok else self.failed_last.add)(job.agent)

    def _count_at(self, agent: str, change: int) -> None:
        if count := self.running_at.pop(agent, 0) + change:
            self.running_at[agent] = count

    @property
    def key(self) -> HostedKey:
        """The skill's name and version, and the group of slots."""
        return self.spec.name, self.spec.version, self.group

    @property
    def offered(self) -> int:
        """The number of slots that may be offered to other peers."""
        return 0 if self.is_sick or self.is_left_to_others else self.slots

    @property
    def limit(self) -> int:
        """How many jobs the agents may be handed at once: the slots, or more for short jobs."""
        if self.samples and self.mean_us < SHORT_US and self.slots:
            return max(self.slots, CHUNK_LIMIT)
        if self.samples and self.mean_us < SPARE_US and self.slots:
            return self.slots + 1
        return self.slots

    def direct_limit(self, priority: int) -> int:
        """Return how many jobs without an auctioned slot may be held, for a new job's priority."""
        # A chunk that has turned out slow is still with the agents.
        handed = max(self.limit, self.running)
        limit = max(DIRECT_QUEUE_PER_SLOT * self.slots + DIRECT_QUEUE_SPARE, handed)
        last = self._handed[-1].job if self._handed else None
        outranks = self.queue.has_below(priority) or (last is not None and last.priority < priority)
        return limit + DIRECT_QUEUE_SPARE * outranks + len(self.last_attempts)

    @property
    def slots_taken(self) -> int:
        """How many slots a bid must leave out, because jobs without a leased slot use them.

        It is 0 if this skill's jobs take under a millisecond, as those end too soon to count.
        """
        if self.samples and self.mean_us < SHORT_US:
            return 0
        # A last attempt that waits for one agent must not keep work from the others.
        return self.slotless - len(self.last_attempts) * self.is_shared

    @property
    def queued(self) -> int:
        """The number of this group's jobs that are running or waiting to run.

        Parked jobs, which have given up their slots to wait for a child, are not counted.
        """
        return self.queue.size + len(self.behind) + self.running

    @property
    def occupancy(self) -> Occupancy:
        """This group's slots, and its numbers of running and waiting jobs."""
        running = min(self.running, self.slots)
        return Occupancy(
            self.spec.name, self.spec.version, self.slots, running, self.queued - running
        )

    def line_up(self, job: HeldJob, awaited: bytes) -> None:
        """Put a job into the queue, or first hold it for the blackboard writes in `awaited`."""
        assert job.job is not None, "within-capacity: a job that has ended waits"
        if awaited:
            self.behind[job] = awaited
        else:
            self.queue.add(job, job.job.priority, job.job.share)

    def take(self, job: HeldJob, awaited: bytes = b"") -> None:
        """Accept a new job from a leader, and queue it once the writes in `awaited` are here."""
        self.line_up(job, awaited)
        self.held += 1
        if job.shuns:
            self.last_attempts[job] = None
        if job.is_direct:
            self.direct += 1
            self.direct_from[job.origin] = self.direct_from.get(job.origin, 0) + 1
            self.slotless += 1

    def orphan(self, job: HeldJob) -> None:
        """Count a job as having no leased slot, because the slots that it was sent to are gone.

        The job goes on. Its auction's lease (lot) has ended, or no longer has a slot for it.
        """
        job.lot = ""
        if job.state not in (PARKED, ENDED):
            self.slotless += 1

    def park(self, job: HeldJob) -> None:
        """Free the place of a running job while it waits for a child."""
        self.pause(job)
        job.state = PARKED
        self.slotless -= not job.lot

    def come_back(self, job: HeldJob) -> None:
        """Queue a parked job, whose wait for a child is over, for a slot in which to go on."""
        job.state = RETURNING
        assert job.job is not None, "within-capacity: a job that has ended waits"
        self.queue.add(job, job.job.priority, job.job.share, RESUMING)
        self.slotless += not job.lot

    def hand(self, job: HeldJob, now: int) -> None:
        """Count a queued job as handed over to the agents, which run it when a slot is free."""
        assert self.running < self.limit, "within-capacity: no place is free"
        job.state = HANDED
        job.handed_at = self.handed_at = now
        self.running += 1
        job.agent = agent = job.agent or self.only_agent
        self.running_at[agent] = self.running_at.get(agent, 0) + 1
        if job.shuns:
            del self.last_attempts[job]
        self._handed.append(job)
        self.begin(now)
        if job.deadline < NEVER and not job.is_begun:
            # Unlike its timeout, its deadline also runs while it waits behind other jobs.
            job.time_up = job.due = job.deadline
            self.time(job)

    def take_running(self, job: HeldJob, began: int) -> None:
        """Count a job that a remote worker has brought along, whether or not a place is free."""
        assert job.job is not None, "within-capacity: a job that has ended begins"
        job.state, job.is_begun, job.is_direct = HANDED, True, False
        job.handed_at = job.taken_at
        self.held += 1
        self.slotless += 1
        self.running += 1
        job.agent = self.only_agent
        self._count_at(job.agent, 1)
        self._begun += 1
        due = began + job.job.timeout_ms * MILLISECOND_NS if job.job.timeout_ms else NEVER
        job.time_up = min(due, job.deadline)
        self.time(job)

    def begin(self, now: int) -> None:
        """Mark handed jobs as started, in order, until every slot is in use.

        The agents run jobs in the order in which they were handed over, so a job's timeout does not
        run while it waits behind others in its chunk.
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
        """Set when a job has to be stopped: at its timeout, or at its lease's end if earlier.

        Call this when the job has started, or its lease has been extended.
        """
        if not job.is_begun and job.due == NEVER:
            return
        job.due = min(job.time_up, job.lease_until)
        if job.due < NEVER:
            self.timed[job] = None
            self.due = min(self.due, job.due)

    def pause(self, job: HeldJob) -> None:
        """Stop counting a job as running, which frees its slot. Its timeout keeps running."""
        self.running -= 1
        if count := self.running_at.pop(job.agent) - 1:
            self.running_at[job.agent] = count
        if job.is_begun:
            self._begun -= 1
            job.is_begun = False

    def next_job(self) -> HeldJob | None:
        """Return the waiting job whose turn it is, if there is a place for it."""
        if not self.queue.size or (job := self.queue.first()) is None:
            return None
        if job.state == QUEUED:
            return job if self.running < self.limit and not self.is_changing else None
        # Without slots, the last worker is draining, and can only leave once its jobs have ended.
        return job if self._begun < self.slots or not self.slots else None

    def in_the_way(self) -> list[HeldJob]:
        """Return the handed but unstarted jobs to take back, because more urgent ones wait.

        There are some only if a chunk of jobs has turned out slower than expected.
        """
        if not 0 < self.limit < self.running:
            return []
        top, found = self.queue.priority if self.queue.size else None, []
        for held in reversed(self._handed):
            if held.job is None or held.state != HANDED:
                continue
            if top is None or held.job.priority >= top:
                top = held.job.priority
            elif held.lease_until == NEVER:  # A return can cost a task its lease.
                found.append(held)
        return found[::-1]

    def resume(self, job: HeldJob) -> None:
        """Give a slot back to a job that was parked, and count it as running again."""
        assert self._begun < self.slots or not self.slots, "within-capacity: no place is free"
        job.state = HANDED
        job.is_begun = True
        self._begun += 1
        self.running += 1
        self._count_at(job.agent, 1)

    def leave(self, job: HeldJob) -> None:
        """Mark a job as ended, and remove it from its slot or the queue, and from all counts."""
        if job.state != PARKED:
            self.slotless -= not job.lot
        if job.state == HANDED:
            self.pause(job)
        elif job.state in (QUEUED, RETURNING) and not self.behind.pop(job, None):
            self.queue.remove(job)
        job.state = ENDED
        if job.shuns:
            self.last_attempts.pop(job, None)
        self.held -= 1
        if job.is_direct:
            self.direct -= 1
            if left := self.direct_from.pop(job.origin) - 1:
                self.direct_from[job.origin] = left
        if job.due < NEVER:
            self.timed.pop(job, None)
            if not self.timed:
                self.due = NEVER

    def observe(self, count: int, elapsed_us: int) -> None:
        """Update the mean duration with `count` ended jobs that took `elapsed_us` in all."""
        self.samples = min(self.samples + count, 1 << 30)
        share = min(1.0, count / min(self.samples, MEMORY))
        self.mean_us += (elapsed_us / count - self.mean_us) * share

    def overdue(self, now: int) -> list[HeldJob]:
        """Return the jobs whose time is up. Each job is returned only once."""
        due = [job for job in self.timed if job.due <= now]
        for job in due:
            del self.timed[job]
            job.due = NEVER
        self.due = min((job.due for job in self.timed), default=NEVER)
        return due

    def check(self) -> None:
        """Assert that the counts of running, started and waiting jobs are consistent."""
        assert self.running >= 0, "within-capacity: fewer than none run"
        assert self._begun <= self.running, "within-capacity: more have begun than run"
        assert self.running == sum(self.running_at.values()), "within-capacity: jobs by agent"
        assert self.direct >= 0, "within-capacity: fewer than no direct jobs"
        assert 0 <= self.slotless <= self.queued, "within-capacity: slotless jobs"
        for job in self.queue:
            assert job.state in (QUEUED, RETURNING), "within-capacity: a queued job does not wait"


def busyness(hosted: Hosted) -> tuple[bool, float]:
    """Return a key that puts healthy groups first, and of those the least loaded."""
    return hosted.is_sick, hosted.queued / hosted.slots


def lease_until(ends_ms: int, now: Now) -> int:
    """Return the monotonic time by which an attempt under a lease must have stopped."""
    return now.monotonic_ns + lease_left_ns(ends_ms, now.wall_ns)


def key_of(job: HeldJob) -> JobKey:
    """Return the key that identifies a job in messages."""
    return JobKey(*job.key)


def lease_left_ns(ends_ms: int, wall_ns: int) -> int:
    """Return how long an attempt may still run under a lease that ends at `ends_ms`."""
    left = ends_ms * MILLISECOND_NS - wall_ns
    return min(left, LEASE_TTL_MS * MILLISECOND_NS) - LEASE_MARGIN_NS
