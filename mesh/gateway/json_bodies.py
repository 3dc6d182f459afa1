"""Decodes JSON from outside, within limits that keep one body from holding up other callers."""

import re
from collections.abc import Callable
from typing import Any

import msgspec

from mesh.definitions.limits import DEPTH_LIMIT, NotAValue, check_value
from mesh.local.errors import Refused
from mesh.local.parsing.texts import parse_json

JSON_ITEMS_LIMIT = 200_000
"""Values in one body, counted as the commas and opening brackets outside its strings."""
VALUE_BYTES = 100
"""About how much memory a decoded value takes, which is far more than its text."""
SMALL_BYTES = 4096
"""A body of up to this size is decoded without being measured or waiting for its turn."""
_HALF_PAIR = re.compile(rb"\\u[dD][89abAB][0-9a-fA-F]{2}(?!\\u)")


def decode(body: bytes, reserve: Callable[[int], object] = lambda size: None) -> Any:
    """Returns the value of a JSON text.

    Args:
        body: The text.
        reserve: Is first told how much memory the value of a large text will take.

    Raises:
        Refused: ``Malformed``, ``TooLarge``, or ``InvalidInput`` if it cannot travel in a mesh.
    """
    if len(body) > SMALL_BYTES:
        reserve(_decoded_bytes(body))
    try:
        value = msgspec.json.decode(body)
        check_value(msgspec.msgpack.encode(value))
    except (RecursionError, NotAValue):
        text = f"the body is nested deeper than {DEPTH_LIMIT} levels"
        raise Refused("InvalidInput", text) from None
    except OverflowError:
        text = "the body has an integer of more than 64 bits: send it as a string"
        raise Refused("InvalidInput", text) from None
    except (msgspec.DecodeError, UnicodeError) as error:
        raise Refused(
            "Malformed", f"the body is not JSON in UTF-8: {_fault(body, error)}"
        ) from None
    if _may_repeat_a_key(body, value):
        try:
            parse_json(body.decode())
        except ValueError as error:
            raise Refused("Malformed", f"the body is ambiguous: {error}") from None
    return value


def _may_repeat_a_key(body: bytes, value: Any) -> bool:
    """Returns False for nearly every text without duplicate keys, far faster than `parse_json`.

    The decoder drops all but the last pair with a key, and so at least one colon. Only an escaped
    colon could make up for that.
    """
    has_escaped_colon = b"\\u003a" in body or b"\\u003A" in body
    return has_escaped_colon or msgspec.json.encode(value).count(b":") != body.count(b":")


def _fault(body: bytes, error: Exception) -> str:
    """Returns why a text was not decoded. The decoder may take half a character for its end."""
    if half := _HALF_PAIR.search(body.replace(b"\\\\", b"__")):
        return (
            f"{half[0].decode()} at byte {half.start()} is half of a surrogate pair; "
            "check whether a string was cut in the middle of a character"
        )
    return str(error)


def _decoded_bytes(body: bytes) -> int:
    """Estimates the memory that the values of a JSON text will take, without decoding it.

    Raises:
        Refused: ``TooLarge``.
    """
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    count = unescaped.count(b'"') // 4  # A value may have a name and be a string.
    if count <= JSON_ITEMS_LIMIT:
        structure = b"".join(unescaped.split(b'"')[::2])
        count = sum(map(structure.count, b",[{"))
    if count > JSON_ITEMS_LIMIT:
        text = f"a body can have at most {JSON_ITEMS_LIMIT} JSON values: pass more as a blob"
        raise Refused("TooLarge", text)
    return count * VALUE_BYTES
