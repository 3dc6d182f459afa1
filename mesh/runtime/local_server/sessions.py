"""Lets a request see the blackboard's writes that led to it, and pass them on.

A *session*, as in Bayou, is a version vector and the requests that share it. Each attempt has one,
whose vector is its task's. All the clients of a peer share another, so that it covers commands and
HTTP requests too, which have a connection each. Services find a request's session in `SESSION`.

If an attempt's writes do not come within five seconds, the worker stops it, and its task waits at
its leader. A task from before mesh version 14 marks them as missed instead, and goes on. An entry
expires after ten minutes in which its task has not waited for it. In a vector of over 2 KiB, the
oldest entries give way to a marker that causes a warning.
"""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from inspect import isawaitable
from typing import Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.local.messages import Ask
from mesh.local.requests.board_requests import source_of
from mesh.local.verbs import BOARD_READS, BOARD_WRITES, verbs_where
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.connection import Link
from mesh.runtime.local_server.vector_waits import VectorWaits
from mesh.runtime.local_server.voter_commands import VoterCommands, attempt_behind, rely_on
from protocols.blackboard.commands import CopyUsed
from protocols.blackboard.events import BoardWritten
from protocols.blackboard.log.ops import Attempt
from protocols.blackboard.values.attempts import superseded
from protocols.board_vectors import (
    Dependency,
    Lapse,
    dated,
    dependencies_in,
    extended,
    is_shortened,
    vector_with,
)
from protocols.errors import Refused
from protocols.sources import Sources
from protocols.tasks.causes import seen_in
from protocols.tasks.commands import AwaitWrites, ExtendVector
from protocols.tasks.messages import Job
from protocols.tasks.worker.jobs import HeldJob
from protocols.tasks.worker.step_client import STOPPED

WAITING = BOARD_READS | BOARD_WRITES
"""The verbs that read or write the blackboard, and first wait for their task's vector."""
VERBS = verbs_where(lambda verb: verb.board)
"""Those, and the verbs that only pass a vector on or bring one back."""

Answerer = Callable[[Any], Any]
AttemptOf = Callable[[Link, int], tuple[str, int] | None]
"""Returns the task and the attempt of a job, if the worker behind a link runs it."""


class FromStaleCopy(msgspec.Struct, frozen=True):
    """Wraps a service's return value to say that it came from a stale copy of the blackboard."""

    value: Any


class Session:
    """Tracks which blackboard writes a request must see, and passes them on to work it starts.

    This base class depends on no writes. It serves the requests that a peer makes itself.
    """

    @property
    def has_ended(self) -> bool:
        """Whether the attempt that sent the request has ended since the request arrived."""
        return False

    @property
    def is_replaced(self) -> bool:
        """Whether a later attempt is known to have replaced the one that sent the request."""
        return False

    @property
    def running_job(self) -> Job | None:
        """The job of the attempt that sent the request, or None if no attempt sent it."""
        return None

    def admit_put(self, only_removes: bool) -> Attempt | None:
        """Check that the sending attempt may still put or delete, and return it to stamp the write.

        Return None if the write needs no stamp, as when no attempt has sent it.

        Raises:
            Refused: Superseded, if a later attempt has replaced it and the write is not a removal.
        """
        return None

    @property
    def vector(self) -> bytes:
        """The version vector of the writes that this session's reads and writes wait for."""
        return b""

    def passed_on(self, *, has_cause: bool = False) -> bytes:
        """Return the version vector of the writes that work started by this session must see.

        `has_cause` says that the work also gets the session's cause, with the vector in that.
        """
        return b""

    def for_write(self) -> bytes:
        """Return the vector of the other peers' writes on which this session's writes depend."""
        return b""

    def add_write(self, written: BoardWritten, is_put: bool) -> None:
        """Record a write that this session has made, so that its later work sees the write."""

    def add(self, vector: bytes) -> None:
        """Make this session's later requests wait for the blackboard writes in `vector` too.

        They may be the writes of a lock's last holder, or of a chain.
        """

    def rely(self, sources: Sources) -> None:
        """Record which peers or workers' tokens the sending attempt's result now relies on.

        This is done only if a voter awaits the attempt, to tell whether votes are independent.
        """


NO_SESSION = Session()
SESSION = ContextVar("SESSION", default=NO_SESSION)


class _ClientsSession(Session):
    def __init__(self, core: PeerCore) -> None:
        self._core = core
        self._last: dict[tuple[bytes, int], Dependency] = {}

    def passed_on(self, *, has_cause: bool = False) -> bytes:
        if not self._last:
            return b""
        wall_ms = self._core.board.catch_up.wall_ms
        self._last = {chain: it for chain, it in self._last.items() if not it.has_expired(wall_ms)}
        return extended(b"", vector_with(self._last.values()))

    def add_write(self, written: BoardWritten, is_put: bool) -> None:
        new, chain = _dependency_on(written, self._core), (written.writer, written.generation)
        if self._last.get(chain, new).prefix <= new.prefix:
            self._last[chain] = new


class _CommandSession(Session):
    """That of a voter's command: a client like any other, whose results sway the voter."""

    def __init__(self, clients: Session, rely: Callable[[Sources], None]) -> None:
        self._clients = clients
        self._rely = rely

    def passed_on(self, *, has_cause: bool = False) -> bytes:
        return self._clients.passed_on(has_cause=has_cause)

    def add_write(self, written: BoardWritten, is_put: bool) -> None:
        self._clients.add_write(written, is_put)

    def rely(self, sources: Sources) -> None:
        self._rely(sources)


