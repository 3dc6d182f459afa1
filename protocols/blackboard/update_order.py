"""The strong keys in which the electors order the updates of the blackboard's entries.

Entries are hashed into `HEADS` groups, so the strong board holds a bounded amount however many
entries are updated. Each group has one strong key, its *head*, which changes only by
compare-and-set. A head has no value of an entry, and of its key only a hash.

An update that has read its entry under the head number n may be committed as long as
`Head.last(key)` is at most n. That figure never falls, so an update that is too late for one peer
is too late for all, however often it is tried.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import UNDECODABLE
from protocols.blackboard.values.staged_updates import STAGED_MS, Place
from protocols.board_vectors import Dependency, dependencies_in, joined, vector_with
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.wire import encode

PREFIX = "mesh/updates/"
"""The prefix of the heads, and of the leases by which updates take turns."""
HEADS = 256
MARKS_KEPT, MARKS_LIMIT = 8, 32
"""A head names its latest keys, and up to the limit those whose updates are not published yet."""
CHAINS_KEPT, VECTOR_BYTES = 64, 4096
NUMBER_LIMIT = 2**61

Number = Annotated[int, msgspec.Meta(ge=0, le=NUMBER_LIMIT)]


class Mark(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The hash of a key, its last update's number, and where that waits if it is unpublished."""

    key: bytes
    number: Number
    place: Place | None = None


class Head(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the updates of one group of keys.

    Attributes:
        number: It grows with each change. It follows the clock in microseconds, so it goes on
            growing after the electors have lost the end of their log.
        floor: The highest number among the marks that were dropped.
        marks: The keys that were updated last, the oldest first.
        vector: The writes that a peer must have before it updates one of the keys, oldest first.
    """

    number: Number = 0
    floor: Number = 0
    marks: Annotated[tuple[Mark, ...], msgspec.Meta(max_length=MARKS_LIMIT)] = ()
    vector: bytes = b""

    def mark(self, key: str) -> Mark:
        """Return the mark of a key. If the head has none, its number is the most it can be."""
        hashed = _hash(key)
        return next((it for it in self.marks if it.key == hashed), Mark(hashed, self.floor))

    def last(self, key: str) -> int:
        """Return a number that is at least that of the key's last update."""
        return self.mark(key).number

    def committed(self, key: str, place: Place | None, least: int, wall_ms: int) -> "Head":
        """Return the head after an update of `key`, whose number is above `least`.

        Without a `place`, it changes no entry, and only makes the earlier readers too late.

        Raises:
            Refused: Busy, if too many updates of the group are unpublished.
        """
        number = min(max(self.number, least, wall_ms * 1000) + 1, NUMBER_LIMIT)
        new = Mark(_hash(key), number, place)
        marks = [*(it for it in self.marks if it.key != new.key), new]
        expired = (wall_ms - 2 * STAGED_MS) * 1000
        dropped = [it for it in marks[:-MARKS_KEPT] if it.place is None or it.number < expired]
        if len(marks) - len(dropped) > MARKS_LIMIT:
            text = f"{MARKS_LIMIT} updates of other keys have not been finished: try again later"
            raise Refused("Busy", text, SECOND_NS)
        floor = max([self.floor, *(it.number for it in dropped)])
        return Head(number, floor, tuple(it for it in marks if it not in dropped), self.vector)

    def published(self, key: str) -> "Head":
        """Return the head after the last update of `key` has been published, or has expired."""
        hashed = _hash(key)
        marks = tuple(replace(it, place=None) if it.key == hashed else it for it in self.marks)
        return replace(self, number=min(self.number + 1, NUMBER_LIMIT), marks=marks)

    def requiring(self, *vectors: bytes) -> "Head":
        """Return the head with further writes in its vector. The oldest chains make room."""
        furthest = {_chain(it): it for it in dependencies_in(joined(self.vector, *vectors))}
        named = [_chain(it) for each in (self.vector, *vectors) for it in dependencies_in(each)]
        kept = [furthest[chain] for chain in dict.fromkeys(reversed(named))][:CHAINS_KEPT]
        while len(vector := vector_with(reversed(kept))) > VECTOR_BYTES:
            kept.pop()
        return replace(self, vector=vector)

    def without(self, lost: bytes) -> "Head":
        """Return the head without the chains of a vector whose writes are lost."""
        chains = set(map(_chain, dependencies_in(lost)))
        kept = [it for it in dependencies_in(self.vector) if _chain(it) not in chains]
        return replace(self, vector=vector_with(kept))

    def encoded(self) -> bytes:
        """Return the value of its strong key."""
        return encode(self)


_decoder = msgspec.msgpack.Decoder(Head)


def head_in(value: bytes | None) -> Head:
    """Decode a head. Any member can write a strong key, so a value that is none reads as empty."""
    try:
        return Head() if value is None else _decoder.decode(value)
    except UNDECODABLE:
        return Head()


def head_name(key: str) -> str:
    """Return the strong key that orders the updates of an entry."""
    return f"{PREFIX}{int.from_bytes(_hash(key)) % HEADS}"


def lease_name(key: str) -> str:
    """Return the lease by which the updates of an entry take turns."""
    return PREFIX + _hash(key).hex()


def vector_until(dots: Iterable[tuple[bytes, int, int]]) -> bytes:
    """Return the vector of these ops, and of all that come before them in their chains."""
    return joined(vector_with(Dependency(*dot) for dot in dots))


def _hash(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=16).digest()


def _chain(dependency: Dependency) -> tuple[bytes, int]:
    return dependency.writer, dependency.generation
