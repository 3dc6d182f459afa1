"""The log so far at one peer: its finalised blocks, the ledger they lead to, and whose log it is.

Kept for others are the last `BLOCKS_KEPT` blocks, and the last one with a digest of the state
before it, together with that state: who lacks more than the blocks starts from there.

Invariants:
    one-chain: each block follows the one before it, at the next height and a later time.
    bounded-chain: what is kept for others has a limit.
"""

from collections import OrderedDict
from collections.abc import Iterator

import msgspec

from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, Now
from protocols.outbox import Outbox
from protocols.voting.blocks import (
    CLOCK_SLACK_MS,
    GENESIS,
    STATE_EVERY,
    TOKENS_PER_MS,
    Block,
    Order,
    decode_block,
    instance_of,
    is_open_to_outsiders,
    open_order,
    was_admitted,
)
from protocols.voting.electorate import (
    RecoveryRoll,
    Roll,
    electors_in,
    is_outdated,
    may_follow,
    open_bundle,
)
from protocols.voting.events import ElectorateSettled
from protocols.voting.ledger import Ledger, Result, state_digest
from protocols.voting.messages import LogBlock
from protocols.voting.records import BlockRecord, LogElectorateRecord, LogStateRecord
from protocols.voting.votes import FINALISE, digest_of, is_proof

FIRST_EPOCH = 1
"""Whose electors settle the first height."""
BLOCKS_KEPT = 2 * STATE_EVERY
"""Finalised blocks kept for electors that lack them."""


class Applied(msgspec.Struct, frozen=True):
    """What a block led to: its orders, and the results of each."""

    height: int
    time_ms: int
    orders: tuple[Order, ...]
    results: tuple[tuple[Result, ...], ...]
    electorate: bytes


