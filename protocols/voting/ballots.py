"""The ballots machine, which runs all of one peer's ballots and tracks rolls and evidence.

    Question            Answer                   Simplex                       Decided
    opener → electors   voter → electors, passed the leader proposes S,        → opener, if it is
                        on where the ballot      notarise, finalise            no elector, and
                        lasts (`ballot.py`)      (`simplex.py`)                whoever is behind

A voter's answer is what its own agents return (`AskVoter`, `CastAnswer`). A ballot whose deadline
has passed ends here without an outcome. If so many electors are dead that no quorum remains, the
callers are told at once: gossip decides whether waiting is worthwhile, but never what is decided.
One input may advance a ballot's Simplex instance, and a finalisation then ends the ballot, all
within one step.

A reply to one peer about one ballot (a `Want`, a question or a certificate) is sent at most once in
`RETRY_NS`, so that no exchange of messages amplifies itself.

Electors that are short of processor time would share it among all open ballots, and finish none
before its deadline. So in a large mesh, one that seems slow begins only a few, and ignores further
questions until their openers repeat them. It still joins any that another elector has begun.

In a small mesh, the first f + 1 live electors show the roll to every member. In one that forwards,
they show it to the electors, and every peer shows it and any evidence to its neighbours. Both carry
their own proof. Once a minute a peer also compares with a stranger, in case its neighbours all lie.

The protocol is on docs/design/voting.md.

After a change of the roll, the former electors of a ballot have 30 s more, or until 30 s after its
voting time, and then give it up.

An elector takes no question of an earlier epoch, so a ballot that opens during a change may lack
some of its electors. After a change, its opener therefore asks them every second to show the
question. If one that it needs has not done so four times in a row, or no panel has been drawn, the
opener's peer holds the vote again with the new electors, within the caller's deadline. Accepting
late questions instead would let an opener choose between two electorates.

Invariants:
    one-answer: this elector signs one answer per ballot, and none in a finished ballot.
    bounded-ballots: open ballots, answers that came before their question, and replies that are
        remembered have limits.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator

import msgspec

from protocols.effects import Effect
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.neighbours import NO_FORWARDING, Overlay, stretched
from protocols.outbox import Outbox
from protocols.signals import MemberDown, MemberForgotten, MemberUp, NeighboursChanged
from protocols.voting import commands, events, messages
from protocols.voting.answers import Answered, AnswerSet, is_signed
from protocols.voting.ballot import (
    KNOWN,
    RETRY_NS,
    WRONG,
    Ballot,
    Finalised,
    is_asked,
    question_of,
    refuse_without_quorum,
)
from protocols.voting.ballot_history import BallotErasure, BallotHistory, Past
from protocols.voting.certificate import CertificateRefused, Decision, answers_of, verify
from protocols.voting.electorate import RecoveryRoll, Roll, is_outdated, open_bundle
from protocols.voting.evidence import Evidence, Suspect, offence_of
from protocols.voting.readmission import BallotReadmission
from protocols.voting.records import (
    BallotRecord,
    BarRecord,
    CastRecord,
    DecidedRecord,
    ElectorateRecord,
    EndedRecord,
    EvidenceRecord,
    ReadmissionRecord,
    VoteRecord,
)
from protocols.voting.requests import Request, ballot_id, decode_request
from protocols.voting.simplex import Leaders
from protocols.voting.votes import is_vote

OPEN_LIMIT, PER_OPENER_LIMIT = 256, 64
"""The most ballots that are open at this peer at one time, in all and for one opener."""
SLOW_OPEN_LIMIT = 16
"""A peer that seems slow halves `OPEN_LIMIT` for each second of its patience, down to this."""
FULL_RATE_BALLOTS = 8
"""Timers are multiplied by the number of ballots divided by this, rounded down. Otherwise electors
that have fallen behind would get resends faster than they can read them, and never catch up."""
BUSY_RETRY_NS = SECOND_NS // 4
SETTLING_NS = 100 * MILLISECOND_NS
"""How long after settling a ballot this peer assumes that the other electors are about to."""
TOLD_LIMIT = 4096
"""The most recent replies that are remembered, so that they are not repeated at once."""
EARLY_LIMIT = 1024
"""The most answers that are buffered because they arrived before their question."""
AGAIN_NS, AGAIN_MOST_NS = SECOND_NS, 64 * SECOND_NS
"""The first and the longest pause before a roll is sent again to a peer that has not confirmed."""
STRANGER_NS = 60 * SECOND_NS
"""How often a peer compares its roll with a stranger's, in a mesh that forwards."""


