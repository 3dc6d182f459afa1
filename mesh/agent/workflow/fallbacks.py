"""Tells whether the application has a fallback for an error that is about to be raised.

That is an ``except`` clause for the error that can end without raising, a `contextlib.suppress`, or
a call with ``return_exceptions=True``, in any function that waits for the calling code. Python has
no stack across tasks and threads, so each of them inherits the frames of its creator.

The answer only decides whether a request waits for its provider or raises at once
(`held_requests.py`). If it is wrong, a fallback comes late or a run does not wait.
"""

import ast
import builtins
import dis
import inspect
import linecache
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from types import FrameType

FRAMEWORK_PACKAGES = frozenset(
    ("mesh", "agents", "langchain_core", "langgraph", "mcp", "pydantic_ai", "pydantic_graph")
)
"""The packages whose code is not the application's."""
CALLERS_LIMIT = 64
"""How many of the nearest frames are looked at. A fallback beyond them still gets the error, once
the run has stopped waiting for its provider."""
FILES_REMEMBERED = 16

Callers = tuple[FrameType | None, ...]
"""The application's frames, the innermost first. None stands for a fallback in a setting."""

CALLERS: ContextVar[Callers] = ContextVar("mesh_callers", default=())
"""The callers that the current task or thread has inherited."""
CHAINS: dict[str, Callable[[FrameType], bool]] = {}
"""By a framework's module of fallback chains: whether one of its frames has a fallback left."""

_OTHERS = FRAMEWORK_PACKAGES | sys.stdlib_module_names | {"anyio", "simulations", "trio"}
_LOOPS = ("asyncio.events", "asyncio.runners", "simulations.", "threading", "trio.")
_RESUMABLE = (
    inspect.CO_COROUTINE
    | inspect.CO_ITERABLE_COROUTINE
    | inspect.CO_ASYNC_GENERATOR
    | inspect.CO_GENERATOR
)


def callers() -> Callers:
    """Returns the frames that an error of the calling code would pass."""
    found, frame = [], inspect.currentframe()
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if module.partition(".")[0] not in _OTHERS or module in CHAINS:
            found.append(frame)
        elif module.startswith(_LOOPS) and not frame.f_code.co_flags & _RESUMABLE:
            break
        frame = frame.f_back
    return (*found, *CALLERS.get())[:CALLERS_LIMIT]


@contextmanager
def called_by(these: Callers) -> Iterator[None]:
    """Replaces the inherited callers in a ``with`` block, and in the tasks that it starts."""
    reset = CALLERS.set(these)
    try:
        yield
    finally:
        CALLERS.reset(reset)


def has_fallback(these: Callers, kind: type[BaseException]) -> bool:
    """Returns whether one of these callers may go on after an error of this class."""
    return any(each is None or _may_go_on(each, kind) for each in these)


def _may_go_on(frame: FrameType, kind: type[BaseException]) -> bool:
    if chain := CHAINS.get(str(frame.f_globals.get("__name__"))):
        return chain(frame)
    code, line = frame.f_code, frame.f_lineno or 0
    tree = _parsed("".join(linecache.getlines(code.co_filename, frame.f_globals)))
    if tree is None:  # Without its source, any `except` clause of the function has to count.
        return any(each.opname == "CHECK_EXC_MATCH" for each in dis.get_instructions(code))
    for node in ast.walk(tree):
        # A statement that begins before the function is around its definition, not its call.
        if not code.co_firstlineno <= getattr(node, "lineno", 0) <= line:
            continue
        match node:
            case ast.Try() | ast.TryStar() if line <= (node.body[-1].end_lineno or 0):
                taken = [each for each in node.handlers if _matches(each.type, frame, kind)]
                if taken and not _always_raises(taken[0]):
                    return True
            case ast.With() if line <= (node.end_lineno or 0):
                if any(_suppresses(each.context_expr, frame, kind) for each in node.items):
                    return True
            case ast.Call() if line <= (node.end_lineno or 0):
                if any(map(_returns_errors, node.keywords)):
                    return True
    return False


@lru_cache(FILES_REMEMBERED)
def _parsed(source: str) -> ast.Module | None:
    try:
        return ast.parse(source) if source else None
    except (SyntaxError, ValueError):
        return None


def _matches(named: ast.expr | None, frame: FrameType, kind: type[BaseException]) -> bool:
    """Whether the classes of a clause include `kind`. Those that cannot be looked up may."""
    if isinstance(named, ast.Tuple):
        return any(_matches(each, frame, kind) for each in named.elts)
    value = _value_of(named, frame)
    classes = value if isinstance(value, tuple) else (value,)
    return any(not isinstance(each, type) or each in kind.__mro__ for each in classes)


def _value_of(named: ast.expr | None, frame: FrameType) -> object:
    match named:
        case ast.Name(id=name):
            scopes = (frame.f_locals, frame.f_globals, vars(builtins))
            return next((each[name] for each in scopes if name in each), None)
        case ast.Attribute(value=owner, attr=name):
            return inspect.getattr_static(_value_of(owner, frame), name, None)
    return None


def _always_raises(clause: ast.ExceptHandler) -> bool:
    leaves = any(isinstance(it, ast.Return | ast.Break | ast.Continue) for it in ast.walk(clause))
    return isinstance(clause.body[-1], ast.Raise) and not leaves


def _suppresses(manager: ast.expr, frame: FrameType, kind: type[BaseException]) -> bool:
    match manager:
        case ast.Call(func=ast.Name(id="suppress") | ast.Attribute(attr="suppress"), args=named):
            return any(_matches(each, frame, kind) for each in named)
    return False


def _returns_errors(keyword: ast.keyword) -> bool:
    return keyword.arg == "return_exceptions" and bool(getattr(keyword.value, "value", True))
