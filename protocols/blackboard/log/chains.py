"""Chains, which are the signed logs of the writers, and the detection of forks in them.

A chain is the log of one writer in one generation. For each chain, a peer stores the sequence
numbers that it knows, the segments that still contain a stored op, and the newest header (the
*head*). The head stays even when all its ops are gone.

An honest writer signs only one header for each sequence number, and each header contains the hash
of the previous one. So two headers of one chain prove a *fork* (equivocation) if their ranges
overlap, or if they are adjacent and the later one lacks the hash of the earlier one.

The number of chains is limited. A writer begins no chain in the last eighth of a limit, which is
left for chains that it has not heard of, such as those that others begin at the same time. A peer
that has no room for a chain nevertheless says that its copy is stale (`refused_writes`).

Invariants:
    board-one-segment-per-number: The stored segments of a chain do not overlap, unless its writer
        has forked. If several segments of a forked writer contain the same op, only one of them
        stores it.
"""

import itertools
from collections.abc import Iterable, Iterator, Mapping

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
from protocols.blackboard.log.version_vectors import Chain, IntervalSet, Reach
from protocols.blackboard.parameters import (
    GENERATIONS_LIMIT,
    KEPT_CHAINS_LIMIT,
    MEMBERS_LIMIT,
    WRITERS_BEGUN_LIMIT,
)
from protocols.blackboard.storage.rows import Rows
from protocols.errors import Malformed


def usable(limit: int) -> int:
    """Return how much of a limit on chains the writers may knowingly use."""
    return limit - limit // 8


class ChainState:
    """What this peer knows and stores of one chain, which is one writer's log in one generation."""

    __slots__ = ("head", "head_header", "kept", "known", "told")

    def __init__(self, kept: KeptSegments) -> None:
        self.kept = kept
        self.known = IntervalSet()
        """The sequence numbers of the ops that are applied, or superseded by applied ops."""
        self.told = self.known
        """`known`, plus the numbers that a member claims are superseded by ops still to arrive.

        It is the same object as `known` while there are no such claims.
        """
        self.head: SignedHeader | None = None
        self.head_header: Header | None = None

    def know(self, first: int, last: int) -> None:
        """Record that the ops numbered `first` to `last` are applied or superseded."""
        self.known.add(first, last)
        if self.told is not self.known:
            self.told.add(first, last)

    def note_header(self, header: Header, signed: SignedHeader) -> None:
        """Make a header the chain's head, if it reaches further than the current head."""
        if self.head_header is None or header.last > self.head_header.last:
            self.head, self.head_header = signed, header

    @property
    def head_last(self) -> int:
        """The highest sequence number that the writer is known to have signed, or 0."""
        return 0 if self.head_header is None else self.head_header.last

    def find_fork(self, header: Header, signed: SignedHeader) -> SignedHeader | None:
        """Return a stored header that conflicts with this one, and so proves a fork, or None."""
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
    """Return whether two headers conflict, so that no honest writer would have signed both."""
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
    """Decode the two headers of an alleged fork, without verifying their signatures.

    Raises:
        Malformed: A header is invalid, or the two headers do not conflict.
    """
    first, second = decode_header(one.body), decode_header(other.body)
    if not is_fork(first, one, second, other):
        raise Malformed(
            "the two headers do not conflict, so they are no evidence against their writer"
        )
    return first, second


def is_linked(header: Header) -> bool:
    """Return whether a header has a predecessor's hash exactly if it is not its chain's first."""
    return (header.first == 1) == (header.previous == NO_HEADER)