class _StoppedSession(Session):
    """That of a thread which has outlasted its attempt."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt

    def admit_put(self, only_removes: bool) -> Attempt | None:
        return self._attempt


class _AttemptSession(Session):
    def __init__(self, core: PeerCore, driver: CommandSink, held: HeldJob) -> None:
        assert held.job is not None, "an attempt that runs has its job"
        self._core = core
        self._driver = driver
        self._held = held
        self.job = held.job

    @property
    def has_ended(self) -> bool:
        return self._held.job is None

    @property
    def is_replaced(self) -> bool:
        return self._held.is_replaced

    @property
    def running_job(self) -> Job | None:
        return self.job

    def admit_put(self, only_removes: bool) -> Attempt | None:
        if self._held.is_replaced:
            self.extend(b"", is_put=True)  # Its result must not count even if it goes on.
            if not only_removes:
                raise superseded()
        return _attempt(*self._held.key, self.job.began_ms) if self.job.began_ms else None

    @property
    def vector(self) -> bytes:
        return self._held.vector

    def passed_on(self, *, has_cause: bool = False) -> bytes:
        return self._held.passed_on(b"" if has_cause else seen_in(self.job.cause))

    def for_write(self) -> bytes:
        if not self.vector:
            return b""
        me = self._core.peer
        return vector_with([it for it in dependencies_in(self.vector) if it.writer != me])

    def add_write(self, written: BoardWritten, is_put: bool) -> None:
        self.extend(vector_with((_dependency_on(written, self._core),)), is_put=is_put)

    def add(self, vector: bytes) -> None:
        if vector:
            self.extend(dated(vector, self._core.board.catch_up.wall_ms))

    def rely(self, sources: Sources) -> None:
        rely_on(self._held, sources, self._driver)

    async def await_writes(self, waits: VectorWaits) -> None:
        """Wait for the writes without which its attempt must not go on.

        Raises:
            Refused: The attempt has been stopped meanwhile.
        """
        if not (vector := waits.copy.awaited(self.vector)):
            return
        held = self._held
        self._driver.submit(AwaitWrites(*held.key, vector))
        self._driver.flush()  # A handler must hear of its stop first, or it might go on.
        while not (held.is_stopped or self.has_ended):
            if await waits.reach(vector) and not held.missing:
                return
        raise Refused(STOPPED, "this attempt was stopped while it waited for blackboard writes")

    def extend(self, vector: bytes, lapse: Lapse = "", is_put: bool = False) -> None:
        self._driver.submit(ExtendVector(*self._held.key, vector, lapse, is_put))


def _attempt(task: str, number: int, began_ms: int) -> Attempt:
    return Attempt(source_of("task", task), number, began_ms)


def _dependency_on(written: BoardWritten, core: PeerCore) -> Dependency:
    last, wall_ms = written.first + written.count - 1, core.board.catch_up.wall_ms
    return Dependency(written.writer, written.generation, last, since_ms=wall_ms)


class Sessions:
    """Makes requests wait for the blackboard writes that led to them, and pass those on.

    It wraps a request's handler to set `SESSION` to the sender's `Session`. Each attempt has its
    own, whose reads and writes wait. All clients of this peer share one, which only passes on their
    writes.
    """

    def __init__(
        self, core: PeerCore, driver: CommandSink, waits: VectorWaits, attempt_of: AttemptOf
    ) -> None:
        self._core = core
        self._driver = driver
        self._waits = waits
        self._attempt_of = attempt_of
        self.of_clients: Session = _ClientsSession(core)
        self.commands = VoterCommands(core, driver)

    def before(self, link: Link, ask: Ask, answer: Answerer) -> Answerer:
        """Return `answer`, wrapped to run in the sender's session if it involves the blackboard.

        The sender's attempt is looked up now, because it may end soon.
        """
        if ask.verb not in VERBS:
            return answer
        if ask.verb in BOARD_READS and not self._core.board.pushes.is_used:
            self._driver.submit(CopyUsed())
        try:
            attempt = self._attempt_of(link, ask.job) if ask.job else None
        except Refused as refused:
            return partial(refuse, refused)
        if not (held := attempt and self._core.tasks.held_job(*attempt)):
            if attempt and (began_ms := self._core.tasks.stopped_job_began_ms(*attempt)):
                return partial(_within, _StoppedSession(_attempt(*attempt, began_ms)), answer)
            if attempt_behind(link) is not None:
                command = _CommandSession(self.of_clients, partial(self.commands.rely, link))
                return partial(_within, command, answer)
            return partial(_within, self.of_clients, answer)
        session = _AttemptSession(self._core, self._driver, held)
        return partial(self._after_wait if ask.verb in WAITING else _within, session, answer)

    async def _after_wait(self, session: _AttemptSession, answer: Answerer, arguments: Any) -> Any:
        copy, vector = self._core.board.catch_up, session.vector
        is_stale = bool(vector) and not copy.includes(vector)
        if is_stale and session.job.needs_writes:
            await session.await_writes(self._waits)
        if is_stale := is_stale and not await self._waits.reach(vector):
            session.extend(copy.missed(vector), "missed")
        elif vector and is_shortened(vector, copy.wall_ms):
            session.extend(b"", "shortened")
        value = await _within(session, answer, arguments)
        if isinstance(value, FromStaleCopy):
            # The holder of an exclusive key has exact knowledge from the last holder's vector.
            value, is_stale = value.value, is_stale or not session.job.fencing_token
        return FromStaleCopy(value) if is_stale else value


async def _within(session: Session, answer: Answerer, arguments: Any) -> Any:
    SESSION.set(session)  # Each request is answered by a task of its own.
    value = answer(arguments)
    return await value if isawaitable(value) else value


def refuse(refused: Refused, arguments: Any) -> None:
    """Raise `refused`. This stands in for the handler of a request that was refused beforehand."""
    raise refused
