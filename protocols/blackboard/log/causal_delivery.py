"""Causal delivery: a peer applies an op only once it knows every op in its causal context.

Until then the peer *holds the op back*, in a bounded buffer. A missing dependency may never arrive:
either the member that sent its chain omitted it because another op supersedes it, or it is lost. So
the wait for a missing dependency goes one of three ways:

    omitted    a member names the op that supersedes it             the wait ends
    given up   it was signed, and `HELD_TICKS` rounds have passed   the wait ends
    beyond     no known header shows that its writer signed it      the wait goes on

If a dependency that was given up arrives after all, it is dropped, because the op that supersedes
it has been applied.

An op that depends on a number beyond the signed ones has either overtaken the header that covers
that number, or has a dishonest writer, who claims to supersede an op that it cannot have seen. If
that number is signed later, the dishonest op has seen less than it claims. So each writer gets only
a share of the buffer, and cannot crowd out the ops of other writers.

Invariants:
    board-held-is-uncovered: Every held op waits for an op that this peer does not know.
    board-held-bounded: The number and the bytes of held ops are limited. A writer's ops are
        accepted only if they then take no more room than is left for other writers, and only a part
        of them may wait for ops that are not known to be signed.
    board-given-up-is-signed: A peer gives up only on ops that their writer is known to have signed.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Mapping

from protocols.blackboard.log.chains import Chains
from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.version_vectors import Chain, IntervalSet

HELD_LIMIT = 65_536
"""The most ops that are held back at once."""
HELD_TICKS = 8
"""The rounds of anti-entropy after which a held op stops waiting for a lost dependency."""
HELD_BYTES_LIMIT = 64 * 1024 * 1024
BEYOND_PART = 4
"""One writer's ops that wait for unsigned numbers may fill 1 / `BEYOND_PART` of the buffer."""
_NONE = IntervalSet()
Key = tuple[Chain, int, bytes]
"""Identifies a held op by its chain, its sequence number and its bytes."""


class HeldOp:
    """An op that is held back until this peer knows the op numbered `until` in `chain`.

    `is_beyond` is true if no known header covered that dependency when the wait began.
    """

    __slots__ = ("chain", "encoded", "is_beyond", "op", "ticks", "until")

    def __init__(self, op: Op, encoded: bytes, chain: Chain, until: int, is_beyond: bool) -> None:
        self.op = op
        self.encoded = encoded
        self.chain = chain
        self.until = until
        self.is_beyond = is_beyond
        self.ticks = 0


class _Waiting:
    """The held ops that wait for ops of one chain, by the sequence number that they wait for."""

    __slots__ = ("held", "numbers")

    def __init__(self) -> None:
        self.held: dict[int, dict[Key, HeldOp]] = {}
        self.numbers: list[int] = []
        """The keys of `held`, sorted, because catching up releases a few of them at a time."""

    def take(self, key: Key, held: HeldOp) -> None:
        """Remove one held op."""
        at_number = self.held[held.until]
        del at_number[key]
        if not at_number:
            del self.held[held.until]
            del self.numbers[bisect_left(self.numbers, held.until)]

    def within(self, first: int, last: int) -> list[tuple[Key, HeldOp]]:
        """Return the held ops that wait for a sequence number from `first` to `last`."""
        low, high = bisect_left(self.numbers, first), bisect_right(self.numbers, last)
        return [each for number in self.numbers[low:high] for each in self.held[number].items()]


