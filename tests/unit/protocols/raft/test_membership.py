"""Learners and joint consensus (paper 6, thesis 4)."""

import pytest

from protocols.raft.configuration import ID_LIMIT, MEMBERS_LIMIT, Configuration
from protocols.raft.events import Refusal
from protocols.raft.messages import Append, TimeoutNow
from protocols.raft.replica import Role
from tests.support.protocols.raft_cluster import TIMEOUT, A, B, C, Cluster, D, E, configuration, ids


def changes(cluster, replica):
    log = cluster.hosts[replica].disk.log[1:]
    return [entry.configuration for entry in log if entry.configuration]


def until_final_entry(cluster, leader):
    """Take single steps until the leader has appended C_new, which nobody has received."""
    while True:
        for replica in cluster.hosts:
            cluster.sync(replica)
            cluster.deliver(replica, leader.id)
            if not leader.configuration.is_joint:
                return
        cluster.deliver(leader.id)


@pytest.mark.parametrize(
    ("old", "new", "learners"),
    [
        ("a", "ab", ""),
        ("a", "abc", ""),
        ("abc", "a", ""),
        ("abc", "ade", ""),
        ("abc", "ab", "c"),
        ("abc", "bc", "a"),
        ("abc", "bcd", ""),
        ("abc", "def", ""),
    ],
)
def test_voters_change_by_a_joint_entry_and_a_final_one(old, new, learners):
    cluster = Cluster(old)
    for replica in sorted({*ids(new)} - {*ids(old)}):
        cluster.add(replica)
        assert (cluster[replica].configuration, cluster[replica].deadline()) == (
            Configuration(),
            None,
        )
    assert cluster.elect(A).change_configuration(ids(new), ids(learners)) == 3
    cluster.settle()
    final = configuration(new, learners)
    for replica in final.members:
        assert changes(cluster, replica) == [configuration(new, learners, old), final]
        assert cluster[replica].committed_configuration == final
        assert not cluster[replica].change_pending
    leader = cluster[cluster[final.voters[0]].leader]
    assert leader.id in final.voters
    assert sorted([leader.id, *leader.followers]) == list(final.members)


def test_a_learner_is_added_by_one_entry_and_has_no_election_timer():
    cluster = Cluster()
    cluster.add(D)
    cluster.elect(A).change_configuration([A, B, C], [D])
    cluster.settle()
    assert changes(cluster, D) == [configuration("abc", "d")]
    cluster.campaign(D)
    cluster[D].receive(cluster.now, A, TimeoutNow(2))
    assert (cluster[D].role, cluster[D].deadline(), cluster.flush(D)) == (Role.FOLLOWER, None, [])


def test_a_learner_whose_log_blocks_every_voter_wins_and_hands_over():
    cluster = Cluster("abc", "d")
    cluster.elect(A)
    cluster.isolate("a")
    cluster[A].change_configuration(ids("abd"))
    cluster.settle()
    cluster.restart(A)
    cluster.campaign(B)
    cluster.settle(hold=(Append,))
    cluster.deliver(B, D)
    cluster.isolate("b")
    # Now `c` needs the vote of `a`, and `a` needs that of `d`. Each has the older log.
    cluster.run(10 * TIMEOUT)
    assert cluster.leaders[4] == D
    assert Role.LEADER in (cluster[A].role, cluster[C].role)
    assert cluster[D].role is Role.FOLLOWER
    assert cluster[D].configuration == configuration("abc", "d")


def test_a_learner_that_has_not_heard_of_its_promotion_votes():
    cluster = Cluster("ab", "c")
    leader = cluster.elect(A)
    cluster.isolate("c")
    leader.change_configuration([A, B, C])
    cluster.settle()
    cluster.isolate("a")
    assert not cluster[C].configuration.is_voter(C)
    assert cluster.elect(B).has_committed_in_term


@pytest.mark.parametrize("away", ["bc", "de"])
def test_a_joint_configuration_commits_nothing_without_both_majorities(away):
    cluster = Cluster("abc", "de")
    leader = cluster.elect(A)
    cluster.isolate(away)
    leader.change_configuration([A, D, E])
    cluster.settle()
    assert (leader.configuration.is_joint, leader.commit_index) == (True, 2)
    assert leader.committed_configuration == configuration("abc", "de")
    cluster.run(2 * TIMEOUT)
    assert leader.role is not Role.LEADER


@pytest.mark.parametrize(("away", "wins"), [("ac", False), ("de", False), ("ae", True)])
def test_a_joint_election_needs_both_majorities_and_its_winner_finishes_the_change(away, wins):
    cluster = Cluster("abc", "de")
    cluster.elect(A).change_configuration([B, D, E])
    cluster.deliver(A)
    cluster.restart(A)
    cluster.isolate(away)
    cluster.campaign(B)
    cluster.settle()
    assert (cluster[B].role is Role.LEADER) is wins
    assert cluster[B].change_pending is not wins


