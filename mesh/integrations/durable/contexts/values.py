"""Writes the values that were put into a context as plain data, and rebuilds them exactly.

An object that was in the context already is written as its path, so aliases stay aliases. Records
come from peers, so reading imports nothing and calls no constructor of the application.
"""

import datetime
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import msgspec

from mesh.integrations.durable.attributes import (
    attributes_of,
    loaded_class,
    read_value,
    slots_of,
    write_scalar,
)
from mesh.integrations.durable.contexts import arrays
from mesh.integrations.durable.contexts.objects import PLAIN, UNRECORDED, Objects, unrecorded_of

Path = tuple[str, ...]
"""The name of a context, and then steps such as ``.seats``, ``[0]`` and ``['Ada']``."""
DEPTH_LIMIT = 32

_MAPPINGS = {kind.__name__: kind for kind in (dict, OrderedDict, Counter)}
_FACTORIES = {kind.__name__: kind for kind in (list, set, dict, int, float, str)}


class Unrecordable(Exception):
    """A value cannot be rebuilt in another process. The message describes it."""


class Writer:
    """Writes the values of one change. `paths` has the objects that were there before, by id."""

    def __init__(self, objects: Objects, paths: Mapping[int, Path]) -> None:
        self._objects, self._paths = objects, paths
        self.numbers: dict[int, int] = {}
        self._alive: list[Any] = []  # The id of a freed object could be used again.

    def write(self, value: Any, depth: int = 0) -> Any:
        """Returns a value as plain data, or raises `Unrecordable`."""
        if (scalar := scalar_of(value)) is not None:
            return scalar
        if depth > DEPTH_LIMIT:
            raise Unrecordable(f"a value that is nested more than {DEPTH_LIMIT} levels deep")
        if type(value) in (tuple, frozenset):
            return [type(value).__name__, [self.write(each, depth + 1) for each in value]]
        if id(value) in self._paths:
            return ["at", *self._paths[id(value)]]
        if id(value) in self._objects.shared:
            return ["variable", *self._objects.name_of(value)]
        if id(value) in self.numbers:
            return ["again", self.numbers[id(value)]]
        return self._new(value, lambda each: self.write(each, depth + 1))

    def _new(self, value: Any, write: Callable[[Any], Any]) -> Any:
        kind = type(value)
        if issubclass(kind, Enum):
            return ["member", _name_of(kind), write(value.value)]
        if issubclass(kind, tuple) and hasattr(kind, "_fields"):
            return ["named tuple", _name_of(kind), [*map(write, value)]]
        self.numbers[id(value)] = len(self.numbers)
        self._alive.append(value)
        if kind in (list, set, deque):
            return [kind.__name__, [*map(write, tuple(value))], getattr(value, "maxlen", None)]
        has_factory = kind is defaultdict and value.default_factory in _FACTORIES.values()
        if has_factory or kind in _MAPPINGS.values():
            pairs = [[write(key), write(each)] for key, each in dict(value).items()]
            if has_factory:
                return ["defaultdict", value.default_factory.__name__, pairs]
            return ["mapping", kind.__name__, pairs]
        if self._objects.has_arrays and (parts := arrays.parts_of(value)):
            return ["array", write(parts)]
        _blank(self._objects, kind)
        return ["instance", _name_of(kind), [[n, write(each)] for n, each in _recorded(value)]]


