"""Segments: files that never change, and that say which entries have each term, and how often.

A segment has a *row* for each of its entries, in the order of their keys. So a prefix is a range of
rows, and also one slice of each term's postings. A *posting* is a row's number and a count in 32
bits. Nothing is synced: a file has a checksum, and the entries of a lost one are read again.

Segments are not committed with SQLite. Its table of keys has a digest of each entry's key and
terms, and opening the index matches the segments' rows with these. A row without a match is dead,
and an entry without a row is read again. So a kill, a lost file and a damaged file need no code of
their own. The terms' format is part of the index's, so another release rebuilds the index in either
direction.

Every installation has numpy and tantivy, which a peer imports when it first has an index. A search
scores all postings within its prefixes except those of its lightest words, where block-max WAND
would skip more. Splitting text into words holds the interpreter's lock.
"""

import mmap
import os
import struct
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any

from xxhash import xxh3_64, xxh3_64_intdigest

from mesh.runtime.local_server.search.tables import Damaged
from mesh.runtime.local_server.search.vectors import Array, load_numpy, stamp_of

COUNT_BITS = 12
COUNT_LIMIT = 2**COUNT_BITS - 1
"""Further repeats of a term in one entry are not counted."""
ROWS_LIMIT = 2 ** (32 - COUNT_BITS) - 1
MAPPED_BYTES = 256 * 1024
"""A smaller file is kept in memory, and needs no file descriptor."""
MERGED_AT_ONCE = 256 * 1024
"""About this many postings are sorted together."""

_SIZES = struct.Struct("4Q")
_CHECKSUM_BYTES = 8


