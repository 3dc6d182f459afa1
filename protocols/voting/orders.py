"""What is to be put in order: this peer's own requests, and what it hears of others'.

A peer has one order under way. Meanwhile its requests wait, and go together into the next
one. An order is said again until it is applied; a later one of the same submitter replaces it.
An elector reads what came of its own from its copy of the log, and is told by nobody.

Peers that are no electors, the *outsiders*, have their orders settled, too, as the clients of PBFT
do (Castro and Liskov, *Practical Byzantine fault tolerance*, 1999, §4.1). An outsider signs its
order and sends it to all electors. Each elector that has applied it replies with what came of it,
and what f + 1 of them reply alike is so, for one of those is honest. The outsider says its order
again until then; the ledger carries it out once, and an elector replies from what it has kept.
Where an outsider tells one elector alone, that one would wait for leaders that know of nothing to
settle; so an order that is not settled soon is passed on to the others.

If n - f electors have answered and no f + 1 of them report the same result, the outcome is
`unknown`: the order has either been executed already, or never will be.

The ledger permanently keeps the last order number of every submitter, so that no old order can run
again. An outsider's first order must include its credential, so that nobody can fill this table
with invented peers. The ledger ignores revocations, because electors learn of them at different
times. The transport refuses revoked peers instead.

A block is committed in three message delays and two syncs. An outsider's order takes two more
delays, and is still linearizable.

Invariants:
    one-order: this peer has one order under way, and its numbers grow for ever.
    bounded-orders: what waits has a limit, and one order is kept of each submitter.
    bounded-results: what is kept to answer outsiders once more has a limit.
"""

import hashlib
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence

import msgspec

from mesh.definitions.quantities import size_text
from protocols.credentials import CHAIN_LIMIT
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.quorum import tolerated
from protocols.voting.blocks import (
    ACTIONS_LIMIT,
    BLOCK_LIMIT,
    EXCLUSIVE_PREFIX,
    ORDER_LIMIT,
    ORDERS_LIMIT,
    Order,
    SignedOrder,
    are_readable,
    is_open_to_outsiders,
    is_reserved,
    open_order,
    read_order,
    sign_order,
    values_of,
)
from protocols.voting.chain import Applied, Chain, Electorates
from protocols.voting.commands import PutInOrder
from protocols.voting.electorate import Roll
from protocols.voting.events import PutInOrderDone
from protocols.voting.ledger import PARTS_LIMIT, Action, Result
from protocols.voting.messages import OrderResult, OrderSent
from protocols.wire import encode

OUTSIDERS_LIMIT = 512
"""Outsiders whose orders wait here at one time."""
PASSED_LIMIT = 16
"""Outsiders' orders that one elector has passed on, and that wait here."""
PASS_ON_NS = 100 * MILLISECOND_NS
"""After so long an outsider's order is passed on to the other electors."""
BLOCK_MARGIN = 8 * 1024
"""Bytes of a block that are not orders."""
SIGNED_MARGIN = 80
"""Bytes that an order takes in a block besides its body."""
KEPT_LIMIT = 512
"""Outsiders whose last results are kept."""
KEPT_BYTES = 8 * 1024 * 1024
AGAIN_NS = 500 * MILLISECOND_NS
"""So often at most an outsider is told the same."""
_results_decoder = msgspec.msgpack.Decoder(tuple[Result, ...])
WAITING_LIMIT = 1_024
"""Requests of this peer's own that wait for its next order."""
RETRY_NS = SECOND_NS
BUSY_RETRY_NS = SECOND_NS // 10
UNKNOWN = "unknown"
"""The reason of a result that nobody can tell."""
REQUEST_LIMIT = ORDER_LIMIT - CHAIN_LIMIT - 256
"""Bytes of the actions in one order."""


def digest_of_order(order: Order) -> bytes:
    """What an answer names an order by: an earlier life may have used its number."""
    return hashlib.sha256(encode(order)).digest()


