"""Lets workflows replay although they share an asyncio semaphore or lock with other runs.

A replay sees its steps end in the recorded order, so it may need as many permits at once as its
first run had, and keeps those that it has until it gets the rest. Therefore:

- Replays take turns at each lock, so that two of them do not each hold a part of it.
- A replay stands still, without a time limit, while others hold what it waits for.
- If replays wait for each other at different locks, the youngest is suspended and begins again.

Nobody gets a permit that the lock would not give. asyncio does not know who holds a lock, so
`acquire` and `release` are wrapped.

Letting replays pass without a permit would be faster, but the lock may also protect code between
steps.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import cache, partial, wraps
from itertools import count
from typing import Any
from weakref import WeakKeyDictionary

from mesh.agent.workflow.step_positions import STEP
from mesh.agent.workflow.step_runner import StepRunner

RECHECK_S = 1.0
"""How often a replay that stands still looks for a deadlock."""


class Usage:
    """Who uses one lock.

    Attributes:
        holders: their numbers of permits. None stands for all code that is never replayed.
        turns: the replays that want it, of which the first has its turn.
    """

    def __init__(self) -> None:
        self.holders: Counter[Locks | None] = Counter()
        self.turns: dict[Locks, asyncio.Event] = {}

    def end_turn(self, attempt: "Locks") -> None:
        """An attempt no longer needs a turn, so the next one gets it."""
        if attempt in self.turns:
            self.turns.pop(attempt).set()
            if self.turns:
                next(iter(self.turns.values())).set()


class Locks:
    """The locks of one attempt.

    Attributes:
        waiting: how many of its tasks wait for each lock.
        stands_still: whether its replay cannot go on without one of them.
        serial: is higher for a younger attempt.
    """

    def __init__(self, step_runner: StepRunner) -> None:
        self._history, self._host = step_runner.history, step_runner.host
        self._scheduler = step_runner.scheduler
        self.loop = asyncio.get_running_loop()
        self.waiting: Counter[Any] = Counter()
        self.stands_still = self._will_recheck = False
        self.serial = next(_serials)
        self._turns: dict[Usage, None] = {}
        self._at_turn: Counter[asyncio.Event] = Counter()

    async def acquire(self, lock: Any, plain: Callable[[], Awaitable[bool]]) -> None:
        """Take a permit, in this attempt's turn if it is replaying."""
        usage, scheduler = _usage_of(lock), self._scheduler
        scheduler.locks = self
        self.waiting[lock] += 1
        try:
            if not scheduler.is_over and self._history.next_unread(scheduler.released):
                await self._until_turn(usage)
            await plain()
            usage.holders[self] += 1
        finally:
            _take_one(self.waiting, lock)
            self.stands_still = False
            self.leave(lock)

    async def _until_turn(self, usage: Usage) -> None:
        self._turns[usage] = None
        turn = usage.turns.setdefault(self, asyncio.Event())
        if len(usage.turns) == 1:
            turn.set()
        self._at_turn[turn] += 1
        try:
            await turn.wait()
        finally:
            _take_one(self._at_turn, turn)

    def leave(self, lock: Any) -> None:
        """End the turn at a lock, if this attempt neither holds nor wants it any more."""
        usage = _usage_of(lock)
        if self not in usage.holders and lock not in self.waiting:
            self._turns.pop(usage, None)
            usage.end_turn(self)

    def end_turns(self) -> None:
        """The replay has caught up, or the attempt is over."""
        self.stands_still = False
        while self._turns:
            self._turns.popitem()[0].end_turn(self)

    def hold_up(self, ready: int | None) -> bool:
        """Whether the replay must wait for others' locks before the end at position `ready`."""
        scheduler, history = self._scheduler, self._history
        self.stands_still = False
        if not self.waiting or scheduler.live is not None:
            return False
        if place := history.next_unread(scheduler.released):
            is_needed = ready is None or history.position(place) < ready
        else:  # An undo step may be registered after the last record.
            is_needed = ready is None and scheduler.is_replay
        if not (is_needed and (self.blockers() or self._is_changing_hands())):
            return False
        self.stands_still = True
        if not self._will_recheck and self._host.after is not None:
            self._will_recheck = True
            self._host.after(RECHECK_S, self._recheck)
        if self._must_give_way():
            is_working = any(wait.runs for wait in scheduler.waits)
            if self._host.leave is None or is_working or not history.positions:
                return False
            scheduler.suspend([next(iter(history.positions))])  # It has ended, so this resumes.
        return True

    def _recheck(self) -> None:
        self._will_recheck = False
        self._scheduler.dispatch()

    def blockers(self) -> set["Locks | None"]:
        """The others who hold the locks that it waits for, or have their turn at them."""
        found: set[Locks | None] = set()
        for usage in map(_usage_of, self.waiting):
            first = next(iter(usage.turns)) if self in usage.turns else self
            found.update(usage.holders if first is self else [first])
        return found - {self}

    def _is_changing_hands(self) -> bool:
        """Whether a permit or a turn has been given to a task that has not woken yet."""
        queues = (getattr(lock, "_waiters", None) or () for lock in self.waiting)
        is_granted = any(queue[0].done() for queue in queues if queue)
        return is_granted or any(turn.is_set() for turn in self._at_turn)

    @property
    def is_stuck(self) -> bool:
        """Whether it releases nothing until it gets another lock."""
        is_idle = self.stands_still or self._scheduler.waits_only_for(self.waiting.total())
        return is_idle and not self._is_changing_hands()

    def deadlocked_with(self) -> set["Locks"]:
        """All that it waits for, also through others. Empty if any of them can go on."""
        found: set[Locks] = set()
        pending = self.blockers()
        while pending:
            each = pending.pop()
            if each is None or not each.is_stuck:
                return set()
            found.add(each)
            pending |= each.blockers() - found
        return found

    def _must_give_way(self) -> bool:
        others = self.deadlocked_with()
        younger = (each for each in others if each.stands_still and each.serial > self.serial)
        return self in others and not any(self in each.deadlocked_with() for each in younger)


