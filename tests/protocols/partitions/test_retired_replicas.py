"""A retired replica's log is read only if its partition is recovered from it."""

import msgspec
import pytest

from protocols.partitions.commands import Recover, RetireReplicas
from protocols.partitions.layout import PEER_SPACE, REPLICA_PREFIX, log_key, read_replicas
from protocols.partitions.store import Change, ChangeRows, Write
from tests.protocols.partitions.cluster import Cluster, id_of, name_of
from tests.protocols.partitions.test_surveys import survey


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
