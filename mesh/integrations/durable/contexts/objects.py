"""Decides which objects belong to a run's context, and reads what is in them.

Containers, data classes and the application's own objects belong to it. A library's *services*,
such as clients and locks, stand for the outside world, and so do the values of module variables.
"""

import copy
import gc
import os
import re
import sys
import sysconfig
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from enum import Enum
from functools import cached_property, lru_cache
from inspect import iscoroutinefunction
from pathlib import Path
from threading import Thread, local
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, cast

import msgspec

from mesh.integrations.durable.attributes import attributes_of
from mesh.packages import shared_names

UNRECORDED = "__mesh_unrecorded__"
"""The class attribute that lists the attributes which a replay need not restore."""
PLAIN = frozenset({type(None), bool, int, float, str, bytes})
CONTAINERS = (dict, list, tuple, set, deque)
Content = dict[Any, Any] | list[Any]
LASTING_LIMIT = 100_000
"""How many objects are searched below the module variables."""

_FIELDS = ("__dataclass_fields__", "__pydantic_fields__", "__attrs_attrs__", "__struct_fields__")
_HOLDERS = (SimpleNamespace, UserDict, UserList, ChainMap)
_MODEL_PARTS = ("__pydantic_extra__", "__pydantic_fields_set__")
_SERVICE_METHODS = frozenset({"__aenter__", "__enter__", "acquire", "close", "connect"})
_SERVICE_NAME = re.compile(r"(Cache|Client|Credentials?|Limiter|Logger|Mock|Pool|Tracer)$")
_CACHED_FUNCTION = type(lru_cache(print))
_STANDARD_LIBRARY = sysconfig.get_path("stdlib")
_OUR_FOLDERS = tuple(f"{Path(__file__).parents[4] / name}{os.sep}" for name in shared_names.NAMES)
"""Those of our other packages. In a checkout, nothing else tells them from the application's."""


class Objects:
    """Tells the application's objects from those of libraries.

    Attributes:
        shared: the module of each module variable, by the id of its value.
        has_arrays: whether arrays and data frames may be written.
        is_left_out: says whether an object is only referred to, and its changes are ignored.
    """

    def __init__(self, handler_module: str, *, has_arrays: bool = False) -> None:
        self.has_arrays = has_arrays
        self.is_left_out: Callable[[Any], bool] = lambda _: False
        self._opaque: tuple[type, ...] = ()
        self._has_private_parts = False
        self._package = handler_module.partition(".")[0]
        self._namespaces = dict(_namespaces_of(_own_modules(self._package, tuple(sys.modules))))
        # Each attempt does this for the whole application, so it makes no container for a variable.
        self.shared = {
            id(value): module
            for module, variables in self._namespaces.items()
            for name, value in variables.items()
            if type(value) not in PLAIN and not name.startswith("__")
        }
        self._is_data: dict[type, bool] = {}

    def without(self, is_left_out: Callable[[Any], bool]) -> "Objects":
        """Returns the same rules, except that some objects are left out."""
        objects = copy.copy(self)
        objects.is_left_out = is_left_out
        return objects

    def of_arguments(
        self, is_left_out: Callable[[Any], bool], opaque: tuple[type, ...]
    ) -> "Objects":
        """Returns the rules for a callback's arguments and result, which never copy `opaque`.

        A copy of an argument shares that argument's private parts, so they count too. A container
        in a module variable counts by its items, which may be others by the time of a replay.
        """
        objects = self.without(is_left_out)
        vars(objects).update(_opaque=opaque, _has_private_parts=True, shared=self._shared_objects)
        return objects

    @cached_property
    def _shared_objects(self) -> dict[int, str]:
        containers = {
            id(value)
            for variables in self._namespaces.values()
            for value in variables.values()
            if type(value) in CONTAINERS
        }
        return {key: module for key, module in self.shared.items() if key not in containers}

    def name_of(self, value: Any) -> tuple[str, str]:
        """Returns the module and the name of the last variable that holds a `shared` value."""
        module = self.shared[id(value)]
        names = [name for name, each in self._variables_of(module).items() if each is value]
        return module, names[-1]

    def _variables_of(self, module: str) -> dict[str, Any]:
        return {
            name: value
            for name, value in self._namespaces.get(module, {}).items()
            if type(value) not in PLAIN and not name.startswith("__")
        }

    def variable(self, module: str, name: str) -> Any:
        """Returns the value of one of the application's module variables."""
        if name not in (variables := self._variables_of(module)):
            raise KeyError((module, name))
        return variables[name]

    def lasting(self, contexts: Iterable[Any]) -> dict[int, Any]:
        """Returns by id what module variables, classes and cached functions keep for all runs.

        A handler may enter its new context in a registry, so `contexts` do not count there.
        """
        found, own = dict[int, Any](), {*map(id, contexts)}
        queue = deque(it for each in self._namespaces for it in self._variables_of(each).values())
        while queue and len(found) < LASTING_LIMIT:
            if id(value := queue.popleft()) in found:
                continue
            found[id(value)] = value
            if type(value) is _CACHED_FUNCTION:
                for each in gc.get_referents(value):
                    queue += [*each.values()] if type(each) is dict else [each]
                continue
            is_class = issubclass(type(value), type) and self.is_own(value.__module__)
            content = dict(vars(value)) if is_class else self.content_of(value) or []
            parts = content.values() if isinstance(content, dict) else content
            queue += (each for each in parts if type(each) not in PLAIN and id(each) not in own)
        return found

    def is_data(self, kind: type) -> bool:
        """Returns whether the attributes of a class's instances are part of a context."""
        if kind not in self._is_data:
            bases = (each for each in kind.__mro__[:-1] if each.__module__ not in ("abc", "typing"))
            self._is_data[kind] = not issubclass(kind, Enum | type) and (
                issubclass(kind, _HOLDERS)
                or any(hasattr(kind, name) for name in _FIELDS)
                or (self.is_own(kind.__module__) and all(map(self._adds_only_data, bases)))
            )
        return self._is_data[kind] and not issubclass(kind, self._opaque)

    def content_of(self, value: Any) -> Content | None:
        """Returns a shallow copy of an object's items or attributes, or None if it is opaque."""
        kind = type(value)
        if issubclass(kind, dict):
            return dict(value)
        if issubclass(kind, list | tuple | deque):
            return list(value)
        if issubclass(kind, set):
            return dict.fromkeys(value)
        if not self.is_data(kind):
            return None
        has_caches = not (
            self._has_private_parts or self.is_own(kind.__module__) or kind in _HOLDERS
        )
        left_out = unrecorded_of(value)
        return {
            name: each
            for name, each in attributes_of(value)
            if name not in left_out
            if not (has_caches and name.startswith("_") and name not in _MODEL_PARTS)
        }

    def _adds_only_data(self, base: type) -> bool:
        # A subclass of a library's client has that client's connections among its attributes.
        return self.is_own(base.__module__) or not {"__init__", "__new__"} & vars(base).keys()

    def is_own(self, module: str) -> bool:
        """Returns whether a module is the application's, and not a library's."""
        return _is_own(self._package, module)


