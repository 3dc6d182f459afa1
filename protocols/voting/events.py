"""What ballots and the ordered log tell."""

import msgspec

from protocols.voting.commands import LeaseAction
from protocols.voting.ledger import Result


class BallotOpened(msgspec.Struct, frozen=True, tag="voting.ballot-opened"):
    """A ballot was opened here for a caller."""

    request: int
    ballot: bytes
    skill: str
    rule: str


class AnswerCast(msgspec.Struct, frozen=True, tag="voting.answer-cast"):
    """This peer voted, or abstained for a reason."""

    ballot: bytes
    choice: bytes
    confidence: int
    reason: str


class BallotDecided(msgspec.Struct, frozen=True, tag="voting.ballot-decided"):
    """A set of answers was settled, and every honest elector has the same.

    Attributes:
        requests: the callers here that wait for it.
        ballot: its id.
        status: certified, leaning or undecided.
        margin: as `rules.Tally` has it.
        certificate: the file that anybody can verify.
    """

    requests: tuple[int, ...]
    ballot: bytes
    status: str
    margin: int
    certificate: bytes


class BallotEnded(msgspec.Struct, frozen=True, tag="voting.ballot-ended"):
    """A ballot came to no end here: its deadline passed, or a quorum cannot be reached."""

    requests: tuple[int, ...]
    ballot: bytes
    reason: str


class VoterContradicted(msgspec.Struct, frozen=True, tag="voting.voter-contradicted"):
    """A voter signed two answers to one ballot. Its evidence is two signed answers."""

    ballot: bytes
    voter: bytes
    evidence: bytes


class ElectorContradicted(msgspec.Struct, frozen=True, tag="voting.elector-contradicted"):
    """An elector signed against itself while a ballot was settled: two votes are the evidence."""

    ballot: bytes
    elector: bytes
    evidence: bytes


class SuspectKnown(msgspec.Struct, frozen=True, tag="voting.suspect-known"):
    """Evidence against an elector is kept here from now on, and passed on."""

    elector: bytes
    offence: str


class ElectorateHeard(msgspec.Struct, frozen=True, tag="voting.electorate-heard"):
    """The root has signed a later electorate. The log is to settle it."""

    bundle: bytes


class ElectorateChanged(msgspec.Struct, frozen=True, tag="voting.electorate-changed"):
    """From here on these peers decide, as far as this peer knows."""

    epoch: int
    electors: tuple[bytes, ...]


class LotWanted(msgspec.Struct, frozen=True, tag="voting.lot-wanted"):
    """A ballot's panel is to be drawn by a lot of the log. Answered by `LotDrawn`."""

    ballot: bytes
    left_ms: int


class DiskFoundOld(msgspec.Struct, frozen=True, tag="voting.disk-found-old"):
    """Somebody has seen statements of this elector's that its disk does not know.

    Its disk is an older copy. It abstains until a quorum has told it what began before.
    `where`: ballots, or log.
    """

    where: str


class ElectorReadmitted(msgspec.Struct, frozen=True, tag="voting.readmitted"):
    """An elector on an older copy of its disk signs again, in what begins from now on.

    `where`: ballots, or log. `bar`: how many open ballots it leaves to the others, or the
    height up to which it does.
    """

    where: str
    bar: int


class PutInOrderDone(msgspec.Struct, frozen=True, tag="voting.put-in-order"):
    """Actions were finalised.

    Attributes:
        request: the caller's number.
        height: at which height.
        time_ms: the log time there.
        results: one for each action.
    """

    request: int
    height: int
    time_ms: int
    results: tuple[Result, ...]


class LeaseAnswered(msgspec.Struct, frozen=True):
    """What came of `AskLease`.

    `reason`: ``held``, ``ended`` or ``full`` as in `Result`; any other means that nothing is
    known yet. `text` says it to people. `since` is as in `Ledger.tenant_since`.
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
    """A lot is in the log, and nobody could choose it."""

    ballot: bytes
    lot: bytes


class LogContradicted(msgspec.Struct, frozen=True, tag="voting.log-contradicted"):
    """An elector signed against itself in the log: two votes are the evidence."""

    height: int
    elector: bytes
    evidence: bytes


class ElectorateSettled(msgspec.Struct, frozen=True, tag="voting.electorate-settled"):
    """A later electorate is in the log: it settles whatever comes after."""

    bundle: bytes
