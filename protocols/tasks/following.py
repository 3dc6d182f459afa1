"""Follows tasks that somebody at this peer awaits, wherever they are, until they have ended.

Each task is asked for at the peer that last said that it has it. While that peer is silent, or
after it has denied having the task, the leader of the task's partition is asked. If the leader does
not know the task either, the keepers that its id names are asked for their local stores, and then
the other members. After each search the leader is asked once more, because the task may have been
imported meanwhile. Only then is it unknown. A task with a local id is awaited for as long as its
keeper is away, even if this peer has never met that one, unless the keeper is known to be drained.

Questions carry a round number. A leader's "unknown" counts only if it was asked for after the last
thing that was learnt about the task.

Invariants:
    followed-until-told: a task is followed until its end has come, and each awaiter is told once.
"""

from collections.abc import Iterable

import msgspec

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.commands import AttachTasks, TaskSpec
from protocols.tasks.events import ChildrenSettled, Settled, TasksAttached
from protocols.tasks.ids import LOCAL, was_drawn_for_local_store
from protocols.tasks.leaders import Leaders
from protocols.tasks.messages import BATCH_LIMIT, LATER, NIL, OPEN, FollowTasks, TaskEnd, TasksEnded
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.state.task import CANCELLED, FAILED, SETTLED

AWAITED_LIMIT = 262_144
"""Tasks that are followed here; beyond that, nothing more is submitted."""
SPECS_BYTES = 64 * 1024 * 1024
"""Inputs that are kept so that calls on the fast path can be submitted again."""
BUSY_RETRY_NS = 100 * MILLISECOND_NS
CLIENTS = b""
CUSTODIAN = b"\0"
"""Who awaits a task: clients, this peer's custodian, or else handlers, by their job's origin."""
LOST_TRACK = "LostTrack"
"""The kind of error of a task that nobody knows any more."""
LEFT = "Left"
"""The kind of error of a task that goes on, while nobody here awaits it any more."""


class _Followed:
    """One task.

    Attributes:
        awaiters: How many calls of each awaiter wait for it.
        peer: Who last said that it has the task, or no bytes.
        claimed_by: The partition that has claimed its id, or `LOCAL` if none is known to have.
        round: Answers to earlier rounds say nothing of whether it exists.
        spec: What it takes to submit it again, and when it was first submitted.
        searched: How many searches have begun since anybody last had it: of keepers, then others.
        serial: A number that distinguishes it from earlier tasks with the same key and id.
    """

    __slots__ = ("awaiters", "claimed_by", "peer", "round", "searched", "serial", "spec")

    def __init__(self, round_: int, serial: int) -> None:
        self.serial = serial
        self.awaiters: dict[bytes, int] = {}
        self.peer = b""
        self.claimed_by = LOCAL
        self.round = round_
        self.spec: tuple[TaskSpec, int] | None = None
        self.searched = 0


class _Attaching(msgspec.Struct):
    """A command that is answered once it is known which of its tasks exist."""

    request: int
    undecided: dict[str, None]
    due: int
    unknown: list[str] = []
    ends: list[Settled] = []


