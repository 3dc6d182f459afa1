"""Chains: the signed log of each writer, as far as it is kept, and how a fork in one shows.

Per chain: how far it is known, the segments of which some op is still kept, and the
newest header, which stays even when none of its ops does. An honest writer signs one
header for a number, and each names the hash of the one before; two headers of one
chain that overlap, or meet without one naming the other, are a fork, and prove it.

Invariants:
    board-one-segment-per-number: the segments kept of a chain do not overlap, unless its
        writer forked. Of an op that several of a forked writer's hold, one keeps it.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator

from protocols.blackboard.log.segments import (
    NO_HEADER,
    Header,
    Segment,
    SignedHeader,
    decode_header,
    header_hash,
)
from protocols.blackboard.log.version_vectors import CHAINS_LIMIT, Chain, IntervalSet
from protocols.blackboard.parameters import GENERATIONS_LIMIT
from protocols.errors import Malformed


class ChainState:
    """One writer's generation, as far as it is known here."""

    __slots__ = ("_firsts", "_reach", "head", "head_header", "known", "segments", "told")

    def __init__(self) -> None:
        self.known = IntervalSet()
        """The numbers that are applied, or superseded by what is applied."""
        self.told = self.known
        """Those, and the ones that are said to be superseded by what may come still.

        The same object, while there are none of them.
        """
        self.segments: dict[int, tuple[Segment, ...]] = {}
        """Segments with ops that are kept, by the first number; several after a fork.

        The garbage collector stops visiting tuples, which keeps its pauses short on a large board.
        """
        self._firsts: list[int] = []
        self._reach = 0
        """How many numbers the longest has of those that overlap; 0 without a fork."""
        self.head: SignedHeader | None = None
        self.head_header: Header | None = None

    def know(self, first: int, last: int) -> None:
        """Marks numbers as applied, or superseded."""
        self.known.add(first, last)
        if self.told is not self.known:
            self.told.add(first, last)

    def from_number(self, sequence: int) -> Iterator[Segment]:
        """The segments that hold something from this number on, in order."""
        start = max(0, bisect_right(self._firsts, sequence - self._reach) - 1)
        for at in range(start, len(self._firsts)):
            for segment in self.segments[self._firsts[at]]:
                if segment.header.last >= sequence:
                    yield segment

    def holding(self, sequence: int) -> Iterator[Segment]:
        """The segments that keep the op of this number; several after a fork."""
        for segment in self._overlapping(sequence, sequence):
            if sequence - segment.header.first in segment.ops:
                yield segment

    def _overlapping(self, first: int, last: int) -> Iterator[Segment]:
        """The segments that have some of these numbers, the nearest first."""
        at = bisect_right(self._firsts, last)
        while at > 0:
            at -= 1
            low = self._firsts[at]
            beside = self.segments[low]
            for segment in beside:
                if segment.header.last >= first:
                    yield segment
            if low + max(self._reach, *(each.header.count for each in beside)) <= first:
                break

    def find(self, segment: Segment) -> Segment | None:
        """The kept segment with the same header, if there is one."""
        for each in self.segments.get(segment.header.first, ()):
            if each.signed.body == segment.signed.body:
                return each
        return None

    def unkept(self, segment: Segment) -> list[int]:
        """The numbers of a segment's ops that are not kept, in order.

        A writer that forks may sign an op twice, under two headers: it is kept under the one
        that came first.
        """
        first = segment.header.first
        numbers = [first + at for at in sorted(segment.ops)]
        for other in self._overlapping(first, segment.header.last):
            low, kept = other.header.first, other.ops
            numbers = [
                each for each in numbers if kept.get(each - low) != segment.ops[each - first]
            ]
        return numbers

    def insert(self, segment: Segment) -> None:
        """Keeps a segment."""
        header = segment.header
        for other in self._overlapping(header.first, header.last):
            self._reach = max(self._reach, header.count, other.header.count)
        beside = self.segments.get(header.first, ())
        if not beside:
            insort(self._firsts, header.first)
        self.segments[header.first] = (*beside, segment)

    def remove(self, segment: Segment) -> None:
        """Drops a segment of which no op is kept any more."""
        first = segment.header.first
        beside = self.segments[first]
        at = beside.index(segment)
        if len(beside) > 1:
            self.segments[first] = beside[:at] + beside[at + 1 :]
        else:
            del self.segments[first]
            del self._firsts[bisect_left(self._firsts, first)]

    def note_header(self, header: Header, signed: SignedHeader) -> None:
        """Remembers the newest header."""
        if self.head_header is None or header.last > self.head_header.last:
            self.head, self.head_header = signed, header

    @property
    def head_last(self) -> int:
        """The greatest number that the writer is known to have signed."""
        return 0 if self.head_header is None else self.head_header.last

    def find_fork(self, header: Header, signed: SignedHeader) -> SignedHeader | None:
        """A known header of this chain that proves a fork, together with this one."""
        known: list[tuple[Header, SignedHeader]] = []
        if self.head is not None and self.head_header is not None:
            known.append((self.head_header, self.head))
        at = bisect_right(self._firsts, header.last + 1)
        while at > 0:
            at -= 1
            beside = self.segments[self._firsts[at]]
            known += [(each.header, each.signed) for each in beside]
            if all(each.header.last < header.first for each in beside):
                break
        for other, other_signed in known:
            if other_signed.body != signed.body and is_fork(header, signed, other, other_signed):
                return other_signed
        return None


