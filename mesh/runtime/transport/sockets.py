"""ZeroMQ sockets under trio: one context, CURVE everywhere, every socket accounted for.

A ZeroMQ descriptor is edge-triggered and serves both directions, so waiting on
it is right only after `EVENTS` was read and showed nothing to do: `until_readable`
does that, and a socket has one task that waits on it.

Addresses come from other peers, so they are parsed strictly (``tcp://host:port``
alone: no ``inproc://`` or ``ipc://`` reaches ZeroMQ), and names are resolved here,
not in ZeroMQ's I/O thread, where a slow name server would hold up every link.
"""

import errno
import ipaddress
import socket as os_socket
from collections.abc import Callable

import msgspec
import trio
import zmq

from mesh.runtime.transport.address import Address as Address
from protocols.errors import ConfigurationError, ResourceUnavailable

Socket = zmq.Socket[bytes]

ANY_PORT = 0
ANY_HOSTS = ("*", "0.0.0.0", "::")  # noqa: S104  compared with, never bound to
MAX_SOCKETS = 16_384
HANDSHAKE_INTERVAL_MS = 7_000
CONNECT_TIMEOUT_MS = 2_000
OUTGOING_HEARTBEAT_MS = 2_000
OUTGOING_HEARTBEAT_TIMEOUT_MS = 4_000
SPARSE_SLOWDOWN = 3
"""A peer of a large mesh multiplies both by this, or they would take a third of its idle time."""
DATA_PORT_HEARTBEAT_MS = 20_000
"""These only clear away dead connections, because the dialler watches its link itself."""
BOUND_HEARTBEAT_MS = 5_000
BOUND_HEARTBEAT_TIMEOUT_MS = 15_000
RECEIVE_HIGH_WATER = 0
"""No limit to how many messages ZeroMQ holds for the receiver, whatever they weigh.

libzmq 4.3.5 ends the process (``Assertion failed: !_io_error``) where a connection breaks
while its queue is full, and then a heartbeat is due on it or is found in what came by it. So
no queue may ever be full; what waits is bounded by who watches the connection: `InboundLimits`
and `dialling.Watch`.
"""
MONITOR_HIGH_WATER = 0
"""No limit to how many events wait for who reads a monitor.

ZeroMQ's I/O thread waits for room in that queue, and with it every socket of the process. An
event takes some 130 bytes, and a connection to a bound socket makes two.
"""
ZAP_DOMAIN = b"data"
BACKLOG = 256
RESOLVE_TIMEOUT_S = 2.0
ADDRESSES_LIMIT = 256
"""A name with more addresses is refused, because a dial could not try them all."""
PROBE_TIMEOUT_S = 1.0
_POLLIN = int(zmq.POLLIN)


class CurveKeys(msgspec.Struct, frozen=True):
    """A CURVE key pair, 32 raw bytes each."""

    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"CurveKeys({self.public.hex()})"


async def resolve(address: Address) -> list[Address]:
    """Return the same address with each numeric host that its name has, the preferred one first.

    Raises:
        OSError: the name is not known, or not soon enough, or has too many addresses.
    """
    try:
        ipaddress.ip_address(address.host)
    except ValueError:
        pass
    else:
        return [address]
    with trio.move_on_after(RESOLVE_TIMEOUT_S):
        found = await trio.socket.getaddrinfo(
            address.host, address.port, type=os_socket.SOCK_STREAM
        )
        hosts = list(dict.fromkeys(str(each[4][0]) for each in found))
        if len(hosts) > ADDRESSES_LIMIT:
            raise OSError(
                f"the name {address.host} has {len(hosts)} addresses, and the limit is "
                f"{ADDRESSES_LIMIT}: use a name of that one host"
            )
        return [Address(host, address.port) for host in hosts]
    raise OSError(f"the name {address.host} was not resolved in {RESOLVE_TIMEOUT_S} s")


async def nobody_listens(address: Address) -> bool:
    """Return whether a TCP connection to a numeric address is refused.

    Only a refusal counts: no answer, no route or a reset say nothing about the
    process. ZeroMQ reports a refused connection and a timed-out one alike, which
    is why this asks the kernel.
    """
    return await is_listening(address) is False


