"""Decides which part of a workflow's handler goes on next, the same way in every attempt.

Whatever waits for a step is a `Wait`. When no part of the handler runs, the wait whose step ended
first in the history is released, and runs until it waits again. The first run and every replay
follow this one rule, so they see the same order. The order is the leader's: where several waits
compete, the ends that were heard are first looked up in the history. New work starts only when no
recorded end is left to release, so a replay never starts the loser of a race again.

Branches of `ctx.gather` are watched, and so are the asyncio tasks that the handler starts. What the
loop does between them, such as waking whoever waits for a task or a lock, cannot be, and neither
can the tasks of frameworks: they get `SETTLE_ROUNDS` rounds of the event loop after each release.
A replay waits for a task that is late for its recorded step, because it sleeps or does I/O.

A handler all of whose parts wait for steps alone is suspended: at once where they wait for people,
messages or a long time, and after `AWAY_S` where they wait for other tasks.

Invariants:
    ends-in-order: of two waits that compete, the one whose step ended first is released first.
"""

from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from mesh.agent.outcome import Abandoned, Cancelled
from mesh.agent.records.step_records import DONE, NOTE, RUN_END
from mesh.agent.workflow.history import History
from mesh.agent.workflow.loop_timeouts import canceller
from mesh.agent.workflow.step_positions import (
    BRANCH,
    UNDO,
    Branch,
    LiveItems,
    Patience,
    Wait,
    is_fresh,
    tasks_above,
)

if TYPE_CHECKING:
    from mesh.agent.jobs.children import Event
    from mesh.agent.jobs.parking import Parking

PARK_S = 0.02
"""A handler gives its slot back once it has waited about so long for other tasks."""
AWAY_S = 10.0
"""A handler that waits for other tasks alone is suspended after so long."""
SETTLE_ROUNDS = 16
LATE_S = 60.0
"""How long a replay waits for a task to ask for the step that ended next."""
SHIELDED_S = 2.0
"""How long a branch of a failed attempt may resist cancellation before its wait raises."""
AT_ONCE = -1
"""The position of a wait that goes before all ends, in the order of asking."""

Work = Callable[[Wait], Awaitable[None]]
Function = Callable[[], Coroutine[Any, Any, None]]
Leave = Callable[[], object]
"""Cancels the handler, to suspend it."""
After = Callable[[float, Callable[[], None]], object]
"""Calls a function after so many seconds."""
JoinedBy = Callable[[Branch, object, object], Sequence[Branch] | None]
"""Given a branch, its coroutine and what that yielded: the tasks that are all that it waits for."""


class Host(NamedTuple):
    """What a workflow needs of the event loop that runs it.

    Attributes:
        spawn: runs a coroutine function beside the handler, and returns what cancels it.
        checkpoint: lets the loop's other tasks run.
        run_all: runs functions side by side until all have ended; when the event is set, it
            cancels those that have not.
        deadline: when the cancel scopes around the caller run out, by the loop's clock.
        leave: None where the handler always stays in memory.
    """

    parking: "Parking"
    clock: Callable[[], float]
    spawn: Callable[[Function], Callable[[], object]]
    checkpoint: Callable[[], Awaitable[None]]
    run_all: Callable[[list[Function], "Event | None"], Awaitable[None]]
    deadline: Callable[[], float]
    leave: Leave | None
    after: After | None


class Listener(NamedTuple):
    """Whom a scheduler tells.

    Attributes:
        read_ends: has the newest ends of the history read, and `Scheduler.ended` called.
        abandoned: a wait was cancelled, by a race of the given branch or by the event loop.
        goes_on: the handler has come to rest, or is about to be shown an end or to start work.
        is_stuck: nothing is left to release, and no work that could end has been started.
        may_leave: whether nothing else keeps the handler in memory.
        is_halted: whether the attempt is about to be stopped or to wind down.
    """

    read_ends: Callable[[], None]
    abandoned: Callable[[Wait, Branch | None], None]
    goes_on: Callable[[], None]
    is_stuck: Callable[[], None]
    may_leave: Callable[[], bool]
    is_halted: Callable[[], bool]


class LiveWork(LiveItems, Protocol):
    """A branch whose items the handler reads while it runs: a `LiveBranch`."""

    branch: Branch

    def stop(self, error: Exception | None) -> None:
        """Cancels it because the attempt is over, and raises any error in the reader."""


