"""Ballots that are over: their certificates for those that are behind, and which are old.

An elector answers a ballot once. What it has forgotten it must not answer again, so it
keeps for each opener a floor: a request up to it that is not known here is old, and refused.
Floors rise as ballots are forgotten, oldest first.

Invariants:
    bounded-history: remembered ballots, their bytes and floors have limits.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator

import msgspec

from protocols.machine import SECOND_NS
from protocols.outbox import Outbox
from protocols.voting.certificate import without_texts
from protocols.voting.commands import EraseBallots
from protocols.voting.messages import EraseDone, EraseWanted, Question
from protocols.voting.records import (
    BallotRecord,
    CastRecord,
    DecidedRecord,
    EndedRecord,
    ErasedRecord,
    FloorRecord,
)
from protocols.voting.requests import ballot_id, decode_request

REMEMBERED_LIMIT = 512
"""Ballots that are over and remembered."""
REMEMBERED_BYTES = 8 * 1024 * 1024
OPENERS_LIMIT = 4096
GRACE_NS = 120 * SECOND_NS
REQUESTS_LIMIT = 256
"""For so many erasures it is known who has answered. An older one is asked of everybody again."""


class Past(msgspec.Struct, frozen=True, gc=False):
    """A ballot that is over; its certificate is empty where it ended without one."""

    asked: Question
    opener: bytes
    number: int
    certificate: bytes
    is_erased: bool = False

    @property
    def size(self) -> int:
        """Bytes that it is counted with."""
        return len(self.certificate) + len(self.asked.request) + len(self.asked.question)


class BallotHistory:
    """What this elector remembers of ballots that are over."""

    def __init__(self) -> None:
        self._past: OrderedDict[bytes, Past] = OrderedDict()
        self._floors: OrderedDict[bytes, int] = OrderedDict()
        self._bytes = 0

    def __contains__(self, ballot: bytes) -> bool:
        return ballot in self._past

    @property
    def is_empty(self) -> bool:
        """Whether no ballot has ever been over here."""
        return not (self._past or self._floors)

    def certificate(self, ballot: bytes) -> bytes:
        """Return a ballot's certificate, or empty bytes if there is none or it is unknown."""
        past = self._past.get(ballot)
        return b"" if past is None or past.is_erased else past.certificate

    def newest(self) -> dict[bytes, Question]:
        """Return each opener's request with the highest number."""
        found: dict[bytes, Past] = {}
        for past in self._past.values():
            if past.opener not in found or found[past.opener].number < past.number:
                found[past.opener] = past
        return {opener: past.asked for opener, past in found.items()}

    def last_certificates(self) -> Iterator[tuple[Question, bytes]]:
        """Yield the settled questions with their certificates, newest first."""
        for past in reversed(self._past.values()):
            if past.certificate:
                yield past.asked, past.certificate

    def questions(self) -> Iterator[tuple[bytes, Question]]:
        """Return the ballots that have not been erased."""
        return ((ballot, past.asked) for ballot, past in self._past.items() if not past.is_erased)

    def erase(self, ballots: Iterable[bytes]) -> None:
        """Keeps of some ballots only what shows an elector that its disk is an older copy."""
        for ballot in ballots:
            if (past := self._past.get(ballot)) is not None:
                asked = Question(past.asked.request, past.asked.signature, b"", ())
                signed = past.certificate and without_texts(past.certificate)
                self._past[ballot] = Past(asked, past.opener, past.number, signed, is_erased=True)
                self._bytes += self._past[ballot].size - past.size

    def is_old(self, opener: bytes, number: int) -> bool:
        """Return whether a request that is not known here may be one that was forgotten."""
        return number <= self._floors.get(opener, -1)

    def has_room_for(self, opener: bytes) -> bool:
        """Return whether an opener's ballots can be told from forgotten ones later."""
        return opener in self._floors or len(self._floors) < OPENERS_LIMIT

    def add(self, asked: Question, certificate: bytes) -> None:
        """Remembers a ballot that is over; forgets the oldest where there are too many."""
        request = decode_request(asked.request)
        assert request is not None, "it was open here"
        ballot = ballot_id(asked.request)
        if ballot in self._past:
            return
        past = Past(asked, request.opener, request.number, certificate)
        self._past[ballot] = past
        self._bytes += past.size
        while len(self._past) > REMEMBERED_LIMIT or self._bytes > REMEMBERED_BYTES:
            _, oldest = self._past.popitem(last=False)
            self._bytes -= oldest.size
            self.raise_floor(oldest.opener, oldest.number)

    def raise_floor(self, opener: bytes, number: int) -> None:
        """Requests of an opener up to a number are old."""
        self._floors[opener] = max(number, self._floors.get(opener, -1))

    def restore(
        self, records: Iterable[msgspec.Struct]
    ) -> list[tuple[BallotRecord, CastRecord | None]]:
        """Takes the records of an earlier life; returns the ballots that are open still."""
        asked: dict[bytes, BallotRecord] = {}
        cast: dict[bytes, CastRecord] = {}
        for record in records:
            match record:
                case BallotRecord():
                    asked[ballot_id(record.asked.request)] = record
                case CastRecord():
                    cast[record.ballot] = record
                case DecidedRecord():
                    self.add(asked.pop(record.ballot).asked, record.certificate)
                case EndedRecord():
                    self.add(asked.pop(record.ballot).asked, b"")
                case ErasedRecord():
                    self.erase(record.ballots)
                case FloorRecord():
                    self.raise_floor(record.opener, record.number)
        return [(record, cast.get(ballot)) for ballot, record in asked.items()]

    def records(self) -> Iterator[msgspec.Struct]:
        """Yield the records that rebuild this history."""
        for opener, number in self._floors.items():
            yield FloorRecord(opener, number)
        for ballot, past in self._past.items():
            yield BallotRecord(past.asked, 0, 0)
            if past.certificate:
                yield DecidedRecord(ballot, past.certificate)
            else:
                yield EndedRecord(ballot)
            if past.is_erased:
                yield ErasedRecord((ballot,))

    def check(self) -> None:
        """Asserts the invariant."""
        assert len(self._past) <= REMEMBERED_LIMIT, "bounded-history"
        assert self._bytes == sum(past.size for past in self._past.values()), "bounded-history"
        assert self._bytes <= REMEMBERED_BYTES, "bounded-history"
        most = OPENERS_LIMIT + 2 * REMEMBERED_LIMIT  # ballots of new openers may be under way
        assert len(self._floors) <= most, "bounded-history"