class Following:
    """The tasks that somebody at this peer awaits.

    Attributes:
        for_custodian: Ends that this peer's custodian has yet to take.
        lost: Calls on the fast path that have to be submitted again, and when they first were.
    """

    def __init__(
        self, parameters: TaskParameters, catalogue: Catalogue, leaders: Leaders, outbox: TaskOutbox
    ) -> None:
        self._parameters = parameters
        self._catalogue = catalogue
        self._leaders = leaders
        self._outbox = outbox
        self._tasks: dict[str, _Followed] = {}
        self._to_ask: dict[str, None] = {}
        self._unanswered: dict[str, None] = {}
        self._searches: dict[str, set[bytes]] = {}
        """By task: the keepers that have not answered yet."""
        self._attaching: list[_Attaching] = []
        self._round = 1
        self._serial = 0
        self._specs_bytes = 0
        self._retry_at = self._poll_at = NEVER
        self.for_custodian: list[Settled] = []
        self.lost: list[tuple[TaskSpec, int]] = []

    @property
    def is_full(self) -> bool:
        """Whether so much is awaited already that nothing more should be submitted."""
        return len(self._tasks) >= AWAITED_LIMIT

    def has_room_for(self, size: int) -> bool:
        """Return whether inputs of this size can be kept for submitting them again."""
        return self._specs_bytes + size <= SPECS_BYTES

    # What is awaited.

    def add(
        self, awaiter: bytes, tasks: Iterable[str], peer: bytes, now: int, is_known: bool = False
    ) -> None:
        """Await tasks that a peer has, if any is known to. `is_known`: it knows that already."""
        for task in tasks:
            followed = self._tasks.get(task)
            if followed is None:
                self._serial += 1
                followed = self._tasks[task] = _Followed(self._round, self._serial)
            followed.awaiters[awaiter] = followed.awaiters.get(awaiter, 0) + 1
            followed.peer = peer or followed.peer
            if not is_known:
                self._to_ask[task] = None
        if self._poll_at == NEVER:
            self._poll_at = now + self._parameters.resend_most_ns

    def expect(self, tasks: list[str], peer: bytes, now: int) -> None:
        """Await clients' tasks whose leader will report their ends, and ask only if it is slow."""
        self.add(CLIENTS, tasks, peer, now, is_known=True)
        if not self._unanswered:
            self._retry_at = now + self._parameters.resend_first_ns
        self._retry_at = min(self._retry_at, now + self._parameters.resend_first_ns)
        self._unanswered |= dict.fromkeys(tasks)

    def keep_spec(self, task: str, spec: TaskSpec, submitted_at: int) -> None:
        """Have a task that is awaited submitted again if its leader is lost with it."""
        followed = self._tasks[task]
        if followed.spec is None:
            followed.spec = (spec, submitted_at)
            self._specs_bytes += len(spec.input)

    def attach(self, command: AttachTasks, now: int) -> None:
        """Find the tasks of a command, and follow those that exist.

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

    def with_serials(self, tasks: Iterable[str]) -> list[tuple[str, int]]:
        """Return tasks that are awaited now, in the form that `drop` takes."""
        return [(task, self._tasks[task].serial) for task in tasks]

    def drop(self, awaiter: bytes, tasks: Iterable[tuple[str, int]]) -> None:
        """Stop awaiting tasks for some calls, and tell whoever waited in them.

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
        for waiting in (self._to_ask, self._unanswered, self._searches):
            waiting.pop(task, None)
        if followed.spec is not None:
            self._specs_bytes -= len(followed.spec[0].input)
        return followed

    # What peers say.

    def told(self, link: bytes, message: TasksEnded, now: int) -> None:
        """Take what a peer says of tasks."""
        ends: dict[bytes, list[Settled]] = {}
        for end in message.ends:
            followed = self._tasks.get(end.task)
            if followed is None or not self._is_asked(link, end.task, followed, now):
                continue
            if not end.state:
                self._denied(link, end.task, followed, message.round, ends, now)
            elif end.state in SETTLED:
                self._ended(settled_of(end), ends)
            elif end.state in (OPEN, LATER):
                self._found(link, end.task, followed, end.state == LATER)
            else:
                self._outbox.blame(link, "reported an invalid outcome for a task")
        for task, partition in message.moved:
            followed = self._tasks.get(task)
            if followed is None or not self._is_asked(link, task, followed, now):
                continue
            if partition >= 0 and partition != followed.claimed_by:
                followed.claimed_by = partition
                self._ask_anew(task, followed)
            self._lacks(link, task, followed)
        for awaiter, settled in ends.items():
            if awaiter == CUSTODIAN:
                self.for_custodian += settled
            else:
                self._outbox.emit(ChildrenSettled(tuple(settled), awaiter))

    def _is_asked(self, link: bytes, task: str, followed: _Followed, now: int) -> bool:
        if link == followed.peer or task in self._searches:
            return True
        return link == self._leaders.of(self._partition(task, followed), now)

    def _partition(self, task: str, followed: _Followed) -> int:
        is_claimed = followed.claimed_by != LOCAL
        return followed.claimed_by if is_claimed else self._leaders.partition_of(task)

    def _found(self, link: bytes, task: str, followed: _Followed, has_ended: bool) -> None:
        followed.peer, followed.searched = link, 0
        self._unanswered.pop(task, None)
        self._searches.pop(task, None)
        if has_ended:
            self._to_ask[task] = None
        for attaching in self._attaching:
            attaching.undecided.pop(task, None)

    def _ended(self, end: Settled, ends: dict[bytes, list[Settled]]) -> None:
        awaiters = self._forget(end.task).awaiters
        for attaching in self._attaching:
            if attaching.undecided.pop(end.task, True) is None:
                attaching.ends.append(end)
                awaiters.pop(CLIENTS, None)
        for awaiter in awaiters:
            ends.setdefault(awaiter, []).append(end)

    def _lacks(self, link: bytes, task: str, followed: _Followed) -> None:
        """Take note that a peer does not have a task."""
        if link == followed.peer and task not in self._searches:
            followed.peer = b""
            self._ask_anew(task, followed)
        elif task in self._searches:
            silent = self._searches[task]
            silent.discard(link)
            if not silent:
                del self._searches[task]
                self._ask_anew(task, followed)

    def _ask_anew(self, task: str, followed: _Followed) -> None:
        followed.round = self._round
        self._to_ask[task] = None

    def _denied(
        self,
        link: bytes,
        task: str,
        followed: _Followed,
        round_: int,
        ends: dict[bytes, list[Settled]],
        now: int,
    ) -> None:
        """Take a leader's word that its partition has no such task."""
        if link == followed.peer or task in self._searches:
            self._lacks(link, task, followed)
        elif round_ < followed.round or (followed.peer and self._catalogue.is_here(followed.peer)):
            return
        elif followed.spec is not None:
            self.lost.append(followed.spec)
            self._forget(task)
        elif self._may_come_back(task, followed):
            return
        elif peers := self._next_search(task, followed):
            self._searches[task] = set(peers)
            self._to_ask[task] = None
        else:
            self._unknown(task, ends)

    def _next_search(self, task: str, followed: _Followed) -> list[bytes]:
        """Return the peers whose local stores are to be asked next, or none if all have been."""
        for whom in (self._leaders.keepers, self._leaders.others)[followed.searched :]:
            followed.searched += 1
            if peers := whom(task):
                return peers
        return []

    def _may_come_back(self, task: str, followed: _Followed) -> bool:
        """Return whether a peer that is away may have a task in its local store."""
        if self._leaders.has_drained_keeper(task):
            return False
        if followed.peer and followed.peer not in self._outbox.forsaken:
            return True
        if self._leaders.has_unknown_keeper(task):
            return True
        return was_drawn_for_local_store(task) and bool(self._leaders.absent_keepers(task))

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

    def ask_again(self, peer: bytes = b"", partition: int = LOCAL) -> None:
        """Ask at once for the tasks of a peer that came or went, or of a new leader's partition."""
        for task, followed in self._tasks.items():
            is_there = not followed.peer or followed.peer == peer
            if is_there or self._partition(task, followed) == partition:
                self._to_ask[task] = self._unanswered[task] = None

    def keepers_drained(self) -> None:
        """Ask anew for the tasks that a drained keeper may have handed over since the last time."""
        for task, followed in self._tasks.items():
            if self._leaders.has_drained_keeper(task):
                self._ask_anew(task, followed)

    def moved(self, tasks: Iterable[str], peer: bytes) -> None:
        """Ask a peer for tasks that it has, such as the children of a job that it has adopted."""
        for task in tasks:
            followed = self._tasks.get(task)
            if followed is not None:
                followed.peer = peer
                self._to_ask[task] = None

    # Asking.

    def end_step(self, now: int) -> None:
        """Send the questions that are due, and answer the commands that can be answered."""
        if self._to_ask:
            self._ask(now)
        if not self._attaching:
            return
        for done in [each for each in self._attaching if not each.undecided or each.due <= now]:
            self._attaching.remove(done)
            self._outbox.emit(TasksAttached(done.request, tuple(done.unknown)))
            if done.ends:
                self._outbox.emit(ChildrenSettled(tuple(done.ends)))

    def _ask(self, now: int) -> None:
        questions: dict[tuple[bytes, int], list[str]] = {}
        for task in self._to_ask:
            followed = self._tasks[task]
            for member in sorted(self._searches[task]) if task in self._searches else ():
                questions.setdefault((member, LOCAL), []).append(task)
            is_there = self._catalogue.is_here(followed.peer)
            if is_there:
                questions.setdefault((followed.peer, LOCAL), []).append(task)
            if task not in self._searches and (not is_there or task in self._unanswered):
                partition = self._partition(task, followed)
                leader = self._leaders.of(partition, now)
                if leader and leader != followed.peer:
                    questions.setdefault((leader, partition), []).append(task)
        self._unanswered |= self._to_ask
        self._to_ask = {}
        for (peer, partition), tasks in questions.items():
            for at in range(0, len(tasks), BATCH_LIMIT):
                batch = tuple(tasks[at : at + BATCH_LIMIT])
                self._outbox.send(peer, FollowTasks(batch, partition, self._round))
        self._round += 1
        self._retry_at = min(self._retry_at, now + self._parameters.resend_first_ns)

    def wake(self, now: int) -> None:
        """Ask again for what got no answer, and now and then for everything."""
        if self._retry_at <= now:
            self._retry_at = NEVER
            for task, silent in tuple(self._searches.items()):
                for gone in [peer for peer in silent if not self._catalogue.is_here(peer)]:
                    self._tasks[task].searched = 0  # It may return before the verdict.
                    self._lacks(gone, task, self._tasks[task])
            self._to_ask |= self._unanswered
        if self._poll_at <= now:
            self._poll_at = now + self._parameters.resend_most_ns if self._tasks else NEVER
            self._to_ask |= dict.fromkeys(self._tasks)

    def deadline(self) -> int:
        """Return when `wake` is wanted."""
        if not self._tasks:
            return NEVER
        due = min(self._poll_at, self._retry_at if self._unanswered else NEVER)
        return min(due, *[each.due for each in self._attaching]) if self._attaching else due

    def check(self) -> None:
        """Assert that no task is followed for nobody, and that the sum of bytes is right."""
        assert all(each.awaiters for each in self._tasks.values()), (
            "followed-until-told: a task is followed for nobody"
        )
        specs = [each.spec[0] for each in self._tasks.values() if each.spec is not None]
        assert self._specs_bytes == sum([len(spec.input) for spec in specs]), (
            "followed-until-told: the bytes are wrong"
        )


def failure(task: str, state: str, kind: str, message: str) -> Settled:
    """Return the end of a task as this peer reports it where no leader does."""
    return Settled(task, state, NIL, kind, message, 0, False, b"", -1, 0)


def settled_of(end: TaskEnd) -> Settled:
    """Return a task's end as those who await it are told."""
    return Settled(*msgspec.structs.astuple(end))
