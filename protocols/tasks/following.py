"""How tasks end that one peer keeps and another one awaits. See docs/protocols/runs.md.

`Followers` are a custodian's: peers that are told when a task ends. `Following` is the other
half: tasks of any custodian that somebody at this peer awaits. What is told may be lost, and a
custodian forgets its followers when it restarts, so whoever awaits a task asks again: now and
then, and at once when the custodian is back.

Invariants:
    followed-until-told: a task is awaited until its end came, and told once.
"""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType

import msgspec

from protocols.tasks.commands import AwaitTasks
from protocols.tasks.copying import CustodianOutbox
from protocols.tasks.events import ChildrenSettled, Settled
from protocols.tasks.jobs import HANDED, PARKED
from protocols.tasks.keepers import UNSURE_NS, NamingOutbox
from protocols.tasks.messages import (
    BATCH_LIMIT,
    LATER,
    NIL,
    OPEN,
    FollowTasks,
    TaskEnd,
    TasksEnded,
)
from protocols.tasks.outcomes import told_of
from protocols.tasks.parameters import MESSAGE_BYTES, NEVER, TaskParameters
from protocols.tasks.store import TaskStore
from protocols.tasks.task import CANCELLED, SETTLED

FOLLOWERS_LIMIT = 262_144
"""Tasks and peers that are told of them; whoever is not told for that finds out by asking."""
AWAITED_LIMIT = 262_144
"""Tasks of all custodians that are awaited here; beyond, nothing more is submitted."""
ANSWER_BYTES = 8 * 1024 * 1024
"""Results in the answer to one question, above which the others are told as `LATER`."""
UNKNOWN = "LostTrack"
"""The kind of error of a task that its custodian does not know any more."""
LEFT = "Left"
"""The kind of error of a task that goes on, while nobody here awaits it any more."""
END_BYTES = 128
NOTHING: Mapping[str, TaskEnd] = MappingProxyType({})
GOES_ON = (OPEN, HANDED, PARKED)
"""What is said of a task that has not ended: by its custodian, or by whoever runs it."""


class Followers:
    """Whom this custodian tells how its tasks end."""

    def __init__(self, store: TaskStore, outbox: CustodianOutbox) -> None:
        self._store = store
        self._outbox = outbox
        self._peers: dict[str, tuple[bytes, ...]] = {}
        self._count = 0

    def add(self, peer: bytes, task: str) -> None:
        """A peer is to be told how an undecided task ends."""
        peers = self._peers.get(task, ())
        if peer not in peers and self._count < FOLLOWERS_LIMIT:
            self._peers[task] = (*peers, peer)
            self._count += 1

    def has(self, peer: bytes, task: str) -> bool:
        """Whether a peer is to be told how a task ends."""
        return peer in self._peers.get(task, ())

    def asked(
        self,
        peer: bytes,
        message: FollowTasks,
        known: Mapping[str, TaskEnd] = NOTHING,
        is_sure: bool = True,
    ) -> None:
        """A peer asks: it is told at once what there is to say, and later the rest.

        `known` is what can be said of tasks that others keep. Unless this custodian `is_sure`,
        nothing is said of those that it does not know.
        """
        ends: list[TaskEnd] = []
        size = 0
        for task_id in message.tasks:
            task = self._store.tasks.get(task_id)
            if task is not None and task.is_copied:
                self._outbox.rests_on_copies()
            if task is None:
                if is_sure or task_id in known:
                    ends.append(known.get(task_id) or TaskEnd(task_id, ""))
            elif task.state not in SETTLED:
                self.add(peer, task_id)
                ends.append(TaskEnd(task_id, OPEN))
            elif size and size + len(task.value) > ANSWER_BYTES:
                ends.append(TaskEnd(task_id, LATER))
            else:
                size += len(task.value)
                ends.append(end_of(told_of(task)))
        self._tell(peer, ends)

    def ended(self, settled: Sequence[Settled]) -> None:
        """Tasks of this custodian ended."""
        if not self._peers:
            return
        ends: dict[bytes, list[TaskEnd]] = {}
        for one in settled:
            peers = self._peers.pop(one.task, ())
            self._count -= len(peers)
            for peer in peers:
                ends.setdefault(peer, []).append(end_of(one))
        for peer, mine in ends.items():
            self._tell(peer, mine)

    def forget(self, task: str) -> None:
        """Another peer keeps a task now: whoever follows it asks that one."""
        self._count -= len(self._peers.pop(task, ()))

    def _tell(self, peer: bytes, ends: list[TaskEnd]) -> None:
        batch: list[TaskEnd] = []
        size = 0
        for end in ends:
            end_size = len(end.value) + len(end.error_message) + END_BYTES
            if batch and (size + end_size > MESSAGE_BYTES or len(batch) >= BATCH_LIMIT):
                self._outbox.send(peer, TasksEnded(tuple(batch)))
                batch, size = [], 0
            batch.append(end)
            size += end_size
        if batch:
            self._outbox.send(peer, TasksEnded(tuple(batch)))

    def check(self) -> None:
        """Asserts that the count is one, and that nobody waits for what has ended."""
        assert self._count == sum(map(len, self._peers.values())), (
            "followed-until-told: followers are counted wrong"
        )


class _Awaited:
    """What is awaited of one custodian, and when it is asked again."""

    __slots__ = ("ask_at", "denied_at", "tasks")

    def __init__(self, ask_at: int) -> None:
        self.tasks: dict[str, int] = {}
        """And by how many calls each."""
        self.ask_at = ask_at
        self.denied_at = NEVER
        """When it first said that it does not know one, since it was last heard to be back."""