class BallotErasure:
    """Erases the questions and answer texts of past ballots at all members, with their runs.

    Any member may ask, as it may have any run erased. A liar must not keep a slow elector from
    learning a decision that way, so an erased certificate is shown from memory for `GRACE_NS`.

    Attributes:
        has_been_asked: Since this peer's start, some runs were erased with their ballots.
    """

    def __init__(self, boot: int, history: BallotHistory, out: Outbox) -> None:
        self._first = boot << 32
        self._history = history
        self._out = out
        self._done: dict[int, set[bytes]] = {}
        self._departing: dict[bytes, tuple[int, bytes]] = {}
        self.has_been_asked = False

    def ask(self, command: EraseBallots, peers: Iterable[bytes]) -> None:
        """Ask those of these peers that have not answered."""
        number = self._first + command.request
        self._done.setdefault(number, set())
        if len(self._done) > REQUESTS_LIMIT:
            del self._done[next(iter(self._done))]
        for peer in self.silent(command.request, peers):
            self._out.send(peer, EraseWanted(number, command.marks))

    def done(self, link: bytes, message: EraseDone) -> None:
        """Take a peer's answer."""
        self._done.get(message.number, set()).add(link)

    def silent(self, request: int, peers: Iterable[bytes]) -> list[bytes]:
        """Return those of these peers that have not answered a request."""
        done = self._done.get(self._first + request, ())
        return [peer for peer in dict.fromkeys(peers) if peer not in done]

    def wanted(
        self, link: bytes, message: EraseWanted, still_open: Iterable[tuple[bytes, Question]],
        now: int,
    ) -> None:  # fmt: skip
        """Erase the selected ballots, and answer unless one of them is still open here."""
        self.has_been_asked = True
        if ballots := _selected(self._history.questions(), message):
            kept = [each for each in self._departing.items() if each[1][0] > now]
            kept += [(it, (now + GRACE_NS, self._history.certificate(it))) for it in ballots]
            self._departing = dict(kept[-REMEMBERED_LIMIT:])
            self._history.erase(ballots)
            self._out.persist(ErasedRecord(ballots), sync=True)
        if not _selected(still_open, message):
            self._out.send(link, EraseDone(message.number))

    def certificate(self, ballot: bytes, now: int) -> bytes:
        """Return what to show a peer that is behind, or no bytes."""
        until, certificate = self._departing.get(ballot, (0, b""))
        return certificate if now < until else self._history.certificate(ballot)


def _selected(ballots: Iterable[tuple[bytes, Question]], wanted: EraseWanted) -> tuple[bytes, ...]:
    return tuple(
        ballot
        for ballot, asked in ballots
        if ballot in wanted.marks or any(map(asked.origin.__contains__, wanted.marks))
    )
