"""Counts the bytes of a writer's expired ops under a prefix, which no longer use its quota.

Expired ops stay live until every member has them, which takes days if a member is away. They are
counted only when a write would otherwise exceed the quota, and each op is examined once.
"""

from collections.abc import Callable, Sequence

from protocols.blackboard.log.ops import EncodedOp, Op, decode_stored
from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import ENDS

PORTION_ROWS = 512


class ExpiredBytes:
    """The running count of expired bytes for one prefix and writer. A restart resets it.

    Attributes:
        size: The bytes of the ops whose rows in the table `ENDS` come before `until`.
    """

    def __init__(self) -> None:
        self.size = 0
        self.until = ENDS

    def advance(
        self, rows: Rows, wall_ms: int, metered_beside: Callable[[Op], Sequence[EncodedOp]]
    ) -> bool:
        """Add the next portion of expired ops to `size`, and return whether all are counted now.

        `metered_beside` returns the live ops in an op's cell, or none if this count excludes the
        op.
        """
        for count, (row, outline) in enumerate(rows.under(ENDS, self.until)):
            ended = decode_stored(outline)
            if ended.expires_ms > wall_ms:
                break
            if count >= PORTION_ROWS:
                return False
            self.size += sum(len(data) for op, data in metered_beside(ended) if op.dot == ended.dot)
            self.until = row + b"\0"
        return True
