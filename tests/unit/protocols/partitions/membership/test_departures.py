"""What a peer's departure would cost, and evacuations that peers ask for themselves."""

from protocols.partitions.commands import Evacuate
from protocols.partitions.events import Evacuated
from protocols.partitions.membership.departure import Departure
from protocols.partitions.messages import RaftMessages
from protocols.raft.messages import Append
from tests.support.protocols.partition_cluster import Cluster, id_of

FREE = Departure(needed_by=(), blocked=(), away=())


def departure(cluster, name, seen_by="a"):
    cluster.run(1)
    return cluster[seen_by].machine.departure(id_of(name))


def test_one_of_three_healthy_peers_may_go():
    assert departure(Cluster("abc"), "b") == FREE


def test_the_second_of_three_is_needed_until_another_peer_can_take_its_replica():
    cluster = Cluster("abc")
    cluster.kill("c")
    assert departure(cluster, "c") == FREE
    assert departure(cluster, "b") == Departure((0,), (0,), (id_of("c"),))
    cluster.start("d")
    assert departure(cluster, "b") == Departure((0,), (), (id_of("c"),))
    cluster.submit("a", Evacuate(id_of("b")))
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    assert cluster.voters() == "acd"


def test_the_voter_of_two_is_needed_and_can_hand_over_only_while_both_are_up():
    cluster = Cluster("ab")
    assert departure(cluster, "b") == FREE
    assert departure(cluster, "a") == Departure((0,), (), ())
    cluster.kill("a")
    assert departure(cluster, "a", seen_by="b") == Departure((0,), (0,), ())


def test_the_learner_of_two_is_needed_while_the_voter_is_down():
    cluster = Cluster("ab")
    cluster.run(1)
    cluster.kill("a")
    assert departure(cluster, "b", seen_by="b") == Departure((0,), (0,), (id_of("a"),))
    assert cluster["b"].machine.needing({id_of("b")}) == [0]


def test_a_peer_that_restarts_without_a_majority_judges_by_its_own_replicas():
    cluster = Cluster("abc")
    cluster.run(1)
    for name in "abc":
        cluster.kill(name)
    cluster.start("a")
    assert departure(cluster, "a") == Departure((0,), (0,), (id_of("b"), id_of("c")))
    assert departure(cluster, "b") == Departure((0,), (0,), (id_of("c"),))
    assert cluster["a"].machine.needing({id_of("b")}) == [0]
    assert not cluster["a"].machine.is_only_holder()


def test_a_peer_that_knows_nothing_of_a_partition_assumes_that_the_others_hold_it():
    cluster = Cluster("abc")
    cluster.start("d")
    cluster.run(1)
    assert cluster.voters() == "abc"
    for name in "abcd":
        cluster.kill(name)
    cluster.start("d")
    assert departure(cluster, "a", seen_by="d") == Departure((0,), (0,), ())
    assert departure(cluster, "d", seen_by="d") == FREE
    assert not cluster["d"].machine.is_only_holder()


def test_nobody_waits_for_a_revoked_peer():
    cluster = Cluster("abc")
    cluster.revoked.add(id_of("c"))
    cluster.kill("c")
    assert departure(cluster, "b") == Departure((0,), (), ())
    cluster.submit("a", Evacuate(id_of("b")))
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    assert cluster.voters() == "a"


def test_an_evacuation_awaits_a_peer_that_is_down_only_if_one_peer_would_stay():
    cluster = Cluster("abc")
    cluster.kill("c")
    machine = cluster["b"].machine
    assert machine.awaited_by(id_of("b")) == [id_of("c")]
    cluster.start("d")
    assert machine.awaited_by(id_of("b")) == []
    cluster.submit("a", Evacuate(id_of("d")))
    assert departure(cluster, "b").blocked == ()
    assert machine.awaited_by(id_of("b")) == [id_of("c")]
    cluster.revoked.add(id_of("c"))
    assert machine.awaited_by(id_of("b")) == []


def test_nobody_is_told_to_remove_a_peer_that_the_majority_needs():
    cluster = Cluster("abc")
    cluster.kill("b")
    cluster.kill("c")
    assert cluster["a"].machine.awaited_by(id_of("a")) == []


def test_a_change_of_the_voters_counts_before_it_is_committed():
    cluster = Cluster("abc", partitions=2)
    cluster.run(1)
    assert cluster.leader(1) == "b"
    cluster.submit("c", Evacuate(id_of("c")))
    cluster.until(lambda: len(cluster["b"].machine.status()[1].voters) == 1)
    cluster.kill("a")
    assert len(cluster["b"].machine.route(1).voters) == 3
    assert 1 in departure(cluster, "a", seen_by="b").blocked
    assert cluster["b"].machine.awaited_by(id_of("c")) == []


def test_of_peers_that_all_drain_at_once_one_stays_for_the_others():
    cluster = Cluster("abc", partitions=3)
    cluster.commit({b"key": b"value"})
    for name in "abc":
        cluster.submit(name, Evacuate(id_of(name)))
    cluster.until(lambda: cluster["b"].saw(Evacuated) and cluster["c"].saw(Evacuated))
    assert cluster["a"].saw(Evacuated) == []
    assert cluster["a"].machine.is_only_holder()
    assert cluster["a"].rows() == {b"key": b"value"}


def test_a_peer_that_drained_is_given_replicas_as_soon_as_it_has_restarted():
    cluster = Cluster("abc")
    cluster.submit("c", Evacuate(id_of("c")))
    cluster.until(lambda: cluster["c"].saw(Evacuated))
    cluster.kill("c")
    cluster.start("c")
    cluster.until(lambda: cluster.voters() == "abc", seconds=4)


def test_a_leader_sends_no_entries_to_a_peer_that_is_down():
    cluster = Cluster("abc")
    cluster.run(1)
    dead = cluster.followers()[0]
    cluster.kill(dead)
    cluster.sent.clear()
    cluster.fill(3)
    sent = [each for _, to, each in cluster.sent if to == dead and isinstance(each, RaftMessages)]
    assert not [e for each in sent for e in each.envelopes if isinstance(e.message, Append)]
