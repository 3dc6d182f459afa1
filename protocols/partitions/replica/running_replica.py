"""A replica that takes part in its partition: Raft, joined to the store and to the other peers.

Invariants:
    synced-before-acknowledged: Raft hears of a write only after the store has synced it.
    applied-in-order: rows are changed by committed entries only, in the order of the log.
"""

from collections import deque

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.machine import MILLISECOND_NS, NEVER, Instant
from protocols.partitions.membership.placement import leader_order
from protocols.partitions.messages import (
    ChecksumReport,
    ChunkQuery,
    IndependentChecksum,
    ReplicaFaulty,
    SnapshotChunk,
    Verdict,
)
from protocols.partitions.parameters import COMMIT_BYTES_LIMIT
from protocols.partitions.replica.leadership import Leadership
from protocols.partitions.replica.repair import FAULTY
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.snapshots import SnapshotReceiver
from protocols.partitions.replica.standing import Standing
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.routes import nonce_of, peer_of
from protocols.partitions.storage.layout import ChecksumRequest, Founding, entry_decoder
from protocols.partitions.storage.store import Change, ComputeChecksum
from protocols.raft.events import EntriesLost, Event, InvalidMessage, ReadConfirmed, SnapshotNeeded
from protocols.raft.messages import Append, InstallSnapshot, RaftMessage, TimeoutNow, VoteRequest
from protocols.raft.replica import Replica, Role
from protocols.raft.settings import RaftSettings
from protocols.raft.storage import Entry, Snapshot

FOUNDING_TERM = 1
"""The term of a new partition, which has no leader."""
EARLY_VOTES = 5
"""How often a replica asks for pre-votes before its election timeout, after gossip's news."""
EARLY_VOTE_NS = 40 * MILLISECOND_NS
"""The voters ask one after the other, this far apart. The pauses between tries double."""
VOTING_NS = 200 * MILLISECOND_NS
"""A replica that has voted makes no early try for this long, times its place among the voters. An
election needs two syncs, and a try in the meantime would abandon it or depose its winner."""
SPARSE_VOTING_NS = 4 * VOTING_NS
"""The same in a large mesh, where the voters may also have to dial each other first."""
SPARE_DELAY_NS = 100 * MILLISECOND_NS
"""A voter that commits do not need writes this often under load, instead of once for each commit.
It is also the longest that a commit waits if the voter that they did need stalls."""
CHECKSUMS_LIMIT = 4
"""Checksums that one replica has under way. It answers further requests without one."""


