"""A task, its attempts and its lease, as their leader keeps them in memory.

Plain slotted classes, because these are what the hot path changes. What goes to
disk or over a link is in `records.py` and `messages.py`.

States: accepted, running, waiting; then settled: done, failed, dead, cancelled, expired.

The states mean the following:

- `accepted`: The task is stored and has no slot yet. It may also be waiting for its bounds or its
  exclusive key.
- `running`: An attempt has been sent to a worker.
- `waiting`: The task waits for a retry, its start time, a workflow step, a person's answer or a
  shared task.
- `done`: A valid result is stored.
- `failed`: The handler failed and a retry is not allowed or cannot help, or the task exceeded one
  of its bounds.
- `dead`: The task is a dead letter. Its retries are used up, it is poison, it has no acceptable
  bid, or the peer that it must run on is gone. The task of a subscription or a reaction has no
  caller, so it ends here instead of in `failed`.
- `cancelled`: Somebody cancelled the task.
- `expired`: The task's deadline passed before it had a result.

Invariants:
    settled-stays: a task is settled once, and once more each time it is redriven;
        its state changes only along the table of transitions.
"""

from collections.abc import Iterable, Sized
from hashlib import blake2b
from typing import NamedTuple, Protocol

import msgspec

from mesh.definitions.limits import VOTER_PRINCIPAL
from mesh.definitions.replay_rules import Rule
from protocols.board_vectors import waived
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.awards import Claim
from protocols.tasks.bounds import NOTHING, UNBOUND, UNUSED, Amounts, BidLimits, Bounds, TurnState
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import ANEW, AWAY, CALL, NIL, OPINION_BYTES, SPENT, Outcome
from protocols.tasks.parameters import LEASE_MARGIN_NS, LEASE_TTL_MS
from protocols.tasks.records import End, Envelope, StepSnapshot, TaskSnapshot
from protocols.tasks.skill_specs import KnownSkill
from protocols.tasks.state.missing_writes import GAVE_UP, WRITES_OF
from protocols.tasks.state.steps import Steps

ACCEPTED = "accepted"
RUNNING = "running"
WAITING = "waiting"
DONE = "done"
FAILED = "failed"
DEAD = "dead"
CANCELLED = "cancelled"
EXPIRED = "expired"
TOLD_TO_STOP = ("cancelled", "timeout")
"""The statuses of attempts whose handlers may still be running."""
INTERRUPTED = "Interrupted"
"""The kind of error of an actor's turn that a newer call has cancelled."""
SUPERSEDED = "Superseded"
"""The error of a reaction's task that was cancelled because its entry had changed."""
TAKER = b""
"""Stands for the peer of an attempt that a taker holds (`queues/tickets.py`)."""
LAPSED = "timeout"
"""The status of such an attempt once its lease has run out."""
LEFT = "left"
"""The state of a task that is paged out, or led elsewhere. Timers that remain here ignore it."""
UNFINISHED = (ACCEPTED, RUNNING, WAITING)
FINISHED = (DONE, FAILED, DEAD, CANCELLED, EXPIRED)
WHY = {
    (ACCEPTED, RUNNING): "a slot took it, or its lost attempt was adopted again",
    (ACCEPTED, DONE): "the result of an attempt given up before came after all; or the cache's",
    (ACCEPTED, FAILED): "its budget is at its end, or it is part of a loop",
    (ACCEPTED, DEAD): "its peer is gone for good",
    (
        ACCEPTED,
        WAITING,
    ): "it is put to people, or stands for a shared task; or its time has not come",
    (DEAD, ACCEPTED): "somebody had the dead letter redriven",
    **{
        (state, ACCEPTED): "it was redriven, or the workflow that called it was"
        for state in (FAILED, CANCELLED, EXPIRED)
    },
    (RUNNING, DONE): "a valid result",
    (RUNNING, FAILED): "the handler failed, and no retry is allowed or can help",
    (RUNNING, DEAD): "retries or losses are used up",
    (RUNNING, WAITING): "an attempt failed, and the next one is due later; or it waits for steps",
    (RUNNING, ACCEPTED): "the attempt's peer was lost, or refused it; or a workflow begins anew",
    (WAITING, ACCEPTED): "the next attempt is due, or a step that it waits for has ended",
    (WAITING, DONE): "the result of an attempt given up before came after all; or people answered",
    (WAITING, FAILED): "nobody answered in time what it asked people",
    (WAITING, DEAD): "it had used up its retries, and its undo steps were skipped",
    **{(state, CANCELLED): "somebody asked for it" for state in UNFINISHED},
    **{(state, EXPIRED): "its deadline passed" for state in UNFINISHED},
}
"""Every transition that there is, and what causes it."""
TRANSITIONS = frozenset(WHY)
OK = "ok"
LOST = "lost"
REFUSED = "refused"
CRASHED = "crashed"
RETRIED_STATUSES = ("failed", "timeout", CRASHED)
OWN_STATUSES = ("failed", "timeout")
"""Failures of the attempt itself, after which a plain handler's retry repeats all its steps."""

