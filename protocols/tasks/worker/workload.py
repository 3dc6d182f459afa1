"""Reports how busy this peer is: to its auction, so that bids are accurate, and to gossip.

The auction is told about each skill, only after a significant change and at most once in
`observe_ns`. It is told at once when the number of places taken by jobs without a slot changes.

Gossip is told the load of the whole peer, so that others avoid it when it is busy. The load is the
time in milliseconds needed to finish the jobs that are here: for each skill, the number of jobs
times their mean duration, divided by its slots. It is reported after a significant change that has
lasted for `load_ns`. So a series of single calls does not make a peer look busy or cost an event
each, and an idle peer needs no step for it.
"""

from collections.abc import Mapping

from protocols.quotes import agent_of
from protocols.signals import WorkObserved
from protocols.tasks.events import LoadObserved
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.worker.jobs import Hosted, HostedKey


class SkillWorkloads:
    """Reports the workload of each skill to the auction."""

    def __init__(self, parameters: TaskParameters, outbox: TaskOutbox) -> None:
        self._parameters = parameters
        self._outbox = outbox
        self.waiting: dict[Hosted, None] = {}
        """The skills whose report is delayed."""

    def look(self, hosted: Hosted, now: int) -> None:
        """Report a skill's workload, now or soon, if it has changed significantly."""
        if hosted.group and agent_of(hosted.group):
            return  # Its quotes carry its load.
        queued, mean_us = hosted.queued, int(hosted.mean_us)
        direct = min(hosted.slots_taken, hosted.slots)
        priority = hosted.queue.priority if direct and hosted.queue.size else None
        if direct != hosted.told_direct or priority != hosted.told_priority:
            hosted.told_priority = priority
            self._tell(hosted, queued, mean_us, direct, now)
            return
        moved = abs(queued - hosted.told_queued) > max(hosted.slots, hosted.told_queued // 4)
        # Always report an empty queue, so that idle slots go to leaders that are waiting.
        moved = moved or (not queued and hosted.told_queued > 0)
        if not moved and 4 * abs(mean_us - hosted.told_mean_us) <= hosted.told_mean_us:
            self.waiting.pop(hosted, None)
            return
        if now < hosted.observed_at:
            self.waiting[hosted] = None
            return
        self._tell(hosted, queued, mean_us, direct, now)

    def _tell(self, hosted: Hosted, queued: int, mean_us: int, direct: int, now: int) -> None:
        hosted.observed_at = now + self._parameters.observe_ns
        hosted.told_queued, hosted.told_mean_us = queued, mean_us
        hosted.told_direct = direct
        self.waiting.pop(hosted, None)
        spec, priority = hosted.spec, hosted.told_priority
        self._outbox.emit(
            WorkObserved(spec.name, spec.version, queued, mean_us, direct, hosted.group, priority)
        )

    def wake(self, now: int) -> None:
        """Check again the skills whose report was delayed because the last one was too recent."""
        for hosted in tuple(self.waiting):
            if hosted.observed_at <= now:
                self.look(hosted, now)

    def deadline(self) -> int:
        """Return when the next delayed report of a skill's workload is due, or `NEVER`."""
        return min((hosted.observed_at for hosted in self.waiting), default=NEVER)


UNKNOWN_US = 1_000_000
"""The assumed duration of a job if no job of its skill has ended yet."""
STEP_MS = 50
"""A change is reported only if it is at least this large and at least a quarter of the load."""
MICROSECONDS = 1_000
"""The microseconds in a millisecond."""
LOAD_MOST_MS = 24 * 3600 * 1000


class OwnLoad:
    """Reports the load of this peer to gossip.

    Attributes:
        due: When `wake` should be called next.
    """

    def __init__(
        self,
        me: bytes,
        parameters: TaskParameters,
        outbox: TaskOutbox,
        hosted: Mapping[HostedKey, Hosted],
    ) -> None:
        """Watch the skills in `hosted`, which the worker owns and keeps changing."""
        self._me = me
        self._parameters = parameters
        self._outbox = outbox
        self._hosted = hosted
        self._told_ms = 0
        self.due = NEVER

    def look(self, now: int) -> None:
        """Start the timer if the load has changed significantly, and otherwise cancel it."""
        if not self._is_notable(self.load_ms):
            self.due = NEVER
        elif self.due == NEVER:
            self.due = now + self._parameters.load_ns

    def wake(self, now: int) -> None:
        """Report the load once its change has lasted long enough."""
        if self.due <= now:
            self.due = NEVER
            self._told_ms = self.load_ms
            self._outbox.emit(LoadObserved(self._me, self._told_ms))

    def _is_notable(self, load_ms: int) -> bool:
        was_ms = self._told_ms
        if (load_ms == 0) != (was_ms == 0):
            return True
        return abs(load_ms - was_ms) >= max(STEP_MS, was_ms // 4)

    @property
    def load_ms(self) -> int:
        """The estimated milliseconds that this peer needs to finish the jobs that it has.

        It is at least 1 if there is any job.
        """
        load_us = 0
        for hosted in self._hosted.values():
            queued = hosted.queued
            if queued:
                mean_us = int(hosted.mean_us) if hosted.samples else UNKNOWN_US
                load_us += max(MICROSECONDS, queued * mean_us // (hosted.slots or 1))
        return min(load_us // MICROSECONDS, LOAD_MOST_MS)
