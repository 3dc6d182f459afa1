"""Decides which queued tasks wait on disk, and says when more of them are wanted in memory.

A *lane* holds replicated tasks that a short queue would start one after the other, and that wait
for the same things; see `Backlog.lane_of`. Only the first few, its *window*, pass the gate and are
queued as usual. So the queue in memory has the head of every lane, and its priorities and fairness
apply to the whole backlog.

A task that comes to a full window, or to a lane in which others wait already, is held at the gate.
It joins the lane's *overflow* when the step ends, and is paged out as soon as its family can be. A
window is refilled from the overflow and the disk together, so a task's place does not depend on
where it waits.

A task that turns out to wait for something that the rest of its lane does not, such as the limit of
its customer, is *diverted* to a side lane for that cause. Side lanes work like the others, but
their windows share a smaller allowance of their own.

Windows shrink as lanes become more numerous, down to four tasks. Tasks that could hold each other
up never share a lane. Resumed and retried tasks have their own, and so do those for a named peer. A
task that waits for a concurrency limit, for the rate of its `per` value or for a pause moves to a
*side lane* for that cause. One that waits for an equal task's cached result or for its run's budget
gives up its place in the window, and stays in memory.

A child whose family is busy waits in memory, in the same order as those on disk, because otherwise
running workflows would fill the part of the lane that is in memory (its *window*) and starve the
suspended ones.

Exclusive tasks are not paged out. In a shared lane, the tasks of one busy key would fill the window
and hold up all other keys. A lane for each key would keep a window for each key in memory, which
saves nothing when keys are many.

Invariants:
    windows-add-up: a window or an overflow has exactly the accepted tasks that refer to it.
"""

from bisect import bisect_left, insort
from collections import Counter
from hashlib import blake2b

from mesh.definitions.limits import PEOPLE
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import LOCAL
from protocols.tasks.parts import Part
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.rows.index import NUMBER_LIMIT, QUEUED, entry_key
from protocols.tasks.state.schedule import SCHEDULE
from protocols.tasks.state.task import ACCEPTED, Task
from protocols.wire import encode

FULL_WINDOWS = 8
"""This many lanes can have windows of the full size. With more lanes, the windows shrink."""
WINDOW_LEAST = 4
"""A window has room for this many tasks, however large they are and however many lanes exist."""
SIDE_SHARE = 4
"""The windows of side lanes are this many times smaller, and shrink down to one task."""
SIDE_MARK = b"+"
"""Separates the name of a lane from the digest of a cause, in the name of a side lane."""
ASIDE = b""
"""Stands for a lane in the window of the tasks that were set aside."""


class Window:
    """The first tasks of one sub-queue (lane) of the backlog, which are in memory and may start."""

    __slots__ = ("_backlog", "bytes", "held", "lane", "tasks")

    def __init__(self, backlog: "Backlog", lane: bytes) -> None:
        self._backlog = backlog
        self.lane = lane
        self.tasks = self.bytes = 0
        self.held: Task | None = None
        """The task that the gate has held last. Those behind the window wait for the same."""

    def remove(self, task: Task) -> None:
        """Remove a task that has started, ended or left from this window's count and size."""
        if task is self.held:
            self.held = None
        self.tasks -= 1
        self.bytes -= task.size
        self._backlog.has_shrunk(self)


class Overflow:
    """The tasks of one sub-queue (lane) that are too far back to start, but are still in memory.

    Attributes:
        keys: The keys that their entries in the index would have, in order.
    """

    __slots__ = ("_backlog", "_key_of", "keys", "lane")

    def __init__(self, backlog: "Backlog", lane: bytes) -> None:
        self._backlog = backlog
        self.lane = lane
        self.keys: list[bytes] = []
        self._key_of: dict[Task, bytes] = {}

    @property
    def tasks(self) -> int:
        return len(self.keys)

    def key_of(self, task: Task) -> bytes:
        """Return the index key by which a task is ordered in this overflow."""
        return self._key_of[task]

    def add(self, task: Task, key: bytes) -> None:
        """Insert a task in the order of its index key."""
        self._key_of[task] = key
        insort(self.keys, key)

    def remove(self, task: Task) -> None:
        """Forget a task that has moved up into the window, has ended or has left."""
        del self.keys[bisect_left(self.keys, self._key_of.pop(task))]
        if not self.keys:
            del self._backlog.overflows[self.lane]


