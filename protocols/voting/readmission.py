"""Whether an elector may trust its own disk, and what it signs until it knows.

    asking    after a start with something remembered: it has asked the other electors what they
              have seen of it, and signs nothing until a quorum, itself counted, has told
    signing   it signs
    restored  somebody has shown a statement of its own that its disk does not have: the disk is
              an older copy. It asks (again), and what began before then it never signs in

A statement is believed for its own signature, so nobody can make one up, and an old one that
the disk has is no news. Whoever does not answer is not waited for beyond a quorum. All answer
while they ask themselves, so a whole mesh that starts anew goes on as soon as its links are up.

In ballots an elector on an older copy signs nothing in any request that is open here, or numbered
no higher than the newest of its opener that anybody has told it of: those began before.

In the log it leaves two heights more to the others: its earlier life signed at a height whose
predecessor a quorum had finalised, and the height before that one every elector of that quorum had,
one of those that told among them. Where nothing is settled without it (two electors) it signs on
instead, and keeps to all that the other has shown. So it does after `LEFT_NS` without a new height,
once all others have told: in a mesh that was restored as a whole all electors may leave the same
heights to each other.

Invariants:
    bounded-bars: the openers whose requests are barred have a limit.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from protocols.identity import Keyring
from protocols.machine import SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.quorum import quorum
from protocols.voting.blocks import instance_of
from protocols.voting.electorate import Roll
from protocols.voting.events import DiskFoundOld, ElectorReadmitted
from protocols.voting.messages import LogEnquiry, LogSeen, SeenRequest
from protocols.voting.records import BarRecord, LogVoteRecord, ReadmissionRecord, VoteRecord
from protocols.voting.requests import REQUEST_DOMAIN, Request, decode_request
from protocols.voting.votes import Proof, is_vote

ASK_NS = SECOND_NS
"""How often those that have not told yet are asked again."""
BARS_LIMIT = 16_384
"""Openers whose requests up to some number are barred; more than can be told of at one time."""
HEIGHTS_LEFT = 2
"""Heights after the last that an elector on an older copy leaves to the others."""
LEFT_NS = 30 * SECOND_NS
"""So long it waits for them to settle one."""


class Readmission:
    """What one elector knows of how far it may trust its disk.

    Attributes:
        is_asking: it signs nothing now.
        is_restored: its disk is an older copy, and it has not been readmitted.
        bar: of the log: the last height at which it signs nothing.
    """

    def __init__(self, me: bytes, where: str, out: Outbox) -> None:
        """Begins as one that has nothing to remember; `where`: in ballots, or in the log."""
        self._me = me
        self._where = where
        self._out = out
        self.is_asking = False
        self.is_restored = False
        self.bar = 0
        self._has_past = False
        self._number = 0
        self._ask_at: Instant | None = None
        self._told: dict[bytes, int] = {}
        self._answered: dict[bytes, Instant] = {}

    # Doubting.

    def started_again(self) -> None:
        """It has started with something to remember."""
        self._has_past = True
        self._doubt()

    def electorate_changed(self) -> bool:
        """Others decide: an earlier life may have got so far, and signed among them.

        Those who told this one enough for the electors before need not know of that. Returns
        whether it asks anew.
        """
        if self._has_past:
            self._doubt(anew=True)
        return self._has_past

    def _found_old(self) -> None:
        """Its disk lacks a statement of its own."""
        self.is_restored = True
        self._doubt()
        self._out.persist(ReadmissionRecord(True, self.bar), sync=True)
        self._out.emit(DiskFoundOld(self._where))

    def _doubt(self, anew: bool = False) -> None:
        """Asks before anything is signed; what is asked already is asked once, or `anew`."""
        if self.is_asking and not anew:
            return
        self.is_asking = True
        self._number, self._ask_at = 0, None
        self._told.clear()

    def _readmit(self) -> None:
        """A quorum has told: it signs again."""
        self.is_asking = self.is_restored = False
        self._told.clear()

    # Asking.

    def to_ask(
        self, electors: Sequence[bytes], is_down: Callable[[bytes], bool], now: Now,
        reached: int = 0,
    ) -> tuple[int, list[bytes]]:  # fmt: skip
        """The number of the enquiry, and who is to be asked now.

        Those that were further than this elector are asked again: after a recovery they need not
        be, and nobody may ever get there.
        """
        if not self.is_asking or (self._ask_at is not None and now.monotonic_ns < self._ask_at):
            return self._number, []
        # By the wall clock, so that what was told to an earlier life is not taken for an answer.
        self._number = self._number or now.wall_ns
        self._ask_at = now.monotonic_ns + ASK_NS
        others = [peer for peer in electors if peer != self._me and not is_down(peer)]
        return self._number, [peer for peer in others if not self._has_told(peer, reached)]

    def ask_soon(self) -> None:
        """Somebody is there that was not: whoever has not told is asked at once."""
        self._ask_at = None

    def is_answer(self, peer: bytes, number: int, reached: int = 0) -> bool:
        """Whether a peer answers what is asked now, and has not told enough yet."""
        return self.is_asking and number == self._number and not self._has_told(peer, reached)

    def hear(self, peer: bytes, reached: int = 0) -> None:
        """A peer has told all that it has seen of this one; it is as far as `reached`."""
        self._told[peer] = reached

    def _has_told(self, peer: bytes, reached: int) -> bool:
        return self._told.get(peer, reached + 1) <= reached

    def is_enough(
        self, electors: Sequence[bytes], reached: int = 0, needs_all: bool = False
    ) -> bool:
        """Whether a quorum has told, or all, of what lies no further than this elector is."""
        told = sum(self._has_told(peer, reached) for peer in electors)
        needed = len(electors) if needs_all else quorum(len(electors))
        return self.is_asking and 1 + told >= needed

    def deadline(self) -> Instant | None:
        """When whoever has not told is to be asked again."""
        return self._ask_at if self.is_asking else None

    # Answering.

    def may_answer(self, peer: bytes, now: Now) -> bool:
        """Whether to answer the enquiry of another elector; it counts as answered."""
        before = self._answered.get(peer)
        if before is not None and now.monotonic_ns < before + ASK_NS // 2:
            return False
        self._answered[peer] = now.monotonic_ns
        return True


class BallotReadmission(Readmission):
    """Whether an elector may sign in ballots.

    Attributes:
        has_changed: whether what it may sign in is another than before; see `take_change`.
    """

    def __init__(self, me: bytes, out: Outbox) -> None:
        """Begins as one that has nothing to remember."""
        super().__init__(me, "ballots", out)
        self._bars: dict[bytes, int] = {}
        self._newest: dict[bytes, int] = {}
        self._has_changed = False

    def is_silent(self, request: Request) -> bool:
        """Whether it may sign nothing in a request's ballot, as things are now."""
        return self.is_asking or self.is_barred(request)

    def is_barred(self, request: Request) -> bool:
        """Whether a request may have begun before its disk was found old."""
        return request.number <= self._bars.get(request.opener, -1)

    def disk_found_old(self) -> None:
        """Somebody has shown a statement of its own that its disk did not have."""
        if not self.is_restored:
            self._found_old()
            self._has_changed = True

    def electorate_changed(self) -> bool:
        """Others decide: see `Readmission`."""
        self._has_changed = super().electorate_changed() or self._has_changed
        return self._has_changed

    def take_change(self) -> bool:
        """Whether it may sign in other ballots than when this was asked last."""
        has_changed, self._has_changed = self._has_changed, False
        return has_changed

    def note(self, newest: SeenRequest, epoch: int, keyring: Keyring) -> None:
        """Somebody tells of the newest request of an opener."""
        request = decode_request(newest.request)
        if request is None or request.epoch < epoch:
            return
        opener, number = request.opener, request.number
        is_news = number > max(self._newest.get(opener, -1), self._bars.get(opener, -1))
        has_room = opener in self._newest or len(self._newest) < BARS_LIMIT
        if is_news and has_room:
            verify = keyring.verify
            if verify(REQUEST_DOMAIN, opener, newest.request, newest.signature):
                self._newest[opener] = number

    def readmit(self, requests: Sequence[Request]) -> int:
        """A quorum has told: it signs again, but not in what began before; these are open.

        Returns:
            The number of the newest request of its own that it was told of.
        """
        own = self._newest.get(self._me, 0)
        if self.is_restored:
            for request in requests:
                self._bar(request.opener, request.number)
            for opener, number in self._newest.items():
                self._bar(opener, number)
            self._out.persist(ReadmissionRecord(False), sync=True)
            self._out.emit(ElectorReadmitted(self._where, len(requests)))
        self._newest.clear()
        self._readmit()
        return own

    def _bar(self, opener: bytes, number: int) -> None:
        if number > self._bars.get(opener, -1):
            self._put_bar(opener, number)
            self._out.persist(BarRecord(opener, number), sync=True)

    def _put_bar(self, opener: bytes, number: int) -> None:
        """The one that was put first makes room: it is of an earlier return."""
        self._bars.pop(opener, None)
        self._bars[opener] = number
        if len(self._bars) > BARS_LIMIT:
            del self._bars[next(iter(self._bars))]

    # The next life.

    def restore(self, record: ReadmissionRecord | BarRecord) -> None:
        """Takes what an earlier life knew of its disk."""
        if isinstance(record, ReadmissionRecord):
            self.is_restored = record.is_restored
        else:
            self._put_bar(record.opener, record.number)

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """The same, for the next."""
        for opener, number in self._bars.items():
            yield BarRecord(opener, number)
        if self.is_restored:
            yield ReadmissionRecord(True)

    def check(self) -> None:
        """Asserts the invariant."""
        assert len(self._bars) <= BARS_LIMIT, "bounded-bars"
        assert len(self._newest) <= BARS_LIMIT, "bounded-bars"


