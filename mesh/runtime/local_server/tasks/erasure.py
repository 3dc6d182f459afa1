"""The verb ``erase``, which has a run erased wherever its parts are stored.

A run normally lives in one partition. A call on the fast path may stay in a local store while some
of its descendants are replicated, so these are looked for at all members, and are erased first.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec

from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.refusals import UNAVAILABLE, unavailable
from mesh.runtime.local_server.waits import Waits
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks.commands import ListTasks
from protocols.tasks.events import TasksListed, TaskView
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import EraseTold, EraseWanted, RunAnswer, Selection, TaskId
from protocols.tasks.operations.fork import FORK_KEY
from protocols.tasks.parameters import LISTED_EVERYWHERE_LIMIT

FIRST_REQUEST = 1 << 41
"""No other service numbers its lists from here on."""


class _Erase(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``erase``."""

    task: TaskId
    dry_run: bool = False


class ErasureService:
    """Erases runs for the clients of one peer."""

    def __init__(
        self,
        driver: CommandSink,
        ask: Callable[[EraseWanted], Awaitable[RunAnswer]],
        name_of: Callable[[bytes], str],
        waits: Waits | None,
    ) -> None:
        """`ask` takes a request to whoever has its task, and raises its refusal."""
        self._ask = ask
        self._name_of = name_of
        self._lists = PendingRequests[TasksListed](driver, waits, FIRST_REQUEST)

    def notify(self, event: msgspec.Struct) -> None:
        """Takes an event of the core."""
        if isinstance(event, TasksListed):
            self._lists.answer(event.request, event)

    async def erase(self, arguments: Any) -> dict[str, Any]:
        """Erases a run, and returns once that is on disk."""
        asked = checked(arguments, _Erase)
        parts = {asked.task: await self._plan(asked.task)}
        await self._add_parts_below(asked.task, parts)
        wait_ms = max(part.wait_ms for part in parts.values())
        if not asked.dry_run:
            if wait_ms:
                raise Refused(
                    "Busy",
                    "it has an idempotency key, and workers may still remember its result: try "
                    f"again in {-(-wait_ms // 1000)} s",
                    wait_ms * MILLISECOND_NS,
                )
            for task, part in reversed(parts.items()):
                parts[task] = await self._erase(task, part)
        key = parts[asked.task].key
        is_fork = FORK_KEY.match(key) is not None  # No caller has submitted that key.
        return {
            "task": asked.task,
            "erased": not asked.dry_run,
            "tasks": sum(part.tasks for part in parts.values()),
            "kept": list(dict.fromkeys(task for part in parts.values() for task in part.kept)),
            "key": None if is_fork else key or None,
            "keys": sum(part.keys for part in parts.values()) - is_fork,
            "wait_s": wait_ms / 1000,
        }

    async def _plan(self, task: str) -> EraseTold:
        told = (await self._ask(EraseWanted(0, task, is_dry_run=True))).erased
        if told is None:
            raise Refused(
                "Malformed", "the reply from the run's leader does not say what would be erased"
            )
        return told

    async def _add_parts_below(self, top: str, parts: dict[str, EraseTold]) -> None:
        """Plans the erasure of the descendants that are stored apart from a task."""
        listed = await self._lists.ask(
            partial(ListTasks, limit=LISTED_EVERYWHERE_LIMIT, only=Selection(run=top))
        )
        if listed.silent:
            names = ", ".join(map(self._name_of, listed.silent))
            raise unavailable(f"task {top}", f"{names} may have a part of it, and did not answer")
        views = {view.task: view for view in listed.views}
        for view in views.values():
            parent = views.get(view.parent)
            if parent is None or view.task in parts or _store_of(view) == _store_of(parent):
                continue
            if not _is_below(view, top, views, parts[top].kept):
                continue
            try:
                parts[view.task] = await self._plan(view.task)
            except Refused as error:
                text = f"its descendant {view.task} cannot be erased, because {error.message}"
                raise Refused(error.kind, text) from None
            await self._add_parts_below(view.task, parts)

    async def _erase(self, task: str, plan: EraseTold) -> EraseTold:
        """Erases one part, and returns what its leader has reported as erased.

        A call that was submitted again after a failure may have two copies.
        """
        reports: list[EraseTold] = []
        while True:
            reports.append(await self._erase_copy(task, plan))
            largest = max(reports, key=lambda told: told.tasks)
            if plan.key:
                return largest  # No local store has the id of a caller's key.
            try:
                erased, plan = plan, await self._plan(task)
            except Refused as error:
                if error.kind in ("UnknownTask", UNAVAILABLE):
                    return largest
                raise
            if plan == erased:
                raise Refused(
                    "OutcomeUnknown", f"task {task} still exists after the erasure: erase it again"
                )

    async def _erase_copy(self, task: str, plan: EraseTold) -> EraseTold:
        """Erases one copy, a portion at a time if it is large, and adds up the reports."""
        count, keys, kept = 0, 0, dict.fromkeys(plan.kept)
        try:
            while told := (await self._ask(EraseWanted(0, task, plan.accepted_wall_ns))).erased:
                count, keys = count + told.tasks, keys + told.keys
                kept |= dict.fromkeys(told.kept)
                if not told.is_partial:
                    break
        except Refused as error:
            if error.kind != "UnknownTask":  # Otherwise only the first answer was lost.
                raise
        count, keys = max(count, plan.tasks), max(keys, plan.keys)
        return msgspec.structs.replace(plan, tasks=count, keys=keys, kept=tuple(kept))


def _store_of(view: TaskView) -> int | bytes:
    return view.custodian if view.partition == LOCAL else view.partition


def _is_below(view: TaskView, top: str, views: dict[str, TaskView], kept: tuple[str, ...]) -> bool:
    """Returns whether a task descends from another, and not from one of its shared children."""
    seen = set(kept)
    while view.task != top:
        if view.task in seen or view.parent not in views:
            return False
        seen.add(view.task)
        view = views[view.parent]
    return True
