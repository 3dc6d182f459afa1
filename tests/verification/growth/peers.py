"""Counts what simulated peers hold: the containers of cores and services, and rows by table."""

import re
from collections import Counter

import msgspec

from mesh.testing import LocalMesh
from mesh.testing.client import VirtualTransport
from protocols.partitions.storage.layout import PEER_SPACE, read_replicas
from simulations.executor.hosted_agents import HostedAgents
from simulations.world.peer import SimulatedPeer
from simulations.world.store import SimulatedStore
from simulations.world.world import World
from tests.verification.growth.census import count_items

SIMULATOR = (LocalMesh, VirtualTransport, World, SimulatedPeer, SimulatedStore, HostedAgents)
"""These remember everything for the checkers."""
TABLE = re.compile(rb"[A-Za-z!]+/|.?", re.DOTALL)


def count_held(world):
    """Return the items and rows of all peers together, by container and table."""
    roots = [("peer", part) for peer in world.peers for part in (peer.core, peer.workers)]
    counts = count_items(roots, SIMULATOR)
    for peer in world.peers:
        counts += _rows(peer)
    return counts


def _rows(peer):
    counts = Counter()
    logs = {replica.log.space for replica in read_replicas(peer.disk.store)}
    for space, rows in peer.disk.store.copy().rows.items():
        for key in rows:
            kind = "peer's" if space == PEER_SPACE else "partition's"
            counts["Raft entries" if space in logs else f"{kind} rows {TABLE.match(key)[0]}"] += 1
    for rows in peer.disk.board.copy().rows.values():
        counts.update(f"blackboard's rows {key[:1]}" for key in rows)
    for record in peer.core.snapshot():
        [(_machine, (tag, *_))] = msgspec.msgpack.decode(record)
        counts[f"journal's {tag}"] += 1
    return counts
