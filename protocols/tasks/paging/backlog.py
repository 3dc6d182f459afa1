"""Decides which queued tasks wait on disk, and says when more of them are wanted in memory.

A *lane* holds the replicated tasks of one submitter, priority and pool. Only the first few, its
*window*, are in memory, where they pass the gate and are queued as usual. So the queue in memory
has the head of every lane, and its priorities and fairness apply to the whole backlog. Tasks that
resume or are retried have lanes of their own, so they do not wait behind new ones.

A task that comes to a full window, or to a lane that has tasks on disk, is held at the gate, and
paged out when the step ends.

Invariants:
    windows-add-up: a window counts exactly the accepted tasks that refer to it.
"""

from collections import Counter
from collections.abc import Iterable
from hashlib import blake2b

from protocols.tasks.ids import LOCAL
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.replication.index import QUEUED
from protocols.tasks.replication.led_partitions import LedPartitions
from protocols.tasks.state.people import PEOPLE
from protocols.tasks.state.schedule import SCHEDULE
from protocols.tasks.state.task import ACCEPTED, Task
from protocols.wire import encode

FULL_WINDOWS = 8
"""This many lanes can have windows of the full size. With more lanes, the windows shrink."""
WINDOW_LEAST = 4
"""A window has room for this many tasks, however large they are and however many lanes exist."""
ASIDE = b""
"""Stands for a lane in the window of the tasks that were set aside."""


class Window:
    """The tasks of one lane that are in memory and have not started."""

    __slots__ = ("_backlog", "bytes", "lane", "tasks")

    def __init__(self, backlog: "Backlog", lane: bytes) -> None:
        self._backlog = backlog
        self.lane = lane
        self.tasks = self.bytes = 0

    def remove(self, task: Task) -> None:
        """Stop counting a task that has started, ended or left."""
        self.tasks -= 1
        self.bytes -= task.size
        self._backlog.has_shrunk(self)


class Backlog:
    """The lanes of one custodian.

    Attributes:
        leaving: The tasks that are to be paged out when this step ends, with their lanes.
        low: The lanes that have tasks on disk, and room for them in memory.
    """

    def __init__(self, parameters: TaskParameters, partitions: LedPartitions) -> None:
        self._parameters = parameters
        self._partitions = partitions
        self._windows: dict[bytes, Window] = {}
        self._stored: dict[bytes, None] = {}
        """The lanes that may have tasks on disk, or among those that are leaving."""
        self.leaving: dict[Task, bytes] = {}
        self.low: dict[bytes, None] = {}

    def turns_away(self, task: Task) -> bool:
        """Return whether a task that is ready to be queued has to wait on disk instead."""
        if task.window is not None or task.partition == LOCAL or not _may_wait_on_disk(task):
            return False
        lane = _lane_of(task)
        if lane not in self._stored and self.room(lane) > 0:
            self.admit(task, lane)
            return False
        self.leaving[task] = lane
        self._stored[lane] = None
        return True

    def admit(self, task: Task, lane: bytes) -> None:
        """Let a task wait in memory."""
        self.leaving.pop(task, None)
        if task.state == ACCEPTED and task.window is None:
            window = self._windows.get(lane)
            if window is None:
                window = self._windows[lane] = Window(self, lane)
            window.tasks += 1
            window.bytes += task.size
            task.window = window

    def set_aside(self, task: Task) -> None:
        """Let others of its lane overtake a task that waits for something that only concerns it."""
        aside = self._windows.get(ASIDE)
        has_room = aside is None or aside.tasks < self._parameters.pending_tasks // 2
        if task.window is not None and task.window is not aside and has_room:
            task.leave_window()
            self.admit(task, ASIDE)

    def room(self, lane: bytes, quarters: int = 4) -> int:
        """Return how many more tasks fit into a lane's window, or into this much of it."""
        window, parameters = self._windows.get(lane), self._parameters
        tasks, size = (0, 0) if window is None else (window.tasks, window.bytes)
        shares = 4 * max(FULL_WINDOWS, len(self._windows))
        most = parameters.resident_tasks * FULL_WINDOWS * quarters // shares
        if size >= parameters.resident_bytes * FULL_WINDOWS * quarters // shares:
            most = 0
        return max(most, min(WINDOW_LEAST, parameters.resident_tasks)) - tasks

    def has_shrunk(self, window: Window) -> None:
        """Note that a task has left a window."""
        if window.lane in self._stored:
            self.stored(window.lane)
        if not window.tasks:
            del self._windows[window.lane]

    def stored(self, lane: bytes) -> None:
        """Note that a lane may have tasks on disk. They are fetched once a quarter has gone."""
        self._stored[lane] = None
        if self.room(lane, 3) > 0:
            self.low[lane] = None

    def forget_if_empty(self, lane: bytes) -> bool:
        """Let new tasks of a lane stay in memory again if it has none on disk, and return that."""
        if any(lane in led.index.counts for led in self._partitions.by_number.values()):
            return False
        self._stored.pop(lane, None)
        return True

    def check(self, tasks: Iterable[Task]) -> None:
        """Assert the invariant in the module's docstring, and that no lane is forgotten."""
        counted = [task for task in tasks if task.window is not None]
        assert all(task.state == ACCEPTED for task in counted), "windows-add-up: one has started"
        counts = Counter(task.window for task in counted)
        expected = {window: window.tasks for window in self._windows.values()}
        assert counts == expected, "windows-add-up: tasks"
        for led in self._partitions.by_number.values():
            for lane in led.index.ranges(QUEUED):
                is_tended = lane in self._stored and (lane in self._windows or lane in self.low)
                assert is_tended, "windows-add-up: nothing will fetch the tasks of a lane"


def _may_wait_on_disk(task: Task) -> bool:
    """Return whether a task belongs to a lane.

    Children do not, because their parents wait for them. Nor do tasks that wait for an exclusive
    key or for one peer, because they would hold up the others in their window.
    """
    envelope = task.envelope
    is_ordinary = envelope.exclusive is None and envelope.skill not in (PEOPLE, SCHEDULE)
    return is_ordinary and not (envelope.parent or envelope.to)


def _lane_of(task: Task) -> bytes:
    said = encode(
        (task.pool.key, task.envelope.priority, task.envelope.submitter, task.is_resuming)
    )
    return QUEUED + blake2b(said, digest_size=8, person=b"mesh lane").hexdigest().encode()
