"""One set, settled: Simplex (Chan and Pass 2023) for a single decision.

    view v   the leader proposes; electors notarise at most one payload of it, nullify the view
             when it takes too long, and go on to v + 1 with a quorum of either
    finalise once a payload is notarised, by those that have not nullified its view
    settled  a quorum finalised

The lines of the paper that the code cites:

    S1  a leader extends the highest notarised payload that it knows: here it proposes the
        very same; without one, every earlier view is nullified, and it asks the application
    S2  an elector notarises what extends a notarised payload, all views between nullified
    S3  an elector that nullified a view never finalises it, nor the other way round
    S4  an elector enters v + 1 with a notarisation or a nullification of v, and passes it on: a
        notarisation only where it is not finalised soon

Deviations: one decision and no chain, so a payload is proposed again rather than extended, only
where it is not finalised soon, and a finalisation of any view names its digest. A proposal is not
signed and leaves before its leader's vote is on disk; electors keep to the first of a view. The
view of a leader that led badly before is nullified at once, and so is that of one that counts as
dead here while a quorum counts as alive. Timeouts grow with nullified views, and with the number
of instances that run at once; none runs before the application is ready (a ballot waits for its
voters).
What was signed is on disk before it is sent, and said again until a set is settled. Who may not
sign (`readmission.py`) follows only.

A view times out after 1 s, which doubles with each failure up to 16 s. Timeouts also grow while
many ballots are open, so that busy electors can catch up. An elector nullifies a view at once if
its leader has recently failed one, or if gossip reports the leader as dead and a quorum as alive.

Invariants:
    one-vote-a-view: one payload is notarised and one finalised in a view by this elector, and
        no view is both nullified and finalised.
    bounded-views: votes of views far ahead are dropped.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.quorum import quorum, tolerated
from protocols.voting.votes import (
    FINALISE,
    NOTARISE,
    NOTHING,
    NULLIFY,
    PHASES,
    VOTE_DOMAIN,
    Proof,
    SignedVote,
    Vote,
    digest_of,
    is_proof,
    is_signed,
    make_proof,
    opposite_of,
    votes_in,
)
from protocols.wire import encode

REST_NS = 10 * SECOND_NS
DOUBLINGS = 6
"""Of that time at most."""
FAILURES_LIMIT = 64
"""Electors of whom it is remembered, those of past electorates included."""
TIMEOUT_NS = SECOND_NS
TIMEOUT_MOST_NS = 16 * SECOND_NS
RESEND_NS = 500 * MILLISECOND_NS
RESEND_MOST_NS = 2 * SECOND_NS
"""What was said is said again after the first of these, then ever less often, down to this."""
PATIENCE_NS = 100 * MILLISECOND_NS
"""So long what was notarised may take to be finalised before it is shown and proposed again."""
VIEWS_AHEAD = 16
"""Views ahead of an elector's own whose votes it keeps."""
VIEWS_BEHIND = 64
"""Views behind whose proofs it keeps for those that are there."""


class Application(Protocol):
    """What one instance settles: a ballot, or the next height of the log."""

    def propose(self, view: int, parent: bytes, now: Now) -> bytes | None:
        """What this elector proposes as the leader of a view; None while there is nothing."""

    def accepts(
        self, view: int, payload: bytes, parent: bytes, nullified_views: int, now: Now
    ) -> bool | None:
        """Whether this elector notarises a proposed payload; None while it cannot tell."""

    def finalised(self, payload: bytes, proof: Proof) -> None:
        """A quorum has finalised a payload."""

    def may_sign(self) -> bool:
        """Whether this elector may vote in this instance now."""

    def disk_found_old(self) -> None:
        """Somebody has shown a vote of this elector's own that its disk did not have."""


class Output(Protocol):
    """The disk and the links of one instance."""

    def write(self, vote: SignedVote, payload: bytes) -> None:
        """Writes down this elector's vote before it is said; `Simplex.restore` takes both back."""

    def say(self, vote: SignedVote) -> None:
        """Sends this elector's vote to all electors."""

    def propose(self, view: int, payload: bytes, parent: Proof | None) -> None:
        """Sends a leader's proposal to all electors. It is not signed, and waits for no disk."""

    def prove(self, proof: Proof, to: int | None) -> None:
        """Shows a notarisation, nullification or finalisation to one elector, or to all."""

    def contradiction(self, one: SignedVote, other: SignedVote) -> None:
        """An elector signed two votes that nobody honest signs both of."""


