"""Asynchronous writes, applying, restarts and snapshots."""

import pickle

import pytest

from protocols.raft.events import SnapshotNeeded
from protocols.raft.messages import (
    Append,
    AppendAccepted,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from protocols.raft.progress import Flow
from protocols.raft.storage import ENTRY_OVERHEAD_BYTES, Entry, HardState, Snapshot, Write
from tests.support.protocols.raft_cluster import A, B, C, Cluster, configuration


def snapshot(index, term, voters="abc"):
    return Snapshot(index, term, configuration(voters))


def left_behind(**settings):
    """Return a cluster in which C lacks entries 3 to 5, which the leader A has compacted."""
    cluster = Cluster(**settings)
    leader = cluster.elect(A)
    cluster.isolate("c")
    for _ in range(3):
        leader.propose(b"x")
    cluster.settle()
    cluster.compact(A)
    cluster.isolate()
    return cluster


# What waits for the disk


@pytest.mark.parametrize(
    ("message", "released"),
    [
        (VoteRequest(2, 1, 1), [VoteResponse(2, True)]),
        (Append(2, 1, 1, (Entry(2, 2),), 1, 0), [AppendAccepted(2, 2)]),
        (TimeoutNow(1), [VoteRequest(2, 1, 1, transfer=True)] * 2),
    ],
)
def test_votes_acknowledgements_and_requests_for_votes_wait_for_their_write(message, released):
    cluster = Cluster()
    cluster[A].receive(0, B, message)
    assert cluster.flush(A) == []
    cluster[A].receive(0, B, message)
    assert released[0] not in cluster.flush(A)
    assert cluster.sync(A) == released


def test_heartbeats_are_answered_while_the_disk_is_busy():
    cluster = Cluster()
    cluster[A].receive(0, B, Heartbeat(2, 0, 4))
    assert cluster.flush(A) == [HeartbeatResponse(2, 4)]


def test_each_write_of_a_pipeline_releases_one_acknowledgement_for_all_its_appends():
    cluster = Cluster()
    for indexes in ([2, 3, 2], [4], [5]):
        for index in indexes:
            message = Append(1, index - 1, 1, (Entry(index, 1),), 1, 0)
            cluster[A].receive(0, B, message)
        cluster.flush(A)
    assert [cluster.sync(A, 1) for _ in range(3)] == [[AppendAccepted(1, n)] for n in (3, 4, 5)]


def test_a_leader_sends_while_it_writes_and_counts_itself_only_afterwards():
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.hosts[A].syncs = False
    cluster.isolate("c")
    leader.propose(b"x")
    cluster.settle()
    assert (leader.followers[B].match_index, leader.commit_index) == (3, 2)
    cluster.sync(A)
    assert leader.commit_index == 3


def test_followers_alone_can_commit_an_entry_which_the_leader_applies_once_it_is_synced():
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.hosts[A].syncs = False
    leader.propose(b"x")
    cluster.settle()
    assert (leader.commit_index, leader.applied_index, cluster[B].applied_index) == (3, 2, 3)
    cluster.restart(A)
    cluster.hosts[A].syncs = True
    cluster.elect(B)
    assert cluster.hosts[A].disk.log[2].data == b"x"


def test_an_entry_that_is_replaced_and_comes_back_is_synced_only_by_its_last_write():
    cluster = Cluster()
    for leader, term, entry in ((B, 2, Entry(2, 2)), (C, 3, Entry(2, 3)), (B, 4, Entry(2, 2))):
        cluster[A].receive(0, leader, Append(term, 1, 1, (entry,), 1, 0))
        cluster.flush(A)
    steps = [(cluster.sync(A, 1), cluster[A].synced_index) for _ in range(3)]
    assert steps == [([AppendAccepted(term, 2)], index) for term, index in ((2, 1), (3, 1), (4, 2))]


# Applying and restarting


def test_committed_entries_come_in_bounded_batches_one_at_a_time():
    cluster = Cluster(logs={A: [1] * 5}, max_apply_bytes=2 * ENTRY_OVERHEAD_BYTES)
    raft = cluster[A]
    raft.receive(0, B, Heartbeat(1, 5, 0))
    assert raft.take_committed() == (Entry(2, 1), Entry(3, 1))
    raft.applied(2)
    assert (raft.has_committed, raft.take_committed()) == (False, ())
    raft.applied(3)
    assert raft.take_committed() == (Entry(4, 1), Entry(5, 1))
    raft.applied(5)
    assert not raft.has_committed


def test_entries_are_not_applied_before_the_term_that_committed_them_is_synced():
    cluster = Cluster(logs={A: [2]})
    cluster[A].receive(0, B, Append(4, 2, 2, (), 2, 0))
    assert (cluster[A].commit_index, cluster[A].has_committed) == (2, False)
    cluster.sync(A)
    assert cluster[A].has_committed


def test_a_restarted_replica_applies_again_from_where_its_state_machine_stands():
    cluster = Cluster()
    cluster.elect(A).propose(b"x")
    cluster.settle()
    cluster.hosts[B].disk.applied = 2
    cluster.restart(B)
    assert (cluster[B].term, cluster[B].vote, cluster[B].commit_index) == (2, A, 2)
    cluster.beat(A)
    assert cluster.hosts[B].disk.applied == 3


def test_a_pickled_replica_goes_on_like_the_original():
    cluster = left_behind()
    cluster[A].propose(b"y")
    cluster.read(A)
    cluster.deliver(A, B)
    copy = pickle.loads(pickle.dumps(cluster))
    for each in (cluster, copy):
        each.isolate("a")
        each.elect(B)
    assert copy.delivered == cluster.delivered


# Snapshots (paper 7)


def test_a_throttled_follower_whose_entries_were_compacted_gets_a_snapshot():
    cluster = left_behind(max_append_bytes=1, max_inflight_messages=1)
    cluster.beat(A)
    assert cluster.events(A, SnapshotNeeded) == [SnapshotNeeded(C, 2)]
    assert (cluster[C].applied_index, cluster.hosts[C].disk.compacted) == (5, 5)
    assert cluster[A].followers[C].state is Flow.REPLICATE


def test_a_follower_that_has_not_responded_gets_no_snapshot():
    cluster = left_behind()
    cluster.compact(B)
    cluster.isolate("c")
    cluster[A].transfer_leadership(cluster.now, B)
    cluster.settle()
    cluster.compact(B)
    cluster[B].propose(b"y")
    cluster.beat(B)
    assert cluster.events(B, SnapshotNeeded) == []
    cluster.isolate()
    cluster.beat(B)
    assert cluster[C].applied_index == 7


def test_nothing_but_heartbeats_is_sent_during_a_snapshot():
    cluster = left_behind()
    cluster.beat(A, hold=InstallSnapshot)
    cluster.delivered.clear()
    cluster[A].propose(b"y")
    cluster.beat(A, hold=InstallSnapshot)
    assert (cluster.received(C, Append), len(cluster.events(A, SnapshotNeeded))) == ([], 1)


def test_a_failed_snapshot_is_asked_for_again_after_the_next_heartbeat():
    cluster = left_behind()
    cluster.beat(A, hold=InstallSnapshot)
    [packet] = cluster.take()
    cluster.hand_in(packet, lost=True)
    assert cluster.take() == []
    cluster.beat(A)
    assert cluster[C].applied_index == 5


def test_a_reported_snapshot_is_not_sent_again_when_its_acknowledgement_is_lost():
    cluster = left_behind()
    cluster.beat(A, hold=InstallSnapshot)
    cluster.deliver()
    cluster.sync(C)
    assert cluster.take(C, A, AppendAccepted)
    cluster.beat(A)
    assert cluster[A].followers[C].match_index == 5
    assert len(cluster.events(A, SnapshotNeeded)) == 1


@pytest.mark.parametrize("later_entries", [0, 2])
def test_the_acknowledgement_of_a_snapshot_resumes_replication_without_a_report(later_entries):
    cluster = left_behind()
    _, _, message, rows = cluster.snapshot_packet(A, C)
    for _ in range(later_entries):
        cluster[A].propose(b"y")
    cluster.beat(A, hold=InstallSnapshot)
    assert cluster.take(kind=InstallSnapshot)
    assert cluster[C].receive_snapshot(cluster.now, A, message)
    cluster.hosts[C].staged_rows = rows
    cluster.settle()
    assert cluster[A].followers[C].state is Flow.REPLICATE
    assert cluster[C].applied_index == 5 + later_entries


def test_a_snapshot_replaces_a_conflicting_log_and_is_acknowledged_after_its_write():
    raft = Cluster(logs={A: [2, 2, 2, 2]})[A]
    assert raft.receive_snapshot(0, B, InstallSnapshot(3, snapshot(3, 3, "ab")))
    raft.receive(0, B, Append(3, 3, 3, (Entry(4, 3),), 4, 0))
    output = raft.take_output()
    assert output.write == Write(1, HardState(3), snapshot(3, 3, "ab"), (Entry(4, 3),))
    assert (output.messages, raft.applied_index, raft.has_committed) == ([], 1, False)
    assert (raft.last_index, raft.configuration) == (4, configuration("ab"))
    raft.synced(0, 1)
    assert raft.take_output().messages == [(B, AppendAccepted(3, 4))]
    assert (raft.applied_snapshot, raft.has_committed) == (snapshot(3, 3, "ab"), True)


def test_a_snapshot_that_the_log_already_covers_only_advances_the_commit_index():
    cluster = Cluster(logs={A: [2, 2, 2]})
    for index in (3, 2):
        assert not cluster[A].receive_snapshot(0, B, InstallSnapshot(2, snapshot(index, 2)))
        assert cluster.flush(A) == [AppendAccepted(2, 3)]
        assert (cluster[A].commit_index, cluster[A].last_index) == (3, 4)


def test_a_snapshot_from_a_deposed_leader_is_refused():
    cluster = Cluster(logs={A: [3]})
    assert not cluster[A].receive_snapshot(0, B, InstallSnapshot(2, snapshot(9, 2)))
    assert cluster.flush(A) == [HeartbeatResponse(3, 0)]


def test_a_second_snapshot_can_follow_one_that_is_not_synced_yet():
    raft = Cluster()[A]
    for index in (5, 9):
        assert raft.receive_snapshot(0, B, InstallSnapshot(2, snapshot(index, 2)))
        assert raft.take_output().write.snapshot == snapshot(index, 2)
    for number, index in ((1, 5), (2, 9)):
        raft.synced(0, number)
        assert raft.take_output().messages == [(B, AppendAccepted(2, index))]
        assert (raft.applied_snapshot, raft.has_committed) == (snapshot(index, 2), False)


def test_a_write_from_before_a_snapshot_does_not_sync_the_entries_after_it():
    raft = Cluster()[A]
    raft.receive(0, B, Append(2, 1, 1, (Entry(2, 2), Entry(3, 2), Entry(4, 2)), 1, 0))
    raft.take_output()
    assert raft.receive_snapshot(0, C, InstallSnapshot(3, snapshot(3, 3)))
    raft.receive(0, C, Append(3, 3, 3, (Entry(4, 3),), 3, 0))
    raft.synced(0, 1)
    assert (raft.synced_index, raft.take_output().write.entries) == (3, (Entry(4, 3),))