async def is_listening(address: Address) -> bool | None:
    """Return whether a numeric address accepts a TCP connection, or None if it does not say."""
    family = os_socket.AF_INET6 if ":" in address.host else os_socket.AF_INET
    try:
        with trio.move_on_after(PROBE_TIMEOUT_S), trio.socket.socket(family) as probe:
            await probe.connect((address.host, address.port))
            # A free port in the ephemeral range can be connected to itself.
            return bool(probe.getsockname() != probe.getpeername())
    except ConnectionRefusedError:
        return False
    except OSError:
        return None
    return None


def bound_address(socket: Socket) -> Address:
    """Return the numeric address that a socket was last bound to, also by an interface's name."""
    return Address.parse(socket.getsockopt_string(zmq.LAST_ENDPOINT).rstrip("\0"))


def descriptor(socket: Socket) -> int:
    """Return the descriptor that turns readable when `EVENTS` may have changed."""
    fd = socket.getsockopt(zmq.FD)
    assert isinstance(fd, int), "a descriptor is a number"
    return fd


def events(socket: Socket) -> int:
    """Return what a socket is ready for, as POLLIN and POLLOUT."""
    flags = socket.getsockopt(zmq.EVENTS)
    assert isinstance(flags, int), "events are a number"
    return int(flags)


async def until_readable(socket: Socket) -> None:
    """Waits until a message can be received; always a checkpoint."""
    if events(socket) & _POLLIN:
        await trio.lowlevel.checkpoint()
        return
    fd = descriptor(socket)
    while not events(socket) & _POLLIN:
        await trio.lowlevel.wait_readable(fd)


