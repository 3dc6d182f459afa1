"""Log replication, commitment, backtracking and flow control."""

import pytest

from protocols.raft.events import Refusal
from protocols.raft.messages import Append, AppendAccepted, AppendRejected, Heartbeat
from protocols.raft.progress import Flow
from protocols.raft.replica import Role
from protocols.raft.storage import Entry, entry_size
from tests.support.protocols.raft_cluster import TIMEOUT, A, B, C, Cluster, D, E, F, G

DATA = b"x" * 76
SIZE = entry_size(Entry(0, 0, DATA))


def append(cluster, previous, terms, commit_index=0):
    """Give A entries from B, the leader of term 5, and return A's response."""
    entries = tuple(Entry(*each) for each in enumerate(terms, previous[0] + 1))
    cluster[A].receive(cluster.now, B, Append(5, *previous, entries, commit_index, 0))
    [response] = cluster.flush(A) + cluster.sync(A)
    return response


def sent_to(cluster, follower):
    """Remove the appends on their way to a follower, and return the indexes in each."""
    packets = cluster.take(receiver=follower, kind=Append)
    return [[entry.index for entry in packet.message.entries] for packet in packets]


# The follower (paper figure 2)


@pytest.mark.parametrize(
    ("previous", "terms", "response", "log"),
    [
        pytest.param((4, 3), [5], AppendAccepted(5, 5), [1, 2, 3, 3, 5], id="new entries"),
        pytest.param((1, 1), [2], AppendAccepted(5, 2), [1, 2, 3, 3], id="a delayed duplicate"),
        pytest.param((2, 2), [3, 3, 4], AppendAccepted(5, 5), [1, 2, 3, 3, 4], id="an overlap"),
        pytest.param((1, 1), [2, 4], AppendAccepted(5, 3), [1, 2, 4], id="a conflict"),
        pytest.param((7, 4), [5], AppendRejected(5, 7, 4, 3, 0), [1, 2, 3, 3], id="a gap"),
        pytest.param((4, 2), [5], AppendRejected(5, 4, 2, 2, 0), [1, 2, 3, 3], id="another term"),
    ],
)
def test_a_follower_checks_the_previous_entry_and_removes_only_conflicts(
    previous, terms, response, log
):
    cluster = Cluster(logs={A: [2, 3, 3]})
    assert append(cluster, previous, terms) == response
    assert cluster.hosts[A].terms() == log


def test_a_follower_commits_no_further_than_the_last_entry_that_was_checked():
    cluster = Cluster(logs={A: [2, 3, 3]})
    append(cluster, (1, 1), [2], commit_index=4)
    assert cluster[A].commit_index == 2
    append(cluster, (2, 2), [], commit_index=1)
    assert cluster[A].commit_index == 2


def test_an_append_below_the_commit_index_is_answered_with_the_commit_index():
    cluster = Cluster(logs={A: [2, 3, 3]})
    append(cluster, (4, 3), [], commit_index=4)
    cluster.apply(A)
    cluster.compact(A)
    assert append(cluster, (1, 1), [2]) == AppendAccepted(5, 4)


# The leader (paper 5.3 and 5.4.2)


def test_only_a_leader_takes_proposals():
    raft = Cluster()[A]
    assert raft.propose(b"x") is raft.change_configuration([A]) is Refusal.NOT_LEADER


def test_an_entry_is_committed_by_a_majority_of_voters_and_learners_do_not_count():
    cluster = Cluster("abcd", "ef")
    leader = cluster.elect(A)
    cluster.isolate("cd")
    assert leader.propose(b"x") == 3
    cluster.settle()
    assert (cluster[E].synced_index, leader.commit_index) == (3, 2)
    cluster.isolate("d")
    cluster.beat(A)
    assert [cluster[each].applied_index for each in (A, B, C, D, E)] == [3, 3, 3, 2, 3]


def test_an_entry_of_an_earlier_term_is_committed_only_with_one_of_the_current_term():
    """This is the situation of the paper's figure 8."""
    cluster = Cluster(logs={A: [2]}, max_append_bytes=1)
    cluster.campaign(A)
    cluster.settle(hold=Append)
    leader = cluster[A]
    while leader.followers[B].match_index < 2:
        cluster.deliver(A, B)
        cluster.sync(B)
        cluster.deliver(B, A)
    assert (leader.followers[B].match_index, leader.commit_index) == (2, 1)
    cluster.settle()
    assert leader.commit_index == 3


