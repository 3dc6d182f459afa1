"""Elections, pre-vote, check-quorum and leadership transfer."""

import pytest

from protocols.raft.events import Refusal
from protocols.raft.messages import (
    Append,
    AppendAccepted,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from protocols.raft.replica import Role
from protocols.raft.storage import Entry, HardState
from tests.support.protocols.raft_cluster import TIMEOUT, A, B, C, Cluster, D, E


def in_role(role, voters="abc"):
    """Return a cluster in which A has this role in term 2."""
    cluster = Cluster(voters)
    if role is Role.LEADER:
        cluster.elect(A)
    elif role is Role.CANDIDATE:
        cluster.campaign(A)
        cluster.deliver(A)
        cluster.deliver(receiver=A)
        cluster.sync(A)
    else:
        cluster.elect(B)
        if role is Role.PRE_CANDIDATE:
            cluster.campaign(A)
    cluster.take()
    assert (cluster[A].role, cluster[A].term) == (role, 2)
    return cluster


def answer(cluster, sender, receiver, message):
    cluster[receiver].receive(cluster.now, sender, message)
    return cluster.flush(receiver) + cluster.sync(receiver)


# Terms and votes (paper 5.1, 5.2 and 5.4.1)


def test_a_campaign_elects_a_leader_that_commits_an_empty_entry():
    cluster = Cluster()
    cluster.elect(A)
    for host in cluster.hosts.values():
        assert (host.raft.leader, host.raft.applied_index) == (A, 2)
        assert (host.disk.hard_state, host.disk.log[1:]) == (HardState(2, A), [Entry(2, 2)])


def test_a_sole_voter_elects_itself_at_once_but_only_after_its_vote_is_synced():
    cluster = Cluster("a", "b")
    raft = cluster[A]
    assert raft.deadline() == cluster.now
    raft.wake(cluster.now)
    assert raft.role is Role.CANDIDATE
    cluster.sync(A)
    assert (raft.role, raft.term_start_index, raft.has_committed_in_term) == (Role.LEADER, 2, False)
    cluster.sync(A)
    assert raft.has_committed_in_term


def test_timeouts_are_spread_between_one_and_two_election_timeouts():
    cluster = Cluster()
    waits = []
    for _ in range(200):
        waits.append(cluster[A].deadline() - cluster.now)
        cluster.now += waits[-1]
        cluster[A].wake(cluster.now)
    assert TIMEOUT <= min(waits) < 1.1 * TIMEOUT < 1.9 * TIMEOUT < max(waits) < 2 * TIMEOUT


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE])
def test_an_election_timeout_starts_a_pre_vote_and_writes_nothing(role):
    raft = in_role(role)[A]
    raft.wake(raft.deadline() - 1)
    assert raft.role is role
    raft.wake(raft.deadline())
    output = raft.take_output()
    assert (raft.role, raft.term, output.write) == (Role.PRE_CANDIDATE, 2, None)
    asked = [(receiver, each.term, each.pre_vote) for receiver, each in output.messages]
    assert asked == [(B, 3, True), (C, 3, True)]


@pytest.mark.parametrize("role", Role)
def test_a_higher_term_makes_any_replica_a_follower_without_a_vote(role):
    cluster = in_role(role)
    answer(cluster, C, A, HeartbeatResponse(5, 0))
    assert (cluster[A].role, cluster[A].leader, cluster[A].followers) == (Role.FOLLOWER, None, {})
    assert cluster.hosts[A].disk.hard_state == HardState(5)


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (Heartbeat(1, 0, 7), [HeartbeatResponse(2, 0)]),
        (Append(1, 1, 1, (Entry(2, 1),), 2, 0), [HeartbeatResponse(2, 0)]),
        (TimeoutNow(1), [HeartbeatResponse(2, 0)]),
        (VoteRequest(1, 0, 0), [VoteResponse(2, False)]),
        (VoteRequest(1, 0, 0, pre_vote=True), [VoteResponse(2, False, pre_vote=True)]),
        (AppendAccepted(1, 1), []),
    ],
)
def test_a_request_of_a_lower_term_is_only_told_the_current_term(message, expected):
    cluster = in_role(Role.FOLLOWER)
    assert answer(cluster, C, A, message) == expected
    assert (cluster[A].leader, cluster.hosts[A].terms()) == (B, [1, 2])


def test_a_replica_votes_once_per_term_even_across_a_restart():
    cluster = Cluster()
    request = VoteRequest(2, 1, 1)
    assert answer(cluster, B, A, request) == [VoteResponse(2, True)]
    cluster.restart(A)
    assert answer(cluster, C, A, request) == [VoteResponse(2, False)]
    assert answer(cluster, B, A, request) == [VoteResponse(2, True)]


