"""Lets a step match its record although a type in its arguments has gained optional fields.

A record has only a digest, which covers the fields that the type had then. So where two digests
differ, a replay leaves out fields that have their default value, until the recorded digest comes
out. This needs nothing stored, so it works for the histories of every release.

Most differences have another cause, such as a timestamp, and then the search finds nothing. So it
is thorough only where the run would otherwise stop, and brief where it would only get a warning.
"""

import copy
import dataclasses
import json
import sys
from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from itertools import chain, combinations
from typing import Any, NamedTuple

import msgspec

from mesh.local.ipc.value_encoding import SHARED, made_plain
from mesh.local.requests.board_requests import Edit

Field = tuple[object, str]
"""A class or a schema's title, and the name of one of its fields."""
_STRICT: Field = (None, "strict")
VALUE_BYTES = 512
"""A larger value counts as one for each so many bytes, because every try encodes it again."""
DEPTH_LIMIT = 32
_EMPTY = (list, dict, set, frozenset, tuple)
"""The default factories that are sure to give the same value each time."""


class Effort(NamedTuple):
    """The limits of a search.

    Attributes:
        tries: How many sets of fields are left out for one digest.
        work: How many values an attempt looks at in them. After that, only known sets are tried.
    """

    tries: int
    work: int


THOROUGH, BRIEF = Effort(4096, 1_000_000), Effort(128, 5_000)


class Schema(bytes):
    """The encoded JSON Schema of a type, among the values of a digest."""


@dataclasses.dataclass(frozen=True, slots=True)
class Digested:
    """The values that a digest was made of, and how. It takes no part in comparisons."""

    values: Any = dataclasses.field(compare=False, repr=False)
    digest: Callable[[Any], str] = dataclasses.field(compare=False, repr=False)


class NewFields:
    """Searches for the fields that types have gained since the steps of one run were recorded."""

    def __init__(self) -> None:
        self._known: list[frozenset[Field]] = []
        self._work = dict.fromkeys((THOROUGH, BRIEF), 0)

    def explain(self, digested: Digested, recorded: str, effort: Effort) -> bool:
        """Return whether some values give a recorded digest once new fields are left out."""
        with suppress(Exception):  # Whatever the code of the values' author does.
            walk = _Walk(frozenset())
            walk.copy_of(digested.values)
            optional = [field for field, is_default in walk.fields.items() if is_default]
            known = [each for each in self._known if each.issubset(optional)]
            for number, fields in enumerate(chain(known, _sets_of(optional)), -len(known)):
                if number >= 0:
                    self._work[effort] += walk.count
                    if number >= effort.tries or self._work[effort] > effort.work:
                        break
                if digested.digest(_Walk(fields).copy_of(digested.values)) == recorded:
                    self._known += [fields] * (number >= 0)
                    return True
        return False


def _sets_of(fields: list[Field]) -> Iterator[frozenset[Field]]:
    """Yield the likely sets first: neighbouring fields, and then any others, the fewest first."""
    sizes = range(1, len(fields) + 1)
    for size in sizes:
        for start in reversed(range(len(fields) - size + 1)):
            yield frozenset(fields[start : start + size])
    for size in sizes[1:]:
        yield from map(frozenset, combinations(fields, size))


class _Walk:
    """Copies a value without some fields, and lists the optional fields that it meets.

    Attributes:
        fields: whether each optional field had its default value wherever it came up.
        count: how many values it has looked at.
    """

    def __init__(self, omitted: Set[Field]) -> None:
        self._omitted = omitted
        self.fields: dict[Field, bool] = {}
        self.count = 0

    def copy_of(self, value: Any, depth: int = 0) -> Any:
        self.count += 1
        if depth > DEPTH_LIMIT:
            raise RecursionError
        if isinstance(value, Schema):
            schema = self._schema(json.loads(value))
            return Schema(json.dumps(schema, separators=(",", ":")).encode())
        if isinstance(value, Edit):
            return value | {"value": made_plain(self.copy_of(value.given, depth + 1), SHARED)}
        if isinstance(value, dict) and value.get("type") == "json_schema":
            return self._response_format(value)
        if isinstance(value, dict):
            return {key: self.copy_of(each, depth + 1) for key, each in value.items()}
        if isinstance(value, list | tuple):
            return [self.copy_of(each, depth + 1) for each in value]
        if (defaults := _defaults_of(type(value))) is not None:
            return self._record(value, defaults, depth)
        self.count += sys.getsizeof(value, 0) // VALUE_BYTES
        return value

    def _record(self, record: Any, defaults: dict[str, Any], depth: int) -> Any:
        result = copy.copy(record)
        is_struct = isinstance(record, msgspec.Struct)
        assign = msgspec.structs.force_setattr if is_struct else object.__setattr__
        for name, default in defaults.items():
            field: Field = (type(record), name)
            value = getattr(record, name)
            if default is not msgspec.NODEFAULT:
                is_default = type(value) is type(default) and bool(value == default)
                self.fields[field] = self.fields.get(field, True) and is_default
            if field not in self._omitted:
                assign(result, name, self.copy_of(value, depth + 1))
            elif hasattr(type(record), "model_fields"):
                del vars(result)[name]
            else:
                assign(result, name, msgspec.UNSET)  # The encoder leaves such a field out.
        return result

    def _response_format(self, value: dict[str, Any]) -> Any:
        """Copy the format of a model's answer, which its first optional field makes not strict."""
        result = self._schema(value)
        if (described := result.get("json_schema", {})).get("strict") is False:
            self.fields[_STRICT] = True
            described["strict"] = _STRICT in self._omitted
        return result

    def _schema(self, schema: Any) -> Any:
        self.count += 1
        if isinstance(schema, list):
            return list(map(self._schema, schema))
        if not isinstance(schema, dict):
            return schema
        result = {key: self._schema(each) for key, each in schema.items()}
        if result.get("type") == "object" and isinstance(result.get("properties"), dict):
            for name in tuple(result["properties"]):
                if name not in result.get("required", ()):
                    self.fields[field := (str(result.get("title")), name)] = True
                    if field in self._omitted:
                        del result["properties"][name]
        return result


def _defaults_of(kind: Any) -> dict[str, Any] | None:
    """Return the default or `NODEFAULT` for each field of a record's class, or None for others."""
    fields: Any
    if hasattr(kind, "model_fields"):
        return {
            name: msgspec.NODEFAULT if each.is_required() else _default_of(each)
            for name, each in kind.model_fields.items()
        }
    if issubclass(kind, msgspec.Struct):
        fields = msgspec.structs.fields(kind)
    elif dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
    else:
        return None
    return {each.name: _default_of(each) for each in fields}


def _default_of(field: Any) -> Any:
    factory = field.default_factory
    if factory not in (None, dataclasses.MISSING, msgspec.NODEFAULT):
        return factory() if factory in _EMPTY else msgspec.NODEFAULT
    return msgspec.NODEFAULT if field.default is dataclasses.MISSING else field.default
