"""Segments: batches of ops that a writer signs together, and that peers may prune and relay.

The writer signs only a header. It contains the writer, the generation, the range of sequence
numbers, the hash of the previous header, and the Merkle root of the ops' hashes.

A *part* is a header with some of its ops, and the Merkle hashes that stand for the others. A peer
stores and relays a part once some of the ops are superseded, and any peer can verify a part without
further data.

Invariants:
    board-op-is-signed: Every stored op is a leaf of a Merkle root that its writer has signed.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from protocols.blackboard.log.merkle import (
    HASH_BYTES,
    LEAVES_LIMIT,
    Place,
    PrunedTree,
    root_from,
    root_of,
)
from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.wire import PeerIdField, SignatureField, decode_as, encode

SEGMENT_DOMAIN = "board.segment"
HEADER_LIMIT = 256
SEGMENT_BYTES_LIMIT = 4 * 1024 * 1024
"""The most bytes of ops in one segment, which is sent as one message and applied in one step."""
NO_HEADER = bytes(HASH_BYTES)

HashField = Annotated[bytes, msgspec.Meta(min_length=HASH_BYTES, max_length=HASH_BYTES)]
SequenceField = Annotated[int, msgspec.Meta(ge=1, le=2**53)]
GenerationField = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class Header(msgspec.Struct, frozen=True, array_like=True, tag="board.segment", gc=False):
    """The signed description of a segment, which has `count` ops of one chain from `first` on."""

    writer: PeerIdField
    generation: GenerationField
    first: SequenceField
    count: Annotated[int, msgspec.Meta(ge=1, le=LEAVES_LIMIT)]
    previous: HashField
    """The hash of the previous header of this chain, or zeros in the chain's first header."""
    root: HashField

    @property
    def last(self) -> int:
        """The sequence number of the segment's last op."""
        return self.first + self.count - 1

    @property
    def chain(self) -> tuple[bytes, int]:
        """The writer and the generation, which name the log that this segment belongs to."""
        return self.writer, self.generation


