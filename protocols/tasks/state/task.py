"""A task, its attempts and its lease, as their custodian keeps them in memory.

Plain slotted classes, because these are what the hot path changes. What goes to
disk or over a link is in `records.py` and `messages.py`.

States: accepted, running, waiting; then settled: done, failed, dead, cancelled, expired.

Invariants:
    settled-stays: a task is settled once, and once more each time it is redriven;
        its state changes only along the table of transitions.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.bounds import UNBOUND, UNUSED, Amounts, Bounds
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import NIL, SPENT, Outcome
from protocols.tasks.parameters import LEASE_MARGIN_NS, LEASE_TTL_MS
from protocols.tasks.records import End, Envelope

if TYPE_CHECKING:
    from protocols.tasks.placement.scheduler import Pool, Slots
    from protocols.tasks.state.steps import Steps


ACCEPTED = "accepted"
RUNNING = "running"
WAITING = "waiting"
DONE = "done"
FAILED = "failed"
DEAD = "dead"
CANCELLED = "cancelled"
EXPIRED = "expired"
LEFT = "left"
"""Of a task that another peer leads now: nothing that is still due here concerns it."""
UNDECIDED = (ACCEPTED, RUNNING, WAITING)
SETTLED = (DONE, FAILED, DEAD, CANCELLED, EXPIRED)
WHY = {
    (ACCEPTED, RUNNING): "a slot took it",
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
    **{(state, CANCELLED): "somebody asked for it" for state in UNDECIDED},
    **{(state, EXPIRED): "its deadline passed" for state in UNDECIDED},
}
"""Every transition that there is, and what causes it."""
TRANSITIONS = frozenset(WHY)
OK = "ok"
LOST = "lost"
REFUSED = "refused"
CRASHED = "crashed"
RETRIED_STATUSES = ("failed", "timeout", CRASHED)
OWN_STATUSES = ("failed", "timeout")
"""Ends that are an attempt's own: a plain handler's next one makes all its steps anew."""
OUTCOME_STATUSES = (OK, *RETRIED_STATUSES, "rejected", "cancelled", SPENT)
LEASE_RENEW_NS = 3 * SECOND_NS
SUSPENDED_RENEW_NS = 20 * SECOND_NS
HELD_FIRST_NS, HELD_MOST_NS = 100 * MILLISECOND_NS, 2 * SECOND_NS
"""How soon a key that another holds is asked for again: doubled from the first to the most."""
ASKING, HELD, RESUMING, CONFIRMING = "asking", "held", "resuming", "confirming"
ACQUIRE, RENEW, RELEASE = "acquire", "renew", "release"


class Attempt:
    """One try at a task. `slots` is None where it occupies none (any more)."""

    __slots__ = (
        "ended_wall",
        "has_advanced",
        "is_heard",
        "is_over",
        "is_parked",
        "is_resent",
        "is_restored",
        "lot",
        "message",
        "number",
        "patience",
        "peer",
        "reclaimed_at",
        "seen",
        "slots",
        "spent",
        "started",
        "started_wall",
        "status",
        "ticket",
        "token",
    )

    def __init__(
        self, number: int, lot: str, peer: bytes, slots: "Slots | None", now: int, wall: int
    ) -> None:
        self.number = number
        self.lot = lot
        self.peer = peer
        self.slots = slots
        self.started = now
        self.seen = now
        self.started_wall = wall
        self.ended_wall = 0
        self.status = ""
        self.message = ""
        self.patience = 1
        self.has_advanced = False
        """Its workflow has recorded a new step while it was out, as far as this leader has seen."""
        self.ticket = 0
        """The outbox's ticket for the step that sent it, if that waited for a commit."""
        self.is_heard = False
        self.is_over = False
        """Its worker has said how it ended, or that it never began: it runs nowhere."""
        self.token = 0
        self.is_parked = False
        self.is_resent = False
        self.is_restored = False
        """An earlier custodian sent it: what it has asked for since is not known here."""
        self.spent: Amounts | None = None
        """What its outcome says of that, until it is charged."""
        self.reclaimed_at = 0
        """When it was asked back, to run elsewhere."""


