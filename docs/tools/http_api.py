"""The reference of the gateway, from the OpenAPI document that it serves."""

import json
from collections.abc import Iterator
from typing import Any

import griffe

from docs.tools.markup import codes, link_to, paragraphs, prose, table
from mesh.gateway.openapi import MEANINGS, document
from mesh.gateway.problems import STATUSES

Json = dict[str, Any]
DOCUMENT = document([], "")
BOUNDS = {
    "exclusiveMinimum": "Above {}.",
    "minimum": "At least {}.",
    "maximum": "At most {}.",
    "maxLength": "At most {} characters.",
    "maxItems": "At most {} items.",
}


def routes() -> str:
    """Returns a section for each operation."""
    return paragraphs(
        block
        for path, methods in DOCUMENT["paths"].items()
        for method, operation in methods.items()
        for block in (f"### `{method.upper()} {path}`", *_operation(operation))
    )


def errors() -> str:
    """Returns the table of statuses, with the kinds of errors that have them."""
    rows = [
        (str(status), codes(k for k in STATUSES if STATUSES[k] == status), MEANINGS.get(status, ""))
        for status in sorted({*STATUSES.values(), *MEANINGS})
        if status >= 400
    ]
    return table(("Status", "Kinds", "Notes"), rows)


def bodies() -> str:
    """Returns a section for each named schema."""
    blocks = []
    for name, schema in sorted(DOCUMENT["components"]["schemas"].items()):
        sections = griffe.Docstring(schema.get("description", "")).parse("google", warnings=False)
        parts = {section.kind.value: section.value for section in sections}
        text = parts.get("text", "")
        meanings = {each.name: each.description for each in parts.get("attributes", [])}
        rows = [
            (
                f"`{key}`" + ("" if key in schema.get("required", ()) else " (optional)"),
                _type(field),
                _notes({"description": meanings.get(key, "")} | field),
            )
            for key, field in schema.get("properties", {}).items()
        ]
        blocks += [f"### {name}", prose(text), table(("Key", "Type", "Notes"), rows)]
    return paragraphs(blocks)


def _operation(operation: Json) -> Iterator[str]:
    yield prose(operation["description"])
    parameters = operation.get("parameters", [])
    facts = []
    if headers := codes(each["name"] for each in parameters if each["in"] == "header"):
        facts.append(f"- Headers: {headers}")
    if "requestBody" in operation:
        facts.append(f"- Body: {_content(operation['requestBody'])}")
    for status, response in operation["responses"].items():
        if status < "400":
            facts.append(f"- Response {status}: {_content(response)}")
    yield "\n".join(facts)
    query = {each["name"]: each["schema"] for each in parameters if each["in"] == "query"}
    rows = [(f"`{name}`", _type(schema), _notes(schema)) for name, schema in query.items()]
    yield table(("Query", "Type", "Notes"), rows)


def _content(message: Json) -> str:
    kinds = message.get("content", {}).items()
    shown = (_type(body["schema"]) if "json" in kind else f"`{kind}`" for kind, body in kinds)
    return " or ".join(shown) or "empty"


def _type(schema: Json) -> str:
    if "$ref" in schema:
        return link_to(schema["$ref"].rpartition("/")[2])
    if "anyOf" in schema:
        return " or ".join(map(_type, schema["anyOf"]))
    if "enum" in schema:
        return codes(schema["enum"])
    if schema.get("items"):
        return f"array of {_type(schema['items'])}"
    return schema.get("type", "any")


def _notes(schema: Json) -> str:
    notes = [prose(schema.get("description", "")), *map(_notes, schema.get("anyOf", []))]
    notes.append(prose((schema.get("items") or {}).get("description", "")))
    notes += [text.format(f"{schema[key]:,}") for key, text in BOUNDS.items() if key in schema]
    if schema.get("default"):
        notes.append(f"The default is `{json.dumps(schema['default'])}`.")
    return " ".join(filter(None, notes))
