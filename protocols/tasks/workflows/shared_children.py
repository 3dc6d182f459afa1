"""A keyed child that callers in several partitions share.

A caller whose key already has a task in another partition gets a *stand-in*: a child in its own
partition that never runs, and ends as the shared task does. The shared task names the stand-in as
one of its askers, and goes on for as long as any asker is left.

Both sides follow the other's task, and both know that from their own rows. So neither needs an
outbox: after a failover the new leader simply follows again.

The shared task is charged to the caller that started it, and is stopped when no caller is left.
"""

from collections.abc import Iterable

from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import Settled
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.result_watches import LEADER, ResultWatches
from protocols.tasks.state.task import UNFINISHED, WAITING, Task

REMOTE = "@"
"""The prefix of the id of an asker that lives in another partition."""


class SharedChildren(Part):
    """Links one leader's tasks with the callers and shared children in other partitions.

    It ends each stand-in here with the outcome of the task that it represents. It also keeps a task
    here going while a stand-in elsewhere waits for it, and stops it when its last caller has left.
    """

    def __init__(
        self, context: LeaderContext, outcomes: Outcomes, stopping: Stopping, watches: ResultWatches
    ) -> None:
        self._store = context.store
        self._outcomes = outcomes
        self._stopping = stopping
        self._watches = watches
        self._stand_ins: dict[str, dict[str, None]] = {}
        """The ids of the stand-ins here, by the id of the task that they stand for."""

    def asked_for(self, task: Task, stand_in: str, now: int) -> None:
        """Keep a task going for a caller in another partition, until its stand-in has ended."""
        if task.state in UNFINISHED and self._store.ask(task.id, (REMOTE + stand_in, "")):
            self._watches.add(LEADER, (stand_in,), b"", now)

    def restored(self, tasks: Iterable[Task], now: int) -> None:
        """Watch for the ends of other partitions' stand-ins that await these restored tasks."""
        for task in tasks:
            for asker, _ in self._store.askers.get(task.id, ()) if task.state in UNFINISHED else ():
                if asker.startswith(REMOTE):
                    self._watches.add(LEADER, (asker.removeprefix(REMOTE),), b"", now)

    def work_lists(self) -> WorkLists:
        """Return the new stand-ins, and the ends that other leaders have reported."""
        return self._outcomes.stand_ins, self._watches.for_leader

    def finish_input(self, now: Now) -> None:
        """Watch the tasks that new stand-ins represent, and handle the ends that were reported.

        A stand-in ends with its task's outcome. A task whose stand-in has ended loses that caller.
        """
        for task in self._outcomes.stand_ins:
            self._stand_ins.setdefault(task.envelope.stands_for, {})[task.id] = None
            self._watches.add(LEADER, (task.envelope.stands_for,), b"", now.monotonic_ns)
        self._outcomes.stand_ins.clear()
        for end in self._watches.for_leader:
            self._ended(end, now)
        self._watches.for_leader.clear()

    def _ended(self, end: Settled, now: Now) -> None:
        for stand_in in map(self._store.tasks.get, self._stand_ins.pop(end.task, ())):
            if stand_in is not None and stand_in.state == WAITING:
                self._outcomes.end_like(stand_in, end, now)
        asker = REMOTE + end.task
        for child in map(self._store.tasks.get, tuple(self._store.children.get(asker, ()))):
            if child is not None and child.state in UNFINISHED:
                self._stopping.leave(asker, child, "its last caller stopped waiting for it")
