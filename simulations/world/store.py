"""The simulated store of one peer. It keeps the rules of `protocols/partitions/storage/store.py`.

It also uses all the freedom that they leave, so that a core that relies on more fails here:

- Each read may or may not see the write that is under way, and so may the next process.
- A power cut loses any suffix of the writes that were not synced.
- A dropped space loses its rows a few at a time. A crash makes the store forget the drop, so the
  remaining rows stay until the space is dropped again.

The store has no clock. Its driver decides when a write ends and when a checksum is delivered.

Invariants:
    one-write-at-a-time: a core starts no write while another one is under way.
    dropped-spaces-are-unused: a core neither reads nor writes a space that it has dropped.
    store-limits-are-kept: the keys and spaces of a write are within the limits of a store.
"""

import random
from bisect import bisect_left, insort
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice

import msgspec

from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import (
    KEY_LIMIT,
    SPACE_LIMIT,
    Change,
    ChangeRows,
    ChecksumComputed,
    ComputeChecksum,
    DeleteRows,
    DropSpace,
    Row,
    Write,
)

VISIBILITIES = (0.0, 0.0, 0.5, 1.0)
"""Each write draws one of these: the chance that a read sees it while it is under way."""
STEADY = (0.0, 1.0)
"""The same for a store whose writes are too large to be undone between any two reads."""
COLLECTED_ROWS = 8
"""One call of `collect` deletes at most this many rows."""


class StoreImage(msgspec.Struct, frozen=True):
    """A copy of a store, as a backup holds it. The default is an empty store."""

    rows: Mapping[int, Mapping[bytes, bytes]] = {}
    dropped: frozenset[int] = frozenset()


class _Undo(msgspec.Struct):
    """What it takes to undo one write: the previous values of rows, and the spaces it dropped."""

    rows: list[tuple[int, bytes, bytes | None]] = []
    dropped: list[int] = []
    write: Write | None = None


