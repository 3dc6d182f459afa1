"""How replicas come and go: growth, replacement, snapshots, retirement and recovery."""

import msgspec
import pytest

from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.partitions.commands import (
    Evacuate,
    Recover,
    RequestReports,
    RetireReplicas,
    TransferLeaderships,
)
from protocols.partitions.events import Evacuated, LeaderReported, ReplicaRetired
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.messages import (
    Absences,
    Announcement,
    ChunkId,
    RaftMessages,
    ReplicaOffered,
    SnapshotChunk,
)
from protocols.partitions.routes import FIRST_GENERATION, nonce_of
from protocols.partitions.storage.layout import PEER_SPACE, read_founding, read_replicas
from protocols.partitions.storage.store import LAST_KEY
from protocols.raft.configuration import Configuration
from protocols.raft.storage import Snapshot
from protocols.signals import DEAD, LEFT, REVOKED, MemberDown
from simulations.world.store import StoreImage
from tests.support.protocols.partition_cluster import HOUR_NS, SMALL, Cluster, Peer, id_of


def chunks(cluster):
    return [message for *_, message in cluster.sent if isinstance(message, SnapshotChunk)]


def test_a_partition_grows_from_one_voter_to_three_and_never_has_two():
    cluster = Cluster("a", **SMALL)
    rows = cluster.fill(20)
    cluster.start("b")
    cluster.run(15)
    assert (cluster.voters(), cluster.learners()) == ("a", "b")
    cluster.kill("b")
    assert cluster.commit({b"key 000": b"value 0"}).copies == 1
    cluster.start("b")
    cluster.start("c")
    cluster.until(lambda: cluster.voters() != "a")
    assert cluster.voters() == "abc"
    cluster.run(2)
    assert cluster.learners() == ""
    assert [cluster[name].rows() for name in "abc"] == [rows] * 3


@pytest.fixture
def applied_at_once(monkeypatch):
    monkeypatch.setattr("protocols.partitions.replica.local_replicas.APPLY_DELAY_NS", 0)


@pytest.mark.usefixtures("applied_at_once")
def test_a_log_is_compacted_and_a_follower_behind_it_gets_a_snapshot():
    cluster = Cluster("abc", **SMALL)
    leader, behind = cluster.leader(), cluster.followers()[0]
    cluster.commit({b"deleted": b""})
    cluster.run(1)
    cluster.kill(behind)
    cluster.run(3)
    cluster.commit({b"deleted": None})
    rows = cluster.fill(60)
    (record,) = read_replicas(cluster[leader].store)
    assert len(cluster[leader].store.scan(record.log.space, b"", LAST_KEY, 100, 10**6)) < 20
    cluster.start(behind)
    cluster.run(3)
    assert len(chunks(cluster)) > 5
    assert cluster[behind].rows() == rows
    assert len(cluster[behind].store.spaces()) <= 3


@pytest.mark.usefixtures("applied_at_once")
def test_rows_that_change_while_a_snapshot_is_read_end_up_right():
    cluster = Cluster("a", **SMALL)
    rows = cluster.fill(60)
    cluster.start("b")
    cluster.until(lambda: len(chunks(cluster)) == 3)
    for turn in range(30):
        changes = {
            b"key 000": b"%d" % turn,
            b"key 059": b"%d" % turn,
            b"key %03d" % (turn + 9): None,
        }
        cluster.commit(changes)
        rows |= changes
    cluster.run(3)
    assert {each.chunk.stream for each in chunks(cluster)} == {1}
    assert cluster["b"].rows() == {key: value for key, value in rows.items() if value is not None}


def test_a_snapshot_survives_lost_chunks_and_a_restart_of_its_receiver():
    cluster = Cluster("a", **SMALL)
    rows = cluster.fill(30)
    cluster.drops = lambda _, __, message: (
        message in chunks(cluster)[2:3] and len(chunks(cluster)) < 4
    )
    cluster.start("b")
    cluster.until(lambda: len(chunks(cluster)) == 7)
    cluster.kill("b")
    cluster.start("b")
    cluster.run(10)
    assert {each.chunk.stream for each in chunks(cluster)} == {1, 2}
    assert cluster["b"].rows() == rows
    assert len(cluster["b"].store.spaces()) <= 3


