"""Lets only one of a leader's tasks with the same exclusive key and limit ask for a permit.

The others could not run before it has, so their permits would be idle.
"""

from collections import OrderedDict

from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import Task


class KeyLines:
    """Waiting lines of the tasks that share an exclusive key and a concurrency limit."""

    def __init__(self, store: ResidentTasks, gate: Gate) -> None:
        self._store = store
        self._gate = gate
        self._lines: dict[tuple[str, str], OrderedDict[Task, None]] = {}
        self._line_of: dict[Task, tuple[str, str]] = {}

    def admits(self, task: Task, scope: str) -> bool:
        """Return whether a task may ask for a permit under the concurrency limit `scope`.

        It may not while an earlier task with the same exclusive key and limit is ahead of it. It
        then waits in line, and is checked again when it is the first.
        """
        key = task.envelope.exclusive
        if not key or task.lease is not None:
            return True
        if any(it is not task and it.envelope.exclusive == key for it in self._store.lineage(task)):
            return True  # The first in the line may be waiting for its ancestor.
        line = self._lines.setdefault(self._line_of.setdefault(task, (scope, key)), OrderedDict())
        line[task] = None
        if next(iter(line)) is task:
            return True
        task.waits_for = f"its turn: an earlier task of its skill has the exclusive key {key!r}"
        return False

    def leave(self, task: Task) -> None:
        """Remove a task from those with its exclusive key that wait to ask for a permit.

        The task that is then first in that line is checked again.
        """
        if (name := self._line_of.pop(task, None)) is None:
            return
        del self._lines[name][task]
        if self._lines[name]:
            self._gate.recheck((next(iter(self._lines[name])),))
        else:
            del self._lines[name]
