"""Simplex (Chan and Pass 2023) for a single decision: a ballot's answers, or one block.

    view v   the leader proposes a payload. Each elector votes to notarise at most one, votes to
             nullify the view if it times out, and enters v + 1 on a quorum of either vote
    finalise once a payload is notarised, the electors that have not nullified its view vote
             to finalise it
    settled  a quorum has voted to finalise the payload

The lines of the paper that the code cites:

    S1  a leader extends the highest notarised payload that it knows: here it proposes the
        very same; without one, every earlier view is nullified, and it asks the application
    S2  an elector notarises what extends a notarised payload, all views between nullified
    S3  an elector that nullified a view never finalises it, nor the other way round
    S4  an elector enters v + 1 with a notarisation or a nullification of v, and passes it on: a
        notarisation only where it is not finalised soon

Deviations: there is one decision and no chain. So a leader proposes a notarised payload again
instead of extending it, and does so only if the payload is not finalised soon. A finalisation of
any view names the payload's digest. A proposal is not signed, and is sent before its leader's vote
is on disk; electors keep to the first proposal of a view. No timeout runs before the application is
ready, because a ballot waits for its voters. An elector stores each vote before it sends it, and
resends it until the instance is settled. An elector that may not sign (`readmission.py`) only
follows.

A view times out after 1 s, which doubles with each nullified view up to 16 s. Timeouts also grow
while many ballots are open, so that busy electors can catch up. An elector nullifies a view at once
if its leader has recently failed one, or if gossip reports the leader as dead and a quorum as
alive.

Invariants:
    one-vote-a-view: this elector notarises at most one payload and finalises at most one in a view,
        and never both nullifies and finalises a view.
    bounded-views: votes for views far ahead are dropped.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant, Now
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
"""How many times a failed leader's rest, which starts at `REST_NS`, may double."""
FAILURES_LIMIT = 64
"""The most electors whose failures as leader are remembered, including those of past rolls."""
TIMEOUT_NS = SECOND_NS
TIMEOUT_MOST_NS = 16 * SECOND_NS
RESEND_NS = 500 * MILLISECOND_NS
RESEND_MOST_NS = 2 * SECOND_NS
"""The longest pause between resends of votes. The pause doubles from `RESEND_NS` up to this."""
PATIENCE_NS = 100 * MILLISECOND_NS
"""How long electors wait for a finalisation before they relay the notarisation, and repropose."""
VIEWS_AHEAD = 16
"""How many views ahead of its own an elector accepts votes for."""
VIEWS_BEHIND = 64
"""How many views behind its own an elector keeps votes and proposals for."""


class Application(Protocol):
    """The user of a Simplex instance, which makes and judges payloads: a ballot, or the log."""

    def propose(self, view: int, parent: bytes, now: Now) -> bytes | None:
        """Return the payload to propose as the leader of `view`, or None if there is none yet."""

    def accepts(
        self, view: int, payload: bytes, parent: bytes, nullified_views: int, now: Now
    ) -> bool | None:
        """Return whether to notarise a proposed payload, or None if it is too early to tell."""

    def finalised(self, payload: bytes, proof: Proof) -> None:
        """Receive the payload that a quorum has finalised, with the proof."""

    def may_sign(self) -> bool:
        """Return whether this elector may sign votes in this instance now."""

    def disk_found_old(self) -> None:
        """Learn that a peer has shown a vote by this elector that its own disk did not have."""


class Output(Protocol):
    """The interface through which a Simplex instance stores votes and sends messages."""

    def write(self, vote: SignedVote, payload: bytes) -> None:
        """Store this elector's vote before it is sent. `Simplex.restore` reloads both arguments."""

    def say(self, vote: SignedVote) -> None:
        """Send this elector's vote to all electors."""

    def propose(self, view: int, payload: bytes, parent: Proof | None) -> None:
        """Send a leader's proposal to all electors. It is not signed, and waits for no write."""

    def prove(self, proof: Proof, to: int | None) -> None:
        """Send a quorum's proof to the elector with the index `to`, or to all if that is None."""

    def contradiction(self, one: SignedVote, other: SignedVote) -> None:
        """Report two conflicting votes that one elector has signed."""


