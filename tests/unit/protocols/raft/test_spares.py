"""A voter that commits do not need gets its entries in batches."""

from protocols.raft.messages import Append, AppendAccepted
from protocols.raft.replica import Role
from tests.support.protocols.raft_cluster import A, B, C, Cluster

DELAY = 100


def with_spare():
    """Return a cluster whose leader A has just committed an entry with B, before C answered."""
    cluster = Cluster(spare_delay_ns=DELAY, announce_commits=False)
    cluster.elect(A)
    wait(cluster, DELAY)
    cluster[A].propose(b"first")
    cluster.settle()
    assert [cluster[A].followers[each].is_spare for each in (B, C)] == [False, True]
    return cluster


def wait(cluster, duration):
    cluster.now += duration
    cluster[A].wake(cluster.now)
    cluster.settle()


def test_a_spare_gets_the_entries_of_its_delay_in_one_message():
    cluster = with_spare()
    cluster.delivered.clear()
    for _ in range(5):
        index = cluster[A].propose(b"more")
        cluster.settle()
        assert cluster[A].commit_index == index
    assert cluster[A].deadline() == cluster.now + DELAY
    wait(cluster, DELAY)
    to_spare = [each.message for each in cluster.delivered if each.receiver == C]
    assert [len(each.entries) for each in to_spare if isinstance(each, Append)] == [5]
    assert cluster[A].followers[C].match_index == index


def test_a_spare_stays_one_after_its_batch_and_still_replaces_a_voter_that_stalls():
    cluster = with_spare()
    batched = cluster[A].propose(b"in the first batch")
    cluster.settle()
    wait(cluster, DELAY)
    cluster.isolate("b")
    index = cluster[A].propose(b"in the second batch")
    cluster.settle()
    assert cluster[A].followers[C].match_index == batched
    wait(cluster, DELAY)
    assert cluster[A].commit_index == index
    assert not cluster[A].followers[C].is_spare


def test_periods_end_at_the_same_instants_whenever_a_voter_became_a_spare():
    cluster = with_spare()
    wait(cluster, DELAY + DELAY // 4)
    for data in (b"makes a spare", b"is collected"):
        cluster[A].propose(data)
        cluster.settle()
    assert cluster[A].deadline() == cluster.now + 3 * DELAY // 4


def test_a_spare_takes_the_place_of_a_voter_that_stalls():
    cluster = with_spare()
    cluster.isolate("b")
    index = cluster[A].propose(b"waits for the delay")
    cluster.settle()
    assert cluster[A].commit_index < index
    wait(cluster, DELAY)
    assert cluster[A].commit_index == index
    index = cluster[A].propose(b"does not wait again")
    cluster.settle()
    assert cluster[A].commit_index == index


def test_a_spare_with_nothing_to_receive_does_not_wake_its_leader():
    cluster = with_spare()
    assert cluster[A].deadline() > cluster.now + DELAY


def test_leadership_moves_to_a_spare_without_waiting_for_its_delay():
    cluster = with_spare()
    cluster[A].propose(b"not yet at the spare")
    cluster.settle()
    cluster[A].transfer_leadership(cluster.now, C)
    cluster.settle()
    assert cluster[C].role is Role.LEADER


def test_voters_that_take_turns_to_answer_first_do_not_both_become_spares():
    cluster = Cluster(spare_delay_ns=DELAY, announce_commits=False)
    cluster.elect(A)
    wait(cluster, DELAY)
    answers = []
    for data in (b"first", b"second"):
        cluster[A].propose(data)
        cluster.settle(hold=AppendAccepted)
        answers.append({each: cluster.take(each, A) for each in (B, C)})
    first, second = answers
    for packet in (*first[B], *first[C], *second[C], *second[B]):
        cluster.hand_in(packet)
    index = cluster[A].propose(b"does not wait for the delay")
    cluster.settle()
    assert cluster[A].commit_index == index
