"""The fields of a form, from a JSON Schema; and the value that they make when filled in.

The peer checks that value against the whole schema. Here only texts become numbers and lists.
"""

import json
from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from mesh.local.parsing.texts import parse_json
from mesh.local.values.sensitive import MASK, is_marked
from mesh.web.wording import as_json, line

FIELDS_LIMIT = 50
"""An object with more properties is one field of JSON."""
REFERENCES_LIMIT = 16
EXAMPLE_DEPTH, EXAMPLE_PROPERTIES = 3, 8
EXAMPLES: dict[str, Any] = {
    "string": "…",
    "integer": 0,
    "number": 0.0,
    "boolean": False,
    "array": [],
    "object": {},
}
Kind = Literal["text", "number", "choice", "json"]
KINDS: dict[str, Kind] = {"string": "text", "integer": "number", "number": "number"}


class Field(msgspec.Struct, frozen=True):
    """One input. `name` is None where it is the whole value; a choice's text is its JSON."""

    name: str | None
    label: str
    kind: Kind
    text: str
    choices: tuple[Any, ...]
    hint: str
    is_required: bool
    is_nullable: bool
    is_sensitive: bool
    example: str
    """The shape of a JSON field's value, if its schema says."""

    def read(self, text: str) -> Any:
        """What was typed, as a value.

        Raises:
            ValueError: with the field's label.
        """
        if MASK in text:
            raise ValueError(f"{self.label}: put the real value in place of {MASK}")
        if not text and self.is_nullable:
            return None
        if not text:
            raise ValueError(f"{self.label}: this field is required")
        try:
            return text if self.kind == "text" else parse_json(text)
        except ValueError as error:
            why = f"{text!r} is not a number" if self.kind == "number" else error
            raise ValueError(f"{self.label}: {why}") from None


def fields_of(schema: Any, label: str, value: Any = None) -> list[Field]:
    """A field for each property of an object, else one called `label`; filled in with `value`."""
    root = schema if isinstance(schema, dict) else {}
    top, _ = _resolved(root, root)
    properties, given = top.get("properties"), value if isinstance(value, dict) else {}
    is_record = isinstance(properties, dict) and (
        properties or top.get("additionalProperties") is False
    )
    if not is_record or len(top["properties"]) > FIELDS_LIMIT or given.keys() - top["properties"]:
        return [_field(None, label, root, root, value, True)]
    return [
        _field(name, name, each, root, given.get(name), name in top.get("required", ()))
        for name, each in top["properties"].items()
    ]


def value_of(fields: Sequence[Field], texts: Sequence[str]) -> Any:
    """The value of a form; what is optional and empty is left out.

    Raises:
        ValueError: a field cannot be read.
    """
    pairs = zip(fields, texts, strict=True)
    read = {field.name: field.read(text) for field, text in pairs if text or field.is_required}
    return read.get(None, read)


def _field(
    name: str | None, label: str, schema: Any, root: dict[str, Any], value: Any, is_required: bool
) -> Field:
    schema, is_nullable = _resolved(schema, root)
    choices = (True, False) if schema.get("type") == "boolean" else tuple(schema.get("enum", ()))
    kind = "choice" if choices else KINDS.get(str(schema.get("type")), "json")
    is_sensitive = value == MASK or (kind != "json" and is_marked(json.dumps(schema)))
    value = schema.get("default") if value is None else value
    text = value if kind == "text" and isinstance(value, str) else as_json(value)
    example = _example(schema, root, EXAMPLE_DEPTH) if kind == "json" else None
    return Field(
        name, label, kind, "" if value is None or is_sensitive else text, choices,
        str(schema.get("description", "")), is_required, is_nullable, is_sensitive,
        "" if example is None else line(as_json(example, 0)),
    )  # fmt: skip


def _example(schema: Any, root: dict[str, Any], depth: int) -> Any:
    match resolved := _resolved(schema, root)[0]:
        case {"enum": [first, *_]} | {"const": first}:
            return first
        case {"properties": dict(properties)} if depth:
            shown = list(properties.items())[:EXAMPLE_PROPERTIES]
            return {name: _example(each, root, depth - 1) for name, each in shown}
        case {"items": dict(items)} if depth:
            return [_example(items, root, depth - 1)]
    return EXAMPLES.get(str(resolved.get("type")))


def _resolved(schema: Any, root: dict[str, Any]) -> tuple[dict[str, Any], bool]:
    """A schema with its references followed and "or null" taken off; and whether it had that."""
    is_nullable = False
    found = dict(schema) if isinstance(schema, dict) else {}
    for _ in range(REFERENCES_LIMIT):
        others = [each for each in found.get("anyOf", ()) if each != {"type": "null"}]
        if "$ref" in found:
            inner = root.get("$defs", {}).get(str(found.pop("$ref")).rpartition("/")[2])
        elif len(others) == 1:
            inner, is_nullable = others[0], len(found.pop("anyOf")) > 1
        else:
            break
        found = (inner if isinstance(inner, dict) else {}) | found
    return found, is_nullable