class HeldLocks(Protocol):
    """The asyncio locks of an attempt: its `Locks`."""

    def hold_up(self, ready: int | None) -> bool:
        """Whether the replay must wait for others' locks before the end at position `ready`."""

    def end_turns(self) -> None:
        """The replay has caught up, or the attempt is over."""


class Scheduler:
    """The branches and waits of one attempt. Confined to the loop that runs the handler.

    Attributes:
        current: the branch that has the loop; None in a task that is no branch.
        waits: all that have not ended.
        released: the highest position that has been released.
        is_behind: every end so far was dealt with before the handler was last suspended.
        starts_work: False where no new work may start.
        hands_over: its worker is stopping, so it is suspended as soon as no step runs.
        has_slept: a sleep has ended since then, so any further one is taken for polling.
        running_units: how many steps of frameworks are at work. They have no wait meanwhile.
        is_replay: the handler only goes through its history.
        held: how many requests must be answered before new work starts.
        awaited: the places that the handler waits for, once it is suspended.
        error: what every wait raises, once the attempt cannot go on.
        live: the branch whose items the handler is reading while it runs (`LiveBranch`).
        tasks: the branches that are asyncio tasks and have not ended, by place.
        joined_by: is set once the handler has started such a task.
        locks: is set once the handler has asked for an asyncio lock or semaphore.
    """

    def __init__(self, history: History, host: Host, listener: Listener, seen: int = 0) -> None:
        self._history = history
        self._host = host
        self._listener = listener
        self._seen = seen - 1
        self.root = Branch()
        self.current: Branch | None = None
        self.waits: dict[Wait, None] = {}
        self.released = AT_ONCE
        self.is_behind = seen > 0
        self.starts_work = True
        self.is_replay = False
        self.hands_over = self.has_slept = False
        self.running_units = 0
        self._held_back: list[Wait] = []
        self.held = 0
        self.awaited: list[str] = []
        self.error: Exception | None = None
        self.live: LiveWork | None = None
        self.tasks: dict[str, Branch] = {}
        self.joined_by: JoinedBy | None = None
        self.locks: HeldLocks | None = None
        self.activity = 0
        """Grows whenever a wait begins or ends."""
        self._is_free = False
        self._busy: set[object] = set()
        """Branches and waits that are about to run."""
        self._elsewhere: dict[str, Branch] = {}
        """Branches that wait for something that is neither a step nor a branch, by place."""
        self._beside_tasks: dict[Branch, Callable[[], object] | None] = {}
        """What cancels each branch that is no task and may be waiting for one."""
        self._splits: dict[Event, list[Branch]] = {}
        """The branches of each open `split`, by the event that cancels them; outer ones first."""
        self._stopped: set[Branch] = set()
        """The branches that are being cancelled because the attempt has failed."""
        self._late = ""
        """The place of the step that a late task was last waited for at."""
        self._waits_for_late = True
        self._has_own_tasks = False
        self._has_task_callbacks = False
        """Whether the loop may be about to start a task, or to wake a branch that waits for one."""
        self._ready: list[tuple[int, int, Wait]] = []
        self._order = count()
        self._unknown: dict[str, list[Wait]] = {}
        self._shown: set[str] = set()
        self._heard: dict[Wait, None] = {}
        """Their steps have ended, and their positions are not known."""
        self._unstarted: dict[Wait, None] = {}
        self._starting: deque[Wait] = deque()
        self._starter: Wait | None = None
        self._unparked: dict[Wait, None] = {}
        self._patience: Counter[str] = Counter()
        self._withdrawn = 0
        self._is_settling = self._will_park = self._will_look = False

    @property
    def is_unwatched(self) -> bool:
        """Whether a branch waits for something that is no step."""
        return any(not (each.blocked or each.is_background) for each in self._elsewhere.values())

    def waits_only_for(self, locks: int) -> bool:
        """Whether so many waits for locks account for all that the handler waits for."""
        return not (self.waits or self._busy or self.is_over) and 0 < len(self._elsewhere) <= locks

    def has_passed(self, place: str) -> bool:
        """Whether the handler will no longer ask for a record, now that new work may start."""
        if not (self._has_own_tasks or self.is_unwatched):
            return True
        return self._has_task_ended(place) or bool(tasks_above(place) and not self._waits_for_late)

    def _has_task_ended(self, place: str) -> bool:
        """Whether the task that would lead to a record has ended in this attempt."""
        started = list(filter(self._history.has_started, tasks_above(place)))
        return bool(started) and started[-1] not in self.tasks

    @property
    def is_over(self) -> bool:
        """Whether the handler has ended, or cannot go on."""
        return self._is_free or self.error is not None

    @property
    def is_all_watched(self) -> bool:
        """Whether every part of the handler is a branch that waits for steps alone."""
        return not (self._elsewhere or self._has_own_tasks)

    @property
    def awaits_deadline(self) -> bool:
        """Whether a wait was ended by a cancel scope's deadline before, and waits for it again."""
        return any(wait.is_withdrawn and wait.has_deadline for wait in self.waits)

    @property
    def waits_in_vain(self) -> bool:
        """Whether the handler still waits for what an earlier attempt had cancelled by now."""
        if not self._withdrawn or self._patience["deadline"]:
            return False
        is_decided = self.is_all_watched and not self._history.has_fresh_calls
        return is_decided or self._withdrawn == len(self.waits)

    # Waiting.

    async def wait(self, wait: Wait, work: Work | None = None) -> None:
        """Do the work that leads to the end of a wait, if any, and go on when it is its turn."""
        if not _runs_ahead(wait):
            await self._after_live_items(wait.owner)
        if self.error is not None:
            raise self.error
        branch = self.current
        # A step's function, or a framework's unit, may itself wait for something.
        outer = None if branch is None else branch.wait
        self._add(wait, branch, has_work=work is not None)
        try:
            if work is None and len(self.waits) == 1:
                await self._let_others_begin(wait)
            self.dispatch()
            if work is not None:
                while not (wait.is_started or wait.is_released):
                    await self._sleep(wait)
                self._start_next(wait)
                await work(wait)
                self._hear(wait)
            while not wait.is_released:
                await self._sleep(wait)
            self._unpark(wait)
            await self._host.parking.regain()
            if wait.withdraws is not None and wait.position != AT_ONCE and not wait.ends_on_failure:
                self._shown.update(wait.places)
        except BaseException as error:
            if not isinstance(error, Exception):
                self._abandon(wait, None)
            raise
        finally:
            self._remove(wait)
            if branch is None:
                self.dispatch()
            else:
                branch.wait = outer

    async def until_new_work(self, wait: Wait, first: Work) -> None:
        """Wait until new work may start, for a caller whose work is no step, and do `first`."""
        if not _runs_ahead(wait):
            await self._after_live_items(wait.owner)
        branch = self.current
        outer = None if branch is None else branch.wait
        self._add(wait, branch, has_work=True)
        try:
            self.dispatch()
            while not wait.is_started:
                await self._sleep(wait)
            await first(wait)
        finally:
            self._remove(wait)
            if branch is not None:
                branch.wait = outer

    async def hang(self, wait: Wait) -> None:
        """The work of a wait cannot go on: it waits until the attempt ends."""
        while True:
            await self._sleep(wait)

    def retarget(self, wait: Wait, place: str) -> None:
        """A wait ends with another step than it began with."""
        self._forget_places(wait)
        wait.places, wait.ends_on_failure = (place,), False
        if wait.position is None:
            self._locate(wait)

    def set_patience(self, wait: Wait, patience: Patience) -> None:
        """What a wait waits for has become something else."""
        if wait.is_gone:
            return
        self._patience[wait.patience] -= 1
        self._patience[patience] += 1
        wait.patience, wait.since = patience, self._host.clock()
        if patience != "soon":
            self._park_later(wait)
        else:
            self._unpark(wait)
        if self.current is None:
            self.dispatch()

    @contextmanager
    def in_one_turn(self) -> Iterator[None]:
        """Nothing else goes on while the caller waits here, as if it had not waited at all."""
        holder = object()
        self.take_turn(holder)
        try:
            yield
        finally:
            self.end_turn(holder)

    def take_turn(self, holder: object) -> None:
        """Let nothing else go on until `end_turn` is called with the same holder."""
        self._busy.add(holder)

    def end_turn(self, holder: object) -> None:
        """End the turn of a holder, if it has one."""
        if holder in self._busy:
            self._busy.remove(holder)
            if self.current is None:
                self.dispatch()

    def expect_own_tasks(self) -> None:
        """The handler has started a task that is about to wait for a step."""
        self._has_own_tasks = True

    async def _after_live_items(self, asking: Branch) -> None:
        """Keep the handler from acting on items that are not recorded yet."""
        if self.live is not None and self.live.branch not in asking.lineage():
            await self.live.finish()
        if self.current is not None and self.current.reads is not None:
            await self.current.reads.finish()

    async def _let_others_begin(self, wait: Wait) -> None:
        """A recorded step takes no time, but tasks that were started before it still begin."""
        self._busy.add(wait)
        await self._host.checkpoint()
        self._busy.discard(wait)

    async def _sleep(self, wait: Wait) -> None:
        if self.error is None:
            wait.event = self._host.parking.make_event()
            await wait.event.wait()
        if self.error is not None:
            raise self.error

    def _add(self, wait: Wait, branch: Branch | None, *, has_work: bool) -> None:
        self.activity += 1
        self.waits[wait] = wait.owner.waits[wait] = None
        self.bring_forward(wait.owner)
        if branch is None:
            self._has_own_tasks = True
        else:
            branch.wait = wait
            self._rest(branch)
        self._patience[wait.patience] += 1
        self._patience["deadline"] += wait.has_deadline
        if wait.position is None:
            self._locate(wait)
        else:
            self._make_ready(wait, wait.position)
        if has_work and not wait.is_started:
            self._unstarted[wait] = None
        elif not has_work and not wait.is_withdrawn:
            self._hear(wait, dispatch=False)

    def _remove(self, wait: Wait) -> None:
        self._busy.discard(wait)
        if wait.is_gone:
            return
        self.activity += 1
        wait.is_gone = True
        del self.waits[wait], wait.owner.waits[wait]
        self._heard.pop(wait, None)
        self._unstarted.pop(wait, None)
        self._start_next(wait)
        self._patience[wait.patience] -= 1
        self._patience["deadline"] -= wait.has_deadline
        self._withdrawn -= wait.is_withdrawn
        self._forget_places(wait)
        self._unpark(wait)

    def _abandon(self, wait: Wait, by: Branch | None) -> None:
        is_given_up = not wait.is_gone and self.error is None and not self._is_free
        self._remove(wait)
        if is_given_up:
            self._listener.abandoned(wait, by)

    def is_wanted(self, place: str) -> bool:
        """Whether another part of the handler waits for a step, or has been shown its end."""
        if place in self._unknown or place in self._shown:
            return True
        return place.startswith("=") and any(place in wait.places for wait in self.waits)

    # Positions.

    def ended(self, places: Sequence[str]) -> None:
        """These steps have got their positions in the history."""
        for place in places:
            for wait in self._unknown.pop(place, ()):
                wait.missing -= 1
                is_failure = wait.ends_on_failure and self._history.steps[place].state != DONE
                if wait.position is None and (is_failure or not wait.missing):
                    self._place(wait)

    def _locate(self, wait: Wait) -> None:
        positions = self._history.positions
        unknown = [place for place in wait.places if place not in positions]
        wait.missing = len(unknown)
        for place in unknown:
            self._unknown.setdefault(place, []).append(wait)
        if len(unknown) < len(wait.places):
            self._place(wait)

    def _place(self, wait: Wait) -> None:
        """Find the position of a wait, if the history has got so far."""
        steps, positions = self._history.steps, self._history.positions
        # Once the undo steps are due, a child fails because of that, and this is not shown.
        limit = positions.get(UNDO, len(positions)) if not self.starts_work else len(positions)
        shown = [
            place
            for place in wait.places
            if place in positions
            and not steps[place].is_withdrawn
            and (positions[place] < limit or steps[place].state == DONE or not steps[place].task)
        ]
        failures = [positions[place] for place in shown if steps[place].state != DONE]
        if wait.ends_on_failure and failures:
            self._make_ready(wait, min(failures))
        elif len(shown) == len(wait.places):
            self._make_ready(wait, max([positions[place] for place in shown]))
        elif len(shown) + wait.missing < len(wait.places) and not wait.is_withdrawn:
            wait.is_withdrawn = True
            self._withdrawn += 1
            if not self.starts_work:
                self._heard.pop(wait, None)

    def _make_ready(self, wait: Wait, position: int) -> None:
        wait.position = position
        self._heard.pop(wait, None)
        heappush(self._ready, (position, next(self._order), wait))

    def _forget_places(self, wait: Wait) -> None:
        for place in wait.places if wait.missing else ():
            others = [each for each in self._unknown.pop(place, ()) if each is not wait]
            if others:
                self._unknown[place] = others
        wait.missing = 0

    def _hear(self, wait: Wait, *, dispatch: bool = True) -> None:
        is_hidden = wait.is_withdrawn and not self.starts_work
        if wait.position is None and not (wait.is_gone or wait.is_released or is_hidden):
            self._heard[wait] = None
        if dispatch:
            self.dispatch()

    def heard(self) -> list[Wait]:
        """The waits whose steps have ended, though the history read so far does not say so."""
        return list(self._heard)

    def give_up_order(self, waits: Sequence[Wait]) -> None:
        """The history does not have the ends of these waits: they go on after all that it has."""
        for wait in waits:
            if wait in self._heard:
                self._make_ready(wait, len(self._history.positions))

    # Turns.

    def dispatch(self) -> None:
        """Let the next part of the handler go on, if none runs."""
        if self._is_free:
            for wait in self.waits:
                wait.is_started = True
                wait.is_released = (
                    wait.is_released or wait in self._heard or wait.position is not None
                )
                _wake(wait)
        elif self._busy or self._is_settling or self.error is not None:
            return
        elif self._has_own_tasks or self._elsewhere or self._has_task_callbacks:
            self._is_settling = True
            self._host.spawn(self._settle)
        else:
            self._decide()

    async def _until_quiet(self) -> None:
        quiet = 0
        while quiet < SETTLE_ROUNDS:
            activity = self.activity
            await self._host.checkpoint()
            quiet = quiet + 1 if activity == self.activity else 0

    async def _settle(self) -> None:
        await self._until_quiet()
        self._is_settling = False
        self._has_task_callbacks = bool(self.tasks)
        if self._is_free:
            self.dispatch()
        elif not self._busy and self.error is None:
            self._decide()

    def _decide(self) -> None:
        if self._ready or self._heard or self._unstarted or not self.is_unwatched:
            self._listener.goes_on()
        while self._ready and self._ready[0][2].is_gone:
            heappop(self._ready)
        if self.locks and self.locks.hold_up(self._ready[0][0] if self._ready else None):
            # The time limits for a replay that does not move begin again afterwards.
            self.activity, self._late = self.activity + 1, ""
            return
        if self._is_task_late():
            return
        while self._ready:
            position, _, wait = heappop(self._ready)
            if not wait.is_gone and not wait.is_released:
                # A fresh call ends after the steps that earlier attempts recorded behind it.
                if len(self.waits) > 1 or not any(map(is_fresh, wait.places[:1])):
                    self.released = max(self.released, position)
                self._release(wait, is_new=position >= self._seen)
                return
        self._end_turns_at_locks()
        if self._heard:
            wait = next(iter(self._heard))
            if len(self.waits) == 1 and not wait.needs_order:
                self._release(wait, is_new=True)  # Nothing competes with it.
                return
            self._listener.read_ends()
        if self.held or (self.starts_work and self._listener.is_halted()):
            return
        if self.starts_work and self._unstarted and not self.waits_in_vain:
            self._starting.extend(self._unstarted)
            self._unstarted.clear()
            if self._starter is None:
                self._start_next(None)
        if self._heard:
            return
        if not self.starts_work or self.waits_in_vain:
            self._listener.is_stuck()
        else:
            self._consider_leaving()

    def _end_turns_at_locks(self) -> None:
        if self.locks is not None:
            self.locks.end_turns()

    def _start_next(self, after: Wait | None) -> None:
        """Let work start in the order in which it was asked for: not every loop keeps that."""
        if after is not self._starter:
            return
        self._starter = None
        while self._starting and self._starter is None and self.starts_work:
            wait = self._starting.popleft()
            if not (wait.is_gone or wait.is_withdrawn or wait.is_released):
                self._starter, wait.is_started = wait, True
                _wake(wait)

    def _release(self, wait: Wait, *, is_new: bool) -> None:
        self.is_behind = self.is_behind and not is_new
        wait.is_released = True
        self._heard.pop(wait, None)
        self._busy.add(wait)
        _wake(wait)

    # Branches.

    async def follow(self, handler: Awaitable[Any]) -> Any:
        """Run the handler itself."""

        async def run() -> Any:
            try:
                value = await handler
            except Exception:
                # `asyncio.gather` leaves the other tasks running when one of them fails.
                for task in self.foreground() if self.error is None else ():
                    self.cancel(task, self.root)
                raise
            await self._after_live_items(self.root)
            if self.tasks:
                await self._leave_tasks()
            return value

        return await self.watch(self.root, run())

    async def watch(self, branch: Branch, work: Awaitable[Any]) -> Any:
        """Run a branch in the calling task."""
        BRANCH.set(branch)
        return await _Watched(self, branch, work)

    async def split(
        self, owner: Branch, branches: list[Branch], functions: list[Callable[[], Awaitable[bool]]]
    ) -> None:
        """Run functions as branches of `owner`. One that returns True cancels the others."""
        await self._after_live_items(owner)
        make_event = self._host.parking.make_event
        begins = [None, *(make_event() for _ in branches[1:])]
        parent, stop, left = self.current, make_event(), dict.fromkeys(branches)

        async def decide(function: Callable[[], Awaitable[bool]], own: Branch) -> None:
            is_decided = await function()
            del left[own]
            if not own.is_cancelled and (is_decided or not left):
                self._busy.add(stop)  # Whoever opened the branches goes on first.
                for other in tuple(left):
                    self.cancel(other, owner)
                if parent is not None:
                    parent.follower, branches[-1].follower = branches[-1].follower, None
                stop.set()

        async def run(index: int) -> None:
            branch, begin = branches[index], begins[index]
            BRANCH.set(branch)
            if begin is not None:
                await begin.wait()  # Not every loop begins tasks in their order.
            if not (branch.is_cancelled or branch in self._stopped):
                await _Watched(self, branch, decide(functions[index], branch))

        for branch, follower in zip(branches, [*begins[1:], None], strict=True):
            branch.parent, branch.follower = owner, follower
        owner.branches |= left
        self._busy.update(branches)
        self._splits[stop] = branches
        if parent is None:
            self._has_own_tasks = True
        else:
            parent.is_split = True
            branches[-1].follower, parent.follower = parent.follower, None
        try:
            await self._host.run_all([partial(run, index) for index in range(len(branches))], stop)
            if owner in self._stopped and self._host.after is not None:
                # The owner's cancellation is on its way, and the error must not overtake it.
                is_shielded = make_event()
                self._host.after(SHIELDED_S, is_shielded.set)
                await is_shielded.wait()
            if not all(branch.is_cancelled for branch in left):
                raise self.error or Cancelled(
                    "a branch was cancelled from outside, so the others were stopped too: catch "
                    "CancelledError in a branch that awaits a task which may be cancelled"
                )
            await self._host.parking.regain()
        finally:
            for branch in branches:
                self._rest(branch)  # It may have been cancelled before it began.
                del owner.branches[branch]
            del self._splits[stop]
            self._busy.discard(stop)
            if parent is None:
                self.dispatch()
            else:
                parent.is_split = False

    def cancel(self, branch: Branch, by: Branch) -> None:
        """A branch has lost a race of `by`: it and all below it take no further step."""
        branch.is_cancelled = True
        for wait in tuple(branch.waits):
            self._abandon(wait, by)
            if wait.cancel is not None:
                wait.cancel()
        if branch.cancel is not None and not branch.is_background:
            branch.cancel()
        elif branch.branches and (cancel := self._beside_tasks.get(branch)) is not None:
            cancel()
        for below in branch.branches:
            self.cancel(below, by)

    def resumed(self, branch: Branch) -> None:
        """A branch has the loop."""
        self.current = branch
        self._elsewhere.pop(branch.place, None)
        self._beside_tasks.pop(branch, None)

    def paused(self, branch: Branch, coroutine: object = None, yielded: object = None) -> None:
        """A branch's coroutine waits for something. Without one, the branch has come to its end."""
        self.current, has_ended = None, coroutine is None
        if branch.wait is None and not branch.is_split and not has_ended:
            tasks = self.joined_by(branch, coroutine, yielded) if self.joined_by else None
            if self.tasks and branch.cancel is None:
                self._beside_tasks[branch] = canceller()
            if tasks is None:
                self._elsewhere[branch.place] = branch
            else:
                self.join(branch, tasks)
        self._rest(branch)
        if branch is not self.root or not has_ended:
            self.dispatch()

    def _rest(self, branch: Branch) -> None:
        self._busy.discard(branch)
        if branch.follower is not None and not branch.is_split:
            branch.follower.set()
            branch.follower = None

    # Branches that are asyncio tasks.

    def task_began(self, task: Branch, cancel: Callable[[], object]) -> None:
        """A branch has created a task, which is in the background until it is seen to matter."""
        assert task.parent is not None, "a branch has created it"
        self.activity += not task.parent.is_background
        self._has_task_callbacks = True
        task.cancel, task.is_background, task.is_cancelled = cancel, True, task.parent.is_cancelled
        self.tasks[task.place], task.parent.branches[task] = task, None

    def task_ended(self, task: Branch) -> None:
        """A task has ended. Those that it has created may go on."""
        assert task.parent is not None, "a branch has created it"
        self.activity += not task.is_background
        task.cancel = None
        del self.tasks[task.place]
        if not task.branches:
            del task.parent.branches[task]

    def join(self, branch: Branch, tasks: Sequence[Branch]) -> None:
        """A branch waits for tasks, so they matter as much as it does."""
        self._has_task_callbacks = True
        if branch.is_background:
            branch.joins = tasks
        else:
            for task in tasks:
                self.bring_forward(task)

    def bring_forward(self, branch: Branch) -> None:
        """From now on a task keeps the workflow in memory while it works, and ends with it."""
        if branch.is_background:
            branch.is_background = False
            self.join(branch, branch.joins)

    def foreground(self) -> list[Branch]:
        """The running tasks that have taken a step, or that the handler has waited for."""
        return [task for task in self.tasks.values() if not task.is_background]

    def _is_task_late(self) -> bool:
        """Whether the next end belongs to a task that is still on its way to that step."""
        if not (self._elsewhere and self._waits_for_late) or self.live is not None:
            return False
        place = self._history.next_step_of_a_task(self.released)
        if not place or (self._ready and self._ready[0][0] < self._history.position(place)):
            return False
        if self._has_task_ended(place):
            return False
        if self._history.repeats_work and not any(each.drifts for each in self._elsewhere.values()):
            return False  # It waits for a lock or a queue, which that work may have to release.
        above = place[: place.rfind(".") + 1]
        while above and above not in self.tasks and above not in self._elsewhere:
            above = above[: above.rfind(".", 0, -1) + 1]
        if not self._is_on_its_way(self._elsewhere.get(above) or self.tasks.get(above, self.root)):
            return False
        if place != self._late and self._host.after is not None:
            self._late = place
            self._host.after(LATE_S, partial(self._give_up_on_late, place))
        return True

    def _is_on_its_way(self, branch: Branch) -> bool:
        """Whether a branch needs no step to go on, but sleeps, or waits for tasks that do."""
        if _has_waits(branch):
            return False
        if branch.place in self._elsewhere:
            return True
        below = [each for each in branch.branches if not each.is_background]
        return bool(below) and all(map(self._is_on_its_way, below))

    def _give_up_on_late(self, place: str) -> None:
        if place == self._late == self._history.next_step_of_a_task(self.released):
            self._waits_for_late = False
            self.dispatch()

    async def _leave_tasks(self) -> None:
        """The handler has returned. Tasks that it has just cancelled withdraw their steps first."""
        with self.in_one_turn():
            await self._until_quiet()

    # The slot.

    def _park_later(self, wait: Wait) -> None:
        """Give the slot back, but not for a task that has ended by then."""
        if wait.is_parked:
            return
        if self._host.after is None:
            self._park(wait)
            return
        self._unparked[wait] = None
        if not self._will_park:
            self._will_park = True
            self._host.after(PARK_S, self._park_waiting)

    def _park_waiting(self) -> None:
        self._will_park = False
        unparked, self._unparked = self._unparked, {}
        for wait in unparked if self.error is None else ():
            if wait.is_released or wait in self._heard or wait.patience == "soon":
                continue
            if self._host.clock() - wait.since >= PARK_S / 2:
                self._park(wait)
            else:
                self._park_later(wait)

    def _park(self, wait: Wait) -> None:
        wait.is_parked = True
        self._host.parking.begin_wait()

    def _unpark(self, wait: Wait) -> None:
        self._unparked.pop(wait, None)
        if wait.is_parked:
            wait.is_parked = False
            self._host.parking.abandon_wait()

    # Suspension, and other ends.

    def hand_over(self) -> None:
        """Suspend the handler as soon as no step runs, so that another worker continues it."""
        self.hands_over = True
        if self.waits and not self.is_over:
            self.dispatch()

    async def hold_back(self, wait: Wait, place: str) -> None:
        """Leave a step to the next attempt. Nothing is open at `place`, so that begins at once."""
        wait.awaited = lambda: (place,)
        self._held_back.append(wait)
        self.set_patience(wait, "long")
        await self.hang(wait)

    def _could_leave(self) -> bool:
        # There may be thousands of branches, and this is asked whenever one of them rests.
        patience = self._patience
        if patience["soon"] > self._withdrawn or patience["here"] or patience["deadline"]:
            return False
        is_idle = self.starts_work and not (
            self._busy or self._is_settling or self._heard or self.held
        )
        return is_idle and self.error is None and self._host.leave is not None

    def _consider_leaving(self) -> None:
        if not self._could_leave():
            return
        if self.hands_over or not self._patience["tasks"]:
            self._leave()
        elif self._host.after is not None and not self._will_look:
            self._will_look = True
            self._host.after(AWAY_S, self._look)

    def _look(self) -> None:
        self._will_look = False
        if not self._could_leave() or not self.waits or self._host.after is None:
            return
        left = max(wait.since for wait in self.waits) + AWAY_S - self._host.clock()
        if left <= 0:
            self._leave()
        else:
            self._will_look = True
            self._host.after(left, self._look)

    def _leave(self) -> None:
        is_held_back = not self.running_units and any(not wait.is_gone for wait in self._held_back)
        if (self.is_unwatched and not is_held_back) or not self._listener.may_leave():
            return
        if self._withdrawn:
            self._listener.is_stuck()
            return
        places = [
            each
            for wait in self.waits
            for each in (wait.awaited() if wait.awaited else wait.places)
        ]
        if places:
            self.suspend(places)

    def suspend(self, places: Sequence[str]) -> None:
        """End this attempt until one of these steps has ended."""
        self.awaited = list(dict.fromkeys(places))
        self.close(
            Cancelled(
                "the workflow is suspended and will be replayed later, so cleanup code cannot use "
                "ctx. To undo work, register it with `ctx.compensate`"
            )
        )
        if self._host.leave is not None:
            self._host.leave()

    def close(self, error: Exception, *, wakes: bool = False) -> None:
        """The attempt cannot go on. With `wakes` nobody cancels the handler, so its waits raise.

        Branches are cancelled instead. An error cannot reach a wait that is doing its work, so a
        branch would be able to catch it in a replay, but not in the first run.
        """
        if self.error is not None:
            return
        self.error = error
        self._end_turns_at_locks()
        if self.live is not None:
            self.live.stop(error if wakes else None)
        for stop, branches in self._splits.items() if wakes else ():
            stop.set()
            self._stopped.update(branches)
        for wait in tuple(self.waits):
            if wait.cancel is not None:
                wait.cancel()
            elif wait.owner in self._stopped and self._host.after is not None:
                self._host.after(SHIELDED_S, partial(_wake, wait))
            elif wakes:
                _wake(wait)
        cancels = [task.cancel for task in self.foreground()]
        if cancels:
            # Otherwise these would take the cancellations for results, or wait at an empty queue.
            cancels += self._beside_tasks.values()
        for cancel in filter(None, cancels):
            cancel()

    def let_go(self) -> None:
        """The handler has ended. Tasks that it left running go on, in no particular order."""
        self._is_free = True
        self._end_turns_at_locks()
        if self.error is None:
            self.dispatch()