class SimulatedStore:
    """Spaces of ordered rows in memory, with the failures of a store on a disk.

    Attributes:
        under_way: The write that has begun and has not ended.
        on_durable: Called with each write as soon as no power cut can lose it.
    """

    def __init__(
        self, rng: random.Random | None = None, visibilities: tuple[float, ...] = VISIBILITIES
    ) -> None:
        """Create an empty store that draws its choices from `rng`."""
        self._rng = rng or random.Random(0)
        self._visibilities = visibilities
        self._rows: dict[int, dict[bytes, bytes]] = {}
        self._keys: dict[int, list[bytes]] = {}
        self._dropped: set[int] = set()
        self._collecting: dict[int, None] = {}
        self._unsynced: list[_Undo] = []
        self.under_way: Write | None = None
        self.on_durable: Callable[[Write], None] | None = None
        self._visibility = 0.0
        self._shown: _Undo | None = None
        """Set while the rows include the write that is under way."""

    # What a core reads.

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None if there is no such row."""
        self._prepare_read(space)
        rows = self._rows.get(space)
        return None if rows is None else rows.get(key)

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would for each of a few keys."""
        return [self.get(space, key) for key in keys]

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        """Return the rows with `start <= key < end`, up to the limits."""
        self._prepare_read(space)
        found, size = [], 0
        for key in self._range(space, start, end, max(1, max_rows)):
            value = self._rows[space][key]
            found.append(Row(key, value))
            size += len(key) + len(value)
            if size >= max_bytes:
                break
        return found

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context that changes nothing, because this store stops no peer."""
        return nullcontext()

    def spaces(self) -> list[int]:
        """Return the numbers of the spaces that hold rows, in ascending order."""
        self._prepare_read(None)
        return sorted(self._rows)

    def _prepare_read(self, space: int | None) -> None:
        if self.under_way is not None:
            self._show(self._rng.random() < self._visibility)
        assert space not in self._dropped, f"dropped-spaces-are-unused: space {space} is read"

    def _range(self, space: int, start: bytes, end: bytes, most: int = 2**62) -> list[bytes]:
        keys = self._keys.get(space, [])
        first = bisect_left(keys, start)
        return keys[first : min(first + most, bisect_left(keys, end))]

    # What a driver does.

    def apply(self, write: Write) -> list[ChecksumComputed]:
        """Carry out a write at once, and return the checksums that it asks for."""
        self.begin(write)
        return self.finish()

    def begin(self, write: Write) -> None:
        """Start a write. Reads may see it from now on."""
        assert self.under_way is None, "one-write-at-a-time: a second write has begun"
        self.under_way = write
        self._visibility = self._rng.choice(self._visibilities)

    def finish(self) -> list[ChecksumComputed]:
        """End the write that is under way, and return the checksums that it asks for."""
        write = self.under_way
        assert write is not None, "no write is under way"
        self._end(is_kept=True)
        if write.sync:
            self._sync()
        checksums = []
        for operation in write.operations:
            if type(operation) is DropSpace:
                self._collecting[operation.space] = None
            elif type(operation) is ComputeChecksum:
                rows = sorted(self._rows.get(operation.space, {}).items())
                digest = checksum_of(Row(key, value) for key, value in rows)
                checksums.append(ChecksumComputed(operation.request, digest))
        return checksums

    @property
    def is_collecting(self) -> bool:
        """Whether `collect` has rows of dropped spaces left to delete."""
        return bool(self._collecting)

    def collect(self) -> None:
        """Delete a few rows of a dropped space, in a transaction that is not synced."""
        if not self._collecting:
            return
        self._show(False)
        space, undo = next(iter(self._collecting)), _Undo()
        for key in self._keys.get(space, [])[:COLLECTED_ROWS]:
            undo.rows.append((space, key, self._put(space, key, None)))
        self._unsynced.append(undo)
        if space not in self._rows:
            del self._collecting[space]

    def _sync(self) -> None:
        unsynced, self._unsynced = self._unsynced, []
        for undo in unsynced:
            if undo.write is not None and self.on_durable is not None:
                self.on_durable(undo.write)

    def _end(self, is_kept: bool) -> None:
        self._show(is_kept)
        if self._shown is not None:
            self._unsynced.append(self._shown)
        self.under_way = self._shown = None

    def _show(self, is_shown: bool) -> None:
        """Put the write that is under way into the rows, or take it out of them."""
        if is_shown and self._shown is None and self.under_way is not None:
            self._shown = self._carry_out(self.under_way)
        elif not is_shown and self._shown is not None:
            self._undo(self._shown)
            self._shown = None

    def _carry_out(self, write: Write) -> _Undo:
        undo = _Undo(write=write)
        for operation in write.operations:
            space = operation.space
            assert 0 <= space <= SPACE_LIMIT, f"store-limits-are-kept: space {space}"
            if type(operation) is DropSpace:
                if space not in self._dropped:
                    self._dropped.add(space)
                    undo.dropped.append(space)
                continue
            assert space not in self._dropped, f"dropped-spaces-are-unused: space {space} is used"
            if type(operation) is ChangeRows:
                for change in operation.changes:
                    key = change.key
                    assert len(key) <= KEY_LIMIT, f"store-limits-are-kept: {len(key)} bytes of key"
                    undo.rows.append((space, key, self._put(space, key, change.value)))
            elif type(operation) is DeleteRows:
                for key in self._range(space, operation.start, operation.end):
                    undo.rows.append((space, key, self._put(space, key, None)))
        return undo

    def _undo(self, undo: _Undo) -> None:
        for space, key, value in reversed(undo.rows):
            self._put(space, key, value)
        self._dropped.difference_update(undo.dropped)

    def _put(self, space: int, key: bytes, value: bytes | None) -> bytes | None:
        """Set or delete one row, and return its previous value."""
        rows = self._rows.get(space)
        if rows is None:
            if value is not None:
                self._rows[space], self._keys[space] = {key: value}, [key]
            return None
        previous = rows.get(key)
        if value is not None:
            rows[key] = value
            if previous is None:
                insort(self._keys[space], key)
        elif previous is not None:
            keys = self._keys[space]
            del rows[key], keys[bisect_left(keys, key)]
            if not rows:
                del self._rows[space], self._keys[space]
        return previous

    # Failures.

    def crash(self) -> None:
        """End the process. The write that is under way is kept whole, unsynced, or not at all."""
        if self.under_way is not None:
            self._end(is_kept=self._rng.random() < 0.5)
        self._collecting.clear()

    def lose_power(self) -> int:
        """Crash, lose a suffix of the unsynced writes, and return how many were lost."""
        self.crash()
        unsynced = len(self._unsynced)
        # Losing all of them is the most telling case, so it is drawn more often than the others.
        lost = self._rng.choice((unsynced, self._rng.randint(0, unsynced)))
        for _ in range(lost):
            self._undo(self._unsynced.pop())
        self._sync()
        return lost

    def open(self) -> None:
        """Open the store for a new process, which syncs whatever the last one left."""
        self.crash()
        self._sync()

    # Backups, and what checkers look at.

    def has(self, text: bytes, newest: int | None = None) -> bool:
        """Return whether these bytes are in any row, or in the `newest` rows of any space."""
        self._show(False)
        return any(
            text in key or text in value
            for rows in self._rows.values()
            for key, value in islice(reversed(rows.items()), newest)
        )

    def size(self) -> int:
        """Return the bytes in the keys and values of all rows."""
        spaces = self._rows.values()
        return sum(len(key) + len(value) for rows in spaces for key, value in rows.items())

    def copy(self) -> StoreImage:
        """Return a copy with every write that has ended."""
        self._show(False)
        rows = {space: dict(rows) for space, rows in self._rows.items()}
        return StoreImage(rows, frozenset(self._dropped))

    def restore(self, image: StoreImage) -> None:
        """Replace everything by a copy. `StoreImage()` wipes the store."""
        self._rows = {space: dict(rows) for space, rows in image.rows.items()}
        self._keys = {space: sorted(rows) for space, rows in image.rows.items()}
        self._dropped = set(image.dropped)
        self._collecting.clear()
        self._unsynced.clear()
        self.under_way = self._shown = None
        if self.on_durable is not None:
            # The copy may have writes that the original never synced. No power cut loses them now.
            for space, rows in image.rows.items():
                changes = tuple([Change(key, value) for key, value in rows.items()])
                self.on_durable(Write((ChangeRows(space, changes),), True))
