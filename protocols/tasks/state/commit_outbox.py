"""The outbox of a custodian, in which effects wait for the commits before them.

Whatever a step sends or reports is held until every commit of that step and of all earlier steps
has been reported. So nothing that depends on a change, or on a read, leaves before a majority has
confirmed it. The exceptions are marked: prompt messages, signals between the machines of this peer,
and effects that concern tasks in the local store.

An acknowledgement is made before its commit, and the partition's voters may change in between. So
its number of copies, which counts the voters that are up, is lowered to one if the commit turns out
to be on a single disk.

An assignment states the time that remains until each job's deadline, so the time for which it was
held is subtracted when it leaves.

A commit that only queues an awaited call is not urgent, because its client waits for the result
anyway. It is postponed until another step has something to commit or to say, so that both share one
round of Raft. That halves the syncs of a busy actor.

Invariants:
    nothing-early: held effects leave in order, and only after the commits that they wait for.
"""

from collections import deque
from collections.abc import Container
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from protocols.effects import Broadcast, Effect, Emit, Persist, Send
from protocols.machine import MILLISECOND_NS
from protocols.signals import (
    CapacityChanged,
    CompletionObserved,
    LoadChanged,
    PeerBarred,
    RowChanges,
    RowsChanged,
    SlotsRecalled,
    SlotsReturned,
    SlotsWanted,
    WorkObserved,
)
from protocols.tasks import events, messages
from protocols.tasks.ids import LOCAL
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER
from protocols.tasks.state.task import Task

HELD_LIMIT = 65_536
HELD_BYTES = 64 * 1024 * 1024
"""Above this many held effects, or bytes of uncommitted rows, nothing more is accepted."""
POSTPONED_NS = 10 * MILLISECOND_NS
"""The longest time for which a commit is postponed."""

SIGNALS = frozenset(
    (
        SlotsWanted, SlotsReturned, SlotsRecalled, WorkObserved, PeerBarred, CapacityChanged,
        CompletionObserved, LoadChanged, events.LoadObserved, events.OfferPosted,
        events.PlacesClaimed, events.ClaimsDecided, events.LeaseAsked,
    )
)  # fmt: skip
"""Events that do not depend on a commit. Most are signals between machines."""


class _Held(NamedTuple):
    """One step: its time, its last commit in each partition, their bytes, and its effects."""

    since: int
    commits: dict[int, int]
    size: int
    effects: list[Effect]


