"""The blobs on this peer's disk, who needs each, and which may be evicted."""

from collections.abc import Iterable, Iterator

import msgspec

from protocols.blobs.naming import Index
from protocols.blobs.parameters import BlobParameters
from protocols.blobs.records import DroppedBlob, HeldBlob, ReleasedBlob, ShelvedBlob
from protocols.errors import Refused
from protocols.machine import Instant


class KeptBlob(msgspec.Struct):
    """One blob, and who needs it.

    Attributes:
        is_read: A client has asked for it here, so it stays in the cache when its holds end.
        lacks_copy: The last walk (`replication`) found too few lasting peers for it.
        vouched: How often this peer has told another one that its copy is intact.
    """

    index: Index
    holders: dict[str, None] = {}
    is_read: bool = False
    lacks_copy: bool = False
    vouched: int = 0


class Inventory:
    """Blobs by name. `reserved` are bytes of those that are on their way."""

    def __init__(self, parameters: BlobParameters) -> None:
        self._parameters = parameters
        self.blobs: dict[bytes, KeptBlob] = {}
        self.unneeded: dict[bytes, Instant] = {}
        """Blobs that nobody needs, with the time at which each may go, soonest first."""
        self.bytes = 0
        self.reserved = 0
        self._brought = 0
        """Bytes of an earlier life, which may have had a larger quota."""

    def to_evict(self, size: int) -> list[bytes]:
        """The unneeded blobs to evict so that one more fits, the oldest first.

        Raises:
            Refused: QuotaExceeded, even if all of that went.
        """
        free = self._parameters.quota_bytes - self.bytes - self.reserved
        places = self._parameters.shelved - len(self.blobs)
        going: list[bytes] = []
        for blob in self.unneeded:
            if free >= size and places > 0:
                break
            going.append(blob)
            free += self.blobs[blob].index.size
            places += 1
        if free < size or places <= 0:
            used, quota = self.bytes + self.reserved, self._parameters.quota_bytes
            raise Refused(
                "QuotaExceeded",
                f"this peer has no room for a blob of {size} bytes: it holds {used} of {quota} "
                f"bytes in {len(self.blobs)} of {self._parameters.shelved} blobs, and evicting "
                "unused blobs would not free enough; remove some with `mesh blob rm`",
            )
        return going

    def require_share(self, blob: bytes, share: float) -> None:
        """Check that the needed blobs stay within a share of the quota if this one joins them.

        Raises:
            Refused: QuotaExceeded.
        """
        if blob not in self.unneeded:
            return
        others = [self.blobs[each].index.size for each in self.unneeded if each != blob]
        size, count = self.bytes - sum(others), len(self.blobs) - len(others)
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
        kept.holders[holder] = None
        self.unneeded.pop(blob, None)
        return True

    def release(self, blob: bytes, holder: str, now: Instant) -> bool:
        """Notes that `holder` needs a blob no longer; False where it was not known to."""
        kept = self.blobs.get(blob)
        if kept is None or holder not in kept.holders:
            return False
        del kept.holders[holder]
        if not kept.holders:
            self._start_grace(blob, now)
        return True

    def drop(self, blob: bytes) -> int:
        """Removes a blob; returns its size."""
        size = self.blobs.pop(blob).index.size
        self.unneeded.pop(blob, None)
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
        limit = max(self._parameters.quota_bytes, self._brought)
        assert total <= limit, "blobs-in-quota: and bounded"
        for blob, kept in self.blobs.items():
            assert bool(kept.holders) != (blob in self.unneeded), "blobs-needed-stay"

    def _start_grace(self, blob: bytes, now: Instant) -> None:
        self.unneeded.pop(blob, None)
        self.unneeded[blob] = now + self._parameters.grace_ns
