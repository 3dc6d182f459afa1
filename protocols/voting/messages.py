"""What electors and other peers say to each other.

What must convince others is signed inside the messages: requests by their openers, answers by
their voters, orders by their submitters, and what electors sign in Simplex. All else counts for
the link on which it came.
"""

from typing import Annotated

import msgspec

from protocols.signals import VECTOR_BYTES_LIMIT, VectorField
from protocols.voting.answers import SET_LIMIT, SignedAnswer
from protocols.voting.blocks import ACTIONS_LIMIT, BLOCK_LIMIT, SignedOrder
from protocols.voting.electorate import BUNDLE_LIMIT
from protocols.voting.ledger import (
    BYTES_LIMIT,
    PARTS_LIMIT,
    VALUE_LIMIT,
    Acquire,
    Release,
    ReleaseWithVector,
    Renew,
    RenewWithVector,
)
from protocols.voting.normalising import ANSWER_LIMIT
from protocols.voting.requests import (
    OPTIONS_LIMIT,
    ORIGIN_LIMIT,
    QUESTION_LIMIT,
    REQUEST_LIMIT,
    HashField,
)
from protocols.voting.votes import DigestField, ElectorField, PhaseField, Proof
from protocols.wire import CountField, Message, PeerIdField, SignatureField

EVIDENCE_LIMIT = 4096
"""Bytes of one piece of evidence."""
FILE_LIMIT = 512 * 1024
"""Bytes of a certificate with its bundle and texts."""
RESULTS_LIMIT = PARTS_LIMIT * (VALUE_LIMIT + 1024) + ACTIONS_LIMIT * (VECTOR_BYTES_LIMIT + 1024)
"""Bytes of the encoded results of an order that reads no more than `PARTS_LIMIT` values."""
OPEN_SHOWN_LIMIT = 256
OVER_SHOWN_LIMIT = 8
"""Of the ballots that are over and that an elector has answered, the last so many are told."""
NEWEST_LIMIT = 512
"""Openers whose newest request is told."""
VOTES_SHOWN_LIMIT = 3

BodyField = Annotated[bytes, msgspec.Meta(max_length=REQUEST_LIMIT)]
TextField = Annotated[bytes, msgspec.Meta(max_length=ANSWER_LIMIT)]
OptionsField = Annotated[tuple[TextField, ...], msgspec.Meta(max_length=OPTIONS_LIMIT)]
BlockField = Annotated[bytes, msgspec.Meta(max_length=BLOCK_LIMIT)]
BundleField = Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)]
StateField = Annotated[bytes, msgspec.Meta(max_length=2 * BYTES_LIMIT)]
ResultsField = Annotated[bytes, msgspec.Meta(max_length=RESULTS_LIMIT)]
EvidenceField = Annotated[bytes, msgspec.Meta(max_length=EVIDENCE_LIMIT)]


# Ballots.


class Question(Message, frozen=True, array_like=True, tag="voting.question"):
    """A request, and what it holds the hashes of. Electors pass it on to those that want it.

    `origin` is what the voters' tasks inherit. It is signed apart, so certificates do not show it.
    """

    request: BodyField
    signature: SignatureField
    question: Annotated[bytes, msgspec.Meta(max_length=QUESTION_LIMIT)]
    options: OptionsField
    origin: Annotated[bytes, msgspec.Meta(max_length=ORIGIN_LIMIT)] = b""
    origin_signature: Annotated[bytes, msgspec.Meta(max_length=64)] = b""


class Want(Message, frozen=True, array_like=True, tag="voting.want"):
    """Something was said of a ballot that its hearer does not know: what is it?"""

    ballot: HashField


class AnswerShown(Message, frozen=True, array_like=True, tag="voting.vote"):
    """A voter's answer, from itself or passed on by an elector that had not seen it before."""

    ballot: HashField
    elector: Annotated[int, msgspec.Meta(ge=0, lt=31)]
    answer: SignedAnswer
    text: TextField = b""
    """What the choice is a hash of; empty where that is not known, or the choice is a number."""
    given: TextField = b""
    """The answer as its voter gave it, if that is signed too."""


