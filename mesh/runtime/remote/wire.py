"""The messages between a worker and a peer, and the flow control of the stream that they carry."""

from typing import Annotated

import msgspec

from mesh.core.bulk import line_window
from mesh.runtime.remote.clock import now
from mesh.runtime.transport.worker_frames import NAME_PATTERN, WORKER_MARK
from protocols.machine import SECOND_NS
from protocols.wire import Signed

VERSION = 1
DOMAIN = "worker-link"
"""The signature domain of `Attach.signature`."""
WINDOW_BYTES = 512 * 1024
"""The most bytes of a stream that may be sent before the other side has taken them."""
REPORT_BYTES = line_window.LEAST_BYTES // line_window.STEPS
"""A receiver says what it has taken once that is this much."""
TO_PEER_BYTES, TO_WORKER_BYTES = 4000, 128 * 1024
"""The size of one `Data`. The handshake port accepts only small frames."""
BEAT_S = 1.0
LEASE_S = 10.0
"""A worker gives a link up this long after it sent the last heartbeat that was answered."""
SILENT_BEATS = 15
"""A peer gives a worker up after this many periods without a message, so after `LEASE_S`."""
PEERS_LIMIT = 64
STATEMENTS_PER_FRAME = 128

Key = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
Door = tuple[Annotated[str, msgspec.Meta(max_length=256)], Key]
"""The address of a peer's handshake port, and its CURVE key."""
Doors = Annotated[tuple[Door, ...], msgspec.Meta(max_length=PEERS_LIMIT)]


class Message(msgspec.Struct, frozen=True, array_like=True):
    """The base of the link's messages. A later release may append fields and add kinds."""


class Attach(Message, frozen=True, tag="attach"):
    """A worker's first message, which proves that it holds a token.

    `signature` is by the token's `key`, and covers the worker's CURVE key and the peer's.
    """

    version: int
    name: Annotated[str, msgspec.Meta(pattern=NAME_PATTERN)]
    proof: bytes
    key: Key
    signature: bytes


class Identity(Message, frozen=True, tag="identity"):
    """A peer's credential, which it sends first and after a renewal. The worker verifies it."""

    credential: bytes


class Attached(Message, frozen=True, tag="attached"):
    """The token is accepted. `load` is the number of workers that take work from this peer."""

    peer: str
    load: int
    doors: Doors


class Peers(Message, frozen=True, tag="peers"):
    """Gives a worker the new list of the peers that accept workers."""

    doors: Doors


class Statements(Message, frozen=True, tag="statements"):
    """Gives a worker the signed revocations and replacements of root keys that it was not sent."""

    envelopes: Annotated[tuple[Signed, ...], msgspec.Meta(max_length=STATEMENTS_PER_FRAME)]


class Data(Message, frozen=True, tag="data"):
    """Carries the next bytes of the local protocol between a remote worker and its peer."""

    data: bytes


class Taken(Message, frozen=True, tag="taken"):
    """A flow-control acknowledgement: the receiver has consumed `count` more bytes."""

    count: Annotated[int, msgspec.Meta(ge=0)]


class Beat(Message, frozen=True, tag="beat"):
    """A heartbeat with the worker's own time, which the peer sends back."""

    sent_s: float
    lease_s: float = LEASE_S
    """From the peer: how long after `sent_s` the worker may still run its attempts."""
    load: int | None = None
    """From a peer that takes over attempts: its workers. From a worker: that of its standby."""


class Move(Message, frozen=True, tag="move"):
    """Asks a worker to switch, with its attempts, to the peer of its standby link.

    The worker does so only if it can right now. If the request `is_urgent`, it keeps trying.
    """

    is_urgent: bool
    is_last: bool = False
    """The peer waits no longer, so the worker should give up the attempts that cannot move."""


class Closed(Message, frozen=True, tag="closed"):
    """Ends the link between a worker and a peer, and says why.

    With `is_final`, every other peer would refuse the worker for the same reason.
    """

    reason: str
    is_final: bool = False
    is_moving: bool = False
    """The worker goes on with its attempts at another peer."""
    seen: bytes | None = None
    """In the answer to a worker that moves: the version vector of the peer's blackboard."""


FROM_WORKER = msgspec.msgpack.Decoder(Attach | Data | Taken | Beat | Closed)
FROM_PEER = msgspec.msgpack.Decoder(
    Identity | Attached | Peers | Statements | Data | Taken | Beat | Closed | Move
)


def encode(message: Message) -> bytes:
    """Return the frame of a message."""
    return WORKER_MARK + msgspec.msgpack.encode(message)


def decode(frame: bytes, decoder: "msgspec.msgpack.Decoder[Message]") -> Message | None:
    """Return the message in a frame, or None if this release cannot read it."""
    try:
        return decoder.decode(memoryview(frame)[len(WORKER_MARK) :])
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None


class Window:
    """One end's flow control. ZeroMQ's queues have no limit, so this is what bounds them.

    The window follows the line as that between peers does, so heartbeats do not wait behind data.
    """

    def __init__(self, chunk_bytes: int) -> None:
        self._chunk_bytes = chunk_bytes
        self._line = line_window.Window()
        self._is_paced = self._has_reported = False
        self._unreported = 0

    def cut(self, outgoing: bytearray) -> list[Data]:
        """Remove as many bytes from `outgoing` as the window allows, and return their messages."""
        if not outgoing:
            return []
        chunks, line, at = [], self._line, int(now() * SECOND_NS)
        limit, most = WINDOW_BYTES, self._chunk_bytes
        if self._is_paced:
            limit, most = min(limit, line.size(at)), min(most, line.size(at) // line_window.STEPS)
        while (size := min(len(outgoing), limit - line.sent + line.confirmed, most)) > 0:
            chunks.append(Data(bytes(outgoing[:size])))
            del outgoing[:size]
            line.add(size, at)
        return chunks

    def widen(self, taken: Taken) -> None:
        """Record that the other side has consumed more bytes, so that more may be sent."""
        line, self._is_paced = self._line, True
        line.confirm(min(line.sent, line.confirmed + taken.count), int(now() * SECOND_NS))

    def admits(self, data: Data) -> bool:
        """Count received bytes, and return whether the other side was allowed to send them."""
        self._unreported += len(data.data)
        return self._unreported <= WINDOW_BYTES

    def report(self) -> Taken | None:
        """Return the acknowledgement for the bytes received so far, or None if they are too few.

        Call it once those bytes have been consumed.
        """
        if self._unreported < (REPORT_BYTES if self._has_reported else 1):
            return None  # The first report comes at once, so that the sender paces.
        count, self._unreported, self._has_reported = self._unreported, 0, True
        return Taken(count)
