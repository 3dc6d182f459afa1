"""The verb ``outcome``: waits for any task to end, whichever peer leads it.

The caller has only the task's id. This service looks the task up, for as long as its partition is
unavailable, and then attaches to it: from there on the core follows it across failovers.

If only a peer that nobody here knows could have the task, it may have been forgotten long ago, and
then no end would ever come. So that wait is short, unless the task has been seen or awaited before.
"""

import math
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from mesh.local.messages import NIL, SettledTask
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.refusals import unavailable, unknown_task
from mesh.runtime.local_server.waits import Happening, Slots, TrioWaits, Waits
from protocols.errors import Refused
from protocols.tasks.commands import AttachTasks, LookUpTask
from protocols.tasks.events import (
    ChildrenSettled,
    Settled,
    TaskLookedUp,
    TasksSettled,
)
from protocols.tasks.messages import TaskId

WAITERS_LIMIT = 65_536
"""Requests that wait for an outcome at one peer."""
PRINCIPAL_LOOKUPS_LIMIT, TOKEN_LOOKUPS_LIMIT = 32, 256
"""The lookups under way for the tokens of one principal, and for all tokens. Others queue."""
RETRY_S = 0.5
RETURN_S = 20.0
"""How long a missing task is looked for: its client may submit an unreplicated one anew."""
KEEPER_S = 20.0
"""How long a request waits to meet the peer that may have its task, if nobody here knows it."""
RECHECK_S = 5.0
"""After so long, and then twice as long each time, a task that has not ended is looked up again.
One that was not replicated may have been lost with its peer, and then no end would ever come."""


class _OutcomeWanted(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of the verb; `again` means that the caller lost a connection while waiting."""

    task: TaskId
    again: bool = False
    principal: str = ""
    """The peer adds this to a request that was made with a token."""


class _Waiter:
    """One request. `ended` is set when its task has ended."""

    def __init__(self, ended: Happening) -> None:
        self.ended = ended
        self.end: Settled | None = None


class OutcomeService:
    """Answers the request ``outcome``, which waits for a task to end, given only its id."""

    hears = (TasksSettled, ChildrenSettled, TaskLookedUp)

    def __init__(
        self, driver: CommandSink, name_of: Callable[[bytes], str], waits: Waits | None = None
    ) -> None:
        self._driver = driver
        self._name_of = name_of
        self._waits = waits or TrioWaits()
        self._number = 0
        """Counts down, because `TaskService` gives the same commands positive numbers."""
        self._requests: dict[int, tuple[Happening, list[TaskLookedUp], ExitStack]] = {}
        """The lookups in the core. Each keeps its slots even if its request is withdrawn."""
        self._token_slots = Slots(TOKEN_LOOKUPS_LIMIT, self._waits)
        self._principal_slots = WeakValueDictionary[str, Slots]()
        self._waiters: dict[str, dict[_Waiter, None]] = {}
        self._count = 0

    def notify(self, event: msgspec.Struct) -> None:
        """Wake the requests whose task has ended or has been looked up."""
        if not (self._waiters or self._requests):
            return
        match event:
            # With a leader, the event is meant for handlers.
            case TasksSettled() | ChildrenSettled(leader=b""):
                for end in event.settled:
                    for waiter in self._waiters.get(end.task, ()):
                        waiter.end = waiter.end or end
                        waiter.ended.set()
            case TaskLookedUp() if event.request in self._requests:
                answered, answers, held = self._requests.pop(event.request)
                held.close()
                answers.append(event)
                answered.set()

    async def outcome(self, arguments: Any) -> SettledTask:
        """Wait until a task has ended, and return its state with its result or error.

        Raises:
            Refused: UnknownTask, Unavailable, InvalidInput, or Busy.
        """
        wanted = checked(arguments, _OutcomeWanted)
        if self._count >= WAITERS_LIMIT:
            text = f"{WAITERS_LIMIT} requests already wait for an outcome here: use another peer"
            raise Refused("Busy", text)
        waiter = _Waiter(self._waits.event())
        waiters = self._waiters.setdefault(wanted.task, {})
        waiters[waiter] = None
        self._count += 1
        try:
            end = await self._follow(wanted, waiter)
        finally:
            self._count -= 1
            del waiters[waiter]
            if not waiters:
                del self._waiters[wanted.task]
        return SettledTask(
            task=end.task, state=end.state, value=end.value or NIL, error_kind=end.error_kind,
            error_message=end.error_message, attempts=end.attempts, incomplete=end.incomplete,
            producer=self._name_of(end.producer) if end.producer else "",
            confidence=end.confidence, elapsed_us=end.elapsed_us, warnings=end.warnings,
        )  # fmt: skip

    async def _follow(self, wanted: _OutcomeWanted, waiter: _Waiter) -> Settled:
        task, waits = wanted.task, self._waits
        give_up_at = waits.time() + (RETURN_S if wanted.again else 0)
        keeper_due = math.inf if wanted.again else waits.time() + KEEPER_S
        recheck_s = RECHECK_S
        while waiter.end is None:
            found = await self._look_up(task, wanted.principal)
            if found.view is not None:
                await self._submit(AttachTasks(self._next(), (task,)))
                await waits.at_most(waiter.ended, recheck_s)
                recheck_s *= 2
                give_up_at, keeper_due = waits.time() + RETURN_S, math.inf
            elif found.has_unknown_keeper and keeper_due <= waits.time() and waiter.end is None:
                raise unavailable(f"task {task}", found.unavailable)
            elif found.unavailable or waits.time() < give_up_at:
                await waits.at_most(waiter.ended, RETRY_S)
            elif waiter.end is None:
                raise unknown_task(task)
        return waiter.end

    async def _look_up(self, task: str, principal: str) -> TaskLookedUp:
        number = self._next()
        answered, answers, held = self._requests[number] = self._waits.event(), [], ExitStack()
        try:
            if principal:
                own = Slots(PRINCIPAL_LOOKUPS_LIMIT, self._waits)
                for slots in (self._principal_slots.setdefault(principal, own), self._token_slots):
                    await slots.acquire()
                    held.callback(slots.release)
            await self._submit(LookUpTask(number, task))
        except BaseException:
            self._requests.pop(number, None)
            held.close()
            raise
        await answered.wait()
        return answers[0]

    async def _submit(self, command: AttachTasks | LookUpTask) -> None:
        """Gives the core a command, as soon as it is not too busy for it."""
        while True:
            try:
                self._driver.submit(command)
            except Refused as refused:
                if refused.retry_after_ns is None:
                    raise
                await self._waits.sleep(RETRY_S)
            else:
                self._driver.flush()
                return

    def _next(self) -> int:
        self._number -= 1
        return self._number
