"""A retired replica's log is read only for a recovery, and its damage stops no peer."""

import msgspec
import pytest

from protocols.errors import Refused
from protocols.partitions.commands import Recover, RetireReplicas
from protocols.partitions.events import PartitionRecovered
from protocols.partitions.membership.lost_majority import Condition
from protocols.partitions.replica import inspection, local_replicas
from protocols.partitions.storage.layout import PEER_SPACE, REPLICA_PREFIX, log_key, read_replicas
from protocols.partitions.storage.store import Change, ChangeRows, Write
from protocols.raft.messages import Append
from tests.support.protocols.partition_cluster import Cluster, id_of, name_of
from tests.unit.protocols.partitions.recovery.surveying import survey


def stop_with_a_retired_replica():
    """Return a stopped mesh in which c has not applied the change that made it a voter."""
    cluster = Cluster("a")
    cluster.commit({b"key": b"value"})
    cluster.start("b")
    cluster.start("c")
    cluster.until(lambda: any(len(each.voters) == 3 for each in cluster["c"].machine.status()))
    cluster.isolate("c")
    cluster.submit("c", RetireReplicas())
    cluster.run(1)
    for name in "abc":
        cluster.kill(name)
    cluster.heal()
    (record,) = read_replicas(cluster["c"].store)
    assert len(record.applied.configuration.voters) == 1
    return cluster, record


def test_a_damaged_log_of_a_retired_replica_does_not_stop_its_peer():
    cluster, record = stop_with_a_retired_replica()
    damage = Change(log_key(record.applied.index + 1), b"no entry")
    cluster["c"].store.apply(Write((ChangeRows(record.log.space, (damage,)),), True))
    cluster.start("c")
    (status,) = cluster["c"].machine.status()
    assert (status.role, sorted(map(name_of, status.voters))) == ("retired", [*"abc"])
    assert cluster["c"].machine.departure(id_of("a")).blocked == (0,)
    assert survey(cluster, "c")
    cluster.start("a")
    cluster.start("b")
    cluster.run(30)
    assert [each.is_retired for each in cluster["c"].machine.status()] == [False]
    assert cluster["c"].rows() == {b"key": b"value"}


def test_a_replica_that_is_recovered_forgets_the_configuration_that_it_retired_with():
    cluster, _ = stop_with_a_retired_replica()
    cluster.start("c")
    cluster.run(8)
    cluster.submit("c", Recover(0))
    (status,) = cluster["c"].machine.status()
    assert status.voters == (status.replica,)
    cluster.commit({})
    assert cluster["c"].rows() == {b"key": b"value"}


@pytest.mark.parametrize(("is_damaged", "voters"), [(False, "abc"), (True, "a")])
def test_an_older_record_gets_its_configuration_from_the_log_if_it_can(is_damaged, voters):
    cluster, record = stop_with_a_retired_replica()
    older = msgspec.msgpack.encode(msgspec.structs.astuple(record)[:9])
    changes = [ChangeRows(PEER_SPACE, (Change(REPLICA_PREFIX + record.replica, older),))]
    if is_damaged:
        damage = Change(log_key(record.applied.index + 1), b"no entry")
        changes.append(ChangeRows(record.log.space, (damage,)))
    cluster["c"].store.apply(Write(tuple(changes), True))
    cluster.start("c")
    (status,) = cluster["c"].machine.status()
    assert "".join(sorted(map(name_of, status.voters))) == voters


def test_a_recovery_prefers_a_running_replica_to_an_equal_retired_one():
    cluster = Cluster("abcde", replication=5)
    cluster.commit({b"key": b"value"})
    cluster.run(1)
    for name in "abc":
        cluster.kill(name, reason=None)
    cluster.submit("e", RetireReplicas())
    (lost,) = survey(cluster, "d")
    assert name_of(lost.best.replica) == "d"


def with_a_damaged_best_replica(value=b"no entry"):
    """Return a mesh of which d and e are left. Only the damaged replica of e has the last row."""
    cluster = Cluster("abcde", replication=5)
    cluster.commit({b"key": b"value"})
    cluster.run(1)
    cluster.isolate("d")
    cluster.commit({b"late": b"value"})
    cluster.run(1)
    cluster.submit("e", RetireReplicas())
    for name in "abc":
        cluster.kill(name)
    cluster.heal()
    cluster.run(1)
    cluster.kill("e")
    (record,) = read_replicas(cluster["e"].store)
    last = record.log.start_index + sum(each.entries for each in record.log.segments)
    damage = ChangeRows(record.log.space, (Change(log_key(last), value),))
    cluster["e"].store.apply(Write((damage,), True))
    cluster.start("e")
    cluster.run(8)
    return cluster