def test_a_change_waits_for_the_first_commit_of_the_term_and_for_the_previous_change():
    cluster = Cluster()
    cluster.campaign(A)
    cluster.settle(hold=Append)
    leader = cluster[A]
    assert leader.change_configuration([A, B]) is Refusal.CHANGE_PENDING
    cluster.settle()
    assert leader.change_configuration([A, B]) == 3
    assert leader.change_configuration([A]) is Refusal.CHANGE_PENDING
    until_final_entry(cluster, leader)
    assert leader.change_configuration([A]) is Refusal.CHANGE_PENDING
    cluster.settle()
    assert leader.change_configuration([A]) == 5


@pytest.mark.parametrize(
    ("voters", "learners"),
    [
        ([], [A]),
        ([A], [A]),
        ([A, b""], []),
        ([A], [b"x" * (ID_LIMIT + 1)]),
        ([b"%d" % n for n in range(MEMBERS_LIMIT + 1)], []),
    ],
)
def test_an_invalid_configuration_is_refused(voters, learners):
    leader = Cluster().elect(A)
    assert leader.change_configuration(voters, learners) is Refusal.INVALID_CONFIGURATION
    assert not leader.has_output


def test_an_uncommitted_configuration_survives_a_restart_and_ends_when_it_is_overwritten():
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.isolate("a")
    leader.change_configuration([A])
    cluster.settle()
    cluster.restart(A)
    assert cluster[A].configuration == configuration("a", "", "abc")
    cluster.elect(B)
    cluster.isolate()
    cluster.beat(B)
    assert cluster[A].configuration == configuration("abc")


def test_a_departing_leader_does_not_count_itself_and_hands_over_after_the_commit():
    cluster = Cluster()
    leader = cluster.elect(A)
    leader.change_configuration([B, C])
    until_final_entry(cluster, leader)
    cluster.isolate("c")
    cluster.settle()
    assert (leader.role, leader.commit_index, leader.synced_index) == (Role.LEADER, 3, 4)
    assert leader.propose(b"x") is Refusal.TRANSFERRING
    cluster.isolate()
    cluster.beat(A)
    assert cluster.leaders == {2: A, 3: B}
    cluster.campaign(A)
    assert (leader.role, leader.deadline()) == (Role.FOLLOWER, None)


def test_the_new_voters_elect_a_leader_when_the_handover_is_lost():
    cluster = Cluster()
    cluster.elect(A).change_configuration([B, C])
    cluster.settle(hold=TimeoutNow)
    assert cluster.take(kind=TimeoutNow)
    cluster.run(10 * TIMEOUT)
    assert cluster[B].leader in (B, C)


def test_a_replica_whose_removal_is_uncommitted_campaigns_because_nobody_else_can_win():
    """This is the situation of the thesis's figure 4.6."""
    cluster = Cluster("ab")
    leader = cluster.elect(A)
    leader.change_configuration([B])
    until_final_entry(cluster, leader)
    cluster.sync(A)
    cluster.take()
    cluster.restart(A)
    cluster.run(10 * TIMEOUT)
    assert cluster.leaders == {2: A, 3: A, 4: B}


def test_leadership_can_be_transferred_to_a_new_voter_in_a_joint_configuration():
    cluster = Cluster("abc", "d")
    leader = cluster.elect(A)
    leader.change_configuration([B, C, D])
    leader.transfer_leadership(cluster.now, D)
    cluster.settle()
    assert cluster.leaders == {2: A, 3: D}
    assert cluster[D].committed_configuration == configuration("bcd")


def test_a_change_goes_on_when_a_transfer_in_the_middle_of_it_fails():
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.isolate("c")
    leader.change_configuration([A, B, C, D])
    cluster.add(D)
    leader.transfer_leadership(cluster.now, C)
    cluster.settle()
    assert leader.committed_configuration.is_joint
    cluster.run(TIMEOUT)
    assert not leader.change_pending


def test_removed_replicas_cannot_elect_a_leader_or_disturb_the_group():
    cluster = Cluster("abc", "de")
    leader = cluster.elect(A)
    cluster.isolate("c")
    leader.change_configuration([A, D, E])
    cluster.settle()
    leader.propose(b"x")
    cluster.isolate("ade")
    cluster.campaign(B)
    cluster.campaign(C)
    cluster.settle()
    cluster.isolate()
    cluster.beat(A)
    cluster.run(10 * TIMEOUT)
    assert cluster.leaders == {2: A}
    assert cluster[B].term == cluster[C].term == 2
