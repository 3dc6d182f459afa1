"""Finds the tasks that crash their hosts.

A task that crashes the processes that run it is stopped. A *suspicion* is one attempt that may have
crashed its host, and two at different peers make a task poison. A crash that could as well have had
another cause raises no suspicion, or does not convict. See
docs/design/tasks.md#poison.

Which tasks become suspects depends on what has ended:

- A worker process: All that it was running. If several of them were already suspects elsewhere,
  none is declared poison.
- A worker process with more than 16 runs of one workflow: None at first. Tasks that allow retries
  count as lost. After a second crash they run 16 at a time, and a third makes those suspects.
- A peer's process: The leader's only task there, if its attempt was under two seconds old and had
  recorded no step, and no other peer has crashed without it in the last minute.
- A peer that left, was paused or was cut off, or the task's own leader: None.

Recording a new step clears a workflow's suspicions and losses. A poison workflow gets one more try
to find its undo steps.
"""

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from protocols.machine import SECOND_NS, Now
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.state.task import Task

POISON_PEERS = 2
"""A task that crashed its host at this many different peers is not tried again."""
DEATHS_LIMIT = 64
UNREST_NS = 60 * SECOND_NS
"""If another process died within this time without the task, the task is not blamed."""


class _Death(NamedTuple):
    """The death of a peer's process, and its only task if that had just started."""

    when: int
    peer: bytes
    task: str


class Suspicions:
    """Decides from the process deaths that this leader has seen which tasks are poison."""

    def __init__(self, parameters: TaskParameters) -> None:
        self._parameters = parameters
        self._deaths: deque[_Death] = deque(maxlen=DEATHS_LIMIT)

    def worker_ended(self, tasks: Sequence[Task], peer: bytes) -> Task | None:
        """Mark the tasks of a dead worker process as suspects. Return the poison task, or None.

        All of them are suspects from now on. A task is convicted only if it is the only one among
        them that was already a suspect at another peer.
        """
        before = [task for task in tasks if _elsewhere(task, peer)]
        for task in tasks:
            _suspect(task, peer)
        return before[0] if len(before) == 1 else None

    def peer_ended(self, tasks: Sequence[Task], peer: bytes, now: Now) -> Task | None:
        """Record the death of a peer's process with these tasks. Return the poison task, or None.

        Anyone may kill a process. So a task is a suspect only if it was alone there, had not run
        for long, had recorded no new step there, and no other process has died recently.
        """
        mono = now.monotonic_ns
        recent = [death for death in self._deaths if mono - death.when <= UNREST_NS]
        task = tasks[0] if len(tasks) == 1 and self._has_just_begun(tasks[0], now) else None
        latest = _Death(mono, peer, "" if task is None else task.id)
        self._deaths = deque((*recent, latest), maxlen=DEATHS_LIMIT)
        if task is None or task.current is None or task.current.has_advanced:
            return None
        known = (*task.suspicions, peer)
        if any(death.task != task.id and death.peer not in known for death in recent):
            return None
        is_convicted = _elsewhere(task, peer)
        _suspect(task, peer)
        return task if is_convicted else None

    def _has_just_begun(self, task: Task, now: Now) -> bool:
        assert task.current is not None, "one-attempt-out: in flight without an attempt"
        return 0 <= now.wall_ns - task.current.started_wall <= self._parameters.poison_ns


def _elsewhere(task: Task, peer: bytes) -> bool:
    return len({*task.suspicions, peer}) >= POISON_PEERS


def _suspect(task: Task, peer: bytes) -> None:
    if peer not in task.suspicions:
        task.suspicions = (*task.suspicions, peer)
