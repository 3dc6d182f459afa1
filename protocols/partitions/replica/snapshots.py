"""Snapshots as streams of rows, one chunk at a time.

The leader goes on applying entries while it reads its rows, so some of the rows that it sends are
newer than others, as in ZooKeeper's fuzzy snapshots (Hunt et al. 2010, section 4.3). It then sends
the changes of all entries that it applied in the meantime. Entries only set and delete rows, so
this gives exactly its state at the last of them, and only that is installed. No read transaction
stays open, and neither side holds more than a chunk in memory.

The follower switches from its old rows to the new ones in one write.
"""

import msgspec

from protocols.machine import Instant
from protocols.partitions.messages import ChunkAnswered, ChunkId, ChunkQuery, SnapshotChunk
from protocols.partitions.replica.replica_context import ReplicaContext
from protocols.partitions.replica.stored_replica import StoredReplica
from protocols.partitions.routes import nonce_of, peer_of
from protocols.partitions.storage.layout import RowChanges, entry_decoder, new_space
from protocols.partitions.storage.store import LAST_KEY, Change, ChangeRows, DropSpace
from protocols.raft.replica import Replica
from protocols.raft.storage import Snapshot

CHUNK_ROWS = 2048
SILENT_ELECTIONS = 4
"""A snapshot is given up when its follower has been silent for this many election timeouts."""
STALLED_ELECTIONS = 60
"""A follower discards a snapshot of which nothing has come for this many election timeouts."""


class Stream(msgspec.Struct):
    """A snapshot on its way.

    Attributes:
        index: The changes of the entries after this index are still to be sent.
        key: The rows from this key on are still to be sent.
        end: Where the rows stood when the last of them had been read.
        sent: The chunk that has not been answered.
        sends: How often that chunk has been sent.
        is_held: Whether its chunks stay empty, because `repair.py` has yet to check the rows.
        sequence: The number of the next chunk.
    """

    number: int
    index: int
    key: bytes = b""
    end: Snapshot | None = None
    sent: SnapshotChunk | None = None
    sends: int = 0
    query_at: Instant = 0
    is_held: bool = True
    sequence: int = 0


class SnapshotSender:
    """The snapshots that one leader sends."""

    def __init__(self, stored: StoredReplica, raft: Replica, context: ReplicaContext) -> None:
        self._stored = stored
        self._raft = raft
        self._context = context
        self._started = 0
        self.streams: dict[bytes, Stream] = {}

    @property
    def are_held(self) -> bool:
        """Whether any snapshot waits for `release`."""
        return any(stream.is_held for stream in self.streams.values())

    def hold(self, follower: bytes) -> None:
        """Note that a follower needs a snapshot."""
        self._started += 1
        self.streams[follower] = Stream(self._started, self._raft.applied_index)

    def release(self, now: Instant) -> None:
        """Begin to send the snapshots that are held."""
        for stream in self.streams.values():
            if stream.is_held:
                # Raft's applied index is the one that reads of the store are certain to see.
                stream.index, stream.is_held = self._raft.applied_index, False
        self.send_waiting(now)

    def send_waiting(self, now: Instant) -> None:
        """Send a chunk to each follower that awaits one. An empty one tells it that it lags."""
        for follower, stream in list(self.streams.items()):
            if stream.sent is None:
                self._send_next(follower, now)

    def answered(self, follower: bytes, answer: ChunkAnswered, now: Instant) -> None:
        """Send the chunk that the follower wants, or end the snapshot."""
        stream = self.streams.get(follower)
        if stream is None or stream.sent is None or answer.chunk != stream.sent.chunk:
            return
        sequence, snapshot = answer.chunk.sequence, stream.sent.snapshot
        if answer.wanted > sequence and snapshot is not None:
            self._end(follower, snapshot.index)
        elif answer.wanted > sequence:
            stream.sent, stream.sequence = None, sequence + 1
            if not stream.is_held:
                self._send_next(follower, now)
        elif answer.wanted < sequence:
            self._end(follower, None)
        elif answer.sends == stream.sends:
            self._send(follower, stream.sent, now)

    def tick(self, now: Instant) -> None:
        """Ask after unanswered chunks, and give up on followers that are silent or paused."""
        election_ns = self._context.parameters.election_ns
        for follower, stream in list(self.streams.items()):
            progress, sent = self._raft.followers.get(follower), stream.sent
            heard = None if progress is None or progress.is_paused else progress.last_heard_ns
            if heard is None or now - heard > SILENT_ELECTIONS * election_ns:
                self._end(follower, None)
            elif sent is not None and stream.query_at <= now:
                # The chunk may only be waiting on a slow link, which a second copy would block.
                stream.query_at = now + election_ns // 2
                query = ChunkQuery(
                    sent.partition, sent.sender, sent.receiver, sent.chunk, stream.sends
                )
                self._context.outbox.send_in_order(query.partition, peer_of(follower), query)

    def _send_next(self, follower: bytes, now: Instant) -> None:
        stream, record = self.streams[follower], self._stored.record
        if not stream.is_held and stream.index < self._stored.log.first_index() - 1:
            self._end(follower, None)
            return
        changes = self._read_rows(stream) if stream.end is None and not stream.is_held else []
        if stream.end is not None:
            changes = self._read_entries(stream, stream.end.index)
        is_last = stream.end is not None and stream.index == stream.end.index
        chunk = SnapshotChunk(
            record.partition,
            nonce_of(record.replica),
            nonce_of(follower),
            ChunkId(self._raft.term, stream.number, stream.sequence),
            tuple(changes),
            stream.end if is_last else None,
        )
        stream.sends = 0
        self._send(follower, chunk, now)

    def _read_rows(self, stream: Stream) -> list[Change]:
        record, size = self._stored.record, self._context.parameters.snapshot_chunk_bytes
        store = self._context.store
        rows = store.scan(record.rows_space, stream.key, LAST_KEY, CHUNK_ROWS, size)
        if rows:
            stream.key = rows[-1].key + b"\0"
        else:
            # The record is ahead of Raft by the write under way, which a scan may have seen.
            stream.end = record.applied
        return [Change(row.key, row.value) for row in rows]

    def _read_entries(self, stream: Stream, end: int) -> list[Change]:
        changes: list[Change] = []
        room = self._context.parameters.snapshot_chunk_bytes
        if stream.index == end:
            return changes
        for entry in self._stored.log.entries(stream.index + 1, end + 1, room):
            stream.index = entry.index
            content = entry_decoder.decode(entry.data) if entry.data else None
            if isinstance(content, RowChanges):
                changes += content.changes
            room -= len(entry.data)
            if room <= 0:
                break
        return changes

    def _send(self, follower: bytes, chunk: SnapshotChunk, now: Instant) -> None:
        stream = self.streams[follower]
        stream.sent, stream.sends = chunk, stream.sends + 1
        stream.query_at = now + self._context.parameters.election_ns // 2
        self._context.outbox.send_in_order(chunk.partition, peer_of(follower), chunk)

    def _end(self, follower: bytes, index: int | None) -> None:
        del self.streams[follower]
        self._raft.report_snapshot(follower, index)


