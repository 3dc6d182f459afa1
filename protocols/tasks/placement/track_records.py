"""Corrects the confidence that agents claim by the success that this leader has observed.

The correction is (successes + PRIOR) / (the sum of the claimed confidences + PRIOR), and at most 1.
An agent that has lost all its work could never show that it has improved. So both sums fade, with
each outcome of the skill at any agent and with time, until the agent wins another try.

Nothing here is stored or shared with other peers.
"""

from dataclasses import dataclass

from protocols.machine import SECOND_NS
from protocols.scores import MILLION

PRIOR = 3.0
"""A new agent is believed as if it had already kept its word so often."""
OWN_KEPT, MARKET_KEPT = 31 / 32, 127 / 128
"""What remains of an agent's sums after an outcome of its own, and after anybody's."""
HALF_LIFE_NS = 300 * SECOND_NS
RECORDS_LIMIT = 16_384
"""How many agents and skills are remembered. Those that have been idle longest go first."""


@dataclass(slots=True)
class _Record:
    successes: float
    claimed: float
    outcomes: int
    at: int


class TrackRecords:
    """The record of each agent for each skill."""

    def __init__(self) -> None:
        self._records: dict[tuple[str, str, bytes, str], _Record] = {}
        self._outcomes: dict[tuple[str, str], int] = {}
        self.failures = 0
        """How many there have been in all. Scores that were computed before one are outdated."""

    def correction(self, skill: str, version: str, peer: bytes, agent: str, now: int) -> int:
        """Return what an agent's confidence is multiplied by, in millionths."""
        successes, claimed = self._sums((skill, version, peer, agent), now)
        return min(MILLION, round(MILLION * (successes + PRIOR) / (claimed + PRIOR)))

    def observe(
        self, skill: str, version: str, peer: bytes, claim: tuple[str, int], is_ok: bool, now: int
    ) -> None:
        """Note how an attempt has ended. `claim` is its agent and the confidence that it bid."""
        key = (skill, version, peer, claim[0])
        outcomes = self._outcomes[skill, version] = self._outcomes.pop((skill, version), 0) + 1
        successes, claimed = self._sums(key, now)
        self._records.pop(key, None)
        self.failures += not is_ok
        self._records[key] = _Record(
            successes * OWN_KEPT + is_ok, claimed * OWN_KEPT + claim[1] / MILLION, outcomes, now
        )
        if len(self._records) > RECORDS_LIMIT:
            del self._records[next(iter(self._records))]
        if len(self._outcomes) > RECORDS_LIMIT:
            del self._outcomes[next(iter(self._outcomes))]

    def _sums(self, key: tuple[str, str, bytes, str], now: int) -> tuple[float, float]:
        record = self._records.get(key)
        if record is None:
            return 0.0, 0.0
        kept = MARKET_KEPT ** (self._outcomes[key[:2]] - record.outcomes)
        kept *= 0.5 ** ((now - record.at) / HALF_LIFE_NS)
        return record.successes * kept, record.claimed * kept
