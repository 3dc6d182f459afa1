"""Which ended tasks the mesh may have deleted, judged by what was asked of it and done to it.

A task may be gone once somebody has asked to erase it or all of its callers. While a disk is short
of space, it may also be gone after the shortest retention, unless it has a caller's key. A call of
an actor may be gone after its skill's own retention, which is short for a query.
"""

from typing import TYPE_CHECKING

import msgspec

from protocols.machine import MILLISECOND_NS, Instant
from protocols.partitions.replica.disk_space import LAPSE_ANNOUNCEMENTS
from protocols.tasks.events import TasksSettled
from protocols.tasks.state.task import CANCELLED
from simulations.world.clock import SKEW_MOST_NS
from simulations.world.guaranteed_tasks import is_drawn
from simulations.world.observations import Asked, CancelAsked, JobFinished, QuotaMeasured
from simulations.world.peer import SimulatedPeer

if TYPE_CHECKING:
    from simulations.world.world import World


class DeletableTasks:
    """Hears every event before the checkers do."""

    hears = (Asked, CancelAsked, JobFinished, TasksSettled, QuotaMeasured)

    def __init__(self) -> None:
        self._keyed: set[str] = set()
        self._cancelled: set[str] = set()
        self._ended_at: dict[str, Instant] = {}
        """The first sign that each task may have ended."""
        self._short_until: Instant = 0
        """Until when a leader may believe that a replica is short of space."""

    def is_any(self, world: "World") -> bool:
        """Return whether anybody has asked for an erasure, or any disk has had a quota."""
        return bool(world.promises.erasable or self._short_until)

    def may_be_gone(self, world: "World", task: str) -> bool:
        """Return whether a task may have been erased, or deleted early to make room."""
        if task in world.promises.erasable:
            return True
        error_ns = 2 * SKEW_MOST_NS + sum(peer.clocks.moved_ns for peer in world.peers)
        if (call := world.turns.calls.get(task)) and task in self._ended_at:
            ended_ns = world.now - self._ended_at[task] + error_ns
            if 0 < call.retention_ms * MILLISECOND_NS <= ended_ns:
                return True
        if not self._short_until or task not in self._ended_at or task in self._keyed:
            return False
        age_ns = min(world.now, self._short_until) - self._ended_at[task]
        return age_ns + error_ns >= world.settings.tasks.least_age_ns

    def may_be_replaced(self, world: "World", task: str) -> bool:
        """Return whether a task is a cancelled child, which its key's next caller deletes."""
        return task in self._cancelled and task in world.promises.shared

    def event(self, world: "World", peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Take note of keys, ends and quotas."""
        match event:
            case Asked():
                for spec in world.requests[event.request]:
                    if spec.key and not is_drawn(spec):
                        self._keyed.add(world.turns.keyed_id(spec))
            case JobFinished() | CancelAsked():
                self._ended_at.setdefault(event.task, world.now)
            case TasksSettled():
                for settled in event.settled:
                    self._ended_at.setdefault(settled.task, world.now)
                    self._cancelled.discard(settled.task)
                    if settled.state == CANCELLED:
                        self._cancelled.add(settled.task)
            case QuotaMeasured():
                lapse_ns = (LAPSE_ANNOUNCEMENTS + 1) * world.settings.partitions.announce_ns
                self._short_until = world.now + lapse_ns

    def finish(self, world: "World") -> None:
        """Do nothing, because the checkers judge."""
