"""The time that new leaders get to adopt running attempts, after tasks may have moved.

Each partition has a window. While it is open, this peer neither acknowledges nor refuses results
and steps of the partition's tasks that it does not hold, because their workers would then drop what
the new leader still needs.

A worker names only a task's id, and a keyed child is a *guest*: it is stored in another partition
than that of its id. So the window of a partition whose guests may report here counts for all ids.
That is a partition in which this process has sent or adopted an attempt at a guest. An earlier
process may have done so in any, so each window also counts for all ids until it has closed once.

Only time in which this peer runs counts. After a pause, its view of the leaders is out of date, and
workers' messages may be read before the news. So a window is closed by a timer, and a late timer
starts it again. Noticing every pause takes a timer that ticks, which an idle peer is spared: the
first message that is held back starts the open windows again, with ticks.
"""

from collections.abc import Container, Iterable, Sequence

from protocols.machine import SECOND_NS, Now
from protocols.tasks.ids import partition_of
from protocols.tasks.messages import ANY_PARTITION
from protocols.tasks.parameters import LATE_NS, NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.state.task import Task

ADOPTION_NS = 5 * SECOND_NS
"""How long a new leader may take to adopt the attempts that are out."""


class AdoptionWindow(TimedPart):
    """Tracks for each partition whether a new leader may still be adopting running attempts.

    All windows share one timer.

    Attributes:
        due: When to call `wake`.
    """

    def __init__(self) -> None:
        self.due = NEVER
        self._count = 1
        self._leaderless: set[int] = set()
        self._closes_at: dict[int, int] = {}
        """The windows whose time is running. Those of leaderless partitions stay open after it."""
        self._closed_once: set[int] = set()
        self._with_guests: set[int] = set()
        self._is_ticking = False

    def expect(self, task: Task, partition_of_id: int) -> None:
        """Record that workers will report here on a task, perhaps outside its id's partition."""
        if task.partition != partition_of_id:
            self._with_guests.add(task.partition)

    def routes_changed(self, partition: int, has_leader: Sequence[bool], now: int) -> None:
        """Restart the time that a partition's new leader has to take over running attempts.

        The partition may have another leader, and `ANY_PARTITION` means that any may have.
        `has_leader` says for each partition whether it has a reachable leader now.
        """
        self._count = len(has_leader)
        before = self._leaderless
        self._leaderless = {each for each, is_led in enumerate(has_leader) if not is_led}
        moved = range(self._count) if partition == ANY_PARTITION else (partition,)
        self.restart((*moved, *sorted(before - self._leaderless)), now)

    def restart(self, partitions: Iterable[int], now: int) -> None:
        """Restart the time that these partitions' leaders have to take over running attempts.

        Their tasks may just have moved.
        """
        if now - self.due > LATE_NS:
            partitions = (*partitions, *self._closes_at)  # `wake` will not see this pause.
        self._closes_at |= dict.fromkeys(partitions, now + ADOPTION_NS)
        if self._is_ticking:
            self._close(now)
        else:
            self.due = now + ADOPTION_NS

    def partitions_of(self, tasks: Iterable[str]) -> set[int]:
        """Return the partitions that these ids belong to, for `is_open`."""
        return {partition_of(task, self._count) for task in tasks}

    def is_open(self, partitions: Container[int]) -> bool:
        """Return whether a new leader may still take over running attempts of these partitions."""
        return self._any_counts((*self._leaderless, *self._closes_at), partitions)

    def _any_counts(self, windows: Iterable[int], partitions: Container[int]) -> bool:
        return any(
            each in partitions or each in self._with_guests or each not in self._closed_once
            for each in windows
        )

    def holds_back(self, task: str, now: int) -> bool:
        """Return whether a worker's message about an unknown task has to stay unanswered for now.

        It has to while a new leader may still take over the attempt, and so need the message.
        """
        own = (partition_of(task, self._count),)
        if not self._is_ticking and self._any_counts(self._closes_at, own):
            self._is_ticking = True
            self.restart(self._closes_at, now)
        return self.is_open(own)

    def wake(self, now: Now) -> None:
        """End the waits for new leaders to take over running attempts, if their time has passed.

        If this timer is late because the process was paused, the waits start again instead.
        """
        mono = now.monotonic_ns
        if mono - self.due > LATE_NS:
            self.restart(self._closes_at, mono)
        elif mono >= self.due:
            self._close(mono)

    def _close(self, now: int) -> None:
        for partition in [each for each, at in self._closes_at.items() if at <= now]:
            del self._closes_at[partition]
            if partition not in self._leaderless:
                self._closed_once.add(partition)
        self._is_ticking = bool(self._closes_at)
        self.due = min(now + LATE_NS, *self._closes_at.values()) if self._is_ticking else NEVER
