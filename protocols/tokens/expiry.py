"""Deletes the rows of access tokens that have expired."""

from protocols.credentials import CLOCK_TOLERANCE_S
from protocols.machine import SECOND_NS, Now
from protocols.tasks.expiry.sweeper import Sweeper
from protocols.tasks.parameters import NEVER
from protocols.tasks.rows.index import NUMBER_LENGTH, number_key
from protocols.tasks.rows.partition import Partition
from protocols.tokens.rows import DESCRIPTIONS, EXPIRIES, STATUSES

TOKENS_PER_STEP = 256


class TokenExpiry(Sweeper):
    """Deletes expired access tokens from the partitions that one peer leads, in portions."""

    pause_ns = 300 * SECOND_NS

    def add(self, led: Partition, token: str, expiry_s: int, now: Now) -> None:
        """Schedule the deletion of a token's rows for its expiry plus the clock tolerance."""
        key = EXPIRIES + number_key(expiry_s + CLOCK_TOLERANCE_S) + token.encode()
        led.rows.changes[key] = b""
        self.watch(led.number, _due_at(key), now)

    def _next_expiry(self, led: Partition, now: Now) -> int:
        return min([_due_at(key) for key, _ in led.rows.first(EXPIRIES, 1)], default=NEVER)

    def _delete_portion(self, led: Partition, now: Now) -> None:
        end = EXPIRIES + number_key(max(0, now.certain_wall_ns // SECOND_NS))
        for key, _ in led.rows.scan(EXPIRIES, end, TOKENS_PER_STEP):
            token = key[len(EXPIRIES) + NUMBER_LENGTH :]
            led.rows.changes.update(dict.fromkeys((key, STATUSES + token, DESCRIPTIONS + token)))


def _due_at(key: bytes) -> int:
    """Return when the second that a row of `EXPIRIES` names is over."""
    return (int(key.removeprefix(EXPIRIES)[:NUMBER_LENGTH], 16) + 1) * SECOND_NS
