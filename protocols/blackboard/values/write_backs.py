"""Write-backs: what a reaction puts or deletes at its own key must not replace a newer edit.

The writing peer refuses a write-back if it knows of such an edit (`key_versions`). This module is
for the edits that it does not know of yet. A write-back's op names the ordinary write that it
derives from, and stands in for that write wherever it meets a concurrent op. So a reaction never
changes which edit wins. See docs/decisions/0074-a-write-back-stands-in-for-its-edit.md.
"""

from protocols.blackboard.log.ops import Ancestry, Op, WriteBackOp

WRITE_BACKS = "board.write-backs"
"""The entry in `protocols.versions.INTRODUCED`."""
YIELDED = "Yielded"
"""The kind of the refusal."""
UNCLAIMED = "Unclaimed"
"""The kind of the refusal of a write-back that lacks nothing but its claim."""


def ancestry_of(op: Op | None) -> Ancestry:
    """Return the edit that an op derives from. An ordinary op is that edit itself."""
    if isinstance(op, WriteBackOp):
        return op.ancestry
    return Ancestry() if op is None else Ancestry(op.stamp, 0, op.dot)


def without_yielded(cell: list[Op]) -> list[Op]:
    """Return a cell's ops without the write-backs that lose. The op of the highest rank stays."""
    return [
        op
        for op in cell
        if not (isinstance(op, WriteBackOp) and any(_yields(op, other) for other in cell))
    ]


def _yields(op: WriteBackOp, other: Op) -> bool:
    if _rank(other) <= _rank(op):
        return False
    if isinstance(other, WriteBackOp) and (other.turn, other.ancestry.dot) == (
        op.turn, op.ancestry.dot,
    ):  # fmt: skip
        return False  # One task has written both, and may have resumed at a peer that lagged.
    # The writer may have collected an op that has ended, which then only looks concurrent.
    return other.is_lasting or _has_replaced(other, op.ancestry)


def _rank(op: Op) -> tuple[int, bool, int, bool]:
    """A later edit wins, then the write-back that has got further from it, and then a delete."""
    ancestry = ancestry_of(op)
    return ancestry.stamp, not isinstance(op, WriteBackOp), ancestry.depth, op.is_tombstone


def _has_replaced(op: Op, ancestry: Ancestry) -> bool:
    dot = ancestry.dot
    return dot is not None and any(each[:2] == dot[:2] and each >= dot for each in op.context)