class UnderWay(msgspec.Struct, frozen=True):
    """This peer's own order, until it knows what came of it."""

    order: Order
    requests: tuple[PutInOrder, ...]
    signed: SignedOrder


class Orders:
    """The orders that one peer knows.

    Attributes:
        pool: those that wait to be put in order.
        replies: what their submitters are told, where they are no electors.
        leases: answers to requests with numbers below zero: those of `Leases`.
    """

    def __init__(
        self, keyring: Keyring, credential: bytes, boot: int, chain: Chain,
        electorates: Electorates, is_down: Callable[[bytes], bool], out: Outbox,
    ) -> None:  # fmt: skip
        """Takes who this peer is, the log and whose it is, who is dead, and where effects go."""
        self._keyring = keyring
        self._me = keyring.peer
        self._credential = credential
        self._number = boot << 32
        self._chain = chain
        self._ledger = chain.ledger
        self._electorates = electorates
        self._is_down = is_down
        self._out = out
        self.pool = OrderPool(keyring, chain, out)
        self.replies = OrderReplies(self.pool, out)
        self._waiting: deque[PutInOrder] = deque()
        self._own: UnderWay | None = None
        self._resend: Instant = 0
        self.leases: list[PutInOrderDone] = []

    @property
    def _is_outsider(self) -> bool:
        """Whether this peer is no elector, and is told what came of its orders."""
        asked = self._electorates.asked
        return asked is not None and self._me not in asked.electors

    # Own requests.

    def accept(self, command: PutInOrder) -> None:
        """Takes a request of this peer's own.

        Raises:
            Refused: see `PutInOrder`.
        """
        roll = self._electorates.asked
        if roll is None:
            raise Refused(
                "NoElectorate", "this peer knows no electors (voting peers) yet: try again"
            )
        if not self._is_outsider and roll.epoch != self._chain.epoch:
            raise Refused(
                "Busy",
                "this peer has not caught up with the other electors (voting peers) yet: try "
                "again shortly",
                RETRY_NS,
            )
        require_quorum(roll, self._is_down)
        encoded = encode(command.actions)
        size = len(encoded)
        if not command.actions or len(command.actions) > ACTIONS_LIMIT or size > REQUEST_LIMIT:
            text = (
                f"a request must have 1 to {ACTIONS_LIMIT} actions and at most "
                f"{size_text(REQUEST_LIMIT)}, and this one has {size_text(size, REQUEST_LIMIT)}"
            )
            raise Refused("TooLarge", text)
        if not are_readable(encoded):
            text = (
                f"a transaction can have at most {PARTS_LIMIT} checks, writes, reads or leases: "
                "split it"
            )
            raise Refused("TooLarge", text)
        if command.request >= 0 and any(map(is_reserved, command.actions)):
            text = (
                f"lease names that start with {EXCLUSIVE_PREFIX} are reserved for exclusive "
                "tasks: choose another name"
            )
            raise Refused("Reserved", text)
        if self._is_outsider and not is_open_to_outsiders(command.actions):
            text = (
                f"this peer is not an elector, so one request can read at most {PARTS_LIMIT} values"
            )
            raise Refused("TooLarge", text)
        if len(self._waiting) >= WAITING_LIMIT:
            raise Refused(
                "Busy",
                f"this peer already has {WAITING_LIMIT} requests waiting for the electors "
                "(voting peers) to commit them, which is the limit: try again shortly",
                BUSY_RETRY_NS,
            )
        self._waiting.append(command)

    def take_back(self, request: int) -> None:
        """Forgets a request that is in no order yet.

        Raises:
            Refused: see `TakeBack`.
        """
        if self._own is not None and any(each.request == request for each in self._own.requests):
            text = "the request was already sent to the electors, and may still take effect"
            raise Refused("OutcomeUnknown", text)
        self._waiting = deque(each for each in self._waiting if each.request != request)

    def is_under_way(self, command: PutInOrder) -> bool:
        """Whether it is not known yet what came of a request."""
        return command in self._waiting or (self._own is not None and command in self._own.requests)

    def order_next(self, is_returning: bool, now: Now) -> None:
        """Makes the next order, of as much as fits of what waits.

        An elector that is returning has none before it knows what it asked in earlier lives.
        """
        if self._own is not None or not self._waiting or (is_returning and not self._is_outsider):
            return
        batch: list[PutInOrder] = []
        actions: list[Action] = []
        size = values = 0
        while self._waiting:
            following = self._waiting[0].actions
            size += len(encode(following))
            count = len(actions) + len(following)
            values += values_of(following)
            if batch and (count > ACTIONS_LIMIT or size > REQUEST_LIMIT or values > PARTS_LIMIT):
                break
            batch.append(self._waiting.popleft())
            actions.extend(following)
        last = self._ledger.applied(self._me)
        self._number = max(self._number, last) + 1
        credential = b"" if last else self._credential
        order = Order(self._me, self._number, tuple(actions), credential)
        signed = sign_order(self._keyring, order.number, order.actions, credential)
        self._own = UnderWay(order, tuple(batch), signed)
        self.replies.begin()
        self._wait_in_pool()
        self._send(now)

    def _wait_in_pool(self) -> None:
        roll = self._electorates.roll
        if self._own is not None and roll is not None and self._me in roll.electors:
            self.pool.put(self._own.order, self._own.signed)

    def _send(self, now: Now) -> None:
        """Sends it to the electors of today and of the newest roll, for that may lack this one."""
        assert self._own is not None, "one-order"
        self._resend = now.monotonic_ns + RETRY_NS
        rolls = (self._electorates.roll, self._electorates.asked)
        electors = dict.fromkeys(peer for roll in rolls if roll for peer in roll.electors)
        for elector in electors:
            if elector != self._me:
                self._out.send(elector, OrderSent(self._own.signed))

    def wake(self, now: Now) -> None:
        """Says again what is not applied yet, and passes on what others may lack."""
        if self._electorates.roll is not None:
            self.pool.pass_on(self._electorates.roll, now)
        if self._own is not None and now.monotonic_ns >= self._resend:
            self._send(now)

    def deadline(self) -> Instant | None:
        """When `wake` is wanted."""
        passing = self.pool.deadline()
        if self._own is None:
            return passing
        return self._resend if passing is None else min(self._resend, passing)

    # What others say.

    def hear(self, link: bytes, message: OrderSent | OrderResult, now: Now) -> None:
        """A peer asks this elector, or passes an order on; or an elector answers this outsider."""
        roll = self._electorates.roll
        if isinstance(message, OrderResult):
            self._on_result(link, message)
        elif roll is not None and self._me in roll.electors:
            order = self.pool.hear(link, message.order, roll, now)
            is_outsider = order is not None and order.submitter == link not in roll.electors
            last = self._ledger.applied(link)
            if order is not None and is_outsider and order.number <= last:
                self.replies.again(order, last, now)

    def _on_result(self, link: bytes, message: OrderResult) -> None:
        own, roll = self._own, self._electorates.asked
        if own is None or roll is None or link not in roll.electors:
            return
        if message.order != digest_of_order(own.order):
            return
        told = self.replies.hear(link, message, roll)
        if told is None:
            return
        self._number = max(self._number, told.number)
        if told.results is None:
            self._give_up()
        else:
            self._answer(told.results, told.height, told.time_ms)

    # What came of them.

    def applied(self, applied: Applied) -> None:
        """A block was applied: answers this peer's own requests, and outsiders."""
        self.tell_outsiders(applied)
        for order, results in zip(applied.orders, applied.results, strict=True):
            # An earlier life on a later disk may have used the number for something else.
            if self._own is not None and order == self._own.order:
                self._answer(results, applied.height, applied.time_ms)
        self.pool.drop_applied()
        if self._own is not None and self._own.order.number <= self._ledger.applied(self._me):
            # It was among blocks that came as a state: what it led to is not known here.
            self._give_up()

    def tell_outsiders(self, applied: Applied | None) -> None:
        """A block was applied, perhaps in an earlier life that did not come to tell them."""
        if applied is not None and self._electorates.roll is not None:
            self.replies.applied(applied, self._electorates.roll)

    def follow(self) -> None:
        """Others may be the electors now."""
        if self._electorates.roll is not None:
            self.pool.keep(self._electorates.roll.electors)
        self._wait_in_pool()
        if not self._is_outsider:
            return
        if self._own is not None and not self._chain.admits(self._own.order):
            self._give_up()
        waiting = list(self._waiting)
        self._waiting = deque(each for each in waiting if is_open_to_outsiders(each.actions))
        for command in waiting:
            if not is_open_to_outsiders(command.actions):
                self._tell(command, _unknown(command.actions), 0, 0)

    def _answer(self, results: tuple[Result, ...], height: int, time_ms: int) -> None:
        assert self._own is not None, "one-order"
        place = 0
        for command in self._own.requests:
            found = results[place : place + len(command.actions)]
            place += len(command.actions)
            self._tell(command, found, height, time_ms)
        self._own = None

    def _tell(
        self, command: PutInOrder, results: tuple[Result, ...], height: int, time_ms: int
    ) -> None:
        done = PutInOrderDone(command.request, height, time_ms, results)
        if command.request < 0:
            self.leases.append(done)
        else:
            self._out.emit(done)

    def _give_up(self) -> None:
        """Answers that the outcome is unknown: nobody is left who could tell."""
        assert self._own is not None, "one-order"
        self._answer(_unknown(self._own.order.actions), 0, 0)

    def check(self) -> None:
        """Asserts the invariants."""
        assert len(self._waiting) <= WAITING_LIMIT, "bounded-orders"
        assert self._own is None or self._own.order.number <= self._number, "one-order"
        self.pool.check()
        self.replies.check()


