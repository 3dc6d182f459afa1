"""Checks, just before a reaction's handler begins, whether its entry has changed meanwhile.

This is the worker's half of `reactions/late_reads.py`.
"""

from mesh.definitions.topic_format import BoardChange
from mesh.definitions.where import parse, with_decimals
from protocols.board_view import BoardView, Extent, SeenVersion, passes
from protocols.tasks.messages import AWAY, Job, Outcome


def change_to_check(job: Job | None) -> BoardChange | None:
    """Return the blackboard change that has started a reaction's job, if it has to be rechecked.

    That is so only while the job's handler has never begun. Otherwise return None.
    """
    change = None if job is None or job.event is None else job.event.change
    return change if change and change.basis and change.basis.check else None


def is_read_late(job: Job) -> bool:
    """Return whether a job is a reaction's whose entry is read again just before it begins.

    The attempts for such an entry also pass their blackboard writes on to the next one.
    """
    return bool(job.event and job.event.change and job.event.change.basis)


def passes_writes_on(job: Job | None, outcome: Outcome) -> bool:
    """Return whether the next attempt for a reaction's key must see this peer's writes so far.

    It must if this attempt has written, has depended on other writes, or was cut short.
    """
    if job is None or not is_read_late(job):
        return False
    is_cut_short = outcome.status not in ("ok", AWAY)  # Then it may not have listed its writes.
    return bool(outcome.written or outcome.vector or job.inherits or is_cut_short)


def is_replaced(change: BoardChange, board: BoardView, wall_ms: int) -> bool:
    """Return whether a reaction's entry has changed, so that its job must go back to its leader.

    If the job's basis checks only the selection, the entry must be gone or now fail the filter.
    """
    key, basis = change.key, change.basis
    outline = board.outline(key)
    if basis is None or outline.mark == basis.mark:
        return False
    if change.present is not None:
        return board.has_changed(SeenVersion(key, *change.present), wall_ms)
    if basis.check == "version":
        return board.has_changed(SeenVersion(key, change.version, basis.clock), wall_ms)
    if change.is_deleted or (outline.is_large and not basis.where):
        return False
    version = board.version(key, Extent(), wall_ms)
    if not version.digest:
        return not version.is_in_doubt
    try:
        where = with_decimals(parse(basis.where), basis.decimals)
        return version.digest.hex() != change.version and not passes(version, where)
    except (TypeError, ValueError):  # No correct leader sends such a filter.
        return False
