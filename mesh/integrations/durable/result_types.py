"""Rebuilds a tool's recorded JSON as an object of a type that the application has declared."""

import typing
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace, UnionType
from typing import Any

from pydantic import TypeAdapter
from pydantic_core import to_json

from mesh.local.values.annotations import Unresolved, function_behind, hint_of


def declared_types(function: Any, *others: Any) -> Iterator[tuple[str, Any]]:
    """By name, the types that an output may be rebuilt as. A record cannot name any other.

    They are the function's return annotation, the `others`, and their members and subclasses.
    """
    declared = [*others]
    with suppress(Unresolved):  # The output then stays the JSON that its model reads.
        alone = SimpleNamespace(
            __annotations__={"it": hint_of(function_behind(function), "return")}
        )
        declared.insert(0, typing.get_type_hints(alone)["it"])  # This strips `Annotated`.
    while declared:
        if (kind := declared.pop(0)) in (None, Any, object):
            continue
        is_class = isinstance(kind, type)
        yield kind.__qualname__ if is_class else str(kind), kind
        if is_class and kind.__module__ != "builtins":
            declared += type.__subclasses__(kind)
        elif typing.get_origin(kind) in (typing.Union, UnionType):
            declared += typing.get_args(kind)


def built(value: Any, kind: Any) -> Any:
    """Returns JSON data as an object of a type."""
    return TypeAdapter(kind).validate_json(to_json(value))


def survives(output: Any, value: Any, kind: Any) -> bool:
    """Whether an output is rebuilt unchanged from its JSON data as this type."""
    try:
        again = built(value, kind)
        return type(again) is type(output) and bool(again == output)
    except Exception:  # noqa: BLE001  # pydantic does not know the type, or its validators raise
        return False
