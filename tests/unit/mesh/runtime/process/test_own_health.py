"""The readiness of a peer whose replicas cannot vote."""

from types import SimpleNamespace

import pytest

from mesh.runtime.process import own_health
from protocols.partitions.commands import RetireReplicas, SpaceMeasured
from tests.support.protocols.partition_cluster import SMALL, Cluster


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster("abc", **SMALL)
    monkeypatch.setattr(own_health, "time", SimpleNamespace(monotonic_ns=lambda: cluster.now))
    cluster.fill(10)
    cluster.kill("c")
    return cluster


def probe_of(peer):
    clock = SimpleNamespace(verdict=SimpleNamespace(wrong=()))
    return own_health.OwnHealth(
        SimpleNamespace(has_begun=False),
        SimpleNamespace(has_ended=lambda: False),
        SimpleNamespace(processes=[]),
        SimpleNamespace(peer=peer.id, partitions=peer.machine, clock=clock),
        SimpleNamespace(why_not_ready=lambda: ""),
    ).why_not_ready


def start_without_store(cluster):
    cluster["c"].store = type(cluster["c"].store)()
    cluster.start("c")
    return probe_of(cluster["c"])


def test_a_peer_that_lost_its_store_is_not_ready_before_it_has_a_replica_again(cluster):
    why_not_ready = start_without_store(cluster)
    cluster.until(lambda: not why_not_ready())
    assert cluster["c"].machine.status()


def test_a_peer_without_a_store_does_not_wait_for_a_leader_for_ever(cluster):
    why_not_ready = start_without_store(cluster)
    assert "has not heard" in why_not_ready()
    cluster.now += own_health.EMPTY_STORE_WAIT_NS
    assert not why_not_ready()


def test_a_full_disk_makes_a_peer_unready_only_while_the_others_can_do_without_it(cluster):
    cluster.start("c", SpaceMeasured(10**6, 0, False))
    why_not_ready = probe_of(cluster["c"])
    cluster.until(lambda: "its disk has no room" in why_not_ready())
    cluster.kill("b")
    cluster.until(lambda: not why_not_ready())


def test_a_peer_says_when_it_lacks_the_space_to_rebuild_a_replica(cluster):
    cluster.start("c", RetireReplicas(), SpaceMeasured(96 * 10**6, 10**8, True))
    why_not_ready = probe_of(cluster["c"])
    cluster.run(10)
    assert "free disk space" in why_not_ready()
    cluster.submit("c", SpaceMeasured(50 * 10**6, 10**8, True))
    cluster.until(lambda: not why_not_ready())
