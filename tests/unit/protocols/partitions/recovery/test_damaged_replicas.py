"""No partition is recovered from a damaged replica, even if that replica is still running."""

import pytest

from protocols.errors import Refused
from protocols.partitions.commands import Recover
from protocols.partitions.membership.lost_majority import Condition
from protocols.partitions.replica import inspection, local_replicas
from protocols.partitions.storage.layout import log_key, read_replicas
from protocols.partitions.storage.store import Change, ChangeRows, Write
from tests.support.protocols.partition_cluster import Cluster, id_of
from tests.unit.protocols.partitions.recovery.surveying import refound_copies, survey


def damage(peer, partition=0):
    """Damage an applied entry, which a peer does not read as it starts."""
    (record,) = [each for each in read_replicas(peer.store) if each.partition == partition]
    assert record.applied.index > record.log.start_index
    change = Change(log_key(record.applied.index), b"no entry")
    peer.store.apply(Write((ChangeRows(record.log.space, (change,)),), True))


def stopped(names):
    cluster = Cluster(names, partitions=2)
    for partition in (0, 1):
        cluster.commit({b"key": b"value"}, partition)
    cluster.run(2)
    cluster.commit({b"key": b"value"})  # Its sync also stores what has been applied.
    cluster.run(0.2)
    for name in names:
        cluster.kill(name)
    return cluster


def test_a_damaged_last_survivor_is_named_and_only_its_partition_is_given_up():
    cluster = stopped("abc")
    damage(cluster["c"])
    cluster.start("c")
    cluster.run(8)
    with pytest.raises(Refused, match="damaged"):
        cluster.submit("c", Recover(0))
    (lost,) = survey(cluster, "c")
    assert (lost.best, lost.damaged) == (None, (id_of("c"),))
    for partition in (0, 1):
        cluster.submit("c", Recover(partition, is_empty=True))
        cluster.commit({}, partition)
    assert [cluster["c"].rows(each) for each in (0, 1)] == [{}, {b"key": b"value"}]


def test_a_survey_does_not_read_the_replicas_of_a_partition_that_has_a_leader(monkeypatch):
    cluster = Cluster("abc")
    cluster.fill(3)
    monkeypatch.delattr(inspection.Inspection, "advance")
    assert survey(cluster, "a") == []


def test_the_check_of_a_running_replica_starts_again_when_it_changes(monkeypatch):
    monkeypatch.setattr(local_replicas, "SURVEY_BYTES", 1)
    monkeypatch.setattr(inspection, "PAGE_ROWS", 1)
    cluster = Cluster("abc", log_entries=8)
    cluster.fill(3)
    for count in (20, 0):
        cluster.kill("a")
        cluster.kill("b")
        cluster.run(8)
        assert survey(cluster, "c")[0].best.condition is Condition.UNCHECKED
        if count:
            cluster.start("a")
            cluster.start("b")
            cluster.fill(count)
    conditions = [survey(cluster, "c")[0].best.condition for _ in range(60)]
    assert conditions[-1] is Condition.SOUND


@pytest.mark.parametrize("damaged", ["ab", "ac", "bc"])
def test_copies_are_refounded_from_an_equal_replica_that_is_not_damaged(damaged):
    cluster = stopped("abc")
    for name in damaged:
        damage(cluster[name])
    assert refound_copies(cluster, "abc")
    (sound,) = set("abc") - set(damaged)
    cluster.start(sound)
    cluster.commit({})
    assert cluster[sound].rows() == {b"key": b"value"}


def test_a_refounding_leaves_a_damaged_partition_to_the_operator():
    cluster = stopped("a")
    damage(cluster["a"])
    assert refound_copies(cluster, "a")
    cluster.start("a")
    cluster.run(8)
    assert (cluster.leader(0), cluster.leader(1)) == (None, "a")
    assert survey(cluster, "a")[0].damaged == (id_of("a"),)
    cluster.submit("a", Recover(0, is_empty=True))
    cluster.commit({})
    assert [cluster["a"].rows(each) for each in (0, 1)] == [{}, {b"key": b"value"}]