class Queued(Message, frozen=True, array_like=True, tag="voting.queued"):
    """The sender is a voter whose task still waits for a slot."""

    ballot: HashField


class Decided(Message, frozen=True, array_like=True, tag="voting.decided"):
    """A ballot is settled; the file proves it. To its opener, and to whoever is behind."""

    ballot: HashField
    certificate: Annotated[bytes, msgspec.Meta(max_length=FILE_LIMIT)]


class VoteShown(Message, frozen=True, array_like=True, tag="voting.mark-said"):
    """An elector notarises, nullifies or finalises."""

    ballot: HashField
    elector: ElectorField
    view: CountField
    phase: PhaseField
    digest: DigestField
    signature: SignatureField


class Proposal(Message, frozen=True, array_like=True, tag="voting.proposal"):
    """A leader's payload. Nothing is signed: it counts for the link on which it came."""

    ballot: HashField
    view: CountField
    payload: Annotated[bytes, msgspec.Meta(max_length=SET_LIMIT)]
    parent: Proof | None = None
    """The notarisation of an earlier view whose payload is proposed again."""


class ProofShown(Message, frozen=True, array_like=True, tag="voting.proof"):
    """A notarisation, nullification or finalisation."""

    ballot: HashField
    proof: Proof


# The ordered log.


class OrderSent(Message, frozen=True, array_like=True, tag="voting.order-sent"):
    """A peer asks electors for something to be put in order, or an elector passes it on."""

    order: SignedOrder


class OrderResult(Message, frozen=True, array_like=True, tag="voting.order-result"):
    """An elector tells a peer that is none what came of its order.

    `order` is the order's digest, `height` 0 where what came of it is not known any more;
    `number` is of the submitter's last order that was applied, as far as this elector is.
    """

    order: DigestField
    number: CountField
    height: CountField
    time_ms: CountField
    results: ResultsField


class LogVote(Message, frozen=True, array_like=True, tag="voting.log-mark"):
    """An elector notarises, nullifies or finalises at a height.

    `epoch`, here and below, says by which electors it is settled; 0 in what earlier versions say.
    """

    height: CountField
    elector: ElectorField
    view: CountField
    phase: PhaseField
    digest: DigestField
    signature: SignatureField
    epoch: CountField = 0


class LogProposal(Message, frozen=True, array_like=True, tag="voting.log-proposal"):
    """A leader's block. Nothing is signed: it counts for the link on which it came."""

    height: CountField
    view: CountField
    payload: BlockField
    parent: Proof | None = None
    epoch: CountField = 0


class LogProof(Message, frozen=True, array_like=True, tag="voting.log-proof"):
    """A notarisation, nullification or finalisation at a height."""

    height: CountField
    proof: Proof
    epoch: CountField = 0


class LogWant(Message, frozen=True, array_like=True, tag="voting.log-want"):
    """Who has more than this height?"""

    height: CountField


class LogBlock(Message, frozen=True, array_like=True, tag="voting.log-block"):
    """A finalised block and its proof, for one that lacks it.

    `bundle` is of the electorate that settled it. `state` is empty, or the ledger's state
    before it, which the block has the digest of.
    """

    payload: BlockField
    proof: Proof
    bundle: BundleField
    state: StateField = b""


class LeaseAsk(Message, frozen=True, array_like=True, tag="voting.lease-ask"):
    """A peer that is no elector wants a lease for an exclusive task."""

    request: CountField
    action: Acquire | Renew | Release | RenewWithVector | ReleaseWithVector