def test_a_replica_that_stays_away_is_replaced_and_deletes_itself_when_it_returns():
    cluster = Cluster("abcd")
    rows, before, away = cluster.fill(3), cluster.voters(), cluster.followers()[0]
    (spare,) = set("abcd") - set(before)
    cluster.kill(away, LEFT)
    cluster.run(55)
    assert cluster.voters() == before
    cluster.run(15)
    assert cluster.voters() == "".join(sorted(before.replace(away, spare)))
    assert cluster[spare].rows() == rows
    term = cluster.route().term
    cluster.start(away)
    cluster.run(1)
    assert cluster[away].store.spaces() == [PEER_SPACE]
    assert read_replicas(cluster[away].store) == []
    assert cluster.route().term == term


@pytest.mark.parametrize("change", ["hand-over", "restarts in turn"])
def test_a_lost_replica_is_replaced_after_a_minute_although_its_leader_changes(change):
    cluster = Cluster("abcd")
    cluster.run(20)
    leader, (lost, other) = cluster.leader(), cluster.followers()
    cluster.kill(lost)
    cluster.run(35)
    if change == "hand-over":
        cluster.submit(leader, TransferLeaderships())
    for name in () if change == "hand-over" else (leader, other):
        cluster.kill(name)
        cluster.start(name)
        cluster.run(10 * (name == leader))
    cluster.run(20 if change == "hand-over" else 10)
    assert lost in cluster.voters()
    cluster.run(10)
    assert lost not in cluster.voters()


def test_no_word_of_an_absence_replaces_a_replica_that_answers():
    cluster = Cluster("abcd")
    cluster.run(20)
    before, leader, (accused, liar) = cluster.voters(), cluster.leader(), cluster.followers()
    cluster.submit(leader, MemberDown(id_of(accused), accused, 0, DEAD))
    cluster.receive(leader, liar, Absences(((id_of(accused), 10**9),)))
    cluster.run(90)
    assert cluster.voters() == before


def test_a_revoked_peer_is_replaced_without_the_delay():
    cluster = Cluster("abcd")
    revoked = cluster.followers()[0]
    cluster.revoked.add(id_of(revoked))
    cluster.kill(revoked, REVOKED)
    cluster.run(6)
    assert cluster.voters() == "abcd".replace(revoked, "")


def test_stopping_peers_changes_no_membership():
    cluster = Cluster("abcde", partitions=4)
    before = [cluster.route(partition).replicas for partition in range(4)]
    for name in "abcde":
        cluster.submit(name, TransferLeaderships())
        cluster.run(3)
        cluster.kill(name, LEFT)
    for name in "edcba":
        cluster.start(name)
        cluster.run(12)
    assert [cluster.route(partition).replicas for partition in range(4)] == before


def test_a_voter_that_cannot_be_replaced_keeps_its_place():
    cluster = Cluster("abc")
    cluster.kill(cluster.followers()[0])
    cluster.run(100)
    assert cluster.voters() == "abc"


@pytest.mark.parametrize("fate", ["wiped", "a known copy", "an unknown copy"])
def test_a_peer_whose_disk_forgot_comes_back_with_a_new_replica(fate):
    cluster = Cluster("abc")
    name, before = cluster.followers()[0], cluster.route().voters
    image = StoreImage() if fate == "wiped" else cluster[name].store.copy()
    rows = cluster.fill(3)
    cluster.run(1)
    cluster.kill(name)
    cluster[name].store.restore(image)
    cluster.start(name, *[RetireReplicas()] * (fate == "a known copy"))
    cluster.run(8)
    assert cluster.voters() == "abc"
    assert len(set(cluster.route().voters) & set(before)) == 2
    assert len(cluster[name].saw(ReplicaRetired)) == (fate != "wiped")
    assert len(read_replicas(cluster[name].store)) == 1
    assert cluster[name].rows() == rows


def test_a_wiped_peer_does_not_help_a_stale_replica_to_lead():
    cluster = Cluster("abc")
    leader, (stale, wiped) = cluster.leader(), cluster.followers()
    cluster.kill(stale)
    rows = cluster.fill(3)
    cluster.kill(leader)
    cluster.kill(wiped)
    cluster[wiped].store.restore(StoreImage())
    cluster.start(stale)
    cluster.start(wiped)
    cluster.run(20)
    assert cluster.leader() is None
    cluster.start(leader)
    cluster.run(10)
    assert [cluster[name].rows() for name in "abc"] == [rows] * 3


