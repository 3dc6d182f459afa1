"""What peers say to each other about partitions.

A message names replicas by their nonces. The peer's half of each id comes from the authenticated
link, so no peer can speak for another peer's replica.
"""

from typing import Annotated

import msgspec

from protocols.partitions.checksum import CHECKSUM_BYTES
from protocols.partitions.layout import Founding
from protocols.partitions.parameters import PARTITIONS_LIMIT
from protocols.partitions.routes import NONCE_BYTES, PartitionField, Route
from protocols.partitions.store import Row
from protocols.raft.messages import RaftMessage
from protocols.raft.storage import Snapshot
from protocols.wire import CountField, Message, PeerIdField

ENVELOPES_LIMIT = 256
CHUNK_ROWS_LIMIT = 2048

NonceField = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One Raft message from one replica to another."""

    partition: PartitionField
    sender: NonceField
    receiver: NonceField
    message: RaftMessage


class RaftMessages(Message, frozen=True, array_like=True, tag="partitions.raft"):
    """Raft messages of any number of partitions."""

    envelopes: Annotated[tuple[Envelope, ...], msgspec.Meta(max_length=ENVELOPES_LIMIT)]


class Announcement(Message, frozen=True, array_like=True, tag="partitions.announcement"):
    """The routes of partitions that the sender leads."""

    founding: Founding
    routes: Annotated[tuple[Route, ...], msgspec.Meta(max_length=PARTITIONS_LIMIT)]


class ReplicaWanted(Message, frozen=True, array_like=True, tag="partitions.replica-wanted"):
    """A leader asks a peer to create an empty replica."""

    founding: Founding
    route: Route
    request: CountField


class ReplicaOffered(Message, frozen=True, array_like=True, tag="partitions.replica-offered"):
    """The sender has stored a new replica, which the leader may add as a learner."""

    partition: PartitionField
    request: CountField
    replica: NonceField


class ReplicaMissing(Message, frozen=True, array_like=True, tag="partitions.replica-missing"):
    """The sender does not have the replica that a message was for, and will never have it."""

    partition: PartitionField
    replica: NonceField


class SnapshotChunk(Message, frozen=True, array_like=True, tag="partitions.snapshot-chunk"):
    """The next rows of a snapshot. A chunk without rows is the last one.

    Attributes:
        stream: Numbers the snapshots that a leader sends in its term.
        sequence: Numbers the chunks of a snapshot from zero.
        snapshot: The log position at which the leader began to read its rows.
        complete_index: No row so far was changed by an entry after this index.
    """

    partition: PartitionField
    sender: NonceField
    receiver: NonceField
    term: CountField
    stream: CountField
    sequence: CountField
    snapshot: Snapshot
    complete_index: CountField
    rows: Annotated[tuple[Row, ...], msgspec.Meta(max_length=CHUNK_ROWS_LIMIT)]


class ChunkAnswered(Message, frozen=True, array_like=True, tag="partitions.chunk-answered"):
    """A follower has stored a chunk, or cannot because it lacks the ones before."""

    partition: PartitionField
    sender: NonceField
    term: CountField
    stream: CountField
    sequence: CountField
    is_stored: bool


class ChecksumReport(Message, frozen=True, array_like=True, tag="partitions.checksum-report"):
    """The checksum of a replica's rows at a log index. It is empty if they were not complete."""

    partition: PartitionField
    sender: NonceField
    index: CountField
    digest: Annotated[bytes, msgspec.Meta(max_length=CHECKSUM_BYTES)]


class EvacuationWanted(Message, frozen=True, array_like=True, tag="partitions.evacuation-wanted"):
    """Asks all leaders to keep no replica at a peer. It is repeated with every heartbeat."""

    peer: PeerIdField
    request: CountField


class EvacuationDone(Message, frozen=True, array_like=True, tag="partitions.evacuation-done"):
    """These partitions, which the sender leads, have no replica at the peer."""

    peer: PeerIdField
    request: CountField
    partitions: Annotated[tuple[PartitionField, ...], msgspec.Meta(max_length=PARTITIONS_LIMIT)]


FOR_LEADERS = (ReplicaOffered, ReplicaMissing, ChunkAnswered, ChecksumReport)
KINDS = (
    RaftMessages,
    Announcement,
    ReplicaWanted,
    ReplicaOffered,
    ReplicaMissing,
    SnapshotChunk,
    ChunkAnswered,
    ChecksumReport,
    EvacuationWanted,
    EvacuationDone,
)
