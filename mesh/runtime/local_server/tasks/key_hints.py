"""The hints that connections are given for the keys that their clients draw.

A hint chooses a task's partition. Each connection has a number, which spreads the connections over
the partitions that this peer leads, and is told its hint again when a leader has moved.
"""

import itertools
from typing import Protocol

import trio

from mesh.runtime.local_server.connection import Link

ROUTES_S = 1.0
"""How long a peer that has just started waits to hear of the partitions before it says it is up."""
CHECK_EVERY_S = 0.005


class Hints(Protocol):
    """Knows which partitions this peer leads and reaches."""

    def hint(self, n: int, /) -> str:
        """A hint for a partition that it leads, or else for one that it reaches, if it can."""

    def batch_hint(self, n: int, /) -> str:
        """A hint for each partition that it reaches in turn, whichever peer leads it."""

    def partition_of(self, task: str, /) -> int:
        """The partition that a task's id belongs to."""

    def local_hint(self) -> str:
        """The hint for work that is to be accepted in its local store."""


async def until_partitions_are_known(hints: Hints) -> None:
    """Wait briefly until clients get the hint of a partition instead of the local hint.

    A client keeps its first hint until a submission is answered, however much later that is.
    """
    with trio.move_on_after(ROUTES_S):
        while hints.hint(0) == hints.local_hint():  # noqa: ASYNC110 - routes are no event here
            await trio.sleep(CHECK_EVERY_S)


class ConnectionHints:
    """Remembers which hint each connection was told last."""

    def __init__(self, hints: Hints | None) -> None:
        """Without `hints`, all hints are empty, and clients draw keys that are hashed."""
        self._hints = hints
        self._numbers = itertools.count()
        self._batches = itertools.count()
        self._told: dict[Link, tuple[int, str]] = {}

    def fresh(self, connection: Link) -> str:
        """The hint that a connection is about to be told."""
        if self._hints is None:
            return ""
        number, _ = self._told.get(connection) or (next(self._numbers), "")
        hint = self._hints.hint(number)
        self._told[connection] = number, hint
        return hint

    def changed(self, connection: Link) -> str:
        """As `fresh`, but "" if the connection knows that hint, or was never told one."""
        told = self._told.get(connection)
        if told is None:
            return ""
        hint = self.fresh(connection)
        return "" if hint == told[1] else hint

    def for_batch(self) -> str:
        """The hint for one more batch of tasks that nobody waits for."""
        return "" if self._hints is None else self._hints.batch_hint(next(self._batches))

    def local(self) -> str:
        """The hint for this peer's local store."""
        return "" if self._hints is None else self._hints.local_hint()

    def forget(self, connection: Link) -> None:
        """A connection is closed."""
        self._told.pop(connection, None)
