"""Carries the leaders' shares of agents' records to the blackboard, and news of them back."""

from mesh.core.offers import REQUEST
from mesh.limits import RECORDS_PREFIX
from protocols.blackboard.commands import Edit, WriteBoard
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.keys import REGISTER
from protocols.tasks.commands import SharesSeen
from protocols.tasks.events import SharesChanged

KEPT_MS = 30 * 86_400_000
"""A share that has not changed for this long is deleted."""


def shares_written(event: SharesChanged) -> WriteBoard:
    """Return the write that replaces this peer's shares."""
    edits = [Edit(key, "put", share, type=REGISTER, ttl_ms=KEPT_MS) for key, share in event.shares]
    return WriteBoard(REQUEST, tuple(edits))


def shares_seen(event: EntriesChanged) -> SharesSeen | None:
    """Return what the tasks machine has to be told of a change, if anything."""
    if event.is_partial:
        return SharesSeen(None)
    keys = tuple([key for key in event.keys if key.startswith(RECORDS_PREFIX)])
    return SharesSeen(keys) if keys else None
