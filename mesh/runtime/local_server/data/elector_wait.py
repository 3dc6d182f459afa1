"""Tells whether a restored mesh still lacks electors; see `protocols/voting/electorate.py`.

    waiting   there are fewer electors than expected, and no ballot is opened
    warning   the number is only a guess, so votes go on, and each decision has a warning
    over      the number was reached once, or an operator has accepted fewer

A mesh whose partitions are in their first generation was never restored, and pays nothing.

A backup's manifest has the number of electors. A restore writes it to the strong key
`mesh/restore/electors`.

The number is not in the partitions, because votes work without those.
"""

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.definitions.limits import LATEST_MS
from mesh.runtime.local_server.waits import Slots, Waits
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.partitions.routes import FIRST_GENERATION
from protocols.voting.electorate import EXPECTED_KEY, ExpectedElectors, expected_in
from protocols.wire import encode

LOOK_S = 1.0
"""How long a reading is good for, and how often whoever waits looks again."""
READ_TRIES = 15
LONG_WAIT_S = 600
"""A workflow whose vote may take longer than this waits by asking again, and so logs the reason."""


class Shortfall(msgspec.Struct, frozen=True):
    """How many electors there are and should be, and for how many more seconds votes wait.

    `wait_s` is None if the wait has no end.
    """

    present: int
    expected: int
    wait_s: int | None

    @property
    def text(self) -> str:
        """A message that tells the operator how missing electors affect votes, and what to do."""
        effect = "votes are decided without the others" if self.wait_s == 0 else "votes wait"
        return (
            f"the restored mesh has {self.present} of the {self.expected} electors that its backup "
            f"expects, so {effect}. Add electors with `mesh invite --elector` or `mesh electors "
            "add`, or accept the present ones with `mesh restore --resume`"
        )


class ElectorWait:
    """Tracks whether votes in a restored mesh must wait for more electors.

    Its methods raise `Refused` if the electors do not answer.
    """

    def __init__(
        self,
        core: PeerCore,
        strong: Callable[[Any], Awaitable[Any]],
        clock: Callable[[], Now],
        waits: Waits,
    ) -> None:
        """`strong` is the handler of the request ``strong``."""
        self._core = core
        self._strong = strong
        self._clock = clock
        self._waits = waits
        self._is_over = False
        self._reading = Slots(1, waits)
        self._read_at = -math.inf
        self._last: ExpectedElectors | Refused | None = None

    async def shortfall(self) -> Shortfall | None:
        """Return how many electors are present and expected, or None if there are enough."""
        expected, roll = await self._expected(), self._core.voting.electorate
        present = len(roll.electors) if roll else 0
        if expected is None or present >= expected.electors:
            return None
        if expected.until_ms == LATEST_MS:
            return Shortfall(present, expected.electors, None)
        left_ms = max(0, expected.until_ms - self._now_ms())
        return Shortfall(present, expected.electors, math.ceil(left_ms / 1000))

    async def accept(self) -> Shortfall | None:
        """Accept the present electors for good, and return the shortfall if there was one."""
        if (lacking := await self.shortfall()) is not None:
            await self._transact(writes={EXPECTED_KEY: None})
            self._is_over = True
        return lacking

    async def run(self, warn: Callable[[str], object] | None = None) -> None:
        """End the wait for electors once all expected ones are present.

        At an elector, `warn` is called with a message whenever the shortfall changes.
        """
        said = ""
        while not self._is_known_over():
            expected, roll = self._own_copy(), self._core.log.electorate
            with contextlib.suppress(Refused):  # It is tried again at the next look.
                if expected and roll and len(roll.electors) >= expected.electors:
                    await self._transact(writes={EXPECTED_KEY: None})
                elif expected and warn and (now := await self.shortfall()) and now.text != said:
                    warn(said := now.text)
            await self._waits.sleep(LOOK_S)

    def _is_known_over(self) -> bool:
        if not self._is_over:
            log, partitions = self._core.log, self._core.partitions
            routes = filter(None, map(partitions.route, range(partitions.count)))
            is_original = any(route.generation == FIRST_GENERATION for route in routes)
            is_absent = log.height > 0 and expected_in(log.strong_value(EXPECTED_KEY)) is None
            self._is_over = is_original or is_absent
        return self._is_over

    def _own_copy(self) -> ExpectedElectors | None:
        """Return the key as an elector has it. The log of any other peer stands still."""
        log = self._core.log
        is_elector = log.electorate is not None and self._core.peer in log.electorate.electors
        return expected_in(log.strong_value(EXPECTED_KEY)) if is_elector else None

    async def _expected(self) -> ExpectedElectors | None:
        if self._is_known_over():
            return None
        if (own := self._own_copy()) is not None:
            return own
        async with self._reading:  # A burst of votes shares one read.
            if self._waits.time() >= self._read_at + LOOK_S:
                self._last = await self._read()
                self._read_at = self._waits.time()
                self._is_over |= self._last is None
        if isinstance(self._last, Refused):
            raise Refused(self._last.kind, self._last.message)
        return self._last

    async def _read(self) -> ExpectedElectors | Refused | None:
        for _ in range(READ_TRIES):
            try:
                ((_, value, _),) = (await self._transact(reads=[EXPECTED_KEY]))["values"]
            except Refused as refused:
                if refused.kind in ("NoQuorum", "NoElectorate"):
                    return refused
                await self._waits.sleep(LOOK_S)
            else:
                return expected_in(encode(value))
        return Refused("NoElectorate", "this peer has not caught up with the electors: try again")

    async def _transact(self, **action: Any) -> Any:
        (result,) = await self._strong({"actions": [{"do": "transact", **action}]})
        return result

    def _now_ms(self) -> int:
        return self._core.clock.date(self._clock()).wall_ns // MILLISECOND_NS
