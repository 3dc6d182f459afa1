"""The outbox of a leader, in which effects wait for the commits that they may reveal.

Each message or event *rests on* some partitions: on all of them, unless its author names fewer. It
is held until these partitions have reported every commit of its step and of all earlier steps. So
nothing that depends on a change, or on a read, leaves before a majority has confirmed it. The local
store makes no commits, so what rests only on `LOCAL` leaves at once. So do prompt messages, and
signals between the machines of this peer.

Each partition has a queue of its uncommitted steps. An effect is held by the last step in each of
its partitions' queues, and leaves when all of these have let go of it. If one of them is abandoned
with its leadership, the effect is dropped, whatever its type. An effect that rests on several
partitions can therefore be overtaken or lost because of any of them, so it should be one that its
receiver asks for again. Attempts and ends are reported separately for each partition.

An acknowledgement is made before its commit, and the partition's voters may change in between. So
its number of copies, which counts the voters that are up, is lowered to one if the commit turns out
to be on a single disk.

An assignment states the time that remains until each job's deadline, so the time for which it was
held is subtracted when it leaves.

A commit that only queues an awaited call is not urgent, because its client waits for the result
anyway. It is postponed until another step has something to commit or to say, so that both share one
round of Raft. That halves the syncs of a busy actor. If the call is short, its acknowledgement
also *lingers* after the commit, and leaves with the next message for that peer, such as the result.

Messages and events rest on these partitions:

- One about a task, such as an attempt, a step, an end or the release of its exclusive key: the
  partition that stores the task. Batches are split by partition.
- One that answers a request to one partition: that partition, and any other that the request has
  read or changed, as for a keyed child.
- One that acknowledges a worker's batch of results: the partitions of all its tasks, or all
  partitions if it has an exclusive task's result or a task that is not in memory.
- One of any other kind, such as the answer to a list or a redrive: all partitions that the peer
  leads. This is the default in the code.

A single awaited call with a caller's key, of an actor, or through the gateway, may wait up to 10 ms
to share its commit with the next one, such as that of its attempt. If its skill is very short, its
acknowledgement then waits up to 25 ms to travel with its result.

A partition without a majority does not hold up what its leader says about the others. It can still
occupy slots and delay paging, until the leader steps down after 2 to 4 s. While 64 MiB of rows or
65,536 messages wait, each partition with at least an equal share of them refuses new work as
`Busy`.

Before an answer that must not be stale, such as "this task does not exist", the leader makes an
empty commit to confirm that it still leads.

Invariants:
    nothing-early: an effect leaves only after the commits of the partitions that it rests on, and
        effects that rest on the same partitions leave in order for each receiver.
"""