class Leaders:
    """Who of the electors led badly, over all that one elector settles: they rest.

    A view in which nothing is notarised costs everybody its timeout, and one that lies could see to
    that whenever it leads. So whoever led such a view is not waited for in the next ones that it
    leads: they are nullified at once, like those of the dead. After `REST_NS` it is tried again,
    and rests twice as long each time that it fails again; what it leads to its end makes it good.

    Each elector judges for itself, and nothing rests on it but time: a view is nullified by a
    quorum. Those rest whose views failed last, and at most f of them. All electors see the same
    views fail; so once f have failed in a row nobody holds the next leader to be one that rests,
    whatever each of them thought before.
    """

    def __init__(self) -> None:
        """Trusts everybody."""
        self._failures: dict[bytes, tuple[Instant, int]] = {}
        """Until when somebody rests, and how often it failed; who failed last comes last."""

    def failed(self, peer: bytes, now: Now) -> None:
        """A view that it led was nullified. While it rests that does not prolong its rest."""
        until, times = self._failures.pop(peer, (0, 0))
        if now.monotonic_ns >= until:
            until, times = now.monotonic_ns + (REST_NS << min(times, DOUBLINGS)), times + 1
        self._failures[peer] = (until, times)
        if len(self._failures) > FAILURES_LIMIT:
            del self._failures[next(iter(self._failures))]

    def succeeded(self, peer: bytes) -> None:
        """What it proposed was finalised."""
        self._failures.pop(peer, None)

    def is_resting(self, peer: bytes, electors: Sequence[bytes], now: Now) -> bool:
        """Whether one of these electors is not to be waited for."""
        if peer not in self._failures:
            return False
        resting = [
            each
            for each, (until, _) in self._failures.items()
            if until > now.monotonic_ns and each in electors
        ]
        most = tolerated(len(electors))
        return most > 0 and peer in resting[-most:]


