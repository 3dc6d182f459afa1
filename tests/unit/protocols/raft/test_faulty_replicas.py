"""Impossible messages and lost entries are reported to the host, and never raise."""

import pytest

from protocols.raft.configuration import Configuration
from protocols.raft.events import EntriesLost, InvalidMessage
from protocols.raft.messages import (
    Append,
    AppendAccepted,
    AppendRejected,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from protocols.raft.storage import Entry, Snapshot
from protocols.wire import encode
from tests.support.protocols.raft_cluster import DECODER, TIMEOUT, A, B, C, Cluster, configuration

MEMBERS = configuration("abc")


def receive(raft, now, sender, message):
    if isinstance(message, InstallSnapshot):
        return raft.receive_snapshot(now, sender, message)
    return raft.receive(now, sender, message)


@pytest.mark.parametrize(
    ("sender", "receiver", "message", "reason"),
    [
        (B, B, Heartbeat(3, 0, 0), "own id"),
        (A, B, Heartbeat(0, 0, 0), "below 1"),
        (C, B, Heartbeat(2, 0, 0), "another leader"),
        (C, A, TimeoutNow(2), "another leader"),
        (C, B, Append(3, 2, 4, (), 0, 0), "previous entry is impossible"),
        (C, B, Append(3, 2, 0, (), 0, 0), "previous entry is impossible"),
        (C, B, Append(3, 2, 2, (), 0, 3), "match index"),
        (C, B, Append(3, 2, 2, (Entry(4, 3),), 0, 0), "not consecutive"),
        (C, B, Append(3, 2, 2, (Entry(3, 1),), 0, 0), "out of order"),
        (C, B, Append(3, 2, 2, (Entry(3, 4),), 0, 0), "out of order"),
        (C, B, Append(3, 2, 2, (Entry(3, 3, b"", Configuration()),), 0, 0), "configuration"),
        (C, B, Append(3, 2, 2, (Entry(3, 3, b"", configuration("aa")),), 0, 0), "configuration"),
        (C, B, Append(3, 2, 3, (), 0, 0), "committed entry"),
        (C, B, Append(3, 7, 1, (), 0, 0), "committed entry"),
        (C, B, VoteRequest(3, 5, 3), "last entry"),
        (C, B, InstallSnapshot(3, Snapshot(9, 4, MEMBERS)), "impossible entry"),
        (C, B, InstallSnapshot(3, Snapshot(9, 3)), "configuration"),
        (C, B, InstallSnapshot(3, Snapshot(9, 1, MEMBERS)), "committed entry"),
        (B, A, AppendAccepted(2, 3), "does not have"),
        (B, A, AppendRejected(2, 3, 2, 2, 0), "does not have"),
        (B, A, AppendRejected(2, 2, 2, 2, 0), "beyond the rejected"),
        (B, A, AppendRejected(2, 2, 1, 3, 0), "impossible entry"),
        (B, A, HeartbeatResponse(2, 1), "has not begun"),
    ],
)
def test_an_impossible_message_is_reported_and_changes_nothing(sender, receiver, message, reason):
    cluster = Cluster()
    cluster.elect(A)
    raft = cluster[receiver]
    assert not receive(raft, cluster.now, sender, message)
    output = raft.take_output()
    [event] = output.events
    assert event == InvalidMessage(sender, event.reason)
    assert reason in event.reason
    assert (output.messages, output.write, raft.term, raft.leader) == ([], None, 2, A)


def rolled_back():
    """Return a cluster in which B has acknowledged entry 3 and then lost it."""
    cluster = Cluster()
    cluster.elect(A).propose(b"x")
    cluster.settle()
    disk = cluster.hosts[B].disk
    disk.log.pop()
    disk.applied = 2
    cluster.restart(B)
    cluster.expects_faults = True
    return cluster


def test_a_follower_notices_lost_entries_by_a_heartbeat():
    cluster = rolled_back()
    cluster.beat(A)
    assert (cluster.events(B, EntriesLost), cluster[B].commit_index) == ([EntriesLost(B, 3)], 2)


def test_both_sides_notice_lost_entries_by_an_append_and_do_not_retry_in_a_loop():
    cluster = rolled_back()
    cluster[A].propose(b"y")
    cluster.settle()
    assert {*cluster.events(A, EntriesLost)} == {EntriesLost(B, 3)}
    assert {*cluster.events(B, EntriesLost)} == {EntriesLost(B, 3)}
    assert cluster[A].followers[B].match_index == 3


def random_message(rng, raft):
    """Return a message whose numbers are near the replica's own, so that many pass the checks."""

    def term():
        return max(0, raft.term + rng.choice([-2, -1, 0, 0, 0, 0, 1]))

    def index():
        near = rng.choice([raft.last_index, raft.commit_index]) + rng.randint(-1, 1)
        return rng.choice([max(0, near)] * 8 + [0, 2**62])

    def flag():
        return rng.random() < 0.6

    def members():
        return configuration(*(rng.choice(["", "a", "b", "abc", "d"]) for _ in range(3)))

    previous = index()
    entries = [Entry(previous + n, term(), b"", rng.choice([None, members()])) for n in (1, 2)]
    return rng.choice(
        [
            VoteRequest(term(), index(), term(), flag(), flag()),
            VoteResponse(term(), flag(), flag()),
            VoteResponse(raft.term, True),
            Append(term(), previous, term(), tuple(entries[: rng.randrange(3)]), index(), 0),
            AppendAccepted(term(), index()),
            AppendRejected(term(), index(), index(), term(), index()),
            Heartbeat(term(), index(), index()),
            HeartbeatResponse(term(), rng.randrange(3)),
            TimeoutNow(term()),
            InstallSnapshot(term(), Snapshot(min(index(), 99), term(), members())),
        ]
    )


def test_no_sequence_of_messages_makes_a_replica_raise_or_send_what_cannot_be_decoded(rng):
    for _ in range(40):
        cluster = Cluster(logs={A: [1, 2, 2]})
        raft, host = cluster.elect(A), cluster.hosts[A]
        raft.propose(b"x")
        for _ in range(60):
            message = random_message(rng, raft)
            if receive(raft, cluster.now, rng.choice([B, C, b"d"]), message):
                last = message.snapshot
                host.staged_rows = [Entry(1, last.term, b"", last.configuration)] * last.index
            cluster.now += rng.choice([0] * 9 + [TIMEOUT])
            raft.heartbeat(cluster.now)
            raft.wake(cluster.now)
            output = raft.take_output()
            for _, sent in output.messages:
                assert DECODER.decode(encode(sent)) == sent
            if output.write is not None:
                host.writes.append((output.write, host.staged_rows))
            while host.writes and rng.random() < 0.6:
                host.persist()
                raft.synced(cluster.now, host.persisted)
