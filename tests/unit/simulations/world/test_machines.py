"""Machines of the simulated world: shared, lost for good, replaced, or without power at once."""

import pytest

from mesh.core.settings import CoreSettings
from protocols.machine import SECOND_NS
from protocols.partitions.parameters import PartitionParameters
from simulations.clients.tasks import Load
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import Scenario
from simulations.schedule import Blackout, Crash, Fault, Join, Leave, Lose, Restore
from tests.support.simulation.schedules import SMALL


def after(*faults: Fault, peers: int = 6, spares: int = 1, hosts: int = 0) -> Run:
    scenario = Scenario(
        name="machines",
        peers=peers,
        spares=spares,
        hosts=hosts,
        duration_s=10,
        load=Load(submissions=15),
        behaviour=SMALL.behaviour,
        faults=faults,
        # A second machine is lost only when the replicas of the first have been replaced.
        settings=CoreSettings(partitions=PartitionParameters(replace_ns=3 * SECOND_NS)),
    )
    run = Run(draw(scenario, 1))
    run.execute()
    return run


def running(run: Run) -> list[str]:
    return [peer.name for peer in run.world.peers if peer.core is not None]


@pytest.mark.parametrize("fault", [Lose, Leave])
def test_a_peer_that_is_gone_for_good_is_replaced_by_a_spare_one(fault: type[Fault]) -> None:
    more = {"for_good": True} if fault is Leave else {}
    run = after(fault(at_ms=1_000, peer="peer-2", down_ms=500, **more))
    assert running(run) == ["peer-1", "peer-3", "peer-4", "peer-5", "peer-6"]
    assert run.world.peers[5].starts == run.world.coverage["join"] == 1


def test_spare_peers_begin_when_they_are_called_and_not_before() -> None:
    assert running(after()) == ["peer-1", "peer-2", "peer-3", "peer-4", "peer-5"]
    run = after(Join(at_ms=1_000), Join(at_ms=2_000), spares=2)
    assert len(running(run)) == 6


def test_three_peers_stay() -> None:
    run = after(Lose(at_ms=100, times=9, every_ms=100), peers=5, spares=0)
    assert len(running(run)) == 3


def test_a_blackout_ends_all_processes_and_all_come_back() -> None:
    run = after(Blackout(at_ms=1_000, power=True), spares=0)
    assert [peer.starts for peer in run.world.peers] == [2] * 6


def test_peers_on_one_machine_lose_power_together() -> None:
    run = after(Crash(at_ms=1_000, peer="peer-1", power=True), spares=0, hosts=3)
    assert [peer.starts for peer in run.world.peers] == [2, 1, 1, 2, 1, 1]
    assert run.world.peers[0].door == "sim://host-2:peer-1"


def test_a_wiped_disk_leaves_a_peer_its_identity_alone() -> None:
    run = after(Restore(at_ms=9_000, peer="peer-1", wiped=True), spares=0)
    assert run.world.coverage["a disk is wiped"] == 1
    assert run.world.peers[0].disk.boot == 1
