"""The change feed: a reader asks with a cursor what changed since, in this peer's order.

A cursor holds the vector that its holder has seen, and where in this peer's own order it
stopped. This peer goes on exactly from there; another peer, or this one after a restart,
goes by the vector, and may tell again what came between, and what has ended. A key that
changed several times is told once, as it is now; one that was deleted is told while its
tombstone lives. A cursor that is older than what was collected gets the whole state.
"""

import msgspec

from protocols.blackboard.log.version_vectors import Chain, Vector, covers, prefixes_of, vector_of
from protocols.blackboard.store import Store
from protocols.blackboard.values.crdts import Entry
from protocols.wire import decode_as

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
        return self._encoded(self._store.chains.prefixes(), self._store.replica.position)

    def changes(
        self, prefix: Prefix, cursor: bytes, limit: int, wall_ms: int
    ) -> tuple[list[Change], bytes, bool]:
        """What changed under a prefix, the next cursor, and whether it is the whole state.

        An empty cursor has seen nothing.

        Raises:
            Malformed: it is no cursor.
        """
        store = self._store
        seen, stopped = self._decoded(cursor)
        vector = prefixes_of(seen.vector)
        is_here = seen.place == self._place
        is_reset = not is_here and not covers(vector, store.floor)
        limit = min(limit, CHANGES_LIMIT)
        found: list[Change] = []
        after = stopped if is_here else 0
        is_new = vector if not is_here and not is_reset else None
        last, size = after, 0
        for key, position in store.replica.changed_after(after):
            if len(found) >= limit or size >= CHANGES_BYTES:
                return found, self._encoded(vector, last), is_reset
            last = position
            if key.startswith(prefix) and (is_new is None or self._is_beyond(key, is_new, wall_ms)):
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
        seen, _ = self._decoded(cursor)
        return self._encoded(prefixes_of(seen.vector), 0)

    def _is_beyond(self, key: str, vector: dict[Chain, int], wall_ms: int) -> bool:
        state = self._store.replica.state(key)
        # Plain loops: who moves here from another peer has all keys looked at, at once.
        for ops in state.cells.values() if state is not None else ():
            for op, _ in ops:
                is_past = 0 < op.expires_ms <= wall_ms
                if is_past or op.sequence > vector.get((op.writer, op.generation), 0):
                    return True
        return False

    def _encoded(self, vector: dict[Chain, int], position: int) -> bytes:
        return _encode(Cursor(vector_of(vector), self._place)) + position.to_bytes(POSITION_BYTES)

    def _decoded(self, cursor: bytes) -> tuple[Cursor, int]:
        if not cursor:
            return Cursor((), b""), 0
        seen = decode_as(_decoder, cursor[:-POSITION_BYTES], "a cursor")
        return seen, int.from_bytes(cursor[-POSITION_BYTES:])
