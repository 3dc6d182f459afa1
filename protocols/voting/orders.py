"""Submits this peer's actions to the log as orders, and pools the orders of other peers.

A peer has one order under way. Meanwhile its requests wait, and go together into the next order. It
resends an order until that is applied, and a later order of the same submitter replaces it. An
elector reads the results of its own orders from its copy of the log.

Peers that are not electors, the *outsiders*, submit orders as the clients of PBFT do (Castro and
Liskov, *Practical Byzantine fault tolerance*, 1999, §4.1). An outsider signs its order and sends it
to all electors. Each elector that has applied it replies with the results, and the outsider accepts
f + 1 equal replies, because one of those is honest. It resends its order until then. The ledger
executes the order once, and an elector answers repeats from its cache. If an outsider sent its
order to only one elector, that elector would wait for leaders that have nothing to propose. So an
elector relays an order that is not finalised soon to the others.

If n - f electors have answered and no f + 1 of them report the same result, the outcome is
`unknown`: the order has either been executed already, or never will be.

The ledger permanently keeps the last order number of every submitter, so that no old order can run
again. An outsider's first order must include its credential, so that nobody can fill this table
with invented peers. The ledger ignores revocations, because electors learn of them at different
times. The transport refuses revoked peers instead.

A block is committed in three message delays and two syncs. An outsider's order takes two more
delays, and is still linearizable.

Invariants:
    one-order: this peer has at most one order under way, and its order numbers only grow.
    bounded-orders: the waiting requests have a limit, and one order is pooled per submitter.
    bounded-results: the cache of results for outsiders has a limit.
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
"""The most outsiders whose orders are pooled at one elector."""
PASSED_LIMIT = 16
"""The most pooled orders of outsiders that one other elector may have relayed."""
PASS_ON_NS = 100 * MILLISECOND_NS
"""How long an elector waits before it relays an outsider's order to the other electors."""
BLOCK_MARGIN = 8 * 1024
"""The bytes of a block that are set aside for everything but its orders."""
SIGNED_MARGIN = 80
"""Bytes that an order takes in a block besides its body."""
KEPT_LIMIT = 512
"""The most outsiders whose last results are cached."""
KEPT_BYTES = 8 * 1024 * 1024
AGAIN_NS = 500 * MILLISECOND_NS
"""The least time between two resends of the same result to an outsider."""
_results_decoder = msgspec.msgpack.Decoder(tuple[Result, ...])
WAITING_LIMIT = 1_024
"""The most of this peer's own requests that wait for its next order."""
RETRY_NS = SECOND_NS
BUSY_RETRY_NS = SECOND_NS // 10
UNKNOWN = "unknown"
"""The `Result.reason` of an action whose outcome no elector can report."""
REQUEST_LIMIT = ORDER_LIMIT - CHAIN_LIMIT - 256
"""The most bytes of actions in one order."""


def digest_of_order(order: Order) -> bytes:
    """Return the hash by which a reply identifies an order.

    The order's number would not do, because a peer with a restored disk may reuse it.
    """
    return hashlib.sha256(encode(order)).digest()


class UnderWay(msgspec.Struct, frozen=True):
    """This peer's own pending order, with the local requests that it batches."""

    order: Order
    requests: tuple[PutInOrder, ...]
    signed: SignedOrder


