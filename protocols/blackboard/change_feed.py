"""The change feed, from which a reader gets the keys that have changed since its cursor.

A cursor holds the version vector that its reader has seen, and the reader's position in one peer's
order of changes. That peer resumes exactly from the position. Another peer, or the same one after a
restart, resumes from the vector, and may report some changes and expiries a second time.

A key that has changed several times is reported once, with its current value. If a key may have
been deleted or have expired without leaving a trace at this peer, the reader gets a snapshot of the
whole state instead.
"""

from collections.abc import Iterable
from heapq import merge
from operator import itemgetter

import msgspec

from protocols.blackboard.log.version_vectors import (
    Chain,
    RetiredChains,
    Vector,
    covers,
    prefixes_of,
)
from protocols.blackboard.store import Store
from protocols.blackboard.sync.garbage_collection import EXPIRED_FOR_MS
from protocols.blackboard.values.crdts import Entry
from protocols.wire import CountField, decode_as

CHANGES_LIMIT = 10_000
CHANGES_BYTES = 8 * 1024 * 1024
"""About the most bytes of changes in one answer. The next answer continues from there."""

Prefix = str | tuple[str, ...]
"""Selects the keys to report: those with this prefix, or with any of several prefixes."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """A key that has changed, with its current entry, or None if the key is now absent."""

    key: str
    entry: Entry | None
    position: int


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """The decoded part of a cursor, which says what its reader has seen."""

    vector: Vector
    place: bytes
    """Identifies the peer and the boot to whose order of changes the position refers."""
    began: CountField = 0
    """This peer's position when the reader first came here. Earlier removals are skipped."""
    ends_ms: CountField = 0
    """The earliest expiry among the ops of `vector` that the reader has not been told of, or 0."""
    key: str = ""
    """A key that the reader may hold. An empty snapshot is sent as a deletion of this key."""
    retired: RetiredChains = ()
    """The chains that `vector` leaves out. A peer that knows other ops of them counts none."""


POSITION_BYTES = 8
"""A cursor ends with its position, so cursors for many changes can share the bytes before it."""
_decoder = msgspec.msgpack.Decoder(Cursor)
_encode = msgspec.msgpack.Encoder().encode


class ChangeFeed:
    """Tells readers which keys have changed since their cursors."""

    def __init__(self, store: Store, place: bytes) -> None:
        """`place` identifies this peer in this boot."""
        self._store = store
        self._boot_id = place

    def cursor(self) -> bytes:
        """Return a cursor that points just after this peer's latest change."""
        store = self._store
        vector, retired = store.retirement.prefixes()
        seen = Cursor(vector, self._boot_id, 0, store.next_end_ms, retired=retired)
        return _encoded(seen, store.replica.position)

    def changes(
        self, prefix: Prefix, cursor: bytes, limit: int, wall_ms: int, keys: int = 0
    ) -> tuple[list[Change], bytes, bool]:
        """Return the changes under a prefix since `cursor`, the next cursor, and a reset flag.

        The flag is true if the changes start a snapshot that replaces the reader's state. An empty
        cursor has seen nothing. If `keys` is not 0, at most that many keys are examined.

        Raises:
            Malformed: The cursor is invalid.
        """
        store = self._store
        seen, stopped = _decoded(cursor)
        here, is_reset = self._resumed(seen, stopped)
        limit = min(limit, CHANGES_LIMIT)
        found: list[Change] = []
        after = stopped if here is seen else 0
        vector = self._prefixes_in(here) if here.began > after else {}
        last, size = after, 0
        for count, (key, position) in enumerate(self.changed_after(after, here.began, prefix)):
            if len(found) >= limit or size >= CHANGES_BYTES or 0 < keys <= count:
                return found, _encoded(here, last), is_reset
            last = position
            if key.startswith(prefix) and (
                position > here.began or not vector or self._is_beyond(key, vector, wall_ms)
            ):
                entry = store.replica.read(key, wall_ms)
                found.append(Change(key, entry, position))
                size += entry.size if entry is not None else len(key)
        return found, self.cursor(), is_reset

    def from_start(self, cursor: bytes) -> bytes:
        """Convert a cursor into one for this peer's order of changes, with the position 0.

        It has seen the same ops. Replacing the 0 with a change's position gives a cursor that
        resumes after that change.

        Raises:
            Malformed: The cursor is invalid.
        """
        return _encoded(self._resumed(*_decoded(cursor))[0], 0)

    def tells_all_after(self, position: int) -> bool:
        """Return whether `changed_after` can still report every key removed after `position`."""
        return self._store.removed.forgotten.absent_from <= position

    def _resumed(self, seen: Cursor, stopped: int) -> tuple[Cursor, bool]:
        """Return the cursor that a reader resumes from here, and whether it needs a snapshot."""
        store = self._store
        if seen.place == self._boot_id:
            forgotten = store.removed.forgotten
            if forgotten.position <= seen.began or forgotten.absent_from <= stopped:
                return seen, False
        else:
            # Half of the delay before an expired op is collected is a margin for clock skew.
            may_miss_end = store.floor and 0 < seen.ends_ms <= store.wall_ms - EXPIRED_FOR_MS // 2
            if covers(self._prefixes_in(seen), store.floor) and not may_miss_end:
                began = store.replica.position
                return msgspec.structs.replace(
                    seen, place=self._boot_id, began=began, key=""
                ), False
        return Cursor((), self._boot_id, store.replica.position), True

    def _prefixes_in(self, seen: Cursor) -> dict[Chain, int]:
        return prefixes_of((*seen.vector, *self._store.retirement.recognised(seen.retired)))

    def changed_after(self, after: int, began: int, prefix: Prefix) -> Iterable[tuple[str, int]]:
        """Return (key, position) of the keys changed after `after`, including removed keys.

        Removed keys are included only if they have `prefix`, and were removed after `began`.
        """
        replica, position = self._store.replica, itemgetter(1)
        removed = [
            (key, removal.absent_from)
            for key, removal in self._store.removed.after(max(after, began))
            if removal.absent_from > after and key.startswith(prefix)
        ]
        changed = replica.changed_after(after)
        if not removed:
            return changed
        gone = (each for each in sorted(removed, key=position) if replica.state(each[0]) is None)
        return merge(changed, gone, key=position)

    def _is_beyond(self, key: str, vector: dict[Chain, int], wall_ms: int) -> bool:
        state = self._store.replica.state(key)
        return state is None or any(
            0 < op.expires_ms <= wall_ms or op.sequence > vector.get(op.chain, 0)
            for op, _ in state.live()
        )


def key_in(cursor: bytes) -> str:
    """Return the field `key` of a valid encoded cursor."""
    return _decoded(cursor)[0].key


def with_key(cursor: bytes, key: str) -> bytes:
    """Return a copy of a valid encoded cursor, with its field `key` replaced."""
    seen, position = _decoded(cursor)
    return _encoded(msgspec.structs.replace(seen, key=key), position)


def _decoded(cursor: bytes) -> tuple[Cursor, int]:
    if not cursor:
        return Cursor((), b""), 0
    seen = decode_as(_decoder, cursor[:-POSITION_BYTES], "a cursor")
    return seen, int.from_bytes(cursor[-POSITION_BYTES:])


def _encoded(seen: Cursor, position: int) -> bytes:
    return _encode(seen) + position.to_bytes(POSITION_BYTES)
