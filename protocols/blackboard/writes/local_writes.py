"""Local writes: this peer numbers, signs and journals them, and pushes them to all members.

    begins --a disk without ops of its own, or all others answered--> writes
       '--starting_ns passes unanswered, or somebody knows more--> writes, in a new generation

A peer that starts from an old copy of its disk would use numbers again that it used
after the copy was made, and be taken for a forger. So it asks first, and where it
cannot be sure it begins a new generation, which is always safe.

Ops are pushed before they are synced. After a power cut, a lost one may survive where nobody can be
asked, such as in a backup. So a generation also ends with the epoch of the disk.

After a restart, a writer asks the members which of its ops they have seen, and refuses writes as
`Starting` for up to two seconds. It begins a new *generation* of op numbers if a member has seen
more or does not answer, if its store was lost, and on Linux also if its host has rebooted or its
folder is a copy. It can still fork if its lost ops reached only a peer that it does not know of.

Invariants:
    board-number-once: a peer signs one op for each of its numbers.
    board-written-when-stored: a write is told as replicated once another peer said so.
"""

import random
from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import islice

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
from protocols.blackboard.messages import AskOwn, Own
from protocols.blackboard.parameters import WRITES_WAITING_LIMIT, BoardParameters
from protocols.blackboard.store import Store
from protocols.blackboard.values.policies import Policies
from protocols.blackboard.values.receipts import (
    ADDING,
    RECEIPTS,
    REMEMBERED_MS,
    digest_of,
    is_receipt,
)
from protocols.blackboard.values.resets import RESETS, SUMS
from protocols.blackboard.values.turns import STEP_MARKS, TURNS, has_turn, mark_of, number_in
from protocols.blackboard.values.write_backs import UNCLAIMED, WRITE_BACKS, YIELDED
from protocols.blackboard.writes.edits import OpBuilder, make_ops
from protocols.blackboard.writes.pushes import Pushes
from protocols.blackboard.writes.quota import Quota
from protocols.board_view import SeenVersion
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.versions import ActiveVersion

GENERATION_RANDOM_BITS = 16
EDITS_LIMIT = 4096
CORRECTIONS_LIMIT = 128
"""The corrections that are written in one step."""
TOMBSTONES_LIMIT = 256
"""The tombstones of a key among which an earlier try of its delete is looked for."""


class UnreplicatedWrite:
    """A request of which no other peer has said yet that it stored the ops."""

    __slots__ = ("began", "count", "first", "generation", "overtaken_by", "request")

    def __init__(
        self, request: int, generation: int, first: int, count: int, began: Instant
    ) -> None:
        self.request = request
        self.generation = generation
        self.first = first
        self.count = count
        self.began = began
        self.overtaken_by = 0

    @property
    def last(self) -> int:
        """The number of its last op."""
        return self.first + self.count - 1


