"""The peer's side of the local protocol: a Unix socket for clients and workers.

Translates requests into commands of the core, and the core's events into
answers for the connections concerned. Nothing that a client sends can harm the
peer: bad bytes and slow readers are disconnected, refusals are answered.
"""

import contextlib
import os
import socket
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from inspect import isawaitable
from pathlib import Path
from types import MappingProxyType
from typing import Any, Protocol

import msgspec
import trio

from mesh.definitions.limits import NotAValue, check_value
from mesh.local.ipc.codec import (
    ARGUMENTS_DEPTH,
    WITHDRAW,
    ProtocolError,
    Unpacker,
    encode_value,
)
from mesh.local.ipc.json_lines import LineReader, Reader, by_first_byte
from mesh.local.messages import (
    PROTOCOL,
    Answer,
    Ask,
    Attach,
    Cancel,
    EventSeen,
    Hello,
    Keep,
    LocalMessage,
    Part,
    Ping,
    Pong,
    Recall,
    Refused,
    Register,
    Replayed,
    Submit,
    Watch,
    Welcome,
)
from mesh.local.requests.streams import PARTS
from mesh.local.verbs import verbs_where
from mesh.runtime.driver import CommandSink
from mesh.runtime.event_log import ANSWERS, pieces, public
from mesh.runtime.local_server.arguments import decode_arguments
from mesh.runtime.local_server.client_turns import ClientTurns
from mesh.runtime.local_server.connection import (
    OUTGOING_LIMIT,
    Flusher,
    InsideLink,
    Link,
    LocalConnection,
)
from mesh.runtime.local_server.data.board_gate import answer_of
from mesh.runtime.local_server.sessions import NO_SESSION, Session
from mesh.runtime.local_server.tasks.key_hints import Hints
from mesh.runtime.local_server.tasks.replays import ReplayService
from mesh.runtime.local_server.tasks.tasks import Lookups, TaskService, refusal_message
from mesh.runtime.local_server.tasks.token_limits import token_limits
from mesh.runtime.local_server.token_link import TokenLink
from mesh.runtime.local_server.unix_socket import (
    ACCEPT_PAUSE_S,
    listen,
    name_of_user,
    turn_away,
    why_full,
)
from mesh.runtime.local_server.voter_commands import VoterCommands
from mesh.runtime.log import get_logger
from mesh.runtime.overload import Overload
from protocols.errors import Refused as RefusedCommand
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import TokenLimits

Answerer = Callable[[Any], Any | Awaitable[Any]]
"""Answers a verb: takes the decoded arguments, gives a plain value. May raise `Refused`."""


class Workers(Protocol):
    """The interface through which the server reports workers' connections and messages."""

    def connect_inside(self, send: Callable[[InsideLink, LocalMessage], None]) -> None:
        """Store `send`, by which handlers in the peer's own process reach the local server.

        They use it for their requests in place of a socket.
        """

    def joined(self, link: LocalConnection) -> None:
        """Register a worker that has sent its `Hello`. `link.pid` identifies its process."""

    def received(self, link: LocalConnection, message: LocalMessage) -> None:
        """Handles a message that only workers send."""

    def left(self, link: LocalConnection) -> None:
        """Forgets a worker whose connection has closed."""

    def hosts(self, skill: str, version: str) -> list[LocalConnection]:
        """Returns the connections of the workers that are given the jobs of a skill."""

    def claim(self, call: Submit) -> None:
        """Refuse a script's call of its own skill if another script here hosts the same name."""


class Guard(Protocol):
    """Checks each message of a connection that has a token; see `mesh.runtime.access.guard`."""

    @property
    def link(self) -> TokenLink | None:
        """The link that services see for this connection, once its token has been accepted."""

    def receive(self, message: LocalMessage) -> None:
        """Check a client's message against its token, and pass it on or refuse it."""

    def close(self) -> None:
        """Releases what the guard holds for a connection that has closed."""


