"""Voters' signed answers, and the set of them on which the electors agree.

A voter signs one answer in a ballot: a choice, or none if it abstains. Two different answers that
one voter has signed are evidence against it, and neither counts. The set S that a leader proposes
holds, for each voter that has answered, its answer or two that contradict each other, all with
their signatures. Its encoding is canonical: decoding and encoding it gives the same bytes.

Under a `Request2`, what a voter signs as its choice has four more forms:

    choice ‖ hash    a vote, with the hash of the answer as it was spelled
    INVALID ‖ hash   an answer that cannot be counted, such as one that is none of the options
    UNANSWERED       its skill failed, or its time ran out
    UNAVAILABLE      its skill failed because its model's provider has an outage

The last three may hide an objection, so they count like voters who were left out of S.

Under a `Request3`, a voter that has relied on other parties (`protocols/sources.py`) signs them in
the same field: the choice's length in one byte, the choice padded with zeros to 64 bytes, and the
encoded sources. No plain choice is that long. So the formats of sets, records and evidence are the
same in all versions.

Under a `Request4`, a voter also signs the name of its agent. It sets the top bit of that first
byte, and puts the name's length and the name before the sources, if it has any. In a ballot on one
field, the hash behind a vote is that of the whole answer, and it may follow a number too.
"""

import itertools
from collections.abc import Sequence
from typing import Annotated

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.identity import Keyring
from protocols.sources import SOURCES_BYTES, SOURCES_LIMIT, Sources, SourcesField, merged
from protocols.voting.normalising import NUMBERS, is_number
from protocols.voting.requests import Request, Request2, Request3, Request4, field_of
from protocols.voting.rules import NO_CHOICE, Tally, parse_rule, tally
from protocols.wire import CountField, Message, SignatureField, encode

ANSWER_DOMAIN = "voting.answer"
CHOICE_BYTES = 32
INVALID, UNANSWERED, UNAVAILABLE = b"\xc1", b"\xc0", b"\xc2"
"""The markers of answers that are not votes. None of them is a number in MessagePack."""
UNSTATED = -1
"""The confidence of a voter that stated none."""
CONFIDENCE_MOST = 1_000
"""The confidence of a voter that is certain, in thousandths."""
ELECTORS_LIMIT = 31
PLAIN_BYTES = 2 * CHOICE_BYTES
"""The longest choice without sources."""
AGENT_BYTES = 128
"""The longest name of an agent, in UTF-8."""
NAMES_AGENT = 0x80
"""The bit of a packed choice's first byte which says that an agent's name follows the choice."""
CHOICE_LIMIT = PLAIN_BYTES + 5 + AGENT_BYTES + SOURCES_BYTES + 2 * SOURCES_LIMIT
SET_LIMIT = ELECTORS_LIMIT * 2 * (CHOICE_LIMIT + 96)
"""The most bytes of an encoded set, with the lot of a panel."""

ChoiceField = Annotated[bytes, msgspec.Meta(max_length=CHOICE_LIMIT)]
ConfidenceField = Annotated[int, msgspec.Meta(ge=UNSTATED, le=CONFIDENCE_MOST)]


class Answer(Message, frozen=True, array_like=True, tag="voting.answer"):
    """The body that a voter signs: its choice and confidence in one ballot of one epoch."""

    epoch: CountField
    ballot: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    choice: ChoiceField
    confidence: ConfidenceField


