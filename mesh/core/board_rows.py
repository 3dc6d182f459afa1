"""Turns the blackboard's writes into store writes, for the real driver and the simulator."""

from protocols.blackboard.commands import WriteRows
from protocols.blackboard.storage.rows import SPACE
from protocols.partitions.storage.store import LAST_KEY, Change, ChangeRows, DeleteRows, Write


def write_of(job: WriteRows) -> Write:
    """Return the store write for a job, with sorted rows so that a table's rows share pages."""
    cleared = [DeleteRows(SPACE, b"", LAST_KEY)] if job.clears else []
    changes = tuple([Change(key, job.changes[key]) for key in sorted(job.changes)])
    return Write((*cleared, ChangeRows(SPACE, changes)), sync=True, keeps_copy=job.keeps_copy)
