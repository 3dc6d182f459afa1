"""Reads a function's annotations in the same way under every version of Python.

Since Python 3.14 they are evaluated when they are read, so they may name what only a type checker
imports. Such a name is treated as if it were in quotes.
"""

import functools
import inspect
import logging
import sys
import typing
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from types import SimpleNamespace
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])

_LAZY: dict[str, Any] = {}
if sys.version_info >= (3, 14):
    _LAZY["format"] = import_module("annotationlib").Format.FORWARDREF


def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    """Returns a function's annotations as they were written, without evaluating strings."""
    return inspect.get_annotations(function, **_LAZY)


def set_annotations(function: Any, types: dict[str, Any]) -> None:
    """Gives a function annotations that `functools.wraps` keeps."""
    if _LAZY:
        function.__annotate__ = lambda format: types
    else:
        function.__annotations__ = types


def wraps(function: Callable[..., Any]) -> Callable[[F], F]:
    """Like `functools.wraps`, which since 3.14 loses annotations that were assigned or changed."""

    def annotate(format: int) -> dict[str, Any]:
        options: dict[str, Any] = _LAZY | {"format": format}
        return inspect.get_annotations(function, **options)

    def decorate(wrapper: F) -> F:
        updated: Any = functools.update_wrapper(wrapper, function)
        if _LAZY:
            updated.__annotate__ = annotate
        return wrapper

    return decorate


def wraps_handler(function: Callable[..., Any]) -> Callable[[Any], Callable[..., Any]]:
    """`functools.wraps`, with a warning if that loses annotations which were assigned.

    They stay lost. With them, an unchanged program would declare other schemas than the stored
    ones, and replay its runs with inputs that are converted otherwise.
    """
    if getattr(function, "__annotate__", True) is None and annotations_of(function):
        logging.getLogger("mesh.agent").warning(
            "handler %s: since Python 3.14, a generator or an actor's handler loses what is "
            "assigned to __annotations__, so its values are not checked, converted or masked: set "
            "`handler.__annotate__ = lambda format: types`, and give the skill a new version",
            function.__name__,
        )
    return functools.wraps(function)


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Returns the parameters of a function's signature."""
    options = {f"annotation_{name}": value for name, value in _LAZY.items()}
    return list(inspect.signature(function, **options).parameters.values())


def hints_of(function: Callable[..., Any], names: dict[str, Any]) -> dict[str, Any]:
    """The evaluated annotations, which may also use these names.

    Raises:
        NameError: They use another name that is not defined.
    """
    try:
        return typing.get_type_hints(function, localns=names, include_extras=True)
    except NameError:
        if not _LAZY:
            raise
    quoted = SimpleNamespace(__annotations__=annotations_of(function), __wrapped__=function)
    return typing.get_type_hints(quoted, localns=names, include_extras=True)


class Unresolved(Exception):
    """An annotation cannot be evaluated."""


def function_behind(call: Any) -> Any:
    """Returns the function whose annotations describe a partial, a wrapper or a callable object."""
    call = inspect.unwrap(getattr(call, "__func__", call))
    if isinstance(call, functools.partial):
        return function_behind(call.func)
    if inspect.isroutine(call) or not callable(call):
        return call
    return inspect.unwrap(type(call).__call__)


def hint_of(function: Any, name: str) -> Any:
    """Evaluates one annotation, even if the others cannot be evaluated. A missing one is `Any`.

    Raises:
        Unresolved: It fails, even with the variables that the function has captured.
    """
    if not inspect.isfunction(function) or name not in (written := annotations_of(function)):
        return Any
    names = {each.__name__: each for each in getattr(function, "__type_params__", ())}
    for free, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It has no value yet.
            names[free] = cell.cell_contents
    alone = SimpleNamespace(__annotations__={name: written[name]}, __wrapped__=function)
    try:
        return typing.get_type_hints(alone, localns=names, include_extras=True)[name]
    except Exception as error:  # noqa: BLE001  # An annotation may be any expression.
        raise Unresolved(f"{type(error).__name__}: {error}") from None