class Reader:
    """Rebuilds the values of one change, in the order in which they were written."""

    def __init__(self, objects: Objects, find: Callable[[Sequence[str]], Any]) -> None:
        self._objects, self._find = objects, find
        self._made: list[Any] = []

    def read(self, record: Any) -> Any:
        """Rebuilds a value. A malformed record may raise any exception."""
        match record:
            case ["plain" | "bytes" | "timedelta" | "text", *_]:
                return read_value(record)
            case ["long", digits]:
                return int(digits, 16)
            case ["zoned", text, zone]:
                return datetime.datetime.fromisoformat(text).astimezone(ZoneInfo(zone))
            case ["at", *path]:
                return self._find(path)
            case ["variable", module, name]:
                return self._objects.variable(module, name)
            case ["again", number]:
                return self._made[number]
            case ["tuple" | "frozenset" as name, items]:
                return (tuple if name == "tuple" else frozenset)(map(self.read, items))
            case ["member", name, value] if issubclass(kind := loaded_class(*name), Enum):
                return kind(self.read(value))
            case ["named tuple", name, items]:
                return tuple.__new__(loaded_class(*name), map(self.read, items))
        return self._mutable(record)

    def _mutable(self, record: Any) -> Any:
        value: Any
        match record:
            case ["list" | "deque" as name, items, limit]:
                self._made.append(value := [] if name == "list" else deque(maxlen=limit))
                value.extend(map(self.read, items))
            case ["set", items, _]:
                self._made.append(value := set())
                value.update(map(self.read, items))
            case ["mapping" | "defaultdict" as tag, name, pairs]:
                value = _MAPPINGS[name]() if tag == "mapping" else defaultdict(_FACTORIES[name])
                self._made.append(value)
                for key, each in ([*map(self.read, pair)] for pair in pairs):
                    value[key] = each
            case ["array", parts]:
                number = len(self._made)
                self._made.append(None)
                value = self._made[number] = arrays.built(self.read(parts))
            case ["instance", name, attributes]:
                self._made.append(value := _blank(self._objects, loaded_class(*name)))
                for attribute, each in attributes:
                    set_attribute(value, attribute, self.read(each))
            case _:
                raise ValueError("the record holds a value of an unknown kind")
        return value


def scalar_of(value: Any) -> list[Any] | None:
    """Returns an immutable value without parts as plain data, or None for any other value."""
    kind = type(value)
    if kind is int and abs(value) >= 2**63:
        return ["long", hex(value)]
    if kind is datetime.datetime and isinstance(value.tzinfo, ZoneInfo):
        return ["zoned", value.isoformat(), value.tzinfo.key]
    return ["plain", value] if kind in PLAIN and kind is not bytes else write_scalar(value)


def set_attribute(target: Any, name: str, value: Any) -> None:
    """Stores an attribute without running setters or validators, which ran the first time."""
    if slot := slots_of(target).get(name):
        slot.__set__(target, value)
    else:
        vars(target)[name] = value


def _recorded(value: Any) -> Iterator[tuple[str, Any]]:
    """Yields the attributes of a new object. Those that its class lists come back empty."""
    listed = getattr(type(value), UNRECORDED, ())

    def kept(name: str, each: Any) -> Any:
        if name not in listed:
            return each
        return type(each)() if type(each) in (dict, list, set) else None

    for name, each in attributes_of(value):
        if name == "__pydantic_private__" and each and listed:
            yield name, {key: kept(key, part) for key, part in each.items()}
        elif name in listed or name not in unrecorded_of(value):
            yield name, kept(name, each)


def _blank(objects: Objects, kind: Any) -> Any:
    """Makes an instance without running any code of its class."""
    try:
        if objects.is_data(kind) and not hasattr(kind, "__del__"):
            if issubclass(kind, msgspec.Struct) and not hasattr(kind, "__post_init__"):
                return kind(**dict.fromkeys(kind.__struct_fields__))
            return SimpleNamespace() if kind is SimpleNamespace else object.__new__(kind)
    except TypeError:  # A base class is written in C.
        pass
    raise Unrecordable(f"a {kind.__module__}.{kind.__qualname__}")


def _name_of(kind: type) -> list[str]:
    name = [kind.__module__, kind.__qualname__]
    try:
        if loaded_class(*name) is kind:
            return name
    except KeyError:
        pass
    raise Unrecordable(f"a {kind.__name__}, whose class is not defined at the top of a module")
