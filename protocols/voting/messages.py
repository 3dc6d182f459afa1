"""The wire messages of ballots and of the ordered log.

Whatever must convince a third peer is signed inside the messages: requests by their openers,
answers by their voters, orders by their submitters, and Simplex votes by their electors. Everything
else is attributed only to the peer that sent it.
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
"""The most bytes in one piece of evidence."""
FILE_LIMIT = 512 * 1024
"""The most bytes in a certificate with its bundle and texts."""
RESULTS_LIMIT = PARTS_LIMIT * (VALUE_LIMIT + 1024) + ACTIONS_LIMIT * (VECTOR_BYTES_LIMIT + 1024)
"""Bytes of the encoded results of an order that reads no more than `PARTS_LIMIT` values."""
OPEN_SHOWN_LIMIT = 256
OVER_SHOWN_LIMIT = 8
"""The most finished ballots, among those that a restarted elector answered, that `Seen` lists."""
NEWEST_LIMIT = 512
"""The most openers whose newest request `Seen` lists."""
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
    """A ballot's signed request, with the input and the options whose hashes the request holds.

    The opener sends it to the electors, which pass it on in reply to a `Want`. `origin` is what the
    voters' tasks inherit. It is signed separately, so certificates do not show it.
    """

    request: BodyField
    signature: SignatureField
    question: Annotated[bytes, msgspec.Meta(max_length=QUESTION_LIMIT)]
    options: OptionsField
    origin: Annotated[bytes, msgspec.Meta(max_length=ORIGIN_LIMIT)] = b""
    origin_signature: Annotated[bytes, msgspec.Meta(max_length=64)] = b""


class Want(Message, frozen=True, array_like=True, tag="voting.want"):
    """Asks for a ballot's `Question`, or its certificate if it is decided.

    A peer sends it mainly after a message about a ballot that it does not know.
    """

    ballot: HashField


class AnswerShown(Message, frozen=True, array_like=True, tag="voting.vote"):
    """A voter's signed answer, sent by the voter or relayed by another elector."""

    ballot: HashField
    elector: Annotated[int, msgspec.Meta(ge=0, lt=31)]
    answer: SignedAnswer
    text: TextField = b""
    """The normalised answer that the choice is a hash of; empty if unknown, or for a number."""
    given: TextField = b""
    """The answer as its voter spelled it, if the voter has signed that too."""


class Queued(Message, frozen=True, array_like=True, tag="voting.queued"):
    """A voter's report that its task still waits for a slot, which postpones the ballot's close."""

    ballot: HashField


class Decided(Message, frozen=True, array_like=True, tag="voting.decided"):
    """A decided ballot's certificate, sent to its opener and to any peer that is behind."""

    ballot: HashField
    certificate: Annotated[bytes, msgspec.Meta(max_length=FILE_LIMIT)]


class VoteShown(Message, frozen=True, array_like=True, tag="voting.mark-said"):
    """An elector's signed vote to notarise, nullify or finalise, in a ballot's Simplex instance."""

    ballot: HashField
    elector: ElectorField
    view: CountField
    phase: PhaseField
    digest: DigestField
    signature: SignatureField


class Proposal(Message, frozen=True, array_like=True, tag="voting.proposal"):
    """The set of answers that a view's leader proposes in a ballot.

    It is not signed, so it is accepted only from the leader itself.
    """

    ballot: HashField
    view: CountField
    payload: Annotated[bytes, msgspec.Meta(max_length=SET_LIMIT)]
    parent: Proof | None = None
    """The notarisation of an earlier view whose payload is proposed again."""


class ProofShown(Message, frozen=True, array_like=True, tag="voting.proof"):
    """A quorum's notarisation, nullification or finalisation in a ballot's Simplex instance."""

    ballot: HashField
    proof: Proof


# The ordered log.


class OrderSent(Message, frozen=True, array_like=True, tag="voting.order-sent"):
    """A signed order for the log, sent to electors by its submitter or relayed by an elector."""

    order: SignedOrder


class OrderResult(Message, frozen=True, array_like=True, tag="voting.order-result"):
    """An elector's report of an order's results, to a submitter that is not an elector.

    `order` is the order's digest. `height` is 0 if the elector no longer knows the results.
    `number` is that of the submitter's last order which this elector has applied.
    """

    order: DigestField
    number: CountField
    height: CountField
    time_ms: CountField
    results: ResultsField


class LogVote(Message, frozen=True, array_like=True, tag="voting.log-mark"):
    """An elector's signed vote to notarise, nullify or finalise, at one height of the log.

    `epoch`, here and below, identifies the roll that decides this height. 0 leaves it unstated.
    """

    height: CountField
    elector: ElectorField
    view: CountField
    phase: PhaseField
    digest: DigestField
    signature: SignatureField
    epoch: CountField = 0


class LogProposal(Message, frozen=True, array_like=True, tag="voting.log-proposal"):
    """The block that a view's leader proposes for one height of the log.

    It is not signed, so it is accepted only from the leader itself.
    """

    height: CountField
    view: CountField
    payload: BlockField
    parent: Proof | None = None
    epoch: CountField = 0


class LogProof(Message, frozen=True, array_like=True, tag="voting.log-proof"):
    """A quorum's notarisation, nullification or finalisation at one height of the log."""

    height: CountField
    proof: Proof
    epoch: CountField = 0


class LogWant(Message, frozen=True, array_like=True, tag="voting.log-want"):
    """Asks an elector for the finalised blocks after `height`, which is the sender's last."""

    height: CountField


