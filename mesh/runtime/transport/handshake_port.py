"""The connections to the handshake port, which anybody may open, and their limits.

No byte of theirs reaches libzmq. Its only socket that can answer several clients is a ROUTER, whose
clients choose their routing ids, and which aborts the process when it gives out an id that a client
has taken. So this port is an ordinary TCP socket that speaks ZeroMQ's protocol (`curve_server`),
and it numbers its connections itself.

A message is handled as soon as it has been read, so only the kernel holds what waits. A hello takes
milliseconds and a few kilobytes, and a connection that goes on is ended, unless it has a `Stay`.
"""

import contextlib
import itertools
import socket
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import trio

from mesh.local.ipc.descriptors import is_reserved, share_of_descriptors
from mesh.runtime.transport.crowd import TIME_TO_SPEAK_S, Crowd
from mesh.runtime.transport.curve_server import (
    SIGNATURE,
    CurveServer,
    ProtocolViolation,
    SeveralParts,
)
from mesh.runtime.transport.sockets import BOUND_HEARTBEAT_MS, BOUND_HEARTBEAT_TIMEOUT_MS, CurveKeys
from mesh.runtime.transport.worker_frames import KEY_QUESTION

CONNECTIONS_LIMIT, DESCRIPTORS_SHARE = 128, 8
"""Connections without a stay, and at most one for every eight descriptors; see `Crowd`."""
LIFETIME_S = 10.0
"""How long such a connection may last."""
BYTES_LIMIT = 128 * 1024
"""What may come over it."""
UNSENT_LIMIT = 16
"""Messages that may wait for room in a connection's buffer in the kernel."""
READ_BYTES, STAYING_READ_BYTES = 2048, 128 * 1024
"""What is read from a connection in one turn, so that a crowd of strangers cannot hold the loop."""
ACCEPTS_PER_TURN = 16
ACCEPT_PAUSE_S = 0.1
LOOK_EVERY_S = 0.1
HEARTBEAT_S = BOUND_HEARTBEAT_MS / 1000
UNANSWERED_LIMIT = BOUND_HEARTBEAT_TIMEOUT_MS // BOUND_HEARTBEAT_MS
"""Heartbeats are counted instead of seconds, so that a pause of this process ends no connection."""
_PEEK = socket.MSG_PEEK | socket.MSG_DONTWAIT


@dataclass(frozen=True, slots=True)
class Stay:
    """Permission for a connection to the handshake port to stay open after its handshake.

    Attributes:
        is_wanted: Returns whether the permission still holds.
        ended: Is called when the connection has ended, or may no longer stay.
    """

    is_wanted: Callable[[], bool]
    ended: Callable[[], None]


class Listener(Protocol):
    """Receives the handshake port's messages. A `key` is the CURVE key that a connection proved."""

    def listens_to(self, key: str) -> bool:
        """Return whether a connection with this key may be opened."""

    def hear(self, route: bytes, key: str, data: bytes) -> None:
        """Handle a message that has arrived at the handshake port.

        `route` names its connection, and is never used for another one.
        """

    def heard_all(self) -> None:
        """Finish a batch of messages, as no more arrive in this turn of the event loop."""

    def heard_parts(self, key: str) -> None:
        """Handle a connection that was closed because it sent a forbidden multipart message."""


