"""The messages that are left when a workflow closes its mailbox."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from mesh.local.values.conversion import read_sent

_left_decoder = msgspec.msgpack.Decoder(list[tuple[str, str, msgspec.Raw, bytes]])


@dataclass(frozen=True)
class UnreadMessage:
    """A message that `Context.close_mailbox` returns.

    Attributes:
        name: The name under which it was sent.
        value: Its value, converted to the type that was given for that name, if any.
        error: Why the value does not fit that type, and is plain data instead; otherwise "".
    """

    name: str
    value: Any
    error: str = ""


def messages_in(closing: msgspec.Raw, types: Mapping[str, Any]) -> list[UnreadMessage]:
    """Decode the value of a closing step. One sender's bad value must not hide the others."""
    messages = []
    for _, name, value, packed in _left_decoder.decode(closing):
        raw = msgspec.Raw(packed) if packed else value
        try:
            messages.append(UnreadMessage(name, read_sent(raw, types.get(name))))
        except msgspec.ValidationError as invalid:
            messages.append(UnreadMessage(name, read_sent(raw), str(invalid)))
    return messages