class HeldOps:
    """The buffer of ops that wait for causal delivery, indexed by the op that each waits for."""

    def __init__(self) -> None:
        self._waiting: dict[Chain, _Waiting] = {}
        self._count = 0
        self._bytes = 0
        self._by_writer: dict[bytes, tuple[int, int]] = {}
        """For each writer, the number and the total bytes of its held ops."""
        self._beyond: dict[bytes, tuple[int, int]] = {}
        """The same figures for only those held ops that have `is_beyond` set."""

    def __len__(self) -> int:
        return self._count

    def has_room(self, writer: bytes, count: int, size: int, beyond: int, beyond_size: int) -> bool:
        """Return whether the buffer can hold `count` more ops of a writer, with `size` bytes.

        A writer must leave at least as much room free as it occupies, so k writers that fill the
        buffer leave 1 / (k + 1) of it free. `beyond` and `beyond_size` count those of the new ops
        that would wait for an op that is not known to be signed.
        """
        ops, held_bytes = self._by_writer.get(writer, (0, 0))
        guesses, guessed_bytes = self._beyond.get(writer, (0, 0))
        return not count or (
            self._count + count + ops + count <= HELD_LIMIT
            and self._bytes + size + held_bytes + size <= HELD_BYTES_LIMIT
            and (not beyond or guesses + beyond <= HELD_LIMIT // BEYOND_PART)
            and (not beyond or guessed_bytes + beyond_size <= HELD_BYTES_LIMIT // BEYOND_PART)
        )

    def add(self, held: HeldOp) -> None:
        """Put an op into the buffer, unless it is there already."""
        op = held.op
        key = (op.chain, op.sequence, held.encoded)
        waiting = self._waiting.get(held.chain)
        if waiting is None:
            waiting = self._waiting[held.chain] = _Waiting()
        at_number = waiting.held.get(held.until)
        if at_number is None:
            at_number = waiting.held[held.until] = {}
            insort(waiting.numbers, held.until)
        if key not in at_number:
            at_number[key] = held
            self._count += 1
            self._bytes += len(held.encoded)
            _count_for_writer(self._by_writer, held, 1)
            if held.is_beyond:
                _count_for_writer(self._beyond, held, 1)

    def release(self, chain: Chain, first: int, last: int) -> list[HeldOp]:
        """Remove and return the ops that wait for the numbers `first` to `last` of a chain."""
        waiting = self._waiting.get(chain)
        return [] if waiting is None else self._take(chain, waiting.within(first, last))

    def overdue(self, is_beyond: Callable[[Chain, int], bool]) -> list[HeldOp]:
        """Count one round of waiting, and return the ops that have waited over `HELD_TICKS` rounds.

        The ops stay in the buffer. `is_beyond` says whether a dependency is not known to be signed,
        and an op that waits for such a dependency never becomes overdue.
        """
        found: list[HeldOp] = []
        for chain, waiting in self._waiting.items():
            for number, at_number in waiting.held.items():
                if is_beyond(chain, number):
                    continue
                for held in at_number.values():
                    held.ticks += 1
                    if held.ticks > HELD_TICKS:
                        found.append(held)
        return found

    def ends(self, is_beyond: Callable[[Chain, int], bool]) -> bool:
        """Return whether any held op can become overdue. `is_beyond` is as in `overdue`."""
        return any(
            not is_beyond(chain, waiting.numbers[0]) for chain, waiting in self._waiting.items()
        )

    def _take(self, chain: Chain, free: list[tuple[Key, HeldOp]]) -> list[HeldOp]:
        waiting = self._waiting[chain]
        for key, held in free:
            waiting.take(key, held)
            self._count -= 1
            self._bytes -= len(held.encoded)
            _count_for_writer(self._by_writer, held, -1)
            if held.is_beyond:
                _count_for_writer(self._beyond, held, -1)
        if not waiting.numbers:
            del self._waiting[chain]
        return [held for _, held in free]

    @property
    def chains(self) -> list[Chain]:
        """The chains that contain the dependencies for which held ops wait."""
        return list(self._waiting)

    def check(self, known: Mapping[Chain, IntervalSet]) -> None:
        """Assert the invariants listed in the module docstring."""
        assert self._count <= HELD_LIMIT, "board-held-bounded"
        assert self._bytes <= HELD_BYTES_LIMIT, "board-held-bounded: bytes"
        for chain, waiting in self._waiting.items():
            told = known.get(chain, IntervalSet())
            assert waiting.numbers == sorted(waiting.held), "board-held-is-uncovered: the numbers"
            assert all(number not in told for number in waiting.numbers), "board-held-is-uncovered"


def _count_for_writer(by_writer: dict[bytes, tuple[int, int]], held: HeldOp, sign: int) -> None:
    ops, size = by_writer.get(held.op.writer, (0, 0))
    if ops + sign:
        by_writer[held.op.writer] = (ops + sign, size + sign * len(held.encoded))
    else:
        del by_writer[held.op.writer]


class Gaps:
    """Finds the missing dependencies of ops, and records those that this peer has given up on."""

    def __init__(self, chains: Chains) -> None:
        self._chains = chains
        self._given_up: dict[Chain, IntervalSet] = {}

    def missing(self, op: Op, own_from: int | None = None) -> tuple[Chain, int] | None:
        """Return a dependency that an op must wait for, as (chain, number), or None.

        A dependency that is not known to be signed is returned in preference to others.
        Dependencies in the op's own chain are ignored from the sequence number `own_from` on.
        """
        missing: tuple[Chain, int] | None = None
        for writer, generation, sequence in op.context:
            chain = (writer, generation)
            if own_from is not None and sequence >= own_from and chain == op.chain:
                continue
            state = self._chains.get(chain)
            if state is None:
                if self._chains.has_room_for(writer):
                    return chain, sequence
                continue  # There is no room for this chain, so its header could never be stored.
            if sequence in state.told:
                continue
            if sequence > state.head_last:
                return chain, sequence
            if missing is None and sequence not in self._given_up.get(chain, _NONE):
                missing = chain, sequence
        return missing

    def is_beyond(self, chain: Chain, sequence: int) -> bool:
        """Return whether no known header shows that the writer has signed this sequence number.

        It is false for an unknown chain that this peer has no room for, so that no op waits for it.
        """
        state = self._chains.get(chain)
        if state is None:
            return self._chains.has_room_for(chain[0])
        return sequence > state.head_last

    def lost_to(self, late: Iterable[HeldOp]) -> list[tuple[Chain, int]]:
        """Return the signed dependencies that these overdue ops still lack, which seem lost."""
        lost: dict[tuple[Chain, int], None] = {}
        for held in late:
            lost[held.chain, held.until] = None
            for writer, generation, sequence in held.op.context:
                chain = (writer, generation)
                state = self._chains.get(chain)
                if state is not None and sequence not in state.told and sequence <= state.head_last:
                    lost[chain, sequence] = None
        return list(lost)

    def give_up(self, chain: Chain, first: int, last: int) -> None:
        """Record that ops need no longer wait for the numbers `first` to `last` of a chain."""
        state = self._chains.get(chain)
        if state is None:
            return
        given_up = self._given_up.setdefault(chain, IntervalSet())
        if given_up.is_full:
            given_up = self._given_up[chain] = _still_missing(state.known, given_up)
        given_up.add(first, last)

    def given_up(self, chain: Chain) -> tuple[tuple[int, int], ...]:
        """Return the intervals of a chain's sequence numbers that this peer has given up on."""
        return tuple(self._given_up.get(chain, _NONE).stretches)

    def check(self) -> None:
        """Assert the invariants listed in the module docstring."""
        for chain, spans in self._given_up.items():
            state = self._chains.get(chain)
            assert state is not None, "board-given-up-is-signed"
            assert spans.last <= state.head_last, "board-given-up-is-signed"


def _still_missing(known: IntervalSet, spans: IntervalSet) -> IntervalSet:
    """Return the numbers in `spans` that are not `known`, or none if there are too many gaps."""
    found = IntervalSet()
    for first, last in spans.stretches:
        for span in known.missing(first, last):
            found.add(*span)
    return IntervalSet() if found.is_full else found


class Omission:
    """A range of a chain that a member left out of a delta, claiming that `by` supersedes it."""

    __slots__ = ("by", "chain", "first", "last")

    def __init__(self, chain: Chain, first: int, last: int, by: tuple[bytes, int, int]) -> None:
        self.chain = chain
        self.first = first
        self.last = last
        self.by = by


class Omissions:
    """Tracks the omitted ranges until an op that this peer has applied confirms each claim.

        waiting  the superseding op has not arrived
        ready    it has arrived, or a causal context has since reached further into the chain
        short    it has arrived, but no context covers the whole range: a lie, or more is to come

    An omission costs nothing until an event moves it to `ready`. That matters because a peer that
    is catching up has thousands of them, and receives ops all the time.
    """

    def __init__(self) -> None:
        self._count: dict[Chain, int] = {}
        self._waiting: dict[Chain, dict[int, list[Omission]]] = {}
        """The omissions by the chain and the sequence number of their superseding op."""
        self._ready: list[Omission] = []
        self._short: dict[Chain, list[Omission]] = {}

    def __len__(self) -> int:
        return sum(self._count.values())

    def __contains__(self, chain: Chain) -> bool:
        return chain in self._count

    def add(self, omission: Omission, is_here: bool) -> None:
        """Track an omission. `is_here` says whether this peer knows its superseding op already."""
        self._count[omission.chain] = self._count.get(omission.chain, 0) + 1
        if is_here:
            self._ready.append(omission)
            return
        writer, generation, sequence = omission.by
        waiting = self._waiting.setdefault((writer, generation), {})
        waiting.setdefault(sequence, []).append(omission)

    def trust(self, chain: Chain) -> None:
        """Count an omission in a chain that is taken on trust, and needs no superseding op."""
        self._count[chain] = self._count.get(chain, 0) + 1

    def came(self, chain: Chain, first: int, last: int) -> None:
        """Mark as ready the omissions whose superseding op is among these newly known ops."""
        waiting = self._waiting.get(chain)
        if waiting is None:
            return
        few = last - first < len(waiting)
        for number in range(first, last + 1) if few else list(waiting):
            if first <= number <= last:
                self._ready += waiting.pop(number, ())
        if not waiting:
            del self._waiting[chain]

    def reached(self, chain: Chain) -> None:
        """Mark a chain's short omissions as ready, because a new context reaches into the chain."""
        self._ready += self._short.pop(chain, ())

    def take(self, reach: Callable[[Chain], int]) -> list[Omission]:
        """Remove and return the ready omissions that applied ops supersede completely.

        `reach` gives the highest sequence number of a chain that any applied op's context covers.
        """
        ready, self._ready = self._ready, []
        good: list[Omission] = []
        for omission in ready:
            if omission.last > reach(omission.chain):
                self._short.setdefault(omission.chain, []).append(omission)
                continue
            good.append(omission)
            self._count[omission.chain] -= 1
            if not self._count[omission.chain]:
                del self._count[omission.chain]
        return good

    def clear(self) -> list[Chain]:
        """Forget all omissions, and return the chains that had any."""
        chains = list(self._count)
        self._count.clear()
        self._waiting.clear()
        self._ready.clear()
        self._short.clear()
        return chains
