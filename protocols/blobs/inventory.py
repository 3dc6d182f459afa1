"""The blobs on this peer's disk, who needs each, and which may be evicted.

A blob that is held only for uploads at other peers is a *copy*. Copies have their own room beside
the quota, so replication never makes a peer refuse a put or a read. That room is the quota times
the number of copies of an upload.
"""

from collections.abc import Iterable, Iterator
from typing import Protocol

import msgspec

from mesh.definitions.quantities import size_text
from protocols.blobs.naming import Index
from protocols.blobs.parameters import BlobParameters
from protocols.blobs.records import DroppedBlob, HeldBlob, ReleasedBlob, ShelvedBlob
from protocols.errors import Refused
from protocols.machine import Instant


class Copying(Protocol):
    """What the inventory needs of `placement.Placement`."""

    @property
    def copies(self) -> int:
        """How many peers should keep an upload."""

    def is_copy(self, hold: str) -> bool:
        """Return whether a hold stands for an upload at another peer."""


class KeptBlob(msgspec.Struct):
    """One blob, and who needs it.

    Attributes:
        is_read: A client has asked for it here, so it stays in the cache when its holds end.
        missing_copies: For how many copies the last walk (`replication`) found no peer.
        vouched: How often this peer has told another one that its copy is intact.
    """

    index: Index
    holders: dict[str, None] = {}
    is_read: bool = False
    missing_copies: int = 0
    vouched: int = 0


