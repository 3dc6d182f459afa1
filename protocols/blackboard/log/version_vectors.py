"""Version vectors, which record the ops of each writer that a peer knows.

A *chain* is the log of one writer in one of its generations. A peer *knows* an op if it has applied
that op, or one that supersedes it. For each chain, a peer records a *prefix*, up to which it knows
every op, and the intervals of later sequence numbers that arrived out of order.

A version vector carries both. If a writer's disk has lost an op that no other peer had, that gap
never closes, and the ops after it must still spread.

Invariants:
    board-prefix-grows: A prefix never shrinks, even when ops are dropped. So a peer never accepts a
        superseded op again.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from protocols.blackboard.log.segments import GenerationField, SequenceField
from protocols.wire import CountField, PeerIdField, decode_as, encode

Chain = tuple[bytes, int]
"""A writer, and one of its generations."""

CHAINS_LIMIT = 8192
"""The most chains that one version vector lists. It may name more as `Retired`."""
LIST_NAME_BYTES = 20
INTERVALS_LIMIT = 256
"""The most intervals beyond a chain's prefix that a version vector lists.

A peer still knows any further intervals, and lists them once earlier gaps have closed.
"""


Interval = tuple[SequenceField, SequenceField]
"""A range of sequence numbers, as its first and its last number, both inclusive."""


class Reach(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of a version vector: the sequence numbers of one chain that a peer knows."""

    writer: PeerIdField
    generation: GenerationField
    prefix: CountField
    beyond: Annotated[tuple[Interval, ...], msgspec.Meta(max_length=INTERVALS_LIMIT)] = ()

    @property
    def chain(self) -> tuple[bytes, int]:
        """The writer and the generation that this entry describes."""
        return self.writer, self.generation


Vector = Annotated[tuple[Reach, ...], msgspec.Meta(max_length=CHAINS_LIMIT)]

_decoder = msgspec.msgpack.Decoder(Vector)

ListName = Annotated[bytes, msgspec.Meta(max_length=LIST_NAME_BYTES)]


