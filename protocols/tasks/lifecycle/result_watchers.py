"""The peers that a leader notifies when its tasks end. `routing/result_watches.py` is their side.

A notification may be lost, and a new leader does not know who followed its tasks. So followers ask
again from time to time, and at once when a partition has another leader. An answer waits
for the partition's commits, so a large result is not sent again while an earlier answer has it.
"""

from collections.abc import Iterable, Sequence

import msgspec

from protocols.tasks.context import LeaderContext
from protocols.tasks.events import Settled
from protocols.tasks.lifecycle.outcomes import told_of
from protocols.tasks.messages import (
    BATCH_LIMIT,
    LATER,
    NIL,
    NOT_HERE,
    OPEN,
    PENDING,
    UNKNOWN,
    FollowTasks,
    TaskEnd,
    TasksEnded,
)
from protocols.tasks.parameters import MESSAGE_BYTES
from protocols.tasks.parts import Part
from protocols.tasks.state.task import FINISHED, Task
from protocols.tasks.stored.reading import peek

FOLLOWERS_LIMIT = 262_144
"""The maximum number of (task, follower) pairs. Further followers find out by polling."""
ANSWER_BYTES = 8 * 1024 * 1024
"""The bytes of results in one answer, above which further tasks are reported as `LATER`."""
END_BYTES = 128


class ResultWatchers(Part):
    """Remembers which peers follow this leader's tasks, and notifies them when those end."""

    def __init__(self, context: LeaderContext) -> None:
        self._partitions = context.partitions
        self._outbox = context.outbox
        self._peers: dict[str, tuple[bytes, ...]] = {}
        self._count = 0
        self._held: dict[tuple[bytes, str], int] = {}
        """The outbox's ticket for each large result that an answer to a follower has."""

    def add(self, peer: bytes, task: str) -> None:
        """Register a peer to be notified when an undecided task ends."""
        peers = self._peers.get(task, ())
        if peer not in peers and self._count < FOLLOWERS_LIMIT:
            self._peers[task] = (*peers, peer)
            self._count += 1

    @property
    def followed(self) -> Iterable[str]:
        """The ids of the tasks whose ends some peer has asked to be told of."""
        return self._peers.keys()

    def has(self, peer: bytes, task: str) -> bool:
        """Return whether a peer has asked to be told when a task ends."""
        return peer in self._peers.get(task, ())

    def asked(self, peer: bytes, message: FollowTasks) -> None:
        """Report the state of some tasks to a peer, and notify it later when the open ones end."""
        answers: dict[int, tuple[list[TaskEnd], list[tuple[str, int]]]] = {}
        size = 0
        for task_id in message.tasks:
            found = self._locate(task_id, message.partition)
            if isinstance(found, Task):
                partition = found.partition
            elif (partition := message.partition) not in self._partitions.by_number:
                partition = self._partitions.partition_of(task_id)
            ends, moved = answers.get(partition) or answers.setdefault(partition, ([], []))
            if found == UNKNOWN:
                ends.append(TaskEnd(task_id, ""))
            elif found == PENDING:
                self.add(peer, task_id)
                ends.append(TaskEnd(task_id, OPEN))
            elif isinstance(found, int):
                moved.append((task_id, found))
            elif found.state not in FINISHED:
                self.add(peer, task_id)
                ends.append(TaskEnd(task_id, OPEN))
            elif self._held and self._outbox.is_held(self._held.get((peer, task_id), 0)):
                continue
            elif size and size + len(found.value) > ANSWER_BYTES:
                ends.append(TaskEnd(task_id, LATER))
            else:
                size += len(found.value)
                ends.append(end_of(told_of(found)))
                if len(found.value) > MESSAGE_BYTES:
                    self._note_held(peer, task_id, partition)
        for partition, (ends, moved) in answers.items():
            mark = self._outbox.mark()
            self._tell(peer, ends, message.round)
            if moved:
                self._outbox.send(peer, TasksEnded((), message.round, tuple(moved)))
            self._outbox.rests_on(mark, partition)

    def _note_held(self, peer: bytes, task_id: str, partition: int) -> None:
        is_held = self._outbox.is_held
        self._held = {each: ticket for each, ticket in self._held.items() if is_held(ticket)}
        self._held[peer, task_id] = self._outbox.latest_ticket(partition)

    def _locate(self, task_id: str, partition: int) -> Task | int:
        """Find a task without paging it in. `PENDING` also stands for one that is still open."""
        if (task := self._partitions.resident(task_id, partition)) is not None:
            return task
        found = self._partitions.paged_out(task_id, partition)
        if found is None:
            return self._partitions.look_for(task_id, partition)
        peeked = peek(found[0], task_id) if found[1].state in FINISHED else None
        return PENDING if peeked is None else peeked.task

    def ended(self, settled: Sequence[Settled]) -> None:
        """Send the outcomes of these ended tasks to the peers that have asked for them."""
        if not self._peers:
            return
        ends: dict[bytes, list[TaskEnd]] = {}
        for one in settled:
            for peer in self._pop(one.task):
                ends.setdefault(peer, []).append(end_of(one))
        for peer, mine in ends.items():
            self._tell(peer, mine, 0)

    def moved(self, tasks: Iterable[str]) -> None:
        """Tell the followers of tasks that are no longer here to ask the partitions' leaders."""
        moved: dict[bytes, list[tuple[str, int]]] = {}
        for task in tasks:
            for peer in self._pop(task):
                moved.setdefault(peer, []).append((task, NOT_HERE))
        for peer, mine in moved.items():
            for at in range(0, len(mine), BATCH_LIMIT):
                told = TasksEnded((), 0, tuple(mine[at : at + BATCH_LIMIT]))
                self._outbox.send(peer, told, prompt=True)

    def _pop(self, task: str) -> tuple[bytes, ...]:
        peers = self._peers.pop(task, ())
        self._count -= len(peers)
        return peers

    def _tell(self, peer: bytes, ends: list[TaskEnd], round_: int) -> None:
        batch: list[TaskEnd] = []
        size = 0
        for end in ends:
            end_size = len(end.value) + len(end.error_message) + END_BYTES
            end_size += sum(map(len, (*end.warnings, *end.sources))) + len(end.vector)
            if len(end.value) > MESSAGE_BYTES:
                # Only denials need their round. Without it, a copy is recognised and not sent.
                self._outbox.send(peer, TasksEnded((end,)))
                continue
            if batch and (size + end_size > MESSAGE_BYTES or len(batch) >= BATCH_LIMIT):
                self._outbox.send(peer, TasksEnded(tuple(batch), round_))
                batch, size = [], 0
            batch.append(end)
            size += end_size
        if batch:
            self._outbox.send(peer, TasksEnded(tuple(batch), round_))

    def check(self) -> None:
        """Assert that the stored count of followers matches the lists of followers."""
        assert self._count == sum(map(len, self._peers.values())), (
            "followed-until-told: followers are counted wrong"
        )


def end_of(settled: Settled) -> TaskEnd:
    """Convert a `Settled` event to the `TaskEnd` that is sent to other peers."""
    end = TaskEnd(*msgspec.structs.astuple(settled))
    # An empty `Raw` would corrupt the message that contains it.
    return end if len(end.value) else msgspec.structs.replace(end, value=NIL)
