"""What one peer keeps: the replica, the signed segments behind it, and how far it knows.

    offered --its context is covered--> applied --another supersedes it--> dropped
        '--it is not--> held back --it is, or what it names is given up--> applied

Everything that changes a replica goes through here, from the network, from local
writers and from the disk alike, so that a restart does what the first time did. What an op
waits for is the matter of `causal_delivery`.

Invariants:
    board-live-is-signed: each live op is in a segment that is kept, and each op kept is
        live, held back or set aside.
    board-live-digest: the digest is the sum over the live ops that nothing collects.
"""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush

import msgspec

from protocols.blackboard.log.causal_delivery import Gaps, HeldOp, HeldOps, Omission, Omissions
from protocols.blackboard.log.chains import Chains, ChainState
from protocols.blackboard.log.ops import EncodedOp, Op, decode_op, decode_ops
from protocols.blackboard.log.segments import (
    Segment,
    SegmentPart,
    SignedHeader,
    decode_header,
    op_hash,
    read_part,
)
from protocols.blackboard.log.version_vectors import Chain, prefixes_of, vector_of
from protocols.blackboard.messages import LIVE_DIGEST_BYTES
from protocols.blackboard.parameters import OMISSIONS_LIMIT
from protocols.blackboard.records import (
    ChainKept,
    FloorKept,
    GivenUp,
    HeadSeen,
    OpsDropped,
    SegmentKept,
    SpanPassed,
)
from protocols.blackboard.removed_keys import Removal, RemovedKeys
from protocols.blackboard.values.replica import Replica, give_back_room
from protocols.errors import Malformed

DotKey = tuple[bytes, int, int]
LIVE_MODULUS = 2**128
WRITER_BYTES_LIMIT = 512 * 1024 * 1024
"""Bytes of live ops of one writer; its further ones wait until others are superseded."""
_NONE: tuple[int, DotKey | None] = (0, None)
EXPIRIES_LIMIT = 1024
"""Ends that are told in one step."""
SPARE_EXPIRIES = 64
"""Ends of ops that are gone which are kept in any case."""
SPAN_BITS = 12
"""Ops that end within the same 4,096 ms are summed up together."""

End = tuple[int, str, str, bytes]
"""When, of which key, and in which of its cells."""


