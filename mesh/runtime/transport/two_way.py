"""Two-way links: one connection to a handshake port that carries frames in both directions.

    outbound-only peer                          relay
       |--- door.link: a hello, own address ---> checks the credential, and dials that address
       |<-- door.accepted                        only if that has failed
       |<-- frame, frame ...
       |--- piece, piece ...                     frames, cut to the port's limit of 4 KiB
       |<-- an empty message                     once it can dial that address after all

The core decides whom to ask (`mesh.core.two_way_links`). Each end becomes the connection of an
ordinary link, with its queue, and what arrives is attributed by the table of admitted peers, as at
the data port. So expiry and revocation end such a link too.

The relay sends a heartbeat every five seconds, which also keeps a router's entry alive. The peer
gives a connection up when its data has not been acknowledged for eight seconds. Where the system
cannot do that, as on macOS, it takes up to 45 s, or until gossip declares the member dead.
"""

import contextlib
import os
from collections.abc import Callable

import trio
import zmq

from mesh.core.commands import TwoWayChanged, TwoWayState
from mesh.runtime.driver import FrameSink
from mesh.runtime.log import get_logger
from mesh.runtime.transport import handshake
from mesh.runtime.transport.dialling import FULL_RETRY_S, Connection, DialFailed, Dialler, Failure
from mesh.runtime.transport.handshake import Caller, HandshakeServer, TurnedAway
from mesh.runtime.transport.inbound import SOCKET_MESSAGE_LIMIT
from mesh.runtime.transport.links import Links
from mesh.runtime.transport.sockets import Sockets, descriptor, events, until_readable
from mesh.runtime.transport.zap import AdmittedPeers
from protocols.gossip.commands import Contact
from protocols.gossip.parameters import MEMBERS_LIMIT
from protocols.wire import FRAME_LIMIT

MORE, LAST = b"+", b"."
"""The first byte of a piece says whether it ends its frame."""
PIECE_BYTES = handshake.MESSAGE_LIMIT - 1
RELEASED = b""
FRAME_OVERHEAD = 64
"""More than ZeroMQ adds to a frame. The surplus covers its own heartbeats."""
UNFINISHED_TOTAL_LIMIT = 64 * 1024 * 1024
"""Bytes of frames whose last pieces have yet to come, over all links."""
RETEST_S, RETEST_LIMIT_S = 1.0, 60.0
"""Between a relay's attempts to dial a peer: the first pause, and the longest."""
HEARTBEAT_MS, HEARTBEAT_TIMEOUT_MS = 30_000, 15_000
"""Heartbeats are rare, because the line may be metered. The relay's keep a NAT's entry alive."""
UNACKNOWLEDGED_MS = 8_000
"""The kernel ends a connection that takes nothing for this long, as after a change of address."""
_POLLIN = int(zmq.POLLIN)


class _End:
    """What both ends have in common as the connection of a link (`links.Channel`)."""

    is_two_way = True

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        """Of the task that runs this end."""
        self.linger_ms = 0
        self._ended = trio.Event()

    async def until_broken(self) -> None:
        """Wait until the connection has ended."""
        await self._ended.wait()

    async def until_room(self) -> None:
        """Wait a little. The socket's descriptor is its reader's."""
        await trio.sleep(FULL_RETRY_S)

    def close(self, linger_ms: int = 0) -> None:
        """Have its task end the connection."""
        self.linger_ms = max(self.linger_ms, linger_ms)
        self._ended.set()
        self.scope.cancel()


class _RelayEnd(_End):
    """The end at the handshake port."""

    def __init__(self, caller: Caller) -> None:
        super().__init__()
        self.caller = caller
        self.pieces = bytearray()
        self.is_open = False

    def cut(self, frames: list[bytes]) -> list[bytes]:
        """Return the frames whole."""
        return frames

    def send(self, data: bytes) -> None:
        """Send a frame, or raise `zmq.Again`."""
        if not self.caller.send(data):
            raise zmq.Again


class _DiallingEnd(_End):
    """The end that has dialled."""

    connection: Connection

    def cut(self, frames: list[bytes]) -> list[bytes]:
        """Return the frames in pieces."""
        return [
            (MORE if start + PIECE_BYTES < len(frame) else LAST)
            + frame[start : start + PIECE_BYTES]
            for frame in frames
            for start in range(0, len(frame), PIECE_BYTES)
        ]

    def send(self, data: bytes) -> None:
        """Send a piece, or raise `zmq.Again`."""
        socket = self.connection.socket
        if socket.closed:
            return
        try:
            self.connection.send(data)
        finally:
            if events(socket) & _POLLIN:  # Sending has used up the edge that wakes the reader.
                trio.lowlevel.notify_closing(descriptor(socket))


