"""Estimates the most steps that validating a value against a schema can take, without validating.

Many subschemas may apply to the same part of a value, and `allOf`, `anyOf` and references multiply
their number. A schema of 2 kB, in which each of thirty definitions refers to the next one twice,
takes a billion steps. The work for a value is bounded by the work for one of its parts at each
depth, and that work by sums over the subschemas:

    steps at depth 0    its keywords, and the steps of all that is applied beside it
    steps at depth n    the most that all of these do with any one field or element, n - 1 below

If the steps grow with the depth, as with unions of trees, a schema may be too expensive for deep
values and acceptable for all others.
"""

from collections.abc import Iterable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any
from urllib.parse import unquote, urldefrag, urljoin

from mesh.definitions.limits import DEPTH_LIMIT, SCHEMA_DEPTH_LIMIT, SCHEMA_STEPS_LIMIT

TOO_MANY = 1 << 60
"""The cap on counts of steps. It stands for this number and all larger ones."""
SUMS_LIMIT = 200_000
"""The most additions in the estimate for one schema. Depths that they do not reach count as too
expensive."""
AGAIN = 4
"""The factor for the subschemas beside `unevaluatedProperties`, because they are tried again for
each field."""
FOREIGN_STEPS = 1_000
"""The steps assumed for one of JSON Schema's own metaschemas, which are the only external schemas
that a schema may refer to."""

COMPARED_STEPS = 32
"""The steps for comparing a value with one part of a constant that is neither a string nor an
integer."""
UNIQUE_STEPS = 16
"""The steps for each element of a list with `uniqueItems`."""

Name = str | int
"""The name of an object's field, or an index in a list."""


