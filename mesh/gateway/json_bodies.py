"""Decodes JSON from outside, within limits that keep one body from holding up other callers."""

from typing import Any

import msgspec

from mesh.limits import DEPTH_LIMIT, NotAValue, check_value
from mesh.local.errors import Refused

JSON_ITEMS_LIMIT = 200_000
"""Values in one body, counted as the commas and opening brackets outside its strings."""


def decode(body: bytes) -> Any:
    """Returns the value of a JSON text.

    Raises:
        Refused: ``Malformed``, ``TooLarge``, or ``InvalidInput`` if it cannot travel in a mesh.
    """
    if len(body) > JSON_ITEMS_LIMIT and _has_too_many_items(body):
        text = f"a body can have at most {JSON_ITEMS_LIMIT} JSON values: pass more as a blob"
        raise Refused("TooLarge", text)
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
        raise Refused("Malformed", f"the body is not JSON in UTF-8: {error}") from None
    return value


def _has_too_many_items(body: bytes) -> bool:
    """Counts without decoding, because decoded values take up to 25 times the size of the text."""
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    if unescaped.count(b'"') > 4 * JSON_ITEMS_LIMIT:  # A value may have a name and be a string.
        return True
    structure = b"".join(unescaped.split(b'"')[::2])
    return sum(map(structure.count, b",[{")) > JSON_ITEMS_LIMIT
