"""Knows whether this copy is behind the other members' copies, and makes readers wait if it is.

    current --a start, a pause, or the majority is back--> catching up: readers wait
    catching up --it has its target--> current, or stale while it lacks contact with the majority
    catching up --nobody answers, or nothing arrives--> stale: readers go on, and so does the round
    current --it refuses a member's write--> stale, until a round has reached its target

In a *round*, this peer asks the members for their version vectors, fixes a *target* from the
answers, and waits until anti-entropy has fetched it. A member that is current itself is a
*witness*. The target is the ops that f + 1 witnesses hold, or that all hold if there are fewer.
Without a witness, as when a whole mesh starts, any single member may be the only one with the data,
so the target is every op that any member holds.

A round stops asking when all have answered, after 0.5 s if it has f + 1 witnesses, and otherwise
after 5 s. Without a witness, a starting peer also waits for the contacts that it has not met yet.
If the peer has missed collected deletes, it reaches the target only once it has dropped those
entries.

Where only some members are neighbours, a round asks a *panel*: the neighbours, the overlay's
stranger and the first member that this peer has met. f is then counted within the panel, and the
target needs two more witnesses after each stall, in case more of them lie. A panel without a
witness decides nothing, since a distant member may have the only copy. One peer then *surveys* all
members, and becomes the first witness. The peers take turns at that in the order of their ids.

A member is asked at growing intervals until it answers. One that was not current answers again once
it is. Rounds that follow each other closely, as at an overloaded peer that keeps waking late, begin
after a growing pause, which is in proportion to the number of members that they ask.

A copy is also stale while half of the members or more are suspected or dead, or none is heard,
except at the voter of a pair. After a stall, fewer than f + 1 witnesses may all be liars, so a peer
that is not new then takes what f + 1 members hold.

A client's request that has waited for five seconds is answered with `CatchingUp`, and the client
repeats it. This keeps the clients' timeout for dead peers, and drops deletes that their clients
have abandoned.

Later writes do not move a target. If there is no witness, a dishonest member can make readers wait
once for ops that do not exist.
"""

import itertools
from collections.abc import Callable, Iterable

import msgspec

from protocols.blackboard.events import CatchUpBegun, CaughtUp, CopyStale
from protocols.blackboard.log.version_vectors import Chain, IntervalSet, Reach, held_by
from protocols.blackboard.messages import AskDigest, DigestShown
from protocols.blackboard.parameters import MEMBERS_LIMIT
from protocols.blackboard.store import Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy
from protocols.blackboard.sync.repair import Repair
from protocols.blackboard.writes.refused_writes import RefusedWrites
from protocols.board_view import BoardOpened
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.neighbours import Overlay
from protocols.outbox import Outbox
from protocols.quorum import tolerated
from protocols.signals import LEFT, REVOKED, JoinBegun, MemberDown

CURRENT, CATCHING_UP, STALE = "current", "catching-up", "stale"
STARTED, RESUMED = "it has started", "it was paused or out of contact"
ALONE = "it has reached no peer that has the blackboard"
STALLED = "the writes that it lacks do not arrive"
CUT_OFF = "it has no contact with a majority of the members"

REACH_NS = 5 * SECOND_NS
"""How long a round waits for answers."""
GRACE_NS = 500 * MILLISECOND_NS
"""How long a round waits for answers if it already has f + 1 witnesses."""
SURVEY_NS = 2 * SECOND_NS
"""A peer before which k others have their turn waits k² times as long before it surveys."""
STALL_NS = 20 * SECOND_NS
"""How long readers wait without progress. It covers the timeouts of two members."""
ASK_NS, STALE_ASK_NS = 250 * MILLISECOND_NS, 2 * SECOND_NS
"""How often a round is looked at while readers wait, and otherwise. Its requests back off."""
ASK_MOST_NS = 16 * SECOND_NS
ROUND_PAUSE_NS, ROUND_PAUSE_MOST_NS = 20 * MILLISECOND_NS, 8 * SECOND_NS
"""The first pause between rounds for each member that they ask, and the longest pause in all."""
PROMPT_ROUNDS = 2
CALM_NS = 30 * SECOND_NS
"""After this long without a new round, `PROMPT_ROUNDS` may begin without a pause again."""
FEW_OPS = 256
"""A request for at most this many ops is repeated early.

On a slow line, repeating a larger request would hold up a long transfer.
"""
FEW_RANGES = 1024
"""A target with more ranges is counted only when its round is looked at, not after each input."""
ROUNDS_LIMIT = 4
"""The most rounds in one wait, so that a peer with a flapping link still answers its readers."""


