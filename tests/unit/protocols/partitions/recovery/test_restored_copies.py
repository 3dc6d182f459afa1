"""A backup from the time when a peer was alone, restored into the mesh as it is later."""

import copy

import pytest

from protocols.partitions.commands import Evacuate, Recover
from protocols.partitions.events import BackupSuperseded
from protocols.partitions.storage.layout import read_founding, read_origin, read_replicas
from protocols.partitions.storage.store import DropSpace
from tests.support.protocols.partition_cluster import Cluster, id_of
from tests.unit.protocols.partitions.recovery.surveying import refound_copies, report_at, survey


def back_up(cluster, name="a"):
    cluster.kill(name)
    backup = copy.deepcopy(cluster[name].store)
    cluster.start(name)
    cluster.commit({})
    return backup


def restore(cluster, backup=None, name="a"):
    """Start a peer from a backup, or from a copy of its present store."""
    cluster.kill(name)
    cluster[name].store = copy.deepcopy(backup or cluster[name].store)
    assert refound_copies(cluster, name)
    cluster.start(name)


def grow(cluster):
    cluster.start("b")
    cluster.start("c")
    cluster.until(
        lambda: all(cluster.voters(it) == "abc" for it in range(cluster["a"].machine.count))
    )
    cluster.commit({b"key": b"value"})
    cluster.run(1)


def superseded(cluster):
    return [peer.name for peer in cluster.running() if peer.saw(BackupSuperseded)]


@pytest.mark.parametrize("history", ["plain", "the mesh was moved", "the backup was moved"])
def test_a_restored_founder_rejoins_the_mesh_that_has_grown_since(history):
    cluster = Cluster("a", partitions=2)
    backup = back_up(cluster)
    if history == "the mesh was moved":
        restore(cluster)
    grow(cluster)
    cluster.isolate("a")
    restore(cluster, backup)
    if history == "the backup was moved":
        cluster.run(5)
        restore(cluster)
    cluster.until(lambda: cluster["a"].leads == {0, 1})
    number = cluster.propose("a", {b"stale": b"value"})
    cluster.until(lambda: cluster.acknowledgement("a", number))
    writes = []
    cluster["a"].store.on_durable = writes.append
    cluster.heal()
    cluster.until(lambda: superseded(cluster))
    assert not cluster["a"].leads
    cluster.run(30)
    [copying] = [number for number, write in enumerate(writes) if write.keeps_copy]
    assert not any(DropSpace in map(type, write.operations) for write in writes[:copying])
    assert superseded(cluster) == ["a"]
    assert cluster.voters(0) == cluster.voters(1) == "abc"
    assert [cluster[name].rows() for name in "abc"] == [{b"key": b"value"}] * 3
    assert len(read_replicas(cluster["a"].store)) == 2
    assert not any(peer.machine.separate_members for peer in cluster.running())


@pytest.mark.parametrize("seconds", [0, 0.002, 0.004, 0.5])
def test_a_power_cut_while_it_gives_way_does_not_stop_it_from_rejoining(seconds):
    cluster = Cluster("a")
    backup = back_up(cluster)
    grow(cluster)
    restore(cluster, backup)
    cluster.until(lambda: superseded(cluster))
    cluster.run(seconds)
    cluster.kill("a")
    cluster.start("a")
    cluster.run(30)
    assert [cluster[name].rows() for name in "abc"] == [{b"key": b"value"}] * 3


def test_a_moved_mesh_that_has_grown_never_gives_way_to_its_original():
    cluster = Cluster("a")
    original = back_up(cluster)
    restore(cluster)
    grow(cluster)
    assert read_origin(cluster["a"].store) is None
    cluster.kill("a")
    cluster["a"].store = original
    cluster.start("a")
    cluster.run(30)
    assert superseded(cluster) == []
    assert cluster["b"].rows() == {b"key": b"value"}
    assert cluster["b"].machine.separate_members == {id_of("a")}
    assert report_at(cluster, "b").route == cluster["b"].machine.route(0)


def test_a_moved_survivor_of_a_recovery_does_not_give_way_to_the_peers_that_were_given_up():
    cluster = Cluster("abc")
    cluster.kill("b")
    cluster.kill("c")
    cluster.run(10)
    cluster.submit("a", Recover(0))
    cluster.commit({b"key": b"value"})
    restore(cluster)
    cluster.start("b")
    cluster.start("c")
    cluster.run(30)
    assert superseded(cluster) == []
    assert cluster["a"].rows() == {b"key": b"value"}


