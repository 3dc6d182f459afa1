"""The steps of one attempt at a workflow: what is on record answers, the rest is kept.

The handler runs from its top in every attempt (docs/protocols/runs.md). Steps that ended before
answer at once. Branches go on in the order in which their steps ended, the first time and in each
replay: whoever comes too early waits until the one before it waits again.

A handler all of whose branches wait for steps alone need not stay in memory. It is put away: at
once where they wait for people, messages or a long time, and after `AWAY_S` where they wait for
other tasks. Whoever runs it cancels it then, and ends its attempt with `Journal.awaited`.

Invariants:
    one-value-a-place: the value of a step goes to the same step alone.
"""

from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count
from threading import get_ident
from typing import TYPE_CHECKING, Any, Literal, TypeVar

import msgspec

from mesh.agent.notes import (
    ASK,
    BEGIN,
    CALL,
    LABEL_LIMIT,
    NOTE,
    OPEN,
    RECEIVE,
    SLEEP,
    refused,
)  # fmt: skip
from mesh.agent.outcome import Cancelled, WorkflowChanged
from mesh.agent.places import BRANCH, LANE, STEP, Branch, branch_of, keyed
from mesh.local.errors import Refused
from mesh.local.messages import NIL, KeptStep, LocalJob, SettledTask

if TYPE_CHECKING:
    from mesh.agent.children import Child, Children, Event
    from mesh.agent.parking import Parking

T = TypeVar("T")

PARK_S = 0.02
"""A handler gives its slot back once it has waited about so long for other tasks."""
AWAY_S = 10.0
"""A handler that waits for other tasks alone is put away after so long."""
_WORDS = {
    CALL: "a call of", NOTE: "the step", BEGIN: "the step", SLEEP: "a", ASK: "the question",
    RECEIVE: "a message",
}  # fmt: skip

Patience = Literal["soon", "here", "tasks", "long", "branches"]
"""What is waited for: something that ends soon, and is worth the slot; a task that belongs to this
attempt; other tasks; something that may take days; or the branches of this one."""
STAYS = ("soon", "here")
"""A handler that waits for these is not put away."""


class Wait:
    """What a branch waits for.

    Attributes:
        position: which end it was of all, once it has come.
        is_parked: whether the slot was given back for it.
    """

    __slots__ = ("is_parked", "patience", "place", "position", "since")

    def __init__(self, patience: Patience, place: str = "", since: float = 0) -> None:
        self.patience = patience
        self.place = place
        self.since = since
        self.position = -1
        self.is_parked = False


Arrived = Callable[[], None]
"""To be called when what is awaited has come, before its branch goes on."""
Leave = Callable[[], object]
"""Cancels the handler, to put it away."""
After = Callable[[float, Callable[[], None]], object]
"""Calls a function after so many seconds."""


