"""The live ops that expire, in the order in which they do.

A key counts as changed when one of its ops expires, so that whoever follows it hears of that.

Peers compare what they hold of such ops by sums over *spans* of a few seconds, from the present
span on. Of the ops that end about now, one peer may have dropped some that another still has.
"""

from itertools import islice

import msgspec

from protocols.blackboard.log.ops import Op, decode_stored
from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import ENDS, SPANS
from protocols.blackboard.values.receipts import is_receipt

LIVE_MODULUS = 2**128
EXPIRIES_LIMIT = 256
"""How many expiries are reported in one step."""
SPAN_BITS = 12
"""Ops that end within the same 4,096 ms are summed together."""
SPANS_LIMIT = 4096
"""How many spans are read for one comparison. A member whose clock is further off gets none."""
TIME_BYTES, SUM_BYTES = 8, 16


class ExpiryState(msgspec.Struct, array_like=True):
    """What is known without reading rows.

    Attributes:
        count: How many live ops expire.
        total: The sum of their hashes.
        span, later: A span near the present, and the sum from that span on.
        unreported: The rows of `ENDS` before this key have been reported.
        next_ms: No other row ends before this time. None if there is none.
    """

    count: int = 0
    total: bytes = b""
    span: int = 0
    later: bytes = b""
    unreported: bytes = ENDS
    next_ms: int | None = None


class Expiries:
    """Keeps the tables `ENDS` and `SPANS`."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self.state = ExpiryState()

    def came(self, op: Op, op_id: bytes, number: int, outline: bytes) -> None:
        """Note a live op. `number` is its hash as it is summed."""
        self._rows.add(end_row(op, op_id), outline)
        self._add(op, number, 1)
        if self.state.next_ms is None or op.expires_ms < self.state.next_ms:
            self.state.next_ms = op.expires_ms

    def went(self, op: Op, op_id: bytes, number: int) -> None:
        """Note that an op is no longer live."""
        self._rows.delete(end_row(op, op_id))
        self._add(op, -number, -1)
        if not self.state.count:
            self.state.next_ms = None

    def _add(self, op: Op, number: int, count: int) -> None:
        state, span = self.state, op.expires_ms >> SPAN_BITS
        state.count += count
        state.total = plus(state.total, number)
        if span >= state.span:
            state.later = plus(state.later, number)
        total = plus(self._rows.pop(_key(SPANS, span)) or b"", number)
        if any(total):
            self._rows.add(_key(SPANS, span), total)

    def sum_from(self, span: int) -> bytes:
        """Return the sum over the ops that end in a span or later, or no bytes if it is far off."""
        state = self.state
        if not span or not state.count:
            return plus(state.total, 0)
        low, high = sorted((span, state.span))
        rows = list(islice(self._rows.scan(_key(SPANS, low), _key(SPANS, high)), SPANS_LIMIT + 1))
        if len(rows) > SPANS_LIMIT:
            return b""
        between = sum(number_of(value) for _, value in rows)
        return plus(state.later, between if span < state.span else -between)

    def take(self, wall_ms: int) -> list[str]:
        """Return the next keys of which an op has expired."""
        state, future = self.state, _key(ENDS, max(0, wall_ms + 1))
        if future < state.unreported:  # The clock was set back, so some ops will expire again.
            state.unreported, state.next_ms = future, wall_ms
        if state.next_ms is None or state.next_ms > wall_ms:
            return []
        keys: dict[str, None] = {}
        state.next_ms = None
        for count, (key, outline) in enumerate(self._rows.under(ENDS, state.unreported)):
            op = decode_stored(outline)
            if key >= future or count >= EXPIRIES_LIMIT:
                state.next_ms = op.expires_ms
                break
            state.unreported = key + b"\0"
            if not is_receipt(op):
                keys[op.key] = None
        span = int.from_bytes(state.unreported[1 : 1 + TIME_BYTES]) >> SPAN_BITS
        if later := self.sum_from(span):
            state.span, state.later = span, later
        return list(keys)


def end_row(op: Op, op_id: bytes) -> bytes:
    """Return the key of an op's row in `ENDS`."""
    return _key(ENDS, op.expires_ms) + op_id


def number_of(identity: bytes) -> int:
    """Return an op's hash, or a sum of hashes, as the number that is summed."""
    return int.from_bytes(identity[:SUM_BYTES], "little")


def plus(total: bytes, number: int) -> bytes:
    """Add to a sum of hashes in the form in which peers compare it."""
    return ((number_of(total) + number) % LIVE_MODULUS).to_bytes(SUM_BYTES, "little")


def _key(table: bytes, time: int) -> bytes:
    return table + time.to_bytes(TIME_BYTES)
