"""What a leader's commits and reads promise."""

import random

import pytest

from protocols.errors import Refused
from protocols.partitions.commands import CompareReplicas, ProposeCommits, TransferLeaderships
from protocols.partitions.events import LeadershipEnded, ReplicasCompared
from protocols.partitions.messages import RaftMessages
from protocols.partitions.parameters import COMMIT_BYTES_LIMIT
from protocols.partitions.storage.layout import entry_decoder, read_replicas
from protocols.partitions.storage.store import KEY_LIMIT, LAST_KEY, Change, ChangeRows, Row, Write
from protocols.raft.messages import Append
from simulations.world.store import StoreImage
from tests.support.protocols.partition_cluster import Cluster, name_of


def refusal(action, *arguments):
    with pytest.raises(Refused) as caught:
        action(*arguments)
    return caught.value.kind


def test_a_commit_reaches_the_rows_of_every_replica():
    cluster = Cluster("abc")
    cluster.commit({b"one": b"1", b"two": b"2"})
    assert cluster.commit({b"one": None}).copies >= 2
    cluster.run(1)
    assert [cluster[name].rows() for name in "abc"] == [{b"two": b"2"}] * 3


def test_a_busy_replica_applies_seldom_but_does_apply_and_a_quiet_one_catches_up_soon():
    cluster = Cluster("abc")
    cluster.run(1)
    leader, seen = cluster.leader(), set()
    for number in range(200):
        cluster.commit({b"key": b"%d" % number})
        cluster.run(0.1)
        seen.update(cluster[leader].rows().values())
    assert 2 <= len(seen) <= 4
    cluster.run(0.25)
    assert cluster[leader].rows() == {b"key": b"199"}


def test_a_commit_is_reported_only_when_a_majority_has_synced_it():
    cluster = Cluster("abc")
    cluster.run(1)
    leader, (first, second) = cluster.leader(), cluster.followers()
    cluster[first].holds_writes = cluster[second].holds_writes = True
    number = cluster.propose(leader, {b"key": b"value"})
    cluster.run(1)
    assert cluster.acknowledgement(leader, number) is None
    cluster.release_writes(first)
    cluster.run(0.1)
    assert cluster.acknowledgement(leader, number).copies == 2


def test_a_reported_commit_survives_a_power_cut_of_all_peers():
    cluster = Cluster("abc")
    rows = cluster.fill(3)
    for name in "abc":
        cluster.kill(name, reason=None)
    for name in "abc":
        cluster.start(name)
    cluster.until(cluster.leader)
    assert cluster[cluster.leader()].rows() == rows


def test_a_deposed_leader_confirms_no_read_and_says_what_is_in_doubt():
    cluster = Cluster("abc")
    old = cluster.leader()
    cluster.commit({b"key": b"first"})
    cluster.isolate(old)
    read = cluster.propose(old, {})
    write = cluster.propose(old, {b"key": b"lost"})
    cluster.until(lambda: cluster[old].saw(LeadershipEnded))
    assert cluster.acknowledgement(old, read) is None
    assert cluster[old].saw(LeadershipEnded) == [LeadershipEnded(0, write)]
    assert refusal(cluster[old].machine.rows, 0) == "NotLeader"
    cluster.commit({b"other": b"second"})
    cluster.heal()
    cluster.run(3)
    assert cluster[old].rows() == {b"key": b"first", b"other": b"second"}


def test_a_read_is_confirmed_without_a_write():
    cluster = Cluster("abc")
    cluster.run(1)
    before = [len(cluster[name].writes) for name in "abc"]
    cluster.commit({})
    cluster.run(1)
    assert [len(cluster[name].writes) for name in "abc"] == before


def test_a_read_waits_for_the_commits_that_it_has_seen():
    cluster = Cluster("abc")
    cluster.run(1)
    leader = cluster.leader()
    for name in cluster.followers():
        cluster[name].holds_writes = True
    write = cluster.propose(leader, {b"key": b"value"})
    cluster.propose(leader, {})
    cluster.run(1)
    assert cluster.acknowledgement(leader, write) is None


def test_a_leader_reads_its_own_commits_at_every_stage():
    cluster, rng, model = Cluster("abc"), random.Random(3), {}
    leader = cluster.leader()
    rows = cluster[leader].machine.rows(0)
    keys = [bytes([number]) * length for number in range(8) for length in (1, 2)]
    for turn in range(300):
        changes = {key: rng.choice((None, b"", b"%d" % turn)) for key in rng.sample(keys, 3)}
        cluster.propose(leader, changes)
        model |= changes
        cluster.run(rng.choice((0, 0, 0.001, 0.02)))
        key, (start, end), most = rng.choice(keys), rng.sample([*keys, LAST_KEY], 2), turn % 5 + 1
        assert rows.get(key) == model.get(key)
        present = [Row(each, model[each]) for each in sorted(model) if model[each] is not None]
        expected = [row for row in present if start <= row.key < end]
        assert rows.scan(start, end, most) == expected[:most]
        assert rows.scan(start, end, most, max_bytes=1) == expected[:1]


