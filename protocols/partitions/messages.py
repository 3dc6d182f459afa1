"""What peers say to each other about partitions.

A message names replicas by their nonces. The peer's half of each id comes from the authenticated
link, or from the signature of a bulletin, so no peer can speak for another peer's replica.
"""

from typing import Annotated

import msgspec

from protocols.partitions.membership.lost_majority import HeldReplica
from protocols.partitions.parameters import PARTITIONS_LIMIT, REPLICAS_LIMIT
from protocols.partitions.reports import ComparisonWanted, Report
from protocols.partitions.routes import NONCE_BYTES, PartitionField, Route
from protocols.partitions.storage.checksum import CHECKSUM_BYTES
from protocols.partitions.storage.layout import Founding
from protocols.partitions.storage.store import Change
from protocols.raft.messages import RaftMessage
from protocols.raft.storage import Snapshot
from protocols.signals import SpaceUse
from protocols.wire import CountField, Message, PeerIdField, SignatureField

ENVELOPES_LIMIT = 256
ROUND_TRIPS_LIMIT = 4 * PARTITIONS_LIMIT
"""A voter has at most four fellows in each partition."""
SURVEYED_LIMIT = 3 * PARTITIONS_LIMIT
"""Of each partition, a peer reports its running replica, and a sound and a damaged retired one."""
TROUBLES_LIMIT, DETAIL_LIMIT = 16, 512
BULLETIN_LIMIT = 256 * 1024
"""The bytes of a bulletin. The routes of all partitions fit, each with the most replicas."""
EDITIONS_LIMIT = 4096
"""More than a mesh has members."""
HASH_BYTES = 16

_Kind = Annotated[str, msgspec.Meta(max_length=32)]
_Detail = Annotated[str, msgspec.Meta(max_length=DETAIL_LIMIT)]
_Troubles = Annotated[tuple[tuple[_Kind, _Detail], ...], msgspec.Meta(max_length=TROUBLES_LIMIT)]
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


class Available(Message, frozen=True, array_like=True, tag="partitions.available"):
    """Answers an announcement: the sender has a store, and can be asked for replicas."""


class AvailableForNow(Available, frozen=True, tag="partitions.available-for-now"):
    """The same from a peer that may not stay; see `tenure.py`.

    Attributes:
        joined_ms: The date on which it joined, or 0 unless it is a newcomer.
    """

    joined_ms: CountField
    has_slept: bool


class EchoWanted(Message, frozen=True, array_like=True, tag="partitions.echo-wanted"):
    """A voter measures its round trip to another; see `round_trips.py`."""

    sent_at: CountField


class Echo(Message, frozen=True, array_like=True, tag="partitions.echo"):
    """Answers `EchoWanted` at once, with the round trips that the sender has measured."""

    sent_at: CountField
    round_trips_us: Annotated[
        tuple[tuple[PeerIdField, CountField], ...], msgspec.Meta(max_length=ROUND_TRIPS_LIMIT)
    ]


class SpaceReport(Message, frozen=True, array_like=True, tag="partitions.space-report"):
    """How much disk space the sender has left; see `replica/disk_space.py`."""

    use: SpaceUse


class TroubleReport(Message, frozen=True, array_like=True, tag="partitions.trouble-report"):
    """The kind and the detail of each trouble that the sender has; see `replica/troubles.py`."""

    troubles: _Troubles


class Bulletin(msgspec.Struct, frozen=True, array_like=True):
    """What one peer has to tell all members of a mesh that forwards; see `bulletins.py`.

    Attributes:
        announcement: The partitions that it leads, if there are any.
        use: Its disk space, if it is short of that.
        keeps_tasks: It may have tasks or cached results, whether or not it leads a partition.
    """

    announcement: Announcement | None = None
    use: SpaceUse | None = None
    troubles: _Troubles = ()
    keeps_tasks: bool = False


