"""Framing of the local protocol: a length, then MessagePack. No I/O."""

from collections.abc import Iterator
from typing import Any, Generic, TypeVar

import msgspec

from mesh.definitions.limits import DEPTH_LIMIT, ITEMS_LIMIT, NotAValue, check_limits, check_value
from mesh.definitions.quantities import size_text
from mesh.definitions.typed_values import extension_of
from mesh.local.errors import Refused
from mesh.local.messages import MESSAGE_LIMIT, Ask, FromLocal, FromPeer, LocalMessage
from mesh.local.messages import Refused as RefusedMessage

LENGTH_BYTES = 4
RECEIVE_BYTES = 96 * 1024
"""The most bytes in one read from a socket. From 128 KiB on, the C library maps new memory for each
read, which takes three extra system calls."""
ARGUMENTS_DEPTH = 8
"""The levels of nesting that a request's arguments may add to those of a value in them."""
TOO_DEEP = f"a value nested deeper than {DEPTH_LIMIT} levels"
WITHDRAW = "withdraw"
FIELDS_LIMIT = 64
"""The most fields of a malformed message that are searched for its request number."""

M = TypeVar("M")


class ProtocolError(Exception):
    """The other side of a local socket does not speak the local protocol."""


_encoder = msgspec.msgpack.Encoder(enc_hook=extension_of)


def encode_value(value: Any) -> msgspec.Raw:
    """Encode a plain value as MessagePack, so that messages can embed it as it is.

    Raises:
        Refused: InvalidInput: the value cannot be encoded, and the message says why.
        TypeError: The value contains an object of a type that cannot be encoded.
    """
    try:
        return msgspec.Raw(_encoder.encode(value))
    except OverflowError:
        why = "a whole number is beyond 64 bits: give it as text"
    except RecursionError:
        why = "the value is nested too deep, or contains itself"
    except UnicodeEncodeError:
        why = "a text in it cannot be written as UTF-8"
    raise Refused("InvalidInput", why)


def encode_arguments(arguments: Any) -> msgspec.Raw:
    """Encode the arguments of a request to a peer, and check them against the limits of values.

    The argument ``value`` is an answer or a message, which may be any serialisable value.

    Raises:
        Refused, TypeError: As for `encode_value`.
    """
    if isinstance(arguments, dict) and "value" in arguments:
        # Imported here, so that commands which only ask a peer start sooner.
        from mesh.local.values.conversion import SENT
        from mesh.local.values.plain import plain_of

        arguments = {**arguments, "value": plain_of(arguments["value"], SENT)}
    raw = encode_value(arguments)
    try:
        check_limits(raw, ARGUMENTS_DEPTH)
    except NotAValue as error:
        raise Refused("InvalidInput", str(error)) from None
    return raw


def withdrawal(request: int, asked: int) -> Ask:
    """Return the message that says that nobody waits for the answer to request `asked` any more.

    It is an `Ask`, so that a peer which does not know the verb only refuses it.
    """
    return Ask(request=request, verb=WITHDRAW, arguments=encode_value({"request": asked}))


def pack(message: LocalMessage) -> bytes:
    """Encode a message for the socket, with its length in front.

    Raises:
        ProtocolError: the message is longer than `MESSAGE_LIMIT`.
    """
    buffer = bytearray(LENGTH_BYTES)
    _encoder.encode_into(message, buffer, LENGTH_BYTES)
    size = len(buffer) - LENGTH_BYTES
    if size > MESSAGE_LIMIT:
        raise ProtocolError(
            f"a message of {size_text(size, MESSAGE_LIMIT)} is over the limit of "
            f"{size_text(MESSAGE_LIMIT)}"
        )
    buffer[:LENGTH_BYTES] = size.to_bytes(LENGTH_BYTES, "big")
    return bytes(buffer)


class Unpacker(Generic[M]):
    """Splits the bytes received from a socket into the messages of one direction."""

    def __init__(self, decoder: msgspec.msgpack.Decoder[M]) -> None:
        """Use `for_peer` or `for_local`."""
        self._decoder = decoder
        self._buffer = bytearray()
        self.counts_items = False
        """Whether each whole message is checked against the limits of one value before it is
        decoded."""

    @property
    def is_inside_message(self) -> bool:
        """Whether a message has begun, and has not ended."""
        return bool(self._buffer)

    @property
    def unfinished_bytes(self) -> int:
        """The number of bytes that have arrived of an incomplete message."""
        return len(self._buffer)

    def feed(self, data: bytes) -> Iterator[M | RefusedMessage]:
        """Add received bytes to the buffer, and yield the messages that are now complete.

        If a message has invalid fields, or is nested too deeply for this interpreter, the refusal
        of its request is yielded instead. So the connection and its other requests go on.

        Raises:
            ProtocolError: A message is too long, or is not one of this direction.
        """
        self._buffer += data
        start = 0
        available = len(self._buffer)
        try:
            while available - start >= LENGTH_BYTES:
                size = int.from_bytes(self._buffer[start : start + LENGTH_BYTES], "big")
                if size > MESSAGE_LIMIT:
                    raise ProtocolError(
                        f"a message of {size_text(size, MESSAGE_LIMIT)} is over the limit of "
                        f"{size_text(MESSAGE_LIMIT)}"
                    )
                end = start + LENGTH_BYTES + size
                if end > available:
                    break
                body = bytes(self._buffer[start + LENGTH_BYTES : end])
                start = end
                try:
                    if size > ITEMS_LIMIT and self.counts_items:
                        check_value(body, ARGUMENTS_DEPTH + 1)
                    message: M | RefusedMessage = self._decoder.decode(body)
                except RecursionError:
                    message = refusal_of(_request_of(body), TOO_DEEP)
                except msgspec.ValidationError as error:
                    message = refusal_of(_request_of(body), str(error))
                except (msgspec.MsgspecError, UnicodeDecodeError, NotAValue) as error:
                    raise ProtocolError(f"not a message of the local protocol: {error}") from None
                yield message
        finally:
            del self._buffer[:start]


def refusal_of(request: int, why: str) -> RefusedMessage:
    """Return the refusal for a request that cannot be decoded.

    Raises:
        ProtocolError: The request's number is not known.
    """
    if not request:
        raise ProtocolError(f"not a message of the local protocol: {why}")
    return RefusedMessage(request=request, kind="InvalidInput", message=why)


def _request_of(body: bytes) -> int:
    """The number of the request that an encoded message is about; 0 where that is not found."""
    import msgpack  # a peer asks this, and has it; an agent's own environment need not

    unpacker = msgpack.Unpacker(max_buffer_size=len(body))
    unpacker.feed(body)
    try:
        for _ in range(min(unpacker.read_map_header(), FIELDS_LIMIT)):
            if unpacker.unpack() == "request":
                number = unpacker.unpack()
                return number if isinstance(number, int) else 0
            unpacker.skip()
    except (msgpack.UnpackException, ValueError, TypeError):
        return 0
    return 0


def for_peer() -> Unpacker[FromLocal]:
    """Return an unpacker for the messages that a peer reads from its local socket."""
    return Unpacker(msgspec.msgpack.Decoder(FromLocal))


def for_local() -> Unpacker[FromPeer]:
    """Return an unpacker for the messages that a client or worker reads from its peer."""
    return Unpacker(msgspec.msgpack.Decoder(FromPeer))