@pytest.mark.parametrize("value", [b"no entry", None])
def test_a_recovery_passes_over_a_damaged_replica_and_names_its_peer(value):
    cluster = with_a_damaged_best_replica(value)
    (lost,) = survey(cluster, "d")
    assert name_of(lost.best.replica) == "d"
    assert lost.damaged == (id_of("e"),)
    cluster.submit("d", Recover(0))
    cluster.until(lambda: cluster.learners() == "e")
    cluster.run(5)
    assert cluster["d"].rows() == cluster["e"].rows() == {b"key": b"value"}
    assert survey(cluster, "d") == []


def test_a_peer_refuses_to_recover_from_a_damaged_replica_but_can_start_empty():
    cluster = with_a_damaged_best_replica()
    cluster.kill("d")
    with pytest.raises(Refused, match="damaged"):
        cluster.submit("e", Recover(0))
    (lost,) = survey(cluster, "e")
    assert (lost.best, lost.damaged) == (None, (id_of("e"),))
    cluster.submit("e", Recover(0, is_empty=True))
    cluster.commit({})
    assert cluster["e"].rows() == {}
    assert cluster["e"].saw(PartitionRecovered) == [PartitionRecovered(0, is_empty=True)]


def test_each_survey_checks_a_limited_part_of_a_retired_replica(monkeypatch):
    monkeypatch.setattr(local_replicas, "SURVEY_BYTES", 1000)
    monkeypatch.setattr(inspection, "PAGE_ROWS", 2)
    cluster = Cluster("a")
    cluster.fill(20)
    cluster.run(1)
    cluster.submit("a", RetireReplicas())
    conditions = [survey(cluster, "a")[0].best.condition for _ in range(20)]
    assert conditions[:4] == [Condition.UNCHECKED] * 4
    assert conditions[-1] is Condition.SOUND


def test_a_replica_is_not_checked_before_its_last_write_has_ended():
    cluster = Cluster("a")
    cluster["a"].holds_writes = True
    cluster.propose("a", {b"key": b"value"})
    cluster.run(0.1)
    cluster.submit("a", RetireReplicas())
    cluster.run(8)
    assert survey(cluster, "a")[0].best.condition is Condition.UNCHECKED
    with pytest.raises(Refused, match="being written"):
        cluster.submit("a", Recover(0))
    cluster.release_writes("a")
    cluster.run(0.1)
    assert survey(cluster, "a")[0].best.condition is Condition.SOUND


def with_a_learner_that_has_only_its_snapshot(is_retired):
    """Return a mesh whose voter is down, and whose learner lacks the entry that added it."""
    cluster = Cluster("a")
    cluster.commit({b"key": b"value"})
    cluster.run(1)
    cluster.start("b")

    def is_complete():
        return any(each.is_complete for each in cluster["b"].machine.status())

    cluster.drops = lambda sender, receiver, message: (
        is_complete()
        and any(isinstance(each.message, Append) for each in getattr(message, "envelopes", ()))
    )
    cluster.until(is_complete)
    cluster.kill("a")
    cluster.run(1)
    (record,) = read_replicas(cluster["b"].store)
    assert record.listed_at == (0, 0)
    if is_retired:
        cluster.submit("b", RetireReplicas())
    cluster.heal()
    cluster.run(120)
    return cluster


@pytest.mark.parametrize("is_retired", [False, True])
def test_the_last_copy_is_kept_even_if_it_never_learned_that_it_was_added(is_retired):
    cluster = with_a_learner_that_has_only_its_snapshot(is_retired)
    cluster.submit("b", Recover(0))
    cluster.until(cluster.leader)
    assert cluster["b"].rows() == {b"key": b"value"}


@pytest.mark.parametrize("is_retired", [False, True])
def test_such_a_copy_is_used_or_replaced_when_the_voter_returns(is_retired):
    cluster = with_a_learner_that_has_only_its_snapshot(is_retired)
    cluster.start("a")
    cluster.run(120)
    (record,) = read_replicas(cluster["b"].store)
    assert record.replica in cluster.route().learners
    assert not record.is_retired