class Standing(msgspec.Struct, frozen=True):
    """Whether a copy is current, catching up or stale, why, and how many missing ops it has got."""

    state: str
    reason: str = ""
    fetched: int = 0
    total: int = 0


class _Round(msgspec.Struct):
    number: int
    began: Instant
    """When it first asks the members, which may be in the future."""
    look_at: Instant
    ask_at: Instant
    pause_ns: int = ASK_NS
    witnesses: dict[bytes, tuple[Reach, ...]] = {}
    answers: dict[bytes, tuple[Reach, ...]] = {}
    distinct: dict[tuple[Reach, ...], tuple[Reach, ...]] = {}
    """The vectors among the answers. Equal ones share their memory."""
    panel: dict[bytes, None] = {}
    surveys_since: Instant | None = None
    target: list[tuple[Chain, int, int]] | None = None
    """The target's ranges that are still incomplete, or None while answers are awaited."""
    total: int = 0
    missing: int = 0
    most_held: int = 0
    progressed_at: Instant = 0

    def note_progress(self, now: Instant) -> None:
        """Record that the round has moved on, so that it may ask promptly again."""
        self.progressed_at = self.ask_at = now
        self.pause_ns = ASK_NS


class Freshness:
    """Runs this peer's rounds of catching up, and answers the rounds of other members.

    Attributes:
        is_starting: Whether readers have been waiting ever since this peer started.
        hears_nobody: Whether gossip has lost contact with all members.
    """

    def __init__(
        self,
        me: bytes,
        store: Store,
        anti_entropy: AntiEntropy,
        repair: Repair,
        refused: RefusedWrites,
        outbox: Outbox,
        is_unaware: Callable[[Now], bool],
        is_sole_voter: Callable[[], bool],
        overlay: Overlay,
    ) -> None:
        """`is_unaware` says whether gossip has yet to report a start or a pause."""
        self._me = me
        self._overlay = overlay
        self._store = store
        self._anti_entropy = anti_entropy
        self._members = anti_entropy.members
        self._repair = repair
        self._refused = refused
        self._outbox = outbox
        self._is_unaware = is_unaware
        self._is_sole_voter = is_sole_voter
        self.is_starting = self.hears_nobody = False
        self._round: _Round | None = None
        self._number = self._rounds = 0
        self._began: Instant = 0
        self._close_rounds = 0
        """When the latest round began, and how many have begun since the last `CALM_NS` without."""
        self._askers: dict[bytes, int] = {}
        """The rounds of the members that were told that this copy is not current."""
        self._waits_because = self._gave_up_because = self._reported = ""
        self._stalls = 0
        self._present: dict[bytes, None] = {}
        self._rank = 0
        """How many of the present members have a lower id than this peer."""
        self._away: dict[bytes, None] = {}
        """The members that are suspected or dead, or have not been met since the restart."""
        self._awaited_contacts: dict[bytes, bool] = {}
        """The contacts that a starting peer waits for, and whether each is no longer a member."""
        self._is_new = False
        """Whether this peer remembers no member, and has never caught up."""
        self._may_be_isolated = False
        """Whether the mesh may have gone on elsewhere, so the next new member starts a round."""

    # Questions.

    def must_wait(self, now: Now) -> bool:
        """Return whether reads and writes must wait, because this copy may have to catch up."""
        return bool(self._waits_because) or self._is_unaware(now)

    @property
    def why_stale(self) -> str:
        """Why this copy is served although it may lack writes, or "" if it is not stale."""
        if self._waits_because:
            return ""
        reason = self._stale_reason
        # The voter of a pair is its majority, as it is for tasks, and misses only a minority.
        is_pair = len(self._present) + len(self._away) <= 1
        return "" if reason in (ALONE, CUT_OFF) and is_pair and self._is_sole_voter() else reason

    @property
    def _stale_reason(self) -> str:
        reason = self._refused.reason or self._gave_up_because
        return reason or ("" if self._has_majority and not self.hears_nobody else CUT_OFF)

    @property
    def _has_majority(self) -> bool:
        return len(self._present) + 1 > len(self._away)

    def standing(self, now: Now) -> Standing:
        """Return this copy's state and its progress in catching up, for display to operators."""
        missing, total = (self._round.missing, self._round.total) if self._round else (0, 0)
        if self.must_wait(now):
            reason = self._waits_because or (RESUMED if self._members else STARTED)
            return Standing(CATCHING_UP, reason, total - missing, total)
        return Standing(
            STALE if self.why_stale else CURRENT, self.why_stale, total - missing, total
        )

    # Members.

    def start(self, join: JoinBegun, now: Now) -> None:
        """Begin catching up at startup, or open the blackboard at once if no peer is known."""
        self._number = max(0, now.wall_ns // MILLISECOND_NS)
        self._away |= dict.fromkeys(peer for peer in join.members if peer not in self._present)
        self._is_new = not (join.members or join.stopped or self._store.chains.states)
        self._awaited_contacts = dict.fromkeys(join.contacts, not self._is_new)
        self._awaited_contacts |= dict.fromkeys(join.members, False)
        self._may_be_isolated = bool(join.stopped)
        if self._awaited_contacts or self._members:
            self.is_starting = True
            self.begin(STARTED, now)
        else:
            self._outbox.emit(BoardOpened())

    def member_up(self, peer: bytes, now: Now) -> None:
        """Record that a member is reachable, and catch up if that ends this peer's isolation."""
        if peer in self._present or peer not in self._members:
            return
        had_majority = self._has_majority
        self._present[peer] = None
        self._away.pop(peer, None)
        self._rank += peer < self._me
        round_ = self._round
        if round_ is not None and round_.target is None and self._waits_because:
            if peer < self._me:
                round_.surveys_since = None
            if self._asks_all(round_) and round_.began <= now.monotonic_ns:
                self._ask((peer,), round_)
        elif self._may_be_isolated or (self._has_majority and not had_majority):
            self.begin(RESUMED, now)
        self._may_be_isolated = False

    def neighbours_changed(self, now: Now) -> None:
        """Ask the new members of the panel, if a round is waiting for answers."""
        round_ = self._round
        if round_ is not None and round_.target is None and self._overlay.is_sparse:
            before = round_.panel
            self._choose_panel(round_)
            if round_.began <= now.monotonic_ns:
                new = (it for it in round_.panel if it not in before and it not in round_.answers)
                self._ask(new, round_)

    def _choose_panel(self, round_: _Round) -> None:
        first_met = next(iter(self._members), None)
        panel = (*self._overlay.neighbours(), self._overlay.stranger, first_met)
        round_.panel = {peer: None for peer in panel if peer is not None and peer in self._members}

    def _asks_all(self, round_: _Round) -> bool:
        is_surveying = round_.surveys_since is not None and not round_.witnesses
        return is_surveying or not self._overlay.is_sparse

    def member_silent(self, peer: bytes) -> None:
        """Record that a member is out of contact, so it no longer counts towards a majority."""
        if peer in self._present:
            del self._present[peer]
            self._rank -= peer < self._me
            if len(self._away) < MEMBERS_LIMIT:
                self._away[peer] = None

    def member_down(self, down: MemberDown, now: Now) -> None:
        """Discard a departed member's answer, and restart the round if readers wait for its target.

        That target may include ops that only this member has.
        """
        self.member_silent(down.peer)
        self._askers.pop(down.peer, None)
        if down.reason in (LEFT, REVOKED):
            self._away.pop(down.peer, None)
        if not down.has_ended or self._awaited_contacts.get(down.peer):
            self._awaited_contacts.pop(down.peer, None)
        if (round_ := self._round) is not None and down.peer in round_.answers:
            del round_.answers[down.peer]
            round_.witnesses.pop(down.peer, None)
            if round_.target is not None and self._waits_because:
                self.begin(self._waits_because, now)

    def member_left(self, peer: bytes) -> None:
        """Record that an absent peer has shut down cleanly, so that it does not count as away."""
        self._away.pop(peer, None)
        if peer in self._awaited_contacts:
            self._awaited_contacts[peer] = True

    def member_forgotten(self, peer: bytes, may_return: bool) -> None:
        """Stop waiting for, and counting, a peer that was revoked or has long been away."""
        self._may_be_isolated |= may_return and not self._has_majority
        self._away.pop(peer, None)
        self._awaited_contacts.pop(peer, None)

    # Asking and answering.

    def begin(self, reason: str, now: Now) -> None:
        """Make readers wait, and start a new round of catching up unless `ROUNDS_LIMIT` is hit."""
        self._block_readers(reason)
        if self._rounds < ROUNDS_LIMIT:
            self._rounds += 1
            self._new_round(now.monotonic_ns)

    def _block_readers(self, reason: str) -> None:
        if not self._waits_because:
            self._waits_because, self._gave_up_because, self._rounds = reason, "", 0
            self._reported = ""
            self._outbox.emit(CatchUpBegun(reason))

    def _new_round(self, at: Instant) -> None:
        self._number += 1
        if self._began <= at:  # Otherwise it replaces a round that has not asked yet.
            self._close_rounds = self._close_rounds + 1 if at - self._began < CALM_NS else 1
            doublings = min(self._close_rounds - PROMPT_ROUNDS - 1, 16)
            asked = len(self._overlay.neighbours())
            pause_ns = ROUND_PAUSE_NS * asked << doublings if doublings >= 0 else 0
            self._began = max(at, self._began + min(pause_ns, ROUND_PAUSE_MOST_NS))
        self._round = _Round(self._number, self._began, self._began, self._began)

    def _ask(self, peers: Iterable[bytes], round_: _Round) -> None:
        for peer in peers:
            self._outbox.send(peer, AskDigest(round_.number))

    def answer(self, link: bytes, ask: AskDigest, now: Now) -> None:
        """Answer `AskDigest` with this peer's digest, and with whether its copy is current."""
        if link in self._members:
            digest = self._anti_entropy.digest(is_reply_wanted=False, now=now)
            self._outbox.send(link, DigestShown(ask.number, digest, self._is_current(now)))
            if not self._is_current(now):
                self._askers[link] = ask.number

    def _is_current(self, now: Now) -> bool:
        return not (self.must_wait(now) or self._stale_reason)

    def take_answer(self, link: bytes, shown: DigestShown) -> None:
        """Record a member's version vector, if it answers the current round.

        An answer to an earlier round may have waited in a buffer for a long time, and is ignored.
        """
        round_ = self._round
        if round_ is None or round_.target is not None or round_.number != shown.number:
            return
        if link in self._members:
            vector = shown.digest.vector
            if len(round_.distinct) < len(self._members):
                vector = round_.distinct.setdefault(vector, vector)
            round_.answers[link] = vector
            if shown.is_current:
                round_.witnesses[link] = vector

    # The round.

    def finish_input(self, now: Now) -> None:
        """After each input, advance the round, and emit `CopyStale` if this copy became stale."""
        if self._round is not None and not self._is_unaware(now):
            if self._round.target is None:
                self._choose_target(self._round, now)
            target, is_due = self._round.target, self._round.look_at <= now.monotonic_ns
            if target is not None and (is_due or len(target) <= FEW_RANGES):
                self._check_progress(self._round, now)
        if self._refused.reason and self._round is None:
            self._new_round(now.monotonic_ns)
        if (round_ := self._round) is not None and round_.look_at <= now.monotonic_ns:
            round_.look_at = now.monotonic_ns + (ASK_NS if self._waits_because else STALE_ASK_NS)
            if self._is_turn_to_survey(round_, now.monotonic_ns):
                round_.surveys_since = now.monotonic_ns
                round_.note_progress(now.monotonic_ns)
            if round_.ask_at <= now.monotonic_ns:
                self._repeat(round_, now)
        if self._askers and self._is_current(now):
            digest = self._anti_entropy.digest(is_reply_wanted=False, now=now)
            for peer, number in self._askers.items():
                self._outbox.send(peer, DigestShown(number, digest, is_current=True))
            self._askers = {}
        if (reason := self.why_stale) != self._reported:
            self._reported = reason
            if reason:
                self._outbox.emit(CopyStale(reason))

    def _is_turn_to_survey(self, round_: _Round, at: Instant) -> bool:
        """Return whether most of the panel has answered, and no peer before this one has helped."""
        if round_.target is not None or round_.witnesses or self._asks_all(round_):
            return False
        is_answered = 2 * sum(peer in round_.answers for peer in round_.panel) > len(round_.panel)
        turn_ns = SURVEY_NS + 2 * self._overlay.patience_ns
        return is_answered and at - round_.began >= GRACE_NS + turn_ns * self._rank**2

    def _repeat(self, round_: _Round, now: Now) -> None:
        """Ask for the answers or the ops that a round lacks, and double the pause."""
        if round_.target is None:
            self._choose_panel(round_)
            asked = self._members if self._asks_all(round_) else round_.panel
            self._ask((it for it in asked if it not in round_.answers), round_)
            if not self._waits_because:  # It needs a witness, whose second answer may be lost.
                behind = (it for it in round_.panel if it not in round_.witnesses)
                self._ask((it for it in behind if it in round_.answers), round_)
        elif self._may_hurry(round_, now.monotonic_ns):
            self._anti_entropy.hurry(self._next_holder(round_, *round_.target[0][:2]), now)
        else:
            return
        round_.ask_at = now.monotonic_ns + round_.pause_ns
        round_.pause_ns = min(2 * round_.pause_ns, ASK_MOST_NS)

    def _next_holder(self, round_: _Round, chain: Chain, number: int) -> bytes:
        """Return in turn the members whose answers have an op, or else its writer."""
        for peer, vector in round_.answers.items():
            if any(each.chain == chain and number in IntervalSet.of(each) for each in vector):
                round_.answers[peer] = round_.answers.pop(peer)
                return peer
        return chain[0]

    def _may_hurry(self, round_: _Round, at: Instant) -> bool:
        if self._anti_entropy.is_asking(at):
            return bool(self._waits_because) and round_.total <= FEW_OPS
        return not self._repair.is_resetting

    def _choose_target(self, round_: _Round, now: Now) -> None:
        """Fix the round's target, once enough members have answered or the wait has timed out."""
        waited = now.monotonic_ns - (round_.surveys_since or round_.began)
        witnesses, answers, members = round_.witnesses, round_.answers, self._members
        if self._asks_all(round_):
            enough = tolerated(len(self._present) + len(self._away) + 1) + 1
            awaited = itertools.chain(members, () if witnesses else self._awaited_contacts)
            is_complete = all(peer in answers for peer in awaited)
        elif witnesses:
            enough = tolerated(len(round_.panel) + 1) + 1 + 2 * self._stalls
            is_complete = all(peer in answers or peer not in members for peer in round_.panel)
        else:
            if waited >= 2 * REACH_NS:  # Another peer's survey may take `REACH_NS` too.
                self._give_up(ALONE)
            return
        if not is_complete and waited < (GRACE_NS if len(witnesses) >= enough else REACH_NS):
            return
        # Peers that join together must not take each other's empty copies for the blackboard.
        is_informed = witnesses or (any(answers.values()) if self._is_new else answers)
        if not is_informed and (not is_complete or (self._is_new and not answers)):
            self._give_up(ALONE)
            self._may_be_isolated = True
            return
        # After a stall, the word of one member no longer counts, because it may have lied.
        has_stalled = self._gave_up_because == STALLED
        if has_stalled and len(witnesses) < enough and not self._is_new:
            witnesses.clear()
        vectors = list((witnesses or answers).values())
        count = min(enough, len(vectors)) if witnesses or has_stalled else 1
        round_.target = held_by(vectors if count > 1 else dict.fromkeys(vectors), count)
        round_.total = round_.missing = self._count_missing(round_)
        round_.note_progress(now.monotonic_ns)
        self._awaited_contacts, self._may_be_isolated = {}, not answers
        if self._gave_up_because == ALONE:
            self._block_readers(RESUMED)

    def _count_missing(self, round_: _Round) -> int:
        """Return how many ops of the target are missing, and remove its completed ranges."""
        count, left = 0, []
        for chain, first, last in round_.target or ():
            state = self._store.chains.get(chain)
            if gaps := [(first, last)] if state is None else state.known.missing(first, last):
                count += sum(high - low + 1 for low, high in gaps)
                left.append((chain, gaps[0][0], gaps[-1][1]))
        round_.target = left
        return min(count, 2**62)

    def _check_progress(self, round_: _Round, now: Now) -> None:
        """Finish the round if its target has arrived, or release the readers if it has stalled."""
        at, missing, held = now.monotonic_ns, self._count_missing(round_), len(self._store.held)
        if missing < round_.missing or held > round_.most_held:
            round_.note_progress(at)
        round_.missing, round_.most_held = missing, max(held, round_.most_held)
        if not missing:
            self._round, self._gave_up_because, self._is_new = None, "", False
            self._stalls = 0
            self._refused.round_ended()
            self._release_readers()
            if not self._refused.reason:
                self._outbox.emit(CaughtUp(round_.total, tuple(round_.witnesses or round_.answers)))
            return
        # A reset compares all live ops, and only then counts the collected ones as known.
        patience = STALL_NS + (self._repair.timeout_ns if self._repair.is_resetting else 0)
        if at - round_.progressed_at >= patience:
            self._stalls += 1
            self._give_up(STALLED)
            self._new_round(at)

    def _release_readers(self) -> None:
        if self._waits_because:
            self._waits_because, self.is_starting = "", False
            self._outbox.emit(BoardOpened())

    def _give_up(self, reason: str) -> None:
        self._release_readers()
        self._gave_up_because = self._gave_up_because or reason

    def deadline(self) -> Instant | None:
        """Return when `finish_input` must next run even without input, or None if it need not."""
        is_active = self._waits_because or self._members
        return self._round.look_at if self._round is not None and is_active else None