class Journal:
    """The steps of one attempt. Confined to the loop that runs the handler.

    Args:
        job: the attempt.
        children: keeps steps.
        parking: where the job stands with its slot.
        make_event: what branches wait with.
        clock: seconds.
        leave: cancels the handler, to put it away; None where it always stays.
        after: calls a function later.
    """

    def __init__(
        self,
        job: LocalJob,
        children: "Children",
        parking: "Parking",
        *,
        make_event: Callable[[], "Event"],
        clock: Callable[[], float],
        leave: Leave | None = None,
        after: After | None = None,
    ) -> None:
        self._job = job
        self._children = children
        self._parking = parking
        self._make_event = make_event
        self._clock = clock
        self._leave = leave
        self._after = after
        self._steps: dict[str, KeptStep] = {}
        self._positions: dict[str, int] = {}
        self._begun: set[str] = set()
        self._places: dict[str, str] = {}
        """Where children stand, by their task."""
        self._fresh: set[str] = set()
        self._root = Branch()
        self._branches: dict[Branch, None] = {}
        self._current: Branch | None = None
        self._running = 1
        self._turns: list[tuple[float, int, Event, Branch]] = []
        self._numbers = count()
        self._waiting = dict.fromkeys(("soon", "here", "tasks", "long"), 0)
        """How many branches wait, by how long it may take."""
        self._will_look = False
        self._will_park = False
        self.thread = get_ident()
        """That of its loop."""
        self.awaited: list[str] = []
        """The places that it waits for, once it is put away."""
        self.changed: WorkflowChanged | None = None
        """The handler asked for another step than before, and ends with that."""

    async def recall(self) -> None:
        """Has the steps on record told."""
        if self._job.steps > 1:
            self.take(await self._children.recall(self._job))

    def take(self, steps: Iterable[KeptStep]) -> None:
        """Takes the steps on record: those that ended, in that order, and the open ones."""
        for step in steps:
            self._steps[step.place] = step
            if step.state != OPEN:
                self._positions[step.place] = len(self._positions)
            place = step.place.partition("!")[0]
            while place and place not in self._begun:
                self._begun.add(place)
                place = place.rpartition(".")[0]

    # Where the handler is.

    @property
    def branch(self) -> Branch:
        """Where steps are counted here: the branch that asks, or the lane that it is in."""
        branch, lane = self.asking, LANE.get()
        return lane[1]() if lane is not None and lane[0] is branch else branch

    @property
    def asking(self) -> Branch:
        """The branch that asks, also where it does so from a task that it started by itself."""
        return self._current or BRANCH.get() or self._root

    @contextmanager
    def in_lane(self, find: Callable[[], Branch]) -> Iterator[None]:
        """Steps stand in the lane that `find` gives, also those of tasks that are started here."""
        self._check_open("a framework's step")
        reset = LANE.set((self.asking, find))
        try:
            yield
        finally:
            LANE.reset(reset)

    @property
    def is_catching_up(self) -> bool:
        """Whether what is said here was said by an earlier attempt: its next step was begun.

        After the last step of a branch, that is the next one of the branch that opened it.
        """
        if not self._begun or STEP.get():
            return False
        branch = self.branch
        while branch.following not in self._begun:
            is_new = branch.count and f"{branch.place}{branch.count}" not in self._begun
            if is_new or branch.parent is None:
                return False
            branch = branch.parent
        return True

    @contextmanager
    def step(self, what: str, key: str = "") -> Iterator[str]:
        """A step is under way; gives its place.

        Raises:
            Refused: another one of the same branch is, or this is in a step.
            Cancelled: the handler is put away, and is to end.
        """
        self._check_open(what)
        if key:
            yield keyed(key)
            return
        branch = self.branch
        if branch.under_way:
            raise Refused(
                "Concurrent",
                f"{what} begins while {branch.under_way} is under way, and another time either "
                "may come first: write `await ctx.gather(…)`, or give each a key, "
                '`ctx.options(key="…")`',
            )
        branch.count += 1
        branch.under_way = what
        try:
            yield f"{branch.place}{branch.count}"
        finally:
            branch.under_way = ""

    def _check_open(self, what: str) -> None:
        if self.changed is not None:
            raise self.changed
        if self.awaited:
            raise Cancelled(
                f"{what} begins in a handler that is put away until a step ends: what is "
                "cleaned up there may use nothing of ctx"
            )
        if STEP.get():
            raise Refused(
                "InStep",
                f"{what} begins in a function that is a step itself, and would not be asked "
                "for again when that answers from record: do it in the handler",
            )

    # What is on record.

    def recorded(self, place: str, kind: str, label: str) -> KeptStep | None:
        """The step on record at a place, open or ended.

        Raises:
            WorkflowChanged: it is another one.
        """
        step = self._steps.get(place)
        return None if step is None else self._checked(step, kind, label)

    def _checked(self, step: KeptStep, kind: str, label: str) -> KeptStep:
        is_same = step.kind == kind or (kind == NOTE and step.kind == BEGIN)
        if is_same and (step.label == label or kind == ASK):
            return step
        self.changed = WorkflowChanged(
            f"at place {step.place} the workflow asks for {_WORDS[kind]} {label}, and "
            f"{_WORDS.get(step.kind, step.kind)} {step.label} is on record there: put the code "
            f"back, give what is new another version, and `mesh redrive {self._job.task}`"
        )
        raise self.changed

    def _check_change(self, error: Refused) -> None:
        """Whether a custodian refused a step because another one stands there."""
        if error.kind == WorkflowChanged.__name__:
            self.changed = WorkflowChanged(error.message)
            raise self.changed from None

    # Children.

    def child(self, place: str, skill: str) -> "Child | None":
        """The child that ended at a place; None where there is none, or it has not ended.

        Raises:
            WorkflowChanged: something else is on record there.
            Refused: it was refused.
        """
        step = self._steps.get(place)
        if step is None:
            return None
        if step.kind == NOTE and step.label == _refusal_of(skill):
            raise Refused(step.error_kind, step.error_message)
        step = self._checked(step, CALL, skill)
        if step.state == OPEN:
            return None
        from mesh.agent.children import Child

        child = Child(step.task, skill, _Happened())
        child.settle(
            SettledTask(
                task=step.task,
                state=step.state,
                value=step.value,
                error_kind=step.error_kind,
                error_message=step.error_message,
                attempts=step.attempts,
            )
        )
        return child

    async def submitted(
        self, skill: str, place: str, submission: Awaitable[list["Child"]]
    ) -> list["Child"]:
        """Children that are submitted now; that they are refused is kept, too.

        Raises:
            Refused: they are.
            WorkflowChanged: something else is on record there.
        """
        try:
            return await self.wait(place, "soon", lambda arrived: submission)
        except Refused as error:
            self._check_change(error)
            await self.keep(place, NOTE, _refusal_of(skill), refused(error).body())
            raise

    def know(self, children: list["Child"], places: list[str], is_fresh: bool) -> None:
        """Remembers where children stand; fresh ones are of this attempt alone."""
        self._places.update(zip((child.id for child in children), places, strict=True))
        if is_fresh:
            self._fresh.update(places)

    async def ends(
        self, children: list["Child"], wait: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        """Waits until children have ended, by `wait` where one has not."""
        waiting = [child for child in children if not child.is_settled]
        if not waiting:
            if len(self._branches) > 1:
                places = [self._places[child.id] for child in children]
                await self._turn(
                    max((self._positions.get(place, 0) for place in places), default=0)
                )
            return
        left = len(waiting)

        async def all_of(arrived: Arrived) -> None:
            def one_less() -> None:
                nonlocal left
                left -= 1
                if not left:
                    arrived()

            for child in waiting:
                child.arrived = one_less
            await wait()

        # It goes on when all have ended, so any of them may wake it: the last one.
        place = self._places[waiting[-1].id]
        await self.wait(place, "here" if place in self._fresh else "tasks", all_of)

    # Steps.

    async def keep(
        self,
        place: str,
        kind: str,
        label: str,
        body: msgspec.Raw = NIL,
        patience: Patience = "soon",
    ) -> KeptStep:
        """Has a step kept, and waits for its end.

        Raises:
            Refused: it cannot be kept.
            WorkflowChanged: another step is on record there.
        """
        keep = partial(self._children.keep, self._job, place, kind, label, body)
        try:
            step = await self.wait(place, patience, keep)
        except Refused as error:
            self._check_change(error)
            raise
        return self._checked(step, kind, label)

    async def wait(
        self, place: str, patience: Patience, awaited: Callable[[Arrived], Awaitable[T]]
    ) -> T:
        """Waits for a step, the slot given back meanwhile where it may take long.

        Args:
            place: where it stands.
            patience: how long it may take.
            awaited: what to await; it is given what to call when the end has come.
        """
        branch = self._current
        if branch is None:
            return await self._wait_beside(patience, awaited)
        wait = branch.waits = Wait(patience, place, self._clock())
        self._waiting[patience] += 1
        if patience != "soon":
            self._park_later(wait)
        try:
            value = await awaited(partial(self._arrived, branch, wait))
        except BaseException:
            if wait.is_parked:
                self._parking.abandon_wait()
            raise
        finally:
            branch.waits = None
            self._waiting[patience] -= 1
        if wait.is_parked:
            branch.wants_slot = True
            try:
                await self._parking.end_wait()
            finally:
                branch.wants_slot = False
        if len(self._branches) > 1:
            await self._turn(wait.position if wait.position >= 0 else self._next_position())
        return value

    def _park_later(self, wait: Wait) -> None:
        """Gives the slot back, but not for a task that has ended by then."""
        if self._after is None:
            self._park(wait)
        elif not self._will_park:
            self._will_park = True
            self._after(PARK_S, self._park_waiting)

    def _park_waiting(self) -> None:
        self._will_park = False
        for branch in (self._root, *self._branches):
            wait = branch.waits
            if wait is None or wait.is_parked or wait.patience in ("soon", "branches"):
                continue
            if wait.position >= 0:
                continue  # it is about to go on
            if self._clock() - wait.since >= PARK_S / 2:
                self._park(wait)
            else:
                self._park_later(wait)

    def _park(self, wait: Wait) -> None:
        wait.is_parked = True
        self._parking.begin_wait()

    async def _wait_beside(
        self, patience: Patience, awaited: Callable[[Arrived], Awaitable[T]]
    ) -> T:
        """The same in a task that the handler started by itself."""
        if patience == "soon":
            return await awaited(_nothing)
        async with self._parking.waiting():
            return await awaited(_nothing)

    def _arrived(self, branch: Branch, wait: Wait) -> None:
        """What a branch waits for has ended: it is about to go on."""
        wait.position = self._next_position()
        if branch.waits is wait:
            self._wake(branch)

    def _next_position(self) -> int:
        return len(self._positions) + next(self._numbers)

    async def answered(self, place: str) -> None:
        """Waits until it is the turn of a step that ended before."""
        if len(self._branches) > 1:
            await self._turn(self._positions.get(place, 0))

    # Branches.

    async def follow(self, handler: Coroutine[Any, Any, T]) -> T:
        """Runs the handler itself."""
        BRANCH.set(self._root)
        try:
            value: T = await _Watched(self, self._root, handler)
        finally:
            self._steps, self._positions = {}, {}  # whoever looks at it later needs no history
        if self.changed is not None:
            raise self.changed
        return value

    async def split(
        self,
        place: str,
        functions: list[Callable[[], Coroutine[Any, Any, None]]],
        run_all: Callable[[list[Callable[[], Coroutine[Any, Any, None]]]], Awaitable[None]],
    ) -> None:
        """Runs functions as branches of a step, until all have ended."""
        if not functions:
            return
        branches = [branch_of(place, number + 1) for number in range(len(functions))]
        begins = [self._make_event() for _ in branches[1:]]
        for branch, follower in zip(branches, begins, strict=False):
            branch.follower = follower
        self._branches.update(dict.fromkeys(branches))
        self._running += len(branches)
        parent = self._current
        if parent is not None:
            parent.waits = Wait("branches")
            parent.open = len(branches)
            for branch in branches:
                branch.parent = parent
        try:
            await run_all(
                [
                    partial(self._run, *each)
                    for each in zip(branches, functions, [None, *begins], strict=True)
                ]
            )
        finally:
            if parent is not None:
                parent.waits = None
            for branch in branches:
                self._drop(branch)  # one that was cancelled before it began

    async def _run(
        self,
        branch: Branch,
        function: Callable[[], Coroutine[Any, Any, None]],
        begins: "Event | None",
    ) -> None:
        BRANCH.set(branch)
        if begins is not None:
            await begins.wait()  # not every loop begins tasks in their order
        await _Watched(self, branch, function())

    def resumed(self, branch: Branch) -> None:
        """A branch has the loop."""
        self._current = branch
        self._wake(branch)

    def suspended(self, branch: Branch) -> None:
        """A branch waits for something."""
        self._current = None
        if not branch.wants_slot:
            self._rest(branch)

    def ended(self, branch: Branch) -> None:
        """A branch has come to its end."""
        self._current = None
        parent = branch.parent
        if parent is not None:
            parent.open -= 1
            if not parent.open:
                self._wake(parent)  # it goes on at once
        self._drop(branch)

    def _drop(self, branch: Branch) -> None:
        self._branches.pop(branch, None)
        self._rest(branch)

    def _rest(self, branch: Branch) -> None:
        if branch.follower is not None:
            branch.follower.set()
            branch.follower = None
        if branch.runs:
            branch.runs = False
            self._running -= 1
            if not self._running:
                self._all_wait()

    def _wake(self, branch: Branch) -> None:
        if not branch.runs:
            branch.runs = True
            self._running += 1

    def _all_wait(self) -> None:
        if self._turns:
            *_, event, branch = heappop(self._turns)
            self._wake(branch)
            event.set()
        elif self._leave is not None and not self.awaited:
            self._consider_leaving()

    async def _turn(self, position: float) -> None:
        """Waits until nobody runs whose step ended earlier."""
        branch = self._current
        if branch is None:
            return
        # Whoever was woken meanwhile, such as by a lock, goes first.
        while self._running > 1 or (self._turns and self._turns[0][0] < position):
            turn = (position, next(self._numbers), self._make_event(), branch)
            heappush(self._turns, turn)
            branch.waits = Wait("soon")
            try:
                await turn[2].wait()
            except BaseException:
                if turn in self._turns:
                    self._turns.remove(turn)
                    heapify(self._turns)
                raise
            finally:
                branch.waits = None

    # Putting it away.

    def _waits(self) -> list[Wait] | None:
        """What the branches wait for, if that is steps alone."""
        waits = [branch.waits for branch in (self._root, *self._branches) if not branch.blocked]
        if None in waits:
            return None
        found = [wait for wait in waits if wait.patience != "branches"]
        return None if any(wait.patience in STAYS for wait in found) else found

    def _consider_leaving(self) -> None:
        # There may be thousands of branches, and this is asked whenever one of them rests.
        waiting = self._waiting
        if waiting["soon"] or waiting["here"]:
            return
        if waiting["tasks"]:
            if self._after is not None and not self._will_look:
                self._will_look = True
                self._after(AWAY_S, self._look)
        elif waiting["long"]:
            waits = self._waits()
            if waits:
                self._go_away(waits)

    def _look(self) -> None:
        self._will_look = False
        waits = None if self._running or self.awaited or self._turns else self._waits()
        if not waits or self._after is None:
            return
        newest = max(wait.since for wait in waits)
        left = newest + AWAY_S - self._clock()
        if left <= 0:
            self._go_away(waits)
        else:
            self._will_look = True
            self._after(left, self._look)

    def _go_away(self, waits: list[Wait]) -> None:
        assert self._leave is not None, "it may be put away"
        self.awaited = [wait.place for wait in waits]
        self._leave()


class _Happened:
    """What nobody has to wait for."""

    def set(self) -> None:
        """It has happened already."""

    async def wait(self) -> None:
        """Returns at once."""


def _nothing() -> None:
    return


def _refusal_of(skill: str) -> str:
    return f"refused: {skill}"[:LABEL_LIMIT]


class _Watched:
    """A branch's coroutine, which tells when it waits and when it goes on."""

    __slots__ = ("_awaited", "_branch", "_journal")

    def __init__(self, journal: Journal, branch: Branch, awaited: Awaitable[Any]) -> None:
        self._journal = journal
        self._branch = branch
        self._awaited = awaited

    def __await__(self) -> Generator[Any, Any, Any]:
        journal, branch = self._journal, self._branch
        inner: Any = self._awaited.__await__()
        sent: Any = None
        error: BaseException | None = None
        try:
            while True:
                journal.resumed(branch)
                try:
                    if error is None:
                        trap = inner.send(sent)
                    else:
                        raised, error = error, None
                        trap = inner.throw(raised)
                except StopIteration as end:
                    return end.value
                journal.suspended(branch)
                try:
                    sent = yield trap
                except BaseException as thrown:  # noqa: BLE001  # passed on to the branch
                    error = thrown
        finally:
            journal.ended(branch)
