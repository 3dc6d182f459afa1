"""The bidder's half of the auction: it commits to bids, reveals them, and grants the slots won.

A bid is COMMITTED, then REVEALED, then SETTLED (`BidPhase`), and is then forgotten. The bidder
checks each award by recomputing it. The granted and reserved slots of a skill never exceed its
capacity. docs/design/market.md#clearing gives the rules and their reasons.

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
from protocols.signals import CapacityChanged, Labels, WorkObserved


class BidPhase(enum.Enum):
    """The phase of a bid. It is settled once it has won or lost."""

    COMMITTED = enum.auto()
    REVEALED = enum.auto()
    SETTLED = enum.auto()


COMMITTED, REVEALED, SETTLED = BidPhase
"""Aliases of the phases, as Python 3.11 takes ten times as long to look one up in `BidPhase`."""


WITNESSES = 2
"""How many other bidders are sent a reveal, so that they notice if the award leaves it out."""


class Bid:
    """This peer's bid in one lot, with the slots that it reserves.

    Attributes:
        reserved: the slots that are set aside for the bid until it is settled.
        awarded: the most slots that any award of the lot gave it. This never decreases.
        book: the commitments as the issuer published them, or None before that.
        seen: the reveals that other bidders sent here, up to `SEEN_UNITS_LIMIT` units in all.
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
        """Whether the bid still waits for its award."""
        return self.phase is not SETTLED

    @property
    def is_pair(self) -> bool:
        """Whether the lot is another peer's, and only that issuer and this peer are invited."""
        return self.issuer != self._me and self.invited <= {self.issuer, self._me}

    def pair_book(self) -> tuple[messages.Sealed, ...]:
        """Return the book of a lot to which only this peer and its issuer are invited.

        It has this peer's commitment, and the issuer's if the issuer bids too.
        """
        lines = [messages.Sealed(self._me, self.commitment)]
        if self.invite.seal:
            lines.append(messages.Sealed(self.issuer, self.invite.seal))
        return tuple(sorted(lines, key=lambda line: line.bidder))

    def is_candidate(self, peer: bytes) -> bool:
        """Return whether `peer` was invited to this bid's lot."""
        return peer in self.invited

    def see(self, opened: messages.Opened) -> None:
        """Keep another candidate's first reveal as a witness, unverified, if there is room."""
        if opened.bidder in self.seen or not self.is_candidate(opened.bidder):
            return
        if self.seen_units + len(opened.schedule) <= SEEN_UNITS_LIMIT:
            self.seen[opened.bidder] = opened
            self.seen_units += len(opened.schedule)

    def leaves_out(self, opened: tuple[messages.Opened, ...]) -> bool:
        """Return whether an award's reveals omit a valid one that this peer has witnessed."""
        present = {bid.bidder for bid in opened}
        missing = [line for line in self.book or () if line.bidder not in present]
        return any(
            line.bidder in self.seen and opens(self.lot, line.commitment, self.seen[line.bidder])
            for line in missing
        )


