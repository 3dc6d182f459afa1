"""Anti-entropy: peers compare version vectors, and each pulls the ops that it lacks.

Every `sync_interval_ns`, a peer sends its *digest*, which contains its version vector, to a random
member. The interval grows while nothing differs and no held op waits for one that may be lost. A
peer that finds that it lacks ops asks for them, and one that finds that the sender lacks ops
replies with its own digest. In a mesh that forwards, `short_digests` does the comparing instead.

A peer pulls from one member at a time, in a *session*, and asks for each piece only after the
previous one has arrived. The window of `mesh.core.bulk` keeps a long transfer from delaying other
messages. A *partial* session pulls what `short_digests` has found missing. It repairs the tree of
pushes, so it takes over from any session that has lately brought nothing.

Each piece is a *delta*, which describes ranges of chains. For every op in those ranges, it either
contains the op or *omits* it as superseded. Replicas keep only live ops, so for an omitted range
the delta names the op whose causal context reaches furthest in that chain. The receiver counts the
range as known only once it has applied that op, and has seen a context that covers the range. Any
op that a lie could still hide shows up when the peers compare their live ops (`repair`).

A delta also carries each chain's newest header, unless one of its parts has it. The receiver
believes omissions and causal contexts only up to the sequence number that the writer has signed.
"""

import random
from collections.abc import Callable, Collection, Iterator

import msgspec