class SignedAnswer(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """A voter's choice and confidence with its signature, in a ballot that the context names."""

    choice: ChoiceField
    confidence: ConfidenceField
    signature: SignatureField

    @property
    def plain(self) -> bytes:
        """The signed choice without the agent and the sources that may be packed into it."""
        signed = self.choice
        if len(signed) <= PLAIN_BYTES:
            return signed
        return signed[1 : 1 + PLAIN_BYTES][: signed[0] & ~NAMES_AGENT]

    @property
    def agent(self) -> str:
        """The name of the agent that gave the answer, or "" if the voter has not signed one."""
        rest = self.choice[1 + PLAIN_BYTES :]
        if not (rest and self.choice[0] & NAMES_AGENT):
            return ""
        return rest[1 : 1 + rest[0]].decode(errors="replace")

    @property
    def sources(self) -> Sources:
        """The parties on which the voter has relied. `is_choice` refuses malformed ones."""
        rest = self.choice[1 + PLAIN_BYTES :]
        if rest and self.choice[0] & NAMES_AGENT:
            rest = rest[1 + rest[0] :]
        if not rest:
            return ()
        try:
            found: Sources = _sources_decoder.decode(rest)
        except UNDECODABLE:
            return ()
        return found

    @property
    def is_invalid(self) -> bool:
        """Whether the voter gave an answer that cannot be counted, such as a wrong option."""
        return self.plain[:-CHOICE_BYTES] == INVALID

    @property
    def vote(self) -> bytes:
        """The choice that this answer supports; `NO_CHOICE` if it abstains or has failed."""
        plain = self.plain
        vote = plain[:-CHOICE_BYTES] or plain
        return NO_CHOICE if vote == INVALID != plain or plain in (UNANSWERED, UNAVAILABLE) else vote

    @property
    def given(self) -> bytes:
        """The hash of the answer as its voter spelled it; empty if that is not signed too."""
        plain = self.plain
        return plain[-CHOICE_BYTES:] if len(plain) > CHOICE_BYTES else b""

    def contradicts(self, other: "SignedAnswer") -> bool:
        """Return whether two answers conflict, so that no honest voter signs both."""
        return (self.choice, self.confidence) != (other.choice, other.confidence)


class Answered(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One voter's entry in a set: its answer, or two answers that contradict each other."""

    elector: Annotated[int, msgspec.Meta(ge=0, lt=ELECTORS_LIMIT)]
    answers: Annotated[tuple[SignedAnswer, ...], msgspec.Meta(min_length=1, max_length=2)]

    @property
    def counted(self) -> bytes:
        """The choice to count for this voter; `NO_CHOICE` if it contradicted itself."""
        return self.answers[0].vote if len(self.answers) == 1 else NO_CHOICE

    @property
    def is_invalid(self) -> bool:
        """Whether the voter has exactly one answer, and that answer is invalid."""
        return len(self.answers) == 1 and self.answers[0].is_invalid

    @property
    def is_unanswered(self) -> bool:
        """Whether the voter's only answer says that its skill failed or ran out of time."""
        return len(self.answers) == 1 and self.answers[0].plain in (UNANSWERED, UNAVAILABLE)


AnswerSet = tuple[Answered, ...]
_decoder = msgspec.msgpack.Decoder(
    Annotated[tuple[Answered, ...], msgspec.Meta(max_length=ELECTORS_LIMIT)]
)
_sources_decoder = msgspec.msgpack.Decoder(SourcesField)


def with_sources(choice: bytes, sources: Sources, agent: str = "") -> bytes:
    """Pack a choice, the sources that it relies on and its agent into the bytes that are signed."""
    if not (sources or agent):
        return choice
    if len(name := agent.encode()) > AGENT_BYTES:
        name = f"{name[: AGENT_BYTES - 3].decode(errors='ignore')}…".encode()
    packed = bytes((len(choice) | (NAMES_AGENT if name else 0),)) + choice.ljust(PLAIN_BYTES, b"\0")
    if name:
        packed += bytes((len(name),)) + name
    return packed + encode(merged(sources)) if sources else packed


def sign_answer(
    keyring: Keyring, epoch: int, ballot: bytes, choice: bytes, confidence: int = UNSTATED
) -> SignedAnswer:
    """Sign a voter's answer in a ballot. The caller must store it before sending it."""
    body = encode(Answer(epoch, ballot, choice, confidence))
    return SignedAnswer(choice, confidence, keyring.sign(ANSWER_DOMAIN, body))


def is_signed(
    keyring: Keyring, voter: bytes, epoch: int, ballot: bytes, answer: SignedAnswer
) -> bool:
    """Return whether a voter signed an answer in a ballot."""
    body = encode(Answer(epoch, ballot, answer.choice, answer.confidence))
    return keyring.verify(ANSWER_DOMAIN, voter, body, answer.signature)


def is_choice(request: Request, answer: SignedAnswer) -> bool:
    """Return whether an answer has one of the forms that a request allows."""
    plain, vote = answer.plain, answer.vote
    if plain != answer.choice:
        agent = answer.agent if isinstance(request, Request4) else ""
        is_packed = with_sources(plain, answer.sources, agent) == answer.choice
        if not (is_packed and isinstance(request, Request3)):
            return False
    if vote != plain and not isinstance(request, Request2):
        return False
    if vote == NO_CHOICE:
        return answer.confidence == UNSTATED
    if request.folding in NUMBERS:
        return is_number(vote if field_of(request) else plain, request.folding)
    return len(plain) in (CHOICE_BYTES, PLAIN_BYTES)


def encode_set(answers: Sequence[Answered]) -> bytes:
    """Encode a set of answers as the payload that a leader proposes and electors hash."""
    return encode(tuple(answers))


def decode_set(payload: bytes) -> AnswerSet | None:
    """Decode a set of answers, or return None unless it is sorted and has no voter twice."""
    try:
        found: AnswerSet = _decoder.decode(payload)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    if encode_set(found) != payload:
        return None
    voters = [answered.elector for answered in found]
    in_order = all(one < other for one, other in itertools.pairwise(voters))
    return found if in_order and all(map(_is_canonical, found)) else None


def _is_canonical(answered: Answered) -> bool:
    """Return whether an entry has one answer, or two conflicting ones in sorted order."""
    if len(answered.answers) == 1:
        return True
    one, other = answered.answers
    return one < other and one.contradicts(other)


def set_fault(
    keyring: Keyring,
    electors: Sequence[bytes],
    voters: Sequence[int],
    ballot: tuple[int, bytes],
    request: Request,
    answers: AnswerSet,
) -> str | None:
    """Check every answer and signature in a decoded set, and return the first fault or None.

    Args:
        keyring: verifies the signatures.
        electors: the peers of the electorate, by their index.
        voters: the indices of those that may vote.
        ballot: its epoch and id.
        request: says which forms an answer may have.
        answers: the set.
    """
    allowed = frozenset(voters)
    for answered in answers:
        if answered.elector not in allowed:
            return f"elector {answered.elector} has no vote in this ballot"
        for answer in answered.answers:
            if not is_choice(request, answer):
                return (
                    f"the answer of elector {answered.elector} is not valid under the comparison "
                    f"rule {request.folding}"
                )
            if not is_signed(keyring, electors[answered.elector], *ballot, answer):
                return f"the signature of elector {answered.elector} is wrong"
    return None


def tally_of(rule: str, voters: int, liars: int, answers: AnswerSet) -> Tally:
    """Count a set of answers by the rule of its request."""
    said = choices_in(answers)
    has_invalid = len(said) < len(answers) and any(answered.is_invalid for answered in answers)
    return tally(parse_rule(rule), voters, liars, said, has_invalid)


def choices_in(answers: AnswerSet) -> list[bytes]:
    """Return the votes and abstentions in a set. All other voters count as left out."""
    return [
        choice
        for each in answers
        if (choice := each.counted) != NO_CHOICE or not (each.is_invalid or each.is_unanswered)
    ]


def hashes_in(answers: AnswerSet) -> set[bytes]:
    """Return the hashes of all texts that a set names."""
    return {name for each in answers for one in each.answers for name in (one.vote, one.given)}


def contradiction(epoch: int, ballot: bytes, answers: Sequence[SignedAnswer]) -> bytes:
    """Encode a voter's two conflicting answers as evidence that any peer can verify."""
    signed = [
        (encode(Answer(epoch, ballot, each.choice, each.confidence)), each.signature)
        for each in answers
    ]
    return encode((ANSWER_DOMAIN, signed))