def test_a_replica_is_offered_only_once_it_is_synced():
    cluster = Cluster("a")
    cluster.start("b")
    cluster["b"].holds_writes = True
    cluster.run(3)
    assert not [each for *_, each in cluster.sent if isinstance(each, ReplicaOffered)]
    cluster.release_writes("b")
    cluster.until(lambda: cluster.learners() == "b")


def test_a_replica_that_was_never_added_is_deleted():
    cluster = Cluster("a")
    cluster.start("b")
    cluster.until(lambda: cluster["b"].machine.status())
    cluster.kill("a")
    cluster.run(62)
    assert read_replicas(cluster["b"].store) == []


def test_a_late_route_from_before_a_replica_was_added_does_not_delete_it():
    cluster = Cluster("a")
    late = Announcement(read_founding(cluster["a"].store), (cluster.route(),))
    cluster.start("b")
    cluster.start("c")
    cluster.run(5)
    before = cluster["b"].machine.status()
    cluster.receive("b", "a", late)
    assert cluster["b"].machine.status() == before
    assert before[0].role == "follower"


def test_a_peer_that_offers_no_replica_is_passed_over():
    cluster = Cluster("abc", balance_ns=HOUR_NS)
    cluster.drops = lambda sender, _, message: sender == "d" and isinstance(message, ReplicaOffered)
    cluster.start("d")
    cluster.revoked.add(id_of(revoked := cluster.followers()[0]))
    cluster.kill(revoked, REVOKED)
    cluster.run(2)
    cluster.start("e", host=cluster.leader())
    cluster.run(10)
    assert cluster.voters() == "abce".replace(revoked, "")


def test_replicas_spread_over_peers_that_join_and_then_rest():
    cluster = Cluster("a", partitions=8)
    for name, zone in zip("bcde", "xxyy", strict=True):
        cluster.start(name, zone=zone)
    cluster.run(40)
    routes = [cluster.route(partition) for partition in range(8)]
    for partition in range(8):
        assert sorted(cluster[name].zone for name in cluster.voters(partition)) == ["", "x", "y"]
    assert all(cluster[name].machine.status() for name in "abcde")
    assert sum(len(cluster[name].machine.status()) for name in "abcde") == 3 * 8
    cluster.run(30)
    assert [cluster.route(partition) for partition in range(8)] == routes


def test_evacuations_shrink_a_mesh_to_one_peer_and_lose_nothing():
    cluster = Cluster("abcd", partitions=3, **SMALL)
    rows = cluster.fill(20)
    for name, voters, learners in (("a", "bcd", ""), ("c", "b", "d"), ("b", "d", "")):
        cluster.submit("d", Evacuate(id_of(name)))
        cluster.until(lambda name=name: Evacuated(id_of(name)) in cluster["d"].events)
        cluster.run(0.1)
        assert cluster[name].machine.status() == []
        cluster.kill(name, LEFT)
        for partition in range(3):
            assert (cluster.voters(partition), cluster.learners(partition)) == (voters, learners)
    assert cluster["d"].rows() == rows
    with pytest.raises(Refused, match="LastPeer"):
        cluster.submit("d", Evacuate(id_of("d")))


def test_a_recovery_keeps_entries_that_the_survivor_did_not_know_to_be_committed():
    cluster = Cluster("abc")
    leader, (survivor, other) = cluster.leader(), cluster.followers()
    with pytest.raises(Refused, match="HasLeader"):
        cluster.submit(survivor, Recover(0))
    cluster.kill(other)
    rows = cluster.fill(3)
    cluster.kill(leader)
    cluster.run(8)
    assert cluster[survivor].rows() != rows
    cluster.submit(survivor, Recover(0))
    cluster.until(cluster.leader, seconds=0.1)
    assert cluster[survivor].rows() == rows
    assert cluster.route().generation > FIRST_GENERATION


