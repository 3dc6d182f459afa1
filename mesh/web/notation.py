"""Converts values to the text that a person edits, and back, without loss in either direction.

The notation is JSON with the words ``NaN``, ``Infinity`` and ``-Infinity``. Written as texts, as
they are elsewhere, those numbers would come back as texts.
"""

import json
import re
from decimal import Decimal
from typing import Any

from mesh.local.parsing import texts

WHOLE_LIMIT = 2**64
"""Whole numbers of this size or more cannot be sent."""
_UNTYPABLE = re.compile(r"[\0-\x08\x0b-\x1f]")


def written(value: Any) -> str | None:
    """Return the text that `read` turns into exactly this value, or None if there is none."""
    try:
        text = json.dumps(value, ensure_ascii=False, indent=2)
        return text if is_same(read(text), value) else None
    except (TypeError, ValueError):
        return None


def read(text: str, *, is_whole: bool = False) -> Any:
    """Return the value of a text. With `is_whole`, a number such as ``1e3`` is an integer.

    Raises:
        ValueError: The text is not a valid value, or has a number that would be rounded.
    """
    value = texts.parse_json(text, _decoder)
    if is_whole and isinstance(value, float) and (whole := _whole(Decimal(text))) is not None:
        return whole
    return value


def is_same(one: Any, other: Any) -> bool:
    """Return whether two plain values are the same. Unlike with ``==``, 1 is not 1.0 or true."""
    return repr(one) == repr(other)


def is_typable(text: str) -> bool:
    """Return whether a text survives a browser's field, which changes control characters."""
    return not _UNTYPABLE.search(text)


def _whole(number: Decimal) -> int | None:
    is_whole = number.is_finite() and abs(number) < WHOLE_LIMIT and number == int(number)
    return int(number) if is_whole else None


def _number(text: str) -> float | int:
    nearest: float = texts.decoder.parse_float(text)
    try:
        typed = Decimal(text)
    except ArithmeticError:
        raise ValueError(f"the exponent of {texts.shortened(text)} is out of range") from None
    digits = len(typed.normalize().as_tuple().digits)
    if typed in (Decimal(repr(nearest)), Decimal(f"{nearest:.{digits - 1}e}")):
        return nearest
    if (whole := _whole(typed)) is not None:
        return whole
    raise ValueError(
        f"{texts.shortened(text)} has more digits than a number can hold: write {nearest!r}, or "
        "pass it as a text"
    )


_decoder = json.JSONDecoder(object_pairs_hook=texts.decoder.object_pairs_hook, parse_float=_number)
