"""Streams: the parts that a handler has yielded are read from the peer on which it runs.

The parts are an early view of the result, which is the list of all parts. They are kept in memory
only, except that a workflow's leader stores them when an attempt is suspended or raises an error. A
reader's peer first asks all members, and after that the one that answered. A request waits there
for new parts, and the reader is answered after `WAIT_NS` at most.

In a large mesh, the first request goes only to the members that may keep tasks. The task's leader
answers with the peer at which it runs, at once or when it has started.

A stand-in has no parts, and neither has a call that an actor's running turn has read. Its leader
redirects the reader's peer, by an answer without parts that names the task which has them.

Invariants:
    bounded-streams: the size of the parts and the number of waiting requests are bounded.
"""

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.sources import Sources
from protocols.tasks.commands import AddPart, ReadParts
from protocols.tasks.events import PartsRead
from protocols.tasks.messages import (
    BATCH_LIMIT,
    INPUT_LIMIT,
    PartsElsewhere,
    PartsTold,
    PartsWanted,
)
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, PAGE_BYTES
from protocols.tasks.parts import TimedPart
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.result_watches import ResultWatches
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.skill_specs import fault_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import busy
from protocols.tasks.state.task import FINISHED, Task
from protocols.tasks.stored.reading import peek_anywhere
from protocols.tasks.worker.worker import Worker

WAIT_NS = SECOND_NS
LOOK_NS = WAIT_NS // 4
START_LOOK_NS = 10 * MILLISECOND_NS
"""A leader's first pause before it looks whether a task that is read has started. Pauses double."""
SOURCES_LIMIT = 4
"""The peers that one read asks because leaders have named them."""
STREAMS_BYTES = 64 * 1024 * 1024
"""The maximum size of the parts at one peer. Readers get any further parts with the result."""
PART_BYTES = 64
STORED_TAKE = 1 << 32
"""The take of the parts that a suspended attempt has stored. It is higher than any other take."""
READERS_LIMIT = 8192
"""The maximum number of requests that wait at a peer, from its own readers and again from
others."""
REDIRECTS_LIMIT = 2
"""The redirects of one read: from a stand-in to its call, and from there to the running turn."""


class _Source(msgspec.Struct):
    """The parts of one attempt. `take` increases each time its handler restarts the stream."""

    attempt: int
    take: int
    is_replay: bool
    parts: list[msgspec.Raw] = []
    size: int = 0
    sources: Sources = ()


class _Read(msgspec.Struct):
    """A request of a reader at this peer. `wanted` names another `task` after a redirect."""

    task: str
    wanted: PartsWanted
    until: int
    redirects: int = 0
    sources: list[bytes] = []


