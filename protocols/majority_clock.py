"""The date by which a peer handles tasks: its own clock's, while a majority agrees with that.

A clock is represented by its *offset* from this peer's monotonic clock, which changes only when the
clock is set. The peer keeps one offset in use, and reads the clocks of its partitions' voters in a
*round* of pings: after its start, when its own clock jumps, and when an ack shows a surprise.

    a majority of the voters ...        the offset in use
    agrees with this peer's clock       is that clock's, unless that is provably seconds ahead
    agrees on another time              is the majority's, and this peer is outvoted
    has answered, and disagrees         stays, as far as it lies between their clocks
    has not answered                    stays

So a jump has no effect until a majority confirms it, as in the holdover of an NTP server. The
bounds are those of Marzullo's algorithm. A mesh of one or two has no majority that could outvote
anybody, and waits instead; see `_judge_alone` and docs/design/replication.md#clocks.

A peer pings the replicas of its partitions after it starts, when its own clock jumps by over two
seconds, and when an ordinary ack shows that another clock has moved by over two seconds since the
last pings, or that a wrong one has come right. Only answers that arrive within ten seconds count.

In a mesh that forwards, gossip brings no ordinary acks from the voters. So a peer with replicas
pings them every 20 s, over the links that Raft has open, and any other peer every ten minutes.

A clock that is only seconds ahead would take every lease of an exclusive task for expired. So the
date is held back to the latest time that the majority's clocks can show, which counts the whole
round trip as their lead. A slow network therefore never sets a right date back. This needs answers
from a majority without the clock that is ahead, so from both other voters of three. Until they have
come, a peer that has started with such a clock goes by it. A clock that is steadily behind by under
a minute is used as it is, because advancing the date would end sleeps and deadlines early.

A peer whose partitions have different voters takes the median of their results, and leaves out
those that have no majority alive. A peer without replicas asks the voters of one partition. If all
hosts were off or asleep, their clocks agree, and the mesh goes on after one round trip.

Code that deletes by age reads `Now.certain_wall_ns`.
"""

from collections.abc import Callable, Iterable, Sequence
from statistics import median_low

import msgspec

from protocols.effects import Effect
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant, Now
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.outbox import Outbox
from protocols.signals import OUTVOTING_CLOCKS, ClocksJudged, ClocksWanted, MemberUp, ReplicaPeers

TOLERANCE_NS = 60 * SECOND_NS
"""Two clocks agree if they differ by no more."""
JUMP_NS = 2 * SECOND_NS
"""A clock that is set by less, or is ahead by less, is followed without asking anybody."""
ROUND_NS = 10 * SECOND_NS
"""Later answers do not count, so a delay cannot make a right clock look wrong."""
ASK_AGAIN_NS = 250 * MILLISECOND_NS
"""The first pause before those who have not answered are asked again. The pauses grow."""
DISPUTE_NS = 10 * SECOND_NS
"""How long a peer that has just started waits for a further clock to settle a disagreement."""
DOUBT_NS = 3600 * SECOND_NS
"""How long a mesh of one or two waits for a jump to be taken back."""
POLL_NS, GUEST_POLL_NS = 20 * SECOND_NS, 600 * SECOND_NS
"""How often a peer with and without replicas pings the voters, in a mesh that forwards."""
FIRST_NONCE = 1 << 56
"""Gossip's own pings have lower numbers."""


class ClockHeard(msgspec.Struct, frozen=True):
    """What a peer's own clock showed when it answered a ping."""

    peer: bytes
    nonce: int
    wall_ns: int


class TimeSkipped(msgspec.Struct, frozen=True):
    """The driver knows that this much time has passed while the monotonic clock stood still."""

    duration_ns: int


class DateNoted(msgspec.Struct, frozen=True, array_like=True, tag="clock.noted"):
    """Lets a mesh of one or two notice a jump across a restart. All fields are dates."""

    wall_ns: int
    certain_ns: int
    doubted_until_ns: int