class Leaders:
    """Tracks the leaders whose views failed, across all instances, so that they are skipped.

    A view in which nothing is notarised costs all electors its timeout, and a dishonest leader
    could cause that in each of its views. So the leader of such a view *rests*: its next views are
    nullified at once, like those of a dead leader. After `REST_NS` it is tried again, and each
    further failure doubles its rest. A finalised proposal clears its record.

    Each elector judges for itself. That affects only timing, because nullifying a view takes a
    quorum. At most f electors rest, namely those that failed last. All electors see the same views
    fail, so after f failures in a row, none of them takes the next leader for a resting one,
    whatever it believed before.
    """

    def __init__(self) -> None:
        self._failures: dict[bytes, tuple[Instant, int]] = {}
        """When each failed leader's rest ends, and its number of failures; the latest is last."""

    def failed(self, peer: bytes, now: Now) -> None:
        """Record that a view led by `peer` was nullified, and start its rest if none runs."""
        until, times = self._failures.pop(peer, (0, 0))
        if now.monotonic_ns >= until:
            until, times = now.monotonic_ns + (REST_NS << min(times, DOUBLINGS)), times + 1
        self._failures[peer] = (until, times)
        if len(self._failures) > FAILURES_LIMIT:
            del self._failures[next(iter(self._failures))]

    def succeeded(self, peer: bytes) -> None:
        """Clear the failures of a leader whose proposal was finalised."""
        self._failures.pop(peer, None)

    def is_resting(self, peer: bytes, electors: Sequence[bytes], now: Now) -> bool:
        """Return whether `peer` failed recently as leader, so that its views are skipped."""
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
        view: this elector's current view.
        is_settled: whether a quorum has finalised a payload, and this elector has that payload.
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
        """Start in view 1, with the view's timer stopped.

        Args:
            epoch: the electorate's epoch.
            instance: the unique name of this instance, which every vote includes.
            electors: the electorate.
            seat: this elector's index.
            order: the electors' indices, in the order in which they lead views.
            keyring: signs as this elector.
            application: makes and judges payloads, and receives the finalised one.
            is_down: whether an elector counts as dead here.
            leaders: the record of the leaders whose views have failed.
            output: stores votes and sends messages.
        """
        self._epoch = epoch
        self._instance = instance
        self._electors = electors
        self._signing_context = (epoch, instance, electors, keyring)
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
        """Whether a vote or proposal for this view or a later one, or a notarisation, is known."""
        last = max((*self._heard.views(), *self._proposed), default=0)
        return last >= self.view or bool(self._proofs.notarised)

    # Inputs.

    def restore(self, vote: SignedVote, payload: bytes) -> None:
        """Reload a vote that this elector signed before a restart, with its stored payload."""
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
        """Retry proposing and voting, because the application's state has changed.

        The view's timer runs only while `is_ready`, which means that there is something to decide.
        """
        if is_ready and not self._has_begun:
            self._clock.start(len(self._proofs.nullified), now)
        self._has_begun = is_ready
        for view in list(self._proofs.notarised):
            # It may have been notarised while this elector could not sign.
            self._finalise(view, now)
        self._advance(now)

    def votes_of(self, elector: int) -> list[SignedVote]:
        """Return an elector's known votes in the latest view in which it has voted."""
        return self._heard.last_of(elector)

    def hear(self, vote: SignedVote, now: Now) -> bool:
        """Verify and count an elector's vote. Return False only if it is not validly signed.

        A vote that conflicts with a known one is reported as a contradiction.
        """
        is_own = vote.elector == self._seat
        if self.is_settled or not (is_own or self._is_near(vote.view)):
            return True
        if self._heard.get(vote.view, vote.phase, vote.elector) == vote:
            if vote.view < self.view and self._clock.ends and vote.phase != FINALISE:
                self._show_missed_views(vote.elector, vote.view)
            return True
        if not is_signed(vote, *self._signing_context):
            return False
        rival = self._heard.rival(vote)
        if rival is not None:
            if rival.digest != vote.digest:  # Otherwise it is a second signature of the same vote.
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
        """Record a leader's proposal for a view, and vote on it if possible.

        Return False if `speaker` does not lead the view, or the `parent` proof is invalid.
        """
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
        """Verify and apply a proof from another elector. Return False only if it is invalid."""
        if self.is_settled or self._proofs.is_known(proof):
            return True
        if not is_proof(proof, *self._signing_context):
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
        """Return when `wake` must next be called, or None if no timer runs."""
        if self.is_settled:
            return None
        clock = self._clock
        due = clock.patient_until or None
        if self._has_begun:
            due = min(clock.resend, due or NEVER)
            if clock.ends < due and self._may_end_view(self.view):
                due = clock.ends
        return due

    def slow_down(self, slowdown: int) -> None:
        """Multiply the running timers, because other instances keep the electors busy too."""
        self._clock.stretch(slowdown)

    def wake(self, now: Now) -> None:
        """Handle due timers: resend votes and proofs, and vote to nullify a view that timed out."""
        if self.is_settled:
            return
        if self._clock.is_patience_over(now):
            self._send_proofs(self.view - 1, None)  # S4
        if self._has_begun and self._clock.is_to_resend(now):
            self._resend()
        if self._has_begun and self._clock.is_late(now):
            # Also nullify the earlier views whose outcome is unknown, because every elector that
            # knew it may have restarted.
            for view in (self.view, *self._proofs.unknown(self.view)):
                if self._may_end_view(view):
                    self._sign(view, NULLIFY, NOTHING, b"", now)
        self._advance(now)

    # Leading and judging.

    def leader(self, view: int) -> int:
        """Return the index of the elector that leads a view."""
        return self._order[(view - 1) % len(self._order)]

    def _advance(self, now: Now) -> None:
        """Take each step that is now possible: settle, propose, skip an idle leader, notarise."""
        self._settle_if_final()  # A payload may arrive after its finalisation.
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
        """Return whether to skip a leader's view, because the leader is dead or resting."""
        if self._is_down(leader) and self._is_quorum_alive():
            return True
        return self._leaders.is_resting(self._electors[leader], self._electors, now)

    def _is_quorum_alive(self) -> bool:
        """Return whether a quorum counts as alive, so that skipping dead leaders can help.

        After a partition, electors hear each other before they count each other as alive. If they
        all skipped every leader then, views would end as fast as messages travel.
        """
        seats = range(len(self._electors))
        return sum(not self._is_down(seat) for seat in seats) >= self._needed

    def _has_voted(self, view: int) -> bool:
        return (view, NOTARISE) in self._mine or (view, NULLIFY) in self._mine

    def _propose(self, now: Now) -> None:
        view = self.view
        if view in self._proposed or self._has_voted(view) or not self._application.may_sign():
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
        if view not in self._proposed or self._has_voted(view) or not self._application.may_sign():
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
        """Return whether this elector may still vote to nullify or finalise a view (S3)."""
        has_ended = (view, NULLIFY) in self._mine or (view, FINALISE) in self._mine
        return not (self.is_settled or has_ended) and self._application.may_sign()

    def _finalise(self, view: int, now: Now) -> None:
        if self._may_end_view(view):
            # This elector can never nullify the view after this vote, so it stores the
            # notarisation, which shows how the view ended.
            proof = self._proofs.notarised[view]
            self._sign(view, FINALISE, proof.digest, encode(proof), now)

    def _adopt_own_vote(self, vote: SignedVote) -> None:
        """Store and abide by a vote of this elector's that a peer has shown, but its disk lacks."""
        self.restore(vote, b"")
        self._out.write(vote, b"")
        self._application.disk_found_old()

    def _sign(self, view: int, phase: str, digest: bytes, payload: bytes, now: Now) -> None:
        """Sign a vote, store it, send it to all electors, and count it."""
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
        if self._heard.count(vote.view, vote.phase) < self._needed:
            return
        same = self._heard.same(vote)
        if len(same) >= self._needed:
            self._take_proof(
                make_proof(vote.view, vote.phase, vote.digest, same, self._needed), now
            )

    def _take_proof(self, proof: Proof, now: Now) -> None:
        if not self.is_settled and not self._proofs.is_known(proof):
            self._end_view(proof, now)

    def _end_view(self, proof: Proof, now: Now) -> None:
        """Record a new proof, vote to finalise if it notarises, and enter the next view."""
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
        if (oldest := view - VIEWS_BEHIND) > 0:
            # An elector keeps its own votes for ever, so that it never contradicts one.
            self._heard.forget_before(oldest, but=self._seat)
            self._proposed = {v: it for v, it in self._proposed.items() if v >= oldest}

    # Resending.

    def _is_near(self, view: int) -> bool:
        # All electors may have forgotten how an old view ended, and it must then be nullified
        # again.
        is_old = view < self.view - VIEWS_BEHIND and not self._proofs.is_unknown(view, self.view)
        return not is_old and view <= self.view + VIEWS_AHEAD

    def _resend(self) -> None:
        """Resend this elector's votes and proposal that still matter, and some earlier proofs."""
        for (view, phase), vote in self._mine.items():
            is_led = phase == NOTARISE and self.leader(view) == self._seat
            is_open = view >= self.view - 1 and (phase == FINALISE or is_led)
            if self._proofs.is_over(view) and not is_open:
                continue  # The view has a proof, and repeating a vote would ask for it.
            if is_led and (mine := self._proposed.get(view)) is not None:
                parent = self._proofs.notarised.get(self._proofs.parent(view))
                self._out.propose(view, mine[1], parent)
            if phase == FINALISE or not self._proofs.is_over(view):
                self._out.say(vote)
        # Send the last view's proof, and those of earlier views in rotation. An elector that came
        # late, or lost them in a restart, can take part only when it knows how every view ended.
        self._turn += 1
        for view in self._proofs.in_turn(self.view, self._turn):
            self._send_proofs(view, None)

    def _show_missed_views(self, elector: int, view: int) -> None:
        """Send the proofs of up to four views to an elector that still repeats a vote of `view`."""
        for past in range(view, min(self.view, view + 4)):
            self._send_proofs(past, elector)

    def _send_proofs(self, view: int, elector: int | None) -> None:
        for proof in self._proofs.of(view):
            self._out.prove(proof, elector)

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        for view, phase in self._mine:
            both = (view, NULLIFY) in self._mine and (view, FINALISE) in self._mine
            assert not both, "one-vote-a-view"
            assert phase in PHASES, "one-vote-a-view"
        assert all(view <= self.view + VIEWS_AHEAD for view in self._heard.views()), "bounded-views"