class _Connection:
    """One client's socket, and what waits to be written to it."""

    curve: CurveServer

    def __init__(self, tcp: socket.socket, host: str, route: bytes, nursery: trio.Nursery) -> None:
        self.tcp = tcp
        self.host = host
        self.route = route
        self.scope = trio.CancelScope()
        self.stay: Stay | None = None
        self.said = self.unanswered = 0
        self.beat_at = trio.current_time() + HEARTBEAT_S
        self._nursery = nursery
        self._unsent: deque[memoryview] = deque()

    @property
    def is_full(self) -> bool:
        return len(self._unsent) >= UNSENT_LIMIT

    def has_spoken(self) -> bool:
        """Return whether anything has come, even if it has not been read yet."""
        try:
            return bool(self.said or self.curve.key or self.tcp.recv(1, _PEEK))
        except OSError:
            return False

    def write(self, data: bytes) -> None:
        """Write at once, or as soon as there is room. Heartbeats are dropped if much is waiting."""
        if self.is_full or self.scope.cancel_called:
            return
        self._unsent.append(memoryview(data))
        if len(self._unsent) == 1 and not self._flush():
            self._nursery.start_soon(self._write_later)

    def close(self) -> None:
        self.scope.cancel()
        trio.lowlevel.notify_closing(self.tcp)
        self.tcp.close()

    def _flush(self) -> bool:
        """Write what fits, and return whether nothing is left to write."""
        try:
            while self._unsent:
                rest = self._unsent[0][self.tcp.send(self._unsent[0]) :]
                if rest:
                    self._unsent[0] = rest
                    return False
                self._unsent.popleft()
        except BlockingIOError:
            return False
        except OSError:  # The reader notices too, once it has read what came before the break.
            self._unsent.clear()
        return True

    async def _write_later(self) -> None:
        with contextlib.suppress(trio.ClosedResourceError):
            while not self.scope.cancel_called:
                await trio.lowlevel.wait_writable(self.tcp)
                self.unanswered = 0  # It takes data, and the heartbeats wait behind that.
                if self._flush():
                    return


