"""Remote writes: this peer verifies the segments that members send, and stores the new ops.

An op is stored only if its writer has signed it, whichever member relays it. A writer that is known
to have forked can add nothing more, because its own link is refused. Its ops are still accepted
from other members, which stored them before they knew of the fork, so that both branches reach
every replica.

The two conflicting headers are the evidence of a fork, and all members store them.

In a mesh that forwards, ops are passed on only once they have been verified and stored, so a member
that sends a wrong signature is at fault whoever the writer is. The signature checks for a link are
counted for each writer separately, so that a flood through an honest member does not use up its
share for the others. A push whose writer is unknown is *parked* until the credential has come.
"""

from collections import deque
from collections.abc import Callable, Collection
from typing import NamedTuple

import msgspec

from protocols.blackboard.events import TOO_MANY_CHAINS, WRITER_OVER_QUOTA, WriterForked
from protocols.blackboard.log.chains import ChainState, is_linked, read_fork
from protocols.blackboard.log.ops import EncodedOp, decode_ops
from protocols.blackboard.log.segments import (
    Header,
    Segment,
    SegmentPart,
    SignedHeader,
    decode_header,
    is_signed,
    read_part,
)
from protocols.blackboard.messages import WRITERS_PER_MESSAGE_LIMIT, AskWriters, ForkShown, Stored
from protocols.blackboard.parameters import (
    FORKS_LIMIT,
    PART_BYTES,
    SIGNATURES_PER_SECOND,
)
from protocols.blackboard.records import ForkKept, HeadSeen, SegmentKept
from protocols.blackboard.storage.rows import FEW_ROWS
from protocols.blackboard.store import Store
from protocols.blackboard.writes.quota import Quota
from protocols.blackboard.writes.refused_writes import RefusedWrites
from protocols.blackboard.writes.writers import Writers
from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.machine import SECOND_NS, Instant
from protocols.outbox import Outbox

PARKED_BYTES = 1024 * 1024
"""The most bytes of parked segments. Anti-entropy brings those that have to make room."""
ANY_WRITER = b""


class _Parked(NamedTuple):
    link: bytes
    writer: bytes
    part: SegmentPart
    size: int