class ViewClock:
    """The timers of the current view, which do not run until the first `start`.

    Attributes:
        ends: when the view times out.
        resend: when this elector next resends its votes.
        patient_until: until when the previous view's notarised payload is given time to be
            finalised, before it is relayed or proposed again; 0 if there is no such payload.
    """

    def __init__(self) -> None:
        self.ends: Instant = 0
        self.resend: Instant = 0
        self.patient_until: Instant = 0
        self._pause = RESEND_NS
        self._timeout = TIMEOUT_NS
        self._started_at: Instant = 0
        self._sent_at: Instant = 0

    def start(self, nullified: int, now: Now) -> None:
        """Start a view's timers. The timeout doubles for each of the `nullified` earlier views."""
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
        """Start the short wait for a finalisation if the last view was notarised, or clear it."""
        self.patient_until = now.monotonic_ns + PATIENCE_NS if is_notarised else 0

    def is_patience_over(self, now: Now) -> bool:
        """Return True, once, when the wait for the last view's finalisation has expired."""
        if not self.patient_until or now.monotonic_ns < self.patient_until:
            return False
        self.patient_until = 0
        return True

    def is_late(self, now: Now) -> bool:
        """Return whether the view has timed out."""
        return now.monotonic_ns >= self.ends

    def is_to_resend(self, now: Now) -> bool:
        """Return whether a resend is due, and if so schedule the next after a doubled pause."""
        if now.monotonic_ns < self.resend:
            return False
        self._pause = min(2 * self._pause, RESEND_MOST_NS)
        self._sent_at = now.monotonic_ns
        self.resend = now.monotonic_ns + self._pause
        return True


