"""Encodes and decodes the row in which a reaction stores what it knows of one key.

The row has Boolean flags in place of the enumerated states of `KeyState`.
"""

import msgspec
from msgspec.structs import astuple

from protocols.board_view import Extent
from protocols.reactions.key_state import (
    KeptState,
    KeyState,
    Maker,
    Need,
    Overflow,
    Run,
    Wait,
    WriteBack,
    Writers,
)
from protocols.wire import encode


class KeyRow(msgspec.Struct, array_like=True):
    """The stored form of what a reaction knows of one key: a `KeyState`, with Boolean flags.

    The flags take the place of its enumerated states.
    """

    extent: Extent = Extent()
    handled: bytes = b""
    recent: tuple[bytes, ...] = ()
    task: str = ""
    is_running: bool = False
    is_due: bool = False
    ticket: int = 0
    below_ms: int = 0
    cause: bytes = b""
    has_failed: bool = False
    was_removed: bool = False
    has_yielded: bool = False
    written_turn: int = 0
    seen: bytes = b""
    is_rewritten: bool = False
    is_missed: bool = False
    own_states: tuple[bytes, ...] = ()
    is_unfinished: bool = False
    merged: tuple[bytes, ...] = ()
    carried: tuple[bytes, ...] = ()
    counted: tuple[bytes, ...] = ()
    is_yield_new: bool = False
    yields: int = 0
    lost_to: str = ""
    level: float | None = None
    judged: bytes = b""
    kept: tuple[KeptState, ...] = ()
    overflow: Overflow | None = None
    wait: Wait | None = None
    writers: Writers | None = None


_FIELDS_OF_10 = KeyRow.__struct_fields__.index("is_yield_new")
_LATER_DEFAULTS = astuple(KeyRow())[_FIELDS_OF_10:]
_decoder = msgspec.msgpack.Decoder(KeyRow)


def decode_state(value: bytes) -> KeyState:
    """Decode a key's stored row, which any mesh version may have written."""
    row = _decoder.decode(value)
    ended = Run.FAILED if row.has_failed else Run.UNFINISHED if row.is_unfinished else Run.DONE
    maker = Maker.LAST_TASK if row.is_rewritten else Maker.OTHER
    yielded = WriteBack.YIELDED if row.is_yield_new else WriteBack.REVIEWED
    return KeyState(
        row.extent, row.handled, row.recent, row.task,
        run=Run.RUNNING if row.is_running else ended,
        need=Need.DUE if row.is_due else Need.MISSED if row.is_missed else Need.NOTHING,
        maker=Maker.REMOVAL if row.was_removed else maker,
        write_back=yielded if row.has_yielded else WriteBack.STANDS,
        ticket=row.ticket, below_ms=row.below_ms, cause=row.cause, written_turn=row.written_turn,
        seen=row.seen, own_states=row.own_states, merged=row.merged, carried=row.carried,
        counted=row.counted, yields=row.yields, lost_to=row.lost_to, level=row.level,
        judged=row.judged, kept=row.kept, overflow=row.overflow, wait=row.wait,
        writers=row.writers,
    )  # fmt: skip


def encode_state(state: KeyState) -> bytes:
    """Encode a key's state as a row, without the newer groups of fields unless it uses them."""
    run, need, maker = state.run, state.need, state.maker
    row = KeyRow(
        state.extent, state.handled, state.recent, state.task,
        is_running=run is Run.RUNNING, has_failed=run is Run.FAILED,
        is_unfinished=run in (Run.FAILED, Run.UNFINISHED),
        is_due=need is Need.DUE, is_missed=need is Need.MISSED,
        was_removed=maker is Maker.REMOVAL, is_rewritten=maker is Maker.LAST_TASK,
        has_yielded=state.write_back is not WriteBack.STANDS,
        is_yield_new=state.write_back is WriteBack.YIELDED,
        ticket=state.ticket, below_ms=state.below_ms, cause=state.cause,
        written_turn=state.written_turn, seen=state.seen, own_states=state.own_states,
        merged=state.merged, carried=state.carried, counted=state.counted, yields=state.yields,
        lost_to=state.lost_to, level=state.level, judged=state.judged, kept=state.kept,
        overflow=state.overflow, wait=state.wait, writers=state.writers,
    )  # fmt: skip
    fields = astuple(row)
    if state.writers is not None:
        return encode(fields)
    if state.wait is not None:
        return encode((*fields[:-2], _shortest(state.wait)))
    is_extended = fields[_FIELDS_OF_10:] != _LATER_DEFAULTS
    return encode(fields[:-2] if is_extended else fields[:_FIELDS_OF_10])


def _shortest(wait: Wait) -> tuple[object, ...]:
    """Return a wait whose parts without an author have only their first three fields."""
    parts = [part if part.author else (part.name, part.task, part.size) for part in wait.parts]
    return wait.since_ms, wait.is_over, wait.version, parts
