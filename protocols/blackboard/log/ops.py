"""Ops: what writers do to cells, as they are signed and stored.

    cell         (key, type, field): what one op replaces
    put          a value for a cell
    delete       nothing more in a cell

An op names what it supersedes in its cell: its *causal context*, made of the ops that its
writer saw and of all that those superseded. Live ops are those that no other supersedes.
"""

import math
import struct
from bisect import bisect_left
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Annotated, NamedTuple

import msgspec

from mesh.definitions.limits import CAUSE_BYTES, SOURCE_BYTES, NotAValue, check_value, is_whole
from protocols.blackboard.keys import (
    EMBEDDING_BYTES_LIMIT,
    FIELD_BYTES_LIMIT,
    KEY_BYTES_LIMIT,
    SET,
    VALUE_BYTES_LIMIT,
    is_key,
)
from protocols.blackboard.log.segments import GenerationField, Segment, SequenceField
from protocols.errors import Malformed
from protocols.wire import CountField, PeerIdField, decode_as

OP_BYTES_LIMIT = 128 * 1024
CONTEXT_LIMIT = 1024
NAMED_LIMIT = CONTEXT_LIMIT // 2
"""What names more than so many chains puts nothing, so that whatever is put can be named."""
EARLIER_TURNS_LIMIT = 4
"""How many other sources an op remembers (`turns`)."""
STEP_MARKS_LIMIT = 3
"""How many workflows' steps it remembers beside them."""
RETRIES_LIMIT = 4
"""How many other tasks' retries it remembers (`attempts`)."""

PUT, DELETE = "put", "delete"

Context = tuple[tuple[PeerIdField, GenerationField, SequenceField], ...]
"""The highest superseded sequence of each writer and generation, in order of those.

Of the writer's own chain it is one before the op's own.
"""


