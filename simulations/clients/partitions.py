"""Clients that use the leaders of partitions as the task layer does.

A client lives in its leader's process. It reads rows, derives changes from them, and has several
commits in flight. It tells `models/partition_history.py` of everything that it does and sees.

Invariants:
    checksums-agree: the checksums in a comparison are equal, and are those of the rows that the
        leader had confirmed when it began, or of a commit that was under way then.
    only-leaders-commit: a peer that refuses to read a partition's rows also refuses its commits.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Annotated, Literal

import msgspec

from protocols.errors import Refused
from protocols.partitions.commands import Commit, CompareReplicas
from protocols.partitions.events import (
    Committed,
    LeadershipEnded,
    LeadershipStarted,
    ReplicasCompared,
)
from protocols.partitions.parameters import PARTITIONS_LIMIT
from protocols.partitions.storage.leader_rows import LeaderRows
from protocols.partitions.storage.store import KEY_LIMIT, LAST_KEY, Row
from simulations.models.partition_history import HEAD_KEY, History, Session, Version
from simulations.schedule import Share
from simulations.world.observations import PeerStopped
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

KEYS = (
    b"",
    *(bytes([letter]) + end for letter in b"aekqwz" for end in (b"", b"\0", b"1", b"\xff")),
)
"""Few enough that commits meet. Some are direct neighbours, to test where scans go on."""
LARGE_BYTES = (2_000, 20_000, 70_000)
"""The last of these travels in several frames."""
BURST_LIMIT = 5
BURST_GAPS_NS = (0, 0, 300_000, 5_000_000)
BUSY_PARTITIONS = 3
"""Half of the load goes to this many partitions, so that their logs are compacted."""

Changes = dict[bytes, bytes | None]


class PartitionLoad(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """How the partitions are founded, and what their clients do.

    Attributes:
        founders: The first this many peers found them, and the others join. With 0, all peers
            that are not spares found them.
        zones: The peers are in this many zones, in turn.
        bursts: How often a client makes one to five commits in quick succession.
        large: The share of values that have kilobytes.
        ambushes: The share of sudden faults that wait for a delicate moment; see `ambushes.py`.
        fixed_membership: The faults only stop and restart peers, so no replica may move.
    """

    count: Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_LIMIT)] = 1
    replication: Literal[3, 5] = 3
    founders: Annotated[int, msgspec.Meta(ge=0)] = 0
    zones: Annotated[int, msgspec.Meta(ge=0)] = 0
    bursts: Annotated[int, msgspec.Meta(ge=0)] = 100
    large: Share = 0.01
    ambushes: Share = 0.6
    fixed_membership: bool = False


class PartitionClients:
    """One client for each leadership.

    Attributes:
        sessions: The leaderships that have started and not ended, by peer and partition.
        confirmed: The number of the last write that each partition has acknowledged.
        compared: The replicas that took part in the last comparison of each partition.
        number: The number of the last commit.
    """

    hears = (LeadershipStarted, LeadershipEnded, Committed, ReplicasCompared, PeerStopped)

    def __init__(self, load: PartitionLoad, history: History, rng: random.Random) -> None:
        self._load = load
        self._history = history
        self._rng = rng
        self.sessions: dict[tuple[SimulatedPeer, int], Session] = {}
        self._comparing: dict[Session, list[Version]] = {}
        self.confirmed: dict[int, int] = {}
        self.compared: dict[int, list[bytes]] = {}
        self.number = 0

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the load."""
        for _ in range(self._load.bursts):
            world.after(self._rng.randrange(duration_ns), partial(self._burst, world))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow leaderships, and take the answers to commits and comparisons."""
        match event:
            case LeadershipStarted(partition, generation, term):
                world.coverage["a leadership starts"] += 1
                session = self._history.start(peer.name, partition, generation, term)
                self.sessions[peer, partition] = session
                self._plan(world, 0, peer, session, self._read_all)
                if not world.is_at_peace and self._rng.random() < 0.5:
                    self._plan(world, 0, peer, session, self._update)
            case LeadershipEnded(partition, proposed):
                session = self.sessions.pop((peer, partition))
                self._history.end(session, proposed)
                for operation in session.pending:
                    outcome = "is void" if operation.number > proposed else "has an unknown outcome"
                    world.coverage[f"a commit {outcome}"] += operation.is_write
            case Committed(partition, number, copies):
                session = self.sessions[peer, partition]
                for operation in self._history.committed(session, number, copies):
                    if operation.is_write:
                        world.coverage["a commit is acknowledged"] += 1
                        self.confirmed[partition] = operation.number
                    else:
                        world.coverage["a read is confirmed"] += 1
                self._read_at_deposed(world, session)
            case ReplicasCompared():
                self._check_checksums(world, self.sessions[peer, event.partition], event)
            case PeerStopped():
                self.sessions = {key: each for key, each in self.sessions.items() if key[0] != peer}

    def finish(self, world: World) -> None:
        """Do nothing, because the history is checked as it is made."""

    def write_at_leaders(self, world: World, partition: int) -> None:
        """Have every peer that believes that it leads a partition make one small commit."""
        self._at_leaders(world, partition, self._update)

    def compare_at_leaders(self, world: World, partition: int) -> None:
        """Have every peer that believes that it leads a partition compare its replicas."""
        self._at_leaders(world, partition, self._compare)

    # When and where a client acts.

    def _at_leaders(self, world: World, partition: int, action: "Action") -> None:
        for (peer, led), session in self.sessions.items():
            if led == partition:
                self._plan(world, 0, peer, session, action)

    def _read_at_deposed(self, world: World, successor: Session) -> None:
        """Read at the leaders of earlier terms, whose rows may have become stale just now."""
        for (peer, led), session in self.sessions.items():
            if led == successor.partition and session.term < successor.term and peer.is_running:
                world.coverage["a deposed leader reads"] += 1
                self._plan(world, 0, peer, session, self._read)

    def _burst(self, world: World) -> None:
        rng, count = self._rng, self._load.count
        partition = rng.randrange(rng.choice((count, min(count, BUSY_PARTITIONS))))
        if rng.random() < 0.1:
            self._misdirect(world, rng.choice(world.peers), partition)
        actions = (
            *(self._update, self._update, self._update, self._create, self._create),
            *(self._delete, self._clear_range, self._read, self._read, self._read_all),
        )
        # A deposed leader has a client too, until it learns that it was deposed.
        for (peer, led), session in self.sessions.items():
            delay_ns = 0
            for _ in range(rng.randint(1, BURST_LIMIT) if led == partition else 0):
                is_rare = rng.random() < 0.06
                action = rng.choice((self._compare, self._overreach) if is_rare else actions)
                self._plan(world, delay_ns, peer, session, action)
                delay_ns += rng.choice(BURST_GAPS_NS)

    def _plan(
        self, world: World, delay_ns: int, peer: SimulatedPeer, session: Session, action: "Action"
    ) -> None:
        world.at(world.now + delay_ns, self._act, world, peer, session, action)

    def _act(self, world: World, peer: SimulatedPeer, session: Session, action: "Action") -> None:
        if self.sessions.get((peer, session.partition)) is not session:
            return
        if not peer.is_running:
            self._plan(world, peer.paused_until - world.now, peer, session, action)
            return
        rows = _rows(peer, session.partition)
        if rows is not None:
            self._history.read_head(session, rows.get(HEAD_KEY))
            action(Access(world, peer, session, rows))

    # What a client does.

    def _update(self, access: "Access") -> None:
        """Read several rows, and write values that depend on them."""
        keys = self._rng.sample(KEYS, self._rng.randint(1, 4))
        self._commit(access, {key: self._value(access, self._get(access, key)) for key in keys})

    def _create(self, access: "Access") -> None:
        """Create a row if it is absent, or else confirm that it is there."""
        key = self._rng.choice(KEYS)
        is_absent = self._get(access, key) is None
        self._commit(access, {key: self._value(access, None)} if is_absent else {})

    def _delete(self, access: "Access") -> None:
        """Move one row's value to another key."""
        source, target = self._rng.sample(KEYS, 2)
        self._commit(access, {source: None, target: self._get(access, source)})

    def _clear_range(self, access: "Access") -> None:
        start, end = sorted(self._rng.sample(KEYS, 2))
        found = self._scan(access, start, end, self._rng.randint(1, 4))
        self._commit(access, {row.key: None for row in found if row.key != HEAD_KEY})

    def _read(self, access: "Access") -> None:
        self._get(access, self._rng.choice(KEYS))
        self._commit(access, {})

    def _read_all(self, access: "Access") -> None:
        start, page = b"", self._rng.choice((3, 10, 100))
        while found := self._scan(access, start, LAST_KEY, page):
            start = found[-1].key + b"\0"
        self._commit(access, {})

    def _overreach(self, access: "Access") -> None:
        """Make a commit of which one change is over a limit."""
        self._commit(access, {self._rng.choice(KEYS): b"refused", b"k" * (KEY_LIMIT + 1): b""})

    def _compare(self, access: "Access") -> None:
        session = access.session
        if session not in self._comparing:
            self._comparing[session] = session.unconfirmed()
            if access.peer.submit(CompareReplicas(session.partition)) is not None:
                del self._comparing[session]

    def _misdirect(self, world: World, peer: SimulatedPeer, partition: int) -> None:
        if peer.is_running and _rows(peer, partition) is None:
            self.number += 1
            changes = self._history.misdirect(partition, self.number)
            refusal = peer.submit(Commit(partition, self.number, changes))
            if refusal is None:
                raise Violation(f"only-leaders-commit: {peer.name} takes a commit")
            world.coverage[f"a commit is refused: {refusal.kind}"] += 1

    def _get(self, access: "Access", key: bytes) -> bytes | None:
        value = access.rows.get(key)
        found = [] if value is None else [Row(key, value)]
        self._history.read_rows(access.session, key, key + b"\0", 1, found)
        return value

    def _scan(self, access: "Access", start: bytes, end: bytes, max_rows: int) -> list[Row]:
        found = access.rows.scan(start, end, max_rows, max_bytes=2**31)
        self._history.read_rows(access.session, start, end, max_rows, found)
        return found

    def _value(self, access: "Access", previous: bytes | None) -> bytes:
        value = b"%d:%s" % (self.number + 1, (previous or b"")[:12])
        chance = self._rng.random()
        if chance < self._load.large:
            access.world.coverage["a commit has a large value"] += 1
            return value.ljust(self._rng.choice(LARGE_BYTES), b".")
        return b"" if chance > 0.97 else value

    def _commit(self, access: "Access", changes: Changes) -> None:
        session = access.session
        self.number += 1
        access.world.coverage["several commits are in flight"] += bool(session.pending)
        written = self._history.write(session, self.number, changes)
        refusal = access.peer.submit(Commit(session.partition, self.number, written))
        if refusal is not None:
            access.world.coverage[f"a commit is refused: {refusal.kind}"] += 1
            self._history.refused(session)

    def _check_checksums(self, world: World, session: Session, event: ReplicasCompared) -> None:
        if session not in self._comparing:  # The check before a snapshot reports only faults.
            raise Violation(f"checksums-agree: {session.name} finds that its replicas differ")
        versions, digests = self._comparing.pop(session), {digest for _, digest in event.checksums}
        if not any(digests <= {version.checksum()} for version in versions):
            raise Violation(
                f"checksums-agree: {session.name} has a replica whose rows are not those of "
                f"commit {versions[0].number}"
            )
        world.coverage["replicas are compared"] += len(event.checksums) > 1
        self.compared[event.partition] = sorted(replica for replica, _ in event.checksums)


class Access(msgspec.Struct, frozen=True):
    """A leader at the moment at which its client acts."""

    world: World
    peer: SimulatedPeer
    session: Session
    rows: LeaderRows


Action = Callable[[Access], None]


def _rows(peer: SimulatedPeer, partition: int) -> LeaderRows | None:
    assert peer.core is not None, "a client runs in its peer's process"
    assert peer.core.partitions is not None, "the peer has a store"
    try:
        return peer.core.partitions.rows(partition)
    except Refused:
        return None
