"""Causal delivery: an op is applied once all that its context names is known here.

Until then it is held back, to a bound. What a context names and nobody brings was left out by
whoever told of that chain, for another op supersedes it; or it is lost:

    named, unknown --somebody says what supersedes it--> left out: waited for no longer
        |--its writer is known to have signed so far, rounds pass--> given up: nor this
        '--it is not--> beyond: waited for without an end

What is given up and comes late all the same is dropped then, for what supersedes it is here.
Whoever names what is not signed yet lies, for it would supersede what it cannot have seen; or
was faster than what shows that it does not. No writer's ops may crowd out what others wait
for. An op whose missing number is signed later has seen less than it says.

Invariants:
    board-held-is-uncovered: what is held back waits for an op that is not known.
    board-held-bounded: ops and bytes held back have a limit, and one writer's are never more
        than what is left for the others when they are taken; a part of that may wait for
        what nobody is known to have signed.
    board-given-up-is-signed: what is given up is within what its writer signed.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Mapping

from protocols.blackboard.log.chains import Chains
from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.version_vectors import Chain, IntervalSet

HELD_LIMIT = 65_536
"""Ops that are kept back."""
HELD_TICKS = 8
"""After so many rounds of anti-entropy an op waits no longer for what nobody has."""
HELD_BYTES_LIMIT = 64 * 1024 * 1024
BEYOND_PART = 4
"""One part in so many is the most of one writer's that waits for what nobody may ever sign."""
_NONE = IntervalSet()
Key = tuple[Chain, int, bytes]
"""Of a held op: its chain, number and bytes."""


class HeldOp:
    """An op that waits until the op `until` of `chain` is known.

    `is_beyond`: nobody was known to have signed that one when the waiting began.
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
    """Held ops that wait for numbers of one chain."""

    __slots__ = ("held", "numbers")

    def __init__(self) -> None:
        self.held: dict[int, dict[Key, HeldOp]] = {}
        self.numbers: list[int] = []
        """Those numbers, in order: a chain that is caught up with releases a few at a time."""

    def take(self, key: Key, held: HeldOp) -> None:
        """Removes one."""
        at_number = self.held[held.until]
        del at_number[key]
        if not at_number:
            del self.held[held.until]
            del self.numbers[bisect_left(self.numbers, held.until)]

    def within(self, first: int, last: int) -> list[tuple[Key, HeldOp]]:
        """The ops that wait for numbers from `first` to `last`."""
        low, high = bisect_left(self.numbers, first), bisect_right(self.numbers, last)
        return [each for number in self.numbers[low:high] for each in self.held[number].items()]


class HeldOps:
    """The ops that are held back, by what they wait for."""

    def __init__(self) -> None:
        self._waiting: dict[Chain, _Waiting] = {}
        self._count = 0
        self._bytes = 0
        self._by_writer: dict[bytes, tuple[int, int]] = {}
        """Ops of each writer, and their bytes."""
        self._beyond: dict[bytes, tuple[int, int]] = {}
        """Those of them that began to wait for what nobody is known to have signed."""

    def __len__(self) -> int:
        return self._count

    def has_room(self, writer: bytes, count: int, size: int, beyond: int, beyond_size: int) -> bool:
        """Whether so many more of a writer fit, and it leaves as much as it takes.

        So k writers that fill it leave one part in k + 1 free. `beyond` of them would wait for
        what nobody is known to have signed.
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
        """Holds an op back."""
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
            _tally(self._by_writer, held, 1)
            if held.is_beyond:
                _tally(self._beyond, held, 1)

    def release(self, chain: Chain, first: int, last: int) -> list[HeldOp]:
        """Removes and returns the ops that waited for these numbers of a chain."""
        waiting = self._waiting.get(chain)
        return [] if waiting is None else self._take(chain, waiting.within(first, last))

    def overdue(self, is_beyond: Callable[[Chain, int], bool]) -> list[HeldOp]:
        """The ops that have waited for more than `HELD_TICKS` calls of this.

        `is_beyond`: whether an op is not known to be signed; that is waited for without an end.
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
        """Whether some held op will be overdue; `is_beyond` as in `overdue`."""
        return any(
            not is_beyond(chain, waiting.numbers[0]) for chain, waiting in self._waiting.items()
        )

    def _take(self, chain: Chain, free: list[tuple[Key, HeldOp]]) -> list[HeldOp]:
        waiting = self._waiting[chain]
        for key, held in free:
            waiting.take(key, held)
            self._count -= 1
            self._bytes -= len(held.encoded)
            _tally(self._by_writer, held, -1)
            if held.is_beyond:
                _tally(self._beyond, held, -1)
        if not waiting.numbers:
            del self._waiting[chain]
        return [held for _, held in free]

    @property
    def chains(self) -> list[Chain]:
        """The chains of which something is waited for."""
        return list(self._waiting)

    def check(self, known: Mapping[Chain, IntervalSet]) -> None:
        """Asserts the invariants."""
        assert self._count <= HELD_LIMIT, "board-held-bounded"
        assert self._bytes <= HELD_BYTES_LIMIT, "board-held-bounded: bytes"
        for chain, waiting in self._waiting.items():
            told = known.get(chain, IntervalSet())
            assert waiting.numbers == sorted(waiting.held), "board-held-is-uncovered: the numbers"
            assert all(number not in told for number in waiting.numbers), "board-held-is-uncovered"


def _tally(by_writer: dict[bytes, tuple[int, int]], held: HeldOp, sign: int) -> None:
    ops, size = by_writer.get(held.op.writer, (0, 0))
    if ops + sign:
        by_writer[held.op.writer] = (ops + sign, size + sign * len(held.encoded))
    else:
        del by_writer[held.op.writer]


class Gaps:
    """The numbers that are waited for, and those that nobody waits for any more."""

    def __init__(self, chains: Chains) -> None:
        self._chains = chains
        self._given_up: dict[Chain, IntervalSet] = {}

    def missing(self, op: Op, own_from: int | None = None) -> tuple[Chain, int] | None:
        """What an op waits for of what its context names: first what nobody may have signed.

        `own_from`: of its own chain it waits for nothing from this number on.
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
                continue  # What shows that it was signed could not be taken.
            if sequence in state.told:
                continue
            if sequence > state.head_last:
                return chain, sequence
            if missing is None and sequence not in self._given_up.get(chain, _NONE):
                missing = chain, sequence
        return missing

    def is_beyond(self, chain: Chain, sequence: int) -> bool:
        """Whether nobody has shown that the writer ever signed so far."""
        state = self._chains.get(chain)
        if state is None:
            return self._chains.has_room_for(chain[0])
        return sequence > state.head_last

    def lost_to(self, late: Iterable[HeldOp]) -> list[tuple[Chain, int]]:
        """The numbers that overdue ops waited for, and that nobody seems to have."""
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
        """Ops wait no longer for these numbers."""
        state = self._chains.get(chain)
        if state is None:
            return
        given_up = self._given_up.setdefault(chain, IntervalSet())
        if given_up.is_full:
            given_up = self._given_up[chain] = _unknown(state.known, given_up)
        given_up.add(first, last)

    def given_up(self, chain: Chain) -> tuple[tuple[int, int], ...]:
        """The numbers of a chain that were given up, as intervals."""
        return tuple(self._given_up.get(chain, _NONE).stretches)

    def check(self) -> None:
        """Asserts the invariants."""
        for chain, spans in self._given_up.items():
            state = self._chains.get(chain)
            assert state is not None, "board-given-up-is-signed"
            assert spans.last <= state.head_last, "board-given-up-is-signed"


