"""Several `Partitions` machines on a network and disks that do what a test tells them."""

import heapq
import itertools
import random

from msgspec.structs import replace

from protocols.effects import Blame, Broadcast, Emit, Perform, Send
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.neighbours import NO_FORWARDING
from protocols.partitions.commands import Commit
from protocols.partitions.events import Committed, LeadershipEnded, LeadershipStarted
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.messages import KINDS
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.partitions import Partitions
from protocols.partitions.routes import peer_of
from protocols.partitions.storage.layout import read_founding, read_replicas
from protocols.partitions.storage.store import LAST_KEY, Change, Written
from protocols.signals import PROCESS_GONE, MemberDown, MemberUp, NeighboursChanged
from protocols.wire import BULK_LIMIT, Codec, encode
from simulations.world.store import SimulatedStore
from tests.support.protocols.gossip_mesh import HashKeyring
from tests.support.protocols.ring_overlay import RingOverlay

HOUR_NS = 3600 * SECOND_NS
CODEC = Codec(KINDS)
SMALL = {"log_entries": 8, "snapshot_chunk_bytes": 64}
"""Settings under which a few commits lead to compaction, and to snapshots of many chunks."""


def id_of(name):
    return name.encode().ljust(32, b".")


def name_of(peer_or_replica):
    return peer_of(peer_or_replica).rstrip(b".").decode()


class Peer:
    def __init__(self, name, host, zone):
        self.name, self.id, self.host, self.zone = name, id_of(name), host or name, zone
        self.store = SimulatedStore()
        self.machine = None
        self.boot = 0
        self.events = []
        self.writes = []
        self.leads = set()
        self.holds_writes = False
        self.labels = ()
        self.is_outbound_only = False
        self.slept_ns = 0
        self.sync_ms = 1

    def up(self):
        labels = (f"zone={self.zone}", *self.labels) if self.zone else self.labels
        member = MemberUp(self.id, self.name, f"tcp://{self.host}:1", 0, self.boot, (), labels)
        return replace(member, is_outbound_only=self.is_outbound_only)

    def saw(self, kind):
        return [event for event in self.events if isinstance(event, kind)]

    def rows(self, partition=0):
        (record,) = [
            each
            for each in read_replicas(self.store)
            if each.partition == partition and not each.is_retired
        ]
        found = self.store.scan(record.rows_space, b"", LAST_KEY, 10**6, 2**40)
        return {row.key: row.value for row in found}