class LogBlock(Message, frozen=True, array_like=True, tag="voting.log-block"):
    """A finalised block with its proof, for a peer that lacks it.

    `bundle` proves the roll that finalised the block. `state` is empty, or is the ledger's state
    before the block, whose digest the block holds.
    """

    payload: BlockField
    proof: Proof
    bundle: BundleField
    state: StateField = b""


class LeaseAsk(Message, frozen=True, array_like=True, tag="voting.lease-ask"):
    """A non-elector's request that an elector acquire, renew or release a task's lease for it."""

    request: CountField
    action: Acquire | Renew | Release | RenewWithVector | ReleaseWithVector


class LeaseAnswer(Message, frozen=True, array_like=True, tag="voting.lease-answer"):
    """An elector's reply to a `LeaseAsk`, with the outcome of the action.

    `verdict` is the log's result: ``done``, ``held``, ``ended`` or ``full``. Or it says why the
    elector did not submit the action:
    ``busy``, ``no-quorum``, ``not-elector`` or ``not-yours``. `ends_ms` is the end of the lease
    that was granted, or of the conflicting lease, which the peer `whose` holds. `since` is as in
    `Ledger.tenant_since`.
    """

    request: CountField
    verdict: Annotated[str, msgspec.Meta(max_length=16)]
    token: CountField = 0
    ends_ms: CountField = 0
    whose: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    since: CountField = 0
    vector: VectorField = b""


# The electorate, and evidence against electors.


class RollShown(Message, frozen=True, array_like=True, tag="voting.roll-shown"):
    """Announces a roll of electors to another peer, in a bundle that the mesh's root has signed."""

    bundle: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)]


class RollKnown(Message, frozen=True, array_like=True, tag="voting.roll-known"):
    """The epoch of a `RollShown` that was received, or for a stranger that of the sender's roll."""

    epoch: CountField


class EvidenceShown(Message, frozen=True, array_like=True, tag="voting.evidence-shown"):
    """Evidence that an elector has equivocated: two conflicting statements that it signed."""

    elector: PeerIdField
    evidence: EvidenceField


# Readmission: a restarted elector asks the others what it had signed.


class SeenVote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A vote that the enquiring elector signed, as another elector reports it back."""

    view: CountField
    phase: PhaseField
    digest: DigestField
    signature: SignatureField


VotesField = Annotated[tuple[SeenVote, ...], msgspec.Meta(max_length=VOTES_SHOWN_LIMIT)]


class SeenBallot(msgspec.Struct, frozen=True, array_like=True):
    """The answers, and the votes of its last view, that the enquiring elector signed in a ballot.

    The request is included, so that the enquirer can tell whether it has merely forgotten an old
    ballot.
    """

    request: BodyField
    answers: Annotated[tuple[SignedAnswer, ...], msgspec.Meta(max_length=2)]
    votes: VotesField = ()


class SeenRequest(msgspec.Struct, frozen=True, array_like=True):
    """An opener's newest signed request. Its requests with lower numbers began before this one."""

    request: BodyField
    signature: SignatureField


class Enquiry(Message, frozen=True, array_like=True, tag="voting.enquiry"):
    """A restarted elector's request for what it has signed in ballots. The reply is `Seen`."""

    number: CountField


class Seen(Message, frozen=True, array_like=True, tag="voting.seen"):
    """The reply to an `Enquiry`: what the enquirer signed in ballots, and the newest requests.

    `newest` has each opener's newest request that the sender knows.
    """

    number: CountField
    ballots: Annotated[
        tuple[SeenBallot, ...], msgspec.Meta(max_length=OPEN_SHOWN_LIMIT + OVER_SHOWN_LIMIT)
    ]
    newest: Annotated[tuple[SeenRequest, ...], msgspec.Meta(max_length=NEWEST_LIMIT)]


class LogEnquiry(Message, frozen=True, array_like=True, tag="voting.log-enquiry"):
    """A restarted elector's request for its own votes in the log. The reply is `LogSeen`."""

    number: CountField


class LogSeen(Message, frozen=True, array_like=True, tag="voting.log-seen"):
    """The reply to a `LogEnquiry`: the sender's height, and the enquirer's votes at the next."""

    number: CountField
    height: CountField
    votes: VotesField


MARKS_LIMIT = 512
Marks = Annotated[
    tuple[Annotated[bytes, msgspec.Meta(min_length=16, max_length=32)], ...],
    msgspec.Meta(max_length=MARKS_LIMIT),
]
"""Each mark selects the ballot with that id, and all ballots whose origin contains it."""


class EraseWanted(Message, frozen=True, array_like=True, tag="voting.erase"):
    """Asks a member to erase the questions and answer texts of the selected finished ballots."""

    number: CountField
    marks: Marks


class EraseDone(Message, frozen=True, array_like=True, tag="voting.erase-done"):
    """A member's confirmation that it has durably erased the ballots of an `EraseWanted`."""

    number: CountField


BALLOT_KINDS = (
    Question, Want, AnswerShown, Decided, RollShown, RollKnown, VoteShown, Proposal, ProofShown,
    Enquiry, Seen, EvidenceShown, Queued, EraseWanted, EraseDone,
)  # fmt: skip
LOG_KINDS = (
    OrderSent, OrderResult, LogVote, LogProposal, LogProof, LogWant, LogBlock, LeaseAsk,
    LeaseAnswer, LogEnquiry, LogSeen,
)  # fmt: skip
