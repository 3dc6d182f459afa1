"""One step of one real `Replica` and its disk, as a function from values to values."""

from msgspec import Struct
from msgspec.structs import replace

from protocols.raft.events import SnapshotNeeded
from protocols.raft.messages import Append, InstallSnapshot, TimeoutNow, VoteRequest, VoteResponse
from protocols.raft.replica import Replica, Role
from protocols.raft.storage import Entry, HardState, Snapshot
from tests.verification.exhaustive.bounds import Act
from tests.verification.exhaustive.facts import Committed, Failed, Held, Led, Situation
from tests.verification.exhaustive.image import NOW, NoChance, freeze, thaw


class Packet(Struct, frozen=True):
    """A message on the network. A snapshot's rows are the entries that it stands for."""

    sender: bytes
    receiver: bytes
    message: object
    rows: tuple[Entry, ...] = ()


class Action(Struct, frozen=True):
    """An act at one replica."""

    receiver: bytes
    act: Act


class Disk(Struct, frozen=True):
    """`log` keeps compacted entries too: up to `applied` they stand for the state machine."""

    hard_state: HardState = HardState()
    log: tuple[Entry, ...] = ()
    compacted: int = 0
    applied: int = 0


class Host(Struct, frozen=True):
    """Everything at one peer. Each of `writes` is the disk as an unsynced write leaves it."""

    id: bytes
    has_rejoined: bool
    disk: Disk
    writes: tuple[Disk, ...]
    image: tuple
    role: Role
    commit_index: int

    @property
    def latest(self):
        return self.writes[-1] if self.writes else self.disk


class Store:
    """A `LogStore` that fails on every read outside the contract."""

    def __init__(self, disk):
        self.disk = disk

    def first_index(self):
        return self.disk.compacted + 1

    def last_index(self):
        return len(self.disk.log)

    def term(self, index):
        assert self.disk.compacted <= index <= len(self.disk.log)
        return self.disk.log[index - 1].term if index else 0

    def entries(self, low, high, max_bytes):
        assert self.disk.compacted < low < high <= len(self.disk.log) + 1
        return self.disk.log[low - 1 : high - 1]


def boot(bounds, replica_id, disk, has_rejoined=False):
    """Return a host that has just started from a disk."""
    rows = disk.log[: disk.applied]
    applied = Snapshot(len(rows), rows[-1].term, configurations(rows)[-1]) if rows else Snapshot()
    store = Store(disk)
    replica = Replica(replica_id, store, disk.hard_state, applied, bounds.settings, NoChance(), NOW)
    image = freeze(replica, Act.COMPACT in bounds.extras)
    return Host(replica_id, has_rejoined, disk, (), image, replica.role, replica.commit_index)


def step(bounds, host, cause):
    """Return the next host and what it sent or was seen to do, or None if out of bounds."""
    try:
        return _Step(bounds, host).run(cause)
    except Exception as error:  # noqa: BLE001  # It is reported as a violation, with its trace.
        return host, [Failed("no step raises", f"{host.id.decode()} raises {error!r}")]


def is_vote(item):
    """Whether this is a packet that asks for a vote or answers such a request."""
    return isinstance(item, Packet) and isinstance(item.message, (VoteRequest, VoteResponse))


def _has_entries(packet):
    return isinstance(packet.message, Append) and bool(packet.message.entries)


def configurations(log):
    return [entry.configuration for entry in log if entry.configuration is not None]


