"""The history of finished ballots: certificates for peers that are behind, and replay floors.

An elector answers a ballot only once, and must not answer again after it has forgotten the ballot.
So it keeps a *floor* for each opener, and refuses an unknown request whose number is not above that
floor. Floors rise as ballots are forgotten, oldest first.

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
"""The most finished ballots that a peer remembers."""
REMEMBERED_BYTES = 8 * 1024 * 1024
OPENERS_LIMIT = 4096
GRACE_NS = 120 * SECOND_NS
REQUESTS_LIMIT = 256
"""The most erasures whose confirmations are tracked. An older one is sent to all members again."""


class Past(msgspec.Struct, frozen=True, gc=False):
    """A finished ballot. `certificate` is empty if it ended without a decision."""

    asked: Question
    opener: bytes
    number: int
    certificate: bytes
    is_erased: bool = False

    @property
    def size(self) -> int:
        """The bytes that this ballot counts for against `REMEMBERED_BYTES`."""
        return len(self.certificate) + len(self.asked.request) + len(self.asked.question)


class BallotHistory:
    """This peer's bounded memory of finished ballots, with a floor for those it has forgotten."""

    def __init__(self) -> None:
        self._past: OrderedDict[bytes, Past] = OrderedDict()
        self._floors: OrderedDict[bytes, int] = OrderedDict()
        self._bytes = 0

    def __contains__(self, ballot: bytes) -> bool:
        return ballot in self._past

    @property
    def is_empty(self) -> bool:
        """Whether no ballot has ever finished at this peer."""
        return not (self._past or self._floors)

    def certificate(self, ballot: bytes) -> bytes:
        """Return a ballot's certificate, or empty bytes if there is none or it is unknown."""
        past = self._past.get(ballot)
        return b"" if past is None or past.is_erased else past.certificate

    def newest(self) -> dict[bytes, Question]:
        """Return each opener's highest-numbered question among the finished ballots."""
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
        """Return the id and question of each finished ballot that has not been erased."""
        return ((ballot, past.asked) for ballot, past in self._past.items() if not past.is_erased)

    def erase(self, ballots: Iterable[bytes]) -> None:
        """Erase the input, options and answer texts of these ballots, but keep the signatures.

        The signatures can still show an elector that its disk is an older copy.
        """
        for ballot in ballots:
            if (past := self._past.get(ballot)) is not None:
                asked = Question(past.asked.request, past.asked.signature, b"", ())
                signed = past.certificate and without_texts(past.certificate)
                self._past[ballot] = Past(asked, past.opener, past.number, signed, is_erased=True)
                self._bytes += self._past[ballot].size - past.size

    def is_old(self, opener: bytes, number: int) -> bool:
        """Return whether a request's number is at or below its opener's floor.

        An unknown request with such a number may be one that this peer has answered and forgotten.
        """
        return number <= self._floors.get(opener, -1)

    def has_room_for(self, opener: bytes) -> bool:
        """Return whether this opener has a floor already, or the table has room for another."""
        return opener in self._floors or len(self._floors) < OPENERS_LIMIT

    def add(self, asked: Question, certificate: bytes) -> None:
        """Remember a finished ballot. Over the limit, forget the oldest and raise their floors."""
        request = decode_request(asked.request)
        assert request is not None, "it was open here"
        past = Past(asked, request.opener, request.number, certificate)
        self.keep(ballot_id(asked.request), past)

    def keep(self, ballot: bytes, past: Past) -> None:
        """Do as `add` does, for a ballot whose request has been decoded already."""
        if ballot in self._past:
            return
        self._past[ballot] = past
        self._bytes += past.size
        while len(self._past) > REMEMBERED_LIMIT or self._bytes > REMEMBERED_BYTES:
            _, oldest = self._past.popitem(last=False)
            self._bytes -= oldest.size
            self.raise_floor(oldest.opener, oldest.number)

    def raise_floor(self, opener: bytes, number: int) -> None:
        """Raise an opener's floor to `number`, so that unknown requests up to it are refused."""
        self._floors[opener] = max(number, self._floors.get(opener, -1))

    def restore(
        self, records: Iterable[msgspec.Struct]
    ) -> list[tuple[BallotRecord, CastRecord | None]]:
        """Rebuild the history from the journal, and return the ballots that are still open.

        Each comes with this voter's answer, if it has cast one.
        """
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
        """Assert that the history is within its limits."""
        assert len(self._past) <= REMEMBERED_LIMIT, "bounded-history"
        assert self._bytes == sum(past.size for past in self._past.values()), "bounded-history"
        assert self._bytes <= REMEMBERED_BYTES, "bounded-history"
        most = OPENERS_LIMIT + 2 * REMEMBERED_LIMIT  # ballots of new openers may be under way
        assert len(self._floors) <= most, "bounded-history"


class BallotErasure:
    """Erases finished ballots' questions and answer texts at all members, when runs are erased.

    Any member may ask for this, as it may have any run erased. A dishonest member must not use it
    to keep a slow elector from learning a decision, so an erased certificate is still served from
    memory for `GRACE_NS`.

    Attributes:
        has_been_asked: Whether this peer has received an `EraseWanted` since it started.
    """

    def __init__(self, boot: int, history: BallotHistory, out: Outbox) -> None:
        self._first = boot << 32
        self._history = history
        self._out = out
        self._done: dict[int, set[bytes]] = {}
        self._departing: dict[bytes, tuple[int, bytes]] = {}
        self.has_been_asked = False

    def ask(self, command: EraseBallots, peers: Iterable[bytes]) -> None:
        """Send `EraseWanted` to those of `peers` that have not confirmed this request yet."""
        number = self._first + command.request
        self._done.setdefault(number, set())
        if len(self._done) > REQUESTS_LIMIT:
            del self._done[next(iter(self._done))]
        for peer in self.silent(command.request, peers):
            self._out.send(peer, EraseWanted(number, command.marks))

    def done(self, link: bytes, message: EraseDone) -> None:
        """Record that the peer `link` has confirmed an erasure."""
        self._done.get(message.number, set()).add(link)

    def silent(self, request: int, peers: Iterable[bytes]) -> list[bytes]:
        """Return those of `peers` that have not confirmed the erasure with this number."""
        done = self._done.get(self._first + request, ())
        return [peer for peer in dict.fromkeys(peers) if peer not in done]

    def wanted(
        self, link: bytes, message: EraseWanted, still_open: Iterable[tuple[bytes, Question]],
        now: int,
    ) -> None:  # fmt: skip
        """Erase the selected finished ballots, and confirm unless a selected one is still open."""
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
        """Return a ballot's certificate, even if it was erased within `GRACE_NS`, or else b""."""
        until, certificate = self._departing.get(ballot, (0, b""))
        return certificate if now < until else self._history.certificate(ballot)


def _selected(ballots: Iterable[tuple[bytes, Question]], wanted: EraseWanted) -> tuple[bytes, ...]:
    return tuple(
        ballot
        for ballot, asked in ballots
        if ballot in wanted.marks or any(map(asked.origin.__contains__, wanted.marks))
    )
