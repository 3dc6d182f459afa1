"""Goes on with tasks that are back in memory: it queues them, and adopts their attempts."""

from collections.abc import Container, Iterable

from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.adoption import Adoption
from protocols.tasks.lifecycle.losses import Losses
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.placement import transitions
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import ACCEPTED, FINISHED, TAKER, WAITING, Task
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.tasks.workflows.shared_children import SharedChildren


class Resumption:
    """Resumes restored tasks: sets their timers, queues them, and adopts their attempts."""

    def __init__(
        self,
        context: LeaderContext,
        gate: Gate,
        outcomes: Outcomes,
        adoption: Adoption,
        losses: Losses,
        submissions: Submissions,
        stopping: Stopping,
        local: LocalStore,
        open_steps: OpenSteps,
        shared: SharedChildren,
    ) -> None:
        self._catalogue = context.catalogue
        self._store = context.store
        self._gate = gate
        self._outcomes = outcomes
        self._adoption = adoption
        self._losses = losses
        self._submissions = submissions
        self._stopping = stopping
        self._local = local
        self._open_steps = open_steps
        self._shared = shared

    def resume(
        self,
        restored: list[Task],
        unqueued: Container[Task],
        now: Now,
        leaseless: Iterable[Task] = (),
    ) -> None:
        """Set the timers of restored tasks, and queue the `unqueued` ones that wait for nothing.

        The attempts of `leaseless` were in flight under a lease that another task holds now.
        """
        for task in restored:
            is_unqueued = task.state == ACCEPTED and task in unqueued
            if is_unqueued and not self._outcomes.wait_on(task, now):
                self._gate.enter(task)
            self._gate.touch(task)
            if task.state not in FINISHED:
                self._submissions.resume(task, now)
        for task in leaseless:
            if task.current is not None:
                self._outcomes.lost(task, "its lease ended", now)
        self._local.restored(restored, now)
        self._take_over(restored, now)

    def _take_over(self, tasks: list[Task], now: Now) -> None:
        """Adopt the attempts and steps of tasks. An attempt is lost if its peer is gone."""
        flights: dict[bytes, list[Task]] = {}
        for task in tasks:
            if task.current is not None and task.current.is_restored and task.current.peer != TAKER:
                flights.setdefault(task.current.peer, []).append(task)
        self._adoption.inherit(tasks, now)
        for peer, out in flights.items():
            if self._catalogue.is_gone(peer):
                self._losses.lost(out, peer, "its peer is gone", False, now)
            else:
                self._adoption.adopt(peer, out)
        self._open_steps.restored(tasks, now)
        self._stopping.restored(tasks, now)
        self._shared.restored(tasks, now.monotonic_ns)

    def wake_dormant(self, tasks: Iterable[Task], now: Now) -> None:
        """Resume those of these tasks that are dormant: set their timers, and queue them."""
        store = self._store
        woken = [task for task in tasks if task in store.dormant]
        # A request or the end of a child may have moved a task on.
        unmoved = [t for t in woken if store.dormant.pop(t) == t.attempts and t.state == WAITING]
        for task in unmoved:
            transitions.undelay(task)
            task.state = ACCEPTED
        for task in woken:
            store.touch(task)
        self.resume(woken, set(unmoved), now)
