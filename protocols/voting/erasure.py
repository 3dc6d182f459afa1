"""Erases the questions and answer texts of past ballots at all members, together with their runs.

Any member may ask, as it may have any run erased. A liar must not keep a slow elector from learning
a decision that way, so an erased certificate is still shown from memory for `GRACE_NS`.
"""

from collections.abc import Iterable

from protocols.machine import SECOND_NS
from protocols.outbox import Outbox
from protocols.voting.ballot_history import REMEMBERED_LIMIT, BallotHistory
from protocols.voting.commands import EraseBallots
from protocols.voting.messages import EraseDone, EraseWanted, Question
from protocols.voting.records import ErasedRecord

GRACE_NS = 120 * SECOND_NS
REQUESTS_LIMIT = 256
"""For so many requests it is known who has answered. An older one is asked of everybody again."""


class BallotErasure:
    """One peer's requests and answers.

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