class Inventory:
    """Blobs by name."""

    def __init__(self, parameters: BlobParameters, placement: Copying) -> None:
        self._placement = placement
        self.copies: dict[bytes, int] = {}
        """The size of each copy, including those that are on their way."""
        self._copies_bytes = 0
        self._has_copied = False
        self._parameters = parameters
        self.blobs: dict[bytes, KeptBlob] = {}
        self.unneeded: dict[bytes, Instant] = {}
        """Blobs that nobody needs, with the time at which each may go, soonest first."""
        self.bytes = 0
        self._arriving: dict[bytes, int] = {}
        self._brought = 0
        """Bytes of an earlier life, which may have had a larger quota."""

    @property
    def _room(self) -> tuple[int, int]:
        """The bytes and the number of the copies that do not count towards the quota."""
        times = self._placement.copies
        return times * self._parameters.quota_bytes, times * self._parameters.shelved

    @property
    def used(self) -> tuple[int, int]:
        """The bytes and the number of the blobs that count towards the quota."""
        size, count = self._room
        kept_copies = len(self.copies) - sum(blob in self.copies for blob in self._arriving)
        return (
            self.bytes + self.reserved - min(self._copies_bytes, size),
            len(self.blobs) - min(kept_copies, count),
        )

    @property
    def reserved(self) -> int:
        """The bytes of the blobs that are on their way."""
        return sum(self._arriving.values())

    def reserve(self, blob: bytes, size: int, is_copy: bool) -> None:
        """Count a blob that is on its way."""
        self._arriving[blob] = size
        self._count_copy(blob, size if is_copy else None)

    def end_reservation(self, blob: bytes) -> None:
        """Stop counting a blob as on its way, if it was."""
        if self._arriving.pop(blob, None) is not None:
            self._count_copy(blob, None)

    def _count_copy(self, blob: bytes, size: int | None) -> None:
        self._copies_bytes += (size or 0) - self.copies.pop(blob, 0)
        if size is not None:
            self.copies[blob], self._has_copied = size, True

    def require_room_for_copy(self, size: int, share: float = 1) -> None:
        """Check that the copies stay within a share of their room if one more joins them.

        Raises:
            Refused: QuotaExceeded.
        """
        most, count = self._room
        if self._copies_bytes + size > share * most or len(self.copies) >= share * count:
            text = f"copies for other peers would take over {share:.0%} of its room for them"
            raise Refused("QuotaExceeded", text)

    def to_evict(self, size: int, is_copy: bool = False) -> list[bytes]:
        """The unneeded blobs to evict so that one more fits, the oldest first.

        Raises:
            Refused: QuotaExceeded, even if all of that went.
        """
        quota, shelved = self._parameters.quota_bytes, self._parameters.shelved
        used, count = self.used
        if is_copy:
            self.require_room_for_copy(size)
            quota, shelved = quota + self._room[0], shelved + self._room[1]
            used, count = self.bytes + self.reserved, len(self.blobs)
        free, places = quota - used, shelved - count
        going: list[bytes] = []
        for blob in self.unneeded:
            if free >= size and places > 0:
                break
            going.append(blob)
            free += self.blobs[blob].index.size
            places += 1
        if free < size or places <= 0:
            raise Refused(
                "QuotaExceeded",
                f"this peer has no room for a blob of {size_text(size)}: it holds "
                f"{size_text(used)} of {size_text(quota)} in {count} of {shelved} blobs, and "
                "evicting unused blobs would not free enough; remove some with `mesh blob rm`",
            )
        return going

    def require_share(self, blob: bytes, hold: str, share: float) -> None:
        """Check that the needed blobs stay within a share of their room if one gets this hold.

        Raises:
            Refused: QuotaExceeded.
        """
        if blob not in self.unneeded:
            return
        if self._placement.is_copy(hold):
            self.require_room_for_copy(self.blobs[blob].index.size, share)
            return
        others = [self.blobs[each].index.size for each in self.unneeded if each != blob]
        size, count = self.used[0] - sum(others), self.used[1] - len(others)
        if size > share * self._parameters.quota_bytes or count > share * self._parameters.shelved:
            raise Refused("QuotaExceeded", f"its blobs would take over {share:.0%} of its quota")

    def touch(self, blob: bytes, now: Instant) -> None:
        """Somebody asked for a blob: where nobody needs it, its time of grace begins anew."""
        if blob in self.blobs:
            self.blobs[blob].is_read = True
        if blob in self.unneeded:
            self._start_grace(blob, now)

    def put(self, blob: bytes, index: Index, now: Instant) -> None:
        """Adds a blob whose bytes are on disk."""
        if blob not in self.blobs:
            self.blobs[blob] = KeptBlob(index)
            self.bytes += index.size
        if not self.blobs[blob].holders:
            self._start_grace(blob, now)

    def hold(self, blob: bytes, holder: str) -> bool:
        """Notes that `holder` needs a blob; False where that is known.

        Raises:
            Refused: UnknownBlob, or TooLarge: too many need it.
        """
        kept = self.blobs.get(blob)
        if kept is None:
            raise Refused("UnknownBlob", "this peer does not hold the blob: fetch it first")
        if holder in kept.holders:
            return False
        if len(kept.holders) >= self._parameters.holders:
            raise Refused(
                "TooLarge",
                f"this blob already has {len(kept.holders)} references, which is the limit",
            )
        if not kept.holders or blob in self.copies:
            self._count_copy(blob, kept.index.size if self._placement.is_copy(holder) else None)
        kept.holders[holder] = None
        self.unneeded.pop(blob, None)
        return True

    def release(self, blob: bytes, holder: str, now: Instant) -> bool:
        """Notes that `holder` needs a blob no longer; False where it was not known to."""
        kept = self.blobs.get(blob)
        if kept is None or holder not in kept.holders:
            return False
        del kept.holders[holder]
        is_copy = kept.holders and all(map(self._placement.is_copy, kept.holders))
        self._count_copy(blob, kept.index.size if is_copy else None)
        if not kept.holders:
            self._start_grace(blob, now)
        return True

    def drop(self, blob: bytes) -> int:
        """Removes a blob; returns its size."""
        size = self.blobs.pop(blob).index.size
        self.unneeded.pop(blob, None)
        self._count_copy(blob, None)
        self.bytes -= size
        return size

    def due(self, now: Instant) -> list[bytes]:
        """The unneeded blobs whose time of grace is over."""
        found = []
        for blob, goes in self.unneeded.items():
            if goes > now:
                break
            found.append(blob)
        return found

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """The records of today's blobs."""
        for blob, kept in self.blobs.items():
            yield ShelvedBlob(blob, kept.index.size, kept.index.hashes)
            for holder in kept.holders:
                yield HeldBlob(blob, holder)

    def restore(self, records: Iterable[msgspec.Struct], now: Instant) -> None:
        """Rebuilds them from the disk; what nobody needs has its time of grace again."""
        for record in records:
            match record:
                case ShelvedBlob():
                    self.put(record.blob, Index(record.size, record.hashes), now)
                case HeldBlob():
                    if record.blob in self.blobs:
                        self.hold(record.blob, record.holder)
                case ReleasedBlob():
                    self.release(record.blob, record.holder, now)
                case DroppedBlob():
                    if record.blob in self.blobs:
                        self.drop(record.blob)
        self._brought = self.bytes

    def check(self) -> None:
        """Asserts the invariants of `blobs`."""
        sizes = [kept.index.size for kept in self.blobs.values()]
        assert self.bytes == sum(sizes), "blobs-in-quota: bytes are counted"
        total = self.bytes + self.reserved
        assert self._copies_bytes == sum(self.copies.values()), "blobs-in-quota: copies too"
        limit = max(self._parameters.quota_bytes, self._brought) + self._has_copied * self._room[0]
        assert total <= limit, "blobs-in-quota: and bounded"
        for blob, kept in self.blobs.items():
            assert bool(kept.holders) != (blob in self.unneeded), "blobs-needed-stay"

    def _start_grace(self, blob: bytes, now: Instant) -> None:
        self.unneeded.pop(blob, None)
        self.unneeded[blob] = now + self._parameters.grace_ns