class CustodianOutbox(TaskOutbox):
    """Collects the effects of a step, and holds back what rests on uncommitted rows.

    Attributes:
        changed: The replicated tasks whose rows this step has to write, with their partitions.
        stepped: The same for tasks of which only the steps have changed.
        may_postpone: Nobody is in a hurry for the acknowledgement that this step makes.
        due: When a step has to end, because commits are postponed.
    """

    __slots__ = (
        "_commits", "_committed", "_copies", "_held", "_held_bytes", "_held_count", "_leaving",
        "_local", "_numbers", "_postponed", "_released", "_size", "changed", "due", "may_postpone",
        "stepped",
    )  # fmt: skip

    def __init__(self, boot: int, forsaken: dict[bytes, None]) -> None:
        """`forsaken` lists the peers that get no messages. Another outbox keeps it up to date."""
        super().__init__(boot)
        self.forsaken = forsaken
        self.changed: dict[str, int] = {}
        self.stepped: dict[str, int] = {}
        self._numbers: dict[int, int] = {}
        """The last commit that was made in each partition. Numbers never start again."""
        self._committed: dict[int, int] = {}
        self._copies: dict[int, int] = {}
        """How many disks had the last reported commit of each partition, and all before it."""
        self._commits: dict[int, int] = {}
        """The commits of this step."""
        self._size = 0
        self._local: list[tuple[int, int]] = []
        """The ranges of this step's effects that concern the local store alone."""
        self._held: deque[_Held] = deque()
        self._held_count = self._held_bytes = 0
        self._released = 0
        """How many held steps have been released."""
        self._leaving: list[Effect] = []
        self._postponed: list[RowsChanged] = []
        self.may_postpone, self.due = False, NEVER

    # A step.

    def touch(self, task: Task) -> None:
        """Have the rows of a task written with this step, if it is replicated."""
        if task.partition != LOCAL:
            self.changed[task.id] = task.partition

    def record(self, task: Task, record: msgspec.Struct) -> None:
        """Store a change of a task: as a journal record if it is local, and otherwise as rows."""
        if task.partition == LOCAL:
            self._effects.append(Persist(record, False))
        else:
            self.changed[task.id] = task.partition

    def record_steps(self, task: Task, record: msgspec.Struct) -> None:
        """As `record`, for a change to nothing but steps. That spares encoding the task's head."""
        if task.partition == LOCAL:
            self._effects.append(Persist(record, False))
        else:
            self.stepped[task.id] = task.partition

    def commit(self, partition: int, changes: RowChanges) -> None:
        """Change rows atomically. Without changes, confirm that this peer still leads."""
        number = self._commits[partition] = self._numbers[partition] = self.last(partition) + 1
        self._size += sum([len(key) + len(value or b"") for key, value in changes])
        self._postponed.append(RowsChanged(partition, number, changes))

    def ticket(self) -> int:
        """Return the ticket that identifies this step to `is_held`. The step must make a commit."""
        return self._released + len(self._held) + 1

    def is_held(self, ticket: int) -> bool:
        """Return whether the effects of a step have yet to leave. No step has the ticket 0."""
        return ticket > self._released

    def mark(self) -> int:
        """Return the current position in this step's effects, for `local_since`."""
        return len(self._effects)

    def local_since(self, mark: int) -> None:
        """Release the effects since a mark at once, because they concern only local tasks."""
        self._local.append((mark, len(self._effects)))

    def send_about(self, task: Task, to: bytes, message: msgspec.Struct) -> None:
        """Send a message that concerns one task alone. For a local task it waits for no commit."""
        mark = self.mark()
        self.send(to, message)
        if task.partition == LOCAL:
            self.local_since(mark)

    def end_step(self, now: int) -> tuple[Effect, ...]:
        """Close the step, and return what may leave now."""
        if self._postponed:
            self._propose_unless_postponed(now)
        self.may_postpone = False
        if not (self._held or self._leaving or self._commits):
            self._local.clear()
            return self.take()
        leaving, self._leaving = self._leaving, []
        if self._held or self._commits:
            is_local = bytearray(len(self._effects))
            for since, until in self._local:
                is_local[since:until] = b"\x01" * (until - since)
            waiting: list[Effect] = []
            for effect, is_free in zip(self._effects, is_local, strict=True):
                (waiting if not is_free and _waits(effect) else leaving).append(effect)
            if waiting or self._commits:
                self._held.append(_Held(now, self._commits, self._size, waiting))
                self._held_count += len(waiting)
                self._held_bytes += self._size
                self._commits, self._size = {}, 0
        else:
            leaving += self._effects
        self._effects.clear()
        self._local.clear()
        return tuple(leaving)

    def _propose_unless_postponed(self, now: int) -> None:
        if self.may_postpone:
            is_urgent = not all(map(_acknowledges, filter(_waits, self._effects)))
        else:
            is_urgent = bool(self._commits) or any(map(_waits, self._effects))
        self.due = min(self.due, now + POSTPONED_NS)
        if is_urgent or self.due <= now:
            self._leaving += map(Emit, self._postponed)
            self._postponed, self.due = [], NEVER

    # The outcome of commits.

    def last(self, partition: int) -> int:
        """Return the number of the last commit that was made in a partition."""
        return self._numbers.get(partition, 0)

    def is_committed(self, partition: int, number: int) -> bool:
        """Return whether a commit has been reported."""
        return number <= self._committed.get(partition, 0)

    def committed(self, partition: int, number: int, copies: int, now: int) -> None:
        """Note that all commits up to a number succeeded, and release the effects that waited."""
        self._copies[partition] = copies
        self._release(partition, number, now)

    def _release(self, partition: int, number: int, now: int) -> None:
        self._committed[partition] = max(number, self._committed.get(partition, 0))
        while self._held and all(self.is_committed(*one) for one in self._held[0].commits.items()):
            step = self._held.popleft()
            self._released += 1
            self._held_count -= len(step.effects)
            self._held_bytes -= step.size
            is_single = any(self._copies.get(each, 1) <= 1 for each in step.commits)
            held_ms = (now - step.since) // MILLISECOND_NS
            effects = [_aged(each, held_ms) for each in step.effects] if held_ms else step.effects
            self._leaving += [
                _with_one_copy(effect) if is_single else effect
                for effect in effects
                if not (type(effect) is Send and effect.to in self.forsaken)
            ]

    def lose(self, partition: int, remaining: Container[str], now: int) -> list[str]:
        """Abandon a partition's open commits, and drop the held effects for tasks that are gone.

        Answers that name no task are dropped too, and their requesters will ask again. Of the steps
        that were committed, but wait behind another partition, only the attempts are dropped: the
        next leader may have ended their tasks by the time that they would leave.

        Returns:
            The tasks whose end reports were dropped.
        """
        self._postponed = [each for each in self._postponed if each.partition != partition]
        self.due = self.due if self._postponed else NEVER
        untold: list[str] = []
        is_affected = False
        for step in self._held:
            is_affected |= not self.is_committed(partition, step.commits.get(partition, 0))
            for effect in step.effects if is_affected else ():
                if type(effect) is Emit and type(effect.event) is events.TasksSettled:
                    untold += [e.task for e in effect.event.settled if e.task not in remaining]
            parts = [
                _without(each, remaining) if is_affected or _starts_attempts(each) else each
                for each in step.effects
            ]
            kept = [part for part in parts if part is not None]
            self._held_count -= len(step.effects) - len(kept)
            step.effects[:] = kept
        self._release(partition, self.last(partition), now)
        return untold

    @property
    def is_full(self) -> bool:
        """Whether so much waits for the replicas that nothing more should be accepted."""
        return self._held_count >= HELD_LIMIT or self._held_bytes >= HELD_BYTES

    def check(self) -> None:
        """Check the invariant in the module docstring, and the counters."""
        if self._held:
            first = self._held[0].commits.items()
            assert not all(self.is_committed(*one) for one in first), "nothing-early: held in vain"
        count = sum(len(step.effects) for step in self._held)
        assert self._held_count == count, "nothing-early: effects are counted wrong"
        assert self._held_bytes == sum(step.size for step in self._held), "nothing-early: bytes"


