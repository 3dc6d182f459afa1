"""A ballot's request, which says what is asked, and whose hash is the ballot's id.

A request names the electorate's epoch, the opener, the skill that answers, and the rule. The
skill's input and the options travel beside it, and it holds their hashes. Every signature in a
ballot covers the ballot's id, so none can be replayed in another ballot.

Peers open ballots with the fourth version of the request, whose answers name their sources and
their agents. The others are in stored certificates and open ballots, and keep their own rules.
Ballots of the first version need n - f answers, count invalid and unfinished answers as
abstentions, and neither queue nor close early.

The later versions have these reasons:

- Invalid and unfinished answers count like omitted voters, for whom the rules already assume the
  worst. An invalid answer also leaves a unanimous vote without a winner, so that a program that
  reads only `choice` does not act over an objection. Every error is an unfinished answer, because
  the mesh cannot tell a provider's outage from a wish to abstain. A skill abstains by returning
  `None`, or the word "abstain", which nobody could take for an objection. One that raises in order
  to abstain leaves the winner as it was, but may cost it its certification.
- A blank answer is invalid, because a model that was cut off gives one. A peer stores which skills
  it has hosted, so that a restart does not turn a broken agent into an abstention. An elector that
  has never hosted the skill still abstains, or a skill on some of the electors could never be
  certified.
- A set needs a quorum of answers instead of n - f. Each omitted voter raises the needed margin, so
  no proof depended on the higher number.
- The caller has to permit queueing and closing early. Otherwise it might stop waiting, or miss a
  dissent that it wants to escalate on.
- Spellings are signed, so every byte of a certificate is still covered, and every reader of it
  finds the same `choice`.

Workflows pass decisions to steps, whose arguments are compared in a replay. In a run that began
before version 10, a `Decision` therefore has its new attributes, but is encoded and printed without
them.
"""

import hashlib
from collections.abc import Sequence
from typing import Annotated

import msgspec

from protocols.voting.normalising import ANSWER_LIMIT, FOLDINGS, NUMBERS, TEXT_WITH_IDS
from protocols.voting.rules import MEDIAN, parse_rule
from protocols.wire import CountField, Message, NameField, PeerIdField, encode

BALLOT_DOMAIN = b"stigmesh/voting.ballot/1\x00"
QUESTION_DOMAIN = b"stigmesh/voting.question/1\x00"
OPTIONS_DOMAIN = b"stigmesh/voting.options/1\x00"
REQUEST_LIMIT = 1024
"""The most bytes in an encoded request."""
ORIGIN_DOMAIN, ORIGIN_LIMIT = "voting.origin", 16 * 1024
QUESTION_LIMIT = 48 * 1024
"""The most bytes in the input of the voters' skill."""
OPTIONS_LIMIT = 32
CLOSE_MOST_MS = 24 * 3600 * 1000
REQUEST_DOMAIN = "voting.request"
"""The signature domain under which an opener signs its requests."""

HashField = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
DurationField = Annotated[int, msgspec.Meta(ge=1, le=CLOSE_MOST_MS)]


class Request(Message, frozen=True, array_like=True, tag="voting.request"):
    """The terms of one ballot, which its opener signs.

    Attributes:
        epoch: the epoch of the electorate whose members vote and finalise.
        opener: the peer that asks; it has no say in the outcome.
        number: grows with each request of its opener, so that old requests can be recognised.
        skill, version: the skill that each voter runs to get its answer.
        question: the hash of the skill's input.
        rule: the counting rule, in the syntax of `rules.parse_rule`.
        folding: how answers are made comparable (`normalising.py`); a numeric one for a median.
        options: the hash of the options, or empty if any answer is allowed.
        panel: how many electors vote, drawn by lot; 0 for all.
        close_ms: how long a voter has to answer, from when it first sees the request.
        deadline_ms: the time after which electors give the ballot up.
    """

    epoch: CountField
    opener: PeerIdField
    number: CountField
    skill: NameField
    version: NameField
    question: HashField
    rule: Annotated[str, msgspec.Meta(max_length=64)]
    folding: Annotated[str, msgspec.Meta(max_length=16)]
    options: Annotated[bytes, msgspec.Meta(max_length=32)]
    panel: Annotated[int, msgspec.Meta(ge=0, le=31)]
    close_ms: DurationField
    deadline_ms: DurationField