class Cluster:
    """Peers are named by letters. `drops(sender, receiver, message)` decides what is lost."""

    def __init__(self, founders, partitions=1, replication=3, **parameters):
        self.parameters = PartitionParameters(**parameters)
        self.rng = random.Random(1)
        self.now = 0
        self.peers = {name: Peer(name, "", "") for name in founders}
        self.revoked = set()
        self.without_right = set()
        self.blames = []
        self.sent = []
        self.drops = lambda sender, receiver, message: False
        self.delay_ms = lambda sender, receiver: 1
        self._queue = []
        self._order = itertools.count()
        self._numbers = itertools.count(1)
        sites = [Site(peer.id, peer.host) for peer in self.peers.values()]
        for peer in self.peers.values():
            peer.store.apply(found(peer.id, sites, partitions, replication))
        for name in founders:
            self.start(name)
        self.until(lambda: all(self.leader(each) for each in range(partitions)))

    def __getitem__(self, name):
        return self.peers[name]

    def running(self):
        return [peer for peer in self.peers.values() if peer.machine is not None]

    def start(self, name, *first_commands, host="", zone=""):
        peer = self.peers.setdefault(name, Peer(name, host, zone))
        peer.store.open()
        peer.boot += 1
        rng = random.Random(self.rng.getrandbits(64))
        peer.machine = Partitions(
            HashKeyring(peer.id), self.parameters, peer.store, rng, self.revoked, self._has_right,
            self.overlay_of(peer),
        )  # fmt: skip
        peer.machine.restore((), self._clock(peer))
        for command in first_commands:
            self.submit(name, command)
        for other in self.running():
            self.submit(name, other.up())
            self.submit(other.name, peer.up())

    def overlay_of(self, peer):
        return NO_FORWARDING

    def announce(self, name, **attributes):
        """Change a peer's zone, labels or the like, and let all peers know."""
        vars(self[name]).update(attributes)
        for other in self.running():
            self.submit(other.name, self[name].up())

    def kill(self, name, reason=PROCESS_GONE):
        """Cut a peer's power. With a reason of None, gossip does not notice."""
        peer = self[name]
        peer.machine, peer.leads = None, set()
        peer.store.lose_power()
        for other in self.running() if reason else ():
            self.submit(other.name, MemberDown(peer.id, name, 0, reason))

    def isolate(self, name):
        self.drops = lambda sender, receiver, message: name in (sender, receiver)

    def heal(self):
        self.drops = lambda sender, receiver, message: False

    def release_writes(self, name):
        peer = self[name]
        peer.holds_writes = False
        self._finish_write(peer, peer.machine)

    def leader(self, partition=0):
        leaders = [peer for peer in self.running() if partition in peer.leads]
        newest = max(leaders, key=lambda peer: peer.machine.route(partition).term, default=None)
        return newest and newest.name

    def founding(self):
        return read_founding(self[self.leader()].store)

    def followers(self, partition=0):
        return sorted(set(self.voters(partition)) - {self.leader(partition)})

    def route(self, partition=0):
        self.until(lambda: self.leader(partition))
        return self[self.leader(partition)].machine.route(partition)

    def voters(self, partition=0):
        return "".join(sorted(map(name_of, self.route(partition).voters)))

    def learners(self, partition=0):
        return "".join(sorted(map(name_of, self.route(partition).learners)))

    def propose(self, name, rows, partition=0):
        number = next(self._numbers)
        changes = tuple(Change(key, value) for key, value in rows.items())
        self.submit(name, Commit(partition, number, changes))
        return number

    def acknowledgement(self, name, number, partition=0):
        reports = [each for each in self[name].saw(Committed) if each.partition == partition]
        return next((each for each in reports if each.number >= number), None)

    def commit(self, rows, partition=0):
        self.until(lambda: self.leader(partition))
        leader = self.leader(partition)
        number = self.propose(leader, rows, partition)
        self.until(lambda: self.acknowledgement(leader, number, partition))
        return self.acknowledgement(leader, number, partition)

    def fill(self, count):
        rows = {b"key %03d" % number: b"value %d" % number for number in range(count)}
        for key, value in rows.items():
            self.commit({key: value})
        return rows

    def submit(self, name, command):
        peer = self[name]
        self._carry_out(peer, peer.machine.submit(command, self._clock(peer)))

    def receive(self, name, sender, message):
        peer = self[name]
        if peer.machine is not None:
            decoded = CODEC.decode(encode(message), BULK_LIMIT)
            link = id_of(sender)
            self._carry_out(peer, peer.machine.receive(link, link, decoded, self._clock(peer)))

    def run(self, seconds):
        end = self.now + int(seconds * SECOND_NS)
        while self._step(end):
            pass
        self.now = end

    def until(self, condition, seconds=30):
        end = self.now + int(seconds * SECOND_NS)
        while not condition():
            assert self._step(end), "the condition did not come true in time"

    def _has_right(self, peer):
        return peer not in self.without_right

    def _clock(self, peer):
        return Now(self.now, self.now + peer.slept_ns)

    def _later(self, action, *arguments):
        ms = self.delay_ms(*arguments[1::-1]) if action == self.receive else arguments[0].sync_ms
        due = self.now + ms * MILLISECOND_NS
        heapq.heappush(self._queue, (due, next(self._order), action, arguments))

    def _step(self, end):
        dues = [(peer.machine.deadline(), peer.name) for peer in self.running()]
        due, name = min([each for each in dues if each[0] is not None], default=(end + 1, ""))
        if self._queue and self._queue[0][0] <= min(due, end):
            self.now, _, action, arguments = heapq.heappop(self._queue)
            action(*arguments)
        elif due <= end:
            self.now = max(self.now, due)
            self._carry_out(self[name], self[name].machine.wake(self._clock(self[name])))
        else:
            return False
        return True

    def _carry_out(self, peer, effects):
        peer.machine.check()
        for effect in effects:
            match effect:
                case Send(to, message):
                    self._send(peer, name_of(to), message, effect.in_order)
                case Broadcast(message):
                    for other in self.running():
                        if other is not peer:
                            self._send(peer, other.name, message)
                case Perform(write):
                    peer.writes.append(write)
                    peer.store.begin(write)
                    self._later(self._finish_write, peer, peer.machine)
                case Blame(who, offence):
                    self.blames.append((name_of(who), offence))
                case Emit(event):
                    peer.events.append(event)
                    if isinstance(event, LeadershipStarted):
                        peer.leads.add(event.partition)
                    elif isinstance(event, LeadershipEnded):
                        peer.leads.remove(event.partition)

    def _send(self, peer, receiver, message, in_order=False):
        self.sent.append((peer.name, receiver, message))
        if receiver in self.peers and not self.drops(peer.name, receiver, message):
            self._later(self.receive, receiver, peer.name, message)

    def _finish_write(self, peer, machine):
        if peer.machine is machine and not peer.holds_writes and peer.store.under_way:
            written = Written(peer.sync_ms * MILLISECOND_NS * peer.store.under_way.sync)
            for answer in [*peer.store.finish(), written]:
                self.submit(peer.name, answer)
            while peer.store.is_collecting:
                peer.store.collect()


class ForwardingCluster(Cluster):
    """A cluster in which each peer has two neighbours, by the order of the names."""

    def __init__(self, founders, **arguments):
        self.overlays = {}
        super().__init__(founders, **arguments)

    def overlay_of(self, peer):
        self.overlays[peer.name] = RingOverlay(peer.id, lambda: peer.machine.members_up)
        return self.overlays[peer.name]

    def start(self, name, *first_commands, **place):
        super().start(name, *first_commands, **place)
        neighbours = self.overlays[name].neighbours()
        self.submit(name, NeighboursChanged(neighbours))
        for other in map(name_of, neighbours):
            self.submit(other, NeighboursChanged((id_of(name),)))