class Ballots:
    """The state machine that opens, answers and decides all ballots at one peer."""

    def __init__(
        self,
        keyring: Keyring,
        mesh: bytes,
        boot: int,
        overlay: Overlay = NO_FORWARDING,
    ) -> None:
        """Create the machine, with no electorate yet.

        Args:
            keyring: signs as this peer.
            mesh: the mesh's id, its root's public key.
            boot: how often this peer has started; makes its requests' numbers grow.
            overlay: the neighbours through which rolls and evidence spread.
        """
        self._overlay = overlay
        self._stranger_at: Instant | None = None
        self._keyring = keyring
        self._me = keyring.peer
        self._mesh = mesh
        self._boot = boot
        self._number = boot << 32
        self._out = Outbox()
        self._down: dict[bytes, None] = {}
        self._up: dict[bytes, None] = {}
        self._roll: Roll | None = None
        self._bundle = b""
        self._earlier: dict[int, bytes] = {}
        """The bundles of the earlier epochs that still have open ballots here."""
        self._roll_resends: dict[bytes, Untold] = {}
        self._open: dict[bytes, Ballot] = {}
        self._finalised: list[Finalised] = []
        self._history = BallotHistory()
        self.erasure = BallotErasure(boot, self._history, self._out)
        self._replies = Replies(self._me, self._out)
        self._early: OrderedDict[tuple[bytes, int, bytes], messages.AnswerShown] = OrderedDict()
        self._leaders = Leaders()
        self._is_slowed = False
        """Whether `_pace_instances` has stretched some timers."""
        self._readmission = BallotReadmission(self._me, self._out)
        self._evidence = Evidence(keyring)

    # Queries.

    @property
    def electorate(self) -> Roll | None:
        """The newest roll of electors that this peer has adopted, or None."""
        return self._roll

    @property
    def bundle(self) -> bytes:
        """The signed bundle that proves the current roll; empty if there is no roll."""
        return self._bundle

    @property
    def abstention(self) -> tuple[bool, bool, int]:
        """This elector's readmission status in ballots, as a tuple of three values.

        They are whether it is still asking what it had signed, whether its disk is a restored copy,
        and the number of open ballots in which it does not sign.
        """
        silent = sum(each.is_silent for each in self._open.values())
        is_asking = self._readmission.is_asking and self._own_roll is not None
        return is_asking, self._readmission.is_restored, silent

    def queue_reports(self, request: int) -> int:
        """Return how often voters reported waiting for a slot, in the caller's open ballot."""
        return sum(each.queue_reports for each in self._open.values() if request in each.callers)

    @property
    def has_voted(self) -> bool:
        """Whether this elector knows of any ballot, open or finished."""
        return bool(self._open) or not self._history.is_empty

    def is_open(self, ballot: bytes) -> bool:
        """Return whether a ballot is open at this peer."""
        return ballot in self._open

    def suspects(self) -> list[Suspect]:
        """List the electors that are known to have signed conflicting statements."""
        return self._evidence.suspects()

    def certificates(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield (ballot, certificate) for the remembered decisions, newest first."""
        for asked, _ in self._history.last_certificates():
            if certificate := self._history.certificate(ballot := ballot_id(asked.request)):
                yield ballot, certificate

    def members(self) -> list[bytes]:
        """Return the peers that may remember ballots: this one, live members and all electors."""
        return [self._me, *self._up, *(self._roll.electors if self._roll else ())]

    def read(self, certificate: bytes) -> Decision:
        """Verify a certificate's file, and return its decision.

        Raises:
            CertificateRefused: the file is invalid.
        """
        return verify(certificate, self._mesh, self._keyring)

    # The interface of a machine.

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Execute a local command or signal, and return its effects.

        Raises:
            Refused: see the command.
        """
        match command:
            case commands.OpenBallot():
                self._ask(command, now)
            case commands.CastAnswer():
                self._cast(command, now)
            case commands.ReportQueued():
                if command.ballot in self._open:
                    self._open[command.ballot].report_queued(now)
            case commands.EraseBallots():
                self.erasure.ask(command, self.members())
            case events.LotDrawn():
                self._take_lot(command, now)
            case MemberUp():
                self._peer_up(command.peer, now)
            case NeighboursChanged():
                self._neighbours_changed(command, now)
            case MemberDown():
                self._peer_down(command.peer, now)
            case MemberForgotten():
                self._forget_peer(command.peer)
            case commands.AdoptElectorate() | events.ElectorateSettled():
                roll = self._opened_electorate(command.bundle)
                self._adopt(command.bundle, roll, now)
            case commands.ProposeElectorate():
                self._propose_electorate(command.bundle, now)
            case events.VoterContradicted():
                self._keep_evidence(command.voter, command.evidence, b"", now)
            case events.ElectorContradicted() | events.LogContradicted():
                self._keep_evidence(command.elector, command.evidence, b"", now)
            case events.DiskFoundOld():
                # The log and the ballots share one disk, so the log's finding applies here too.
                if command.where != "ballots":
                    self._readmission.disk_found_old()
            case _:
                raise AssertionError(f"no voting command: {type(command).__name__}")
        return self._end_step(now)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Handle a message from `link`, and return its effects. An invalid one may be blamed."""
        match message:
            case messages.AnswerShown():
                self._on_answer(link, message, now)
            case messages.VoteShown() | messages.Proposal() | messages.ProofShown():
                self._on_simplex(link, message, now)
            case messages.Question():
                self._on_question(link, message, now)
            case messages.Queued():
                if message.ballot in self._open:
                    self._open[message.ballot].hear_queued(link, now)
            case messages.EraseWanted():
                still_open = [(each.id, each.asked) for each in self._open.values()]
                self.erasure.wanted(link, message, still_open, now.monotonic_ns)
            case messages.EraseDone():
                self.erasure.done(link, message)
            case messages.Want():
                self._on_want(link, message, now)
            case messages.Decided():
                self._on_decided(link, message, now)
            case messages.RollShown():
                self._on_roll(link, message.bundle, now)
            case messages.RollKnown():
                if self._roll is not None and message.epoch >= self._roll.epoch:
                    self._roll_resends.pop(link, None)
                elif self._overlay.forwards and link in self._up and link not in self._roll_resends:
                    self._send_roll(link, now)
            case messages.Enquiry():
                self._on_enquiry(link, message, now)
            case messages.Seen():
                self._on_seen(link, message, now)
            case messages.EvidenceShown():
                self._keep_evidence(message.elector, message.evidence, link, now)
            case _:
                raise AssertionError(f"no voting message: {type(message).__name__}")
        return self._end_step(now)

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Handle due timers: end expired ballots, advance the others, and resend the roll."""
        # This is stretched twice, because the electors that slow peers ask are slower still.
        slowdown = stretched(self._slowdown(len(self._open)), self._overlay)
        for ballot in list(self._open.values()):
            if ballot.due() > now.monotonic_ns:
                continue
            if now.monotonic_ns >= ballot.ends:
                self._out.persist(EndedRecord(ballot.id), sync=True)
                ballot.tell_end(ballot.ending)
                self._forget(ballot, b"")
            else:
                ballot.wake(now, slowdown, is_slow=self._overlay.patience_ns > 0)
        self._pace_instances(now)
        for ballot in self._open.values():
            if ballot.instance is not None:
                ballot.instance.wake(now)
        for peer, untold in self._roll_resends.items():
            if now.monotonic_ns >= untold.at:
                untold.pause = min(2 * untold.pause, AGAIN_MOST_NS)
                untold.at = now.monotonic_ns + untold.pause
                self._out.send(peer, messages.RollShown(self._bundle))
        if self._stranger_at is not None and self._stranger_at <= now.monotonic_ns:
            self._compare_with_stranger(now)
        return self._end_step(now)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no timer is set."""
        due = [untold.at for untold in self._roll_resends.values()]
        if self._stranger_at is not None:
            due.append(self._stranger_at)
        for ballot in self._open.values():
            due.append(ballot.due())
            instant = None if ballot.instance is None else ballot.instance.simplex.deadline()
            if instant is not None:
                due.append(instant)
        if (instant := self._readmission.deadline()) is not None and self._own_roll is not None:
            due.append(instant)
        return min(due, default=None)

    def snapshot(self) -> Iterable[msgspec.Struct]:
        """Yield the records that rebuild the current durable state."""
        if self._bundle:
            yield ElectorateRecord(self._bundle)
        yield from self._evidence.records()
        yield from self._readmission.snapshot()
        for ballot in self._open.values():
            if ballot.instance is not None:
                yield from ballot.instance.records
        yield from self._history.records()
        for ballot in self._open.values():
            yield ballot.record
            if ballot.own is not None:
                yield CastRecord(ballot.id, ballot.own, *ballot.texts_of(ballot.own))

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Rebuild the state from the journal after a restart, and resume the open ballots."""
        of_ballots: list[msgspec.Struct] = []
        votes: dict[bytes, list[VoteRecord]] = {}
        is_anew = self._boot <= 1
        for record in records:
            is_anew = False
            match record:
                case ElectorateRecord():
                    roll = open_bundle(record.bundle, self._mesh, self._keyring)
                    assert roll is not None, "verified before it was written"
                    self._roll, self._bundle = roll, record.bundle
                case VoteRecord():
                    votes.setdefault(record.ballot, []).append(record)
                case EvidenceRecord():
                    self._evidence.restore(record)
                case ReadmissionRecord() | BarRecord():
                    self._readmission.restore(record)
                case _:
                    of_ballots.append(record)
        if not is_anew:
            self._readmission.started_again()
        for asked, cast in self._history.restore(of_ballots):
            self._reopen(asked, cast, votes, now)

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        assert len(self._open) <= OPEN_LIMIT, "bounded-ballots"
        assert len(self._early) <= EARLY_LIMIT, "bounded-ballots"
        for ballot in self._open.values():
            assert ballot.id not in self._history, "one-answer"
            ballot.check()
        for part in (self._history, self._replies, self._readmission, self._evidence):
            part.check()

    def _end_step(self, now: Now) -> tuple[Effect, ...]:
        if self._finalised:
            self._settle(now)
        if self._readmission.has_changed or self._readmission.is_asking:
            self._advance_readmission(now)
            self._settle(now)
        return self._out.take()

    # Opening ballots, and this voter's own answers.

    def _ask(self, command: commands.OpenBallot, now: Now) -> None:
        """Open a ballot for a local caller, and send its question to the electors.

        Raises:
            Refused: see `OpenBallot`.
        """
        if self._roll is None:
            raise Refused(
                "NoElectorate", "this peer knows no electors (voting peers) yet: try again"
            )
        refuse_without_quorum(self._roll, self._is_down)
        asked, request = question_of(command, self._roll, self._number + 1, self._keyring)
        if not self._has_room(self._me) or self._is_too_slow_for_more():
            raise Refused(
                "Busy",
                f"this peer already has {len(self._open)} decisions in progress, and no room for "
                "another: try again shortly",
                BUSY_RETRY_NS,
            )
        ballot = self._open_ballot(asked, request, self._roll, now)
        ballot.callers.append(command.request)
        self._out.emit(events.BallotOpened(command.request, ballot.id, command.skill, command.rule))
        ballot.ask()
        ballot.go_on(now)

    def _cast(self, command: commands.CastAnswer, now: Now) -> None:
        """Cast this voter's own answer. A second answer, or one for a closed ballot, is ignored."""
        ballot = self._open.get(command.ballot)
        if ballot is not None and ballot.own is None and ballot.may_vote:
            ballot.cast(command, now)
            ballot.go_on(now)

    def _take_lot(self, command: events.LotDrawn, now: Now) -> None:
        """Select a ballot's panel from the lot that the log has drawn, and start its voting."""
        ballot = self._open.get(command.ballot)
        if ballot is None or ballot.is_drawn:
            return
        ballot.draw(command.lot, now)
        self._out.persist(ballot.record)
        ballot.want_answer(now)
        self._hear_early(ballot, now)

    # Ballots begin and end.

    def _has_room(self, opener: bytes) -> bool:
        own = [ballot.request.opener for ballot in self._open.values()].count(opener)
        has_room = len(self._open) < OPEN_LIMIT and own < PER_OPENER_LIMIT
        return has_room and self._history.has_room_for(opener)

    def _is_too_slow_for_more(self) -> bool:
        patience_s = self._overlay.patience_ns // SECOND_NS
        return len(self._open) >= max(SLOW_OPEN_LIMIT, OPEN_LIMIT >> patience_s)

    def _new_ballot(
        self, asked: messages.Question, request: Request, roll: Roll, now: Now
    ) -> Ballot:
        ballot = Ballot(
            asked, request, roll, self._keyring, self._readmission, self._leaders, self._is_down,
            self._finalised, self._out, now,
        )  # fmt: skip
        ballot.is_silent = self._readmission.is_silent(request)
        self._open[ballot.id] = ballot
        return ballot

    def _open_ballot(
        self, asked: messages.Question, request: Request, roll: Roll, now: Now
    ) -> Ballot:
        ballot = self._new_ballot(asked, request, roll, now)
        if request.opener == self._me:
            # The request may have come back from before a restart that this disk has forgotten.
            self._number = max(self._number, request.number)
        self._out.persist(ballot.record)
        self._want_answers(ballot, now)
        return ballot

    def _reopen(
        self, record: BallotRecord, cast: CastRecord | None,
        votes: dict[bytes, list[VoteRecord]], now: Now,
    ) -> None:  # fmt: skip
        request, roll = decode_request(record.asked.request), self._roll
        assert request is not None, "written by this machine"
        if roll is None or roll.epoch != request.epoch:
            # The ballot belongs to a past electorate, so it can no longer be decided.
            self._history.add(record.asked, b"")
            return
        ballot = self._new_ballot(record.asked, request, roll, now)
        ballot.restore(record, now)
        if ballot.instance is not None:
            for vote in votes.get(ballot.id, ()):
                ballot.instance.restore(vote)
        if cast is not None:
            ballot.restore_answer(cast, now)
        self._want_answers(ballot, now)

    def _want_answers(self, ballot: Ballot, now: Now) -> None:
        """Ask the log for a lot if the panel is not drawn yet, or else ask this voter's agents."""
        if ballot.seat is not None and not ballot.is_drawn:
            left_ms = max(1, (ballot.ends - now.monotonic_ns) // MILLISECOND_NS)
            self._out.emit(events.LotWanted(ballot.id, left_ms))
        ballot.want_answer(now)

    def _settle(self, now: Now) -> None:
        """Certify and end the ballots whose Simplex instances have finalised a set."""
        while self._finalised:
            finalised = tuple(self._finalised)
            self._finalised.clear()
            for ballot, payload, proof in finalised:
                if ballot.id not in self._open:
                    continue
                ballot.learn_lot(payload)
                answers = ballot.answers_in(payload)
                assert answers is not None, "accepted by a quorum"
                ballot.hear_all(answers, now)
                bundle = self._bundle_of(ballot.roll.epoch)
                self._decide(ballot, *ballot.certify(payload, proof, bundle), now)

    def _decide(self, ballot: Ballot, file: bytes, status: str, margin: int, now: Now) -> None:
        self._out.persist(DecidedRecord(ballot.id, file))
        self._out.emit(events.BallotDecided(tuple(ballot.callers), ballot.id, status, margin, file))
        self._replies.settled(ballot.id, now)
        opener = ballot.request.opener
        if ballot.seat is not None and opener not in ballot.roll.electors:
            self._replies.show_certificate(opener, ballot.id, file, now)
            if opener not in self._up:  # It may have been forgotten while its ballot was open.
                self._replies.forget(opener)
        self._forget(ballot, file)
        self._pace_instances(now)

    def _pace_instances(self, now: Now) -> None:
        """Fit the timers of the Simplex instances to how many of them are running."""
        settling = [ballot for ballot in self._open.values() if ballot.is_settling]
        slowdown = self._slowdown(len(settling))
        if slowdown > 1 or self._is_slowed:
            for ballot in settling:
                ballot.slow_down(slowdown, now)
        self._is_slowed = slowdown > 1

    def _slowdown(self, ballots: int) -> int:
        """Return the factor of the timers, given the ballots that this peer has to keep up with."""
        return stretched(max(1, ballots // FULL_RATE_BALLOTS), self._overlay)

    def _forget(self, ballot: Ballot, certificate: bytes) -> None:
        del self._open[ballot.id]
        if ballot.instance is not None:
            ballot.instance.close()
            ballot.instance = None
        request = ballot.request
        self._history.keep(
            ballot.id, Past(ballot.asked, request.opener, request.number, certificate)
        )

    # Messages about ballots.

    def _on_question(self, link: bytes, message: messages.Question, now: Now) -> None:
        """Verify a question from its opener or an elector, and open its ballot if it is new."""
        ballot = ballot_id(message.request)
        if ballot in self._open:
            self._open[ballot].hear_held(link)
            return
        if ballot in self._history:
            self._send_certificate(link, ballot, now)
            return
        request, roll = decode_request(message.request), self._roll
        if roll is not None and link not in roll.electors and self._is_too_slow_for_more():
            return
        if request is None or not is_asked(self._keyring, request, message):
            self._out.blame(link, "a ballot's question that its opener did not sign")
            return
        if roll is None or request.epoch != roll.epoch or self._me not in roll.electors:
            return
        if request.panel >= len(roll.electors):
            return
        opener = request.opener
        is_known = opener in self._up or opener in self._down or opener in roll.electors
        if opener != link and not is_known:
            return  # Anybody could invent openers, and fill the places of real ones.
        if self._history.is_old(opener, request.number) or not self._has_room(opener):
            return
        self._hear_early(self._open_ballot(message, request, roll, now), now)

    def _hear_early(self, ballot: Ballot, now: Now) -> None:
        """Process the buffered answers that arrived before a ballot's question or its panel."""
        if ballot.is_drawn:
            early = [key for key in self._early if key[0] == ballot.id]
            for sender, shown in [(key[2], self._early.pop(key)) for key in early]:
                self._on_answer(sender, shown, now)
        if ballot.id in self._open:
            ballot.go_on(now)

    def _on_answer(self, link: bytes, message: messages.AnswerShown, now: Now) -> None:
        """Record a voter's answer, or buffer it if its ballot or panel is not known yet."""
        ballot = self._open.get(message.ballot)
        if ballot is None and message.ballot in self._history:
            self._send_certificate(link, message.ballot, now)
        elif ballot is None or not ballot.is_drawn:
            self._early[(message.ballot, message.elector, link)] = message
            if len(self._early) > EARLY_LIMIT:
                self._early.popitem(last=False)
            if ballot is None:
                self._replies.ask(link, message.ballot, now)
        else:
            what = ballot.hear_shown(link, message, now)
            if what == WRONG:
                self._out.blame(link, "passes on an answer that its voter did not sign")
            elif what != KNOWN:
                ballot.go_on(now)

    def _hear_answers(self, ballot: Ballot, answers: AnswerSet, now: Now) -> None:
        """Record a set of answers from another elector, and advance the ballot if any is new."""
        if ballot.hear_all(answers, now):
            ballot.go_on(now)

    def _on_simplex(
        self, link: bytes, message: messages.VoteShown | messages.Proposal | messages.ProofShown,
        now: Now,
    ) -> None:  # fmt: skip
        """Pass a vote, proposal or proof to its ballot's Simplex instance.

        For a finished ballot the sender gets the certificate, and for an unknown one a `Want`.
        """
        ballot = self._open.get(message.ballot)
        if ballot is None or ballot.instance is None:
            if message.ballot in self._history:
                self._send_certificate(link, message.ballot, now)
            elif ballot is None:
                self._replies.ask(link, message.ballot, now)
            return
        if isinstance(message, messages.Proposal) and ballot.is_drawn:
            # A proposed set may contain answers that are new to this peer.
            self._hear_answers(ballot, ballot.answers_in(message.payload) or (), now)
        ballot.instance.hear(link, message, now)

    def _on_want(self, link: bytes, message: messages.Want, now: Now) -> None:
        """Reply to a `Want` with an open ballot's question, or a finished one's certificate."""
        if (ballot := self._open.get(message.ballot)) is None:
            certificate = self.erasure.certificate(message.ballot, now.monotonic_ns)
            self._replies.show_certificate(link, message.ballot, certificate, now, is_asked=True)
        elif ballot.roll is self._roll or ballot.may_sign():  # See `Ballot.hear_held`.
            self._replies.show_question(link, message.ballot, ballot.asked, now)

    def _on_decided(self, link: bytes, message: messages.Decided, now: Now) -> None:
        """Verify a certificate for a ballot that is still open here, and adopt its decision."""
        ballot = self._open.get(message.ballot)
        if ballot is None:
            return
        try:
            decision = self.read(message.certificate)
        except CertificateRefused:
            decision = None
        # A replaced root key may since have signed other electors for the same epoch.
        if decision is None or (decision.ballot, decision.electors) != (
            ballot.id, ballot.roll.electors,
        ):  # fmt: skip
            self._out.blame(link, "a certificate that does not verify")
            return
        ballot.learn_lot(decision.lot)
        ballot.hear_all(decision.answers, now)
        tally = decision.tally
        self._decide(ballot, message.certificate, tally.status, tally.margin, now)

    def _send_certificate(self, link: bytes, ballot: bytes, now: Now) -> None:
        """Send a finished ballot's certificate to a peer that is behind."""
        if not self._replies.is_just_settled(ballot, now):
            certificate = self.erasure.certificate(ballot, now.monotonic_ns)
            self._replies.show_certificate(link, ballot, certificate, now)

    # Peers that come and go.

    def _is_down(self, peer: bytes) -> bool:
        return peer in self._down

    def _peer_up(self, peer: bytes, now: Now) -> None:
        was_down = self._is_down(peer)
        self._down.pop(peer, None)
        self._up[peer] = None
        if was_down:
            self._go_on_all(now)
        is_elector = self._roll is not None and peer in self._roll.electors
        if is_elector:
            self._readmission.ask_soon()
        if not self._overlay.is_sparse or (is_elector and self._own_roll is not None):
            self._announce_roll(peer, self._roll, now)
            self._show_evidence(peer)

    def _neighbours_changed(self, change: NeighboursChanged, now: Now) -> None:
        if not self._overlay.is_sparse:
            return
        if self._stranger_at is None:
            self._stranger_at = now.monotonic_ns + STRANGER_NS
        for peer in change.removed:
            if self._roll is not None and peer not in self._roll.electors:
                self._roll_resends.pop(peer, None)
        for peer in filter(self._up.__contains__, change.added):
            self._send_roll(peer, now)
            self._show_evidence(peer)

    def _compare_with_stranger(self, now: Now) -> None:
        self._stranger_at = now.monotonic_ns + STRANGER_NS if self._overlay.is_sparse else None
        if (stranger := self._overlay.stranger) is not None:
            self._out.send(stranger, messages.RollKnown(self._roll.epoch if self._roll else 0))
            self._show_evidence(stranger)

    def _audience(self, *rolls: Roll | None) -> list[bytes]:
        """Return the live members, or in a mesh that forwards those that these rolls name."""
        if not self._overlay.forwards:
            return list(self._up)
        electors = [peer for roll in rolls if roll is not None for peer in roll.electors]
        return [peer for peer in dict.fromkeys(electors) if peer in self._up]

    def _neighbours(self) -> list[bytes]:
        """Return the peers to which this one passes on what all must know."""
        neighbours = self._overlay.neighbours() if self._overlay.forwards else ()
        return [peer for peer in neighbours if peer in self._up]

    def _show_evidence(self, peer: bytes) -> None:
        for shown in self._evidence.shown():
            self._out.send(peer, shown)

    def _forget_peer(self, peer: bytes) -> None:
        """Drop a peer that is long gone. An elector stays down, so that no ballot waits for it."""
        rolls = (self._roll, *(ballot.roll for ballot in self._open.values()))
        if not any(roll is not None and peer in roll.electors for roll in rolls):
            self._down.pop(peer, None)
        self._replies.forget(peer)

    def _peer_down(self, peer: bytes, now: Now) -> None:
        was_teller = self._is_announcer(self._roll)
        self._down[peer] = None
        self._up.pop(peer, None)
        self._roll_resends.pop(peer, None)
        if not was_teller and self._is_announcer(self._roll):
            for other in self._audience(self._roll):  # The one that is gone may not have told them.
                self._send_roll(other, now)
        self._go_on_all(now)
        for ballot in self._open.values():
            ballot.give_up_without_quorum()

    def _go_on_all(self, now: Now) -> None:
        for ballot in list(self._open.values()):
            ballot.go_on(now)

    # Evidence of equivocation.

    def _keep_evidence(self, elector: bytes, evidence: bytes, link: bytes, now: Now) -> None:
        """Verify evidence against an elector. If it is new, store it and pass it on."""
        if self._roll is None or elector not in self._roll.electors:
            return
        is_proof, is_new = self._evidence.take(elector, evidence, now.wall_ns)
        if not is_proof and link:
            self._out.blame(link, "shows evidence that proves nothing")
        if is_new:
            self._out.persist(EvidenceRecord(elector, evidence, now.wall_ns), sync=True)
            self._out.emit(events.SuspectKnown(elector, offence_of(evidence)))
            for peer in dict.fromkeys((*self._audience(self._own_roll), *self._neighbours())):
                if peer not in (link, self._me):
                    self._out.send(peer, messages.EvidenceShown(elector, evidence))

    # The electorate.

    @property
    def _own_roll(self) -> Roll | None:
        """The current roll if this peer is one of its electors, and otherwise None."""
        return self._roll if self._roll is not None and self._me in self._roll.electors else None

    def _bundle_of(self, epoch: int) -> bytes:
        return self._earlier.get(epoch, self._bundle)

    def _opened_electorate(self, bundle: bytes) -> Roll:
        roll = open_bundle(bundle, self._mesh, self._keyring)
        if roll is None:
            raise Refused("NoElectorate", "the list of electors is not signed by the mesh's root")
        return roll

    def _announce_roll(self, peer: bytes, known: Roll | None, now: Now) -> None:
        """Send a peer the current roll, if this peer is among the announcers of the roll `known`.

        There are f + 1 announcers, so the peer hears from at least one honest elector.
        """
        if self._is_announcer(known):
            self._send_roll(peer, now)

    def _is_announcer(self, roll: Roll | None) -> bool:
        """Return whether this peer announces rolls: it is among the first f + 1 live electors."""
        if roll is None:
            return False
        alive = [each for each in roll.electors if each == self._me or each in self._up]
        return self._me in alive[: roll.tolerates + 1]

    def _send_roll(self, peer: bytes, now: Now) -> None:
        """Send the current roll to a peer, and schedule resends until the peer confirms it."""
        if self._bundle:
            self._out.send(peer, messages.RollShown(self._bundle))
            self._roll_resends[peer] = Untold(now.monotonic_ns + AGAIN_NS)

    def _adopt(self, bundle: bytes, roll: Roll, now: Now) -> None:
        """Adopt and store a roll if its epoch is later than the current one, and announce it."""
        before = self._roll
        if before is not None and roll.epoch <= before.epoch:
            return
        if before is not None:
            self._earlier[before.epoch] = self._bundle
        is_recovery = isinstance(roll, RecoveryRoll)
        for ballot in self._open.values():
            ballot.outlive(roll.epoch, is_recovery, now)
        epochs = {ballot.roll.epoch for ballot in self._open.values()}
        self._earlier = {epoch: it for epoch, it in self._earlier.items() if epoch in epochs}
        self._roll, self._bundle = roll, bundle
        if before is not None:
            self._readmission.electorate_changed()
        self._out.persist(ElectorateRecord(bundle), sync=True)
        self._out.emit(events.ElectorateChanged(roll.epoch, roll.electors))
        told = self._neighbours()
        # After a recovery, the former electors that would announce it may be gone.
        is_teller = is_recovery and (not self._overlay.forwards or self._me in roll.electors)
        if is_teller or self._is_announcer(before):
            told += self._audience(before, roll)  # The log may not have reached them.
        for peer in dict.fromkeys(told):
            self._send_roll(peer, now)

    def _on_roll(self, link: bytes, bundle: bytes, now: Now) -> None:
        """Handle a `RollShown`: adopt a first or a recovery roll, and pass any new one to the log.

        Any other roll is adopted only once the log has finalised it, because the root may have
        signed a roll that never took effect.
        """
        is_known = bundle == self._bundle
        roll = self._roll if is_known else open_bundle(bundle, self._mesh, self._keyring)
        if roll is None:
            self._out.blame(link, "shows electors that the root never signed")
            return
        self._out.send(link, messages.RollKnown(roll.epoch))
        if self._roll is not None and roll.epoch <= self._roll.epoch:
            return
        if is_outdated(bundle, self._bundle):
            return  # The sender may not know of the newer root, so it is not blamed.
        if self._roll is None or isinstance(roll, RecoveryRoll):
            self._adopt(bundle, roll, now)
        self._out.emit(events.ElectorateHeard(bundle))

    def _propose_electorate(self, bundle: bytes, now: Now) -> None:
        roll, known = self._opened_electorate(bundle), self._roll
        if known is None:
            raise Refused(
                "NoElectorate", "this peer does not know the current electors yet: try again"
            )
        if roll.epoch <= known.epoch:
            raise Refused(
                "StaleElectorate",
                f"this list of electors has epoch {roll.epoch}, but the mesh is already at epoch "
                f"{known.epoch}: start from the current list, which `mesh electors ls` shows",
            )
        if is_outdated(bundle, self._bundle):
            raise Refused(
                "StaleElectorate",
                "this list of electors is signed by a root key that has been replaced: pass the "
                "current root key with --root-key",
            )
        if isinstance(roll, RecoveryRoll):
            self._adopt(bundle, roll, now)
            self._out.emit(events.ElectorateHeard(bundle))
            return
        if self._me in known.electors:
            self._out.emit(events.ElectorateHeard(bundle))
        for elector in known.electors:
            if elector in self._up and elector != self._me:
                self._out.send(elector, messages.RollShown(bundle))

    # Readmission: what this elector asks the others after a restart.

    def _advance_readmission(self, now: Now) -> None:
        """Ask the other electors what this one has signed, and sign again once a quorum replied."""
        if self._readmission.has_changed:
            self._readmission.has_changed = False
            self._sign_again(0, now)
        roll = self._own_roll
        if roll is None or not self._readmission.is_asking:
            return
        number, asked = self._readmission.to_ask(roll.electors, self._is_down, now)
        for peer in asked:
            # Ask first for the outcomes of the open ballots, because no elector keeps the votes of
            # a finished one.
            for ballot in self._open:
                self._out.send(peer, messages.Want(ballot))
            self._out.send(peer, messages.Enquiry(number))
        if self._readmission.is_enough(roll.electors):
            own = self._readmission.readmit([each.request for each in self._open.values()])
            self._sign_again(own, now)

    def _sign_again(self, above: int, now: Now) -> None:
        """Recheck in which ballots this elector may sign, and number its requests above `above`."""
        self._number = max(self._number, above)
        for ballot in list(self._open.values()):
            ballot.is_silent = self._readmission.is_silent(ballot.request)
            ballot.want_answer(now)
            ballot.go_on(now)

    def _on_seen(self, link: bytes, message: messages.Seen, now: Now) -> None:
        """Compare another elector's report of this one's signatures with this elector's disk."""
        roll = self._own_roll
        if roll is None or link not in roll.electors:
            return
        if not self._readmission.is_answer(link, message.number):
            return
        for seen in message.ballots:
            ballot = self._open.get(ballot_id(seen.request))
            if ballot is None:
                self._check_unknown_ballot(seen, roll)
            elif ballot.seat is not None and ballot.instance is not None:
                if not ballot.is_drawn:
                    if self._has_answered(seen, ballot.id, ballot.request.epoch):
                        # To answer, it must have known the panel.
                        self._readmission.disk_found_old()
                elif seen.answers:
                    self._hear_answers(ballot, (Answered(ballot.seat, seen.answers),), now)
                ballot.instance.hear_own(seen.votes, now)
        for newest in message.newest:
            self._readmission.note(newest, roll.epoch, self._keyring)
        self._readmission.hear(link)

    def _check_unknown_ballot(self, seen: messages.SeenBallot, roll: Roll) -> None:
        """Mark this disk as restored if this elector has signed in a ballot that the disk lacks."""
        ballot, request = ballot_id(seen.request), decode_request(seen.request)
        # A signature under a roll that this elector does not know yet is evidence too.
        if request is None or request.epoch < roll.epoch or ballot in self._history:
            return
        is_old = self._history.is_old(request.opener, request.number)
        if is_old or self._readmission.is_barred(request):
            return
        keyring, me, epoch = self._keyring, self._me, request.epoch
        if self._has_answered(seen, ballot, epoch) or any(
            is_vote(keyring, me, epoch, ballot, m.view, m.phase, m.digest, m.signature)
            for m in seen.votes
        ):
            self._readmission.disk_found_old()

    def _has_answered(self, seen: messages.SeenBallot, ballot: bytes, epoch: int) -> bool:
        return any(is_signed(self._keyring, self._me, epoch, ballot, a) for a in seen.answers)

    # Readmission: replies to other electors that have restarted.

    def _on_enquiry(self, link: bytes, message: messages.Enquiry, now: Now) -> None:
        """Reply to a restarted elector with its answers and votes that this peer has seen."""
        roll = self._own_roll
        if roll is None or link not in roll.electors or link == self._me:
            return
        if self._readmission.may_answer(link, now):
            ballots = (*self._seen_open(link), *self._seen_over(link))
            self._out.send(link, messages.Seen(message.number, ballots, self._seen_newest()))

    def _seen_open(self, peer: bytes) -> Iterator[messages.SeenBallot]:
        for ballot in self._open.values():
            if peer not in ballot.roll.electors:  # Each ballot has the electors of its own epoch.
                continue
            answers = ballot.answered.get(ballot.roll.electors.index(peer), ())
            votes = () if ballot.instance is None else ballot.instance.votes_of(peer)
            if answers or votes:
                yield messages.SeenBallot(ballot.asked.request, answers, votes)

    def _seen_over(self, peer: bytes) -> Iterator[messages.SeenBallot]:
        shown = 0
        for asked, certificate in self._history.last_certificates():
            answers = answers_of(certificate, peer)
            if answers:
                shown += 1
                yield messages.SeenBallot(asked.request, answers)
            if shown == messages.OVER_SHOWN_LIMIT:
                return

    def _seen_newest(self) -> tuple[messages.SeenRequest, ...]:
        newest: dict[bytes, tuple[int, messages.Question]] = {}
        for opener, asked in self._history.newest().items():
            request = decode_request(asked.request)
            assert request is not None, "it was open here"
            newest[opener] = (request.number, asked)
        for ballot in self._open.values():
            request = ballot.request
            if request.opener not in newest or newest[request.opener][0] < request.number:
                newest[request.opener] = (request.number, ballot.asked)
        shown = [each for _, each in newest.values()][: messages.NEWEST_LIMIT]
        return tuple(messages.SeenRequest(each.request, each.signature) for each in shown)


class Replies:
    """Sends `Want`s, questions and certificates in reply to peers, limiting the rate of each."""

    def __init__(self, me: bytes, out: Outbox) -> None:
        self._me = me
        self._out = out
        self._replied: OrderedDict[tuple[bytes, bytes, str], Instant] = OrderedDict()

    def ask(self, link: bytes, ballot: bytes, now: Now) -> None:
        """Send a `Want` to a peer that mentioned an unknown ballot, subject to the rate limit."""
        if link != self._me and self._may_reply(link, ballot, "want", now):
            self._out.send(link, messages.Want(ballot))

    def show_question(self, link: bytes, ballot: bytes, asked: messages.Question, now: Now) -> None:
        """Send a ballot's question to a peer that asked for it, subject to the rate limit."""
        if self._may_reply(link, ballot, "question", now):
            self._out.send(link, asked)

    def show_certificate(
        self, to: bytes, ballot: bytes, certificate: bytes, now: Now, is_asked: bool = False
    ) -> None:
        """Send a ballot's certificate, if it has one, to a peer that is behind or has asked."""
        what = "wanted" if is_asked else "decided"
        if certificate and to != self._me and self._may_reply(to, ballot, what, now):
            self._out.send(to, messages.Decided(ballot, certificate))

    def settled(self, ballot: bytes, now: Now) -> None:
        """Record that a ballot has been settled here, for `is_just_settled`."""
        self._note((self._me, ballot, "settled"), SETTLING_NS, now)

    def is_just_settled(self, ballot: bytes, now: Now) -> bool:
        """Return whether a ballot was settled so recently that no elector counts as behind yet."""
        return now.monotonic_ns < self._replied.get((self._me, ballot, "settled"), 0)

    def forget(self, peer: bytes) -> None:
        """Drop the rate limiter's entries for a peer."""
        for key in [key for key in self._replied if key[0] == peer]:
            del self._replied[key]

    def _may_reply(self, to: bytes, ballot: bytes, what: str, now: Now) -> bool:
        key = (to, ballot, what)
        if now.monotonic_ns < self._replied.get(key, 0):
            return False
        self._note(key, RETRY_NS, now)
        return True

    def _note(self, key: tuple[bytes, bytes, str], pause_ns: int, now: Now) -> None:
        """Suppress the reply `key` for `pause_ns`, and drop the entries that have expired."""
        replied = self._replied
        replied.pop(key, None)
        replied[key] = now.monotonic_ns + pause_ns
        while len(replied) > TOLD_LIMIT or next(iter(replied.values())) < now.monotonic_ns:
            replied.popitem(last=False)

    def check(self) -> None:
        """Assert that the rate limiter's table is bounded."""
        assert len(self._replied) <= TOLD_LIMIT, "bounded-ballots"


class Untold(msgspec.Struct):
    """The resend timer for a peer that has not confirmed the current roll yet."""

    at: Instant
    pause: int = AGAIN_NS
