"""Finding the partitions that have lost their majority, and recovering them from any peer."""

from protocols.partitions.commands import Recover, RetireReplicas
from protocols.partitions.events import PartitionRecovered
from protocols.partitions.membership.lost_majority import LostPartition
from protocols.partitions.routes import peer_of
from simulations.world.store import SimulatedStore
from tests.support.protocols.partition_cluster import Cluster, name_of
from tests.unit.protocols.partitions.recovery.surveying import refound_copies, survey


def test_a_partition_with_a_majority_is_not_lost():
    cluster = Cluster("abc")
    cluster.kill("c")
    assert survey(cluster, "a") == []


def test_the_best_survivor_is_found_and_recovered_from_another_peer():
    cluster = Cluster("abcde", replication=5)
    behind, ahead, *_ = cluster.followers()
    cluster.isolate(behind)
    cluster.commit({b"key": b"value"})
    cluster.run(0.1)
    gone = sorted(set("abcde") - {behind, ahead})
    for name in gone:
        cluster.kill(name)
    cluster.drops = lambda sender, receiver, message: False
    (lost,) = survey(cluster, behind)
    assert name_of(lost.best.replica) == ahead
    assert [name_of(peer) for peer in lost.missing] == gone
    cluster.submit(behind, Recover(0, peer_of(lost.best.replica)))
    cluster.run(8)
    assert cluster.leader() is None, "it had heard the leader lately"
    cluster.submit(behind, Recover(0, peer_of(lost.best.replica)))
    cluster.until(lambda: cluster.learners() == behind)
    cluster.run(2)
    assert survey(cluster, behind) == []
    assert cluster[behind].rows() == {b"key": b"value"}


def test_retired_replicas_are_no_majority_but_can_be_recovered_from():
    cluster = Cluster("abc")
    for name in "abc":
        cluster.submit(name, RetireReplicas())
    (lost,) = survey(cluster, "a")
    assert lost.best.is_retired
    assert len(lost.missing) == 3


def test_a_partition_without_any_replica_can_start_empty():
    cluster = Cluster("abcd")
    cluster.commit({b"key": b"value"})
    (survivor,) = set("abcd") - set(voters := cluster.voters())
    cluster.run(1)
    for name in voters:
        cluster.kill(name)
    cluster.run(8)
    assert survey(cluster, survivor) == [LostPartition(0, None)]
    cluster.submit(survivor, Recover(0, is_empty=True))
    cluster.commit({b"new": b"value"})
    cluster.run(1)
    assert cluster[survivor].rows() == {b"new": b"value"}
    assert cluster[survivor].saw(PartitionRecovered) == [PartitionRecovered(0, is_empty=True)]


def test_a_mesh_that_lost_every_store_is_founded_again_by_an_empty_recovery():
    cluster = Cluster("a")
    cluster.kill("a")
    cluster["a"].store = SimulatedStore()
    cluster.start("a", Recover(0, is_empty=True))
    assert cluster.commit({b"key": b"value"}).copies == 1


def test_copies_of_all_stores_are_refounded_even_after_an_interruption():
    cluster = Cluster("abc", partitions=2)
    cluster.commit({b"key": b"value"}, partition=1)
    for name in "abc":
        cluster.kill(name)
    assert not refound_copies(cluster, "ab"), "c may have a replica that is more up to date"
    assert refound_copies(cluster, "abc", only="c")
    assert refound_copies(cluster, "abc")
    for name in "abc":
        cluster.start(name)
    cluster.until(lambda: cluster.voters(0) == cluster.voters(1) == "abc")
    assert [cluster[name].rows(1) for name in "abc"] == [{b"key": b"value"}] * 3
    assert cluster.blames == []
