"""Turns keep an abandoned write from taking effect after a newer one.

An op gets its timestamp when a peer applies the write. That is too late for a request that a frozen
peer finds in its socket, or for an attempt that has been replaced. So each *source* of writes
numbers them itself: a client numbers its requests, and a reaction numbers its tasks for each key.
That number is the write's *turn*. An op carries its own turn, and the latest turns of the other
sources whose ops it has superseded.

A write is *late* in a cell that shows a later turn of the same source, or in which another try of
the same write has been superseded. A peer that knows this skips the write to that cell. A peer that
does not know it yet makes an op, which readers ignore wherever both ops are live. So a value still
depends only on the set of live ops. An addition to a sum has no turn, and always counts.

A workflow's step has no number, so it leaves a *mark* among the earlier turns, which lets a peer
that has seen one try of the step skip the next. The step's own op has the mark in another form than
the ops that inherit it. So readers ignore a try beside an op that has superseded another try.

A dishonest peer that may write a key can forge a turn there, so a write does not yield to a number
that its source cannot have reached. A forged number cannot silence a client, which continues as a
new source, and it hides a reaction's writes for about a minute at most. The sources of a token are
scoped to its principal.

An op grows by about 20 bytes for each of up to five sources, and a write needs no further message.

Invariants:
    board-late-stays-hidden: An op is not collected while it hides a late put.
"""

from collections.abc import Iterable

from protocols.blackboard.log.ops import EARLIER_TURNS_LIMIT, STEP_MARKS_LIMIT, Op, OrderedOp, Turn
from protocols.blackboard.values.attempts import attempt_of, shows_successor
from protocols.blackboard.values.write_backs import without_yielded


def mark_of(step: bytes, *, is_own: bool = False) -> Turn:
    """Return the mark of a workflow's step, as its own op has it or as later ops inherit it."""
    return Turn(step, 0, not is_own)


def is_mark(turn: Turn) -> bool:
    """Return whether one of an op's earlier turns is a step's mark, and not a numbered turn."""
    return not turn.number


def has_mark(op: Op, step: bytes) -> bool:
    """Return whether an op is a try of a step, or has superseded one."""
    return isinstance(op, OrderedOp) and any(it.source == step and is_mark(it) for it in op.earlier)


def overtakes(op: Op, turn: Turn) -> bool:
    """Return whether an op shows a later turn of `turn`'s source, or has superseded that write."""
    if not isinstance(op, OrderedOp):
        return False
    if op.turn is not None and op.turn.source == turn.source:
        return op.turn.number > turn.number
    for each in op.earlier:
        if each.source == turn.source:
            return each.number > turn.number or (each == turn and turn.is_one_write)
    return False


def number_in(op: Op, source: bytes) -> int:
    """Return the turn number that an op carries or has inherited for a source, or 0."""
    turns = (op.turn, *op.earlier) if isinstance(op, OrderedOp) else ()
    return next((each.number for each in turns if each and each.source == source), 0)


def has_turn(op: Op, turn: Turn) -> bool:
    """Return whether an op shows that a write with this turn has been applied."""
    return isinstance(op, OrderedOp) and turn in (op.turn, *op.earlier)


def without_late(cell: list[Op]) -> list[Op]:
    """Return a cell's ops without those that their own source has replaced by a later turn.

    A reaction's write to its own entry (a write-back) is left out too, if somebody else has edited
    that entry meanwhile. If every op is late with respect to another, none is treated as late.
    """
    return without_yielded([op for op in cell if not _is_late(op, cell)] or cell)


def _is_late(op: Op, cell: list[Op]) -> bool:
    """Return whether another op of the cell comes after `op`, and not also before it.

    Two requests that were tried at two peers in opposite orders must not hide each other.
    """
    return any(_is_after(other, op) and not _is_after(op, other) for other in cell)


def _is_after(one: Op, other: Op) -> bool:
    if (attempt := attempt_of(other)) is not None and shows_successor(one, attempt):
        return True
    if not isinstance(other, OrderedOp):
        return False
    own = [mark_of(it.source) for it in other.earlier if is_mark(it) and not it.is_one_write]
    return any(turn is not None and overtakes(one, turn) for turn in (other.turn, *own))


def inherited(superseded: Iterable[Op], own: Turn | None, mark: Turn | None) -> tuple[Turn, ...]:
    """Return the turns and marks that a new op inherits from the ops that it supersedes.

    These are the latest turn of each source other than `own`'s, and then the steps' marks,
    including `mark`. Each group is ordered newest first, and cut to its limit.
    """
    latest: dict[bytes, Turn] = {mark.source: mark} if mark else {}
    for op in sorted(superseded, key=lambda op: -op.stamp):
        for turn in (op.turn, *op.earlier) if isinstance(op, OrderedOp) else ():
            if turn is not None and is_mark(turn):
                latest.setdefault(turn.source, mark_of(turn.source))
            elif turn is not None and turn.number >= latest.get(turn.source, turn).number:
                latest[turn.source] = turn
    if own is not None:
        latest.pop(own.source, None)
    turns = [each for each in latest.values() if not is_mark(each)]
    marks = [each for each in latest.values() if is_mark(each)]
    return (*turns[:EARLIER_TURNS_LIMIT], *marks[:STEP_MARKS_LIMIT])
