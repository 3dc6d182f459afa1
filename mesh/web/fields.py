"""Derives the fields of a form from a JSON Schema, and reads the value that was typed into them.

The peer checks that value against the schema. A form also refuses the mistakes that a peer lets
through: a text such as a date that the worker cannot convert, and a field that a class lacks.

Invariants:
    form-unchanged: A field that is left alone gives exactly the value that it was opened with.
    form-cleared: A field that is cleared never gives its default, or the value that it had.
"""

import json
import re
from collections.abc import Sequence
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec import UNSET

from mesh.core.schemas import compile_schema
from mesh.definitions.limits import TooMuchWork
from mesh.local.values.sensitive import MASK, is_marked
from mesh.runtime.input_formats import check_with_formats
from mesh.web import notation
from mesh.web.wording import as_json, line

FIELDS_LIMIT = 50
"""The most fields of a form. An object with more properties gets a single JSON field."""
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
    """One input of a form.

    Attributes:
        name: None where it is the whole value.
        text: What it begins with. A choice's text is its JSON.
        given: The value that this text stands for, or `UNSET`.
        has_default: Whether leaving it out would give it a value.
        may_be_masked: Whether parts of the form's value were replaced with `MASK`.
        example: The shape of a JSON field's value, if its schema says.
        schema: The schema of an object whose only property is this field, under its label.
    """

    name: str | None
    label: str
    kind: Kind
    text: str
    given: Any
    choices: tuple[Any, ...]
    hint: str
    is_required: bool
    is_nullable: bool
    is_whole: bool
    has_default: bool
    is_sensitive: bool
    may_be_masked: bool
    example: str
    schema: dict[str, Any]

    @property
    def may_be_empty(self) -> bool:
        """Whether the person may clear this field, if it holds a number, a choice or JSON."""
        return self.is_nullable or not (self.is_required or self.has_default)

    def read(self, text: str) -> Any:
        """Return the value of a typed text, or `UNSET` if the field is to be left out.

        Raises:
            ValueError: The text is not valid. The message begins with the field's label.
        """
        if self.may_be_masked and MASK in text:
            raise ValueError(f"{self.label}: put the real value in place of {MASK}")
        if text == self.text and self.given is not UNSET:
            return self.given
        if not text:
            return self._empty()
        try:
            value = text if self.kind == "text" else notation.read(text, is_whole=self.is_whole)
        except ValueError as error:
            is_word = self.kind == "number" and not _is_numeral(text)
            why = f"{text!r} is not a number" if is_word else error
            raise ValueError(f"{self.label}: {why}") from None
        if fault := _unnoticed_fault(self.schema, {self.label: value}):
            raise ValueError(fault)
        return value

    def _empty(self) -> Any:
        is_cleared = bool(self.text)
        if self.is_nullable and (is_cleared or self.is_required):
            return None
        if self.kind == "text" and is_cleared:
            return ""
        if self.is_required:
            raise ValueError(f"{self.label}: this field is required")
        if is_cleared and self.has_default:
            raise ValueError(f"{self.label}: this field cannot be empty, so enter a value")
        return UNSET


def fields_of(
    schema: Any, label: str, value: Any = UNSET, *, may_be_masked: bool = False
) -> list[Field]:
    """Return a field for each property of an object, or else one `label`, holding `value`."""
    root = schema if isinstance(schema, dict) else {}
    top, _ = _resolved(root, root)
    properties, given = top.get("properties"), value if isinstance(value, dict) else {}
    is_record = isinstance(properties, dict) and (
        properties or top.get("additionalProperties") is False
    )
    field = partial(_field, root=root, may_be_masked=may_be_masked)
    if not is_record or len(top["properties"]) > FIELDS_LIMIT or given.keys() - top["properties"]:
        return [field(None, label, root, value, True)]
    return [
        field(name, name, each, given.get(name, UNSET), name in top.get("required", ()))
        for name, each in top["properties"].items()
    ]