PEER_STOPS = "the peer is stopping"
WITHDRAWABLE = verbs_where(lambda verb: verb.can_withdraw)
TURN_S = 0.015
"""After this long, the remaining messages of one read wait until other work has had its turn."""


class LocalServer:
    """Accepts clients and workers on a peer's Unix socket, and dispatches their requests.

    Args:
        driver: Receives the commands for the core, whose events come back through `notify`.
        workers: Handles the messages of workers.
        welcome: The first message to a new connection.
        answers: The handler for each verb of `Ask`.
        people: The handlers that must also know which system user asks.
        lookups: For each verb that is about one task, the function that formats the task's view.
        find_peer: Returns a peer's id from its name or text id, or None if it is unknown.
        name_of: Returns a peer's name from its id.
        agents_are_up: Returns whether this peer's agents have come up since its start.
        hints: Provides the partition hints with which clients end the keys that they generate.
        guard: Makes the guard of a connection with a token. Without it, tokens are refused.
        before: Wraps a request's handler to give it its session and its cause.
        clients: The session that this peer's clients share.
        outgoing_limit: The number of unsent bytes at which a connection is closed.
        overload: Decides whether new tasks are accepted.

    Attributes:
        flusher: Sends the connections' buffered output.
    """

    def __init__(
        self,
        driver: CommandSink,
        workers: Workers,
        *,
        welcome: Welcome,
        answers: Mapping[str, Answerer],
        people: Mapping[str, Callable[[Any, str], Any]] = MappingProxyType({}),
        lookups: Lookups,
        find_peer: Callable[[str], bytes | None],
        name_of: Callable[[bytes], str],
        agents_are_up: Callable[[], bool] = lambda: True,
        hints: Hints | None = None,
        guard: Callable[["LocalServer", LocalConnection, str], Guard] | None = None,
        before: Callable[[Link, Ask, Answerer], Answerer] = lambda link, ask, answer: answer,
        clients: Session = NO_SESSION,
        commands: VoterCommands | None = None,
        outgoing_limit: int = OUTGOING_LIMIT,
        overload: Overload | None = None,
        is_moving: Callable[[], bool] = lambda: False,
        output_schema: Callable[[str, str], bytes] = lambda skill, version: b"{}",
    ) -> None:
        self._is_moving = is_moving
        self._overload = overload or Overload()
        self._turns = ClientTurns(self._overload.waited)
        self._driver = driver
        self._workers = workers
        self._welcome = welcome
        self._replays = ReplayService(lambda *skill: workers.hosts(*skill), welcome.name)
        self._answers = {**answers, "replay": self._replays.replay}
        self._people = people
        self._guard = guard
        self._guards: dict[LocalConnection, Guard] = {}
        self._lookups = lookups
        self._outgoing_limit = outgoing_limit
        self._before = before
        self._tasks = TaskService(
            driver,
            find_peer,
            name_of,
            agents_are_up,
            user_of=_user_of,
            hints=hints,
            clients=clients,
            commands=commands,
            output_schema=output_schema,
        )
        self.flusher = Flusher()
        self._connections: dict[LocalConnection, None] = {}
        self._reading: dict[Link, dict[trio.CancelScope, int]] = {}
        """Questions, with their numbers, that end when nobody waits for the answer any more."""
        self._watchers: list[tuple[Link, int, str]] = []
        self._log = get_logger("mesh.local")
        self._nursery: trio.Nursery | None = None
        self._listener: socket.socket
        workers.connect_inside(self.receive_inside)

    @property
    def connection_count(self) -> int:
        """How many clients and workers are connected."""
        return len(self._connections)

    async def serve(
        self, path: Path, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Serve the socket at `path` until cancelled. `task_status` is told once it listens.

        Raises:
            ConfigurationError: the path is too long, or another process listens there.
        """
        # The system may ask another host who that is; it is remembered.
        await trio.to_thread.run_sync(name_of_user, os.geteuid())
        self._listener = listen(path)
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self.flusher.run)
                nursery.start_soon(self._turns.run)
                task_status.started()
                while True:
                    with contextlib.suppress(trio.ClosedResourceError):  # it has moved
                        await trio.lowlevel.wait_readable(self._listener)
                    if not self._accept(self._listener, nursery):
                        await trio.sleep(ACCEPT_PAUSE_S)
        finally:
            for connection in list(self._connections):
                connection.flush()
                connection.close_because(PEER_STOPS, may_move=True)
            # It is gone already where somebody cleaned up the runtime folder.
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._listener.getsockname())
            self._listener.close()

    def move(self, path: Path) -> None:
        """Listen at another path, or recreate a deleted socket. Open connections are kept.

        Raises:
            ConfigurationError: As for `serve`. The server then keeps its old socket.
        """
        former, self._listener = self._listener, listen(path)
        trio.lowlevel.notify_closing(former)
        former.close()

    def expect_restart(self) -> None:
        """From now on, tell clients to retry the tasks that are refused because this peer stops."""
        self._tasks.may_restart = True

    def leave(self) -> None:
        """Disconnects the clients of a peer that has left, so that they submit at another."""
        self._welcome = msgspec.structs.replace(self._welcome, left=True)
        for connection in list(self._connections):
            if connection.role == "client":
                connection.flush()
                connection.close()

    def notify(self, event: msgspec.Struct) -> None:
        """Pass an event of the core to the task service, and to the clients that watch events."""
        self._tasks.notify(event)
        if self._watchers and type(event) not in ANSWERS:
            for piece in pieces(event):
                self._show(public(piece))

    def receive_inside(self, link: InsideLink, message: LocalMessage) -> None:
        """Handle a request from a handler that runs in the peer's own process."""
        if isinstance(message, Submit):
            self._tasks.submit(link, message)
        elif isinstance(message, Cancel):
            self._tasks.cancel(link, message)
        elif isinstance(message, Keep):
            self._tasks.keep(link, message)
        elif isinstance(message, Recall):
            self._tasks.recall(link, message)
        elif isinstance(message, Part):
            self._tasks.add_part(message)
        elif isinstance(message, Ask):
            self._ask_inside(link, message)

    def _ask_inside(self, link: InsideLink, ask: Ask) -> None:
        arguments = decode_arguments(ask.arguments)
        if ask.verb == WITHDRAW:
            self._withdraw(link, ask.request, arguments)
            return
        if ask.verb == PARTS:
            self._tasks.parts(link, ask.request, arguments)
            return
        answer = self._answers.get(ask.verb)
        assert answer is not None, "handlers inside this process ask what it knows"
        assert self._nursery is not None, "handlers run while it serves"
        self._begin(self._nursery, link, ask, answer, arguments)

    def show(self, event: dict[str, Any]) -> None:
        """Shows watchers an event that did not come from the core, such as a log line."""
        if self._watchers:
            self._show(event)

    def _accept(self, listener: socket.socket, nursery: trio.Nursery) -> bool:
        """Accept all who wait, and return False if the system has failed to."""
        while True:
            try:
                sock, _ = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return True
            except OSError as error:
                self._log.warning("local-accept-failed", error=str(error))
                return False
            if why := why_full(sock, len(self._connections)):
                turn_away(sock, why)
                continue
            connection = LocalConnection(sock, self.flusher, self._outgoing_limit)
            self._connections[connection] = None
            nursery.start_soon(self.serve_connection, connection)

    async def serve_connection(self, connection: LocalConnection) -> None:
        """Serve a connection of the local socket, or of a remote worker, until it is closed."""
        connection.caught_up = partial(self._tasks.tell_more, connection)
        reader: Reader | None = connection.reader

        async def received(data: bytes) -> None:
            nonlocal reader
            if reader is None:
                reader, connection.pack = by_first_byte(data)
                connection.waits_at_end = isinstance(reader, LineReader)
            elif connection in self._guards and isinstance(reader, Unpacker):
                reader.counts_items = True
            turn = partial(self._take_turn, connection, iter(reader.feed(data)))
            is_client = connection.role == "client"
            while await self._turns.take(id(connection), turn) if is_client else turn():
                await trio.lowlevel.checkpoint()

        try:
            await connection.serve(received)
        except trio.Cancelled:
            connection.close_because(PEER_STOPS, may_move=True)
            raise
        finally:
            connection.close()
            self._connections.pop(connection, None)
            if (guard := self._guards.pop(connection, None)) is not None:
                guard.close()
            self.forget(connection)
            self._replays.forget(connection)
            if connection.role == "worker":
                self._workers.left(connection)

    def forget(self, link: Link) -> None:
        """Stops working for a client that has gone. Its tasks keep running."""
        self._watchers = [w for w in self._watchers if w[0] is not link]
        self._tasks.forget(link)
        for question in self._reading.pop(link, ()):
            question.cancel()

    def tell_more(self, link: LocalConnection | TokenLink) -> None:
        """Send the task results that were held back, now that a slow client has caught up."""
        self._tasks.tell_more(link)

    def flush(self) -> None:
        """Submit the buffered submissions to the core, and send the replies that are ready."""
        with self.flusher:
            self._tasks.submit_merged()
            self._driver.flush()

    def pong(self, request: int) -> Pong:
        """Return the answer to a ping."""
        return Pong(request=request, is_moving=self._is_moving())

    def greeting(self, link: Link) -> Welcome:
        """Returns the welcome for a new client."""
        return msgspec.structs.replace(self._welcome, hint=self._tasks.first_hint(link))

    def receive(self, link: LocalConnection | TokenLink, message: LocalMessage) -> None:
        """Dispatch a message that has already passed the checks of its sender's rights."""
        if type(message) is Submit:
            self._submit(link, message)
            return
        if type(message) is Part and isinstance(link, LocalConnection) and link.role == "worker":
            self._tasks.add_part(message, may_merge=True)
            return
        self._tasks.submit_merged()
        match message:
            case Cancel():
                self._tasks.cancel(link, message)
            case Attach():
                self._tasks.attach(link, message)
            case Ask():
                self._ask(link, message)
            case Watch():
                self._watchers.append((link, message.request, message.task))
            case _:
                assert isinstance(link, LocalConnection), "a guard passes on only requests"
                self._receive_other(link, message)

    def _submit(self, link: LocalConnection | TokenLink, message: Submit) -> None:
        # Children are work that is under way. A repeated submission may be too, but clients that
        # move between slow peers would keep all of them starved with those.
        try:
            if not message.parent:
                self._overload.admit(id(link), len(message.inputs))
            if message.script and not (message.again or isinstance(link, TokenLink)):
                self._workers.claim(message)
        except RefusedCommand as error:
            link.send(refusal_message(message.request, error))
            return
        self._tasks.submit(link, message, may_merge=True)

    def _take_turn(self, connection: LocalConnection, messages: Iterator[LocalMessage]) -> bool:
        """Handle messages until the turn is over. Return whether some may be left."""
        ends, may_have_more = time.monotonic() + TURN_S, False
        with self.flusher:
            try:
                while not (connection.closed or may_have_more):
                    if (message := next(messages, None)) is None:
                        break
                    if connection.waits_at_end:
                        connection.asked(getattr(message, "request", 0))
                    self._receive(connection, message)
                    may_have_more = time.monotonic() >= ends
            except ProtocolError as error:
                self._expel(connection, "Malformed", str(error))
            self._tasks.submit_merged()
            self._driver.flush()
        return may_have_more

    def _expel(self, connection: LocalConnection, kind: str, message: str) -> None:
        self._log.warning("local-expelled", client=connection.name, kind=kind, message=message)
        connection.send(Refused(request=0, kind=kind, message=message))
        connection.flush()
        connection.close()

    def _receive(self, connection: LocalConnection, message: LocalMessage) -> None:
        if not connection.role and not isinstance(message, Hello):
            self._expel(connection, "Malformed", "the first message must be `hello`")
        elif connection in self._guards:
            self._guards[connection].receive(message)
        elif (allowed := connection.screen(message)) is not None:
            self.receive(connection, allowed)

    def _receive_other(self, connection: LocalConnection, message: LocalMessage) -> None:
        match message:
            case Refused():
                connection.send(message)
            case Ping() if not (message.job and connection.role == "worker"):
                connection.send(self.pong(message.request))
            case Hello():
                self._hello(connection, message)
            case Keep() if connection.role == "worker":
                self._tasks.keep(connection, message)
            case Recall() if connection.role == "worker":
                self._tasks.recall(connection, message)
            case Replayed() if connection.role == "worker":
                self._replays.replayed(connection, message)
            case _ if connection.role == "worker":
                if isinstance(message, Register) and message.replays:
                    self._replays.able.add(connection)
                self._workers.received(connection, message)
            case _:
                self._expel(
                    connection, "Malformed", "a client sent a message that only workers may send"
                )

    def _hello(self, connection: LocalConnection, hello: Hello) -> None:
        if hello.protocol != PROTOCOL:
            text = f"this peer speaks version {PROTOCOL} of the local protocol"
            self._expel(connection, "ProtocolMismatch", text)
        elif hello.role not in ("client", "worker") or connection.role:
            self._expel(
                connection, "Malformed", "send `hello` only once, with the role client or worker"
            )
        elif hello.token is not None:
            self._restrict(connection, hello, hello.token)
        else:
            connection.role, connection.name, connection.pid = hello.role, hello.name, hello.pid
            connection.wants_types = hello.typed_values
            connection.voter = hello.voter if hello.role == "client" else None
            connection.send(self.greeting(connection) if hello.role == "client" else self._welcome)
            if hello.role == "worker":
                self._workers.joined(connection)

    def _restrict(self, connection: LocalConnection, hello: Hello, token: str) -> None:
        if hello.role != "client" or self._guard is None:
            self._expel(connection, "Forbidden", "only a client of a peer can present a token")
            return
        connection.role, connection.name = hello.role, hello.name
        connection.wants_types = hello.typed_values
        guard = self._guards[connection] = self._guard(self, connection, token)

        def caught_up() -> None:
            if guard.link is not None:
                self._tasks.tell_more(guard.link)

        connection.caught_up = caught_up

    def _ask(self, connection: LocalConnection | TokenLink, ask: Ask) -> None:
        try:
            check_value(ask.arguments, ARGUMENTS_DEPTH)
            arguments = decode_arguments(ask.arguments)
        except NotAValue as error:
            refusal = Refused(request=ask.request, kind="InvalidInput", message=str(error))
            connection.send(refusal)
            return
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
            assert isinstance(connection, LocalConnection), "a guard has encoded them itself"
            self._expel(connection, "Malformed", f"arguments: {error}")
            return
        if self._tasks.take(connection, ask, arguments, self._lookups, self._with_limits):
            return
        answer = self._answers.get(ask.verb) or self._answer_of_person(connection, ask.verb)
        if ask.verb == WITHDRAW:
            self._withdraw(connection, ask.request, arguments)
        elif answer is not None and self._nursery is not None:
            self._begin(self._nursery, connection, ask, answer, arguments)
        else:
            text = f"this peer does not support the request {ask.verb!r}"
            connection.send(Refused(request=ask.request, kind="UnknownVerb", message=text))

    def _with_limits(self, then: Callable[[TokenLimits], None]) -> None:
        async def ask() -> None:
            then(await token_limits(self._people["token-list"]))
            self._driver.flush()

        assert self._nursery is not None, "requests come while it serves"
        self._nursery.start_soon(ask)

    def _answer_of_person(self, link: LocalConnection | TokenLink, verb: str) -> Answerer | None:
        answer = self._people.get(verb)
        if answer is None:
            return None

        async def answered(arguments: Any) -> Any:
            if isinstance(link, TokenLink):
                return await answer(arguments, link.user)
            # The system may ask another host who that is.
            user = await trio.to_thread.run_sync(name_of_user, link.user)
            return await answer(arguments, user)

        return answered

    def _begin(
        self, nursery: trio.Nursery, link: Link, ask: Ask, answer: Answerer, arguments: Any
    ) -> None:
        """Has a question answered beside all else."""
        answer = self._before(link, ask, answer)
        if ask.verb not in WITHDRAWABLE:
            nursery.start_soon(self._answer, link, ask.request, answer, arguments)
            return
        # Known from here on: it may be withdrawn before its task has begun.
        question = trio.CancelScope()
        self._reading.setdefault(link, {})[question] = ask.request
        nursery.start_soon(self._answer_who_waits, link, question, ask.request, answer, arguments)

    def _withdraw(self, link: Link, request: int, arguments: Any) -> None:
        """Ends a question that changes nothing: whoever asked it no longer waits."""
        wanted = arguments.get("request") if isinstance(arguments, dict) else arguments
        found = [each for each, number in self._reading.get(link, {}).items() if number == wanted]
        for question in found:
            question.cancel()
        link.send(Answer(request=request, value=encode_value({"withdrawn": bool(found)})))

    async def _answer_who_waits(
        self, link: Link, question: trio.CancelScope, request: int, answer: Answerer, arguments: Any
    ) -> None:
        """Answers a question that changes nothing, unless whoever asked it goes or withdraws it."""

        async def answer_unless_gone(arguments: Any) -> Any:
            value = answer(arguments)
            if isawaitable(value):
                value = await value
            # One result may end thousands of waits, and each answer would be a copy of it.
            return None if link.closed else value

        with question:
            await self._answer(link, request, answer_unless_gone, arguments)
        self._reading.get(link, {}).pop(question, None)
        if question.cancelled_caught:
            text = "the client withdrew the request or disconnected"
            link.send(Refused(request=request, kind="Withdrawn", message=text))

    async def _answer(
        self, connection: Link, request: int, answer: Answerer, arguments: Any
    ) -> None:
        try:
            value = answer(arguments)
            if isawaitable(value):
                value = await value
            reply: LocalMessage = answer_of(request, value)
        except Exception as error:  # noqa: BLE001  # a question must not end the peer: it is told why
            kind = getattr(error, "kind", type(error).__name__)
            if not isinstance(error, RefusedCommand):
                self._log.warning("local-question-failed", kind=kind, error=str(error))
            text = getattr(error, "message", str(error))
            retry_ns = getattr(error, "retry_after_ns", None)
            retry_ms = -1 if retry_ns is None else max(1, retry_ns // MILLISECOND_NS)
            reply = Refused(request=request, kind=kind, message=text, retry_after_ms=retry_ms)
        connection.send(reply)

    def _show(self, event: dict[str, Any]) -> None:
        text = None
        for connection, request, task in self._watchers:
            if task and not _is_about(event, task):
                continue
            text = text or encode_value(event)
            connection.send(EventSeen(request=request, event=text))


def _user_of(link: Link) -> str:
    """Returns who uses a connection: a token's user, this process's, or the administrator."""
    if isinstance(link, TokenLink):
        return link.user
    return name_of_user(link.user if isinstance(link, LocalConnection) else os.geteuid())


def _is_about(event: Any, task: str) -> bool:
    if isinstance(event, dict):
        return any(_is_about(value, task) for value in event.values())
    if isinstance(event, list | tuple):
        return any(_is_about(value, task) for value in event)
    return bool(event == task)
