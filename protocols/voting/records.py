"""The journal records of ballots and of the ordered log."""

import msgspec

from protocols.voting.answers import SignedAnswer
from protocols.voting.messages import EvidenceField, LogBlock, Question
from protocols.wire import CountField, PeerIdField


class BallotRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.ballot"):
    """A ballot that is open at this peer. `closes_ns` and `ends_ns` are wall clock times.

    `lot` is the seed of its panel. It is empty before the draw, and if all electors vote.
    """

    asked: Question
    closes_ns: CountField
    ends_ns: CountField
    lot: bytes = b""


class CastRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.cast"):
    """This elector's own answer in a ballot, which is stored before it is sent."""

    ballot: bytes
    answer: SignedAnswer
    text: bytes
    given: bytes = b""


class DecidedRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.decided-record"):
    """A decided ballot's certificate, which is kept for peers that are behind."""

    ballot: bytes
    certificate: bytes


class EndedRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.ended"):
    """A ballot that ended without a decision. This elector sends no more answers in it."""

    ballot: bytes


class ErasedRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.erased"):
    """Ballots whose questions and texts were erased. Only hashes and signatures are kept."""

    ballots: tuple[bytes, ...]


class FloorRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.floor"):
    """An opener's floor: its unknown requests up to `number` may be forgotten, and are refused."""

    opener: bytes
    number: CountField


class VoteRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.mark-record"):
    """This elector's vote in a ballot, stored before it is sent, with the payload it notarises."""

    ballot: bytes
    elector: int
    view: int
    phase: str
    digest: bytes
    signature: bytes
    payload: bytes


class BlockRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.block-record"):
    """A finalised block with its proof, in the form in which it is sent to other peers."""

    block: LogBlock


class LogVoteRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.log-mark-record"):
    """This elector's vote in the log, stored before it is sent, with the block it notarises."""

    height: int
    elector: int
    view: int
    phase: str
    digest: bytes
    signature: bytes
    payload: bytes


class LogStateRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.log-state"):
    """A checkpoint of the ledger after the block at `height`.

    Stored blocks up to that height are not replayed, and are kept only for other peers.
    """

    height: int
    head: bytes
    time_ms: int
    state: bytes
    epoch: int = 1


class LogElectorateRecord(
    msgspec.Struct, frozen=True, array_like=True, tag="voting.log-electorate"
):
    """The bundle of the roll that this peer's log follows."""

    bundle: bytes


class ElectorateRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.electorate"):
    """The bundle of the roll that decides this peer's ballots. A later record replaces it."""

    bundle: bytes


class EvidenceRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.evidence"):
    """Evidence against an elector, and the wall clock time at which this peer learned of it."""

    elector: PeerIdField
    evidence: EvidenceField
    since_ns: int


class ReadmissionRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.standing"):
    """Whether this elector's disk is a restored older copy. A later record replaces this one.

    In the log, `bar` is the last height at which it may have voted before the restore.
    """

    is_restored: bool
    bar: int = 0


class BarRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.bar"):
    """Bars an elector with a restored disk from signing in an opener's ballots up to `number`."""

    opener: PeerIdField
    number: CountField


BALLOT_RECORDS = (
    ElectorateRecord, BallotRecord, CastRecord, DecidedRecord, EndedRecord, FloorRecord, VoteRecord,
    ReadmissionRecord, BarRecord, EvidenceRecord, ErasedRecord,
)  # fmt: skip

LOG_RECORDS = (LogVoteRecord, BlockRecord, LogElectorateRecord, LogStateRecord, ReadmissionRecord)
