"""What a peer writes down of ballots and of the ordered log."""

import msgspec

from protocols.voting.answers import SignedAnswer
from protocols.voting.messages import EvidenceField, LogBlock, Question
from protocols.wire import CountField, PeerIdField


class BallotRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.ballot"):
    """A ballot that is open here. `closes_ns` and `ends_ns` are by the wall clock.

    `lot` is what its panel was drawn by; empty before, and where all electors vote.
    """

    asked: Question
    closes_ns: CountField
    ends_ns: CountField
    lot: bytes = b""


class CastRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.cast"):
    """This elector's own answer, before anybody hears of it."""

    ballot: bytes
    answer: SignedAnswer
    text: bytes
    given: bytes = b""


class DecidedRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.decided-record"):
    """A settled ballot; its certificate is kept for those that are behind."""

    ballot: bytes
    certificate: bytes


class EndedRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.ended"):
    """A ballot that was given up; no answer of this elector's leaves in it any more."""

    ballot: bytes


class ErasedRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.erased"):
    """Of these ballots, only the hashes and the signatures are kept."""

    ballots: tuple[bytes, ...]


class FloorRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.floor"):
    """Requests of an opener up to this number are old: those that are not known are refused."""

    opener: bytes
    number: CountField


class VoteRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.mark-record"):
    """A vote of this elector's own, before anybody sees it, and the payload that it notarises."""

    ballot: bytes
    elector: int
    view: int
    phase: str
    digest: bytes
    signature: bytes
    payload: bytes


class BlockRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.block-record"):
    """A finalised block, as it would be shown to another."""

    block: LogBlock


class LogVoteRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.log-mark-record"):
    """A vote of this elector's own, before anybody sees it, and the block that it notarises."""

    height: int
    elector: int
    view: int
    phase: str
    digest: bytes
    signature: bytes
    payload: bytes


class LogStateRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.log-state"):
    """A ledger after some block, at a checkpoint; blocks up to it are only for others."""

    height: int
    head: bytes
    time_ms: int
    state: bytes
    epoch: int = 1


class LogElectorateRecord(
    msgspec.Struct, frozen=True, array_like=True, tag="voting.log-electorate"
):
    """Whose log it is: the bundle that the root has signed."""

    bundle: bytes


class ElectorateRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.electorate"):
    """The electorate's bundle. A later record replaces it."""

    bundle: bytes


class EvidenceRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.evidence"):
    """Evidence against an elector, and when it was known here by the wall clock."""

    elector: PeerIdField
    evidence: EvidenceField
    since_ns: int


class ReadmissionRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.standing"):
    """Whether this disk was found to be an older copy; a later record replaces it.

    `bar` is of the log: the last height that may have begun before.
    """

    is_restored: bool
    bar: int = 0


class BarRecord(msgspec.Struct, frozen=True, array_like=True, tag="voting.bar"):
    """In requests of an opener up to this number a restored elector signs nothing."""

    opener: PeerIdField
    number: CountField


BALLOT_RECORDS = (
    ElectorateRecord, BallotRecord, CastRecord, DecidedRecord, EndedRecord, FloorRecord, VoteRecord,
    ReadmissionRecord, BarRecord, EvidenceRecord, ErasedRecord,
)  # fmt: skip

LOG_RECORDS = (LogVoteRecord, BlockRecord, LogElectorateRecord, LogStateRecord, ReadmissionRecord)
