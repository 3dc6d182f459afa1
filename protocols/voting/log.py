"""The machine of the ordered log: one Simplex instance a height, one after another.

    order    a peer → all electors, which keep the last one of each
    height   the leader of a view proposes a block of the orders it has; it is settled like a
             ballot's set (`simplex.py`): three delays from the proposal to the finalisation
    applied  every elector applies it (`chain.py`); its submitter knows, or is told (`orders.py`)

A height begins when there is an order to settle, or another elector speaks of it; one at a time.

Electors change through the log. A later roll, signed by the mesh's root, is put into a block
and settles all heights after it, so none is ever settled by two rolls.

Who lacks blocks asks for them, and is shown them. An elector asks whoever speaks of a height
further ahead. Nobody speaks of heights to anybody else: not to the electors of a roll to come, nor
to those that were replaced while they were away. So every peer asks by itself when the root has
signed a roll. Its electors do until their log is where it begins, all others until a block proves
that it has begun.

Invariants:
    one-height: the Simplex instance that runs here is of the height after the last block.
    bounded-log: early messages have a limit.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

import msgspec

from protocols.effects import Effect
from protocols.identity import Keyring
from protocols.log_clock import LogClock
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import ClocksWanted, MemberDown, MemberForgotten, MemberUp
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
"""Blocks shown at one time to one that lacks them."""
REPLY_NS = 100 * MILLISECOND_NS
"""Between two times that one peer is asked, or shown something."""
PAUSE_NS = 120 * MILLISECOND_NS
"""Between two questions while there is progress; longer than one answer keeps from the next."""
PAUSE_MOST_NS = 5 * SECOND_NS
EARLY_LIMIT = 512
"""Messages about the next height that are kept until this one is settled."""


class Log:
    """The log at one peer.

    Attributes:
        instance: what settles the next height, if that has begun here.
    """

    def __init__(
        self, keyring: Keyring, credential: bytes, mesh: bytes, boot: int, clock: LogClock
    ) -> None:
        """Begins before the first block, without an electorate.

        Args:
            keyring: signs as this peer.
            credential: this peer's encoded credential chain.
            mesh: the mesh's id, its root's public key.
            boot: how often this peer has started; makes its orders' numbers grow.
            clock: gives the date for blocks.
        """
        self._clock = clock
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
        """What it has finalised."""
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
        """That block's digest."""
        return self._chain.head

    @property
    def electorate(self) -> Roll | None:
        """Whose log it is."""
        return self._roll

    @property
    def _roll(self) -> Roll | None:
        return self._electorates.roll

    @property
    def abstention(self) -> tuple[bool, bool, int]:
        """Whether it waits, is on an older copy of its disk; the last height it is silent at."""
        disk = self._readmission
        return self._is_waiting, disk.is_restored, disk.bar

    @property
    def _is_waiting(self) -> bool:
        """Whether this peer is an elector that does not know yet what it signed."""
        return self._readmission.is_waiting and self._own_roll is not None

    @property
    def _own_roll(self) -> Roll | None:
        """The electors, where this peer is one."""
        roll = self._roll
        return roll if roll is not None and self._me in roll.electors else None

    def settled(self, after: int) -> list[LogBlock]:
        """The blocks above a height, as far as they are kept, each with its proof."""
        return self._chain.after(after, BLOCKS_KEPT)

    def state(self) -> bytes:
        """The ledger as it is here, for checkers: not a linearisable read."""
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
        """Takes local intent.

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
                self._catch_up.ask(command.peer, now)
                self._readmission.ask_soon()
            case MemberDown():
                self._down[command.peer] = None
            case MemberForgotten():
                roll = self._electorates.roll
                if roll is None or command.peer not in roll.electors:
                    self._down.pop(command.peer, None)
            case commands.FollowElectorate() | events.ElectorateHeard():
                self._follow(command.bundle)
            case events.DiskFoundOld():
                # What ballots were shown holds for the log: there is one disk.
                if command.where != "log":
                    self.disk_found_old()
            case _:
                raise AssertionError(f"no command of the log: {type(command).__name__}")
        return self._go_on(now)

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Takes a remote message; what does not fit is dropped, or blamed."""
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
        """Does all that is due."""
        self._orders.wake(now)
        if self.instance is not None:
            self.instance.wake(now)
        return self._go_on(now)

    def deadline(self) -> Instant | None:
        """When `wake` is wanted."""
        parts = (self._orders, self._catch_up, self._draws, self.instance)
        due = [None if part is None else part.deadline() for part in parts]
        if self._own_roll is not None:
            due.append(self._readmission.due(self._chain.height))
        return min((instant for instant in due if instant is not None), default=None)

    def snapshot(self) -> Iterable[msgspec.Struct]:
        """The records that give today's durable state."""
        if self._electorates.bundle:
            yield LogElectorateRecord(self._electorates.bundle)
        yield from self._readmission.snapshot()
        yield from self._chain.records()
        yield from self._own_votes()

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Takes the records of an earlier life."""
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
        """Asserts the invariants."""
        for part in (self._chain, self._orders, self._leasing):
            part.check()
        assert len(self._early) <= EARLY_LIMIT, "bounded-log"
        if self.instance is not None:
            assert self._roll is not None, "one-height"
            following = instance_of(self._roll.epoch, self._chain.height + 1)
            assert self.instance.name == following, "one-height"
            self.instance.simplex.check()

    # What the instance of the next height asks.

    def propose(self, view: int, parent: bytes, now: Now) -> bytes | None:
        """A block of the orders that are here; None where there are none."""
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
        """Whether a block may be the next."""
        assert self._roll is not None, "an instance has an electorate"
        now = self._clock.date(self._roll.electors, now)
        return self._chain.judge(payload, self._roll, self._electorates.bundle, now)

    def finalised(self, payload: bytes, proof: Proof) -> None:
        """The next block is settled."""
        self._final = (payload, proof)

    def may_sign(self) -> bool:
        """Whether this elector may sign at the next height now."""
        return self._readmission.may_sign(self._chain.height + 1)

    def disk_found_old(self) -> None:
        """Somebody has shown a vote of its own that its disk did not have."""
        self._readmission.disk_found_old(self._chain.height)

    # Heights.

    def begin(self) -> Instance | None:
        """The instance of the next height, where this peer settles it."""
        roll = self._own_roll
        if roll is None or roll.epoch != self._chain.epoch:
            return None  # those of a roll to come must not settle what came before
        if self.instance is None:
            # In a large mesh, gossip takes minutes to probe every elector by itself.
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
        """What this elector has signed at the next height."""
        return self._restored if self.instance is None else self.instance.records

    def _on_height(self, link: bytes, message: HeightMessage, now: Now) -> None:
        roll, following = self._electorates.roll, self._chain.height + 1
        if roll is None or link not in roll.electors:
            return
        if message.epoch not in (0, roll.epoch) and message.height == following:
            return  # of those before a recovery, or after one that has not got here yet
        if message.height < following:
            self._catch_up.show(link, message.height - 1, now)
        elif message.height > following:
            if message.height == following + 1:
                self._early.append((link, message))
            self._catch_up.ask(link, now)
        elif (instance := self.begin()) is not None:
            instance.hear(link, message, now)

    def _go_on(self, now: Now) -> tuple[Effect, ...]:
        """Goes on until nothing follows any more from what was just told."""
        while True:
            self._look_at_disk(now)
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
        return self._out.take()

    def _add(self, shown: LogBlock, now: Now) -> None:
        """The next block is final."""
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

    # This elector's own disk.

    def _look_at_disk(self, now: Now) -> None:
        """Asks what it has signed where that is not known, and keeps to what others show."""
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
        """An elector has started, and asks what was seen of it."""
        roll = self._own_roll
        if roll is None or link not in roll.electors or link == self._me:
            return
        if self._readmission.may_answer(link, now):
            votes = () if self.instance is None else self.instance.votes_of(link)
            self._out.send(link, LogSeen(message.number, self._chain.height, votes))

    # Behind, or ahead.

    def _is_down(self, peer: bytes) -> bool:
        return peer in self._down

    def _on_block(self, link: bytes, message: LogBlock, now: Now) -> None:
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
            self._look_who_settles(*before)
        if self._chain.is_gone(block.height, roll.epoch):
            return
        if self._chain.is_given_up(block.height, roll.epoch):
            self._switch(message.bundle)  # first, for this peer must not settle the same again
            self._out.persist(self._chain.give_up())
        if block.height <= self._chain.height:
            return
        if self._roll is None or roll.epoch >= self._roll.epoch:  # else it signs there no more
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
        """Whether today's electors have settled a roll without this peer: it needs no more."""
        if self._roll is not None and settlers.epoch >= self._roll.epoch:
            if self._me in electors_in(bundle):
                return False
            self._switch(bundle)
        return self._roll is not None and self._me not in self._roll.electors

    def _follow(self, bundle: bytes) -> None:
        """The root has signed a roll: the first is followed, a later one goes through the log."""
        before = self._roll, self._chain.epoch
        self._electorates.follow(bundle)
        self._catch_up.follow()
        self._orders.follow()
        self._look_who_settles(*before)

    def _look_who_settles(self, roll: Roll | None, epoch: int) -> None:
        """Drops the instance of the next height where other electors settle it than before."""
        if self._roll is not None and (self._roll is not roll or self._chain.epoch != epoch):
            self._drop_instance()
            self._readmission.electorate_changed()
            self._orders.follow()

    def _switch(self, bundle: bytes) -> None:
        before = self._roll, self._chain.epoch
        self._electorates.switch(bundle)
        self._look_who_settles(*before)


