"""Write-backs: what a reaction puts or deletes at its own key must not replace a newer edit.

The writing peer refuses a write-back if it knows of such an edit (`key_versions`). This module is
for the edits that it does not know of yet. A write-back's op names the ordinary write that it
derives from, and stands in for that write wherever it meets a concurrent op. So a reaction never
changes which edit wins. See docs/design/blackboard.md.

In a register or a multivalue, readers leave a write-back out beside a concurrent op of these kinds:

- A later ordinary write, or a write-back of one.
- Another task's write-back that is more steps from the same write, or as many and a delete.

A tombstone or an expiring put counts here only if it has replaced that ordinary write.

An equal value keeps the timestamp and the cause of the one before, and so has the same digest. That
brings several reactions on one key to rest too, and can still renew a time to live.

An embedding and the fields that a handler's type leaves out are parts of the edit that the handler
never saw, so a write-back keeps them unless it states otherwise. The peer supplies the embedding.
The worker supplies the fields, because only it knows the type. It does not do so inside a list that
the handler has changed, because items have no identity, and a guess could give one item the price
of another. Neither is among a step's arguments, so recorded runs replay. An expiry is not kept,
because released programs confirm an expiring entry with a plain `put`, and would lose it.

Each call carries the version that its caller has seen last, because the reaction's first version
would make a child yield to an edit that its parent has read. A sum is deleted without yielding, or
a busy one could never be reset.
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
