"""Follows tasks that somebody at this peer awaits, wherever they are, until they have ended.

`locator.py` says whom to ask. The peer that has a task reports its end. That report may be
lost, so all tasks are asked for again now and then. Questions about many tasks travel together, and
carry the number of their round.

Invariants:
    followed-until-told: a task is followed until its end has come, and each awaiter is told once.
"""

from collections.abc import Callable, Iterable

import msgspec

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.sources import Sources, handed_by, merged, of_peers
from protocols.tasks.commands import AttachTasks, TaskSpec
from protocols.tasks.events import ChildrenSettled, Settled, TasksAttached
from protocols.tasks.messages import (
    BATCH_LIMIT,
    LATER,
    NIL,
    OPEN,
    UNKNOWN,
    FollowTasks,
    TaskEnd,
    TasksEnded,
)
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.locator import Locator, Search
from protocols.tasks.routing.resender import (
    Pace,
    Resender,
)
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import CANCELLED, FAILED, FINISHED

AWAITED_LIMIT = 262_144
"""Tasks that are followed here; beyond that, nothing more is submitted."""
ASKED_AT_ONCE = 16_384
"""Tasks that are asked for in one round. Further ones stay due for the next."""
SPECS_BYTES = 64 * 1024 * 1024
"""Inputs that are kept so that calls on the fast path can be submitted again."""
BUSY_RETRY_NS = 100 * MILLISECOND_NS
CLIENTS = b""
LEADER = b"\0"
"""Who awaits a task: clients, this peer's leader, or else handlers, by their job's origin."""
LOST_TRACK = "LostTrack"
"""The kind of error of a task that nobody knows any more."""
LEFT = "Left"
"""The kind of error of a task that goes on, while nobody here awaits it any more."""


class _Followed(Search):
    """A task whose end somebody at this peer awaits.

    Attributes:
        awaiters: How many calls of each awaiter wait for it.
        spec: What it takes to submit it again, and when it was first submitted.
        serial: A number that distinguishes it from earlier tasks with the same key and id.
    """

    __slots__ = ("awaiters", "heirs", "serial", "spec")

    def __init__(self, task: str, pace: Pace, serial: int) -> None:
        super().__init__(task, pace)
        self.serial = serial
        self.awaiters: dict[bytes, int] = {}
        self.spec: tuple[TaskSpec, int] | None = None
        self.heirs: tuple[Callable[[bytes], None], ...] = ()
        """These take the task's vector, for the attempts that await it."""


class _Attaching(msgspec.Struct):
    """A command that is answered once it is known which of its tasks exist."""

    request: int
    undecided: dict[str, None]
    due: int
    unknown: list[str] = []
    ends: list[Settled] = []


