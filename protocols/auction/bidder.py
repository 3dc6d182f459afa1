"""The bidder's half: seals bids, opens them, checks awards, grants slots.

States of a bid: COMMITTED, REVEALED, SETTLED (`BidPhase`), then forgotten.
Invariant: granted + reserved slots of a skill never exceed its capacity.
What the rules are, and why: docs/design/market.md#clearing.

A bid lists the expected completion time of each slot. With C slots, q queued tasks and a mean
duration m, slot i (from 0) completes a task after m · (⌊(q + i) / C⌋ + 1). An agent may state its
own price, which consists of m, a cost, and its confidence that the task succeeds.
"""

import enum
from collections.abc import Callable

from protocols.auction import messages
from protocols.auction.clearing import NONCE_BYTES, commitment, contradiction, opens, score
from protocols.auction.commands import SetGroupPrices, SetPrice
from protocols.auction.messages import BUSY, DISTRUSTED, NO_SKILL, TOO_MANY, lot_boot
from protocols.auction.parameters import (
    AFTERLIFE_NS,
    BIDS_LIMIT,
    BIDS_PER_ISSUER_LIMIT,
    FORGOTTEN_EVERY_NS,
    LEASE_LEAST_NS,
    LEASE_MOST_NS,
    REMEMBERED_BIDS_LIMIT,
    RESERVATION_SLACK_NS,
    SEEN_UNITS_LIMIT,
    WINDOW_MOST_NS,
)
from protocols.auction.price_lists import PriceLists
from protocols.auction.reputation import Reputations
from protocols.auction.supply import Grant, Grants, HostedSkill, Supply
from protocols.auction.timers import Timers
from protocols.auction.waiting import Ask, Waiting
from protocols.errors import Refused
from protocols.machine import MICROSECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import CapacityChanged, WorkObserved
from protocols.versions import ActiveVersion


class BidPhase(enum.Enum):
    """Sealed, opened, or decided one way or the other."""

    COMMITTED = enum.auto()
    REVEALED = enum.auto()
    SETTLED = enum.auto()


COMMITTED, REVEALED, SETTLED = BidPhase
"""By themselves: Python 3.11 takes ten times as long to find one in its class."""


WITNESSES = 2
"""A reveal goes to the next bidders in the book, which notice if the award leaves it out."""


class Bid:
    """One bid of this peer.

    Attributes:
        reserved: slots set aside for it until it is decided.
        awarded: the most that any award of the lot gave; never falls.
        book: the commitments as the issuer published them, None before.
        seen: what others revealed here, by bidder, up to `SEEN_UNITS_LIMIT` units in all.
    """

    __slots__ = (
        "_me",
        "awarded",
        "book",
        "commitment",
        "hosted",
        "invite",
        "invited",
        "issuer",
        "nonce",
        "phase",
        "reserved",
        "schedule",
        "seen",
        "seen_units",
        "seller",
    )

    def __init__(
        self,
        me: bytes,
        issuer: bytes,
        invite: messages.Invite,
        hosted: HostedSkill,
        schedule: tuple[messages.Unit, ...],
        nonce: bytes,
    ) -> None:
        self.issuer = issuer
        self.invite = invite
        self.invited = frozenset(candidate.peer for candidate in invite.candidates)
        self.hosted = hosted
        self.schedule = schedule
        self.nonce = nonce
        self._me = me
        self.commitment = commitment(invite.lot, me, nonce, schedule)
        self.phase = COMMITTED
        self.reserved = len(schedule)
        self.awarded = 0
        self.book: tuple[messages.Sealed, ...] | None = None
        self.seen: dict[bytes, messages.Opened] = {}
        self.seen_units = 0
        self.seller: str | None = None

    @property
    def lot(self) -> str:
        """The lot's name."""
        return self.invite.lot

    @property
    def is_open(self) -> bool:
        """Whether the bid still waits to be decided."""
        return self.phase is not SETTLED

    @property
    def is_pair(self) -> bool:
        """Whether nobody bids but the issuer of the lot and this peer, which is not the issuer."""
        return self.issuer != self._me and self.invited <= {self.issuer, self._me}

    def pair_book(self) -> tuple[messages.Sealed, ...]:
        """What the book of a pair must be: both commitments, or this one alone."""
        lines = [messages.Sealed(self._me, self.commitment)]
        if self.invite.seal:
            lines.append(messages.Sealed(self.issuer, self.invite.seal))
        return tuple(sorted(lines, key=lambda line: line.bidder))

    def is_candidate(self, peer: bytes) -> bool:
        """Whether the peer was invited too."""
        return peer in self.invited

    def see(self, opened: messages.Opened) -> None:
        """Remembers another bidder's reveal, unverified: the first one, while there is room."""
        if opened.bidder in self.seen or not self.is_candidate(opened.bidder):
            return
        if self.seen_units + len(opened.schedule) <= SEEN_UNITS_LIMIT:
            self.seen[opened.bidder] = opened
            self.seen_units += len(opened.schedule)

    def leaves_out(self, opened: tuple[messages.Opened, ...]) -> bool:
        """Whether a reveal that was seen here, and fits the book, is missing."""
        present = {bid.bidder for bid in opened}
        missing = [line for line in self.book or () if line.bidder not in present]
        return any(
            line.bidder in self.seen and opens(self.lot, line.commitment, self.seen[line.bidder])
            for line in missing
        )


