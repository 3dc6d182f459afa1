"""The stories of past lots, for `mesh why`: each award's is on disk before the award leaves."""

from collections.abc import Iterator

import msgspec
from msgspec.structs import astuple, replace

from protocols.auction.events import BidSummary, LotCleared
from protocols.auction.parameters import FAILED_HISTORY_LIMIT, HISTORY_LIMIT


class LotRecord(msgspec.Struct, frozen=True, array_like=True, tag="auction.lot-record"):
    """The story of a lot. A later record of the same lot replaces it."""

    story: LotCleared


RECORDS = (LotRecord,)


def _encode(story: LotCleared) -> bytes:
    return msgspec.msgpack.encode((astuple(replace(story, bids=())), *map(astuple, story.bids)))


def _decode(encoded: bytes) -> LotCleared:
    fields, *bids = msgspec.msgpack.decode(encoded)
    return replace(LotCleared(*fields), bids=tuple(BidSummary(*bid) for bid in bids))


class History:
    """Keeps the latest awarded lots and, apart, failed ones, which must not push out the others.

    The stories are seldom read, so they are kept encoded, in a third of the memory.
    """

    def __init__(self) -> None:
        self._awarded: dict[str, bytes] = {}
        self._failed: dict[str, bytes] = {}

    def __len__(self) -> int:
        return len(self._awarded) + len(self._failed)

    def put(self, story: LotCleared) -> None:
        """Adds a story, or replaces the same lot's in place."""
        if story.awarded or story.lot in self._awarded:
            shelf, limit = self._awarded, HISTORY_LIMIT
        else:
            shelf, limit = self._failed, FAILED_HISTORY_LIMIT
        if story.lot not in shelf and len(shelf) >= limit:
            del shelf[next(iter(shelf))]
        shelf[story.lot] = _encode(story)

    def get(self, lot: str) -> LotCleared | None:
        """The story of a lot, or None if it is unknown or forgotten."""
        encoded = self._awarded.get(lot) or self._failed.get(lot)
        return None if encoded is None else _decode(encoded)

    def awarded(self) -> Iterator[LotCleared]:
        """The stories that last, oldest first."""
        return map(_decode, self._awarded.values())

    def recent(self) -> Iterator[LotCleared]:
        """All stories, those without award first, each kind oldest first."""
        yield from map(_decode, self._failed.values())
        yield from self.awarded()

    def check(self) -> None:
        """Asserts the limits."""
        assert len(self._awarded) <= HISTORY_LIMIT, "bounded-auction-tables: history"
        assert len(self._failed) <= FAILED_HISTORY_LIMIT, "bounded-auction-tables: failed history"
