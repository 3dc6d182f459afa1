"""The way of a commit at its leader: queued, proposed, committed, applied.

Commits that are made while earlier ones await their majority are collected, and become one log
entry when those are reported. That costs each replica one write for all of them. Proposing is a
step of its own, so commits that stem from one batch of inputs share an entry as well.

Invariants:
    commits-in-order: commits are proposed and reported in the order in which they were made.
"""

from collections import deque

import msgspec

from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Instant
from protocols.partitions.commands import Commit
from protocols.partitions.events import Committed
from protocols.partitions.parameters import COMMIT_BYTES_LIMIT
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.routes import peer_of
from protocols.partitions.storage.layout import RowChanges, entry_decoder
from protocols.partitions.storage.leader_rows import LeaderRows
from protocols.partitions.storage.store import KEY_LIMIT, Change
from protocols.raft.events import Refusal
from protocols.raft.replica import Replica
from protocols.wire import encode

COMMIT_OVERHEAD_BYTES = 256
"""What a commit counts for in the backlog beyond its data, so that empty ones are bounded too."""
BUSY_RETRY_NS = 50 * MILLISECOND_NS
ENTRY_BYTES = 256 * 1024
"""Commits are collected into one entry up to this size."""
COLLECT_NS = 10 * MILLISECOND_NS
"""If a majority takes longer than this, a new commit does not wait for the earlier ones."""


class Pending(msgspec.Struct, gc=False):
    """The commits up to `number`. They get one log index, or a read round if they change nothing.

    Attributes:
        size: What they count for in the backlog.
        data: Their encoded changes, until further commits join them or they are proposed.
    """

    number: int
    changes: list[Change]
    size: int
    data: bytes
    index: int = 0
    read_round: int = 0


class Commits:
    """The commits of one leadership.

    Attributes:
        rows: What the leader reads.
        proposed: The number of the last commit that Raft has taken.
        confirmed_round: The last read round that a majority has confirmed.
    """

    def __init__(
        self, partition: int, raft: Replica, rows_space: int, context: ReplicaContext
    ) -> None:
        self._partition = partition
        self._raft = raft
        self._context = context
        self.rows = LeaderRows(context.store, rows_space)
        self._queued: deque[Pending] = deque()
        self._uncommitted: deque[Pending] = deque()
        self._unapplied: deque[Pending] = deque()
        self._backlog_bytes = 0
        self._last_number = 0
        self._last_index = raft.term_start_index
        self._collect_until = 0
        self.proposed = 0
        self.confirmed_round = 0

    def add(self, commit: Commit) -> None:
        """Take a commit.

        Raises:
            Refused: It is too large or invalid, or too many commits are waiting.
        """
        assert commit.number > self._last_number, "commits-in-order: a number does not grow"
        data = encode(RowChanges(commit.changes)) if commit.changes else b""
        if len(data) > COMMIT_BYTES_LIMIT:
            raise Refused(
                "TooLarge",
                f"a commit of {size_text(len(data), COMMIT_BYTES_LIMIT)} is over the limit of "
                f"{size_text(COMMIT_BYTES_LIMIT)}; split it into smaller ones",
            )
        if data:
            try:
                entry_decoder.decode(data)
            except msgspec.ValidationError as error:
                # No replica could ever apply it.
                if any(len(change.key) > KEY_LIMIT for change in commit.changes):
                    text = f"a key is longer than {size_text(KEY_LIMIT)}; use its hash"
                    raise Refused("TooLarge", text) from None
                raise Refused("Invalid", f"keys and values must be bytes: {error}") from None
        is_full = self._backlog_bytes >= self._context.parameters.backlog_bytes
        if is_full and not commit.is_throttled:
            raise Refused(
                "Busy",
                f"partition {self._partition} has {size_text(self._backlog_bytes)} that its "
                "replicas have not stored yet; try again shortly",
                BUSY_RETRY_NS,
            )
        self._last_number = commit.number
        size = len(data) + COMMIT_OVERHEAD_BYTES
        self._backlog_bytes += size
        self.rows.add(commit.number, commit.changes)
        if self._queued and self._queued[-1].size + size <= ENTRY_BYTES:
            # An entry that is committed in this term also confirms the reads before it.
            pending = self._queued[-1]
            pending.number = commit.number
            pending.changes += commit.changes
            pending.size += size
            pending.data = b""
        else:
            self._queued.append(Pending(commit.number, list(commit.changes), size, data))

    def can_propose(self, now: Instant) -> bool:
        """Return whether commits are queued that need not wait for the report of earlier ones."""
        if not self._queued:
            return False
        return not self._uncommitted or len(self._queued) > 1 or now >= self._collect_until

    def propose(self, now: Instant) -> None:
        """Give the queued commits to Raft. They wait while leadership is being transferred."""
        while self._queued and self._raft.transfer_target is None:
            pending = self._queued[0]
            data, pending.data = pending.data, b""
            if pending.changes and not data:
                data = encode(RowChanges(tuple(pending.changes)))
            taken = self._raft.propose(data) if data else self._raft.read_index()
            if isinstance(taken, Refusal):
                return
            self._collect_until = now + COLLECT_NS
            if data:
                self._last_index = taken
            else:
                pending.read_round = taken
            # A read may have seen any earlier commit, so it waits for the last of them too.
            pending.index = self._last_index
            self.proposed = pending.number
            self._uncommitted.append(self._queued.popleft())

    def report(self) -> None:
        """Report what has been committed, and let go of what has been applied."""
        raft, waiting, last = self._raft, self._uncommitted, None
        while (
            waiting
            and waiting[0].index <= raft.commit_index
            and waiting[0].read_round <= self.confirmed_round
        ):
            last = waiting.popleft()
            self._unapplied.append(last)
        if last is not None:
            # A peer has two replicas in the configuration while its lost one is being replaced.
            followers = raft.followers.items()
            peers = {peer_of(each) for each, at in followers if at.match_index >= last.index}
            if raft.synced_index >= last.index:
                peers.add(peer_of(raft.id))
            self._context.outbox.emit(Committed(self._partition, last.number, len(peers)))
        while self._unapplied and self._unapplied[0].index <= raft.applied_index:
            applied = self._unapplied.popleft()
            self.rows.release(applied.number, applied.changes)
            self._backlog_bytes -= applied.size
