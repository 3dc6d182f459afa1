"""Sends the data for one peer within a window, and resumes long messages where they broke off.

Messages wait in *lanes*, which take turns. A message that fits a frame leaves whole, and is never
sent again from here. A longer one leaves in pieces, and is kept until the receiver has all of it.

A path keeps its order, so the answer to a mark shows whether the data sent before it has arrived.
Only such an answer causes a piece to be retransmitted. If no answer comes, the sender only sends
further marks.

When a message leaves depends on its kind and size:

- Control messages (gossip, auctions, Raft's votes, heartbeats and responses, and workers'
  heartbeats and their acknowledgements of results): at once.
- Any other of up to 1 KiB: at once, unless earlier messages wait in its lane.
- Up to 64 KiB: whole, when the window has room.
- Longer: in pieces, when the window has room.

Each protocol has a lane for its long messages and one for the others. Each partition has one for
its appends and snapshots. Only one long message at a time is on its way to a peer.

A message is dropped if an identical one is waiting or on its way in pieces. After a slow delivery,
copies are dropped for another second, or for as long as a long message took, up to 20 s. So a
resend timer in effect starts after the last byte.

Each answer gives a round trip and a delivery rate. The window is the highest rate of the last three
to six seconds, times the least round trip plus 100 ms. It stays between 32 KiB and 1 MiB. A remote
worker's link uses the same window for its stream.

After a new link or a change of relay, the first answer says where to resume. Queued messages are
dropped after 20 s without progress, or when gossip reports the member as down.

Invariants:
    bulk-at-most-once: a message is put together once at most, also if the receiver restarts.
    bulk-queue-bounded: the bytes that are kept for one peer have a limit.
"""

from collections import deque
from collections.abc import Hashable

from mesh.core.bulk.line_window import Window
from mesh.core.bulk.messages import PIECE_BYTES, Mark, Marked, Piece
from protocols.lags import NOTICED_NS, RESUMES_NS
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.wire import BULK_LIMIT, MESSAGE_LIMIT, encode

QUEUE_BYTES = 64 * 1024 * 1024
"""The most bytes that are queued for one peer. A message that does not fit is dropped."""
ASK_FIRST_NS, ASK_MOST_NS = 100 * MILLISECOND_NS, SECOND_NS
"""The first and the longest pause between unanswered marks. A round trip is added to it, and also
half of `Overlay.patience_ns` if this peer seems slow."""
GIVE_UP_NS = RESUMES_NS
"""All queued messages are dropped after this long without progress."""
ANSWER_NS = SECOND_NS
"""For at least this long after a slow delivery, a copy of the message is dropped."""
REMEMBERED_BYTES = BULK_LIMIT
"""The most bytes of delivered messages that are kept in order to recognise copies of them."""
ENDS_BYTES = 128

Frame = tuple[bytes, ...]
"""Messages that end with a mark. Each such group is sent as a frame of its own, because a frame is
delivered only when all of it has arrived."""


class _Message:
    """A queued message. For a long one that has begun, `start` is its position in the stream."""

    __slots__ = ("data", "key", "queued_at", "start")

    def __init__(self, data: bytes, key: Hashable, queued_at: Instant) -> None:
        self.data = data
        self.key = key
        self.queued_at = queued_at
        self.start = 0

    @property
    def end(self) -> int:
        return self.start + len(self.data)