class Votes:
    """The known votes of one instance: at most one per elector, view and phase."""

    def __init__(self) -> None:
        self._votes: dict[tuple[int, str], dict[int, SignedVote]] = {}

    def add(self, vote: SignedVote) -> None:
        """Record a vote that conflicts with no known one."""
        self._votes.setdefault((vote.view, vote.phase), {})[vote.elector] = vote

    def get(self, view: int, phase: str, elector: int) -> SignedVote | None:
        """Return an elector's vote in a phase of a view, or None."""
        return self._votes.get((view, phase), {}).get(elector)

    def rival(self, vote: SignedVote) -> SignedVote | None:
        """Return the same elector's known vote in this view and phase, or in the opposite phase."""
        known = self.get(vote.view, vote.phase, vote.elector)
        return known or self.get(vote.view, opposite_of(vote.phase), vote.elector)

    def count(self, view: int, phase: str) -> int:
        """Return how many electors have voted in a phase of a view, for whatever payload."""
        return len(self._votes.get((view, phase), ()))

    def same(self, vote: SignedVote) -> dict[int, bytes]:
        """Return the signatures, by elector, of all votes with this view, phase and digest."""
        heard = self._votes.get((vote.view, vote.phase), {})
        return {e: other.signature for e, other in heard.items() if other.digest == vote.digest}

    def last_of(self, elector: int) -> list[SignedVote]:
        """Return an elector's votes in the latest view in which it has voted."""
        views = [view for (view, _), heard in self._votes.items() if elector in heard]
        last = max(views, default=0)
        votes = [self.get(last, phase, elector) for phase in PHASES]
        return [vote for vote in votes if vote is not None]

    def forget_before(self, view: int, but: int) -> None:
        """Drop the votes of all views before `view`, except those of the elector `but`."""
        for key in [key for key in self._votes if key[0] < view]:
            kept = self._votes.pop(key)
            if but in kept:
                self._votes[key] = {but: kept[but]}

    def views(self) -> list[int]:
        """Return the views for which votes are known."""
        return [view for view, _ in self._votes]


