"""One peer's state: its replica, the signed segments behind it, and the ops that it knows.

    received --its causal context is known--> applied --another op supersedes it--> dropped
        '--it is not--> held back --its context arrives, or is given up--> applied

Every change to the replica goes through this module, whether it comes from the network, from a
local client or from the journal. So a restart reproduces the state that the peer had before.
`causal_delivery` decides what an op has to wait for.

Invariants:
    board-live-is-signed: Every live op is in a stored segment, and every stored op is live, held
        back or set aside.
    board-live-digest: The checksum of live ops is the sum of the hashes of the puts that never
        expire.
    board-chain-rows-current: A chain's row has its state, unless the chain is marked as unsaved.
"""

import itertools
from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from protocols.blackboard.expiries import SPAN_BITS, Expiries, ExpiryState, end_row, number_of, plus
from protocols.blackboard.log.causal_delivery import Gaps, HeldOp, HeldOps, Omission, Omissions
from protocols.blackboard.log.chains import Chains, ChainState
from protocols.blackboard.log.kept_segments import CHAIN_BYTES, DOT_BYTES, drop_ops, read_op
from protocols.blackboard.log.ops import EncodedOp, Op, decode_ops, decode_stored
from protocols.blackboard.log.retirement import Retirement
from protocols.blackboard.log.segments import (
    Segment,
    SegmentPart,
    SignedHeader,
    decode_header,
    op_hash,
    read_part,
)
from protocols.blackboard.log.version_vectors import Chain, covers, prefixes_of, vector_of
from protocols.blackboard.parameters import OMISSIONS_LIMIT, RETIRE_ABOVE
from protocols.blackboard.records import (
    ChainKept,
    FloorKept,
    FloorRaised,
    GivenUp,
    HeadSeen,
    OpsDropped,
    SegmentKept,
    SpanPassed,
)
from protocols.blackboard.removed_keys import Removal, RemovedKeys
from protocols.blackboard.storage.cells import cell_name
from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import CHAINS, ENDS, HELD, LEAVES, SET_ASIDE, TOMBSTONES
from protocols.blackboard.values.key_state import name_for
from protocols.blackboard.values.replica import Replica, Totals, is_coordination
from protocols.errors import Malformed
from protocols.wire import encode

DotKey = tuple[bytes, int, int]
_NONE: tuple[int, DotKey | None] = (0, None)
_decode_chain = msgspec.msgpack.Decoder(tuple[ChainKept, int, int]).decode
"""Decodes a row of `CHAINS`: the chain's record, its `KeptSegments.last` and its floor."""


class Summary(msgspec.Struct, array_like=True):
    """The state that a `Store` keeps in memory, in the form in which it is saved with its rows.

    Attributes:
        chains: The chains in the order of their numbers, each with its `KeptSegments.last`. Once
            chains are retired, this and the floor are empty, and each chain has a row instead.
        masks: See `Policies.masks`.
    """

    chains: list[tuple[ChainKept, int]]
    floor: FloorKept
    totals: Totals
    expiries: ExpiryState
    live: bytes
    live_ops: int
    collectable: int
    set_aside: int
    bytes_by: dict[bytes, int]
    masks: dict[str, list[bytes]]