def test_commits_that_cannot_be_taken_are_refused_and_change_nothing():
    cluster = Cluster("abc", backlog_bytes=1000)
    leader, follower = cluster.leader(), cluster.followers()[0]
    assert refusal(cluster.propose, follower, {b"key": b"value"}) == "NotLeader"
    assert refusal(cluster.propose, leader, {b"key": b"value"}, 7) == "NotLeader"
    assert refusal(cluster.propose, leader, {b"key": bytes(COMMIT_BYTES_LIMIT)}) == "TooLarge"
    assert refusal(cluster.propose, leader, {bytes(KEY_LIMIT + 1): b""}) == "TooLarge"
    assert refusal(cluster.propose, leader, {b"key": "text"}) == "Invalid"
    cluster.propose(leader, {b"large": bytes(1000)})
    assert refusal(cluster.propose, leader, {b"key": b"value"}) == "Busy"
    assert cluster[leader].machine.rows(0).get(b"key") is None
    cluster.run(1)
    cluster.commit({b"large": bytes(COMMIT_BYTES_LIMIT - 100)})
    cluster.run(1)
    assert list(cluster[follower].rows()) == [b"large"]


def test_a_commit_during_a_transfer_is_known_not_to_have_happened():
    cluster = Cluster("abc")
    old = cluster.leader()
    last = cluster.commit({b"before": b""}).number
    cluster.submit(old, TransferLeaderships())
    cluster.propose(old, {b"during": b""})
    cluster.until(lambda: cluster.leader() not in (old, None), seconds=0.1)
    assert cluster[old].saw(LeadershipEnded) == [LeadershipEnded(0, last)]
    assert cluster[cluster.leader()].rows() == {b"before": b""}


def test_gossip_shortens_a_failover_and_is_not_needed_for_one():
    cluster = Cluster("abcde", replication=5)
    cluster.kill(cluster.leader())
    cluster.until(cluster.leader, seconds=0.2)
    cluster.kill(cluster.leader(), reason=None)
    cluster.run(1.4)
    assert cluster.leader() is None
    cluster.until(cluster.leader, seconds=3)


def test_all_partitions_of_a_peer_share_one_sync():
    cluster = Cluster("a", partitions=16)
    cluster.run(1)
    before = len(cluster["a"].writes)
    numbers = [cluster.propose("a", {b"key": b""}, partition) for partition in range(16)]
    cluster.until(lambda: cluster.acknowledgement("a", numbers[-1], 15))
    assert [write.sync for write in cluster["a"].writes[before:]] == [True]


def test_appends_that_come_together_share_a_sync_with_the_followers_own_commits():
    cluster = Cluster("abc", partitions=6)
    cluster.run(30)
    cluster.isolate("a")
    cluster.sent.clear()
    for partition in sorted(cluster["b"].leads):
        cluster.propose("b", {b"key": b""}, partition)
    cluster.submit("b", ProposeCommits())
    peer, before = cluster["a"], len(cluster["a"].writes)
    for message in [each for _, to, each in cluster.sent if to == "a"]:
        cluster.receive("a", "b", message)
    assert peer.machine.deadline() == cluster.now
    cluster.propose("a", {b"key": b""}, min(peer.leads))
    cluster.submit("a", ProposeCommits())
    (write,) = peer.writes[before:]
    logs = {record.log.space for record in read_replicas(peer.store)}
    assert write.sync
    assert sum(each.space in logs for each in write.operations) == 3


def test_commits_that_come_together_or_during_a_write_share_one_entry():
    cluster = Cluster("abc")
    cluster.run(1)
    cluster.sent.clear()
    leader, follower = cluster.leader(), cluster.followers()[0]
    numbers = [cluster.propose(leader, {b"%d" % key: b""}) for key in range(3)]
    cluster.submit(leader, ProposeCommits())
    numbers += [cluster.propose(leader, {b"%d" % key: b""}) for key in range(3, 20)]
    cluster.until(lambda: cluster.acknowledgement(leader, numbers[-1]))
    sent = [each.envelopes[0].message for _, to, each in cluster.sent if to == follower]
    assert [len(each.entries) for each in sent if isinstance(each, Append)] == [1, 1]
    entries = [entry for each in sent if isinstance(each, Append) for entry in each.entries]
    assert [len(entry_decoder.decode(entry.data).changes) for entry in entries] == [3, 17]


def test_a_commit_is_due_at_once_if_no_driver_proposes_it():
    cluster = Cluster("abc")
    cluster.run(1)
    machine = cluster[cluster.leader()].machine
    number = cluster.propose(cluster.leader(), {b"key": b""})
    assert machine.has_proposals
    assert machine.deadline() == cluster.now
    cluster.run(0.05)
    assert cluster.acknowledgement(cluster.leader(), number)
    assert not machine.has_proposals