class Proofs:
    """The notarisation and the nullification of each view.

    Attributes:
        notarised, nullified: by their views; a view may have both.
    """

    def __init__(self) -> None:
        self.notarised: dict[int, Proof] = {}
        self.nullified: dict[int, Proof] = {}

    def restore(self, notarisation: bytes) -> None:
        """Reload an encoded notarisation from this elector's own disk."""
        proof = msgspec.msgpack.decode(notarisation, type=Proof)
        self.notarised[proof.view] = proof

    def is_known(self, proof: Proof) -> bool:
        """Return whether this notarisation or nullification is known. A finalisation never is."""
        known = self.nullified if proof.phase == NULLIFY else self.notarised
        return proof.phase != FINALISE and proof.view in known

    def is_over(self, view: int) -> bool:
        """Return whether a view is known to be notarised or nullified."""
        return view in self.nullified or view in self.notarised

    def of(self, view: int) -> list[Proof]:
        """Return the known proofs of a view: its nullification, its notarisation, or both."""
        return [known[view] for known in (self.nullified, self.notarised) if view in known]

    def parent(self, view: int) -> int:
        """Return the latest notarised view before `view`, or 0 if there is none."""
        return max((v for v in self.notarised if v < view), default=0)

    def are_nullified(self, after: int, before: int) -> bool:
        """Return whether all views strictly between `after` and `before` are nullified."""
        return all(view in self.nullified for view in range(after + 1, before))

    def is_extended(self, view: int, digest: bytes) -> bool:
        """Return whether `digest` was notarised before `view`, with all views between nullified."""
        return any(
            proof.digest == digest and self.are_nullified(parent, view)
            for parent, proof in self.notarised.items()
            if parent < view
        )

    def unknown(self, view: int) -> list[int]:
        """Return the views between the last notarised one and `view` that have no known proof."""
        return [each for each in range(self.parent(view) + 1, view) if not self.is_over(each)]

    def is_unknown(self, earlier: int, view: int) -> bool:
        """Return whether `earlier` is one of the views that `unknown(view)` returns."""
        return self.parent(view) < earlier < view and not self.is_over(earlier)

    def in_turn(self, view: int, turn: int) -> list[int]:
        """Return the views whose proofs to resend: the previous one, and an older one by `turn`.

        The older one rotates through the views since the last notarised one.
        """
        first = max(1, self.parent(view))
        return sorted({first + turn % max(1, view - first), view - 1})