class Expiries:
    """When live ops end, the soonest first.

    What reads otherwise because its time has run out counts as changed, so that whoever
    follows a key hears that it is gone, as of a delete. An op that was superseded before its
    end is found to be gone when that comes; where most are, they are all dropped.

    Peers compare what they hold of such ops, too, by sums over those that end in the same few
    seconds: of what ends about now one may have dropped some that another still has.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._ends: list[End] = []
        self._live = 0
        self._sums: dict[int, int] = {}
        """Of the ids of live ops, by the span in which they end."""

    def came(self, op: Op, identity: int) -> None:
        """An op with an end is live."""
        self._live += 1
        self._add(op, identity)
        heappush(self._ends, (op.expires_ms, op.key, op.type, op.field))

    def went(self, op: Op, identity: int) -> None:
        """An op with an end is live no more."""
        self._live -= 1
        self._add(op, -identity)
        if len(self._ends) > 2 * self._live + SPARE_EXPIRIES:
            self._ends = list(dict.fromkeys(end for end in self._ends if self._is_live(*end)))
            heapify(self._ends)

    def _add(self, op: Op, identity: int) -> None:
        span = op.expires_ms >> SPAN_BITS
        total = self._sums.pop(span, 0) + identity
        if total:
            self._sums[span] = total

    def sum_from(self, span: int) -> int:
        """The sum of the ids of live ops that end in a span or later."""
        return sum(total for each, total in self._sums.items() if each >= span)

    def _is_live(self, ends_ms: int, key: str, type_: str, field: bytes) -> bool:
        state = self._replica.state(key)
        stored = state.cells.get((type_, field), ()) if state is not None else ()
        return any(op.expires_ms == ends_ms for op, _ in stored)

    @property
    def next_ms(self) -> int | None:
        """The wall time of the soonest."""
        return self._ends[0][0] if self._ends else None

    def take(self, wall_ms: int) -> list[str]:
        """The keys of which something has ended by now."""
        keys: dict[str, None] = {}
        for _ in range(EXPIRIES_LIMIT):
            if not self._ends or self._ends[0][0] > wall_ms:
                break
            end = heappop(self._ends)
            if self._is_live(*end):
                keys[end[1]] = None
        return list(keys)


class Store:
    """Keeps the replica and the signed segments of its ops in step."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.chains = Chains()
        self.held = HeldOps()
        self.gaps = Gaps(self.chains)
        self._sum = 0
        self._unsummed: dict[bytes, int] = {}
        """Live ops that came, and went, since the last sum."""
        self.floor: dict[Chain, int] = {}
        """The newest of each chain that was collected for good (`garbage_collection`)."""
        self.collectable: dict[bytes, Op] = {}
        """Live ops that are dropped some day without another: tombstones, and those with an end."""
        self._expiries = Expiries(replica)
        self.removed = RemovedKeys()
        self.wall_ms = 0
        """The latest time at which ends were looked for."""
        self.set_aside: dict[bytes, None] = {}
        """Ops that are kept and not live, for a cell has too many of their writer."""
        self.applied = 0
        """How many ops were ever applied in this boot."""
        self.live_ops = 0
        self.bytes_by: dict[bytes, int] = {}
        """Bytes of live ops by writer."""
        self._omissions = Omissions()
        self._superseders: dict[Chain, tuple[int, DotKey | None]] = {}

    # Taking ops.

    def keep(self, segment: Segment, ops: list[EncodedOp], is_own: bool = False) -> None:
        """Keeps ops of a segment that were never kept: applies them, or holds them back.

        Args:
            segment: holds at least these ops; its signature is good.
            ops: decoded and encoded, in their order.
            is_own: this peer wrote them, so that all they name was applied here.
        """
        state = self.chains.make(segment.header.chain)
        state.note_header(segment.header, segment.signed)
        known = state.find(segment)
        if known is None:
            if len(ops) < len(segment.ops):
                wanted = dict.fromkeys(op.sequence for op, _ in ops)
                first = segment.header.first
                for at in list(segment.ops):
                    if at + first not in wanted:
                        segment.drop(at + first)
            if segment.ops:
                state.insert(segment)
        else:
            known.merge(segment, (op.sequence for op, _ in ops))
        header = segment.header
        # What this peer wrote waits for nothing, and is known all at once.
        is_whole = is_own and len(ops) == header.count
        for op, encoded in ops:
            missing = self.gaps.missing(op) if op.context and not is_own else None
            if missing is not None:
                self._hold(op, encoded, missing)
                continue
            self._apply_one(op, encoded)
            if not is_whole:
                self._know(header.chain, state, op.sequence, op.sequence)
        if is_whole:
            self._know(header.chain, state, header.first, header.last)

    def _know(self, chain: Chain, state: ChainState, first: int, last: int) -> None:
        """Marks numbers of a chain as known: applied, or superseded."""
        state.know(first, last)
        self._omissions.came(chain, first, last)
        if self.held:
            self._release(chain, first, last)

    def has_room_for(self, ops: list[EncodedOp]) -> bool:
        """Whether new ops of a writer fit, and those of them that would be held back."""
        writer, first = ops[0][0].writer, ops[0][0].sequence
        size = sum(len(encoded) for _, encoded in ops)
        if self.bytes_by.get(writer, 0) + size > WRITER_BYTES_LIMIT:
            return False
        if self.held.has_room(writer, len(ops), size, len(ops), size):
            return True
        gaps = self.gaps
        waiting = {
            encoded: gaps.is_beyond(*missing)
            for op, encoded in ops
            if op.context and (missing := gaps.missing(op, first)) is not None
        }
        beyond = [encoded for encoded, is_beyond in waiting.items() if is_beyond]
        sizes = sum(map(len, waiting)), sum(map(len, beyond))
        return self.held.has_room(writer, len(waiting), sizes[0], len(beyond), sizes[1])

    def _hold(self, op: Op, encoded: bytes, missing: tuple[Chain, int]) -> None:
        self.held.add(HeldOp(op, encoded, *missing, self.gaps.is_beyond(*missing)))

    def _release(self, chain: Chain, first: int, last: int) -> None:
        """Applies the ops that waited for these numbers alone, then those that waited for them."""
        settled = [(chain, first, last)]
        while settled:
            for held in self.held.release(*settled.pop()):
                op = held.op
                missing = self.gaps.missing(op)
                if missing is not None:
                    self._hold(op, held.encoded, missing)
                    continue
                self._apply_one(op, held.encoded)
                its_chain = op.chain
                self.chains.make(its_chain).know(op.sequence, op.sequence)
                self._omissions.came(its_chain, op.sequence, op.sequence)
                settled.append((its_chain, op.sequence, op.sequence))

    def _apply_one(self, op: Op, encoded: bytes) -> None:
        outcome = self.replica.apply(op, encoded)
        self.applied += 1
        if outcome.is_live:
            self._count(op, encoded, 1)
        else:
            self.chains.drop(op.chain, op.sequence, encoded)
        for gone, gone_encoded in outcome.superseded:
            self._count(gone, gone_encoded, -1)
            self.chains.drop(gone.chain, gone.sequence, gone_encoded)
        for aside, its_encoded in outcome.set_aside:
            # Others need it, to know its number; so it stays in its segment.
            self._count(aside, its_encoded, -1)
            self.set_aside[its_encoded] = None
            self.bytes_by[aside.writer] += len(its_encoded)
        if op.context and self.replica.rights.is_void(op):
            return
        for writer, generation, sequence in op.context:
            chain = (writer, generation)
            if sequence >= self._superseders.get(chain, _NONE)[0]:
                self._superseders[chain] = (sequence, op.dot)
                self._omissions.reached(chain)

    def reapply(self, writer: bytes) -> None:
        """Applies a writer's policies again, since it has more roles: void ones may count now."""
        for key in list(self.replica.policies):
            state = self.replica.state(key)
            found = [each for each in state.live() if each[0].writer == writer] if state else []
            found.sort(key=lambda each: each[0].order)
            for op, encoded in found:
                self.replica.remove(op, encoded)
                self._count(op, encoded, -1)
                self._apply_one(op, encoded)

    def _count(self, op: Op, encoded: bytes, sign: int) -> None:
        self.live_ops += sign
        by = self.bytes_by
        by[op.writer] = by.get(op.writer, 0) + sign * len(encoded)
        if op.is_lasting:
            # What comes and goes between two sums is never hashed.
            if self._unsummed.pop(encoded, 0) != -sign:
                self._unsummed[encoded] = sign
            return
        identity = op_hash(encoded)
        if sign > 0:
            self.collectable[identity] = op
        else:
            del self.collectable[identity]
        if not op.is_tombstone:
            (self._expiries.came if sign > 0 else self._expiries.went)(op, _number(identity))

    def expire(self, wall_ms: int) -> int | None:
        """Counts keys of which something has ended as changed; returns when the next op ends."""
        self.wall_ms = max(wall_ms, self.wall_ms)
        for key in self._expiries.take(wall_ms):
            self.replica.touch(key)
        return self._expiries.next_ms

    @property
    def next_end_ms(self) -> int:
        """The soonest end that readers have not been told of, or 0 if there is none."""
        return self._expiries.next_ms or 0

    @property
    def live(self) -> int:
        """The sum of the ids of the live ops that nothing collects."""
        for encoded, sign in self._unsummed.items():
            self._sum += sign * _number(op_hash(encoded))
        self._unsummed.clear()
        self._sum %= LIVE_MODULUS
        return self._sum

    # Stretches that were left out.

    def leave_out(self, chain: Chain, first: int, last: int, by: DotKey | None) -> None:
        """Waits no longer for ops that a member left out: `by` supersedes them, as it says."""
        if by is not None and len(self._omissions) < OMISSIONS_LIMIT:
            for low, high in self._stop_waiting(chain, first, last):
                self._omissions.add(Omission(chain, low, high, by), self.chains.knows(*by))

    def leave_out_on_trust(self, chain: Chain, first: int, last: int) -> int:
        """Waits no longer for ops that the member left out to which this peer is being reset.

        Returns the number up to which they were signed.
        """
        if self._stop_waiting(chain, first, last):
            self._omissions.trust(chain)
        state = self.chains.get(chain)
        return 0 if state is None else min(last, state.head_last)

    def _stop_waiting(self, chain: Chain, first: int, last: int) -> list[tuple[int, int]]:
        """Waits no longer for these, as far as they were signed; returns what was missing."""
        state = self.chains.get(chain)
        if state is None:
            return []
        last = min(last, state.head_last)
        missing = state.told.missing(first, last)
        if missing:
            if state.told is state.known:
                state.told = state.known.copy()
            state.told.add(first, last)
            self._release(chain, first, last)
        return missing

    def settle_omissions(self) -> list[tuple[Chain, int, int]]:
        """Marks stretches that were left out as known, once what supersedes them is applied here.

        Returns those stretches.
        """
        passed: list[tuple[Chain, int, int]] = []
        while good := self._omissions.take(lambda chain: self.reach(chain)[0]):
            for each in good:
                self.mark_known(each.chain, each.first, each.last)
                passed.append((each.chain, each.first, each.last))
                if each.chain not in self._omissions:
                    state = self.chains.make(each.chain)
                    state.told = state.known
        return passed

    def give_up_overdue(self) -> list[tuple[Chain, int]]:
        """A round of anti-entropy has passed: gives up the numbers that ops waited for too long.

        Returns those numbers.
        """
        lost = self.gaps.lost_to(self.held.overdue(self.gaps.is_beyond))
        self.give_up([(chain, number, number) for chain, number in lost])
        return lost

    @property
    def has_more_to_give_up(self) -> bool:
        """Whether further rounds will give up anything that ops wait for."""
        return self.held.ends(self.gaps.is_beyond)

    def give_up(self, lost: list[tuple[Chain, int, int]]) -> None:
        """Waits no longer for these numbers; where one comes all the same, it is taken."""
        for span in lost:
            self.gaps.give_up(*span)
        for chain, first, last in lost:
            self._release(chain, first, last)

    def mark_known(self, chain: Chain, first: int, last: int) -> None:
        """Marks numbers as known without their ops: these are superseded, or collected."""
        self._know(chain, self.chains.make(chain), first, last)

    def superseder(self, chain: Chain, last: int) -> DotKey | None:
        """The op whose context reaches furthest in a chain, if it reaches `last`."""
        reach, dot = self._superseders.get(chain, _NONE)
        return dot if reach >= last else None

    def reach(self, chain: Chain) -> tuple[int, DotKey | None]:
        """The greatest number of a chain that any context here names, and the op that names it."""
        return self._superseders.get(chain, _NONE)

    def forget_omissions(self) -> None:
        """Counts what was left out as missing again: it is not settled, and is asked for anew."""
        for chain in self._omissions.clear():
            state = self.chains.make(chain)
            state.told = state.known

    # Questions.

    def last_number(self, writer: bytes, generation: int) -> int:
        """The greatest number of a chain that is known or signed."""
        state = self.chains.get((writer, generation))
        if state is None:
            return 0
        return max(state.known.last, state.head_last)

    def live_digest(self) -> bytes:
        """The sum over live ops that peers with equal version vectors compare."""
        return self.live.to_bytes(LIVE_DIGEST_BYTES, "little")

    def ending_digest(self, span: int) -> bytes:
        """The same of the live ops that end in a span (`Expiries`) or later."""
        total = self._expiries.sum_from(span) % LIVE_MODULUS
        return total.to_bytes(LIVE_DIGEST_BYTES, "little")

    def drop(self, ops: tuple[tuple[bytes, int, int, bytes], ...]) -> None:
        """Drops ops that nothing here supersedes: they were collected, or fell to a reset."""
        last_read: dict[str, int] = {}
        for writer, generation, sequence, identity in ops:
            state = self.chains.get((writer, generation))
            if state is None:
                continue
            for segment in list(state.holding(sequence)):
                encoded = segment.ops[sequence - segment.header.first]
                if op_hash(encoded) == identity:
                    op = decode_op(encoded)
                    if self._remove(op, encoded, last_read):
                        self._count(op, encoded, -1)
                    elif encoded in self.set_aside:
                        del self.set_aside[encoded]
                        self.bytes_by[op.writer] -= len(encoded)
                    else:
                        continue  # What it waits for was accounted for, which no disk knows.
                    self.chains.drop((writer, generation), sequence, encoded)

    def _remove(self, op: Op, encoded: bytes, last_read: dict[str, int]) -> bool:
        """Removes a live op. `last_read` has the position of each key's last visible change."""
        replica = self.replica
        if (state := replica.state(op.key)) is not None:
            last_read.setdefault(op.key, state.position)
        if not replica.remove(op, encoded):
            return False
        if not (op.is_tombstone or 0 < op.expires_ms < (self.next_end_ms or self.wall_ms + 1)):
            last_read[op.key] = replica.position
        if state is not None and replica.state(op.key) is None:
            self.removed.add(op.key, Removal(replica.position, last_read[op.key]))
        return True

    def give_back_room(self) -> None:
        """Frees the memory of tables that once had many more entries than now."""
        give_back_room(self.collectable)
        self.replica.give_back_room()

    # Disk.

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """The records from which the same store comes out."""
        if self.floor:
            yield FloorKept(vector_of(self.floor))
        # Before the ops, so that the contexts of all but those held back are known.
        for (writer, generation), state in self.chains.states.items():
            reach, by = self.reach((writer, generation))
            yield ChainKept(
                writer,
                generation,
                state.known.prefix,
                tuple(state.known.beyond),
                state.head,
                reach,
                by,
                self.gaps.given_up((writer, generation)),
            )
        for state in self.chains.states.values():
            for first in sorted(state.segments):
                for segment in state.segments[first]:
                    yield SegmentKept(segment.part())

    def restore(self, record: msgspec.Struct, me: bytes) -> None:
        """Takes back what was on the disk of this peer.

        Raises:
            Malformed: it holds what nobody takes for an op. It counts for nothing, and the
                numbers of a segment as known: no other will ever be signed under them.
        """
        match record:
            case SegmentKept():
                try:
                    segment = read_part(record.part)
                    wanted = self.chains.make(segment.header.chain).unkept(segment)
                    ops = decode_ops(segment, wanted)
                except Malformed:
                    self._mark_part_known(record.part)
                    raise
                self.keep(segment, ops, is_own=segment.header.writer == me)
            case HeadSeen():
                self._saw(record.head)
            case GivenUp():
                chain = (record.writer, record.generation)
                self.give_up([(chain, record.first, record.last)])
            case SpanPassed():
                self.mark_known((record.writer, record.generation), record.first, record.last)
            case ChainKept():
                self._restore_chain(record)
            case FloorKept():
                self.floor = prefixes_of(record.floor)
            case OpsDropped():
                self.drop(record.ops)

    def _mark_part_known(self, part: SegmentPart) -> None:
        try:
            header = decode_header(part.header.body)
        except Malformed:
            return
        self.chains.make(header.chain).note_header(header, part.header)
        for at in part.at or range(header.count):
            if 0 <= at < header.count:
                self.mark_known(header.chain, header.first + at, header.first + at)

    def _saw(self, head: SignedHeader) -> None:
        header = decode_header(head.body)
        self.chains.make(header.chain).note_header(header, head)

    def _restore_chain(self, record: ChainKept) -> None:
        chain = (record.writer, record.generation)
        self.chains.make(chain)
        if record.prefix:
            self.mark_known(chain, 1, record.prefix)
        for first, last in record.beyond:
            self.mark_known(chain, first, last)
        if record.head is not None:
            self._saw(record.head)
        self.give_up([(chain, first, last) for first, last in record.given_up])
        if record.reach > self.reach(chain)[0]:
            self._superseders[chain] = (record.reach, record.by)

    def restored(self) -> None:
        """All records were taken back.

        Where one is missing, this peer lacks what lies below its floor: others have it.
        """
        known = self.chains.prefixes()
        floor = {chain: min(last, known.get(chain, 0)) for chain, last in self.floor.items()}
        self.floor = {chain: last for chain, last in floor.items() if last}

    def check(self) -> None:
        """Asserts the invariants."""
        self.replica.check_order()
        self.chains.check()
        self.gaps.check()
        self.held.check({c: state.told for c, state in self.chains.states.items()})
        kept = sum(len(segment.ops) for segment in self.chains.segments()) - len(self.set_aside)
        assert kept == self.live_ops + len(self.held), "board-live-is-signed"
        total = sum(
            _number(op_hash(encoded)) for op, encoded in self.replica.live() if op.is_lasting
        )
        assert total % LIVE_MODULUS == self.live, "board-live-digest"
        total = sum(
            _number(op_hash(encoded))
            for op, encoded in self.replica.live()
            if op.expires_ms and not op.is_tombstone
        )
        assert total == self._expiries.sum_from(0), "board-live-digest: of those that end"
        live = sum(1 for _ in self.replica.live())
        assert live == self.live_ops, "board-live-is-signed: the count"


def _number(identity: bytes) -> int:
    """An op's hash as the number that is summed up in digests."""
    return int.from_bytes(identity[:16], "little")
