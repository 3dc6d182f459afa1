"""What the partitions tell their peer."""

import msgspec

from protocols.partitions.membership.lost_majority import HeldReplica
from protocols.partitions.reports import Report
from protocols.partitions.routes import Generation, Route
from protocols.signals import SpaceLevel


class LeadershipStarted(msgspec.Struct, frozen=True, tag="partitions.leadership-started"):
    """This peer leads a partition and has applied all earlier commits: it may read and commit."""

    partition: int
    generation: Generation
    term: int
    partitions: int
    """How many the mesh has."""


class LeadershipEnded(msgspec.Struct, frozen=True, tag="partitions.leadership-ended"):
    """This peer has stopped leading a partition.

    Attributes:
        proposed: Commits up to this number that were not reported may still take effect, each
            only if all before it do. Later ones never will.
    """

    partition: int
    proposed: int


class Committed(msgspec.Struct, frozen=True, tag="partitions.committed", gc=False):
    """A majority of the voters has synced all commits up to `number`.

    Attributes:
        copies: How many peers have told the leader that they have synced them.
    """

    partition: int
    number: int
    copies: int


class RouteChanged(msgspec.Struct, frozen=True, tag="partitions.route-changed"):
    """A partition has another leader or other replicas."""

    route: Route
    partitions: int
    """How many the mesh has."""


class ReplicasCompared(msgspec.Struct, frozen=True, tag="partitions.replicas-compared"):
    """The checksums of a partition's replicas at one log index, by replica id.

    A replica that did not answer in time, or was still catching up, is left out. One that could not
    read its rows has `checksum.DAMAGED`.
    """

    partition: int
    index: int
    checksums: tuple[tuple[bytes, bytes], ...]


class LeaderReported(msgspec.Struct, frozen=True, tag="partitions.leader-reported"):
    """One peer has answered `RequestReports` for the partitions that it leads."""

    request: int
    reports: tuple[Report, ...]


class Evacuated(msgspec.Struct, frozen=True, tag="partitions.evacuated"):
    """No partition has a replica at this peer any more."""

    peer: bytes


class ReplicasSurveyed(msgspec.Struct, frozen=True, tag="partitions.replicas-surveyed"):
    """One member's answer to `SurveyReplicas`.

    Attributes:
        partitions: How many the mesh has, or 0 if that member has not heard of them.
    """

    request: int
    peer: bytes
    partitions: int
    replicas: tuple[HeldReplica, ...]


class ReplicaRetired(msgspec.Struct, frozen=True, tag="partitions.replica-retired"):
    """A replica at this peer has stopped taking part for good, for the given reason."""

    partition: int
    reason: str


class PartitionRecovered(msgspec.Struct, frozen=True, tag="partitions.recovered"):
    """An operator's recovery has started a new generation at this peer, from its rows or empty."""

    partition: int
    is_empty: bool


class SpaceChanged(msgspec.Struct, frozen=True, tag="partitions.space-changed"):
    """This peer's store has reached another level of its disk space."""

    space: SpaceLevel
    used_bytes: int
    limit_bytes: int


class TroubleChanged(msgspec.Struct, frozen=True, tag="partitions.trouble-changed"):
    """A trouble of this peer has begun, or has ended if `detail` is empty."""

    trouble: str
    detail: str


class BackupSuperseded(msgspec.Struct, frozen=True, tag="partitions.backup-superseded"):
    """This peer was restored from an old backup, and has given up what it committed since.

    Attributes:
        leader: The peer whose routes showed that the mesh had gone on.
    """

    leader: bytes
