"""Counts the crashes that interrupt the applying of entries, or a snapshot with paged-out tasks."""

from collections.abc import Iterable

import msgspec

from protocols.partitions.messages import SnapshotChunk
from protocols.partitions.storage.layout import (
    PEER_SPACE,
    REPLICA_PREFIX,
    ReplicaRecord,
    decode_stored,
)
from protocols.partitions.storage.store import ChangeRows, DropSpace, Write
from protocols.tasks.rows import tables
from simulations.world.observations import PeerStopped, Sent, WriteInterrupted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

APPLYING, INSTALLING = "applying", "installing"


def purposes_of(write: Write) -> list[str]:
    """Return `APPLYING` if a write applies entries, and `INSTALLING` if it installs a snapshot."""
    changed = [each for each in write.operations if type(each) is ChangeRows]
    drops = DropSpace in map(type, write.operations)
    return [
        INSTALLING if drops and record.log.start_index == record.applied.index > 1 else APPLYING
        for record in _records_in(changed)
        if any(each.space == record.rows_space for each in changed)
    ]


def _records_in(changed: list[ChangeRows]) -> list[ReplicaRecord]:
    return [
        decode_stored(change.value, ReplicaRecord)
        for each in changed
        if each.space == PEER_SPACE
        for change in each.changes
        if change.key.startswith(REPLICA_PREFIX) and change.value is not None
    ]


def _has_paged_out(keys: Iterable[bytes]) -> bool:
    ending = b"\0" + tables.PAGED_OUT
    return any(key.startswith(tables.TASKS) and key.endswith(ending) for key in keys)


class Interruptions:
    """Checks nothing, and only adds to the coverage of a run."""

    hears = (SnapshotChunk, WriteInterrupted, PeerStopped)

    def __init__(self) -> None:
        self._streams: dict[tuple[bytes, int], tuple[bytes, int]] = {}
        """By receiver and partition, the sender of a snapshot that has had paged-out tasks, and
        the time of its latest chunk."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the snapshots, and count what a crash interrupts."""
        match event:
            case Sent(to, SnapshotChunk() as chunk):
                stream = (to, chunk.partition)
                if stream in self._streams or _has_paged_out(it.key for it in chunk.changes):
                    self._streams[stream] = (peer.peer, world.now)
                if chunk.snapshot is not None:
                    self._streams.pop(stream, None)
            case WriteInterrupted():
                self._interrupted(world, peer, event.write)
            case PeerStopped():
                recently = world.now - world.settings.partitions.heartbeat_ns
                for stream, (sender, sent_at) in list(self._streams.items()):
                    if peer.peer in (sender, stream[0]):
                        del self._streams[stream]
                        doing = "sending" if peer.peer == sender else "receiving"
                        world.coverage[f"crash while {doing} paged-out tasks"] += sent_at > recently

    def _interrupted(self, world: World, peer: SimulatedPeer, write: Write) -> None:
        purposes = purposes_of(write)
        changed = [each for each in write.operations if type(each) is ChangeRows]
        if APPLYING in purposes:
            world.coverage["crash while applying entries"] += 1
            keys = (change.key for each in changed for change in each.changes)
            world.coverage["crash while applying a page-out"] += _has_paged_out(keys)
        if INSTALLING in purposes:
            stored = peer.disk.store.copy().rows
            keys = (key for it in _records_in(changed) for key in stored.get(it.rows_space, ()))
            world.coverage["crash while installing paged-out tasks"] += _has_paged_out(keys)

    def finish(self, world: World) -> None:
        """Do nothing."""
