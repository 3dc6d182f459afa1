"""Answers of a type: the JSON Schema that a model is held to, and the value of what it says."""

import re
from collections.abc import Iterator
from typing import Any

import msgspec

from mesh.local.models import lifted, model_schema, read_model

_FENCED = re.compile(r"\s*```(?:json)?(.*)```\s*", re.S)


class Structure:
    """One type of answers. Endpoints take objects only, so others travel as ``{"value": …}``.

    Attributes:
        format: the request's ``response_format``.
    """

    def __init__(self, kind: Any) -> None:
        self._is_wrapped = "properties" not in _schema_of(kind)
        self._kind = msgspec.defstruct("Wrapped", [("value", kind)]) if self._is_wrapped else kind
        schema = _schema_of(self._kind)
        is_strict = True  # OpenAI's strict mode has no optional and no further fields
        for part in _parts(schema):
            if "enum" in part and all(isinstance(choice, str) for choice in part["enum"]):
                part["type"] = "string"
            if "properties" in part:
                part.setdefault("additionalProperties", False)
                is_strict &= set(part.get("required", ())) == set(part["properties"])
            if not part or part.get("type") == "object":
                is_strict &= part.get("additionalProperties") is False
        self.format = {
            "type": "json_schema",
            "json_schema": {"name": "answer", "schema": schema, "strict": is_strict},
        }

    def read(self, text: str) -> Any:
        """The value of an answer.

        Raises:
            msgspec.DecodeError: it is no JSON, or does not fit.
        """
        fenced = _FENCED.fullmatch(text)
        data = fenced[1] if fenced else text
        value: Any = msgspec.json.decode(data, type=self._kind, dec_hook=read_model)
        return value.value if self._is_wrapped else value


def _schema_of(kind: Any) -> dict[str, Any]:
    """With the type itself at the top, where a reference to it would be."""
    schema = lifted(msgspec.json.schema(kind, schema_hook=model_schema))
    if reference := schema.pop("$ref", ""):
        name = reference.rpartition("/")[2]
        schema.update(schema["$defs"][name])
        if all(part.get("$ref") != reference for part in _parts(schema)):
            del schema["$defs"][name]
        if not schema["$defs"]:
            del schema["$defs"]
    return schema


def _parts(schema: Any) -> Iterator[dict[str, Any]]:
    """A schema, and all schemas in it."""
    if not isinstance(schema, dict):
        return
    yield schema
    inner = [schema.get("items"), schema.get("additionalProperties")]
    for keyword in ("$defs", "properties"):
        inner += schema.get(keyword, {}).values()
    for keyword in ("anyOf", "oneOf", "allOf", "prefixItems"):
        inner += schema.get(keyword, ())
    for each in inner:
        yield from _parts(each)
