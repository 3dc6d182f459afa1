"""One ballot at one peer: its question, the voters' answers, and which sets of them are valid.

    drawn     the voters are known; until then nobody answers (`panels.py`)
    waiting   a voter that may still answer has not answered yet
    ready     all voters have answered; or voting has closed; or no choice can win any more; or
              the outcome has been certain for the request's grace period
    settled   a quorum has finalised a set of answers
    given up  the ballot's deadline has passed

A voter asks its own agents for an answer, once. It stores the answer, and then sends it to all
electors. A voter that has no answer when voting closes signs that it has none. While a voter
reports that its task waits for a slot, the close is postponed, up to the request's limit.

A ballot is the `Application` of its Simplex instance (`propose`, `accepts`). A payload is an
encoded set of answers (`answers.py`), and every view decides the same question: which set counts. A
leader proposes all answers that it knows, once it is ready and enough of the v voters have
answered: a quorum of them, or v - f under the first version of the request. An elector accepts a
set that

1. holds enough valid answers of this ballot's voters. A panel may include dead or silent electors,
   so fewer of its answers suffice once the others count as dead here or Δ + ε have passed since
   the close, provided that the set omits no voter whose answer this elector has;
2. omits no voter that may still answer: each omitted voter counts as dead here, or voting has
   closed. This does not apply if no choice can win whatever they answer, or if the outcome is
   certain without them and the grace period is over;
3. holds every answer that this elector first saw at least Δ + ε before its own close, or before
   it judges the set if that is earlier. Such an answer was relayed where needed (`PassingOn`), so
   an honest leader had it in time. Two contradicting answers of a voter satisfy this for any other.

After k nullified views in a row, rules 2 and 3 are dropped. If messages are slow, an honest leader
may break them, and a set must be finalised all the same. Omissions are visible, and the margin that
an outcome needs grows by one with each omitted voter (`rules.py`).

A voter whose task waits for a slot sends `Queued` every 2 s, and everybody postpones the close, by
at most the request's `extension_ms` in all. The voter's own peer cancels the task when it has run
for the voting time, or if it is still queued after the ballot has ended. Rounds that fail during an
early close do not relax the conditions of acceptance.

Invariants:
    first-answer-stands: a voter's first answer is never replaced, only contradicted.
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
from protocols.voting.requests import Request, Request2, Request3, Request4, ballot_id
from protocols.voting.rules import NO_CHOICE, Rule, Tally, is_certain, is_lost, parse_rule
from protocols.voting.simplex import RESEND_MOST_NS, Leaders
from protocols.voting.votes import Proof
from protocols.wire import encode

NEW, KNOWN, CONTRADICTED, WRONG = "new", "known", "contradicted", "wrong"
"""The results of `Ballot.hear`: how a received answer relates to those already known."""
RETRY_NS = SECOND_NS
"""The first pause before a voter resends its answer, or an opener its question."""
TURNS = 3
"""A slow opener resends its question to one in this many electors at a time."""
SLACK_NS = 400 * MILLISECOND_NS
"""Δ + ε: every honest leader has an answer this long after an honest elector first saw it."""
LENIENT_AFTER = 3
"""k: after this many nullified views, any valid set with enough answers is accepted."""
TEXTS_BYTES = 64 * 1024
"""The most bytes of answer texts of one kind kept per ballot. Beyond that, only hashes are kept."""
LEFT_NS = 30 * SECOND_NS
"""The time to settle a ballot after a postponed close, or after a change of electors."""
CALLS_LIMIT = 4
"""After a change of electors, one that ignores this many `Want`s in a row lacks the ballot."""
CHANGED = "the electors changed before the ballot was decided: ask again"
REPORT_NS = 2 * SECOND_NS
"""How often a voter reports that its task waits for a slot."""
PASS_ON_NS = 50 * MILLISECOND_NS
"""The delay before a voter's f + 1 successors relay its answer. The others wait twice as long."""
MILLIONTHS = 1_000  # in a thousandth, in which confidences are signed

Finalised = tuple["Ballot", bytes, Proof]
"""A ballot, the payload that its instance has settled, and the proof."""
Finding = tuple[tuple[int, AnswerSet] | None, bool]
"""A cached judgement of a set: the number of voters and the set, and the result.

The same set is judged many times while it is being settled.
"""


