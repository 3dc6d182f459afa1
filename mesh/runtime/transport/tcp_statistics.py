"""How much came over a TCP connection that ZeroMQ holds, and a way to end it.

ZeroMQ bounds the size of a message's parts but not their number, and keeps every
part until the last one has come: a message that never ends grows until memory
does. No option of a socket ends it. But the kernel counts the bytes of each
connection, and a connection that is shut down makes ZeroMQ forget it, with
whatever it held of an unfinished message.

A `TcpConnection` holds a duplicate of the descriptor, so that it never shuts
down another connection that was given the same number meanwhile. The bytes are
known on Linux; elsewhere it says 0, and limits in bytes do not hold.
"""

import contextlib
import errno
import fcntl
import os
import socket as os_socket
import struct
import sys
import termios

import zmq
from zmq.utils.monitor import parse_monitor_message

from mesh.runtime.transport.sockets import Socket, Sockets, events, until_readable

_EVENTS = zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED
EVENTS_PER_TURN = 512
"""ZeroMQ accepts in a thread of its own, so one event for each turn of a busy loop is too slow."""
LOOK_EVERY_S, QUIET_LOOK_S = 0.2, 1.0
QUIET_BYTES = 16 * 1024
"""Connections are measured less often while they bring less than this between two looks."""
_RECEIVED_AT = 128
"""Where Linux's `struct tcp_info` holds `tcpi_bytes_received`."""


class TcpConnection:
    """A duplicate of the descriptor of ZeroMQ's TCP connection, to measure it or shut it down."""

    def __init__(self, number: int) -> None:
        """Takes the descriptor that ZeroMQ uses, and duplicates it.

        Raises:
            OSError: it is closed already, is no connection any more, or this process has
                no descriptor left.
        """
        duplicate = os.dup(number)
        try:
            self._socket = os_socket.socket(fileno=duplicate)
        except OSError:
            # By now the number may be a file's.
            os.close(duplicate)
            raise
        self._all_taken = 0
        """How much had come when nothing waited: as long as no more has come, nothing does."""

    def port(self, *, remote: bool = False) -> int:
        """Returns the local or the remote port, or 0 if there is none any more."""
        name = self._socket.getpeername if remote else self._socket.getsockname
        try:
            return int(name()[1])
        except (OSError, IndexError, TypeError, ValueError):
            return 0

    def remote_host(self) -> str:
        """Returns the other side's numeric address, or "" if it has gone."""
        try:
            return str(self._socket.getpeername()[0])
        except (OSError, IndexError):
            return ""

    def fileno(self) -> int:
        return self._socket.fileno()

    def received(self) -> int:
        """Returns how many bytes have arrived so far, or 0 if the system does not tell."""
        if sys.platform != "linux":
            return 0
        try:
            info = self._socket.getsockopt(
                os_socket.IPPROTO_TCP, os_socket.TCP_INFO, _RECEIVED_AT + 8
            )
            (received,) = struct.unpack_from("Q", info, _RECEIVED_AT)
        except (OSError, struct.error):
            return 0
        return int(received)

    def taken(self) -> int:
        """Returns how many of the arrived bytes ZeroMQ has read, never overstating it."""
        received = self.received()
        if received == self._all_taken:
            return received
        waiting = self._waiting()
        if not waiting:
            self._all_taken = received
        return max(0, received - waiting)

    def end(self) -> None:
        """Shuts the connection down; ZeroMQ and the other side see it as broken."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(os_socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the duplicate descriptor, which leaves ZeroMQ's connection open."""
        self._socket.close()

    def _waiting(self) -> int:
        """Returns the bytes in the kernel's buffer. To subtract safely, `received` goes first."""
        try:
            answer = fcntl.ioctl(self._socket, termios.FIONREAD, bytes(4))
        except OSError:
            return 0
        (waiting,) = struct.unpack("i", answer)
        return int(waiting)


class TcpConnections:
    """Tracks the TCP connections that one bound ZeroMQ socket has accepted.

    Attributes:
        open: The connections by the number of ZeroMQ's descriptor, oldest first.
    """

    def __init__(self, sockets: Sockets, watched: Socket) -> None:
        """Start monitoring the connections of `watched`, which must not be bound yet."""
        self.open: dict[int, TcpConnection] = {}
        self._events = sockets.monitor(watched, _EVENTS)
        self._left_in_turn = 0

    async def next(self, port: int) -> tuple[int, int, bool]:
        """Wait until the socket accepts or loses a TCP connection, and update `open`.

        Args:
            port: The port that the socket is bound to. Connections to other ports are ignored.

        Returns:
            The connection's descriptor, the bytes received by the connection that was tracked under
                that descriptor until now, and whether a new one has been accepted.
        """
        if not (self._left_in_turn and events(self._events) & zmq.POLLIN):
            await until_readable(self._events)
            self._left_in_turn = EVENTS_PER_TURN
        self._left_in_turn -= 1
        message = parse_monitor_message(self._events.recv_multipart(zmq.NOBLOCK))
        number = int(message["value"])
        said = self.open[number].received() if number in self.open else 0
        self.forget(number)
        has_come = message["event"] == zmq.EVENT_ACCEPTED and self._remember(number, port)
        return number, said, has_come

    def end(self, number: int) -> None:
        """Shut down the TCP connection with this descriptor of ZeroMQ's, and stop tracking it."""
        self.open[number].end()
        self.forget(number)

    def forget(self, number: int) -> None:
        """Stop tracking the TCP connection with this descriptor, without shutting it down."""
        connection = self.open.pop(number, None)
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """Stop watching all connections, without ending them."""
        for number in list(self.open):
            self.forget(number)

    def _remember(self, number: int, port: int) -> bool:
        try:
            connection = TcpConnection(number)
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                _end_unwatched(number, port)
            return False  # else it has left already
        if connection.port() != port:
            connection.close()
            return False
        self.open[number] = connection
        return True


def _end_unwatched(number: int, port: int) -> None:
    """Ends a connection to a port that there is no descriptor left to watch."""
    with contextlib.suppress(OSError, IndexError):  # the number may be anything's by now
        connection = os_socket.socket(fileno=number)
        try:
            if connection.getsockname()[1] == port:
                connection.shutdown(os_socket.SHUT_RDWR)
        finally:
            connection.detach()
