"""How busy this peer is, told to its auction so that its bids say the truth, and to its gossip.

The auction hears of each skill, on notable change only, and at most once in `observe_ns`;
at once where jobs without a slot take more or fewer of its places.

Gossip hears of the load of the whole peer, so that others leave it alone when it is busy: the
time, in milliseconds, until what is here would be worked off: of each skill the jobs, times
their mean duration, over its slots. Told on notable change that has lasted for `load_ns`: one
call after the other does not make a peer look busy, and costs no event each. A peer that rests
takes no step for it.
"""

from collections.abc import Mapping

from protocols.signals import WorkObserved
from protocols.tasks.events import LoadObserved
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.worker.jobs import Hosted


class Observing:
    """What was told last, and what is to be told soon."""

    def __init__(self, parameters: TaskParameters, outbox: TaskOutbox) -> None:
        self._parameters = parameters
        self._outbox = outbox
        self._waiting: dict[Hosted, None] = {}

    def look(self, hosted: Hosted, now: int) -> None:
        """Something changed at a skill."""
        queued, mean_us = hosted.queued, int(hosted.mean_us)
        direct = min(hosted.slots_taken, hosted.slots)
        if direct != hosted.told_direct:
            self._tell(hosted, queued, mean_us, direct, now)
            return
        moved = abs(queued - hosted.told_queued) > max(hosted.slots, hosted.told_queued // 4)
        # Slots that idle are given to those that wait.
        moved = moved or (not queued and hosted.told_queued > 0)
        if not moved and 4 * abs(mean_us - hosted.told_mean_us) <= hosted.told_mean_us:
            self._waiting.pop(hosted, None)
            return
        if now < hosted.observed_at:
            self._waiting[hosted] = None
            return
        self._tell(hosted, queued, mean_us, direct, now)

    def _tell(self, hosted: Hosted, queued: int, mean_us: int, direct: int, now: int) -> None:
        hosted.observed_at = now + self._parameters.observe_ns
        hosted.told_queued, hosted.told_mean_us = queued, mean_us
        hosted.told_direct = direct
        self._waiting.pop(hosted, None)
        spec = hosted.spec
        self._outbox.emit(WorkObserved(spec.name, spec.version, queued, mean_us, direct))

    def wake(self, now: int) -> None:
        """Looks again at what was told too lately."""
        for hosted in tuple(self._waiting):
            if hosted.observed_at <= now:
                self.look(hosted, now)

    def deadline(self) -> int:
        """When `wake` is wanted."""
        if not self._waiting:
            return NEVER
        return min((hosted.observed_at for hosted in self._waiting), default=NEVER)


UNKNOWN_US = 1_000_000
"""What a job counts for where none of its skill has ended yet."""
STEP_MS = 50
"""Changes below this, and below a quarter, are not told."""
MICROSECONDS = 1_000
"""In a millisecond."""
LOAD_MOST_MS = 24 * 3600 * 1000


class OwnLoad:
    """What was told last, and since when that has not been so.

    Attributes:
        due: when `wake` is wanted.
    """

    def __init__(
        self,
        me: bytes,
        parameters: TaskParameters,
        outbox: TaskOutbox,
        hosted: Mapping[tuple[str, str], Hosted],
    ) -> None:
        """Takes the skills to look at; the mapping is another's, and changes."""
        self._me = me
        self._parameters = parameters
        self._outbox = outbox
        self._hosted = hosted
        self._told_ms = 0
        self.due = NEVER

    def look(self, now: int) -> None:
        """Something changed at a skill."""
        if not self._is_notable(self.load_ms):
            self.due = NEVER
        elif self.due == NEVER:
            self.due = now + self._parameters.load_ns

    def wake(self, now: int) -> None:
        """Tells what has lasted."""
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
        """Of now. One at least where anything is to do."""
        load_us = 0
        for hosted in self._hosted.values():
            queued = hosted.queued
            if queued:
                mean_us = int(hosted.mean_us) if hosted.samples else UNKNOWN_US
                load_us += max(MICROSECONDS, queued * mean_us // (hosted.slots or 1))
        return min(load_us // MICROSECONDS, LOAD_MOST_MS)