class Chain:
    """The log so far.

    Attributes:
        height, head, time_ms: of the last finalised block.
        epoch: of the electors that settle the next one.
        next_token: every version and fencing token so far is below this, and no later one is.
        ledger: what it led to.
        recovery: the last roll that is known to take over, after a block that it names.
    """

    def __init__(self, keyring: Keyring, mesh: bytes) -> None:
        """Begins before the first block."""
        self._keyring = keyring
        self._mesh = mesh
        self.height = 0
        self.head = GENESIS
        self.time_ms = 0
        self.next_token = 0
        self.epoch = FIRST_EPOCH
        self.ledger = Ledger()
        self._blocks: OrderedDict[int, LogBlock] = OrderedDict()
        self._start: tuple[int, LogBlock] | None = None
        self.recovery: RecoveryRoll | None = None
        self._sound: tuple[bytes, bytes, bytes] | None = None
        """The last block that was found sound, after which one, and for whom."""
        self._sound_ms = 0
        self._floor = (0, 0)
        """The epoch of a recovery, and the earliest time that its first block may have."""

    # Judging.

    def next_state(self) -> bytes:
        """The state before the next block, where that block has its digest; else empty."""
        return self.ledger.state() if (self.height + 1) % STATE_EVERY == 0 else b""

    def floor_ms(self, now: Now) -> int:
        """Return the earliest time for the first block after a recovery, and 0 for other blocks.

        Lost blocks may have used every time up to now, and the parent does not show that. The clock
        is read only once, so that a proposer whose clock is slow gets there in the end.
        """
        if self.recovery is None or self.recovery.height != self.height:
            return 0
        if self._floor[0] != self.recovery.epoch:
            self._floor = (self.recovery.epoch, now.wall_ns // MILLISECOND_NS - CLOCK_SLACK_MS)
        return self._floor[1]

    def judge(self, payload: bytes, roll: Roll, bundle: bytes, now: Now) -> bool | None:
        """Whether a block may be the next; None where its time has not come by this clock.

        Args:
            payload: the encoded block.
            roll: the electors of today.
            bundle: what proves them.
            now: the time here.
        """
        # One whose time has not come is judged again with every message that arrives.
        judged = (payload, self.head, bundle)
        if judged != self._sound:
            block = decode_block(payload)
            if block is None or not self._is_sound(block, roll, bundle):
                return False
            if block.tokens.start < self.floor_ms(now) * TOKENS_PER_MS:
                return False
            self._sound, self._sound_ms = judged, block.time_ms
        return True if self._sound_ms <= now.wall_ns // MILLISECOND_NS + CLOCK_SLACK_MS else None

    def _is_sound(self, block: Block, roll: Roll, bundle: bytes) -> bool:
        if (block.height, block.parent) != (self.height + 1, self.head):
            return False
        state = self.next_state()
        if block.state != (state_digest(state) if state else b"") or block.time_ms <= self.time_ms:
            return False
        if block.tokens.start < self.next_token:
            return False
        if not block.orders and not block.electorate:
            return False
        if block.electorate and not self._is_later(block.electorate, roll, bundle):
            return False
        return self._are_new(block, roll)

    def _is_later(self, bundle: bytes, roll: Roll, today: bytes) -> bool:
        found = open_bundle(bundle, self._mesh, self._keyring)
        if found is None or isinstance(found, RecoveryRoll) or is_outdated(bundle, today):
            return False
        return may_follow(found, roll)

    def _are_new(self, block: Block, roll: Roll) -> bool:
        submitters = set()
        for signed in block.orders:
            order = open_order(signed, self._keyring)
            if order is None:
                return False
            if order.submitter not in roll.electors and not self.admits(order):
                return False
            if order.submitter in submitters:
                return False
            if order.number <= self.ledger.applied(order.submitter):
                return False
            submitters.add(order.submitter)
        return True

    def admits(self, order: Order) -> bool:
        """Whether an order may stand in a block though its submitter is no elector.

        The ledger remembers every submitter for good. So it takes only those that were admitted to
        the mesh: an elector could make up others without end.
        """
        is_known = self.ledger.applied(order.submitter) > 0
        return is_open_to_outsiders(order.actions) and (
            is_known or was_admitted(order, self._mesh, self._keyring)
        )

    # Growing.

    def add(self, shown: LogBlock) -> Applied:
        """Applies the next block, which a quorum has finalised."""
        block = decode_block(shown.payload)
        assert block is not None, "a quorum accepted it"
        assert (block.height, block.parent) == (self.height + 1, self.head), "one-chain"
        assert block.time_ms > self.time_ms, "one-chain"
        state = self.next_state()
        assert block.state == (state_digest(state) if state else b""), "one-chain: the state"
        orders = []
        for signed in block.orders:
            order = open_order(signed, self._keyring)
            assert order is not None, "a quorum accepted it"
            orders.append(order)
        results = self.ledger.apply(
            ((order.submitter, order.number, order.actions) for order in orders),
            block.tokens,
            block.time_ms,
            self.epoch,
            len(electors_in(shown.bundle)),
        )
        self.height, self.time_ms, self.next_token = block.height, block.time_ms, block.tokens.stop
        self.head = digest_of(shown.payload)
        if block.electorate:
            later = open_bundle(block.electorate, self._mesh, self._keyring)
            assert later is not None, "a quorum accepted it"
            self.epoch = later.epoch
        self._keep(shown, state)
        if self.recovery is not None:
            self._look_at_recovery(self.recovery)
        return Applied(block.height, block.time_ms, tuple(orders), tuple(results), block.electorate)

    def _keep(self, shown: LogBlock, state: bytes) -> None:
        plain = msgspec.structs.replace(shown, state=b"")
        self._blocks[self.height] = plain
        if state:
            self._start = (self.height, msgspec.structs.replace(shown, state=state))
        while len(self._blocks) > BLOCKS_KEPT:
            self._blocks.popitem(last=False)

    def verified(self, shown: LogBlock) -> tuple[Block, Roll] | None:
        """A block that a peer shows, and the electors that settled it; None without a proof."""
        block, proof = decode_block(shown.payload), shown.proof
        if block is None or proof.phase != FINALISE or proof.digest != digest_of(shown.payload):
            return None
        roll = open_bundle(shown.bundle, self._mesh, self._keyring)
        if roll is None or (shown.state and state_digest(shown.state) != block.state):
            return None
        instance = instance_of(roll.epoch, block.height)
        if not is_proof(proof, roll.epoch, instance, roll.electors, self._keyring):
            return None
        return block, roll

    def start_from(self, block: Block, state: bytes, epoch: int) -> None:
        """Skips to the state before a block that is further than the next."""
        assert block.height > self.height, "one-chain"
        self.ledger.restore(state)
        self.height, self.head = block.height - 1, block.parent
        self.time_ms = min(self.time_ms, block.time_ms - 1)
        self.epoch = epoch
        self._blocks.clear()

    def recover(self, roll: RecoveryRoll) -> None:
        """Others take over after a block: what goes beyond it here is forgotten."""
        if self.recovery is None or roll.epoch > self.recovery.epoch:
            self.recovery = roll
        self._look_at_recovery(roll)

    def is_gone(self, height: int, epoch: int) -> bool:
        """Whether a block was settled by those before a recovery, beyond where it begins."""
        roll = self.recovery
        return roll is not None and height > roll.height and epoch < roll.epoch

    def _look_at_recovery(self, roll: RecoveryRoll) -> None:
        if self.epoch >= roll.epoch or self.height < roll.height:
            return
        if (self.height, self.head) != (roll.height, roll.head):
            self._forget()
        if (self.height, self.head) == (roll.height, roll.head):
            self.epoch = roll.epoch

    def is_given_up(self, height: int, epoch: int) -> bool:
        """Whether a recovery began before this log's end, as a height settled in an epoch shows.

        Up to the next height, one log has none that later electors settled than its own.
        """
        return height <= self.height + 1 and epoch > self.epoch

    def give_up(self) -> LogStateRecord:
        """Begins before the first block again; returns what says so on disk."""
        self._forget()
        if self.recovery is not None:
            self._look_at_recovery(self.recovery)
        return self._state_record()

    def _forget(self) -> None:
        self.height, self.head, self.time_ms, self.epoch = 0, GENESIS, 0, FIRST_EPOCH
        self.next_token = 0
        self.ledger.restore(Ledger().state())
        self._blocks.clear()
        self._start = None

    # For others, and for the next life.

    def after(self, height: int, most: int) -> list[LogBlock]:
        """The blocks after a height, for a peer that lacks them, `most` of them at most.

        Where they are not kept any more the first one is further on, and brings its state.
        """
        if height >= self.height:
            return []
        first = height + 1
        shown: list[LogBlock] = []
        if first not in self._blocks:
            if self._start is None or self._start[0] <= height:
                return []
            first, begun = self._start
            shown, first = [begun], first + 1
        last = min(self.height, first + most - 1 - len(shown))
        return shown + [self._blocks[each] for each in range(first, last + 1)]

    def records(self) -> Iterator[BlockRecord | LogStateRecord]:
        """The records from which the next life has the same."""
        if self._start is not None:
            yield BlockRecord(self._start[1])
        for shown in self._blocks.values():
            yield BlockRecord(shown)
        if self.height:
            yield self._state_record()

    def _state_record(self) -> LogStateRecord:
        """A checkpoint."""
        return LogStateRecord(self.height, self.head, self.time_ms, self.ledger.state(), self.epoch)

    def restore_state(self, record: LogStateRecord) -> None:
        """Takes a checkpoint; before one without a height, a log was forgotten."""
        if not record.height:
            self._forget()
        self.ledger.restore(record.state)
        self.height, self.head, self.time_ms = record.height, record.head, record.time_ms
        self.epoch = record.epoch

    def restore_block(self, shown: LogBlock, is_past: bool) -> Applied | None:
        """Takes a block that was written down: one of the past is only kept for others."""
        block = decode_block(shown.payload)
        assert block is not None, "written by this machine"
        if not is_past:
            roll = open_bundle(shown.bundle, self._mesh, self._keyring)
            assert roll is not None, "verified before it was written"
            if isinstance(roll, RecoveryRoll):
                self.recover(roll)
            if block.height > self.height + 1:
                self.start_from(block, shown.state, roll.epoch)
            return self.add(shown)
        self.next_token = block.tokens.stop
        if shown.state:
            self._start = (block.height, shown)
        else:
            self._blocks[block.height] = shown
        return None

    def check(self) -> None:
        """Asserts the invariants."""
        self.ledger.check()
        assert len(self._blocks) <= BLOCKS_KEPT, "bounded-chain"
        heights = list(self._blocks)
        assert heights == sorted(heights), "one-chain"
        assert not heights or heights[-1] == self.height, "one-chain"


class Electorates:
    """The electorates of one peer's log.

    Attributes:
        roll, bundle: of today's, and what proves it; None and empty before the first.
        newest: the last one that the root has signed, as far as this peer knows.
    """

    def __init__(self, keyring: Keyring, mesh: bytes, chain: Chain, out: Outbox) -> None:
        """Begins without an electorate."""
        self._keyring = keyring
        self._mesh = mesh
        self._chain = chain
        self._out = out
        self.roll: Roll | None = None
        self.bundle = b""
        self.newest: Roll | None = None
        self._shown = b""
        """What proves the newest one."""

    @property
    def later(self) -> bytes:
        """The bundle of the roll that today's electors are to put into the log; empty for none."""
        if self.roll is None or self.newest is None or not may_follow(self.newest, self.roll):
            return b""
        return self._shown

    @property
    def asked(self) -> Roll | None:
        """Whom this peer asks: those of the newest roll, unless it is to be one of them.

        Who settles nothing learns later from the log that those are today's.
        """
        roll, newest = self.roll, self.newest
        if roll is None or newest is None or newest.epoch <= roll.epoch:
            return roll
        return roll if self._keyring.peer in newest.electors else newest

    def is_stale(self, bundle: bytes) -> bool:
        """Whether a roll is of a root that had been succeeded when today's was signed."""
        return is_outdated(bundle, self.bundle)

    def is_foreign(self, bundle: bytes, roll: Roll) -> bool:
        """Whether a root has signed it, and yet nobody on it may settle the log.

        That is so of rolls of today's epoch, or a later one, by a root that was succeeded: earlier
        ones it may have signed while it was the root. And of another roll of today's epoch than
        the one that was settled: who is on both signs for that one, and a vote names the epoch.
        """
        if self.roll is None or roll.epoch < self.roll.epoch:
            return False
        is_other = roll.epoch == self.roll.epoch and roll.electors != self.roll.electors
        return is_other or self.is_stale(bundle)

    def follow(self, bundle: bytes) -> None:
        """The root has signed a roll: the first and a recovery count at once, others when settled.

        Raises:
            Refused: NoElectorate, where the root has not signed it.
        """
        found = open_bundle(bundle, self._mesh, self._keyring)
        if found is None:
            raise Refused("NoElectorate", "the list of electors is not signed by the mesh's root")
        if self.is_stale(bundle) or is_outdated(bundle, self._shown):
            return
        is_later_root = bool(self._shown) and is_outdated(self._shown, bundle)
        if self.newest is None or found.epoch > self.newest.epoch or is_later_root:
            self.newest, self._shown = found, bundle
        if self.roll is None and not isinstance(found, RecoveryRoll):
            self.take(bundle)
            self._out.persist(LogElectorateRecord(bundle), sync=True)
        elif isinstance(found, RecoveryRoll):
            self.switch(bundle)

    def shown(self, bundle: bytes, roll: RecoveryRoll) -> None:
        """Somebody shows a block that the electors of a recovery have settled."""
        is_known = roll.epoch <= self._chain.epoch or self._chain.recovery == roll
        if self.roll is None or roll.epoch > self.roll.epoch:
            self.switch(bundle)
        elif not is_known:
            self.take(bundle)
            self._out.persist(LogElectorateRecord(bundle), sync=True)

    def switch(self, bundle: bytes) -> None:
        """Follows a roll that a quorum has put into the log or settled it with, or a recovery."""
        roll = open_bundle(bundle, self._mesh, self._keyring)
        assert roll is not None, "a quorum accepted it"
        if self.roll is None or roll.epoch > self.roll.epoch:
            self.take(bundle)
            is_sync = isinstance(roll, RecoveryRoll)
            self._out.persist(LogElectorateRecord(bundle), sync=is_sync)
            self._out.emit(ElectorateSettled(bundle))

    def take(self, bundle: bytes) -> None:
        """A roll is today's, or was when this was written down."""
        roll = open_bundle(bundle, self._mesh, self._keyring)
        assert roll is not None, "verified before it was written, or settled by a quorum"
        if self.roll is None or roll.epoch > self.roll.epoch:
            self.roll, self.bundle = roll, bundle
        if self._shown and self.is_stale(self._shown):
            self.newest, self._shown = None, b""
        if isinstance(roll, RecoveryRoll):
            self._chain.recover(roll)
