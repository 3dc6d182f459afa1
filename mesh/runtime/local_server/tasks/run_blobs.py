"""Decides which blobs go with erased runs, and which are named because they stay.

A handler's upload has its task as its holder, so the members can list what the runs have put. That
goes, unless something that stays refers to it. The file itself stays while anybody else has put the
same bytes. Any other blob to which the runs refer has no known putter among them, and is named.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Annotated, NamedTuple

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.tasks.copies import Copies
from protocols.blobs.uploads import holder_for
from protocols.errors import Refused
from protocols.tasks.commands import LookUpTask
from protocols.tasks.events import TaskLookedUp, TaskView
from protocols.tasks.messages import DetailsWanted, RunAnswer
from protocols.tasks.state.task import UNFINISHED

RESULTS_AT_ONCE = 32
"""How many results an erasure reads together. Lists have none, so each takes a lookup."""
_NAME = re.compile(rb"(\xa4blob)?\xd9\x40([0-9a-f]{64})")
"""A text in MessagePack that may name a blob, and the key before it if it is in a reference."""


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


class _Mentions:
    """The blobs that some values refer to, and all other texts in them that could name one."""

    def __init__(self) -> None:
        self.references: set[str] = set()
        self.names: set[str] = set()
        self.patches: set[str] = set()
        self.has_open_task = False

    def read(self, *values: bytes | msgspec.Raw) -> None:
        """Add what these encoded values mention."""
        for found in (it for value in values for it in _NAME.finditer(memoryview(value))):
            self.names.add(name := found[2].decode())
            if found[1]:
                self.references.add(name)


class Staying(NamedTuple):
    """What outlasts an erasure, and may refer to its blobs. Unless `is_whole`, there is more."""

    runs: Sequence[str]
    entries: Sequence[str]
    is_whole: bool


class BlobPlan(NamedTuple):
    """What an erasure does about blobs.

    Attributes:
        uploads: The blobs and holders whose uploads are removed.
        erased: The blobs that nobody has put besides.
        kept: The blobs of the runs that stay.
        patches: The blobs of the patches that the runs have returned.
        silent: The peers that may have more.
    """

    uploads: list[tuple[str, str]]
    erased: list[str]
    kept: list[str]
    patches: set[str]
    silent: set[bytes]


class RunBlobs:
    """Finds the blobs of the runs that are to be erased."""

    def __init__(
        self,
        ask: Callable[[DetailsWanted], Awaitable[RunAnswer]],
        lookups: PendingRequests[TaskLookedUp],
        copies: Copies,
    ) -> None:
        self._ask = ask
        self._lookups = lookups
        self._copies = copies

    async def plan(
        self, views: Sequence[TaskView], staying: Staying, ran_at: Iterable[bytes]
    ) -> BlobPlan:
        """Return what to do about the blobs of these tasks, which ran at the peers `ran_at`."""
        seen = await self._mentions([view.task for view in views])
        holders = {holder_for(view.task): view for view in views}
        own, silent = await self._copies.find_uploads(ran_at, holders=list(holders))
        blobs = {blob for blob, _ in own}
        every, unheard = await self._copies.find_uploads((), blobs=sorted(blobs | seen.names))
        silent |= unheard
        # An actor's memory stays, and its turns do not say what they have left there.
        needed = {blob for blob, holder in own if holders[holder].actor}
        if any(view.actor for view in views):
            needed |= (await self._mentions([view.task for view in views if view.actor])).names
        if blobs:
            needed |= await self._needed(blobs, staying)
        kept = (needed & blobs) | {blob for blob, holder in every if holder not in holders}
        if silent:
            kept |= seen.references - blobs
        uploads = sorted(upload for upload in own if upload[0] not in needed)
        return BlobPlan(uploads, sorted(blobs - kept), sorted(kept), seen.patches, silent)

    async def _needed(self, blobs: set[str], staying: Staying) -> set[str]:
        """Return those of the blobs that an entry or another run may still need."""
        if not staying.is_whole:
            return blobs
        seen = await self._mentions(staying.runs)
        seen.read(*self._copies.values_of(staying.entries))
        return blobs if seen.has_open_task else blobs & seen.names

    async def _mentions(self, tasks: Sequence[str]) -> _Mentions:
        seen = _Mentions()
        for at in range(0, len(tasks), RESULTS_AT_ONCE):
            asked = [partial(LookUpTask, task=task) for task in tasks[at : at + RESULTS_AT_ONCE]]
            for found in await self._lookups.ask_all(asked):
                if (view := found.view) is not None:
                    seen.read(view.input, view.value)
                    seen.has_open_task |= view.state in UNFINISHED
                    if view.is_workflow:
                        await self._read_steps(view.task, seen)
                    elif view.state == "done":
                        seen.patches.update(_blobs_of_change(view.value))
        return seen

    async def _read_steps(self, task: str, seen: _Mentions) -> None:
        after = (0, "")
        while True:
            try:
                page = (await self._ask(DetailsWanted(0, task, after=after))).details
            except Refused as error:
                if error.kind == "UnknownTask":
                    return
                raise
            for each in page.steps if page else ():
                seen.read(each.step.value, each.input)
                after = each.begun_wall_ns, each.step.place
            if not (page and page.steps and page.left):
                return
