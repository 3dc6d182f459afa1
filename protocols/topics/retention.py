"""Deletes the events that are too old or do not fit their topic's size.

The leader deletes the oldest events in portions, about a second after they have become too old or
the log too large. Age is measured by the date that a majority of clocks confirms.

It stops at an event that some subscription has not started to deliver. A stated age deletes that
one too, and so do both limits of a retention from before mesh version 14. In the same commit, the
subscription counts the event as missed.

A topic without events, subscriptions or a retention of its own is forgotten, and its offsets then
begin at 0 again. An idle topic causes no commits and no messages.
"""

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.expiry.sweeper import Sweeper
from protocols.tasks.parameters import NEVER
from protocols.tasks.rows.partition import Partition
from protocols.topics.led_topics import LedTopics, Topic
from protocols.topics.log import STATED_AGE

ROWS_PER_STEP, BYTES_PER_STEP = 1024, 4 * 1024 * 1024


class Retention(Sweeper):
    """Deletes old events from the topics of one leader, one portion in each step."""

    pause_ns = SECOND_NS

    def __init__(self, context: LeaderContext, topics: LedTopics) -> None:
        super().__init__(context)
        self._topics = topics

    def watch_topic(self, partition: int, topic: Topic, now: Now) -> None:
        """Schedule a topic's next trim, after its events, retention or subscriptions changed."""
        self.watch(partition, expiry_of(topic, now.certain_wall_ns), now)

    def _next_expiry(self, led: Partition, now: Now) -> int:
        topics = self._topics.by_partition[led.number].values()
        return min([expiry_of(each, now.certain_wall_ns) for each in topics], default=NEVER)

    def _delete_portion(self, led: Partition, now: Now) -> None:
        rows, size, wall = ROWS_PER_STEP, BYTES_PER_STEP, now.certain_wall_ns
        for topic in tuple(self._topics.by_partition[led.number].values()):
            before = rows
            while rows > 0 and size > 0 and expiry_of(topic, wall) <= wall:
                size -= _drop_first(topic)
                rows -= 1 + len(topic.subscriptions)
            if rows != before:
                for subscription in topic.subscriptions.values():
                    subscription.save()
                self._topics.save(led.number, topic)


def expiry_of(topic: Topic, wall: int) -> int:
    """Return the wall-clock time from which a topic's oldest event is to be deleted, as of `wall`.

    It is 0 if the topic is over its size. It is `NEVER` if the topic is empty, or if the event is
    due but is kept for a subscription, which only a stated age overrides.
    """
    if not (head := topic.log.head).size:
        return NEVER
    too_old = (head.first_ms + head.retention_ms) * MILLISECOND_NS
    due = 0 if head.size > head.retention_bytes else too_old
    if due <= wall and topic.kept_for():
        return too_old if head.stated == STATED_AGE else NEVER
    return due


def _drop_first(topic: Topic) -> int:
    offset, event = topic.log.head.first, topic.log.drop_first()
    for subscription in topic.subscriptions.values():
        subscription.lose(offset, event)
    return len(event.data)