class Simplex:
    """One Simplex instance at one elector.

    Attributes:
        view: where this elector is.
        is_settled: a quorum has finalised, and this elector knows what.
    """

    def __init__(
        self,
        epoch: int,
        instance: bytes,
        electors: Sequence[bytes],
        seat: int,
        order: Sequence[int],
        keyring: Keyring,
        application: Application,
        is_down: Callable[[int], bool],
        leaders: Leaders,
        output: Output,
    ) -> None:
        """Begins in view 1, whose clock stands still.

        Args:
            epoch: of the electorate.
            instance: what is settled; no two have the same.
            electors: the electorate.
            seat: this elector's index.
            order: the permutation that leaders follow.
            keyring: signs as this elector.
            application: what is settled.
            is_down: whether an elector counts as dead here.
            leaders: who of the others led badly before.
            output: where it speaks and writes.
        """
        self._epoch = epoch
        self._instance = instance
        self._electors = electors
        self._whose = (epoch, instance, electors, keyring)
        self._seat = seat
        self._order = order
        self._keyring = keyring
        self._application = application
        self._is_down = is_down
        self._leaders = leaders
        self._out = output
        self._needed = quorum(len(electors))
        self.view = 1
        self.is_settled = False
        self._has_begun = False
        self._clock = ViewClock()
        self._turn = seat
        self._mine: dict[tuple[int, str], SignedVote] = {}
        self._heard = Votes()
        self._proposed: dict[int, tuple[bytes, bytes]] = {}
        self._payloads: dict[bytes, bytes] = {}
        self._proofs = Proofs()
        self._final: Proof | None = None

    @property
    def is_under_way(self) -> bool:
        """Whether anybody has said something in this view or a later one, or had it notarised."""
        last = max((*self._heard.views(), *self._proposed), default=0)
        return last >= self.view or bool(self._proofs.notarised)

    # Told here.

    def restore(self, vote: SignedVote, payload: bytes) -> None:
        """Takes a vote of an earlier life."""
        self._mine[(vote.view, vote.phase)] = vote
        self._heard.add(vote)
        self.view = max(self.view, vote.view)
        if vote.phase == FINALISE and payload:
            self._proofs.restore(payload)
            self.view = max(self.view, vote.view + 1)
        elif payload:
            self._payloads[vote.digest] = payload
            if self.leader(vote.view) == self._seat:
                self._proposed[vote.view] = (vote.digest, payload)

    def reconsider(self, is_ready: bool, now: Now) -> None:
        """The application may propose or accept what it did not before.

        The clock of the view runs while `is_ready`: while there is something to settle.
        """
        if is_ready and not self._has_begun:
            self._clock.start(len(self._proofs.nullified), now)
        self._has_begun = is_ready
        for view in list(self._proofs.notarised):
            self._finalise(view, now)  # what was notarised while this elector could not sign
        self._advance(now)

    def votes_of(self, elector: int) -> list[SignedVote]:
        """What an elector signed in its last view."""
        return self._heard.last_of(elector)

    def hear(self, vote: SignedVote, now: Now) -> bool:
        """Takes somebody's vote; False where its signature is wrong."""
        is_own = vote.elector == self._seat
        if self.is_settled or not (is_own or self._is_near(vote.view)):
            return True
        if self._heard.get(vote.view, vote.phase, vote.elector) == vote:
            if vote.view < self.view and self._clock.ends and vote.phase != FINALISE:
                self._show_missed_views(vote.elector, vote.view)
            return True
        if not is_signed(vote, *self._whose):
            return False
        rival = self._heard.rival(vote)
        if rival is not None:
            if rival.digest != vote.digest:  # else another signature of the same
                self._out.contradiction(rival, vote)
            return True
        if is_own:
            self._adopt_own_vote(vote)
        self._heard.add(vote)
        self._count(vote, now)
        return True

    def hear_proposal(
        self, speaker: int, view: int, payload: bytes, parent: Proof | None, now: Now
    ) -> bool:
        """Takes a payload; False where its speaker does not lead the view, or a proof is none."""
        if self.is_settled or not self._is_near(view) or view < 1:
            return True
        if speaker != self.leader(view) or (parent is not None and not self.prove(parent, now)):
            return False
        digest = digest_of(payload)
        self._proposed.setdefault(view, (digest, payload))
        if self._proposed[view][0] == digest:
            self._payloads[digest] = payload
        self._advance(now)
        return True

    def prove(self, proof: Proof, now: Now) -> bool:
        """Takes a proof from another; False where it is none."""
        if self.is_settled or self._proofs.is_known(proof):
            return True
        if not is_proof(proof, *self._whose):
            return False
        for vote in votes_in(proof):
            if vote.elector == self._seat:
                if (proof.view, proof.phase) not in self._mine:
                    self.hear(vote, now)
            elif (rival := self._heard.rival(vote)) and rival.digest != vote.digest:
                self._out.contradiction(rival, vote)
        self._take_proof(proof, now)
        return True

    # Time.

    def deadline(self) -> Instant | None:
        """When `wake` is wanted."""
        if self.is_settled:
            return None
        return self._clock.due(self._has_begun, self._may_end_view(self.view))

    def slow_down(self, slowdown: int) -> None:
        """Multiply the running timers, because other instances keep the electors busy too."""
        self._clock.stretch(slowdown)

    def wake(self, now: Now) -> None:
        """Nullifies a view that takes too long; says again what it has said."""
        if self.is_settled:
            return
        if self._clock.is_patience_over(now):
            self._show(self.view - 1, None)  # S4
        if self._has_begun and self._clock.is_to_resend(now):
            self._say_again()
        if self._has_begun and self._clock.is_late(now):
            # Earlier views too whose end nobody may know any more: all that did have restarted.
            for view in (self.view, *self._proofs.unknown(self.view)):
                if self._may_end_view(view):
                    self._sign(view, NULLIFY, NOTHING, b"", now)
        self._advance(now)

    # Leading and judging.

    def leader(self, view: int) -> int:
        """The elector that leads a view."""
        return self._order[(view - 1) % len(self._order)]

    def _advance(self, now: Now) -> None:
        self._settle_if_final()  # a payload may come after the proof that it is final
        if self.is_settled:
            return
        leader = self.leader(self.view)
        if leader == self._seat:
            self._propose(now)
        elif self._has_begun and self._is_idle(leader, now) and self._may_end_view(self.view):
            self._sign(self.view, NULLIFY, NOTHING, b"", now)
        if not self.is_settled:
            self._notarise(now)

    def _is_idle(self, leader: int, now: Now) -> bool:
        if self._is_down(leader) and self._is_quorum_alive():
            return True
        return self._leaders.is_resting(self._electors[leader], self._electors, now)

    def _is_quorum_alive(self) -> bool:
        """Whether skipping the dead can lead to a view that settles.

        After a partition, electors hear each other before they count each other as alive. If they
        all skipped every leader then, views would end as fast as messages travel.
        """
        seats = range(len(self._electors))
        return sum(not self._is_down(seat) for seat in seats) >= self._needed

    def _propose(self, now: Now) -> None:
        view = self.view
        has_voted = any((view, phase) in self._mine for phase in (NOTARISE, NULLIFY))
        if view in self._proposed or has_voted or not self._application.may_sign():
            return
        parent = self._proofs.parent(view)
        if not self._proofs.are_nullified(parent, view) or (parent and self._clock.patient_until):
            return
        if parent:  # S1
            payload = self._payloads.get(self._proofs.notarised[parent].digest)
        else:
            payload = self._application.propose(view, b"", now)
        if payload is None:
            return
        digest = digest_of(payload)
        self._proposed[view], self._payloads[digest] = (digest, payload), payload
        self._out.propose(view, payload, self._proofs.notarised.get(parent))
        self._sign(view, NOTARISE, digest, payload, now)

    def _notarise(self, now: Now) -> None:
        view = self.view
        has_voted = any((view, phase) in self._mine for phase in (NOTARISE, NULLIFY))
        if view not in self._proposed or has_voted or not self._application.may_sign():
            return
        digest, payload = self._proposed[view]
        judgement: bool | None = None
        if self._proofs.is_extended(view, digest):
            judgement = True  # S2
        elif self._proofs.are_nullified(0, view):
            judgement = self._application.accepts(view, payload, b"", view - 1, now)
        if judgement:
            self._sign(view, NOTARISE, digest, payload, now)
        elif judgement is False and self._has_begun and self._may_end_view(self.view):
            self._sign(view, NULLIFY, NOTHING, b"", now)

    # Votes and proofs.

    def _may_end_view(self, view: int) -> bool:
        has_ended = (view, NULLIFY) in self._mine or (view, FINALISE) in self._mine
        return not (self.is_settled or has_ended) and self._application.may_sign()

    def _finalise(self, view: int, now: Now) -> None:
        if self._may_end_view(view):
            # It will never help to nullify the view: its disk must show how that ended.
            proof = self._proofs.notarised[view]
            self._sign(view, FINALISE, proof.digest, encode(proof), now)

    def _adopt_own_vote(self, vote: SignedVote) -> None:
        """A vote of its own that is not on disk: it keeps to that, too."""
        self.restore(vote, b"")
        self._out.write(vote, b"")
        self._application.disk_found_old()

    def _sign(self, view: int, phase: str, digest: bytes, payload: bytes, now: Now) -> None:
        """Writes a vote down, says it, and counts it."""
        self._check_unsigned(view, phase)
        body = encode(Vote(self._epoch, self._instance, view, phase, digest))
        vote = SignedVote(self._seat, view, phase, digest, self._keyring.sign(VOTE_DOMAIN, body))
        self._mine[(view, phase)] = vote
        self._heard.add(vote)
        self._out.write(vote, payload)
        self._out.say(vote)
        self._count(vote, now)

    def _check_unsigned(self, view: int, phase: str) -> None:
        assert (view, phase) not in self._mine, "one-vote-a-view"
        assert (view, opposite_of(phase)) not in self._mine, "one-vote-a-view"  # S3

    def _count(self, vote: SignedVote, now: Now) -> None:
        same = self._heard.same(vote)
        if len(same) >= self._needed:
            self._take_proof(
                make_proof(vote.view, vote.phase, vote.digest, same, self._needed), now
            )

    def _take_proof(self, proof: Proof, now: Now) -> None:
        if not self.is_settled and not self._proofs.is_known(proof):
            self._end_view(proof, now)

    def _end_view(self, proof: Proof, now: Now) -> None:
        view = proof.view
        if proof.phase == FINALISE:
            self._final = self._final or proof
        elif proof.phase == NULLIFY:
            self._proofs.nullified[view] = proof
            if view == self.view and not self._is_down(leader := self.leader(view)):
                self._leaders.failed(self._electors[leader], now)
            self._out.prove(proof, None)  # S4
        else:
            assert view not in self._proofs.notarised, "asked before"
            self._proofs.notarised[view] = proof
            self._finalise(view, now)
        if self.is_settled:
            return
        if proof.phase != FINALISE and view >= self.view:
            self._enter_view(view + 1, now)
            self._clock.await_finalisation(proof.phase == NOTARISE, now)
        self._advance(now)

    def _settle_if_final(self) -> None:
        final = self._final
        if final is not None and final.digest in self._payloads and not self.is_settled:
            self.is_settled = True
            self._leaders.succeeded(self._electors[self.leader(final.view)])
            self._application.finalised(self._payloads[final.digest], final)

    def _enter_view(self, view: int, now: Now) -> None:
        self.view = view
        self._clock.start(len(self._proofs.nullified), now)
        oldest = view - VIEWS_BEHIND
        # Its own votes it keeps for ever: it must not sign against one of them.
        self._heard.forget_before(oldest, but=self._seat)
        self._proposed = {v: it for v, it in self._proposed.items() if v >= oldest}

    # Saying again.

    def _is_near(self, view: int) -> bool:
        # How an old one ended may be forgotten by all: then it has to be nullified anew.
        is_old = view < self.view - VIEWS_BEHIND and not self._proofs.is_unknown(view, self.view)
        return not is_old and view <= self.view + VIEWS_AHEAD

    def _say_again(self) -> None:
        for (view, phase), vote in self._mine.items():
            is_led = phase == NOTARISE and self.leader(view) == self._seat
            is_open = view >= self.view - 1 and (phase == FINALISE or is_led)
            if self._proofs.is_over(view) and not is_open:
                continue  # its proof says more: to repeat a vote is to ask for that
            if is_led and (mine := self._proposed.get(view)) is not None:
                parent = self._proofs.notarised.get(self._proofs.parent(view))
                self._out.propose(view, mine[1], parent)
            if phase == FINALISE or not self._proofs.is_over(view):
                self._out.say(vote)
        # Besides the last view's proof those of earlier ones in turn: who came late, or lost
        # them in a restart, takes part only when it knows how every view ended.
        self._turn += 1
        for view in self._proofs.in_turn(self.view, self._turn):
            self._show(view, None)

    def _show_missed_views(self, elector: int, view: int) -> None:
        """An elector says again what it said in an earlier view: it lacks how that ended."""
        for past in range(view, min(self.view, view + 4)):
            self._show(past, elector)

    def _show(self, view: int, elector: int | None) -> None:
        for proof in self._proofs.of(view):
            self._out.prove(proof, elector)

    def check(self) -> None:
        """Asserts the invariants."""
        for view, phase in self._mine:
            both = (view, NULLIFY) in self._mine and (view, FINALISE) in self._mine
            assert not both, "one-vote-a-view"
            assert phase in PHASES, "one-vote-a-view"
        assert all(view <= self.view + VIEWS_AHEAD for view in self._heard.views()), "bounded-views"


