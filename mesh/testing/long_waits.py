"""Skips long stretches of virtual time in which the mesh only waits.

Simulating idle peers costs about one real second for a few virtual minutes. So if the mesh is only
waiting for a person, a message or a timer, all wall clocks are moved forward together, as if every
machine had been suspended. Most timers use the wall clock, and the cores bring the others forward.
A skip ends before the next timer of a task, and before the next expiry on the blackboard.
"""

from collections.abc import Callable, Iterable, Iterator

from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.majority_clock import TimeSkipped
from protocols.tasks.events import TaskView
from protocols.tasks.messages import AWAY, OPEN
from protocols.tasks.options import QUEUE
from simulations.executor.executor import HandlerExecutor
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

LOOKED_NS = 2 * SECOND_NS
"""The interval between checks for idleness. Time is skipped after two idle checks in a row."""
LEFT_NS = 60 * SECOND_NS
"""A skip stops this long before the next timer, because leaders read the clock every 30 s."""
LONG_NS = 1000 * SECOND_NS
"""Without an open task, a shorter wait is simulated in full, with all the peers' housekeeping."""
IDLE_PARTS = 4
"""Without an open task, a skip is at most this part of the wait so far, so the test sees decay."""


class LongWaits:
    """Detects that nothing is due for a long time, and skips that virtual time."""

    def __init__(self, world: World) -> None:
        """Takes the simulation whose clocks it moves."""
        self._world = world
        self._looked: Instant = 0
        self._is_idle = False
        self._missing: dict[str, Instant] = {}
        """Open tasks that no running peer holds, and since when."""
        self._timers: dict[str, set[int]] = {}
        """When the timers of open tasks end, by `_now`. A task that is paged out shows none."""
        self._begun = 0
        self.long_ns = LONG_NS
        self.busy_until: Instant = 0
        """Until then there are faults to come."""
        self.may_skip: Callable[[], bool] = lambda: True

    def begin(self) -> None:
        """Restarts idle detection, because the test may just have given the mesh new work."""
        self._is_idle = False
        self._looked = self._world.now
        self._begun = self._now

    @property
    def _now(self) -> int:
        return self._world.now + self._world.skipped_ns

    def is_due(self) -> bool:
        """Returns whether it is time to check again if the mesh is idle."""
        return self._world.now >= self._looked + LOOKED_NS

    def pass_over(self, most_ns: int | None, open_tasks: list[str]) -> int:
        """Skips virtual time if nothing is due, and returns the number of skipped nanoseconds.

        Args:
            most_ns: How much longer the test waits, or None if it waits for as long as it takes.
            open_tasks: The ids of the tasks that have not ended.
        """
        world = self._world
        self._looked = world.now
        was_idle, self._is_idle = self._is_idle, False
        self._note_timers(open_tasks)
        if world.now < self.busy_until or not self.may_skip():
            return 0
        for peer in world.peers:
            if peer.paused_until > world.now or (peer.workers and peer.workers.handlings):
                return 0
            if isinstance(peer.workers, HandlerExecutor) and any(
                script.has_leftovers for script in peer.workers.lingering
            ):
                return 0
        waits = [*self._waits(open_tasks), *self._other_waits(), FOR_EVER_NS]
        if most_ns is None and min(waits) == FOR_EVER_NS:
            return 0
        if not open_tasks:
            waited = self._now - self._begun
            if waited < LEFT_NS or waited + (most_ns or 0) < self.long_ns:
                return 0
            waits.append(LEFT_NS + waited // IDLE_PARTS)
        passed = min([*waits, FOR_EVER_NS if most_ns is None else most_ns]) - LEFT_NS
        self._is_idle = passed > 0
        if not (was_idle and self._is_idle):
            return 0
        for peer in world.peers:
            peer.clocks.pass_over(passed)
            if peer.core is not None:
                peer.submit(TimeSkipped(passed))
            peer.clocks_changed()
        world.coverage["a long wait is passed over"] += 1
        self._world.skipped_ns += passed
        return passed

    def _note_timers(self, open_tasks: list[str]) -> None:
        self._timers = {task: self._timers[task] for task in open_tasks if task in self._timers}
        for peer in self._world.peers:
            for task, due in peer.core.tasks.timers() if peer.core is not None else ():
                self._timers.setdefault(task, set()).add(
                    peer.clocks.when(due) + self._world.skipped_ns
                )

    def _other_waits(self) -> Iterator[int]:
        """Yields the time until each deadline, retry and expiry."""
        for dues in self._timers.values():
            yield from (due - self._now for due in dues if due + LOOKED_NS > self._now)
        for peer in self._world.peers:
            if peer.core is not None and (expiry_ms := peer.core.board.next_expiry_ms):
                yield expiry_ms * MILLISECOND_NS - peer.date().wall_ns

    def _waits(self, open_tasks: Iterable[str]) -> Iterator[int]:
        """Yields how long each task waits, or 0 for one that is working."""
        world = self._world
        for task in open_tasks:
            found = kept(world, task)
            if found is None and any(peer.core is None for peer in world.peers):
                # A new leader may go on with it. If none has for long, it waits for a restart.
                since = self._missing.setdefault(task, world.now)
                yield FOR_EVER_NS if world.now - since > LEFT_NS else 0
                continue
            self._missing.pop(task, None)
            if found is None or not (is_away(found[1]) or found[1].strategy == QUEUE):
                yield 0
                return
            peer, view = found
            wall_ns = peer.date().wall_ns
            dues = [step.due_wall_ns for step in view.steps if step.state == OPEN]
            if not view.history:
                dues.append(view.not_before_wall_ns)
            yield min((due - wall_ns for due in dues if due), default=FOR_EVER_NS)


FOR_EVER_NS = 1 << 62


def kept(world: World, task: str) -> tuple[SimulatedPeer, TaskView] | None:
    """Returns a peer that stores a task now and that peer's view of the task, or None."""
    return next(iter(world.views(task)), None)


def is_away(view: TaskView) -> bool:
    """Returns whether a task is a suspended workflow, or waits for people or its start time."""
    last = view.history[-1] if view.history else None
    # A suspension with a message is a pause before a provider is tried again.
    return view.state == "waiting" and (last is None or (last.status == AWAY and not last.message))
