"""Finds the values that a skill's schema marks as sensitive, and masks them for display.

``Annotated[str, Sensitive]`` puts ``"sensitive": true`` into the JSON Schema of a parameter, a
field or a result. Any program that has the schema, in any language, can therefore tell which values
are sensitive.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any

import msgspec

KEY = "sensitive"
USABLE = "usable"
"""The keyword beside the mark of a `SecretStr`. Such a value is masked, but a handler may put it
into any result."""
MASK = "[sensitive]"
Sensitive = msgspec.Meta(extra_json_schema={KEY: True})
"""Marks a value to be masked wherever it is shown: ``password: Annotated[str, Sensitive]``."""
INTERNAL = "x-mesh-internal"
InternalPayload = Annotated[str, msgspec.Meta(extra_json_schema={KEY: True, INTERNAL: True})]
"""The encoded request or answer of a skill that only the mesh's own code calls. It is masked."""
SCHEMA_DEPTH = 64
VISITS_LIMIT = 200_000
"""The most places of a value that one walk visits. If a schema needs more, the whole value counts
as sensitive."""

Seen = Callable[[str, Any, bool], Any]
"""A callback that gets the name of a marked place, its value, and whether it is marked as
`USABLE`."""


def is_marked(schema: str) -> bool:
    """Whether a schema, given as JSON text, marks anything as sensitive."""
    return f'"{KEY}":true' in schema.replace(" ", "")


def is_internal(input_schema: Mapping[str, Any]) -> bool:
    """Whether a skill takes an `InternalPayload`."""
    inputs = input_schema.get("properties", {}).values()
    return any(isinstance(each, dict) and each.get(INTERNAL) is True for each in inputs)


class _TooMuch(Exception):
    """A walk has exceeded `VISITS_LIMIT`, for example because the schema refers to itself."""


class Marks:
    """Finds and masks the parts of a value that one schema marks as sensitive."""

    def __init__(self, schema: str) -> None:
        """`schema` is a JSON Schema as text."""
        self._left = 0
        self._is_marked = is_marked(schema)
        self._schema = json.loads(schema)
        self._defs: Mapping[str, Any] = (
            self._schema.get("$defs", {}) if isinstance(self._schema, dict) else {}
        )

    def masked(self, value: Any) -> Any:
        """Return a plain value with `MASK` in place of each sensitive part."""
        return self.replaced(value, lambda name, found, is_usable: MASK, MASK)

    def replaced(self, value: Any, see: Seen, if_too_large: Any) -> Any:
        """Return a plain value with the result of `see` in place of each marked part."""
        self._left = VISITS_LIMIT
        try:
            return self._walk(self._schema, value, "", see, 0)
        except _TooMuch:
            return if_too_large

    def places(self, value: Any) -> list[tuple[str, Any, bool]]:
        """The marked parts of a plain value, each with its name and whether it is `USABLE`."""
        places: list[tuple[str, Any, bool]] = []

        def see(name: str, found: Any, is_usable: bool) -> Any:
            places.append((name, found, is_usable))
            return found

        self._left = VISITS_LIMIT
        try:
            self._walk(self._schema, value, "value", see, 0)
        except _TooMuch:
            return [("value", value, True), *places]
        return places

    def texts(self, value: Any) -> list[str]:
        """All marked texts and numbers in a plain value, usable or not."""
        return [text for _, part, _ in self.places(value) for text in _texts(part) if text]

    def _is_place(self, schema: Mapping[str, Any]) -> bool:
        return schema.get(KEY) is True

    def _walk(self, schema: Any, value: Any, name: str, see: Seen, depth: int) -> Any:
        if not isinstance(schema, dict):
            return value
        if depth > SCHEMA_DEPTH:
            return see(name, value, True) if self._is_marked else value
        self._left -= 1
        if not self._left:
            raise _TooMuch
        if self._is_place(schema):
            return see(name, value, schema.get(USABLE) is True)
        reference = schema.get("$ref", "")
        if reference:
            known = self._defs.get(str(reference).rpartition("/")[2])
            value = self._walk(known, value, name, see, depth + 1)
        for either in ("anyOf", "oneOf", "allOf"):
            for branch in schema.get(either, ()):
                value = self._walk(branch, value, name, see, depth + 1)
        if isinstance(value, dict):
            known = schema.get("properties", {})
            others = schema.get("additionalProperties")
            if patterns := schema.get("patternProperties"):
                others = {"anyOf": [others, *patterns.values()]}
            if isinstance(keys := schema.get("propertyNames"), dict) and keys.get(KEY) is True:
                return see(name, value, True)  # Masked keys could not be told apart.
            return {
                key: self._walk(known.get(key, others), each, str(key), see, depth + 1)
                for key, each in value.items()
            }
        if isinstance(value, list):
            first, rest = schema.get("prefixItems", ()), schema.get("items")
            return [
                self._walk(first[at] if at < len(first) else rest, each, name, see, depth + 1)
                for at, each in enumerate(value)
            ]
        return value


def holds_any(value: Any, texts: list[str]) -> bool:
    """Whether one of these texts occurs in a text or a number of a plain value."""
    return any(text in part for part in _texts(value) for text in texts)


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        for key, each in value.items():
            yield from _texts(key)
            yield from _texts(each)
    elif isinstance(value, list):
        for each in value:
            yield from _texts(each)
    elif isinstance(value, int | float) and not isinstance(value, bool):
        yield str(value)
