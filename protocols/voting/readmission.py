"""Readmission: a restarted elector checks that its disk is current before it signs again.

An elector that runs on an older copy of its disk has forgotten votes, and could contradict them.

    asking    after a restart, the elector asks the other electors which of its signatures they
              have seen, and signs nothing until a quorum, counting itself, has replied
    signing   the elector signs as usual
    restored  a peer has shown a statement by this elector that its disk lacks, so the disk is an
              older copy. The elector asks (again), and never signs in what began before then

An elector believes a reported statement only because it bears its own signature, so no peer can
invent one. A statement that the disk already has changes nothing. The elector waits for no more
than a quorum. Electors reply even while they are asking themselves, so a whole mesh that restarts
continues as soon as its links are up.

In ballots, a restored elector never signs in a request that is open at it, or whose number is no
higher than the newest of that opener which any elector has reported. Those ballots may have begun
before the restore.

In the log, it does not sign at the next two heights. Before the restore, it can have signed only at
a height whose predecessor a quorum had finalised. Every elector of that quorum had the height
before that one, and one of them is among those that replied. If no quorum exists without it (two
electors), it signs on instead, and abides by all votes that the other has shown. It does the same
after `LEFT_NS` without a new height, once all other electors have replied, because in a mesh that
was restored as a whole, all electors may be leaving the same heights to each other.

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
"""The pause before the electors that have not replied are asked again."""
BARS_LIMIT = 16_384
"""The most openers whose old requests are barred. It exceeds what one enquiry can report."""
HEIGHTS_LEFT = 2
"""The number of heights after its last block at which a restored elector does not sign."""
LEFT_NS = 30 * SECOND_NS
"""How long a restored elector waits for the others to finalise such a height without it."""


class Readmission:
    """The enquiry by which a restarted elector learns whether its disk is current.

    Attributes:
        is_asking: whether the elector waits for replies, and signs nothing meanwhile.
        is_restored: whether its disk is an older copy, and it has not been readmitted yet.
        bar: in the log, the last height at which it does not sign.
    """

    def __init__(self, me: bytes, where: str, out: Outbox) -> None:
        """Start as a new elector, which may sign. `where` is ``ballots`` or ``log``."""
        self._me = me
        self._where = where
        self._out = out
        self.is_asking = False
        self.is_restored = False
        self.bar = 0
        self._has_past = False
        self._number = 0
        self._ask_at: Instant | None = None
        self._replied: dict[bytes, int] = {}
        self._answered: dict[bytes, Instant] = {}

    # Starting and ending an enquiry.

    def started_again(self) -> None:
        """Stop signing and start an enquiry, because this elector has restarted with a past."""
        self._has_past = True
        self._start_enquiry()

    def electorate_changed(self) -> bool:
        """Repeat the enquiry under a new roll, and return True, if this elector has restarted.

        Before the restart, it may have reached this roll and signed under it. The former electors
        that replied need not know of that.
        """
        if self._has_past:
            self._start_enquiry(anew=True)
        return self._has_past

    def _mark_restored(self) -> None:
        """Record that this disk is a restored copy, stop signing, and emit `DiskFoundOld`."""
        self.is_restored = True
        self._start_enquiry()
        self._out.persist(ReadmissionRecord(True, self.bar), sync=True)
        self._out.emit(DiskFoundOld(self._where))

    def _start_enquiry(self, anew: bool = False) -> None:
        """Stop signing and start an enquiry. A running enquiry is restarted only if `anew`."""
        if self.is_asking and not anew:
            return
        self.is_asking = True
        self._number, self._ask_at = 0, None
        self._replied.clear()

    def _readmit(self) -> None:
        """End the enquiry, so that this elector signs again."""
        self.is_asking = self.is_restored = False
        self._replied.clear()

    # Asking.

    def to_ask(
        self, electors: Sequence[bytes], is_down: Callable[[bytes], bool], now: Now,
        reached: int = 0,
    ) -> tuple[int, list[bytes]]:  # fmt: skip
        """Return the enquiry's number, and the electors to which it must be sent now.

        An elector that reported a height above `reached` is asked again. After a recovery it may no
        longer be that far, and no peer may ever reach that height.
        """
        if not self.is_asking or (self._ask_at is not None and now.monotonic_ns < self._ask_at):
            return self._number, []
        # The number is the wall clock, so that a reply to an enquiry from before the restart is not
        # accepted.
        self._number = self._number or now.wall_ns
        self._ask_at = now.monotonic_ns + ASK_NS
        others = [peer for peer in electors if peer != self._me and not is_down(peer)]
        return self._number, [peer for peer in others if not self._has_replied(peer, reached)]

    def ask_soon(self) -> None:
        """Make the next round of the enquiry due at once, because a member has come up."""
        self._ask_at = None

    def is_answer(self, peer: bytes, number: int, reached: int = 0) -> bool:
        """Return whether a reply is to the current enquiry, from a peer that is still awaited."""
        return self.is_asking and number == self._number and not self._has_replied(peer, reached)

    def hear(self, peer: bytes, reached: int = 0) -> None:
        """Record that `peer` has replied to the enquiry, and that its log is at `reached`."""
        self._replied[peer] = reached

    def _has_replied(self, peer: bytes, reached: int) -> bool:
        return self._replied.get(peer, reached + 1) <= reached

    def is_enough(
        self, electors: Sequence[bytes], reached: int = 0, needs_all: bool = False
    ) -> bool:
        """Return whether a quorum, counting this elector, has replied; or all, if `needs_all`.

        A reply counts only once this elector's height `reached` has caught up with the one in the
        reply.
        """
        told = sum(self._has_replied(peer, reached) for peer in electors)
        needed = len(electors) if needs_all else quorum(len(electors))
        return self.is_asking and 1 + told >= needed

    def deadline(self) -> Instant | None:
        """Return when the enquiry is next resent to electors that have not replied, or None."""
        return self._ask_at if self.is_asking else None

    # Answering.

    def may_answer(self, peer: bytes, now: Now) -> bool:
        """Return whether the rate limit allows a reply to this peer's enquiry, and record it."""
        before = self._answered.get(peer)
        if before is not None and now.monotonic_ns < before + ASK_NS // 2:
            return False
        self._answered[peer] = now.monotonic_ns
        return True


