"""A refounded copy of a mesh that turns out to be an old backup of a mesh that still exists.

A peer that is restored from the time when it was alone cannot know that the mesh has grown, so it
is refounded (see `refounding.py`) and leads every partition. Its store remembers its `Origin` until
another peer has a replica of the new founding. If it hears before then that the mesh went on from
that origin, it returns to the mesh's founding. Its replicas then rank below every generation, so
they are retired and deleted like those of a partition that was recovered elsewhere. The store is
copied first, because it may be the only record of what this peer acknowledged in between.

The peer rejoins when it receives a route that meets all of these conditions:

- The route's founding descends from the same mesh as its own.
- The route's generation, term and configuration index are later than the origin's.
- The route has the origin's founding, or has replicas at several peers. This keeps two single-peer
  copies from each giving up its data for the other.

Invariants:
    only-lone-copies-give-way: a peer with replicas changes its founding only if its store was
        refounded as a copy, and no other peer has held a replica since.
"""

from collections.abc import Iterable

from protocols.partitions.events import BackupSuperseded
from protocols.partitions.replica.local_replicas import LocalReplicas
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.routes import NO_GENERATION, Route, peer_of
from protocols.partitions.storage.layout import (
    FOUNDING_KEY,
    LINEAGE_BYTES,
    ORIGIN_KEY,
    PEER_SPACE,
    Founding,
    read_origin,
)
from protocols.partitions.storage.store import Change, ChangeRows
from protocols.wire import encode


class RestoredCopy:
    """Whether this peer's partitions are a copy that nobody shares, and what it was a copy of."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._origin = read_origin(context.store)

    def note_route(self, route: Route) -> None:
        """Take a route of this peer's own founding. A copy that others share is the mesh."""
        me = self._context.me
        if self._origin is not None and any(peer_of(each) != me for each in route.replicas):
            self._forget_origin()

    def note_foreign_routes(self, founding: Founding, routes: Iterable[Route]) -> None:
        """Take routes of another founding. Never give way after one that lacks copied entries.

        Such a partition was recovered from an older replica or from nothing, so this copy may have
        the only record of some work. The other log will outgrow the origin, and then hide that.
        """
        if self._origin is None:
            return
        for route in self._later(founding, routes):
            _, term, index = self._origin.positions[route.partition]
            if route.term < term or route.configuration_index <= index:
                self._forget_origin()
                return

    def is_superseded_by(self, founding: Founding, routes: Iterable[Route]) -> bool:
        """Return whether the routes of another founding show that the copied mesh has gone on."""
        return bool(self._later(founding, routes))

    def give_way(self, replicas: LocalReplicas, founding: Founding, peer: bytes) -> None:
        """Retire all replicas and take the founding that `peer` announced, in one write."""
        self._context.writes.keep_copy()
        for stored in list(replicas.stored.values()):
            replicas.retire(stored, "its store is an old backup, and the mesh has gone on since")
            stored.record.generation = NO_GENERATION
            stored.retire()  # This saves the record even if it had been retired before.
        replicas.founding = founding
        change = Change(FOUNDING_KEY, encode(founding))
        self._context.writes.add(ChangeRows(PEER_SPACE, (change,)))
        self._forget_origin()
        self._context.outbox.emit(BackupSuperseded(peer))

    def _later(self, founding: Founding, routes: Iterable[Route]) -> list[Route]:
        """Return the routes that belong to the copied mesh, and rank above the origin."""
        origin = self._origin
        if origin is None or not are_related(founding, origin.founding):
            return []
        return [
            route
            for route in routes
            if (route.generation, route.term, route.configuration_index)
            > origin.positions[route.partition]
            # Two lone copies must not give way to each other, for then neither would remain.
            and (founding == origin.founding or len(set(map(peer_of, route.replicas))) > 1)
        ]

    def _forget_origin(self) -> None:
        self._origin = None
        self._context.writes.add(ChangeRows(PEER_SPACE, (Change(ORIGIN_KEY, None),)))
        self._context.writes.require_sync()


def are_related(one: Founding, other: Founding) -> bool:
    """Return whether two foundings go back to the same first one."""
    is_same_lineage = one.digest[:LINEAGE_BYTES] == other.digest[:LINEAGE_BYTES]
    return is_same_lineage and one.partitions == other.partitions
