"""The hints that connections are given for the keys that their clients draw.

A hint chooses a task's partition. Each connection has a number, which spreads the connections over
the partitions that this peer leads, and is told its hint again when a leader has moved.
"""

import itertools
from typing import Protocol

from mesh.runtime.local_server.connection import Link


class Hints(Protocol):
    """Knows which partitions this peer leads and reaches."""

    def hint(self, n: int, /) -> str:
        """A hint for a partition that it leads, or else for one that it reaches, if it can."""

    def local_hint(self) -> str:
        """The hint for work that is to be accepted in its local store."""


class ConnectionHints:
    """Remembers which hint each connection was told last."""

    def __init__(self, hints: Hints | None) -> None:
        """Without `hints`, all hints are empty, and clients draw keys that are hashed."""
        self._hints = hints
        self._numbers = itertools.count()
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

    def local(self) -> str:
        """The hint for this peer's local store."""
        return "" if self._hints is None else self._hints.local_hint()

    def forget(self, connection: Link) -> None:
        """A connection is closed."""
        self._told.pop(connection, None)
