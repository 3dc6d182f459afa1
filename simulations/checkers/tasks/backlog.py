"""Counts the queued children that wait on disk. It checks nothing; other checkers see them end."""

import msgspec

from protocols.partitions.storage.store import ChangeRows, Write
from protocols.tasks.paging.pager import QUEUE_NUMBERS
from protocols.tasks.rows.index import CHILDREN, QUEUED, parsed
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

CHILD_NUMBERS = 2
"""The children of a task are sorted by time of acceptance and rank."""


class ChildrenOnDisk:
    """Looks at the index rows that replicas write."""

    hears = (Write,)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Count the entries of children that are added to a lane, or deleted from one."""
        assert isinstance(event, Write)
        rows = [
            row for each in event.operations if isinstance(each, ChangeRows) for row in each.changes
        ]
        children = {parsed(r.key, CHILD_NUMBERS)[1] for r in rows if r.key.startswith(CHILDREN)}
        for row in rows if children else ():
            if row.key.startswith(QUEUED) and parsed(row.key, QUEUE_NUMBERS)[1] in children:
                way = "in" if row.value is None else "out"
                world.coverage[f"a queued child is paged {way}"] += 1

    def finish(self, world: World) -> None:
        """Do nothing."""
