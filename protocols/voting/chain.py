"""One peer's copy of the log: the finalised blocks, the resulting ledger, and its electorate.

For peers that are behind, it keeps the last `BLOCKS_KEPT` blocks. It also keeps the last block that
has a state digest, together with that state, as a snapshot for peers that are further behind.

Invariants:
    one-chain: each block follows the one before it, at the next height and a later time.
    bounded-chain: the blocks that are kept for other peers have a limit.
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
"""The epoch of the roll that decides the first height."""
BLOCKS_KEPT = 2 * STATE_EVERY
"""How many finalised blocks are kept for electors that lack them."""


class Applied(msgspec.Struct, frozen=True):
    """The outcome of applying a block: its orders, the results of each, and any new roll."""

    height: int
    time_ms: int
    orders: tuple[Order, ...]
    results: tuple[tuple[Result, ...], ...]
    electorate: bytes


class Chain:
    """Validates and applies blocks, and keeps the latest ones for peers that are behind.

    Attributes:
        height, head, time_ms: the height, digest and log time of the last finalised block.
        epoch: the epoch of the electors that decide the next block.
        next_token: every version and fencing token so far is below this, and no later one is.
        ledger: the state that results from the blocks so far.
        recovery: the latest known recovery roll, which takes over after a block that it names.
    """

    def __init__(self, keyring: Keyring, mesh: bytes) -> None:
        """Start with an empty log, before the first block."""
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
        self._last_valid: tuple[bytes, bytes, bytes] | None = None
        """The last block that was found valid, with the head and bundle of that judgement."""
        self._last_valid_ms = 0
        self._floor = (0, 0)
        """The epoch of a recovery, and the earliest time that its first block may have."""

    # Validating.

    def next_state(self) -> bytes:
        """Return the encoded ledger if the next block must carry its digest, and otherwise b""."""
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
        """Return whether a proposed block is valid as the next one.

        The result is None while a valid block's time is still too far ahead of this elector's
        clock.

        Args:
            payload: the encoded block.
            roll: the current electors.
            bundle: the bundle that proves that roll.
            now: this elector's time.
        """
        # The result is cached, as a block from the future is judged again with every message.
        judged = (payload, self.head, bundle)
        if judged != self._last_valid:
            block = decode_block(payload)
            if block is None or not self._is_valid(block, roll, bundle):
                return False
            if block.tokens.start < self.floor_ms(now) * TOKENS_PER_MS:
                return False
            self._last_valid, self._last_valid_ms = judged, block.time_ms
        return (
            True if self._last_valid_ms <= now.wall_ns // MILLISECOND_NS + CLOCK_SLACK_MS else None
        )

    def _is_valid(self, block: Block, roll: Roll, bundle: bytes) -> bool:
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
        """Return whether a block's orders are signed, allowed and new, and one per submitter."""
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
        """Return whether a block may contain this order even if its submitter is not an elector.

        The ledger remembers every submitter permanently. So it accepts only those that were
        admitted to the mesh, or an elector could invent submitters without end.
        """
        is_known = self.ledger.applied(order.submitter) > 0
        return is_open_to_outsiders(order.actions) and (
            is_known or was_admitted(order, self._mesh, self._keyring)
        )

    # Applying.

    def add(self, shown: LogBlock) -> Applied:
        """Apply the next finalised block to the ledger, and return its orders and their results."""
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
            self._apply_recovery(self.recovery)
        return Applied(block.height, block.time_ms, tuple(orders), tuple(results), block.electorate)

    def _keep(self, shown: LogBlock, state: bytes) -> None:
        plain = msgspec.structs.replace(shown, state=b"")
        self._blocks[self.height] = plain
        if state:
            self._start = (self.height, msgspec.structs.replace(shown, state=state))
        while len(self._blocks) > BLOCKS_KEPT:
            self._blocks.popitem(last=False)

    def verified(self, shown: LogBlock) -> tuple[Block, Roll] | None:
        """Verify a block's finalisation, and return the block and its roll, or None if invalid."""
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
        """Skip ahead by installing `state`, the ledger's snapshot from just before `block`."""
        assert block.height > self.height, "one-chain"
        self.ledger.restore(state)
        self.height, self.head = block.height - 1, block.parent
        self.time_ms = min(self.time_ms, block.time_ms - 1)
        self.epoch = epoch
        self._blocks.clear()

    def recover(self, roll: RecoveryRoll) -> None:
        """Record a recovery roll, and discard this log if it goes beyond the roll's last block.

        A log that ends exactly at that block continues in the recovery's epoch.
        """
        if self.recovery is None or roll.epoch > self.recovery.epoch:
            self.recovery = roll
        self._apply_recovery(roll)

    def is_gone(self, height: int, epoch: int) -> bool:
        """Return whether a recovery has discarded the block that `epoch` finalised at `height`."""
        roll = self.recovery
        return roll is not None and height > roll.height and epoch < roll.epoch

    def _apply_recovery(self, roll: RecoveryRoll) -> None:
        """Enter a recovery's epoch if the log ends at its block, or clear a log that diverges."""
        if self.epoch >= roll.epoch or self.height < roll.height:
            return
        if (self.height, self.head) != (roll.height, roll.head):
            self._forget()
        if (self.height, self.head) == (roll.height, roll.head):
            self.epoch = roll.epoch

    def is_given_up(self, height: int, epoch: int) -> bool:
        """Return whether a block of `epoch` at `height` shows that a recovery abandoned this log.

        That is so if electors of a later epoch than this log's have finalised a height up to its
        next one.
        """
        return height <= self.height + 1 and epoch > self.epoch

    def give_up(self) -> LogStateRecord:
        """Discard the whole log, and return the record that stores the empty state."""
        self._forget()
        if self.recovery is not None:
            self._apply_recovery(self.recovery)
        return self._state_record()

    def _forget(self) -> None:
        self.height, self.head, self.time_ms, self.epoch = 0, GENESIS, 0, FIRST_EPOCH
        self.next_token = 0
        self.ledger.restore(Ledger().state())
        self._blocks.clear()
        self._start = None

    # Serving other peers, and persistence.

    def after(self, height: int, most: int) -> list[LogBlock]:
        """Return up to `most` blocks after `height`, for a peer that lacks them.

        If the next block is no longer kept, the result starts with a later one that carries a
        snapshot.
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
        """Yield the records that rebuild the kept blocks and the ledger after a restart."""
        if self._start is not None:
            yield BlockRecord(self._start[1])
        for shown in self._blocks.values():
            yield BlockRecord(shown)
        if self.height:
            yield self._state_record()

    def _state_record(self) -> LogStateRecord:
        """Build a checkpoint of the ledger at the current height."""
        return LogStateRecord(self.height, self.head, self.time_ms, self.ledger.state(), self.epoch)

    def restore_state(self, record: LogStateRecord) -> None:
        """Load a checkpoint from the journal. One at height 0 means that the log was discarded."""
        if not record.height:
            self._forget()
        self.ledger.restore(record.state)
        self.height, self.head, self.time_ms = record.height, record.head, record.time_ms
        self.epoch = record.epoch

    def restore_block(self, shown: LogBlock, is_past: bool) -> Applied | None:
        """Load a block from the journal, and apply it unless `is_past`.

        A past block precedes the last checkpoint, and is only kept for other peers.
        """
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
        """Assert the invariants that the module docstring lists."""
        self.ledger.check()
        assert len(self._blocks) <= BLOCKS_KEPT, "bounded-chain"
        heights = list(self._blocks)
        assert heights == sorted(heights), "one-chain"
        assert not heights or heights[-1] == self.height, "one-chain"


class Electorates:
    """Tracks which roll of electors decides this peer's log, and which roll is to follow it.

    Attributes:
        roll, bundle: the current roll and its bundle; None and empty before the first.
        newest: the newest roll that the root has signed, as far as this peer knows.
    """

    def __init__(self, keyring: Keyring, mesh: bytes, chain: Chain, out: Outbox) -> None:
        self._keyring = keyring
        self._mesh = mesh
        self._chain = chain
        self._out = out
        self.roll: Roll | None = None
        self.bundle = b""
        self.newest: Roll | None = None
        self._newest_bundle = b""
        """The bundle of `newest`."""

    @property
    def later(self) -> bytes:
        """The bundle of a new roll that the current electors have yet to finalise, or b""."""
        if self.roll is None or self.newest is None or not may_follow(self.newest, self.roll):
            return b""
        return self._newest_bundle

    @property
    def asked(self) -> Roll | None:
        """The roll to which this peer sends its orders: the newest, unless it is joining that one.

        A peer that is not an elector learns only later from the log that the newest roll has taken
        effect.
        """
        roll, newest = self.roll, self.newest
        if roll is None or newest is None or newest.epoch <= roll.epoch:
            return roll
        return roll if self._keyring.peer in newest.electors else newest

    def is_stale(self, bundle: bytes) -> bool:
        """Return whether a bundle was signed by an earlier root key than the current roll was."""
        return is_outdated(bundle, self.bundle)

    def is_foreign(self, bundle: bytes, roll: Roll) -> bool:
        """Return whether a roll has a root's signature, but must not be trusted to decide blocks.

        That is so for a roll of the current or a later epoch that a replaced root has signed. Rolls
        of earlier epochs are trusted, as it may have signed them while it was the root. It is also
        so for a second roll of the current epoch with other electors. A vote names only the epoch,
        so the votes of an elector on both rolls are meant for the current one.
        """
        if self.roll is None or roll.epoch < self.roll.epoch:
            return False
        is_other = roll.epoch == self.roll.epoch and roll.electors != self.roll.electors
        return is_other or self.is_stale(bundle)

    def follow(self, bundle: bytes) -> None:
        """Verify and remember a newly signed roll. A first or recovery roll takes effect at once.

        Any other roll takes effect when the log has finalised it.

        Raises:
            Refused: NoElectorate, if the root has not signed the roll.
        """
        found = open_bundle(bundle, self._mesh, self._keyring)
        if found is None:
            raise Refused("NoElectorate", "the list of electors is not signed by the mesh's root")
        if self.is_stale(bundle) or is_outdated(bundle, self._newest_bundle):
            return
        is_later_root = bool(self._newest_bundle) and is_outdated(self._newest_bundle, bundle)
        if self.newest is None or found.epoch > self.newest.epoch or is_later_root:
            self.newest, self._newest_bundle = found, bundle
        if self.roll is None and not isinstance(found, RecoveryRoll):
            self.take(bundle)
            self._out.persist(LogElectorateRecord(bundle), sync=True)
        elif isinstance(found, RecoveryRoll):
            self.switch(bundle)

    def shown(self, bundle: bytes, roll: RecoveryRoll) -> None:
        """Adopt a recovery roll that arrived with a block which its electors have finalised."""
        is_known = roll.epoch <= self._chain.epoch or self._chain.recovery == roll
        if self.roll is None or roll.epoch > self.roll.epoch:
            self.switch(bundle)
        elif not is_known:
            self.take(bundle)
            self._out.persist(LogElectorateRecord(bundle), sync=True)

    def switch(self, bundle: bytes) -> None:
        """Make a verified roll current if it is newer, store it, and emit `ElectorateSettled`.

        The roll must be a recovery, or be proved by a finalised block.
        """
        roll = open_bundle(bundle, self._mesh, self._keyring)
        assert roll is not None, "a quorum accepted it"
        if self.roll is None or roll.epoch > self.roll.epoch:
            self.take(bundle)
            is_sync = isinstance(roll, RecoveryRoll)
            self._out.persist(LogElectorateRecord(bundle), sync=is_sync)
            self._out.emit(ElectorateSettled(bundle))

    def take(self, bundle: bytes) -> None:
        """Make a verified roll current if it is newer, without storing it or emitting an event."""
        roll = open_bundle(bundle, self._mesh, self._keyring)
        assert roll is not None, "verified before it was written, or settled by a quorum"
        if self.roll is None or roll.epoch > self.roll.epoch:
            self.roll, self.bundle = roll, bundle
        if self._newest_bundle and self.is_stale(self._newest_bundle):
            self.newest, self._newest_bundle = None, b""
        if isinstance(roll, RecoveryRoll):
            self._chain.recover(roll)
