"""One ballot at one peer: what is asked, who has answered what, which answers would be settled.

    drawn     it is known who votes; until then nobody answers (`panels.py`)
    waiting   some voter that may still answer has not
    ready     all have; or the close has passed; or the rule can name no winner any more; or the
              outcome has been certain for the request's grace
    settled   a set of answers was finalised
    given up  its deadline has passed

A voter has its own agents answer, once. What they say is on disk before it leaves, and goes to all
electors. A voter without an answer at its close signs that it has none. While a voter reports that
its task waits for a slot, the close is postponed, up to the request's limit.

A ballot is what its Simplex instance asks (`propose`, `accepts`): a payload is an encoded set of
answers (`answers.py`), and every view is about the one question of what that set is. A leader
proposes all that it knows once it is ready and enough of the v voters have answered: a quorum of
them, or v - f under the first version of the request. An elector accepts a set that

1. holds good answers of voters of this ballot, and enough of them. Of a panel, which may have
   been drawn with any who are dead or silent, fewer will do once the others are dead here or
   Δ + ε have passed since the close, and as long as nobody is left out whom this elector has heard;
2. leaves nobody out that may still answer: who is left out counts as dead here, or the
   close has passed; unless the rule can name no winner whatever they would say, or the outcome is
   certain without them and the grace is over;
3. holds every answer that this elector had first seen Δ + ε before its own close or, where
   that is earlier, before it was asked. It was passed on where it had to be (`PassingOn`), so
   an honest leader had it in time; two that contradict each other are such an answer.

After k nullified views in a row rules 2 and 3 are dropped: where messages are slow an honest leader
may break them, and a set must be settled all the same. What is left out is in the open: the margin
that an outcome needs grows by one with each voter left out (`rules.py`).

A voter whose task waits for a slot sends `Queued` every 2 s, and everybody postpones the close, by
at most the request's `extension_ms` in all. The voter's own peer cancels the task when it has run
for the voting time, or if it is still queued after the ballot has ended. Rounds that fail during an
early close do not relax the conditions of acceptance.

Invariants:
    first-answer-stands: what a voter said first is never replaced, only contradicted.
    bounded-answers: at most two answers of a voter are kept.
"""

from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.quorum import quorum, tolerated
from protocols.sources import of_peers
from protocols.versions import ActiveVersion
from protocols.voting import commands, events, normalising, requests
from protocols.voting.answers import (
    UNSTATED,
    Answered,
    AnswerSet,
    SignedAnswer,
    choices_in,
    contradiction,
    decode_set,
    encode_set,
    is_choice,
    is_signed,
    set_fault,
    sign_answer,
    with_sources,
)
from protocols.voting.certificate import make_certificate, make_file
from protocols.voting.counting.casting import cast_of
from protocols.voting.counting.parties import countable, tally_for
from protocols.voting.electorate import Roll
from protocols.voting.instances import BallotWire, Instance
from protocols.voting.messages import AnswerShown, Question, Queued, Want
from protocols.voting.panels import LOT_BYTES, panel_of
from protocols.voting.readmission import BallotReadmission
from protocols.voting.records import BallotRecord, CastRecord
from protocols.voting.requests import Request, Request2, Request3, ballot_id
from protocols.voting.rules import NO_CHOICE, Rule, Tally, is_certain, is_lost, parse_rule
from protocols.voting.simplex import RESEND_MOST_NS, Leaders
from protocols.voting.votes import Proof
from protocols.wire import encode

NEW, KNOWN, CONTRADICTED, WRONG = "new", "known", "contradicted", "wrong"
"""What an answer is to who hears it."""
RETRY_NS = SECOND_NS
"""The first pause before a voter resends its answer, or an opener its question."""
SLACK_NS = 400 * MILLISECOND_NS
"""Δ + ε: what was first seen so long before the close, every honest leader has by then."""
LENIENT_AFTER = 3
"""k: after so many nullified views anything plain is accepted."""
TEXTS_BYTES = 64 * 1024
"""Bytes of answers that are kept of one ballot; beyond, a choice is known by its hash."""
LEFT_NS = 30 * SECOND_NS
"""The time to settle a ballot after a postponed close, or after a change of electors."""
CALLS_LIMIT = 4
"""After a change of electors, one that ignores so many calls in a row lacks the ballot."""
CHANGED = "the electors changed before the ballot was decided: ask again"
REPORT_NS = 2 * SECOND_NS
"""How often a voter reports that its task waits for a slot."""
PASS_ON_NS = 50 * MILLISECOND_NS
"""After so long an answer is passed on; after twice that by those that are not first."""
MILLIONTHS = 1_000  # in a thousandth, in which confidences are signed

