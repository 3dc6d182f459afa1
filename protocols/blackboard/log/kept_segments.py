"""Stores the signed segments of a chain as rows, for as long as any of their ops is stored.

A segment has one row for its header, one for each stored op, and one for each pruned subtree of its
Merkle tree. So dropping an op costs the same however large its segment is. An op's row does not
contain the op's bytes, but names the cell that does.

A writer that forks may sign one op under two headers. The op is stored under the header that
arrived first.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from protocols.blackboard.log.merkle import Place, PrunedTree, joined, pruned_places, widths
from protocols.blackboard.log.segments import (
    Header,
    Segment,
    SignedHeader,
    decode_header,
    header_hash,
    op_hash,
)
from protocols.blackboard.storage.cells import read_cell
from protocols.blackboard.storage.rows import FEW_ROWS, Rows
from protocols.blackboard.storage.tables import HELD, LEAVES, PRUNED, SEGMENTS, SET_ASIDE
from protocols.wire import encode

CHAIN_BYTES, NUMBER_BYTES, HEADER_HASH_BYTES = 4, 8, 16
SEEN_CELLS_LIMIT = 16
DOT_BYTES = CHAIN_BYTES + NUMBER_BYTES
"""The id of an op or a segment begins with a chain's number and a sequence number."""

_decode_leaf = msgspec.msgpack.Decoder(tuple[bytes, int, int, bytes]).decode
"""Decodes an op's row: its segment's id, its index there, the segment's length and its cell."""
_decode_signed = msgspec.msgpack.Decoder(SignedHeader).decode


def read_op(rows: Rows, op_id: bytes) -> bytes | None:
    """Return the signed bytes of the op with this id, or None if the op is not stored."""
    leaf = rows.get(LEAVES + op_id)
    return None if leaf is None else _bytes_of(rows, op_id, _decode_leaf(leaf)[3], {})


def _bytes_of(
    rows: Rows, op_id: bytes, cell: bytes, seen: dict[bytes, dict[bytes, bytes]]
) -> bytes:
    """Return a stored op's bytes from its cell, or from the tables of held and set-aside ops.

    `seen` caches the ops of cells that have several, by hash, so that each cell is read only once.
    """
    if (ops := seen.get(cell)) is None:
        ops = {op_hash(encoded): encoded for encoded in read_cell(rows, cell)}
        if len(ops) > 1:
            if len(seen) >= SEEN_CELLS_LIMIT:
                seen.clear()
            seen[cell] = ops
    found = ops.get(op_id[DOT_BYTES:]) or rows.get(HELD + op_id) or rows.get(SET_ASIDE + op_id)
    assert found is not None, "board-live-is-signed: a kept op is neither live nor held"
    return found


def drop_ops(rows: Rows, op_ids: list[bytes]) -> None:
    """Prune ops from their segments, leaving their hashes. Delete a segment that has no op left."""
    if len(op_ids) > FEW_ROWS:
        rows.read_ahead(LEAVES + op_id for op_id in op_ids)
    segments: dict[tuple[bytes, int], dict[int, bytes]] = {}
    for op_id in op_ids:
        if (leaf := rows.pop(LEAVES + op_id)) is not None:
            segment_id, at, count, _ = _decode_leaf(leaf)
            segments.setdefault((segment_id, count), {})[at] = op_id[DOT_BYTES:]
    for (segment_id, count), hashes in segments.items():
        if len(hashes) == count or _prune(rows, segment_id, count, hashes):
            rows.delete(SEGMENTS + segment_id)


def _prune(rows: Rows, segment_id: bytes, count: int, hashes: dict[int, bytes]) -> bool:
    """Merge the hashes of dropped leaves with their pruned siblings, and store the results.

    Return whether the merging reached the root, which means that the segment has no op left.
    """
    for level, width in enumerate(widths(count)[:-1]):
        if len(hashes) > FEW_ROWS:
            lone = (at for at in hashes if at ^ 1 not in hashes)
            rows.read_ahead(_pruned_key(segment_id, (level, at ^ 1)) for at in lone)
        above = {}
        while hashes:
            at, value = hashes.popitem()
            other = at ^ 1
            if other >= width:
                above[at >> 1] = value
            elif beside := hashes.pop(other, None) or rows.pop(
                _pruned_key(segment_id, (level, other))
            ):
                above[at >> 1] = joined(beside, value) if at & 1 else joined(value, beside)
            else:
                rows.add(_pruned_key(segment_id, (level, at)), value)
        if not (hashes := above):
            return False
    return True


