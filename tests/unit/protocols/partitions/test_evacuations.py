"""When an evacuation is reported, and when it ends."""

import pytest

from protocols.partitions.commands import Evacuate
from protocols.partitions.events import Evacuated
from protocols.partitions.messages import (
    EvacuationDone,
    EvacuationWanted,
    RaftMessages,
    SnapshotChunk,
)
from protocols.raft.messages import Append
from tests.support.protocols.partition_cluster import Cluster, id_of


def test_an_evacuated_peer_that_restarts_unnoticed_is_given_replicas_again():
    cluster = Cluster("abc")
    cluster.submit("a", Evacuate(id_of("c")))
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    cluster.run(20)
    assert cluster["c"].machine.status() == []
    cluster.kill("c", reason=None)
    cluster.start("c")
    cluster.run(20)
    assert cluster.voters() == "abc"


def test_an_old_confirmation_does_not_count_because_its_leader_may_have_forgotten():
    cluster = Cluster("abcd", partitions=2)
    cluster.drops = lambda sender, receiver, message: isinstance(message, EvacuationWanted)
    cluster.submit("a", Evacuate(id_of("d")))

    def confirm(partition):
        *_, wanted = (each for _, _, each in cluster.sent if isinstance(each, EvacuationWanted))
        cluster.receive("a", "b", EvacuationDone(id_of("d"), wanted.request, (partition,)))

    cluster.run(1)
    confirm(0)
    cluster.run(10)
    confirm(1)
    assert cluster["a"].saw(Evacuated) == []
    confirm(0)
    assert cluster["a"].saw(Evacuated) == [Evacuated(id_of("d"))]


def changes_the_configuration(message):
    return isinstance(message, RaftMessages) and any(
        entry.configuration
        for envelope in message.envelopes
        if isinstance(envelope.message, Append)
        for entry in envelope.message.entries
    )


def test_a_leaving_voter_keeps_its_copy_if_the_standby_falls_behind_during_the_change():
    cluster = Cluster("abc")
    cluster.run(1)
    assert cluster.leader() == "a"

    def cut_off_the_standby(sender, receiver, message):
        if changes_the_configuration(message):
            cluster.isolate("b")
            return receiver == "b"
        return False

    cluster.drops = cut_off_the_standby
    cluster.submit("a", Evacuate(id_of("c")))
    cluster.until(lambda: cluster.drops is not cut_off_the_standby)
    rows = {b"committed without b": b""}
    cluster.commit(rows)
    cluster.run(100)
    assert (cluster.voters(), cluster.learners()) == ("a", "bc")
    assert cluster["c"].rows() == rows
    assert not cluster["a"].saw(Evacuated)
    cluster.heal()
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    cluster.run(1)
    assert (cluster.voters(), cluster.learners()) == ("a", "b")
    assert cluster["b"].rows() == rows


@pytest.mark.parametrize("ending", ["it returns", "it is evacuated", "it is revoked"])
def test_an_evacuation_that_would_leave_one_copy_waits_for_a_voter_that_is_down(ending):
    cluster = Cluster("abc")
    cluster.kill("c")
    rows = cluster.fill(3)
    cluster.submit("b", Evacuate(id_of("b")))
    cluster.run(100)
    assert cluster.voters() == "abc"
    if ending == "it returns":
        cluster.start("c")
    elif ending == "it is evacuated":
        cluster.submit("a", Evacuate(id_of("c")))
    else:
        cluster.revoked.add(id_of("c"))
    cluster.until(lambda: cluster["b"].saw(Evacuated))
    assert (cluster.voters(), cluster.learners()) == ("a", "c" if ending == "it returns" else "")
    assert cluster["a"].rows() == rows


def test_an_evacuation_does_not_wait_for_a_silent_learner_if_a_voter_can_be_the_standby():
    cluster = Cluster("abc")
    cluster.drops = lambda sender, receiver, message: isinstance(message, SnapshotChunk)
    cluster.start("d")
    cluster.submit("c", Evacuate(id_of("c")))
    cluster.until(lambda: cluster.learners() == "d")
    cluster.kill("d")
    cluster.until(lambda: cluster["c"].saw(Evacuated))
    assert (cluster.voters(), cluster.learners()) == ("a", "b")


def test_revoked_peers_are_never_meant_to_be_a_majority_of_the_remaining_voters():
    cluster = Cluster("abcde", replication=5)
    for name in "de":
        cluster.revoked.add(id_of(name))
        cluster.kill(name)
    for name in "bc":
        cluster.submit("a", Evacuate(id_of(name)))
    cluster.until(lambda: len(cluster["a"].saw(Evacuated)) == 2)
    assert (cluster.voters(), cluster.learners()) == ("a", "")


def test_a_draining_peer_offers_no_replica_to_a_leader_that_has_forgotten_its_evacuation():
    cluster = Cluster("ab")
    cluster.submit("b", Evacuate(id_of("b")))
    cluster.until(lambda: cluster["b"].saw(Evacuated))
    cluster.drops = lambda sender, receiver, message: (
        receiver == "a" and isinstance(message, EvacuationWanted)
    )
    cluster.run(20)
    assert cluster.learners() == ""
    assert cluster["b"].machine.status() == []


def test_an_evacuation_does_not_give_the_only_vote_to_a_peer_that_has_just_died():
    cluster = Cluster("abc", partitions=3)
    cluster.run(1)
    assert cluster.leader(1) == "b"
    cluster.kill("a", reason=None)
    cluster.submit("c", Evacuate(id_of("c")))
    cluster.run(20)
    assert [cluster.voters(partition) for partition in range(3)] == ["abc"] * 3
    assert cluster.commit({b"key": b"value"}, partition=1).copies == 2


def waiting_to_shrink():
    """Return a mesh in which the evacuation of b waits for c. The vote is meant for a."""
    cluster = Cluster("abc", partitions=3)
    cluster.run(1)
    assert cluster.leader(1) == "b"
    cluster.kill("c")
    cluster.submit("b", Evacuate(id_of("b")))
    cluster.run(5)
    return cluster


@pytest.mark.parametrize("delay_s", [0.0, 0.1, 0.2, 0.3, 0.4])
def test_an_evacuation_that_has_waited_does_not_give_the_only_vote_to_a_dead_peer(delay_s):
    cluster = waiting_to_shrink()
    cluster.run(delay_s)
    cluster.kill("a", reason=None)
    cluster.run(0.3)
    cluster.start("c")
    cluster.run(20)
    assert [cluster.voters(partition) for partition in range(3)] == ["abc"] * 3
    assert cluster.commit({b"key": b"value"}, partition=1).copies == 2
    cluster.start("a")
    cluster.until(lambda: cluster["b"].saw(Evacuated))


def test_a_change_to_one_voter_that_has_begun_waits_for_that_voter_and_loses_nothing():
    cluster = waiting_to_shrink()
    cluster.commit({b"key": b"value"}, partition=1)
    cluster.start("c")
    cluster.until(lambda: len(cluster["b"].machine.status()[1].voters) == 1)
    cluster.kill("a")
    cluster.run(20)
    assert cluster.leader(1) is None
    cluster.start("a")
    cluster.until(lambda: cluster["b"].saw(Evacuated))
    assert cluster["a"].rows(1) == cluster["c"].rows(1) == {b"key": b"value"}
