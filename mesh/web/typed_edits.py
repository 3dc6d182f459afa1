"""Restores the types of an edited value, such as dates, that its form could show only as text."""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import msgspec

from mesh.definitions.typed_values import plain_value
from mesh.web.notation import is_same

_TYPES = (Decimal, date, datetime, time, timedelta)


def with_types_of(original: Any, edited: Any) -> Any:
    """Return `edited`, which a person has made from the plain form of `original`, with its types.

    Unchanged parts keep their original values. A text that was changed or added gets the type of
    its place, if it can be read as one.
    """
    if is_same(plain_value(original), edited):
        return original
    if isinstance(original, dict) and isinstance(edited, dict):
        return _mapping(original, edited)
    if isinstance(original, list) and isinstance(edited, list) and original:
        return _items(original, edited)
    return _read_like(original, edited) if type(original) in _TYPES else edited


def _mapping(original: dict[Any, Any], edited: dict[str, Any]) -> dict[Any, Any]:
    keys = {str(plain_value(key)): key for key in original}
    # Keys of another type than text are data, so a new one is like its neighbours.
    is_table = len(set(map(type, original))) == 1 and not isinstance(next(iter(original)), str)
    result = {}
    for name, each in edited.items():
        if name in keys:
            result[keys[name]] = with_types_of(original[keys[name]], each)
        elif is_table:
            key, value = next(iter(original.items()))
            result[_read_like(key, name)] = with_types_of(value, each)
        else:
            result[name] = each
    return result


def _items(original: list[Any], edited: list[Any]) -> list[Any]:
    """Return an edited list. A moved item keeps its types, and any other gets its position's."""
    spellings = [repr(plain_value(each)) for each in original]
    places = {spelling: at for at, spelling in enumerate(spellings)}
    result = []
    for at, each in enumerate(edited):
        place = min(at, len(original) - 1)
        if spellings[place] != repr(each):
            place = places.get(repr(each), place)
        result.append(with_types_of(original[place], each))
    return result


def _read_like(original: Any, text: Any) -> Any:
    if not isinstance(text, str):
        return text
    try:
        value = msgspec.convert(text, type(original), strict=type(original) is not int)
    except msgspec.ValidationError:
        return text
    if isinstance(value, datetime) and original.tzinfo is not None:
        in_zone = value.replace(tzinfo=original.tzinfo)
        return in_zone if in_zone.utcoffset() == value.utcoffset() else value
    return text if type(value) is int and str(value) != text else value
