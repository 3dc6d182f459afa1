"""Pheromones: deposits that decay exponentially, to exactly the same level at every peer.

A deposit with half-life h is worth amount / 2**(t/h) after t milliseconds. Whole half-lives are
computed as bit shifts. For the remaining fraction x, 2**-x is interpolated linearly in a table of
256 steps, with an error below one part in a million. All arithmetic is on integers and rounds down,
so that replicas agree to the last digit.
"""

from math import ceil, isqrt, log2
from typing import NamedTuple

from protocols.errors import Malformed

STEPS_BITS = 8
STEPS = 1 << STEPS_BITS
ONE_BITS = 32
AMOUNT_LIMIT = 2**53
"""The most micro-units in one cell. Every language represents integers up to this exactly."""
HALF_LIFE_LIMIT_MS = 100 * 365 * 24 * 3600 * 1000
DEFAULT_HALF_LIFE_MS = 10 * 60 * 1000


def _powers() -> tuple[int, ...]:
    """Return 2**(32 - k/256), rounded, for k from 0 to 256, using only integer square roots."""
    scale_bits = 128
    roots, root = [], 1 << (scale_bits - 1)
    for _ in range(STEPS_BITS):
        root = isqrt(root << scale_bits)
        roots.append(root)
    table = []
    for step in range(STEPS):
        power = 1 << scale_bits
        for bit, each in enumerate(roots):
            if step >> (STEPS_BITS - 1 - bit) & 1:
                power = power * each >> scale_bits
        table.append((power + (1 << (scale_bits - ONE_BITS - 1))) >> (scale_bits - ONE_BITS))
    return (*table, 1 << (ONE_BITS - 1))


_POWERS = _powers()


def left_of(amount: int, elapsed_ms: int, half_life_ms: int) -> int:
    """Return what is left of `amount` after decaying for `elapsed_ms`, or all if that is <= 0."""
    if elapsed_ms <= 0:
        return amount
    halves, rest = divmod(elapsed_ms, half_life_ms)
    if halves >= AMOUNT_LIMIT.bit_length():
        return 0
    step, between = divmod(rest * STEPS, half_life_ms)
    power = _POWERS[step] - (_POWERS[step] - _POWERS[step + 1]) * between // half_life_ms
    return (amount * power >> ONE_BITS) >> halves


class Deposit(NamedTuple):
    """The total that one writer has deposited at a key.

    Attributes:
        amount: The total in micro-units, as it was at `at_ms`.
        at_ms: A wall time in milliseconds.
        half_life_ms: The key's half-life, as this writer knew it.
        series: The sequence number of the op with which the writer began at zero (`resets`).
    """

    amount: int
    at_ms: int
    half_life_ms: int
    series: int = 0

    def left(self, wall_ms: int) -> int:
        """Return the micro-units that have not yet decayed at `wall_ms`."""
        return left_of(self.amount, wall_ms - self.at_ms, self.half_life_ms)

    @property
    def ends_ms(self) -> int:
        """The wall time from which this deposit has decayed to zero."""
        ends_ms = self.at_ms + ceil(log2(max(1, self.amount)) * self.half_life_ms)
        while self.left(ends_ms):
            ends_ms += 1 + (self.half_life_ms >> 16)
        return ends_ms

    def and_more(self, amount: int, wall_ms: int, half_life_ms: int) -> "Deposit":
        """Return the writer's new total after a further deposit of `amount` at `wall_ms`."""
        at_ms = max(wall_ms, self.at_ms)
        return Deposit(
            min(self.left(at_ms) + left_of(amount, at_ms - wall_ms, half_life_ms), AMOUNT_LIMIT),
            at_ms,
            half_life_ms,
            self.series,
        )


def deposit_of(value: object) -> Deposit:
    """Validate the decoded value of a pheromone's op, and return it as a `Deposit`.

    Raises:
        Malformed: The value is not a valid deposit.
    """
    if (
        isinstance(value, list)
        and len(value) in (3, 4)
        and all(type(each) is int and 0 <= each < 2**62 for each in value)
        and 0 <= value[0] <= AMOUNT_LIMIT
        and 0 < value[2] <= HALF_LIFE_LIMIT_MS
    ):
        return Deposit(*value)
    raise Malformed("a pheromone deposit must have a valid amount, time and half-life")