def test_granting_a_vote_restarts_the_election_timer():
    cluster = Cluster()
    answer(cluster, C, A, HeartbeatResponse(2, 0))
    cluster.now = cluster[A].deadline() - 1
    answer(cluster, B, A, VoteRequest(2, 1, 1))
    assert cluster[A].deadline() >= cluster.now + TIMEOUT


@pytest.mark.parametrize("pre_vote", [False, True])
@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"),
    [(3, 3, True), (4, 3, True), (2, 4, True), (2, 3, False), (9, 2, False)],
)
def test_a_vote_needs_a_log_that_is_as_up_to_date(last_index, last_term, granted, pre_vote):
    cluster = Cluster(logs={A: [2, 3]})
    [response] = answer(cluster, B, A, VoteRequest(5, last_index, last_term, pre_vote))
    assert response.granted is granted
    assert cluster[A].term == (3 if pre_vote else 5)
    assert cluster[A].vote == (B if granted and not pre_vote else None)


def test_a_candidate_needs_a_majority_of_distinct_voters_in_its_own_term():
    cluster = in_role(Role.CANDIDATE, "abcde")
    for voter in (B, B, b"stranger"):
        answer(cluster, voter, A, VoteResponse(2, True))
    answer(cluster, C, A, VoteResponse(1, True))
    answer(cluster, D, A, VoteResponse(2, True, pre_vote=True))
    assert cluster[A].role is Role.CANDIDATE
    answer(cluster, E, A, VoteResponse(2, True))
    assert cluster[A].role is Role.LEADER


def test_a_candidate_gives_up_when_a_majority_refuses():
    cluster = in_role(Role.CANDIDATE)
    answer(cluster, B, A, VoteResponse(2, False))
    assert cluster[A].role is Role.CANDIDATE
    answer(cluster, C, A, VoteResponse(2, False))
    assert (cluster[A].role, cluster[A].vote) == (Role.FOLLOWER, A)


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
def test_a_candidate_follows_the_leader_of_its_term(role):
    cluster = in_role(role)
    answer(cluster, B, A, Heartbeat(2, 0, 0))
    assert (cluster[A].role, cluster[A].leader) == (Role.FOLLOWER, B)


def test_a_split_vote_is_resolved_in_a_later_term():
    cluster = Cluster("ab")
    cluster.campaign(A)
    cluster.campaign(B)
    cluster.settle()
    assert (cluster[A].vote, cluster[B].vote, cluster.leaders) == (A, B, {})
    cluster.run(20 * TIMEOUT)
    assert cluster[A].leader == cluster[B].leader == cluster.leaders[cluster[A].term]


# Pre-vote, the lease and check-quorum (thesis 4.2.3, 6.2 and 9.6)


def test_a_replica_that_is_behind_cannot_raise_the_term():
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.isolate("c")
    leader.propose(b"x")
    cluster.settle()
    cluster.isolate()
    cluster.campaign(C)
    cluster.settle()
    assert [cluster[each].term for each in (A, B, C)] == [2, 2, 2]
    assert cluster.elect(B).term == 3


def test_a_grant_from_an_earlier_pre_vote_does_not_count():
    cluster = in_role(Role.PRE_CANDIDATE)
    answer(cluster, B, A, VoteResponse(2, True, pre_vote=True))
    assert cluster[A].role is Role.PRE_CANDIDATE


def test_a_replica_that_was_cut_off_returns_without_an_election():
    cluster = Cluster()
    cluster.elect(A)
    cluster.isolate("c")
    cluster.run(10 * TIMEOUT)
    cluster.isolate()
    cluster.run(3 * TIMEOUT)
    assert (cluster.leaders, cluster[C].leader) == ({2: A}, A)


@pytest.mark.parametrize("pre_vote", [False, True])
def test_a_follower_ignores_candidates_until_the_lease_ends(pre_vote):
    cluster = in_role(Role.FOLLOWER)
    request = VoteRequest(3, 2, 2, pre_vote)
    cluster.now += TIMEOUT - 1
    assert (answer(cluster, C, A, request), cluster[A].term) == ([], 2)
    assert answer(cluster, C, B, request) == []
    cluster.now += 1
    assert answer(cluster, C, A, request) == [VoteResponse(3, True, pre_vote)]


def test_a_quorum_of_pre_candidates_replaces_a_live_leader():
    cluster = Cluster()
    cluster.elect(A)
    cluster[B].campaign(cluster.now)
    cluster.settle()
    assert cluster.leaders == {2: A}
    cluster[C].campaign(cluster.now)
    cluster.settle()
    assert cluster.leaders == {2: A, 3: C}


def test_a_leader_steps_down_when_it_hears_from_learners_only():
    cluster = Cluster("abc", "de")
    leader = cluster.elect(A)
    cluster.isolate("b")
    cluster.run(5 * TIMEOUT)
    assert leader.role is Role.LEADER
    cluster.isolate("bc")
    cluster.run(2 * TIMEOUT)
    assert (leader.role, leader.term, leader.leader) == (Role.FOLLOWER, 2, None)


