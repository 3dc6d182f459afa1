"""The keys that have lost their last op lately, for readers that have not heard of it yet."""

from collections import OrderedDict
from itertools import takewhile
from typing import NamedTuple

REMOVED_LIMIT = 20_000


class Removal(NamedTuple):
    """The positions at which a key lost its last op, and from which it has read as absent."""

    position: int
    absent_from: int


class RemovedKeys:
    """The latest removals in this boot. A key in it may have been written again since.

    Attributes:
        forgotten: The greatest positions of the removals that have made room for later ones.
    """

    def __init__(self) -> None:
        self._removals: OrderedDict[str, Removal] = OrderedDict()
        self.forgotten = Removal(0, 0)

    def add(self, key: str, removal: Removal) -> None:
        """Note the latest removal."""
        self._removals[key] = removal
        self._removals.move_to_end(key)
        if len(self._removals) > REMOVED_LIMIT:
            position, absent_from = self._removals.popitem(last=False)[1]
            self.forgotten = Removal(position, max(absent_from, self.forgotten.absent_from))

    def after(self, position: int) -> list[tuple[str, Removal]]:
        """Return the removals after a position, the latest first."""
        latest = reversed(self._removals.items())
        return list(takewhile(lambda each: each[1].position > position, latest))
