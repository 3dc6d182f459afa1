"""Backs up a simulated mesh, and restores it with the code of ``mesh restore``.

All peers are captured at one instant, so the protocol of the cut is not simulated. Neither are
blobs, or the new root key: the old peers are gone for good instead.
"""

import contextlib
from collections.abc import Iterable, Iterator

import msgspec

from mesh.backup import format as layout
from mesh.backup.reader import Backup
from mesh.backup.restore_contents import Contents
from mesh.core.peer import PeerCore
from mesh.core.records import encode_entries
from mesh.core.routing import BOARD, GOSSIP, TASKS
from protocols.errors import Refused
from protocols.gossip.records import StatementKept
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.storage.layout import read_replicas
from protocols.partitions.storage.store import LAST_KEY, Row
from protocols.statements import Revocation
from protocols.wire import seal
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

ALL = 2**62


class MemoryBackup(Backup):
    """A backup whose sections are in memory."""

    def __init__(self, manifest: layout.Manifest, sections: dict[str, list[Row]]) -> None:
        self.manifest, self._id, self._sections = manifest, manifest.backup, sections

    def section(self, name: str) -> Iterator[Row]:
        """Yield the rows of a section."""
        return iter(self._sections[name])


def take_backup(world: World) -> MemoryBackup | None:
    """Return a backup that lacks nothing, or None if a real one could not be taken just now."""
    members = world.members
    cores = [peer.core for peer in members if peer.core is not None and peer.is_running]
    is_cut = any(world.network.is_cut(a.peer, b.peer) for a in members for b in members)
    if is_cut or not cores or len(cores) < len(members):
        return None
    furthest = max(cores, key=lambda core: core.log.height)
    sections, generations = {layout.LEDGER: [Row(b"", furthest.log.state())]}, []
    for partition in range(world.layout.count):
        copies = list(_leaders_copies(cores, partition))
        if len(copies) != 1:
            return None
        generation, sections[layout.partition_section(partition)] = copies[0]
        generations.append(generation)
    for core in cores:
        for machine, records in (TASKS, core.tasks.snapshot()), (BOARD, core.board.export()):
            rows = [Row(b"", each) for each in _encoded({machine: records})]
            sections[layout.machine_section(machine, text_id(core.peer))] = rows
    wall_ns, roll = world.epoch_ns + world.now, furthest.log.electorate
    manifest = layout.Manifest(
        backup="simulated", mesh=text_id(world.root), release="",
        mesh_version=furthest.version.number, started_wall_ns=wall_ns, ended_wall_ns=wall_ns,
        replicas=world.layout.replication, generations=generations,
        peers={text_id(peer.peer): peer.name for peer in members}, absent=[], sections={},
        electors=len(roll.electors) if roll else 0,
    )  # fmt: skip
    return MemoryBackup(manifest, sections)


def _leaders_copies(cores: list[PeerCore], partition: int) -> Iterator[tuple[int, list[Row]]]:
    for core in cores:
        with contextlib.suppress(Refused):
            rows = core.partitions.rows(partition).scan(b"", LAST_KEY, ALL, ALL)
            if route := core.partitions.route(partition):
                yield route.generation.number, list(rows)


def restore(world: World, backup: Backup, peer: SimulatedPeer) -> None:
    """Fill the empty disk of a peer that has never started."""
    wall_ns, store = peer.clock().wall_ns, peer.disk.store
    contents = Contents(backup, False, wall_ns // MILLISECOND_NS, world.entropy)
    store.apply(contents.founding(peer.peer))
    for write in contents.writes(read_replicas(store)):
        store.apply(write)
    contents.report()
    revoked = (
        Revocation(old, 0, "restored", wall_ns // SECOND_NS) for old in contents.awaited_peers()
    )
    records = contents.records()
    records[GOSSIP] = [StatementKept(seal(world.issuer, each)) for each in revoked]
    records[BOARD] = contents.board.records_for(
        lambda writer, _, roles: world.admit(writer, roles[1:]), world.root
    )
    peer.disk.checkpoint(list(_encoded(records)), world.now)


def _encoded(records: dict[str, Iterable[msgspec.Struct]]) -> Iterator[bytes]:
    return (encode_entries([(name, each)]) for name in records for each in records[name])
