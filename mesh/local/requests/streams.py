"""Reads the values (parts) that a task streams, for clients and handlers.

A reader takes answers and results in their marked form, and gives out the parts with their types.

Invariant: what a reader was given since its last `Restart` is, in the end, the task's result.
"""

from functools import partial
from typing import Any

import msgspec

from mesh.definitions.typed_values import decode_marked, encode_marked
from mesh.local.options import ReadValue
from mesh.local.values.kept_types import given
from mesh.local.values.repairs import may_hold_zones, without_zones

PARTS = "parts"
"""The verb that waits for the next parts of a task."""
STORED_TAKE = 1 << 32
"""The value of ``take`` in an answer whose parts come from the task's leader, and not from a
running attempt."""


class Restart(msgspec.Struct, frozen=True):
    """A marker in a stream that means: discard the values so far, because the stream starts again.

    It is yielded, for example, when an attempt was lost and its retry streams from the beginning.
    """

    def __str__(self) -> str:
        return "\n[it begins again]\n"


def _typed(read: ReadValue, plain: Any) -> Any:
    return read(given(plain))


def _untyped(plain: Any) -> Any:
    # This test also holds for every value that has a mark.
    return without_zones(given(plain), Any) if may_hold_zones(plain) else plain


class Cursor:
    """A reader's position in a stream: which parts it asks for next, and from which source.

    Attributes:
        wanted: The arguments of `PARTS`.
    """

    def __init__(self, task: str, read: ReadValue | None) -> None:
        """`read` converts the task's result to its type."""
        self._read: ReadValue = partial(_typed, read) if read else _untyped
        self.wanted = {"task": task, "source": "", "attempt": 0, "take": 0, "count": 0}

    @property
    def is_live(self) -> bool:
        """Whether the last parts came from a running attempt."""
        return self.wanted["take"] not in (0, STORED_TAKE)

    def advance(self, told: dict[str, Any] | None) -> None:
        """Moves past the parts of an answer."""
        if told is None:
            self.wanted["source"] = ""  # it may run elsewhere by now
        else:
            self.wanted |= {key: told[key] for key in ("source", "attempt", "take")}
            self.wanted["count"] = told["first"] + len(told["parts"])


class StreamReader(Cursor):
    """Reads a stream from its start, and starts again if any part changes."""

    def __init__(self, task: str, read: ReadValue | None) -> None:
        super().__init__(task, read)
        self._given: list[bytes] = []
        """The parts that the caller has been given. They are kept encoded, because the caller may
        change them."""

    def take(self, told: dict[str, Any] | None) -> list[Any]:
        """Return the new parts in a peer's answer, after a `Restart` if earlier ones changed."""
        self.advance(told)
        if told is None:
            return []
        first, parts = told["first"], told["parts"]
        # A workflow that goes through its steps again yields what it has yielded before.
        if (first or told["replay"]) and self._agrees(first, parts):
            return self._give(parts[len(self._given) - first :])
        before = [decode_marked(each) for each in self._given[:first]]
        return self._again([*before, *parts])

    def end(self, result: Any) -> list[Any]:
        """Return the result's parts that were not streamed yet. A non-list result is one part."""
        if not isinstance(result, list):
            return [*self._again([]), self._read(result)]
        if len(result) >= len(self._given) and self._agrees(0, result):
            return self._give(result[len(self._given) :])
        return self._again(result)

    def _agrees(self, first: int, parts: list[Any]) -> bool:
        pairs = zip(self._given[first:], parts, strict=False)
        return first <= len(self._given) and all(
            known == encode_marked(part) for known, part in pairs
        )

    def _again(self, parts: list[Any]) -> list[Any]:
        restart = [Restart()] if self._given else []
        self._given = []
        return [*restart, *self._give(parts)]

    def _give(self, parts: list[Any]) -> list[Any]:
        self._given += map(encode_marked, parts)
        return list(self._read(parts)) if parts else parts
