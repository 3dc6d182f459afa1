"""Carries the skill that gave a result beside its value, as far as `Context.tally`.

Each call leaves its skill in a context variable, where `gather` picks it up. The list that `gather`
returns holds the authors of its values. `map` returns a plain list, so each branch of a handler
remembers its latest ones. It sees no other branch's, so a replay finds the same.

Any other list has no authors. Many calls return the same object, such as True, and a guess would
credit the wrong skill.

An `Answer` of `consult` is an object of its own, so its `Source` is known wherever it is passed. A
field for that would change what histories record.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from typing import Any
from weakref import finalize

import msgspec

from mesh.agent.outcome import Results

MAPPED_LIMIT = 128
"""How many values of `map` one branch remembers. It always remembers its latest list."""


class Source(msgspec.Struct, frozen=True):
    """The call that has given a result.

    Attributes:
        opinion: A digest that only copies of one opinion share, or empty bytes.
        missing: The agents that `consult_all` has asked together with this one, and that failed.
        is_of_panel: Whether `consult_all` has made the call.
    """

    skill: str = ""
    task: str = ""
    opinion: bytes = b""
    missing: tuple[str, ...] = ()
    is_of_panel: bool = False


UNKNOWN = Source()


class Origin(msgspec.Struct, frozen=True):
    """Where a value in a list came from. With `has_failed`, it is the None of a partial gather."""

    value: Any
    source: Source = UNKNOWN
    has_failed: bool = False


_SOURCES: dict[int, Source] = {}
"""By the identity of an answer, for as long as that lives."""
_LATEST: ContextVar[Origin | None] = ContextVar("mesh_author", default=None)
_MAPPED: ContextVar[tuple[tuple[list[Any], Sequence[Origin]], ...]] = ContextVar(
    "mesh_mapped", default=()
)


def note(value: Any, source: Source) -> None:
    """Notes the result that a call is about to return, or the error that it is about to raise."""
    _LATEST.set(Origin(value, source))


def forget() -> None:
    """Forgets the latest call, which a new branch would otherwise inherit."""
    _LATEST.set(None)


def of(value: Any) -> Source:
    """Returns this branch's latest call if that gave the value, and otherwise `UNKNOWN`."""
    latest = _LATEST.get()
    return latest.source if latest is not None and latest.value is value else UNKNOWN


def remember(answer: object, source: Source) -> None:
    """Remembers the call that has given an `Answer`."""
    if id(answer) not in _SOURCES:
        finalize(answer, _SOURCES.pop, id(answer))
    _SOURCES[id(answer)] = source


def source_of(answer: object) -> Source:
    """Returns the call that has given an `Answer`, or `UNKNOWN`."""
    return _SOURCES.get(id(answer), UNKNOWN)


def attach(values: list[Any], origins: Sequence[Origin]) -> None:
    """Remembers where the values of a list came from."""
    if isinstance(values, Results):
        values._origins = origins  # noqa: SLF001
        return
    kept, room = [(values, origins)], MAPPED_LIMIT - len(origins)
    for earlier in _MAPPED.get():
        if (room := room - max(1, len(earlier[1]))) < 0:
            break
        kept.append(earlier)
    _MAPPED.set(tuple(kept))


def restored(values: Iterable[Any], given: Iterable[Any]) -> list[Origin]:
    """Returns an origin for each item that is `given` by a list, which may have been changed."""
    if isinstance(values, Results):
        origins = values._origins  # noqa: SLF001
    else:
        origins = next((found for mapped, found in _MAPPED.get() if mapped is values), ())
    known = defaultdict[int, deque[Origin]](deque)
    for origin in origins:
        known[id(origin.value)].append(origin)
    return [known[id(each)].popleft() if known[id(each)] else Origin(each) for each in given]