class Streams(TimedPart):
    """Buffers the items that streaming handlers at this peer yield, and serves their readers.

    An item is called a *part*. A reader's request waits here until further parts come.
    """

    def __init__(
        self,
        me: bytes,
        catalogue: Catalogue,
        leaders: Leaders,
        worker: Worker,
        store: ResidentTasks,
        partitions: LedPartitions,
        outbox: TaskOutbox,
        watches: ResultWatches,
    ) -> None:
        self._watches = watches
        self._partitions = partitions
        self._me = me
        self._catalogue = catalogue
        self._leaders = leaders
        self._worker = worker
        self._store = store
        self._outbox = outbox
        self._sources: dict[str, _Source] = {}
        self._bytes = 0
        self._waiting: dict[str, list[tuple[bytes, PartsWanted, int]]] = {}
        """The waiting requests by task: the sender, the request, and when it expires."""
        self._waiting_count = 0
        self._reading: dict[int, _Read] = {}
        self._redirects: dict[str, str] = {}
        """Where tasks were redirected to. Over `READERS_LIMIT`, the oldest is evicted."""
        self._unstarted: list[tuple[bytes, PartsWanted, int]] = []
        """The waiting requests whose tasks are led here and do not run, with when each came."""
        self._start_due = self.due = NEVER

    def add(self, command: AddPart, now: int) -> None:
        """Store the parts that a handler has yielded, and answer the waiting requests.

        A part that is out of order, invalid or too large to buffer is not stored, and nor are those
        after it. Readers get them with the result.
        """
        source = self._sources.get(command.task)
        if (job := self._worker.running(command.task, command.attempt)) is None:
            return
        if not command.number and (source is None or source.attempt <= command.attempt):
            take = 1 if source is None else self._drop(command.task).take + 1
            source = self._sources[command.task] = _Source(command.attempt, take, command.is_replay)
            self.due = min(self.due, now + LOOK_NS)
        if source is None or source.attempt != command.attempt:
            return
        if len(source.parts) != command.number:
            return
        source.sources = job.sources
        for value in (command.value, *command.following):
            size = len(value) + PART_BYTES
            if size > min(INPUT_LIMIT, STREAMS_BYTES - self._bytes) or fault_of(None, value):
                break
            source.parts.append(value.copy())
            source.size += size
            self._bytes += size
        waiting = self._waiting.pop(command.task, [])
        self._waiting_count -= len(waiting)
        for link, message, until in waiting:
            self._answer(link, message, until)

    def read(self, command: ReadParts, now: int) -> None:
        """Request the next parts of a task for a reader at this peer.

        Raises:
            Refused: Too many streams are being read.
        """
        if len(self._reading) >= READERS_LIMIT:
            raise busy(
                f"this peer is already reading {READERS_LIMIT} streams, which is the limit: try "
                "again shortly"
            )
        task = command.wanted.task
        read = self._reading[command.wanted.request] = _Read(task, command.wanted, now + WAIT_NS)
        self.due = min(self.due, now + LOOK_NS)
        self._ask(read, self._redirects.get(task, task), now, command.source)

    def _ask(self, read: _Read, task: str, now: int, source: bytes = b"") -> None:
        read.wanted = msgspec.structs.replace(read.wanted, task=task)
        is_known = source and self._catalogue.is_here(source)
        read.sources = []
        for peer in (source,) if is_known else self._leaders.knowing(now):
            self._outbox.send(peer, read.wanted, prompt=True)

    def elsewhere(self, message: PartsElsewhere) -> None:
        """Ask the peer at which a leader says that a task runs."""
        read, peer = self._reading.get(message.request), message.peer
        if read is None or peer in read.sources or len(read.sources) >= SOURCES_LIMIT:
            return
        if self._catalogue.is_here(peer):
            read.sources.append(peer)
            self._outbox.send(peer, read.wanted, prompt=True)

    def wanted(self, link: bytes, message: PartsWanted, now: int) -> None:
        """Answer a peer's request for parts, or keep the request in case parts arrive here."""
        self.due = min(self.due, now + LOOK_NS)
        self._answer(link, message, now + WAIT_NS + LOOK_NS)
        if self._leaders.asks_few and not self._name_source(link, message):
            self._await_start(link, message, now, now)

    def _name_source(self, link: bytes, message: PartsWanted) -> bool:
        """Tell a reader where a task that is led here runs. Return False if it has yet to start."""
        if message.task in self._sources:
            return True
        task = self._led_here(message.task)
        if task is None or task.state in FINISHED:
            return True
        if task.current is not None and task.current.peer != self._me:
            self._outbox.send(link, PartsElsewhere(message.request, task.current.peer), prompt=True)
        return task.current is not None

    def _await_start(self, link: bytes, message: PartsWanted, since: int, now: int) -> None:
        if now < since + WAIT_NS and len(self._unstarted) < READERS_LIMIT:
            self._unstarted.append((link, message, since))
            self._start_due = min(self._start_due, now + max(START_LOOK_NS, now - since))
            self.due = min(self.due, self._start_due)

    def _answer(self, link: bytes, message: PartsWanted, until: int) -> None:
        task = self._led_here(message.task)
        if task is not None and (other := task.envelope.stands_for or task.turn.joined):
            redirect = PartsTold(message.request, other, 0, 0, 0, (), False)
            self._outbox.send(link, redirect, prompt=True)
            return
        source = _stored(task) or self._sources.get(message.task)
        known = (message.attempt, message.take)
        if source is not None and (source.attempt, source.take) >= known:
            first = message.count if (source.attempt, source.take) == known else 0
            parts, size = [], 0
            for part in source.parts[first : first + BATCH_LIMIT]:
                if size < PAGE_BYTES:
                    parts.append(part)
                size += len(part)
            if parts:
                told = PartsTold(
                    message.request, message.task, source.attempt, source.take, first,
                    tuple(parts), source.is_replay, source.sources,
                )  # fmt: skip
                self._outbox.send(link, told, prompt=True)
                return
        if self._waiting_count < READERS_LIMIT:
            self._waiting_count += 1
            self._waiting.setdefault(message.task, []).append((link, message, until))

    def _led_here(self, task_id: str) -> Task | None:
        task, source = self._store.tasks.get(task_id), self._sources.get(task_id)
        if source is not None and self._worker.running(task_id, source.attempt) is not None:
            return task  # A live stream must not search the disk for each batch.
        if task is None and (peeked := peek_anywhere(self._partitions, task_id, with_steps=True)):
            task = peeked.task
        return task

    def told(self, link: bytes, message: PartsTold, now: int) -> None:
        """Pass the parts that a peer has sent to their reader, or follow a redirect."""
        read = self._reading.get(message.request)
        if read is None:
            return
        if message.task != read.wanted.task:
            if not message.parts and read.redirects < REDIRECTS_LIMIT:
                read.redirects += 1
                self._redirects[read.task] = message.task
                if len(self._redirects) > READERS_LIMIT:
                    del self._redirects[next(iter(self._redirects))]
                self._ask(read, message.task, now)
            return
        if not message.parts:
            return  # It repeats the redirect.
        if any(fault_of(None, part) for part in message.parts):
            self._outbox.blame(link, "sent a stream part that is not a valid value")
            return
        del self._reading[message.request]
        self._watches.heard(read.task, link, message.sources)
        self._outbox.emit(PartsRead(message.request, link, message))

    def _drop(self, task: str) -> _Source:
        source = self._sources.pop(task)
        self._bytes -= source.size
        return source

    def wake(self, now: Now) -> None:
        """Drop the parts of attempts that have ended, and expire requests that got no parts."""
        mono = now.monotonic_ns
        if self.due > mono:
            return
        unstarted, self._unstarted, self._start_due = self._unstarted, [], NEVER
        for link, message, since in unstarted:
            # Only a task in memory can have started.
            led = self._store.tasks.get(message.task)
            if led is None or led.current is None or not self._name_source(link, message):
                self._await_start(link, message, since, mono)
        for task, source in tuple(self._sources.items()):
            if self._worker.running(task, source.attempt) is None:
                self._drop(task)
        for request in [each for each, read in self._reading.items() if read.until <= mono]:
            self._redirects.pop(self._reading.pop(request).task, None)
            self._outbox.emit(PartsRead(request))
        self._waiting = {
            task: left
            for task, waiting in self._waiting.items()
            if (left := [each for each in waiting if each[2] > mono])
        }
        self._waiting_count = sum(map(len, self._waiting.values()))
        self.due = mono + LOOK_NS if self._sources or self._reading or self._waiting else NEVER
        self.due = min(self.due, self._start_due)

    def check(self) -> None:
        """Assert that the buffered stream items and the waiting requests are within limits."""
        size = sum([source.size for source in self._sources.values()])
        assert size == self._bytes <= STREAMS_BYTES, "bounded-streams: parts"
        assert sum(map(len, self._waiting.values())) <= READERS_LIMIT, "bounded-streams: readers"
        assert len(self._redirects) <= READERS_LIMIT, "bounded-streams: redirects"


def _stored(task: Task | None) -> _Source | None:
    """Return the stored parts of a workflow that has no running attempt."""
    if task is None or task.current is not None or task.steps is None or not task.steps.parts:
        return None
    return _Source(
        task.attempts, STORED_TAKE, True, list(task.steps.parts), 0, task.envelope.sources
    )
