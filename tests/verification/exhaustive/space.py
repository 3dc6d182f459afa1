"""The states and steps of one search as integers, with every step of a host computed once.

A host's state is a number. Every message, action and fact is one bit, and the **history** of
a run is the integer with the bits of all that it has produced. Bits are never cleared: a message
that was sent can arrive at any later time, any number of times, or never. That covers every
order of delivery, every loss and every duplicate.
"""

from collections import defaultdict, deque
from typing import NamedTuple

from msgspec import Struct

from protocols.raft.messages import AppendAccepted, VoteResponse
from protocols.raft.replica import Role
from protocols.raft.storage import Entry, HardState
from tests.verification.exhaustive.bounds import Act
from tests.verification.exhaustive.facts import Committed, Failed, Held, Led, find_clash
from tests.verification.exhaustive.host import Action, Disk, Packet, boot, is_vote, step

ALWAYS = (Act.TIME_OUT, Act.SYNC, Act.CRASH, Act.PROPOSE, Act.CHANGE, Act.REPORT_SNAPSHOT)


class Durable(NamedTuple):
    """What a host has on disk, without how far it has applied or compacted."""

    id: bytes
    has_rejoined: bool
    hard_state: HardState
    log: tuple[Entry, ...]


class Promise(Struct, frozen=True):
    """The sender has given its vote (index 0) or acknowledged an entry."""

    sender: bytes
    receiver: bytes
    term: int
    index: int


class Violation(NamedTuple):
    """A broken property, and the bits of the facts that break it."""

    rule: str
    detail: str
    bits: int


def each_bit(bits):
    while bits:
        lowest = bits & -bits
        yield lowest
        bits ^= lowest


class Space:
    """Numbers what a search meets.

    Attributes:
        hosts, durables: the values behind the numbers.
        durable_of: for each host, the number of its `Durable`.
        inputs: for each replica id, the bits of its messages and actions.
        decisions: the bits of the elections, entries and commits of leaders.
        promises: for a replica id and a term, the bits of the promises that it could still use.
        telling: the bits of all decisions and promises, which tell groups of states apart.
        start: the hosts and the history after the opening.
    """

    def __init__(self, bounds):
        self.bounds = bounds
        self.hosts, self.durables, self.durable_of = [], [], []
        self.inputs, self.promises = defaultdict(int), defaultdict(int)
        self.decisions = self.telling = self.steps = 0
        self._items, self._bits, self._host_numbers, self._durable_numbers = [], {}, {}, {}
        self._tried, self._edges = [], []
        self._facts, self._violations, self._suspects, self._verdicts = [], [], 0, {}
        self.start = self._found()
        for move in bounds.opening:
            self.start = self._play(move, *self.start)

    def item(self, bit):
        return self._items[bit.bit_length() - 1]

    def bit(self, item):
        bit = self._bits.get(item)
        if bit is None:
            bit = self._bits[item] = 1 << len(self._items)
            self._items.append(item)
            self._classify(item, bit)
        return bit

    def edges(self, host, inputs):
        """Return a host's steps, including all those that its `inputs` cause.

        They map (next host, bits produced, is a milestone) to the bits of the inputs that
        have this effect. A **milestone** changes a `Durable`, or extends a leader's log.
        """
        edges = self._edges[host]
        if untried := inputs & ~self._tried[host]:
            self._tried[host] |= untried
            for bit in each_bit(untried):
                if (edge := self._step(host, self.item(bit))) is not None:
                    edges[edge] = edges.get(edge, 0) | bit
        return edges

    def violations(self, history):
        suspects = history & self._suspects
        if suspects not in self._verdicts:
            found = [each for each in self._violations if each.bits & suspects == each.bits]
            self._verdicts[suspects] = found
        return self._verdicts[suspects]

    def _classify(self, item, bit):
        match item:
            case Packet() | Action():
                self.inputs[item.receiver] |= bit
            case Promise():
                self.telling |= bit
                for term in range(item.term + 1):
                    self.promises[item.receiver, term] |= bit
            case Failed():
                self._violations.append(Violation(item.rule, item.detail, bit))
                self._suspects |= bit
            case Led() | Held() | Committed():
                if not isinstance(item, Committed) or item.by_leader:
                    self.decisions |= bit
                    self.telling |= bit
                for other, other_bit in self._facts:
                    if (clash := find_clash(other, item)) is not None:
                        self._violations.append(Violation(*clash, bit | other_bit))
                        self._suspects |= bit | other_bit
                self._facts.append((item, bit))

    def _number(self, host):
        number = self._host_numbers.setdefault(host, len(self.hosts))
        if number == len(self.hosts):
            durable = Durable(host.id, host.has_rejoined, host.disk.hard_state, host.disk.log)
            if durable not in self._durable_numbers:
                self._durable_numbers[durable] = len(self.durables)
                self.durables.append(durable)
            self.hosts.append(host)
            self.durable_of.append(self._durable_numbers[durable])
            self._tried.append(0)
            self._edges.append({})
        return number

    def _step(self, number, cause):
        self.steps += 1
        host = self.hosts[number]
        if (outcome := step(self.bounds, host, cause)) is None:
            return None
        after, seen = outcome
        produced = 0
        for item in seen:
            produced |= self.bit(item)
            for index in _promised(item):
                produced |= self.bit(Promise(item.sender, item.receiver, item.message.term, index))
        if after == host:
            return (number, produced, False) if produced else None
        next_number = self._number(after)
        is_milestone = self.durable_of[next_number] != self.durable_of[number] or (
            after.role is Role.LEADER and after.latest.log != host.latest.log
        )
        return next_number, produced, is_milestone

    def _found(self):
        bounds = self.bounds
        first = bounds.configurations[0]
        founder = Disk(HardState(1), (Entry(1, 1, b"", first),), compacted=1, applied=1)
        later = {new.encode() for old, new in bounds.rejoins if new != old}
        ids = {member for each in bounds.configurations for member in each.members} | later
        history = 0
        for replica in sorted(ids):
            for act in (*ALWAYS, *bounds.extras):
                history |= self.bit(Action(replica, act))
        hosts = [
            boot(bounds, replica, founder if replica in first.members else Disk())
            for replica in sorted(ids - later)
        ]
        return tuple(map(self._number, hosts)), history

    def _play(self, move, hosts, history):
        hosts, among = list(hosts), move.among.encode()
        queue = deque([Action(move.replica.encode(), move.act)])
        while queue:
            cause = queue.popleft()
            peer = [self.hosts[host].id for host in hosts].index(cause.receiver)
            edge = self._step(hosts[peer], cause)
            hosts[peer], produced, _ = edge or (hosts[peer], 0, False)
            history |= produced
            if self.hosts[hosts[peer]].writes:
                queue.appendleft(Action(cause.receiver, Act.SYNC))
            for item in map(self.item, each_bit(produced)):
                is_wanted = is_vote(item) if move.votes_only else isinstance(item, Packet)
                if is_wanted and item.receiver in among:
                    queue.append(item)
        return tuple(hosts), history


def _promised(item):
    if isinstance(item, Packet):
        match item.message:
            case VoteResponse(granted=True, pre_vote=False):
                return (0,)
            case AppendAccepted(index=index):
                return range(1, index + 1)
    return ()
