"""Finds the blobs of the patches that tasks have returned, which an erasure names."""

from collections.abc import Iterable
from functools import partial
from typing import Annotated

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.runtime.local_server.pending import PendingRequests
from protocols.tasks.commands import LookUpTask
from protocols.tasks.events import TaskLookedUp, TaskView

RESULTS_LIMIT = 256
"""How many results one erasure reads. Lists have none, so each takes a lookup."""


class _Ref(msgspec.Struct):
    blob: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class _Content(msgspec.Struct):
    blob: _Ref | None


class _Change(msgspec.Struct):
    base: str
    patch: _Ref
    lfs: tuple[_Content, ...] = ()


def _blobs_of_change(result: msgspec.Raw) -> list[str]:
    """Return the blobs of a result if it is the change of a checkout."""
    try:
        change = msgspec.msgpack.decode(result, type=_Change)
    except UNDECODABLE:
        return []
    return [ref.blob for ref in (change.patch, *(it.blob for it in change.lfs)) if ref]


async def patches_of(
    views: Iterable[TaskView], lookups: PendingRequests[TaskLookedUp]
) -> list[str]:
    """Return the blobs in the first results of these tasks that are the changes of checkouts."""
    done = [view.task for view in views if view.state == "done" and not view.is_workflow]
    blobs = []
    for task in done[:RESULTS_LIMIT]:
        if (view := (await lookups.ask(partial(LookUpTask, task=task))).view) is not None:
            blobs += _blobs_of_change(view.value)
    return list(dict.fromkeys(blobs))
