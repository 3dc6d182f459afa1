"""Running sums of a budget's amounts, which may be negative and never reach a limit."""

from collections.abc import Callable
from operator import add, sub
from typing import Annotated, NamedTuple

import msgspec

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.tasks.bounds import NOTHING, Amounts

HALF = 2**63
"""Sums wrap around as 64-bit integers do, because only their differences matter."""

Wrapping = Annotated[
    tuple[Annotated[int, msgspec.Meta(ge=-HALF, le=HALF - 1)], ...],
    msgspec.Meta(min_length=len(NOTHING), max_length=len(NOTHING)),
]


class Sums(NamedTuple):
    """By how much these fields of a budget's `Balance` have changed."""

    spent: Wrapping = NOTHING
    held: Wrapping = NOTHING
    undo_spent: Wrapping = NOTHING
    booked: Wrapping = NOTHING

    def plus(self, other: "Sums") -> "Sums":
        """Add the sums field by field."""
        return self._with(add, other)

    def minus(self, other: "Sums") -> "Sums":
        """Subtract the sums field by field."""
        return self._with(sub, other)

    def _with(self, operation: Callable[[int, int], int], other: "Sums") -> "Sums":
        return Sums(*[
            own if more == NOTHING
            else tuple([(each + HALF) % (2 * HALF) - HALF for each in map(operation, own, more)])
            for own, more in zip(self, other, strict=True)
        ])  # fmt: skip


def net(amounts: list[Amounts]) -> Amounts:
    """Return a sum that is negative if it refunds more than it charges."""
    sums = map(sum, zip(NOTHING, *amounts, strict=True))
    return tuple([max(-AMOUNT_LIMIT, min(AMOUNT_LIMIT, each)) for each in sums])
