"""Takes tasks out of memory, because they are paged out or belong to another peer from now on."""

from collections.abc import Iterable

from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.messages import ASK
from protocols.tasks.paging.idle import IdleTasks
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.task import UNFINISHED, Task


class Unloading:
    """Removes tasks from a leader's memory, and from every component that refers to them."""

    def __init__(
        self,
        context: LeaderContext,
        questions: Questions,
        pools: Pools,
        exclusion: Exclusion,
        gate: Gate,
        outcomes: Outcomes,
        idle: IdleTasks,
    ) -> None:
        self._store = context.store
        self._questions = questions
        self._pools = pools
        self._exclusion = exclusion
        self._gate = gate
        self._outcomes = outcomes
        self._idle = idle
        self.left: list[Task] = []
        """Undecided tasks that have moved away, and that a client of this peer waits for."""

    def leave(self, tasks: Iterable[Task]) -> None:
        """Remove tasks that are paged out, or belong to another peer from now on."""
        for task in tasks:
            if task.state in UNFINISHED:
                if task.is_watched:
                    self.left.append(task)
                self._exclusion.left(task)
                self._outcomes.leave(task)
                if task.steps is not None:
                    for step in map(task.steps.by_place.__getitem__, task.steps.open):
                        if step.kind == ASK:
                            self._questions.closed(task, step)
                self._pools.touch(pool_of(task))
            self._store.leave(task)
            if task.envelope.bounds is None and not task.attempts:
                self._gate.forget(task)  # The observers have nothing to release.
            self._idle.forget(task)
