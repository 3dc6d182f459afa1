"""Tracks the peers and partitions that did not answer, so missing data is never shown as empty.

`Viewer` opens a `Gaps` for each reading, and every answer passes through `note`. A view therefore
need not look for gaps: it only words its empty lists with `unless_unknown`, which `Table` does by
itself, and its totals with `at_least`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from mesh.local.requests.partition_status import unheard

UNKNOWN = "This is not known at the moment.\nA part of the mesh does not answer."
NO_FIGURE = "unknown"
LIST_MISSING = ("backlog", "work.list")
"""The requests whose answers have their silent partitions in ``missing``."""


class Gaps:
    """The peers and partitions that have not answered.

    Attributes:
        has_listed: Whether anything was asked that could have had a gap.
    """

    def __init__(self) -> None:
        self.peers: set[str] = set()
        self.partitions: set[int] = set()
        self.has_listed = False


_current = ContextVar[Gaps]("gaps")


@contextmanager
def collected() -> Iterator[Gaps]:
    """Collect the gaps of all answers in the `with` block, and in its tasks and threads."""
    token = _current.set(gaps := Gaps())
    try:
        yield gaps
    finally:
        _current.reset(token)


def note(answer: Any, verb: str = "") -> None:
    """Record the silent peers and partitions that a peer's answer names, if it names any."""
    key = "missing" if verb in LIST_MISSING else "unavailable"
    if isinstance(answer, dict) and (key in answer or "silent" in answer):
        gaps = _current.get(Gaps())
        gaps.has_listed = True
        gaps.peers.update(answer.get("silent", ()))
        gaps.partitions.update(answer.get(key, ()))


def are_any() -> bool:
    """Return whether an answer of this reading has had a gap."""
    gaps = _current.get(Gaps())
    return bool(gaps.peers or gaps.partitions)


def unless_unknown(empty: str) -> str:
    """Return the text `empty` for an empty list, or `UNKNOWN` if this reading had a gap."""
    return UNKNOWN if empty and are_any() else empty


def at_least(count: int, *, is_partial: bool = False) -> str:
    """Format a total, to which the parts that did not answer may have to be added."""
    if is_partial or are_any():
        return f"at least {count:,}" if count else NO_FIGURE
    return f"{count:,}"


def warning(readings: list[Gaps]) -> str:
    """Name what is missing from any of a page's readings, or return "" if nothing is."""
    names = unheard({
        "silent": sorted({peer for each in readings for peer in each.peers}),
        "unavailable": [number for each in readings for number in each.partitions],
    })  # fmt: skip
    silent = ", ".join(dict.fromkeys(names))
    return silent and f"No answer from {silent}. What is stored there is missing from these pages."