class Edition(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """Names a bulletin. Within one boot of its author, a higher serial replaces a lower one."""

    author: PeerIdField
    boot: CountField
    serial: CountField


class SignedBulletin(Message, frozen=True, array_like=True, tag="partitions.bulletin"):
    """An encoded `Bulletin`. Its author has signed the array of `edition` and `body`."""

    edition: Edition
    body: Annotated[bytes, msgspec.Meta(max_length=BULLETIN_LIMIT)]
    signature: SignatureField


class BulletinDigest(Message, frozen=True, array_like=True, tag="partitions.bulletin-digest"):
    """The hash of the sorted editions that the sender holds."""

    editions: Annotated[bytes, msgspec.Meta(min_length=HASH_BYTES, max_length=HASH_BYTES)]


class BulletinList(Message, frozen=True, array_like=True, tag="partitions.bulletin-list"):
    """The editions that the sender has. It `is_final` if it answers another list."""

    editions: Annotated[tuple[Edition, ...], msgspec.Meta(max_length=EDITIONS_LIMIT)]
    is_final: bool


class Absences(Message, frozen=True, array_like=True, tag="partitions.absences"):
    """Tells a leader for how many milliseconds the peers of some of its replicas have been down."""

    peers: Annotated[
        tuple[tuple[PeerIdField, CountField], ...],
        msgspec.Meta(max_length=PARTITIONS_LIMIT * REPLICAS_LIMIT),
    ]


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


class ChunkId(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """Names a chunk of a snapshot.

    Attributes:
        stream: Numbers the snapshots that a leader sends in its term.
        sequence: Numbers the chunks of a snapshot from zero.
    """

    term: CountField
    stream: CountField
    sequence: CountField


class SnapshotChunk(Message, frozen=True, array_like=True, tag="partitions.snapshot-chunk"):
    """The next changes to the rows of a snapshot. The last chunk says where they then stand."""

    partition: PartitionField
    sender: NonceField
    receiver: NonceField
    chunk: ChunkId
    changes: tuple[Change, ...]
    snapshot: Snapshot | None


class ChunkQuery(Message, frozen=True, array_like=True, tag="partitions.chunk-query"):
    """Follows a chunk that has not been answered, and asks whether it was lost.

    Attributes:
        sends: How often the chunk had been sent before this query.
    """

    partition: PartitionField
    sender: NonceField
    receiver: NonceField
    chunk: ChunkId
    sends: CountField


class ChunkAnswered(Message, frozen=True, array_like=True, tag="partitions.chunk-answered"):
    """Says which chunk a follower wants: the next one, the same one again, or the first.

    Attributes:
        sends: Copied from the query, if this answers one.
    """

    partition: PartitionField
    sender: NonceField
    chunk: ChunkId
    wanted: CountField
    sends: CountField


class ChecksumReport(Message, frozen=True, array_like=True, tag="partitions.checksum-report"):
    """The checksum of a replica's rows at a log index. It is empty if the replica is too busy."""

    partition: PartitionField
    sender: NonceField
    index: CountField
    digest: Annotated[bytes, msgspec.Meta(max_length=CHECKSUM_BYTES)]


class IndependentChecksum(ChecksumReport, frozen=True, tag="partitions.independent-checksum"):
    """The same from a replica that is more than a copy of another; see `replica/standing.py`."""


class Verdict(Message, frozen=True, array_like=True, tag="partitions.verdict"):
    """A leader says whether the comparison at an index has confirmed or disputed a replica."""

    partition: PartitionField
    sender: NonceField
    receiver: NonceField
    index: CountField
    is_confirmed: bool


class ReplicaFaulty(Message, frozen=True, array_like=True, tag="partitions.replica-faulty"):
    """A leader tells a follower to retire; see `replica/repair.py`. Each heartbeat repeats it."""

    partition: PartitionField
    sender: NonceField
    receiver: NonceField
    term: CountField


class EvacuationWanted(Message, frozen=True, array_like=True, tag="partitions.evacuation-wanted"):
    """Asks all leaders to keep no replica at a peer. It is repeated with every heartbeat."""

    peer: PeerIdField
    request: CountField


class EvacuationDone(Message, frozen=True, array_like=True, tag="partitions.evacuation-done"):
    """These partitions, which the sender leads, have no replica at the peer."""

    peer: PeerIdField
    request: CountField
    partitions: Annotated[tuple[PartitionField, ...], msgspec.Meta(max_length=PARTITIONS_LIMIT)]


class ReportsWanted(Message, frozen=True, array_like=True, tag="partitions.reports-wanted"):
    """Asks a peer about the partitions that it leads. One that leads none does not answer."""

    request: CountField
    comparisons: Annotated[tuple[ComparisonWanted, ...], msgspec.Meta(max_length=PARTITIONS_LIMIT)]


class Reports(Message, frozen=True, array_like=True, tag="partitions.reports"):
    """Answers `ReportsWanted`."""

    request: CountField
    reports: Annotated[tuple[Report, ...], msgspec.Meta(max_length=PARTITIONS_LIMIT)]


class SurveyWanted(Message, frozen=True, array_like=True, tag="partitions.survey-wanted"):
    """Asks a member which replicas it holds, before a recovery."""

    request: CountField


class SurveyAnswered(Message, frozen=True, array_like=True, tag="partitions.survey-answered"):
    """The sender's complete replicas, and the number of partitions or 0 if it does not know it."""

    request: CountField
    partitions: Annotated[int, msgspec.Meta(ge=0, le=PARTITIONS_LIMIT)]
    replicas: Annotated[tuple[HeldReplica, ...], msgspec.Meta(max_length=SURVEYED_LIMIT)]


class RecoveryWanted(Message, frozen=True, array_like=True, tag="partitions.recovery-wanted"):
    """Passes an operator's `Recover` on to the peer that has the best replica."""

    partition: PartitionField
    is_empty: bool


FOR_LEADERS = (ReplicaOffered, ReplicaMissing, ChunkAnswered, ChecksumReport)
KINDS = (
    RaftMessages,
    Announcement,
    Available,
    ReplicaWanted,
    ReplicaOffered,
    ReplicaMissing,
    SnapshotChunk,
    ChunkQuery,
    ChunkAnswered,
    ChecksumReport,
    EvacuationWanted,
    EvacuationDone,
    SurveyWanted,
    SurveyAnswered,
    RecoveryWanted,
    ReportsWanted,
    Reports,
    SpaceReport,
    ReplicaFaulty,
    IndependentChecksum,
    Verdict,
    AvailableForNow,
    EchoWanted,
    Echo,
    TroubleReport,
    SignedBulletin,
    BulletinDigest,
    BulletinList,
    Absences,
)
FROM_ANY_MEMBER = (
    Available, AvailableForNow, ReplicaMissing, SpaceReport, SurveyWanted, ReportsWanted,
    EchoWanted, Echo, TroubleReport, SignedBulletin, BulletinDigest, BulletinList,
)  # fmt: skip
"""These ask a question, or say something about the sender alone. Any member passes bulletins on,
and their routes count only if their author may hold replicas."""
FROM_REPLICAS = tuple(kind for kind in KINDS if kind not in FROM_ANY_MEMBER)
"""These are taken only from peers that may hold replicas; see `mesh/core/replica_rights.py`."""
