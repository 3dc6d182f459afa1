"""Local writes: this peer numbers, signs and journals them, and pushes them to all members.

    starting --it has never written, or its disk proves current--> writing
        '--a member has seen more, or a write cannot wait for one--> writing, in a new generation

A peer that starts from an old copy of its disk would reuse the sequence numbers that it used after
the copy was made, and the members would treat that as a fork. So after a restart, it asks a few
members which of its ops they have seen (`restart_check`), and refuses writes as `Starting` for up
to two seconds. If it cannot be sure that its disk is current, it begins a new *generation* of
sequence numbers, which is always safe. It also does so if its store was lost, and on Linux if its
host has rebooted or its folder is a copy.

The first write of a generation begins a chain. It is refused if the members might have no room for
that chain (`chains`).

Ops are pushed before they are synced to disk. After a power cut, a lost op may survive where no
member can report it, such as in a backup. That is why a generation also ends when the disk's epoch
changes.

Requests with `may_share` gather in an `open_segment`. That is due at once, so it holds what arrives
within one turn of the driver's loop. Any input that could change the replica closes it first.

Invariants:
    board-number-once: A peer signs only one op for each of its sequence numbers.
    board-written-when-stored: A write is reported as replicated only after another peer has
        confirmed that it has the write.
"""

import random
from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from mesh.definitions.quantities import size_text
from protocols.blackboard import records
from protocols.blackboard.commands import Edit, Once, WriteBoard
from protocols.blackboard.events import BoardWritten, GenerationBegun
from protocols.blackboard.keys import full_key
from protocols.blackboard.log.ops import EncodedOp, Op
from protocols.blackboard.log.segments import (
    NO_HEADER,
    SEGMENT_BYTES_LIMIT,
    Header,
    SegmentPart,
    header_hash,
    write_segment,
)
from protocols.blackboard.messages import Own
from protocols.blackboard.parameters import WRITES_WAITING_LIMIT, BoardParameters
from protocols.blackboard.store import Store
from protocols.blackboard.values.policies import Policies
from protocols.blackboard.values.receipts import ADDING, REMEMBERED_MS, digest_of, is_receipt
from protocols.blackboard.values.resets import SUMS
from protocols.blackboard.values.turns import has_mark, has_turn, mark_of, number_in
from protocols.blackboard.values.write_backs import UNCLAIMED, YIELDED
from protocols.blackboard.writes.edits import OpBuilder, make_ops
from protocols.blackboard.writes.open_segment import OpenSegment, Share
from protocols.blackboard.writes.pushes import Pushes
from protocols.blackboard.writes.quota import Quota
from protocols.blackboard.writes.restart_check import RestartCheck
from protocols.blackboard.writes.update_ops import update_ops
from protocols.board_view import SeenVersion
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.outbox import Outbox

GENERATION_RANDOM_BITS = 16
EDITS_LIMIT = 4096
CORRECTIONS_LIMIT = 128
"""The most corrections that are written in one step."""
TOMBSTONES_LIMIT = 256
"""How many of a key's tombstones are searched for an earlier try of a delete."""


class UnreplicatedSegment(NamedTuple):
    """The requests that wait for another peer to confirm that it has stored their segment."""

    began: Instant
    shares: list[Share]


