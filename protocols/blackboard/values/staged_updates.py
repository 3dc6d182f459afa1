"""The new values of updates, which wait where no reader sees them until the electors have agreed.

An update is *staged* before the electors are asked, so that any peer can *publish* it afterwards,
even if its own peer is lost. It is stored in cells beside the receipts, which belong to no key, so
no listing, watcher, reaction or index gets it. The write that publishes it deletes those cells. If
nobody does, they expire. docs/design/blackboard.md#updates has the whole protocol.

A staged update is cut into pieces, because a value of the largest size leaves no room for the rest.
"""

from typing import Annotated, NamedTuple

import msgspec

from mesh.definitions.limits import CAUSE_BYTES, UNDECODABLE
from protocols.blackboard.keys import EMBEDDING_BYTES_LIMIT, REGISTER, VALUE_BYTES_LIMIT
from protocols.blackboard.log.ops import DELETE, Op, Turn
from protocols.blackboard.log.segments import GenerationField, SequenceField
from protocols.blackboard.values.crdts import is_there
from protocols.blackboard.values.receipts import RECEIPT, RECEIPTS_KEY, digest_of
from protocols.blackboard.values.replica import Replica
from protocols.blackboard.values.turns import number_in
from protocols.wire import CountField, PeerIdField, encode

STAGED_MS = 600_000
"""How long an update that its peer has left unfinished can still be published."""
PIECE_BYTES, PIECES_LIMIT = 32 * 1024, 4
SOURCE = b"update"
"""The source under which all updates number their writes (`turns`)."""

_piece = msgspec.msgpack.Decoder(bytes)


class Place(NamedTuple):
    """Where an update is staged: the dot of its first piece, and the number of its pieces."""

    writer: PeerIdField
    generation: GenerationField
    first: SequenceField
    pieces: Annotated[int, msgspec.Meta(ge=1, le=PIECES_LIMIT)]

    @property
    def last(self) -> tuple[bytes, int, int]:
        """The dot of the last piece."""
        return self.writer, self.generation, self.first + self.pieces - 1


class StagedUpdate(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All that a peer needs to publish an update. Every peer makes the same entry of it.

    Attributes:
        id, settled: As in `Once`.
        remembered_ms: How long its receipt lasts.
        read, read_ends_ms: The digest of the version that it replaces, and when that expires.
        cause, turn: Those of its request.
        value: The new value, or no bytes if the entry stays as it is.
    """

    key: str
    id: Annotated[str, msgspec.Meta(min_length=1)]
    settled: str
    remembered_ms: Annotated[int, msgspec.Meta(ge=0, le=2**32)]
    read: bytes
    read_ends_ms: CountField = 0
    cause: Annotated[bytes, msgspec.Meta(max_length=CAUSE_BYTES)] = b""
    turn: Turn | None = None
    value: Annotated[bytes, msgspec.Meta(max_length=VALUE_BYTES_LIMIT)] = b""
    embedding: Annotated[bytes, msgspec.Meta(max_length=EMBEDDING_BYTES_LIMIT)] = b""
    stamp: CountField = 0
    expires_ms: CountField = 0

    def pieces(self) -> list[bytes]:
        """Return the values of the ops that stage it."""
        whole = encode(self)
        return [encode(whole[at : at + PIECE_BYTES]) for at in range(0, len(whole), PIECE_BYTES)]


_staged = msgspec.msgpack.Decoder(StagedUpdate)


def ops_at(replica: Replica, place: Place) -> list[Op]:
    """Return the live ops in the cells of a place: its pieces, or the deletes of them."""
    chain, found = place.writer + place.generation.to_bytes(8), list[Op]()
    for number in range(place.first, place.first + place.pieces):
        field = chain + number.to_bytes(8)
        cell = Op(*place[:2], number, RECEIPTS_KEY, RECEIPT, field, DELETE, b"", (), 0)
        found += (op for op, _ in replica.beside(cell))
    return found


def staged_at(replica: Replica, place: Place, key: str, wall_ms: int) -> StagedUpdate | None:
    """Return the update of `key` that waits at a place, or None if it has gone or is not valid.

    One whose writer may not write the key is not valid, or its publisher would lend it its roles.
    """
    ops = [op for op in ops_at(replica, place) if op.writer == place.writer]
    is_shown = replica.mask(key, wall_ms)
    is_whole = len(ops) == place.pieces and all(is_there(op, wall_ms) for op in ops)
    if not is_whole or (is_shown is not None and not is_shown(place.writer)):
        return None
    try:
        staged = _staged.decode(b"".join(_piece.decode(op.value) for op in ops))
    except UNDECODABLE:
        return None
    return staged if staged.key == key else None


def receipt_of(replica: Replica, key: str, identity: str, wall_ms: int) -> Op | None:
    """Return the op which shows that the update with this id has been published, or None."""
    is_shown = replica.mask(key, wall_ms)
    receipts = replica.receipts.of_edit(digest_of(identity), 0, "")
    return next((op for op in receipts if is_shown is None or is_shown(op.writer)), None)


def last_number(replica: Replica, key: str) -> int:
    """Return the highest number of an update that a key's live ops show, or 0."""
    state = replica.state(key)
    cell = state.in_cell(REGISTER, b"") if state is not None else ()
    return max((number_in(op, SOURCE) for op, _ in cell), default=0)
