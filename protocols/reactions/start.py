"""Tells the entries that existed at the start of a reaction from those that were written later.

A time alone would skip a new entry whose writer's clock is a little slow. A version vector alone
would handle all the old entries that a lagging copy lacked. So a start has both.

`start="now"` skips a key if the leader's version vector covered it, or if it was written more than
five seconds before.
"""

import msgspec

from protocols.board_view import BoardView, Extent, KeyVersion

MARGIN_MS = 5000
"""More than two peers' readings of the blackboard's shared clock can differ."""


class Start(msgspec.Struct, frozen=True, array_like=True):
    """The moment at which a reaction starts: the shared time, and a peer's version vector then."""

    time_ms: int
    vector: bytes

    def skips(self, board: BoardView, key: str, version: KeyVersion) -> bool:
        """Return whether a key was last written before this start, and so gets no task."""
        if version.stamp_ms < self.time_ms - MARGIN_MS:
            return True
        return not board.version(key, Extent(clock=self.vector), version.read_ms).is_new


ALWAYS = Start(0, b"")
"""A start before every write."""


def start_at(board: BoardView, wall_ms: int) -> Start:
    """Return a `Start` for the present: the blackboard's time and this peer's version vector.

    `wall_ms` is the time by this peer's clock.
    """
    return Start(board.version("", Extent(), wall_ms).read_ms, board.vector())
