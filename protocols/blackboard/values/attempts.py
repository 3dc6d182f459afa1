"""Keeps the put of a task's attempt from taking effect after that of a later attempt.

A cut-off attempt goes on writing after its leader has replaced it. So an op names the attempt that
has made it, and the retries whose ops it has superseded. As with `turns`, a peer that knows of a
later attempt in a cell leaves the cell alone, and readers leave out an op that was made without
knowing. The leader in turn takes no result from a replaced attempt that has put anything.

An op in a register, a multivalue or a map names the attempt that has made it, and inherits the last
four retries of other tasks. It is late in a cell that shows an attempt at the same task with a
higher number and no earlier start.

When a leader hears of a replaced attempt, it tells that attempt's peer, which then refuses its
`put` and `set` as `Superseded`, and any `delete` or `unset` that would remove what others have
written. All other writes still count, so that a handler can remove its own marks and take back an
increment in a `finally` block.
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
"""The actions that do so."""

_WITH_ATTEMPTS = (AttemptOp, AttemptWriteBackOp)


def attempt_of(op: Op) -> Attempt | None:
    """Return the attempt that has made an op, if it names one."""
    return op.attempt if isinstance(op, _WITH_ATTEMPTS) else None


def _attempts_in(op: Op) -> tuple[Attempt, ...]:
    if not isinstance(op, _WITH_ATTEMPTS):
        return ()
    return op.retries if op.attempt is None else (op.attempt, *op.retries)


def shows_successor(op: Op, attempt: Attempt) -> bool:
    """Return whether an op shows that a later attempt has written its cell.

    Numbers begin again when an id is used again or a disk loses attempts, and clocks can be wrong.
    A write that counts must never be hidden, so both have to agree.
    """
    return any(
        it.task == attempt.task and it.number > attempt.number and it.began_ms >= attempt.began_ms
        for it in _attempts_in(op)
    )


def may_remove(op: Op, attempt: Attempt, writer: bytes) -> bool:
    """Return whether a replaced attempt at the peer `writer` may delete in the cell of an op.

    It may if the op is its own or holds nothing, or if the delete loses to it anyway. An addition
    names no attempt, so it counts as its own if its peer has made it since the attempt began.
    """
    if op.is_tombstone or shows_successor(op, attempt):
        return True
    if op.type in ORDERED_TYPES:
        return attempt_of(op) == attempt
    return op.writer == writer and op.stamp >> 16 >= attempt.began_ms


def superseded() -> Refused:
    """Return the refusal of a write whose attempt no longer counts."""
    return Refused(
        "Superseded",
        "nothing was written, because this attempt has ended or another has taken over its task; "
        "let the handler end",
    )


def with_attempts(op: Op, own: Attempt | None, superseded: Iterable[Op]) -> Op:
    """Return an op that names its attempt and earlier retries, if there are any."""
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
