"""Lists, beside a value in a JSON file, which of its texts are decimals, dates and the like."""

from collections.abc import Iterator
from typing import Any

import msgspec

from mesh.definitions import typed_values
from mesh.definitions.typed_values import (
    TypedKey,
    TypedText,
    extension_of,
)

TYPED_PARTS = "typed_parts"
CODES = {
    "decimal": typed_values.DECIMAL,
    "date": typed_values.DATE,
    "time": typed_values.TIME,
    "datetime": typed_values.DATETIME,
    "duration": typed_values.DURATION,
    "integer key": typed_values.INTEGER_KEY,
    "key": typed_values.KEY,
}
_NAMES = {code: name for name, code in CODES.items()}
Steps = list[str | int]


class TypedPart(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The path of a typed text or key, its type, and the rest of its payload after the text."""

    at: Steps
    type: str
    suffix: str = ""


def typed_parts(marked: Any, path: Steps) -> Iterator[TypedPart]:
    """Yields the typed parts of a marked value."""
    if isinstance(marked, TypedText):
        yield _part(path, marked.code, marked)
    elif isinstance(marked, dict):
        for key, each in marked.items():
            if isinstance(key, TypedKey):
                yield _part([*path, str(key)], extension_of(key).code, key.text)
            yield from typed_parts(each, [*path, str(key)])
    elif isinstance(marked, list):
        for index, each in enumerate(marked):
            yield from typed_parts(each, [*path, index])


def _part(path: Steps, code: int, text: TypedText) -> TypedPart:
    return TypedPart(path, _NAMES[code], text.payload[len(text) :])


def marked_by(plain: Any, listed: list[TypedPart]) -> Any:
    """Marks the parts of a plain value that are listed. That changes it in place.

    Raises:
        ValueError, MalformedValue: The list does not fit the value.
    """
    top = {"value": plain}
    typed_keys: dict[int, tuple[dict[Any, Any], dict[str, TypedKey]]] = {}
    for part in listed:
        holder: Any = top
        steps: list[Any] = ["value", *part.at]
        *outer, last = steps
        try:
            for step in outer:
                holder = holder[step]
            code, found = CODES[part.type], holder[last]
            if code < typed_values.INTEGER_KEY:
                holder[last] = TypedText(code, found + part.suffix)
            elif holder is top:
                raise LookupError(steps)
            else:
                key = TypedKey(TypedText(code, last + part.suffix))
                typed_keys.setdefault(id(holder), (holder, {}))[1][str(last)] = key
        except (LookupError, TypeError):
            raise ValueError(
                f"`{TYPED_PARTS}` names a {part.type} at {part.at}, which the value does not have"
            ) from None
    for mapping, keys in typed_keys.values():
        items = [(keys.get(name, name), each) for name, each in mapping.items()]
        mapping.clear()
        mapping.update(items)
    return top["value"]
