"""The partitions and the journal do not grow while many peers join and leave."""

import io
import pickle

import msgspec
import pytest

from protocols.gossip.commands import Leave
from protocols.gossip.gossip import Gossip
from protocols.gossip.parameters import GossipParameters
from protocols.machine import MILLISECOND_NS, SECOND_NS
from simulations.clients.partitions import PartitionLoad
from simulations.partition_run import PartitionRun
from simulations.plan import Plan
from simulations.scenario import SCENARIOS, Scenario
from simulations.world.store import SimulatedStore

PARTITIONS = 2
TURNOVER = 1_000
SETTLING = 300
"""After this many peers, the list of the last drained ones is full."""
WINDOW = 200
"""Logs grow and are compacted in turn, and the journal has a member's record more or less
depending on timing, so peaks over this many peers are compared."""


class OnlyPartitions(pickle.Pickler):
    def persistent_id(self, value):
        # Partitions ask gossip for rights. `test_departed_peers.py` covers what gossip keeps.
        return "elsewhere" if isinstance(value, SimulatedStore | Gossip) else None


def sizes(peer):
    """Return the bytes of a peer's partitions in memory and in its store, and of its journal."""
    memory = io.BytesIO()
    OnlyPartitions(memory).dump(peer.core.partitions)
    spaces = peer.disk.store.copy().rows.values()
    stored = sum(len(key) + len(value) for rows in spaces for key, value in rows.items())
    return memory.tell(), stored, sum(map(len, peer.core.snapshot()))


def replace_peer(run, leaving, joining):
    world, evacuations = run.world, run.injector.evacuations
    joining.start()
    world.run(500 * MILLISECOND_NS)
    evacuations.start(world, leaving, lambda: leaving.submit(Leave(for_good=True)))
    assert world.run_until(lambda: not evacuations.under_way, 60 * SECOND_NS, 250 * MILLISECOND_NS)
    for partition in range(PARTITIONS):
        run.clients.write_at_leaders(world, partition)
    world.run(100 * MILLISECOND_NS)
    leaving.is_gone = True
    leaving.stop("left")


@pytest.mark.slow
def test_state_does_not_grow_as_a_thousand_peers_join_and_leave():
    # Gossip remembers a departed peer for half an hour, which would only make the test slow.
    gossip = GossipParameters(forget_after_ns=10 * SECOND_NS)
    scenario = Scenario(
        name="turnover",
        peers=3 + TURNOVER,
        spares=TURNOVER,
        partitions=PartitionLoad(count=PARTITIONS, bursts=0, large=0),
        settings=msgspec.structs.replace(SCENARIOS["partitions-one"].settings, gossip=gossip),
    )
    run = PartitionRun(Plan(scenario, 1))
    run.start()
    staying, passing = run.world.peers[:2], run.world.peers[2:]
    measured = []
    for number in range(TURNOVER):
        replace_peer(run, passing[number], passing[number + 1])
        measured.append([size for peer in staying for size in sizes(peer)])
    run.await_rest()
    early = [max(column) for column in zip(*measured[SETTLING:][:WINDOW], strict=True)]
    late = [max(column) for column in zip(*measured[-WINDOW:], strict=True)]
    assert run.world.coverage["a peer is evacuated"] == TURNOVER
    # Indexes and terms take a few more bytes as they grow. One byte for each peer would show.
    assert max(after - before for before, after in zip(early, late, strict=True)) < 500
