"""Decides which messages are paced, and keeps the senders and receivers of all peers."""

from collections.abc import Hashable, Iterator

import msgspec

from mesh.core.bulk.messages import Mark, Marked, Piece
from mesh.core.bulk.receiver import Receiver
from mesh.core.bulk.sender import Frame, Sender
from mesh.core.routing import AUCTION, GOSSIP, MACHINE_OF, PARTITIONS
from protocols.lags import IN, OUT, Lags
from protocols.machine import NEVER, Instant
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.tasks.messages import Beat, ResultsAck
from protocols.wire import MESSAGE_LIMIT

SHORT_BYTES = 1024
"""A message up to this size needs no room in the window, but it does not overtake its lane."""
SESSION_BITS = 61
SESSIONS_APART = 2**24
"""The gap between the session numbers of two senders, because a peer that this one has forgotten
may still know the sessions of an earlier sender."""
PEERS_LIMIT = 4096
"""The most peers to which long messages are sent, and from which they are received. The long
messages of further peers are dropped."""
LANE_OF = {
    kind: name
    for kind, name in MACHINE_OF.items()
    if name not in (GOSSIP, AUCTION, PARTITIONS) and kind not in (Beat, ResultsAck)
}
"""The lane of each kind of message that is paced. The other kinds are control messages, unless they
are long or have to stay in order."""


class BulkTraffic:
    """Paces the messages that this peer sends, and reassembles the long ones that it receives.

    Attributes:
        work: Containers that are all empty while there is no deadline, and nothing to `take`.
    """

    def __init__(self, session: int, lags: Lags, overlay: Overlay = NO_FORWARDING) -> None:
        """`session` is a random number of `SESSION_BITS` bits. `lags` is kept up to date."""
        self._session = session
        self._lags = lags
        self._overlay = overlay
        self._senders: dict[bytes, Sender] = {}
        self._receivers: dict[bytes, Receiver] = {}
        self._ready: dict[bytes, None] = {}
        """The peers for which `take` may have frames."""
        self._timed: dict[bytes, Sender] = {}
        """The senders that have a deadline."""
        self.work = (self._ready, self._timed)

    # Sending.

    def offer(
        self, to: bytes, kind: type[msgspec.Struct], data: bytes, order: int | None, now: Instant
    ) -> bool:
        """Return True if an encoded message may leave at once. Otherwise it is left to `take`.

        A message with an `order` stays behind the earlier messages with the same `order`.
        """
        size = len(data)
        if size <= SHORT_BYTES and not (self._timed or self._ready):
            return True
        lane: Hashable = order
        if order is None:
            lane = (MACHINE_OF.get(kind), "long") if size > MESSAGE_LIMIT else LANE_OF.get(kind)
        sender = self._senders.get(to)
        if lane is None or (size <= SHORT_BYTES and (sender is None or lane not in sender.lanes)):
            return True
        if sender is None:
            if len(self._senders) >= PEERS_LIMIT:
                return size <= MESSAGE_LIMIT
            self._session += SESSIONS_APART
            sender = self._senders[to] = Sender(self._session, self._overlay)
        self._ready[to] = None
        # Two short messages may be equal by chance, such as two requests to count something.
        return sender.offer(lane, data, now, may_repeat=order is not None or size <= SHORT_BYTES)

    def take(self, now: Instant) -> Iterator[tuple[bytes, Frame]]:
        """Yield the frames that may be sent now, each with the peer that it is for."""
        ready = tuple(self._ready)
        self._ready.clear()
        for peer in ready:
            sender = self._senders[peer]
            for frame in sender.take(now):
                yield peer, frame
            if sender.due == NEVER:
                self._timed.pop(peer, None)
            else:
                self._timed[peer] = sender

    def restart(self, peer: bytes) -> None:
        """Resume sending to a peer after its link or its relay has changed."""
        if peer in self._senders:
            self._senders[peer].path_changed()
            self._ready[peer] = None

    # Receiving.

    def receive(
        self, link: bytes, message: msgspec.Struct, now: Instant
    ) -> tuple[bytes | None, Marked | None]:
        """Handle a pacing message. Return any long message that it completes, and any answer."""
        match message:
            case Piece() | Mark() if link in self._receivers or len(self._receivers) < PEERS_LIMIT:
                if (receiver := self._receivers.get(link)) is None:
                    receiver = self._receivers[link] = Receiver()
                if isinstance(message, Piece):
                    return receiver.take(message), None
                self._lags.note(link, IN, message.waited_ns, receiver.is_unfinished, now)
                return None, receiver.answer(message)
            case Marked() if link in self._senders:
                sender = self._senders[link]
                waited_ns = sender.answered(message, now)
                self._lags.note(link, OUT, waited_ns, sender.is_unfinished, now)
                self._ready[link] = None
        return None, None

    # Members and time.

    def forget(self, peer: bytes) -> None:
        """Drop the queues and the measurements for a member that is gone."""
        self._lags.forget(peer)
        for table in (self._senders, self._receivers, self._ready, self._timed):
            table.pop(peer, None)

    def wake(self, now: Instant) -> None:
        """Wake the senders whose marks have not been answered in time."""
        for peer, sender in self._timed.items():
            if sender.due <= now:
                sender.wake(now)
                self._ready[peer] = None

    def deadline(self) -> Instant | None:
        """Return when to call `wake`, or None if no sender has a timer."""
        return min([sender.due for sender in self._timed.values()], default=None)

    def check(self) -> None:
        """Assert the invariants of the senders."""
        for sender in self._senders.values():
            sender.check()
