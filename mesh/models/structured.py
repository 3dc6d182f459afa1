"""Structured output: builds the JSON Schema for a requested type, and parses the answer."""

import copy
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from mesh.local.values.conversion import convert
from mesh.local.values.pydantic_types import lifted, model_schema

_FENCED = re.compile(r"\s*```(?:json)?(.*)```\s*", re.S)
_STRICT_KEYWORDS = frozenset({
    "$defs", "$ref", "additionalProperties", "anyOf", "const", "description", "discriminator",
    "enum", "exclusiveMaximum", "exclusiveMinimum", "format", "items", "maxItems", "maxLength",
    "maximum", "minItems", "minLength", "minimum", "multipleOf", "pattern", "properties",
    "required", "title", "type",
})  # fmt: skip
_STRICT_FORMATS = (
    None, "date", "date-time", "duration", "email", "hostname", "ipv4", "ipv6", "time", "uuid",
)  # fmt: skip


class Structure:
    """The type that a model's answer must have, as a JSON Schema and a parser.

    Endpoints accept only object schemas, so other types are wrapped as ``{"value": …}``.

    Attributes:
        format: the ``response_format`` that describes the type. It needs no `openai` package,
            and identifies the request in recordings.
    """

    def __init__(self, kind: Any) -> None:
        self._is_wrapped = "properties" not in _schema_of(kind)
        self._kind = msgspec.defstruct("Wrapped", [("value", kind)]) if self._is_wrapped else kind
        schema = _schema_of(self._kind)
        # Strict mode would change the meaning of optional fields and of open dictionaries.
        is_strict = True
        for part in _parts(schema):
            if "enum" in part and all(isinstance(choice, str) for choice in part["enum"]):
                part["type"] = "string"
            if "properties" in part:
                part.setdefault("additionalProperties", False)
                is_strict &= set(part.get("required", ())) == set(part["properties"])
            if not part or part.get("type") == "object":
                is_strict &= part.get("additionalProperties") is False
        self._schema, self._may_be_strict = schema, is_strict
        self.format = _format(schema, is_strict=is_strict)

    def format_to_send(self) -> dict[str, Any]:
        """The ``response_format`` to send: in OpenAI's strict mode, if that fits the type."""
        strict = _strict_form(self._schema) if self._may_be_strict else None
        return _format(strict or self._schema, is_strict=strict is not None)

    def read(self, text: str) -> Any:
        """Parses the text of a model's answer into a value of the requested type.

        Raises:
            msgspec.DecodeError: The text is not JSON, or does not match the type.
        """
        text = without_reasoning(text)
        fenced = _FENCED.fullmatch(text)
        data = fenced[1] if fenced else text
        value: Any = convert(msgspec.json.decode(data), self._kind)
        return value.value if self._is_wrapped else value


def without_reasoning(text: str) -> str:
    """An answer without the ``<think>`` block that some models write before it.

    The opening tag is missing if the chat template has put it into the prompt.
    """
    start = text.lstrip()
    if start.startswith("<think>") or ("</think>" in text and not start.startswith(("{", "```"))):
        return text.partition("</think>")[2]
    return text


def _format(schema: dict[str, Any], *, is_strict: bool) -> dict[str, Any]:
    described = {"name": "answer", "schema": schema, "strict": is_strict}
    return {"type": "json_schema", "json_schema": described}


def _strict_form(schema: dict[str, Any]) -> dict[str, Any] | None:
    """The schema as the `openai` package converts it, or None if strict mode would reject that.

    The package passes on keywords that the API rejects, such as the ``prefixItems`` of a tuple.
    """
    import openai

    class Described(openai.BaseModel):  # The package's public converter only takes models.
        @classmethod
        def model_json_schema(cls, *_: Any, **__: Any) -> dict[str, Any]:
            return copy.deepcopy(schema)

    try:
        strict = openai.pydantic_function_tool(Described)["function"]["parameters"]
    except (RecursionError, TypeError, ValueError):  # It cannot inline a recursive reference.
        return None
    is_supported = all(
        part.keys() <= _STRICT_KEYWORDS
        and part.get("format") in _STRICT_FORMATS
        and (part.get("type") != "array" or "items" in part)
        for part in _parts(strict)
    )
    return strict if is_supported else None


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
