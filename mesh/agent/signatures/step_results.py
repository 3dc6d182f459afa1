"""Finds the type that a step's function declares, and whether it leaves parts of a value open."""

import inspect
import typing
from collections.abc import Callable, Collection
from functools import lru_cache, partial
from typing import Any, NamedTuple

import msgspec

from mesh.agent.signatures.outputs import Output, compile_output
from mesh.agent.signatures.signature import result_of, returned
from mesh.local.values.annotations import Unresolved, annotations_of, function_behind, hint_of
from mesh.local.values.shapes import Shape

FUNCTIONS_REMEMBERED = 256
PLAIN = compile_output(Any, is_step=True)


class StepResult(NamedTuple):
    """How the value of a step is encoded and decoded.

    Attributes:
        shape: That of its declared type, or None if that leaves no part open, or is `Any`.
        unresolved: Why its annotation cannot be used, or "".
        is_lenient: A value that does not fit travels as `PLAIN` data, because the annotation was
            not found by `typing.get_type_hints`.
    """

    output: Output
    shape: Shape | None
    unresolved: str = ""
    is_lenient: bool = False


def returned_by(function: Callable[..., Any], resolves_all: bool = True) -> StepResult:
    """Returns how a callable's value is encoded. `resolves_all` is `Rule.RETURN_TYPES`.

    Raises:
        TypeError: A function declares a type that cannot travel.
    """
    while isinstance(function, partial):
        function = function.func
    find = _result if inspect.isroutine(function) else _result.__wrapped__  # It may have no hash.
    return find(function, resolves_all)


@lru_cache(FUNCTIONS_REMEMBERED)
def _result(function: Callable[..., Any], resolves_all: bool) -> StepResult:
    try:
        hint = typing.get_type_hints(function, include_extras=True)["return"]
    except Exception:  # noqa: BLE001  # Annotations are code. The return type is tried by itself.
        return _by_itself(function_behind(function)) if resolves_all else _compiled(function, Any)
    try:
        return _compiled(function, hint, is_stated=True)
    except TypeError as error:
        name = getattr(function, "__name__", repr(function))
        raise TypeError(f"the return type of the step {name} cannot be stored: {error}") from None


@lru_cache(FUNCTIONS_REMEMBERED)
def _by_itself(function: Callable[..., Any]) -> StepResult:
    try:
        hint = hint_of(function, "return")
        is_stated = inspect.isfunction(function) and "return" in annotations_of(function)
        output, shape, *_ = _compiled(function, hint, is_stated=is_stated)
    except (Unresolved, NameError, TypeError, ValueError) as error:
        return _compiled(function, Any)._replace(unresolved=str(error))
    if hint is Any:
        return StepResult(output, shape)

    def read(plain: Any) -> Any:
        try:
            return output.read(plain)
        except (TypeError, ValueError, msgspec.ValidationError):
            return plain

    return StepResult(output._replace(read=read), shape, is_lenient=True)


def _compiled(function: Callable[..., Any], hint: Any, *, is_stated: bool = False) -> StepResult:
    is_stream = inspect.isasyncgenfunction(inspect.unwrap(function))
    is_any = hint is Any or (is_stream and typing.get_args(hint)[:1] == (Any,))
    hint = returned(result_of(hint) if is_stream else hint)
    output, shape = compile_output(hint, is_step=True), Shape([hint])
    if is_stated and is_any:
        return StepResult(output, None)
    is_open = any(
        kind is object or (issubclass(kind, Collection) and kind is not str and not arguments)
        for each in shape.within()
        for kind, arguments in each.options
    )
    return StepResult(output, shape if is_open else None)


def shape_of_result(handler: Callable[..., Any]) -> Shape:
    """Returns the shape of a handler's return type."""
    try:
        return Shape([returned(result_of(hint_of(function_behind(handler), "return")))])
    except Unresolved:
        return Shape([Any])
