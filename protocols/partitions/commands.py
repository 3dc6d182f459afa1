"""What a peer asks of its partitions. `storage/store.py` has the answers of the disk."""

import msgspec

from protocols.partitions.reports import ComparisonWanted
from protocols.partitions.storage.store import Change, ChecksumComputed, Written
from protocols.signals import TroubleNoted


class Commit(msgspec.Struct, frozen=True, tag="partitions.commit", gc=False):
    """Changes rows of a partition that this peer leads, atomically.

    The leader's own reads see the changes at once. Nothing that rests on them, or on any other
    read, may be shown to anybody before `Committed` reports this number. A commit without changes
    writes nothing: it confirms that the reads before it were made by the current leader.

    It is refused as ``NotLeader``, ``Busy``, ``TooLarge`` or ``Invalid``, and then nothing has
    changed.

    Attributes:
        number: Chosen by the caller. It must be above zero and grow with each commit of one
            leadership.
        is_throttled: The caller limits how much it has uncommitted, so this is never ``Busy``.
    """

    partition: int
    number: int
    changes: tuple[Change, ...] = ()
    is_throttled: bool = False


class ProposeCommits(msgspec.Struct, frozen=True, tag="partitions.propose-commits", gc=False):
    """Proposes the commits that are ready and starts the next write, as the next wake-up would.

    A driver gives it after a batch of inputs, to save the turn of its loop that a wake-up takes.
    """


class CompareReplicas(msgspec.Struct, frozen=True, tag="partitions.compare-replicas"):
    """Has all replicas of a partition that this peer leads compute their checksums.

    It is answered by `ReplicasCompared`, or refused as ``NotLeader`` or ``Busy``.
    """

    partition: int


class RequestReports(msgspec.Struct, frozen=True, tag="partitions.request-reports"):
    """Asks all leaders, wherever they are, for reports. Each answer is a `LeaderReported`.

    Nothing is sent again, so a caller that misses a partition repeats the command.
    """

    request: int
    comparisons: tuple[ComparisonWanted, ...] = ()


class TransferLeaderships(msgspec.Struct, frozen=True, tag="partitions.transfer-leaderships"):
    """This peer is about to stop, so other voters should lead. No membership changes."""


class Evacuate(msgspec.Struct, frozen=True, tag="partitions.evacuate"):
    """Moves all replicas away from a peer that is to be removed; `Evacuated` follows.

    It lasts until the evacuated peer has gone or the peer that was given the command stops. It
    lowers the number of a partition's voters where too few peers remain.

    It is refused as ``LastPeer`` if no other peer could take the replicas.
    Like `SurveyReplicas` and `Recover`, it is refused as ``NotAllowed`` at a peer that may not hold
    replicas.
    """

    peer: bytes


class RetireReplicas(msgspec.Struct, frozen=True, tag="partitions.retire-replicas"):
    """The store may be an older copy, so its replicas must never vote or acknowledge again.

    The driver gives this command before it lets the peer receive anything. The rows stay on disk
    for `Recover` until the partitions have replaced the replicas.
    """


class SurveyReplicas(msgspec.Struct, frozen=True, tag="partitions.survey-replicas"):
    """Asks all peers that may hold replicas what they hold. Each answer is a `ReplicasSurveyed`."""

    request: int


class Recover(msgspec.Struct, frozen=True, tag="partitions.recover"):
    """Starts a new generation of a partition from one peer's replica, as its only voter.

    This is for an operator whose partition has lost its majority for good. Commits that this
    replica never received are lost. It is refused as ``NoReplica`` if this peer has no complete
    and undamaged replica, and as ``HasLeader`` while it leads the partition or hears its leader.

    Attributes:
        peer: Whose replica to start from, if not this peer's. Its refusal is not reported.
        is_empty: Start without rows if that peer has no complete and undamaged replica.
    """

    partition: int
    peer: bytes = b""
    is_empty: bool = False


class SpaceMeasured(msgspec.Struct, frozen=True, tag="partitions.space-measured"):
    """How many bytes this peer's store uses and may use. Until it is given, there is no limit.

    Attributes:
        is_quota: The limit is the peer's quota, and not the room on its disk.
    """

    used_bytes: int
    limit_bytes: int
    is_quota: bool


COMMANDS = (
    Commit,
    ProposeCommits,
    CompareReplicas,
    RequestReports,
    TransferLeaderships,
    Evacuate,
    RetireReplicas,
    SurveyReplicas,
    Recover,
    SpaceMeasured,
    TroubleNoted,
    Written,
    ChecksumComputed,
)
"""Everything that the partitions take from outside the core."""
