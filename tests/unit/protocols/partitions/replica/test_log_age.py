"""Applied entries leave a log when they are old, however quiet the partition is."""

import contextlib

from mesh.storage.store.writer import StoreWriter
from protocols.machine import SECOND_NS
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.messages import RaftMessages, SnapshotChunk
from protocols.raft.messages import Append
from tests.support.protocols.partition_cluster import HOUR_NS, Cluster

AGE_S = 10
SECRET = b"a secret"


def with_deleted_secret(cluster, partition=0):
    cluster.commit({b"key": SECRET * 20}, partition)
    cluster.commit({b"key": None}, partition)
    return cluster


def quiet(**parameters):
    return Cluster("abc", log_age_ns=AGE_S * SECOND_NS, replace_ns=HOUR_NS, **parameters)


def holders(cluster):
    return "".join(name for name, peer in cluster.peers.items() if peer.store.has(SECRET))


def has_sent_a_snapshot(cluster):
    return any(isinstance(message, SnapshotChunk) for *_, message in cluster.sent)


def test_an_entry_stays_for_its_age_and_is_gone_after_twice_that_without_further_writes():
    cluster = with_deleted_secret(with_deleted_secret(quiet(partitions=2)), 1)
    cluster.run(AGE_S)
    assert holders(cluster) == "abc"
    cluster.run(AGE_S + 3)
    writes = [len(peer.writes) for peer in cluster.running()]
    assert holders(cluster) == ""
    cluster.run(3 * AGE_S)
    assert [len(peer.writes) for peer in cluster.running()] == writes


def test_replicas_with_empty_logs_restart_and_go_on_without_a_snapshot():
    cluster = with_deleted_secret(quiet())
    cluster.run(1)
    away = cluster.followers()[0]
    cluster.kill(away)
    cluster.run(3 * AGE_S)
    assert holders(cluster) == away
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.start(leader)
    cluster.start(away)
    rows = cluster.fill(2)
    cluster.run(2 * AGE_S + 3)
    assert (holders(cluster), cluster[away].rows()) == ("", rows)
    assert not has_sent_a_snapshot(cluster)


def test_a_leader_keeps_old_entries_for_a_follower_that_answers_and_lacks_them():
    cluster = quiet()
    cluster.run(AGE_S)
    leader, slow = cluster.leader(), cluster.followers()[0]

    def has_entries(sender, receiver, message):
        sent = message.envelopes if isinstance(message, RaftMessages) else ()
        return receiver == slow and any(isinstance(each.message, Append) for each in sent)

    cluster.drops = has_entries
    with_deleted_secret(cluster).run(3 * AGE_S)
    assert holders(cluster) == leader
    cluster.heal()
    cluster.run(2 * AGE_S + 3)
    assert (holders(cluster), has_sent_a_snapshot(cluster)) == ("", False)


def test_the_files_of_a_real_store_lose_the_bytes_of_old_entries(tmp_path, monkeypatch):
    monkeypatch.setattr("mesh.storage.store.writer.IDLE_FACTOR", 0)  # However slow the disk is.
    cluster = quiet()
    cluster.fill(50)
    cluster.commit({b"%d" % number: SECRET * 100 for number in range(20)})
    cluster.run(1)
    cluster.commit({b"%d" % number: None for number in range(20)})
    cluster.run(1)
    peer = cluster["a"]
    sites = [Site(each.id, each.host) for each in cluster.running()]

    def files_with_secret(writes):
        for write in writes:
            writer.apply(write)
        return [path.name for path in tmp_path.iterdir() if SECRET in path.read_bytes()]

    with contextlib.closing(StoreWriter(tmp_path / "store.db", b"m" * 32, peer.id)) as writer:
        assert files_with_secret([found(peer.id, sites, 1, 3), *peer.writes])
        peer.writes.clear()
        cluster.run(2 * AGE_S + 3)
        assert not files_with_secret(peer.writes)