class Segment:
    """An open, immutable file of the inverted index, which says which entries have each term.

    Attributes:
        digests: For each row, what identifies its key and its terms.
        lengths: For each row, the number of its terms with all repeats.
        terms: All terms in order.
        starts: Where the postings of each term begin, and where the last ones end.
    """

    def __init__(self, path: Path) -> None:
        """Reads or maps a file.

        Raises:
            Damaged: It does not match its checksum.
        """
        numpy, self.path, self._stamp = load_numpy(), path, None
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_size < MAPPED_BYTES:
                data: Any = file.read()
            else:
                data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
                self._stamp = stamp_of(path)
        body, expected = memoryview(data)[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
        if xxh3_64_intdigest(body).to_bytes(_CHECKSUM_BYTES) != expected:
            raise Damaged(f"{path.name} does not match its checksum")
        self.size: int = len(data)
        self.rows, terms, postings, key_bytes = _SIZES.unpack_from(body)
        shapes = ("i8", self.rows), ("u8", terms), ("u4", terms + 1), ("u4", postings)
        arrays, at = [], _SIZES.size
        for kind, count in (*shapes, ("u4", self.rows), ("u4", self.rows + 1)):
            arrays.append(numpy.frombuffer(data, kind, count, at))
            at += arrays[-1].nbytes
        self.digests, self.terms, self.starts, self.postings, self.lengths, key_starts = arrays
        self._key_starts, self._keys = memoryview(key_starts), body[at : at + key_bytes]

    def is_untouched(self) -> bool:
        """Return whether the mapped file is unchanged. Reading a truncated one would be unsafe."""
        return self._stamp is None or self._stamp == stamp_of(self.path)

    def key(self, row: int) -> bytes:
        """Returns the key of a row in UTF-8."""
        return self._keys[self._key_starts[row] : self._key_starts[row + 1]].tobytes()

    def under(self, prefix: bytes) -> range:
        """Return the range of the row numbers whose entries' keys begin with a prefix."""
        rows, end = range(self.rows), prefix + b"\xff"
        first, last = self.key(0), self.key(self.rows - 1)
        if last < prefix or end <= first:
            return range(0)
        low = 0 if prefix <= first else bisect_left(rows, prefix, key=self.key)
        return range(low, self.rows if last < end else bisect_left(rows, end, low, key=self.key))


def written(
    path: Path, keys: Sequence[bytes], digests: Sequence[int], texts: Sequence[bytes]
) -> Segment:
    """Write a new segment file from sorted keys and the terms of each, and return it opened."""
    numpy = load_numpy()
    lengths = numpy.array([len(each) // 8 for each in texts], "i8")
    terms, pairs = numpy.unique(numpy.frombuffer(b"".join(texts), "u8"), return_inverse=True)
    pairs <<= 32
    pairs |= numpy.repeat(numpy.arange(len(keys)) << COUNT_BITS, lengths)
    pairs, counts = numpy.unique(pairs, return_counts=True)
    pairs |= numpy.minimum(counts, COUNT_LIMIT)
    return _saved(path, keys, numpy.array(digests, "i8"), lengths, [_postings(terms, pairs)])


def merged(path: Path, sources: Sequence[tuple[Segment, Array]]) -> tuple[Segment, Array]:
    """Merge the given rows of several files (segments) of the inverted index into a new file.

    Return it, and for each of its rows the position that this had among the given rows.
    """
    numpy = load_numpy()
    keys = [segment.key(row) for segment, rows in sources for row in rows.tolist()]
    order = numpy.array(sorted(range(len(keys)), key=keys.__getitem__))
    places, moves, at = order.argsort(), [], 0
    for segment, rows in sources:
        moves.append(numpy.full(segment.rows, -1))
        moves[-1][rows] = places[at : at + len(rows)] << COUNT_BITS
        at += len(rows)
    # Terms are hashes, so equal ranges of them have about as many postings.
    count = 1 + sum(len(segment.postings) for segment, _ in sources) // MERGED_AT_ONCE
    limits = numpy.array([2**64 // count * each for each in range(count)], "u8")
    ranges = [pairwise([*it.terms.searchsorted(limits), len(it.terms)]) for it, _ in sources]
    segments = [segment for segment, _ in sources]
    portions = [_portion(segments, moves, each) for each in zip(*ranges, strict=True)]
    digests = numpy.concatenate([segment.digests[rows] for segment, rows in sources])[order]
    lengths = numpy.concatenate([segment.lengths[rows] for segment, rows in sources])[order]
    return _saved(path, sorted(keys), digests, lengths, portions), order


def _portion(
    segments: list[Segment], moves: list[Array], ranges: Sequence[tuple[int, int]]
) -> tuple[Array, Array, Array]:
    """Merges the postings of a range of terms from each segment. Rows that move to -1 are lost."""
    numpy, pairs = load_numpy(), []
    own = [each.terms[low:high] for each, (low, high) in zip(segments, ranges, strict=True)]
    terms, ranks = numpy.unique(numpy.concatenate(own), return_inverse=True)
    for segment, move, (low, high) in zip(segments, moves, ranges, strict=True):
        starts = segment.starts[low : high + 1]
        postings = segment.postings[starts[0] : starts[-1]]
        moved = numpy.repeat(ranks[: high - low] << 32, numpy.diff(starts))
        moved |= move.take(postings >> COUNT_BITS)
        moved |= postings & COUNT_LIMIT
        pairs.append(moved)
        ranks = ranks[high - low :]
    together = numpy.concatenate(pairs)
    together.sort()
    return _postings(terms, together[together.searchsorted(0) :])


def _postings(terms: Array, pairs: Array) -> tuple[Array, Array, Array]:
    """Splits sorted pairs of a term's rank and a posting into terms, their sizes and postings."""
    numpy = load_numpy()
    sizes = numpy.diff(pairs.searchsorted(numpy.arange(len(terms) + 1) << 32))
    return terms[sizes > 0], sizes[sizes > 0], pairs.astype("u4")


def _saved(
    path: Path,
    keys: Sequence[bytes],
    digests: Array,
    lengths: Array,
    portions: Iterable[tuple[Array, Array, Array]],
) -> Segment:
    assert 0 < len(keys) <= ROWS_LIMIT
    numpy, checksum = load_numpy(), xxh3_64()
    terms, sizes, postings = zip(*portions, strict=True)
    starts = numpy.concatenate([[0], *sizes]).cumsum().astype("u4")
    key_starts = numpy.array([0, *accumulate(map(len, keys))], "u4")
    header = _SIZES.pack(len(keys), len(starts) - 1, starts[-1], key_starts[-1])
    parts = header, digests, *terms, starts, *postings, lengths.astype("u4"), key_starts
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        for part in (*parts, b"".join(keys)):
            checksum.update(part)
            file.write(part)
        file.write(checksum.intdigest().to_bytes(_CHECKSUM_BYTES))
    return Segment(path)
