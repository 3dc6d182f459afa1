r"""The log of one topic; see docs/reference/formats.md.

    T/TOPIC            a `LogHead`
    L/TOPIC\0OFFSET    an `Event`

Ids are expiring values (`tasks/expiry/values.py`). They are kept apart from events, so a short
retention does not let a retry publish again. With each id the leader stores the event's offset, and
a digest of its key and data, to tell a retry from a mistake.

`ctx.publish` sends its request, and then records the answer as a step. If the attempt is lost in
between, the next one repeats the request under the same id. That is why the ids of handlers are
remembered for at least 90 days. A caller's idempotency key, and with it a task's id, can be used
again sooner, so the ids that such a task generates include the time of its acceptance.
"""

from bisect import bisect_left

import msgspec

from protocols.tasks.bounds import ActorPrefixes
from protocols.tasks.expiry.values import VALUES, expire_at, hash_of
from protocols.tasks.ids import partition_of_name
from protocols.tasks.messages import NIL
from protocols.tasks.rows.index import number_key
from protocols.tasks.rows.rows import PartitionRows
from protocols.wire import encode

TOPICS, EVENTS = b"T/", b"L/"
DAY_MS = 86_400_000
RETENTION_MS, RETENTION_BYTES = 7 * DAY_MS, 1_000_000_000
STATED_SIZE, STATED_AGE = 1, 2


class LogHead(msgspec.Struct, array_like=True):
    """A topic's stored header: the offsets and size of its events, and its retention.

    Attributes:
        first: The offset of its oldest event.
        end: The offset that the next event gets.
        size: The bytes of its events.
        first_ms: When its oldest event was published.
        revision: A number that changes with its retention.
        latest_ms: The highest time that any of its events has had.
        stated: `STATED_AGE` once somebody has stated an age, or else `STATED_SIZE` or 0.
    """

    first: int = 0
    end: int = 0
    size: int = 0
    first_ms: int = 0
    retention_ms: int = RETENTION_MS
    retention_bytes: int = RETENTION_BYTES
    revision: int = 0
    latest_ms: int = 0
    stated: int = 0

    @property
    def is_old_style(self) -> bool:
        """Whether the retention was set before mesh version 14, so it deletes unread events too."""
        limits = self.retention_ms, self.retention_bytes
        return not self.stated and limits != (RETENTION_MS, RETENTION_BYTES)


class Event(msgspec.Struct, frozen=True, array_like=True):
    """An event in a log. Its time is that of the leader that appended it.

    Attributes:
        latest_ms: The highest time up to this event. Unlike `time_ms`, it never decreases.
        actors: The only actors that it may reach, if its publisher had a token.
        id: It is empty once the event has been erased, and no subscription gets it any more.
    """

    id: str
    key: str
    time_ms: int
    data: msgspec.Raw
    traceparent: str = ""
    latest_ms: int = 0
    actors: ActorPrefixes | None = None
    cause: bytes = b""


_event = msgspec.msgpack.Decoder(Event)
_identity = msgspec.msgpack.Decoder(tuple[int, bytes])


class Log:
    """Reads and changes the events of one topic. After a change, the caller calls `save`."""

    def __init__(self, rows: PartitionRows, topic: str, head: LogHead) -> None:
        self.rows = rows
        self.topic = topic
        self.head = head
        self._prefix = EVENTS + topic.encode() + b"\0"

    def save(self) -> None:
        """Write the log's `head` to its row."""
        self.rows.changes[TOPICS + self.topic.encode()] = encode(self.head)

    def delete(self) -> None:
        """Delete the head of an empty log."""
        self.rows.changes[TOPICS + self.topic.encode()] = None

    def read(self, offset: int) -> Event:
        """Return an event that is in the log."""
        return _event.decode(self.rows.value(self._prefix + number_key(offset)))

    def offset_at(self, time_ms: int) -> int:
        """Return the offset of the first event that was published at or after a time."""
        offsets = range(self.head.first, self.head.end)
        return offsets.start + bisect_left(offsets, time_ms, key=lambda at: self.read(at).latest_ms)

    def find(self, event_id: str) -> tuple[int, bytes] | None:
        """Return the offset and the digest of the event with an id, if that id is remembered."""
        value = self.rows.get(VALUES + self._hash_of(event_id))
        return None if value is None else _identity.decode(value)

    def append(self, events: list[tuple[Event, bytes]], ids_until_wall_ns: int) -> None:
        """Append new events, each with its digest, and remember their ids until a time."""
        head, changes = self.head, self.rows.changes
        if head.first == head.end:
            head.first_ms = events[0][0].time_ms
        hashes = [self._hash_of(event.id) for event, _ in events]
        for hashed, (event, digest) in zip(hashes, events, strict=True):
            head.latest_ms = max(head.latest_ms, event.time_ms)
            value = encode(msgspec.structs.replace(event, latest_ms=head.latest_ms))
            changes[self._prefix + number_key(head.end)] = value
            changes[VALUES + hashed] = encode((head.end, digest))
            head.end += 1
            head.size += len(value)
        expire_at(self.rows, hashes, ids_until_wall_ns)

    def erase(self, offset: int) -> None:
        """Erase an event's content, and keep only its offset and its times."""
        key, event = self._prefix + number_key(offset), self.read(offset)
        value = encode(Event("", "", event.time_ms, NIL, latest_ms=event.latest_ms))
        self.head.size += len(value) - len(self.rows.value(key))
        self.rows.changes[key] = value

    def drop_first(self) -> Event:
        """Delete the oldest event, and return it."""
        head, key = self.head, self._prefix + number_key(self.head.first)
        value = self.rows.value(key)
        self.rows.changes[key] = None
        head.first += 1
        head.size -= len(value)
        head.first_ms = self.read(head.first).time_ms if head.first < head.end else 0
        return _event.decode(value)

    def _hash_of(self, event_id: str) -> bytes:
        return hash_of(f"{self.topic}\0{event_id}")


def partition_of_topic(topic: str, count: int) -> int:
    """Return the partition that holds a topic."""
    return partition_of_name(f"mesh/topics/{topic}", count)