class HandshakePort:
    """Accepts connections, passes their messages on, and ends those that exceed a limit.

    Attributes:
        ended: How many connections it has ended for that.
        key_answer: What a connection is told that begins with `KEY_QUESTION`.
    """

    def __init__(
        self, keys: CurveKeys, frame_limit: int, listener: Listener, lifetime_s: float = LIFETIME_S
    ) -> None:
        self.ended = 0
        self.key_answer = b""
        self._keys = keys
        self._frame_limit = frame_limit
        self._listener = listener
        self._lifetime_s = lifetime_s
        self._numbers = itertools.count()
        self._open: dict[bytes, _Connection] = {}
        self._since: dict[_Connection, float] = {}
        """The connections without a stay, oldest first."""
        self._crowd = Crowd(_Connection.has_spoken)
        self._somebody = trio.Event()

    def send(self, route: bytes, data: bytes) -> bool:
        """Send a message, or return False if its connection's queue is full.

        If the connection is gone, the message is dropped and the result is True.
        """
        if (connection := self._open.get(route)) is not None:
            if connection.is_full:
                return False
            connection.write(connection.curve.message(data))
        return True

    def keep(self, route: bytes, stay: Stay) -> bool:
        """Exempt a connection from a handshake's limits. Return False if it is gone or exempt."""
        connection = self._open.get(route)
        if connection is None or self._since.pop(connection, None) is None:
            return False
        self._crowd.discard(connection)
        connection.stay = stay
        return True

    def let_go(self, route: bytes, stay: Stay, at_once: bool) -> None:
        """Withdraw a connection's permission to stay open after its handshake.

        It is closed `at_once`, or else when it exceeds the ordinary limits of a handshake.
        """
        connection = self._open.get(route)
        if connection is not None and connection.stay is stay:
            connection.stay = None
            if at_once:
                connection.scope.cancel()
            else:
                self._limit(connection)

    async def run(self, listening: socket.socket) -> None:
        """Serve the connections to a listening socket until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._look_around)
                while True:
                    await trio.lowlevel.wait_readable(listening)
                    await trio.sleep(self._accept_some(listening, nursery))
        finally:
            self._open.clear()

    def _accept_some(self, listening: socket.socket, nursery: trio.Nursery) -> float:
        """Accept waiting connections, and return the seconds until more may be accepted.

        While each newcomer pushes another out, they come in slowly enough to have time to speak.
        """
        before = self.ended
        try:
            for _ in range(ACCEPTS_PER_TURN):
                tcp, (host, *_) = listening.accept()
                if is_reserved(tcp.fileno()):
                    tcp.close()
                    self.ended += 1
                    self._make_room(1)
                    break
                self._accept(tcp, host, nursery)
        except (BlockingIOError, ConnectionAbortedError):
            pass
        except OSError:  # The process has no descriptor left.
            return ACCEPT_PAUSE_S
        return TIME_TO_SPEAK_S * (self.ended - before) / _connections_limit()

    def _accept(self, tcp: socket.socket, host: str, nursery: trio.Nursery) -> None:
        connection = _Connection(tcp, host, next(self._numbers).to_bytes(16, "big"), nursery)
        connection.curve = CurveServer(
            self._keys, self._frame_limit, self._listener.listens_to, connection.write
        )
        self._open[connection.route] = connection
        self._limit(connection)
        self._somebody.set()
        nursery.start_soon(self._serve, connection)

    def _limit(self, connection: _Connection) -> None:
        connection.said = 0
        self._since[connection] = trio.current_time()
        self._crowd.add(connection, connection.host, trio.current_time())
        self._make_room(_connections_limit())

    def _make_room(self, most: int) -> None:
        if len(self._crowd) > most:
            self._end(self._crowd.pop(trio.current_time()))

    def _end(self, connection: _Connection) -> None:
        self.ended += 1
        self._since.pop(connection, None)
        self._crowd.discard(connection)
        connection.scope.cancel()

    async def _serve(self, connection: _Connection) -> None:
        with contextlib.closing(connection), connection.scope:
            connection.tcp.setblocking(False)
            with contextlib.suppress(OSError):  # It has broken already, which reading will show.
                connection.tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.write(SIGNATURE)
            while data := await _read(connection):
                self._take(connection, data)
        del self._open[connection.route]
        self._since.pop(connection, None)
        self._crowd.discard(connection)
        if connection.stay is not None:
            connection.stay.ended()

    def _take(self, connection: _Connection, data: bytes) -> None:
        if data == KEY_QUESTION and not connection.said and self.key_answer:
            connection.write(self.key_answer)
            self._end(connection)
            return
        connection.said += len(data)
        connection.unanswered = 0
        try:
            for message in connection.curve.receive(data):
                if not connection.scope.cancel_called:
                    self._listener.hear(connection.route, connection.curve.key, message)
        except SeveralParts:
            self._listener.heard_parts(connection.curve.key)
            self._end(connection)
        except ProtocolViolation:
            connection.scope.cancel()
        self._listener.heard_all()
        if connection.said > BYTES_LIMIT and connection in self._since:
            self._end(connection)

    async def _look_around(self) -> None:
        while True:
            await self._somebody.wait()
            await trio.sleep(LOOK_EVERY_S)
            now = trio.current_time()
            for connection in list(self._open.values()):
                if (stay := connection.stay) is None:
                    if now - self._since.get(connection, now) > self._lifetime_s:
                        self._end(connection)
                elif not stay.is_wanted():
                    self.let_go(connection.route, stay, at_once=False)
                    stay.ended()
                if connection.curve.key and now >= connection.beat_at:
                    _beat(connection, now)
            if not self._open:
                self._somebody = trio.Event()


def _connections_limit() -> int:
    return share_of_descriptors(DESCRIPTORS_SHARE, CONNECTIONS_LIMIT)


async def _read(connection: _Connection) -> bytes:
    """Return the next bytes, or none if the connection has ended."""
    while True:
        await trio.lowlevel.wait_readable(connection.tcp)
        try:
            return connection.tcp.recv(STAYING_READ_BYTES if connection.stay else READ_BYTES)
        except BlockingIOError:
            continue
        except OSError:
            return b""


def _beat(connection: _Connection, now: float) -> None:
    if connection.unanswered >= UNANSWERED_LIMIT:
        connection.scope.cancel()
    connection.unanswered += 1
    connection.beat_at = now + HEARTBEAT_S
    connection.write(connection.curve.ping())