class SignedHeader(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded header with its signature. Peers store and relay these bytes unchanged."""

    body: Annotated[bytes, msgspec.Meta(max_length=HEADER_LIMIT)]
    signature: SignatureField


class SegmentPart(msgspec.Struct, frozen=True, array_like=True):
    """A segment as it is sent and journalled: its header, some of its ops and a Merkle proof.

    Attributes:
        at: The index of each op within the segment, or empty if all ops are present.
        hashes: The concatenated hashes of the pruned subtrees (`merkle`).
    """

    header: SignedHeader
    ops: Annotated[tuple[msgspec.Raw, ...], msgspec.Meta(max_length=LEAVES_LIMIT)]
    at: Annotated[tuple[int, ...], msgspec.Meta(max_length=LEAVES_LIMIT)] = ()
    hashes: Annotated[bytes, msgspec.Meta(max_length=LEAVES_LIMIT * HASH_BYTES)] = b""


_header_decoder = msgspec.msgpack.Decoder(Header)


def op_hash(op: bytes | msgspec.Raw) -> bytes:
    """Return the hash of an op's signed bytes, which identifies the op and is its Merkle leaf."""
    return hashlib.blake2b(op, digest_size=HASH_BYTES).digest()


def header_hash(signed: SignedHeader) -> bytes:
    """Return the hash of a header, which the chain's next header carries as `previous`."""
    return hashlib.blake2b(signed.body, digest_size=HASH_BYTES, person=b"board-header").digest()


def decode_header(body: bytes) -> Header:
    """Decode a header from the bytes that its writer signed.

    Raises:
        Malformed: The bytes are not a header.
    """
    return decode_as(_header_decoder, body, "a segment's header")


def is_signed(keyring: Keyring, header: Header, signed: SignedHeader) -> bool:
    """Return whether a header has a valid signature of the writer that it names."""
    return keyring.verify(SEGMENT_DOMAIN, header.writer, signed.body, signed.signature)


def write_segment(
    keyring: Keyring, generation: int, first: int, previous: bytes, ops: list[bytes]
) -> "Segment":
    """Sign encoded ops of this peer as one segment, whose sequence numbers begin at `first`."""
    ids = [op_hash(op) for op in ops]
    header = Header(keyring.peer, generation, first, len(ops), previous, root_of(ids))
    body = encode(header)
    signed = SignedHeader(body, keyring.sign(SEGMENT_DOMAIN, body))
    held = dict(enumerate(ops))
    return Segment(header, signed, held, PrunedTree.of(len(ops), held, ()), dict(enumerate(ids)))


def read_part(part: SegmentPart) -> "Segment":
    """Check a part's ops against the Merkle root in its header, and return it as a segment.

    This does not verify the header's signature.

    Raises:
        Malformed: The header is invalid, or the ops and hashes do not match it.
    """
    header = decode_header(part.header.body)
    places = part.at or range(header.count)
    if len(part.ops) != len(places):
        raise Malformed("a blackboard segment does not have as many operations as it declares")
    held = {at: bytes(op) for at, op in zip(places, part.ops, strict=True)}
    if len(held) != len(places) or any(not 0 <= at < header.count for at in held):
        raise Malformed("a blackboard segment has a duplicate or out-of-range operation")
    if len(part.hashes) % HASH_BYTES:
        raise Malformed("a blackboard segment has a truncated hash")
    hashes = [part.hashes[i : i + HASH_BYTES] for i in range(0, len(part.hashes), HASH_BYTES)]
    leaves = {at: op_hash(op) for at, op in held.items()}
    if root_from(header.count, leaves, hashes) != header.root:
        raise Malformed("a blackboard segment's operations are not those that were signed")
    return Segment(header, part.header, held, PrunedTree.of(header.count, held, hashes), leaves)


class Segment(msgspec.Struct, eq=False, gc=False):
    """A segment in memory, with the ops that are still present and Merkle hashes for the rest."""

    header: Header
    signed: SignedHeader
    ops: dict[int, bytes]
    """The encoded ops, by their index in the segment."""
    _tree: PrunedTree
    _leaves: dict[int, bytes] = {}
    """The hashes of those ops for which they have been computed already."""

    def hash_at(self, at: int) -> bytes:
        """Return the hash of the op at index `at` of the segment."""
        return self._leaves.get(at) or op_hash(self.ops[at])

    @property
    def hashes(self) -> int:
        """The number of Merkle hashes that stand for this segment's dropped ops."""
        return self._tree.size

    def pruned(self) -> Iterable[tuple[Place, bytes]]:
        """Return the place and the hash of each pruned subtree of the segment's Merkle tree."""
        return self._tree.pruned()

    def drop(self, sequence: int) -> None:
        """Remove the op with this sequence number, and keep its hash in the Merkle tree."""
        at = sequence - self.header.first
        op = self.ops.pop(at, None)
        if op is not None:
            self._tree.drop(at, op_hash(op))

    def merge(self, other: "Segment", wanted: Iterable[int]) -> None:
        """Copy the ops with the `wanted` sequence numbers from another part of the same segment."""
        first = self.header.first
        chosen = dict.fromkeys(sequence - first for sequence in wanted)
        for at in chosen:
            place = self._tree.covers(at)
            if place is None:
                continue
            level, position = place
            inside = [each for each in other.ops if each >> level == position]
            apart = {each: op_hash(other.ops[each]) for each in inside if each not in chosen}
            self._tree.refine(place, other._tree, apart)  # noqa: SLF001  # of this class
            for each in inside:
                if each in chosen:
                    self.ops[each] = other.ops[each]

    def part(self, wanted: Mapping[int, None] | None = None) -> SegmentPart:
        """Return the segment's wire form, with all present ops or only the `wanted` numbers."""
        if wanted is not None:
            first = self.header.first
            apart = [at for at in self.ops if at + first not in wanted]
            if apart:
                copy = self.copy()
                for at in apart:
                    copy.drop(at + first)
                return copy.part()
        places = sorted(self.ops)
        ops = tuple(msgspec.Raw(self.ops[at]) for at in places)
        if len(places) == self.header.count:
            return SegmentPart(self.signed, ops)
        return SegmentPart(self.signed, ops, tuple(places), b"".join(self._tree.hashes()))

    def copy(self) -> "Segment":
        """Return a copy that can be pruned without affecting this segment."""
        tree = PrunedTree.of(self.header.count, self.ops, self._tree.hashes())
        return Segment(self.header, self.signed, dict(self.ops), tree)
