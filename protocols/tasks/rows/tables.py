r"""The rows in which a partition keeps its tasks; see docs/reference/formats.md.

A table is a key prefix. The rows of one task lie together, so that a change writes only the rows
that it concerns: a step of a workflow is one small row, however long the history is.

    t/ID\0h       a `Head`: the task, with its input if that is small
    t/ID\0i       a larger input
    t/ID\0v       what a workflow continued with, and the parts of its stream
    t/ID\0sPLACE  a step, with its rank among the task's steps
    t/ID\0mID     a message for the task, with its rank
    f/ID          a `Forward`: the task of this id lives in another partition
    r/NAME        a register: a rate limit, a principal's budget or a schedule's name
    P/SCOPE\0ID   the task holds a permit of a concurrency limit
    w/NUMBER      a `Staged` part of a change that is too large for one commit

`index.py` has the tables that say where to find the tasks that are not in memory, `feeds.py` has
those that number the ends of tasks, `text_rows.py` those in which text is found,
`tombstones.py` what remains of erased runs, `deletion.py` how far a deletion has got, and
`chain_rows.py` what is open of each posted chain.

A value of over `PIECE_BYTES` goes on in further rows, whose keys add the byte 255 and a number.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import UNDECODABLE
from protocols.signals import RowChanges
from protocols.tasks.messages import NIL
from protocols.tasks.records import StepSnapshot, TaskSnapshot
from protocols.tasks.state.steps import MAIL, Steps
from protocols.wire import encode

TASKS, FORWARDS, REGISTERS, STAGED = b"t/", b"f/", b"r/", b"w/"
PERMITS = b"P/"
HEAD, INPUT, VALUES, STEP, LETTER, PAGED_OUT = b"h", b"i", b"v", b"s", b"m", b"z"
INLINE_BYTES = 512
"""An input of up to this size is part of its task's head."""
PIECE_BYTES = 2 * 1024 * 1024
_PIECE = b"\xff"
"""No key has this byte otherwise, because keys are UTF-8."""

Row = tuple[bytes, bytes]


class Ends(msgspec.Struct, frozen=True, array_like=True):
    """A task's sequence numbers in the lists of ended tasks that archivers read (`feeds.py`).

    Attributes:
        later: The number of its present end if it was redriven, and otherwise 0.
        first_end: Once it has been redriven, the task as it was at its first end.
    """

    first: int
    later: int = 0
    first_end: TaskSnapshot | None = None


class Head(msgspec.Struct, frozen=True, array_like=True):
    """A task without its steps and large values.

    Attributes:
        rank: Orders the tasks that were accepted at the same instant.
        told: The ids of its open questions of which people have been notified.
    """

    task: TaskSnapshot
    rank: int = 0
    told: tuple[str, ...] = ()
    ends: Ends | None = None


class Forward(msgspec.Struct, frozen=True, array_like=True):
    """A row which says that the task with some id is stored in another partition.

    That partition has claimed the id for a keyed child. Each claim has another nonce.
    """

    partition: int
    nonce: int = 0


class Staged(msgspec.Struct, frozen=True, array_like=True):
    """One part of a change that is too large for a single commit.

    Its row changes take effect only if the last part has been committed too.
    """

    changes: RowChanges
    is_last: bool


class StoredTask(msgspec.Struct):
    """A task that was decoded from its rows, with the ranks needed to update those rows."""

    head: Head
    whole: TaskSnapshot
    ranks: dict[bytes, int]
    """The ranks of its steps and messages, by key."""
    history: Steps | None = None
    """Its steps and messages, if they were read separately and are not part of `whole`."""


head_decoder = msgspec.msgpack.Decoder(Head)
step_decoder = msgspec.msgpack.Decoder(tuple[int, StepSnapshot])
_values = msgspec.msgpack.Decoder(tuple[msgspec.Raw, tuple[msgspec.Raw, ...]])
forward_decoder = msgspec.msgpack.Decoder(Forward)
staged_decoder = msgspec.msgpack.Decoder(Staged)
UNREADABLE = UNDECODABLE
"""What decoding a row may raise."""
T = TypeVar("T")


def decoded(value: bytes | None, kind: Any, empty: T) -> T:
    """Decode a row. Any member may have written it, so an invalid value counts as `empty`."""
    try:
        return empty if value is None else msgspec.msgpack.decode(value, type=kind)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return empty


def prefix_of(task: str) -> bytes:
    """Return what the keys of a task's rows begin with."""
    return TASKS + task.encode() + b"\0"


def end_of(prefix: bytes) -> bytes:
    """Return a key that sorts after all keys with this prefix, and before all later ones."""
    return prefix[:-1] + bytes((prefix[-1] + 1,)) if prefix else _PIECE


def step_key(prefix: bytes, place: str, is_letter: bool) -> bytes:
    """Return the key of a step or a message."""
    return prefix + (LETTER if is_letter else STEP) + place.encode()