def check_segments(rows: Rows) -> None:
    """Assert that each stored segment has an op, and pruned hashes for exactly its dropped ops."""
    held: dict[tuple[bytes, int], list[int]] = {}
    for _, leaf in rows.under(LEAVES):
        segment_id, at, count, _ = _decode_leaf(leaf)
        held.setdefault((segment_id, count), []).append(at)
    expected = [SEGMENTS + segment_id for segment_id, _ in held]
    for (segment_id, count), places in held.items():
        expected += [_pruned_key(segment_id, each) for each in pruned_places(count, places)]
    found = [key for table in (PRUNED, SEGMENTS) for key, _ in rows.under(table)]
    assert found == sorted(expected), "board-tree-is-whole"


class KeptSegments:
    """The stored segments of one chain. Each `Segment` that a method returns is a copy.

    Attributes:
        last: The highest sequence number of any segment that was ever stored. A segment beyond it
            is certainly new, so storing that segment needs no reads.
    """

    __slots__ = ("_chain", "_rows", "last")

    def __init__(self, rows: Rows, chain_number: int) -> None:
        self._rows = rows
        self._chain = chain_number.to_bytes(CHAIN_BYTES)
        self.last = 0

    def id_of(self, sequence: int, identity: bytes = b"") -> bytes:
        """Return the id of this chain's op with this sequence number and the hash `identity`."""
        return self._chain + sequence.to_bytes(NUMBER_BYTES) + identity

    def from_number(self, first: int, last: int = 2**62) -> Iterator[Segment]:
        """Yield, in order, the segments that store an op numbered from `first` to `last`."""
        ahead: dict[bytes, None] = {}
        seen: dict[bytes, dict[bytes, bytes]] = {}
        for key, leaf in self.leaves(first, last):
            segment_id = _decode_leaf(leaf)[0]
            if segment_id not in ahead:
                dot = key[1 : 1 + DOT_BYTES]
                ahead = {each: None for each in (*ahead, segment_id) if each >= dot}
                yield self._load(segment_id, seen)

    def unkept(self, segment: Segment) -> list[int]:
        """Return the sorted sequence numbers of the ops in `segment` that are not stored here."""
        first = segment.header.first
        return [
            first + at
            for at in sorted(segment.ops)
            if first > self.last
            or not self._rows.get(LEAVES + self.id_of(first + at, segment.hash_at(at)))
        ]

    def headers_in(self, first: int, last: int) -> Iterator[tuple[Header, SignedHeader]]:
        """Yield the stored headers that cover any sequence number from `first` to `last`.

        If the writer has forked, some of those headers may be missed.
        """
        start = SEGMENTS + self.id_of(first)
        for _, row in self._rows.under(SEGMENTS + self._chain, start):
            signed = _decode_signed(row)
            other = decode_header(signed.body)
            if other.first > last:
                return
            yield other, signed

    def keep(self, segment: Segment, cells: Mapping[bytes, bytes]) -> None:
        """Store new ops of a segment. `cells` maps the id of each such op to its cell's name."""
        rows, header = self._rows, segment.header
        segment_id = self.id_of(header.last, header_hash(segment.signed)[:HEADER_HASH_BYTES])
        numbers = {int.from_bytes(each[CHAIN_BYTES:DOT_BYTES]): each for each in cells}
        if header.first <= self.last and rows.get(SEGMENTS + segment_id):
            other, segment = segment, self._load(segment_id, {})
            for place, _ in segment.pruned():
                rows.delete(_pruned_key(segment_id, place))
            segment.merge(other, numbers)
        else:
            rows.add(SEGMENTS + segment_id, encode(segment.signed))
            for at in [at for at in segment.ops if at + header.first not in numbers]:
                segment.drop(at + header.first)
        for place, value in segment.pruned():
            rows.add(_pruned_key(segment_id, place), value)
        for number, op_id in numbers.items():
            leaf = (segment_id, number - header.first, header.count, cells[op_id])
            rows.add(LEAVES + op_id, encode(leaf))
        self.last = max(self.last, header.last)

    def leaves(self, first: int, last: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows in the table `LEAVES` of the stored ops numbered `first` to `last`."""
        return self._rows.scan(LEAVES + self.id_of(first), LEAVES + self.id_of(last + 1))

    def _load(self, segment_id: bytes, seen: dict[bytes, dict[bytes, bytes]]) -> Segment:
        rows = self._rows
        row = rows.get(SEGMENTS + segment_id)
        assert row is not None, "board-live-is-signed: an op without its header"
        signed = _decode_signed(row)
        header, ops = decode_header(signed.body), {}
        for key, leaf in self.leaves(header.first, header.last):
            its_segment, at, _, cell = _decode_leaf(leaf)
            if its_segment == segment_id:
                ops[at] = _bytes_of(rows, key[1:], cell, seen)
        hashes: Iterable[bytes] = ()
        if len(ops) < header.count:
            hashes = [value for _, value in rows.under(PRUNED + segment_id)]
        return Segment(header, signed, ops, PrunedTree.of(header.count, ops, hashes))


def _pruned_key(segment_id: bytes, place: Place) -> bytes:
    level, position = place
    return PRUNED + segment_id + (position << level << 8 | level).to_bytes(3)
