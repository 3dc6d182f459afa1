"""Comes between a framework and the callbacks in its fields, or in its classes' subclasses.

Frameworks call these from many places, and programs create them before or after importing the
integration. So the classes are changed, and the program's objects stay as they are.
"""

import inspect
import sys
from collections.abc import Callable, Iterable
from functools import wraps
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakValueDictionary

from mesh.integrations.durable.callbacks.functions import is_of_framework
from mesh.integrations.durable.callbacks.recording import is_recording
from mesh.packages.patching import Function

Route = Callable[[Any, str, Function, tuple[Any, ...], dict[str, Any]], Any]
"""Makes a call, given the callback's owner, its name there, the callback and its arguments."""
_ORIGINAL = "__mesh_callback__"
_ABSENT: Any = object()


def routed(route: Route, owner: Any, name: str, callback: Any) -> Any:
    """Returns a stand-in that calls a callback through `route` wherever callbacks are recorded."""
    if not callable(callback) or _original(callback) is not callback:
        return callback

    @wraps(callback)
    def call(*given: Any, **named: Any) -> Any:
        if is_recording():
            return route(owner, name, callback, given, named)
        return callback(*given, **named)

    vars(call)[_ORIGINAL] = call, callback
    return call


def _original(value: Any) -> Any:
    # `wraps` copies the attribute to other functions.
    stand_in, callback = getattr(value, "__dict__", {}).get(_ORIGINAL, (_ABSENT, None))
    return callback if stand_in is value else value


class Field:
    """A field that gives its framework a stand-in inside a workflow, and anyone else its value."""

    def __init__(self, kind: type, name: str, stand_in: Callable[[Any, str, Any], Any]) -> None:
        """Replaces a class's field. `stand_in` is given the owner, the name and the value."""
        self._name, self._stand_in = name, stand_in
        self._package = f"{kind.__module__.partition('.')[0]}."
        self._default = getattr(kind, name, _ABSENT)
        # The Agents SDK checks by identity that a callback has not changed since an approval.
        self._given: WeakValueDictionary[tuple[int, int], Any] = WeakValueDictionary()
        setattr(kind, name, self)

    def __get__(self, owner: Any, kind: type | None = None) -> Any:
        value = self._default if owner is None else vars(owner).get(self._name, self._default)
        if value is _ABSENT:
            raise AttributeError(self._name)
        if owner is None or value is None or isinstance(value, bool | str) or not is_recording():
            return value
        reader = sys._getframe(1).f_globals.get("__name__", "")  # noqa: SLF001
        if not reader.startswith(self._package):
            return value
        if (given := self._given.get(key := (id(owner), id(value)))) is None:
            given = self._stand_in(owner, self._name, value)
            if given is not value:
                self._given[key] = given
        return given

    def __set__(self, owner: Any, value: Any) -> None:
        vars(owner)[self._name] = _original(value)

    def __delete__(self, owner: Any) -> None:
        del vars(owner)[self._name]


def route_overrides(base: Any, names: Iterable[str], route: Route) -> None:
    """Routes the async methods that an application's present and future subclasses override."""
    methods, inherited = tuple(names), vars(base).get("__init_subclass__")

    def visit(kind: type) -> None:
        for name in methods:
            method = inspect.getattr_static(kind, name, None)
            if isinstance(method, FunctionType) and not is_of_framework(method):
                setattr(kind, name, _routed_method(route, name, method))
        subclasses: list[type] = type.__subclasses__(kind)
        for each in subclasses:
            visit(each)

    def init_subclass(kind: Any, /, **options: Any) -> None:
        if inherited is None:
            super(base, kind).__init_subclass__(**options)
        else:
            inherited.__func__(kind, **options)
        visit(kind)

    base.__init_subclass__ = classmethod(init_subclass)
    visit(base)


def _routed_method(route: Route, name: str, method: FunctionType) -> Function:
    @wraps(method)
    async def call(owner: Any, /, *given: Any, **named: Any) -> Any:
        # A call through `super()` is part of the call of the method that overrides this one.
        if is_recording() and getattr(type(owner), name, None) is call:
            return await route(owner, name, MethodType(method, owner), given, named)
        return await method(owner, *given, **named)

    return call