def test_the_old_generation_gives_way_when_it_returns():
    cluster = Cluster("abc")
    survivor = cluster.followers()[0]
    cluster.isolate(survivor)
    cluster.commit({b"old generation": b""})
    cluster.run(8)
    cluster.submit(survivor, Recover(0))
    cluster.run(1)
    cluster.propose(survivor, {b"new generation": b""})
    cluster.heal()
    cluster.run(20)
    assert cluster.voters() == "abc"
    for name in "abc":
        assert [each.generation > FIRST_GENERATION for each in cluster[name].machine.status()] == [
            True
        ]
        assert cluster[name].rows() == {b"new generation": b""}


def test_a_mesh_that_was_restored_from_copies_waits_for_a_recovery():
    cluster = Cluster("abc")
    rows = cluster.fill(3)
    cluster.run(1)
    for name in "abc":
        cluster.kill(name)
    for name in "abc":
        cluster.start(name, RetireReplicas())
    cluster.start("d")
    cluster.run(70)
    assert cluster.leader() is None
    with pytest.raises(Refused, match="NoReplica"):
        cluster.submit("d", Recover(0))
    cluster.submit("b", Recover(0))
    cluster.run(5)
    assert [cluster[name].rows() for name in cluster.voters()] == [rows] * 3


def test_partitions_that_were_founded_separately_do_not_mix():
    cluster = Cluster("abc")
    rows, before = cluster.fill(3), cluster.route()
    cluster.peers["d"] = Peer("d", "", "")
    cluster["d"].store.apply(found(id_of("d"), [Site(id_of("d"), "d")], 1))
    cluster.start("d")
    cluster.run(30)
    assert cluster["a"].machine.route(0).replicas == before.replicas
    assert (cluster["a"].rows(), cluster["d"].rows()) == (rows, {})
    assert ("d", "its partitions were founded separately from this peer's") in cluster.blames


def test_a_peer_cannot_announce_another_peer_as_leader():
    cluster = Cluster("abc")
    first, second = cluster.followers()
    forged = msgspec.structs.replace(cluster.route(), term=99, voters=())
    cluster.receive(first, second, Announcement(read_founding(cluster["a"].store), (forged,)))
    assert [who for who, _ in cluster.blames] == [second]
    assert cluster[first].machine.status()


def test_the_learner_of_a_mesh_of_two_can_take_over_from_a_silent_voter():
    cluster = Cluster("ab")
    rows = cluster.fill(3)
    cluster.run(1)
    cluster.kill("a", reason=None)
    cluster.run(8)
    cluster.submit("b", Recover(0))
    assert cluster.commit({}).copies == 1
    assert cluster["b"].rows() == rows


def test_an_older_copy_is_not_recovered_while_its_partition_has_a_leader():
    cluster = Cluster("abc")
    copy = cluster.followers()[0]
    cluster.kill(copy)
    cluster.start(copy, RetireReplicas())
    cluster.run(0.01)
    with pytest.raises(Refused, match="HasLeader"):
        cluster.submit(copy, Recover(0))


def test_only_the_leader_can_send_a_snapshot():
    cluster = Cluster("abc")
    rows, (first, second) = cluster.fill(3), cluster.followers()
    ids = {name: cluster[name].machine.status()[0].replica for name in (first, second)}
    snapshot = Snapshot(50, 9, Configuration.of(ids.values()))
    chunk = SnapshotChunk(
        0, nonce_of(ids[second]), nonce_of(ids[first]), ChunkId(9, 1, 0), (), snapshot
    )
    cluster.receive(first, second, chunk)
    cluster.run(1)
    assert cluster[first].rows() == rows


def add_member_without_store(cluster, name):
    for peer in cluster.running():
        cluster.submit(peer.name, Peer(name, "", "").up())


def test_a_member_without_a_store_does_not_block_an_evacuation():
    cluster = Cluster("abc")
    add_member_without_store(cluster, "w")
    cluster.submit("a", Evacuate(id_of("c")))
    cluster.run(20)
    assert Evacuated(id_of("c")) in cluster["a"].events


def test_a_member_without_a_store_does_not_block_the_replacement_of_a_wiped_voter():
    cluster = Cluster("abcd", replication=5)
    add_member_without_store(cluster, "w")
    wiped, before = cluster.followers()[0], cluster.route().voters
    cluster.kill(wiped)
    cluster[wiped].store.restore(StoreImage())
    cluster.start(wiped)
    cluster.run(20)
    assert cluster.route().voters != before