class Bidder:
    """Hosts, bids and grants of one peer.

    What it wants done it puts into the outbox that it shares with the other half.
    """

    def __init__(
        self,
        me: bytes,
        entropy: Callable[[int], bytes],
        outbox: Outbox,
        boot: int,
        version: ActiveVersion,
    ) -> None:
        self._me = me
        self._entropy = entropy
        self._outbox = outbox
        self._bids: dict[str, Bid] = {}
        self._open: dict[bytes, int] = {}
        self._timers: Timers[str] = Timers()
        self.supply = Supply()
        self.grants = Grants(outbox)
        self._waiting = Waiting(self.supply, self.grants, outbox)
        self.reputations = Reputations()
        self._lists = PriceLists(boot, self.supply, self.grants, version, outbox)

    def deadline(self) -> Instant | None:
        """When `wake` is wanted."""
        dues = (self._timers.next(), self.grants.deadline(), self._waiting.deadline())
        return min([due for due in dues if due is not None], default=None)

    def set_capacity(self, command: CapacityChanged, now: Now) -> None:
        """Takes how many slots a skill has. Fewer than are promised: some are taken back.

        Raises:
            Refused: a negative number.
        """
        if command.slots < 0:
            raise Refused("BadCapacity", "slots must not be negative")
        hosted = self.supply.exact(command.skill, command.version, command.group)
        if hosted is None:
            if not command.slots:
                return
            hosted = self.supply.add(command.skill, command.version, command.group)
        self._cut(hosted, command.slots)
        hosted.slots = command.slots
        if not hosted.slots:
            self._settle_all(hosted)
            self.supply.withdraw(hosted)
            self._waiting.withdrawn(hosted)
        self._waiting.tell(now.monotonic_ns)
        self._lists.changed(command.skill, command.version, now.monotonic_ns)

    def set_price(self, command: SetPrice | SetGroupPrices, now: Now) -> None:
        """Take changed prices, and tell the issuers. The leases of sellers that are gone end.

        Raises:
            Refused: too many skills have a price.
        """
        if isinstance(command, SetPrice):
            self.supply.price(command)
            hosted = self.supply.exact(command.skill, command.version)
        elif hosted := self.supply.exact(command.skill, command.version, command.group):
            hosted.prices = command.prices
        if hosted is not None:
            gone = hosted.sold.keys() - {seller.name for seller in hosted.sellers if seller.slots}
            for grant in self.grants if gone else ():
                if grant.hosted is hosted and grant.seller in gone:
                    lost = self.grants.keep(grant, 0)
                    self._forfeit(grant.issuer, grant.lot, lost, "its seller is gone", 0)
            self._waiting.tell(now.monotonic_ns)
        self._lists.changed(command.skill, command.version, now.monotonic_ns)

    def on_ask_prices(self, link: bytes, message: messages.AskPrices, now: Now) -> None:
        """An issuer wants to know the standing prices of a skill."""
        self._lists.asked(link, message, now.monotonic_ns)

    def _cut(self, hosted: HostedSkill, slots: int) -> None:
        """Takes back what exceeds `slots`: reservations first, then the latest grants."""
        for bid in reversed(tuple(self._bids.values())):
            excess = hosted.granted + hosted.reserved - slots
            if excess <= 0:
                return
            if bid.hosted is hosted and bid.reserved:
                taken = min(excess, bid.reserved)
                bid.reserved -= taken
                hosted.reserved -= taken
                hosted.sell(bid.seller, -taken)
        for grant in reversed(tuple(self.grants)):
            excess = hosted.granted + hosted.reserved - slots
            if excess <= 0:
                return
            if grant.hosted is hosted:
                lost = self.grants.keep(grant, max(0, grant.slots - excess))
                self._forfeit(grant.issuer, grant.lot, lost, "capacity withdrawn", grant.slots)

    def _settle_all(self, hosted: HostedSkill) -> None:
        for bid in tuple(self._bids.values()):
            if bid.hosted is hosted:
                self._drop(bid)

    def observe(self, command: WorkObserved, now: Now) -> None:
        """Takes how busy a skill is. Numbers out of range are brought into it."""
        hosted = self.supply.exact(command.skill, command.version, command.group)
        if hosted is not None:
            hosted.queued = min(max(command.queued, 0), 2**31)
            hosted.mean_us = min(max(command.mean_us, 0), 2**62)
            hosted.direct = min(max(command.direct, 0), 2**31)
            hosted.waiting_priority = command.waiting_priority
            self._waiting.tell(now.monotonic_ns)
            self._waiting.recall_idle(hosted, now.monotonic_ns)

    # Bidding.

    def on_invite(self, link: bytes, message: messages.Invite, now: Now) -> None:
        """An invitation: answered by a sealed bid, or declined with the reason."""
        bid = self._bids.get(message.lot)
        if bid is not None:
            if bid.is_open and bid.invite == message:
                self._seal(bid)
            return
        if message.lot in self.grants or not self._is_sound(link, message):
            return
        groups = self.supply.fitting(message.skill, message.version, message.requires)
        if message.sellers is None:
            self._lists.mention(link, groups)
        else:
            wanted = dict(message.sellers)
            groups = [each for each in groups if any(it.name in wanted for it in each.sellers)]
        reason = self._objection(link, now) if groups else NO_SKILL
        ask = ((link, message.requires, message.band), message.skill, message.version)
        mono = now.monotonic_ns
        offers = [] if reason else self._offers(groups, ask, message, mono)
        if not offers:
            if not reason:
                reason = BUSY
                self._waiting.turned_away(groups, ask, message, mono)
            retry_us = groups[0].mean_us if groups else 0  # until the next task here ends
            self._outbox.send(link, messages.Decline(message.lot, reason, retry_us))
            return
        hosted, schedule, seller = offers[0]
        self._waiting.served(hosted, ask)
        if (len(offers) > 1 or seller is not None) and len(schedule) < message.units:
            self._waiting.wants_more(groups, ask, message, len(schedule), mono)
        bid = Bid(self._me, link, message, hosted, schedule, self._entropy(NONCE_BYTES))
        self._make_room()
        self._bids[bid.lot] = bid
        self._open[link] = self._open.get(link, 0) + 1
        hosted.reserved += bid.reserved
        bid.seller = seller
        hosted.sell(seller, bid.reserved)
        self._waiting.offered(groups, ask, message, bid.reserved, mono)
        window_ns = min(message.window_us * MICROSECOND_NS, WINDOW_MOST_NS)
        self._timers.put(bid.lot, now.monotonic_ns + 2 * window_ns + RESERVATION_SLACK_NS)
        self._seal(bid)

    def _offers(
        self, groups: list[HostedSkill], ask: Ask, invite: messages.Invite, now: Instant
    ) -> list[tuple[HostedSkill, tuple[messages.Unit, ...], str | None]]:
        """Return the schedules of the groups that have room, the cheapest first.

        Of two that cost the same, the one with more labels is kept for the work that needs them.
        """

        def score_of(unit: messages.Unit) -> int:
            return score(unit, me.multiplier, me.delay_us)

        me = next(each for each in invite.candidates if each.peer == self._me)
        waited, offers = self._waiting.waited(ask, now), []
        for hosted in groups:
            units, seller = hosted.offer(
                invite, waited, self._waiting.kept_from(hosted, ask[0], invite.priority, now)
            )
            if units:
                # A schedule is valid only if its scores never fall, under this lot's multiplier.
                offers.append(
                    (hosted, tuple(sorted(units, key=score_of)) if hosted.prices else units, seller)
                )
        if len(offers) > 1:
            offers.sort(
                key=lambda each: (score_of(each[1][0]), len(self.supply.labels_of(each[0])))
            )
        return offers

    def _seal(self, bid: Bid) -> None:
        """Sends the commitment; in a pair, where the issuer's is known, the bid with it."""
        self._outbox.send(bid.issuer, messages.Commit(bid.lot, bid.commitment))
        if bid.is_pair:
            bid.phase = REVEALED
            bid.book = bid.pair_book()
            self._outbox.send(
                bid.issuer, messages.Reveal(bid.lot, bid.nonce, bid.schedule, bid.seller)
            )

    def _is_sound(self, link: bytes, invite: messages.Invite) -> bool:
        """Whether an invitation is its sender's own, and for this peer."""
        if lot_boot(invite.lot, link) is None or invite.units <= 0:
            return False
        peers = [candidate.peer for candidate in invite.candidates]
        if len(peers) > messages.BIDDERS_PER_LOT_LIMIT or len(set(peers)) != len(peers):
            return False
        return self._me in peers

    def _objection(self, link: bytes, now: Now) -> str:
        if self.reputations.of(link).shunned(now.monotonic_ns):
            return DISTRUSTED
        is_crowded = sum(self._open.values()) >= BIDS_LIMIT or not self.grants.has_room()
        if is_crowded or self._open.get(link, 0) >= BIDS_PER_ISSUER_LIMIT:
            return TOO_MANY
        return ""

    def _make_room(self) -> None:
        """Forgets the oldest bid that was decided when too many are remembered."""
        if len(self._bids) >= REMEMBERED_BIDS_LIMIT:
            self._drop(next(bid for bid in self._bids.values() if not bid.is_open))

    def on_book(self, link: bytes, message: messages.Book, now: Now) -> None:
        """The window is closed: opens the bid to the issuer, and to a few bidders as witnesses."""
        bid = self._bid_of(link, message.lot)
        if bid is None or bid.phase is not COMMITTED:
            return
        sealed = {line.bidder: line.commitment for line in message.sealed}
        if len(sealed) != len(message.sealed) or not all(map(bid.is_candidate, sealed)):
            self._drop(bid)
            self._outbox.blame(link, "book lists a peer that was not invited, or twice")
            return
        if sealed.get(self._me) != bid.commitment:
            # Another boot of this peer may have bid in this lot: no offence, and no bid.
            self._drop(bid)
            return
        bid.phase = REVEALED
        bid.book = message.sealed
        reveal = messages.Reveal(bid.lot, bid.nonce, bid.schedule, bid.seller)
        bidders = list(sealed)
        place = bidders.index(self._me)
        others = [peer for peer in bidders[place + 1 :] + bidders[:place] if peer != link]
        for peer in (link, *[peer for peer in bidders if peer in others[:WITNESSES]]):
            self._outbox.send(peer, reveal)

    def on_reveal(self, link: bytes, message: messages.Reveal, now: Now) -> None:
        """Another bidder's reveal; it may come before the book."""
        bid = self._bids.get(message.lot)
        if bid is not None and bid.is_open and link != self._me:
            bid.see(messages.Opened(link, message.nonce, message.schedule))

    # Awards.

    def on_award(self, link: bytes, message: messages.Award, now: Now) -> None:
        """The outcome: recomputed, and then held to, or refused."""
        bid = self._bid_of(link, message.lot)
        won = sum(winner.slots for winner in message.winners if winner.bidder == self._me)
        if bid is None:
            if won:
                self._answer_unknown(link, message.lot, won)
            return
        # What this peer decided in this very step is not worked out a second time.
        offence = None if link == self._me else contradiction(bid.invite, bid.book, message)
        if offence is not None:
            self._repudiate(bid, won, offence, now)
            return
        if bid.is_open:
            self.reputations.keep(link)
            if bid.leaves_out(message.opened):
                self.reputations.omit(link)
        self._settle(bid, won, now)
        self._waiting.tell(now.monotonic_ns)
        self._waiting.recall_idle(bid.hosted, now.monotonic_ns)

    def _answer_unknown(self, link: bytes, lot: str, won: int) -> None:
        grant = self.grants.of(lot, link)
        if grant is not None:
            self._outbox.send(link, messages.Accept(lot))
        else:
            self._forfeit(link, lot, won, "the lot is not known here", 0)

    def _repudiate(self, bid: Bid, won: int, offence: str, now: Now) -> None:
        """Takes no part in a lot whose award does not follow."""
        grant = self.grants.of(bid.lot, bid.issuer)
        if grant is not None:
            self.grants.keep(grant, 0)
        self._drop(bid)
        if won:
            self._forfeit(bid.issuer, bid.lot, won, offence, 0)
        self.reputations.lapse(bid.issuer, now.monotonic_ns)
        self._outbox.blame(bid.issuer, offence)
        self._waiting.tell(now.monotonic_ns)

    def _settle(self, bid: Bid, won: int, now: Now) -> None:
        """Grants what was won beyond what earlier awards of the lot gave, as far as it is free."""
        reserved = bid.reserved
        self._unreserve(bid)
        if bid.is_open:
            self._close(bid)
            rounds = (now.monotonic_ns + AFTERLIFE_NS) // FORGOTTEN_EVERY_NS + 1
            self._timers.put(bid.lot, rounds * FORGOTTEN_EVERY_NS)
        wanted = max(0, won - bid.awarded)
        bid.awarded += wanted
        # What was set aside stays promised, whatever has come without a lot meanwhile.
        room = max(reserved, bid.hosted.free)
        if bid.seller is not None:
            seller = bid.hosted.first_with_room(((bid.seller, 0),), bid.hosted.slots)
            room = min(room, seller.slots) if seller else 0
        taken = min(wanted, room) if self.grants.has_room() else 0
        if taken:
            lease_ns = bid.invite.lease_us * MICROSECOND_NS
            lease_ns = min(max(lease_ns, LEASE_LEAST_NS), LEASE_MOST_NS)
            self.grants.give(
                bid.lot,
                bid.issuer,
                bid.hosted,
                taken,
                lease_ns,
                now,
                bid.invite.requires,
                bid.invite.band,
                bid.seller,
            )
        grant = self.grants.of(bid.lot, bid.issuer)
        if won and (taken < wanted or grant is None):
            kept = 0 if grant is None else grant.slots
            self._forfeit(bid.issuer, bid.lot, wanted - taken, "no free slot", kept)
        if won and grant is not None:
            self._outbox.send(bid.issuer, messages.Accept(bid.lot))
        if taken and grant is not None:
            self._rank(grant, bid.invite.priority, now)

    def _rank(self, grant: Grant, priority: int, now: Now) -> None:
        grant.priority = priority
        self._waiting.urgency.recall(grant.hosted, now.monotonic_ns)

    # Leases.

    def on_renew(self, link: bytes, message: messages.Renew, now: Now) -> None:
        """The issuer holds so many slots: no more than are granted, or it is told."""
        grant = self.grants.of(message.lot, link)
        if grant is None:
            bid = self._bid_of(link, message.lot)
            if bid is not None and bid.is_open:
                self._drop(bid)
            self._forfeit(link, message.lot, message.slots, "the lot is not known here", 0)
        else:
            self.grants.keep(grant, message.slots)
            if message.slots > grant.slots:
                lacking = message.slots - grant.slots
                self._forfeit(link, grant.lot, lacking, "not granted", grant.slots)
            if grant.seller is None:
                self._lists.mention(link, [grant.hosted])
            if grant.slots:
                self.grants.extend(grant, now)
                if message.priority != grant.priority:
                    self._rank(grant, message.priority, now)
        self._waiting.tell(now.monotonic_ns)

    def on_release(self, link: bytes, message: messages.Release, now: Now) -> None:
        """The issuer gives slots back, does not need the bid, or no longer waits for room."""
        grant = self.grants.of(message.lot, link)
        if grant is not None:
            self.grants.keep(grant, message.kept)
        bid = self._bid_of(link, message.lot)
        if bid is not None and not message.kept:
            self._drop(bid)
        elif bid is None and grant is None:
            self._waiting.urgency.filled(link, message.lot)
        self._waiting.tell(now.monotonic_ns)

    def gone(self, issuer: bytes, before_boot: int | None, now: Now) -> None:
        """An issuer is gone: its grants end, its bids are void.

        `before_boot` where it is back: what it opened under that boot or a later one stands.
        """

        def is_void(lot: str) -> bool:
            boot = lot_boot(lot, issuer)
            return before_boot is None or boot is None or boot < before_boot

        for grant in self.grants:
            if grant.issuer == issuer and is_void(grant.lot):
                self.grants.keep(grant, 0)
        for bid in tuple(self._bids.values()):
            if bid.issuer == issuer and is_void(bid.lot):
                self._drop(bid)
        self._waiting.forget(issuer)
        if before_boot is None:
            self._lists.forget(issuer)
        self._waiting.tell(now.monotonic_ns)

    def wake(self, now: Now) -> None:
        """Ends what has run out: bids without award, memories of bids, leases."""
        for lot in self._timers.due(now.monotonic_ns):
            bid = self._bids[lot]
            if bid.is_open:
                self.reputations.lapse(bid.issuer, now.monotonic_ns)
            self._drop(bid)
        for grant in self.grants.expired(now):
            slots = grant.slots
            self.grants.keep(grant, 0)
            self._forfeit(grant.issuer, grant.lot, slots, "the lease ran out", 0)
        self._waiting.wake(now.monotonic_ns)

    # Inside.

    def _bid_of(self, issuer: bytes, lot: str) -> Bid | None:
        bid = self._bids.get(lot)
        return bid if bid is not None and bid.issuer == issuer else None

    def _unreserve(self, bid: Bid) -> None:
        bid.hosted.reserved -= bid.reserved
        bid.hosted.sell(bid.seller, -bid.reserved)
        bid.reserved = 0

    def _close(self, bid: Bid) -> None:
        bid.phase = SETTLED
        self._open[bid.issuer] -= 1
        if not self._open[bid.issuer]:
            del self._open[bid.issuer]

    def _drop(self, bid: Bid) -> None:
        """Forgets a bid, and frees what it had reserved."""
        self._unreserve(bid)
        if bid.is_open:
            self._close(bid)
        del self._bids[bid.lot]
        self._timers.drop(bid.lot)

    def _forfeit(self, issuer: bytes, lot: str, slots: int, reason: str, kept: int) -> None:
        self._outbox.send(issuer, messages.Forfeit(lot, slots, reason, kept))

    def check(self) -> None:
        """Asserts the bidder's invariants."""
        self.grants.check()
        assert len(self._bids) <= REMEMBERED_BIDS_LIMIT, "bounded-auction-tables: bids"
        self._waiting.check()
        is_open = [bid for bid in self._bids.values() if bid.is_open]
        assert len(is_open) <= BIDS_LIMIT, "bounded-auction-tables: open bids"
        assert sum(self._open.values()) == len(is_open), "open-bids-add-up"
        for bid in self._bids.values():
            assert bid.is_open or not bid.reserved, "reservations-end-with-the-bid"
            assert bid.lot in self._timers, "reservations-end-with-the-bid: no timer"
        granted: dict[HostedSkill, int] = {}
        for grant in self.grants:
            granted[grant.hosted] = granted.get(grant.hosted, 0) + grant.slots
        reserved: dict[HostedSkill, int] = {}
        for bid in self._bids.values():
            reserved[bid.hosted] = reserved.get(bid.hosted, 0) + bid.reserved
        for hosted in self.supply:
            assert hosted.granted == granted.pop(hosted, 0), "one-winner: grants miscounted"
            assert hosted.reserved == reserved.pop(hosted, 0), "one-winner: reservations miscounted"
            assert hosted.granted + hosted.reserved <= hosted.slots, "one-winner: promised twice"
            promised = hosted.granted + hosted.reserved
            assert 0 <= sum(hosted.sold.values()) <= promised, "one-winner: sellers miscounted"
        assert not granted, "one-winner: slots of nothing hosted are granted"
        assert not any(reserved.values()), "one-winner: slots of nothing hosted are reserved"