def _waits(effect: Effect) -> bool:
    """Return whether an effect may depend on a commit."""
    match effect:
        case Send() | Broadcast():
            return not effect.prompt
        case Emit(events.LeaseAsked(verb="release")):
            return True  # A lease is given back once the end of its attempt is committed.
        case Emit(event):
            return type(event) not in SIGNALS
    return False


def _acknowledges(effect: Effect) -> bool:
    is_answer = type(effect) is Send and type(effect.message) is messages.SubmitAnswer
    return is_answer or (type(effect) is Emit and type(effect.event) is events.TasksAccepted)


def _starts_attempts(effect: Effect) -> bool:
    is_assignment = type(effect) is Send and type(effect.message) is messages.Assign
    return is_assignment or (type(effect) is Emit and type(effect.event) is events.AttemptsStarted)


def _aged(effect: Effect, held_ms: int) -> Effect:
    """Return an effect with what is left of its jobs' deadlines, if it is an assignment."""
    if type(effect) is not Send or type(assign := effect.message) is not messages.Assign:
        return effect
    if not any(job.deadline_ms for job in assign.jobs):
        return effect
    jobs = [
        replace(job, deadline_ms=max(messages.NO_TIME_MS, job.deadline_ms - held_ms))
        if job.deadline_ms
        else job
        for job in assign.jobs
    ]
    return replace(effect, message=replace(assign, jobs=tuple(jobs)))


def _with_one_copy(effect: Effect) -> Effect:
    """Return an effect that claims no more than one copy, if it is an acknowledgement."""
    if type(effect) is Send:
        answer = effect.message
        if type(answer) is messages.SubmitAnswer and answer.copies > 1:
            return replace(effect, message=replace(answer, copies=1))
    elif type(effect) is Emit:
        event = effect.event
        if type(event) is events.TasksAccepted and event.copies > 1:
            return Emit(replace(event, copies=1))
    return effect


def _without(effect: Effect, remaining: Container[str]) -> Effect | None:
    """Return the part of a held effect that is about the tasks that remain."""
    if isinstance(effect, Send):
        message = _part_without(effect.message, remaining)
        return None if message is None else replace(effect, message=message)
    assert isinstance(effect, Emit), "nothing-early: a custodian holds messages and events only"
    event = _part_without(effect.event, remaining)
    return None if event is None else Emit(event)


def _part_without(said: msgspec.Struct, remaining: Container[str]) -> msgspec.Struct | None:
    match said:
        case messages.Assign() | messages.CancelJobs() | messages.ReclaimJobs():
            jobs = tuple([job for job in said.jobs if job.task in remaining])
            return replace(said, jobs=jobs) if jobs else None
        case messages.TasksEnded():
            ends = tuple([end for end in said.ends if end.state and end.task in remaining])
            return replace(said, ends=ends, moved=()) if ends else None
        case events.TasksSettled():
            settled = tuple([end for end in said.settled if end.task in remaining])
            return replace(said, settled=settled) if settled else None
        case events.AttemptsStarted():
            started = tuple([key for key in said.attempts if key.task in remaining])
            return replace(said, attempts=started) if started else None
        case events.AttemptsFailed():
            failed = tuple([each for each in said.attempts if each[0] in remaining])
            return replace(said, attempts=failed) if failed else None
        case events.TasksTimed():
            timed = tuple([each for each in said.tasks if each.task in remaining])
            return replace(said, tasks=timed) if timed else None
        case events.TasksAccepted() | events.TasksResumed():
            return said if all(task in remaining for task in said.tasks) else None
        case (
            messages.StepsTold()
            | events.QuestionOpened()
            | events.StepEnded()
            | events.CacheHit()
            | events.TaskLimited()
        ):
            return said if said.task in remaining else None
        case events.BreakerChanged():
            return said
    return None