class Following:
    """The tasks of others that somebody at this peer awaits."""

    def __init__(self, parameters: TaskParameters, outbox: NamingOutbox) -> None:
        self._parameters = parameters
        self._outbox = outbox
        self._awaited: dict[bytes, _Awaited] = {}
        self._count = 0
        self._ask_at = NEVER

    @property
    def is_full(self) -> bool:
        """Whether so much is awaited already that nothing more should be submitted."""
        return self._count >= AWAITED_LIMIT

    def add(self, custodian: bytes, tasks: Iterable[str], now: int) -> None:
        """These are awaited; their custodian knows that."""
        awaited = self._awaited.get(custodian)
        if awaited is None:
            awaited = self._awaited[custodian] = _Awaited(now + self._parameters.resend_most_ns)
            self._ask_at = min(self._ask_at, awaited.ask_at)
        before = len(awaited.tasks)
        for task in tasks:
            awaited.tasks[task] = awaited.tasks.get(task, 0) + 1
        self._count += len(awaited.tasks) - before

    def drop(self, custodian: bytes, tasks: Iterable[str]) -> None:
        """These calls await nothing any more; whoever was to be told is told so."""
        awaited = self._awaited.get(custodian)
        if awaited is None:
            return
        left: list[Settled] = []
        for task in tasks:
            calls = awaited.tasks.get(task, 0)
            if calls > 1:
                awaited.tasks[task] = calls - 1
            elif calls:
                del awaited.tasks[task]
                self._count -= 1
                text = "the attempt that awaited it has ended"
                left.append(Settled(task, CANCELLED, NIL, LEFT, text, 0, False, b"", -1, 0))
        if not awaited.tasks:
            del self._awaited[custodian]
        if left:
            self._outbox.emit(ChildrenSettled(tuple(left), custodian))

    def add_again(self, command: AwaitTasks, now: int) -> None:
        """These are to be told once more, or how they end after all."""
        self.add(command.custodian, command.tasks, now)
        self._ask(command.custodian, command.tasks)

    def told(self, link: bytes, message: TasksEnded, now: int) -> None:
        """A custodian says how tasks stand."""
        awaited = self._awaited.get(link)
        if awaited is None:
            return
        settled: list[Settled] = []
        for end in message.ends:
            if end.state in GOES_ON or end.task not in awaited.tasks:
                continue
            if not end.state and (
                self._outbox.is_away(link) or not self._outbox.is_sure(link, now)
            ):
                continue  # another one may have it: the shard's own peer alone, or a holder
            if not end.state and self._outbox.is_held(link):
                # A wiped disk counts its starts anew, so its restart may have gone unnoticed.
                awaited.denied_at = min(awaited.denied_at, now)
                if now < awaited.denied_at + UNSURE_NS:
                    continue
            if end.state not in ("", LATER, *SETTLED):
                self._outbox.blame(link, "an end of a task that is none")
                continue
            if end.state == LATER:
                awaited.ask_at = self._ask_at = now
                continue
            del awaited.tasks[end.task]
            self._count -= 1
            settled.append(settled_of(end))
        if not awaited.tasks:
            del self._awaited[link]
        if settled:
            self._outbox.emit(ChildrenSettled(tuple(settled), link))

    def custodian_up(self, peer: bytes, now: int) -> None:
        """A custodian is back: it may have forgotten who awaits what."""
        awaited = self._awaited.get(peer)
        if awaited is not None:
            awaited.ask_at = self._ask_at = now
            awaited.denied_at = NEVER

    def wake(self, now: int) -> None:
        """Asks again what is due."""
        if self._ask_at > now:
            return
        for custodian, awaited in self._awaited.items():
            if awaited.ask_at <= now:
                awaited.ask_at = now + self._parameters.resend_most_ns
                self._ask(custodian, tuple(awaited.tasks))
        self._ask_at = min((each.ask_at for each in self._awaited.values()), default=NEVER)

    def _ask(self, custodian: bytes, tasks: tuple[str, ...]) -> None:
        for at in range(0, len(tasks), BATCH_LIMIT):
            self._outbox.send(custodian, FollowTasks(tasks[at : at + BATCH_LIMIT]))

    def deadline(self) -> int:
        """When `wake` is wanted."""
        return self._ask_at if self._awaited else NEVER

    def check(self) -> None:
        """Asserts that the count is one, and that no custodian is kept for nothing."""
        assert all(awaited.tasks for awaited in self._awaited.values()), (
            "followed-until-told: a custodian of nothing is asked"
        )
        assert self._count == sum(len(awaited.tasks) for awaited in self._awaited.values()), (
            "followed-until-told: what is awaited is counted wrong"
        )


def end_of(settled: Settled) -> TaskEnd:
    """A task's end, as other peers are told of it."""
    end = TaskEnd(*msgspec.structs.astuple(settled))
    # Nothing at all would break the message that it is put into.
    return end if len(end.value) else msgspec.structs.replace(end, value=NIL)


def settled_of(end: TaskEnd) -> Settled:
    """A task's end, as those who await it are told."""
    if end.state:
        return Settled(*msgspec.structs.astuple(end))
    text = "the peer that kept it does not know it any more: it was put back to an older copy"
    return Settled(end.task, "failed", NIL, UNKNOWN, text, 0, False, b"", -1, 0)