class Orders:
    """Batches this peer's requests into orders, sends them, and reports their results.

    Attributes:
        pool: the orders that wait for a block.
        replies: the results that electors send to outsiders.
        leases: the results of the requests with negative numbers, which `Leases` collects.
    """

    def __init__(
        self, keyring: Keyring, credential: bytes, boot: int, chain: Chain,
        electorates: Electorates, is_down: Callable[[bytes], bool], out: Outbox,
    ) -> None:  # fmt: skip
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
        """Whether this peer is not an elector, and so learns its orders' results from replies."""
        asked = self._electorates.asked
        return asked is not None and self._me not in asked.electors

    # Own requests.

    def accept(self, command: PutInOrder) -> None:
        """Validate a local request, and queue it for this peer's next order.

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
        """Cancel a local request that has not been put into an order yet.

        Raises:
            Refused: see `TakeBack`.
        """
        if self._own is not None and any(each.request == request for each in self._own.requests):
            text = "the request was already sent to the electors, and may still take effect"
            raise Refused("OutcomeUnknown", text)
        self._waiting = deque(each for each in self._waiting if each.request != request)

    def is_under_way(self, command: PutInOrder) -> bool:
        """Return whether a local request is still queued, or is in the pending order."""
        return command in self._waiting or (self._own is not None and command in self._own.requests)

    def order_next(self, is_returning: bool, now: Now) -> None:
        """Sign and send the next order, with as many queued requests as fit, if none is pending.

        An elector that `is_returning` from a restart sends no order until its readmission has
        ended, because it must first learn what it had submitted.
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
        self._pool_own_order()
        self._send(now)

    def _pool_own_order(self) -> None:
        roll = self._electorates.roll
        if self._own is not None and roll is not None and self._me in roll.electors:
            self.pool.put(self._own.order, self._own.signed)

    def _send(self, now: Now) -> None:
        """Send the pending order to the electors of the current roll and of the newest one."""
        assert self._own is not None, "one-order"
        self._resend = now.monotonic_ns + RETRY_NS
        rolls = (self._electorates.roll, self._electorates.asked)
        electors = dict.fromkeys(peer for roll in rolls if roll for peer in roll.electors)
        for elector in electors:
            if elector != self._me:
                self._out.send(elector, OrderSent(self._own.signed))

    def wake(self, now: Now) -> None:
        """Resend this peer's pending order, and relay outsiders' orders, when those are due."""
        if self._electorates.roll is not None:
            self.pool.pass_on(self._electorates.roll, now)
        if self._own is not None and now.monotonic_ns >= self._resend:
            self._send(now)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no timer is set."""
        passing = self.pool.deadline()
        if self._own is None:
            return passing
        return self._resend if passing is None else min(self._resend, passing)

    # Messages.

    def hear(self, link: bytes, message: OrderSent | OrderResult, now: Now) -> None:
        """Pool a received order at an elector, or record an elector's result at an outsider.

        An outsider that repeats an order which was already applied is sent its result again.
        """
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

    # Results.

    def applied(self, applied: Applied) -> None:
        """Report the results in an applied block to local callers and to outsiders."""
        self.tell_outsiders(applied)
        for order, results in zip(applied.orders, applied.results, strict=True):
            # Compare whole orders: before a restore, this peer may have used the number for another
            # one.
            if self._own is not None and order == self._own.order:
                self._answer(results, applied.height, applied.time_ms)
        self.pool.drop_applied()
        if self._own is not None and self._own.order.number <= self._ledger.applied(self._me):
            # The order was in blocks that a snapshot skipped, so its results are not known here.
            self._give_up()

    def tell_outsiders(self, applied: Applied | None) -> None:
        """Cache a block's results for outsiders, and send them to those that wait here.

        This also runs for blocks that are replayed after a restart, whose replies may never have
        left.
        """
        if applied is not None and self._electorates.roll is not None:
            self.replies.applied(applied, self._electorates.roll)

    def follow(self) -> None:
        """Adapt to a new roll: drop the orders and fail the requests that it does not allow.

        A peer that has become an outsider may no longer submit every action.
        """
        if self._electorates.roll is not None:
            self.pool.keep(self._electorates.roll.electors)
        self._pool_own_order()
        if not self._is_outsider:
            return
        if self._own is not None and not self._chain.admits(self._own.order):
            self._give_up()
        waiting = list(self._waiting)
        self._waiting = deque(each for each in waiting if is_open_to_outsiders(each.actions))
        for command in waiting:
            if not is_open_to_outsiders(command.actions):
                self._report(command, _unknown(command.actions), 0, 0)

    def _answer(self, results: tuple[Result, ...], height: int, time_ms: int) -> None:
        assert self._own is not None, "one-order"
        place = 0
        for command in self._own.requests:
            found = results[place : place + len(command.actions)]
            place += len(command.actions)
            self._report(command, found, height, time_ms)
        self._own = None

    def _report(
        self, command: PutInOrder, results: tuple[Result, ...], height: int, time_ms: int
    ) -> None:
        done = PutInOrderDone(command.request, height, time_ms, results)
        if command.request < 0:
            self.leases.append(done)
        else:
            self._out.emit(done)

    def _give_up(self) -> None:
        """Answer all requests of the pending order with the outcome `unknown`."""
        assert self._own is not None, "one-order"
        self._answer(_unknown(self._own.order.actions), 0, 0)

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        assert len(self._waiting) <= WAITING_LIMIT, "bounded-orders"
        assert self._own is None or self._own.order.number <= self._number, "one-order"
        self.pool.check()
        self.replies.check()


class Pooled(msgspec.Struct, frozen=True):
    """An order in the pool. `brought` is the peer that delivered it.

    `is_open` says whether a block may contain it even if its submitter is not an elector.
    """

    number: int
    signed: SignedOrder
    brought: bytes
    is_open: bool


def _replaces(order: Order, link: bytes, known: Pooled) -> bool:
    """Return whether an order replaces the pooled one: it is newer, or now comes first-hand."""
    who = order.submitter
    return (order.number, link == who) > (known.number, known.brought == who)


class OrderPool:
    """An elector's pool of signed orders that wait for a block, at most one per submitter."""

    def __init__(self, keyring: Keyring, chain: Chain, out: Outbox) -> None:
        self._keyring = keyring
        self._me = keyring.peer
        self._chain = chain
        self._ledger = chain.ledger
        self._out = out
        self._orders: dict[bytes, Pooled] = {}
        self._passing: deque[tuple[Instant, bytes, int]] = deque()

    def __bool__(self) -> bool:
        """Return whether any order waits for a block."""
        return bool(self._orders)

    def put(self, order: Order, signed: SignedOrder) -> None:
        """Add this elector's own order to the pool."""
        is_open = self._chain.admits(order)
        self._orders[self._me] = Pooled(order.number, signed, self._me, is_open)

    def hear(self, link: bytes, signed: SignedOrder, roll: Roll, now: Now) -> Order | None:
        """Verify an order, and pool it if it is new and allowed.

        An elector's order must come from that elector. An outsider's may be relayed by an elector.

        Returns:
            The decoded order, whether or not it was pooled; None if it is invalid.
        """
        order = open_order(signed, self._keyring)
        if order is None:
            self._out.blame(link, "sent a request without a valid signature")
            return None
        who = order.submitter
        known = self._orders.get(who)
        if who == self._me or order.number <= self._ledger.applied(who):
            return order
        if known is not None and not _replaces(order, link, known):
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
        """Return whether an outsider's order fits the limit for direct or for relayed orders."""
        if link == submitter:
            waiting = sum(each.brought == who for who, each in self._orders.items())
            return waiting < OUTSIDERS_LIMIT
        passed = sum(each.brought == link != who for who, each in self._orders.items())
        return link in roll.electors and passed < PASSED_LIMIT

    def is_from(self, submitter: bytes) -> bool:
        """Return whether another peer's pooled order came directly from that peer."""
        pooled = self._orders.get(submitter)
        return submitter != self._me and pooled is not None and pooled.brought == submitter

    def actions_of(self, submitter: bytes) -> tuple[Action, ...]:
        """Return the actions in a submitter's pooled order, or none if it has no order here."""
        pooled = self._orders.get(submitter)
        return () if pooled is None else read_order(pooled.signed).actions

    def pass_on(self, roll: Roll, now: Now) -> None:
        """Relay to the other electors the outsiders' orders that have waited for `PASS_ON_NS`."""
        while self._passing and self._passing[0][0] <= now.monotonic_ns:
            _, who, number = self._passing.popleft()
            pooled = self._orders.get(who)
            if pooled is not None and pooled.number == number and who not in roll.electors:
                others = (elector for elector in roll.electors if elector != self._me)
                for each in others:
                    self._out.send(each, OrderSent(pooled.signed))

    def deadline(self) -> Instant | None:
        """Return when `pass_on` must next be called, or None if no order awaits relaying."""
        return self._passing[0][0] if self._passing else None

    def for_block(self, roll: Roll, height: int) -> tuple[SignedOrder, ...]:
        """Select as many pooled orders as fit into the next block.

        Each height starts with a different elector, and every second height starts with the
        outsiders, longest wait first. So neither electors nor outsiders can starve the others.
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
        """Remove the orders that the ledger has already applied from the pool."""
        for who, pooled in list(self._orders.items()):
            if pooled.number <= self._ledger.applied(who):
                del self._orders[who]
        while self._passing and self._passing[0][1] not in self._orders:
            self._passing.popleft()

    def keep(self, electors: Sequence[bytes]) -> None:
        """Drop the pooled orders that the new `electors` could not put into a block.

        These are orders of non-electors that only an elector may submit.
        """
        self._orders = {
            who: pooled for who, pooled in self._orders.items() if who in electors or pooled.is_open
        }

    def check(self) -> None:
        """Assert that the pool is within its limit."""
        most = OUTSIDERS_LIMIT + ORDERS_LIMIT * (PASSED_LIMIT + 1)
        assert len(self._orders) <= most, "bounded-orders"


class Reply(msgspec.Struct, frozen=True):
    """The outcome of an outsider's order, as it follows from the electors' replies.

    Attributes:
        height, time_ms: the block in which it was applied; 0 if that is not known.
        results: the results of its actions; None if they are not known.
        number: the ledger no longer applies this outsider's orders up to this number.
    """

    height: int
    time_ms: int
    results: tuple[Result, ...] | None
    number: int


class OrderReplies:
    """Sends results to outsiders at an elector, and collects those replies at an outsider."""

    def __init__(self, pool: OrderPool, out: Outbox) -> None:
        self._pool = pool
        self._out = out
        self._kept: OrderedDict[bytes, tuple[OrderResult, Instant]] = OrderedDict()
        self._bytes = 0
        self._answers: dict[bytes, OrderResult] = {}

    # At an elector.

    def applied(self, applied: Applied, roll: Roll) -> None:
        """Cache the results of a block's outsiders, and send them to those that asked directly."""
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
        """Answer an outsider's repeat of an old order with the cached result, or with none.

        `last` is the number of that outsider's last applied order.
        """
        outsider, digest = order.submitter, digest_of_order(order)
        told, said = self._kept.get(outsider, (None, 0))
        if told is None or told.order != digest:
            self._out.send(outsider, OrderResult(digest, last, 0, 0, b""))
        elif now.monotonic_ns >= said + AGAIN_NS:
            self._kept[outsider] = told, now.monotonic_ns
            self._out.send(outsider, told)

    # At an outsider.

    def begin(self) -> None:
        """Clear the collected replies, because this outsider is sending a new order."""
        self._answers.clear()

    def hear(self, link: bytes, message: OrderResult, roll: Roll) -> Reply | None:
        """Record an elector's reply, and return the outcome once enough replies have arrived.

        f + 1 equal replies give the results. n - f replies without such agreement give an unknown
        outcome.
        """
        self._answers[link] = message
        answers = [self._answers[each] for each in roll.electors if each in self._answers]
        bad = tolerated(len(roll.electors))
        if message.height and answers.count(message) > bad:
            results = _results_decoder.decode(message.results)
            return Reply(message.height, message.time_ms, results, message.number)
        if len(answers) < len(roll.electors) - bad:
            return None
        # At least one honest elector has reached the (f + 1)-th highest number.
        number = sorted((each.number for each in answers), reverse=True)[bad]
        return Reply(0, 0, None, number)

    def check(self) -> None:
        """Assert that the cache of results is within its limits."""
        assert len(self._kept) <= KEPT_LIMIT, "bounded-results"
        assert self._bytes == sum(len(told.results) for told, _ in self._kept.values()), (
            "bounded-results"
        )
        assert self._bytes <= KEPT_BYTES, "bounded-results"


def _unknown(actions: tuple[Action, ...]) -> tuple[Result, ...]:
    return (Result(False, UNKNOWN),) * len(actions)


def require_quorum(roll: Roll, is_down: Callable[[bytes], bool]) -> None:
    """Refuse a request if fewer electors than a quorum are alive.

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
