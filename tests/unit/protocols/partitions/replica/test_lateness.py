"""Peers that share too little of a processor keep their leaders."""

from protocols.machine import SECOND_NS
from protocols.partitions.events import LeadershipEnded
from tests.support.protocols.partition_cluster import Cluster


def stall(cluster, seconds):
    """Stop all peers. Their timers are then due before they have heard from each other."""
    cluster.drops = lambda sender, receiver, message: True
    cluster.run(0.6)
    cluster.now += int(seconds * SECOND_NS)
    cluster.heal()


def overload(cluster):
    stall(cluster, 3.5)
    cluster.run(0.7)
    stall(cluster, 3.5)


def settled():
    cluster = Cluster("abc", partitions=3)
    cluster.run(30)
    return cluster


def terms(cluster):
    return [cluster.route(partition).term for partition in range(3)]


def test_peers_that_are_all_late_again_and_again_hold_no_election():
    cluster = settled()
    before, ended = terms(cluster), [len(it.saw(LeadershipEnded)) for it in cluster.running()]
    for _ in range(20):
        stall(cluster, 3.5)
        cluster.run(0.7)
    assert terms(cluster) == before
    assert [len(peer.saw(LeadershipEnded)) for peer in cluster.running()] == ended


def test_peers_that_are_always_late_still_replace_a_silent_leader():
    cluster = settled()
    cluster.kill(cluster.leader(), reason=None)
    for _ in range(4):
        stall(cluster, 3.5)
        cluster.run(0.7)
    assert cluster.leader()


def test_one_freeze_does_not_slow_a_failover_that_follows_it():
    cluster = settled()
    stall(cluster, 3.5)
    cluster.run(3)
    cluster.kill(cluster.leader(), reason=None)
    cluster.until(cluster.leader, seconds=4.1)


def test_a_peer_that_is_on_time_again_waits_no_longer_than_before():
    cluster = settled()
    overload(cluster)
    cluster.run(31)
    cluster.kill(cluster.leader(), reason=None)
    cluster.until(cluster.leader, seconds=4.1)


def test_an_overloaded_leader_hands_nothing_back_until_it_has_been_on_time():
    cluster = settled()
    first = cluster.leader()
    cluster.kill(first)
    cluster.until(cluster.leader)
    cluster.start(first)
    for _ in range(20):
        stall(cluster, 1)
        cluster.run(1)
    assert cluster.leader() != first
    cluster.until(lambda: cluster.leader() == first, seconds=35)


def test_a_cut_off_leader_steps_down_in_the_heartbeat_that_ends_its_longer_wait():
    cluster = settled()
    overload(cluster)
    cluster.run(25)
    leader = cluster[cluster.leader()]
    ended = len(leader.saw(LeadershipEnded))
    cluster.isolate(leader.name)
    cluster.run(15)
    assert len(leader.saw(LeadershipEnded)) > ended
