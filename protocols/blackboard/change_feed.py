"""The change feed: a reader asks with a cursor what changed since, in this peer's order.

A cursor holds the vector that its holder has seen, and where in this peer's own order it
stopped. This peer goes on exactly from there; another peer, or this one after a restart,
goes by the vector, and may tell again what came between, and what has ended. A key that
changed several times is told once, as it is now. If a key may have been deleted or have expired
without a trace that this peer could tell, the reader gets the whole state instead.
"""

from collections.abc import Iterable
from heapq import merge
from operator import itemgetter

import msgspec

from protocols.blackboard.log.version_vectors import Chain, Vector, covers, prefixes_of, vector_of
from protocols.blackboard.store import Store
from protocols.blackboard.sync.garbage_collection import EXPIRED_FOR_MS
from protocols.blackboard.values.crdts import Entry
from protocols.wire import CountField, decode_as

CHANGES_LIMIT = 10_000
CHANGES_BYTES = 8 * 1024 * 1024
"""About what the changes of one answer have at most; the next answer goes on."""

Prefix = str | tuple[str, ...]
"""Of the keys that are told; of several, those with any of them."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """A key changed. `entry` is None where it reads as absent now."""

    key: str
    entry: Entry | None
    position: int


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """What a reader has seen, as its cursor says."""

    vector: Vector
    place: bytes
    """Whose order the cursor's position is of: a peer in one boot."""
    began: CountField = 0
    """This peer's position when the reader came here. Earlier removals do not concern it."""
    ends_ms: CountField = 0
    """The soonest end among the ops of `vector` that the reader has not heard of, or 0."""
    key: str = ""
    """One key that the reader may have. An empty snapshot reaches it as the deletion of that."""


POSITION_BYTES = 8
"""A cursor ends with a position, so that those of many changes are made from one."""
_decoder = msgspec.msgpack.Decoder(Cursor)
_encode = msgspec.msgpack.Encoder().encode


class ChangeFeed:
    """Answers what changed since a cursor."""

    def __init__(self, store: Store, place: bytes) -> None:
        """`place` names this peer in this boot."""
        self._store = store
        self._place = place

    def cursor(self) -> bytes:
        """A cursor for a reader that has seen all that is here now."""
        store = self._store
        seen = Cursor(vector_of(store.chains.prefixes()), self._place, 0, store.next_end_ms)
        return _encoded(seen, store.replica.position)

    def changes(
        self, prefix: Prefix, cursor: bytes, limit: int, wall_ms: int, keys: int = 0
    ) -> tuple[list[Change], bytes, bool]:
        """What changed under a prefix, the next cursor, and whether it is the whole state.

        An empty cursor has seen nothing. If `keys` is given, at most so many are looked at.

        Raises:
            Malformed: it is no cursor.
        """
        store = self._store
        seen, stopped = _decoded(cursor)
        here, is_reset = self._resumed(seen, stopped)
        limit = min(limit, CHANGES_LIMIT)
        found: list[Change] = []
        after = stopped if here is seen else 0
        vector = prefixes_of(here.vector) if here.began > after else {}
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
        """A cursor for a reader that has seen as much, and begins at this peer's first change.

        With the position of a change instead of that 0 it goes on after it.

        Raises:
            Malformed: it is no cursor.
        """
        return _encoded(self._resumed(*_decoded(cursor))[0], 0)

    def tells_all_after(self, position: int) -> bool:
        """Whether `changed_after` still knows every key that was removed after a position."""
        return self._store.removed.forgotten.absent_from <= position

    def _resumed(self, seen: Cursor, stopped: int) -> tuple[Cursor, bool]:
        """What a reader goes on from at this peer, and whether it has to start afresh."""
        store = self._store
        if seen.place == self._place:
            forgotten = store.removed.forgotten
            if forgotten.position <= seen.began or forgotten.absent_from <= stopped:
                return seen, False
        else:
            # Half of the time until an ended op is collected is left for clocks that differ.
            may_miss_end = store.floor and 0 < seen.ends_ms <= store.wall_ms - EXPIRED_FOR_MS // 2
            if covers(prefixes_of(seen.vector), store.floor) and not may_miss_end:
                return Cursor(seen.vector, self._place, store.replica.position, seen.ends_ms), False
        return Cursor((), self._place, store.replica.position), True

    def changed_after(self, after: int, began: int, prefix: Prefix) -> Iterable[tuple[str, int]]:
        """The keys that changed after a position, with those of which nothing is left."""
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
    """Return the `Cursor.key` of a valid cursor."""
    return _decoded(cursor)[0].key


def with_key(cursor: bytes, key: str) -> bytes:
    """Return a valid cursor with another `Cursor.key`."""
    seen, position = _decoded(cursor)
    return _encoded(msgspec.structs.replace(seen, key=key), position)


def _decoded(cursor: bytes) -> tuple[Cursor, int]:
    if not cursor:
        return Cursor((), b""), 0
    seen = decode_as(_decoder, cursor[:-POSITION_BYTES], "a cursor")
    return seen, int.from_bytes(cursor[-POSITION_BYTES:])


def _encoded(seen: Cursor, position: int) -> bytes:
    return _encode(seen) + position.to_bytes(POSITION_BYTES)
