"""Chains: the signed log of each writer, as far as it is kept, and how a fork in one shows.

Per chain: how far it is known, the segments of which some op is still kept, and the
newest header, which stays even when none of its ops does. An honest writer signs one
header for a number, and each names the hash of the one before; two headers of one
chain that overlap, or meet without one naming the other, are a fork, and prove it.

Invariants:
    board-one-segment-per-number: the segments kept of a chain do not overlap, unless its
        writer forked. Of an op that several of a forked writer's hold, one keeps it.
"""

import itertools
from collections.abc import Iterable, Iterator

from protocols.blackboard.log.kept_segments import (
    CHAIN_BYTES,
    DOT_BYTES,
    KeptSegments,
    check_segments,
)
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
from protocols.blackboard.storage.rows import Rows
from protocols.errors import Malformed


class ChainState:
    """One writer's generation, as far as it is known here."""

    __slots__ = ("head", "head_header", "kept", "known", "told")

    def __init__(self, kept: KeptSegments) -> None:
        self.kept = kept
        self.known = IntervalSet()
        """The numbers that are applied, or superseded by what is applied."""
        self.told = self.known
        """Those, and the ones that are said to be superseded by what may come still.

        The same object, while there are none of them.
        """
        self.head: SignedHeader | None = None
        self.head_header: Header | None = None

    def know(self, first: int, last: int) -> None:
        """Marks numbers as applied, or superseded."""
        self.known.add(first, last)
        if self.told is not self.known:
            self.told.add(first, last)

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
        if self.head is None or self.head_header is None:
            return None
        known: Iterable[tuple[Header, SignedHeader]] = [(self.head_header, self.head)]
        if header.first <= min(self.head_last, self.kept.last + 1):
            known = itertools.chain(known, self.kept.headers_in(header.first - 1, header.last + 1))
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

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._numbered: list[Chain] = []
        """Rows name a chain by its place in this list, which is also its place in `states`."""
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
            state = self.states[chain] = ChainState(KeptSegments(self._rows, len(self._numbered)))
            self._numbered.append(chain)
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

    def dot_of(self, op_id: bytes) -> tuple[bytes, int, int]:
        """Return the writer, the generation and the number in an op's id."""
        chain = self._numbered[int.from_bytes(op_id[:CHAIN_BYTES])]
        return *chain, int.from_bytes(op_id[CHAIN_BYTES:DOT_BYTES])

    def segments(self, rows: Rows | None = None) -> Iterator[Segment]:
        """Yield every segment that is kept, or that was when a copy of the rows was made."""
        for number in range(len(self._numbered)):
            yield from KeptSegments(rows or self._rows, number).from_number(1)

    def check(self) -> None:
        """Asserts the invariants."""
        check_segments(self._rows)
