"""Erases the events of some tasks, chains or owners from the logs of one partition.

The logs are read, a portion for each request, because an index would slow every publisher down. An
event that a subscription has yet to handle stays, and its topic is named.
"""

from typing import Annotated

import msgspec

from mesh.definitions.topic_format import Name
from protocols.tasks.causes import Digest, author_in, marks_in
from protocols.topics.led_topics import Topic
from protocols.wire import CountField

MARKS_LIMIT = 16_384
PORTION_BYTES, EVENT_BYTES = 2 * 1024 * 1024, 2048
"""How much one request reads. An event counts with its data, and with so many bytes more."""


class EraseEvents(msgspec.Struct, frozen=True, array_like=True, tag="topics.erase"):
    """Erases the events with one of these marks (`causes.mark_of`) in a range of one log.

    Without a topic, it only asks for the ranges. So a late copy erases no later event.
    """

    marks: Annotated[tuple[Digest, ...], msgspec.Meta(max_length=MARKS_LIMIT)] = ()
    since_ms: CountField = 0
    topic: Name | None = None
    start: CountField = 0
    end: CountField = 0


class EventsErased(msgspec.Struct, frozen=True):
    """The ranges that are left to read, and whether a marked event has had to stay."""

    left: tuple[tuple[Name, CountField, CountField], ...]
    has_kept: bool = False


def erase_events(topics: dict[str, Topic], request: EraseEvents) -> EventsErased:
    """Erase a portion of the marked events of one topic, and return the ranges left to read.

    An event stays if a subscription has yet to start its delivery. `topics` has the partition's
    topics. A request without a topic only gets the ranges.
    """
    if request.topic is None:
        logs = [log for log, _ in topics.values() if log.head.latest_ms >= request.since_ms]
        ranges = [(log.topic, log.offset_at(request.since_ms), log.head.end) for log in logs]
        return EventsErased(tuple([each for each in ranges if each[1] < each[2]]))
    if request.topic not in topics:
        return EventsErased(())
    (log, subscriptions), marks = topics[request.topic], frozenset(request.marks)
    size, has_kept = 0, False
    for offset in range(max(request.start, log.head.first), min(request.end, log.head.end)):
        if size >= PORTION_BYTES:
            return EventsErased(((log.topic, offset, request.end),), has_kept)
        event = log.read(offset)
        size += EVENT_BYTES + len(event.data)
        author, _ = author_in(event.cause) or ("", 0)
        if marks.isdisjoint(marks_in(event.cause, author)):
            continue
        if any(each.has_yet_to_start(offset) for each in subscriptions.values()):
            has_kept = True
        else:
            log.erase(offset)
            log.save()
    return EventsErased((), has_kept)