class Sender:
    """Queues and paces the messages that go to one peer.

    Attributes:
        lanes: The messages that have not left completely. The first lane has the next turn.
        due: When to call `wake`, or `NEVER`.
    """

    def __init__(self, session: int, overlay: Overlay = NO_FORWARDING) -> None:
        """`session` is a random number, from which the sessions are counted."""
        self._overlay = overlay
        self.lanes: dict[Hashable, deque[_Message]] = {}
        self.window = Window()
        self.due: Instant = NEVER
        self._bytes = 0
        self._known: dict[Hashable, _Message] = {}
        """The messages whose duplicates are dropped. The key, which is a message's length and its
        two ends, only serves to find a candidate. All bytes are then compared."""
        self._delivered: deque[tuple[Instant, _Message]] = deque()
        self._delivered_bytes = 0
        self._session = session
        self._stream: deque[_Message] = deque()
        """The long messages that have begun, until the receiver has them."""
        self._current: _Message | None = None
        """The last message of `_stream`, while it is still in its lane."""
        self._received = self._position = self._furthest = 0
        """Three positions in the stream: how much has arrived, where the next piece begins, and how
        much has been sent."""
        self._marks: dict[int, tuple[int, Instant]] = {}
        """For each unanswered mark, the stream's position and when its oldest data was queued."""
        self._marked = self._rewound = 0
        """The number of the last mark, and of the last one before the stream was wound back."""
        self._unmarked_since: Instant = NEVER
        self._progress_at: Instant = 0
        self._pause_ns = ASK_FIRST_NS
        self._losses = 0
        """How often in a row the stream was wound back without any progress."""
        self._must_ask = False

    def offer(self, lane: Hashable, data: bytes, now: Instant, *, may_repeat: bool) -> bool:
        """Return True if a message may leave at once. Otherwise it is queued, or dropped.

        A duplicate of a message that is queued or in flight is dropped, unless `may_repeat` is set.
        """
        key = None if may_repeat else (len(data), data[:ENDS_BYTES], data[-ENDS_BYTES:])
        if self._delivered:
            self._forget_delivered(now)
        if key in self._known and self._known[key].data == data:
            return False
        is_free = not self.lanes and self.window.room(now) > 0 and not self.needs_mark(now)
        if is_free and len(data) <= MESSAGE_LIMIT:
            self.window.add(len(data), now)
            return True
        if len(data) <= BULK_LIMIT and self._bytes + len(data) <= QUEUE_BYTES:
            message = _Message(data, key, now)
            self.lanes.setdefault(lane, deque()).append(message)
            self._bytes += len(data)
            if key is not None:
                self._known[key] = message
        return False

    @property
    def is_unfinished(self) -> bool:
        """Whether a long message has begun, and has not arrived."""
        return bool(self._stream)

    def needs_mark(self, now: Instant) -> bool:
        """Return whether enough bytes have been sent since the last mark to send another mark."""
        return self.window.sent - self._marked >= self.window.step(now)

    def take(self, now: Instant) -> list[Frame]:
        """Return the frames that the window allows to be sent now."""
        frames: list[Frame] = []
        # On a fast path, the mark behind the next message comes soon enough to serve for both.
        is_due = self.needs_mark(now) and not (self.window.is_near and self._may_send(now))
        if self._must_ask or is_due:
            frames.append((self._mark(now),))
        frame: list[bytes] = []
        while self._may_send(now):
            frame.append(self._next(now))
            self.window.add(len(frame[-1]), now)
            if self.needs_mark(now):
                frames.append((*frame, self._mark(now)))
                frame = []
        if frame:
            frames.append((*frame, self._mark(now)))
        return frames

    def _may_send(self, now: Instant) -> bool:
        return self._has_more and self._losses < 2 and self.window.room(now) > 0

    @property
    def _has_more(self) -> bool:
        return bool(self.lanes) or self._position < self._furthest

    def _next(self, now: Instant) -> bytes:
        if self._position < self._furthest:
            return self._piece(next(it for it in self._stream if it.end > self._position), now)
        name = next(name for name, lane in self.lanes.items() if self._may_go(lane[0]))
        lane = self.lanes[name] = self.lanes.pop(name)
        message = lane[0]
        if len(message.data) <= MESSAGE_LIMIT:
            self._unmarked_since = min(self._unmarked_since, message.queued_at)
            self._leave_lane(name)
            self._release(message, now)
            return message.data
        if self._current is None:
            self._current, message.start = message, self._furthest
            self._stream.append(message)
        piece = self._piece(message, now)
        self._furthest = self._position
        if self._position == message.end:
            self._current = None
            self._leave_lane(name)
        return piece

    def _may_go(self, message: _Message) -> bool:
        """Return whether a message may be sent. Only one long message is sent at a time."""
        return self._current in (None, message) or len(message.data) <= MESSAGE_LIMIT

    def _leave_lane(self, name: Hashable) -> None:
        self.lanes[name].popleft()
        if not self.lanes[name]:
            del self.lanes[name]

    def _piece(self, message: _Message, now: Instant) -> bytes:
        position, size = self._position, min(PIECE_BYTES, self.window.step(now))
        if position < self._furthest:
            size = min(size, self._furthest - position)
        offset = position - message.start
        data = message.data[offset : offset + size]
        self._position += len(data)
        self._unmarked_since = min(self._unmarked_since, message.queued_at)
        return encode(Piece(self._session, position, message.end - self._position, data))

    def _mark(self, now: Instant) -> bytes:
        has_data = self.window.sent > self._marked
        since = min(self._unmarked_since, now) if has_data else NEVER
        if self.due == NEVER:
            self._progress_at, self._pause_ns = now, ASK_FIRST_NS
            self._ask_later(now)
        self.window.add(1, now)
        self._marked, self._unmarked_since, self._must_ask = self.window.sent, NEVER, False
        self._marks[self._marked] = (self._position, since)
        waited_ns = max(0, now - self._oldest(since)) if has_data else 0
        return encode(Mark(self._session, self._marked, waited_ns))

    def _oldest(self, since: Instant) -> Instant:
        for queue in (self._stream, *self.lanes.values()):
            if queue and queue[0].queued_at < since:
                since = queue[0].queued_at
        return since

    def _ask_later(self, now: Instant) -> None:
        pause_ns = self._pause_ns + self._overlay.patience_ns // 2
        self.due = now + pause_ns + min(self.window.round_trip_ns, ASK_MOST_NS)

    def answered(self, answer: Marked, now: Instant) -> int:
        """Handle the answer to a mark.

        Return the age of the oldest message if the answer shows progress, and otherwise 0.
        """
        if answer.session != self._session or answer.number not in self._marks:
            return 0
        if answer.position > self._furthest:
            return 0
        position, since = self._marks[answer.number]
        for number in [each for each in self._marks if each <= answer.number]:
            since = min(since, self._marks.pop(number)[1])
        self.window.confirm(answer.number, now)
        waited_ns = max(0, now - self._oldest(since))
        has_gap = answer.position < position
        is_stuck = has_gap or (self._losses and self._stream)
        is_progress = answer.position > self._received or not is_stuck
        if answer.position > self._received:
            self._received, self._losses = answer.position, 0
            self._position = max(self._position, self._received)
            while self._stream and self._stream[0].end <= self._received:
                self._release(self._stream.popleft(), now)
        if has_gap and answer.number > self._rewound:
            self._rewind(answer.position, now)
        elif is_progress:
            self._losses = 0
        if is_progress:
            self._progress_at, self._pause_ns = now, ASK_FIRST_NS
            self._ask_later(now)
        if not (self._marks or self._has_more):
            self.due, self._losses = NEVER, 0
        return waited_ns if is_progress else 0

    def _rewind(self, position: int, now: Instant) -> None:
        """Resume from the receiver's position. After two losses in a row, wait for the timer."""
        self._losses += 1
        self._rewound = self._marked
        if position and position == self._received:
            self._position = position
            return
        # The receiver may have restarted, so it may have had the messages that have left whole.
        for message in self._stream:
            if message is not self._current:
                self._bytes -= len(message.data)
                self._forget(message)
        self._begin_session()

    def _begin_session(self) -> None:
        self._session += 1
        self._stream.clear()
        self._current = None
        self._received = self._position = self._furthest = 0
        self._forget_path()

    def _forget_path(self) -> None:
        self._marks.clear()
        self.window.reset()
        self._marked = self.window.sent

    def path_changed(self) -> None:
        """Measure the new path, and ask the receiver how much has arrived over the old one."""
        self._must_ask = self.due != NEVER
        self._forget_path()
        self._forget_delivered(NEVER)

    def wake(self, now: Instant) -> None:
        """Send another mark, or drop the whole queue after too long without progress."""
        if now - self._progress_at < GIVE_UP_NS:
            self._must_ask, self._losses = True, min(self._losses, 1)
            self._pause_ns = min(2 * self._pause_ns, ASK_MOST_NS)
            self._ask_later(now)
            return
        self.lanes.clear()
        self._forget_delivered(NEVER)
        self._known.clear()
        self._bytes = self._losses = 0
        self.due, self._must_ask = NEVER, False
        self._begin_session()

    def _release(self, message: _Message, now: Instant) -> None:
        """Remove a delivered message. If it was slow, go on dropping its copies for a while.

        The protocol's resend timer started when the message was queued, so it may fire too early.
        """
        size, waited_ns = len(message.data), now - message.queued_at
        self._bytes -= size
        if waited_ns < NOTICED_NS or message.key is None:
            self._forget(message)
            return
        # The receiver of a long message may have to replicate it before it answers.
        kept_ns = max(ANSWER_NS, min(waited_ns, GIVE_UP_NS) if size > MESSAGE_LIMIT else 0)
        self._delivered.append((now + kept_ns, message))
        self._delivered_bytes += size
        self._forget_delivered(now)

    def _forget_delivered(self, now: Instant) -> None:
        delivered = self._delivered
        while delivered and (delivered[0][0] <= now or self._delivered_bytes > REMEMBERED_BYTES):
            _, message = delivered.popleft()
            self._delivered_bytes -= len(message.data)
            self._forget(message)

    def _forget(self, message: _Message) -> None:
        if self._known.get(message.key) is message:
            del self._known[message.key]

    def check(self) -> None:
        """Assert that the count of queued bytes is right, and that a long message has a timer."""
        kept = [it for lane in self.lanes.values() for it in lane if it is not self._current]
        size = sum(len(message.data) for message in (*kept, *self._stream))
        assert size == self._bytes <= QUEUE_BYTES, "bulk-queue-bounded"
        assert not self._stream or self.due != NEVER, "bulk-queue-bounded: nothing would end it"