def value_of(fields: Sequence[Field], texts: Sequence[str]) -> Any:
    """Return the value of a form, without the optional fields that were left empty.

    Raises:
        ValueError: a field cannot be read.
    """
    values = ((field.name, field.read(text)) for field, text in zip(fields, texts, strict=True))
    read = {name: value for name, value in values if value is not UNSET}
    return read.get(None, read)


def text_of(value: Any) -> str:
    """Return a value as JSON, for a field that holds a number, a choice or JSON."""
    return notation.written(value) or as_json(value)


def _field(
    name: str | None, label: str, schema: Any, value: Any, is_required: bool, *,
    root: dict[str, Any], may_be_masked: bool,
) -> Field:  # fmt: skip
    alone = {"properties": {label: schema}, "$defs": root.get("$defs", {})}
    schema, is_nullable = _resolved(schema, root)
    choices = (True, False) if schema.get("type") == "boolean" else tuple(schema.get("enum", ()))
    kind = "choice" if choices else KINDS.get(str(schema.get("type")), "json")
    is_masked = may_be_masked and value == MASK
    if is_masked:  # Leaving it empty would replace the original value with a default, or null.
        is_required, is_nullable = True, False
    is_sensitive = is_masked or (kind != "json" and is_marked(json.dumps(schema)))
    value = schema.get("default", UNSET) if value is UNSET else value
    value, text = UNSET if is_sensitive else value, ""
    if value is not UNSET and not (value is None and is_nullable):
        kind = kind if _holds(kind, choices, value) else "json"
        text = value if kind == "text" else text_of(value)
    example = _example(schema, root, EXAMPLE_DEPTH) if kind == "json" else None
    return Field(
        name, label, kind, text, value, choices, str(schema.get("description", "")), is_required,
        is_nullable, schema.get("type") == "integer", "default" in schema, is_sensitive,
        may_be_masked, "" if example is None else line(as_json(example, 0)), alone,
    )  # fmt: skip


def _unnoticed_fault(schema: dict[str, Any], value: Any) -> str | None:
    """Return what is wrong with a value that a peer would accept, or None."""
    try:
        classes = {name: _closed(each) for name, each in schema["$defs"].items()}
        fault = check_with_formats(schema | {"$defs": classes})(value)
        return fault if fault and not compile_schema(json.dumps(schema).encode())(value) else None
    except (ValueError, TooMuchWork):
        return None  # A part of a schema may not compile alone. The peer still checks the whole.


def _closed(schema: Any) -> Any:
    """Make the schema of a class refuse unknown fields, unless it says that it takes them."""
    is_class = isinstance(schema, dict) and {"title", "properties"} <= schema.keys()
    return {"additionalProperties": False} | schema if is_class else schema


def _holds(kind: Kind, choices: Sequence[Any], value: Any) -> bool:
    """Whether the control for a kind of field can show a value exactly."""
    if kind == "text":
        return isinstance(value, str) and notation.is_typable(value)
    if kind == "choice":
        return any(notation.is_same(value, choice) for choice in choices)
    return type(value) in (int, float)


def _is_numeral(text: str) -> bool:
    return re.fullmatch(r"\s*-?[\d.,]+([eE][+-]?\d+)?\s*", text) is not None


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
    """Resolve a schema's references, and remove "or null". Also return whether it allowed null."""
    is_nullable = False
    found = dict(schema) if isinstance(schema, dict) else {}
    for _ in range(REFERENCES_LIMIT):
        others = [each for each in found.get("anyOf", ()) if each != {"type": "null"}]
        if "$ref" in found:
            inner = root.get("$defs", {}).get(str(found.pop("$ref")).rpartition("/")[2])
        elif len(others) == 1:
            inner = others[0]
            is_nullable |= len(found.pop("anyOf")) > 1
        else:
            break
        found = (inner if isinstance(inner, dict) else {}) | found
    match found.get("type"):
        case [kind, "null"] | ["null", kind]:
            return found | {"type": kind}, True
    return found, is_nullable