_LOCKS: ContextVar[Locks | None] = ContextVar("mesh_locks", default=None)
_usages: WeakKeyDictionary[Any, Usage] = WeakKeyDictionary()
_serials = count()


def watch_locks(step_runner: StepRunner) -> None:
    """Count the locks that the calling task and its tasks take as those of this attempt."""
    _wrap_locks()
    _LOCKS.set(Locks(step_runner))


@cache
def _wrap_locks() -> None:
    _wrap(asyncio.Lock)
    _wrap(asyncio.Semaphore)


def _wrap(kind: Any) -> None:
    plain_acquire, plain_release = kind.acquire, kind.release

    @wraps(plain_acquire)
    async def acquire(lock: Any) -> bool:
        attempt = _caller() if lock.__hash__ else None
        if attempt is not None and attempt.loop is asyncio.get_running_loop():
            await attempt.acquire(lock, partial(plain_acquire, lock))
        else:
            await plain_acquire(lock)
            _usage_of(lock).holders[None] += 1
        return True

    @wraps(plain_release)
    def release(lock: Any) -> None:
        plain_release(lock)
        if holders := _usage_of(lock).holders:
            # Anybody may release a lock, and not only its holder.
            holder = _caller() if _caller() in holders else next(iter(holders))
            _take_one(holders, holder)
            if holder is not None:
                holder.leave(lock)

    kind.acquire, kind.release = acquire, release


def _caller() -> Locks | None:
    return None if STEP.get() else _LOCKS.get()


def _usage_of(lock: Any) -> Usage:
    if lock.__hash__ is None:
        return Usage()  # Such a subclass is not watched.
    return _usages.get(lock) or _usages.setdefault(lock, Usage())


def _take_one(counts: Counter[Any], key: object) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]