def head_value(
    kept: TaskSnapshot, rank: int, told: tuple[str, ...], ends: Ends | None = None
) -> bytes:
    """Encode a task's head row, which leaves out its steps and a large input."""
    if len(kept.accepted.input) > INLINE_BYTES:
        kept = replace(kept, accepted=replace(kept.accepted, input=NIL))
    if kept.steps or kept.parts or kept.state != NIL:
        kept = replace(kept, steps=(), state=NIL, parts=())
    return encode(Head(kept, rank, told, ends))


def rows_of(kept: TaskSnapshot, told: tuple[str, ...] = (), rank: int = 0) -> list[Row]:
    """Encode a task's snapshot as the (key, value) rows that store it in a partition."""
    prefix = prefix_of(kept.accepted.task)
    rows = [(prefix + HEAD, head_value(kept, rank, told))]
    if len(kept.accepted.input) > INLINE_BYTES:
        rows.append((prefix + INPUT, bytes(kept.accepted.input)))
    if kept.parts or kept.state != NIL:
        rows.append((prefix + VALUES, encode((kept.state, kept.parts))))
    for number, step in enumerate(kept.steps):
        rows.append((step_key(prefix, step.place, step.kind == MAIL), encode((number, step))))
    return [piece for row in rows for piece in pieces_of(*row)]


def forwarding_row(task: str, partition: int, nonce: int = 0) -> Row:
    """Return the row which says that the task of an id lives in another partition."""
    return FORWARDS + task.encode(), encode(Forward(partition, nonce))


def register_row(key: str, value: bytes) -> Row:
    """Return the (key, value) row that stores a register's value in a partition."""
    return REGISTERS + key.encode(), value


def piece_key(key: bytes, number: int) -> bytes:
    """Return the key of a piece of a value. The first piece has the value's own key."""
    return key + _PIECE + number.to_bytes(2, "big") if number else key


def is_further_piece(key: bytes) -> bool:
    """Return whether a row continues the value of another."""
    return _PIECE in key


def pieces_of(key: bytes, value: bytes) -> list[Row]:
    """Split a value into rows of at most `PIECE_BYTES` each."""
    starts = range(0, len(value) or 1, PIECE_BYTES)
    return [(piece_key(key, n), value[at : at + PIECE_BYTES]) for n, at in enumerate(starts)]


def joined(rows: Mapping[bytes, bytes]) -> tuple[dict[bytes, bytes], dict[bytes, int]]:
    """Reassemble the values that were split over several rows because of their length.

    Returns:
        All whole values by key, in the order of the keys, and the number of rows of each split one.
    """
    values: dict[bytes, bytes] = {}
    pieces: dict[bytes, int] = {}
    for piece in sorted(rows):
        key, is_further, _ = piece.partition(_PIECE)
        values[key] = values.get(key, b"") + rows[piece]
        if is_further:
            pieces[key] = pieces.get(key, 1) + 1
    return values, pieces


def grouped(rows: Iterable[Row]) -> Iterator[tuple[bytes, dict[bytes, bytes]]]:
    """Yield the rows of each task: its prefix, and its values by the rest of their keys."""
    tasks: dict[bytes, dict[bytes, bytes]] = {}
    for key, value in rows:
        if key.startswith(TASKS):
            task, _, rest = key.partition(b"\0")
            tasks.setdefault(task + b"\0", {})[rest] = value
    yield from tasks.items()


def read_step(prefix: bytes, key: bytes, value: bytes) -> tuple[int, StepSnapshot]:
    """Return the rank and the step or message in a row.

    Raises:
        msgspec.MsgspecError: The key names another step; or another of `UNREADABLE`.
    """
    rank, step = step_decoder.decode(value)
    if step.kind != MAIL and key != step_key(prefix, step.place, is_letter=False):
        raise msgspec.ValidationError("the stored row belongs to another step")
    return rank, step


def read_task(prefix: bytes, rows: Mapping[bytes, bytes]) -> StoredTask:
    """Put a task together from its rows.

    Raises:
        msgspec.MsgspecError: They are not the rows of that task; or another of `UNREADABLE`.
    """
    head = head_decoder.decode(rows.get(HEAD, b""))
    whole = head.task
    if prefix_of(whole.accepted.task) != prefix:
        raise msgspec.ValidationError("the stored row belongs to another task")
    if INPUT in rows:
        whole = replace(whole, accepted=replace(whole.accepted, input=msgspec.Raw(rows[INPUT])))
    if VALUES in rows:
        state, parts = _values.decode(rows[VALUES])
        whole = replace(whole, state=state, parts=parts)
    steps = {
        key: read_step(prefix, prefix + key, row)
        for key, row in rows.items()
        if key[:1] in (STEP, LETTER)
    }
    if steps:
        ranked = sorted(steps.values(), key=lambda each: each[0])
        whole = replace(whole, steps=tuple([step for _, step in ranked]))
    return StoredTask(head, whole, {prefix + key: rank for key, (rank, _) in steps.items()})