from protocols.blackboard.events import BoardSynced
from protocols.blackboard.expiries import SPAN_BITS
from protocols.blackboard.log.chains import ChainState
from protocols.blackboard.log.segments import SegmentPart, SignedHeader
from protocols.blackboard.log.version_vectors import (
    Chain,
    IntervalSet,
    Reach,
    lacks,
    reaches_of,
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
from protocols.blackboard.writes.writers import Writers
from protocols.lags import Lags
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.neighbours import Overlay, stretched
from protocols.outbox import Outbox

JITTER_PERCENT = 20
REPEAT_NS = 400 * MILLISECOND_NS
LEFT_OUT_LIMIT = 131_072
"""The most omitted ranges that one reset marks as known. If there are more, another follows."""
HEADS_LIMIT = 64
"""The most chains that a session requests only because held ops wait for their headers."""
PAGE_CHAINS = 2048
"""A session asks for at most so many chains in a second, whose headers this peer can verify."""
LEAST_BYTES_PER_SECOND = 256 * 1024
"""A member that sends at least this fast may send a whole blackboard in one session."""
SLOW_PIECE_NS = 60 * SECOND_NS
"""How much longer a session may last while its member's data is arriving, but slowly."""
TAKEOVER_NS = 250 * MILLISECOND_NS
"""The least time without new ops after which a partial session may take over from another."""


def jittered(interval_ns: int, rng: random.Random) -> int:
    """Return an interval that is up to `JITTER_PERCENT` shorter or longer."""
    spread = interval_ns * JITTER_PERCENT // 100
    return interval_ns - spread + rng.randrange(2 * spread + 1)


class Turns:
    """Decides which member may be asked next, where a peer asks only one member at a time.

    A member that has let a request time out must wait for its next turn. Otherwise a dishonest one
    could stall this peer again and again, and keep it from asking any other member.
    """

    def __init__(self, pause_ns: int) -> None:
        self._pause_ns = pause_ns
        self._late: dict[bytes, None] = {}
        """The members whose last request timed out."""
        self._late_at: Instant = 0
        """When the latest of those timeouts happened."""

    def has(self, peer: bytes, now: Instant) -> bool:
        """Return whether a member may be asked now. After a timeout, it must wait for a while."""
        return peer not in self._late or now - self._late_at >= self._pause_ns

    def answered(self, peer: bytes) -> None:
        """Record that a member has answered in full, which lifts any penalty for a timeout."""
        self._late.pop(peer, None)

    def kept_waiting(self, peer: bytes, now: Instant) -> None:
        """Record that a request to a member has timed out, so that others are asked first."""
        if len(self._late) >= MEMBERS_LIMIT:
            del self._late[next(iter(self._late))]
        self._late[peer] = None
        self._late_at = now


class Session(msgspec.Struct):
    """One transfer, in which this peer pulls its missing ops from a member, piece by piece."""

    peer: bytes
    number: int
    have: dict[Chain, IntervalSet]
    """For each requested chain, the numbers that this peer knows or a delta has described."""
    ends: Instant
    """When the session times out, unless another piece arrives."""
    latest: Instant
    """When the session must end so that other members get a turn, plus any time it earns."""
    is_first: bool = False
    """Whether this is the first synchronisation with the member since it came up."""
    is_partial: bool = False
    """Whether it follows the comparison of only some chains, so that it cannot serve a reset."""
    useful_at: Instant = 0
    """When it began, or last brought a new op."""
    left_out: list[tuple[Chain, int, int]] = []
    """During a reset, the omitted ranges that are trusted to be superseded or collected."""
    later: list[Chain] = []
    """The chains to request after those in `have`."""
    writers: int = -1
    """How many writers had credentials here when a piece last lacked one."""
    received: int = 0
    resumes_at: Instant | None = None
    """When to request the next chains, or again a piece that could not be stored yet."""
    asked_at: Instant = 0
    repeat_ns: int = REPEAT_NS
    """While a reader waits, a request is repeated after this time, which then doubles."""


class AntiEntropy:
    """Exchanges version vectors with members, and pulls missing ops from one member at a time.

    Attributes:
        is_quiet: Whether no write or difference has been seen since the last round.
        members: The live members.
    """

    def __init__(
        self,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        remote_writes: RemoteWrites,
        writers: Writers,
        clock: SharedClock,
        members: Collection[bytes],
        outbox: Outbox,
        lags: Lags,
        is_direct: Callable[[bytes], bool],
        overlay: Overlay,
    ) -> None:
        self._lags = lags
        self._is_direct = is_direct
        self._overlay = overlay
        self._parameters = parameters
        self._rng = rng
        self._store = store
        self._remote_writes = remote_writes
        self._writers = writers
        self._clock = clock
        self._outbox = outbox
        self.members = members
        self.is_quiet = True
        self._next_at: Instant | None = None
        self._pause_ns = parameters.sync_idle_ns
        self._session: Session | None = None
        self._turns = Turns(parameters.want_timeout_ns)
        self._number = rng.getrandbits(32)
        self._unsynced: dict[bytes, None] = {}

    # Sending digests.

    def digest(self, is_reply_wanted: bool, now: Now) -> BoardDigest:
        """Return this peer's digest: its version vector, floor, checksums of live ops and time."""
        store, span = self._store, self.span_at(now)
        vector, floor, retired = store.retirement.listing()
        return BoardDigest(
            vector,
            floor,
            store.live_digest(),
            is_reply_wanted,
            now.wall_ns // MILLISECOND_NS,
            span,
            store.ending_digest(span),
            self._writers.checksum(each.writer for each in vector),
            retired,
        )

    def span_at(self, now: Now) -> int:
        """Return the first span of expiries that a digest covers (`expiries`)."""
        return max(0, self._clock.shared(now).wall_ns) // MILLISECOND_NS >> SPAN_BITS

    def neighbours_changed(self, added: tuple[bytes, ...], now: Now) -> None:
        """Send new neighbours this peer's digest and ask for theirs, unless the mesh forwards."""
        if added and not self._overlay.forwards:
            digest = self.digest(is_reply_wanted=True, now=now)
            for peer in added:
                self._unsynced[peer] = None
                self._outbox.send(peer, digest)
        if self._next_at is None and self.members:
            self._schedule(now.monotonic_ns)

    def member_down(self, peer: bytes) -> None:
        """Abandon any session with a member that is gone."""
        self._unsynced.pop(peer, None)
        if self._session is not None and self._session.peer == peer:
            self._session = None
        if not self.members:
            self._next_at = None

    def compare_soon(self, now: Instant) -> None:
        """Bring the next round of anti-entropy forward, because a write or difference was seen."""
        if self.is_quiet:
            self.is_quiet = False
            soon = now + self._parameters.sync_interval_ns
            if self._next_at is not None and self._next_at > soon:
                self._schedule(now)

    def hurry(self, holder: bytes, now: Now) -> None:
        """Fetch ops that `holder` has without waiting for the next round, as a reader needs them.

        This sends a digest to the holder and to a random neighbour. During a session, it instead
        repeats the pending request if that is overdue.
        """
        at, session = now.monotonic_ns, self._session
        if session is not None and self.is_asking(at):
            if at >= session.asked_at + session.repeat_ns + self._lags.of(session.peer, at):
                # Use a new number, or a second answer would be mistaken for the last piece.
                self._number = session.number = self._number + 1
                session.repeat_ns *= 2
                self._ask_next(session, at)
        elif neighbours := self._overlay.neighbours():
            digest = self.digest(is_reply_wanted=True, now=now)
            for peer in dict.fromkeys((holder, self._rng.choice(neighbours))):
                if peer in self.members:
                    self._outbox.send(peer, digest)

    def is_asking(self, now: Instant) -> bool:
        """Return whether a session is under way, in which this peer pulls ops from a member."""
        session = self._session
        return session is not None and (
            session.ends > now or self._extended_deadline(session, now) > now
        )

    def _extended_deadline(self, session: Session, now: Instant) -> Instant:
        """Return a session's deadline, extended if its piece may be in transit on a slow line."""
        due = session.asked_at + self._parameters.want_timeout_ns
        end = min(self._lags.postponed(session.peer, due, now), session.latest + SLOW_PIECE_NS)
        return end if self._lags.of(session.peer, now) else session.ends

    # Receiving digests and deltas.

    def take_digest(self, link: bytes, digest: BoardDigest, now: Now, may_ask: bool) -> None:
        """Compare a member's version vector with this peer's, and pull the ops that are missing.

        If the member lacks ops and wants a reply, send it this peer's digest. `may_ask` says
        whether this peer may pull from the member (`Repair.check_digest`).
        """
        if link not in self.members:
            return
        mine = self._store.chains.known()
        more = [each for each in digest.vector if lacks(mine, each)]
        is_behind = bool(more)
        if is_behind and may_ask:
            self._begin_session(link, more, now.monotonic_ns, is_partial=False)
        elif link in self._unsynced and not is_behind:
            self._synced(link)
        retirement = self._store.retirement
        told = reaches_of(retirement.listed(mine))
        has_retired = retirement.has_retired(digest.retired)
        theirs = {each.chain: IntervalSet.of(each) for each in digest.vector}
        if digest.is_reply_wanted and (not has_retired or any(lacks(theirs, it) for it in told)):
            self._outbox.send(link, self.digest(is_reply_wanted=False, now=now))
        if digest.vector != told or not has_retired:
            self.compare_soon(now.monotonic_ns)
        elif digest.roles == self._writers.checksum(writers := [each.writer for each in told]):
            self._writers.roles_agree(link)
        else:
            self._writers.roles_differ(link, writers, now.monotonic_ns)

    def pull(self, link: bytes, more: list[Reach], now: Instant) -> bool:
        """Begin a partial session for these entries of a member's vector, and return whether so."""
        before = self._session
        if before and before.peer != link and self.is_overdue(now) and self._turns.has(link, now):
            self._abandon(before, now)
        self._begin_session(link, more, now, is_partial=True)
        return self._session is not before

    def is_overdue(self, now: Instant) -> bool:
        """Return whether the session has brought nothing for so long that it can be replaced.

        A member that was replaced waits for its turn, so the last of many slow ones may finish.
        """
        session = self._session
        if session is None or session.resumes_at is not None:
            return False
        # If this peer's own line is slow, another member would only send the same ops again.
        lag_ns = max(self._lags.of(it, now) for it in (session.peer, *self._overlay.neighbours()))
        return now - session.useful_at >= self.takeover_ns + lag_ns

    @property
    def takeover_ns(self) -> int:
        """`TAKEOVER_NS`, or longer while this peer seems slow."""
        return stretched(TAKEOVER_NS, self._overlay)

    @property
    def source(self) -> bytes:
        """The member from which this peer is pulling ops, or nothing."""
        return b"" if self._session is None else self._session.peer

    def _abandon(self, session: Session, now: Instant) -> None:
        self._turns.kept_waiting(session.peer, now)
        self._session = None
        self._store.forget_omissions()

    def _begin_session(
        self, link: bytes, more: list[Reach], now: Instant, is_partial: bool
    ) -> None:
        if self.is_asking(now) or not self._turns.has(link, now):
            return
        self._number += 1
        # A held op may wait only for the header of a chain, so ask for such chains too.
        chains, waits = list(dict.fromkeys(each.chain for each in more)), self._store.held.chains
        if len(chains) > PAGE_CHAINS:
            chains.sort(key=lambda chain: chain[1])  # Ops mostly depend on earlier generations.
        awaited = self._rng.sample(waits, min(len(waits), HEADS_LIMIT))
        self._session = Session(
            link,
            self._number,
            self._known_of([*chains[:PAGE_CHAINS], *awaited]),
            now + self._parameters.want_timeout_ns,
            now + self._parameters.session_ns,
            is_first=link in self._unsynced and not is_partial,
            is_partial=is_partial,
            useful_at=now,
            later=chains[PAGE_CHAINS:],
        )
        self._ask_next(self._session, now)

    def _known_of(self, chains: list[Chain]) -> dict[Chain, IntervalSet]:
        known = self._store.chains.known()
        return {chain: known[chain].copy() if chain in known else IntervalSet() for chain in chains}

    def _turn_page(self, session: Session, now: Instant) -> None:
        """Go on to the next chains after a pause. A reset needs all of them in one session."""
        session.have = self._known_of(session.later[:PAGE_CHAINS])
        del session.later[:PAGE_CHAINS]
        self._number = session.number = self._number + 1
        session.latest += 2 * SECOND_NS
        session.resumes_at, session.ends = now + SECOND_NS, self._session_deadline(session, now)

    def _ask_next(self, session: Session, now: Instant) -> None:
        session.asked_at, session.resumes_at = now, None
        have = tuple(
            Reach(*chain, spans.prefix, spans.told) for chain, spans in session.have.items()
        )
        self._outbox.send(session.peer, AskDelta(session.number, have))

    def answer(self, link: bytes, want: AskDelta) -> None:
        """Answer `AskDelta` with the next piece of the ops that the member lacks."""
        if link in self.members:
            self._outbox.send(link, delta_of(self._store, want.session, want.have))

    def take_delta(self, link: bytes, delta: Delta, now: Now, is_trusted: bool) -> Session | None:
        """Store the ops of a delta, record its omissions, and request the next piece.

        If `is_trusted`, as during a reset, omitted ops count as superseded without proof.

        Returns:
            The session if this delta has completed it, and otherwise None.
        """
        session = self._session
        if session is None or session.peer != link or session.number != delta.session:
            if not self._turns.has(link, now.monotonic_ns):  # It was slow, but its ops are signed.
                self._remote_writes.take(link, delta.parts, now.monotonic_ns)
            return None
        is_trusted = is_trusted and not session.is_partial
        # The peers behind this one in the tree lack these ops too, unless it is just far behind.
        is_news = session.is_partial and not (session.received or delta.is_more)
        before = self._store.applied + len(self._store.held)
        self._remote_writes.take(link, delta.parts, now.monotonic_ns, is_news=is_news)
        if self._store.applied + len(self._store.held) > before:
            session.useful_at = now.monotonic_ns
        self._remote_writes.take_heads(link, delta.heads, now.monotonic_ns)
        if self._remote_writes.lacked_room or (is_trusted and self._awaits_writers(session)):
            session.resumes_at = now.monotonic_ns + REPEAT_NS
            session.ends = self._session_deadline(session, now.monotonic_ns)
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
            session.ends = self._session_deadline(session, now.monotonic_ns)
            self._ask_next(session, now.monotonic_ns)
            return None
        if session.later:
            self._turn_page(session, now.monotonic_ns)
            return None
        self._session = None
        self._turns.answered(link)
        if session.is_first and link in self._unsynced:
            self._synced(link)
        return session

    def _awaits_writers(self, session: Session) -> bool:
        """Return whether the last piece lacked credentials, and asking for those still helps.

        A reset that went on without them would need another, with new statements of f + 1 members.
        """
        if not self._remote_writes.lacked_writers:
            return False
        before, session.writers = session.writers, len(self._writers.known)
        return session.writers != before

    def _session_deadline(self, session: Session, now: Instant) -> Instant:
        """Return when a session will time out unless another piece arrives.

        A version vector lists only a limited number of gaps, so the next session may have to repeat
        this one. A member that keeps sending therefore earns time, up to what the whole blackboard
        needs.
        """
        whole = self._store.replica.bytes + PART_BYTES * self._store.live_ops
        earned_ns = min(session.received, whole) * SECOND_NS // LEAST_BYTES_PER_SECOND
        return min(now + self._parameters.want_timeout_ns, session.latest + earned_ns)

    def _synced(self, link: bytes) -> None:
        del self._unsynced[link]
        self._outbox.emit(BoardSynced(link, self._store.live_ops))

    # Time.

    def wake(self, now: Now) -> None:
        """Time out a stalled session, and when a round is due, send a random member the digest."""
        at = now.monotonic_ns
        if self._session is not None and self._session.ends <= at:
            self._session.ends = self._extended_deadline(self._session, at)
        if self._session is not None and self._session.ends <= at:
            self._abandon(self._session, at)
        if (session := self._session) and session.resumes_at and session.resumes_at <= at:
            self._ask_next(session, at)
        if self._next_at is None or at < self._next_at:
            return
        for (writer, generation), number in self._store.give_up_overdue():
            self._outbox.persist(GivenUp(writer, generation, number, number))
        if self._session is None:
            # No session will confirm these omissions, and false ones would stay for ever.
            self._store.forget_omissions()
        if not self._overlay.forwards and (neighbours := self._overlay.neighbours()):
            peer = self._rng.choice(list(filter(self._is_direct, neighbours)) or neighbours)
            self._outbox.send(peer, self.digest(is_reply_wanted=True, now=now))
        self.is_quiet = True
        self._schedule(at)

    def _schedule(self, now: Instant) -> None:
        parameters = self._parameters
        # An op that waits for a lost one is invisible for some rounds, so keep those short.
        if self.is_quiet and not self._store.has_more_to_give_up:
            interval = self._pause_ns
            self._pause_ns = min(2 * interval, parameters.sync_rest_ns)
        else:
            interval = parameters.sync_interval_ns
            self._pause_ns = parameters.sync_idle_ns
        self._next_at = now + jittered(interval, self._rng)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if nothing is pending."""
        dues = [due for due in (self._next_at,) if due is not None]
        if self._session is not None:
            dues += (self._session.ends, self._session.resumes_at or self._session.ends)
        return min(dues, default=None)


def delta_of(store: Store, session: int, have: tuple[Reach, ...]) -> Delta:
    """Build the answer to `AskDelta`: as many ops as fit of those that `have` lacks."""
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
    """Yield the newest header of each requested chain, if it reaches beyond what `have` lists."""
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
        """Add the stored ops of a range of a chain, in order, and list the others as omitted."""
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
        """List a range as omitted, with the op that supersedes it if there is one."""
        by = self._store.superseder(chain, last)
        omitted.append(Omitted(first, last, None if by is None else Dot(*by)))
        self._omitted += 1


def take_parts(store: Store, wanted: dict[bytes, None]) -> tuple[SegmentPart, ...]:
    """Remove about one delta's worth of op ids from `wanted`, and return those ops as parts."""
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