class SnapshotReceiver:
    """Collects the rows of a snapshot in a space of their own, until they are all there.

    Attributes:
        space: Where the rows are collected, or None while no snapshot is coming in.
    """

    def __init__(self, partition: int, replica: bytes, context: ReplicaContext) -> None:
        self._partition = partition
        self._replica = replica
        self._context = context
        self.space: int | None = None
        self._last = ChunkId(0, 0, 0)
        """The last chunk that was taken."""
        self._taken_at = 0
        self._leader = b""
        self._write: int | None = None
        """The write that stores the last chunk, until that chunk has been answered."""

    def take(self, leader: bytes, message: SnapshotChunk, now: Instant) -> bool:
        """Add a chunk to `space` if it is the one that is wanted, and return whether it was."""
        chunk = message.chunk
        if chunk <= self._last or chunk.sequence != self._wanted(chunk):
            return False
        if chunk.sequence == 0:
            self.discard()
        if self.space is None:
            self.space = new_space(self._context.rng)
        self._context.writes.add(ChangeRows(self.space, message.changes))
        self._last, self._taken_at, self._leader = chunk, now, leader
        self._write = self._context.writes.collecting
        return True

    def queried(self, leader: bytes, query: ChunkQuery) -> None:
        """Say which chunk is wanted, unless the answer will follow when a write ends."""
        if query.chunk > self._last:
            self._answer(leader, query.chunk, self._wanted(query.chunk), query.sends)
        elif query.chunk == self._last and self._write is None:
            self._answer(leader, query.chunk, query.chunk.sequence + 1, query.sends)

    def written(self) -> None:
        """Answer the last chunk once it is stored, so that the disk sets the leader's pace."""
        if self._write is not None and self._write <= self._context.writes.written:
            self._answer(self._leader, self._last, self._last.sequence + 1, 0)
            self._write = None

    def tick(self, term: int, now: Instant) -> None:
        """Discard a snapshot that cannot be finished."""
        stalled_ns = STALLED_ELECTIONS * self._context.parameters.election_ns
        if term != self._last.term or now - self._taken_at > stalled_ns:
            self.discard()

    def discard(self) -> None:
        """Delete the rows that have been collected."""
        if self.space is not None:
            self._context.writes.add(DropSpace(self.space))
            self.space = None

    def _wanted(self, chunk: ChunkId) -> int:
        """Return the sequence number that can be taken next from the stream of a chunk."""
        is_same_stream = (chunk.term, chunk.stream) == (self._last.term, self._last.stream)
        return self._last.sequence + 1 if is_same_stream and self.space is not None else 0

    def _answer(self, leader: bytes, chunk: ChunkId, wanted: int, sends: int) -> None:
        answer = ChunkAnswered(self._partition, nonce_of(self._replica), chunk, wanted, sends)
        self._context.outbox.send(peer_of(leader), answer)