GONE_OUT = -1
"""The `kept_until` of a voter's call that no longer waits for its elector's own agents."""

STEPS_LIKE_A_TASK = 8
"""Loading this many steps takes about as long as loading one task."""

OUTCOME_STATUSES = (OK, *RETRIED_STATUSES, "rejected", "cancelled", SPENT)
LEASE_RENEW_NS, LEASE_RENEW_LEAST_NS = 3 * SECOND_NS, SECOND_NS // 4
SUSPENDED_RENEW_NS = 20 * SECOND_NS
HELD_FIRST_NS, HELD_MOST_NS = 100 * MILLISECOND_NS, 2 * SECOND_NS
"""The first and the longest pause before a held key is requested again. The pause doubles."""
ASKING, HELD, RESUMING, CONFIRMING = "asking", "held", "resuming", "confirming"
ACQUIRE, RENEW, RELEASE = "acquire", "renew", "release"


class UsedBooking(NamedTuple):
    """The booking under a rate limit with which an attempt was sent.

    It has the key of the limit's register, the booked time, and its expiry by this peer's clock.
    """

    key: str
    at_ms: int
    ends: int


class Attempt:
    """One attempt at a task. `slots` is None while it occupies no slot."""

    __slots__ = (
        "adrift_until",
        "agent",
        "award",
        "booking",
        "claim",
        "ended_wall",
        "has_advanced",
        "has_moved",
        "has_written",
        "is_disowned",
        "is_heard",
        "is_held_up",
        "is_over",
        "is_parked",
        "is_resent",
        "is_restored",
        "is_too_dear",
        "losses",
        "lot",
        "may_begin_again",
        "message",
        "missed_ns",
        "number",
        "patience",
        "paused_until",
        "peer",
        "queued_at",
        "reclaimed_at",
        "requests",
        "seen",
        "slots",
        "spent",
        "started",
        "started_wall",
        "status",
        "ticket",
        "token",
        "unbilled",
        "wind_down_by",
    )

    def __init__(
        self, number: int, lot: str, peer: bytes, slots: object, now: int, wall: int
    ) -> None:
        self.number = number
        self.lot = lot
        self.peer = peer
        self.slots = slots
        self.agent = ""
        """The name of the agent that runs it, if that is known and may be stored."""
        self.award = b""
        """The encoded `awards.Award` by which it was placed, if any."""
        self.claim: Claim | None = None
        """What its agent has bid, if this leader has sent it."""
        self.started = now
        self.seen = now
        self.started_wall = wall
        self.ended_wall = 0
        self.status = ""
        self.message = ""
        self.patience = 1
        self.queued_at = 0
        """When its worker last said that it had not started."""
        self.has_advanced = False
        """Its workflow has recorded a new step while it was out, as far as this leader has seen."""
        self.requests = 0
        """How often it has had new steps recorded."""
        self.ticket = 0
        """The outbox's ticket for the commit that its assignment, or the repeat, waits for."""
        self.wind_down_by = 0
        """When it is cancelled for keeping the undo steps waiting, or 0."""
        self.adrift_until = 0
        """If its peer has lost it, until when its remote worker may bring it to another one."""
        self.may_begin_again = False
        """Its worker has reported that its workflow declares ``fallback=True``."""
        self.has_written = False
        """Its plain handler has failed after a write, as in `Outcome`."""
        self.paused_until = 0
        """The date until which its handler has asked to wait, if this leader has heard that."""
        self.has_moved = False
        self.is_disowned = False
        """Its peer no longer runs it. Only a remote worker could still bring it back."""
        self.losses = 0
        """If it was adopted again and nobody has answered for it since, how often it was lost."""
        self.missed_ns = 0
        """For how long it counted as lost before this leader adopted it again."""
        self.is_heard = False
        self.is_held_up = False
        """It was reclaimed because it had waited too long, so its task avoids that peer next."""
        self.is_over = False
        """Its worker has reported that it ended or never began, so it is not running anywhere."""
        self.token = 0
        self.is_parked = False
        self.is_resent = False
        self.is_restored = False
        """An earlier leader or process sent it, so the steps it has asked for are not known."""
        self.is_too_dear = False
        """This leader has refused it more dollars than a whole budget has."""
        self.spent: Amounts | None = None
        """The spending that its outcome reported, until that is charged."""
        self.unbilled = NOTHING
        self.booking: UsedBooking | None = None
        """The turn with which it was sent. Its task gets that back if it never begins."""
        self.reclaimed_at = 0
        """When its worker was asked to return it, so that it can run elsewhere."""


