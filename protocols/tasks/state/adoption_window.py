"""The time that new leaders get to adopt running attempts, after tasks may have moved.

While the window is open, this peer neither acknowledges nor refuses results and steps of tasks that
it does not hold, because their workers would then drop what the new leader still needs.

Only time in which this peer runs counts. After a pause, its view of the leaders is out of date, and
workers' messages may be read before the news. So the window is closed by a timer, and a late timer
starts it again. Noticing every pause takes a timer that ticks, which an idle peer is spared: the
first message that is held back starts the window again, with ticks.
"""

from protocols.machine import SECOND_NS
from protocols.tasks.parameters import LATE_NS, NEVER

ADOPTION_NS = 5 * SECOND_NS
"""How long a new leader may take to adopt the attempts that are out."""


class AdoptionWindow:
    """One peer's window.

    Attributes:
        lacks_leader: Some partition has no reachable leader, which keeps the window open.
        due: When to call `wake`.
    """

    def __init__(self) -> None:
        self.lacks_leader = False
        self.due = NEVER
        self._closes_at = 0
        self._is_ticking = False

    @property
    def is_open(self) -> bool:
        """Whether a leader may still be about to adopt an attempt that reports to this peer."""
        return self.lacks_leader or self.due != NEVER

    def restart(self, now: int) -> None:
        """Note that tasks may have just moved to another leader."""
        self._closes_at = now + ADOPTION_NS
        self.due = now + LATE_NS if self._is_ticking else self._closes_at

    def holds_back(self, now: int) -> bool:
        """Return whether a message about a task that is not here has to stay unanswered."""
        if self.due != NEVER and not self._is_ticking:
            self._is_ticking = True
            self.restart(now)
        return self.is_open

    def wake(self, now: int) -> None:
        """Close the window if its time has passed without a pause."""
        if now - self.due > LATE_NS:
            self.restart(now)
        elif now >= self.due:
            self._is_ticking = now < self._closes_at
            self.due = min(now + LATE_NS, self._closes_at) if self._is_ticking else NEVER
