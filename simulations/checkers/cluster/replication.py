"""Tasks are on as many disks as clients are told, and their partitions serve again after faults.

That nothing is lost or done twice is left to the other checkers, and where the replicas are to
`partition_replicas.py`.

Invariants:
    on-two-disks: a task that is acknowledged with more than one copy is in the stores of two peers.
    partitions-are-led: when faults are over, every partition has exactly one leader.
    local-stores-drain: when faults are over, the open tasks of a local store are soon moved into
        their partitions, except for fast-path calls whose partition has a single voter.
"""

from functools import partial
from itertools import islice

import msgspec

from protocols.features import Features
from protocols.machine import SECOND_NS, Instant
from protocols.tasks.events import ChildrenAccepted, TasksAccepted
from protocols.tasks.ids import LOCAL
from protocols.tasks.state.task import UNFINISHED
from protocols.tasks.tasks import Tasks
from simulations.world.observations import DiskForgot, PeerStarted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

LOOKED_EVERY_NS = 2 * SECOND_NS
IMPORTED_NS = 20 * SECOND_NS
"""A local store is empty when the mesh has been whole for this long."""


class CopiesAreReal:
    """Looks for the first and the last task of each acknowledgement in the stores."""

    hears = (TasksAccepted, ChildrenAccepted, DiskForgot)

    def __init__(self) -> None:
        self._has_lost_a_store = False

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Count the stores. One that was lost may have had the task when it was counted."""
        if isinstance(event, DiskForgot):
            self._has_lost_a_store |= event.is_synced
        elif isinstance(event, TasksAccepted | ChildrenAccepted) and event.copies > 1:
            world.coverage["a task is on two disks"] += 1
            for task in dict.fromkeys((event.tasks[0], event.tasks[-1])):
                disks = _two_disks_with(world, task.encode())
                if len(disks) + self._has_lost_a_store < 2:
                    raise Violation(
                        f"on-two-disks: {peer.name} says that {task} is on {event.copies} disks, "
                        f"and it is on those of {disks}"
                    )

    def finish(self, world: World) -> None:
        """Do nothing, because each acknowledgement has been checked."""


def _two_disks_with(world: World, task: bytes) -> list[str]:
    """Return up to two peers that store a task. It is usually at the end of a log."""
    disks: list[str] = []
    for newest in (4, None):
        having = (each.name for each in world.peers if each.disk.store.has(task, newest))
        if len(disks := list(islice(having, 2))) == 2:
            break
    return disks


class PartitionsServeTasks:
    """Once faults are over, partitions have leaders and take over what local stores hold."""

    hears = (PeerStarted,)

    def __init__(self) -> None:
        self._is_looking = False
        self._since: dict[SimulatedPeer, Instant] = {}
        """Since when each local store has had open tasks that it could import."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Begin to look when the first peer starts."""
        if not self._is_looking:
            self._is_looking = True
            world.after(LOOKED_EVERY_NS, partial(self._look, world))

    def _look(self, world: World) -> None:
        world.after(LOOKED_EVERY_NS, partial(self._look, world))
        is_whole = world.is_at_peace and world.promises.is_led()
        before, self._since = self._since, {}
        for peer in world.honest if is_whole else ():
            if peer.core is not None and peer.is_running and peer.core.tasks.undecided:
                since = self._since[peer] = before.get(peer, world.now)
                is_overdue = since + IMPORTED_NS < world.now and peer.peer not in world.revoked
                if is_overdue and (count := _movable(world, peer.core.tasks)):
                    raise Violation(
                        f"local-stores-drain: {peer.name} still has {count} open tasks in its "
                        "local store"
                    )

    def finish(self, world: World) -> None:
        """Allow for a transfer of leadership that is under way."""
        if not world.run_until(world.promises.is_led, LOOKED_EVERY_NS, LOOKED_EVERY_NS // 20):
            raise Violation("partitions-are-led: a partition has no leader, or two")


def _movable(world: World, tasks: Tasks[Features]) -> int:
    """Return how many open tasks of a peer's local store belong in their partitions."""
    views = filter(None, map(tasks.view, world.promises.may_stay_local(world)))
    return tasks.undecided - sum(v.partition == LOCAL and v.state in UNFINISHED for v in views)