class CatchUp:
    """How a peer gets the blocks that it lacks, and shows others those that they lack."""

    def __init__(
        self,
        me: bytes,
        chain: Chain,
        electorates: Electorates,
        is_down: Callable[[bytes], bool],
        out: Outbox,
    ) -> None:
        """Takes this peer, its log and whose it is, who is dead, and where effects go."""
        self._me = me
        self._chain = chain
        self._electorates = electorates
        self._is_down = is_down
        self._out = out
        self._said: OrderedDict[tuple[bytes, str], Instant] = OrderedDict()
        """What was said to whom in the last moments."""
        self._wanted: Roll | None = None
        self._at: Instant = 0
        self._pause = PAUSE_NS
        self._turn = me[0]  # a whole mesh may ask at once, and not the same one
        self._height = 0

    def ask(self, peer: bytes, now: Now) -> None:
        """Asks an elector for the blocks after this peer's last, if it has a part in the log."""
        roll = self._electorates.roll
        if roll is None or peer == self._me or peer not in roll.electors:
            return
        has_part = self._me in roll.electors or self._wanted is not None
        if has_part and self._may(peer, "ask", now):
            self._out.send(peer, LogWant(self._chain.height))

    def show(self, peer: bytes, height: int, now: Now) -> None:
        """Shows an elector the blocks after a height, and any other peer the last block.

        An elector that lacks none is shown the last, too: a recovery may have given up its log.
        """
        roll = self._electorates.roll
        if roll is None or peer == self._me or not self._may(peer, "show", now):
            return
        if peer not in roll.electors or height >= self._chain.height:
            height = self._chain.height - 1
        shown = self._chain.after(height, SHOWN_LIMIT)
        for each in shown:
            self._out.send(peer, each)

    def _may(self, peer: bytes, what: str, now: Now) -> bool:
        """Whether to say it to a peer now; it counts as said."""
        while self._said and next(iter(self._said.values())) <= now.monotonic_ns - REPLY_NS:
            self._said.popitem(last=False)
        if (peer, what) in self._said:
            return False
        self._said[(peer, what)] = now.monotonic_ns
        return True

    # Who the electors are.

    def follow(self) -> None:
        """The root has signed a roll: its electors need the log up to where it begins."""
        if self._wanted != self._electorates.newest:
            self._wanted, self._at, self._pause = self._electorates.newest, 0, PAUSE_NS

    def deadline(self) -> Instant | None:
        """When `wake` is wanted."""
        return None if self._wanted is None else self._at

    def wake(self, now: Now) -> None:
        """Asks the electors of the newest roll and of today's, until that roll has begun here.

        Those of the newest may all be new; and it may be a roll that is never settled.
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