def _is_own(handler_package: str, module: str) -> bool:
    package = module.partition(".")[0]
    return package != "mesh" and (package == handler_package or not _is_installed(package))


@lru_cache(maxsize=8)
def _own_modules(handler_package: str, modules: tuple[str, ...]) -> tuple[str, ...]:
    """The frameworks import thousands of modules, which seldom change between two attempts."""
    return tuple(each for each in modules if _is_own(handler_package, each))


def _namespaces_of(modules: Iterable[str]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the name of each module that is not ours, with a copy of its variables."""
    for module in modules:
        variables = getattr(sys.modules.get(module), "__dict__", {})
        if not str(variables.get("__file__")).startswith(_OUR_FOLDERS):
            yield module, variables.copy()


def is_service(value: Any) -> bool:
    """Returns whether a library's object looks like a client, a lock or code, and not like data."""
    return _is_service(cast(Hashable, type(value)))


@lru_cache(maxsize=1024)
def _is_service(kind: type) -> bool:
    return issubclass(kind, type | FunctionType | ModuleType | Thread | local) or any(
        base.__module__.startswith("mesh.")
        or _SERVICE_NAME.search(base.__name__)
        or not _SERVICE_METHODS.isdisjoint(vars(base))
        or any(type(it) is FunctionType and iscoroutinefunction(it) for it in vars(base).values())
        for base in kind.__mro__
    )


def unrecorded_of(value: Any) -> set[str]:
    """Returns the attributes of an object that a replay need not restore."""
    return _unrecorded(cast(Hashable, type(value)))


def is_hidden_from_gc(value: Any) -> bool:
    """Returns whether `gc.get_referents` leaves out an object's attributes."""
    return issubclass(type(value), msgspec.Struct) and not value.__struct_config__.gc


@lru_cache(maxsize=1024)
def _unrecorded(kind: type) -> set[str]:
    members = (pair for base in kind.__mro__ for pair in vars(base).items())
    cached = (name for name, each in members if isinstance(each, cached_property))
    return {*cached, *getattr(kind, UNRECORDED, ())}


@lru_cache(maxsize=4096)
def _is_installed(package: str) -> bool:
    names = getattr(sys.modules.get(package), "__dict__", {})
    path = names.get("__file__") or next(iter(names.get("__path__") or ()), "")
    if not path:
        return package != "__main__"
    if path.startswith(_STANDARD_LIBRARY) or "site-packages" in path or "dist-packages" in path:
        return True
    # `pip install --target` puts libraries anywhere, even beside the application.
    records = Path(path.removesuffix("__init__.py")).parent.glob("*.dist-info/RECORD")
    starts = (f"{package}/".encode(), f"{package}.py,".encode())
    return any(line.startswith(starts) for each in records for line in each.read_bytes().split())
