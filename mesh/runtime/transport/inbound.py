"""The receiving side of all links from other peers.

One bound PULL socket: unlike a ROUTER it keeps no table of routing ids, which senders
choose. ZAP admits only keys that went through a handshake or that gossip has introduced, and
each frame is attributed by the `User-Id` that ZAP gave its connection: a frame whose sender
has been dismissed since then is dropped, and one of a sender that must shake hands again ends
its connection. So does a message of several parts, which no honest peer sends; if it never
comes to an end, `InboundLimits` sees to that.

The loop drains until nothing is left, hands over in batches, and lets other tasks run after each
batch. A batch is limited in time as well as in frames, because one frame may hold many signatures
to check, and clients leave a peer that does not answer their pings. The frames of a batch are
answered together, so they share one write.
"""

import contextlib
import time
from collections.abc import Callable

import msgspec
import trio
import zmq

from mesh.runtime.driver import FrameSink
from mesh.runtime.overload import LONG_WAIT_S
from mesh.runtime.transport.inbound_limits import InboundLimits
from mesh.runtime.transport.sockets import (
    Address,
    Socket,
    Sockets,
    bound_address,
    descriptor,
    events,
)
from mesh.runtime.transport.zap import AdmittedPeers
from protocols.wire import FRAME_LIMIT

SOCKET_MESSAGE_LIMIT = FRAME_LIMIT + 64
"""What the socket lets pass: a frame and CURVE's envelope around it."""
FRAMES_PER_TURN = 256
TURN_S = 0.015
"""After this long, other work has its turn even if more frames are waiting."""
TURN_MOST_S = 0.25
"""Once frames have waited long, a turn takes twice as long as the work before it, up to this. They
carry Raft and gossip, and their senders, unlike clients and workers, do not slow down."""
NOBLOCK = int(zmq.NOBLOCK)
POLLIN = int(zmq.POLLIN)
SRCFD = int(zmq.SRCFD)
"""A frame's property: ZeroMQ's descriptor of the connection it came by."""


class InboundCounters(msgspec.Struct):
    """Counts the frames and bytes that have arrived at the data port since the start."""

    frames: int = 0
    bytes: int = 0
    dropped: int = 0
    """Frames of senders that are not admitted any more, or of a wrong shape."""
    ended: int = 0
    """Connections over which a message of several parts came, or one that did not end."""


class Inbound:
    """Receives the frames of admitted peers."""

    def __init__(
        self,
        sockets: Sockets,
        admitted: AdmittedPeers,
        receiver: FrameSink,
        waited: Callable[[float], None],
    ) -> None:
        self._waited = waited
        self._turn_s = TURN_S
        self._counters = InboundCounters()
        self._sockets = sockets
        self._admitted = admitted
        self._receiver = receiver
        self._socket: Socket = sockets.server(SOCKET_MESSAGE_LIMIT)
        self._limits = InboundLimits(
            sockets, self._socket, SOCKET_MESSAGE_LIMIT, self._wake, self._dismiss
        )
        self._port = 0

    def bind(self, host: str, port: int) -> Address:
        """Listen, and return the numeric address.

        Raises:
            ConfigurationError: the port is taken, or the host is not this machine's.
        """
        self._port = self._sockets.bind(self._socket, "data", host, port)
        return bound_address(self._socket)

    @property
    def counters(self) -> InboundCounters:
        """The counts of received and dropped frames since the start."""
        self._counters.ended = self._limits.ended
        return self._counters

    async def run(self) -> None:
        """Receive other peers' frames, and enforce their connections' limits, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._limits.run, self._port)
            await self._receive_all()

    async def _receive_all(self) -> None:
        fd = descriptor(self._socket)
        began = time.monotonic()
        while True:
            is_drained = await self._drain(self._socket.recv, self._admitted.peer_of)
            self._receiver.flush()
            self._limits.batch_ended(is_drained)
            if is_drained:
                # Finding the socket empty has read its events, and nothing
                # else uses the socket, so its descriptor tells of the next message.
                with contextlib.suppress(trio.ClosedResourceError):
                    await trio.lowlevel.wait_readable(fd)
                began, self._turn_s = time.monotonic(), TURN_S
            else:
                paused = time.monotonic()
                self._waited(paused - began)
                await trio.lowlevel.checkpoint()
                if paused - began >= LONG_WAIT_S:
                    self._turn_s = min(max(TURN_S, 2 * (time.monotonic() - paused)), TURN_MOST_S)

    def _wake(self) -> None:
        """Ends the wait for the descriptor, which stays open and is waited for again."""
        trio.lowlevel.notify_closing(descriptor(self._socket))

    def _dismiss(self, sender: str) -> None:
        """Drops what somebody said, and lets it in again after a while."""
        self._admitted.turn_away(sender)
        peer = self._admitted.peer_of(sender)
        if peer is not None:
            self._admitted.dismiss(peer)

    async def _drain(
        self, recv: Callable[..., object], peer_of: Callable[[str], bytes | None]
    ) -> bool:
        """Takes a batch of frames; whether there were no more."""
        counters, receive, limits = self._counters, self._receiver.receive, self._limits
        hear, ends = limits.hear, time.monotonic() + self._turn_s
        for _ in range(FRAMES_PER_TURN):
            try:
                frame = recv(NOBLOCK, copy=False)
            except zmq.Again:
                return True
            assert isinstance(frame, zmq.Frame), "recv without a copy gives a frame"
            data = frame.bytes
            sender = str(frame.get("User-Id"))
            hear(frame.get(SRCFD), len(data), sender)
            peer = peer_of(sender)
            if frame.more:
                # One that ended before anybody looked; its sender may not try again.
                await _skip_rest(self._socket, frame)
                limits.end(frame.get(SRCFD))
                peer = None
            if peer is None:
                if self._admitted.must_handshake(sender):
                    # It may not know yet: it dials anew, and the door tells it why.
                    limits.end(frame.get(SRCFD))
                counters.dropped += 1
                continue
            counters.frames += 1
            counters.bytes += len(data)
            receive(peer, data)
            if not events(self._socket) & POLLIN:  # A receive that fails takes three times as long.
                return True
            if time.monotonic() >= ends:
                break
        return False


async def _skip_rest(socket: Socket, frame: zmq.Frame) -> None:
    """Drop the parts of a message after `frame`."""
    skipped = 0
    while frame.more:
        frame = socket.recv(copy=False)
        skipped += 1
        if skipped % FRAMES_PER_TURN == 0:
            await trio.lowlevel.checkpoint()