class Store:
    """Applies ops in causal order, and keeps the replica consistent with their signed segments."""

    def __init__(self, replica: Replica, retire_above: int = RETIRE_ABOVE) -> None:
        self.replica = replica
        self._rows = replica.rows
        self.chains = Chains(replica.rows)
        self.held = HeldOps()
        self.gaps = Gaps(self.chains)
        self._sum = 0
        self._floor: dict[Chain, int] = {}
        self.floor: Mapping[Chain, int] = self._floor
        """The highest sequence number in each chain that garbage collection has removed."""
        self.retirement = Retirement(self.chains, self.floor, retire_above)
        self._has_chain_rows = False
        self.collectable = 0
        """The number of live ops that are tombstones or expire, and so will be collected."""
        self._expiries = Expiries(replica.rows)
        self.removed = RemovedKeys()
        self.wall_ms = 0
        """The latest time at which `expire` has looked for expired ops."""
        self.set_aside = 0
        """The number of ops that are stored but not live, because of `BESIDE_LIMIT`."""
        self.applied = 0
        """The number of ops that have been applied in this boot."""
        self.live_ops = 0
        self.bytes_by: dict[bytes, int] = {}
        """The bytes of each writer's live and set-aside ops."""
        self.advanced: dict[Chain, None] = {}
        """The chains of which more has become known since `VectorTree` looked, the latest last."""
        self._omissions = Omissions()
        self._superseders: dict[Chain, tuple[int, DotKey | None]] = {}

    # Storing ops.

    def keep(self, segment: Segment, ops: list[EncodedOp], is_own: bool = False) -> None:
        """Store new ops of a segment, and apply each one or hold it back for causal delivery.

        Args:
            segment: Contains at least these ops, and has a verified signature.
            ops: The ops in order, each decoded and encoded. None of them is stored yet.
            is_own: Whether this peer wrote them, so that their contexts are already applied here.
        """
        state = self.chains.make(segment.header.chain)
        state.note_header(segment.header, segment.signed)
        first = segment.header.first
        ids = [state.kept.id_of(op.sequence, segment.hash_at(op.sequence - first)) for op, _ in ops]
        if ops:
            cells = [cell_name(name_for(op), op.type, op.field) for op, _ in ops]
            state.kept.keep(segment, dict(zip(ids, cells, strict=True)))
        header = segment.header
        # This peer's own ops never wait, so their whole segment becomes known at once.
        is_whole = is_own and len(ops) == header.count
        dead: list[bytes] = []
        for (op, encoded), op_id in zip(ops, ids, strict=True):
            missing = self.gaps.missing(op) if op.context and not is_own else None
            if missing is not None:
                self._rows.add(HELD + op_id, encoded)
                self._hold(op, encoded, missing)
                continue
            dead += self._apply_one(op, encoded, op_id)
            if not is_whole:
                self._mark_range_known(header.chain, state, op.sequence, op.sequence)
        drop_ops(self._rows, dead)
        if is_whole:
            self._mark_range_known(header.chain, state, header.first, header.last)

    def _mark_range_known(self, chain: Chain, state: ChainState, first: int, last: int) -> None:
        """Mark a range of a chain as known, and release the ops and omissions that awaited it."""
        state.know(first, last)
        self.advanced[chain] = self.advanced.pop(chain, None)
        self._omissions.came(chain, first, last)
        if self.held:
            self._release(chain, first, last)

    def has_room_for(self, ops: list[EncodedOp], writer_bytes: int) -> bool:
        """Return whether a writer's new ops fit `writer_bytes`, and the buffer of held ops."""
        writer, first = ops[0][0].writer, ops[0][0].sequence
        size = sum(len(encoded) for _, encoded in ops)
        if self.bytes_by.get(writer, 0) + size > writer_bytes:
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
        """Apply the held ops that waited only for this range, and then those waiting for them."""
        settled = [(chain, first, last)]
        while settled:
            for held in self.held.release(*settled.pop()):
                op = held.op
                if self._apply_held(op, held.encoded):
                    settled.append((op.chain, op.sequence, op.sequence))

    def _apply_held(self, op: Op, encoded: bytes) -> bool:
        """Apply a held op and return True, or hold it again if it lacks another dependency."""
        if (missing := self.gaps.missing(op)) is not None:
            self._hold(op, encoded, missing)
            return False
        op_id = self.id_of(op, encoded)
        self._rows.delete(HELD + op_id)
        drop_ops(self._rows, self._apply_one(op, encoded, op_id))
        self.chains.make(op.chain).know(op.sequence, op.sequence)
        self.advanced[op.chain] = self.advanced.pop(op.chain, None)
        self._omissions.came(op.chain, op.sequence, op.sequence)
        return True

    def id_of(self, op: Op, encoded: bytes) -> bytes:
        """Return the id under which an op is stored: its chain's number, its own, and its hash."""
        return self.chains.states[op.chain].kept.id_of(op.sequence, op_hash(encoded))

    def _apply_one(self, op: Op, encoded: bytes, op_id: bytes) -> list[bytes]:
        """Apply an op to the replica, and return the ids of the ops to prune from segments."""
        dead = []
        outcome = self.replica.apply(op, encoded)
        self.applied += 1
        if outcome.is_live:
            self._count(op, encoded, op_id, 1)
        else:
            dead.append(op_id)
        for gone, its_encoded in outcome.superseded:
            its_id = self.id_of(gone, its_encoded)
            self._count(gone, its_encoded, its_id, -1)
            dead.append(its_id)
        for aside, its_encoded in outcome.set_aside:
            # Other peers need this op to know its number, so it stays in its segment.
            its_id = self.id_of(aside, its_encoded)
            self._count(aside, its_encoded, its_id, -1)
            self._rows.add(SET_ASIDE + its_id, its_encoded)
            self.set_aside += 1
            self.bytes_by[aside.writer] += len(its_encoded)
        if op.context and self.replica.rights.is_void(op):
            return dead
        for writer, generation, sequence in op.context:
            chain = (writer, generation)
            if sequence >= self._superseders.get(chain, _NONE)[0]:
                self._superseders[chain] = (sequence, op.dot)
                self.chains.unsaved[chain] = None
                self._omissions.reached(chain)
        return dead

    def reapply(self, writer: bytes) -> None:
        """Apply a writer's ops on policies again after it gained a role, as void ones may count."""
        for key in list(self.replica.policies):
            state = self.replica.state(key)
            found = [each for each in state.live() if each[0].writer == writer] if state else []
            found.sort(key=lambda each: each[0].order)
            for op, encoded in found:
                op_id = self.id_of(op, encoded)
                self.replica.remove(op, encoded)
                self._count(op, encoded, op_id, -1)
                drop_ops(self._rows, self._apply_one(op, encoded, op_id))

    def _count(self, op: Op, encoded: bytes, op_id: bytes, sign: int) -> None:
        self.live_ops += sign
        by = self.bytes_by
        by[op.writer] = by.get(op.writer, 0) + sign * len(encoded)
        number = number_of(op_id[DOT_BYTES:])
        if op.is_lasting:
            self._sum += sign * number
            return
        self.collectable += sign
        if not op.is_tombstone:
            self.replica.count_expiring(op, end_row(op, op_id), sign * len(encoded))
        if op.is_tombstone and sign > 0:
            self._rows.add(TOMBSTONES + op_id, _encode_for_collection(op))
        elif op.is_tombstone:
            self._rows.delete(TOMBSTONES + op_id)
        elif sign > 0:
            self._expiries.came(op, op_id, number, _encode_for_collection(op))
        else:
            self._expiries.went(op, op_id, number)

    def expire(self, wall_ms: int) -> int | None:
        """Report the keys of newly expired ops as changed, and return the next expiry time."""
        self.wall_ms = max(wall_ms, self.wall_ms)
        for key in self._expiries.take(wall_ms):
            self.replica.touch(key)
        return self._expiries.state.next_ms

    @property
    def next_end_ms(self) -> int:
        """The time of the earliest expiry that readers have not been told of, or 0 if none."""
        return self._expiries.state.next_ms or 0

    # Omitted ranges.

    def leave_out(self, chain: Chain, first: int, last: int, by: DotKey | None) -> None:
        """Stop waiting for a range of ops that a member omitted as superseded by the op `by`.

        The range becomes known only when `settle_omissions` confirms the claim. Without `by`, or if
        too many omissions are pending, the claim is ignored.
        """
        if by is not None and len(self._omissions) < OMISSIONS_LIMIT:
            for low, high in self._stop_waiting(chain, first, last):
                self._omissions.add(Omission(chain, low, high, by), self.chains.knows(*by))

    def leave_out_on_trust(self, chain: Chain, first: int, last: int) -> int:
        """During a reset, stop waiting for a range that the trusted member omitted, without proof.

        Return `last`, or the highest sequence number that the writer is known to have signed if
        that is lower.
        """
        if self._stop_waiting(chain, first, last):
            self._omissions.trust(chain)
        state = self.chains.get(chain)
        return 0 if state is None else min(last, state.head_last)

    def _stop_waiting(self, chain: Chain, first: int, last: int) -> list[tuple[int, int]]:
        """Stop waiting for the signed ops of a range, and return the parts that were missing."""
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
        """Mark as known the omitted ranges that an applied op now supersedes, and return them."""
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
        """Count a round of anti-entropy, and give up on the ops that were awaited for too long.

        Return the chain and the sequence number of each.
        """
        lost = self.gaps.lost_to(self.held.overdue(self.gaps.is_beyond))
        self.give_up([(chain, number, number) for chain, number in lost])
        return lost

    @property
    def has_more_to_give_up(self) -> bool:
        """Whether a held op waits for a signed op, which later rounds may give up on."""
        return self.held.ends(self.gaps.is_beyond)

    def give_up(self, lost: list[tuple[Chain, int, int]]) -> None:
        """Stop waiting for these ranges, and apply the held ops that waited only for them.

        If an op of such a range arrives after all, it is still accepted.
        """
        for span in lost:
            self.gaps.give_up(*span)
            self.chains.unsaved[span[0]] = None
        for chain, first, last in lost:
            self._release(chain, first, last)

    def mark_known(self, chain: Chain, first: int, last: int) -> None:
        """Mark a range of a chain as known without its ops, which are superseded or collected."""
        self._mark_range_known(chain, self.chains.make(chain), first, last)

    def superseder(self, chain: Chain, last: int) -> DotKey | None:
        """Return the dot of an applied op whose context covers a chain up to `last`, or None."""
        reach, dot = self._superseders.get(chain, _NONE)
        return dot if reach >= last else None

    def reach(self, chain: Chain) -> tuple[int, DotKey | None]:
        """Return the highest number of a chain in any applied op's context, and that op's dot."""
        return self._superseders.get(chain, _NONE)

    def forget_omissions(self) -> None:
        """Treat all unconfirmed omissions as missing again, so that they are requested anew."""
        for chain in self._omissions.clear():
            state = self.chains.make(chain)
            state.told = state.known

    # The floor.

    def raise_floor(self, collected: Mapping[Chain, int]) -> FloorKept | FloorRaised:
        """Raise the floor to at least these numbers, and return the record to journal."""
        self._raise_floor(collected)
        if self.retirement.is_in_use:
            return FloorRaised(vector_of({it: self._floor.get(it, 0) for it in collected}))
        return FloorKept(vector_of(self._floor))

    def _raise_floor(self, collected: Mapping[Chain, int]) -> None:
        for chain, last in collected.items():
            if last > self._floor.get(chain, 0):
                self._floor[chain] = last
                self.chains.changed[chain] = self.chains.unsaved[chain] = None

    def _set_floor(self, floor: dict[Chain, int]) -> None:
        for chain in self._floor | floor:
            if self._floor.get(chain) != floor.get(chain):
                self.chains.changed[chain] = self.chains.unsaved[chain] = None
        self._floor.clear()
        self._floor |= floor

    # Questions.

    def last_number(self, writer: bytes, generation: int) -> int:
        """Return the highest sequence number of a chain that is known here, or known as signed."""
        state = self.chains.get((writer, generation))
        if state is None:
            return 0
        return max(state.known.last, state.head_last)

    def live_digest(self) -> bytes:
        """Return the checksum of the live puts that never expire.

        Peers with equal version vectors compare it, to detect forks and withheld ops.
        """
        return plus(b"", self._sum)

    def ending_digest(self, span: int) -> bytes:
        """Return the checksum of the live puts that expire in `span` or later (`expiries`)."""
        return self._expiries.sum_from(span)

    def live_ids(self, after: bytes) -> Iterator[bytes]:
        """Yield the ids of all live ops that sort after the id `after`, in order."""
        rows = self._rows
        tables = [HELD] * bool(self.held) + [SET_ASIDE] * bool(self.set_aside)
        for key, _ in rows.under(LEAVES, LEAVES + after + b"\0"):
            if not (tables and any(rows.get(table + key[1:]) for table in tables)):
                yield key[1:]

    def drop(self, ops: tuple[tuple[bytes, int, int, bytes], ...]) -> None:
        """Remove ops for garbage collection or a reset, although no op here supersedes them.

        Each is given as (writer, generation, sequence number, hash). Held ops are skipped.
        """
        last_read: dict[str, int] = {}
        for writer, generation, sequence, identity in ops:
            state = self.chains.get((writer, generation))
            if state is None:
                continue
            op_id = state.kept.id_of(sequence, identity)
            if (encoded := read_op(self._rows, op_id)) is None:
                continue
            op = decode_stored(encoded)
            if self._remove(op, encoded, last_read):
                self._count(op, encoded, op_id, -1)
            elif self._rows.pop(SET_ASIDE + op_id):
                self.set_aside -= 1
                self.bytes_by[op.writer] -= len(encoded)
            else:
                continue  # It is held on a replay, as the omission that released it is not stored.
            drop_ops(self._rows, [op_id])

    def _remove(self, op: Op, encoded: bytes, last_read: dict[str, int]) -> bool:
        """Remove an op if it is live, and return whether it was.

        `last_read` tracks the position of each key's last visible change, for `RemovedKeys`.
        """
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

    # Disk.

    def summary(self, masks: dict[str, list[bytes]]) -> Summary:
        """Return the in-memory state that `load` needs. Encode it before the store next changes.

        It may change rows, which must be written with the summary.
        """
        states, chains, floor = self.chains.states, [], FloorKept(())
        self._has_chain_rows |= self.retirement.is_in_use
        if self._has_chain_rows:
            for chain in filter(states.__contains__, self.chains.unsaved):
                self._rows.put(*self._chain_row(chain))
            self.chains.unsaved.clear()
        else:
            chains = [(self._chain_record(it), state.kept.last) for it, state in states.items()]
            floor = FloorKept(vector_of(self.floor))
        return Summary(
            chains, floor, self.replica.totals, self._expiries.state, self.live_digest(),
            self.live_ops, self.collectable, self.set_aside, self.bytes_by, masks,
        )  # fmt: skip

    def _chain_row(self, chain: Chain) -> tuple[bytes, bytes]:
        kept = self.chains.states[chain].kept
        row = (self._chain_record(chain), kept.last, self.floor.get(chain, 0))
        return CHAINS + kept.id_of(0)[:CHAIN_BYTES], encode(row)

    def load(self, summary: Summary) -> None:
        """Resume from stored rows and their summary. The writers' roles must already be loaded."""
        chains, floor = list(summary.chains), prefixes_of(summary.floor.floor)
        for _, row in () if chains else self._rows.under(CHAINS):
            record, last, collected = _decode_chain(row)
            chains.append((record, last))
            if collected:
                floor[record.writer, record.generation] = collected
        for record, last in chains:
            self.chains.make((record.writer, record.generation)).kept.last = last
            self._restore_chain(record)
        self._set_floor(floor)
        if len(chains) > len(summary.chains):
            self._has_chain_rows = True
            self.chains.unsaved.clear()
        self.replica.load(summary.totals)
        self._expiries.state, self._sum = summary.expiries, number_of(summary.live)
        self.live_ops, self.collectable = summary.live_ops, summary.collectable
        self.set_aside, self.bytes_by = summary.set_aside, summary.bytes_by
        for _, encoded in list(self._rows.under(HELD)):
            op = decode_stored(encoded)
            if self._apply_held(op, encoded):
                self._release(op.chain, op.sequence, op.sequence)

    def records(self, rows: Rows) -> Iterator[msgspec.Struct]:
        """Return journal records that rebuild the store's current state. Segments are read lazily.

        Args:
            rows: The replica's rows, or a copy if those may change during the iteration.
        """
        floor = [FloorKept(vector_of(self.floor))] if self.floor else []
        segments = (SegmentKept(segment.part()) for segment in self.chains.segments(rows))
        # Chains come first, so that on a replay only the ops that are held now are held again.
        return itertools.chain(floor, list(map(self._chain_record, self.chains.states)), segments)

    def _chain_record(self, chain: Chain) -> ChainKept:
        state = self.chains.states[chain]
        return ChainKept(
            *chain, state.known.prefix, tuple(state.known.beyond), state.head, *self.reach(chain),
            self.gaps.given_up(chain),
        )  # fmt: skip

    def is_past(self, record: msgspec.Struct) -> bool:
        """Return whether a record is outdated, so that replaying it could revive dropped ops."""
        if isinstance(record, SegmentKept):
            header = decode_header(record.part.header.body)
            places = record.part.at or range(header.count)
            return all(self.chains.knows(*header.chain, header.first + at) for at in places)
        return isinstance(record, FloorKept) and covers(self.floor, prefixes_of(record.floor))

    def restore(self, record: msgspec.Struct, me: bytes) -> None:
        """Replay one journal record. `me` is this peer's id, which identifies its own segments.

        Raises:
            Malformed: The record contains an invalid op, and is skipped. Its segment's sequence
                numbers are still marked as known, because no other op will be signed under them.
        """
        match record:
            case SegmentKept():
                try:
                    segment = read_part(record.part)
                    wanted = self.chains.make(segment.header.chain).kept.unkept(segment)
                    ops = decode_ops(segment, wanted)
                except Malformed:
                    self._mark_part_known(record.part)
                    raise
                self.keep(segment, ops, is_own=segment.header.writer == me)
            case HeadSeen():
                self._note_head(record.head)
            case GivenUp():
                chain = (record.writer, record.generation)
                self.give_up([(chain, record.first, record.last)])
            case SpanPassed():
                self.mark_known((record.writer, record.generation), record.first, record.last)
            case ChainKept():
                self._restore_chain(record)
            case FloorKept():
                self._set_floor(prefixes_of(record.floor))
            case FloorRaised():
                self._raise_floor(prefixes_of(record.floor))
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

    def _note_head(self, head: SignedHeader) -> None:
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
            self._note_head(record.head)
        self.give_up([(chain, first, last) for first, last in record.given_up])
        if record.reach > self.reach(chain)[0]:
            self._superseders[chain] = (record.reach, record.by)

    def restored(self) -> None:
        """Finish a replay by lowering the floor to the prefixes that this peer really knows.

        If a record was lost, this peer lacks ops below its floor, and must fetch them from members.
        """
        known = self.chains.prefixes()
        floor = {chain: min(last, known.get(chain, 0)) for chain, last in self.floor.items()}
        self._set_floor({chain: last for chain, last in floor.items() if last})

    def check(self) -> None:
        """Assert the invariants listed in the module docstring."""
        self.replica.check_order()
        self.chains.check()
        self.retirement.check()
        for chain in self.chains.states.keys() - self.chains.unsaved.keys():
            key, row = self._chain_row(chain)
            assert self._rows.get(key) == row, "board-chain-rows-current"
        self.gaps.check()
        self.held.check({c: state.told for c, state in self.chains.states.items()})
        live = {self.id_of(op, encoded): op for op, encoded in self.replica.live()}
        kept, held, aside, tombstones, ends = (
            len(list(self._rows.under(table)))
            for table in (LEAVES, HELD, SET_ASIDE, TOMBSTONES, ENDS)
        )
        assert sorted(live) == list(self.live_ids(b"")), "board-live-is-signed"
        assert kept == len(live) + held + aside, "board-live-is-signed"
        counted = (self.live_ops, len(self.held), self.set_aside, self.collectable)
        assert counted == (len(live), held, aside, tombstones + ends), "board-live-is-signed: count"
        puts = [(op, number_of(at[DOT_BYTES:])) for at, op in live.items() if not op.is_tombstone]
        total = sum(number for op, number in puts if op.is_lasting)
        assert plus(b"", total) == self.live_digest(), "board-live-digest"
        for span in (0, self._expiries.state.span + 1):
            total = sum(number for op, number in puts if op.expires_ms >= max(1, span << SPAN_BITS))
            assert plus(b"", total) == self.ending_digest(span), "board-live-digest: those that end"


def _encode_for_collection(op: Op) -> bytes:
    """Encode an op for garbage collection, without its value unless it is coordination.

    Garbage collection reads only the values of sums and receipts.
    """
    return encode(op if is_coordination(op) else replace(op, value=b"", embedding=b""))