class LeaseAnswer(Message, frozen=True, array_like=True, tag="voting.lease-answer"):
    """An elector says what the log made of it.

    `verdict`: ``done``, ``held``, ``ended`` or ``full``; or why it was not put in order:
    ``busy``, ``no-quorum``, ``not-elector`` or ``not-yours``. `ends_ms` is of the lease that was
    granted, or of the one that is in the way; `whose` is the peer that has that. `since` is as in
    `Ledger.tenant_since`.
    """

    request: CountField
    verdict: Annotated[str, msgspec.Meta(max_length=16)]
    token: CountField = 0
    ends_ms: CountField = 0
    whose: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    since: CountField = 0
    vector: VectorField = b""


# Who the electors are, and which of them lied.


class RollShown(Message, frozen=True, array_like=True, tag="voting.roll-shown"):
    """Who the electors are, for a peer that is none; the mesh's root signed it."""

    bundle: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)]


class RollKnown(Message, frozen=True, array_like=True, tag="voting.roll-known"):
    """The answer: a peer has heard of the electors of an epoch."""

    epoch: CountField


class EvidenceShown(Message, frozen=True, array_like=True, tag="voting.evidence-shown"):
    """An elector signed against itself; here is what."""

    elector: PeerIdField
    evidence: EvidenceField


# What an elector that starts again asks the others, and what they tell it of itself.


class SeenVote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A vote of whoever asked."""

    view: CountField
    phase: PhaseField
    digest: DigestField
    signature: SignatureField


VotesField = Annotated[tuple[SeenVote, ...], msgspec.Meta(max_length=VOTES_SHOWN_LIMIT)]


class SeenBallot(msgspec.Struct, frozen=True, array_like=True):
    """What whoever asked has signed in a ballot, its last view's votes alone.

    The request comes along, so that it can be told from one that was forgotten.
    """

    request: BodyField
    answers: Annotated[tuple[SignedAnswer, ...], msgspec.Meta(max_length=2)]
    votes: VotesField = ()


class SeenRequest(msgspec.Struct, frozen=True, array_like=True):
    """The newest request of an opener; all that have a lower number began before it."""

    request: BodyField
    signature: SignatureField


class Enquiry(Message, frozen=True, array_like=True, tag="voting.enquiry"):
    """What have you seen of me in ballots?"""

    number: CountField


class Seen(Message, frozen=True, array_like=True, tag="voting.seen"):
    """This, and nothing else."""

    number: CountField
    ballots: Annotated[
        tuple[SeenBallot, ...], msgspec.Meta(max_length=OPEN_SHOWN_LIMIT + OVER_SHOWN_LIMIT)
    ]
    newest: Annotated[tuple[SeenRequest, ...], msgspec.Meta(max_length=NEWEST_LIMIT)]


class LogEnquiry(Message, frozen=True, array_like=True, tag="voting.log-enquiry"):
    """What have you seen of me in the log?"""

    number: CountField


class LogSeen(Message, frozen=True, array_like=True, tag="voting.log-seen"):
    """My height, and your votes at the next one."""

    number: CountField
    height: CountField
    votes: VotesField


MARKS_LIMIT = 512
Marks = Annotated[
    tuple[Annotated[bytes, msgspec.Meta(min_length=16, max_length=32)], ...],
    msgspec.Meta(max_length=MARKS_LIMIT),
]
"""Each selects the ballot with this id, and those that have it in their origin."""


class EraseWanted(Message, frozen=True, array_like=True, tag="voting.erase"):
    """Asks a member to drop the questions and answer texts of some ballots that are over."""

    number: CountField
    marks: Marks


class EraseDone(Message, frozen=True, array_like=True, tag="voting.erase-done"):
    """That is on the member's disk."""

    number: CountField


BALLOT_KINDS = (
    Question, Want, AnswerShown, Decided, RollShown, RollKnown, VoteShown, Proposal, ProofShown,
    Enquiry, Seen, EvidenceShown, Queued, EraseWanted, EraseDone,
)  # fmt: skip
LOG_KINDS = (
    OrderSent, OrderResult, LogVote, LogProposal, LogProof, LogWant, LogBlock, LeaseAsk,
    LeaseAnswer, LogEnquiry, LogSeen,
)  # fmt: skip
