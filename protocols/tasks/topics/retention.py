"""Deletes the events that are too old or do not fit their topic's size, and forgets old ids.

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
from protocols.tasks.parameters import CLOCK_LOOK_NS, NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.rows.index import NUMBER_LENGTH, number_key
from protocols.tasks.rows.rows import PartitionRows
from protocols.tasks.topics.led_topics import LedTopics, Topic
from protocols.tasks.topics.log import HASH_LENGTH, ID_EXPIRIES, IDS, STATED_AGE, hash_of

ROWS_PER_STEP, BYTES_PER_STEP = 1024, 4 * 1024 * 1024
BATCHES_PER_STEP = 128
PAUSE_NS = SECOND_NS
"""Once nothing is left to delete, what falls due within this time shares the next commit."""


class Retention(TimedPart):
    """Deletes old events and event ids from the topics of one leader, one portion in each step.

    Attributes:
        due: When to call `wake`.
    """

    def __init__(self, context: LeaderContext, topics: LedTopics) -> None:
        self._partitions = context.partitions
        self._topics = topics
        self._outbox = context.outbox
        self._walls: dict[int, int] = {}
        """By partition, from when there may be something to delete."""
        self.due = NEVER

    def leadership_started(self, partition: int, now: Now) -> None:
        """Schedule the next deletion of old events or ids in a newly led partition."""
        self._review(partition, now)

    def _review(self, partition: int, now: Now) -> None:
        """Work out when a partition next has something to delete."""
        rows = self._partitions.by_number[partition].rows
        topics = self._topics.by_partition[partition].values()
        walls = [expiry_of(each, now.certain_wall_ns) for each in topics]
        walls += [_time_in(key) for key, _ in rows.first(ID_EXPIRIES, 1)]
        self._walls.pop(partition, None)
        self.watch(partition, min(walls, default=NEVER), now)

    def watch(self, partition: int, wall: int, now: Now) -> None:
        """Schedule the deletion of a partition's old events or ids for a wall-clock time."""
        if wall < NEVER:
            self._walls[partition] = min(wall, self._walls.get(partition, NEVER))
            left = min(max(PAUSE_NS, wall - now.certain_wall_ns), CLOCK_LOOK_NS)
            self.due = min(self.due, now.monotonic_ns + left)

    def watch_topic(self, partition: int, topic: Topic, now: Now) -> None:
        """Schedule a topic's next trim, after its events, retention or subscriptions changed."""
        self.watch(partition, expiry_of(topic, now.certain_wall_ns), now)

    def remembered(self, partition: int, name: str) -> bytes | None:
        """Return the expiring value that `remember` has stored under a name, or None."""
        return self._partitions.by_number[partition].rows.get(IDS + hash_of(f"\0{name}"))

    def remember(
        self, partition: int, name: str, value: bytes | None, for_ns: int, now: Now
    ) -> None:
        """Store a named value in a partition, and delete it `for_ns` after its first write."""
        rows, hashed = self._partitions.change(partition).rows, hash_of(f"\0{name}")
        if rows.get(IDS + hashed) is None:
            rows.changes[ID_EXPIRIES + number_key(now.latest_wall_ns + for_ns) + hashed] = hashed
            self.watch(partition, now.latest_wall_ns + for_ns, now)
        rows.changes[IDS + hashed] = value

    def revise(self, partition: int, name: str, value: bytes) -> None:
        """Replace a value that `remember` has stored, without changing when it expires."""
        self._partitions.change(partition).rows.changes[IDS + hash_of(f"\0{name}")] = value

    def wake(self, now: Now) -> None:
        """Delete a portion of the old events and ids in one partition, if any are due."""
        if self.due > now.monotonic_ns:
            return
        self.due, walls, self._walls = NEVER, self._walls, {}
        for partition, wall in walls.items():
            if partition in self._topics.by_partition:
                self.watch(partition, wall, now)
        late = [partition for partition, wall in self._walls.items() if wall <= now.certain_wall_ns]
        if late and not self._outbox.is_full_for(late[0]):
            has_more = self._delete_portion(late[0], now.certain_wall_ns)
            self._review(late[0], now)
            if has_more or len(late) > 1:
                self.due = now.monotonic_ns + MILLISECOND_NS

    def _delete_portion(self, partition: int, wall: int) -> bool:
        """Delete some events and ids, and return whether more may be due."""
        rows, size = ROWS_PER_STEP, BYTES_PER_STEP
        for topic in tuple(self._topics.by_partition[partition].values()):
            before = rows
            while rows > 0 and size > 0 and expiry_of(topic, wall) <= wall:
                size -= _drop_first(topic)
                rows -= 1 + len(topic.subscriptions)
            if rows != before:
                for subscription in topic.subscriptions.values():
                    subscription.save()
                self._topics.save(partition, topic)
        has_more_ids = _forget_ids(self._partitions.change(partition).rows, wall)
        return rows <= 0 or size <= 0 or has_more_ids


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


def _forget_ids(rows: PartitionRows, wall: int) -> bool:
    """Forget a portion of the ids whose time has come, and return whether there were any."""
    count = 0
    if any(_time_in(key) <= wall for key, _ in rows.first(ID_EXPIRIES, 1)):
        for key, hashes in rows.first(ID_EXPIRIES, BATCHES_PER_STEP):
            if _time_in(key) > wall or count >= ROWS_PER_STEP:
                break
            rows.changes[key] = None
            for at in range(0, len(hashes), HASH_LENGTH):
                rows.changes[IDS + hashes[at : at + HASH_LENGTH]] = None
                count += 1
    return count > 0


def _time_in(key: bytes) -> int:
    return int(key.removeprefix(ID_EXPIRIES)[:NUMBER_LENGTH], 16)
