"""An index of the live ops that expire, sorted by their time of expiry.

A key is reported as changed when one of its ops expires, so that its watchers learn of that.

Peers compare their expiring ops by checksums over *spans* of a few seconds, from the present span
on. Earlier spans are left out, because one peer may have collected expired ops that another still
has.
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
"""Ops that expire within the same 4,096 ms share a span, and are summed together."""
SPANS_LIMIT = 4096
"""The most spans read for one checksum. A member whose clock is further off is not compared."""
TIME_BYTES, SUM_BYTES = 8, 16


class ExpiryState(msgspec.Struct, array_like=True):
    """The summary of the expiring ops that is kept in memory, so that no rows need to be read.

    Attributes:
        count: The number of live ops that expire.
        total: The sum of their hashes.
        span, later: A span near the present, and the sum of the hashes from that span on.
        unreported: The expiries in the rows of `ENDS` before this key have been reported.
        next_ms: No unreported op expires before this time. None if there is no such op.
    """

    count: int = 0
    total: bytes = b""
    span: int = 0
    later: bytes = b""
    unreported: bytes = ENDS
    next_ms: int | None = None


class Expiries:
    """Maintains the index of expiring ops and their checksums, in the tables `ENDS` and `SPANS`."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self.state = ExpiryState()

    def came(self, op: Op, op_id: bytes, number: int, outline: bytes) -> None:
        """Add an expiring op that has become live to the index. `number` is its summed hash."""
        self._rows.add(end_row(op, op_id), outline)
        self._add(op, number, 1)
        if self.state.next_ms is None or op.expires_ms < self.state.next_ms:
            self.state.next_ms = op.expires_ms

    def went(self, op: Op, op_id: bytes, number: int) -> None:
        """Remove an expiring op that is no longer live from the index."""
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
        """Return the checksum of the ops that expire in `span` or later.

        The result is empty if that span is too far from the present to compute it.
        """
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
        """Return the next keys with an op that has expired by `wall_ms`, reporting each op once."""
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
    """Convert an op's hash, or a checksum, to the 128-bit integer that checksums add up."""
    return int.from_bytes(identity[:SUM_BYTES], "little")


def plus(total: bytes, number: int) -> bytes:
    """Add an integer to a checksum modulo 2**128, and return the bytes that peers compare."""
    return ((number_of(total) + number) % LIVE_MODULUS).to_bytes(SUM_BYTES, "little")


def _key(table: bytes, time: int) -> bytes:
    return table + time.to_bytes(TIME_BYTES)
