"""The local protocol as lines of JSON, for languages without MessagePack. No I/O.

The first byte that a connection sends decides: a length begins with 0, 1 or 2, a JSON
object with a brace. From then on each message is one line, both ways. Fields and
meanings are the same; encoded values are plain JSON (see `json_values` for NaN and infinity),
bytes are base64 text, and the schemas of skills and questions may be JSON objects.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any, Protocol

import msgspec

from mesh.definitions.quantities import size_text
from mesh.definitions.typed_values import decode_plain
from mesh.local.ipc.codec import TOO_DEEP, ProtocolError, for_peer, pack, refusal_of
from mesh.local.messages import MESSAGE_LIMIT, FromLocal, LocalMessage, Refused
from mesh.local.values.json_values import json_bytes

OPENING = b"{"
MALFORMED = msgspec.Raw(b'{"malformed":true}')
"""Replaces a value that cannot be written as JSON. Any sender can cause that, because values are
forwarded without being decoded."""

_encode_json = msgspec.json.Encoder().encode
_decode_json = msgspec.json.Decoder().decode
_encode = msgspec.msgpack.Encoder().encode

_request_of = re.compile(
    rb'\{(?:\s*+(?!"request")"\w*+"\s*+:\s*+(?:"[^"\\]*+"|[\w.+-]*+)\s*+,)*+'
    rb'\s*+"request"\s*+:\s*+([0-9]{1,18})\s*+[,}]'
).match
"""Finds the request number in a JSON message, if it comes before any nested value."""

_EACH = "*"
_Path = tuple[str | int, ...]
_BYTES: dict[str, list[_Path]] = {
    "submit": [("spans", _EACH), ("own_entry",)],
    "bring": [("seen",)],
    "ended": [("ends", _EACH, "workflow", "deferred"), ("ends", _EACH, "workflow", "partial", 1)],
}
"""Where messages hold bytes. Each verb of `ask` converts its own arguments."""
_BYTES_OF_STEPS: dict[str, list[_Path]] = {
    "ask": [("body", 2)],
    "note": [("body", 5, 0), ("body", 5, 1, _EACH)],
}
"""Where `keep` holds bytes: in a question's schema, and in a note's annotation."""

_Fault = (msgspec.MsgspecError, RecursionError, ValueError, TypeError, OverflowError)


class Reader(Protocol):
    """Splits the bytes that a connection receives into messages."""

    def feed(self, data: bytes) -> Iterator[FromLocal | Refused]:
        """Add received bytes, and yield each complete message, or its refusal if it is invalid."""


def by_first_byte(data: bytes) -> tuple[Reader, Callable[[LocalMessage], bytes]]:
    """Return the reader and the encoder for a new connection, chosen by its first byte."""
    if data.startswith(OPENING):
        return LineReader(), pack_line
    return for_peer(), pack


def pack_line(message: LocalMessage) -> bytes:
    """Encode a message as one line of JSON.

    Raises:
        ProtocolError: the message is longer than `MESSAGE_LIMIT`.
    """
    line = _encode_json(_plain(message)) + b"\n"
    if len(line) > MESSAGE_LIMIT:
        raise ProtocolError(
            f"a message of {size_text(len(line), MESSAGE_LIMIT)} is over the limit of "
            f"{size_text(MESSAGE_LIMIT)}"
        )
    return line


class LineReader:
    """Splits received bytes into lines, and decodes each as a message from a client or worker."""

    def __init__(self) -> None:
        self._decoder = msgspec.msgpack.Decoder(FromLocal)
        self._buffer = bytearray()
        self._searched = 0

    def feed(self, data: bytes) -> Iterator[FromLocal | Refused]:
        """Add received bytes, and yield each complete message, or its refusal if it is invalid.

        Raises:
            ProtocolError: A line is too long, or is not a message of a client or worker.
        """
        self._buffer += data
        start = 0
        try:
            while (end := self._buffer.find(b"\n", max(start, self._searched))) >= 0:
                line = bytes(self._buffer[start:end])
                start = end + 1
                if line.strip():
                    yield self._message(line)
        finally:
            del self._buffer[:start]
            self._searched = len(self._buffer)
        if len(self._buffer) > MESSAGE_LIMIT:
            raise ProtocolError(f"a line is over the limit of {size_text(MESSAGE_LIMIT)}")

    def _message(self, line: bytes) -> FromLocal | Refused:
        if len(line) > MESSAGE_LIMIT:
            raise ProtocolError(f"a line is over the limit of {size_text(MESSAGE_LIMIT)}")
        message = None
        try:
            message = _decode_json(line)
            _schemas_as_text(message)
            for path in _paths_of_bytes(message):
                _with_bytes(message, path, "$")
            decoded: FromLocal = self._decoder.decode(_encode(message))
        except (RecursionError, msgspec.ValidationError) as error:
            why = TOO_DEEP if isinstance(error, RecursionError) else str(error)
            return refusal_of(_request_number(message, line), why)
        except _Fault as error:
            raise ProtocolError(f"not a message of the local protocol: {error}") from None
        return decoded


def _request_number(message: Any, line: bytes) -> int:
    """Return the number of a request that cannot be used, or 0 if it has none."""
    if isinstance(message, dict) and type(number := message.get("request")) is int:
        return max(0, number)
    found = _request_of(line.lstrip())
    return 0 if found is None else int(found[1])


def _schemas_as_text(message: Any) -> None:
    match message:
        case {"type": "register", "skills": list(skills)}:
            for skill in skills:
                for field in ("input_schema", "output_schema"):
                    if isinstance(skill, dict) and isinstance(skill.get(field), dict | bool):
                        skill[field] = _encode_json(skill[field]).decode()
        case {"type": "keep", "kind": "ask", "body": [_, _, dict() | bool() as schema, *_]}:
            message["body"][2] = _encode_json(schema)


def _paths_of_bytes(message: Any) -> list[_Path]:
    match message:
        case {"type": "keep", "kind": str(kind)}:
            return _BYTES_OF_STEPS.get(kind, [])
        case {"type": str(name)}:
            return _BYTES.get(name, [])
    return []


def _with_bytes(value: Any, path: _Path, where: str) -> Any:
    """Decode the base64 text at a path, in place. Any other shape is left for its reader to refuse.

    Raises:
        ValidationError: The text is not base64.
    """
    if not path:
        try:
            return msgspec.convert(value, bytes) if isinstance(value, str) else value
        except msgspec.ValidationError:
            raise msgspec.ValidationError(f"`{where}` holds bytes: write them in base64") from None
    key, rest = path[0], path[1:]
    if key == _EACH:
        for at, each in enumerate(value if isinstance(value, list) else ()):
            value[at] = _with_bytes(each, rest, f"{where}[{at}]")
    elif isinstance(value, list) and isinstance(key, int) and key < len(value):
        value[key] = _with_bytes(value[key], rest, f"{where}[{key}]")
    elif isinstance(value, dict) and key in value:
        value[key] = _with_bytes(value[key], rest, f"{where}.{key}")
    return value


def _plain(value: Any) -> Any:
    """Convert a message to JSON-compatible data, with its values already encoded as JSON."""
    if isinstance(value, msgspec.Raw):
        return _value(value)
    if isinstance(value, msgspec.Struct):
        named = msgspec.structs.asdict(value).items()
        fields = {name: _plain(each) for name, each in named if each is not msgspec.UNSET}
        tag = value.__struct_config__.tag
        return {"type": tag, **fields} if tag else fields
    if isinstance(value, list):
        return [_plain(each) for each in value]
    return value


def _value(raw: msgspec.Raw) -> msgspec.Raw:
    try:
        return msgspec.Raw(json_bytes(decode_plain(raw)))
    except _Fault:
        return MALFORMED