class _Part:
    """A subschema, with the schemas that it applies to the same value and to the value's parts."""

    __slots__ = ("below", "beside", "compared", "cost", "named")

    def __init__(self, schema: Mapping[str, Any], referred: list[Any]) -> None:
        items = schema.get("items")
        is_tuple = isinstance(items, list)
        keys = ("not", "if", "then", "else", "allOf", "anyOf", "oneOf")
        beside = [*_each(schema, keys), *_values(schema, ("dependentSchemas", "dependencies"))]
        beside += referred
        if "unevaluatedProperties" in schema or "unevaluatedItems" in schema:
            beside *= AGAIN
        self.beside = _schemas(beside)
        properties = schema.get("properties")
        self.named: dict[Name, Any] = dict(properties) if isinstance(properties, dict) else {}
        self.named |= enumerate(_each(schema, ("items",) if is_tuple else ("prefixItems",)))
        fields = [
            *_each(schema, ("additionalProperties", "propertyNames", "unevaluatedProperties")),
            *_values(schema, ("patternProperties",)),
        ]
        elements = _each(
            schema,
            ("additionalItems", "contains", "unevaluatedItems", *(() if is_tuple else ("items",))),
        )
        self.below = _schemas(fields), _schemas(elements)
        """The schemas that apply to every field of an object, and to every element of a list."""
        required = schema.get("required")
        self.cost = 1 + len(self.named) + (len(required) if isinstance(required, list) else 0)
        choices = schema.get("enum")
        constants = [*(choices if isinstance(choices, list) else ()), schema.get("const")]
        # Texts and whole numbers are looked up, and not compared one by one.
        parts = sum(_size(each) for each in constants if isinstance(each, float | dict | list))
        # However many choices there are, one value may be compared with them.
        self.cost += min(COMPARED_STEPS * parts, SCHEMA_STEPS_LIMIT // 2)
        self.compared = UNIQUE_STEPS if schema.get("uniqueItems") else 0
        """The steps for each element, in addition to those of the schemas that apply to it."""

    def parts(self) -> list[dict[str, Any]]:
        """Return all subschemas that this one applies directly."""
        return [*self.beside, *_schemas(self.named.values()), *self.below[0], *self.below[1]]


def _size(constant: Any) -> int:
    """How many parts a constant has."""
    size, level = 0, [constant]
    while level:
        size += len(level)
        level = [
            part
            for each in level
            if isinstance(each, dict | list)
            for part in (each.values() if isinstance(each, dict) else each)
        ]
    return size


def _schemas(found: Iterable[Any]) -> list[dict[str, Any]]:
    """Return the schemas that are objects, as opposed to `true` and `false`."""
    return [each for each in found if isinstance(each, dict)]


def _each(schema: Mapping[str, Any], keys: Iterable[str]) -> Iterator[Any]:
    for key in keys:
        if key in schema:
            found = schema[key]
            yield from found if isinstance(found, list) else [found]


def _values(schema: Mapping[str, Any], keys: Iterable[str]) -> Iterator[Any]:
    for key in keys:
        found = schema.get(key)
        yield from found.values() if isinstance(found, dict) else ()


class _References:
    """Resolves the references within one schema."""

    def __init__(self, root: Any) -> None:
        self._bases: dict[int, str] = {}
        self._places: dict[str, Any] = {"": root}
        self._dynamic: dict[str, list[Any]] = {}
        level: list[tuple[Any, str]] = [(root, "")]
        for _ in range(SCHEMA_DEPTH_LIMIT):
            below: list[tuple[Any, str]] = []
            for found, base in level:
                if isinstance(found, dict):
                    base = self._note(found, base)  # of all that is in it
                parts = found.values() if isinstance(found, dict) else found
                below += [(part, base) for part in parts if isinstance(part, dict | list)]
            level = below
        if level:
            raise ValueError(f"the schema is nested deeper than {SCHEMA_DEPTH_LIMIT} levels")

    def _note(self, schema: dict[str, Any], base: str) -> str:
        if isinstance(schema.get("$id"), str):
            base = urldefrag(urljoin(base, schema["$id"])).url
            self._places.setdefault(base, schema)
        self._bases[id(schema)] = base
        for key in ("$anchor", "$dynamicAnchor"):
            if isinstance(schema.get(key), str):
                self._places.setdefault(f"{base}#{schema[key]}", schema)
        if isinstance(schema.get("$dynamicAnchor"), str):
            self._dynamic.setdefault(schema["$dynamicAnchor"], []).append(schema)
        return base

    def of(self, schema: dict[str, Any]) -> list[Any]:
        """Return the schemas that a subschema refers to."""
        found = []
        for key in ("$ref", "$dynamicRef", "$recursiveRef"):
            reference = schema.get(key)
            if isinstance(reference, str):
                found.append(self._find(urljoin(self._bases[id(schema)], reference)))
                if key == "$dynamicRef":
                    found += self._dynamic.get(urldefrag(reference).fragment, [])
        return found

    def _find(self, target: str) -> Any:
        url, fragment = urldefrag(target)
        if url not in self._places:
            return _FOREIGN
        if fragment and not fragment.startswith("/"):
            return self._places.get(target, _FOREIGN)
        found = self._places[url]
        for step in unquote(fragment).split("/")[1:]:
            name = step.replace("~1", "/").replace("~0", "~")
            try:
                found = found[int(name) if isinstance(found, list) else name]
            except (KeyError, IndexError, ValueError, TypeError):
                return _FOREIGN
        return found


_FOREIGN: dict[str, Any] = {}


def steps_of(schema: Any) -> list[int]:
    """Return the most steps that validating one part of a value can take, for each depth.

    The last number also holds for all greater depths.

    Raises:
        ValueError: The schema is nested too deeply, or refers to itself in an endless loop.
    """
    if not isinstance(schema, dict):
        return [1]
    references = _References(schema)
    parts: dict[int, _Part] = {}
    todo = [schema]
    while todo:
        found = todo.pop()
        if id(found) not in parts:
            referred = [] if found is _FOREIGN else references.of(found)
            parts[id(found)] = part = _Part(found, referred)
            todo += part.parts()
    if id(_FOREIGN) in parts:
        parts[id(_FOREIGN)].cost = FOREIGN_STEPS
    try:
        order = list(
            TopologicalSorter(
                {key: map(id, part.beside) for key, part in parts.items()}
            ).static_order()
        )
    except CycleError:
        raise ValueError(
            "the schema refers to itself in a loop, so checking a value would never end"
        ) from None
    steps: dict[int, int] = {}
    for key in order:
        beside = sum(steps[id(each)] for each in parts[key].beside)
        steps[key] = min(TOO_MANY, parts[key].cost + beside)
    found_steps, sums = [steps[id(schema)]], 0
    while len(found_steps) <= DEPTH_LIMIT:
        below, made = _below(parts, order, steps, SUMS_LIMIT - sums)
        sums += made
        if sums >= SUMS_LIMIT:
            return [*found_steps, TOO_MANY]
        found_steps.append(below[id(schema)])
        if below == steps or not below[id(schema)]:
            break
        steps = below
    return found_steps


def _below(
    parts: dict[int, _Part], order: list[int], steps: dict[int, int], limit: int
) -> tuple[dict[int, int], int]:
    """Return each subschema's steps for a field or element one level deeper, and the sums made."""
    of_any: dict[int, tuple[int, int]] = {}
    of_named: dict[int, dict[Name, int]] = {}
    sums = 0
    for key in order:
        part = parts[key]
        beside = [id(each) for each in part.beside]
        fields, elements = (sum(steps[id(each)] for each in below) for below in part.below)
        any_field = min(TOO_MANY, fields + sum(of_any[each][0] for each in beside))
        elements += part.compared
        any_element = min(TOO_MANY, elements + sum(of_any[each][1] for each in beside))
        of_any[key] = any_field, any_element
        named = {
            name: (any_element if isinstance(name, int) else any_field)
            + (steps[id(schema)] if isinstance(schema, dict) else 1)
            for name, schema in part.named.items()
        }
        for each in beside:
            for name, more in of_named[each].items():
                is_element = isinstance(name, int)
                rest = named.get(name, any_element if is_element else any_field)
                named[name] = min(TOO_MANY, rest + more - of_any[each][is_element])
            sums += len(of_named[each])
        of_named[key] = named
        sums += 1 + len(beside) + len(named)
        if sums >= limit:
            break
    return {key: max(*any_, *of_named[key].values()) for key, any_ in of_any.items()}, sums
