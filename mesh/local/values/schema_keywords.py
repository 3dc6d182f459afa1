"""Which keywords of a JSON Schema hold other schemas, and how to compare two schemas."""

import json

NAMED = ("properties", "patternProperties", "dependentSchemas")
"""Keywords whose values are schemas by name."""
DEFINITIONS = ("$defs", "definitions")
"""Keywords whose values are the named schemas that references point to."""
NESTED = (
    "additionalProperties", "allOf", "anyOf", "contains", "contentSchema", "else", "if", "items",
    "not", "oneOf", "prefixItems", "propertyNames", "then", "unevaluatedItems",
    "unevaluatedProperties",
)  # fmt: skip
"""Keywords whose values are a schema or a list of schemas. All other values are data."""


def is_same_type(one: bytes, other: bytes) -> bool:
    """Return whether two schemas, as JSON text, are equal apart from their descriptions."""
    return one == other or without_descriptions(one) == without_descriptions(other)


def without_descriptions(schema: bytes) -> bytes:
    """Return a schema without its descriptions, or unchanged if it cannot be read."""
    try:
        return json.dumps(_stripped(json.loads(schema))).encode()
    except (ValueError, RecursionError):
        return schema


def _stripped(schema: object) -> object:
    if isinstance(schema, list):
        return [_stripped(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    kept: dict[str, object] = {}
    for keyword, value in schema.items():
        if keyword in NAMED + DEFINITIONS and isinstance(value, dict):
            kept[keyword] = {name: _stripped(each) for name, each in value.items()}
        elif keyword != "description":
            kept[keyword] = _stripped(value) if keyword in NESTED else value
    return kept
