"""Carries the skill that gave a result beside its value, as far as `Context.tally`.

Each call leaves its skill in a context variable, where `gather` picks it up. The list that `gather`
returns holds the authors of its values. `map` returns a plain list, so each branch of a handler
remembers its latest ones. It sees no other branch's, so a replay finds the same.

Any other list has no authors. Many calls return the same object, such as True, and a guess would
credit the wrong skill.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from typing import Any

import msgspec

from mesh.agent.outcome import Results

MAPPED_LIMIT = 128
"""How many values of `map` one branch remembers. It always remembers its latest list."""


class Origin(msgspec.Struct, frozen=True):
    """Where a value in a list came from. With `has_failed`, it is the None of a partial gather."""

    value: Any
    skill: str = ""
    has_failed: bool = False


_LATEST: ContextVar[Origin | None] = ContextVar("mesh_author", default=None)
_MAPPED: ContextVar[tuple[tuple[list[Any], Sequence[Origin]], ...]] = ContextVar(
    "mesh_mapped", default=()
)


def note(value: Any, skill: str) -> None:
    """Notes the result that a call is about to return, or the error that it is about to raise."""
    _LATEST.set(Origin(value, skill))


def forget() -> None:
    """Forgets the latest call, which a new branch would otherwise inherit."""
    _LATEST.set(None)


def of(value: Any) -> str:
    """Returns the skill of this branch's latest call if that gave the value, and otherwise ""."""
    latest = _LATEST.get()
    return latest.skill if latest is not None and latest.value is value else ""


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
