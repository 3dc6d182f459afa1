"""The events that the ballots and log machines emit."""

import msgspec

from protocols.voting.commands import LeaseAction
from protocols.voting.ledger import Result


class BallotOpened(msgspec.Struct, frozen=True, tag="voting.ballot-opened"):
    """This peer has opened a ballot for the local caller with the number `request`."""

    request: int
    ballot: bytes
    skill: str
    rule: str


class AnswerCast(msgspec.Struct, frozen=True, tag="voting.answer-cast"):
    """This peer has signed its answer in a ballot. If that is not a vote, `reason` says why."""

    ballot: bytes
    choice: bytes
    confidence: int
    reason: str


class BallotDecided(msgspec.Struct, frozen=True, tag="voting.ballot-decided"):
    """A quorum has finalised a ballot's set of answers, which is the same at all honest electors.

    Attributes:
        requests: the numbers of the local callers that wait for the ballot.
        ballot: the ballot's id.
        status: certified, leaning or undecided.
        margin: as in `rules.Tally`.
        certificate: the file that anybody can verify.
    """

    requests: tuple[int, ...]
    ballot: bytes
    status: str
    margin: int
    certificate: bytes


class BallotEnded(msgspec.Struct, frozen=True, tag="voting.ballot-ended"):
    """A ballot has ended here without a decision, as after its deadline or without a quorum."""

    requests: tuple[int, ...]
    ballot: bytes
    reason: str


class VoterContradicted(msgspec.Struct, frozen=True, tag="voting.voter-contradicted"):
    """A voter has signed two different answers to one ballot. `evidence` holds both."""

    ballot: bytes
    voter: bytes
    evidence: bytes


class ElectorContradicted(msgspec.Struct, frozen=True, tag="voting.elector-contradicted"):
    """An elector has signed two conflicting votes in a ballot. `evidence` holds both."""

    ballot: bytes
    elector: bytes
    evidence: bytes


class SuspectKnown(msgspec.Struct, frozen=True, tag="voting.suspect-known"):
    """This peer has stored new evidence that an elector equivocated, and passes it on."""

    elector: bytes
    offence: str


class ElectorateHeard(msgspec.Struct, frozen=True, tag="voting.electorate-heard"):
    """This peer has learned of a newer roll that the root signed, for the log to finalise."""

    bundle: bytes


class ElectorateChanged(msgspec.Struct, frozen=True, tag="voting.electorate-changed"):
    """This peer has adopted a new roll, whose electors decide its ballots from now on."""

    epoch: int
    electors: tuple[bytes, ...]


class LotWanted(msgspec.Struct, frozen=True, tag="voting.lot-wanted"):
    """Asks the log for a *lot*: the random seed that selects a ballot's panel of voters.

    The reply is `LotDrawn`.
    """

    ballot: bytes
    left_ms: int


class DiskFoundOld(msgspec.Struct, frozen=True, tag="voting.disk-found-old"):
    """Another peer has shown a signature of this elector that its own disk does not have.

    So the disk was restored from an older copy. The elector signs nothing until a quorum has told
    it what had begun before. `where` is ``ballots`` or ``log``.
    """

    where: str


class ElectorReadmitted(msgspec.Struct, frozen=True, tag="voting.readmitted"):
    """An elector with a restored disk signs again, in the ballots or heights that begin from now.

    `where` is ``ballots`` or ``log``. `bar` is the number of open ballots in which it still does
    not sign, or the last height at which it does not.
    """

    where: str
    bar: int


class PutInOrderDone(msgspec.Struct, frozen=True, tag="voting.put-in-order"):
    """The log has finalised and executed the actions of a `PutInOrder`, with these results.

    Attributes:
        request: the caller's number.
        height: the height of the block that holds them.
        time_ms: that block's log time.
        results: one for each action.
    """

    request: int
    height: int
    time_ms: int
    results: tuple[Result, ...]


class LeaseAnswered(msgspec.Struct, frozen=True):
    """The outcome of an `AskLease`.

    `reason` is ``held``, ``ended`` or ``full`` as in `Result`. Any other reason means that the
    outcome is not known yet. `text` explains it to people. `since` is as in `Ledger.tenant_since`.
    """

    request: int
    action: LeaseAction
    is_done: bool
    reason: str = ""
    text: str = ""
    token: int = 0
    ends_ms: int = 0
    since: int = 0
    vector: bytes = b""


class LotDrawn(msgspec.Struct, frozen=True, tag="voting.lot-drawn"):
    """The log has produced the random seed for a ballot's panel, which no elector could choose."""

    ballot: bytes
    lot: bytes


class LogContradicted(msgspec.Struct, frozen=True, tag="voting.log-contradicted"):
    """An elector has signed two conflicting votes at a height of the log. `evidence` holds both."""

    height: int
    elector: bytes
    evidence: bytes


class ElectorateSettled(msgspec.Struct, frozen=True, tag="voting.electorate-settled"):
    """The log has switched to a new roll, whose electors decide all later blocks and ballots."""

    bundle: bytes