class Task:
    """One task of this custodian.

    `current` is the attempt that is out, `history` all attempts, `current` included;
    `suspicions` are the peers at which an attempt may have ended its host.
    `partition` is the one whose rows hold it, or `LOCAL` while it is in the local store.
    `is_watched`: a client of this peer hears of its end from this custodian, and follows nobody.
    `is_awaited`: whoever submitted it has its input, and awaits its end.
    `is_fresh`: nobody had the id before this process, so it knows every attempt there ever was.
    Of any other task an earlier process may have given attempts that its disk forgot.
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
        "is_unasked",
        "is_watched",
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
        "waits_for",
        "weight_us",
    )

    def __init__(
        self,
        task_id: str,
        envelope: Envelope,
        pool: "Pool",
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
        self.history: list[Attempt] = []
        self.partition = LOCAL
        self.is_watched = False
        self.is_awaited = False
        self.is_fresh = False
        self.is_aside = False
        """It waits at the gate or for its key, in no queue (see `placement/`)."""
        self.lease: Lease | None = None
        self.steps: Steps | None = None
        """What its attempts had kept; None where they never had anything."""
        self.is_unasked = False
        """It was stopped since nobody asked for it any more."""
        self.due_wall = 0
        """When its next attempt is due; 0 where none waits for a moment."""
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
        self.elapsed_us = 0
        self.progress = ""
        self.by = ""
        """Who had it cancelled, as `records.End` has it."""
        self.signature = b""
        self.account = UNUSED
        self.waits_for = ""
        """Which of its bounds holds it up, in words."""

    @property
    def bounds(self) -> Bounds:
        """What it is held to."""
        return self.envelope.bounds or UNBOUND

    def move(self, state: str) -> None:
        """Changes the state along `TRANSITIONS`."""
        assert (self.state, state) in TRANSITIONS, f"settled-stays: {self.state} to {state}"
        self.state = state

    def advance(self, places: Iterable[str]) -> None:
        """Note that a workflow has recorded new steps, so earlier losses have not stopped it.

        Steps that are always made anew are no sign of progress.
        """
        if self.envelope.is_workflow and any("!" not in place for place in places):
            self.forgive()
            if self.current is not None:
                self.current.has_advanced = True

    def forgive(self) -> None:
        """Forget what counts towards a poison verdict."""
        self.losses, self.suspicions = 0, ()

    def reopen(self, deadline_wall: int, wall: int) -> None:
        """A task that had ended is as it was when it was accepted, but for its history."""
        self.envelope = msgspec.structs.replace(self.envelope, deadline_wall_ns=deadline_wall)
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
        """How a workflow ends once its undo steps have run; None where they are not due."""
        return None if self.steps is None else self.steps.status.ending

    @property
    def tries(self) -> int:
        """1 + retries, since it was accepted or redriven."""
        return self.attempts - self.attempts_before - self.refusals

    def attempt(self, number: int, peer: bytes = b"") -> Attempt | None:
        """The attempt of that number, perhaps at one peer; the newest first.

        There are two where a task was accepted anew while others might have it.
        """
        for attempt in reversed(self.history):
            if attempt.number == number and peer in (b"", attempt.peer):
                return attempt
        return None


def end_of(task: Task) -> End:
    """A settled task's end, for a snapshot."""
    attempt = task.attempt(task.decided) if task.decided else None
    status = attempt.status if attempt is not None else ""
    return End(
        task.id, task.state, task.decided, status, task.value, task.error_kind, task.error_message,
        task.incomplete, task.confidence, task.elapsed_us, own_message(task, attempt),
        task.is_unasked, task.by, task.signature,
    )  # fmt: skip


def own_message(task: Task, attempt: Attempt | None) -> str:
    """How the deciding attempt ended, where that is not all that is said of the task's end."""
    if attempt is None or attempt.message == task.error_message:
        return ""
    return attempt.message


class Lease:
    """What a custodian knows of one lease. Times are monotonic but for `ends_ms`, in log time."""

    __slots__ = (
        "asked_at", "due", "ends_ms", "holder", "is_suspended", "is_wanted_below", "name",
        "pause", "pending", "request", "state", "task", "token", "ttl_ms", "until", "verb", "why",
    )  # fmt: skip

    def __init__(self, name: str, holder: str, task: "Task") -> None:
        self.name = name
        self.holder = holder
        self.task = task
        self.state = ASKING
        self.token = 0
        self.ends_ms = 0
        self.until = 0
        """When an attempt under it must have stopped, by this custodian's clock."""
        self.asked_at = 0
        self.due = 0
        """When to ask: again, or for more time."""
        self.request = 0
        """The question under way; 0 where there is none."""
        self.verb = ACQUIRE
        self.pause = HELD_FIRST_NS
        self.pending: Pending | None = None
        self.why = ""
        self.is_suspended = False
        """It is held for a workflow that is suspended."""
        self.is_wanted_below = False
        """A task below its own waits for the same key."""
        self.ttl_ms = LEASE_TTL_MS
        """How long the last request asked for."""

    def granted(self, token: int, ends_ms: int, now: Now) -> None:
        """The log has granted it, or more time: counted from before that was asked."""
        left_ns = ends_ms * MILLISECOND_NS - now.wall_ns
        by_wall = now.monotonic_ns + left_ns
        by_own = self.asked_at + LEASE_TTL_MS * MILLISECOND_NS
        self.token, self.ends_ms = token, ends_ms
        self.until = min(by_wall, by_own) - LEASE_MARGIN_NS
        self.due = now.monotonic_ns + LEASE_RENEW_NS
        if self.ttl_ms > LEASE_TTL_MS:
            # On whole seconds, so that many suspended workflows share a block of the log.
            self.due = (now.monotonic_ns + SUSPENDED_RENEW_NS) // SECOND_NS * SECOND_NS
        self.request = 0


class Pending(NamedTuple):
    """A result that counts if the lease turns out to have been held when it came."""

    outcome: Outcome
    link: bytes
    batch: int
