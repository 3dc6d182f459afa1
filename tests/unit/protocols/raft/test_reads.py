"""Read index (thesis 6.4)."""

from protocols.raft.events import ReadConfirmed, Refusal
from protocols.raft.messages import Append, Heartbeat, HeartbeatResponse
from tests.support.protocols.raft_cluster import A, B, C, Cluster, D, E


def test_reads_share_a_round_of_heartbeats_and_write_nothing():
    cluster = Cluster("abc", "d")
    assert cluster.read(A) is Refusal.NOT_LEADER
    leader = cluster.elect(A)
    assert [cluster.read(A), cluster.read(A)] == [1, 1]
    assert cluster.flush(A) == [Heartbeat(2, 2, 1)] * 2
    assert cluster.events(A, ReadConfirmed) == []
    cluster.settle()
    assert (cluster.events(A, ReadConfirmed), leader.last_index) == ([ReadConfirmed(1, 2)], 2)


def test_a_sole_voter_confirms_a_read_at_once():
    cluster = Cluster("a", "b")
    cluster.elect(A)
    cluster.read(A)
    assert cluster.events(A, ReadConfirmed) == [ReadConfirmed(1, 2)]


def test_a_new_leader_confirms_no_read_before_it_has_committed_an_entry():
    cluster = Cluster()
    cluster.campaign(A)
    cluster.settle(hold=Append)
    cluster.read(A)
    cluster.settle(hold=Append)
    assert cluster.events(A, ReadConfirmed) == []
    cluster.settle()
    assert cluster.events(A, ReadConfirmed) == [ReadConfirmed(1, 2)]


def test_a_deposed_leader_confirms_no_read_with_responses_from_before_it_began():
    cluster = Cluster()
    cluster.elect(A)
    cluster.read(A)
    cluster.beat(A, hold=HeartbeatResponse)
    delayed = cluster.take()
    cluster.isolate("a")
    cluster.elect(B)
    cluster.isolate()
    assert cluster.read(A) == 2
    cluster.flush(A)
    for packet in delayed:
        cluster.hand_in(packet)
    cluster.settle()
    assert cluster.events(A, ReadConfirmed) == [ReadConfirmed(1, 2)]
    assert cluster[A].term == 3


def test_the_next_heartbeat_confirms_all_rounds_that_were_lost():
    cluster = Cluster()
    cluster.elect(A)
    for _ in range(3):
        cluster.read(A)
        cluster.take()
    cluster.beat(A)
    assert cluster.events(A, ReadConfirmed) == [ReadConfirmed(3, 2)]


def test_a_read_in_a_joint_configuration_needs_both_majorities():
    cluster = Cluster("abc", "de")
    cluster.elect(A).change_configuration([A, D, E])
    cluster.read(A)
    for follower in (B, C, D):
        assert cluster.events(A, ReadConfirmed) == []
        cluster.deliver(A, follower, Heartbeat)
        cluster.deliver(follower, A)
    assert cluster.events(A, ReadConfirmed) == [ReadConfirmed(1, 2)]
