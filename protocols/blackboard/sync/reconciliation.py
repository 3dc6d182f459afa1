"""Set reconciliation: finds the difference of two large sets, at a cost proportional to it.

This follows the rateless invertible Bloom lookup tables of Yang, Gilad and Alizadeh (Practical
Rateless Set Reconciliation, SIGCOMM 2024). Coded symbol i is the sum of the items that map to it,
and an item maps to symbol i with probability 1 / (1 + i/2). A peer subtracts its own symbols from
the other peer's. It then decodes by peeling: it reads an item from each *pure* symbol, which holds
just one, and removes that item from the other symbols.

Deviations:

- The gaps between an item's symbols are computed with integers, so that all machines agree.
- Items are 64-bit hashes of op ids under a salt that the asking peer draws, so that no writer can
  make ops whose hashes collide.
- The number of symbols is limited. Beyond the limit, the other peer sends all its hashes.
"""

import hashlib
import struct
from collections.abc import Iterable
from math import isqrt

from protocols.errors import Malformed

SYMBOL = struct.Struct("<QIi")
SYMBOLS_LIMIT = 8192
"""The most coded symbols in one comparison. A larger difference is found from all hashes."""
ITEM_BYTES = 8
FIRST_SYMBOLS = 128
DOUBLED_FROM = 1024
_MASK = 2**64 - 1
_STEP = 0xDA942042E4DD58B5
_CHECK = 0x9E3779B97F4A7C15


def item_of(salt: bytes, identity: bytes) -> int:
    """Return the salted 64-bit hash of an op's identity, which is its item in the set."""
    digest = hashlib.blake2b(identity, digest_size=ITEM_BYTES, key=salt).digest()
    return int.from_bytes(digest, "little")


def check_of(item: int) -> int:
    """Return an item's checksum, by which the decoder recognises a pure symbol."""
    mixed = (item ^ (item >> 29)) * _CHECK & _MASK
    return (mixed ^ (mixed >> 31)) & 0xFFFFFFFF


def places(item: int, count: int) -> list[int]:
    """Return the indexes below `count` of the coded symbols that an item maps to, 0 first."""
    found = []
    at, state = 0, item
    while at < count:
        found.append(at)
        state = (state * _STEP + _CHECK) & _MASK
        root = isqrt(state + 1)
        # (i + 3/2) (2^32 / sqrt(r + 1) - 1), rounded up.
        at += ((2 * at + 3) * ((1 << 32) - root) + 2 * root - 1) // (2 * root) or 1
    return found


def grown(count: int) -> int:
    """Return the total number of coded symbols to try next, after `count` failed to decode.

    The number first grows by half: a hundred differences need 146 symbols on average, and hardly
    ever more than the 192 of the second answer. Later it doubles, because each request makes both
    peers hash all their ops.
    """
    return count + (max(1, count // 2) if count < DOUBLED_FROM else count)


class Symbols:
    """The first `count` coded symbols of a set of items."""

    def __init__(self, count: int, items: Iterable[int] = ()) -> None:
        self.count = count
        self._sums = [0] * count
        self._checks = [0] * count
        self._counts = [0] * count
        self.add(items)

    def add(self, items: Iterable[int]) -> None:
        """Add each item to the coded symbols that it maps to."""
        sums, checks, counts = self._sums, self._checks, self._counts
        for item in items:
            check = check_of(item)
            for at in places(item, self.count):
                sums[at] ^= item
                checks[at] ^= check
                counts[at] += 1

    def encoded(self, first: int) -> bytes:
        """Return the wire form of the coded symbols from index `first` on."""
        return b"".join(
            SYMBOL.pack(self._sums[at], self._checks[at], self._counts[at])
            for at in range(first, self.count)
        )

    def difference(self, theirs: bytes) -> tuple[list[int], list[int]] | None:
        """Decode the difference between this set and another, given the other's coded symbols.

        Returns:
            The items that only the other set has, and those that only this set has. None if more
                symbols are needed.

        Raises:
            Malformed: `theirs` does not have the same number of symbols.
        """
        if len(theirs) != self.count * SYMBOL.size:
            raise Malformed("a reconciliation sketch does not have the requested number of symbols")
        sums, checks, counts = list(self._sums), list(self._checks), list(self._counts)
        for at, (total, check, number) in enumerate(SYMBOL.iter_unpack(theirs)):
            sums[at] ^= total
            checks[at] ^= check
            counts[at] = number - counts[at]
        only_theirs: list[int] = []
        only_mine: list[int] = []
        pure = [at for at in range(self.count) if counts[at] in (1, -1)]
        while pure:
            at = pure.pop()
            sign, item = counts[at], sums[at]
            if sign not in (1, -1) or checks[at] != check_of(item):
                continue
            if len(only_theirs) + len(only_mine) > self.count:
                return None
            (only_theirs if sign == 1 else only_mine).append(item)
            check = checks[at]
            for place in places(item, self.count):
                sums[place] ^= item
                checks[place] ^= check
                counts[place] -= sign
                if counts[place] in (1, -1):
                    pure.append(place)
        if any(counts) or any(sums) or any(checks):
            return None
        return only_theirs, only_mine