class QueueOfTask(Sized, Protocol):
    """The part of a pool's queue that `ResidentTasks.check` uses."""

    def upcoming(self) -> Iterable["Task"]:
        """Return the queued tasks."""


class PoolOfTask(Protocol):
    """The fields of a task's pool that all modules see. `scheduler.pool_of` returns the whole."""

    skill: str
    version: str
    to: bytes
    requires: tuple[str, ...]
    placing: str
    known: KnownSkill | None
    running: int
    delayed: int
    aside: int

    @property
    def queue(self) -> QueueOfTask:
        """The tasks that wait for the pool's slots."""


class LaneSection(Protocol):
    """The part of a sub-queue (lane) in which `placement/backlog.py` counts a queued task.

    It is either the head, whose tasks may start (the window), or the rest (the overflow).
    """

    lane: bytes

    def remove(self, task: "Task") -> None:
        """Remove a task from this window or overflow."""


class Task:
    """A task in its leader's memory: its input, state, attempts, steps and outcome.

    Attributes:
        current: The attempt that is in flight.
        history: The attempts, including `current`.
        suspicions: The peers at which an attempt may have crashed its host.
        partition: The partition whose rows hold it, or `LOCAL` while it is in the local store.
        is_watched: A client of this peer learns of its end directly from this leader, without
            following a leader.
        is_awaited: Its submitter still has the input, and awaits the result.
        is_fresh: The id was first used by this process, which therefore knows all its attempts. For
            any other task, an earlier process may have sent attempts that its disk lost.
    """

    __slots__ = (
        "accepted_by",
        "accepted_wall",
        "account",
        "attempts",
        "attempts_before",
        "avoid",
        "avoid_until",
        "by",
        "confidence",
        "counted_usd",
        "current",
        "decided",
        "due_wall",
        "elapsed_us",
        "envelope",
        "error_kind",
        "error_message",
        "failures",
        "fingerprint",
        "history",
        "id",
        "incomplete",
        "input",
        "is_aside",
        "is_awaited",
        "is_fresh",
        "is_independent",
        "is_unasked",
        "is_watched",
        "kept_until",
        "key",
        "lease",
        "losses",
        "partition",
        "pool",
        "producer",
        "progress",
        "redriven_wall",
        "refusals",
        "settled_wall",
        "signature",
        "size",
        "state",
        "steps",
        "suspicions",
        "value",
        "voting_ms",
        "waits_for",
        "weight_us",
        "window",
    )

    def __init__(
        self,
        task_id: str,
        envelope: Envelope,
        pool: PoolOfTask,
        task_input: msgspec.Raw,
        key: str,
        weight_us: int,
        fingerprint: bytes,
        accepted_wall: int,
        accepted_by: bytes = b"",
    ) -> None:
        self.id = task_id
        self.envelope = envelope
        self.pool = pool
        self.input = task_input
        self.size = len(task_input)
        self.key = key
        self.weight_us = weight_us
        self.fingerprint = fingerprint
        self.accepted_wall = accepted_wall
        self.accepted_by = accepted_by
        """The peer at which its run was submitted."""
        self.state = ACCEPTED
        self.current: Attempt | None = None
        self.history: tuple[Attempt, ...] = ()
        self.partition = LOCAL
        self.is_watched = False
        self.is_awaited = False
        self.is_fresh = False
        self.is_aside = False
        """It waits at the gate or for its exclusive key, outside any queue (see `placement/`)."""
        self.lease: Lease | None = None
        self.steps: Steps | None = None
        """The steps that its attempts have recorded, or None if there never were any."""
        self.is_unasked = False
        """It was stopped because it had no asker left."""
        self.due_wall = 0
        """When its next attempt is due, or 0 if none is scheduled."""
        self.attempts = 0
        self.attempts_before = 0
        self.redriven_wall = 0
        self.failures = 0
        self.losses = 0
        self.refusals = 0
        self.suspicions: tuple[bytes, ...] = ()
        self.avoid: tuple[bytes, ...] = ()
        self.avoid_until = 0
        self.settled_wall = 0
        self.decided = 0
        self.value = NIL
        self.error_kind = ""
        self.error_message = ""
        self.incomplete = False
        self.producer = b""
        self.confidence = -1
        self.counted_usd: int | None = None
        """How much of its spending this leader has added to agents' records. It is not stored."""
        self.elapsed_us = 0
        self.progress = ""
        self.by = ""
        """Who cancelled it, in the format of `records.End`."""
        self.signature = b""
        self.account = UNUSED
        self.waits_for = ""
        """A description of the limit that is holding it back."""
        self.window: LaneSection | None = None
        """Its part of its lane of the queue, while it waits there in memory."""
        self.voting_ms = 0
        """For a voter's task and its kept calls, the time that the ballot has given the voter."""
        self.is_independent = False
        """For the same tasks, whether the vote is independent. Neither of the two is stored."""
        self.kept_until = 0
        """For a voter's call, until when it waits for the own agents, or 0 if that is undecided."""

    @property
    def is_voter(self) -> bool:
        """Whether this task computes an elector's answer in a ballot."""
        has_key = self.key.startswith(f"{VOTER_PRINCIPAL}/")
        return has_key and self.envelope.principal == VOTER_PRINCIPAL

    @property
    def is_kept(self) -> bool:
        """Whether this task is a voter's call that only this peer's own agents may run."""
        return bool(self.pool.to) and not self.envelope.to

    @property
    def bounds(self) -> Bounds:
        """The task's limits, such as its budgets and its start time, or `UNBOUND` without any."""
        return self.envelope.bounds or UNBOUND

    @property
    def bid_limits(self) -> BidLimits | None:
        """The limits on the bids for its next attempt. They cannot block undo steps."""
        return self.envelope.bid_limits if self.ending is None else None

    def bounds_of_new_work(self) -> Bounds:
        """Return the limits on its next attempt or call, which are wider for undo steps."""
        return self.bounds if self.ending is None else self.bounds.for_undo()

    @property
    def turn(self) -> TurnState:
        """The task's progress as an actor's turn, or as the stand-in for one."""
        return self.account.turn

    @property
    def expires_wall(self) -> int:
        """The wall-clock time at which this leader expires the task, or 0 for never.

        A stand-in has 0, because the leader of its turn enforces the deadline.
        """
        return 0 if self.envelope.stands_for else self.envelope.deadline_wall_ns

    @property
    def start_by_wall(self) -> int:
        """When the task expires for queueing too long, or 0 if it has begun or has no limit."""
        return self.envelope.queue_age_ms and self.start_by_wall_without(None)

    def start_by_wall_without(self, queued: Attempt | None) -> int:
        """Return when the task would expire for queueing too long, if `queued` were given back.

        `queued` is an attempt that its host has not started. The result is 0 for never.
        """
        envelope = self.envelope
        if not envelope.queue_age_ms or envelope.stands_for or self.redriven_wall:
            return 0
        if self.turn.joined or any(a.status != REFUSED and a is not queued for a in self.history):
            return 0
        if self.steps is not None and (self.steps.by_place or self.steps.state != NIL):
            return 0  # It is a fork, or its first attempts have been trimmed from its history.
        ready = max(self.accepted_wall, self.bounds.not_before_wall_ns)
        return ready + envelope.queue_age_ms * MILLISECOND_NS

    @property
    def may_have_begun(self) -> bool:
        """Whether its handler may have run, in another attempt than the current one."""
        if self.steps is not None and (self.steps.by_place or self.steps.state != NIL):
            return True
        return any(each.status != REFUSED and each is not self.current for each in self.history)

    @property
    def first_behind(self) -> Attempt | None:
        """The attempt with which the task began its present wait for blackboard writes, or None.

        Its peer gave that attempt back because the writes were missing there.
        """
        first = None
        for each in reversed(self.history):
            if each.started_wall < self.redriven_wall:
                break
            if each.status in (AWAY, REFUSED) and each.message.startswith(WRITES_OF):
                first = each
            if each.status != REFUSED and each is not self.current:
                break
        return first

    def move(self, state: str) -> None:
        """Change the task's state along one of the `TRANSITIONS`, and leave its backlog window."""
        assert (self.state, state) in TRANSITIONS, f"settled-stays: {self.state} to {state}"
        self.state = state
        if self.window is not None:
            self.leave_window()

    def leave_window(self) -> None:
        """Remove the task from the part of the backlog that counts it as queued, if any does."""
        if self.window is not None:
            self.window.remove(self)
            self.window = None

    def advance(self, places: Iterable[str]) -> None:
        """Record that a workflow has made new steps, and stop counting its earlier lost attempts.

        Steps that every attempt repeats are no sign of progress.
        """
        if self.envelope.is_workflow and any("!" not in place for place in places):
            self.forgive()
            if self.current is not None:
                self.current.has_advanced = True

    def forgive(self) -> None:
        """Reset the counts of lost attempts and crashes that could mark the task as poison."""
        self.losses, self.suspicions = 0, ()

    def reopen(self, deadline_wall: int, wall: int) -> None:
        """Reset an ended task to the state in which it was accepted, keeping its history."""
        vector = self.envelope.vector
        if GAVE_UP in self.error_message:
            vector = waived(vector, wall // MILLISECOND_NS)
        self.envelope = msgspec.structs.replace(
            self.envelope, deadline_wall_ns=deadline_wall, vector=vector
        )
        self.move(ACCEPTED)
        self.redriven_wall = wall
        self.attempts_before = self.attempts
        self.failures = self.losses = self.refusals = 0
        self.suspicions = self.avoid = ()
        self.settled_wall = self.decided = self.elapsed_us = 0
        self.error_kind = self.error_message = self.progress = self.by = self.waits_for = ""
        self.producer = self.signature = b""
        self.is_unasked = False

    @property
    def ending(self) -> End | None:
        """How a workflow will end after its undo steps, or None if they are not due."""
        return None if self.steps is None else self.steps.status.ending

    @property
    def falls_back(self) -> bool:
        """Whether the workflow runs its undo steps in order to begin again at another agent."""
        return self.steps is not None and self.steps.status.falls_back

    @property
    def ends_as(self) -> str:
        """The state that an unfinished workflow will have once its undo steps are done.

        It is "" if they are not due, and `ACCEPTED` if the run then falls back to another agent.
        """
        if self.ending is None or self.state not in UNFINISHED:
            return ""
        return ACCEPTED if self.falls_back else self.ending.state

    @property
    def is_clearing(self) -> bool:
        """Whether the task waits for the steps of its last attempt to be deleted."""
        return self.steps is not None and self.steps.status.is_clearing and self.state in UNFINISHED

    @property
    def is_rewound(self) -> bool:
        """Whether steps were removed to run again, which changes the order of its history."""
        has_waited = self.steps is not None and self.steps.status.outage is not None
        return self.redriven_wall > 0 or has_waited

    @property
    def is_resuming(self) -> bool:
        """Whether the task has had an attempt since its acceptance, redrive or continue-as-new."""
        last = self.history[-1] if self.history else None
        return last is not None and last.status != ANEW and last.started_wall >= self.redriven_wall

    @property
    def tries(self) -> int:
        """The number of tries (1 + retries) since it was accepted or redriven."""
        return self.attempts - self.attempts_before - self.refusals + self.account.turn.tries

    def attempt(self, number: int, peer: bytes = b"") -> Attempt | None:
        """Return the newest attempt with this number, optionally only at one peer.

        Two attempts can share a number if the task was accepted again while other peers might still
        have had it.
        """
        for attempt in reversed(self.history):
            if attempt.number == number and peer in (b"", attempt.peer):
                return attempt
        return None


def restore_history(task: Task, kept: TaskSnapshot) -> None:
    """Give a task the attempts of its snapshot form."""
    task.attempts = max(task.attempts, kept.attempts_before)
    for one in kept.history:
        attempt = Attempt(one.number, one.lot, one.peer, None, 0, one.started_wall_ns)
        attempt.ended_wall, attempt.status = one.ended_wall_ns, one.status
        attempt.message, attempt.token, attempt.award = one.message, one.token, one.award
        attempt.agent = one.agent
        task.history += (attempt,)
        task.attempts = max(task.attempts, one.number)


def restore_outcome(task: Task, end: End, wall: int) -> None:
    """Give a task its stored end. This is the inverse of `end_of`."""
    task.state = end.state
    task.settled_wall = wall
    task.value = msgspec.Raw(end.value).copy()
    task.error_kind = end.error_kind
    task.error_message = end.error_message
    task.incomplete = end.incomplete
    task.confidence = end.confidence
    task.elapsed_us = end.elapsed_us
    task.is_unasked = end.is_unasked
    task.by, task.signature = end.by, end.signature
    attempt = task.attempt(end.attempt) if end.attempt else None
    if attempt is not None:
        attempt.status, attempt.agent = end.status, end.agent or attempt.agent
        attempt.ended_wall = wall
        if end.state != DONE:
            attempt.message = end.attempt_message or end.error_message
        task.producer = attempt.peer
        task.decided = attempt.number


def end_of(task: Task) -> End:
    """Return a settled task's end, for a snapshot."""
    attempt = task.attempt(task.decided) if task.decided else None
    status = attempt.status if attempt is not None else ""
    return End(
        task.id, task.state, task.decided, status, task.value, task.error_kind, task.error_message,
        task.incomplete, task.confidence, task.elapsed_us, own_message(task, attempt),
        task.is_unasked, task.by, task.signature,
    )  # fmt: skip


def own_message(task: Task, attempt: Attempt | None) -> str:
    """Return the deciding attempt's message if it differs from the task's, and otherwise ""."""
    if attempt is None or attempt.message == task.error_message:
        return ""
    return attempt.message


class Lease:
    """A leader's record of one exclusive key's lease.

    Times are monotonic, except for `ends_ms`, which is in the ordered log's time.
    """

    __slots__ = (
        "asked_at", "due", "ends_ms", "held_until_ms", "holder", "is_suspended", "is_wanted_below",
        "name", "pause", "pending", "request", "state", "task", "token", "ttl_ms", "until",
        "vector", "verb", "why", "written",
    )  # fmt: skip

    def __init__(self, name: str, holder: str, task: "Task") -> None:
        self.name = name
        self.holder = holder
        self.task = task
        self.state = ASKING
        self.token = 0
        self.ends_ms = 0
        self.until = 0
        """When an attempt under this lease must have stopped, by this leader's clock."""
        self.asked_at = 0
        self.due = 0
        """When to retry the request, or to renew the lease."""
        self.request = 0
        """The number of the pending request, or 0 if there is none."""
        self.verb = ACQUIRE
        self.pause = HELD_FIRST_NS
        self.held_until_ms = 0
        """The end of the lease because of which it was last refused."""
        self.pending: Pending | None = None
        self.why = ""
        self.is_suspended = False
        """It is held for a workflow that is suspended."""
        self.is_wanted_below = False
        """A descendant of its task waits for the same key."""
        self.ttl_ms = LEASE_TTL_MS
        """How long the last request asked for."""
        self.vector = b""
        """What the log says that the key's last attempt had seen of the blackboard."""
        self.written = b""
        """The same of an attempt under this lease, until the log has it."""

    def granted(self, token: int, ends_ms: int, now: Now) -> None:
        """Store a granted or renewed lease's token and end, and schedule its next renewal.

        The lease's time counts from the request.
        """
        left_ns = ends_ms * MILLISECOND_NS - now.wall_ns
        by_wall = now.monotonic_ns + left_ns
        by_own = self.asked_at + LEASE_TTL_MS * MILLISECOND_NS
        self.token, self.ends_ms = token, ends_ms
        self.until = min(by_wall, by_own) - LEASE_MARGIN_NS
        # A late answer or a slow clock leaves less time, and the renewal must still fit into it.
        half_ns = max(LEASE_RENEW_LEAST_NS, (self.until - now.monotonic_ns) // 2)
        self.due = now.monotonic_ns + min(LEASE_RENEW_NS, half_ns)
        if self.ttl_ms > LEASE_TTL_MS:
            # On whole seconds, so that many suspended workflows share a block of the log.
            self.due = (now.monotonic_ns + SUSPENDED_RENEW_NS) // SECOND_NS * SECOND_NS
        self.request = 0


class Pending(NamedTuple):
    """A result that is accepted once the log confirms that the lease was held when it arrived."""

    outcome: Outcome
    link: bytes
    batch: int


def ended_call(caller: Task, step: StepSnapshot, child: Task, wall: int) -> StepSnapshot:
    """Return the step of a call whose child has ended, sharing the child's value."""
    has_confidence = Rule.CALL_CONFIDENCE.holds_in(caller.envelope.mesh_version)
    return StepSnapshot(
        step.place, CALL, step.label, child.state, child.value, child.error_kind,
        child.error_message, child.id, NIL, step.begun_wall_ns, wall, attempts=child.tries,
        fingerprint=step.fingerprint,
        confidence=child.confidence if has_confidence else -1, opinion=opinion_of(child),
    )  # fmt: skip


def opinion_of(task: Task) -> bytes:
    """Return the digest that a task's result shares with its copies (`opinions.py`), if any."""
    account = task.account
    if not (account.digest and task.state == DONE and task.bounds.skill.cache_ms):
        return account.opinion
    if not Rule.OPINIONS.holds_in(task.envelope.mesh_version):
        return b""
    return blake2b((account.cached_from or task.id).encode(), digest_size=OPINION_BYTES).digest()


def steps_of(task: Task) -> Steps:
    """Return the steps of a task, or a new empty `Steps` that is not attached to it yet."""
    return Steps() if task.steps is None else task.steps


def weight_of(task: Task) -> float:
    """Return the cost of loading a task with its steps, where a task without steps costs 1."""
    return 1 + len(task.steps or ()) / STEPS_LIKE_A_TASK


def children_apart(task: Task) -> set[str]:
    """Return the ids of a task's ended children that are paged in and out separately from it."""
    return {s.child for s in steps_of(task).by_place.values() if s.child_version is not None}