def is_fork(one: Header, signed_one: SignedHeader, other: Header, signed: SignedHeader) -> bool:
    """Whether no honest writer signs both of two different headers."""
    if one.chain != other.chain or signed_one.body == signed.body:
        return False
    if one.first <= other.last and other.first <= one.last:
        return True
    if one.last + 1 == other.first:
        return other.previous != header_hash(signed_one)
    if other.last + 1 == one.first:
        return one.previous != header_hash(signed)
    return False


def read_fork(one: SignedHeader, other: SignedHeader) -> tuple[Header, Header]:
    """The headers of an alleged fork; their signatures are not looked at.

    Raises:
        Malformed: they prove nothing.
    """
    first, second = decode_header(one.body), decode_header(other.body)
    if not is_fork(first, one, second, other):
        raise Malformed(
            "the two headers do not conflict, so they are no evidence against their writer"
        )
    return first, second


def is_linked(header: Header) -> bool:
    """Whether a header names a predecessor if, and only if, it is not the first."""
    return (header.first == 1) == (header.previous == NO_HEADER)


class Chains:
    """The chains of all writers."""

    def __init__(self) -> None:
        self.states: dict[Chain, ChainState] = {}
        self.generations: dict[bytes, int] = {}
        """How many chains each writer has."""

    def get(self, chain: Chain) -> ChainState | None:
        """What is known of a chain."""
        return self.states.get(chain)

    def make(self, chain: Chain) -> ChainState:
        """What is known of a chain; a new state where nothing is."""
        state = self.states.get(chain)
        if state is None:
            state = self.states[chain] = ChainState()
            self.generations[chain[0]] = self.generations.get(chain[0], 0) + 1
        return state

    def has_room_for(self, writer: bytes) -> bool:
        """Whether one more generation of a writer fits."""
        return (
            len(self.states) < CHAINS_LIMIT and self.generations.get(writer, 0) < GENERATIONS_LIMIT
        )

    def known(self) -> dict[Chain, IntervalSet]:
        """All that is known of each chain."""
        return {chain: state.known for chain, state in self.states.items()}

    def prefixes(self) -> dict[Chain, int]:
        """How far each chain is known without a gap."""
        return {chain: state.known.prefix for chain, state in self.states.items()}

    def knows(self, writer: bytes, generation: int, sequence: int) -> bool:
        """Whether an op is applied, or superseded by one that is."""
        state = self.states.get((writer, generation))
        return state is not None and sequence in state.known

    def segments(self) -> Iterator[Segment]:
        """Every segment that is kept."""
        for state in self.states.values():
            for beside in state.segments.values():
                yield from beside

    def drop(self, chain: Chain, sequence: int, encoded: bytes) -> None:
        """Drops an op from its segment. Its bytes tell it from that of another branch."""
        state = self.states.get(chain)
        if state is None:
            return
        for segment in list(state.holding(sequence)):
            if segment.ops[sequence - segment.header.first] == encoded:
                segment.drop(sequence)
                if not segment.ops:
                    state.remove(segment)

    def check(self) -> None:
        """Asserts the invariants."""
        for state in self.states.values():
            for first, beside in state.segments.items():
                for segment in beside:
                    assert segment.ops, "board-tree-is-whole: a segment without ops"
                    assert segment.header.first == first, "board-tree-is-whole: a wrong place"
                    segment.check()
