"""Replicas with disks and a network that a test drives step by step.

Ids are single letters, so `Cluster("abc")` founds a group of three. After every step the
cluster checks the five properties of the paper's figure 3 and that reads are linearizable.
It judges by the writes, applied entries and events that replicas hand out.
"""

import random
from collections import deque
from typing import NamedTuple

import msgspec

from protocols.raft.configuration import Configuration
from protocols.raft.events import EntriesLost, InvalidMessage, ReadConfirmed, SnapshotNeeded
from protocols.raft.messages import InstallSnapshot, RaftMessage
from protocols.raft.quorum import is_quorum
from protocols.raft.replica import Replica, Role
from protocols.raft.settings import RaftSettings
from protocols.raft.storage import Entry, HardState, Snapshot
from protocols.wire import encode

TIMEOUT = 1000
A, B, C, D, E, F, G = (letter.encode() for letter in "abcdefg")
DECODER = msgspec.msgpack.Decoder(RaftMessage)


def ids(letters):
    return tuple(letter.encode() for letter in letters)


def configuration(voters, learners="", outgoing=""):
    return Configuration(ids(voters), ids(learners), ids(outgoing))


class Disk:
    """A `LogStore` that fails on every read outside the contract.

    `log` keeps compacted entries too: up to `applied` they stand for the state machine.
    """

    def __init__(self, log=(), hard_state=None):
        self.log = list(log)
        self.hard_state = hard_state or HardState(self.log[-1].term if self.log else 0)
        self.compacted = self.applied = min(1, len(self.log))

    def first_index(self):
        return self.compacted + 1

    def last_index(self):
        return len(self.log)

    def term(self, index):
        assert self.compacted <= index <= len(self.log)
        return self.log[index - 1].term if index else 0

    def entries(self, low, high, max_bytes):
        assert self.compacted < low < high <= len(self.log) + 1
        return self.log[low - 1 : high - 1][: 1 + max_bytes // 16]

    def snapshot(self):
        rows = self.log[: self.applied]
        found = [entry.configuration for entry in rows if entry.configuration]
        return Snapshot(len(rows), rows[-1].term, found[-1]) if rows else Snapshot()


def rewrite(log, write, rows):
    if write.snapshot is not None:
        log[:] = rows
    if write.entries:
        assert write.entries[0].index <= len(log) + 1
        log[write.entries[0].index - 1 :] = write.entries


class Packet(NamedTuple):
    sender: bytes
    receiver: bytes
    message: object
    rows: tuple = ()


class Host:
    """One replica, its disk, and the writes that are on their way to the disk."""

    def __init__(self, replica_id, disk):
        self.id = replica_id
        self.disk = disk
        self.syncs = True
        """Whether `Cluster.settle` syncs this host's writes."""

    def start(self, settings, rng, now):
        disk = self.disk
        self.raft = Replica(self.id, disk, disk.hard_state, disk.snapshot(), settings, rng, now)
        self.log = list(disk.log)
        self.writes = deque()
        self.persisted = self.reported = 0
        self.staged_rows = ()
        self.batch = []
        self.reads = []
        self.events = []

    def persist(self):
        """Make the oldest write durable, without telling the replica yet."""
        write, rows = self.writes.popleft()
        assert write.number == self.persisted + 1
        self.persisted = write.number
        self.disk.hard_state = write.hard_state or self.disk.hard_state
        rewrite(self.disk.log, write, rows)
        if write.snapshot is not None:
            self.disk.compacted = self.disk.applied = write.snapshot.index
            assert self.disk.snapshot() == write.snapshot
            self.batch = []

    def terms(self):
        return [entry.term for entry in self.disk.log]


class Cluster:
    def __init__(self, voters="abc", learners="", *, logs=None, seed=0, **settings):
        """`logs` gives some founders the terms of the entries after the founding one."""
        self.settings = RaftSettings(election_timeout_ns=TIMEOUT, **settings)
        self.rng = random.Random(seed)
        self.now = 0
        self.hosts = {}
        self.network = []
        self.delivered = []
        self.isolated = set()
        self.expects_faults = False
        self.leaders = {}
        self.seen_entries = {}
        founding = Entry(1, 1, b"", configuration(voters, learners))
        self.committed = [(founding, 1)]
        self.reads_served = 0
        for member in founding.configuration.members:
            terms = (logs or {}).get(member, ())
            self.add(member, [founding, *(Entry(*each) for each in enumerate(terms, 2))])

    def __getitem__(self, replica_id):
        return self.hosts[replica_id].raft

    def add(self, replica_id, log=()):
        self.hosts[replica_id] = Host(replica_id, Disk(log))
        self.restart(replica_id)

    def restart(self, replica_id):
        """Crash a host, which loses the writes that are not durable, and start it again."""
        self.hosts[replica_id].start(self.settings, self.rng, self.now)

    # Single steps

    def flush(self, replica_id):
        """Take a replica's output, and return the messages that it sent."""
        host = self.hosts[replica_id]
        had_output = host.raft.has_output
        output = host.raft.take_output()
        assert had_output or not (output.messages or output.write or output.events)
        if output.write is not None:
            self._check_write(host, output.write)
            host.writes.append((output.write, host.staged_rows))
        self._check_leader(host)
        self._check_commit(host)
        for receiver, message in output.messages:
            self.network.append(Packet(replica_id, receiver, DECODER.decode(encode(message))))
        for event in output.events:
            self._handle(host, event)
        return [message for _, message in output.messages]

    def sync(self, replica_id, count=None):
        """Sync a host's oldest writes, or all of them, and return the messages released."""
        host = self.hosts[replica_id]
        self.flush(replica_id)
        for _ in range(len(host.writes) if count is None else count):
            host.persist()
        host.reported = host.persisted
        host.raft.synced(self.now, host.persisted)
        return self.flush(replica_id)

    def apply(self, replica_id, count=None):
        """Apply the first entries of the current batch, or all of it."""
        host = self.hosts[replica_id]
        host.batch += host.raft.take_committed()
        for entry in host.batch[:count]:
            assert entry.index == host.disk.applied + 1
            assert entry == self.committed[entry.index - 1][0], "raft-state-machine-safety"
            assert entry == host.disk.log[entry.index - 1]
            host.disk.applied = entry.index
            host.raft.applied(entry.index)
            assert host.raft.applied_snapshot == host.disk.snapshot()
        del host.batch[:count]

    def compact(self, replica_id):
        disk = self.hosts[replica_id].disk
        disk.compacted = disk.applied

    def read(self, replica_id):
        read_round = self[replica_id].read_index()
        if isinstance(read_round, int):
            self.hosts[replica_id].reads.append((read_round, len(self.committed)))
        return read_round

    def snapshot_packet(self, sender, receiver):
        raft = self[sender]
        message = InstallSnapshot(raft.term, raft.applied_snapshot)
        rows = tuple(self.hosts[sender].log[: message.snapshot.index])
        return Packet(sender, receiver, message, rows)

    def take(self, sender=None, receiver=None, kind=object):
        """Remove the matching packets from the network, and return them."""
        for replica_id in self.hosts:
            self.flush(replica_id)
        taken, kept = [], []
        for packet in self.network:
            matches = sender in (None, packet.sender) and receiver in (None, packet.receiver)
            (taken if matches and isinstance(packet.message, kind) else kept).append(packet)
        self.network = kept
        return taken

    def hand_in(self, packet, *, lost=False):
        """Deliver or lose one packet. The sender of a snapshot is told the outcome."""
        sender, receiver, message, rows = packet
        lost = lost or receiver not in self.hosts or bool({sender, receiver} & self.isolated)
        if not lost:
            self.delivered.append(packet)
            if not isinstance(message, InstallSnapshot):
                self[receiver].receive(self.now, sender, message)
            elif self[receiver].receive_snapshot(self.now, sender, message):
                self.hosts[receiver].staged_rows = rows
        if isinstance(message, InstallSnapshot) and sender in self.hosts:
            self[sender].report_snapshot(receiver, None if lost else message.snapshot.index)

    def deliver(self, sender=None, receiver=None, kind=object):
        for packet in self.take(sender, receiver, kind):
            self.hand_in(packet)

    # Many steps

    def settle(self, hold=()):
        """Sync, apply and deliver until nothing is left but messages of the kinds in `hold`."""
        for _ in range(500):
            for host in self.hosts.values():
                self.flush(host.id)
                while host.syncs and (host.writes or host.reported < host.persisted):
                    self.sync(host.id)
                while host.batch or host.raft.has_committed:
                    self.apply(host.id)
            packets = [each for each in self.network if not isinstance(each.message, hold)]
            self.network = [each for each in self.network if isinstance(each.message, hold)]
            if not packets:
                return
            for packet in packets:
                self.hand_in(packet)
        raise AssertionError("the replicas keep sending messages")

    def isolate(self, letters=""):
        """Cut these replicas off from all others, and reconnect the rest."""
        self.isolated = set(ids(letters))

    def campaign(self, replica_id):
        """Let every lease end, and let one replica campaign."""
        self.now += TIMEOUT
        self[replica_id].campaign(self.now)

    def elect(self, replica_id):
        self.campaign(replica_id)
        self.settle()
        assert self[replica_id].role is Role.LEADER
        return self[replica_id]

    def beat(self, replica_id, hold=()):
        self[replica_id].heartbeat(self.now)
        self.settle(hold)

    def run(self, duration):
        """Let time pass, with all timers and heartbeats."""
        for _ in range(duration * 4 // TIMEOUT):
            self.now += TIMEOUT // 4
            for host in self.hosts.values():
                if (deadline := host.raft.deadline()) is not None and deadline <= self.now:
                    host.raft.wake(self.now)
                host.raft.heartbeat(self.now)
            self.settle()

    def received(self, receiver, kind):
        """Return the messages of one kind that have been delivered to a replica."""
        return [
            packet.message
            for packet in self.delivered
            if packet.receiver == receiver and isinstance(packet.message, kind)
        ]

    def events(self, replica_id, kind):
        self.flush(replica_id)
        return [event for event in self.hosts[replica_id].events if isinstance(event, kind)]

    # Checks

    def _handle(self, host, event):
        host.events.append(event)
        match event:
            case SnapshotNeeded() if host.raft.role is Role.LEADER:
                self.network.append(self.snapshot_packet(host.id, event.follower))
            case ReadConfirmed():
                served = [least for each, least in host.reads if each <= event.read_round]
                assert all(least <= event.index for least in served), "raft-linearizable-reads"
                assert event.index <= len(self.committed)
                self.reads_served += len(served)
                del host.reads[: len(served)]
            case InvalidMessage() | EntriesLost():
                assert self.expects_faults, f"a correct replica is accused: {event}"

    def _check_write(self, host, write):
        if host.raft.role is Role.LEADER:
            assert write.snapshot is None, "raft-leader-append-only"
            assert write.entries[0].index == len(host.log) + 1, "raft-leader-append-only"
        rewrite(host.log, write, host.staged_rows)
        for entry in write.entries:
            # By induction, equal entries with equal predecessors make equal prefixes.
            found = (entry, host.log[entry.index - 2].term if entry.index > 1 else 0)
            known = self.seen_entries.setdefault((entry.index, entry.term), found)
            assert known == found, "raft-log-matching"

    def _check_leader(self, host):
        raft = host.raft
        if raft.role is not Role.LEADER:
            return
        assert self.leaders.setdefault(raft.term, host.id) == host.id, "raft-election-safety"
        # Log matching extends this from the last such entry to all before it.
        entry = next(entry for entry, term in reversed(self.committed) if term <= raft.term)
        assert host.log[entry.index - 1 : entry.index] == [entry], "raft-leader-completeness"

    def _check_commit(self, host):
        index = host.raft.commit_index
        if shared := min(index, len(self.committed)):
            assert host.log[shared - 1] == self.committed[shared - 1][0], (
                "raft-state-machine-safety"
            )
        if index > shared and host.raft.role is Role.LEADER:
            last = host.log[index - 1 : index]
            disks = [id_ for id_, h in self.hosts.items() if h.disk.log[index - 1 : index] == last]
            assert is_quorum(host.raft.configuration, disks) or is_quorum(
                host.raft.committed_configuration, disks
            ), "an entry is committed before a quorum has it on disk"
        self.committed += [(entry, host.raft.term) for entry in host.log[shared:index]]