class RunningReplica:
    """One Raft replica with its disk. Call `process` after anything has been given to `raft`.

    Attributes:
        leadership: Its duties while it leads.
        heard_at: When another replica last spoke to it.
        failure: Why it must be retired, or "".
        due: When `wake` is wanted.
    """

    def __init__(
        self, stored: StoredReplica, founding: Founding, context: ReplicaContext, now: Instant
    ) -> None:
        self.stored = stored
        self._founding = founding
        self._context = context
        record, parameters = stored.record, context.parameters
        self.partition = record.partition
        settings = RaftSettings(
            election_timeout_ns=parameters.election_ns,
            max_uncommitted_bytes=parameters.backlog_bytes + COMMIT_BYTES_LIMIT,
            # Only the leader reads rows, so followers may learn of a commit with the next message.
            announce_commits=False,
            spare_delay_ns=SPARE_DELAY_NS,
        )
        self.raft = Replica(
            record.replica,
            stored.log,
            record.hard_state,
            record.applied,
            settings,
            context.rng,
            now,
        )
        self.leadership: Leadership | None = None
        self.heard_at = now
        self.failure = ""
        self._is_faulty = False
        """Whether it has found its own rows faulty, and retires once it has handed over."""
        self.due: Instant = now
        self._receiver = SnapshotReceiver(record.partition, record.replica, context)
        self._standing = Standing(record, context)
        self._unapplied: deque[Entry] = deque()
        self._raft_write = 0
        """The last write of Raft's that waits for the store's next write."""
        self._syncing = 0
        self._applying = 0
        """The write of Raft's and the log index that the store's current write covers."""
        self._checksums: dict[int, int] = {}
        """The log index of each checksum that the store is computing, by request."""
        self._last_leader: bytes | None = None
        self._early_votes = 0
        self._early_vote_at = NEVER
        self._voted_term, self._voted_at = self.raft.term, now
        self._open_elections = 0
        """In how many terms it has voted since it last knew a leader."""
        self._marked_at, self._marked = now, record.applied.index
        """When the applied index was last noted, and what it was."""
        self._old = 0
        """The entries up to this index were applied at least `log_age_ns` ago."""
        self._missed_index: int | None = None if stored.is_complete else 0
        """The commit index of the first `Append` since the restart. A new replica missed none."""

    @property
    def is_catching_up(self) -> bool:
        """Whether it is known to lack entries that were committed while its peer was down."""
        if self._missed_index is None:
            return self._receiver.space is not None
        return self.raft.commit_index < self._missed_index

    @property
    def has_unapplied(self) -> bool:
        """Whether committed entries wait to be applied."""
        return bool(self._unapplied) or self.raft.has_committed

    def process(self, now: Instant, should_propose: bool) -> None:
        """Carry out what Raft asks for, and propose the commits that are ready if asked."""
        raft, outbox = self.raft, self._context.outbox
        while True:
            if self.leadership is not None or raft.role is Role.LEADER:
                self._follow_role(now)
            if self.leadership is not None:
                self.leadership.advance(now)
                commits = self.leadership.commits
                if should_propose and commits is not None and commits.can_propose(now):
                    commits.propose(now)
                raft.release_due_spares(now)
            if not raft.has_output:
                break
            output = raft.take_output()
            if (write := output.write) is not None:
                if write.snapshot is not None:
                    self._install(write.snapshot)
                self.stored.append(write.hard_state, write.entries)
                self._raft_write = write.number
            for receiver, message in output.messages:
                outbox.send_raft(self.partition, raft.id, receiver, message)
            if not output.events:
                break
            for event in output.events:
                self._on_event(event, now)
        if raft.leader is not None:
            self._voted_term, self._open_elections = raft.term, 0
        elif raft.term != self._voted_term and raft.vote is not None:
            self._voted_term, self._voted_at = raft.term, now
            self._open_elections += 1
        deadline = raft.deadline(self._context.lateness.slack_ns)
        self.due = self._early_vote_at if deadline is None else min(deadline, self._early_vote_at)

    def wake(self, now: Instant) -> None:
        """Do what is due."""
        raft = self.raft
        raft.wake(now, self._context.lateness.slack_ns)
        if self._early_vote_at > now:
            return
        if self._open_elections:
            turns = self._open_elections * (1 + (self._place() or 0))
            voting_ns = SPARSE_VOTING_NS if self._context.members.overlay.is_sparse else VOTING_NS
            self._early_vote_at = self._voted_at + turns * voting_ns
            if self._early_vote_at > now:
                return
        self._early_vote_at = NEVER
        if raft.leader is None or peer_of(raft.leader) not in self._context.members.up:
            raft.forget_leader()
            raft.campaign(now)
        # The tries go on if there is a leader, because a rival's late campaign may still depose it.
        self._early_votes += 1
        if self._early_votes < EARLY_VOTES:
            pause = EARLY_VOTE_NS << self._early_votes
            self._early_vote_at = now + self._context.rng.randint(pause, 2 * pause)

    def tick(self, now: Instant, is_stopping: bool) -> None:
        """Do what is done with every heartbeat."""
        self._receiver.tick(self.raft.term, now)
        self._follow_role(now)
        if self._is_faulty and self.leadership is None:
            self.failure, self.due = FAULTY, now
        if self.leadership is not None:
            self.leadership.tick(now, is_stopping)
        if self.leadership is not None and self.raft.role is Role.LEADER:
            self._is_faulty = self.raft.id in self.leadership.repair.faulty(now)
        if now - self._marked_at >= self._context.parameters.log_age_ns:
            self._old, self._marked, self._marked_at = self._marked, self.raft.applied_index, now

    def expire_log(self, now: Instant) -> bool:
        """Delete some old entries that no follower is catching up on. Return whether it did."""
        index, first = self._old, self.stored.log.first_index()
        if index >= first and self.leadership is not None:
            index = min(index, self.leadership.needed_index(now))
        if index >= first:
            self.stored.expire_log(index)
        return index >= first

    def hurry_election(self, now: Instant) -> None:
        """Ask for pre-votes soon, because the leader is gone or another voter has appeared.

        Pre-votes change no term, and replicas that hear a leader ignore them. So gossip can speed
        an election up, and can never disturb a healthy leader or affect safety.
        """
        raft = self.raft
        is_preferred = leader_order(self.partition, raft.configuration.voters)[:1] == [raft.id]
        if raft.term == FOUNDING_TERM and not is_preferred:
            return  # All logs are equal, and the preferred voter is being started too.
        if (place := self._place()) is not None:
            self._early_votes = 0
            self._early_vote_at = now + place * EARLY_VOTE_NS

    def _place(self) -> int | None:
        """Return how many voters that are up are preferred to it, or None if it is no voter."""
        up = self._context.members.up
        order = leader_order(self.partition, self.raft.configuration.voters)
        order = [voter for voter in order if voter == self.raft.id or peer_of(voter) in up]
        return order.index(self.raft.id) if self.raft.id in order else None

    def receive(self, sender: bytes, message: RaftMessage, now: Instant) -> None:
        """Give a message to Raft. Entries are dropped while too many wait to be applied."""
        raft = self.raft
        if type(message) is Append and message.entries:
            waiting = self.stored.log.size_between(raft.applied_index, raft.commit_index)
            if waiting > self._context.parameters.backlog_bytes:
                return
        raft.receive(now, sender, message)
        if self._missed_index is None and type(message) is Append and raft.leader == sender:
            self._missed_index = message.commit_index
        if raft.leader == sender or type(message) is TimeoutNow:
            self._last_leader = sender
        if type(message) is TimeoutNow or (type(message) is VoteRequest and message.transfer):
            self._early_vote_at = NEVER  # A late try would cut the successor's election short.

    def take_chunk(self, sender: bytes, message: SnapshotChunk | ChunkQuery, now: Instant) -> None:
        """Take a chunk of a snapshot, and give the snapshot to Raft once it is whole."""
        raft = self.raft
        if (sender, message.chunk.term) != (raft.leader, raft.term):
            return
        if isinstance(message, ChunkQuery):
            self._receiver.queried(sender, message)
        elif self._receiver.take(sender, message, now) and message.snapshot is not None:
            install = InstallSnapshot(raft.term, message.snapshot)
            if not raft.receive_snapshot(now, sender, install):
                self._receiver.discard()

    def take_finding(self, sender: bytes, message: ReplicaFaulty | Verdict) -> None:
        """Take what its present leader has found about its rows. Retire if they are faulty."""
        if sender != self.raft.leader:
            return
        if isinstance(message, Verdict):
            self._standing.take_verdict(message.index, message.is_confirmed)
        elif message.term == self.raft.term:
            self.failure = FAULTY

    def stop(self) -> None:
        """End its duties. It is not used afterwards."""
        self._receiver.discard()
        if self.leadership is not None:
            self.leadership.end()

    # The store.

    def before_write(self, now: Instant, should_apply: bool) -> None:
        """Note that a write is about to start, and add the committed entries to it if asked."""
        self._syncing, self._raft_write = self._raft_write, 0
        if not should_apply:
            return
        if not self._unapplied and self.raft.has_committed:
            self._unapplied += self.raft.take_committed()
        if self._unapplied:
            self._apply(now)

    def after_write(self, now: Instant) -> bool:
        """Tell Raft that the store's write has ended. Return whether that concerned it."""
        self._receiver.written()
        synced, applied, self._syncing, self._applying = self._syncing, self._applying, 0, 0
        if synced:
            self.raft.synced(now, synced)
        # A snapshot may have overtaken the entries that were being applied.
        if applied and applied > self.raft.applied_index:
            self.raft.applied(applied)
            if self.leadership is None:  # A leader may still have to send them to its spare.
                self.stored.log.uncache(applied)
        return bool(synced or applied)

    def checksum_computed(self, request: int, digest: bytes) -> None:
        """Report a checksum to the leader, if this replica asked for it."""
        index = self._checksums.pop(request, None)
        if index is not None:
            self._report_checksum(index, digest)

    def _apply(self, now: Instant) -> None:
        """Apply entries up to the next checksum request, which must end its write."""
        record = self.stored.record
        index, term, configuration = msgspec.structs.astuple(record.applied)
        changes: list[Change] = []
        wants_checksum = False
        while self._unapplied and not wants_checksum:
            entry = self._unapplied[0]
            assert entry.index == index + 1, "applied-in-order: an entry was skipped"
            if entry.data:
                try:
                    content = entry_decoder.decode(entry.data)
                except UNDECODABLE as error:
                    self.failure = f"its leader committed an entry that it cannot read: {error}"
                    self.due = now
                    break
                if isinstance(content, ChecksumRequest):
                    wants_checksum = True
                else:
                    changes += content.changes
            index, term = entry.index, entry.term
            configuration = entry.configuration or configuration
            self._unapplied.popleft()
        needed = index if self.leadership is None else self.leadership.needed_index(now)
        self.stored.apply(Snapshot(index, term, configuration), changes, needed)
        self._applying = index
        if not wants_checksum:
            return
        if len(self._checksums) >= CHECKSUMS_LIMIT:
            self._report_checksum(index, b"")
        else:
            request = self._context.rng.getrandbits(62)
            self._checksums[request] = index
            self._standing.note_checksum(index)
            self._context.writes.add(ComputeChecksum(record.rows_space, request))

    def _report_checksum(self, index: int, digest: bytes) -> None:
        raft = self.raft
        kind = IndependentChecksum if self._standing.current.is_independent else ChecksumReport
        report = kind(self.partition, nonce_of(raft.id), index, digest)
        if self.leadership is not None:
            self.leadership.repair.reported(raft.id, report)
        elif raft.leader is not None:
            self._context.outbox.send(peer_of(raft.leader), report)

    def _install(self, snapshot: Snapshot) -> None:
        space, self._receiver.space = self._receiver.space, None
        assert space is not None, "Raft installs a snapshot whose rows have not come"
        self._unapplied.clear()
        self.stored.install(snapshot, space)

    # Raft.

    def _follow_role(self, now: Instant) -> None:
        raft = self.raft
        is_leader = raft.role is Role.LEADER
        if self.leadership is not None and not (is_leader and self.leadership.term == raft.term):
            self.leadership.end()
            self.leadership = None
        if is_leader and self.leadership is None:
            self.leadership = Leadership(
                self.stored,
                self._standing,
                raft,
                self._founding,
                self._context,
                now,
                self._last_leader,
            )

    def _on_event(self, event: Event, now: Instant) -> None:
        leadership = self.leadership
        match event:
            case InvalidMessage():
                self._context.outbox.blame(peer_of(event.sender), event.reason)
            case EntriesLost() if event.replica == self.raft.id:
                self.failure = (
                    f"it acknowledged entries up to index {event.acknowledged_index} that its "
                    "disk does not have, so the disk is damaged or an older copy"
                )
            case EntriesLost() if leadership is not None:
                leadership.replacement.note_lost(event.replica)
            case SnapshotNeeded() if leadership is not None and leadership.term == event.term:
                leadership.snapshots.hold(event.follower)
                leadership.repair.release_snapshots(now)
            case ReadConfirmed() if leadership is not None and leadership.commits is not None:
                leadership.commits.confirmed_round = event.read_round