class ViewClock:
    """The clock of one view; it stands still until it is first started.

    Attributes:
        ends: when the view has taken too long.
        resend: when to say again what was said.
        patient_until: what the last view notarised is left to be finalised until then, and
            neither shown nor proposed again; 0 where there is nothing to wait for.
    """

    def __init__(self) -> None:
        """Stands still."""
        self.ends: Instant = 0
        self.resend: Instant = 0
        self.patient_until: Instant = 0
        self._pause = RESEND_NS
        self._timeout = TIMEOUT_NS
        self._started_at: Instant = 0
        self._sent_at: Instant = 0

    def start(self, nullified: int, now: Now) -> None:
        """A view begins, after so many that were nullified: each doubles its time."""
        self._started_at = self._sent_at = now.monotonic_ns
        self._timeout = min(TIMEOUT_NS << min(nullified, 8), TIMEOUT_MOST_NS)
        self.ends = now.monotonic_ns + self._timeout
        self._pause = RESEND_NS
        self.resend = now.monotonic_ns + RESEND_NS

    def stretch(self, slowdown: int) -> None:
        """Set the timeout and the pause before a resend to a multiple of their usual lengths."""
        if self.ends:
            self.ends = self._started_at + min(slowdown * self._timeout, TIMEOUT_MOST_NS)
            self.resend = self._sent_at + slowdown * self._pause

    def await_finalisation(self, is_notarised: bool, now: Now) -> None:
        """The view before has ended; what it notarised, if anything, may soon be finalised."""
        self.patient_until = now.monotonic_ns + PATIENCE_NS if is_notarised else 0

    def is_patience_over(self, now: Now) -> bool:
        """Whether that has taken too long; told once."""
        if not self.patient_until or now.monotonic_ns < self.patient_until:
            return False
        self.patient_until = 0
        return True

    def due(self, has_begun: bool, can_end: bool) -> Instant | None:
        """When there is something to do, for one that could still end the view or not."""
        dues = [self.resend] if has_begun else []
        if has_begun and can_end:
            dues.append(self.ends)
        if self.patient_until:
            dues.append(self.patient_until)
        return min(dues, default=None)

    def is_late(self, now: Now) -> bool:
        """Whether the view takes too long."""
        return now.monotonic_ns >= self.ends

    def is_to_resend(self, now: Now) -> bool:
        """Whether to say everything again; if so the time for the next begins."""
        if now.monotonic_ns < self.resend:
            return False
        self._pause = min(2 * self._pause, RESEND_MOST_NS)
        self._sent_at = now.monotonic_ns
        self.resend = now.monotonic_ns + self._pause
        return True