def test_the_rows_of_a_retired_learner_stay_until_it_has_been_replaced():
    cluster = Cluster("ab")
    cluster.fill(3)
    cluster.run(1)
    cluster.kill("b")
    cluster.drops = lambda _, __, message: isinstance(message, SnapshotChunk)
    cluster.start("b", RetireReplicas())
    cluster.run(3)
    cluster.kill("a")
    cluster.run(8)
    cluster.submit("b", Recover(0))


@pytest.mark.parametrize("seed", range(3))
def test_an_abandoned_recovery_does_not_beat_a_later_one(seed):
    cluster = Cluster("abc")
    cluster.rng.seed(seed)
    for name in "abc":
        cluster.kill(name)
    cluster.start("a")
    cluster.run(8)
    cluster.submit("a", Recover(0))
    cluster.run(1)
    cluster.kill("a")
    for name in "bde":
        cluster.start(name)
    cluster.run(8)
    cluster.submit("b", Recover(0))
    cluster.run(5)
    assert cluster.voters() == "bde"
    cluster.commit({b"acknowledged": b""})
    cluster.start("a")
    cluster.run(10)
    assert cluster[cluster.leader()].rows() == {b"acknowledged": b""}


def test_a_peer_that_has_just_started_does_not_recover_beside_a_live_leader():
    cluster = Cluster("abc")
    name = cluster.followers()[0]
    cluster.kill(name)
    cluster.fill(3)
    with pytest.raises(Refused, match="HasLeader"):
        cluster.start(name, Recover(0))


@pytest.mark.usefixtures("applied_at_once")
def test_an_installed_snapshot_is_a_state_that_the_partition_has_had():
    cluster = Cluster("a", **SMALL)
    rows = cluster.fill(30)
    cluster.start("b")
    cluster.until(lambda: len(chunks(cluster)) == 3)
    changes = {b"key 000": b"newer", b"key 029": b"newer"}
    for _ in range(2):  # The second commit has the first one applied.
        cluster.commit(changes)
    cluster.until(lambda: cluster["b"].machine.status()[0].is_complete)
    cluster.isolate("a")
    cluster.run(8)
    cluster.submit("b", Recover(0))
    cluster.until(lambda: cluster["b"].leads)
    assert cluster["b"].rows() == rows | changes


@pytest.mark.parametrize(("founders", "other"), [("ab", "d"), ("abc", "b")])
def test_an_evacuation_waits_until_a_second_disk_has_the_rows(founders, other):
    cluster = Cluster(founders)
    rows, leaving = cluster.fill(3), founders[-1]
    cluster.drops = lambda _, __, message: isinstance(message, SnapshotChunk)
    if other in founders:
        cluster.kill(other)
        cluster[other].store.restore(StoreImage())
    cluster.start(other)
    cluster.submit("a", Evacuate(id_of(leaving)))
    cluster.run(10)
    assert cluster[leaving].rows() == rows
    assert not cluster["a"].saw(Evacuated)
    cluster.heal()
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    assert cluster[other].rows() == rows


def test_a_replica_whose_deletion_a_power_cut_undoes_is_not_given_up_by_its_leader():
    cluster = Cluster("a", replace_ns=3 * SECOND_NS)
    cluster.drops = lambda sender, receiver, message: isinstance(message, RaftMessages)
    cluster.start("b")
    cluster.until(lambda: cluster.learners() == "b")
    cluster.isolate("b")
    cluster["b"].holds_writes = True
    cluster.until(lambda: not cluster["b"].machine.status())
    cluster.heal()
    cluster.run(2)
    cluster.kill("b")
    cluster["b"].holds_writes = False
    cluster.start("b")
    assert len(cluster["b"].machine.status()) == 1
    cluster.run(20)
    assert cluster.route().learners == (cluster["b"].machine.status()[0].replica,)
    cluster.submit("a", RequestReports(1))
    (report,) = cluster["a"].saw(LeaderReported)[-1].reports
    assert [each.answers for each in report.replicas] == [True, True]
