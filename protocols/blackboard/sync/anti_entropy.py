"""Anti-entropy: version vectors are compared, and what one peer lacks is asked for.

Each `sync_interval_ns` a random member is told this peer's vector (ever less often
while nothing differs, and nothing waits for what may be lost). Whoever sees that it lacks
something asks for it, a piece at a time; whoever sees that the other does answers with its
own vector. One peer at a time is asked for long answers, and each piece only after the one
before has come: the window of `mesh.core.bulk` keeps a long answer from delaying anything else.

An answer, a *delta*, describes stretches of chains: of every op in them it holds the op, or
says which live op supersedes it. Memory is that of live data, so for a stretch that is left
out the live op is named that supersedes most of the chain; whoever is told takes the
stretch as known only once that op is applied there, and has seen a context that reaches
as far. What a lie could hide shows when digests are compared (`repair`).

The newest header of a chain comes with it, where no part holds that: nothing is taken as
left out, and no context as one that an honest writer may have, beyond what was signed.
"""

import random
from collections.abc import Callable, Collection, Iterator

import msgspec

from protocols.blackboard.events import BoardSynced
from protocols.blackboard.expiries import SPAN_BITS
from protocols.blackboard.log.chains import ChainState
from protocols.blackboard.log.segments import SegmentPart, SignedHeader
from protocols.blackboard.log.version_vectors import (
    CHAINS_LIMIT,
    Chain,
    IntervalSet,
    Reach,
    lacks,
    reaches_of,
    vector_of,
)
from protocols.blackboard.messages import AskDelta, BoardDigest, Delta, Described, Dot, Omitted
from protocols.blackboard.parameters import (
    DELTA_BYTES,
    DELTA_PARTS_LIMIT,
    MEMBERS_LIMIT,
    OMISSIONS_LIMIT,
    PART_BYTES,
    BoardParameters,
)
from protocols.blackboard.records import GivenUp
from protocols.blackboard.store import Store
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.blackboard.writes.remote_writes import RemoteWrites
from protocols.lags import Lags
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox

JITTER_PERCENT = 20
REPEAT_NS = 400 * MILLISECOND_NS
LEFT_OUT_LIMIT = 65_536
"""Spans that one reset counts as known; where more were left out, another follows."""
HEADS_LIMIT = 64
"""Chains that one question asks for only because something waits for a header of them."""
LEAST_BYTES_PER_SECOND = 256 * 1024
"""A member that sends at least this fast may send a whole blackboard in one session."""
SLOW_PIECE_NS = 60 * SECOND_NS
"""How much longer a session may last if data from its member is moving, but late."""


class Turns:
    """Which member may be asked next, where only one at a time is.

    A liar that keeps this peer waiting must not have the next turn, too, and so keep it from
    ever asking anybody else.
    """

    def __init__(self, pause_ns: int) -> None:
        self._pause_ns = pause_ns
        self._late: dict[bytes, None] = {}
        """Members whose last answer never came, or took too long."""
        self._late_at: Instant = 0
        """When the last of those had their turn."""

    def has(self, peer: bytes, now: Instant) -> bool:
        """Whether a member may be asked: who was late lets others come first."""
        return peer not in self._late or now - self._late_at >= self._pause_ns

    def answered(self, peer: bytes) -> None:
        """A member has answered all that it was asked."""
        self._late.pop(peer, None)

    def kept_waiting(self, peer: bytes, now: Instant) -> None:
        """A member did not answer in time."""
        if len(self._late) >= MEMBERS_LIMIT:
            del self._late[next(iter(self._late))]
        self._late[peer] = None
        self._late_at = now


class Session(msgspec.Struct):
    """One member being asked, piece by piece, for the ops that this peer lacks."""

    peer: bytes
    number: int
    have: dict[Chain, IntervalSet]
    """What is known of the chains that are asked for, or was described already."""
    ends: Instant
    latest: Instant
    """It ends by then, but for the time that it earns: others know something, too."""
    is_first: bool = False
    """Begun when that peer was first met in this boot."""
    left_out: list[tuple[Chain, int, int]] = []
    """What is taken on trust to be superseded, or collected."""
    received: int = 0
    resumes_at: Instant | None = None
    """When a piece is asked for again that the disk had no room for."""
    asked_at: Instant = 0
    repeat_ns: int = REPEAT_NS
    """While a reader waits, a question is repeated after this time, which then doubles."""


