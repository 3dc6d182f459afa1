"""The idle tasks in memory, in groups with their own limits, from which `pager.py` pages out."""

from collections import OrderedDict

from protocols.tasks.parameters import NEVER
from protocols.tasks.state.task import Task


class IdleGroup:
    """Idle tasks in the order in which they were last used, with their sizes and since when.

    A task counts once for each of its open steps, because each may keep a queued child in memory.

    Attributes:
        is_active: False if `next` has found it empty since the last `put`.
    """

    def __init__(self, most_tasks: int, most_bytes: int, age_ns: int) -> None:
        self._most_tasks = most_tasks
        self._most_bytes = most_bytes
        self._age_ns = age_ns
        self._tasks: OrderedDict[Task, tuple[int, int, int]] = OrderedDict()
        self._count = self._bytes = 0
        self._is_emptying = self.is_active = False

    def put(self, task: Task, now: int) -> None:
        """Add a task as the one that was used last."""
        count, size = 1, task.size
        if task.steps is not None:
            count, size = max(1, len(task.steps.open)), size + task.steps.size
        self._tasks[task] = (count, size, now)
        self._count += count
        self._bytes += size
        self.is_active = True

    def take(self, task: Task) -> None:
        """Remove a task that is in this group."""
        count, size, _ = self._tasks.pop(task)
        self._count -= count
        self._bytes -= size

    def is_over(self, eighths: int) -> bool:
        """Return whether it holds more than this share of its limits."""
        has_many = self._count * 8 > self._most_tasks * eighths
        return has_many or self._bytes * 8 > self._most_bytes * eighths

    def next(self, now: int) -> Task | None:
        """Return the oldest task if it has to go.

        Once one has to go, the oldest eighth does too, by number, size or age, to share a commit.
        """
        for task, (_, _, since) in self._tasks.items():
            eighths = 7 if self._is_emptying else 8
            self._is_emptying = self.is_over(eighths) or since + self._age_ns * eighths // 8 <= now
            return task if self._is_emptying else None
        self._is_emptying = self.is_active = False
        return None

    def deadline(self) -> int:
        """Return when to call `next`."""
        for _, _, since in self._tasks.values():
            is_urgent = self._is_emptying or self.is_over(8)
            return 0 if is_urgent else min(NEVER, since + self._age_ns)
        return NEVER


class IdleTasks:
    """Knows the group that each idle task is in.

    Attributes:
        group_of: The group of each task that counts as idle.
    """

    def __init__(self) -> None:
        self.group_of: dict[Task, IdleGroup] = {}

    def keep(self, tasks: list[Task], group: IdleGroup, now: int) -> None:
        """Count tasks as idle from now on, in this group and in no other."""
        for task in tasks:
            self.forget(task)
            self.group_of[task] = group
            group.put(task, now)

    def forget(self, task: Task) -> None:
        """Stop counting a task as idle, for example because it leaves memory."""
        group = self.group_of.pop(task, None)
        if group is not None:
            group.take(task)
