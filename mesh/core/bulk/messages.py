"""The messages with which two peers pace the data that they send each other."""

from typing import Annotated

import msgspec

from protocols.wire import CountField, Message

PIECE_BYTES = 64 * 1024 - 256


class Piece(Message, frozen=True, array_like=True, tag="core.piece"):
    """A part of a long message. The long messages of a session form one stream of bytes.

    Attributes:
        position: Where in that stream `data` begins.
        left: How many bytes of the message follow it.
    """

    session: CountField
    position: CountField
    left: CountField
    data: Annotated[bytes, msgspec.Meta(max_length=PIECE_BYTES)]


class Mark(Message, frozen=True, array_like=True, tag="core.mark"):
    """Asks for a `Marked`, which shows that all data sent before the mark has left the line.

    Attributes:
        waited_ns: The age of the oldest message that the sender has yet to deliver, or 0 if the
            mark follows no data.
    """

    session: CountField
    number: CountField
    waited_ns: CountField


class Marked(Message, frozen=True, array_like=True, tag="core.marked"):
    """Answers a mark. The receiver has the session's stream up to `position`, without a gap."""

    session: CountField
    number: CountField
    position: CountField


KINDS = (Piece, Mark, Marked)