class Votes:
    """Who signed what, one vote of each elector in a phase of a view."""

    def __init__(self) -> None:
        """Begins with none."""
        self._votes: dict[tuple[int, str], dict[int, SignedVote]] = {}

    def add(self, vote: SignedVote) -> None:
        """Takes a vote that contradicts none."""
        self._votes.setdefault((vote.view, vote.phase), {})[vote.elector] = vote

    def get(self, view: int, phase: str, elector: int) -> SignedVote | None:
        """An elector's vote in a phase."""
        return self._votes.get((view, phase), {}).get(elector)

    def rival(self, vote: SignedVote) -> SignedVote | None:
        """What the same elector signed in that phase, or in the one that excludes it."""
        known = self.get(vote.view, vote.phase, vote.elector)
        return known or self.get(vote.view, opposite_of(vote.phase), vote.elector)

    def same(self, vote: SignedVote) -> dict[int, bytes]:
        """The signatures of all that signed just that."""
        heard = self._votes.get((vote.view, vote.phase), {})
        return {e: other.signature for e, other in heard.items() if other.digest == vote.digest}

    def last_of(self, elector: int) -> list[SignedVote]:
        """What an elector has signed in the last view that it has signed something in."""
        views = [view for (view, _), heard in self._votes.items() if elector in heard]
        last = max(views, default=0)
        votes = [self.get(last, phase, elector) for phase in PHASES]
        return [vote for vote in votes if vote is not None]

    def forget_before(self, view: int, but: int) -> None:
        """Views before one are of no use any more, except for one elector's own votes."""
        for key in [key for key in self._votes if key[0] < view]:
            kept = self._votes.pop(key)
            if but in kept:
                self._votes[key] = {but: kept[but]}

    def views(self) -> list[int]:
        """The views that are known of."""
        return [view for view, _ in self._votes]