class Backlog(Part):
    """Splits a leader's queued tasks into lanes, and lets only the first of each be scheduled.

    A *lane* is a sub-queue of tasks that wait for the same things. Its first tasks are its
    *window*, and the rest can be paged out.

    Attributes:
        turned_away: The tasks that join the overflows when this step ends, with their lanes.
        overflows: The overflows that have tasks, by lane.
        low: The lanes that have tasks behind their windows, and room for them.
    """

    def __init__(self, context: LeaderContext) -> None:
        self._parameters = context.parameters
        self._store = context.store
        self._partitions = context.partitions
        self._windows: dict[bytes, Window] = {}
        self._side_windows = 0
        self._long: dict[bytes, None] = {}
        """The lanes that may have tasks behind their windows."""
        self.turned_away: dict[Task, bytes] = {}
        self.overflows: dict[bytes, Overflow] = {}
        self.low: dict[bytes, None] = {}

    def lane_of(self, task: Task) -> bytes:
        """Return the key of a task's sub-queue. Tasks that could block each other never share one.

        Tasks that resume or are retried go before new ones, and deeper ones before their callers.
        The caller's version decides how long a call waits for the peer that it names, and a call
        that named no version may move to another.
        """
        envelope = task.envelope
        said: tuple[object, ...] = (
            pool_of(task).key,
            envelope.priority,
            envelope.submitter,
            task.is_resuming,
        )
        if envelope.parent:
            caller = self._store.tasks.get(envelope.parent) if envelope.to else None
            said += (envelope.depth, envelope.is_version_open, caller and pool_of(caller).key[:2])
        elif envelope.is_version_open and (task.bounds.turn or task.bounds.event) is None:
            said += (True,)
        if envelope.is_version_implied:
            said += ("implied",)
        if task.is_resuming and envelope.may_change_version and not task.steps:
            said += ("no steps",)  # It may change its version, unlike the others that resume.
        digest = blake2b(encode(said), digest_size=8, person=b"mesh lane")
        return QUEUED + digest.hexdigest().encode()

    def turns_away(self, task: Task) -> bool:
        """Put a ready task into its sub-queue (lane), and return whether it is too far back.

        Only the first tasks of a lane, its window, may be scheduled. Local and exclusive tasks,
        schedules and questions for people have no lane, and are never turned away.
        """
        if task.partition == LOCAL:
            if task.envelope.bounds is not None:
                # It may get a booking or a reservation now, and must keep it when it is promoted.
                self.admit(task, ASIDE)
            return False
        if isinstance(task.window, Window) or not _has_lane(task):
            return False
        lane = self.lane_of(task)
        if task.window is not None and task.window.lane.startswith(lane):
            return True
        return self._enter(task, lane)

    def divert(self, task: Task, cause: str, keep: bool = False) -> bool:
        """Move a blocked task to a separate sub-queue (side lane), so that others can pass it.

        `cause` names what blocks the task, such as a concurrency limit.

        Returns:
            Whether the task is behind the first tasks (window) of that lane, which `keep`
                prevents. It is then checked again in its turn. Otherwise the caller has to have
                it checked when the cause ends.
        """
        if task.partition == LOCAL or not isinstance(task.window, Window):
            return False
        lane = self._side_lane(task, cause)
        if task.window.lane == lane:
            return False
        task.leave_window()
        if keep:
            self.admit(task, lane)
        return not keep and self._enter(task, lane)

    def has_diverted(self, task: Task, cause: str) -> bool:
        """Return whether earlier tasks may be queued separately for `cause`, such as a limit.

        `task` must not pass such tasks.
        """
        return bool(self._long) and self._side_lane(task, cause) in self._long

    def _side_lane(self, task: Task, cause: str) -> bytes:
        digest = blake2b(cause.encode(), digest_size=8, person=b"mesh lane")
        return self.lane_of(task) + SIDE_MARK + digest.hexdigest().encode()

    def _enter(self, task: Task, lane: bytes) -> bool:
        """Put a task into a lane, and return whether it is behind the window."""
        # The window may be waiting for what a task has reserved already.
        if (lane not in self._long and self.room(lane) > 0) or task.account.tab is not None:
            self.admit(task, lane)
            return False
        task.leave_window()  # It was in another lane's overflow if its version has changed.
        self.turned_away[task] = lane
        self._long[lane] = None
        return True

    def line_up(self, task: Task, lane: bytes) -> None:
        """Put a task in order among those of its sub-queue (lane) that are too far back to start.

        The task's rows have to be written before this is called.
        """
        rank = self._partitions.by_number[task.partition].rank_of(task.id)
        overflow = self.overflows.get(lane)
        if overflow is None:
            overflow = self.overflows[lane] = Overflow(self, lane)
        order = (NUMBER_LIMIT - task.weight_us, task.accepted_wall, rank)
        overflow.add(task, entry_key(lane, task.id, *order))
        task.window = overflow

    def admit(self, task: Task, lane: bytes) -> None:
        """Put a task into the schedulable head (window) of a sub-queue, unless it is in one."""
        self.turned_away.pop(task, None)
        if task.state == ACCEPTED and not isinstance(task.window, Window):
            task.leave_window()
            window = self._windows.get(lane)
            if window is None:
                window = self._windows[lane] = Window(self, lane)
                self._side_windows += SIDE_MARK in lane
            window.tasks += 1
            window.bytes += task.size
            task.window = window

    def set_aside(self, task: Task) -> None:
        """Take a task out of the head of its sub-queue while it waits for a reason of its own.

        The task then keeps its callers and children in memory. So it keeps its place instead if
        memory is nearly full, because the work that it waits for might be refused otherwise.
        """
        aside, most = self._windows.get(ASIDE), self._parameters.pending_tasks
        has_room = aside is None or aside.tasks < most // 2
        has_room &= self._store.has_room(most // 4, self._parameters.pending_bytes // 4)
        if isinstance(task.window, Window) and task.window is not aside and has_room:
            task.leave_window()
            self.admit(task, ASIDE)

    def room(self, lane: bytes, quarters: int = 4) -> int:
        """Return how many more tasks fit into the schedulable head (window) of a sub-queue.

        The window counts as full at `quarters` quarters of its size.
        """
        window, parameters = self._windows.get(lane), self._parameters
        tasks, size = (0, 0) if window is None else (window.tasks, window.bytes)
        if SIDE_MARK in lane:
            least, shares = 1, 4 * SIDE_SHARE * max(FULL_WINDOWS, self._side_windows)
        else:
            least = min(WINDOW_LEAST, parameters.resident_tasks)
            shares = 4 * max(FULL_WINDOWS, len(self._windows) - self._side_windows)
        most = parameters.resident_tasks * FULL_WINDOWS * quarters // shares
        if size >= parameters.resident_bytes * FULL_WINDOWS * quarters // shares:
            most = 0
        return max(most, least) - tasks

    def note_held(self, task: Task) -> None:
        """Remember a task as the latest in its sub-queue (lane) that a limit has held back."""
        if isinstance(task.window, Window):
            task.window.held = task

    def held_in(self, lane: bytes) -> Task | None:
        """Return the latest task at the head of a sub-queue (lane) that a limit has held back."""
        window = self._windows.get(lane)
        return None if window is None else window.held

    def has_more_behind(self, task: Task) -> bool:
        """Return whether more tasks may wait behind the head (window) of a task's sub-queue."""
        return task.window is not None and task.window.lane in self._long

    def has_shrunk(self, window: Window) -> None:
        """Update the schedulable head (window) of a sub-queue after a task has left it.

        Request a refill from the tasks behind it, and delete the window if it is empty.
        """
        if window.lane in self._long:
            self.mark_long(window.lane)
        if not window.tasks:
            del self._windows[window.lane]
            self._side_windows -= SIDE_MARK in window.lane

    def mark_long(self, lane: bytes) -> None:
        """Record that a sub-queue (lane) may have more tasks than its schedulable head (window).

        The window is refilled from those once a quarter of it is free.
        """
        self._long[lane] = None
        if self.room(lane, 3) > 0:
            self.low[lane] = None

    def review(self, lane: bytes) -> None:
        """Recheck whether tasks wait behind the schedulable head (window) of a sub-queue.

        If none do, new tasks may enter that window directly.
        """
        led = self._partitions.by_number.values()
        if lane in self.overflows or any(lane in each.index.counts for each in led):
            self.mark_long(lane)
        else:
            self._long.pop(lane, None)

    def check(self) -> None:
        """Assert that each sub-queue (lane) counts exactly its own tasks, and none is forgotten."""
        counted = [task for task in self._store.tasks.values() if task.window is not None]
        assert all(task.state == ACCEPTED for task in counted), "windows-add-up: one has started"
        is_held = all(task.is_aside for task in counted if isinstance(task.window, Overflow))
        assert is_held, "windows-add-up: one has passed the gate before its turn"
        counts = Counter(task.window for task in counted)
        parts: list[Window | Overflow] = [*self._windows.values(), *self.overflows.values()]
        assert counts == {part: part.tasks for part in parts}, "windows-add-up: tasks"
        led = self._partitions.by_number.values()
        for lane in (*self.overflows, *[one for each in led for one in each.index.ranges(QUEUED)]):
            is_tended = lane in self._long and (lane in self._windows or lane in self.low)
            assert is_tended, "windows-add-up: nothing will fetch the tasks of a lane"


def _has_lane(task: Task) -> bool:
    """Return whether a task belongs to a lane. One that waits for its key would hold up others."""
    return task.envelope.exclusive is None and task.envelope.skill not in (PEOPLE, SCHEDULE)
