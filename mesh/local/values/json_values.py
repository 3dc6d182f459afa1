"""Writes values as JSON, with one rule for NaN and the infinities, which JSON lacks.

Between Python programs NaN and the infinities travel as they are. Where a value is written as
JSON, they are the texts of the protobuf JSON mapping: ``"NaN"``, ``"Infinity"``, ``"-Infinity"``.
"""

import math
import re
from collections.abc import Callable
from typing import Any

import msgspec

from mesh.definitions.typed_values import text_of

_encode_json = msgspec.json.Encoder(enc_hook=text_of).encode
_encode = msgspec.msgpack.Encoder(enc_hook=text_of).encode
_NOT_FINITE = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""Matches the start of NaN or an infinity in MessagePack, whose exponent is all ones. A text never
holds these bytes."""


def json_ready(value: Any) -> Any:
    """Return a plain value with a text in place of each NaN and infinity."""
    if isinstance(value, float):
        return value if math.isfinite(value) else _word(value)
    if isinstance(value, dict):
        return {json_ready(key): json_ready(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [json_ready(each) for each in value]
    return value


def json_bytes(value: Any, encode: Callable[[Any], bytes] = _encode_json) -> bytes:
    """Encode a plain value as JSON, with texts for NaN and the infinities.

    Raises:
        TypeError, ValueError, OverflowError, RecursionError: The value cannot be encoded.
    """
    text = encode(value)
    # The encoder writes null for them, so that most values are looked through no further.
    if b"null" in text and _NOT_FINITE.search(_encode(value)):
        return encode(json_ready(value))
    return text


def escape_line_separators(text: bytes) -> bytes:
    """Returns JSON text with escapes for Unicode's line separators."""
    for character in "\x85\u2028\u2029":  # Some clients take these for the end of a line.
        text = text.replace(character.encode(), b"\\u%04x" % ord(character))
    return text


def _word(number: float) -> str:
    if math.isnan(number):
        return "NaN"
    return "Infinity" if number > 0 else "-Infinity"