class Proofs:
    """The notarisation and the nullification of each view.

    Attributes:
        notarised, nullified: by their views; a view may have both.
    """

    def __init__(self) -> None:
        """Begins with none."""
        self.notarised: dict[int, Proof] = {}
        self.nullified: dict[int, Proof] = {}

    def restore(self, notarisation: bytes) -> None:
        """Takes an encoded one from this elector's own disk."""
        proof = msgspec.msgpack.decode(notarisation, type=Proof)
        self.notarised[proof.view] = proof

    def is_known(self, proof: Proof) -> bool:
        """Whether a view is known to have ended that way."""
        known = self.nullified if proof.phase == NULLIFY else self.notarised
        return proof.phase != FINALISE and proof.view in known

    def is_over(self, view: int) -> bool:
        """Whether a view is known to have ended."""
        return view in self.nullified or view in self.notarised

    def of(self, view: int) -> list[Proof]:
        """How a view ended."""
        return [known[view] for known in (self.nullified, self.notarised) if view in known]

    def parent(self, view: int) -> int:
        """The last view before one that was notarised; 0 for none."""
        return max((v for v in self.notarised if v < view), default=0)

    def are_nullified(self, after: int, before: int) -> bool:
        """Whether all views between two are known to be nullified."""
        return all(view in self.nullified for view in range(after + 1, before))

    def is_extended(self, view: int, digest: bytes) -> bool:
        """Whether a payload was notarised before a view, and all views between are nullified."""
        return any(
            proof.digest == digest and self.are_nullified(parent, view)
            for parent, proof in self.notarised.items()
            if parent < view
        )

    def unknown(self, view: int) -> list[int]:
        """The views since the parent of one of which it is not known how they ended."""
        return [each for each in range(self.parent(view) + 1, view) if not self.is_over(each)]

    def is_unknown(self, earlier: int, view: int) -> bool:
        """Whether an earlier view is one of those."""
        return self.parent(view) < earlier < view and not self.is_over(earlier)

    def in_turn(self, view: int, turn: int) -> list[int]:
        """Which of the views before one to show: the last, and in turn one since its parent."""
        first = max(1, self.parent(view))
        return sorted({first + turn % max(1, view - first), view - 1})