class Retired(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Stands for a writer's chains before a generation, which a vector leaves out (`retirement`).

    Attributes:
        known, floor: The hashes of the lists of their entries and of their floors. An empty list
            has no hash.
    """

    writer: PeerIdField
    before: GenerationField
    known: ListName
    floor: ListName = b""


RetiredChains = Annotated[tuple[Retired, ...], msgspec.Meta(max_length=CHAINS_LIMIT)]


def vector_of(prefixes: Mapping[Chain, int]) -> tuple[Reach, ...]:
    """Return a version vector that lists only the non-zero prefixes, sorted by chain."""
    return tuple(
        Reach(writer, generation, prefixes[writer, generation])
        for writer, generation in sorted(prefixes)
        if prefixes[writer, generation]
    )


def prefixes_of(vector: Iterable[Reach]) -> dict[Chain, int]:
    """Return the prefix of each chain in a version vector, ignoring the intervals beyond it."""
    return {each.chain: each.prefix for each in vector}


def reaches_of(known: Mapping[Chain, "IntervalSet"]) -> tuple[Reach, ...]:
    """Return a version vector with each chain's prefix and later intervals, sorted by chain.

    It lists at most `INTERVALS_LIMIT` intervals of a chain.
    """
    return tuple(
        Reach(*chain, known[chain].prefix, known[chain].told)
        for chain in sorted(known)
        if known[chain].last
    )


def is_all_told(known: Mapping[Chain, "IntervalSet"]) -> bool:
    """Return whether every chain has so few gaps that a version vector lists all it knows."""
    return not any(spans.is_full for spans in known.values())


def lacks(mine: Mapping[Chain, "IntervalSet"], theirs: Reach) -> bool:
    """Return whether the entry `theirs` has any sequence number that `mine` does not have."""
    known = mine.get(theirs.chain)
    if known is None:
        return bool(theirs.prefix or theirs.beyond)
    if theirs.prefix > known.prefix and known.missing(1, theirs.prefix):
        return True
    return any(known.missing(first, last) for first, last in theirs.beyond)


def encode_vector(prefixes: Mapping[Chain, int]) -> bytes:
    """Encode prefixes as a version vector. Equal prefixes give equal bytes at every peer."""
    return encode(vector_of(prefixes))


def decode_vector(data: bytes) -> dict[Chain, int]:
    """Decode a version vector, and return the prefix of each chain.

    Raises:
        Malformed: The bytes are not a version vector.
    """
    vector = decode_as(_decoder, data, "a version vector")
    return prefixes_of(vector)


def covers(mine: Mapping[Chain, int], theirs: Mapping[Chain, int]) -> bool:
    """Return whether `mine` dominates `theirs`: its prefix is at least as long in every chain."""
    return all(mine.get(chain, 0) >= prefix for chain, prefix in theirs.items())


def least(vectors: Iterable[Mapping[Chain, int]]) -> dict[Chain, int]:
    """Return the pointwise minimum of version vectors, which is what all of them have seen."""
    found: dict[Chain, int] | None = None
    for vector in vectors:
        if found is None:
            found = dict(vector)
        else:
            found = {
                chain: min(prefix, vector[chain])
                for chain, prefix in found.items()
                if chain in vector
            }
    return found or {}


def held_by(vectors: Iterable[Iterable[Reach]], count: int) -> list[tuple[Chain, int, int]]:
    """Return the ranges of ops that at least `count` vectors know, as (chain, first, last)."""
    edges: dict[Chain, list[tuple[int, int]]] = {}
    for vector in vectors:
        # A dishonest member must not count twice by naming a chain twice.
        for chain, reach in {each.chain: each for each in vector}.items():
            for first, last in IntervalSet.of(reach).stretches:
                edges.setdefault(chain, []).extend(((first, 1), (last + 1, -1)))
    found = []
    for chain, steps in edges.items():
        depth = first = 0
        for number, step in sorted(steps):
            if (depth, step) == (count - 1, 1):
                first = number
            elif (depth, step) == (count, -1):
                found.append((chain, first, number - 1))
            depth += step
    return found


class IntervalSet:
    """A grow-only set of positive integers, stored as a prefix from 1 and intervals beyond it."""

    __slots__ = ("_firsts", "_lasts", "prefix")

    def __init__(self, prefix: int = 0) -> None:
        self.prefix = prefix
        self._firsts: list[int] = []
        self._lasts: list[int] = []

    def __contains__(self, number: int) -> bool:
        if number <= self.prefix:
            return True
        at = bisect_right(self._firsts, number) - 1
        return at >= 0 and number <= self._lasts[at]

    @property
    def last(self) -> int:
        """The greatest number in the set, or 0 if the set is empty."""
        return self._lasts[-1] if self._lasts else self.prefix

    @property
    def is_full(self) -> bool:
        """Whether the set has at least as many intervals as a version vector can list."""
        return len(self._firsts) >= INTERVALS_LIMIT

    @property
    def beyond(self) -> list[tuple[int, int]]:
        """The intervals beyond the prefix."""
        return list(zip(self._firsts, self._lasts, strict=True))

    @property
    def told(self) -> tuple[tuple[int, int], ...]:
        """The first intervals beyond the prefix, as many as a version vector can list."""
        return tuple(
            zip(self._firsts[:INTERVALS_LIMIT], self._lasts[:INTERVALS_LIMIT], strict=True)
        )

    def adjoins(self, first: int) -> bool:
        """Return whether an interval starting at `first` would extend an existing one."""
        return first <= self.prefix + 1 or first - 1 in self or first in self

    @staticmethod
    def of(reach: Reach) -> "IntervalSet":
        """Return the set of sequence numbers that one entry of a version vector lists."""
        made = IntervalSet(reach.prefix)
        for first, last in reach.beyond:
            if first <= last:
                made.add(first, last)
        return made

    @property
    def stretches(self) -> list[tuple[int, int]]:
        """All intervals of the set in order, beginning with the prefix if there is one."""
        return [(1, self.prefix), *self.beyond] if self.prefix else self.beyond

    def copy(self) -> "IntervalSet":
        """Return an independent copy of the set."""
        made = IntervalSet(self.prefix)
        made._firsts, made._lasts = list(self._firsts), list(self._lasts)
        return made

    def add(self, first: int, last: int) -> None:
        """Add the numbers from `first` to `last`, both inclusive."""
        if first <= self.prefix + 1:
            if last > self.prefix:
                self.prefix = last
            while self._firsts and self._firsts[0] <= self.prefix + 1:
                self.prefix = max(self.prefix, self._lasts[0])
                del self._firsts[0], self._lasts[0]
            return
        low = bisect_right(self._lasts, first - 2)
        high = bisect_right(self._firsts, last + 1)
        if low < high:
            first = min(first, self._firsts[low])
            last = max(last, self._lasts[high - 1])
        self._firsts[low:high] = [first]
        self._lasts[low:high] = [last]

    def missing(self, first: int, last: int) -> list[tuple[int, int]]:
        """Return the intervals between `first` and `last`, inclusive, that the set lacks."""
        found = []
        at = max(first, self.prefix + 1)
        start = bisect_left(self._lasts, at)
        for index in range(start, bisect_right(self._firsts, last, start)):
            low = self._firsts[index]
            if low > at:
                found.append((at, low - 1))
            at = self._lasts[index] + 1
        if at <= last:
            found.append((at, last))
        return found
