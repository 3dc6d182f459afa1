"""Resets keep what a delete has removed from a counter or a pheromone out of its value.

A sum's op holds all that its writer has added since it last began at zero, which is one *series*.
If the writer adds more before it hears of a delete, that op survives with the whole series in it.
So a delete also writes a *reset* for each such cell, which says how much of the series it has seen,
and readers subtract the furthest reset. This is known as an observed-reset counter.

A reset has a cell of its own, and names the op that it has seen in its causal context. It is
written as a tombstone with a value, and is usually collected with the delete. If its series has
survived, the collector has it restated as a put, which lasts until that series is gone.

Invariants:
    board-reset-outlasts-series: A reset is not collected while a reading depends on it.
"""

from collections.abc import Iterable

import msgspec

from protocols.blackboard.keys import COUNTER, PHEROMONE
from protocols.blackboard.log.ops import Op
from protocols.wire import CountField

RESETS = "board.resets"
"""The name of resets and of numbered series in `protocols.versions.INTRODUCED`."""
SUMS = (COUNTER, PHEROMONE)
RESET_SUFFIX = b"/reset"
"""The field of a reset is that of its sum, and this."""
WRITER_FIELD_BYTES = 40
"""The field of a sum begins with its writer and generation. That of a tally is longer."""


class Reset(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """What a delete has seen of one writer's sum.

    Attributes:
        sequence: The number of the op that it has seen.
        series: The number of the first op of that series. It is 0 in a tally, which has only one
            series, and in a series that an earlier release has begun.
        amount, at_ms: What the op holds, and for a pheromone as of when.
    """

    sequence: CountField
    series: CountField
    amount: int
    at_ms: CountField


_decoder = msgspec.msgpack.Decoder(Reset)


def is_reset(op: Op) -> bool:
    """Return whether an op is in a cell of resets. The other fields of sums are whole words."""
    return op.type in SUMS and op.field.endswith(RESET_SUFFIX) and len(op.field) % 8 > 0


def reset_in(op: Op) -> Reset | None:
    """Return the reset that an op in a cell of resets states, or None if it is invalid."""
    try:
        return None if op.expires_ms else _decoder.decode(op.value)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return None


def furthest(resets: Iterable[Op], series: int | None = None) -> Reset | None:
    """Return the reset that has seen most of a series, or of any."""
    stated = (each for each in map(reset_in, resets) if each is not None)
    return max((each for each in stated if series in (None, each.series)), default=None)


def sum_field(op: Op) -> bytes:
    """Return the field of the sum to which an op, which may be a reset, belongs."""
    return op.field.removesuffix(RESET_SUFFIX) if is_reset(op) else op.field