def test_a_new_leader_repairs_every_kind_of_log_with_at_most_one_rejection_each():
    """These are the logs of the paper's figure 7."""
    logs = {
        A: [1, 1, 4, 4, 5, 5, 6, 6, 6],
        B: [1, 1, 4, 4, 5, 5, 6, 6],
        C: [1, 1, 4],
        D: [1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        E: [1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        F: [1, 1, 4, 4, 4, 4],
        G: [1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    }
    cluster = Cluster("abcdefg", logs=logs)
    cluster[A].receive(cluster.now, E, AppendAccepted(7, 0))
    cluster.elect(A)
    for host in cluster.hosts.values():
        assert host.terms() == [1, *logs[A], 8]
    rejecting = [each.sender for each in cluster.delivered if type(each.message) is AppendRejected]
    assert rejecting == [B, C, F, G]


def test_a_heartbeat_does_not_commit_entries_that_the_follower_has_not_acknowledged():
    cluster = Cluster(logs={A: [3], B: [3], C: [2]})
    cluster.isolate("c")
    cluster.elect(A)
    cluster.isolate()
    cluster.beat(A, hold=Append)
    assert cluster.received(C, Heartbeat) == [Heartbeat(4, 0, 0)]


def test_a_follower_that_missed_a_commit_learns_it_within_one_heartbeat():
    cluster = Cluster()
    cluster.elect(A).propose(b"x")
    cluster.deliver(A)
    cluster.isolate("c")
    cluster.settle()
    assert (cluster[C].synced_index, cluster[C].commit_index) == (3, 2)
    cluster.isolate()
    cluster.beat(A)
    assert cluster[C].commit_index == 3


@pytest.mark.parametrize("announce", [True, False])
def test_commits_are_announced_at_once_or_left_to_the_next_heartbeat(announce):
    cluster = Cluster(announce_commits=announce)
    cluster.elect(A)
    assert cluster[B].commit_index == (2 if announce else 1)
    cluster.beat(A)
    assert cluster[B].commit_index == 2


def test_an_idle_group_writes_nothing_and_sends_nothing_but_heartbeats():
    cluster = Cluster()
    leader = cluster.elect(A)
    writes = [host.persisted for host in cluster.hosts.values()]
    cluster.delivered.clear()
    cluster.run(5 * TIMEOUT)
    assert [host.persisted for host in cluster.hosts.values()] == writes
    kinds = {type(packet.message).__name__ for packet in cluster.delivered}
    assert kinds == {"Heartbeat", "HeartbeatResponse"}
    assert (leader.role, leader.followers[B].last_heard_ns) == (Role.LEADER, cluster.now)
    assert not any(host.raft.has_output for host in cluster.hosts.values())


# Flow control


def test_proposals_share_messages_up_to_the_size_limit_and_a_larger_entry_goes_alone():
    cluster = Cluster(max_append_bytes=2 * SIZE)
    leader = cluster.elect(A)
    for data in (DATA, DATA, DATA, DATA * 9, DATA):
        leader.propose(data)
    assert sent_to(cluster, B) == [[3, 4], [5], [6], [7]]


@pytest.mark.parametrize("limit", [{"max_inflight_messages": 2}, {"max_inflight_bytes": 2 * SIZE}])
def test_a_full_window_stops_entries_until_an_acknowledgement_frees_it(limit):
    cluster = Cluster(max_append_bytes=1, announce_commits=False, **limit)
    leader = cluster.elect(A)
    for _ in range(5):
        leader.propose(DATA)
    assert sent_to(cluster, B) == [[3], [4]]
    leader.receive(cluster.now, B, AppendAccepted(2, 3))
    assert sent_to(cluster, B) == [[5]]


def test_a_lost_window_is_probed_with_an_empty_append_and_then_sent_again():
    cluster = Cluster(max_append_bytes=1, max_inflight_messages=2)
    leader = cluster.elect(A)
    cluster.isolate("c")
    for _ in range(5):
        leader.propose(DATA)
    cluster.settle()
    cluster.isolate()
    cluster.delivered.clear()
    cluster.beat(A)
    assert cluster.received(C, Append)[0].entries == ()
    assert cluster[C].applied_index == 7


def test_an_unreachable_follower_gets_one_probe_per_answered_heartbeat():
    cluster = Cluster()
    leader = cluster.elect(A)
    leader.report_unreachable(B)
    leader.propose(b"x")
    assert sent_to(cluster, B) == []
    cluster.beat(A, hold=Append)
    assert sent_to(cluster, B) == [[3]]
    leader.propose(b"y")
    cluster.read(A)
    cluster.settle(hold=Append)
    assert sent_to(cluster, B) == []
    cluster.beat(A, hold=Append)
    assert sent_to(cluster, B) == [[]], "a repeated probe carries no entries"


def test_a_probed_follower_that_lacks_nothing_returns_to_replication():
    cluster = Cluster()
    leader = cluster.elect(A)
    leader.report_unreachable(B)
    assert leader.followers[B].state is Flow.PROBE
    cluster.beat(A)
    assert leader.followers[B].state is Flow.REPLICATE


def test_delayed_responses_do_not_move_a_follower_back():
    cluster = Cluster(logs={A: [2, 2]})
    leader = cluster.elect(A)
    responses = cluster.received(A, (AppendAccepted, AppendRejected))
    assert AppendRejected in map(type, responses)
    leader.propose(b"x")
    cluster.settle()
    for response in responses:
        leader.receive(cluster.now, B, response)
    progress = leader.followers[B]
    assert (progress.state, progress.match_index, progress.next_index) == (Flow.REPLICATE, 5, 6)
    assert cluster.flush(A) == []


def test_proposals_are_refused_while_too_many_bytes_are_outstanding():
    cluster = Cluster(max_uncommitted_bytes=2 * SIZE)
    leader = cluster.elect(A)
    assert [leader.propose(DATA) for _ in range(3)] == [3, 4, Refusal.LOG_FULL]
    cluster.settle()
    assert [leader.propose(DATA * 9), leader.propose(b"")] == [5, Refusal.LOG_FULL]