class BallotReadmission(Readmission):
    """Decides in which ballots a restarted elector may sign.

    Attributes:
        has_changed: whether the ballots in which it may sign have changed. `Ballots` resets it.
    """

    def __init__(self, me: bytes, out: Outbox) -> None:
        super().__init__(me, "ballots", out)
        self._bars: dict[bytes, int] = {}
        self._newest: dict[bytes, int] = {}
        self.has_changed = False

    def is_silent(self, request: Request) -> bool:
        """Return whether this elector must not sign in a ballot: it is asking, or is barred."""
        return self.is_asking or self.is_barred(request)

    def is_barred(self, request: Request) -> bool:
        """Return whether a ballot may have begun before this elector's disk was restored."""
        return request.number <= self._bars.get(request.opener, -1)

    def disk_found_old(self) -> None:
        """Mark the disk as restored, as it lacks a signature that this elector has made."""
        if not self.is_restored:
            self._mark_restored()
            self.has_changed = True

    def electorate_changed(self) -> bool:
        """Repeat the enquiry under a new roll, and return `has_changed`."""
        self.has_changed = super().electorate_changed() or self.has_changed
        return self.has_changed

    def note(self, newest: SeenRequest, epoch: int, keyring: Keyring) -> None:
        """Verify and remember an opener's newest request, which another elector has reported."""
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
        """End the enquiry. If the disk was restored, bar the open `requests` and all older ones.

        Returns:
            The number of this peer's own newest request that any elector has reported.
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
        """Set an opener's bar in memory.

        Over the limit, evict the oldest, from an earlier restore.
        """
        self._bars.pop(opener, None)
        self._bars[opener] = number
        if len(self._bars) > BARS_LIMIT:
            del self._bars[next(iter(self._bars))]

    # Persistence.

    def restore(self, record: ReadmissionRecord | BarRecord) -> None:
        """Reload the restored flag, or an opener's bar, from the journal."""
        if isinstance(record, ReadmissionRecord):
            self.is_restored = record.is_restored
        else:
            self._put_bar(record.opener, record.number)

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """Yield the records that rebuild the bars and the restored flag."""
        for opener, number in self._bars.items():
            yield BarRecord(opener, number)
        if self.is_restored:
            yield ReadmissionRecord(True)

    def check(self) -> None:
        """Assert that the tables of bars and newest requests are bounded."""
        assert len(self._bars) <= BARS_LIMIT, "bounded-bars"
        assert len(self._newest) <= BARS_LIMIT, "bounded-bars"


