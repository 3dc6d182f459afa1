"""What the code of a workflow tells about its undo steps, before any of them runs."""

import dis
import inspect
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import islice, pairwise
from types import CodeType, FunctionType, ModuleType
from typing import Any

FUNCTIONS_LIMIT = 512
"""Functions that are searched for a mention of `compensate`."""
UNDOING = ("call", "map", "publish", "send", "step")
"""The methods of a context that may be registered as undo steps."""
_STEPS = (
    *UNDOING,
    "ask",
    "receive",
    "submit",
    "stream",
    "gather",
    "first",
    "compensate",
    "memory",
    "close_mailbox",
)


def check_undo(function: Callable[..., Any], arguments: Sequence[Any], context: type) -> None:
    """Refuse an undo function that would fail when it is due, because it takes steps itself.

    Raises:
        TypeError: it is a method of a `context`, or uses one that it is given or has captured.
    """
    while isinstance(function, partial):
        arguments = (*function.args, *function.keywords.values(), *arguments)
        function = function.func
    used = ""
    if isinstance(getattr(function, "__self__", None), context):
        used = function.__name__ if function.__name__ in _STEPS else ""
    elif isinstance(function, FunctionType):
        code = function.__code__
        cells = zip(code.co_freevars, function.__closure__ or (), strict=True)
        names = set()
        for name, cell in cells:
            with suppress(ValueError):  # It has no value yet.
                names |= {name} if isinstance(cell.cell_contents, context) else set()
        given = zip(code.co_varnames, arguments, strict=False)
        names |= {name for name, value in given if isinstance(value, context)}
        pairs = pairwise(dis.get_instructions(code)) if names else ()
        uses = (then.argval for first, then in pairs if first.argval in tuple(names))
        used = next((each for each in uses if each in _STEPS), "")
    if used:
        example = 'memory.set, "seat", seat' if used == "memory" else 'call, "unbook", seat=seat'
        raise TypeError(
            f"an undo function runs as a step, so it cannot use ctx.{used}: register each step by "
            f"itself, as in `ctx.compensate(ctx.{example})`"
        )


@lru_cache(FUNCTIONS_LIMIT)
def may_compensate(handler: Callable[..., Any]) -> bool:
    """Whether a handler, or a function or method that it names, mentions `compensate`.

    Such a workflow announces undo steps before its first step, so that a cancel between a step and
    the registration of its undo step still finds that. Any other does when it registers one.
    """
    functions: list[Any] = [inspect.unwrap(handler)]
    attributes = _Attributes()
    for function in functions:
        if not isinstance(function, FunctionType) or len(functions) > FUNCTIONS_LIMIT:
            continue
        codes = list(_codes_in(function.__code__))
        names = {name for code in codes for name in code.co_names}
        if "compensate" in names and any(map(_registers, codes)):
            return True
        named = [function.__globals__.get(name) for name in sorted(names)]
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # It has no value yet.
                named.append(cell.cell_contents)
        tables: list[Any] = [
            each.values() if type(each) is dict else each
            for each in named
            if type(each) in (dict, list, tuple)
        ]
        named += [each for table in tables for each in tuple(islice(table, FUNCTIONS_LIMIT))]
        for each in named:
            attributes.add(each if isinstance(each, type | ModuleType) else type(each))
        named += attributes.find(names)
        found = dict.fromkeys(each for each in named if isinstance(each, FunctionType))
        functions += [each for each in found if each not in functions]
    return False


class _Attributes:
    """The attributes of the classes and modules that a search has met, indexed by name."""

    def __init__(self) -> None:
        self._owners: set[type | ModuleType] = set()
        self._by_name: dict[str, list[tuple[int, str, object]]] = {}

    def add(self, owner: type | ModuleType) -> None:
        if owner not in self._owners:
            self._owners.add(owner)
            for name, value in vars(owner).copy().items():
                self._by_name.setdefault(name, []).append((len(self._owners), name, value))

    def find(self, names: set[str]) -> list[object]:
        """Return the values in a fixed order, because the search stops at `FUNCTIONS_LIMIT`."""
        found = sorted(entry for name in names for entry in self._by_name.get(name, ()))
        return [value for _, _, value in found]


def _registers(code: CodeType) -> bool:
    """Whether code takes `compensate` of what may be a context, not a function of its own."""
    return any(
        then.argval == "compensate"
        and then.opname in ("LOAD_ATTR", "LOAD_METHOD")
        and first.opname != "LOAD_GLOBAL"
        and first.argval not in ("self", "cls")
        for first, then in pairwise(dis.get_instructions(code))
    )


def _codes_in(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes_in(constant)
