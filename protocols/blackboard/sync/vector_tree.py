"""A tree of checksums over this peer's version vector, by which two peers find where they differ.

Each chain belongs to one of 256 *buckets*, and each bucket to one of 16 *groups*. A chain's mark is
the hash of its entry in the version vector, and the checksum of a bucket or a group is the sum of
its chains' marks. So a write changes two sums, however many chains there are.

Invariants:
    board-tree-matches-vector: Each sum is that of the marks of the current version vector.
"""

import hashlib
import struct
from collections.abc import Iterable, Reversible

from protocols.blackboard.log.version_vectors import Chain, IntervalSet
from protocols.blackboard.messages import FANOUT, SUM_BYTES
from protocols.blackboard.store import Store
from protocols.wire import encode

_SUMS = struct.Struct(f">{FANOUT}Q")
_MODULUS = 1 << 8 * SUM_BYTES


def bucket_of(chain: Chain) -> int:
    """Return the bucket of a chain. Its group is that number divided by `FANOUT`."""
    writer, generation = chain
    return (writer[0] + generation) % FANOUT**2


def differing(mine: bytes, theirs: bytes) -> list[int]:
    """Return the places at which two rows of `FANOUT` sums differ."""
    pairs = zip(_SUMS.unpack(mine), _SUMS.unpack(theirs), strict=True)
    return [at for at, (one, other) in enumerate(pairs) if one != other]


def _mark_of(chain: Chain, known: IntervalSet) -> int:
    entry = encode((*chain, known.prefix, known.told))
    return int.from_bytes(hashlib.blake2b(entry, digest_size=SUM_BYTES).digest())


class VectorTree:
    """The checksums of a store's version vector. They are brought up to date when they are read."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._marks: dict[Chain, int] = {}
        """The mark of each chain with a known op. The one that has advanced last comes last."""
        self._chains: dict[int, list[Chain]] = {}
        self._buckets: dict[int, int] = {}
        self._groups = [0] * FANOUT

    def _refresh(self) -> None:
        advanced, states = self._store.advanced, self._store.chains.states
        for chain in advanced:
            bucket, mark = bucket_of(chain), _mark_of(chain, states[chain].known)
            if chain not in self._marks:
                self._chains.setdefault(bucket, []).append(chain)
            change = mark - self._marks.pop(chain, 0)
            self._marks[chain] = mark
            self._buckets[bucket] = (self._buckets.get(bucket, 0) + change) % _MODULUS
            self._groups[bucket // FANOUT] = (self._groups[bucket // FANOUT] + change) % _MODULUS
        advanced.clear()

    def chains(self) -> Reversible[Chain]:
        """Return the chains of the version vector, in the order in which they last advanced."""
        self._refresh()
        return self._marks.keys()

    def __len__(self) -> int:
        self._refresh()
        return len(self._marks)

    def group_sums(self) -> bytes:
        """Return the checksums of all groups."""
        self._refresh()
        return _SUMS.pack(*self._groups)

    def bucket_sums(self, group: int) -> bytes:
        """Return the checksums of the buckets of one group."""
        self._refresh()
        return _SUMS.pack(*[self._buckets.get(group * FANOUT + at, 0) for at in range(FANOUT)])

    def known_in(self, buckets: Iterable[int]) -> dict[Chain, IntervalSet]:
        """Return the part of the version vector that belongs to these buckets."""
        self._refresh()
        states = self._store.chains.states
        return {it: states[it].known for each in buckets for it in self._chains.get(each, ())}

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        advanced, groups = self._store.advanced, [0] * FANOUT
        for chain, known in self._store.chains.known().items():
            if known.last and chain not in advanced:
                assert self._marks.get(chain) == _mark_of(chain, known), "board-tree-matches-vector"
        for chain, mark in self._marks.items():
            groups[bucket_of(chain) // FANOUT] += mark
        assert [each % _MODULUS for each in groups] == self._groups, "board-tree-matches-vector"