def test_in_a_mesh_of_two_both_see_the_split_and_a_recovery_at_the_learner_ends_it():
    cluster = Cluster("a")
    backup = back_up(cluster)
    cluster.start("b")
    cluster.until(lambda: cluster.learners() == "b")
    cluster.commit({b"key": b"value"})
    cluster.run(2)
    restore(cluster, backup)
    cluster.run(15)
    assert cluster["a"].machine.separate_members == {id_of("b")}
    assert cluster["b"].machine.separate_members == {id_of("a")}
    (lost,) = survey(cluster, "b")
    assert lost.missing == (id_of("a"),)
    cluster.submit("b", Recover(0))
    cluster.run(15)
    assert read_founding(cluster["a"].store) == read_founding(cluster["b"].store)
    assert cluster["a"].rows() == cluster["b"].rows() == {b"key": b"value"}


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_moved_mesh_does_not_give_way_to_a_recovery_at_a_peer_that_had_left_it(is_empty):
    cluster = Cluster("a")
    cluster.start("b")
    cluster.until(lambda: cluster.learners() == "b")
    cluster.run(2)
    if not is_empty:
        cluster.kill("b")  # It misses its removal, and so keeps its stale replica.
    cluster.submit("a", Evacuate(id_of("b")))
    cluster.until(lambda: cluster.learners() == "")
    cluster.run(1)
    if is_empty:
        cluster.commit({})
        cluster.kill("b")
    rows = cluster.fill(5)
    restore(cluster)
    cluster.start("b")
    cluster.run(15)
    cluster.submit("b", Recover(0, is_empty=is_empty))
    cluster.run(15)
    assert superseded(cluster) == []
    # The other side's log grows beyond the origin, which does not make it a continuation.
    for _ in range(20):
        cluster.propose("b", {b"other": b"value"})
        cluster.run(0.1)
    cluster.kill("b")
    cluster.start("b")
    cluster.run(15)
    assert superseded(cluster) == []
    assert cluster["a"].rows() == rows
    assert cluster["a"].machine.separate_members == {id_of("b")}


def start_without_right(cluster, name="x"):
    cluster.without_right.add(id_of(name))
    cluster.start(name)
    cluster.run(1)


def follows(cluster, name, holder):
    one, other = cluster[name], cluster[holder]
    is_same_founding = read_founding(one.store) == read_founding(other.store)
    return is_same_founding and one.machine.route(0) == other.machine.route(0)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_member_without_replicas_follows_the_moved_holder(is_restarted):
    cluster = Cluster("a", partitions=2)
    start_without_right(cluster)
    restore(cluster)
    if is_restarted:
        cluster.kill("x")
        cluster.start("x")
    cluster.run(15)
    assert follows(cluster, "x", "a")
    assert not cluster["x"].machine.separate_members


@pytest.mark.parametrize("trouble", ["none", "it restarts", "it is cut off from the mesh"])
def test_a_member_without_replicas_does_not_leave_its_mesh_for_a_backup(trouble):
    cluster = Cluster("a")
    backup = back_up(cluster)
    grow(cluster)
    start_without_right(cluster)
    founding = read_founding(cluster["x"].store)
    apart = "ax" if trouble == "it is cut off from the mesh" else "a"
    cluster.drops = lambda one, other, _: bool({one, other} & {*apart} and {one, other} & {*"bc"})
    restore(cluster, backup)
    if trouble == "it restarts":
        cluster.kill("x")
        cluster.start("x")
    for _ in range(60):
        cluster.run(0.5)
        assert read_founding(cluster["x"].store) == founding


def test_a_member_that_has_heard_only_a_backup_since_its_start_returns_to_the_mesh():
    cluster = Cluster("a")
    backup = back_up(cluster)
    cluster.start("b")
    cluster.until(lambda: cluster.learners() == "b")
    cluster.submit("a", Evacuate(id_of("a")))
    cluster.until(lambda: (cluster.voters(), cluster.learners()) == ("b", ""))
    start_without_right(cluster)
    cluster.isolate("b")
    restore(cluster, backup)
    cluster.kill("x")
    cluster.start("x")
    cluster.run(15)
    assert follows(cluster, "x", "a")
    cluster.heal()
    cluster.run(30)
    assert follows(cluster, "x", "b")


def test_a_member_without_replicas_does_not_follow_an_unrelated_founding():
    cluster = Cluster("a")
    start_without_right(cluster)
    cluster.kill("a")
    cluster["a"].store = Cluster("ab")["a"].store
    cluster.start("a")
    cluster.run(30)
    assert cluster["x"].machine.separate_members == {id_of("a")}


def test_a_member_without_replicas_follows_more_holders_than_one_leader_announces():
    holders = "abcdef"
    cluster = Cluster(holders, partitions=4)
    start_without_right(cluster)
    for name in holders:
        cluster.kill(name)
    assert refound_copies(cluster, holders)
    cluster.isolate("x")
    for name in holders:
        cluster.start(name)
    cluster.run(30)
    cluster.heal()
    cluster.run(15)
    assert follows(cluster, "x", "a")
