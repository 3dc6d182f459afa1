"""Carries the confidence of a child's result beside its value, as far as `Context.combine`.

A call returns a plain value, which has no room for a confidence. So each call leaves its confidence
in a context variable, where `gather` and `consult` pick it up, and the lists that `gather` and
`map` return remember it for each of their values.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

from mesh.agent.outcome import Result, Results

CONFIDENCE_SINCE = 9
"""The mesh version from which histories record confidence, and debates survive a failure."""
_LATEST: ContextVar[Result[Any] | None] = ContextVar("mesh_confidence", default=None)


def note(value: Any, confidence: float | None) -> None:
    """Notes the result that a call is about to return in this branch of a handler."""
    if confidence is None:
        forget()
    else:
        _LATEST.set(Result(value, confidence))


def forget() -> None:
    """Forgets the latest call, which a new branch would otherwise inherit."""
    if _LATEST.get() is not None:
        _LATEST.set(None)


def of(value: Any) -> float | None:
    """Returns the confidence in a value, if this branch's latest call returned it."""
    latest = _LATEST.get()
    return latest.confidence if latest is not None and latest.value is value else None


def attached(values: list[Any], confidences: list[float | None]) -> list[Any]:
    """Returns the values in a list that remembers their confidence, if any was stated."""
    if confidences.count(None) == len(confidences):
        return values
    results = values if isinstance(values, Results) else Results(values)
    results.stated = list(map(Result, values, confidences))
    return results


def restored(values: Iterable[Any]) -> list[tuple[Any, float | None]]:
    """Pairs values with the confidence that their list remembers, even if it has been sorted."""
    known: defaultdict[int, deque[float | None]] = defaultdict(deque)
    for result in values.stated if isinstance(values, Results) else ():
        known[id(result.value)].append(result.confidence)
    return [(each, known[id(each)].popleft() if known[id(each)] else None) for each in values]