class AntiEntropy:
    """Compares version vectors with members, and asks one at a time for what is lacking.

    Attributes:
        is_quiet: the last comparison found nothing.
        members: who is alive.
    """

    def __init__(
        self,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        remote_writes: RemoteWrites,
        clock: SharedClock,
        members: Collection[bytes],
        outbox: Outbox,
        lags: Lags,
        is_neighbour: Callable[[bytes], bool],
    ) -> None:
        self._lags = lags
        self._is_neighbour = is_neighbour
        self._parameters = parameters
        self._rng = rng
        self._store = store
        self._remote_writes = remote_writes
        self._clock = clock
        self._outbox = outbox
        self.members = members
        self.is_quiet = True
        self._next_at: Instant | None = None
        self._pause_ns = parameters.sync_idle_ns
        self._session: Session | None = None
        self._turns = Turns(parameters.want_timeout_ns)
        self._number = rng.getrandbits(32)
        self._unmet: dict[bytes, None] = {}

    # Telling.

    def digest(self, is_reply_wanted: bool, now: Now) -> BoardDigest:
        """This peer's version vector, floor and sums of live ops, as members compare them."""
        store = self._store
        span = max(0, self._clock.shared(now).wall_ns) // MILLISECOND_NS >> SPAN_BITS
        return BoardDigest(
            reaches_of(store.chains.known()),
            vector_of(store.floor),
            store.live_digest(),
            is_reply_wanted,
            now.wall_ns // MILLISECOND_NS,
            span,
            store.ending_digest(span),
        )

    def member_up(self, peer: bytes, now: Now) -> None:
        """Compares with a new member at once."""
        self._unmet[peer] = None
        self._outbox.send(peer, self.digest(is_reply_wanted=True, now=now))
        if self._next_at is None:
            self._schedule(now.monotonic_ns)

    def member_down(self, peer: bytes) -> None:
        """Ends what was asked of a member that is gone."""
        self._unmet.pop(peer, None)
        if self._session is not None and self._session.peer == peer:
            self._session = None
        if not self.members:
            self._next_at = None

    def compare_again(self, peer: bytes, now: Now) -> None:
        """Compares again with a new member that has just stated its frontier."""
        if self._session is None and peer in self._unmet:
            self._outbox.send(peer, self.digest(is_reply_wanted=True, now=now))

    def compare_soon(self, now: Instant) -> None:
        """Something is new: the next member is compared with after the short interval."""
        if self.is_quiet:
            self.is_quiet = False
            soon = now + self._parameters.sync_interval_ns
            if self._next_at is not None and self._next_at > soon:
                self._schedule(now)

    def hurry(self, writer: bytes, now: Now) -> None:
        """A reader waits for a writer's ops: compares now, or repeats an unanswered question."""
        at, session = now.monotonic_ns, self._session
        if session is not None and self.is_asking(at):
            if at >= session.asked_at + session.repeat_ns + self._lags.of(session.peer, at):
                # Under a new number, for a second answer would be taken for the last piece.
                self._number = session.number = self._number + 1
                session.repeat_ns *= 2
                self._ask_next(session, at)
        elif self.members:
            digest = self.digest(is_reply_wanted=True, now=now)
            for peer in dict.fromkeys((writer, self._rng.choice(list(self.members)))):
                if peer in self.members:
                    self._outbox.send(peer, digest)

    def is_asking(self, now: Instant) -> bool:
        """Whether some member is being asked for ops."""
        session = self._session
        return session is not None and (session.ends > now or self._later_end(session, now) > now)

    def _later_end(self, session: Session, now: Instant) -> Instant:
        """When a session ends whose piece may still be on its way over a slow line."""
        due = session.asked_at + self._parameters.want_timeout_ns
        end = min(self._lags.postponed(session.peer, due, now), session.latest + SLOW_PIECE_NS)
        return end if self._lags.of(session.peer, now) else session.ends

    # Being told.

    def take_digest(self, link: bytes, digest: BoardDigest, now: Now, may_ask: bool) -> None:
        """Compares a member's vector: asks for what this peer lacks, tells what the member lacks.

        `may_ask`: whether the member may be asked for ops (`Repair.check_digest`).
        """
        if link not in self.members:
            return
        mine = self._store.chains.known()
        more = [each for each in digest.vector if lacks(mine, each)]
        is_behind = bool(more)
        if is_behind and may_ask:
            self._begin_session(link, mine, more, now.monotonic_ns)
        elif link in self._unmet and not is_behind:
            self._synced(link)
        told = reaches_of(mine)
        theirs = {each.chain: IntervalSet.of(each) for each in digest.vector}
        if digest.is_reply_wanted and any(lacks(theirs, each) for each in told):
            self._outbox.send(link, self.digest(is_reply_wanted=False, now=now))
        if digest.vector != told:
            self.compare_soon(now.monotonic_ns)

    def _begin_session(
        self, link: bytes, mine: dict[Chain, IntervalSet], more: list[Reach], now: Instant
    ) -> None:
        if self.is_asking(now) or not self._turns.has(link, now):
            return
        self._number += 1
        have = {}
        for each in more:
            chain = each.chain
            have[chain] = mine[chain].copy() if chain in mine else IntervalSet()
        # What is held back may wait for a header of a chain of which nothing else is lacking.
        waits = self._store.held.chains
        room = min(len(waits), HEADS_LIMIT, CHAINS_LIMIT - len(have))
        for chain in self._rng.sample(waits, room):
            have.setdefault(chain, mine[chain].copy() if chain in mine else IntervalSet())
        self._session = Session(
            link,
            self._number,
            have,
            now + self._parameters.want_timeout_ns,
            now + self._parameters.session_ns,
            link in self._unmet,
        )
        self._ask_next(self._session, now)

    def _ask_next(self, session: Session, now: Instant) -> None:
        session.asked_at, session.resumes_at = now, None
        have = tuple(
            Reach(*chain, spans.prefix, spans.told) for chain, spans in session.have.items()
        )
        self._outbox.send(session.peer, AskDelta(session.number, have))

    def answer(self, link: bytes, want: AskDelta) -> None:
        """Sends a member a piece of what it lacks."""
        if link in self.members:
            self._outbox.send(link, delta_of(self._store, want.session, want.have))

    def take_delta(self, link: bytes, delta: Delta, now: Now, is_trusted: bool) -> Session | None:
        """Keeps a piece of what was asked for, and asks for the next.

        Returns the session where that was the last piece.

        `is_trusted`: what is left out is superseded although nothing here does it.
        """
        session = self._session
        if session is None or session.peer != link or session.number != delta.session:
            return None
        self._remote_writes.take(link, delta.parts, now.monotonic_ns)
        self._remote_writes.take_heads(link, delta.heads, now.monotonic_ns)
        if self._remote_writes.lacked_room:
            session.resumes_at = now.monotonic_ns + REPEAT_NS
            session.ends = self._end_of(session, now.monotonic_ns)
            return None
        session.received += sum(PART_BYTES + sum(map(len, part.ops)) for part in delta.parts)
        store = self._store
        moved = False
        for each in delta.described:
            chain = each.chain
            have = session.have.get(chain)
            if have is None or not have.missing(each.first, each.last):
                continue
            if have.is_full and not have.adjoins(each.first):
                continue
            moved = True
            have.add(each.first, each.last)
            for gap in each.omitted:
                if is_trusted:
                    last = store.leave_out_on_trust(chain, gap.first, gap.last)
                    if gap.first <= last and len(session.left_out) < LEFT_OUT_LIMIT:
                        session.left_out.append((chain, gap.first, last))
                else:
                    by = gap.by
                    named = None if by is None else (by.writer, by.generation, by.sequence)
                    store.leave_out(chain, gap.first, gap.last, named)
        if delta.is_more and moved:
            session.ends = self._end_of(session, now.monotonic_ns)
            self._ask_next(session, now.monotonic_ns)
            return None
        self._session = None
        self._turns.answered(link)
        if session.is_first and link in self._unmet:
            self._synced(link)
        return session

    def _end_of(self, session: Session, now: Instant) -> Instant:
        """When a session ends unless another piece comes.

        A vector tells only so many gaps, so the next session may have to repeat this one. A member
        that keeps sending therefore earns time, up to what the whole blackboard needs.
        """
        whole = self._store.replica.bytes + PART_BYTES * self._store.live_ops
        earned_ns = min(session.received, whole) * SECOND_NS // LEAST_BYTES_PER_SECOND
        return min(now + self._parameters.want_timeout_ns, session.latest + earned_ns)

    def _synced(self, link: bytes) -> None:
        del self._unmet[link]
        self._outbox.emit(BoardSynced(link, self._store.live_ops))

    # Time.

    def wake(self, now: Now) -> None:
        """Sends a random member this peer's digest, when due."""
        at = now.monotonic_ns
        if self._session is not None and self._session.ends <= at:
            self._session.ends = self._later_end(self._session, at)
        if self._session is not None and self._session.ends <= at:
            self._turns.kept_waiting(self._session.peer, at)
            self._session = None
            self._store.forget_omissions()
        if (session := self._session) and session.resumes_at and session.resumes_at <= at:
            self._ask_next(session, at)
        if self._next_at is None or at < self._next_at:
            return
        for (writer, generation), number in self._store.give_up_overdue():
            self._outbox.persist(GivenUp(writer, generation, number, number))
        if self._session is None:
            # Nobody accounts for these any more: a liar's would be there for ever.
            self._store.forget_omissions()
        if self.members:
            near = list(filter(self._is_neighbour, self.members))
            peer = self._rng.choice(near or list(self.members))
            self._outbox.send(peer, self.digest(is_reply_wanted=True, now=now))
        self.is_quiet = True
        self._schedule(at)

    def _schedule(self, now: Instant) -> None:
        parameters = self._parameters
        # Nobody sees what waits for what is lost until some rounds have passed.
        if self.is_quiet and not self._store.has_more_to_give_up:
            interval = self._pause_ns
            self._pause_ns = min(2 * interval, parameters.sync_rest_ns)
        else:
            interval = parameters.sync_interval_ns
            self._pause_ns = parameters.sync_idle_ns
        spread = interval * JITTER_PERCENT // 100
        self._next_at = now + interval - spread + self._rng.randrange(2 * spread + 1)

    def deadline(self) -> Instant | None:
        """When `wake` is wanted next."""
        dues = [due for due in (self._next_at,) if due is not None]
        if self._session is not None:
            dues += (self._session.ends, self._session.resumes_at or self._session.ends)
        return min(dues, default=None)


