"""Lets decimals, dates, times, durations and integer keys arrive as they were sent.

Between a writer and a reader such a part is *marked*: it is its plain text, and remembers its type
(`mesh.definitions.typed_values`). So code that masks, compares or passes on a value sees only plain
data, and the part gets its type back when the value is handed to a program.

A run without `Rule.TYPED_VALUES` marks nothing, and is handed the text of what others have marked.
"""

from collections.abc import Callable
from contextvars import ContextVar
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any

import msgspec

from mesh.definitions import typed_values
from mesh.definitions.typed_values import (
    DATETIME,
    FOLD,
    INTEGER_KEY,
    MalformedValue,
    TypedKey,
    TypedText,
    plain_value,
)
from mesh.local.values.shapes import Shape
from mesh.local.values.time_zones import zone_suffix

KEEPS_TYPES: ContextVar[bool] = ContextVar("mesh_keeps_types", default=True)
"""False in the attempts of a run without `Rule.TYPED_VALUES`."""
CODES: dict[type, int] = {
    Decimal: typed_values.DECIMAL,
    date: typed_values.DATE,
    time: typed_values.TIME,
    datetime: DATETIME,
    timedelta: typed_values.DURATION,
}
"""The types that are kept, apart from those of keys."""
_KINDS = {code: kind for kind, code in CODES.items()} | {INTEGER_KEY: int}
_READ_FROM_TEXT = (str, int, float, bytes, Enum, PurePath)


def _decoder(hook: Callable[[int, memoryview], Any]) -> Callable[[Any], Any]:
    def read(code: int, data: memoryview) -> Any:
        return (hook if KEEPS_TYPES.get() else typed_values.plain_hook)(code, data)

    return msgspec.msgpack.Decoder(ext_hook=read).decode


decode_given = _decoder(typed_values.typed_hook)
"""Decodes a value for a user's program, with its decimals, dates and other kept types."""
decode_kept = _decoder(typed_values.marked_hook)
"""Decodes a value that will be encoded again, with its typed parts left marked."""
_encode_unmarked = msgspec.msgpack.Encoder().encode


def marked(value: Any, text: str) -> str:
    """Returns the plain text of a value of one of the types in `CODES`, with a mark.

    Raises:
        TypeError: The value could not be read back.
    """
    if not KEEPS_TYPES.get():
        return text
    if isinstance(value, datetime) and "[" not in text:
        text += zone_suffix(value)
    try:
        return TypedText(CODES[type(value)], text + FOLD if getattr(value, "fold", 0) else text)
    except MalformedValue:  # Its message quotes the value, which may be sensitive.
        why = (
            "it is a signalling NaN, has an exponent of more than six digits, or has more than "
            f"{typed_values.PAYLOAD_LIMIT} characters"
            if isinstance(value, Decimal)
            else "the name of its time zone is not valid"
        )
        raise TypeError(f"this {type(value).__name__} cannot be serialised: {why}") from None


def marked_key(key: Any, text: str) -> Any:
    """Returns the plain text of a key, with a mark if the key has a type that is kept."""
    if type(key) is int and KEEPS_TYPES.get():
        text = TypedText(INTEGER_KEY, text)
    elif type(key) in CODES:
        text = marked(key, text)
    return TypedKey(text) if type(text) is TypedText else text


def has_marks(plain: Any) -> bool:
    """Returns False if a value has no marked part. Encoding it is much quicker than a walk."""
    try:
        _encode_unmarked(plain)
    except (TypeError, ValueError, OverflowError):
        return True
    return False


def given(plain: Any) -> Any:
    """Returns a marked value with its real types restored, as a user's program gets it."""
    return _with_types(plain) if has_marks(plain) else plain


def _with_types(part: Any) -> Any:
    if isinstance(part, dict):
        return {_with_types(key): _with_types(each) for key, each in part.items()}
    if isinstance(part, list):
        return list(map(_with_types, part))
    return part.value if isinstance(part, TypedText | TypedKey) else part


def as_declared(value: Any, shape: Shape) -> Any:
    """Returns a value with ordinary text for each typed or marked part whose place wants text."""
    if isinstance(value, dict):
        return {
            _key_as_declared(key, shape): as_declared(each, shape.value(key))
            for key, each in value.items()
        }
    if isinstance(value, list | tuple):
        return [as_declared(each, shape.item(index)) for index, each in enumerate(value)]
    if type(value) is not TypedText:
        return plain_value(value) if type(value) in CODES and _wants_text(value, shape) else value
    if value.code == DATETIME and datetime not in shape.kinds:
        # Only a reader that declares a datetime has ever had the zone in the plain form.
        value = TypedText(DATETIME, value.payload.replace("[!", "["))
    return str(value) if _wants_text(value, shape) else value


def _key_as_declared(key: Any, shape: Shape) -> Any:
    if type(key) is TypedKey:
        text = as_declared(key.text, shape.keys)
        return TypedKey(text) if type(text) is TypedText else text
    if type(key) is int and (shape.objects or _wants_text(key, shape.keys)):
        return str(key)
    return as_declared(key, shape.keys) if type(key) in CODES else key


def _wants_text(part: Any, shape: Shape) -> bool:
    kind = _KINDS[part.code] if type(part) is TypedText else type(part)
    if kind in shape.kinds or object in shape.kinds:
        return False
    return any(issubclass(each, _READ_FROM_TEXT) for each in shape.kinds)
