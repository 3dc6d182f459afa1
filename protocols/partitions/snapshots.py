"""Snapshots as streams of rows, one chunk at a time.

The leader goes on applying entries while it reads its rows, so a snapshot is *fuzzy*, as
ZooKeeper's are (Hunt et al. 2010, section 4.3): it is labelled with the index at which reading
began, and some of its rows are newer. Entries only set and delete rows, so applying them again
from that index gives exactly the leader's state. No read transaction stays open, and neither side
holds more than a chunk in memory.
"""

import msgspec

from protocols.machine import Instant
from protocols.partitions.layout import new_space
from protocols.partitions.messages import CHUNK_ROWS_LIMIT, ChunkAnswered, SnapshotChunk
from protocols.partitions.routes import nonce_of, peer_of
from protocols.partitions.store import LAST_KEY, Change, ChangeRows, DropSpace
from protocols.partitions.stored_replica import StoredReplica
from protocols.partitions.surroundings import Surroundings
from protocols.raft.replica import Replica

SENDS_LIMIT = 4
"""A chunk is sent this often, with doubling pauses, before the snapshot is given up."""


class Stream(msgspec.Struct):
    """A snapshot on its way: the chunk that has not been answered, and when to send it again."""

    chunk: SnapshotChunk
    sends: int = 0
    due: Instant = 0


class SnapshotSender:
    """The snapshots that one leader sends."""

    def __init__(self, stored: StoredReplica, raft: Replica, surroundings: Surroundings) -> None:
        self._stored = stored
        self._raft = raft
        self._surroundings = surroundings
        self._started = 0
        self.streams: dict[bytes, Stream] = {}

    def start(self, follower: bytes, now: Instant) -> None:
        """Begin to send a snapshot to a follower."""
        self._started += 1
        raft = self._raft
        head = SnapshotChunk(
            self._stored.record.partition,
            nonce_of(raft.id),
            nonce_of(follower),
            raft.term,
            self._started,
            sequence=0,
            snapshot=raft.applied_snapshot,
            complete_index=0,
            rows=(),
        )
        self._send_rows(follower, head, b"", now)

    def answered(self, follower: bytes, answer: ChunkAnswered, now: Instant) -> None:
        """Go on with the next chunk, or end the snapshot."""
        stream = self.streams.get(follower)
        if stream is None:
            return
        sent = stream.chunk
        if (answer.term, answer.stream, answer.sequence) != (sent.term, sent.stream, sent.sequence):
            return
        if answer.is_stored and sent.rows:
            head = msgspec.structs.replace(sent, sequence=sent.sequence + 1)
            self._send_rows(follower, head, sent.rows[-1].key + b"\0", now)
        else:
            self._end(follower, sent.snapshot.index if answer.is_stored else None)

    def tick(self, now: Instant) -> None:
        """Send unanswered chunks again, and give up on followers that do not answer."""
        for follower, stream in list(self.streams.items()):
            if follower not in self._raft.followers:
                del self.streams[follower]
            elif stream.due <= now and stream.sends >= SENDS_LIMIT:
                self._end(follower, None)
            elif stream.due <= now:
                self._send(follower, stream, now)

    def _send_rows(self, follower: bytes, head: SnapshotChunk, start: bytes, now: Instant) -> None:
        record, size = self._stored.record, self._surroundings.parameters.snapshot_chunk_bytes
        store = self._surroundings.store
        rows = store.scan(record.rows_space, start, LAST_KEY, CHUNK_ROWS_LIMIT, size)
        # The record is ahead of Raft by the write that is under way, which the scan may have seen.
        newest = max(record.applied.index, record.complete_index)
        chunk = msgspec.structs.replace(head, complete_index=newest, rows=tuple(rows))
        self.streams[follower] = Stream(chunk)
        self._send(follower, self.streams[follower], now)

    def _send(self, follower: bytes, stream: Stream, now: Instant) -> None:
        stream.due = now + (self._surroundings.parameters.election_ns << stream.sends) // 2
        stream.sends += 1
        self._surroundings.outbox.send(peer_of(follower), stream.chunk)

    def _end(self, follower: bytes, index: int | None) -> None:
        del self.streams[follower]
        self._raft.report_snapshot(follower, index)


class SnapshotReceiver:
    """Collects the rows of a snapshot in a space of their own, until they are all there.

    Attributes:
        space: Where the rows are collected, or None while no snapshot is coming in.
    """

    def __init__(self, replica: bytes, surroundings: Surroundings) -> None:
        self._replica = replica
        self._surroundings = surroundings
        self.space: int | None = None
        self._last = (0, 0, 0)
        """The term, stream and sequence number of the last chunk that was taken."""
        self._taken_at = 0
        self._leader = b""
        self._unanswered: ChunkAnswered | None = None
        self._write = 0
        """The write that stores the last chunk."""

    def take(self, leader: bytes, chunk: SnapshotChunk, now: Instant) -> bool:
        """Take a chunk. Return whether it completes the snapshot in `space`."""
        term, stream, sequence = self._last
        position = (chunk.term, chunk.stream, chunk.sequence)
        answer = ChunkAnswered(chunk.partition, nonce_of(self._replica), *position, is_stored=True)
        if position <= self._last:
            if position == self._last and self._unanswered is None:
                self._surroundings.outbox.send(peer_of(leader), answer)
            return False
        if chunk.sequence == 0:
            self.discard()
            self.space = new_space(self._surroundings.rng)
        elif self.space is None or position != (term, stream, sequence + 1):
            refusal = msgspec.structs.replace(answer, is_stored=False)
            self._surroundings.outbox.send(peer_of(leader), refusal)
            return False
        changes = tuple([Change(row.key, row.value) for row in chunk.rows])
        self._surroundings.writes.add(ChangeRows(self.space, changes))
        self._last, self._taken_at, self._leader = position, now, leader
        self._unanswered, self._write = answer, self._surroundings.writes.collecting
        return not chunk.rows

    def written(self) -> None:
        """Answer the last chunk once it is stored, so that the disk sets the leader's pace."""
        if self._unanswered is not None and self._write <= self._surroundings.writes.written:
            self._surroundings.outbox.send(peer_of(self._leader), self._unanswered)
            self._unanswered = None

    def tick(self, now: Instant) -> None:
        """Discard a snapshot that its leader has given up."""
        if now - self._taken_at > self._surroundings.parameters.election_ns << SENDS_LIMIT:
            self.discard()

    def discard(self) -> None:
        """Delete the rows that have been collected."""
        if self.space is not None:
            self._surroundings.writes.add(DropSpace(self.space))
            self.space = None
