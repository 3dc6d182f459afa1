"""Every record that a peer writes decodes again, whatever faults the mesh has been through.

The simulator decodes each record as it is written (`records-read-back`). These schedules are
longer than those of `test_fault_schedules.py`, so that replicas are replaced while they are away.
"""

import random

import msgspec
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from mesh.core.peer import PeerCore
from mesh.core.restoring import restored_core
from mesh.core.schemas import compile_schema
from protocols.machine import SECOND_NS
from protocols.tasks.records import SpecRecorded
from simulations.plan import Plan
from simulations.run import Run
from simulations.schedule import Crash, Cut, DiskTrouble, Pause
from simulations.world import peer as simulated
from simulations.world.store import SimulatedStore
from tests.support.simulation.schedules import SMALL, faults

LONG = msgspec.structs.replace(SMALL, duration_s=22.0)
LONG_PAUSE = Pause(at_ms=2_000.0, peer="peer-2", for_ms=16_000.0)

_when = st.integers(0, 4_000).map(float)
_who = st.sampled_from(["peer-1", "peer-2", "peer-3", "peer-4"])
_long = st.integers(10_000, 17_000).map(float)
LONG_ABSENCES = st.one_of(
    st.builds(Pause, at_ms=_when, draw=st.just(0), peer=_who, for_ms=_long),
    st.builds(Cut, at_ms=_when, draw=st.just(0), peer=_who, both=st.booleans(), for_ms=_long),
    st.builds(Crash, at_ms=_when, draw=st.just(0), peer=_who, down_ms=_long, fuse=st.none()),
)


def reopen(world, peer, records):
    """Starts another core from these records of a peer. Nothing may be set aside."""

    def make():
        rng, store = random.Random(1), SimulatedStore()
        return PeerCore(
            world.settings, peer.keyring, peer.credential, world.root, peer.disk.boot + 1,
            rng, rng.randbytes, compile_schema, store,
        )  # fmt: skip

    core, aside = restored_core(make, records, peer.clock())
    assert [each.why for each in aside] == []
    core.check()


def run_and_reopen(peers, schedule, seed):
    """Runs a schedule, reopens a checkpoint of each peer every two seconds, then each journal."""
    scenario = msgspec.structs.replace(LONG, peers=peers)
    run = Run(Plan(scenario, seed, tuple(sorted(schedule, key=lambda fault: fault.at_ms))))
    world = run.world

    def reopen_all():
        for peer in world.peers:
            if peer.core is not None and not peer.core.has_pending_records:
                reopen(world, peer, list(peer.core.snapshot()))

    for second in range(4, 28, 2):
        world.at(second * SECOND_NS, reopen_all)
    run.execute()
    if not any(isinstance(fault, DiskTrouble) for fault in schedule):
        for peer in world.peers:
            reopen(world, peer, list(peer.disk))


@settings(max_examples=6, phases=[Phase.generate])  # shrinking runs this long would take minutes
@given(
    peers=st.integers(4, 5),
    absences=st.lists(LONG_ABSENCES, min_size=1, max_size=2),
    others=st.lists(faults(), max_size=3),
    seed=st.integers(0, 2**16),
)
def test_every_record_decodes_again_after_long_absences(peers, absences, others, seed):
    run_and_reopen(peers, [*absences, *others], seed)


def test_a_peer_that_was_replaced_during_a_long_pause_reads_its_records_back():
    run_and_reopen(4, [LONG_PAUSE], seed=0)


@pytest.mark.parametrize("is_in_checkpoint", [False, True])
def test_the_simulator_notices_a_record_that_does_not_decode(monkeypatch, is_in_checkpoint):
    unreadable = SpecRecorded("no skill")
    if is_in_checkpoint:
        monkeypatch.setattr(simulated, "CHECKPOINT_RECORDS", 0)
        monkeypatch.setattr("protocols.tasks.tasks.Tasks.snapshot", lambda _: [unreadable])
    else:
        monkeypatch.setattr("protocols.tasks.skills.catalogue.SpecRecorded", lambda *_: unreadable)
    with pytest.raises(AssertionError, match=r"^records-read-back: at peer-"):
        Run(Plan(SMALL, 0, ())).execute()
