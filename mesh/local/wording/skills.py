"""Describes hosted skills for `mesh skills` and the web UI."""

from typing import Any

DEPTH_LIMIT = 4
"""How deeply nested types are spelt out."""


def terms_of(input_schema: Any) -> dict[str, Any]:
    """Returns the options that a skill declares in its input schema."""
    return _object(_object(input_schema).get("x-mesh"))


def skill_row(described: dict[str, Any], hosts: list[str]) -> dict[str, Any]:
    """Returns a skill's row, from the answer to the request ``skill`` and that version's hosts."""
    schema, terms = _object(described["input_schema"]), terms_of(described["input_schema"])
    kind = "workflow" if terms.get("workflow") else "skill"
    if actor := _object(terms.get("actor")):
        kind = "query" if actor.get("query") else "actor"
    return {
        "skill": described["skill"],
        "version": described["version"],
        "kind": kind,
        "hosts": hosts,
        "inputs": _object(schema.get("properties")),
        "streams": bool(terms.get("stream")),
        "actor": actor.get("type"),
        "description": described["description"],
        "input_schema": {name: each for name, each in schema.items() if name != "x-mesh"},
        "output_schema": described["output_schema"],
    }


def inputs_in_words(row: dict[str, Any]) -> str:
    """Returns a row's inputs as in ``text: string, [limit: integer]``. Brackets mean optional."""
    required = row["input_schema"].get("required", ())
    typed = {name: f"{name}: {_type_of(each, DEPTH_LIMIT)}" for name, each in row["inputs"].items()}
    return ", ".join(text if name in required else f"[{text}]" for name, text in typed.items())


def _type_of(schema: Any, depth: int) -> str:
    match schema:
        case {"$ref": str(reference)}:
            return reference.rpartition("/")[2]
        case {"enum": list(choices)} | {"type": list(choices)}:
            return "|".join(map(str, choices))
        case {"anyOf": list(choices)} | {"oneOf": list(choices)} if depth:
            return "|".join(_type_of(each, depth - 1) for each in choices)
        case {"type": "array", "items": dict(items)} if depth:
            return f"list of {_type_of(items, depth - 1)}"
        case {"type": str(name)}:
            return name
    return "any"


def _object(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
