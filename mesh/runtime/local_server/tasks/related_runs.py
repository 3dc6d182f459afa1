"""Finds the runs that others have caused, and those of an owner, for the verb ``erase``.

A run has caused the turns that it started, the reactions to its writes, the deliveries of its
events, and all that these have caused.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable

from msgspec.structs import replace

from mesh.runtime.local_server.refusals import unavailable
from mesh.runtime.local_server.tasks.tasks import page_of
from protocols.errors import Refused
from protocols.tasks.causes import decode_cause
from protocols.tasks.events import TasksListed, TaskView
from protocols.tasks.messages import AFTER_LIMIT, NIL, Selection
from protocols.tasks.parameters import LISTED_EVERYWHERE_LIMIT

PAGE = 1000


class RelatedRuns:
    """One search. It raises `Refused` instead of leaving out what it cannot find."""

    def __init__(
        self,
        ask: Callable[[int, Selection], Awaitable[TasksListed]],
        name_of: Callable[[bytes], str],
    ) -> None:
        """`ask` lists up to so many tasks of the whole mesh."""
        self._ask = ask
        self._name_of = name_of
        self._chains: dict[bytes, dict[str, list[str]]] = {}
        """The hops of each chain, by the hop before them."""

    async def owned_by(self, owner: str, *, has_origins: bool) -> list[str]:
        """Return the runs of a principal, and those that its token or its posts have caused."""
        wanted = [Selection(principal=owner), *[Selection(owner=owner)] * has_origins]
        views = [view for only in wanted for view in await self._roots(only)]
        return [view.task for view in sorted(views, key=lambda view: view.accepted_wall_ns)]

    async def caused_by(self, runs: Iterable[str]) -> AsyncGenerator[str]:
        """Yield the runs that follow from these, each after one that has caused it."""
        found = list(runs)
        seen = set(found)
        for run in found:  # It grows meanwhile.
            for each in await self._next_after(run):
                if each not in seen:
                    seen.add(each)
                    found.append(each)
                    yield each

    async def _next_after(self, run: str) -> list[str]:
        views = await self._run(run)
        found, outside_chains = list[str](), list[str]()
        for view in views:
            if view.stands_for and view.actor is not None:
                turn = [it for it in await self._run(view.stands_for) if it.called_by == view.task]
                found += [each.task for each in turn]
            if (cause := decode_cause(view.cause)) is None:
                outside_chains.append(view.task)
            elif view.task == run and cause.run in (run, view.called_by):
                found += (await self._hops_of(cause.chain)).get(cause.run, ())
        for at in range(0, len(outside_chains), AFTER_LIMIT):
            only = Selection(after=tuple(outside_chains[at : at + AFTER_LIMIT]))
            found += [view.task for view in await self._roots(only)]
        return found

    async def _run(self, run: str) -> tuple[TaskView, ...]:
        listed = await self._whole(LISTED_EVERYWHERE_LIMIT, Selection(run=run))
        if listed.left:
            text = f"task {run} has more than {LISTED_EVERYWHERE_LIMIT:,} descendants to follow"
            raise Refused("TooLarge", text)
        return listed.views

    async def _hops_of(self, chain: bytes) -> dict[str, list[str]]:
        if chain not in self._chains:
            hops: dict[str, list[str]] = {}
            for view in await self._roots(Selection(chain=chain.hex())):
                if (cause := decode_cause(view.cause)) is not None and cause.run == view.task:
                    hops.setdefault(cause.after, []).append(view.task)
            self._chains[chain] = hops
        return self._chains[chain]

    async def _roots(self, only: Selection) -> list[TaskView]:
        only, found = replace(only, roots=True), list[TaskView]()
        while True:
            views, paging = page_of(await self._whole(PAGE, only))
            found += [replace(view, value=NIL, history=()) for view in views]
            if paging["next"] is None:
                return found
            only = replace(only, before=paging["next"])

    async def _whole(self, limit: int, only: Selection) -> TasksListed:
        listed = await self._ask(limit, only)
        partitions = [f"partition {number}" for number in listed.unavailable]
        if missing := [*map(self._name_of, listed.silent), *partitions]:
            raise unavailable("the related runs", f"{', '.join(missing)} did not answer")
        return listed