class LogReadmission(Readmission):
    """Decides at which heights a restarted elector may sign.

    An argument `height` is that of this elector's last block, except in `may_sign`.
    """

    def __init__(self, keyring: Keyring, out: Outbox) -> None:
        super().__init__(keyring.peer, "log", out)
        self._keyring = keyring
        self._left: tuple[int, Instant] = (-1, 0)
        """The height after which this elector waits for the others' next block, and until when."""
        self._is_stuck = False
        """Whether that wait has expired, so that this elector now needs replies from all others."""
        self._shown: dict[bytes, LogSeen] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether this elector awaits replies to its enquiry, while the log goes on without it."""
        return self.is_asking and not self._is_stuck

    def may_sign(self, height: int) -> bool:
        """Return whether this elector may sign votes for the log's block at `height`."""
        return not self.is_asking and height > self.bar

    def disk_found_old(self, height: int) -> None:
        """Mark the disk as restored, as it lacks a vote that this elector has signed.

        A vote at a height that is already barred changes nothing.
        """
        if not self.is_restored and height + 1 > self.bar:
            self._mark_restored()

    def electorate_changed(self) -> bool:
        """Repeat the enquiry under a new roll, and return True, if this elector has restarted."""
        is_asked_anew = super().electorate_changed()
        if is_asked_anew:
            self._shown.clear()
        return is_asked_anew

    def on_seen(self, link: bytes, message: LogSeen, roll: Roll, height: int) -> None:
        """Record another elector's reply, and detect a restore from votes at a later height."""
        if not self.is_answer(link, message.number, height):
            return
        if message.height > height and self._is_own(message, roll):
            self.disk_found_old(
                height
            )  # To sign there, it must have had blocks that its disk lacks.
        if link in self._shown and self._shown[link].height < message.height:
            return  # The peer has advanced since its first reply, whose height suffices.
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
        """Mark the disk as restored if a proof has this elector's vote, but the disk does not.

        `settled` is the finalised height, and `own` are the votes that this elector has stored.
        """
        if self._me not in roll.electors or settled <= self.bar:
            return
        seat = roll.electors.index(self._me)
        if all(elector != seat for elector, _ in proof.signatures):
            return
        what = (proof.view, proof.phase)
        if settled != height + 1 or all((vote.view, vote.phase) != what for vote in own):
            self.disk_found_old(height)

    def shown(self, height: int, now: Now) -> list[LogSeen]:
        """Return the replies to the running enquiry, with this elector's votes that they report.

        If the log has been stuck too long at a height that this elector skips, this starts a new
        enquiry.
        """
        self._is_stuck = self._has_waited(height, now)
        if self._is_stuck:
            self._start_enquiry()
        return list(self._shown.values()) if self.is_asking else []

    def _has_waited(self, height: int, now: Now) -> bool:
        """Return whether the log has been stuck for `LEFT_NS` at a height barred to this peer."""
        if height >= self.bar or self.is_restored:
            self._left = -1, 0
            return False
        if self._left[0] != height:
            self._left = height, now.monotonic_ns + LEFT_NS
        return now.monotonic_ns >= self._left[1]

    def go_on(
        self, roll: Roll, height: int, is_down: Callable[[bytes], bool], now: Now
    ) -> list[bytes]:
        """Send the enquiry when due, and resume signing once enough electors have replied.

        Return the electors that have reported a greater height, from which this one must catch up.
        """
        if not self.is_asking:
            return []
        number, asked = self.to_ask(roll.electors, is_down, now, height)
        for peer in asked:
            self._out.send(peer, LogEnquiry(number))
        if self.is_enough(roll.electors, height, needs_all=self._is_stuck):
            self._sign_again(roll, height)
            return []
        return [peer for peer, theirs in self._replied.items() if theirs > height]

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

    # Persistence.

    def restore(self, record: ReadmissionRecord) -> None:
        """Reload the restored flag and the barred height from the journal."""
        self.is_restored, self.bar = record.is_restored, record.bar

    def snapshot(self) -> Iterator[ReadmissionRecord]:
        """Yield the record that rebuilds the restored flag and the barred height, if one is set."""
        if self.is_restored or self.bar:
            yield ReadmissionRecord(self.is_restored, self.bar)

    def due(self, height: int) -> Instant | None:
        """Return when the enquiry is next resent, or the wait at a barred height expires."""
        return self.deadline() if self.is_asking or height >= self.bar else self._left[1]