Finalised = tuple["Ballot", bytes, Proof]
"""A ballot, the payload that its instance has settled, and the proof."""
Finding = tuple[tuple[int, AnswerSet] | None, bool]
"""The number of voters and the set that were last counted, and what came out. One set is judged
many times while it is being settled."""


class Ballot:
    """One ballot that is open here.

    Attributes:
        asked: the question as it travels.
        request: what is in it.
        id: the hash of the request.
        roll: the electors that settle it.
        seat: this peer's index there; None where it is none of them.
        instance: the Simplex instance that settles it; None without a seat.
        voters: the indices of the electors that vote; none before a panel is drawn.
        lot: what it was drawn by; it is settled with the answers.
        closes: when this elector waits no longer.
        ends: when it is given up here.
        answered: what each voter said, by index: one answer, or two.
        own: what this peer answered.
        texts: the answers behind choices, as far as known.
        callers: the numbers of the local requests that wait for it.
        record: what is written down of it.
        is_silent: whether this peer signs nothing in it, for want of trust in its own disk.
        queue_reports: how often a voter has reported that its task waits for a slot.
        ending: why it ends where nothing settles it.
    """

    def __init__(
        self,
        asked: Question,
        request: Request,
        roll: Roll,
        keyring: Keyring,
        readmission: BallotReadmission,
        leaders: Leaders,
        is_down: Callable[[bytes], bool],
        finalised: list[Finalised],
        out: Outbox,
        now: Now,
    ) -> None:
        """Opens it, without answers.

        Args:
            asked: the question as it travels.
            request: what is in it.
            roll: the electors that settle it.
            keyring: signs as this peer, and verifies answers.
            readmission: whether this peer may sign.
            leaders: who of the electors led badly before.
            is_down: whether a peer counts as dead here; it is then not waited for.
            finalised: where it puts itself once it is settled.
            out: where effects go.
            now: when this peer first saw it.
        """
        self.asked = asked
        self.request = request
        self.id = ballot_id(asked.request)
        self.roll = roll
        self._electors = electors = roll.electors
        self._keyring = keyring
        self._readmission = readmission
        self._counts_as_dead = is_down
        self._finalised = finalised
        self._out = out
        self._rule: Rule = parse_rule(request.rule)
        self.voters = () if request.panel else tuple(range(len(electors)))
        self.lot = b""
        self.closes: Instant = now.monotonic_ns + request.close_ms * MILLISECOND_NS
        self.ends: Instant = now.monotonic_ns + request.deadline_ms * MILLISECOND_NS
        self.record = BallotRecord(
            asked,
            now.wall_ns + request.close_ms * MILLISECOND_NS,
            now.wall_ns + request.deadline_ms * MILLISECOND_NS,
        )
        self.answered: dict[int, tuple[SignedAnswer, ...]] = {}
        self._seen: dict[int, tuple[Instant, ...]] = {}
        self.own: SignedAnswer | None = None
        self.texts: dict[bytes, bytes] = {}
        self._text_bytes = [0, 0]
        self.queue_reports = self._grace_ns = self._extension_ns = 0
        if isinstance(request, Request2):
            self._grace_ns = request.grace_ms * MILLISECOND_NS
            self._extension_ns = request.extension_ms * MILLISECOND_NS
        self._grace_ends: Instant | None = None
        """Set while the known answers make the outcome certain."""
        self._is_grace_over = False
        self._certain: Finding = None, False
        self._lost: Finding = None, False
        self.callers: list[int] = []
        self._resend: Instant = now.monotonic_ns + RETRY_NS
        self._pause = RETRY_NS
        self._has_begun = False
        """Whether its Simplex instance runs against the clock."""
        self._has_called = False
        """Whether nobody of its panel who says nothing is waited for any more."""
        self._is_given_up = False
        """Whether the callers were told that nothing will come of it."""
        self._calls: dict[bytes, int] = {}
        """After a change of electors, how often each has been asked in vain to show the ballot."""
        self.is_silent = False
        self.ending = "its deadline passed before a quorum reached a decision"
        self.seat: int | None = None
        self.instance: Instance | None = None
        self._passing_on: PassingOn | None = None
        if keyring.peer in electors:
            self.seat = electors.index(keyring.peer)
            self._passing_on = PassingOn(electors, self.seat)
            wire = BallotWire(self.id)
            self.instance = Instance(wire, roll, keyring, self, leaders, is_down, out)

    # Who votes, and for how long.

    @property
    def is_drawn(self) -> bool:
        """Whether it is known who votes."""
        return bool(self.voters)

    @property
    def is_settling(self) -> bool:
        """Whether it has its answers, and the timers of its Simplex instance are running."""
        return self._has_begun or self._is_grace_over

    @property
    def liars(self) -> int:
        """How many of the voters may lie."""
        return tolerated(len(self.voters)) if self.voters else 0

    @property
    def may_vote(self) -> bool:
        """Whether this peer is one of its voters, and may answer."""
        return self.seat is not None and self.seat in self.voters and not self.is_silent

    def draw(self, lot: bytes, now: Now) -> None:
        """Seats the drawn panel, and starts its time to answer."""
        self._seat_panel(lot)
        left_ns = self.request.close_ms * MILLISECOND_NS
        self.closes = min(now.monotonic_ns + left_ns, self.ends)
        self.record = msgspec.structs.replace(
            self.record, closes_ns=now.wall_ns + self.closes - now.monotonic_ns, lot=lot
        )

    def learn_lot(self, settled: bytes) -> None:
        """Takes the lot that a quorum has settled: this peer's log may not have got so far."""
        if self.request.panel:
            self._seat_panel(settled[:LOT_BYTES])

    def _seat_panel(self, lot: bytes) -> None:
        self.voters = panel_of(lot, len(self._electors), self.request.panel)
        self.lot = lot

    def outlive(self, epoch: int, is_lost: bool, now: Now) -> None:
        """Notes the epoch that decides from now on, and limits the time left to another's ballot.

        Some of its electors may be gone for good, and one that starts again has forgotten it;
        where `is_lost`, a quorum of them is gone, and it ends at once.
        """
        soon = now.monotonic_ns
        if not is_lost:
            soon = max(self.closes, soon) + LEFT_NS
        if self.roll.epoch == epoch:
            return
        self._extension_ns = 0
        self._calls = self._calls or dict.fromkeys(self._electors, 0)
        if soon < self.ends:
            self.ends = soon
            self.ending = CHANGED

    def hear_held(self, peer: bytes) -> None:
        """Notes that an elector has shown that it takes part in this ballot."""
        if peer in self._calls:
            self._calls[peer] = 0

    def _call_roll(self) -> None:
        """Find out whether the former electors can still decide it, and tell the callers if not.

        An elector takes no question of an earlier epoch, and drops such ballots when it restarts.
        No panel is drawn for them either. Their callers would wait for the close in vain.
        """
        if self.may_sign():
            self.hear_held(self._keyring.peer)
        alive = [peer for peer in self._electors if not self._counts_as_dead(peer)]
        lacking = [peer for peer in alive if self._calls[peer] >= CALLS_LIMIT]
        is_awaited = any(self._electors[voter] in lacking for voter in self.missing())
        if is_awaited or not self.is_drawn or len(alive) - len(lacking) < self.roll.quorum:
            self.tell_end(CHANGED)
            return
        for peer in alive:
            self._calls[peer] += 1
        self._to_electors(Want(self.id), ())

    def restore(self, record: BallotRecord, now: Now) -> None:
        """Takes close and end from an earlier life, in which it was first seen."""
        self.record = record
        if record.lot:
            self._seat_panel(record.lot)
        self.closes = now.monotonic_ns + record.closes_ns - now.wall_ns
        self.ends = now.monotonic_ns + record.ends_ns - now.wall_ns
        self._resend = 0

    def due(self) -> Instant:
        """Returns when this ballot next has something to do."""
        instants = [self.ends, self._resend]
        # Who only asks has nothing to do at the close, nor has anybody before a panel is drawn.
        if (
            self.is_drawn
            and self.seat is not None
            and (not self._has_begun or (self.may_vote and self.own is None))
        ):
            instants.append(self.closes)
        if self.request.panel and self._has_begun and not self._has_called:
            instants.append(self.last_call)
        if self._grace_ends is not None and not self._is_grace_over:
            instants.append(self._grace_ends)
        if self._passing_on is not None and self._passing_on.due is not None:
            instants.append(self._passing_on.due)
        return min(instants)

    # Answers.

    def hear(self, voter: int, answer: SignedAnswer, now: Now) -> str:
        """Takes an answer, and says what it was: new, known, contradicted or wrong."""
        known = self.answered.get(voter, ())
        if answer in known and voter in self.voters:
            return KNOWN
        if voter not in self.voters or not is_choice(self.request, answer):
            return WRONG
        if any(not answer.contradicts(other) for other in known) or len(known) == 2:
            return KNOWN
        epoch = self.request.epoch
        if not is_signed(self._keyring, self._electors[voter], epoch, self.id, answer):
            return WRONG
        self.answered[voter] = (*known, answer)
        self._seen[voter] = (*self._seen.get(voter, ()), now.monotonic_ns)
        return CONTRADICTED if known else NEW

    def hear_shown(self, link: bytes, shown: AnswerShown, now: Now) -> str:
        """Takes an answer from its voter, or passed on; says what it was."""
        what = self.hear(shown.elector, shown.answer, now)
        if what == WRONG:
            return what
        self._keep_texts(shown.answer, shown.text, shown.given)
        if what in (NEW, CONTRADICTED):
            self._note(shown.elector, shown.answer, what, link, now)
        elif self._passing_on is not None:
            self._passing_on.shown(shown.elector, link)
        return what

    def hear_all(self, answers: AnswerSet, now: Now) -> bool:
        """Takes what is in a set; whether anything was new, or contradicts what was known."""
        news = [
            (answered.elector, answer, what)
            for answered in answers
            for answer in answered.answers
            if (what := self.hear(answered.elector, answer, now)) in (NEW, CONTRADICTED)
        ]
        for voter, answer, what in news:
            self._note(voter, answer, what, b"", now)
        return bool(news)

    def _note(self, voter: int, answer: SignedAnswer, what: str, link: bytes, now: Now) -> None:
        """Has what was new passed on, and tells of who contradicted itself."""
        if voter == self.seat:
            if self.own is None:
                self.own = answer  # said in an earlier life, whatever the disk knows
                self._write_down(CastRecord(self.id, answer, b""))
            self._readmission.disk_found_old()
        if what == CONTRADICTED:
            self._tell_contradiction(voter)
        elif self._passing_on is not None:
            self._passing_on.hold(voter, answer, link, now)

    def _keep_texts(self, answer: SignedAnswer, text: bytes, given: bytes) -> None:
        """Keeps the texts that an answer names, while there is room for their kind."""
        for kind, (name, each) in enumerate(((answer.vote, text), (answer.given, given))):
            is_new = each and name not in self.texts and normalising.choice_of(each) == name
            if is_new and self._text_bytes[kind] + len(each) <= TEXTS_BYTES:
                self._text_bytes[kind] += len(each)
                self.texts[name] = each

    def texts_of(self, answer: SignedAnswer) -> tuple[bytes, bytes]:
        """Returns the normalised and the given text of an answer, as far as they are known."""
        return self.texts.get(answer.vote, b""), self.texts.get(answer.given, b"")

    def missing(self) -> list[int]:
        """Returns the voters that have not answered, as far as known here."""
        return [voter for voter in self.voters if voter not in self.answered]

    def answers(self) -> AnswerSet:
        """Returns all known answers as a set."""
        return tuple(
            Answered(voter, tuple(sorted(self.answered[voter])))
            for voter in self.voters
            if voter in self.answered
        )

    def tally(self) -> Tally:
        """Counts the known answers."""
        return tally_for(self.request, self._electors, len(self.voters), self.answers())

    # This voter's own answer.

    def want_answer(self, now: Now) -> None:
        """Has this peer's agents asked, if it votes and has not answered."""
        if self.may_vote and self.own is None:
            left_ms = max(1, (self.closes - now.monotonic_ns) // MILLISECOND_NS)
            request, question = self.request, self.asked.question
            times = left_ms, self._extension_ns // MILLISECOND_NS
            is_independent = isinstance(request, requests.Request3) and request.is_independent
            job = commands.AskVoter(
                self.id, request.skill, request.version, question, *times, self.asked.origin,
                is_independent,
            )  # fmt: skip
            self._out.perform(job)

    def cast(self, command: commands.CastAnswer, now: Now) -> None:
        """Casts this voter's answer from its agents: first to disk, and then to all electors."""
        choice, text, given, reason = cast_of(self.request, self.asked.options, command)
        stated = command.value and not reason and command.confidence >= 0
        confidence = command.confidence // MILLIONTHS if stated else UNSTATED
        if isinstance(self.request, Request3):
            own = of_peers(self._keyring.peer)
            choice = with_sources(choice, tuple([it for it in command.sources if it not in own]))
        answer = sign_answer(self._keyring, self.request.epoch, self.id, choice, confidence)
        record = CastRecord(self.id, answer, text, given)
        self._write_down(record)
        self._out.emit(events.AnswerCast(self.id, answer.vote, confidence, reason))
        self.restore_answer(record, now)
        assert self.seat is not None, "a voter has a seat"
        self._tell_answer(self.seat, answer)

    def _write_down(self, record: CastRecord) -> None:
        self._out.persist(record, sync=True)

    def restore_answer(self, record: CastRecord, now: Now) -> None:
        """Takes up the answer that this voter has recorded, now or before a restart."""
        assert self.own is None, "one-answer"
        assert self.seat is not None, "a voter has a seat"
        self.own = record.answer
        self._keep_texts(record.answer, record.text, record.given)
        self.hear(self.seat, record.answer, now)

    # Voters that wait for a slot.

    def report_queued(self, now: Now) -> None:
        """Tell the electors and the opener that this voter's task has not started."""
        if isinstance(self.request, Request2) and self.may_vote and self.own is None:
            self.hear_queued(self._keyring.peer, now)
            self._to_electors(Queued(self.id), ())
            if self.request.opener not in self._electors:
                self._out.send(self.request.opener, Queued(self.id))

    def hear_queued(self, peer: bytes, now: Now) -> None:
        """Postpone the close, so that a queued voter has its whole time once it starts."""
        # An opener that is no elector does not learn the panel before the end.
        awaited = self.missing() if self.is_drawn else range(len(self._electors))
        if now.monotonic_ns >= self.closes or all(self._electors[v] != peer for v in awaited):
            return
        self.queue_reports += 1
        window_ns = self.request.close_ms * MILLISECOND_NS
        delay_ns = min(now.monotonic_ns + REPORT_NS + window_ns - self.closes, self._extension_ns)
        if delay_ns <= 0:
            return
        self._extension_ns -= delay_ns
        self.closes += delay_ns
        self.ends = max(self.ends, self.closes + LEFT_NS)
        to_wall = now.wall_ns - now.monotonic_ns
        if self.closes + to_wall - self.record.closes_ns >= window_ns // 2:
            self.record = msgspec.structs.replace(
                self.record, closes_ns=self.closes + to_wall, ends_ns=self.ends + to_wall
            )
            self._out.persist(self.record)

    # What others are told.

    def ask(self) -> None:
        """Sends the question to all electors."""
        self._to_electors(self.asked, ())

    def wake(self, now: Now, slowdown: int) -> None:
        """Give up at the close, pass on answers that others may lack, and resend.

        The pause between two resends doubles, up to `slowdown` times `RETRY_NS`. It shrinks again
        as the close or the deadline comes near.
        """
        if now.monotonic_ns >= self.closes and self.may_vote and not self.own:
            reason = "no answer before voting closed"
            self.cast(commands.CastAnswer(self.id, b"", reason=reason, is_cut_short=True), now)
        if self._passing_on is not None:
            for voter, answer, has_it in self._passing_on.take(now):
                self._tell_answer(voter, answer, has_it)
        if now.monotonic_ns >= self._resend:
            needed_by = self.closes if now.monotonic_ns < self.closes else self.ends
            longest = min(slowdown * RETRY_NS, (needed_by - now.monotonic_ns) // 2)
            self._pause = max(RETRY_NS, min(2 * self._pause, longest))
            self._resend = now.monotonic_ns + self._pause
            self._say_again()
            if self._calls and self.callers:
                self._call_roll()
        self.go_on(now)

    def slow_down(self, slowdown: int, now: Now) -> None:
        """Stretch the timers of the instance, but leave time for a resend before the deadline."""
        assert self.instance is not None, "only a ballot with an instance is settling"
        affordable = (self.ends - now.monotonic_ns) // (2 * RESEND_MOST_NS)
        self.instance.simplex.slow_down(max(1, min(slowdown, affordable)))

    def _say_again(self) -> None:
        """Resends this peer's question to the silent electors, and its own answer."""
        electors = self._electors
        if self.request.opener == self._keyring.peer:
            missing = self.missing() if self.is_drawn else range(len(electors))
            silent = {electors[voter] for voter in missing}
            self._to_electors(self.asked, [each for each in electors if each not in silent])
        if self.own is not None and self.seat is not None:
            self._to_electors(self._shown(self.seat, self.own), ())

    def _tell_answer(self, voter: int, answer: SignedAnswer, but: Iterable[bytes] = ()) -> None:
        """Sends an answer to all electors except its voter and those that have it."""
        self._to_electors(self._shown(voter, answer), (self._electors[voter], *but))

    def _tell_contradiction(self, voter: int) -> None:
        """Shows all electors the two answers that a voter has signed."""
        peer, answers = self._electors[voter], self.answered[voter]
        for answer in answers:
            self._tell_answer(voter, answer)
        evidence = contradiction(self.request.epoch, self.id, answers)
        self._out.emit(events.VoterContradicted(self.id, peer, evidence))
        if peer != self._keyring.peer:
            self._out.blame(peer, "signed two answers to one ballot", evidence)

    def _shown(self, voter: int, answer: SignedAnswer) -> AnswerShown:
        return AnswerShown(self.id, voter, answer, *self.texts_of(answer))

    def _to_electors(
        self, message: Question | AnswerShown | Queued | Want, but: Iterable[bytes]
    ) -> None:
        left_out = {self._keyring.peer, *but}
        for elector in self._electors:
            if elector not in left_out:
                self._out.send(elector, message)

    # Going on, and ending.

    def go_on(self, now: Now) -> None:
        """Checks after news whether the set is ready, or the ballot cannot be decided."""
        if self.instance is not None:
            self._has_begun = self._has_begun or self.is_ready(now)
            self._has_called = now.monotonic_ns >= self.last_call
            self._watch_grace(now)
            self.instance.simplex.reconsider(self.is_settling, now)
        if self._is_given_up:
            return
        if self.roll.alive(self._counts_as_dead) < self.roll.quorum or not self.can_settle():
            self._is_given_up = True
            self.tell_end("too many electors are dead to reach a decision")

    def _watch_grace(self, now: Now) -> None:
        """Start the grace, or take it back because a voter has contradicted itself."""
        if not self._is_certain(self.answers()):
            self._grace_ends = None
        elif self._grace_ends is None:
            self._grace_ends = now.monotonic_ns + self._grace_ns
        self._is_grace_over = self._grace_ends is not None and now.monotonic_ns >= self._grace_ends

    def tell_end(self, reason: str) -> None:
        """Tells the callers, once, that nothing will come of it."""
        if self.callers:
            self._out.emit(events.BallotEnded(tuple(self.callers), self.id, reason))
            self.callers.clear()

    def certify(self, payload: bytes, proof: Proof, bundle: bytes) -> tuple[bytes, str, int]:
        """Returns the certificate's file, status and margin. The bundle proves the roll."""
        answers = self.answers_in(payload)
        assert answers is not None, "a quorum accepted it"
        tally = tally_for(self.request, self._electors, len(self.voters), answers)
        settled = payload[len(self.lot) :]
        certificate = make_certificate(self.asked.request, settled, self.lot, tally, encode(proof))
        question, options = self.asked.question, self.asked.options
        file = make_file(certificate, bundle, question, options, self.texts, answers)
        return file, tally.status, tally.margin

    def is_ready(self, now: Now) -> bool:
        """Returns whether the ballot has nothing more to wait for."""
        if not self.voters:
            return False
        if now.monotonic_ns >= self.closes:
            return True
        missing = self.missing()
        return all(map(self._is_down, missing)) or self._is_lost(self.answers())

    def can_settle(self) -> bool:
        """Returns whether enough voters can still answer, as far as this peer knows."""
        silent = sum(map(self._is_down, self.missing()))
        return bool(self.request.panel) or len(self.voters) - silent >= self._least()

    @property
    def last_call(self) -> Instant:
        """When whoever was alive at the close has said at least that it abstains."""
        return self.closes + SLACK_NS

    # What its Simplex instance asks.

    def propose(self, view: int, parent: bytes, now: Now) -> bytes | None:
        """Proposes all known answers, or returns None while there is more to wait for."""
        is_ready = self._is_grace_over or self.is_ready(now)
        if not is_ready or not self._is_enough(self.answered, now):
            return None
        return self.lot + encode_set(self.answers())

    def accepts(
        self, view: int, payload: bytes, parent: bytes, nullified_views: int, now: Now
    ) -> bool | None:
        """Returns whether a proposed set is acceptable, or None if it is too early to tell."""
        if not self.voters:
            return None
        answers = self.answers_in(payload)
        if answers is None or self._fault(answers) is not None:
            return False
        there = {answered.elector for answered in answers}
        is_enough = self._is_enough(there, now)
        if not is_enough:
            return is_enough
        # A liar must not use the views of an early close to cut off voters that matter.
        if nullified_views >= LENIENT_AFTER and (self._has_begun or not self._grace_ns):
            return True
        if self._leaves_out(answers, min(self.closes, now.monotonic_ns)):
            return False
        if self._is_lost(answers) or (self._is_grace_over and self._is_certain(answers)):
            return True
        open_still = [v for v in self.voters if v not in there and not self._is_down(v)]
        if open_still and now.monotonic_ns < self.closes:
            return None
        return True

    def finalised(self, payload: bytes, proof: Proof) -> None:
        """Notes that a set of answers is final."""
        self._finalised.append((self, payload, proof))

    def may_sign(self) -> bool:
        """Returns whether this elector may sign in this ballot now."""
        return not (self.is_silent or self._readmission.is_asking)

    def disk_found_old(self) -> None:
        """Notes that a peer has shown a vote of this elector which its disk did not have."""
        self._readmission.disk_found_old()

    def answers_in(self, payload: bytes) -> AnswerSet | None:
        """Returns a payload's answers, or None if it has none or was drawn by another lot."""
        place = len(self.lot)
        return decode_set(payload[place:]) if payload[:place] == self.lot else None

    # Inside.

    def _is_down(self, voter: int) -> bool:
        return self._counts_as_dead(self._electors[voter])

    def _least(self) -> int:
        count = len(self.voters)
        return quorum(count) if isinstance(self.request, Request2) else count - self.liars

    def _is_enough(self, there: Collection[int], now: Now) -> bool | None:
        """Returns whether enough voters have answered, or None if it is too early to tell."""
        if len(there) >= self._least():
            return True
        left_out = [voter for voter in self.voters if voter not in there]
        if not self.request.panel or any(voter in self.answered for voter in left_out):
            return False
        is_over = now.monotonic_ns >= self.last_call or all(map(self._is_down, left_out))
        return is_over or None

    def _fault(self, answers: AnswerSet) -> str | None:
        ballot = (self.request.epoch, self.id)
        return set_fault(self._keyring, self._electors, self.voters, ballot, self.request, answers)

    def _is_certain(self, answers: AnswerSet) -> bool:
        """Returns whether the ballot may close early with a set."""
        if not (self._grace_ns and self.is_drawn) or len(answers) < self._least():
            return False
        count = len(self.voters)
        if self._certain[0] != (count, answers):
            said = choices_in(countable(self.request, self._electors, answers))
            found = is_certain(self._rule, count, self.liars, said, count - len(answers))
            self._certain = (count, answers), found
        return self._certain[1]

    def _is_lost(self, answers: AnswerSet) -> bool:
        count = len(self.voters)
        if self._lost[0] != (count, answers):
            said = [each.counted for each in countable(self.request, self._electors, answers)]
            said += [NO_CHOICE] * (len(answers) - len(said))
            self._lost = (count, answers), is_lost(self._rule, count, self.liars, said)
        return self._lost[1]

    def _leaves_out(self, answers: AnswerSet, until: Instant) -> bool:
        """Returns whether a set lacks what this elector knew long enough before an instant."""
        there = {answered.elector: answered.answers for answered in answers}
        for voter, known in self.answered.items():
            held = there.get(voter, ())
            if len(held) == 2:
                continue  # it contradicts itself, whatever else it may have said
            for answer, seen in zip(known, self._seen[voter], strict=True):
                is_old = seen < until - SLACK_NS
                if is_old and not any(not answer.contradicts(other) for other in held):
                    return True
        return False

    def check(self) -> None:
        """Asserts the invariants."""
        for known in self.answered.values():
            assert 1 <= len(known) <= 2, "bounded-answers"
            assert len(known) == 1 or known[0].contradicts(known[1]), "first-answer-stands"
        if self.instance is not None:
            self.instance.simplex.check()


class HeldAnswer:
    """An answer that may have to be passed on: when, and who has shown it here."""

    def __init__(self, answer: SignedAnswer, due: Instant) -> None:
        self.answer = answer
        self.due = due
        self.shown_by: dict[bytes, None] = {}


class PassingOn:
    """Which answers of a ballot an elector passes on, when, and to whom.

    A voter sends its answer to all electors itself, and most ballots are settled a moment after the
    last one. So an answer is passed on only where its ballot is still open `PASS_ON_NS` after it
    was first seen here: to all electors but those that have shown that they have it. The f + 1
    electors that follow its voter do so first; the others at twice that time, unless f + 1 have
    passed it on to them: one of those is honest, and told everybody.

    Thus what one honest elector has, all have two such times and a message's delay later.

    Attributes:
        due: when `take` is wanted; None where nothing is held.
    """

    def __init__(self, electors: Sequence[bytes], seat: int) -> None:
        """Takes who settles the ballot, and this elector's index among them."""
        self._electors = electors
        self._seat = seat
        self._enough = tolerated(len(electors)) + 1
        self._held: dict[int, HeldAnswer] = {}
        self.due: Instant | None = None

    def hold(self, voter: int, answer: SignedAnswer, link: bytes, now: Now) -> None:
        """Holds an answer that was seen for the first time, to pass it on later."""
        is_first = (self._seat - voter) % len(self._electors) <= self._enough
        due = now.monotonic_ns + (PASS_ON_NS if is_first else 2 * PASS_ON_NS)
        self._held[voter] = HeldAnswer(answer, due)
        self.shown(voter, link)
        self.due = due if self.due is None else min(self.due, due)

    def shown(self, voter: int, link: bytes) -> None:
        """Notes that an elector has shown an answer that is known here."""
        if voter in self._held and link in self._electors:
            self._held[voter].shown_by[link] = None

    def take(self, now: Now) -> list[tuple[int, SignedAnswer, tuple[bytes, ...]]]:
        """Takes the answers to pass on now, each with its voter and those who have it."""
        due = [voter for voter, held in self._held.items() if held.due <= now.monotonic_ns]
        taken = [(voter, self._held.pop(voter)) for voter in due]
        self.due = min((held.due for held in self._held.values()), default=None)
        return [
            (voter, held.answer, tuple(held.shown_by))
            for voter, held in taken
            if len(held.shown_by.keys() - {self._electors[voter]}) < self._enough
        ]


# From a caller's wish to a signed question.


def question_of(
    command: commands.OpenBallot, roll: Roll, number: int, keyring: Keyring, version: ActiveVersion
) -> tuple[Question, Request]:
    """Sign the question of a command, in the newest form that the mesh version allows.

    Raises:
        Refused: TooLarge, or InvalidBallot.
    """
    count = len(roll.electors)
    if not 0 <= command.voters <= count:
        text = (
            f"the ballot asks for {command.voters} voters, but the electorate has {count}; "
            "`mesh electors ls` lists the electors"
        )
        raise Refused("InvalidBallot", text)
    if len(command.question) > requests.QUESTION_LIMIT:
        raise Refused(
            "TooLarge",
            f"the input of a decision is over the limit of {size_text(requests.QUESTION_LIMIT)}: "
            "store it as a blob, and pass the reference",
        )
    is_third = version.allows(requests.THIRD_VERSION)
    if command.is_independent and not is_third:
        raise Refused(
            "InvalidBallot",
            "an independent vote needs the sources of its answers, which older peers do not sign: "
            "upgrade all hosts, and run `mesh upgrade finalize`",
        )
    panel = command.voters if command.voters < count else 0
    folding = normalising.newest(command.folding)
    try:
        options = tuple(normalising.normalised(o, folding) for o in command.options)
        request = Request(
            roll.epoch, keyring.peer, number, command.skill, command.version,
            requests.question_hash(command.question), command.rule, folding,
            requests.options_hash(options), panel, command.close_ms, command.deadline_ms,
        )  # fmt: skip
        fault = requests.fault_of(request) or requests.options_fault(request, options)
        if version.allows(requests.SECOND_VERSION):
            options = tuple(
                spelled if len(spelled) <= normalising.ANSWER_LIMIT else plain
                for spelled, plain in zip(map(encode, command.options), options, strict=True)
            )
            fields = msgspec.structs.asdict(request) | {"options": requests.options_hash(options)}
            fields |= {"grace_ms": command.grace_ms, "extension_ms": command.extension_ms}
            request = (
                Request3(**fields, is_independent=command.is_independent)
                if is_third
                else Request2(**fields)
            )
        body = encode(request)
        if fault is None and requests.decode_request(body) is None:
            fault = "a name, number or duration in it is out of range"
    except (ValueError, OverflowError) as error:
        raise Refused("InvalidBallot", str(error)) from None
    if fault is not None:
        raise Refused("InvalidBallot", fault)
    signature = keyring.sign(requests.REQUEST_DOMAIN, body)
    origin = command.origin
    signed = origin and keyring.sign(requests.ORIGIN_DOMAIN, requests.ballot_id(body) + origin)
    return Question(body, signature, command.question, options, origin, signed), request


def is_asked(keyring: Keyring, request: Request, asked: Question) -> bool:
    """Returns whether the whole question is what its opener signed."""
    if requests.question_hash(asked.question) != request.question:
        return False
    if requests.options_fault(request, asked.options) is not None and request.options:
        return False
    if asked.options and not request.options:
        return False
    if asked.origin and not keyring.verify(
        requests.ORIGIN_DOMAIN, request.opener, requests.ballot_id(asked.request) + asked.origin,
        asked.origin_signature,
    ):  # fmt: skip
        return False
    domain = requests.REQUEST_DOMAIN
    return keyring.verify(domain, request.opener, asked.request, asked.signature)


def refuse_without_quorum(roll: Roll, is_down: Callable[[bytes], bool]) -> None:
    """Refuses to ask where nothing can be settled.

    Raises:
        Refused: NoQuorum.
    """
    alive = roll.alive(is_down)
    if alive < roll.quorum:
        raise Refused(
            "NoQuorum",
            f"{alive} of {len(roll.electors)} electors are alive, and {roll.quorum} are needed to "
            "decide: start the others again (`mesh up` on the same folder)",
        )