class ResultWatches(Part):
    """Follows the tasks that clients, handlers or the leader here await, and reports their ends.

    Attributes:
        for_leader: Ends that this peer's leader has yet to take.
        lost: Calls on the fast path that have to be submitted again, and when they first were.
    """

    def __init__(
        self, parameters: TaskParameters, catalogue: Catalogue, leaders: Leaders, outbox: TaskOutbox
    ) -> None:
        self._parameters = parameters
        self._outbox = outbox
        self._tasks: dict[str, _Followed] = {}
        pause = parameters.resend_first_ns
        self._pace = Pace(pause, pause, grid_ns=pause // 2)
        self._resender: Resender[_Followed] = Resender(leaders, outbox)
        self._leaders = leaders
        self._locator = Locator(catalogue, leaders, self._resender, pause, is_patient=True)
        self._attaching: list[_Attaching] = []
        self._round = 1
        self._serial = 0
        self._specs_bytes = 0
        self._readers: dict[str, list[Callable[[Sources], None]]] = {}
        """By call of a voter, what takes its sources for the attempts that have made it."""
        self.for_leader: list[Settled] = []
        self.lost: list[tuple[TaskSpec, int]] = []

    @property
    def is_full(self) -> bool:
        """Whether this peer follows so many tasks that nothing more should be submitted."""
        return len(self._tasks) >= AWAITED_LIMIT

    def has_room_for(self, size: int) -> bool:
        """Return whether inputs of this size can be kept for submitting them again."""
        return self._specs_bytes + size <= SPECS_BYTES

    # What is awaited.

    def add(
        self, awaiter: bytes, tasks: Iterable[str], peer: bytes, now: int, is_known: bool = False
    ) -> None:
        """Follow tasks for `awaiter` until they end. `peer` has them, or is empty if unknown.

        With `is_known`, that peer already knows that it has to report their ends.
        """
        due = self._next_poll(now) if is_known else now
        for task in tasks:
            followed = self._follow(awaiter, task, peer)
            if is_known and due < followed.due:
                self._resender.await_news(followed, due)
            else:
                self._resender.hurry(followed, due)

    def expect(self, tasks: list[str], peer: bytes, now: int) -> None:
        """Await clients' tasks whose leader will report their ends, and ask only if it is slow."""
        for task in tasks:
            followed = self._follow(CLIENTS, task, peer)
            followed.is_confirmed = False
            if followed.due > now + self._pace.first_ns:
                self._resender.await_answer(followed, now)

    def _follow(self, awaiter: bytes, task: str, peer: bytes) -> _Followed:
        followed = self._tasks.get(task)
        if followed is None:
            self._serial += 1
            followed = self._tasks[task] = _Followed(task, self._pace, self._serial)
            followed.due = NEVER
        followed.awaiters[awaiter] = followed.awaiters.get(awaiter, 0) + 1
        followed.peer = peer or followed.peer
        return followed

    def _next_poll(self, now: int) -> int:
        """Return when all tasks that have been found are next asked for together."""
        period = self._parameters.resend_most_ns
        return (now // period + 1) * period

    def keep_spec(self, task: str, spec: TaskSpec, submitted_at: int) -> None:
        """Keep an awaited task's spec, to submit it again if the task is lost with its leader."""
        followed = self._tasks[task]
        if followed.spec is None:
            followed.spec = (spec, submitted_at)
            self._specs_bytes += len(spec.input)

    def attach(self, command: AttachTasks, now: int) -> None:
        """Subscribe clients to the outcomes of the tasks in an `AttachTasks` command.

        The tasks are searched for, and the answer names those that do not exist.

        Raises:
            Refused: Too many tasks are followed already.
        """
        if len(self._tasks) + len(command.tasks) > AWAITED_LIMIT:
            raise Refused(
                "Busy",
                f"this peer can wait for at most {AWAITED_LIMIT} tasks at once: try again when "
                "some have ended",
                BUSY_RETRY_NS,
            )
        due = now + self._parameters.unavailable_ns
        self._attaching.append(_Attaching(command.request, dict.fromkeys(command.tasks), due))
        self.add(CLIENTS, command.tasks, b"", now)

    def for_attempt(
        self, tasks: list[str], inherit: Callable[[bytes], None]
    ) -> list[tuple[str, int]]:
        """Have `inherit` called with each awaited task's version vector when that task ends.

        Return the (task, serial) pairs that `drop` takes.
        """
        for task in tasks:
            self._tasks[task].heirs += (inherit,)
        return [(task, self._tasks[task].serial) for task in tasks]

    def trace(self, tasks: Iterable[str], rely: Callable[[Sources], None]) -> None:
        """Register `rely` to be told which parties have produced these tasks' results or streams.

        That holds until `untrace`. A vote needs it to tell whether its answers are independent.
        """
        for task in tasks:
            self._readers.setdefault(task, []).append(rely)

    def untrace(self, tasks: Iterable[str], rely: Callable[[Sources], None]) -> None:
        """Unregister a callback that `trace` has set to learn who produced these tasks' results."""
        for task in tasks:
            self._readers[task].remove(rely)
            if not self._readers[task]:
                del self._readers[task]

    def heard(self, task: str, link: bytes, reported: Sources) -> None:
        """Tell the callbacks of `trace` which parties have produced a task's result or stream."""
        for rely in self._readers.get(task, ()):
            rely(handed_by(link, reported))

    def drop(self, awaiter: bytes, tasks: Iterable[tuple[str, int]]) -> None:
        """Stop following these tasks for the calls of an attempt that has ended.

        Where that was the awaiter's last call for a task, the awaiter gets a cancelled outcome.

        A task that has ended since is skipped, even if other calls await a new one under its id.
        """
        left: list[Settled] = []
        for task, serial in tasks:
            followed = self._tasks.get(task)
            if followed is None or followed.serial != serial or awaiter not in followed.awaiters:
                continue
            followed.awaiters[awaiter] -= 1
            if not followed.awaiters[awaiter]:
                del followed.awaiters[awaiter]
                left.append(failure(task, CANCELLED, LEFT, "the attempt that awaited it has ended"))
            if not followed.awaiters:
                self._forget(task)
        if left:
            self._outbox.emit(ChildrenSettled(tuple(left), awaiter))

    def _forget(self, task: str) -> _Followed:
        followed = self._tasks.pop(task)
        self._resender.finish(followed)
        if followed.spec is not None:
            self._specs_bytes -= len(followed.spec[0].input)
        return followed

    # What peers say.

    def told(self, link: bytes, message: TasksEnded, now: int) -> None:
        """Handle a peer's report on followed tasks: pass their ends on, or go on searching."""
        ends: dict[bytes, list[Settled]] = {}
        for end in message.ends:
            followed = self._tasks.get(end.task)
            if followed is None or not self._locator.may_answer(followed, link, now):
                continue
            if not end.state:
                if self._locator.denied(followed, link, message.round, UNKNOWN, now):
                    self._not_in_partition(followed, ends, now)
            elif end.state in FINISHED:
                if self._readers:
                    self.heard(end.task, link, end.sources)
                is_traced = end.sources or LEADER in followed.awaiters
                self._ended(self._sourced(link, end) if is_traced else settled_of(end), ends)
            elif end.state in (OPEN, LATER):
                self._found(link, followed, now if end.state == LATER else self._next_poll(now))
                if end.state == OPEN:
                    self._resender.await_news(followed, followed.due)
            else:
                self._outbox.blame(link, "reported an invalid outcome for a task")
        for task, verdict in message.moved:
            followed = self._tasks.get(task)
            if followed is not None and self._locator.may_answer(followed, link, now):
                self._locator.denied(followed, link, message.round, verdict, now)
        for awaiter, settled in ends.items():
            if awaiter == LEADER:
                self.for_leader += settled
            else:
                self._outbox.emit(ChildrenSettled(tuple(settled), awaiter))

    def _sourced(self, link: bytes, end: TaskEnd) -> Settled:
        """Name the sender of an end, and for a stand-in also the peers that store its task."""
        sources = handed_by(link, end.sources)
        if LEADER in self._tasks[end.task].awaiters:
            replicas = self._leaders.replicas(self._leaders.partition_of(end.task))
            sources = merged(sources, of_peers(*replicas))
        return msgspec.structs.replace(settled_of(end), sources=sources)

    def _found(self, link: bytes, followed: _Followed, ask_at: int) -> None:
        self._locator.restart(followed, link, ask_at)
        for attaching in self._attaching:
            attaching.undecided.pop(followed.task, None)

    def _ended(self, end: Settled, ends: dict[bytes, list[Settled]]) -> None:
        followed = self._forget(end.task)
        for inherit in followed.heirs if end.vector else ():
            inherit(end.vector)
        awaiters = followed.awaiters
        for attaching in self._attaching:
            if attaching.undecided.pop(end.task, True) is None:
                attaching.ends.append(end)
                awaiters.pop(CLIENTS, None)
        for awaiter in awaiters:
            ends.setdefault(awaiter, []).append(end)

    def _not_in_partition(
        self, followed: _Followed, ends: dict[bytes, list[Settled]], now: int
    ) -> None:
        if followed.spec is not None:
            self.lost.append(followed.spec)
            self._forget(followed.task)
        elif not (self._locator.may_come_back(followed) or self._locator.widen(followed, now)):
            self._unknown(followed.task, ends)

    def _unknown(self, task: str, ends: dict[bytes, list[Settled]]) -> None:
        for attaching in self._attaching:
            if attaching.undecided.pop(task, True) is None:
                attaching.unknown.append(task)
                awaiters = self._tasks[task].awaiters
                if (others := awaiters.pop(CLIENTS, 0) - 1) > 0:
                    awaiters[CLIENTS] = others
        text = "no peer knows it any more: it was forgotten, or lost with the only disk that had it"
        self._ended(failure(task, FAILED, LOST_TRACK, text), ends)

    # Members and leaders change.

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Ask at once for the tasks of a peer that came or went, or of a new leader's partition."""
        for followed in self._tasks.values():
            is_there = not followed.peer or followed.peer == peer
            if is_there or self._locator.partition_of(followed) == partition:
                followed.is_confirmed = False
                self._resender.schedule(followed)

    def wake(self, now: Now) -> None:
        """Ask again for the tasks whose pause is over."""
        self._send_due(now.monotonic_ns)

    def moved(self, tasks: Iterable[str], peer: bytes) -> None:
        """Ask `peer` from now on for the ends of these followed tasks, because it now has them.

        An example is the children of a job that this peer has adopted.
        """
        for task in tasks:
            followed = self._tasks.get(task)
            if followed is not None:
                followed.peer = peer
                self._resender.schedule(followed)

    # Asking.

    def finish_input(self, now: int) -> None:
        """Poll for the tasks that are due, and answer the `AttachTasks` that are complete."""
        if self._resender.due <= now:
            self._send_due(now)
        if not self._attaching:
            return
        for done in [each for each in self._attaching if not each.undecided or each.due <= now]:
            self._attaching.remove(done)
            self._outbox.emit(TasksAttached(done.request, tuple(done.unknown)))
            if done.ends:
                self._outbox.emit(ChildrenSettled(tuple(done.ends)))

    def _send_due(self, now: int) -> None:
        """Send the questions that are due."""
        questions: dict[tuple[bytes, int], list[str]] = {}
        for followed in self._resender.due_requests(now, ASKED_AT_ONCE):
            for asked in self._locator.ask(followed, self._round, now).items():
                questions.setdefault(asked, []).append(followed.task)
        for (peer, partition), tasks in questions.items():
            for at in range(0, len(tasks), BATCH_LIMIT):
                batch = tuple(tasks[at : at + BATCH_LIMIT])
                self._outbox.send(peer, FollowTasks(batch, partition, self._round))
        self._round += 1

    def work_lists(self) -> WorkLists:
        """Return the tasks that are followed, and the requests to attach to some."""
        return self._resender.times, self._attaching

    def deadline(self) -> int:
        """Return when to poll for followed tasks again, or to answer an `AttachTasks`."""
        due = self._resender.due
        return min(due, *[each.due for each in self._attaching]) if self._attaching else due

    def check(self) -> None:
        """Assert that no task is followed for nobody, and that the sum of bytes is right."""
        assert all(each.awaiters for each in self._tasks.values()), (
            "followed-until-told: a task is followed for nobody"
        )
        assert len(self._resender) == len(self._tasks), "followed-until-told: one is not asked for"
        specs = [each.spec[0] for each in self._tasks.values() if each.spec is not None]
        assert self._specs_bytes == sum([len(spec.input) for spec in specs]), (
            "followed-until-told: the bytes are wrong"
        )


def failure(task: str, state: str, kind: str, message: str) -> Settled:
    """Build the `Settled` with which this peer itself reports a failure, without a leader."""
    return Settled(task, state, NIL, kind, message, 0, False, b"", -1, 0)


def settled_of(end: TaskEnd) -> Settled:
    """Convert a peer's `TaskEnd` to the `Settled` event that local awaiters get."""
    return Settled(*msgspec.structs.astuple(end))
