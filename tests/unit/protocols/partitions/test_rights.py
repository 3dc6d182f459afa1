"""Peers whose credentials lack the right to hold replicas."""

import pytest

from protocols.errors import Refused
from protocols.partitions.commands import Evacuate, Recover, SurveyReplicas
from protocols.partitions.events import Evacuated, ReplicasSurveyed
from protocols.partitions.membership.departure import Departure
from protocols.partitions.messages import FROM_REPLICAS, RecoveryWanted, ReplicaWanted
from protocols.partitions.storage.layout import read_founding
from protocols.signals import CredentialRenewed
from tests.support.protocols.partition_cluster import Cluster, id_of, name_of


def mesh_of(founders, without_right, **settings):
    cluster = Cluster(founders, **settings)
    for name in without_right:
        cluster.without_right.add(id_of(name))
        cluster.start(name)
    cluster.run(1)
    return cluster


def take_right(cluster, name):
    cluster.without_right.add(id_of(name))
    for peer in cluster.running():
        cluster.submit(peer.name, CredentialRenewed(id_of(name), b""))


def sent_as_replica(cluster, name):
    return [m for sender, _, m in cluster.sent if sender == name and type(m) in FROM_REPLICAS]


@pytest.mark.parametrize(
    ("founders", "voters", "learners"), [("m", "m", ""), ("mn", "m", "n"), ("mno", "mno", "")]
)
def test_peers_without_the_right_get_no_replica_and_still_learn_the_routes(
    founders, voters, learners
):
    cluster = mesh_of(founders, "az", partitions=4)
    cluster.run(40)
    for partition in range(4):
        assert (cluster.voters(partition), cluster.learners(partition)) == (voters, learners)
        assert cluster["a"].machine.route(partition) == cluster.route(partition)
    asked = {receiver for _, receiver, m in cluster.sent if isinstance(m, ReplicaWanted)}
    assert not asked
    assert not sent_as_replica(cluster, "a")


def test_a_lost_replica_waits_for_a_peer_that_has_the_right():
    cluster = mesh_of("abc", "x")
    cluster.kill("c")
    cluster.run(90)
    assert (cluster.voters(), cluster.learners()) == ("abc", "")
    cluster.start("d")
    cluster.until(lambda: cluster.voters() == "abd")


def test_peers_without_the_right_create_no_replica_when_they_are_asked_to():
    cluster = mesh_of("a", "x")
    wanted = ReplicaWanted(read_founding(cluster["a"].store), cluster.route(), 1)
    cluster.receive("x", "a", wanted)
    cluster.kill("a")
    cluster.run(10)
    cluster.receive("x", "a", RecoveryWanted(0, is_empty=True))
    cluster.run(1)
    assert cluster["x"].machine.status() == []


@pytest.mark.parametrize(
    "command",
    [Recover(0, is_empty=True), Recover(0, id_of("a")), SurveyReplicas(1), Evacuate(id_of("a"))],
)
def test_peers_without_the_right_refuse_to_move_or_recover_replicas(command):
    cluster = mesh_of("ab", "x")
    with pytest.raises(Refused, match="may not hold replicas"):
        cluster.submit("x", command)


def test_peers_without_the_right_take_no_part_in_a_survey():
    cluster = mesh_of("ab", "x")
    cluster.submit("b", SurveyReplicas(1))
    cluster.run(1)
    assert {name_of(each.peer) for each in cluster["b"].saw(ReplicasSurveyed)} == {"a", "b"}


def test_the_last_peer_with_the_right_cannot_leave_its_replicas_to_them():
    cluster = mesh_of("m", "a")
    assert cluster["m"].machine.departure(id_of("m")) == Departure((0,), (0,), ())
    with pytest.raises(Refused, match="no other peer"):
        cluster.submit("m", Evacuate(id_of("m")))


def test_one_peer_with_the_right_stays_when_all_of_them_drain():
    cluster = mesh_of("mn", "a")
    for name in "mn":
        cluster.submit(name, Evacuate(id_of(name)))
    cluster.until(lambda: cluster["n"].saw(Evacuated))
    assert (cluster.voters(), cluster.learners()) == ("m", "")


@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize(("spare", "copies"), [("", 2), ("d", 3)])
def test_a_leader_that_loses_the_right_falls_silent_and_is_replaced(spare, copies, is_running):
    cluster = Cluster("abc")
    rows, loser = cluster.fill(3), cluster.leader()
    for name in spare:
        cluster.start(name)
    if not is_running:
        cluster.kill(loser)
    take_right(cluster, loser)
    cluster.sent.clear()
    if not is_running:
        cluster.start(loser)
    cluster.run(15)
    holders = cluster.voters() + cluster.learners()
    assert (loser in holders, len(holders)) == (False, copies)
    assert all(cluster[name].rows() == rows for name in holders)
    assert cluster[loser].machine.status() == []
    assert not sent_as_replica(cluster, loser)


def test_a_sole_voter_hands_its_replicas_over_before_it_loses_the_right():
    cluster = Cluster("ab")
    rows = cluster.fill(3)
    cluster.submit("a", Evacuate(id_of("a")))
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    take_right(cluster, "a")
    cluster.sent.clear()
    cluster.run(30)
    assert (cluster.voters(), cluster.learners(), cluster["b"].rows()) == ("b", "", rows)
    assert not sent_as_replica(cluster, "a")