class LocalWrites:
    """This peer as a writer: numbers, signs, journals and pushes what its clients write.

    Attributes:
        generation: under which it writes; 0 before it ever did.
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
        version: ActiveVersion,
        disk_epoch: int,
        must_yield: Callable[[tuple[Edit, ...], SeenVersion, int], bool],
        pushes: Pushes,
    ) -> None:
        self._pushes = pushes
        self._must_yield = must_yield
        self._disk_epoch = disk_epoch
        self._version = version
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
        self._is_ready = True
        self._ready_at: Instant | None = None
        self._expected: dict[bytes, None] = {}
        self._answered: dict[bytes, None] = {}
        self._waiting: dict[tuple[int, int], UnreplicatedWrite] = {}
        """By generation and last number, in the order of writing."""
        self._is_answered = True  # or nobody stored what was given up last

    # Starting.

    def resume(self, kept: records.GenerationKept, others: list[bytes], now: Now) -> None:
        """Continues after a restart in the generation that the disk names, once that is safe.

        The disk may be an old copy, so the `others` that wrote are asked what they have seen.
        """
        self._continue(kept.generation)
        is_sole_writer = isinstance(kept, records.GenerationInEpoch) and not others
        if kept.generation and kept != self.record():
            self.begin_generation(0, now)
        elif kept.generation and not is_sole_writer:
            self._is_ready = False
            self._expected = dict.fromkeys(others)
            self._ready_at = now.monotonic_ns + self._parameters.starting_ns

    def record(self) -> records.GenerationKept:
        """Return what `resume` needs at the next start."""
        if self._disk_epoch and self._version.allows("board.generation-in-epoch"):
            return records.GenerationInEpoch(self.generation, self._disk_epoch)
        return records.GenerationKept(self.generation)

    def _continue(self, generation: int) -> None:
        self.generation = generation
        state = self._store.chains.get((self._keyring.peer, generation))
        self._previous, self._next = NO_HEADER, 1
        if state is not None and state.head is not None and state.head_header is not None:
            self._previous = header_hash(state.head)
            self._next = state.head_header.last + 1

    def member_up(self, peer: bytes) -> None:
        """Asks a new member what this peer wrote, where its own disk may not say."""
        self._is_answered = True
        if not self._is_ready:
            self._outbox.send(peer, AskOwn(self.generation))

    def member_down(self, peer: bytes) -> None:
        """Ends all requests that wait for a member's word, where the last one is gone."""
        if not self._members:
            for waiting in list(self._waiting.values()):
                self._end_write(waiting, is_replicated=False)

    def take_own(self, link: bytes, own: Own, now: Now) -> None:
        """Takes a member's answer to `AskOwn`: the newest op of this peer that it has seen."""
        if own.generation != self.generation or self.generation == 0:
            return
        if own.last >= self._next:
            self.begin_generation(own.last, now)
        elif not self._is_ready:
            self._answered[link] = None
            awaited = [*self._expected, *self._members]
            if all(peer in self._answered for peer in awaited):
                self._become_ready()

    def begin_generation(self, after: int, now: Now) -> None:
        """Writes in a new generation from now on, of which nobody has ever seen an op.

        `after`: the newest number of the generation before that a member knew.
        """
        bits = GENERATION_RANDOM_BITS
        fresh = (now.wall_ns // MILLISECOND_NS << bits) + self._rng.getrandbits(bits)
        self._continue(max(fresh, self.generation + 1))
        self._become_ready()
        self._outbox.persist(self.record())
        self._outbox.emit(GenerationBegun(self.generation, after))

    def avoid_used_numbers(self, now: Now) -> None:
        """Begins a new generation where others brought ops of this peer that its disk had lost."""
        state = self._store.chains.get((self._keyring.peer, self.generation))
        if state is not None and state.head_header is not None and self._is_ready:
            last = state.head_header.last
            if last >= self._next:
                self.begin_generation(last, now)

    def _become_ready(self) -> None:
        self._expected = {}
        self._is_ready = True
        self._ready_at = None
        self._answered.clear()

    # LocalWrites.

    def write(self, command: WriteBoard, now: Now) -> None:
        """Makes the ops of a request, all or none.

        Raises:
            Refused: nothing has changed.
        """
        if not self._is_ready:
            assert self._ready_at is not None, "board-number-once: unsure without an end"
            raise Refused(
                "Starting",
                "this peer has just started, and is still asking other peers for its own earlier "
                "writes: try again shortly",
                retry_after_ns=max(1, self._ready_at - now.monotonic_ns),
            )
        if not 0 < len(command.edits) <= EDITS_LIMIT:
            raise Refused("TooLarge", f"one request must make 1 to {EDITS_LIMIT} changes")
        if len(self._waiting) >= WRITES_WAITING_LIMIT:
            raise Refused(
                "OverFull",
                f"{WRITES_WAITING_LIMIT} writes are already waiting to be replicated to another "
                "peer: try again shortly",
                retry_after_ns=100 * MILLISECOND_NS,
            )
        store, me = self._store, self._keyring.peer
        wall_ms = now.wall_ns // MILLISECOND_NS
        once = command.once if self._version.allows(RECEIPTS) else None
        if once is not None:
            if (receipt := self._earlier_try(command, once, wall_ms)) is not None:
                self._confirm_again(command, receipt, now)
                return
            if wall_ms >= once.begun_ms + REMEMBERED_MS:
                raise Refused(
                    "OutcomeUnknown",
                    "this write began more than a day ago, so the blackboard no longer knows "
                    "whether it was applied then: read the value before you repeat it",
                )
        if (deleted := self._earlier_delete(command, wall_ms)) is not None:
            self._confirm_again(command, deleted, now)
            return
        replaces = command.replaces if self._version.allows(WRITE_BACKS) else None
        if replaces is not None and self._must_yield(command.edits, replaces, wall_ms):
            raise Refused(YIELDED, f"somebody else has changed {replaces.key} since it was read")
        generation = self._generation_at(wall_ms)
        mark = mark_of(command.step) if command.step and self._version.allows(STEP_MARKS) else None
        later: list[Op] = []
        ops = make_ops(
            store.replica, command.edits, me, generation, self._next, wall_ms, self._policies, once,
            cause=command.cause if self._version.allows("causes") else b"",
            has_resets=self._version.allows(RESETS),
            turn=command.turn if self._version.allows(TURNS) else None, later=later,
            replaces=replaces,
            mark=mark, attempt=command.attempt, is_replaced=command.is_replaced,
        )  # fmt: skip
        turn = command.turn
        overtaken_by = max(number_in(op, turn.source) for op in later) if later and turn else 0
        if not ops:
            self._confirm_again(command, later[0], now, overtaken_by)
            return
        self._admit(ops)
        if command.lacks_claim and replaces and self._replaces_version(command, replaces.key, ops):
            raise Refused(UNCLAIMED, f"this version of {replaces.key} has to be claimed first")
        header, part = self._sign(generation, ops, sync=command.durability == "disk")
        self._replicate(command.request, header, part, now, overtaken_by)

    def _replaces_version(self, command: WriteBoard, key: str, ops: list[EncodedOp]) -> bool:
        """Returns whether ops put or delete a key. An equal value keeps the stamp that is there."""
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
        """Raises `Refused` if the edits of a request could not be made now. It changes nothing."""
        generation = self.generation or wall_ms << GENERATION_RANDOM_BITS
        ops = make_ops(
            self._store.replica, command.edits, self._keyring.peer, generation, self._next, wall_ms,
            self._policies, cause=command.cause,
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

    def _earlier_try(self, command: WriteBoard, once: Once, wall_ms: int) -> Op | None:
        """Returns one receipt of a write if all of them are here.

        If some are missing, the write is applied again, and the others mark what is surplus.
        """
        replica, write, found = self._store.replica, digest_of(once.id), None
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
        """Returns a trace of another try of a delete, which must not take the parts added since."""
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

    def _confirm_again(self, command: WriteBoard, op: Op, now: Now, overtaken_by: int = 0) -> None:
        """Ends a request that was applied or overtaken, once that is as durable as a new write."""
        segment = next(self._store.chains.make(op.chain).kept.from_number(op.sequence))
        header = segment.header
        if command.durability == "disk":
            self._outbox.persist(records.HeadSeen(segment.signed), sync=True)
        if header.writer != self._keyring.peer:
            self._outbox.emit(BoardWritten(command.request, *op.dot, 1, True, overtaken_by))
            return
        if (earlier := self._waiting.get((header.generation, header.last))) is not None:
            if not is_receipt(op):  # Somebody may still wait for the other request.
                self._outbox.emit(BoardWritten(command.request, *op.dot, 1, False, overtaken_by))
                return
            self._end_write(earlier, is_replicated=False)
        self._replicate(command.request, header, segment.part(), now, overtaken_by)

    def correct_surplus(self, now: Now) -> None:
        """Writes the ops that take over from the receipts of repeated writes.

        That is left to the peers that wrote those receipts until these have expired.
        """
        replica, me = self._store.replica, self._keyring.peer
        if not (replica.receipts.repeated and self._is_ready and self._version.allows(RECEIPTS)):
            return
        wall_ms = now.wall_ns // MILLISECOND_NS
        generation = self._generation_at(wall_ms)
        builder = OpBuilder(replica, me, generation, self._next, wall_ms)
        for surplus, holding in replica.uncorrected(wall_ms):
            tries = replica.receipts.of_edit(surplus.write, surplus.index, surplus.key)
            is_due = any(op.writer == me or op.expires_ms <= wall_ms for op in tries)
            is_shown = replica.mask(surplus.key, wall_ms)
            if is_due and (is_shown is None or is_shown(me)):
                with suppress(Refused):  # Only a liar's op has a context that cannot be named.
                    builder.correct(surplus, holding)
            if len(builder.ops) >= CORRECTIONS_LIMIT:
                break
        self._publish(generation, builder.ops, now)

    def rewrite(self, ops: list[Op], now: Now) -> None:
        """Restates the resets and discards the late puts that hold up garbage collection."""
        if not (ops and self._is_ready and self._version.allows(RESETS)):
            return
        replica, me = self._store.replica, self._keyring.peer
        wall_ms = now.wall_ns // MILLISECOND_NS
        generation = self._generation_at(wall_ms)
        builder = OpBuilder(replica, me, generation, self._next, wall_ms)
        size = 0
        for op in ops:
            is_shown = replica.mask(op.key, wall_ms)
            if (is_shown is None or is_shown(me)) and size < SEGMENT_BYTES_LIMIT // 2:
                with suppress(Refused):  # Only a liar's op has a context that cannot be named.
                    (builder.restate if op.type in SUMS else builder.discard)(op)
                    size += len(builder.ops[-1][1])
        self._publish(generation, builder.ops, now)

    def _publish(self, generation: int, ops: list[EncodedOp], now: Now) -> None:
        """Signs and pushes ops that no client waits for."""
        if ops:
            _, part = self._sign(generation, ops, sync=True)
            self._pushes.push(part, now.monotonic_ns, is_ack_wanted=False)

    def _generation_at(self, wall_ms: int) -> int:
        """Returns the generation to write in, which is a new one if this peer has never written."""
        bits = GENERATION_RANDOM_BITS
        return self.generation or (wall_ms << bits) + self._rng.getrandbits(bits)

    def _sign(
        self, generation: int, ops: list[EncodedOp], sync: bool
    ) -> tuple[Header, SegmentPart]:
        """Signs, journals and applies ops."""
        if self.generation == 0:
            self.generation = generation
            self._outbox.persist(self.record())
        segment = write_segment(
            self._keyring, generation, self._next, self._previous, [each for _, each in ops]
        )
        part = segment.part()
        self._previous = header_hash(segment.signed)
        self._next = segment.header.last + 1
        self._outbox.persist(records.SegmentKept(part), sync=sync)
        self._store.keep(segment, ops, is_own=True)
        return segment.header, part

    def _replicate(
        self, request: int, header: Header, part: SegmentPart, now: Now, overtaken_by: int
    ) -> None:
        """Pushes a segment to all members, and ends the request when one has stored it."""
        waiting = UnreplicatedWrite(
            request, header.generation, header.first, header.count, now.monotonic_ns
        )
        waiting.overtaken_by = overtaken_by
        self._waiting[header.generation, header.last] = waiting
        if not self._members:
            self._end_write(waiting, is_replicated=False)
        self._pushes.push(part, now.monotonic_ns, is_ack_wanted=True)

    def stored(self, generation: int, last: int) -> None:
        """Notes that a member has stored a segment of this peer, up to the number `last`."""
        self._is_answered = True
        waiting = self._waiting.get((generation, last))
        if waiting is not None:
            self._end_write(waiting, is_replicated=True)

    def covered(self, generation: int, prefix: int) -> None:
        """Notes that a member's version vector covers all ops of this peer up to `prefix`."""
        if self._waiting:
            for waiting in list(self._waiting.values()):
                if waiting.generation == generation and waiting.last <= prefix:
                    self._end_write(waiting, is_replicated=True)

    def _end_write(self, waiting: UnreplicatedWrite, is_replicated: bool) -> None:
        del self._waiting[waiting.generation, waiting.last]
        self._outbox.emit(
            BoardWritten(
                waiting.request,
                self._keyring.peer,
                waiting.generation,
                waiting.first,
                waiting.count,
                is_replicated,
                waiting.overtaken_by,
            )
        )

    # Time.

    def wake(self, now: Now) -> None:
        """Ends requests that have waited for too long.

        After a restart it begins a new generation where not all others answered in time.
        """
        if self._ready_at is not None and self._ready_at <= now.monotonic_ns:
            # Whoever has not answered may know more, on the other side of a partition, say.
            self.begin_generation(0, now)
        while self._waiting and self._gives_up_at() <= now.monotonic_ns:
            self._end_write(next(iter(self._waiting.values())), is_replicated=False)
            # Who is cut off from all learns it late, and should not wait at each write till then.
            self._is_answered = False

    def _gives_up_at(self) -> Instant:
        """Returns when the oldest request ends as not replicated."""
        parameters = self._parameters
        patience = parameters.replication_ns if self._is_answered else parameters.unanswered_ns
        return next(iter(self._waiting.values())).began + patience

    def deadline(self) -> Instant | None:
        """Returns when `wake` is to be called next."""
        dues = [self._ready_at] if self._ready_at is not None else []
        if self._waiting:
            dues.append(self._gives_up_at())
        return min(dues, default=None)

    def check(self) -> None:
        """Asserts the invariants."""
        state = self._store.chains.get((self._keyring.peer, self.generation))
        if state is not None and state.head_header is not None and self._is_ready:
            assert self._next > state.head_header.last, "board-number-once"
        assert len(self._waiting) <= WRITES_WAITING_LIMIT, "board-written-when-stored: too many"