class LogReadmission(Readmission):
    """Whether an elector may sign in the log. Heights are of the last block that it has."""

    def __init__(self, keyring: Keyring, out: Outbox) -> None:
        """Begins as one that has nothing to remember."""
        super().__init__(keyring.peer, "log", out)
        self._keyring = keyring
        self._left: tuple[int, Instant] = (-1, 0)
        """After which height it waits for the others to settle one, and until when."""
        self._is_stuck = False
        """Whether they have not, and it hears all of them out."""
        self._shown: dict[bytes, LogSeen] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether it knows not yet what it signed, and others go on without it."""
        return self.is_asking and not self._is_stuck

    def may_sign(self, height: int) -> bool:
        """Return whether this elector may sign votes for the log's block at `height`."""
        return not self.is_asking and height > self.bar

    def disk_found_old(self, height: int) -> None:
        """Somebody has shown a statement of its own that its disk did not have."""
        if not self.is_restored and height + 1 > self.bar:
            self._found_old()

    def electorate_changed(self) -> bool:
        """Others settle the log: see `Readmission`."""
        is_asked_anew = super().electorate_changed()
        if is_asked_anew:
            self._shown.clear()
        return is_asked_anew

    def on_seen(self, link: bytes, message: LogSeen, roll: Roll, height: int) -> None:
        """An elector tells how far it is, and what it has seen."""
        if not self.is_answer(link, message.number, height):
            return
        if message.height > height and self._is_own(message, roll):
            self.disk_found_old(
                height
            )  # to sign there it must have had the blocks that its disk lacks
        if link in self._shown and self._shown[link].height < message.height:
            return  # it was asked again, and has gone on: to get where it was is enough
        self.hear(link, message.height)
        self._shown[link] = message

    def _is_own(self, message: LogSeen, roll: Roll) -> bool:
        instance = instance_of(roll.epoch, message.height + 1)
        return any(
            is_vote(
                self._keyring, self._me, roll.epoch, instance,
                vote.view, vote.phase, vote.digest, vote.signature,
            )
            for vote in message.votes
        )  # fmt: skip

    def on_proof(
        self,
        settled: int,
        proof: Proof,
        roll: Roll,
        height: int,
        own: Iterable[LogVoteRecord | VoteRecord],
    ) -> None:
        """A block is settled, by a proof that this elector may have a part in; it knows its own."""
        if self._me not in roll.electors or settled <= self.bar:
            return
        seat = roll.electors.index(self._me)
        if all(elector != seat for elector, _ in proof.signatures):
            return
        what = (proof.view, proof.phase)
        if settled != height + 1 or all((vote.view, vote.phase) != what for vote in own):
            self.disk_found_old(height)

    def shown(self, height: int, now: Now) -> list[LogSeen]:
        """What was told of its votes, while it may not sign."""
        self._is_stuck = self._has_waited(height, now)
        if self._is_stuck:
            self._doubt()
        return list(self._shown.values()) if self.is_asking else []

    def _has_waited(self, height: int, now: Now) -> bool:
        """Whether the others have long not settled a height that it leaves to them."""
        if height >= self.bar or self.is_restored:
            self._left = -1, 0
            return False
        if self._left[0] != height:
            self._left = height, now.monotonic_ns + LEFT_NS
        return now.monotonic_ns >= self._left[1]

    def go_on(
        self, roll: Roll, height: int, is_down: Callable[[bytes], bool], now: Now
    ) -> list[bytes]:
        """Asks, and signs again where enough have told; returns who is ahead."""
        if not self.is_asking:
            return []
        number, asked = self.to_ask(roll.electors, is_down, now, height)
        for peer in asked:
            self._out.send(peer, LogEnquiry(number))
        if self.is_enough(roll.electors, height, needs_all=self._is_stuck):
            self._sign_again(roll, height)
            return []
        return [peer for peer, theirs in self._told.items() if theirs > height]

    def _sign_again(self, roll: Roll, height: int) -> None:
        if self._is_stuck:
            self.bar, self._is_stuck = 0, False
            self._out.persist(ReadmissionRecord(False), sync=True)
        if self.is_restored:
            can_be_missed = quorum(len(roll.electors)) < len(roll.electors)
            self.bar = height + HEIGHTS_LEFT if can_be_missed else self.bar
            self._out.persist(ReadmissionRecord(False, self.bar), sync=True)
            self._out.emit(ElectorReadmitted(self._where, self.bar))
        self._shown.clear()
        self._readmit()

    # The next life.

    def restore(self, record: ReadmissionRecord) -> None:
        """Takes what an earlier life knew of its disk."""
        self.is_restored, self.bar = record.is_restored, record.bar

    def snapshot(self) -> Iterator[ReadmissionRecord]:
        """The same, for the next."""
        if self.is_restored or self.bar:
            yield ReadmissionRecord(self.is_restored, self.bar)

    def due(self, height: int) -> Instant | None:
        """When somebody is to be asked again, or has been waited for long enough."""
        return self.deadline() if self.is_asking or height >= self.bar else self._left[1]
