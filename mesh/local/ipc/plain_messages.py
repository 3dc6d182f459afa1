"""Converts the typed values in messages of the local protocol to their plain form. No I/O.

A peer sends this form to whoever has not asked for typed values, and takes every message in it
until the mesh version allows them. A client sends it to a peer that does not know them.
"""

from typing import Any, TypeVar

import msgspec
from msgspec.structs import astuple, replace

from mesh.definitions.limits import UNDECODABLE
from mesh.definitions.typed_values import may_hold_types, plain_if_valid
from mesh.local.messages import WorkflowProgress, WorkflowReport

Message = TypeVar("Message", bound=msgspec.Struct)

_encode = msgspec.msgpack.Encoder().encode
_snapshot = msgspec.msgpack.Decoder(dict[str, bytes | int | None])


def plain_message(message: Message) -> Message:
    """Returns a message, or a part of one, in which no value has a typed part.

    A value that does not decode stays as it is, so that it spoils no other value in the message.
    """
    plain: Message = _plain(message) if may_hold_types(_encode(message)) else message
    return plain


def _plain(part: Any) -> Any:
    if isinstance(part, msgspec.Raw):
        return plain_if_valid(part)
    if type(part) in (list, tuple):
        return type(part)(map(_plain, part))
    if not isinstance(part, msgspec.Struct):
        return part
    fields = dict(zip(part.__struct_fields__, map(_plain, astuple(part)), strict=True))
    return replace(part, **fields | _packed_fields(part))


def _packed_fields(part: msgspec.Struct) -> dict[str, Any]:
    """Returns the plain form of those fields that hold encoded values as bytes."""
    if isinstance(part, WorkflowProgress):
        return {"memory": _plain_snapshot(part.memory)}
    if isinstance(part, WorkflowReport):
        answer = part.partial and (
            part.partial[0],
            plain_if_valid(part.partial[1]),
            part.partial[2],
        )
        return {"deferred": plain_if_valid(part.deferred), "partial": answer}
    return {}


def _plain_snapshot(memory: bytes) -> bytes:
    try:
        named = _snapshot.decode(memory).items()
    except UNDECODABLE:
        return memory
    return _encode({name: plain_if_valid(it) if type(it) is bytes else it for name, it in named})