from collections import deque
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from protocols.effects import Broadcast, Effect, Emit, Persist, Send
from protocols.lags import Lags
from protocols.machine import MILLISECOND_NS
from protocols.quotes import QuotesWanted
from protocols.signals import (
    CapacityChanged,
    CompletionObserved,
    LoadChanged,
    PeerBarred,
    PricesWanted,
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
from protocols.tasks.parts import TimedPart
from protocols.tasks.state.task import Task

HELD_LIMIT = 65_536
HELD_BYTES = 64 * 1024 * 1024
"""Above this many held effects, or bytes of uncommitted rows, the outbox is full."""
POSTPONED_NS = 10 * MILLISECOND_NS
"""The longest time for which a commit is postponed."""
LINGER_NS = 25 * MILLISECOND_NS
"""The longest time for which an acknowledgement lingers."""
LINGERING_LIMIT = 64
"""How many acknowledgements linger for one peer."""

SIGNALS = frozenset(
    (
        PricesWanted, QuotesWanted,
        SlotsWanted, SlotsReturned, SlotsRecalled, WorkObserved, PeerBarred, CapacityChanged,
        CompletionObserved, LoadChanged, events.LoadObserved, events.OfferPosted,
        events.PlacesClaimed, events.ClaimsDecided, events.LeaseAsked, events.BreakerChanged,
        events.RegisterSwapped,
    )
)  # fmt: skip
"""Events that do not depend on a commit. Most are signals between machines."""


_Basis = Task | tuple[int, ...] | None
"""What effects rest on: the partition of a task, some partitions, or all."""


class _Held(msgspec.Struct):
    """An effect that waits, or None once it has been dropped.

    Attributes:
        holders: How many uncommitted steps hold it.
        is_single: One of those has turned out to be on a single disk.
    """

    since: int
    effect: Effect | None
    may_linger: bool
    holders: int = 0
    is_single: bool = False


class _Step(msgspec.Struct):
    """A step's last commit in one partition, the bytes of its rows, and the effects it holds."""

    number: int
    size: int
    held: list[_Held] = []


class _Queue:
    """The uncommitted steps of one partition. Its numbers go on from one leadership to the next.

    Attributes:
        last: The number of the last commit that was made.
        committed: That of the last one that was reported or abandoned.
        released: How many steps have left the queue.
        count: How many effects its steps hold.
        size: The bytes of their rows.
    """

    __slots__ = ("committed", "count", "last", "released", "size", "steps")

    def __init__(self) -> None:
        self.steps: deque[_Step] = deque()
        self.last = self.committed = self.released = self.count = self.size = 0


class CommitOutbox(TaskOutbox, TimedPart):
    """Collects the effects of a step, and holds back what rests on uncommitted rows.

    Attributes:
        changed: The replicated tasks whose rows this step has to write, with their partitions.
        stepped: The same for tasks of which only the steps have changed.
        may_postpone: Nobody is in a hurry for the acknowledgement that this step makes.
        may_linger: That acknowledgement is for another peer, and the result should follow soon.
        due: When a step has to end, because commits are postponed or acknowledgements linger.
    """

    __slots__ = (
        "_bases", "_commits", "_held_bytes", "_held_count", "_held_steps", "_leaving", "_lingering",
        "_postponed", "_propose_at", "_queues", "changed", "due", "may_linger", "may_postpone",
        "stepped",
    )  # fmt: skip

    def __init__(self, boot: int, forsaken: dict[bytes, None], lags: Lags | None = None) -> None:
        """`forsaken` lists the peers that get no messages. Another outbox keeps it up to date."""
        super().__init__(boot, lags)
        self.forsaken = forsaken
        self.changed: dict[str, int] = {}
        self.stepped: dict[str, int] = {}
        self._queues: dict[int, _Queue] = {}
        self._commits: dict[int, int] = {}
        """The partitions in which this step has made commits, with their bytes."""
        self._bases: list[tuple[int, int, _Basis]] = []
        """The ranges of this step's effects whose authors have said what they rest on."""
        self._held_steps = self._held_count = self._held_bytes = 0
        """The sums over all queues."""
        self._leaving: list[Effect] = []
        self._postponed: list[RowsChanged] = []
        self._lingering: dict[bytes, tuple[int, list[Effect]]] = {}
        """Committed acknowledgements by peer, and when they must leave. The oldest come first."""
        self.may_postpone = self.may_linger = False
        self.due = self._propose_at = NEVER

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

    def record_batch(self, partition: int, record: msgspec.Struct) -> None:
        """Journal a record about several tasks if `partition` is the local store.

        For any other partition this does nothing. The caller must have marked those tasks with
        `touch`, so that their rows are written.
        """
        if partition == LOCAL:
            self._effects.append(Persist(record, False))

    def record_steps(self, task: Task, record: msgspec.Struct) -> None:
        """Store a change of only a task's steps: in the journal if it is local, or else as rows.

        Unlike `record`, this does not encode the task's main row again.
        """
        if task.partition == LOCAL:
            self._effects.append(Persist(record, False))
        else:
            self.stepped[task.id] = task.partition

    def commit(self, partition: int, changes: RowChanges) -> None:
        """Change rows atomically. Without changes, confirm that this peer still leads."""
        queue = self._queue(partition)
        queue.last += 1
        size = sum([len(key) + len(value or b"") for key, value in changes])
        self._commits[partition] = self._commits.get(partition, 0) + size
        self._postponed.append(RowsChanged(partition, queue.last, changes))

    def _queue(self, partition: int) -> _Queue:
        return self._queues.get(partition) or self._queues.setdefault(partition, _Queue())

    def ticket(self, partition: int) -> int:
        """Return a token with which `is_held` tells whether this step has been committed.

        The step must make a commit in that partition, unless the partition is `LOCAL`.
        """
        if partition == LOCAL:
            return 0
        queue = self._queue(partition)
        return (queue.released + len(queue.steps) + 1) * messages.PARTITIONS_LIMIT + partition

    def latest_ticket(self, partition: int) -> int:
        """Return a token with which `is_held` tells when a partition's changes are all committed.

        It stands for the last step, current or earlier, that commits in that partition. That step
        holds any effect that rests on the partition now.
        """
        if partition == LOCAL or partition in self._commits:
            return self.ticket(partition)
        return self.ticket(partition) - messages.PARTITIONS_LIMIT

    def is_held(self, ticket: int) -> bool:
        """Return whether a ticket's partition has yet to commit its step. That is false for 0."""
        if not ticket:
            return False
        step, partition = divmod(ticket, messages.PARTITIONS_LIMIT)
        return step > self._queues[partition].released

    # What effects rest on.

    def mark(self) -> int:
        """Return the current position in this step's effects, for `rests_on`."""
        return len(self._effects)

    def rests_on(self, mark: int, *partitions: int) -> None:
        """Make the messages and events since `mark` wait only for these partitions' commits.

        They must reveal nothing about any other partition.

        An effect for which that has been declared already keeps its own partitions.
        """
        self._bases.append((mark, len(self._effects), partitions))

    def send_for(self, partition: int, to: bytes, message: msgspec.Struct) -> None:
        """Send a message once one partition has committed all its changes so far."""
        mark = len(self._effects)
        self.send(to, message)
        self.rests_on(mark, partition)

    def send_about(self, task: Task, to: bytes, message: msgspec.Struct) -> None:
        """Send a message once the partition of `task` has committed all its changes so far.

        The partition is read when this step ends, so the message also waits if the step goes on to
        move the task out of the local store.
        """
        mark = len(self._effects)
        self.send(to, message)
        self._bases.append((mark, len(self._effects), task))

    def emit_about(self, task: Task, event: msgspec.Struct) -> None:
        """Emit an event once the partition of `task` has committed, as `send_about` does."""
        mark = len(self._effects)
        self.emit(event)
        self._bases.append((mark, mark + 1, task))

    # The end of a step.

    def finish_input(self, now: int) -> tuple[Effect, ...]:
        """End the step, and return the messages, events and records that await no commit."""
        if self._postponed:
            self._propose_unless_postponed(now)
        if self._held_steps or self._leaving or self._commits:
            leaving = self._close_step(now)
        else:
            self._bases.clear()
            leaving = self.take() if self._effects else ()
        self.may_postpone = self.may_linger = False
        return self._with_lingering(leaving, now) if self._lingering else leaving

    def _with_lingering(self, leaving: tuple[Effect, ...], now: int) -> tuple[Effect, ...]:
        """Put the acknowledgements in front that are due, or that a message would overtake."""
        receivers = {effect.to for effect in leaving if type(effect) is Send}
        first: list[Effect] = []
        for peer, (due, answers) in list(self._lingering.items()):
            if peer in receivers or due <= now or len(answers) >= LINGERING_LIMIT:
                del self._lingering[peer]
                first += () if peer in self.forsaken else answers
        self._set_due()
        return (*first, *leaving)

    def _set_due(self) -> None:
        oldest, _ = next(iter(self._lingering.values()), (NEVER, ()))
        self.due = min(self._propose_at, oldest)

    def _close_step(self, now: int) -> tuple[Effect, ...]:
        for partition, size in self._commits.items():
            queue = self._queues[partition]
            queue.steps.append(_Step(queue.last, size))
            queue.size += size
            self._held_bytes += size
            self._held_steps += 1
        leaving, self._leaving = self._leaving, []
        leaving += self._hold_effects(now) if self._held_steps and self._effects else self._effects
        self._commits.clear()
        self._effects.clear()
        self._bases.clear()
        return tuple(leaving)

    def _hold_effects(self, now: int) -> list[Effect]:
        """Hold those of this step's effects that have to wait, and return the others."""
        bases: list[_Basis] = [None] * len(self._effects)
        for since, until, basis in reversed(self._bases):
            bases[since:until] = [basis] * (until - since)
        free: list[Effect] = []
        for effect, basis in zip(self._effects, bases, strict=True):
            held = _Held(now, effect, self.may_linger and _acknowledges(effect))
            for partition in self._partitions_in(basis):
                queue = self._queues.get(partition)
                if queue is not None and queue.steps and _waits(effect):
                    queue.steps[-1].held.append(held)
                    queue.count += 1
                    held.holders += 1
            self._held_count += held.holders
            if not held.holders:
                free.append(effect)
        return free

    def _partitions_in(self, basis: _Basis) -> Iterable[int]:
        if basis is None:
            return self._queues
        return basis if isinstance(basis, tuple) else (basis.partition,)

    def _propose_unless_postponed(self, now: int) -> None:
        if self.may_postpone:
            is_urgent = not all(map(_acknowledges, filter(_waits, self._effects)))
        else:
            is_urgent = bool(self._commits) or any(map(_waits, self._effects))
        self._propose_at = min(self._propose_at, now + POSTPONED_NS)
        if is_urgent or self._propose_at <= now:
            self._leaving += map(Emit, self._postponed)
            self._postponed, self._propose_at = [], NEVER
        self._set_due()

    # The outcome of commits.

    def last(self, partition: int) -> int:
        """Return the number of the last commit that was made in a partition."""
        return self._queue(partition).last

    def is_committed(self, partition: int, number: int) -> bool:
        """Return whether a partition's commit with this number has been reported or abandoned."""
        return number <= self._queue(partition).committed

    def committed(self, partition: int, number: int, copies: int, now: int) -> None:
        """Release the messages and events that waited for a partition's commits up to `number`."""
        receivers: set[bytes] = set()
        for held in self._dequeue(partition, number):
            held.holders -= 1
            held.is_single |= copies <= 1
            effect = held.effect
            if held.holders or effect is None:
                continue
            if (held_ms := (now - held.since) // MILLISECOND_NS) > 0:
                effect = _aged(effect, held_ms)
            if held.is_single:
                effect = _with_one_copy(effect)
            if type(effect) is Send:
                if effect.to in self.forsaken:
                    continue
                if held.may_linger and effect.to not in receivers:
                    self._lingering.setdefault(effect.to, (now + LINGER_NS, []))[1].append(effect)
                    continue
                receivers.add(effect.to)
            self._leaving.append(effect)

    def lose(self, partition: int) -> list[str]:
        """Abandon a partition's open commits, and drop the effects that wait for them.

        Returns:
            The tasks whose end reports were dropped.
        """
        self._postponed = [each for each in self._postponed if each.partition != partition]
        self._propose_at = self._propose_at if self._postponed else NEVER
        self._set_due()
        untold: list[str] = []
        for held in self._dequeue(partition, self.last(partition)):
            effect, held.effect = held.effect, None
            if type(effect) is Emit and type(effect.event) is events.TasksSettled:
                untold += [end.task for end in effect.event.settled]
        return untold

    def _dequeue(self, partition: int, number: int) -> list[_Held]:
        """Remove a partition's steps up to a commit, and return the effects that they held."""
        queue = self._queue(partition)
        queue.committed = max(number, queue.committed)
        held: list[_Held] = []
        while queue.steps and queue.steps[0].number <= number:
            step = queue.steps.popleft()
            held += step.held
            queue.released += 1
            queue.size -= step.size
            self._held_bytes -= step.size
            self._held_steps -= 1
        queue.count -= len(held)
        self._held_count -= len(held)
        return held

    @property
    def is_full(self) -> bool:
        """Whether all partitions together hold too many effects, or too many uncommitted bytes."""
        return self._held_count >= HELD_LIMIT or self._held_bytes >= HELD_BYTES

    def is_full_for(self, partition: int) -> bool:
        """Return whether so much waits for replicas that a partition should accept nothing more.

        The limits are shared, but a partition may always use an equal share of them. So one that
        cannot commit does not stop the others, and the total stays near twice the limits.
        """
        if not self.is_full:
            return False
        queue, shares = self._queues.get(partition), len(self._queues)
        return queue is not None and (
            queue.count * shares >= HELD_LIMIT or queue.size * shares >= HELD_BYTES
        )

    def check(self) -> None:
        """Assert that effects are held only for uncommitted steps, and the counters are right."""
        queues = self._queues.values()
        for queue in queues:
            steps = queue.steps
            assert not steps or steps[0].number > queue.committed, "nothing-early: held in vain"
            assert queue.count == sum(len(step.held) for step in steps), "nothing-early: effects"
            assert queue.size == sum(step.size for step in steps), "nothing-early: bytes"
        assert self._held_steps == sum(len(each.steps) for each in queues), "nothing-early: steps"
        assert self._held_count == sum(each.count for each in queues), "nothing-early: all effects"
        assert self._held_bytes == sum(each.size for each in queues), "nothing-early: all bytes"


def _waits(effect: Effect) -> bool:
    """Return whether an effect may depend on a commit."""
    match effect:
        case Send() | Broadcast():
            return not effect.prompt
        case Emit(events.LeaseAsked(verb="release") | events.LeaseAsked(follows_release=True)):
            return True  # A lease is given back once the end of its attempt is committed.
        case Emit(event):
            return type(event) not in SIGNALS
    return False


def _acknowledges(effect: Effect) -> bool:
    is_answer = type(effect) is Send and type(effect.message) is messages.SubmitAnswer
    return is_answer or (type(effect) is Emit and type(effect.event) is events.TasksAccepted)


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
