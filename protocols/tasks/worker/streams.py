"""Streams: the parts that a handler has yielded are read from the peer where it runs.

Parts are an early view of a result, which is their list. They are on no disk, except while a
workflow is suspended: then its custodian has them. A reader's peer asks all members, and from
then on the one that answered. A question waits there for news, `WAIT_NS` at most.

Invariants:
    bounded-streams: parts, and questions that wait, have limits.
"""

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.commands import AddPart, ReadParts
from protocols.tasks.events import PartsRead
from protocols.tasks.messages import BATCH_LIMIT, INPUT_LIMIT, PartsTold, PartsWanted
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, PAGE_BYTES
from protocols.tasks.skills import fault_of
from protocols.tasks.state.steps import busy
from protocols.tasks.state.store import TaskStore
from protocols.tasks.worker.worker import Worker

WAIT_NS = SECOND_NS
LOOK_NS = WAIT_NS // 4
STREAMS_BYTES = 64 * 1024 * 1024
"""Parts at one peer; beyond, readers have them with the result."""
PART_BYTES = 64
STORED_TAKE = 1 << 32
"""The take of the parts that an attempt left when it was suspended: later than all others."""
READERS_LIMIT = 8192
"""Questions that wait at a peer: of its own readers, and as many of others."""


class _Source(msgspec.Struct):
    """The parts of one attempt. `take` grows when its handler begins them again."""

    attempt: int
    take: int
    is_replay: bool
    parts: list[msgspec.Raw] = []
    size: int = 0


class Streams:
    """What handlers at one peer have yielded, and what readers there wait for."""

    def __init__(
        self, me: bytes, catalogue: Catalogue, worker: Worker, store: TaskStore, outbox: TaskOutbox
    ) -> None:
        self._me = me
        self._catalogue = catalogue
        self._worker = worker
        self._store = store
        self._outbox = outbox
        self._sources: dict[str, _Source] = {}
        self._bytes = 0
        self._waiting: dict[str, list[tuple[bytes, PartsWanted, int]]] = {}
        """By task: who asked what, and until when that waits."""
        self._waiting_count = 0
        self._reading: dict[int, tuple[str, int]] = {}
        """By request: the task, and when it is answered without news."""
        self.due = NEVER

    def add(self, command: AddPart, now: int) -> None:
        """A handler here has yielded a part."""
        source = self._sources.get(command.task)
        if self._worker.running(command.task, command.attempt) is None:
            return
        if not command.number and (source is None or source.attempt <= command.attempt):
            take = 1 if source is None else self._drop(command.task).take + 1
            source = self._sources[command.task] = _Source(command.attempt, take, command.is_replay)
            self.due = min(self.due, now + LOOK_NS)
        size = len(command.value) + PART_BYTES
        if (
            source is None
            or (source.attempt, len(source.parts)) != (command.attempt, command.number)
            or size > min(INPUT_LIMIT, STREAMS_BYTES - self._bytes)
            or fault_of(None, command.value)
        ):
            return
        source.parts.append(command.value.copy())
        source.size += size
        self._bytes += size
        waiting = self._waiting.pop(command.task, [])
        self._waiting_count -= len(waiting)
        for link, message, until in waiting:
            self._answer(link, message, until)

    def read(self, command: ReadParts, now: int) -> None:
        """Somebody here wants the next parts of a task.

        Raises:
            Refused: too many do.
        """
        if len(self._reading) >= READERS_LIMIT:
            raise busy(f"{READERS_LIMIT} streams are read at this peer already")
        wanted = command.wanted
        self._reading[wanted.request] = (wanted.task, now + WAIT_NS)
        self.due = min(self.due, now + LOOK_NS)
        peers = dict.fromkeys((self._me, *self._catalogue.members))
        for peer in (command.source,) if command.source in peers else peers:
            self._outbox.send(peer, wanted, prompt=True)

    def wanted(self, link: bytes, message: PartsWanted, now: int) -> None:
        """A peer asks for parts, which may come to be here."""
        self.due = min(self.due, now + LOOK_NS)
        self._answer(link, message, now + WAIT_NS + LOOK_NS)

    def _answer(self, link: bytes, message: PartsWanted, until: int) -> None:
        source = self._stored(message.task) or self._sources.get(message.task)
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
                    tuple(parts), source.is_replay,
                )  # fmt: skip
                self._outbox.send(link, told, prompt=True)
                return
        if self._waiting_count < READERS_LIMIT:
            self._waiting_count += 1
            self._waiting.setdefault(message.task, []).append((link, message, until))

    def _stored(self, task_id: str) -> _Source | None:
        """The parts of a workflow that is kept here and has no attempt out."""
        task = self._store.tasks.get(task_id)
        if task is None or task.current is not None or task.steps is None or not task.steps.parts:
            return None
        return _Source(task.attempts, STORED_TAKE, True, list(task.steps.parts))

    def told(self, link: bytes, message: PartsTold) -> None:
        """A peer has parts."""
        if self._reading.get(message.request, ("",))[0] != message.task:
            return
        if any(fault_of(None, part) for part in message.parts):
            self._outbox.blame(link, "a part of a stream that is no value")
            return
        del self._reading[message.request]
        self._outbox.emit(PartsRead(message.request, link, message))

    def _drop(self, task: str) -> _Source:
        source = self._sources.pop(task)
        self._bytes -= source.size
        return source

    def wake(self, now: int) -> None:
        """Forgets the parts of attempts that have ended, and ends questions without news."""
        if self.due > now:
            return
        for task, source in tuple(self._sources.items()):
            if self._worker.running(task, source.attempt) is None:
                self._drop(task)
        for request in [each for each, (_, until) in self._reading.items() if until <= now]:
            del self._reading[request]
            self._outbox.emit(PartsRead(request))
        self._waiting = {
            task: left
            for task, waiting in self._waiting.items()
            if (left := [each for each in waiting if each[2] > now])
        }
        self._waiting_count = sum(map(len, self._waiting.values()))
        self.due = now + LOOK_NS if self._sources or self._reading or self._waiting else NEVER

    def check(self) -> None:
        """Asserts what is said on top."""
        size = sum([source.size for source in self._sources.values()])
        assert size == self._bytes <= STREAMS_BYTES, "bounded-streams: parts"
        assert sum(map(len, self._waiting.values())) <= READERS_LIMIT, "bounded-streams: readers"
