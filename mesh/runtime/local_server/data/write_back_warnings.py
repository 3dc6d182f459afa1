"""Notices the write-backs that had another effect up to release 0.2. It changes no write."""

from collections.abc import Iterator
from typing import Any

import msgspec

RESTS = (
    "a reaction has written back the value that its entry already had, so it does not run again: "
    "if it polls, pass hops=32 to @agent.on, and otherwise leave out that write"
)
KEEPS_EMBEDDING = (
    "a write-back has changed its entry's text and kept the embedding, so a search by vector still "
    "finds the old text: pass embedding=None to put to remove it, or keep_embedding=True"
)


class Writer(msgspec.Struct, frozen=True):
    """What a worker says of its run in the argument ``replaces``.

    Attributes:
        tested: The fields that the reaction's filter tests. They hold a state, and not the text.
    """

    tested: list[str] = []
    has_slept: bool = False

    @property
    def may_poll(self) -> bool:
        """Without a wait or a state to leave, an equal value is the usual end of a reaction."""
        return self.has_slept or bool(self.tested)

    def changes_text(self, old: Any, new: Any) -> bool:
        """Return whether a value's longest text is missing from the one that replaces it."""
        if isinstance(old, dict):
            tested = set(self.tested)
            old = [value for name, value in old.items() if name not in tested]
        longest = max(_texts_in(old), key=len, default="")
        return bool(longest) and longest not in _texts_in(new)


def _texts_in(value: Any) -> Iterator[str]:
    left = [value]
    while left:
        if isinstance(each := left.pop(), str):
            yield each
        elif isinstance(each, dict | list):
            left += each.values() if isinstance(each, dict) else each