class Sockets:
    """Creates all ZeroMQ sockets of a peer with its CURVE keys, and closes them at the end."""

    def __init__(self, keys: CurveKeys, is_sparse: Callable[[], bool] = lambda: False) -> None:
        self._is_sparse = is_sparse
        self.keys = keys
        self._context: zmq.Context[Socket] = zmq.Context()
        self._context.set(zmq.MAX_SOCKETS, MAX_SOCKETS)
        self._open: dict[Socket, None] = {}
        self._listening: list[os_socket.socket] = []
        self._monitors = 0

    def plain(self, kind: int) -> Socket:
        """Create a socket for use inside this process."""
        return self._register(self._context.socket(kind))

    def monitor(self, watched: Socket, kinds: int) -> Socket:
        """Create a socket that receives the events of another one."""
        self._monitors += 1
        address = f"inproc://monitor.{self._monitors}"
        watched.monitor(address, kinds)
        monitor = self.plain(zmq.PAIR)
        monitor.setsockopt(zmq.RCVHWM, MONITOR_HIGH_WATER)
        monitor.connect(address)
        return monitor

    def server(self, message_limit: int) -> Socket:
        """Return an unbound PULL socket that authenticates each client's CURVE key through ZAP.

        No ROUTER may listen on the network: see `handshake_port`.
        """
        socket = self.plain(zmq.PULL)
        socket.setsockopt(zmq.CURVE_SERVER, 1)
        socket.setsockopt(zmq.CURVE_SECRETKEY, self.keys.secret)
        socket.setsockopt(zmq.ZAP_DOMAIN, ZAP_DOMAIN)
        socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
        socket.setsockopt(zmq.MAXMSGSIZE, message_limit)
        socket.setsockopt(zmq.HANDSHAKE_IVL, HANDSHAKE_INTERVAL_MS)
        socket.setsockopt(zmq.HEARTBEAT_IVL, DATA_PORT_HEARTBEAT_MS)
        socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, BOUND_HEARTBEAT_TIMEOUT_MS)
        socket.setsockopt(zmq.BACKLOG, BACKLOG)
        socket.setsockopt(zmq.RCVHWM, RECEIVE_HIGH_WATER)
        return socket

    def client(self, kind: int, server_key: bytes, message_limit: int, high_water: int) -> Socket:
        """Create an unconnected DEALER or PUSH socket that never reconnects by itself."""
        socket = self.plain(kind)
        socket.setsockopt(zmq.CURVE_PUBLICKEY, self.keys.public)
        socket.setsockopt(zmq.CURVE_SECRETKEY, self.keys.secret)
        socket.setsockopt(zmq.CURVE_SERVERKEY, server_key)
        socket.setsockopt(zmq.IMMEDIATE, 1)
        socket.setsockopt(zmq.RECONNECT_IVL, -1)
        socket.setsockopt(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
        socket.setsockopt(zmq.HANDSHAKE_IVL, HANDSHAKE_INTERVAL_MS)
        slowdown = SPARSE_SLOWDOWN if kind == zmq.PUSH and self._is_sparse() else 1
        socket.setsockopt(zmq.HEARTBEAT_IVL, OUTGOING_HEARTBEAT_MS * slowdown)
        socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, OUTGOING_HEARTBEAT_TIMEOUT_MS * slowdown)
        socket.setsockopt(zmq.MAXMSGSIZE, message_limit)
        socket.setsockopt(zmq.RCVHWM, RECEIVE_HIGH_WATER)
        socket.setsockopt(zmq.SNDHWM, high_water)
        return socket

    def connect(self, socket: Socket, address: Address) -> None:
        """Begins to connect to a numeric address."""
        if ":" in address.host:
            socket.setsockopt(zmq.IPV6, 1)
        socket.connect(str(address))

    def bind(self, socket: Socket, what: str, host: str, port: int) -> int:
        """Binds and returns the port, a free one where `port` is `ANY_PORT`.

        Raises:
            ConfigurationError: the port is taken, or the host is not this machine's.
        """
        if ":" in host:
            socket.setsockopt(zmq.IPV6, 1)
        shown = f"[{host}]" if ":" in host else host
        try:
            socket.bind(f"tcp://{shown}:{port or '*'}")
        except zmq.ZMQError as error:
            raise _not_bound(error, what, host, port) from None
        return bound_address(socket).port

    def listen(self, what: str, host: str, port: int) -> os_socket.socket:
        """Return a TCP socket that ZeroMQ knows nothing of, listening at a numeric address.

        Raises:
            ConfigurationError: the port is taken, or the host is not this machine's.
        """
        try:
            family, *_, address = os_socket.getaddrinfo(host, port, type=os_socket.SOCK_STREAM)[0]
            is_dual = family == os_socket.AF_INET6 and os_socket.has_dualstack_ipv6()
            listening = os_socket.create_server(
                address, family=family, backlog=BACKLOG, dualstack_ipv6=is_dual
            )
        except OSError as error:
            raise _not_bound(error, what, host, port) from None
        listening.setblocking(False)
        self._listening.append(listening)
        return listening

    def close(self, socket: Socket, linger_ms: int = 0) -> None:
        """Closes a socket; messages already handed over have `linger_ms` to leave."""
        if self._open.pop(socket, socket) is None:
            socket.close(linger_ms)

    async def terminate(self) -> None:
        """Closes whatever is open and ends the context, waiting for lingering sockets only."""
        for socket in list(self._open):
            self.close(socket)
        for listening in self._listening:
            listening.close()
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._context.term)

    def _register(self, socket: Socket) -> Socket:
        socket.linger = 0
        self._open[socket] = None
        return socket


def _not_bound(error: zmq.ZMQError | OSError, what: str, host: str, port: int) -> Exception:
    kind = ConfigurationError if error.errno == errno.EACCES else ResourceUnavailable
    return kind(_why_not_bound(error, what, host, port))


def _why_not_bound(error: zmq.ZMQError | OSError, what: str, host: str, port: int) -> str:
    if error.errno == zmq.EADDRINUSE:
        return (
            f"port {port} on {host}, wanted for the {what}, is taken by another process; "
            "stop that process, or choose another port (0 takes any free one)"
        )
    if error.errno == errno.EACCES:
        return (
            f"this user may not listen on port {port}, wanted for the {what}; "
            "choose one above 1023 (0 takes any free one)"
        )
    return (
        f"cannot listen on {host} port {port}, wanted for the {what}: {error.strerror}; "
        "is the address one of this machine's?"
    )