class Chains:
    """The state of every chain that this peer has heard of, for all writers."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._numbered: list[Chain] = []
        """Rows refer to a chain by its index in this list, which has the order of `states`."""
        self.states: dict[Chain, ChainState] = {}
        self.generations: dict[bytes, int] = {}
        """How many chains each writer has."""
        self._known: dict[Chain, IntervalSet] = {}
        self.changed: dict[Chain, None] = {}
        """The chains that may have changed since `Retirement` looked."""
        self.unsaved: dict[Chain, None] = {}
        """The chains that may have changed since their rows were written, or that have none."""

    def get(self, chain: Chain) -> ChainState | None:
        """Return the state of a chain, or None if this peer has not heard of the chain."""
        return self.states.get(chain)

    def make(self, chain: Chain) -> ChainState:
        """Return the state of a chain in order to change it. Create it first if there is none."""
        self.changed[chain] = self.unsaved[chain] = None
        state = self.states.get(chain)
        if state is None:
            state = self.states[chain] = ChainState(KeptSegments(self._rows, len(self._numbered)))
            self._numbered.append(chain)
            self._known[chain] = state.known
            self.generations[chain[0]] = self.generations.get(chain[0], 0) + 1
        return state

    def has_room_for(self, writer: bytes) -> bool:
        """Return whether the limits on chains allow one more generation of this writer."""
        own = self.generations.get(writer, 0)
        # A writer's latest chain is never retired, so the writers must fit a vector.
        is_listed = own > 0 or len(self.generations) < MEMBERS_LIMIT
        return len(self.states) < KEPT_CHAINS_LIMIT and own < GENERATIONS_LIMIT and is_listed

    def reason_against_new(self, writer: bytes) -> str:
        """Return which limit forbids a writer to begin another chain, and what to do, or ""."""
        own = self.generations.get(writer, 0)
        if own >= usable(GENERATIONS_LIMIT):
            return (
                "this peer cannot write to the blackboard, because it has reached the limit of "
                f"{usable(GENERATIONS_LIMIT):,} generations of writes, which restarts of its host "
                "use up: write at another peer, and replace this one with a new peer"
            )
        if len(self.states) >= usable(KEPT_CHAINS_LIMIT):
            limit = f"{usable(KEPT_CHAINS_LIMIT):,} generations of writes of all peers"
        elif not own and len(self.generations) >= WRITERS_BEGUN_LIMIT:
            limit = f"{WRITERS_BEGUN_LIMIT:,} peers that have ever written"
        else:
            return ""
        return (
            "this peer cannot begin to write to the blackboard, which has reached the limit of "
            f"{limit}: write at a peer that has written since it started, or restore a "
            "backup, which keeps only the generations that have live entries"
        )

    def known(self) -> Mapping[Chain, IntervalSet]:
        """Return, for each chain, the sequence numbers that are applied or superseded here."""
        return self._known

    def prefixes(self) -> dict[Chain, int]:
        """Return, for each chain, the sequence number up to which this peer knows every op."""
        return {chain: known.prefix for chain, known in self._known.items()}

    def covers(self, vector: Iterable[Reach]) -> bool:
        """Return whether this peer knows every op within the prefixes of a vector."""
        none = IntervalSet()
        return all(each.prefix <= self._known.get(each.chain, none).prefix for each in vector)

    def knows(self, writer: bytes, generation: int, sequence: int) -> bool:
        """Return whether this peer has applied the op with this dot, or one that supersedes it."""
        state = self.states.get((writer, generation))
        return state is not None and sequence in state.known

    def dot_of(self, op_id: bytes) -> tuple[bytes, int, int]:
        """Return the dot (writer, generation and sequence number) of the op with this id."""
        chain = self._numbered[int.from_bytes(op_id[:CHAIN_BYTES])]
        return *chain, int.from_bytes(op_id[CHAIN_BYTES:DOT_BYTES])

    def segments(self, rows: Rows | None = None) -> Iterator[Segment]:
        """Yield the stored segments of all chains, reading them from `rows` if that is given."""
        for number in range(len(self._numbered)):
            yield from KeptSegments(rows or self._rows, number).from_number(1)

    def check(self) -> None:
        """Assert the invariants listed in the module docstring."""
        check_segments(self._rows)