def _unknown(known: IntervalSet, spans: IntervalSet) -> IntervalSet:
    """Those of some numbers that have not come since; none, where they are too many still."""
    found = IntervalSet()
    for first, last in spans.stretches:
        for span in known.missing(first, last):
            found.add(*span)
    return IntervalSet() if found.is_full else found


class Omission:
    """A stretch of a chain that a member left out, and the op that supersedes it, as it says."""

    __slots__ = ("by", "chain", "first", "last")

    def __init__(self, chain: Chain, first: int, last: int, by: tuple[bytes, int, int]) -> None:
        self.chain = chain
        self.first = first
        self.last = last
        self.by = by


class Omissions:
    """Stretches that were left out, until what is here supersedes them.

        waiting  its superseder is not here
        ready    it is, or contexts reach further in the stretch's chain than they did
        short    it is, and what is here names less than the stretch: a lie, or more is to come

    Looking at one costs nothing while nothing happened to it: a peer that catches up has
    thousands, and takes ops all the time.
    """

    def __init__(self) -> None:
        self._count: dict[Chain, int] = {}
        self._waiting: dict[Chain, dict[int, list[Omission]]] = {}
        """By the chain and the number of the superseder."""
        self._ready: list[Omission] = []
        self._short: dict[Chain, list[Omission]] = {}

    def __len__(self) -> int:
        return sum(self._count.values())

    def __contains__(self, chain: Chain) -> bool:
        return chain in self._count

    def add(self, omission: Omission, is_here: bool) -> None:
        """Takes one; `is_here`: whether its superseder is."""
        self._count[omission.chain] = self._count.get(omission.chain, 0) + 1
        if is_here:
            self._ready.append(omission)
            return
        writer, generation, sequence = omission.by
        waiting = self._waiting.setdefault((writer, generation), {})
        waiting.setdefault(sequence, []).append(omission)

    def trust(self, chain: Chain) -> None:
        """Counts something that was left out of a chain, and that no op need supersede."""
        self._count[chain] = self._count.get(chain, 0) + 1

    def came(self, chain: Chain, first: int, last: int) -> None:
        """These ops of a chain have come: omissions that name them can be settled."""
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
        """Contexts reach further in a chain: omissions that fell short can be looked at again."""
        self._ready += self._short.pop(chain, ())

    def take(self, reach: Callable[[Chain], int]) -> list[Omission]:
        """Removes and returns those of which all is superseded by what is here."""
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
        """Forgets all of them; returns their chains."""
        chains = list(self._count)
        self._count.clear()
        self._waiting.clear()
        self._ready.clear()
        self._short.clear()
        return chains
