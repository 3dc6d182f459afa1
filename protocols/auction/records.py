"""The history of past lots, for `mesh why`. A lot's report is stored before its award is sent."""

from collections.abc import Iterator

import msgspec
from msgspec.structs import astuple, replace

from protocols.auction.events import BidSummary, LotCleared
from protocols.auction.parameters import FAILED_HISTORY_LIMIT, HISTORY_LIMIT


class LotRecord(msgspec.Struct, frozen=True, array_like=True, tag="auction.lot-record"):
    """The stored report of an awarded lot. A later record of the same lot replaces it."""

    story: LotCleared


RECORDS = (LotRecord,)


def _encode(story: LotCleared) -> bytes:
    return msgspec.msgpack.encode((astuple(replace(story, bids=())), *map(astuple, story.bids)))


def _decode(encoded: bytes) -> LotCleared:
    fields, *bids = msgspec.msgpack.decode(encoded)
    return replace(LotCleared(*fields), bids=tuple(BidSummary(*bid) for bid in bids))


class History:
    """Keeps the reports of the latest awarded lots and, separately, of the latest failed lots.

    Failed lots therefore never evict awarded ones. The reports are seldom read, so they are kept
    encoded, in a third of the memory.
    """

    def __init__(self) -> None:
        self._awarded: dict[str, bytes] = {}
        self._failed: dict[str, bytes] = {}

    def __len__(self) -> int:
        return len(self._awarded) + len(self._failed)

    def put(self, story: LotCleared) -> None:
        """Add or replace a lot's report, and evict the oldest of its kind if over the limit."""
        if story.awarded or story.lot in self._awarded:
            shelf, limit = self._awarded, HISTORY_LIMIT
        else:
            shelf, limit = self._failed, FAILED_HISTORY_LIMIT
        if story.lot not in shelf and len(shelf) >= limit:
            del shelf[next(iter(shelf))]
        shelf[story.lot] = _encode(story)

    def get(self, lot: str) -> LotCleared | None:
        """Return the report of a lot, or None if it is unknown or was evicted."""
        encoded = self._awarded.get(lot) or self._failed.get(lot)
        return None if encoded is None else _decode(encoded)

    def awarded(self) -> Iterator[LotCleared]:
        """Return the reports of awarded lots, which survive a restart, oldest first."""
        return map(_decode, self._awarded.values())

    def recent(self) -> Iterator[LotCleared]:
        """Yield the reports of failed lots and then those of awarded lots, each oldest first."""
        yield from map(_decode, self._failed.values())
        yield from self.awarded()

    def check(self) -> None:
        """Assert that both histories are within their limits."""
        assert len(self._awarded) <= HISTORY_LIMIT, "bounded-auction-tables: history"
        assert len(self._failed) <= FAILED_HISTORY_LIMIT, "bounded-auction-tables: failed history"