class Bidder:
    """Bids this peer's slots in issuers' lots, and grants the slots that it wins under leases.

    It puts its effects into the outbox that it shares with the issuer.
    """

    def __init__(
        self, me: bytes, entropy: Callable[[int], bytes], outbox: Outbox, boot: int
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
        self._lists = PriceLists(boot, self.supply, self.grants, outbox)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no timer is set."""
        dues = (self._timers.next(), self.grants.deadline(), self._waiting.deadline())
        return min([due for due in dues if due is not None], default=None)

    def set_capacity(self, command: CapacityChanged, now: Now) -> None:
        """Set how many slots a skill has here, and take back any promised slots beyond that.

        Raises:
            Refused: the number is negative.
        """
        if command.slots < 0:
            raise Refused("BadCapacity", "slots must not be negative")
        hosted = self.supply.exact(command.skill, command.version, command.group)
        if hosted is None:
            if not command.slots:
                return
            hosted = self.supply.add(command.skill, command.version, command.group)
        self._reduce_promised(hosted, command.slots)
        hosted.slots, hosted.by_agent = command.slots, command.by_agent
        if hosted.agents != command.agents:
            hosted.agents = command.agents
            self._forfeit_gone_sellers(hosted)
        if not hosted.slots:
            self._drop_bids_for(hosted)
            self.supply.withdraw(hosted)
            self._waiting.withdrawn(hosted)
        self._waiting.tell(now.monotonic_ns)
        self._lists.changed(command.skill, command.version, now.monotonic_ns)

    def set_price(self, command: SetPrice | SetGroupPrices, now: Now) -> None:
        """Set a skill's prices and send them to issuers. Forfeit the grants of removed sellers.

        Raises:
            Refused: too many skills have a price.
        """
        if isinstance(command, SetPrice):
            self.supply.price(command)
            hosted = self.supply.exact(command.skill, command.version)
        elif hosted := self.supply.exact(command.skill, command.version, command.group):
            hosted.prices = command.prices
        if hosted is not None:
            self._forfeit_gone_sellers(hosted)
            self._waiting.tell(now.monotonic_ns)
        self._lists.changed(command.skill, command.version, now.monotonic_ns)

    def _forfeit_gone_sellers(self, hosted: HostedSkill) -> None:
        gone = hosted.sold.keys() - {seller.name for seller in hosted.sellers if seller.slots}
        for grant in self.grants if gone else ():
            if grant.hosted is hosted and grant.seller in gone:
                lost = self.grants.keep(grant, 0)
                self._forfeit(grant.issuer, grant.lot, lost, "its seller is gone", 0)

    def on_ask_prices(self, link: bytes, message: messages.AskPrices, now: Now) -> None:
        """Send an issuer the standing prices of a skill, and subscribe it to changes."""
        self._lists.asked(link, message, now.monotonic_ns)

    def _reduce_promised(self, hosted: HostedSkill, slots: int) -> None:
        """Reduce a skill's promised slots to `slots`: first reservations, then recent grants."""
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

    def _drop_bids_for(self, hosted: HostedSkill) -> None:
        for bid in tuple(self._bids.values()):
            if bid.hosted is hosted:
                self._drop(bid)

    def observe(self, command: WorkObserved, now: Now) -> None:
        """Record a skill's queue length and mean duration, from which this peer's bids are made.

        Numbers that are out of range are clamped.
        """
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
        """Answer an invitation: reserve slots and commit to a bid, or decline with a reason."""
        bid = self._bids.get(message.lot)
        if bid is not None:
            if bid.is_open and bid.invite == message:
                self._seal(bid)
            return
        if message.lot in self.grants or not self._is_valid_invite(link, message):
            return
        groups = self.supply.fitting(message.skill, message.version, message.requires)
        if message.sellers is None:
            self._lists.mention(link, groups)
        else:
            wanted = dict(message.sellers)
            groups = [each for each in groups if any(it.name in wanted for it in each.sellers)]
        reason = self._reason_to_decline(link, now) if groups else NO_SKILL
        ask = ((link, message.requires, message.band), message.skill, message.version)
        mono = now.monotonic_ns
        offers = [] if reason else self._offers(groups, ask, message, mono)
        if not offers:
            if not reason:
                reason = BUSY
                self._waiting.turned_away(groups, ask, message, mono)
            retry_us = groups[0].mean_us if groups else 0  # The time until the next task here ends.
            self._outbox.send(link, messages.Decline(message.lot, reason, retry_us))
            return
        hosted, schedule, seller = offers[0]
        self._waiting.served(hosted, ask)
        if (len(offers) > 1 or seller is not None) and len(schedule) < message.units:
            self._waiting.wants_more(groups, ask, message, len(schedule), mono)
        bid = Bid(self._me, link, message, hosted, schedule, self._entropy(NONCE_BYTES))
        self._evict_settled_bid()
        self._bids[bid.lot] = bid
        self._open[link] = self._open.get(link, 0) + 1
        hosted.reserved += bid.reserved
        bid.seller = seller
        hosted.sell(seller, bid.reserved)
        self._waiting.offered(groups, ask, message, bid.reserved, mono)
        window_ns = min(message.window_us * MICROSECOND_NS, WINDOW_MOST_NS)
        self._timers.put(bid.lot, now.monotonic_ns + 2 * window_ns + RESERVATION_SLACK_NS)
        self._seal(bid)

    def _room_for(self, hosted: HostedSkill, requires: Labels) -> int:
        """Return how many more slots tasks with these labels can use. Others would only idle."""
        held = [it.slots for it in self.grants if (it.hosted, it.holder[1]) == (hosted, requires)]
        return max(0, hosted.slots_for(requires) - sum(held))

    def _offers(
        self, groups: list[HostedSkill], ask: Ask, invite: messages.Invite, now: Instant
    ) -> list[tuple[HostedSkill, tuple[messages.Unit, ...], str | None]]:
        """Return the schedules of the groups that have room, the cheapest first.

        If two groups cost the same, the one with fewer labels comes first, which keeps the other
        free for the work that needs its labels.
        """

        def score_of(unit: messages.Unit) -> int:
            return score(unit, me.multiplier, me.delay_us)

        me = next(each for each in invite.candidates if each.peer == self._me)
        waited, offers = self._waiting.waited(ask, now), []
        for hosted in groups:
            units, seller = hosted.offer(
                invite, waited, self._waiting.kept_from(hosted, ask[0], invite.priority, now)
            )
            if hosted.by_agent and invite.requires:
                units = units[: self._room_for(hosted, invite.requires)]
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
        """Send the issuer the bid's commitment, and in a pair also the reveal.

        In a pair, the issuer's commitment came with the invitation, so the book is already known.
        """
        self._outbox.send(bid.issuer, messages.Commit(bid.lot, bid.commitment))
        if bid.is_pair:
            bid.phase = REVEALED
            bid.book = bid.pair_book()
            self._outbox.send(
                bid.issuer, messages.Reveal(bid.lot, bid.nonce, bid.schedule, bid.seller)
            )

    def _is_valid_invite(self, link: bytes, invite: messages.Invite) -> bool:
        """Return whether a well-formed invitation is for a lot of `link`, and lists this peer."""
        if lot_boot(invite.lot, link) is None or invite.units <= 0:
            return False
        peers = [candidate.peer for candidate in invite.candidates]
        if len(peers) > messages.BIDDERS_PER_LOT_LIMIT or len(set(peers)) != len(peers):
            return False
        return self._me in peers

    def _reason_to_decline(self, link: bytes, now: Now) -> str:
        """Return the reason to decline any lot of the issuer `link` now, or "" if there is none."""
        if self.reputations.of(link).shunned(now.monotonic_ns):
            return DISTRUSTED
        is_crowded = sum(self._open.values()) >= BIDS_LIMIT or not self.grants.has_room()
        if is_crowded or self._open.get(link, 0) >= BIDS_PER_ISSUER_LIMIT:
            return TOO_MANY
        return ""

    def _evict_settled_bid(self) -> None:
        """Forget the oldest settled bid, if the limit on remembered bids is reached."""
        if len(self._bids) >= REMEMBERED_BIDS_LIMIT:
            self._drop(next(bid for bid in self._bids.values() if not bid.is_open))

    def on_book(self, link: bytes, message: messages.Book, now: Now) -> None:
        """Check the issuer's book, and reveal the bid to the issuer and to a few witnesses."""
        bid = self._bid_of(link, message.lot)
        if bid is None or bid.phase is not COMMITTED:
            return
        sealed = {line.bidder: line.commitment for line in message.sealed}
        if len(sealed) != len(message.sealed) or not all(map(bid.is_candidate, sealed)):
            self._drop(bid)
            self._outbox.blame(link, "book lists a peer that was not invited, or twice")
            return
        if sealed.get(self._me) != bid.commitment:
            # An earlier boot of this peer may have bid in this lot, so the issuer is not blamed.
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
        """Keep another bidder's reveal as a witness. It may arrive before the book."""
        bid = self._bids.get(message.lot)
        if bid is not None and bid.is_open and link != self._me:
            bid.see(messages.Opened(link, message.nonce, message.schedule))

    # Awards.

    def on_award(self, link: bytes, message: messages.Award, now: Now) -> None:
        """Recompute an award, and grant the slots won if it is right, or reject it if it is not."""
        bid = self._bid_of(link, message.lot)
        won = sum(winner.slots for winner in message.winners if winner.bidder == self._me)
        if bid is None:
            if won:
                self._answer_unknown(link, message.lot, won)
            return
        # This peer's own award is not recomputed, because it was cleared in this very step.
        offence = None if link == self._me else contradiction(bid.invite, bid.book, message)
        if offence is not None:
            self._reject_award(bid, won, offence, now)
            return
        if bid.is_open:
            self.reputations.keep(link)
            if bid.leaves_out(message.opened):
                self.reputations.omit(link)
        self._settle(bid, won, now)
        self._waiting.tell(now.monotonic_ns)
        self._waiting.recall_idle(bid.hosted, now.monotonic_ns)

    def _answer_unknown(self, link: bytes, lot: str, won: int) -> None:
        """Answer an award for a forgotten bid: accept it if its grant exists, or else forfeit."""
        grant = self.grants.of(lot, link)
        if grant is not None:
            self._outbox.send(link, messages.Accept(lot))
        else:
            self._forfeit(link, lot, won, "the lot is not known here", 0)

    def _reject_award(self, bid: Bid, won: int, offence: str, now: Now) -> None:
        """Reject a wrong award: end the bid and its grant, forfeit, and blame the issuer."""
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
        """Settle a bid: free its reservation, grant the newly won slots, and answer the issuer.

        Won slots that are no longer free are forfeited.
        """
        reserved = bid.reserved
        self._unreserve(bid)
        if bid.is_open:
            self._close(bid)
            rounds = (now.monotonic_ns + AFTERLIFE_NS) // FORGOTTEN_EVERY_NS + 1
            self._timers.put(bid.lot, rounds * FORGOTTEN_EVERY_NS)
        wanted = max(0, won - bid.awarded)
        bid.awarded += wanted
        # Reserved slots stay available to the bid, even if tasks without a slot have arrived
        # meanwhile.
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
            self._set_priority(grant, bid.invite.priority, now)

    def _set_priority(self, grant: Grant, priority: int, now: Now) -> None:
        grant.priority = priority
        self._waiting.urgency.recall(grant.hosted, now.monotonic_ns)

    # Leases.

    def on_renew(self, link: bytes, message: messages.Renew, now: Now) -> None:
        """Extend a grant's lease, and cut the grant to the slots that the issuer says it holds.

        If the issuer claims more slots than are granted, it is sent a `Forfeit` for the rest.
        """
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
                    self._set_priority(grant, message.priority, now)
        self._waiting.tell(now.monotonic_ns)

    def on_release(self, link: bytes, message: messages.Release, now: Now) -> None:
        """Free the slots or the bid that an issuer has released.

        If there is neither, the issuer's lot is filled, so no slots are withheld for it any longer.
        """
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
        """End the grants and bids of an issuer that is down or has restarted.

        After a restart, `before_boot` is the issuer's new boot, and only the lots of earlier boots
        end.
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
        """Expire the bids that got no award, the memory of settled bids, and unrenewed leases."""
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

    # Bookkeeping.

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
        """Forget a bid, and free the slots that it had reserved."""
        self._unreserve(bid)
        if bid.is_open:
            self._close(bid)
        del self._bids[bid.lot]
        self._timers.drop(bid.lot)

    def _forfeit(self, issuer: bytes, lot: str, slots: int, reason: str, kept: int) -> None:
        self._outbox.send(issuer, messages.Forfeit(lot, slots, reason, kept))

    def check(self) -> None:
        """Assert the bidder's invariants, which `auction.py` lists."""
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
