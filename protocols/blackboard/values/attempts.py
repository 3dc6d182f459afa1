"""Keeps a put by a task's attempt from taking effect after a put by a later attempt.

An attempt that is cut off goes on writing after its leader has replaced it. So an op in a register,
a multivalue or a map names the attempt that made it, and inherits the last four retries of other
tasks from the ops that it supersedes. The op is *late* if its cell shows an attempt at the same
task with a higher number and no earlier start.

As with `turns`, a peer that knows of the later attempt skips the write to that cell, and readers
ignore a late op whose peer did not know. The leader, for its part, accepts no result from a
replaced attempt that has put anything.

When a leader hears from a replaced attempt, it notifies that attempt's peer. That peer then refuses
the attempt's `put` and `set` as `Superseded`, and also any `delete` or `unset` that would remove
what others have written. All other writes still take effect, so that a handler can remove its own
entries and take back an increment in a `finally` block.
"""

from collections.abc import Iterable

from msgspec.structs import asdict

from protocols.blackboard.keys import MAP, WHOLE_VALUES
from protocols.blackboard.log.ops import (
    RETRIES_LIMIT,
    Attempt,
    AttemptOp,
    AttemptWriteBackOp,
    Op,
    WriteBackOp,
)
from protocols.errors import Refused

ORDERED_TYPES = (*WHOLE_VALUES, MAP)
"""The types in which one write replaces another's value."""
REMOVING = ("delete", "unset")
REPLACING = ("put", "set", *REMOVING)
"""The actions that replace or remove the value of a cell of those types."""

_WITH_ATTEMPTS = (AttemptOp, AttemptWriteBackOp)


def attempt_of(op: Op) -> Attempt | None:
    """Return the task attempt that made an op, or None if the op names none."""
    return op.attempt if isinstance(op, _WITH_ATTEMPTS) else None


def _attempts_in(op: Op) -> tuple[Attempt, ...]:
    if not isinstance(op, _WITH_ATTEMPTS):
        return ()
    return op.retries if op.attempt is None else (op.attempt, *op.retries)


def shows_successor(op: Op, attempt: Attempt) -> bool:
    """Return whether an op shows that a later attempt at the same task has written its cell.

    Attempt numbers restart when a task's id is reused or a disk loses attempts, and clocks can be
    wrong. A valid write must never be hidden, so both the number and the start time have to agree.
    """
    return any(
        it.task == attempt.task and it.number > attempt.number and it.began_ms >= attempt.began_ms
        for it in _attempts_in(op)
    )


def may_remove(op: Op, attempt: Attempt, writer: bytes) -> bool:
    """Return whether a replaced attempt, running at the peer `writer`, may delete an op.

    It may if the op is its own or a tombstone, or if the delete would lose to the op anyway. An
    addition names no attempt, so it counts as the attempt's own if `writer` has made it since the
    attempt began.
    """
    if op.is_tombstone or shows_successor(op, attempt):
        return True
    if op.type in ORDERED_TYPES:
        return attempt_of(op) == attempt
    return op.writer == writer and op.stamp >> 16 >= attempt.began_ms


def superseded() -> Refused:
    """Return the error that refuses a write of an attempt that has ended or been replaced."""
    return Refused(
        "Superseded",
        "nothing was written, because this attempt has ended or another has taken over its task; "
        "let the handler end",
    )


def with_attempts(op: Op, own: Attempt | None, superseded: Iterable[Op]) -> Op:
    """Return `op` with its `own` attempt and the retries it inherits from `superseded` ops.

    If there are neither, the op is returned unchanged.
    """
    latest: dict[bytes, Attempt] = {}
    for before in superseded:
        for each in _attempts_in(before):
            is_other = own is None or own.task != each.task
            if is_other and each.number > 1 and each >= latest.get(each.task, each):
                latest[each.task] = each
    if own is None and not latest:
        return op
    retries = sorted(latest.values(), key=lambda it: -it.began_ms)[:RETRIES_LIMIT]
    kind = AttemptWriteBackOp if isinstance(op, WriteBackOp) else AttemptOp
    return kind(**asdict(op), attempt=own, retries=tuple(retries))