class Op(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change of one cell.

    Attributes:
        writer, generation, sequence: the dot, which names it.
        key, type, field: the cell.
        action: put; delete, or any other word, removes.
        value: MessagePack; empty where it only removes.
        context: what it supersedes, with all that those superseded.
        stamp: hybrid logical clock, milliseconds << 16 | counter; decides between ops that
            did not know of each other, and nothing else.
        expires_ms: wall clock from which it reads as absent; 0 for never.
        embedding: float32, little-endian.
    """

    writer: PeerIdField
    generation: GenerationField
    sequence: SequenceField
    key: Annotated[str, msgspec.Meta(max_length=KEY_BYTES_LIMIT)]
    type: Annotated[str, msgspec.Meta(max_length=16)]
    field: Annotated[bytes, msgspec.Meta(max_length=FIELD_BYTES_LIMIT)]
    action: Annotated[str, msgspec.Meta(max_length=16)]
    value: Annotated[bytes, msgspec.Meta(max_length=VALUE_BYTES_LIMIT)]
    context: Annotated[Context, msgspec.Meta(max_length=CONTEXT_LIMIT)]
    stamp: CountField
    expires_ms: CountField = 0
    embedding: Annotated[bytes, msgspec.Meta(max_length=EMBEDDING_BYTES_LIMIT)] = b""

    @property
    def chain(self) -> tuple[bytes, int]:
        """Writer and generation."""
        return self.writer, self.generation

    @property
    def dot(self) -> tuple[bytes, int, int]:
        """Writer, generation and number."""
        return self.writer, self.generation, self.sequence

    @property
    def is_tombstone(self) -> bool:
        """Whether it only removes."""
        return self.action != PUT

    @property
    def is_lasting(self) -> bool:
        """Whether nothing but another op ever ends it."""
        return self.action == PUT and not self.expires_ms

    @property
    def order(self) -> tuple[int | str | bytes, ...]:
        """Which of two ops that did not know of each other reads as the later one.

        Of two that a forked writer signed under one number, what they say decides.
        """
        return (
            self.stamp, self.writer, self.generation, self.sequence,
            self.type, self.field, self.value, self.expires_ms, self.embedding,
        )  # fmt: skip


class CausedOp(Op, frozen=True, array_like=True, gc=False):
    """An op that a reaction or a delivery has led to. The blackboard does not read its cause.

    It is a type of its own so that every other op is encoded without the field.
    """

    cause: Annotated[bytes, msgspec.Meta(max_length=CAUSE_BYTES)] = b""


class Turn(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The place of a write among those of its source (`turns`).

    Attributes:
        source: Names a client, or a reaction and its key.
        number: Greater for each later turn of that source.
        is_one_write: Whether all writes with this number are tries of one request.
    """

    source: Annotated[bytes, msgspec.Meta(max_length=SOURCE_BYTES)]
    number: CountField
    is_one_write: bool


class OrderedOp(CausedOp, frozen=True, array_like=True, gc=False):
    """An op that has a turn, or has superseded ops with the turns `earlier`."""

    turn: Turn | None = None
    earlier: Annotated[
        tuple[Turn, ...], msgspec.Meta(max_length=EARLIER_TURNS_LIMIT + STEP_MARKS_LIMIT)
    ] = ()


class Ancestry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The ordinary write from which a write-back derives (`write_backs`).

    Attributes:
        stamp, dot: Those of that write, or 0 and None if the cell was empty.
        depth: How many write-backs have changed the value since, including this one.
    """

    stamp: CountField = 0
    depth: CountField = 0
    dot: tuple[PeerIdField, GenerationField, SequenceField] | None = None


class WriteBackOp(OrderedOp, frozen=True, array_like=True, gc=False):
    """A reaction's put or delete of its own key."""

    ancestry: Ancestry = Ancestry()


class Attempt(NamedTuple):
    """An attempt at a task: a digest of the task's id, its number, and when its leader sent it."""

    task: Annotated[bytes, msgspec.Meta(max_length=SOURCE_BYTES)]
    number: CountField
    began_ms: CountField


Retries = Annotated[tuple[Attempt, ...], msgspec.Meta(max_length=RETRIES_LIMIT)]


class AttemptOp(OrderedOp, frozen=True, array_like=True, gc=False):
    """An op that an attempt has made, or that has superseded those of `retries` (`attempts`)."""

    attempt: Attempt | None = None
    retries: Retries = ()


class AttemptWriteBackOp(WriteBackOp, frozen=True, array_like=True, gc=False):
    """The same for a write-back."""

    attempt: Attempt | None = None
    retries: Retries = ()


def cause_of(op: Op) -> bytes:
    """Return the cause of an op (`protocols/tasks/causes.py`), or b"" if it has none."""
    return op.cause if isinstance(op, CausedOp) else b""


EncodedOp = tuple[Op, bytes]
"""An op, and the bytes that were signed."""

_decoder = msgspec.msgpack.Decoder(Op)
_LONGER_DECODERS: dict[int, msgspec.msgpack.Decoder[Op]] = {
    len(kind.__struct_fields__): msgspec.msgpack.Decoder(kind)
    for kind in (CausedOp, OrderedOp, WriteBackOp, AttemptOp, AttemptWriteBackOp)
}
"""By the number of their fields."""
_ARRAY_16, _FIXED_ARRAY = 0xDC, 0x90


def _longer_decoder(encoded: bytes | memoryview) -> msgspec.msgpack.Decoder[Op] | None:
    if encoded[0] != _ARRAY_16:
        return _LONGER_DECODERS.get(encoded[0] - _FIXED_ARRAY)
    # Like older releases, this takes any other such array for a write-back.
    count, least = encoded[1] << 8 | encoded[2], len(WriteBackOp.__struct_fields__)
    return _LONGER_DECODERS.get(max(count, least), _LONGER_DECODERS[least])


def decode_op(encoded: bytes | msgspec.Raw) -> Op:
    """An op from the bytes that its writer signed.

    Raises:
        Malformed: it is no op.
    """
    if len(encoded) > OP_BYTES_LIMIT:
        raise Malformed("a blackboard operation is too long")
    op = decode_as(_decoder, encoded, "an op")
    if longer := _longer_decoder(memoryview(encoded)):
        with suppress(Malformed):  # Older releases accept an op whatever follows its fields.
            op = decode_as(longer, encoded, "an op")
    if not is_key(op.key):
        raise Malformed("a blackboard operation has an invalid key")
    if op.action == PUT and not (is_value(op.value) and (op.type != SET or is_value(op.field))):
        raise Malformed("a blackboard write has an invalid value")
    if op.action == PUT and len(op.context) > NAMED_LIMIT:
        raise Malformed("a blackboard write lists too many earlier writes that it replaces")
    if op.context:
        _check_context(op)
    return op


def decode_stored(encoded: bytes) -> Op:
    """Return the op that `decode_op` has returned for these bytes, without checking it again."""
    if longer := _longer_decoder(encoded):
        try:
            return decode_as(longer, encoded, "an op")
        except Malformed:
            pass  # It counts without its further fields.
    try:
        return _decoder.decode(encoded)
    except RecursionError:
        return _decoder.decode(_known_fields(encoded))


def _known_fields(encoded: bytes) -> bytes:
    """Cut off an op's extra fields. A liar can nest one so that only some callers can skip it."""
    header_bytes = {0xDC: 3, 0xDD: 5}.get(encoded[0], 1)
    short = bytes((0x90 + len(Op.__struct_fields__),)) + encoded[header_bytes:]

    def has_all(length: int) -> bool:
        try:
            _decoder.decode(short[:length])
        except msgspec.DecodeError as error:
            return "truncated" not in str(error)
        return True

    return short[: bisect_left(range(len(short)), True, key=has_all)]


def decode_ops(segment: Segment, wanted: list[int]) -> list[EncodedOp]:
    """The ops of a segment with these numbers; each says its own number.

    Raises:
        Malformed: one is not.
    """
    header = segment.header
    found = []
    for number in wanted:
        encoded = segment.ops[number - header.first]
        op = decode_op(encoded)
        if op.dot != (*header.chain, number):
            raise Malformed("a blackboard operation's sequence number does not match its position")
        found.append((op, encoded))
    return found


def _check_context(op: Op) -> None:
    before: tuple[bytes, int] | None = None
    for writer, generation, sequence in op.context:
        chain = (writer, generation)
        if before is not None and chain <= before:
            raise Malformed("a blackboard operation's causal context is out of order")
        before = chain
        if sequence >= op.sequence and chain == op.chain:
            raise Malformed(
                "a blackboard operation claims to replace itself, or a later write of its writer"
            )


def is_value(encoded: bytes) -> bool:
    """Whether bytes are one value in MessagePack, and nothing more.

    Local writers are refused what is nested beyond the limit (`edits`). Of others it is
    taken, for there are entries that are older than the limit.
    """
    try:
        check_value(encoded)
        msgspec.msgpack.decode(encoded)
    except NotAValue:
        return is_whole(encoded)
    except (msgspec.MsgspecError, ValueError, TypeError, RecursionError):
        return False
    return True


def is_vector(embedding: bytes) -> bool:
    """Whether an embedding has a direction, without which no search finds it."""
    count, rest = divmod(len(embedding), 4)
    if rest or not 0 < len(embedding) <= EMBEDDING_BYTES_LIMIT:
        return False
    return 0 < math.hypot(*struct.unpack(f"<{count}f", embedding)) < math.inf


def context_of(sources: Collection[Op]) -> Context:
    """The context of an op that supersedes these: they, and all that they superseded."""
    if not sources:
        return ()
    context: dict[tuple[bytes, int], int] = {}
    for op in sources:
        for writer, generation, sequence in op.context:
            if sequence > context.get((writer, generation), 0):
                context[writer, generation] = sequence
        if op.sequence > context.get(op.chain, 0):
            context[op.chain] = op.sequence
    return tuple((*chain, context[chain]) for chain in sorted(context))


def parted(sources: Iterable[Op]) -> list[list[Op]]:
    """Ops in groups that one context can name each; the first is small enough for a put."""
    groups: list[list[Op]] = [[]]
    limit = NAMED_LIMIT
    for op in sorted(sources, key=lambda op: (len(op.context), op.order)):
        if len(context_of([*groups[-1], op])) > limit:
            groups.append([])
            limit = CONTEXT_LIMIT
        groups[-1].append(op)
    return groups


def names(context: Context, op: Op) -> bool:
    """Whether a context names an op, and all that the op names."""
    return _reaches(context, (op.dot,)) and (not op.context or _reaches(context, op.context))


def _reaches(context: Context, named: Context) -> bool:
    """Whether a context reaches as far as another in each chain of that; both are sorted."""
    further = iter(context)
    for writer, generation, sequence in named:
        for each in further:
            if each[0] == writer and each[1] == generation:
                if each[2] < sequence:
                    return False
                break
        else:
            return False
    return True