class Pooled(msgspec.Struct, frozen=True):
    """An order that waits: who brought it, and whether it may stand in a block as an outsider's."""

    number: int
    signed: SignedOrder
    brought: bytes
    is_open: bool


def _is_news(order: Order, link: bytes, known: Pooled) -> bool:
    """Whether an order replaces the known one: it is later, or now its submitter brings it."""
    who = order.submitter
    return (order.number, link == who) > (known.number, known.brought == who)


class OrderPool:
    """Orders that are signed, and newer than what was applied."""

    def __init__(self, keyring: Keyring, chain: Chain, out: Outbox) -> None:
        """Takes who this peer is, the log so far, and where effects go."""
        self._keyring = keyring
        self._me = keyring.peer
        self._chain = chain
        self._ledger = chain.ledger
        self._out = out
        self._orders: dict[bytes, Pooled] = {}
        self._passing: deque[tuple[Instant, bytes, int]] = deque()

    def __bool__(self) -> bool:
        """Whether there is something to settle."""
        return bool(self._orders)

    def put(self, order: Order, signed: SignedOrder) -> None:
        """Takes this elector's own order."""
        is_open = self._chain.admits(order)
        self._orders[self._me] = Pooled(order.number, signed, self._me, is_open)

    def hear(self, link: bytes, signed: SignedOrder, roll: Roll, now: Now) -> Order | None:
        """Takes an order from its submitter, or an outsider's from another elector.

        Returns:
            The order; None where it is none.
        """
        order = open_order(signed, self._keyring)
        if order is None:
            self._out.blame(link, "sent a request without a valid signature")
            return None
        who = order.submitter
        known = self._orders.get(who)
        if who == self._me or order.number <= self._ledger.applied(who):
            return order
        if known is not None and not _is_news(order, link, known):
            return order
        is_open = self._chain.admits(order)
        if who not in roll.electors:
            if not is_open or (known is None and not self._has_room(link, who, roll)):
                return order
            if link == who:
                self._passing.append((now.monotonic_ns + PASS_ON_NS, who, order.number))
        elif link != who:
            return order
        self._orders[who] = Pooled(order.number, signed, link, is_open)
        return order

    def _has_room(self, link: bytes, submitter: bytes, roll: Roll) -> bool:
        """Outsiders bring their own; of an elector's word for them only so much is taken."""
        if link == submitter:
            waiting = sum(each.brought == who for who, each in self._orders.items())
            return waiting < OUTSIDERS_LIMIT
        passed = sum(each.brought == link != who for who, each in self._orders.items())
        return link in roll.electors and passed < PASSED_LIMIT

    def is_from(self, submitter: bytes) -> bool:
        """Whether a submitter has brought its waiting order here itself."""
        pooled = self._orders.get(submitter)
        return submitter != self._me and pooled is not None and pooled.brought == submitter

    def actions_of(self, submitter: bytes) -> tuple[Action, ...]:
        """The actions in the order of a submitter that waits here."""
        pooled = self._orders.get(submitter)
        return () if pooled is None else read_order(pooled.signed).actions

    def pass_on(self, roll: Roll, now: Now) -> None:
        """Tells the other electors of outsiders' orders that have waited for long."""
        while self._passing and self._passing[0][0] <= now.monotonic_ns:
            _, who, number = self._passing.popleft()
            pooled = self._orders.get(who)
            if pooled is not None and pooled.number == number and who not in roll.electors:
                others = (elector for elector in roll.electors if elector != self._me)
                for each in others:
                    self._out.send(each, OrderSent(pooled.signed))

    def deadline(self) -> Instant | None:
        """When `pass_on` is wanted."""
        return self._passing[0][0] if self._passing else None

    def for_block(self, roll: Roll, height: int) -> tuple[SignedOrder, ...]:
        """The orders of a block, as many as it holds.

        Each height begins with another elector, and every other one with the outsiders, those first
        that wait longest: neither electors nor outsiders can keep the others out.
        """
        first = height % len(roll.electors)
        electors = [*roll.electors[first:], *roll.electors[:first]]
        outsiders = [who for who in self._orders if who not in roll.electors]
        orders: list[SignedOrder] = []
        size = BLOCK_MARGIN
        for who in (*outsiders, *electors) if height % 2 else (*electors, *outsiders):
            if who not in self._orders:
                continue
            signed = self._orders[who].signed
            size += len(signed.body) + SIGNED_MARGIN
            if size > BLOCK_LIMIT or len(orders) == ORDERS_LIMIT:
                break
            orders.append(signed)
        return tuple(orders)

    def drop_applied(self) -> None:
        """Forgets the orders that were applied."""
        for who, pooled in list(self._orders.items()):
            if pooled.number <= self._ledger.applied(who):
                del self._orders[who]
        while self._passing and self._passing[0][1] not in self._orders:
            self._passing.popleft()

    def keep(self, electors: Sequence[bytes]) -> None:
        """These are the electors from now on: of all others only what outsiders may ask is kept."""
        self._orders = {
            who: pooled for who, pooled in self._orders.items() if who in electors or pooled.is_open
        }

    def check(self) -> None:
        """Asserts the invariants."""
        most = OUTSIDERS_LIMIT + ORDERS_LIMIT * (PASSED_LIMIT + 1)
        assert len(self._orders) <= most, "bounded-orders"


