"""Queues votes at the peer that was asked, before their ballots' deadlines are set and signed.

Each skill has a line. A ballot is *pending* from its opening until it ends, or until none of its
voters reports waiting for a slot. A line may have as many pending ballots as the skill has slots
here, and one more for each that stopped being pending within `PACE_S`. So it follows the voters'
speed without knowing their slots, and their queues stay short.
"""

from collections import OrderedDict, deque
from collections.abc import Callable

from mesh.runtime.local_server.waits import Happening, Waits
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.voting.ballot import REPORT_NS
from protocols.voting.ballots import PER_OPENER_LIMIT

WAITING_LIMIT = 10_000
"""Votes that may wait for one skill. A further one is told to try again."""
PACE_S = 2.5 * REPORT_NS / SECOND_NS
"""A ballot without a report for so long has no queued voter."""
FIRST_LOOKS_S, OTHERS_LOOK_S = 1.0, 600.0


class Line:
    """The queue of one skill's votes, which limits how many of its ballots are pending at once."""

    def __init__(
        self, waits: Waits, slots: Callable[[], int], reports: Callable[[int], int]
    ) -> None:
        """`slots` counts the skill's slots at this peer. `reports` is `Ballots.queue_reports`."""
        self.callers = 0
        """How many wait for a turn or a decision. A line without any is dropped."""
        self._held_back = 0
        self._waits = waits
        self._slots = slots
        self._reports = reports
        self._waiting = OrderedDict[int, Happening]()
        self._pending: dict[int, tuple[float, int]] = {}
        """For each request, when it is looked at next, and its reports at the last look."""
        self._cleared = deque[float](maxlen=PER_OPENER_LIMIT)

    @property
    def queued(self) -> int:
        """How many votes wait for their turn."""
        return len(self._waiting) + self._held_back

    def _require_place(self, advice: str) -> None:
        if self.queued >= WAITING_LIMIT:
            text = f"{WAITING_LIMIT} votes already wait for this skill: {advice}"
            raise Refused("Busy", text, 5 * SECOND_NS)

    async def hold_back(self, seconds: float) -> None:
        """Sleep for a vote that may not be opened yet, and count it as queued meanwhile.

        Raise `Refused` instead if too many votes wait.
        """
        self._require_place("`mesh doctor` says why")
        self._held_back += 1
        try:
            await self._waits.sleep(seconds)
        finally:
            self._held_back -= 1

    async def open_in_turn(
        self, request: int, until: float, try_to_open: Callable[[], bool]
    ) -> bool:
        """Queue a vote, and call `try_to_open` once it is first and there is room for its ballot.

        Return True when the ballot is open, or False if the time `until` comes first.

        Raises:
            Refused: The line is full, or `try_to_open` has refused.
        """
        self._require_place("give it more slots")
        try:
            while True:
                changed = self._waiting[request] = self._waits.event()
                is_first, now = next(iter(self._waiting)) == request, self._waits.time()
                if is_first and self._has_room(now) and try_to_open():
                    self._pending[request] = (now + PACE_S, 0)
                    return True
                if now >= until:
                    return False
                pause = FIRST_LOOKS_S if is_first else OTHERS_LOOK_S
                await self._waits.at_most(changed, min(pause, until - now + 0.001))
        except GeneratorExit:
            self._waiting.clear()  # A simulated peer has died, so nobody is left to wake.
            raise
        finally:
            self._waiting.pop(request, None)
            self._wake_first()

    def ended(self, request: int) -> None:
        """Record that a request's ballot has ended, and wake the first waiting vote."""
        if self._pending.pop(request, None) is not None:
            self._cleared.append(self._waits.time())
        self._wake_first()

    def _wake_first(self) -> None:
        if self._waiting:
            next(iter(self._waiting.values())).set()

    def _has_room(self, now: float) -> bool:
        for request, (due, before) in list(self._pending.items()):
            if now < due:
                continue
            if (reports := self._reports(request)) > before:
                self._pending[request] = (now + PACE_S, reports)
            else:
                del self._pending[request]
                self._cleared.append(now)
        while self._cleared and self._cleared[0] < now - PACE_S:
            self._cleared.popleft()
        beyond = len(self._pending) - len(self._cleared)
        return beyond < 1 or beyond < self._slots()