def delta_of(store: Store, session: int, have: tuple[Reach, ...]) -> Delta:
    """The answer to `AskDelta`: as much as fits of what the asker lacks of some chains."""
    delta = _DeltaBuilder(store)
    for each in have:
        state = store.chains.get(each.chain)
        if state is None:
            continue
        theirs = IntervalSet.of(each)
        for stretch in state.known.stretches:
            for first, last in theirs.missing(*stretch):
                if delta.is_full:
                    break
                delta.describe(each.chain, state, first, last)
    sent = dict.fromkeys(part.header.body for part in delta.parts)
    heads = tuple(head for head in _heads(store, have) if head.body not in sent)
    return Delta(session, tuple(delta.parts), tuple(delta.described), delta.is_full, heads)


def _heads(store: Store, have: tuple[Reach, ...]) -> Iterator[SignedHeader]:
    """The newest headers of chains of which the asker does not know that much was signed."""
    for each in have:
        state = store.chains.get(each.chain)
        if state is not None and state.head is not None:
            last = each.beyond[-1][1] if each.beyond else each.prefix
            if state.head_last > last:
                yield state.head


class _DeltaBuilder:
    """Collects segments and descriptions for one delta, until it is full."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.parts: list[SegmentPart] = []
        self.described: list[Described] = []
        self._bytes = 0
        self._omitted = 0

    @property
    def is_full(self) -> bool:
        return (
            self._bytes >= DELTA_BYTES
            or len(self.parts) >= DELTA_PARTS_LIMIT
            or self._omitted >= OMISSIONS_LIMIT // 2
        )

    def describe(self, chain: Chain, state: ChainState, first: int, last: int) -> None:
        """Adds the ops of a stretch of a chain, in order, and accounts for those left out."""
        at = first - 1
        omitted: list[Omitted] = []
        for numbers, part, size in self._parts(state, first, last):
            for number in numbers:
                if number > at + 1:
                    self._omit(chain, omitted, at + 1, number - 1)
                at = max(at, number)
            self.parts.append(part)
            self._bytes += size
            if self.is_full:
                self.described.append(Described(*chain, first, at, tuple(omitted)))
                return
        if last > at:
            self._omit(chain, omitted, at + 1, last)
        self.described.append(Described(*chain, first, last, tuple(omitted)))

    def _parts(
        self, state: ChainState, low: int, high: int
    ) -> Iterator[tuple[list[int], SegmentPart, int]]:
        for segment in state.kept.from_number(low, high):
            first = segment.header.first
            numbers = [first + at for at in sorted(segment.ops)]
            wanted = [number for number in numbers if low <= number <= high]
            if wanted:
                size = PART_BYTES + sum(len(segment.ops[each - first]) for each in wanted)
                yield wanted, segment.part(dict.fromkeys(wanted)), size

    def _omit(self, chain: Chain, omitted: list[Omitted], first: int, last: int) -> None:
        """Says which live op supersedes a stretch that is left out."""
        by = self._store.superseder(chain, last)
        omitted.append(Omitted(first, last, None if by is None else Dot(*by)))
        self._omitted += 1


def take_parts(store: Store, wanted: dict[bytes, None]) -> tuple[SegmentPart, ...]:
    """Removes about one delta's worth of ids, and returns those ops as parts of their segments."""
    parts, size = [], 0
    while wanted and size < DELTA_BYTES:
        op_id = next(iter(wanted))
        writer, generation, sequence = store.chains.dot_of(op_id)
        kept = store.chains.make((writer, generation)).kept
        for segment in kept.from_number(sequence, sequence):
            numbers: dict[int, None] = {}
            for at, encoded in segment.ops.items():
                number, size = segment.header.first + at, size + len(encoded)
                if (its_id := kept.id_of(number, segment.hash_at(at))) in wanted:
                    numbers[number] = wanted.pop(its_id)
            if numbers:
                parts.append(segment.part(numbers))
        wanted.pop(op_id, None)
        size += PART_BYTES
    return tuple(parts)