class Request2(Request, frozen=True, array_like=True, tag="voting.request-2"):
    """The second version of a request. It has its own tag, because verifiers count it differently.

    Its voters sign invalid answers, timeouts and spellings (`answers.py`), a quorum of answers is
    enough, and its options are as the caller spelled them.

    Attributes:
        grace_ms: how long missing voters are awaited once the outcome is certain; 0 for as long
            as any others.
        extension_ms: by how much the close may be postponed for voters that wait for a slot.
    """

    grace_ms: Annotated[int, msgspec.Meta(ge=0, le=CLOSE_MOST_MS)]
    extension_ms: Annotated[int, msgspec.Meta(ge=0, le=CLOSE_MOST_MS)]


class Request3(Request2, frozen=True, array_like=True, tag="voting.request-3"):
    """The third version of a request, whose voters sign the sources of their answers.

    Attributes:
        is_independent: whether answers that share a party count only once (`counting/parties.py`).
    """

    is_independent: bool


class Request4(Request3, frozen=True, array_like=True, tag="voting.request-4"):
    """The fourth version of a request, whose voters also sign the agents that have answered.

    Attributes:
        on: the one field of the answers that is compared, or "" for the whole answers.
    """

    on: NameField


_decoder: msgspec.msgpack.Decoder[Request] = msgspec.msgpack.Decoder(
    Request | Request2 | Request3 | Request4
)


def field_of(request: Request) -> str:
    """Return the field that a ballot is on, or "" if it compares whole answers."""
    return request.on if isinstance(request, Request4) else ""


def is_independent(request: Request) -> bool:
    """Return whether a ballot counts only answers that share no party."""
    return isinstance(request, Request3) and request.is_independent


def ballot_id(body: bytes) -> bytes:
    """Return the 32 bytes that name the ballot of an encoded request."""
    return hashlib.sha256(BALLOT_DOMAIN + body).digest()


def question_hash(question: bytes) -> bytes:
    """Return the hash of an encoded input."""
    return hashlib.sha256(QUESTION_DOMAIN + question).digest()


def options_hash(options: Sequence[bytes]) -> bytes:
    """Return the hash of encoded options in their order, or nothing for none."""
    if not options:
        return b""
    return hashlib.sha256(OPTIONS_DOMAIN + encode(tuple(options))).digest()


def decode_request(body: bytes) -> Request | None:
    """Decode a request, or return None if it is invalid or not encoded canonically."""
    if len(body) > REQUEST_LIMIT:
        return None
    try:
        request = _decoder.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None
    return request if encode(request) == body and fault_of(request) is None else None


def fault_of(request: Request) -> str | None:
    """Return why a request is invalid, or None if it is valid."""
    try:
        rule = parse_rule(request.rule)
    except ValueError as error:
        return str(error)
    if rule.text != request.rule:
        return f"the rule {request.rule} must be written as {rule.text}"
    if rule.name == MEDIAN:
        if request.folding not in NUMBERS or request.options:
            return "the median rule needs numeric answers, and cannot have options"
    elif request.folding not in FOLDINGS:
        return f"answers are compared as exact or text, not {request.folding!r}"
    if request.folding == TEXT_WITH_IDS and not isinstance(request, Request4):
        return f"comparing as {TEXT_WITH_IDS} needs the fourth version of the request"
    if len(request.options) not in (0, 32):
        return "the hash of the options has the wrong length"
    if request.deadline_ms < request.close_ms:
        return "a ballot's deadline must not be earlier than its close (the end of voting)"
    if not request.skill:
        return "a ballot needs a skill for the voters to run"
    return None


def options_fault(request: Request, options: Sequence[bytes]) -> str | None:
    """Return why these are not the options of a request, or None if they are."""
    if options_hash(options) != request.options:
        return "the options are not those of the request"
    if len(options) > OPTIONS_LIMIT or any(len(option) > ANSWER_LIMIT for option in options):
        return (
            f"a ballot can have at most {OPTIONS_LIMIT} options, each of at most {ANSWER_LIMIT} "
            "bytes"
        )
    if len(set(options)) != len(options) or len(options) == 1:
        return "there must be two or more options, and no two may count as the same answer"
    return None