class Reply(msgspec.Struct, frozen=True):
    """What came of this outsider's order, as far as electors can tell.

    Attributes:
        height, time_ms: where it was applied; 0 where that is not known.
        results: of its actions; None where that is not known.
        number: orders up to it are not applied any more.
    """

    height: int
    time_ms: int
    results: tuple[Result, ...] | None
    number: int


class OrderReplies:
    """What an elector tells outsiders, and what an outsider is told."""

    def __init__(self, pool: OrderPool, out: Outbox) -> None:
        """Takes the orders that wait, and where effects go."""
        self._pool = pool
        self._out = out
        self._kept: OrderedDict[bytes, tuple[OrderResult, Instant]] = OrderedDict()
        self._bytes = 0
        self._answers: dict[bytes, OrderResult] = {}

    # At an elector.

    def applied(self, applied: Applied, roll: Roll) -> None:
        """Tells outsiders what came of their orders; those that have not asked here may yet."""
        for order, results in zip(applied.orders, applied.results, strict=True):
            if order.submitter in roll.electors:
                continue
            told = OrderResult(
                digest_of_order(order), order.number, applied.height, applied.time_ms,
                encode(results),
            )  # fmt: skip
            self._keep(order.submitter, told)
            if self._pool.is_from(order.submitter):
                self._out.send(order.submitter, told)

    def _keep(self, outsider: bytes, told: OrderResult) -> None:
        before = self._kept.pop(outsider, None)
        self._bytes += len(told.results) - (len(before[0].results) if before else 0)
        self._kept[outsider] = told, 0
        while len(self._kept) > KEPT_LIMIT or self._bytes > KEPT_BYTES:
            _, (oldest, _) = self._kept.popitem(last=False)
            self._bytes -= len(oldest.results)

    def again(self, order: Order, last: int, now: Now) -> None:
        """An outsider says an order of which none up to `last` is applied any more."""
        outsider, digest = order.submitter, digest_of_order(order)
        told, said = self._kept.get(outsider, (None, 0))
        if told is None or told.order != digest:
            self._out.send(outsider, OrderResult(digest, last, 0, 0, b""))
        elif now.monotonic_ns >= said + AGAIN_NS:
            self._kept[outsider] = told, now.monotonic_ns
            self._out.send(outsider, told)

    # At an outsider.

    def begin(self) -> None:
        """Its next order is on its way: nobody has answered."""
        self._answers.clear()

    def hear(self, link: bytes, message: OrderResult, roll: Roll) -> Reply | None:
        """An elector answers this outsider's order; tells what is so once enough have."""
        self._answers[link] = message
        answers = [self._answers[each] for each in roll.electors if each in self._answers]
        bad = tolerated(len(roll.electors))
        if message.height and answers.count(message) > bad:
            results = _results_decoder.decode(message.results)
            return Reply(message.height, message.time_ms, results, message.number)
        if len(answers) < len(roll.electors) - bad:
            return None
        # Someone honest has got at least as far as the number that f others surpass.
        number = sorted((each.number for each in answers), reverse=True)[bad]
        return Reply(0, 0, None, number)

    def check(self) -> None:
        """Asserts the invariants."""
        assert len(self._kept) <= KEPT_LIMIT, "bounded-results"
        assert self._bytes == sum(len(told.results) for told, _ in self._kept.values()), (
            "bounded-results"
        )
        assert self._bytes <= KEPT_BYTES, "bounded-results"


def _unknown(actions: tuple[Action, ...]) -> tuple[Result, ...]:
    return (Result(False, UNKNOWN),) * len(actions)


def require_quorum(roll: Roll, is_down: Callable[[bytes], bool]) -> None:
    """Looks whether so many electors are alive that they can settle anything.

    Raises:
        Refused: `NoQuorum`.
    """
    alive = roll.alive(is_down)
    if alive < roll.quorum:
        raise Refused(
            "NoQuorum",
            f"{alive} of {len(roll.electors)} electors are alive, and {roll.quorum} are needed: "
            "start the others again (`mesh up` on the same folder), or replace them if they are "
            "permanently lost (`mesh electors recover`)",
        )
