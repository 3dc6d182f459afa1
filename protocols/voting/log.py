"""The ordered log's state machine, which runs one Simplex instance for each height in turn.

    order    a peer sends its order to all electors, which pool each submitter's latest
    height   a view's leader proposes a block of its pooled orders, and Simplex (`simplex.py`)
             finalises the block three message delays later
    applied  every elector applies the block (`chain.py`), and each submitter reads or is sent
             its results (`orders.py`)

An elector starts a height when it has an order to decide, or receives a message for that height. It
runs one height at a time.

The electors change through the log. A new roll, signed by the mesh's root, is put into a block and
decides all heights after it, so no height is ever decided by two rolls.

A peer that lacks blocks asks for them. An elector asks any elector that sends it a message for a
later height. But such messages go only to current electors, and reach neither the electors of a
future roll nor those that were replaced while they were away. So every peer also asks on its own
when the root has signed a roll. That roll's electors ask until their log reaches the height at
which it begins, and all other peers until a block proves that it has begun.

Invariants:
    one-height: the Simplex instance that runs here is of the height after the last block.
    bounded-log: the buffer of early messages has a limit.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

import msgspec

from protocols.effects import Effect
from protocols.identity import Keyring
from protocols.log_clock import READ_NS, LogClock
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import ClocksWanted, MemberDown, MemberForgotten, MemberUp, NeighboursChanged
from protocols.voting import commands, events, messages
from protocols.voting.blocks import Block, instance_of
from protocols.voting.chain import BLOCKS_KEPT, Applied, Chain, Electorates
from protocols.voting.drawing import LotDrawing
from protocols.voting.electorate import EXPECTED_KEY, RecoveryRoll, Roll, electors_in
from protocols.voting.instances import HeightMessage, HeightWire, Instance
from protocols.voting.leases import Leases
from protocols.voting.ledger import state_digest
from protocols.voting.messages import LogBlock, LogEnquiry, LogSeen, LogWant
from protocols.voting.orders import Orders
from protocols.voting.readmission import LogReadmission
from protocols.voting.records import (
    BlockRecord,
    LogElectorateRecord,
    LogStateRecord,
    LogVoteRecord,
    ReadmissionRecord,
    VoteRecord,
)
from protocols.voting.simplex import Leaders
from protocols.voting.votes import Proof
from protocols.wire import encode

SHOWN_LIMIT = 16
"""The most blocks that are sent in one reply to a peer that lacks them."""
REPLY_NS = 100 * MILLISECOND_NS
"""The least time between two requests for blocks to one peer, or two replies to it."""
PAUSE_NS = 120 * MILLISECOND_NS
"""The pause between requests for blocks while they make progress. It exceeds `REPLY_NS`."""
PAUSE_MOST_NS = 5 * SECOND_NS
EARLY_LIMIT = 512
"""The most messages for the following height that are buffered until this one is settled."""


class Log:
    """The state machine of the ordered log at one peer, which may or may not be an elector.

    Attributes:
        instance: the Simplex instance for the next height, if this peer has started it.
    """

    def __init__(
        self, keyring: Keyring, credential: bytes, mesh: bytes, boot: int, clock: LogClock
    ) -> None:
        """Create the machine with an empty log, and no electorate yet.

        Args:
            keyring: signs as this peer.
            credential: this peer's encoded credential chain.
            mesh: the mesh's id, its root's public key.
            boot: how often this peer has started; makes its orders' numbers grow.
            clock: gives the date for blocks.
        """
        self._clock = clock
        self._read_at: Instant | None = None
        """When this elector next reads the others' clocks, if gossip does not do that."""
        self._keyring = keyring
        self._me = keyring.peer
        self._mesh = mesh
        self._is_anew = boot <= 1
        self._out = Outbox()
        self._down: dict[bytes, None] = {}
        chain = self._chain = Chain(keyring, mesh)
        self._electorates = Electorates(keyring, mesh, chain, self._out)
        self._orders = Orders(
            keyring, credential, boot, chain, self._electorates, self._is_down, self._out
        )
        self.instance: Instance | None = None
        self._final: tuple[bytes, Proof] | None = None
        """The block that the instance has finalised, with its proof, until it is applied."""
        self._restored: list[LogVoteRecord] = []
        self._early: deque[tuple[bytes, HeightMessage]] = deque(maxlen=EARLY_LIMIT)
        self._leaders = Leaders()
        self._readmission = LogReadmission(keyring, self._out)
        self._catch_up = CatchUp(self._me, chain, self._electorates, self._is_down, self._out)
        self._leasing = Leases(
            self._me, chain, self._orders, self._is_down, self._out, self._electorates
        )
        self._draws = LotDrawing(keyring, chain, self._orders, self._out, self._electorates)

    # Queries.

    @property
    def height(self) -> int:
        """The height of the last finalised block."""
        return self._chain.height

    @property
    def head(self) -> bytes:
        """The digest of the last finalised block."""
        return self._chain.head

    @property
    def electorate(self) -> Roll | None:
        """The roll that currently decides this log, or None if this peer knows none."""
        return self._roll

    @property
    def _roll(self) -> Roll | None:
        return self._electorates.roll

    @property
    def abstention(self) -> tuple[bool, bool, int]:
        """This elector's readmission status in the log, as a tuple of three values.

        They are whether it is still asking what it had signed, whether its disk is a restored copy,
        and the last height at which it does not sign.
        """
        disk = self._readmission
        return self._is_waiting, disk.is_restored, disk.bar

    @property
    def _is_waiting(self) -> bool:
        """Whether this peer is an elector that is still asking what it had signed."""
        return self._readmission.is_waiting and self._own_roll is not None

    @property
    def _own_roll(self) -> Roll | None:
        """The current roll if this peer is one of its electors, and otherwise None."""
        roll = self._roll
        return roll if roll is not None and self._me in roll.electors else None

    def settled(self, after: int) -> list[LogBlock]:
        """Return the finalised blocks above a height that are still kept, each with its proof."""
        return self._chain.after(after, BLOCKS_KEPT)

    def state(self) -> bytes:
        """Return this peer's encoded ledger, for checkers. This is not a linearisable read."""
        return self._chain.ledger.state()

    def strong_keys(self) -> dict[str, tuple[bytes, int]]:
        """Return the value and version of each user's key, as of the last block applied here."""
        entries = self._chain.ledger.entries()
        entries.pop(EXPECTED_KEY, None)
        return entries

    def strong_value(self, key: str) -> bytes | None:
        """Return the value of a key, as of the last block applied here."""
        return self._chain.ledger.value(key)

    # The interface of a machine.

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Execute a local command or signal, and return its effects.

        Raises:
            Refused: see the command.
        """
        match command:
            case commands.PutInOrder():
                self._orders.accept(command)
            case commands.TakeBack():
                self._orders.take_back(command.request)
            case commands.AskLease():
                self._leasing.ask(command)
            case events.LotWanted():
                self._draws.want(command, now)
            case MemberUp():
                self._down.pop(command.peer, None)
                roll = self._electorates.roll
                if roll is None or command.peer not in roll.electors:
                    return ()
                self._catch_up.ask(command.peer, now)
                self._readmission.ask_soon()
            case NeighboursChanged():
                pass  # The mesh may have begun to forward.
            case MemberDown():
                self._down[command.peer] = None
            case MemberForgotten():
                roll = self._electorates.roll
                if roll is None or command.peer not in roll.electors:
                    self._down.pop(command.peer, None)
            case commands.FollowElectorate() | events.ElectorateHeard():
                self._follow(command.bundle)
            case events.DiskFoundOld():
                # The ballots and the log share one disk, so their finding applies here too.
                if command.where != "log":
                    self.disk_found_old()
            case _:
                raise AssertionError(f"no command of the log: {type(command).__name__}")
        return self._go_on(now)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Handle a message from `link`, and return its effects. An invalid one may be blamed."""
        match message:
            case messages.LogProof() | messages.LogVote() | messages.LogProposal():
                self._on_height(link, message, now)
            case messages.OrderSent() | messages.OrderResult():
                self._orders.hear(link, message, now)
            case messages.LeaseAsk() | messages.LeaseAnswer():
                self._leasing.hear(link, message, now)
            case messages.LogWant():
                self._catch_up.show(link, message.height, now)
            case messages.LogBlock():
                self._on_block(link, message, now)
            case LogEnquiry():
                self._on_enquiry(link, message, now)
            case LogSeen():
                roll = self._own_roll
                if roll is not None and link in roll.electors:
                    self._readmission.on_seen(link, message, roll, self._chain.height)
            case _:
                raise AssertionError(f"no message of the log: {type(message).__name__}")
        return self._go_on(now)

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Handle due timers: resend orders, time out views, and ask for missing blocks."""
        self._orders.wake(now)
        if self.instance is not None:
            self.instance.wake(now)
        return self._go_on(now)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no timer is set."""
        parts = (self._orders, self._catch_up, self._draws, self.instance)
        due = [self._read_at, *(None if part is None else part.deadline() for part in parts)]
        if self._own_roll is not None:
            due.append(self._readmission.due(self._chain.height))
        return min((instant for instant in due if instant is not None), default=None)

    def snapshot(self) -> Iterable[msgspec.Struct]:
        """Yield the records that rebuild the current durable state."""
        if self._electorates.bundle:
            yield LogElectorateRecord(self._electorates.bundle)
        yield from self._readmission.snapshot()
        yield from self._chain.records()
        yield from self._own_votes()

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Rebuild the roll, the ledger and this elector's votes from the journal."""
        records = list(records)
        states = [n for n, each in enumerate(records) if isinstance(each, LogStateRecord)]
        past = states[-1] if states else -1
        if records or not self._is_anew:
            self._readmission.started_again()
        for number, record in enumerate(records):
            match record:
                case LogElectorateRecord():
                    self._electorates.take(record.bundle)
                    self._restored = []
                case LogStateRecord():
                    self._chain.restore_state(record)
                case BlockRecord():
                    applied = self._chain.restore_block(record.block, number < past)
                    self._orders.tell_outsiders(applied)
                case LogVoteRecord():
                    self._restored.append(record)
                case ReadmissionRecord():
                    self._readmission.restore(record)
        self._restored = [e for e in self._restored if e.height == self._chain.height + 1]

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        for part in (self._chain, self._orders, self._leasing):
            part.check()
        assert len(self._early) <= EARLY_LIMIT, "bounded-log"
        if self.instance is not None:
            assert self._roll is not None, "one-height"
            following = instance_of(self._roll.epoch, self._chain.height + 1)
            assert self.instance.name == following, "one-height"
            self.instance.simplex.check()

    # The `Application` of the next height's Simplex instance.

    def propose(self, view: int, parent: bytes, now: Now) -> bytes | None:
        """Build the next block from pooled orders and any new roll; None if there is neither."""
        assert self._roll is not None, "an instance has an electorate"
        orders = self._orders.pool.for_block(self._roll, self._chain.height)
        later = self._electorates.later
        if not orders and not later:
            return None
        now = self._clock.date(self._roll.electors, now)
        chain, state = self._chain, self._chain.next_state()
        time_ms = max(chain.time_ms + 1, chain.floor_ms(now), now.wall_ns // MILLISECOND_NS)
        digest = state_digest(state) if state else b""
        return encode(Block(chain.height + 1, chain.head, time_ms, digest, orders, later))

    def accepts(
        self, view: int, payload: bytes, parent: bytes, nullified_views: int, now: Now
    ) -> bool | None:
        """Return whether a proposed block is valid, or None while its time is too far ahead."""
        assert self._roll is not None, "an instance has an electorate"
        now = self._clock.date(self._roll.electors, now)
        return self._chain.judge(payload, self._roll, self._electorates.bundle, now)

    def finalised(self, payload: bytes, proof: Proof) -> None:
        """Keep the finalised block and its proof, to be applied before this step ends."""
        self._final = (payload, proof)

    def may_sign(self) -> bool:
        """Return whether this elector may sign votes at the next height now."""
        return self._readmission.may_sign(self._chain.height + 1)

    def disk_found_old(self) -> None:
        """Start readmission, as a peer has shown a vote by this elector that its disk lacks."""
        self._readmission.disk_found_old(self._chain.height)

    # Heights.

    def begin(self) -> Instance | None:
        """Return the next height's instance, starting it if needed; None at a non-elector.

        It is also None while this elector's log has not reached the start of its roll's epoch.
        """
        roll = self._own_roll
        if roll is None or roll.epoch != self._chain.epoch:
            return None  # The electors of a future roll must not decide earlier heights.
        if self.instance is None:
            # In a large mesh, gossip may not have probed every elector.
            if unread := [
                peer for peer in self._clock.unread(roll.electors) if not self._is_down(peer)
            ]:
                self._out.emit(ClocksWanted(tuple(unread), 0))
            wire = HeightWire(self._chain.height + 1, roll.epoch)
            self.instance = Instance(
                wire, roll, self._keyring, self, self._leaders, self._is_down, self._out
            )
            for record in self._restored:
                self.instance.restore(record)
            self._restored = []
        return self.instance

    def _drop_instance(self) -> None:
        if self.instance is not None:
            self.instance.close()
        self.instance = self._final = None
        self._restored = []

    def _own_votes(self) -> Iterable[VoteRecord | LogVoteRecord]:
        """Return the records of the votes that this elector has signed at the next height."""
        return self._restored if self.instance is None else self.instance.records

    def _on_height(self, link: bytes, message: HeightMessage, now: Now) -> None:
        roll, following = self._electorates.roll, self._chain.height + 1
        if roll is None or link not in roll.electors:
            return
        if message.epoch not in (0, roll.epoch) and message.height == following:
            return  # It is from before a recovery, or from one that is not known here yet.
        if message.height < following:
            self._catch_up.show(link, message.height - 1, now)
        elif message.height > following:
            if message.height == following + 1:
                self._early.append((link, message))
            self._catch_up.ask(link, now)
        elif (instance := self.begin()) is not None:
            instance.hear(link, message, now)

    def _go_on(self, now: Now) -> tuple[Effect, ...]:
        """Finish a step: submit orders, run Simplex and apply blocks until nothing more changes."""
        while True:
            self._advance_readmission(now)
            self._catch_up.wake(now)
            self._draws.go_on(now)
            self._orders.order_next(self._is_waiting, now)
            is_wanted = bool(self._orders.pool or self._electorates.later or self._restored)
            instance = self.begin() if is_wanted else self.instance
            if instance is not None:
                instance.simplex.reconsider(is_wanted or instance.simplex.is_under_way, now)
            if self._final is None:
                break
            self._add(LogBlock(*self._final, self._electorates.bundle), now)
        self._leasing.settle()
        if self._read_at is not None or self._clock.overlay.forwards:
            self._read_clocks(now.monotonic_ns)
        return self._out.take()

    def _read_clocks(self, now: Instant) -> None:
        roll = self._own_roll
        if roll is None or not self._clock.overlay.forwards:
            self._read_at = None
        elif self._read_at is None:
            self._read_at = now + READ_NS
        elif self._read_at <= now:
            self._read_at = now + READ_NS
            witnesses = self._clock.witnesses(roll.electors)
            others = [peer for peer in witnesses if peer != self._me and not self._is_down(peer)]
            self._out.emit(ClocksWanted(tuple(others), 0))

    def _add(self, shown: LogBlock, now: Now) -> None:
        """Store and apply the next finalised block, and drop the instance of its height."""
        self._out.persist(BlockRecord(shown))
        self._drop_instance()
        self._applied(self._chain.add(shown), now)

    def _applied(self, applied: Applied, now: Now) -> None:
        self._orders.applied(applied)
        if applied.electorate:
            self._switch(applied.electorate)
        early = [each for each in self._early if each[1].height == self._chain.height + 1]
        self._early.clear()
        for link, message in early:
            self._on_height(link, message, now)

    # Readmission.

    def _advance_readmission(self, now: Now) -> None:
        """Advance the enquiry after a restart, and adopt the own votes that others report."""
        roll, height = self._own_roll, self._chain.height
        if roll is None:
            return
        for shown in self._readmission.shown(height, now):
            instance = self.begin() if shown.votes else None
            if shown.height == height and instance is not None:
                instance.hear_own(shown.votes, now)
        for peer in self._readmission.go_on(roll, height, self._is_down, now):
            self._catch_up.ask(peer, now)

    def _on_enquiry(self, link: bytes, message: LogEnquiry, now: Now) -> None:
        """Reply to a restarted elector with this peer's height, and its votes at the next one."""
        roll = self._own_roll
        if roll is None or link not in roll.electors or link == self._me:
            return
        if self._readmission.may_answer(link, now):
            votes = () if self.instance is None else self.instance.votes_of(link)
            self._out.send(link, LogSeen(message.number, self._chain.height, votes))

    # Catching up.

    def _is_down(self, peer: bytes) -> bool:
        return peer in self._down

    def _on_block(self, link: bytes, message: LogBlock, now: Now) -> None:
        """Verify a peer's finalised block, and apply it, install its snapshot or ask for more."""
        found = self._chain.verified(message)
        if found is None:
            self._out.blame(link, "shows a block that no quorum settled")
            return
        block, roll = found
        if self._electorates.is_foreign(message.bundle, roll):
            return
        if isinstance(roll, RecoveryRoll):
            before = self._roll, self._chain.epoch
            self._electorates.shown(message.bundle, roll)
            self._on_roll_change(*before)
        if self._chain.is_gone(block.height, roll.epoch):
            return
        if self._chain.is_given_up(block.height, roll.epoch):
            # Switch first, so that this peer does not decide the same heights again.
            self._switch(message.bundle)
            self._out.persist(self._chain.give_up())
        if block.height <= self._chain.height:
            return
        # It no longer signs under an older roll.
        if self._roll is None or roll.epoch >= self._roll.epoch:
            self._readmission.on_proof(
                block.height, message.proof, roll, self._chain.height, self._own_votes()
            )
        if block.height == self._chain.height + 1 and roll.epoch == self._chain.epoch:
            self._add(msgspec.structs.replace(message, state=b""), now)
        elif message.state and roll.epoch >= self._chain.epoch:
            self._chain.start_from(block, message.state, roll.epoch)
            self._switch(message.bundle)
            self._add(message, now)
        elif not self._is_left_out(roll, block.electorate or message.bundle):
            self._catch_up.ask(link, now)

    # The electorate.

    def _is_left_out(self, settlers: Roll, bundle: bytes) -> bool:
        """Return whether this peer is not an elector, and so needs no further blocks.

        If `settlers` are at least as new as the current roll, and the roll in `bundle` omits this
        peer, that roll is adopted first.
        """
        if self._roll is not None and settlers.epoch >= self._roll.epoch:
            if self._me in electors_in(bundle):
                return False
            self._switch(bundle)
        return self._roll is not None and self._me not in self._roll.electors

    def _follow(self, bundle: bytes) -> None:
        """Pass a newly signed roll to the electorates, the catch-up and the order pool."""
        before = self._roll, self._chain.epoch
        self._electorates.follow(bundle)
        self._catch_up.follow()
        self._orders.follow()
        self._on_roll_change(*before)

    def _on_roll_change(self, roll: Roll | None, epoch: int) -> None:
        """If the roll or the epoch has changed from these, drop the next height's instance.

        Readmission and the pending orders are updated for the new electors too.
        """
        if self._roll is not None and (self._roll is not roll or self._chain.epoch != epoch):
            self._drop_instance()
            self._readmission.electorate_changed()
            self._orders.follow()

    def _switch(self, bundle: bytes) -> None:
        before = self._roll, self._chain.epoch
        self._electorates.switch(bundle)
        self._on_roll_change(*before)


class CatchUp:
    """Requests the blocks that this peer lacks, and sends other peers those that they lack."""

    def __init__(
        self,
        me: bytes,
        chain: Chain,
        electorates: Electorates,
        is_down: Callable[[bytes], bool],
        out: Outbox,
    ) -> None:
        self._me = me
        self._chain = chain
        self._electorates = electorates
        self._is_down = is_down
        self._out = out
        self._sent_at: OrderedDict[tuple[bytes, str], Instant] = OrderedDict()
        """When each peer was last sent a request or a reply, for the rate limit."""
        self._wanted: Roll | None = None
        self._at: Instant = 0
        self._pause = PAUSE_NS
        self._turn = me[0]  # Peers start at different electors, as a whole mesh may ask at once.
        self._height = 0

    def ask(self, peer: bytes, now: Now) -> None:
        """Ask an elector for newer blocks, if this peer is an elector or awaits a new roll."""
        roll = self._electorates.roll
        if roll is None or peer == self._me or peer not in roll.electors:
            return
        has_part = self._me in roll.electors or self._wanted is not None
        if has_part and self._may_send(peer, "ask", now):
            self._out.send(peer, LogWant(self._chain.height))

    def show(self, peer: bytes, height: int, now: Now) -> None:
        """Send an elector the blocks after `height`, or any other peer only the last block.

        An elector that lacks no block is sent the last one too, because a recovery may have
        abandoned its log.
        """
        roll = self._electorates.roll
        if roll is None or peer == self._me or not self._may_send(peer, "show", now):
            return
        if peer not in roll.electors or height >= self._chain.height:
            height = self._chain.height - 1
        shown = self._chain.after(height, SHOWN_LIMIT)
        for each in shown:
            self._out.send(peer, each)

    def _may_send(self, peer: bytes, what: str, now: Now) -> bool:
        """Return whether the rate limit allows this kind of message to a peer, and record it."""
        while self._sent_at and next(iter(self._sent_at.values())) <= now.monotonic_ns - REPLY_NS:
            self._sent_at.popitem(last=False)
        if (peer, what) in self._sent_at:
            return False
        self._sent_at[(peer, what)] = now.monotonic_ns
        return True

    # Following a new roll.

    def follow(self) -> None:
        """Start asking for blocks if the root has signed a new roll, until that roll has begun."""
        if self._wanted != self._electorates.newest:
            self._wanted, self._at, self._pause = self._electorates.newest, 0, PAUSE_NS

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no new roll is awaited."""
        return None if self._wanted is None else self._at

    def wake(self, now: Now) -> None:
        """Ask one elector for blocks, with back-off, until the newest roll has begun here.

        The electors of both the newest and the current roll are tried in turn. Those of the newest
        may all be new, and that roll may never be finalised.
        """
        wanted, today = self._wanted, self._electorates.roll
        if wanted is None or today is None or now.monotonic_ns < self._at:
            return
        epoch = self._chain.epoch if self._me in wanted.electors else today.epoch
        if epoch >= wanted.epoch or wanted != self._electorates.newest:
            self._wanted = None
            return
        is_progress = self._chain.height > self._height
        self._pause = PAUSE_NS if is_progress else min(2 * self._pause, PAUSE_MOST_NS)
        self._at = now.monotonic_ns + self._pause
        self._height = self._chain.height
        self._turn += not is_progress
        electors = dict.fromkeys((*wanted.electors, *today.electors))
        others = [peer for peer in electors if peer != self._me and not self._is_down(peer)]
        if others:
            self._out.send(others[self._turn % len(others)], LogWant(self._height))
