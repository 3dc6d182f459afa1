"""Deletes the expired rows of one table from the partitions that a peer leads, in portions.

A subclass says when a partition's next row expires, and deletes a portion. Whoever writes a row
calls `watch`. Nothing else is stored, so a new leader finds what is due from the rows alone.

Time is the date that a majority of clocks confirms, so one wrong clock deletes nothing early. A
table in which nothing is due causes no reads, no commits and no messages.
"""

from abc import ABC, abstractmethod
from typing import ClassVar

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.parameters import CLOCK_LOOK_NS, NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.rows.partition import Partition

PORTIONS_APART_NS = MILLISECOND_NS
"""The peer has this long for its other work between two portions."""
FULL_NS = SECOND_NS
"""How long a sweep waits for a partition in which too much is waiting for the replicas."""


class Sweeper(TimedPart, ABC):
    """Base class for a table of rows that expire. It deletes one portion in each wake.

    Attributes:
        pause_ns: Once nothing is left to delete, what falls due within this time shares a commit.
        awaits_commits: A portion waits until the last one is committed. That suits a table in
            which any number of rows can fall due at once, and which need not keep up with writers.
    """

    pause_ns: ClassVar[int] = 0
    awaits_commits: ClassVar[bool] = False

    def __init__(self, context: LeaderContext) -> None:
        self._partitions = context.partitions
        self._outbox = context.outbox
        self._walls: dict[int, int] = {}
        """From when each partition may have something to delete. They take turns in this order."""
        self._ticket = 0
        self.due = NEVER

    @abstractmethod
    def _next_expiry(self, led: Partition, now: Now) -> int:
        """Return the wall-clock time from which a partition has something to delete, or `NEVER`."""

    @abstractmethod
    def _delete_portion(self, led: Partition, now: Now) -> None:
        """Delete a bounded number of the rows that have expired by `now.certain_wall_ns`."""

    def watch(self, partition: int, wall_ns: int, now: Now) -> None:
        """Have a partition swept once a wall-clock time has come."""
        if wall_ns < self._walls.get(partition, NEVER):
            self._walls[partition] = wall_ns
            self.due = min(self.due, self._time_to_look(wall_ns, now))

    def _time_to_look(self, wall_ns: int, now: Now) -> int:
        left_ns = min(wall_ns - now.certain_wall_ns, CLOCK_LOOK_NS)
        return now.monotonic_ns + max(self.pause_ns, left_ns)

    def leadership_started(self, partition: int, now: Now) -> None:
        """Schedule the deletions that the partition's earlier leader has left."""
        self.watch(partition, self._next_expiry(self._partitions.by_number[partition], now), now)

    def leadership_ended(self, partition: int) -> None:
        """Leave a partition's rows to its next leader."""
        self._walls.pop(partition, None)

    def deadline(self) -> int:
        """Return when to look at the clock or delete a portion, unless a commit is awaited."""
        return NEVER if self._ticket and self._outbox.is_held(self._ticket) else self.due

    def wake(self, now: Now) -> None:
        """Delete a portion in the next partition that has expired rows, and set the timer."""
        if self.due > now.monotonic_ns or self._outbox.is_held(self._ticket):
            return
        wall_ns, is_full = now.certain_wall_ns, self._outbox.is_full_for
        ready = [each for each, at in self._walls.items() if at <= wall_ns and not is_full(each)]
        if ready:
            self._sweep(ready[0], now)
        if not self._walls:
            self.due = NEVER
        elif (earliest := min(self._walls.values())) > wall_ns:
            self.due = self._time_to_look(earliest, now)
        else:
            self.due = now.monotonic_ns + (PORTIONS_APART_NS if ready else FULL_NS)

    def _sweep(self, partition: int, now: Now) -> None:
        led = self._partitions.change(partition)
        if self.awaits_commits:
            self._partitions.confirm(partition)  # A ticket needs a commit, even an empty one.
            self._ticket = self._outbox.ticket(partition)
        self._delete_portion(led, now)
        del self._walls[partition]
        self.watch(partition, self._next_expiry(led, now), now)