class _Step:
    def __init__(self, bounds, host):
        self.bounds, self.host = bounds, host
        self.store, self.writes = Store(host.disk), host.writes
        self.replica = thaw(host.image, self.store, bounds.settings)
        self.spares = {name for name, each in self.replica.followers.items() if each.is_spare}
        self.seen = []

    def run(self, cause):
        bounds, host, replica = self.bounds, self.host, self.replica
        if isinstance(cause, Packet):
            if isinstance(cause.message, InstallSnapshot):
                replica.receive_snapshot(NOW, cause.sender, cause.message)
            else:
                replica.receive(NOW, cause.sender, cause.message)
        elif cause.act is Act.CRASH:
            lost = [Situation.LOST_WRITE] if host.writes else []
            return boot(bounds, host.id, host.disk, host.has_rejoined), lost
        elif cause.act is Act.DELETE:
            if host.has_rejoined:
                return None
            new_id = dict(bounds.rejoins)[host.id.decode()].encode()
            return boot(bounds, new_id, Disk(), has_rejoined=True), [Situation.DELETED]
        else:
            self._act(cause.act)
        if replica.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            wanted = replica.term + (replica.role is Role.PRE_CANDIDATE)
            if host.id.decode() not in bounds.term(wanted).candidates:
                return None
        self._take_output(cause)
        if len(self.writes) > bounds.writes:
            return None
        image = freeze(replica, Act.COMPACT in bounds.extras)
        after = Host(
            host.id,
            host.has_rejoined,
            self.store.disk,
            self.writes,
            image,
            replica.role,
            replica.commit_index,
        )
        if after != host:
            self._observe_safety(after)
            self.seen += [each for each, holds in self._situations(after, cause) if holds]
        return after, self.seen

    def _act(self, act):
        bounds, replica, store = self.bounds, self.replica, self.store
        limits = bounds.term(replica.term)
        own = [entry for entry in self.host.latest.log if entry.term == replica.term]
        match act:
            case Act.TIME_OUT if (deadline := replica.deadline()) is not None:
                if Act.COMPACT not in bounds.extras:
                    for progress in replica.followers.values():
                        progress.is_active = False
                replica.wake(deadline)
            case Act.SYNC if self.writes:
                write, self.writes = self.writes[0], self.writes[1:]
                store.disk = replace(
                    write,
                    compacted=max(write.compacted, store.disk.compacted),
                    applied=max(write.applied, store.disk.applied),
                )
                replica.synced(NOW, 1)
            case Act.PROPOSE if sum(bool(entry.data) for entry in own) < limits.proposals:
                replica.propose(replica.id)
            case Act.CHANGE if replica.configuration in bounds.configurations[:-1]:
                if sum(not each.is_joint for each in configurations(own)) < limits.changes:
                    position = bounds.configurations.index(replica.configuration)
                    target = bounds.configurations[position + 1]
                    replica.change_configuration(target.voters, target.learners)
            case Act.HEARTBEAT:
                replica.heartbeat(NOW)
            case Act.APPLY if entries := replica.take_committed():
                rows = store.disk.log[: store.disk.applied] + tuple(entries)
                self.seen.append(Committed(store.disk.hard_state.term, rows, by_leader=False))
                store.disk = replace(store.disk, applied=len(rows))
                replica.applied(len(rows))
            case Act.COMPACT:
                store.disk = replace(store.disk, compacted=store.disk.applied)
            case Act.REPORT_SNAPSHOT | Act.FAIL_SNAPSHOT:
                index = replica.applied_index if act is Act.REPORT_SNAPSHOT else None
                for follower in replica.followers:
                    replica.report_snapshot(follower, index)
            case Act.UNREACHABLE:
                for follower in replica.followers:
                    replica.report_unreachable(follower)
            case Act.RELEASE_SPARES:
                replica.release_due_spares(NOW + bounds.settings.spare_delay_ns)
            case Act.TRANSFER if replica.transfer_target is not None:
                replica.transfer_leadership(NOW, replica.id)
            case Act.TRANSFER if candidates := bounds.term(replica.term + 1).candidates:
                replica.transfer_leadership(NOW, candidates[0].encode())

    def _take_output(self, cause):
        replica = self.replica
        output = replica.take_output()
        if (write := output.write) is not None:
            latest = self.host.latest
            log, installed = latest.log, 0
            if write.snapshot is not None:
                log, installed = cause.rows, write.snapshot.index
            if write.entries:
                assert write.entries[0].index <= len(log) + 1
                log = log[: write.entries[0].index - 1] + write.entries
            self.writes += (Disk(write.hard_state or latest.hard_state, log, installed, installed),)
        self.seen += [Packet(replica.id, *each) for each in output.messages]
        for event in output.events:
            if isinstance(event, SnapshotNeeded):
                message = InstallSnapshot(event.term, replica.applied_snapshot)
                rows = self.store.disk.log[: message.snapshot.index]
                self.seen.append(Packet(replica.id, event.follower, message, rows))
            else:
                detail = f"{replica.id.decode()} reports {event!r}"
                self.seen.append(Failed("no correct replica is accused", detail))

    def _observe_safety(self, after):
        before, term, seen = self.host, self.replica.term, self.seen
        old, log = before.latest.log, after.latest.log
        is_leader, was_leader = after.role is Role.LEADER, before.role is Role.LEADER
        assert len(log) == self.replica.last_index, "the writes do not add up to the log"
        if is_leader and not was_leader:
            seen.append(Led(after.id, term, log))
        if log != old:
            seen += [Held(log[:length]) for length in range(2, len(log) + 1)]
            if is_leader and log[: len(old)] != old:
                seen.append(Failed("raft-leader-append-only", "a leader overwrites its log"))
        if after.commit_index > before.commit_index or log != old:
            by_leader = was_leader and term == before.latest.hard_state.term
            lengths = range(1, after.commit_index + 1)
            seen += [Committed(term, log[:length], by_leader) for length in lengths]
            history = configurations(log[: after.commit_index])
            for name, _ in self.bounds.rejoins:
                listed = [name.encode() in each.members for each in history]
                if any(listed) and not listed[-1]:
                    seen.append(Action(name.encode(), Act.DELETE))

    def _situations(self, after, cause):
        before, replica, bounds = self.host, self.replica, self.bounds
        old, log = before.latest.log, after.latest.log
        message = cause.message if isinstance(cause, Packet) else None
        is_newcomer = after.has_rejoined or after.id not in bounds.configurations[0].members
        yield Situation.TWO_WRITES, len(after.writes) == 2
        for spare in self.spares & replica.followers.keys():
            progress = replica.followers[spare]
            yield Situation.SPARE_BYPASSED, progress.next_index <= after.commit_index
            sent = [each for each in self.seen if isinstance(each, Packet)]
            is_fed = any(each.receiver == spare and _has_entries(each) for each in sent)
            yield Situation.SPARE_RELEASED, is_fed
        if is_newcomer:
            vote = VoteResponse(replica.term, granted=True)
            sent = [each.message for each in self.seen if isinstance(each, Packet)]
            yield Situation.NEWCOMER_VOTED, vote in sent
        if log != old:
            lost = [entry for entry in old if entry not in log]
            yield Situation.OVERWRITTEN, lost
            yield Situation.CHANGE_UNDONE, configurations(lost)
        if after.disk.compacted > before.disk.compacted:
            yield Situation.SNAPSHOT_INSTALLED, cause.act is Act.SYNC
        if before.role is Role.LEADER:
            committed = log[before.commit_index : after.commit_index]
            yield Situation.DEPOSED, replica.term > before.latest.hard_state.term
            if committed and replica.term == before.latest.hard_state.term:
                yield Situation.PROPOSAL_COMMITTED, any(entry.data for entry in committed)
                yield Situation.INHERITED_COMMIT, committed[0].term < replica.term
                last = bounds.configurations[-1]
                yield Situation.CHANGE_COMMITTED, last in configurations(committed)
                yield Situation.LEADER_REMOVED, after.role is Role.FOLLOWER
        elif after.role is Role.LEADER:
            yield Situation.JOINT_ELECTION, replica.configuration.is_joint
            yield Situation.OUTSIDER_ELECTED, not replica.configuration.is_voter(after.id)
            yield Situation.NEWCOMER_ELECTED, is_newcomer
        elif after.role is Role.CANDIDATE:
            yield Situation.TRANSFERRED, isinstance(message, TimeoutNow)
        elif before.role is Role.CANDIDATE and isinstance(message, VoteResponse):
            yield Situation.GAVE_UP, replica.term == before.latest.hard_state.term