def _runs_ahead(wait: Wait) -> bool:
    """Whether a wait is a framework's own, in a run that checks a live stream."""
    return wait.owner.runs_ahead and wait.withdraws in (None, (NOTE, RUN_END))


def _has_waits(branch: Branch) -> bool:
    """Whether a branch waits for a step, other than through its asyncio tasks."""
    return bool(branch.waits) or any(not each.cancel for each in branch.branches if each.waits)


def _wake(wait: Wait) -> None:
    if wait.event is not None:
        wait.event.set()
        wait.event = None


class _Watched:
    """A branch's coroutine, which tells when it waits and when it goes on."""

    __slots__ = ("_awaited", "_branch", "_scheduler")

    def __init__(self, scheduler: Scheduler, branch: Branch, awaited: Awaitable[Any]) -> None:
        self._scheduler = scheduler
        self._branch = branch
        self._awaited = awaited

    def __await__(self) -> Generator[Any, Any, Any]:
        scheduler, branch = self._scheduler, self._branch
        inner: Any = self._awaited.__await__()
        sent: Any = None
        error: BaseException | None = None
        try:
            while True:
                scheduler.resumed(branch)
                try:
                    if error is None:
                        trap = inner.send(sent)
                    else:
                        raised, error = error, None
                        trap = inner.throw(raised)
                except StopIteration as end:
                    return end.value
                scheduler.paused(branch, self._awaited, trap)
                try:
                    sent = yield trap
                except BaseException as thrown:  # passed on to the branch
                    error = thrown
                    if isinstance(thrown, GeneratorExit | Abandoned) and not branch.is_background:
                        scheduler.close(
                            Cancelled(
                                "this execution of the handler was abandoned, so it can no longer "
                                "use ctx"
                            )
                        )
                    if isinstance(thrown, GeneratorExit):
                        inner.close()  # The garbage collector may have closed it first.
                        raise
        finally:
            scheduler.paused(branch)