def test_an_early_quorum_check_neither_deposes_a_leader_nor_keeps_one_that_is_cut_off():
    leader = Cluster().elect(A)
    due = leader.deadline()
    leader.check_quorum_early(due - 2, within_ns=1)
    assert leader.deadline() == due
    leader.check_quorum_early(due - 1, within_ns=1)
    due += TIMEOUT - 1
    assert leader.deadline() == due
    leader.check_quorum_early(due - 1, within_ns=1)  # Nobody has responded since the last one.
    assert (leader.role, leader.deadline()) == (Role.LEADER, due)
    leader.wake(due)
    assert leader.role is Role.FOLLOWER


def test_a_replica_with_a_higher_term_makes_the_leader_step_down_and_rejoins():
    cluster = Cluster()
    cluster.elect(A)
    answer(cluster, B, C, HeartbeatResponse(9, 0))
    cluster.run(10 * TIMEOUT)
    assert cluster[C].term > 9
    assert cluster[A].leader == cluster[C].leader == cluster.leaders[cluster[C].term]


# Forgetting the leader


@pytest.mark.parametrize("role", [Role.CANDIDATE, Role.LEADER])
def test_forgetting_the_leader_changes_nothing_at_a_leader_or_candidate(role):
    raft = in_role(role)[A]
    before = (raft.role, raft.leader, raft.deadline())
    raft.forget_leader()
    assert (raft.role, raft.leader, raft.deadline()) == before


@pytest.mark.parametrize("replica", [B, D])
def test_a_follower_or_learner_forgets_only_the_leader_until_its_next_heartbeat(replica):
    cluster = Cluster("abc", "d")
    cluster.elect(A)
    raft, deadline = cluster[replica], cluster[replica].deadline()
    raft.forget_leader()
    assert (raft.leader, raft.term, raft.deadline(), raft.has_output) == (None, 2, deadline, False)
    cluster.beat(A)
    assert raft.leader == A


@pytest.mark.parametrize("is_behind", [False, True])
def test_forgetting_the_leader_allows_an_early_election_of_an_up_to_date_replica(is_behind):
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.isolate("c" if is_behind else "")
    leader.propose(b"x")
    cluster.settle()
    cluster.isolate("a")
    cluster[B].forget_leader()
    cluster[C].campaign(cluster.now)
    cluster.settle()
    assert (cluster[C].role is Role.LEADER) is not is_behind


def test_a_delayed_campaign_is_called_off_by_a_heartbeat():
    cluster = Cluster()
    cluster.elect(A)
    cluster[B].campaign(cluster.now, within_ns=TIMEOUT // 2)
    assert cluster.now < cluster[B].deadline() < cluster.now + TIMEOUT // 2
    cluster.beat(A)
    assert cluster[B].deadline() >= cluster.now + TIMEOUT


# Leadership transfer (thesis 3.10)


def test_a_transfer_brings_the_target_up_to_date_and_overrides_the_lease():
    cluster = Cluster()
    leader = cluster.elect(A)
    leader.propose(b"x")
    assert leader.transfer_leadership(cluster.now, B) is None
    assert cluster.take(kind=TimeoutNow) == []
    assert leader.propose(b"y") is leader.change_configuration([A]) is Refusal.TRANSFERRING
    cluster.settle()
    assert (cluster.leaders, leader.leader, leader.transfer_target) == ({2: A, 3: B}, B, None)
    assert cluster.hosts[B].terms() == [1, 2, 2, 3]


def test_a_lost_request_to_take_over_is_repeated_with_the_next_heartbeat():
    cluster = Cluster()
    cluster.elect(A).transfer_leadership(cluster.now, B)
    assert cluster.take(kind=TimeoutNow)
    cluster.beat(A)
    assert cluster[B].role is Role.LEADER


def test_a_transfer_ends_after_an_election_timeout_however_often_it_is_asked_for():
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.isolate("b")
    for _ in range(4):
        leader.transfer_leadership(cluster.now, B)
        assert leader.propose(b"x") is Refusal.TRANSFERRING
        cluster.run(TIMEOUT // 4)
    assert leader.propose(b"x") == 3


def test_a_transfer_can_be_redirected_and_cancelled_and_needs_a_voter():
    cluster = Cluster("abc", "d")
    leader = cluster.elect(A)
    assert cluster[B].transfer_leadership(cluster.now, C) is Refusal.NOT_LEADER
    for target in (D, E):
        assert leader.transfer_leadership(cluster.now, target) is Refusal.NOT_A_VOTER
    for target, expected in ((B, B), (C, C), (A, None)):
        leader.transfer_leadership(cluster.now, target)
        assert leader.transfer_target == expected
