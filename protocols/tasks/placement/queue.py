"""The tasks of one skill that are waiting for a slot, in the order in which they get one.

Tasks that lost their peer come first. The others are ordered by priority, then by depth (children
first, so that their parents can finish), and then fairly between submitters. A higher priority does
not starve a lower one: while lower priorities are waiting, one in every `AGEING` tasks is taken
from them. Tasks that have ended are removed lazily, when they reach the head.

Each submitter has a lane at each priority, and the lanes are served round-robin, one task at a
time. Within a lane, the longest tasks go first if the caller gave estimates, and then the oldest.
So a submitter who queues ten thousand tasks delays someone else's single call only by the tasks
that are already running.
"""

import bisect
import heapq
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator

from protocols.tasks.state.task import ACCEPTED, Task

Rank = tuple[int, int, int]
STALE_LIMIT = 1024
"""How many ended tasks may stay in a queue before it is swept."""
AGEING = 16
"""While lower priorities are waiting, one in this many tasks is taken from them, from each in
turn."""
Heap = list[tuple[Rank, int, Task]]


class Queue:
    """A queue of tasks. `len` does not count ended tasks that have not been removed yet."""

    def __init__(self) -> None:
        self._front: deque[Task] = deque()
        self._levels: dict[int, Lanes] = {}
        """The lanes by priority. No level is empty."""
        self._ranks: list[int] = []
        """The negated priorities in sorted order, so the highest comes first."""
        self._below: dict[int, Heap] = {}
        """The children by negated priority. No heap is empty."""
        self._order = 0
        self._count = 0
        self._stale = 0
        self._passed = {False: 0, True: 0}
        """How many tasks have been taken while lower priorities were waiting, by `only_children`.

        With one count, all turns of the top-level tasks could come when only children are taken.
        """
        self.children = 0
        """How many queued tasks are children of other tasks."""

    def __len__(self) -> int:
        return self._count

    @property
    def kept(self) -> int:
        """The number of tasks in memory, including those that have ended."""
        below, levels = self._below.values(), self._levels.values()
        return len(self._front) + sum(map(len, below)) + sum(map(len, levels))

    def push(self, task: Task) -> None:
        """Add a task according to its priority, depth and submitter."""
        self._count += 1
        self._order += 1
        envelope = task.envelope
        if envelope.depth:
            self._push_child(task, self._order)
            return
        level = self._levels.get(envelope.priority)
        if level is None:
            level = self._levels[envelope.priority] = Lanes()
            bisect.insort(self._ranks, -envelope.priority)
        level.push(task, self._order)

    def push_front(self, task: Task) -> None:
        """Put a task that lost its slot at the front, or a child before those of equal rank."""
        self._count += 1
        if task.envelope.depth:
            self._push_child_first(task)
        else:
            self._front.append(task)

    def put_back(self, tasks: list[Task]) -> None:
        """Put tasks that were popped but could not be used back at the head, in order."""
        self._count += len(tasks)
        for task in reversed(tasks):
            if task.envelope.depth:
                self._push_child_first(task)
            else:
                self._front.appendleft(task)

    def _push_child_first(self, task: Task) -> None:
        self._order += 1
        self._push_child(task, -self._order)

    def _push_child(self, task: Task, order: int) -> None:
        self.children += 1
        heap = self._below.setdefault(-task.envelope.priority, [])
        heapq.heappush(heap, (rank_of(task), order, task))

    def forget(self, task: Task) -> None:
        """Stop counting a queued task that is about to end. It is removed lazily."""
        self._leaves(task)
        self._stale += 1
        if not self._count or (self._stale > STALE_LIMIT and self._stale > self._count):
            self._sweep(lambda each: each.state == ACCEPTED and each is not task)

    def purge(self, leaving: Collection[Task] = ()) -> None:
        """Remove these queued tasks now, together with all tasks that have ended."""
        for task in leaving:
            self._leaves(task)
        if leaving or self._stale:
            self._sweep(lambda each: each.state == ACCEPTED and each not in leaving)

    def pop(self, only_children: bool = False) -> Task | None:
        """Remove and return the next task, or None."""
        while self.children if only_children else self._count:
            passed = self._passed[only_children]
            task = self._pop_in_turn(only_children=True) if only_children else self._pop_any()
            if task.state == ACCEPTED:
                self._leaves(task)
                return task
            self._stale -= 1
            # A task that has ended does not use up its priority's turn.
            self._passed[only_children] = passed
        return None

    def first(self) -> Task | None:
        """Return the next task without removing it, or None if that would take a search."""
        heads = list(self._front)[:1]
        if self._below:
            heads.append(self._below[min(self._below)][0][2])
        if self._ranks:
            heads.append(self._levels[-self._ranks[0]].head())
        return next((task for task in heads if task.state == ACCEPTED), None)

    def upcoming(self) -> Iterator[Task]:
        """Iterate over all queued tasks in order. This copies the queue, so it suits short ones."""
        copy = Queue()
        copy.__dict__.update(self.__dict__)
        copy._passed = self._passed.copy()
        copy._front = self._front.copy()
        copy._below = {rank: heap.copy() for rank, heap in self._below.items()}
        copy._ranks = self._ranks.copy()
        copy._levels = {priority: level.copy() for priority, level in self._levels.items()}
        return iter(copy.pop, None)

    def _leaves(self, task: Task) -> None:
        assert self._count > 0, "one-place: nobody waits"
        self._count -= 1
        if task.envelope.depth:
            self.children -= 1

    def _pop_any(self) -> Task:
        if self._front:
            return self._front.popleft()
        if not self._below and len(self._ranks) == 1:
            return self._pop_level(self._ranks[0])
        return self._pop_in_turn(only_children=False)

    def _pop_in_turn(self, only_children: bool) -> Task:
        # Each priority has up to two groups: its children, and then its top-level tasks.
        groups = [(rank, False) for rank in self._below]
        groups += [] if only_children else [(rank, True) for rank in self._ranks]
        (rank, is_top_level), *waiting = sorted(groups)
        if waiting:
            passed = self._passed[only_children] = self._passed[only_children] + 1
            if passed % AGEING == 0:
                rank, is_top_level = waiting[passed // AGEING % len(waiting)]
        return self._pop_level(rank) if is_top_level else self._pop_child(rank)

    def _pop_child(self, rank: int) -> Task:
        task = heapq.heappop(self._below[rank])[2]
        if not self._below[rank]:
            del self._below[rank]
        return task

    def _pop_level(self, rank: int) -> Task:
        level = self._levels[-rank]
        task = level.pop()
        if not level:
            del self._levels[-rank]
            self._ranks.remove(rank)
        return task

    def _sweep(self, is_wanted: Callable[[Task], bool]) -> None:
        self._front = deque(filter(is_wanted, self._front))
        for rank, heap in tuple(self._below.items()):
            heap[:] = [entry for entry in heap if is_wanted(entry[2])]
            heapq.heapify(heap)
            if not heap:
                del self._below[rank]
        kept = {priority: level.kept(is_wanted) for priority, level in self._levels.items()}
        self._levels = {priority: level for priority, level in kept.items() if level}
        self._ranks = sorted(-priority for priority in self._levels)
        self._stale = 0


class Lane:
    """The queued tasks of one submitter at one priority."""

    __slots__ = ("plain", "submitter", "weighed")

    def __init__(self, submitter: str) -> None:
        self.submitter = submitter
        self.plain: deque[Task] = deque()
        self.weighed: list[tuple[int, int, Task]] = []

    def head(self) -> Task:
        """Return the next task without removing it."""
        return self.weighed[0][2] if self.weighed else self.plain[0]

    def pop(self) -> Task:
        """Remove and return the next task."""
        return heapq.heappop(self.weighed)[2] if self.weighed else self.plain.popleft()

    def copy(self) -> "Lane":
        """Return a copy of the lane."""
        made = Lane(self.submitter)
        made.plain, made.weighed = self.plain.copy(), self.weighed.copy()
        return made

    def kept(self, is_wanted: Callable[[Task], bool]) -> "Lane":
        """Return a copy with only the tasks for which `is_wanted` is true."""
        made = Lane(self.submitter)
        made.plain = deque(filter(is_wanted, self.plain))
        made.weighed = [entry for entry in self.weighed if is_wanted(entry[2])]
        heapq.heapify(made.weighed)
        return made

    def __len__(self) -> int:
        return len(self.plain) + len(self.weighed)


class Lanes:
    """The lanes of one priority. No lane is empty."""

    def __init__(self) -> None:
        self._lanes: dict[str, Lane] = {}
        self._turns: deque[Lane] = deque()

    def __len__(self) -> int:
        return sum(map(len, self._turns))

    def __bool__(self) -> bool:
        return bool(self._turns)

    def push(self, task: Task, order: int) -> None:
        """Add a task to its submitter's lane. A new lane is served after all others."""
        submitter = task.envelope.submitter
        lane = self._lanes.get(submitter)
        if lane is None:
            lane = self._lanes[submitter] = Lane(submitter)
            self._turns.append(lane)
        if task.weight_us:
            heapq.heappush(lane.weighed, (-task.weight_us, order, task))
        else:
            lane.plain.append(task)

    def pop(self) -> Task:
        """Remove and return the next task. A task that has ended does not use its lane's turn."""
        lane = self._turns[0]
        task = lane.pop()
        if not (lane.plain or lane.weighed):
            self._turns.popleft()
            del self._lanes[lane.submitter]
        elif len(self._turns) > 1 and task.state == ACCEPTED:
            self._turns.rotate(-1)
        return task

    def head(self) -> Task:
        """Return the next task without removing it."""
        return self._turns[0].head()

    def copy(self) -> "Lanes":
        """Return a copy with the same tasks and the same order of lanes."""
        return self._of(lane.copy() for lane in self._turns)

    def kept(self, is_wanted: Callable[[Task], bool]) -> "Lanes":
        """Return a copy with only the wanted tasks, and the same order of lanes."""
        kept = [lane.kept(is_wanted) for lane in self._turns]
        return self._of(lane for lane in kept if len(lane))

    @staticmethod
    def _of(lanes: Iterable[Lane]) -> "Lanes":
        made = Lanes()
        made._turns = deque(lanes)
        made._lanes = {lane.submitter: lane for lane in made._turns}
        return made


def rank_of(task: Task) -> Rank:
    """Return the sort key of a child task. A smaller key runs sooner."""
    return (-task.envelope.priority, -task.envelope.depth, -task.weight_us)
