"""A peer knows which of its own replicas are not back in service after a restart."""

import pytest

from protocols.machine import SECOND_NS
from protocols.partitions.commands import RetireReplicas
from protocols.partitions.partitions import LEADER_WAIT_NS
from tests.support.protocols.partition_cluster import SMALL, Cluster, id_of


def behind(cluster, name):
    return cluster[name].machine.catching_up(cluster.now)


@pytest.mark.parametrize("names", ["abc", "abcd"])
def test_a_rollout_that_retires_every_replica_keeps_all_majorities(names):
    cluster = Cluster(names, partitions=2, **SMALL)
    cluster.fill(20)
    for name in names:
        cluster.kill(name)
        cluster.start(name, RetireReplicas())
        cluster.until(lambda name=name: not behind(cluster, name))
        assert not any(behind(cluster, each) for each in names)
    for partition in range(2):
        cluster.commit({b"after": b"it"}, partition)


@pytest.mark.parametrize("settings", [{}, SMALL], ids=["log", "snapshot"])
def test_a_replica_that_missed_commits_is_behind_until_it_has_them(settings):
    cluster = Cluster("abc", **settings)
    name = cluster.followers()[0]
    cluster.kill(name)
    cluster.run(3)
    for number in range(30):
        cluster.commit({b"%d" % number: bytes(100_000)})
    cluster.run(1)
    cluster.start(name)
    cluster.until(lambda: behind(cluster, name))
    cluster.until(lambda: not behind(cluster, name))
    (leader,) = cluster[cluster.leader()].machine.status()
    assert cluster[name].machine.status()[0].commit_index == leader.commit_index


def test_the_first_peer_of_a_cold_start_never_waits_for_ever():
    cluster = Cluster("abc")
    for name in "abc":
        cluster.kill(name)
    cluster.start("a")
    assert behind(cluster, "a") == []
    cluster.submit("a", RetireReplicas())
    cluster.run(LEADER_WAIT_NS / SECOND_NS)
    assert behind(cluster, "a") == [0]
    cluster.run(10)
    assert behind(cluster, "a") == []


def test_a_peer_that_may_no_longer_hold_replicas_waits_for_none():
    cluster = Cluster("abc")
    cluster.kill("c")
    cluster.without_right.add(id_of("c"))
    cluster.start("c")
    assert behind(cluster, "c") == []
