"""Moves the definitions of JSON Schemas into the components of one OpenAPI document.

A skill's schema refers to its own ``$defs``, which would point nowhere inside a larger document.
Each target of a reference becomes a component. Two targets share one only if they have the same
name, and they and everything that they refer to are equal.
"""

import re
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from mesh.local.values.schema_keywords import NAMED, NESTED

PREFIX = "#/components/schemas/"
DROPPED = ("$defs", "definitions", "$id", "$schema", "$anchor", "$ref", "$dynamicRef", "x-mesh")


class Components:
    """The named schemas of a document."""

    def __init__(self) -> None:
        self.schemas: dict[str, Any] = {}
        self._names: dict[str, str] = {}
        """The name of each component, by a description of all that it consists of."""

    def add(self, root: Any, name: str) -> dict[str, Any]:
        """Adds a schema's definitions, and returns what stands for it in the document.

        Args:
            root: A JSON Schema. A reference that is not a pointer into it accepts any value.
            name: The name of the schema itself, if it needs one.
        """
        if not isinstance(root, dict):
            return {}
        names: dict[str, str] = {}
        pending: list[str] = []

        def link(pointer: str) -> str | None:
            if _target(root, pointer) is None:
                return None
            if pointer not in names:
                wanted = class_name(name if pointer == "#" else pointer.rpartition("/")[2])
                identity = repr((wanted, _reachable(root, pointer)))
                if identity not in self._names:
                    self._names[identity] = self.put(wanted, {})
                    pending.append(pointer)
                names[pointer] = self._names[identity]
            return PREFIX + names[pointer]

        placed: dict[str, Any] = {"$ref": link("#")} if "properties" in root else _copy(root, link)
        for pointer in pending:  # It grows meanwhile.
            own = names[pointer]
            self.schemas[own] = _copy(_target(root, pointer), link) | {"title": own}
        return placed

    def put(self, wanted: str, schema: dict[str, Any]) -> str:
        """Adds a schema that needs no rewriting, and returns the name that it got."""
        name, number = wanted, 1
        while name in self.schemas:
            number += 1
            name = f"{wanted}{number}"
        self.schemas[name] = schema
        return name


def class_name(text: str) -> str:
    """Returns a name that OpenAPI allows, and that generators can give to a class."""
    words = re.findall("[A-Za-z0-9]+", text)
    return "".join(word[0].upper() + word[1:] for word in words) or "Model"


def _target(root: Any, pointer: str) -> dict[str, Any] | None:
    start, *steps = unquote(pointer).split("/")
    found = root
    try:
        for step in steps:
            key = step.replace("~1", "/").replace("~0", "~")
            found = found[int(key) if isinstance(found, list) else key]
    except (LookupError, TypeError, ValueError):
        return None
    return found if start == "#" and isinstance(found, dict) else None


def _reachable(root: Any, pointer: str) -> list[Any]:
    """Returns a pointer's target and all that it leads to, with references as list indexes."""
    pointers = [pointer]

    def link(other: str) -> str:
        if other not in pointers:
            pointers.append(other)
        return str(pointers.index(other))

    return [_copy(_target(root, each), link) for each in pointers]


def _copy(schema: Any, link: Callable[[str], str | None]) -> Any:
    """Returns a schema without its definitions, and with the references that `link` gives."""
    if isinstance(schema, list):
        return [_copy(each, link) for each in schema]
    if not isinstance(schema, dict):
        return schema
    copy: dict[str, Any] = {}
    for keyword, value in schema.items():
        match keyword, value:
            case "$ref", str() if target := link(value):
                copy[keyword] = target
            case "discriminator", {"mapping": dict(mapping)}:
                links = {tag: link(str(each)) or each for tag, each in mapping.items()}
                copy[keyword] = value | {"mapping": links}
            case _, dict() if keyword in NAMED:
                copy[keyword] = {name: _copy(each, link) for name, each in value.items()}
            case _ if keyword not in DROPPED:
                copy[keyword] = _copy(value, link) if keyword in NESTED else value
    if copy.get("items") is False:  # Generators read a tuple only in this form.
        del copy["items"]
        copy.setdefault("maxItems", len(copy.get("prefixItems", ())))
    if copy.get("type") == "array" and "prefixItems" not in copy:
        copy.setdefault("items", {})
    return copy