class LocalWrites:
    """This peer as a writer, which numbers, signs, journals and pushes its clients' writes.

    Attributes:
        generation: The generation in which this peer writes, or 0 if it has never written.
        open: The requests that wait to be signed together, or None if there are none.
    """

    def __init__(
        self,
        keyring: Keyring,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        quota: Quota,
        policies: Policies,
        members: Collection[bytes],
        outbox: Outbox,
        disk_epoch: int,
        must_yield: Callable[[tuple[Edit, ...], SeenVersion, int], bool],
        pushes: Pushes,
        restart: RestartCheck,
    ) -> None:
        self._restart = restart
        self._pushes = pushes
        self._must_yield = must_yield
        self._disk_epoch = disk_epoch
        self._keyring = keyring
        self._parameters = parameters
        self._rng = rng
        self._store = store
        self._quota = quota
        self._policies = policies
        self._outbox = outbox
        self.generation = 0
        self._members = members
        self._previous = NO_HEADER
        self._next = 1
        self.open: OpenSegment | None = None
        self._waiting: dict[tuple[int, int], UnreplicatedSegment] = {}
        """The unreplicated segments by generation and last sequence number, oldest first."""
        self._unanswered = 0  # The requests in those, and in the open segment.
        self._members_respond = True  # False from a write's timeout until a member responds.

    # Starting.

    def resume(self, kept: records.GenerationKept, others: list[bytes], now: Now) -> None:
        """Resume writing after a restart, in the journalled generation if that proves safe.

        The disk may be an old copy. So unless this peer remembers no `others`, it refuses writes
        until enough members have said which of its ops they have seen.
        """
        self._resume_numbering(kept.generation)
        is_sole_writer = isinstance(kept, records.GenerationInEpoch) and not others
        may_go_on = not kept.generation or (
            kept == self.record()
            and (is_sole_writer or self._restart.begin(kept.generation, others, now.monotonic_ns))
        )
        if not may_go_on:
            self.begin_generation(0, now)

    def record(self) -> records.GenerationKept:
        """Return the journal record of the current generation, for `resume` after a restart."""
        if self._disk_epoch:
            return records.GenerationInEpoch(self.generation, self._disk_epoch)
        return records.GenerationKept(self.generation)

    def _resume_numbering(self, generation: int) -> None:
        self.generation = generation
        state = self._store.chains.get((self._keyring.peer, generation))
        self._previous, self._next = NO_HEADER, 1
        if state is not None and state.head is not None and state.head_header is not None:
            self._previous = header_hash(state.head)
            self._next = state.head_header.last + 1

    def member_up(self, peer: bytes) -> None:
        """Note a new member, which a starting peer may have to ask for its own ops."""
        self._members_respond = True
        self._restart.member_up(peer)

    def neighbours_changed(self, added: Collection[bytes]) -> None:
        """Ask new neighbours while this peer is starting, and later journal them as recipients."""
        self._restart.neighbours_added(added)
        if self.generation:
            self._restart.note_recipients()

    def member_down(self, peer: bytes) -> None:
        """Complete all waiting writes as not replicated, if no live member is left."""
        if not self._members:
            for generation, last in list(self._waiting):
                self._complete(generation, last, is_replicated=False)

    def take_own(self, link: bytes, own: Own, now: Now) -> None:
        """Handle a member's answer to `AskOwn`, which names the last op it has seen of this peer.

        If this peer's disk lacks that op, begin a new generation. Otherwise resume writing once all
        the awaited peers have answered.
        """
        if own.generation != self.generation or self.generation == 0:
            return
        if own.last >= self._next:
            self.begin_generation(own.last, now)
        else:
            self._restart.answered(link)

    def begin_generation(self, after: int, now: Now) -> None:
        """Switch to a new generation, whose sequence numbers no peer can have seen.

        `after` is the highest sequence number of the previous generation that a member reported.
        """
        self._switch_to(self._new_generation(now), after)

    def _new_generation(self, now: Now) -> int:
        bits = GENERATION_RANDOM_BITS
        fresh = (now.wall_ns // MILLISECOND_NS << bits) + self._rng.getrandbits(bits)
        return max(fresh, self.generation + 1)

    def _switch_to(self, generation: int, after: int) -> None:
        if self.generation:
            self._outbox.emit(GenerationBegun(generation, after))
        self._resume_numbering(generation)
        # A crash between the records must not leave the old generation with fewer recipients.
        self._outbox.persist(self.record())
        self._restart.end()

    def avoid_used_numbers(self, now: Now) -> None:
        """Begin a new generation if members have sent ops of this peer that its disk had lost."""
        state = self._store.chains.get((self._keyring.peer, self.generation))
        if state is not None and state.head_header is not None:
            last = state.head_header.last
            if last >= self._next:
                self.begin_generation(last, now)

    # Writing.

    def must_close_for(self, command: WriteBoard, now: Now) -> bool:
        """Return whether the open segment has to be closed before `write` gets this request."""
        wall_ms = now.wall_ns // MILLISECOND_NS
        return self.open is not None and self.open.affects(command, self._policies, wall_ms)

    def write(self, command: WriteBoard, now: Now) -> None:
        """Turn a client's request into ops, and add them to the open segment.

        That is closed at once, unless the request may share it. `BoardWritten` follows when a
        member has stored the segment, or the wait for that has ended.

        Raises:
            Refused: The write is not possible, and nothing has changed.
        """
        assert not (self.open and self.must_close_for(command, now)), "board-shared-is-independent"
        if (ready_at := self._restart.ends) is not None:
            raise Refused(
                "Starting",
                "this peer has just started, and is still asking other peers for its own earlier "
                "writes: try again shortly",
                retry_after_ns=max(1, ready_at - now.monotonic_ns),
            )
        if not 0 < len(command.edits) <= EDITS_LIMIT and command.update is None:
            raise Refused("TooLarge", f"one request must make 1 to {EDITS_LIMIT} changes")
        if self._unanswered >= WRITES_WAITING_LIMIT:
            raise Refused(
                "OverFull",
                f"{WRITES_WAITING_LIMIT} writes are already waiting to be replicated to another "
                "peer: try again shortly",
                retry_after_ns=100 * MILLISECOND_NS,
            )
        store, me = self._store, self._keyring.peer
        wall_ms = now.wall_ns // MILLISECOND_NS
        if command.update is not None:
            self._write_update(command, wall_ms, now)
            return
        once, replaces, turn = command.once, command.replaces, command.turn
        if once is not None:
            if (receipt := self._earlier_try(command, once, wall_ms)) is not None:
                self._confirm_again(command, receipt, now)
                return
            if wall_ms >= once.begun_ms + REMEMBERED_MS and command.adds:
                raise Refused(
                    "OutcomeUnknown",
                    "this write began more than a day ago, so the blackboard no longer knows "
                    "whether it was applied then: read the value before you repeat it",
                )
        if (deleted := self._earlier_delete(command, wall_ms)) is not None:
            self._confirm_again(command, deleted, now)
            return
        if replaces is not None and self._must_yield(command.edits, replaces, wall_ms):
            if (marked := self._earlier_write_back(command, replaces.key, wall_ms)) is not None:
                self._confirm_again(command, marked, now)
                return
            raise Refused(YIELDED, f"somebody else has changed {replaces.key} since it was read")
        self._require_chain()
        generation, first = self._next_dot(now)
        mark = mark_of(command.step, is_own=True) if command.step else None
        later: list[Op] = []
        ops = make_ops(
            store.replica, command.edits, me, generation, first, wall_ms, self._policies, once,
            cause=command.cause, turn=turn, later=later, replaces=replaces, mark=mark,
            attempt=command.attempt, is_replaced=command.is_replaced,
        )  # fmt: skip
        overtaken_by = max(number_in(op, turn.source) for op in later) if later and turn else 0
        if not ops:
            self._confirm_again(command, later[0], now, overtaken_by)
            return
        self._admit(ops)
        if command.lacks_claim and replaces and self._replaces_version(command, replaces.key, ops):
            raise Refused(UNCLAIMED, f"this version of {replaces.key} has to be claimed first")
        if self.open is not None and not self.open.has_room_for(ops):
            self.close(now)
        segment = self.open = self.open or OpenSegment(generation, now.monotonic_ns)
        segment.add(command, ops, overtaken_by)
        self._unanswered += 1
        if not (
            command.may_share
            and segment.may_stay_open(ops)
            and self._quota.admits_any(segment.size + SEGMENT_BYTES_LIMIT)
        ):
            self.close(now)

    def _write_update(self, command: WriteBoard, wall_ms: int, now: Now) -> None:
        """Stage, publish or discard an update, in a segment of its own."""
        self._require_chain()
        generation, first = self._next_dot(now)
        dot = self._keyring.peer, generation, first
        ops, staged = update_ops(self._store.replica, command, dot, wall_ms, self._policies)
        if staged:
            self._admit(staged)
        self._admit(ops)
        self.open = OpenSegment(generation, now.monotonic_ns)
        self.open.add(command, ops, 0)
        self._unanswered += 1
        self.close(now)

    def close(self, now: Now) -> None:
        """Sign, journal, apply and push the open segment, if there is one."""
        if (segment := self.open) is not None:
            self.open = None
            header, part = self._sign(segment.generation, segment.ops, sync=segment.must_sync)
            self._replicate(segment.shares, header, part, now)

    def _replaces_version(self, command: WriteBoard, key: str, ops: list[EncodedOp]) -> bool:
        """Return whether a request's ops put or delete `key` in a way that makes a new version.

        A write-back of an equal value keeps the existing timestamp, and so makes none.
        """
        actions = {edit.action for edit in command.edits if full_key(edit.key) == key}
        own = [op for op, _ in ops if op.key == key and op.type not in SUMS]
        return not actions.isdisjoint(("put", "delete")) and not all(
            any(
                (it.stamp, it.value) == (op.stamp, op.value)
                for it, _ in self._store.replica.beside(op)
            )
            for op in own
        )

    def rehearse(self, command: WriteBoard, wall_ms: int) -> None:
        """Check a request's edits without applying them, and raise `Refused` if they would fail."""
        self._require_chain()
        generation = self.generation or wall_ms << GENERATION_RANDOM_BITS
        ops = make_ops(
            self._store.replica, command.edits, self._keyring.peer, generation, self._next, wall_ms,
            self._policies, cause=command.cause, replaces=command.replaces,
        )  # fmt: skip
        self._admit(ops)

    def _admit(self, ops: list[EncodedOp]) -> None:
        if sum(len(encoded) for _, encoded in ops) > SEGMENT_BYTES_LIMIT:
            raise Refused(
                "TooLarge",
                f"one request can change at most {size_text(SEGMENT_BYTES_LIMIT)}: split the "
                "request, and delete a key that has many parts with long names a few parts at a "
                "time",
            )
        self._quota.admit_local(ops)

    def _require_chain(self) -> None:
        if reason := self._reason_against_chain():
            raise Refused("OverQuota", reason)

    @property
    def _may_write(self) -> bool:
        return self._restart.ends is None and not self._reason_against_chain()

    def _reason_against_chain(self) -> str:
        """Return why this peer cannot begin the chain that its next write needs, or ""."""
        if (self._next > 1 and not self._restart.is_unsure) or self.open is not None:
            return ""
        return self._store.chains.reason_against_new(self._keyring.peer)

    def _earlier_try(self, command: WriteBoard, once: Once, wall_ms: int) -> Op | None:
        """Return one receipt of an earlier try of a write, if all its receipts are here, or None.

        If some are missing, the write is applied again, and the other receipts mark the duplicates.
        """
        replica, write, found = self._store.replica, digest_of(once.id), None
        if not command.adds:
            for op in replica.receipts.of_edit(write, 0, ""):
                masks = (replica.mask(full_key(edit.key), wall_ms) for edit in command.edits)
                if all(is_shown is None or is_shown(op.writer) for is_shown in masks):
                    return op
        for index, edit in enumerate(command.edits):
            if edit.action in ADDING:
                key = full_key(edit.key)
                tries, is_shown = (
                    replica.receipts.of_edit(write, index, key),
                    replica.mask(key, wall_ms),
                )
                found = next((op for op in tries if is_shown is None or is_shown(op.writer)), None)
                if found is None:
                    break
        return found

    def _earlier_delete(self, command: WriteBoard, wall_ms: int) -> Op | None:
        """Return an op that shows an earlier try of this delete, or None if there is none.

        A repeated delete must not remove the parts of the key that were added since the first try.
        """
        edit, turn, replica = command.edits[0], command.turn, self._store.replica
        if edit.action != "delete" or len(command.edits) > 1 or not (turn and turn.is_one_write):
            return None
        key = full_key(edit.key)
        if (state := replica.state(key)) is None or not state.has_fields:
            return None
        is_shown = replica.mask(key, wall_ms)
        for op, _ in islice(state.live(), state.puts + TOMBSTONES_LIMIT):
            if has_turn(op, turn) and (is_shown is None or is_shown(op.writer)):
                return op
        return None

    def _earlier_write_back(self, command: WriteBoard, key: str, wall_ms: int) -> Op | None:
        """Return an op that shows an earlier try of a write-back whose entry has changed since."""
        replica = self._store.replica
        if not command.step or (state := replica.state(key)) is None:
            return None
        is_shown = replica.mask(key, wall_ms)
        marked = (op for op, _ in state.live() if has_mark(op, command.step))
        return next((op for op in marked if is_shown is None or is_shown(op.writer)), None)

    def _confirm_again(self, command: WriteBoard, op: Op, now: Now, overtaken_by: int = 0) -> None:
        """Answer a duplicate or late request without new ops, once `op` is durable enough.

        `op` is the earlier try or the later write, and is synced and replicated like a new write.
        """
        segment = next(self._store.chains.make(op.chain).kept.from_number(op.sequence))
        header = segment.header
        if command.durability == "disk":
            self._outbox.persist(records.HeadSeen(segment.signed), sync=True)
        if header.writer != self._keyring.peer:
            self._outbox.emit(BoardWritten(command.request, *op.dot, 1, True, overtaken_by))
            return
        if (header.generation, header.last) in self._waiting and not is_receipt(op):
            self._outbox.emit(BoardWritten(command.request, *op.dot, 1, False, overtaken_by))
            return
        self._unanswered += 1
        share = Share(command.request, header.first, header.count, overtaken_by)
        self._replicate([share], header, segment.part(), now)

    def correct_surplus(self, now: Now) -> None:
        """Write the corrections that cancel duplicate writes for good, so receipts can expire.

        Only the peers that wrote the receipts do this, until one of the receipts has expired.
        """
        replica, me = self._store.replica, self._keyring.peer
        if not (replica.receipts.repeated and self._may_write):
            return
        wall_ms = now.wall_ns // MILLISECOND_NS
        generation, first = self._next_dot(now)
        builder = OpBuilder(replica, me, generation, first, wall_ms)
        for surplus, holding in replica.uncorrected(wall_ms):
            tries = replica.receipts.of_edit(surplus.write, surplus.index, surplus.key)
            is_due = any(op.writer == me or op.expires_ms <= wall_ms for op in tries)
            is_shown = replica.mask(surplus.key, wall_ms)
            if is_due and (is_shown is None or is_shown(me)):
                with suppress(Refused):  # Only a dishonest op's context is too large to supersede.
                    builder.correct(surplus, holding)
            if len(builder.ops) >= CORRECTIONS_LIMIT:
                break
        self._publish(generation, builder.ops, now)

    def rewrite(self, ops: list[Op], now: Now) -> None:
        """Rewrite the resets, and delete the late puts, that block garbage collection."""
        if not (ops and self._may_write):
            return
        replica, me = self._store.replica, self._keyring.peer
        wall_ms = now.wall_ns // MILLISECOND_NS
        generation, first = self._next_dot(now)
        builder = OpBuilder(replica, me, generation, first, wall_ms)
        size = 0
        for op in ops:
            is_shown = replica.mask(op.key, wall_ms)
            if (is_shown is None or is_shown(me)) and size < SEGMENT_BYTES_LIMIT // 2:
                with suppress(Refused):  # Only a dishonest op's context is too large to supersede.
                    (builder.restate if op.type in SUMS else builder.discard)(op)
                    size += len(builder.ops[-1][1])
        self._publish(generation, builder.ops, now)

    def _publish(self, generation: int, ops: list[EncodedOp], now: Now) -> None:
        """Sign and push ops of the blackboard's own, for which no client waits."""
        if ops:
            _, part = self._sign(generation, ops, sync=True)
            self._pushes.push(part, now.monotonic_ns, is_ack_wanted=False)

    def _next_dot(self, now: Now) -> tuple[int, int]:
        """Return the generation and the number of the next op. `_sign` begins a new generation."""
        if self.open is not None:
            return self.open.generation, self.open.ops[-1][0].sequence + 1
        # A silent peer, perhaps across a network split, may have ops that this disk lacks.
        if self._restart.is_unsure or not self.generation:
            return self._new_generation(now), 1
        return self.generation, self._next

    def _sign(
        self, generation: int, ops: list[EncodedOp], sync: bool
    ) -> tuple[Header, SegmentPart]:
        """Sign ops as one segment, journal it, and apply it to this peer's replica."""
        if generation != self.generation:
            self._switch_to(generation, 0)
        self._restart.note_recipients()
        segment = write_segment(
            self._keyring, generation, self._next, self._previous, [each for _, each in ops]
        )
        part = segment.part()
        self._previous = header_hash(segment.signed)
        self._next = segment.header.last + 1
        self._outbox.persist(records.SegmentKept(part), sync=sync)
        self._store.keep(segment, ops, is_own=True)
        return segment.header, part

    def _replicate(self, shares: list[Share], header: Header, part: SegmentPart, now: Now) -> None:
        """Push a segment to all members, and make its requests wait for an acknowledgement."""
        generation, last = header.generation, header.last
        waiting = UnreplicatedSegment(now.monotonic_ns, [])
        self._waiting.setdefault((generation, last), waiting).shares.extend(shares)
        if not self._members:
            self._complete(generation, last, is_replicated=False)
        self._pushes.push(part, now.monotonic_ns, is_ack_wanted=True)

    def stored(self, generation: int, last: int) -> None:
        """Complete as replicated the segment ending at `last`, which a member has acknowledged."""
        self._members_respond = True
        if (generation, last) in self._waiting:
            self._complete(generation, last, is_replicated=True)

    def covered(self, generation: int, prefix: int) -> None:
        """Complete as replicated all segments up to `prefix`, which a member's vector covers."""
        for its_generation, last in list(self._waiting):
            if its_generation == generation and last <= prefix:
                self._complete(generation, last, is_replicated=True)

    def _complete(self, generation: int, last: int, is_replicated: bool) -> None:
        me = self._keyring.peer
        for request, first, count, overtaken_by in self._waiting.pop((generation, last)).shares:
            self._unanswered -= 1
            self._outbox.emit(
                BoardWritten(request, me, generation, first, count, is_replicated, overtaken_by)
            )

    # Time.

    def wake(self, now: Now) -> None:
        """Complete as not replicated the writes whose wait for an acknowledgement has timed out.

        After a restart, also repeat the question for this peer's own ops.
        """
        self._restart.wake(now.monotonic_ns)
        while self._waiting and self._replication_deadline() <= now.monotonic_ns:
            self._complete(*next(iter(self._waiting)), is_replicated=False)
            # A peer learns late that it is cut off, so its next writes get a shorter timeout.
            self._members_respond = False

    def _replication_deadline(self) -> Instant:
        """Return when the oldest waiting write times out, and is reported as not replicated."""
        parameters = self._parameters
        timeout_ns = (
            parameters.replication_ns if self._members_respond else parameters.unanswered_ns
        )
        return next(iter(self._waiting.values())).began + timeout_ns

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if nothing is pending."""
        if self.open is not None:
            return self.open.began
        dues = [due] if (due := self._restart.deadline()) is not None else []
        if self._waiting:
            dues.append(self._replication_deadline())
        return min(dues, default=None)

    def check(self) -> None:
        """Assert the invariants listed in the module docstring."""
        state = self._store.chains.get((self._keyring.peer, self.generation))
        if state is not None and state.head_header is not None and not self._restart.is_unsure:
            assert self._next > state.head_header.last, "board-number-once"
        count = sum(len(each.shares) for each in self._waiting.values())
        count += len(self.open.shares) if self.open else 0
        assert self._unanswered == count <= WRITES_WAITING_LIMIT, "board-written-when-stored: count"
