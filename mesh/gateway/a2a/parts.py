"""Converts between the parts of A2A messages and the plain values of the mesh."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import msgspec
from a2a.types import Message, Part
from a2a.utils.errors import InvalidParamsError
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from mesh.local.errors import Refused
from mesh.local.values.json_values import json_bytes

JSON, TEXT = "application/json", "text/plain"
EXACT_LIMIT = 2**53
"""A data part holds numbers as doubles, which may round an integer of this size or more."""
DATA_DEPTH_LIMIT = 24
"""The deepest nesting in a data part. Protobuf's decoders refuse values that are much deeper."""
DATA_BYTES_LIMIT = 256 * 1024
"""The largest value that is sent as a data part. Converting more would hold up other callers."""
_FILE_KEYS = {"raw", "url", "mediaType", "filename"}

Decode = Callable[[bytes], Awaitable[Any]]
"""Decodes JSON within a caller's limits."""


class Content(NamedTuple):
    """The parts of a message by kind. Files keep the form that they have in A2A's JSON."""

    texts: list[str]
    data: list[Any]
    files: list[dict[str, str]]

    @property
    def text(self) -> str:
        """All text parts, with a line break between them."""
        return "\n".join(self.texts)


async def content_of(message: Message, decode: Decode) -> Content:
    """Sort the parts of a message. A text part with the media type of JSON counts as data.

    Raises:
        InvalidParamsError: A part is empty, or its value cannot be read exactly.
    """
    if sum(part.media_type == JSON and part.HasField("text") for part in message.parts) > 1:
        raise InvalidParamsError(f"a message can have only one text part of the type {JSON}")
    content = Content([], [], [])
    for number, part in enumerate(message.parts):
        try:
            match part.WhichOneof("content"):
                case "text" if part.media_type == JSON:
                    content.data.append(await decode(part.text.encode()))
                case "text":
                    content.texts.append(part.text)
                case "data":
                    content.data.append(_with_integers(MessageToDict(part.data)))
                case "raw" | "url":
                    fields = MessageToDict(part).items()
                    content.files.append({key: each for key, each in fields if key in _FILE_KEYS})
                case _:
                    raise ValueError("it needs one of text, data, raw and url")
        except (ValueError, Refused) as error:
            if isinstance(error, Refused) and error.retry_after is not None:
                raise
            raise InvalidParamsError(f"part {number} is not valid: {error}") from None
    return content


def _with_integers(value: Any) -> Any:
    """Restore integers, and sort keys: protobuf's order varies, and a retry must be equal."""
    if isinstance(value, dict):
        return {key: _with_integers(value[key]) for key in sorted(value)}
    if isinstance(value, list):
        return [_with_integers(each) for each in value]
    if type(value) not in (int, float) or value % 1:
        return value
    if abs(value) >= EXACT_LIMIT:
        raise ValueError(
            f"the number {value:g} may have been rounded: send the data as a text part with the "
            f"media type {JSON}"
        )
    return int(value)


def part_of(value: Any) -> Part:
    """Return the part for a value. What a data part cannot hold becomes JSON text."""
    if isinstance(value, str):
        return Part(text=value)
    text = json_bytes(value)
    plain = msgspec.json.decode(text)
    if isinstance(plain, dict) and "mediaType" in plain and plain.keys() <= _FILE_KEYS:
        with contextlib.suppress(ParseError, ValueError):
            part: Part = ParseDict(plain, Part())
            if part.WhichOneof("content"):
                return part
    if len(text) > DATA_BYTES_LIMIT or not _fits(plain, DATA_DEPTH_LIMIT):
        return Part(text=text.decode(), media_type=JSON)
    part = ParseDict({"data": plain, "mediaType": JSON}, Part())
    return part


def as_metadata(value: Any) -> Any:
    """Return a value as metadata can hold it, which is JSON text if it would be changed."""
    text = json_bytes(value)
    plain = msgspec.json.decode(text)
    return plain if _fits(plain, DATA_DEPTH_LIMIT) else text.decode()


def message_in(result: Any) -> Message | None:
    """Return the message that a result is, if the skill wrote one in A2A's JSON form."""
    match result:
        case {"role": "ROLE_AGENT", "parts": [_, *_]} if _fits(result, DATA_DEPTH_LIMIT):
            with contextlib.suppress(ParseError, ValueError):
                message: Message = ParseDict(as_metadata(result), Message())
                return message
    return None


def _fits(value: Any, depth: int) -> bool:
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        return depth > 0 and all(_fits(each, depth - 1) for each in items)
    return not isinstance(value, int) or abs(value) < EXACT_LIMIT
