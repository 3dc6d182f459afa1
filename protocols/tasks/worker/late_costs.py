"""Tells the leaders what a remote worker's refused attempt has spent, until one has stored that.

The worker does not know the attempt's leader, so all members are told. In a large mesh, most
repeats go only to the leaders and to the peers that the task's id names. Repeating a report charges
nothing twice, because it has the attempt's totals. Reports are kept in memory only.
"""

import msgspec

from protocols.machine import SECOND_NS, Now
from protocols.tasks.messages import JobKey, SpentLate
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, REQUESTS_LIMIT
from protocols.tasks.parts import TimedPart
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.skills.catalogue import Catalogue

FIRST_NS, MOST_NS = SECOND_NS, 30 * SECOND_NS
"""The first and the longest pause between two reports."""
WIDEN_NS = 8 * SECOND_NS
"""A large mesh is told as a whole when a report is this old, and then at eight times the age."""
KEPT_NS = 3600 * SECOND_NS
"""After this long, the attempt's task is taken to be gone."""


class _Owed(msgspec.Struct):
    report: SpentLate
    since: int
    due: int
    widen_after_ns: int = WIDEN_NS


class LateCosts(TimedPart):
    """Repeats one peer's reports of what refused attempts have spent, until a leader answers.

    Beyond `REQUESTS_LIMIT` unacknowledged reports, a new one is sent only once.
    """

    def __init__(self, catalogue: Catalogue, leaders: Leaders, outbox: TaskOutbox) -> None:
        self._leaders = leaders
        self._catalogue = catalogue
        self._outbox = outbox
        self._owed: dict[JobKey, _Owed] = {}
        self.due = NEVER

    def report(self, report: SpentLate, now: int) -> None:
        """Send an attempt's spending, and repeat that until it is acknowledged."""
        has_room = len(self._owed) < REQUESTS_LIMIT
        self._send(report, is_for_all=not has_room)
        if has_room:
            key = JobKey(report.job.task, report.job.attempt)
            self._owed[key] = _Owed(report, now, now + FIRST_NS)
            self.due = min(self.due, now + FIRST_NS)

    def acknowledged(self, link: bytes, key: JobKey) -> None:
        """Stop repeating the report of an attempt's spending, as a leader has stored it.

        An answer from a peer with a hosting limit is ignored, because such a peer leads nothing.
        """
        if link not in self._catalogue.limits:
            self._owed.pop(key, None)

    def wake(self, now: Now) -> None:
        """Repeat the unacknowledged spending reports that are due, and drop the very old ones."""
        mono = now.monotonic_ns
        if self.due > mono:
            return
        self._owed = {key: it for key, it in self._owed.items() if mono - it.since < KEPT_NS}
        for owed in self._owed.values():
            if owed.due <= mono:
                owed.due = mono + min(mono - owed.since, MOST_NS)
                if is_for_all := mono - owed.since >= owed.widen_after_ns:
                    owed.widen_after_ns *= 8
                self._send(owed.report, is_for_all)
        self.due = min([owed.due for owed in self._owed.values()], default=NEVER)

    def _send(self, report: SpentLate, is_for_all: bool) -> None:
        leaders, peers = self._leaders, self._catalogue.everybody()
        if leaders.asks_few and not is_for_all:
            peers = (*leaders.every(), *leaders.keepers(report.job.task))
        for peer in dict.fromkeys(peers):
            self._outbox.send(peer, report)