class TwoWay:
    """The two-way links of one peer: those that it has asked for, and those that it has granted."""

    def __init__(
        self,
        sockets: Sockets,
        dialler: Dialler,
        door: HandshakeServer,
        admitted: AdmittedPeers,
        links: Links,
        steps: FrameSink,
        address: Callable[[], str],
    ) -> None:
        """`address` returns the handshake address that this peer advertises."""
        self._sockets = sockets
        self._dialler = dialler
        self._door = door
        self._admitted = admitted
        self._links = links
        self._steps = steps
        self._address = address
        self._asked: dict[bytes, _DiallingEnd] = {}
        self._granted: dict[bytes, _RelayEnd] = {}
        self._unfinished = 0
        self._nursery: trio.Nursery | None = None
        self._refusal = ""
        door.accept_callers(self._take_caller, steps.flush)

    async def run(self) -> None:
        """Serve the two-way links until cancelled."""
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None  # Other tasks still run between its closing and its end.

    def _deliver(self, key: str, frame: bytes, end: _End) -> None:
        peer = self._admitted.peer_of(key)
        if peer is None:
            end.close()  # If it asks again, it is told why.
        else:
            self._steps.receive(peer, frame)

    # As the peer that cannot be dialled.

    def open(self, peer: bytes) -> None:
        """Ask a peer for a two-way link, and tell the core when that opens or closes."""
        self.close(peer)
        if self._nursery is None:
            self._steps.submit(TwoWayChanged(peer, "closed"))
            return
        end = self._asked[peer] = _DiallingEnd()
        self._nursery.start_soon(self._ask, peer, end)

    def close(self, peer: bytes) -> None:
        """Close or give up a two-way link that this peer asked for, without telling the core."""
        if (end := self._asked.pop(peer, None)) is not None:
            end.close()

    async def _ask(self, peer: bytes, end: _DiallingEnd) -> None:
        state: TwoWayState = "closed"
        try:
            with end.scope:
                state = await self._use(peer, end)
        except DialFailed as failed:
            if failed.failure is Failure.NEEDLESS:
                state = "needless"
            elif failed.failure is Failure.TURNED_AWAY and failed.reason != self._refusal:
                self._refusal = failed.reason
                get_logger("mesh.transport").warning("two-way-link-refused", why=failed.reason)
        end.close()
        if self._asked.get(peer) is end:
            del self._asked[peer]
            self._steps.submit(TwoWayChanged(peer, state))

    async def _use(self, peer: bytes, end: _DiallingEnd) -> TwoWayState:
        contact = self._dialler.contact_of(peer)
        connection = end.connection = Connection(
            self._sockets, zmq.DEALER, contact.curve, SOCKET_MESSAGE_LIMIT, self._dialler.watch
        )
        try:
            # It is random, so that nobody else can claim it.
            connection.socket.setsockopt(zmq.ROUTING_ID, b"p" + os.urandom(16))
            connection.socket.setsockopt(zmq.HEARTBEAT_IVL, HEARTBEAT_MS)
            connection.socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, HEARTBEAT_TIMEOUT_MS)
            connection.socket.setsockopt(zmq.TCP_MAXRT, UNACKNOWLEDGED_MS)
            connection.heard = 0
            credential = await self._dialler.ask_for_link(connection, contact, self._address())
            if end.scope.cancel_called or not self._door.admits(contact.curve, credential):
                return "closed"
            self._steps.submit(TwoWayChanged(peer, "open"))
            self._links.adopt(peer, end)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._close_when_broken, end)
                await self._read(end, contact.curve.hex())
                nursery.cancel_scope.cancel()
            return "needless"
        finally:
            connection.close(end.linger_ms)

    async def _close_when_broken(self, end: _DiallingEnd) -> None:
        await end.connection.until_broken()
        end.close()

    async def _read(self, end: _DiallingEnd, key: str) -> None:
        """Pass on the frames that come, until the relay says that it can dial this peer."""
        connection = end.connection
        while True:
            with contextlib.suppress(trio.ClosedResourceError):
                await until_readable(connection.socket)
            try:
                frame = connection.socket.recv(zmq.NOBLOCK, copy=False)
            except zmq.Again:
                continue
            connection.heard = (connection.heard or 0) + len(frame) + FRAME_OVERHEAD
            if frame.more:
                end.close()
            elif frame.bytes == RELEASED:
                return
            else:
                self._deliver(key, frame.bytes, end)
                self._steps.flush()

    # As a relay.

    def _take_caller(self, caller: Caller) -> TurnedAway | None:
        peer = caller.contact.peer
        if (earlier := self._granted.pop(peer, None)) is not None:
            earlier.close()
        if self._nursery is None or len(self._granted) >= MEMBERS_LIMIT:
            return TurnedAway("full", "this peer has reached its limit of two-way links")
        end = self._granted[peer] = _RelayEnd(caller)
        caller.hear, caller.lost = lambda piece: self._hear(end, piece), end.close
        self._nursery.start_soon(self._serve, caller.contact, end)
        return None

    async def _serve(self, contact: Contact, end: _RelayEnd) -> None:
        is_needless = False
        with end.scope:
            is_needless = await self._dialler.can_dial(contact, is_hurried=True)
            if is_needless:
                end.caller.refuse(TurnedAway(handshake.NEEDLESS, Failure.NEEDLESS.value))
            else:
                await self._grant(contact, end)
        end.close()
        self._unfinished -= len(end.pieces)
        if self._granted.get(contact.peer) is end:
            del self._granted[contact.peer]
        end.caller.leave(at_once=not (is_needless or end.linger_ms))

    async def _grant(self, contact: Contact, end: _RelayEnd) -> None:
        end.caller.accept()
        end.is_open = True
        self._links.adopt(contact.peer, end)
        pause_s, is_needless = RETEST_S, False
        while True:  # The other side ends the link, so that nothing is lost that it has sent.
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETEST_LIMIT_S)
            if is_needless := is_needless or await self._dialler.can_dial(contact):
                end.caller.send(RELEASED)

    def _hear(self, end: _RelayEnd, piece: bytes) -> None:
        if not end.is_open or end.scope.cancel_called:
            return
        end.pieces += memoryview(piece)[1:]
        self._unfinished += len(piece[1:])
        if len(end.pieces) > FRAME_LIMIT or not piece.startswith((MORE, LAST)):
            end.close()
        elif piece.startswith(LAST):
            frame, end.pieces = bytes(end.pieces), bytearray()
            self._unfinished -= len(frame)
            self._deliver(end.caller.contact.curve.hex(), frame, end)
        elif self._unfinished > UNFINISHED_TOTAL_LIMIT:
            max(self._granted.values(), key=lambda each: len(each.pieces), default=end).close()