class MajorityClock:
    """One peer's date, as a `protocols.machine.Machine`.

    Attributes:
        verdict: What the partitions were last told.
        is_plain: `date` would change nothing of the instant that was observed last. This holds
            until the clock's next input.
    """

    def __init__(
        self,
        me: bytes,
        boot: int,
        holders: Callable[[], Sequence[ReplicaPeers]],
        is_alive: Callable[[bytes], bool],
        overlay: Overlay = NO_FORWARDING,
    ) -> None:
        """Take views of the partitions whose voters count, and of the live members."""
        self._me = me
        self._holders = holders
        self._is_alive = is_alive
        self._overlay = overlay
        self._outbox = Outbox()
        self.verdict = ClocksJudged(is_confirmed=False)
        self._has_started = self.is_plain = False
        self._own = self._used = 0
        self._certain, self._doubted_until = 0, 0
        """Until that instant, deletions go by this offset from before a jump."""
        self._latest: int | None = None
        """The offset that may be right instead, while the voters have never agreed."""
        self._jumped_at: Instant = 0
        self._disputed_at = NEVER
        self._nonce = FIRST_NONCE + (boot % 2**24 << 32)
        self._round_at: Instant | None = None
        self._readings: dict[bytes, int] = {}
        """The least offset that each clock can have, because its answer took time to arrive."""
        self._highest: dict[bytes, int] = {}
        """The greatest offset that each can have. These stay until the next round begins."""
        self._own_at_round = 0
        self._asked: tuple[Sequence[ReplicaPeers], list[bytes]] = ((), [])
        self._noted: DateNoted | None = None
        self._note_at: Instant = 0
        self._due = self._poll_at = NEVER

    # What the core calls in every step.

    def observe(self, now: Now) -> bool:
        """Look at this peer's own clock. Return whether it has jumped, so that `wake` is due."""
        before, own = self._own, now.wall_ns - now.monotonic_ns
        if self._has_started and -JUMP_NS <= own - before <= JUMP_NS:
            if self._used == before:
                self._used = self._own = own
            is_sure = self._latest is None and now.monotonic_ns >= self._doubted_until
            self.is_plain = is_sure and self._used == self._own == own
            return False
        self.is_plain = False
        self._own, self._jumped_at = own, now.monotonic_ns
        if not self._has_started:
            self._has_started, self._used = True, own
            return False
        # The host may have been suspended, and then all readings are wrong.
        self._round_at, self._readings = None, {}
        self._due = self._note_at = now.monotonic_ns
        self._judge(self._holders(), now.monotonic_ns)
        return True

    def date(self, now: Now) -> Now:
        """Return an instant with the date in use. This changes no state."""
        at = now.monotonic_ns
        lead = now.wall_ns - at - self._used
        if not self._has_started or (self._used == self._own and abs(lead) <= JUMP_NS):
            lead = 0
        doubt = max(0, self._used - self._certain) if at < self._doubted_until else 0
        lag = 0 if self._latest is None else max(0, self._latest - self._used)
        return Now(at, now.wall_ns - lead, lead, doubt, lag) if lead or doubt or lag else now

    def is_news(self, heard: ClockHeard, now: Now) -> bool:
        """Return whether an ack has to be submitted. In a healthy mesh, none has."""
        if heard.nonce == self._nonce or not self.verdict.is_confirmed:
            return True
        if self._latest is not None:
            return True  # A further clock that agrees with the date in use settles the dispute.
        offset = heard.wall_ns - now.monotonic_ns
        if heard.peer in self.verdict.wrong:
            return _agree(offset, self._used)
        return not _agree(offset, self._highest.get(heard.peer, self._used), JUMP_NS)

    # The machine.

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Take a reading or a skip. Any other command says that members or voters have changed."""
        at, holders = now.monotonic_ns, self._holders()
        if isinstance(command, MemberUp) and not _is_among(command.peer, holders):
            return ()
        self._plan_poll(holders, at)
        if isinstance(command, TimeSkipped):
            self._used += command.duration_ns
            self._own += command.duration_ns
            self._certain += command.duration_ns
            self._doubted_until -= command.duration_ns
            self._round_at, self._readings, self._highest, self._note_at = None, {}, {}, at
        elif isinstance(command, ClockHeard):
            if not _is_among(command.peer, holders):
                # The voters may have been chosen since the last input, without a new route.
                is_idle = not self.verdict.is_confirmed and self._due == NEVER
                return self._look(holders, at, False) if is_idle and _can_vote(holders) else ()
            if FIRST_NONCE <= command.nonce != self._nonce:
                return ()  # It answers an earlier round.
            offset = command.wall_ns - at
            if command.nonce == self._nonce and self._is_in_round(at):
                self._readings[command.peer] = offset
                self._highest[command.peer] = command.wall_ns - (self._round_at or 0)
                self._judge(holders, at)
                return self._outbox.take()
            if not _agree(offset, self._readings.get(command.peer, offset)):
                self._round_at = None
        elif _can_vote(holders) and (self.verdict.is_confirmed or self._has_asked(holders, at)):
            self._forget_departed(holders)
            return ()
        return self._look(holders, at, isinstance(command, ClockHeard))

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Take nothing, because gossip carries the readings."""
        return ()

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Ask again, or stop waiting."""
        at, holders = now.monotonic_ns, self._holders()
        if self._poll_at <= at:
            self._poll_at = NEVER
            self._plan_poll(holders, at)
            self._outbox.emit(ClocksWanted(tuple(self._others(holders)), 0))
            if at < self._due:
                return self._outbox.take()
        return self._look(holders, at, is_surprised=False)

    def deadline(self) -> Instant | None:
        """Return when to call `wake`."""
        due = min(self._due, self._poll_at)
        return due if due < NEVER else None

    def snapshot(self) -> Iterable[msgspec.Struct]:
        """Return the last note of the date, if there is one."""
        return () if self._noted is None else (self._noted,)

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Treat a long gap since the last note like a jump, because both look the same."""
        self.observe(now)
        for record in records:
            assert isinstance(record, DateNoted)
            self._noted = record
        if (noted := self._noted) is None:
            return
        at, wall = now.monotonic_ns, now.wall_ns
        if wall < noted.certain_ns - TOLERANCE_NS:
            self._used, self._due = noted.certain_ns - at, at
        elif wall > noted.wall_ns + 2 * DOUBT_NS:
            self._certain, self._doubted_until = noted.wall_ns - at, at + DOUBT_NS
        elif noted.wall_ns - TOLERANCE_NS < wall < noted.doubted_until_ns:
            self._certain = noted.certain_ns - at
            self._doubted_until = at + noted.doubted_until_ns - wall

    def check(self) -> None:
        """Assert that a peer in holdover will look at its own clock again."""
        assert not self._is_in_holdover() or self._due < NEVER, "the holdover would never end"

    # Rounds.

    def _plan_poll(self, holders: Sequence[ReplicaPeers], at: Instant) -> None:
        if self._overlay.forwards:
            pause_ns = POLL_NS if _is_among(self._me, holders) else GUEST_POLL_NS
            # Peers that have started together must not all dial the voters at the same time.
            self._poll_at = min(self._poll_at, at + pause_ns - pause_ns * self._me[0] // 512)

    def _is_in_holdover(self) -> bool:
        """Return whether this peer's clock is far from its date, or has jumped since it asked.

        An error of seconds that was asked about needs no rounds: ordinary acks show any change.
        """
        has_asked = _agree(self._own, self._own_at_round, JUMP_NS)
        return self._used != self._own and not (has_asked and _agree(self._own, self._used))

    def _is_in_round(self, at: Instant) -> bool:
        return self._round_at is not None and at < self._round_at + ROUND_NS

    def _has_asked(self, holders: Sequence[ReplicaPeers], at: Instant) -> bool:
        return self._is_in_round(at) and self._asked == (holders, self._others(holders))

    def _look(
        self, holders: Sequence[ReplicaPeers], at: Instant, is_surprised: bool
    ) -> tuple[Effect, ...]:
        can_vote = _can_vote(holders)
        if not self._is_in_round(at):
            self._round_at, self._readings, self._asked = None, {}, ((), [])
            self._forget_departed(holders)
            is_unsure = can_vote and (is_surprised or not self.verdict.is_confirmed)
            if is_unsure or self._is_in_holdover():
                self._round_at, self._highest, self._nonce = at, {}, self._nonce + 1
                self._own_at_round = self._own
        self._due = NEVER
        if self._round_at is not None:
            self._due = self._round_at + ROUND_NS
            others = self._others(holders)
            self._asked = (holders, others)
            if silent := [peer for peer in others if peer not in self._readings]:
                self._outbox.emit(ClocksWanted(tuple(silent), self._nonce))
                self._due = min(self._due, at + max(ASK_AGAIN_NS, at - self._round_at))
        self._judge(holders, at)
        if holders and not can_vote:
            self._note(at)
        return self._outbox.take()

    def _forget_departed(self, holders: Sequence[ReplicaPeers]) -> None:
        kept = {*self._others(holders), *self._readings}
        self._highest = {peer: offset for peer, offset in self._highest.items() if peer in kept}

    def _others(self, holders: Sequence[ReplicaPeers]) -> list[bytes]:
        wanted = {peer for each in holders for peer in (*each.voters, *each.learners)}
        return list(filter(self._is_alive, sorted(wanted)))

    # Judging.

    def _judge(self, holders: Sequence[ReplicaPeers], at: Instant) -> None:
        if _agree(self._own, self._used, JUMP_NS):
            self._used = self._own
        if _can_vote(holders):
            verdict = self._judge_by_majority(holders, at)
        else:
            verdict, self._latest = ClocksJudged(is_confirmed=False), None
            self._judge_alone(holders, at)
        if verdict != self.verdict:
            self.verdict = verdict
            self._outbox.emit(verdict)

    def _judge_by_majority(self, holders: Sequence[ReplicaPeers], at: Instant) -> ClocksJudged:
        clocks = self._readings | {self._me: self._own}
        bounds = [found for each in holders if (found := _bounds(each.voters, clocks))]
        wrong = set(self.verdict.wrong)
        if agreed := [earliest for earliest, latest in bounds if _agree(earliest, latest)]:
            self._follow(median_low(agreed))
            self._keep_within(holders, clocks)
            wrong.add(self._me)
        elif bounds:
            earliest, latest = map(median_low, zip(*bounds, strict=True))
            if not self.verdict.is_confirmed:
                self._disputed_at = min(self._disputed_at, at)
                if at < self._disputed_at + DISPUTE_NS:
                    self._due = min(self._due, self._disputed_at + DISPUTE_NS)
                    return ClocksJudged(is_confirmed=False, is_disputed=True)
                self._used, self._latest = earliest, latest
            elif not earliest - TOLERANCE_NS <= self._used <= latest + TOLERANCE_NS:
                self._used = min(max(self._used, earliest), latest)
        elif not self.verdict.is_confirmed:
            return self.verdict
        wrong |= self._readings.keys()
        wrong -= {peer for peer, offset in clocks.items() if _agree(offset, self._used)}
        wrong &= {self._me, *self._others(holders)}
        return ClocksJudged(wrong=tuple(sorted(wrong)))

    def _follow(self, agreed: int) -> None:
        """Leave a date that a majority disagrees with, for this peer's clock if that agrees."""
        self._doubted_until, self._noted, self._latest = 0, None, None
        if not _agree(self._used, agreed):
            self._used = self._own if _agree(self._own, agreed) else agreed

    def _keep_within(self, holders: Sequence[ReplicaPeers], clocks: dict[bytes, int]) -> None:
        """Move the date only as far as the readings prove it wrong, however late they were.

        A clock that agrees can still be so far ahead that it takes every lease for expired. The
        date never passes this peer's own clock here, because that would end its sleeps early.
        Further readings only narrow the bounds, so the date does not move back and forth.
        """
        # Short suspensions count as no jump, but every other clock has gone on during them.
        slept = max(0, self._own - self._own_at_round)
        highest = clocks | {peer: self._highest[peer] + slept for peer in self._readings}
        # A partition that may still answer keeps the date, and one that cannot has no say.
        expected = dict.fromkeys((*clocks, *self._others(holders)), 0)
        holders = [each for each in holders if _bounds(each.voters, expected)]
        unknown = (self._used, self._used)
        earliest = median_low((_bounds(each.voters, clocks) or unknown)[0] for each in holders)
        latest = median_low((_bounds(each.voters, highest) or unknown)[1] for each in holders)
        date = min(max(self._used, min(earliest, self._own)), latest)
        self._used = self._own if _agree(self._own, date, JUMP_NS) else date

    def _judge_alone(self, holders: Sequence[ReplicaPeers], at: Instant) -> None:
        """Follow a jump if the standby confirms it, or once it has lasted.

        A lone peer follows a jump forwards at once, because it may have been asleep. Deletions wait
        after any jump forwards.
        """
        own, is_doubted = self._own, at < self._doubted_until
        certain = self._certain if is_doubted else self._used
        if _agree(own, self._used):
            self._used = own
        elif _agree(own, certain):
            self._used, self._doubted_until = own, 0
        elif (
            any(_agree(own, offset) for offset in self._readings.values())
            or (own > certain and not self._others(holders))
            or at >= self._jumped_at + DOUBT_NS
        ):
            self._used, self._certain = own, min(own, certain)
            self._doubted_until, self._note_at = at + DOUBT_NS, at

    def _note(self, at: Instant) -> None:
        if self._note_at <= at:
            self._note_at = at + DOUBT_NS
            wall, is_doubted = at + min(self._used, self._own), at < self._doubted_until
            certain = min(wall, at + self._certain) if is_doubted else wall
            until = self._doubted_until + self._used if is_doubted else 0
            self._noted = DateNoted(wall, certain, until)
            self._outbox.persist(self._noted)
        self._due = min(self._due, self._note_at)


def _agree(one: int, other: int, within_ns: int = TOLERANCE_NS) -> bool:
    return abs(one - other) <= within_ns


def _is_among(peer: bytes, holders: Sequence[ReplicaPeers]) -> bool:
    return any(peer in each.voters or peer in each.learners for each in holders)


def _can_vote(holders: Sequence[ReplicaPeers]) -> bool:
    return any(len(each.voters) >= OUTVOTING_CLOCKS for each in holders)


def _bounds(voters: Sequence[bytes], clocks: dict[bytes, int]) -> tuple[int, int] | None:
    """Return the latest time that a majority has reached, and the earliest that one has not passed.

    The true time lies between them if only a minority is wrong. None means too few readings.
    """
    heard, majority = sorted(clocks[it] for it in voters if it in clocks), len(voters) // 2 + 1
    if len(voters) < OUTVOTING_CLOCKS or len(heard) < majority:
        return None
    return heard[-majority], heard[majority - 1]
