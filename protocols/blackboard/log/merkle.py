"""Pruned Merkle trees, which keep some leaves and replace each other subtree with its hash.

Level 0 holds the hashes of the leaves, in order. Each node of the next level is the hash of two
siblings, and a last node without a sibling moves up unchanged.

A pruned tree holds the wanted leaves, and the hash of each maximal subtree that contains none of
them. That is at most one hash per level for each wanted leaf. The same form serves as a Merkle
proof for other peers, and as storage from which leaves can be dropped: a dropped leaf's hash is
merged with its sibling's if that is pruned too.

Invariant:
    board-tree-is-whole: Every leaf is either held or lies under exactly one pruned hash, so the
        root can be computed at any time.
"""

import hashlib
from collections.abc import Iterable, Mapping

import msgspec

from protocols.errors import Malformed

HASH_BYTES = 32
LEAVES_LIMIT = 16_384
"""The most leaves in one tree."""

Place = tuple[int, int]
"""Names a node by its level (0 for leaves) and its index in that level."""


def joined(left: bytes, right: bytes) -> bytes:
    """Return the hash of an inner node from its children, in another domain than leaf hashes."""
    return hashlib.blake2b(left + right, digest_size=HASH_BYTES, person=b"board-node").digest()


def widths(leaves: int) -> list[int]:
    """Return the number of nodes at each level of a tree, from the leaves up to the root."""
    found = [leaves]
    while found[-1] > 1:
        found.append((found[-1] + 1) // 2)
    return found


def root_of(leaves: list[bytes]) -> bytes:
    """Return the Merkle root of a non-empty list of leaf hashes."""
    level = leaves
    while len(level) > 1:
        pairs = [joined(level[i], level[i + 1]) for i in range(0, len(level) - 1, 2)]
        if len(level) % 2:
            pairs.append(level[-1])
        level = pairs
    return level[0]


def pruned_places(leaves: int, wanted: Iterable[int]) -> list[Place]:
    """Return the places of the maximal subtrees that contain none of the wanted leaves.

    They are sorted by their first leaves, so a proof can list their hashes without their places.
    """
    level_wanted = sorted(wanted)
    if len(level_wanted) == leaves:
        return []
    found: list[tuple[int, Place]] = []
    for level, width in enumerate(widths(leaves)):
        here = dict.fromkeys(level_wanted)
        if not here:
            return [(level, 0)] if width == 1 else [(len(widths(leaves)) - 1, 0)]
        for position in here:
            other = position ^ 1
            if other < width and other not in here:
                found.append((other << level, (level, other)))
        level_wanted = list(dict.fromkeys(position >> 1 for position in here))
    found.sort()
    return [place for _, place in found]


def root_from(leaves: int, held: Mapping[int, bytes], hashes: list[bytes]) -> bytes:
    """Return the Merkle root from the hashes of the `held` leaves and of the pruned subtrees.

    `hashes` must be in the order of `pruned_places`.

    Raises:
        Malformed: The size or a leaf is out of range, or there are too few or too many hashes.
    """
    if not 0 < leaves <= LEAVES_LIMIT or any(not 0 <= at < leaves for at in held):
        raise Malformed("a Merkle tree's size or a leaf's index is out of range")
    if len(held) == leaves and not hashes:
        return root_of([held[at] for at in range(leaves)])
    places = pruned_places(leaves, held)
    if len(places) != len(hashes):
        raise Malformed(
            f"a Merkle proof has {len(hashes)} hashes for {len(places)} pruned subtrees, and "
            "needs one for each"
        )
    known: dict[Place, bytes] = dict(zip(places, hashes, strict=True))
    for at, leaf in held.items():
        known[0, at] = leaf
    return _climb(leaves, known)


def _climb(leaves: int, known: dict[Place, bytes]) -> bytes:
    sizes = widths(leaves)
    at_level: list[dict[int, bytes]] = [{} for _ in sizes]
    for (level, position), value in known.items():
        at_level[level][position] = value
    for level, width in enumerate(sizes[:-1]):
        above = at_level[level + 1]
        for position, value in at_level[level].items():
            if position & 1:
                continue
            if position + 1 >= width:
                above[position >> 1] = value
            else:
                above[position >> 1] = joined(value, at_level[level][position + 1])
    return at_level[-1][0]


class PrunedTree(msgspec.Struct, eq=False, gc=False):
    """The hashes of a Merkle tree's pruned subtrees, by their places. It holds no leaves."""

    _sizes: tuple[int, ...]
    _pruned_hashes: dict[Place, bytes]

    @classmethod
    def of(cls, leaves: int, held: Iterable[int], hashes: Iterable[bytes]) -> "PrunedTree":
        """Build a tree from the indexes of held leaves and the hashes that `root_from` accepted."""
        places = pruned_places(leaves, held)
        return cls(tuple(widths(leaves)), dict(zip(places, hashes, strict=True)))

    @property
    def size(self) -> int:
        """The number of pruned subtrees, each of which has one hash."""
        return len(self._pruned_hashes)

    def hashes(self) -> list[bytes]:
        """Return the hashes of the pruned subtrees from left to right, as a proof lists them."""
        ordered = sorted(self._pruned_hashes.items(), key=lambda item: item[0][1] << item[0][0])
        return [value for _, value in ordered]

    def drop(self, at: int, leaf: bytes) -> None:
        """Prune the leaf at index `at`, whose hash is `leaf`."""
        self._put((0, at), leaf)

    def covers(self, at: int) -> Place | None:
        """Return the place of the pruned subtree that contains a leaf, or None if it is held."""
        for level in range(len(self._sizes)):
            place = (level, at >> level)
            if place in self._pruned_hashes:
                return place
        return None

    def refine(self, place: Place, finer: "PrunedTree", leaves: Mapping[int, bytes]) -> None:
        """Expand the pruned subtree at `place`, using a `finer` pruning of the same tree.

        `leaves` has the hashes of the leaves in that subtree that `finer` holds, but that are to
        stay pruned in this tree.
        """
        level, position = place
        del self._pruned_hashes[place]
        for (low, where), value in finer._pruned_hashes.items():  # noqa: SLF001  # of this class
            if low <= level and where >> (level - low) == position:
                self._put((low, where), value)
        for at, leaf in leaves.items():
            self._put((0, at), leaf)

    def _put(self, place: Place, value: bytes) -> None:
        level, position = place
        while level + 1 < len(self._sizes):
            if position ^ 1 < self._sizes[level]:
                beside = self._pruned_hashes.pop((level, position ^ 1), None)
                if beside is None:
                    break
                value = joined(beside, value) if position & 1 else joined(value, beside)
            level, position = level + 1, position >> 1
        self._pruned_hashes[level, position] = value

    def pruned(self) -> Iterable[tuple[Place, bytes]]:
        """Return the place and the hash of each pruned subtree."""
        return self._pruned_hashes.items()

    def check(self, leaves: int, held: Iterable[int]) -> None:
        """Assert the invariant stated in the module docstring."""
        expected = sorted(pruned_places(leaves, held))
        assert sorted(self._pruned_hashes) == expected, "board-tree-is-whole"