class RemoteWrites:
    """Verifies the segments, headers and evidence of forks from members, and stores what is new.

    Attributes:
        forks: The evidence against each writer that has forked.
        new_forks: The evidence that the neighbours have not been shown yet.
        lacked_room: Whether the last `take` refused ops because the disk is full or has a backlog.
        lacked_writers: Whether that `take`, or `take_heads` since, met a writer without credential.
        news: The stored segments that are still to be forwarded, by the member that sent them.
    """

    def __init__(
        self, keyring: Keyring, store: Store, quota: Quota, writers: Writers, outbox: Outbox
    ) -> None:
        self._keyring = keyring
        self._store = store
        self._quota = quota
        self.lacked_room = self.lacked_writers = False
        self.refused = RefusedWrites(store, outbox)
        self._writers = writers
        self._outbox = outbox
        self.forks: dict[bytes, ForkShown] = {}
        self.new_forks: list[ForkShown] = []
        self.news: dict[bytes, list[SegmentPart]] = {}
        self._parked: deque[_Parked] = deque()
        self._parked_bytes = 0
        self._checks: dict[tuple[bytes, bytes], int] = {}
        """The signature checks in the second `_second`, by link and writer."""
        self._second = 0

    def take(
        self,
        link: bytes,
        parts: tuple[SegmentPart, ...],
        now: Instant,
        is_reconciled: bool = False,
        is_trusted: bool = False,
        is_news: bool = False,
    ) -> list[Header]:
        """Verify segments from a member, and store their new ops.

        Args:
            link: The member that sent the segments, which need not be their writer.
            parts: The unverified segments.
            now: The time, for the rate limit on signature checks.
            is_reconciled: Set reconciliation found these ops live at the member and not here. So an
                op above the floor is accepted even if its number is known, because a mistake or a
                lie must have made it known. Below the floor, its successor may have been collected.
            is_trusted: Accept the ops whatever is known of their numbers, after a reset (`repair`).
            is_news: Other members may still lack these ops, so add the new ones to `news`.

        Returns:
            The headers of the parts of which this peer now lacks no op.
        """
        self.lacked_room = self.lacked_writers = False
        kept: list[Header] = []
        unknown: dict[bytes, None] = {}
        for part in parts:
            try:
                segment = read_part(part)
            except Malformed as error:
                self._outbox.blame(link, f"a malformed segment: {error}")
                break
            header = segment.header
            if header.writer != self._keyring.peer and header.writer not in self._writers.known:
                # A writer's own link vouches for it, but others will ask for its credential.
                unknown[header.writer] = None
            if not self._is_known(link, header.writer):
                self.lacked_writers = True
                if is_news:
                    self._park(link, header.writer, part)
                continue
            if not (is_reconciled or is_trusted) and self._is_repeated(segment):
                kept.append(header)
                continue
            is_plain = not (is_reconciled or is_trusted or header.writer in self.forks)
            if not self._within_budget(link, header.writer if is_plain else ANY_WRITER, now):
                continue
            if not is_signed(self._keyring, header, segment.signed):
                self._checks[link, ANY_WRITER] = self._checks.get((link, ANY_WRITER), 0) + is_plain
                self._outbox.blame(link, "a segment with a wrong signature")
                break
            if self._keep(link, segment, is_reconciled, is_trusted, is_news):
                kept.append(header)
        if unknown:
            self._outbox.send(link, AskWriters(tuple(unknown)[:WRITERS_PER_MESSAGE_LIMIT]))
        return kept

    def _park(self, link: bytes, writer: bytes, part: SegmentPart) -> None:
        size = PART_BYTES + len(part.hashes) + sum(map(len, part.ops))
        if size <= PARKED_BYTES:
            copied = msgspec.structs.replace(part, ops=tuple(op.copy() for op in part.ops))
            self._parked.append(_Parked(link, writer, copied, size))
            self._parked_bytes += size
        while self._parked_bytes > PARKED_BYTES:
            self._parked_bytes -= self._parked.popleft().size

    def take_parked(self, writers: Collection[bytes], now: Instant) -> None:
        """Verify and store the parked segments of these writers, whose credentials have come."""
        for each in self._unpark(lambda it: it.writer in writers):
            self.take(each.link, (each.part,), now, is_news=True)

    def _unpark(self, is_due: Callable[[_Parked], bool]) -> list[_Parked]:
        due = list(filter(is_due, self._parked))
        if due:
            self._parked = deque(each for each in self._parked if not is_due(each))
            self._parked_bytes -= sum(each.size for each in due)
        return due

    def take_heads(self, link: bytes, heads: tuple[SignedHeader, ...], now: Instant) -> None:
        """Verify and store the newest headers of chains, which show how far writers have signed.

        This peer believes an omission or a causal context only up to a chain's newest header.
        """
        chains, asked = self._store.chains, set[bytes]()
        for signed in heads:
            try:
                header = decode_header(signed.body)
            except Malformed as error:
                self._outbox.blame(link, f"a malformed header: {error}")
                return
            state = chains.get(header.chain)
            if state is None:
                if not chains.has_room_for(header.writer):
                    continue
            elif header.last <= state.head_last:
                continue
            if not self._is_known(link, header.writer):
                self.lacked_writers = True
                if header.writer not in asked:
                    asked.add(header.writer)
                    self._outbox.send(link, AskWriters((header.writer,)))
                continue
            if not self._within_budget(link, ANY_WRITER, now):
                return
            if not is_signed(self._keyring, header, signed) or not is_linked(header):
                self._outbox.blame(link, "a header with a wrong signature")
                return
            self._look_for_fork(state, header, signed)
            chains.make(header.chain).note_header(header, signed)
            self._outbox.persist(HeadSeen(signed))

    def acknowledge(self, link: bytes, kept: list[Header]) -> None:
        """Send `Stored` to a member for each of these stored segments that it wrote itself."""
        for header in kept:
            if header.writer == link:
                self._outbox.send(link, Stored(header.generation, header.last))

    def show_forks(self, peer: bytes) -> None:
        """Send a new neighbour the evidence of all forks."""
        for shown in self.forks.values():
            self._outbox.send(peer, shown)

    def take_fork(self, link: bytes, shown: ForkShown) -> None:
        """Verify and record evidence of a fork, and blame its sender if it proves nothing."""
        try:
            one, other = read_fork(shown.one, shown.other)
        except Malformed as error:
            self._outbox.blame(link, f"false evidence: {error}")
            return
        if one.writer in self.forks:
            return
        if not (
            is_signed(self._keyring, one, shown.one)
            and is_signed(self._keyring, other, shown.other)
        ):
            self._outbox.blame(link, "false evidence: a signature is wrong")
            return
        self._record_fork(one, shown)

    def restore_fork(self, record: ForkKept) -> None:
        """Load evidence of a fork from the journal. It was verified before it was written."""
        one, _ = read_fork(record.one, record.other)
        self.forks[one.writer] = ForkShown(record.one, record.other)

    def _is_repeated(self, segment: Segment) -> bool:
        """Return whether a segment is a known duplicate, whose signature need not be checked."""
        header = segment.header
        state = self._store.chains.states.get(header.chain)
        if state is None or header.writer in self.forks:
            return False
        if header.last > state.known.prefix and (
            header.last > state.head_last or _wanted(state, segment, None)
        ):
            return False
        return state.find_fork(header, segment.signed) is None

    def _is_known(self, link: bytes, writer: bytes) -> bool:
        return writer in (link, self._keyring.peer) or writer in self._writers.known

    def forget_link(self, link: bytes) -> None:
        """Drop the parked segments and the count of signature checks of a peer that is gone."""
        self._unpark(lambda it: it.link == link)
        self._checks = {key: n for key, n in self._checks.items() if link not in key}

    def _within_budget(self, link: bytes, writer: bytes, now: Instant) -> bool:
        """Count a signature check, unless a link has used up its share for the writer, or for all.

        Checks that no honest forwarder causes are counted under `ANY_WRITER`.
        """
        checks = self._checks
        if self._second != now // SECOND_NS:
            self._second = now // SECOND_NS
            checks.clear()
        used = max(checks.get((link, writer), 0), checks.get((link, ANY_WRITER), 0))
        if used < SIGNATURES_PER_SECOND:
            checks[link, writer] = checks.get((link, writer), 0) + 1
        return used < SIGNATURES_PER_SECOND

    def _keep(
        self, link: bytes, segment: Segment, is_reconciled: bool, is_trusted: bool, is_news: bool
    ) -> bool:
        """Store the new ops of a verified segment, and return whether this peer now lacks none."""
        header = segment.header
        if not is_linked(header):
            self._outbox.blame(
                header.writer, "signed a segment with an invalid link to the previous one"
            )
            return False
        state = self._store.chains.get(header.chain)
        if state is None and not self._store.chains.has_room_for(header.writer):
            self.refused.note(header.chain, [header.first, header.last], TOO_MANY_CHAINS)
            return False
        self._look_for_fork(state, header, segment.signed)
        is_forked = header.writer in self.forks
        if is_forked and link == header.writer:
            return False
        anew_from = None
        if is_forked or is_trusted:
            anew_from = 1
        elif is_reconciled:
            anew_from = self._store.floor.get(header.chain, 0) + 1
        wanted = _wanted(state, segment, anew_from)
        if not wanted:
            return True
        ops = self._decode(segment, wanted)
        if ops is None:
            return False
        if not self._store.has_room_for(ops, self._quota.writer_bytes):
            size = self._store.bytes_by.get(header.writer, 0) + sum(len(it) for _, it in ops)
            if size > self._quota.writer_bytes:
                self.refused.note(header.chain, wanted, WRITER_OVER_QUOTA)
            return False
        if reason := self._quota.reason_against_remote(ops):
            self.refused.note(header.chain, wanted, reason)
            self.lacked_room = True
            return False
        part = segment.part(dict.fromkeys(wanted))
        with self._store.replica.rows:
            if len(ops) > FEW_ROWS:
                self._store.replica.read_ahead(op.key for op, _ in ops)
            self._store.keep(segment, ops)
        self._outbox.persist(SegmentKept(part))
        if is_news and not is_forked:
            self.news.setdefault(link, []).append(part)
        return True

    def _look_for_fork(
        self, state: ChainState | None, header: Header, signed: SignedHeader
    ) -> None:
        """Record a fork if a verified header conflicts with a stored header of its chain."""
        if state is not None and header.writer != self._keyring.peer:
            other = state.find_fork(header, signed)
            if other is not None:
                self._record_fork(header, ForkShown(signed, other))

    def _decode(self, segment: Segment, wanted: list[int]) -> list[EncodedOp] | None:
        header = segment.header
        try:
            return decode_ops(segment, wanted)
        except Malformed as error:
            self._outbox.blame(header.writer, f"signed an invalid blackboard operation: {error}")
            return None

    def _record_fork(self, header: Header, shown: ForkShown) -> None:
        writer = header.writer
        if writer in self.forks or len(self.forks) >= FORKS_LIMIT or writer == self._keyring.peer:
            return
        self.forks[writer] = shown
        self.new_forks.append(shown)
        self._outbox.persist(ForkKept(shown.one, shown.other))
        evidence = (*_evidence(shown.one), *_evidence(shown.other))
        self._outbox.blame(writer, "forked: two segments under one number", *evidence)
        self._outbox.emit(WriterForked(writer, header.generation, header.first))


def _evidence(signed: SignedHeader) -> tuple[bytes, bytes]:
    return signed.body, signed.signature


def _wanted(state: ChainState | None, segment: Segment, anew_from: int | None) -> list[int]:
    """Return the sequence numbers of a segment's ops that this peer lacks.

    From the number `anew_from` on, an op that is not stored is wanted even if its number is known.
    """
    if state is None:
        return [segment.header.first + at for at in sorted(segment.ops)]
    return [
        each
        for each in state.kept.unkept(segment)
        if each not in state.known or (anew_from is not None and each >= anew_from)
    ]
