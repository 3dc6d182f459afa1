"""Turns keep an abandoned write from taking effect after a newer one.

Peers order ops by when they apply them, which is too late for a request that a frozen peer finds in
its socket, or for an attempt that has been replaced. So a *source* of writes numbers them itself:
a client each request, and a reaction each task of a key. An op carries its own turn, and the latest
turns of the other sources whose ops it has superseded.

A write is *late* in a cell that shows a later turn of its source. A peer that knows this leaves the
cell alone. One that does not yet makes an op, which readers leave out wherever both are live, so a
value still depends only on the set of live ops. An amount of a sum has no turn: it always counts.

A workflow's step has no number, so it leaves a *mark* among the earlier turns. That hides no op. It
only lets a peer that has seen one try of the step leave the cell alone at the next.

A forged number cannot mute a client, which continues as a new source, and it hides a reaction's
writes for about a minute at most. The sources of a token are scoped to its principal. A dishonest
peer that may write a key can forge a turn there, so writes do not yield to a number that their
source cannot have reached.

An op grows by about 20 bytes for each of up to five sources, and a write needs no further message.

A write is also late in a cell in which another try of it has been superseded.

Invariants:
    board-late-stays-hidden: An op is not collected while it hides a late put.
"""

from collections.abc import Iterable

from protocols.blackboard.log.ops import EARLIER_TURNS_LIMIT, STEP_MARKS_LIMIT, Op, OrderedOp, Turn
from protocols.blackboard.values.attempts import attempt_of, shows_successor
from protocols.blackboard.values.write_backs import without_yielded

TURNS = "board.turns"
"""The name of turns in `protocols.versions.INTRODUCED`."""
STEP_MARKS = "board.step-marks"


def mark_of(step: bytes) -> Turn:
    """Return what a workflow's step leaves in the cells that it writes."""
    return Turn(step, 0, True)


def is_mark(turn: Turn) -> bool:
    """Return whether an earlier turn is the mark of a step."""
    return turn.is_one_write and not turn.number


def overtakes(op: Op, turn: Turn) -> bool:
    """Return whether an op shows that a write with this turn is late."""
    if not isinstance(op, OrderedOp):
        return False
    if op.turn is not None and op.turn.source == turn.source:
        return op.turn.number > turn.number
    for each in op.earlier:
        if each.source == turn.source:
            return each.number > turn.number or (each == turn and turn.is_one_write)
    return False


def number_in(op: Op, source: bytes) -> int:
    """Return the number that an op shows for a source, or 0."""
    turns = (op.turn, *op.earlier) if isinstance(op, OrderedOp) else ()
    return next((each.number for each in turns if each and each.source == source), 0)


def has_turn(op: Op, turn: Turn) -> bool:
    """Return whether an op shows that a write with this turn has been applied."""
    return isinstance(op, OrderedOp) and turn in (op.turn, *op.earlier)


def without_late(cell: list[Op]) -> list[Op]:
    """Return those of a cell's ops that count. If all have overtaken each other, all do."""
    return without_yielded([op for op in cell if not _is_late(op, cell)] or cell)


def _is_late(op: Op, cell: list[Op]) -> bool:
    """Two requests that were tried at two peers in opposite orders do not hide each other."""
    return any(_is_after(other, op) and not _is_after(op, other) for other in cell)


def _is_after(one: Op, other: Op) -> bool:
    if (attempt := attempt_of(other)) is not None and shows_successor(one, attempt):
        return True
    return isinstance(other, OrderedOp) and other.turn is not None and overtakes(one, other.turn)


def inherited(superseded: Iterable[Op], own: Turn | None, mark: Turn | None) -> tuple[Turn, ...]:
    """Return the latest turns of a cell's other sources, and then its marks, each newest first."""
    latest: dict[bytes, Turn] = {mark.source: mark} if mark else {}
    for op in sorted(superseded, key=lambda op: -op.stamp):
        for turn in (op.turn, *op.earlier) if isinstance(op, OrderedOp) else ():
            if turn is not None and turn.number >= latest.get(turn.source, turn).number:
                latest[turn.source] = turn
    if own is not None:
        latest.pop(own.source, None)
    turns = [each for each in latest.values() if not is_mark(each)]
    marks = [each for each in latest.values() if is_mark(each)]
    return (*turns[:EARLIER_TURNS_LIMIT], *marks[:STEP_MARKS_LIMIT])