def test_commits_in_a_row_are_applied_together():
    cluster = Cluster("abc")
    cluster.run(1)
    peer = cluster[cluster.leader()]
    (record,) = read_replicas(peer.store)
    before = len(peer.writes)
    rows = cluster.fill(8)
    cluster.run(0.2)
    spaces = [{each.space for each in write.operations} for write in peer.writes[before:]]
    assert sum(record.log.space in each for each in spaces) == 8
    assert 1 <= sum(record.rows_space in each for each in spaces) <= 2
    assert peer.rows() == rows


def test_an_idle_mesh_writes_nothing_and_coalesces_its_heartbeats():
    cluster = Cluster("abc", partitions=16)
    cluster.run(30)
    before = [len(cluster[name].writes) for name in "abc"]
    cluster.sent.clear()
    cluster.run(10)
    assert [len(cluster[name].writes) for name in "abc"] == before
    # Twenty heartbeats in each direction between three pairs of peers, and their responses.
    assert sum(isinstance(message, RaftMessages) for *_, message in cluster.sent) == 20 * 6 * 2
    assert sorted(len(cluster[name].leads) for name in "abc") == [5, 5, 6]


def test_a_comparison_finds_the_replica_whose_rows_differ():
    cluster = Cluster("abc")
    cluster.fill(3)
    cluster.run(1)
    leader, odd = cluster.leader(), cluster.followers()[0]
    (record,) = read_replicas(cluster[odd].store)
    cluster[odd].store.apply(Write((ChangeRows(record.rows_space, (Change(b"x", b""),)),), True))
    cluster.submit(leader, CompareReplicas(0))
    assert refusal(cluster.submit, leader, CompareReplicas(0)) == "Busy"
    cluster.fill(6)
    cluster.until(lambda: cluster[leader].saw(ReplicasCompared), seconds=2)
    (compared,) = cluster[leader].saw(ReplicasCompared)
    digests = {name_of(replica): digest for replica, digest in compared.checksums}
    assert sorted(name for name in "abc" if digests[name] != digests[leader]) == [odd]


def test_a_scan_does_not_read_deleted_rows_one_at_a_time():
    cluster = Cluster("a")
    keys = [b"%05d" % key for key in range(2000)]
    cluster.commit(dict.fromkeys(keys, b""))
    cluster.run(1)
    cluster["a"].holds_writes = True
    cluster.propose("a", dict.fromkeys(keys[:-1]))
    store, calls = cluster["a"].store, []
    scan = store.scan
    store.scan = lambda *arguments: calls.append(1) or scan(*arguments)
    assert len(cluster["a"].machine.rows(0).scan(b"", b"\xff", 1)) == 1
    assert len(calls) < 50, len(calls)


def test_a_wiped_disk_and_its_new_replica_are_one_copy():
    cluster = Cluster("abc")
    cluster.fill(1)
    cluster.run(1)
    wiped = cluster.followers()[0]
    cluster.kill(wiped)
    cluster[wiped].store.restore(StoreImage())
    cluster.start(wiped)
    cluster.until(lambda: cluster.learners() == wiped)
    while cluster.learners():
        assert cluster.commit({}).copies <= 3
        cluster.run(0.1)


def test_a_voter_that_starts_a_moment_after_the_others_leads_its_share_at_once():
    cluster = Cluster("abc", partitions=6)
    for name in "abc":
        cluster.kill(name)
    for name in "bc":
        cluster.start(name)
    cluster.until(lambda: all(cluster.leader(partition) for partition in range(6)))
    cluster.start("a")
    cluster.run(1)
    assert [cluster.leader(partition) for partition in range(6)] == list("abcabc")


def test_a_voter_that_stops_just_after_the_start_is_not_given_the_leadership_back():
    cluster = Cluster("abc")
    cluster.until(lambda: cluster.leader() == "a")
    cluster.run(0.1)
    cluster.submit("a", TransferLeaderships())
    cluster.run(2)
    assert cluster.leader() != "a"
    assert len(cluster["a"].saw(LeadershipEnded)) == 1


@pytest.mark.parametrize("pause_ms", range(0, 400, 7))
def test_early_votes_that_are_left_from_the_start_do_not_disturb_a_handover(pause_ms):
    cluster = Cluster("abc")
    old = cluster.leader()
    cluster.run(pause_ms / 1000)
    term = cluster.route().term
    cluster.submit(old, TransferLeaderships())
    cluster.run(1)
    assert cluster.leader() not in (old, None)
    assert cluster.route().term == term + 1


def test_peers_that_started_at_different_times_send_their_heartbeats_together():
    cluster = Cluster("abc", partitions=16)
    for name in "abc":
        cluster.kill(name)
        cluster.run(0.13)
        cluster.start(name)
    cluster.run(30)
    ticks = []
    for _ in range(100):
        cluster.sent.clear()
        cluster.run(0.02)
        ticks.append(any(isinstance(message, RaftMessages) for *_, message in cluster.sent))
    assert 4 <= sum(ticks) <= 8, "four bursts, each of which may straddle two slices"
