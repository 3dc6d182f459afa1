"""What clients of this peer ask of its blackboard, and what that exchanges with its store."""

from typing import Annotated

import msgspec

from protocols.blackboard.log.ops import Attempt, Turn
from protocols.board_view import SeenVersion
from protocols.wire import CountField


class Edit(msgspec.Struct, frozen=True, gc=False):
    """One change by a local writer.

    Attributes:
        key: the full key, ``space/…``.
        action: put | delete | increment | add | remove | set | unset | append | deposit.
        value: MessagePack of the value, the element or the item; of an integer for
            `increment` (it may be negative), of micro-units for `deposit`.
        field: the field of a map.
        type: the wanted type; empty where the action and the prefix's policy say it.
        ttl_ms: how long it is to be read; 0 for ever.
        half_life_ms: of a deposit; 0 for the key's, or the prefix's.
        embedding: float32, little-endian; puts only.
        keeps_embedding: a put without one takes that of the value that it replaces.
        is_beside: a put adds its value to those of a multivalue, as a concurrent one would.
    """

    key: str
    action: str
    value: bytes = b""
    field: str = ""
    type: str = ""
    ttl_ms: int = 0
    half_life_ms: int = 0
    embedding: bytes = b""
    keeps_embedding: bool = False
    is_beside: bool = False


class Once(msgspec.Struct, frozen=True, gc=False):
    """The identity of a write that may be tried again at any peer, and must count once.

    Attributes:
        id: The same in all tries of the write, and in no other write.
        begun_ms: The wall time just before the first try, which is the same in all tries too.
        attempt: Of tries that did not know of each other, the one with the highest counts.
        settled: The id of an earlier write at this peer that had one try and will have no other.
    """

    id: Annotated[str, msgspec.Meta(min_length=1, max_length=512)]
    begun_ms: Annotated[int, msgspec.Meta(ge=0, le=2**48)]
    attempt: CountField = 0
    settled: Annotated[str, msgspec.Meta(max_length=512)] = ""


class WriteBoard(msgspec.Struct, frozen=True, gc=False):
    """Changes that are made together or not at all. Ends with `BoardWritten`.

    Refused: WrongType, OverQuota, TooLarge, NotAllowed, BadKey, BadValue, SchemaMismatch,
    OverFull, Starting (this peer does not know yet whether its disk is an old copy),
    OutcomeUnknown (an earlier try of a write with `once` may have been forgotten).
    """

    request: int
    edits: tuple[Edit, ...]
    durability: str = "process"
    """process: survives a kill; disk: survives a power cut of this machine too."""
    once: Once | None = None
    cause: bytes = b""
    """The cause of the task that writes, if that is part of a chain."""
    turn: Turn | None = None
    replaces: SeenVersion | None = None
    """What a reaction has seen of its own key. The refusal is Yielded if that was replaced."""
    step: bytes = b""
    """Names the workflow's step, of which this may be a further try."""
    attempt: Attempt | None = None
    lacks_claim: bool = False
    """The refusal is Unclaimed if it would put or delete a new version over `replaces`."""
    is_replaced: bool = False
    """Its `attempt` has a successor. The refusal is Superseded unless it only cleans up."""


class WriteRows(msgspec.Struct, frozen=True, tag="board.write-rows", gc=False):
    """The job of changing the store in one synced transaction. `RowsWritten` answers it.

    Attributes:
        changes: The new value of each row, or None to delete it.
        clears: Whether all rows are deleted first.
        keeps_copy: Whether a copy of the store is put aside for the operator before that.
    """

    changes: dict[bytes, bytes | None]
    clears: bool = False
    keeps_copy: bool = False


class RowsWritten(msgspec.Struct, frozen=True, gc=False):
    """The write that was under way is on the disk."""


class RoomMeasured(msgspec.Struct, frozen=True, gc=False):
    """The disk has room for this many bytes of live ops, including the present ones."""

    limit_bytes: int


class CopyUsed(msgspec.Struct, frozen=True, gc=False):
    """A client or a task reads this copy, so the members' writes should reach it at once."""
