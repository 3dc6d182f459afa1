"""What electors signed against themselves, kept for good and passed on.

Evidence is two signed answers to one ballot, or two votes that no honest elector signs both of,
in a ballot or at a height of the log. It holds no time and nothing that anybody else says, so
whoever has it can show it to anybody, who checks both signatures and that they contradict each
other before believing it. One of each kind is kept of an elector; when this peer came to know of
it is written beside it, for people.

Invariants:
    bounded-evidence: what is kept of those that signed against themselves has a limit.
"""

from collections.abc import Iterator

import msgspec

from protocols.identity import Keyring
from protocols.voting.answers import ANSWER_DOMAIN, Answer
from protocols.voting.messages import EVIDENCE_LIMIT, EvidenceShown
from protocols.voting.records import EvidenceRecord
from protocols.voting.votes import FINALISE, NULLIFY, PHASES, VOTE_DOMAIN, Vote
from protocols.wire import SignatureField, encode

SUSPECTS_LIMIT = 128
"""Pieces that are kept."""
OFFENCES = {
    ANSWER_DOMAIN: "signed two answers to one ballot",
    VOTE_DOMAIN: "signed two votes that contradict each other",
}

_Signed = tuple[bytes, SignatureField]
_decoder = msgspec.msgpack.Decoder(tuple[str, tuple[_Signed, _Signed]])
_answers = msgspec.msgpack.Decoder(Answer)
_votes = msgspec.msgpack.Decoder(Vote)


class Suspect(msgspec.Struct, frozen=True):
    """Somebody who signed against itself: what it did, and since when it is known here."""

    peer: bytes
    offence: str
    since_ns: int


def offence_of(evidence: bytes) -> str:
    """Describes in words the offence that valid evidence proves."""
    return OFFENCES[_domain(evidence)]


def kind_of(elector: bytes, evidence: bytes, keyring: Keyring) -> str | None:
    """Returns the kind of evidence against an elector, or None if it proves nothing."""
    if len(evidence) > EVIDENCE_LIMIT:
        return None
    try:
        domain, (one, other) = _decoder.decode(evidence)
        if encode((domain, (one, other))) != evidence:
            return None
        contradict = {ANSWER_DOMAIN: _two_answers, VOTE_DOMAIN: _two_votes}.get(domain)
        if contradict is None or not contradict(one[0], other[0]):
            return None
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    signed = all(keyring.verify(domain, elector, *each) for each in (one, other))
    return domain if signed else None


def longest_choice(evidence: bytes) -> int:
    """Return the length of the longest choice in a piece, which older releases may not read."""
    try:
        _, signed = _decoder.decode(evidence)
        return max(len(_answers.decode(body).choice) for body, _ in signed)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return 0


def _two_answers(one: bytes, other: bytes) -> bool:
    first, second = _answers.decode(one), _answers.decode(other)
    is_one_ballot = (first.epoch, first.ballot) == (second.epoch, second.ballot)
    return is_one_ballot and first != second


def _two_votes(one: bytes, other: bytes) -> bool:
    first, second = _votes.decode(one), _votes.decode(other)
    places = {(vote.epoch, vote.instance, vote.view) for vote in (first, second)}
    if len(places) != 1 or not {first.phase, second.phase} <= {*PHASES}:
        return False
    if first.phase == second.phase:
        return first.digest != second.digest
    return {first.phase, second.phase} == {NULLIFY, FINALISE}


class Evidence:
    """What one peer has against electors."""

    def __init__(self, keyring: Keyring) -> None:
        """Begins with nothing."""
        self._keyring = keyring
        self._kept: dict[tuple[bytes, str], EvidenceRecord] = {}

    def take(self, elector: bytes, evidence: bytes, wall_ns: int) -> tuple[bool, bool]:
        """Takes a piece; whether it proves something, and whether it is kept as new."""
        if (elector, _domain(evidence)) in self._kept:
            return True, False  # or claims to; one is enough, and nothing is verified for more
        kind = kind_of(elector, evidence, self._keyring)
        if kind is None or len(self._kept) >= SUSPECTS_LIMIT:
            return kind is not None, False
        self._kept[elector, kind] = EvidenceRecord(elector, evidence, wall_ns)
        return True, True

    def suspects(self) -> list[Suspect]:
        """Lists the electors that are known to have signed conflicting statements."""
        return [
            Suspect(elector, OFFENCES[kind], kept.since_ns)
            for (elector, kind), kept in self._kept.items()
        ]

    def shown(self) -> Iterator[EvidenceShown]:
        """Yields all evidence, as messages for another peer."""
        for kept in self._kept.values():
            yield EvidenceShown(kept.elector, kept.evidence)

    def restore(self, record: EvidenceRecord) -> None:
        """Takes what an earlier life has verified."""
        self._kept[record.elector, _domain(record.evidence)] = record

    def records(self) -> Iterator[EvidenceRecord]:
        """Yields the records that rebuild this evidence."""
        yield from self._kept.values()

    def check(self) -> None:
        """Asserts the invariant."""
        assert len(self._kept) <= SUSPECTS_LIMIT, "bounded-evidence"


def _domain(evidence: bytes) -> str:
    try:
        return _decoder.decode(evidence)[0]
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return ""