class Ballot:
    """One open ballot at this peer, which collects answers and judges proposed sets of them.

    Attributes:
        asked: the `Question` message.
        request: the request that was decoded from it.
        id: the hash of the request.
        roll: the electors that settle it.
        seat: this peer's index in the roll; None if it is not an elector.
        instance: the Simplex instance that settles it; None without a seat.
        voters: the indices of the electors that vote; none before a panel is drawn.
        lot: the seed that selected the panel. It is finalised together with the answers.
        closes: when this elector stops waiting for answers.
        ends: when this peer gives the ballot up.
        answered: what each voter said, by index: one answer, or two.
        own: what this peer answered.
        texts: the answers behind choices, as far as known.
        callers: the numbers of the local requests that wait for it.
        record: the ballot's journal record.
        is_silent: whether this peer signs nothing in it, because its disk may be a restored copy.
        queue_reports: how often a voter has reported that its task waits for a slot.
        ending: the reason that callers are given if the ballot ends without a decision.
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
        """Open the ballot, with no answers yet.

        Args:
            asked: the `Question` message.
            request: the request that was decoded from it.
            roll: the electors that settle it.
            keyring: signs as this peer, and verifies answers.
            readmission: whether this peer may sign.
            leaders: the record of the leaders whose views have failed.
            is_down: whether a peer counts as dead here; it is then not waited for.
            finalised: the list to which the ballot adds itself once it is settled.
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
        count = request.panel or len(electors)
        self._fewest_answers = (
            quorum(count) if isinstance(request, Request2) else count - tolerated(count)
        )
        """The fewest answers that a valid set has."""
        self.lot = b""
        self.closes: Instant = now.monotonic_ns + request.close_ms * MILLISECOND_NS
        self.ends: Instant = now.monotonic_ns + request.deadline_ms * MILLISECOND_NS
        self.record = BallotRecord(
            asked,
            now.wall_ns + request.close_ms * MILLISECOND_NS,
            now.wall_ns + request.deadline_ms * MILLISECOND_NS,
        )
        self.answered: dict[int, tuple[SignedAnswer, ...]] = {}
        self._answers: AnswerSet | None = None
        """The result of `answers`, until the voters or their answers change."""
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
        self._decoded: tuple[bytes, AnswerSet | None] = b"", None
        """The last set that was decoded. It comes again in each phase of Simplex."""
        self.callers: list[int] = []
        self._resend: Instant = now.monotonic_ns + RETRY_NS
        self._pause = RETRY_NS
        self._resends = 0
        self._has_begun = False
        """Whether the ballot has been ready, so that the timers of its Simplex instance run."""
        self._is_past_last_call = False
        """Whether `last_call` has passed, so that silent panel members are no longer awaited."""
        self._calls: dict[bytes, int] = {}
        """After a change of electors, how many `Want`s in a row each elector has ignored."""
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
        """Whether the voters are known: all electors vote, or the panel has been drawn."""
        return bool(self.voters)

    @property
    def is_settling(self) -> bool:
        """Whether the ballot has stopped waiting for answers, so that its Simplex timers run."""
        return self._has_begun or self._is_grace_over

    @property
    def liars(self) -> int:
        """The number f of dishonest voters that this ballot tolerates."""
        return tolerated(len(self.voters)) if self.voters else 0

    @property
    def may_vote(self) -> bool:
        """Whether this peer is one of the ballot's voters, and is allowed to sign an answer."""
        return self.seat is not None and self.seat in self.voters and not self.is_silent

    def draw(self, lot: bytes, now: Now) -> None:
        """Select the panel from the drawn lot, and start the time in which it must answer."""
        self._seat_panel(lot)
        left_ns = self.request.close_ms * MILLISECOND_NS
        self.closes = min(now.monotonic_ns + left_ns, self.ends)
        self.record = msgspec.structs.replace(
            self.record, closes_ns=now.wall_ns + self.closes - now.monotonic_ns, lot=lot
        )

    def learn_lot(self, settled: bytes) -> None:
        """Select the panel from the lot at the start of a finalised payload.

        This peer's own copy of the log may not have reached that lot yet.
        """
        if self.request.panel:
            self._seat_panel(settled[:LOT_BYTES])

    def _seat_panel(self, lot: bytes) -> None:
        self.voters = panel_of(lot, len(self._electors), self.request.panel)
        self.lot, self._answers = lot, None

    def outlive(self, epoch: int, is_lost: bool, now: Now) -> None:
        """Bring this ballot's deadline forward, because the electors of `epoch` have taken over.

        Some of the ballot's own electors may be gone for good, and one that restarts forgets the
        ballot. If `is_lost`, a recovery has replaced them, and the ballot ends at once. A ballot of
        `epoch` itself is not changed.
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
        """Reset an elector's count of ignored `Want`s, as it has shown that it has this ballot."""
        if peer in self._calls:
            self._calls[peer] = 0

    def _poll_former_electors(self) -> None:
        """Ask the former electors if they have this ballot, and fail its callers if too few do.

        An elector accepts no question of an earlier epoch, and drops such ballots when it restarts.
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
        """Reload the ballot's panel, close and deadline from its record, after a restart."""
        self.record = record
        if record.lot:
            self._seat_panel(record.lot)
        self.closes = now.monotonic_ns + record.closes_ns - now.wall_ns
        self.ends = now.monotonic_ns + record.ends_ns - now.wall_ns
        self._resend = 0

    def due(self) -> Instant:
        """Return when `wake` must next be called for this ballot."""
        instants = [self.ends, self._resend]
        if self._passing_on is None:  # The other timers are an elector's.
            return min(instants)
        if self.voters and (not self._has_begun or (self.own is None and self.may_vote)):
            instants.append(self.closes)
        if self.request.panel and self._has_begun and not self._is_past_last_call:
            instants.append(self.last_call)
        if self._grace_ends is not None and not self._is_grace_over:
            instants.append(self._grace_ends)
        if self._passing_on.due is not None:
            instants.append(self._passing_on.due)
        return min(instants)

    # Answers.

    def hear(self, voter: int, answer: SignedAnswer, now: Now) -> str:
        """Verify and record a voter's answer. Return `NEW`, `KNOWN`, `CONTRADICTED` or `WRONG`."""
        known = self.answered.get(voter, ())
        if answer in known and voter in self.voters:
            return KNOWN
        if voter not in self.voters or not is_choice(self.request, answer):
            return WRONG
        if known and (len(known) == 2 or not answer.contradicts(known[0])):
            return KNOWN
        epoch = self.request.epoch
        if not is_signed(self._keyring, self._electors[voter], epoch, self.id, answer):
            return WRONG
        self.answered[voter], self._answers = (*known, answer), None
        self._seen[voter] = (*self._seen.get(voter, ()), now.monotonic_ns)
        return CONTRADICTED if known else NEW

    def hear_shown(self, link: bytes, shown: AnswerShown, now: Now) -> str:
        """Handle an `AnswerShown`: record the answer and its texts, and return as `hear` does."""
        what = self.hear(shown.elector, shown.answer, now)
        if what == WRONG:
            return what
        self._keep_texts(shown.answer, shown.text, shown.given)
        if what in (NEW, CONTRADICTED):
            self._on_new_answer(shown.elector, shown.answer, what, link, now)
        elif self._passing_on is not None:
            self._passing_on.shown(shown.elector, link)
        return what

    def hear_all(self, answers: AnswerSet, now: Now) -> bool:
        """Record all answers of a set. Return whether any was new or contradicted a known one."""
        news = [
            (answered.elector, answer, what)
            for answered in self._unchecked(answers)
            for answer in answered.answers
            if (what := self.hear(answered.elector, answer, now)) in (NEW, CONTRADICTED)
        ]
        for voter, answer, what in news:
            self._on_new_answer(voter, answer, what, b"", now)
        return bool(news)

    def _unchecked(self, answers: AnswerSet) -> AnswerSet:
        """Return the entries of a set that differ from what `hear` has verified and recorded."""
        known = {it: self.answered.get(it) for it in self.voters}
        return tuple([it for it in answers if it.answers != known.get(it.elector)])

    def _on_new_answer(
        self, voter: int, answer: SignedAnswer, what: str, link: bytes, now: Now
    ) -> None:
        """Queue a new answer for relaying, or report its voter if it contradicts an earlier one.

        If the answer is this elector's own, its disk must be a restored copy.
        """
        if voter == self.seat:
            if self.own is None:
                self.own = answer  # It was signed before a restart, although the disk lacks it.
                self._write_down(CastRecord(self.id, answer, b""))
            self._readmission.disk_found_old()
        if what == CONTRADICTED:
            self._report_contradiction(voter)
        elif self._passing_on is not None:
            self._passing_on.hold(voter, answer, link, now)

    def _keep_texts(self, answer: SignedAnswer, text: bytes, given: bytes) -> None:
        """Keep an answer's normalised and original text, if they match its hashes and fit."""
        for kind, each in enumerate((text, given)):
            if not each:
                continue
            name = answer.given if kind else answer.vote
            is_new = name not in self.texts and normalising.choice_of(each) == name
            if is_new and self._text_bytes[kind] + len(each) <= TEXTS_BYTES:
                self._text_bytes[kind] += len(each)
                self.texts[name] = each

    def texts_of(self, answer: SignedAnswer) -> tuple[bytes, bytes]:
        """Return an answer's normalised and original text. Each is empty if it is not known."""
        return self.texts.get(answer.vote, b""), self.texts.get(answer.given, b"")

    def missing(self) -> list[int]:
        """Return the indices of the voters from which this peer has no answer."""
        return [voter for voter in self.voters if voter not in self.answered]

    def answers(self) -> AnswerSet:
        """Return all known answers as a set, in the order of their voters."""
        if self._answers is None:
            known = self.answered
            self._answers = tuple(
                [Answered(it, tuple(sorted(known[it]))) for it in self.voters if it in known]
            )
        return self._answers

    def tally(self) -> Tally:
        """Count the answers that this peer knows so far."""
        return tally_for(self.request, self._electors, len(self.voters), self.answers())

    # This voter's own answer.

    def want_answer(self, now: Now) -> None:
        """Start the `AskVoter` job for this peer's agents, if it may vote and has not answered."""
        if self.may_vote and self.own is None:
            left_ms = max(1, (self.closes - now.monotonic_ns) // MILLISECOND_NS)
            request, question = self.request, self.asked.question
            times = left_ms, self._extension_ns // MILLISECOND_NS
            is_independent = isinstance(request, requests.Request3) and request.is_independent
            assert self.seat is not None, "a voter has a seat"
            job = commands.AskVoter(
                self.id, request.skill, request.version, question, *times, self.asked.origin,
                is_independent, sorted(self.voters).index(self.seat),
            )  # fmt: skip
            self._out.perform(job)

    def cast(self, command: commands.CastAnswer, now: Now) -> None:
        """Sign this voter's answer, store it, and then send it to all electors."""
        choice, text, given, reason = cast_of(self.request, self.asked.options, command)
        stated = command.value and not reason and command.confidence >= 0
        confidence = command.confidence // MILLIONTHS if stated else UNSTATED
        if isinstance(self.request, Request3):
            own = of_peers(self._keyring.peer)
            others = tuple([it for it in command.sources if it not in own])
            agent = command.agent if isinstance(self.request, Request4) else ""
            choice = with_sources(choice, others, agent)
        answer = sign_answer(self._keyring, self.request.epoch, self.id, choice, confidence)
        record = CastRecord(self.id, answer, text, given)
        self._write_down(record)
        self._out.emit(events.AnswerCast(self.id, answer.vote, confidence, reason))
        self.restore_answer(record, now)
        assert self.seat is not None, "a voter has a seat"
        self._send_answer(self.seat, answer)

    def _write_down(self, record: CastRecord) -> None:
        self._out.persist(record, sync=True)

    def restore_answer(self, record: CastRecord, now: Now) -> None:
        """Set this voter's own answer from its record, which is new or from before a restart."""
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

    # Sending and resending.

    def ask(self) -> None:
        """Send the question to all other electors."""
        self._to_electors(self.asked, ())

    def wake(self, now: Now, slowdown: int, is_slow: bool) -> None:
        """Handle due timers: sign "no answer" at the close, relay others' answers, and resend.

        The pause between two resends doubles, up to `slowdown` times `RETRY_NS`. It shrinks again
        as the close or the deadline comes near. If this peer `is_slow`, the silent electors take
        turns at getting the question again, since one that has it makes the others ask for it.
        """
        if now.monotonic_ns >= self.closes and self.may_vote and not self.own:
            reason = "no answer before voting closed"
            self.cast(commands.CastAnswer(self.id, b"", reason=reason, is_cut_short=True), now)
        if self._passing_on is not None:
            for voter, answer, has_it in self._passing_on.take(now):
                self._send_answer(voter, answer, has_it)
        if now.monotonic_ns >= self._resend:
            needed_by = self.closes if now.monotonic_ns < self.closes else self.ends
            longest = min(slowdown * RETRY_NS, (needed_by - now.monotonic_ns) // 2)
            self._pause = max(RETRY_NS, min(2 * self._pause, longest))
            self._resend = now.monotonic_ns + self._pause
            self._resend_messages(TURNS if is_slow else 1)
            if self._calls and self.callers:
                self._poll_former_electors()
        self.go_on(now)

    def slow_down(self, slowdown: int, now: Now) -> None:
        """Stretch the timers of the instance, but leave time for a resend before the deadline."""
        assert self.instance is not None, "only a ballot with an instance is settling"
        affordable = (self.ends - now.monotonic_ns) // (2 * RESEND_MOST_NS)
        self.instance.simplex.slow_down(max(1, min(slowdown, affordable)))

    def _resend_messages(self, turns: int) -> None:
        """Resend this voter's answer, and as the opener resend the question to silent electors."""
        electors = self._electors
        if self.request.opener == self._keyring.peer:
            missing = self.missing() if self.is_drawn else range(len(electors))
            self._resends += 1
            silent = {electors[voter] for voter in missing if not (voter + self._resends) % turns}
            self._to_electors(self.asked, [each for each in electors if each not in silent])
        if self.own is not None and self.seat is not None:
            self._to_electors(self._shown(self.seat, self.own), ())

    def _send_answer(self, voter: int, answer: SignedAnswer, but: Iterable[bytes] = ()) -> None:
        """Send an answer to all electors except its voter and those in `but`."""
        self._to_electors(self._shown(voter, answer), (self._electors[voter], *but))

    def _report_contradiction(self, voter: int) -> None:
        """Send all electors a voter's two conflicting answers, emit the evidence, and blame it."""
        peer, answers = self._electors[voter], self.answered[voter]
        for answer in answers:
            self._send_answer(voter, answer)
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

    # Progress and ending.

    def go_on(self, now: Now) -> None:
        """Advance the ballot after any change, and start Simplex if it is ready."""
        if self.instance is not None:
            self._has_begun = self._has_begun or self.is_ready(now)
            self._is_past_last_call = now.monotonic_ns >= self.last_call
            self._watch_grace(now)
            self.instance.simplex.reconsider(self.is_settling, now)

    def give_up_without_quorum(self) -> None:
        """Tell the callers that the ballot has ended, if too few of its electors are alive."""
        if self.roll.alive(self._counts_as_dead) < self.roll.quorum:
            self.tell_end("too many electors are dead to reach a decision")

    def _watch_grace(self, now: Now) -> None:
        """Start the grace period if the outcome is certain, or cancel it if it no longer is.

        An outcome stops being certain if a voter contradicts itself.
        """
        if len(self.answered) < self._fewest_answers or not self._is_certain(self.answers()):
            self._grace_ends = None
        elif self._grace_ends is None:
            self._grace_ends = now.monotonic_ns + self._grace_ns
        self._is_grace_over = self._grace_ends is not None and now.monotonic_ns >= self._grace_ends

    def tell_end(self, reason: str) -> None:
        """Emit `BallotEnded` for the local callers that still wait, so that each is told once."""
        if self.callers:
            self._out.emit(events.BallotEnded(tuple(self.callers), self.id, reason))
            self.callers.clear()

    def certify(self, payload: bytes, proof: Proof, bundle: bytes) -> tuple[bytes, str, int]:
        """Build the certificate of a finalised set, and return its file, status and margin.

        `bundle` proves the ballot's roll.
        """
        answers = self.answers_in(payload)
        assert answers is not None, "a quorum accepted it"
        tally = tally_for(self.request, self._electors, len(self.voters), answers)
        settled = payload[len(self.lot) :]
        certificate = make_certificate(self.asked.request, settled, self.lot, tally, encode(proof))
        question, options = self.asked.question, self.asked.options
        file = make_file(certificate, bundle, question, options, self.texts, answers)
        return file, tally.status, tally.margin

    def is_ready(self, now: Now) -> bool:
        """Return whether to stop waiting for answers.

        That is so if voting has closed, if every missing voter is dead, or if no choice can win any
        more.
        """
        if not self.voters:
            return False
        if now.monotonic_ns >= self.closes:
            return True
        if all(map(self._is_down, self.missing())):
            return True
        return not self._is_unopposed() and self._is_lost(self.answers())

    @property
    def last_call(self) -> Instant:
        """The time by which every voter that was alive at the close has been heard from."""
        return self.closes + SLACK_NS

    # The `Application` of its Simplex instance.

    def propose(self, view: int, parent: bytes, now: Now) -> bytes | None:
        """Return all known answers as the payload, or None while more answers are awaited."""
        is_ready = self._is_grace_over or self.is_ready(now)
        if not is_ready or not self._is_enough(self.answered, now):
            return None
        return self.lot + encode_set(self.answers())

    def accepts(
        self, view: int, payload: bytes, parent: bytes, nullified_views: int, now: Now
    ) -> bool | None:
        """Return whether a proposed set is acceptable, or None if it is too early to tell."""
        if not self.voters:
            return None
        answers = self.answers_in(payload)
        if answers is None or self._fault(self._unchecked(answers)) is not None:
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
        open_still = [v for v in self.voters if v not in there and not self._is_down(v)]
        if not open_still or now.monotonic_ns >= self.closes or self._is_lost(answers):
            return True
        return (self._is_grace_over and self._is_certain(answers)) or None

    def finalised(self, payload: bytes, proof: Proof) -> None:
        """Hand the finalised set of answers and its proof to the `Ballots` machine."""
        self._finalised.append((self, payload, proof))

    def may_sign(self) -> bool:
        """Return whether this elector may sign in this ballot now."""
        return not (self.is_silent or self._readmission.is_asking)

    def disk_found_old(self) -> None:
        """Start readmission, as a peer has shown a vote by this elector that its disk lacks."""
        self._readmission.disk_found_old()

    def answers_in(self, payload: bytes) -> AnswerSet | None:
        """Decode a payload's set of answers; None if it is malformed or has another panel's lot."""
        place = len(self.lot)
        if payload[:place] != self.lot:
            return None
        if (encoded := payload[place:]) != self._decoded[0]:
            self._decoded = encoded, decode_set(encoded)
        return self._decoded[1]

    # Helpers.

    def _is_down(self, voter: int) -> bool:
        return self._counts_as_dead(self._electors[voter])

    def _is_enough(self, there: Collection[int], now: Now) -> bool | None:
        """Return whether the voters in `there` suffice for a set, or None if it is too early."""
        if len(there) >= self._fewest_answers:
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
        """Return whether these answers fix a certified outcome, so the ballot may close early."""
        if not (self._grace_ns and self.is_drawn) or len(answers) < self._fewest_answers:
            return False
        count = len(self.voters)
        if self._certain[0] != (count, answers):
            said = choices_in(countable(self.request, self._electors, answers))
            found = is_certain(self._rule, count, self.liars, said, count - len(answers))
            self._certain = (count, answers), found
        return self._certain[1]

    def _is_unopposed(self) -> bool:
        """Return whether all known answers are the same vote, and rely on no other party.

        That vote would win if the missing voters joined it, so nothing needs to be counted.
        """
        said = [answer for known in self.answered.values() for answer in known]
        if not said:
            return True
        votes = {it.vote for it in said}
        is_same = len(said) == len(self.answered) and len(votes) == 1
        return is_same and NO_CHOICE not in votes and not any(it.sources for it in said)

    def _is_lost(self, answers: AnswerSet) -> bool:
        """Return whether no choice can win with these answers, whatever the others answer."""
        count = len(self.voters)
        if self._lost[0] != (count, answers):
            said = [each.counted for each in countable(self.request, self._electors, answers)]
            said += [NO_CHOICE] * (len(answers) - len(said))
            self._lost = (count, answers), is_lost(self._rule, count, self.liars, said)
        return self._lost[1]

    def _leaves_out(self, answers: AnswerSet, until: Instant) -> bool:
        """Return whether a set omits an answer that this elector saw `SLACK_NS` before `until`."""
        there = {answered.elector: answered.answers for answered in answers}
        for voter, known in self.answered.items():
            held = there.get(voter, ())
            if held == known or len(held) == 2:
                continue  # Two answers prove that the voter equivocated, whatever else it signed.
            for answer, seen in zip(known, self._seen[voter], strict=True):
                is_old = seen < until - SLACK_NS
                if is_old and not any(not answer.contradicts(other) for other in held):
                    return True
        return False

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        for known in self.answered.values():
            assert 1 <= len(known) <= 2, "bounded-answers"
            assert len(known) == 1 or known[0].contradicts(known[1]), "first-answer-stands"
        if self.instance is not None:
            self.instance.simplex.check()


class HeldAnswer:
    """An answer that this elector may have to relay, when to do so, and who already has it."""

    def __init__(self, answer: SignedAnswer, due: Instant) -> None:
        self.answer = answer
        self.due = due
        self.shown_by: dict[bytes, None] = {}


class PassingOn:
    """Decides which of a ballot's answers this elector relays, when, and to which electors.

    A voter sends its answer to all electors itself, and most ballots are settled a moment after the
    last answer. So an elector relays an answer only if the ballot is still open `PASS_ON_NS` after
    it first saw the answer, and only to electors that have not shown that they have it. The f + 1
    electors that follow the voter in the roll relay first. The others wait twice as long, and do
    not relay if f + 1 have relayed to them, because one of those is honest and has told everybody.

    So an answer that one honest elector has reaches all of them within 2 · `PASS_ON_NS` and one
    message delay.

    Attributes:
        due: when `take` must next be called; None if no answer is held.
    """

    def __init__(self, electors: Sequence[bytes], seat: int) -> None:
        """Create an empty queue for the elector with the index `seat` among `electors`."""
        self._electors = electors
        self._seat = seat
        self._enough = tolerated(len(electors)) + 1
        self._held: dict[int, HeldAnswer] = {}
        self.due: Instant | None = None

    def hold(self, voter: int, answer: SignedAnswer, link: bytes, now: Now) -> None:
        """Schedule the relaying of an answer that this elector has seen for the first time."""
        is_first = (self._seat - voter) % len(self._electors) <= self._enough
        due = now.monotonic_ns + (PASS_ON_NS if is_first else 2 * PASS_ON_NS)
        self._held[voter] = HeldAnswer(answer, due)
        self.shown(voter, link)
        self.due = due if self.due is None else min(self.due, due)

    def shown(self, voter: int, link: bytes) -> None:
        """Record that the elector `link` has a voter's answer, and need not be sent it."""
        if voter in self._held and link in self._electors:
            self._held[voter].shown_by[link] = None

    def take(self, now: Now) -> list[tuple[int, SignedAnswer, tuple[bytes, ...]]]:
        """Remove and return the answers due for relaying, each with its voter and who has it."""
        due = [voter for voter, held in self._held.items() if held.due <= now.monotonic_ns]
        taken = [(voter, self._held.pop(voter)) for voter in due]
        self.due = min((held.due for held in self._held.values()), default=None)
        return [
            (voter, held.answer, tuple(held.shown_by))
            for voter, held in taken
            if len(held.shown_by.keys() - {self._electors[voter]}) < self._enough
        ]


# Making and checking questions.


def question_of(
    command: commands.OpenBallot, roll: Roll, number: int, keyring: Keyring
) -> tuple[Question, Request]:
    """Build and sign a ballot's question.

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
    panel = command.voters if command.voters < count else 0
    folding = normalising.newest(command.folding, keeps_ids=not command.options)
    try:
        options = tuple(normalising.normalised(o, folding) for o in command.options)
        request = Request4(
            roll.epoch, keyring.peer, number, command.skill, command.version,
            requests.question_hash(command.question), command.rule, folding,
            requests.options_hash(options), panel, command.close_ms, command.deadline_ms,
            command.grace_ms, command.extension_ms, command.is_independent, command.on,
        )  # fmt: skip
        fault = requests.fault_of(request) or requests.options_fault(request, options)
        # The options were checked in their plain form, and are signed as the caller spelled them.
        options = tuple(
            spelled if len(spelled) <= normalising.ANSWER_LIMIT else plain
            for spelled, plain in zip(map(encode, command.options), options, strict=True)
        )
        request = msgspec.structs.replace(request, options=requests.options_hash(options))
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
    """Return whether a question's request, input, options and origin are what its opener signed."""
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
    """Refuse to open a ballot if fewer electors than a quorum are alive.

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
