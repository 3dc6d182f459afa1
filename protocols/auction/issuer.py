"""The issuer's half of the auction: it opens lots for its demand, and holds the slots won.

A lot is COMMITTING, then REVEALING, then AWARDED (`sealed_bids.Phase`), and is then forgotten. The
methods are in that order. A demand has at most one open lot, held slots add up, and all tables are
bounded; `auction.py` names these invariants. docs/design/market.md#the-auction gives the rules and
their reasons.

An issuer opens a lot when it holds fewer slots than it wants for a skill and a set of labels. It
invites up to eight hosts, including itself, and prefers reliable and lightly loaded ones.
Committing and revealing each have 50 ms. A candidate whose last bid took longer is *distant*, and a
lot that has a bid does not wait for it. If nobody has bid, it gets up to 1.5 s, so distant peers
take the work that nearby ones leave.

The first task follows the award without waiting for `Accept`. A winner holds its slots under a
*lease* of 3 s, which is renewed every second and does not survive a restart of either side. The
bids are stored with a task's last eight attempts, for `mesh why`.

A lot takes five message delays, and none if the issuer is the only candidate. For one slot of very
short tasks, the issuer first tries a *pair* with one other peer. It sends its own commitment with
the invitation, so the other can reveal at once, which takes three delays.
`tests/unit/protocols/auction/` has traces of both forms.

If a winner forfeits, is down or stays silent, the next best bids win. If a lot gets no valid bid,
the issuer opens a new one after a pause.
"""

from collections.abc import Callable
from typing import Literal

import msgspec

from protocols.auction import events, messages
from protocols.auction.candidates import Candidates
from protocols.auction.clearing import MILLION, SEED_BYTES, clear, delays_of, multipliers_of, opens
from protocols.auction.lots import (
    Demand,
    Holding,
    Holdings,
    Key,
    Lot,
    Shared,
)
from protocols.auction.messages import lot_boot, lot_id
from protocols.auction.parameters import (
    AVOID_NS,
    CLAIM_NS,
    DEMANDS_LIMIT,
    LOTS_LIMIT,
    TENURE_NS,
    WINDOW_MOST_NS,
    AuctionParameters,
)
from protocols.auction.records import History, LotRecord
from protocols.auction.reputation import Reputations
from protocols.auction.sealed_bids import AWARDED, COMMITTING
from protocols.auction.timers import Timers
from protocols.errors import Refused
from protocols.machine import MICROSECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.signals import (
    SELLERS_LIMIT,
    LotResult,
    PricesListed,
    PricesWanted,
    SlotsLost,
    SlotsRecalled,
    SlotsReturned,
    SlotsWanted,
    SlotsWon,
)

PAIR = 2
Due = tuple[Literal["lot", "award"], str] | tuple[Literal["demand"], Key] | tuple[Literal["renew"]]
RENEW: tuple[Literal["renew"]] = ("renew",)
ALL = messages.UNITS_PER_BID_LIMIT


class Issuer:
    """Opens lots for this peer's demands, awards them, and keeps the leases on the slots won.

    It puts its effects into the outbox that it shares with the bidder.

    Attributes:
        _lots: the open lots, by name.
        _unsettled: the awarded lots whose winners have not all answered.
        _lost: the demands that have just lost slots, and whether a winner defaulted on them.
        _shared: for each demand, the slots that were recently given up for waiting issuers.
    """

    def __init__(
        self,
        me: bytes,
        boot: int,
        parameters: AuctionParameters,
        candidates: Candidates,
        entropy: Callable[[int], bytes],
        hosts: Callable[[str, str, tuple[str, ...]], bool],
        outbox: Outbox,
    ) -> None:
        """Create an issuer. `hosts` returns whether this peer itself hosts a skill with labels."""
        self._me = me
        self._parameters = parameters
        self._candidates = candidates
        self._outbox = outbox
        self._boot = boot
        self._entropy = entropy
        self._hosts = hosts
        self._demands: dict[Key, Demand] = {}
        self._lots: dict[str, Lot] = {}
        self._lots_opened = 0
        self._unsettled: dict[str, Lot] = {}
        self._lost: dict[Key, bool] = {}
        self._shared: dict[Key, Shared] = {}
        self._timers: Timers[Due] = Timers()
        self._early_renewal_at = 0
        self.reputations = Reputations()
        self.holdings = Holdings()
        self.history = History()

    # Demand

    def seek(self, command: SlotsWanted, now: Now) -> None:
        """Set how many slots a demand wants in all, and open a lot if it holds fewer.

        Raises:
            Refused: a number is negative, or there are too many demands.
        """
        if command.units < 0 or command.estimate_us < 0:
            raise Refused("BadDemand", "units and estimate_us must not be negative")
        key = (command.skill, command.version, command.requires, command.band)
        demand = self._demands.get(key)
        if demand is None:
            if not command.units:
                return
            if len(self._demands) >= DEMANDS_LIMIT:
                raise Refused(
                    "TooManyDemands",
                    f"this peer is already seeking slots for {DEMANDS_LIMIT} skills, which is the "
                    "limit",
                )
            demand = self._demands[key] = Demand(key)
        demand.units = command.units
        demand.estimate_us = command.estimate_us
        demand.requests, demand.own_share = command.requests, command.own_share
        demand.trace = command.trace
        demand.avoid = command.avoid
        demand.avoid_until = now.monotonic_ns + AVOID_NS
        if command.shortlist != demand.shortlist:
            before = {each[:2] for each in demand.shortlist or ()}
            demand.shortlist = command.shortlist
            if not before.issuperset(each[:2] for each in demand.shortlist or ()):
                # The new sellers have not declined yet, so the back-off starts afresh.
                demand.retry_at, demand.failures, demand.has_vacancy = None, 0, True
        self._update_priority(demand, command, now)
        self._open_lot_if_needed(demand, now)

    def _update_priority(self, demand: Demand, command: SlotsWanted, now: Now) -> None:
        """Update a demand's priority. If it has risen, shorten the wait for the next lot."""
        held = self.holdings.sum(demand.key)
        if command.priority != demand.priority and held:
            self._renew_soon(now)
        if command.priority > demand.priority:
            demand.failures = 0
            self._shared.pop(demand.key, None)
            if demand.retry_at is not None:
                # Short tasks get a slot that is held already sooner than one that is recalled.
                pause = self._parameters.retry_first_ns if held else 0
                demand.retry_at = min(demand.retry_at, now.monotonic_ns + pause)
        demand.priority, demand.urgent = command.priority, command.urgent

    def ask_prices(self, command: PricesWanted) -> None:
        """Ask hosts for their standing prices."""
        for host in command.hosts:
            ask = messages.AskPrices(command.skill, command.version)
            if serial := command.serials.get(host):
                ask = messages.AskNewerPrices(command.skill, command.version, serial)
            self._outbox.send(host, ask)

    def on_prices_unchanged(self, link: bytes, message: messages.PricesUnchanged, now: Now) -> None:
        """Tell the tasks machine that its price list of the host `link` is still current."""
        skill, version, serial = message.skill, message.version, message.serial
        self._outbox.emit(PricesListed(link, skill, version, serial, (), is_unchanged=True))

    def on_price_list(self, link: bytes, message: messages.PriceList, now: Now) -> None:
        """Pass a host's standing prices on to the tasks machine, which makes the shortlists."""
        if sum(len(sellers) for _, sellers in message.groups) <= SELLERS_LIMIT:
            self._outbox.emit(
                PricesListed(link, message.skill, message.version, message.serial, message.groups)
            )

    def retry(self, now: Now, skills: tuple[tuple[str, str], ...]) -> None:
        """End the back-off of the demands for these skills, because a host has become available."""
        for skill, version in skills if self._demands else ():
            for wanted in dict.fromkeys((version, "")):
                for demand in self._demands_for((skill, wanted)):
                    demand.retry_at = None
                    self._open_lot_if_needed(demand, now)

    def _demands_for(self, skill: tuple[str, str]) -> list[Demand]:
        """Return the demands for a skill and version, whichever labels they require."""
        return [demand for demand in self._demands.values() if demand.skill == skill]

    def _shortfall(self, demand: Demand) -> int:
        """Return how many more slots a demand wants than it holds."""
        return demand.units - self.holdings.sum(demand.key)

    def _has_too_many_lots(self) -> bool:
        return len(self._lots) + len(self._unsettled) >= LOTS_LIMIT

    def _open_lot_if_needed(self, demand: Demand, now: Now) -> None:
        """Open a lot if the demand lacks slots, or set a timer if it must back off first.

        A demand that wants no slots is dropped.
        """
        if demand.lot is not None:
            return
        short = self._shortfall(demand)
        if short <= 0:
            self._timers.drop(("demand", demand.key))
            demand.retry_at = None
            demand.failures = 0
            if not demand.units:
                self._demands.pop(demand.key, None)
                self._shared.pop(demand.key, None)
            return
        shared = self._shared.get(demand.key)
        wait_until = max(demand.retry_at or 0, shared.rests_until if shared is not None else 0)
        if wait_until <= now.monotonic_ns and self._has_too_many_lots():
            wait_until = now.monotonic_ns + self._parameters.retry_first_ns
        if now.monotonic_ns < wait_until:
            demand.retry_at = wait_until
            self._timers.put(("demand", demand.key), wait_until)
            return
        demand.retry_at = None
        self._timers.drop(("demand", demand.key))
        self._open(demand, min(short, self._parameters.units_per_lot), now)

    def _back_off(self, demand: Demand, now: Now, *, is_contested: bool = False) -> None:
        """Back off after a lot won too few slots: the next waits 20 ms, doubling up to 1 s."""
        parameters = self._parameters
        # Each lot from a shortlist has idle slots recalled, so those are repeated more often.
        doublings = demand.failures if demand.shortlist is None else demand.failures // 3
        pause = min(parameters.retry_first_ns << min(doublings, 32), parameters.retry_most_ns)
        demand.failures += 1
        if is_contested and demand.urgent and not self.holdings.sum(demand.key):
            # Bidders recall slots only for an issuer that asks, and this one has none to work with.
            pause = min(pause, TENURE_NS)
        if demand.has_vacancy:
            demand.has_vacancy = False
            pause = min(pause, parameters.vacancy_pause_ns)
        demand.last_attempt = now.monotonic_ns
        demand.retry_at = now.monotonic_ns + pause
        self._timers.put(("demand", demand.key), demand.retry_at)

    def _report_failure(self, demand: Demand, lot: str, reason: str, now: Now) -> None:
        assert demand.retry_at is not None, "a lot that failed is tried again"
        retry_ns = demand.retry_at - now.monotonic_ns
        self._outbox.emit(events.LotFailed(lot, *demand.skill, reason, retry_ns))

    # Inviting

    def _open(self, demand: Demand, units: int, now: Now) -> None:
        lot = self._lot_for(demand, units, now)
        if lot is None:
            self._back_off(demand, now)
            self._report_failure(demand, "", "no-candidate", now)
            return
        self._lots[lot.id] = lot
        demand.lot = lot
        demand.has_vacancy = False
        self._timers.put(("lot", lot.id), now.monotonic_ns + self._parameters.window_ns)
        for candidate in lot.candidates:
            if candidate.peer not in lot.unasked:
                self._invite(lot, candidate.peer, lot.invite)

    def _invite(self, lot: Lot, peer: bytes, invite: messages.Invite) -> None:
        demand = self._demands[lot.key]
        if demand.shortlist is not None:
            sellers = tuple([each[1:] for each in demand.shortlist if each[0] == peer])
            lot.shortlisted[peer] = [name for name, _ in sellers]
            invite = msgspec.structs.replace(invite, sellers=sellers)
        self._outbox.send(peer, invite)

    def _lot_for(self, demand: Demand, units: int, now: Now) -> Lot | None:
        """Build a new lot for a demand, or return None if no peer can be invited.

        A lot for one slot of short tasks invites only one other peer (a *pair*), because asking
        more would take longer than the tasks. If the last lot won too few slots, or the tasks are
        long or of unknown length, the full number of candidates is invited.
        """
        most = self._parameters.candidates
        is_brief = 0 < demand.estimate_us <= self._parameters.pair_us
        if units == 1 and is_brief and not demand.failures:
            most = min(most, PAIR)
        invited = self._invited(demand, most, now.monotonic_ns)
        if not invited:
            return None
        self._lots_opened += 1
        invite = messages.Invite(
            lot_id(self._me, self._boot, self._lots_opened),
            demand.key[0],
            demand.key[1],
            units,
            demand.estimate_us,
            self._window_us(invited),
            self._parameters.lease_ns // MICROSECOND_NS,
            self._entropy(SEED_BYTES),
            tuple(self._candidate(peer, demand) for peer in invited),
            self.holdings.sum(demand.key),
            requires=demand.requires,
            band=demand.key[3],
            priority=demand.priority,
            urgent=demand.urgent,
        )
        return Lot(self._me, invite, demand.key, demand.trace, now)

    def _window_us(self, invited: list[bytes]) -> int:
        """Return the longest that each phase may last. Bidders reserve their slots by it."""
        may_extend = any(map(self._is_distant, invited))
        return (WINDOW_MOST_NS if may_extend else self._parameters.window_ns) // MICROSECOND_NS

    def _is_distant(self, peer: bytes) -> bool:
        return self.reputations.of(peer).is_distant

    def _invited(self, demand: Demand, most: int, now: Instant) -> list[bytes]:
        """Choose up to `most` peers to invite, including this one if it hosts the skill."""
        for avoid in self._avoided(demand, now):
            is_mine = self._hosts(*demand.key[:3]) and self._me not in avoid
            is_mine = is_mine and (demand.hosts is None or self._me in demand.hosts)
            is_mine = is_mine and not self._candidates.is_barred(demand.skill, self._me)
            mine = [self._me] if is_mine else []
            room = most - len(mine)
            others = self._choose(demand, room, now, avoid)
            if mine or others:
                return mine + others
        return []

    def _choose(
        self, demand: Demand, room: int, now: Instant, avoid: tuple[bytes, ...]
    ) -> list[bytes]:
        return self._candidates.choose(
            demand.skill, room, self.reputations, now, avoid, demand.requires, demand.hosts
        )

    def _avoided(self, demand: Demand, now: Instant) -> tuple[tuple[bytes, ...], ...]:
        """Return the lists of peers to exclude, to try in turn: the demand's `avoid`, then none."""
        is_choosy = demand.avoid and now < demand.avoid_until
        return (demand.avoid, ()) if is_choosy else ((),)

    def _candidate(self, peer: bytes, demand: Demand) -> messages.Candidate:
        remote_us = self._parameters.link_us + demand.requests * self._parameters.request_us
        multiplier = self.reputations.of(peer).multiplier(demand.skill)
        multiplier = multiplier * demand.own_share // MILLION
        return messages.Candidate(peer, multiplier, 0 if peer == self._me else remote_us)

    def _ask_others(self, lot: Lot, seal: bytes) -> None:
        """Invite the peers that were held back until this issuer had bid or declined itself.

        `seal` is the issuer's own commitment, or empty if it has declined.
        """
        unasked, lot.unasked = lot.unasked, ()
        for peer in unasked:
            if peer not in lot.declines:
                invite = msgspec.structs.replace(lot.invite, seal=seal)
                self._invite(lot, peer, invite)

    def _widen(self, lot: Lot, demand: Demand, now: Instant) -> None:
        """Turn a pair into a lot with the full number of candidates, as the issuer has declined.

        This is safe because no other peer has been invited yet.
        """
        room = self._parameters.candidates - 1
        for avoid in self._avoided(demand, now):
            others = self._choose(demand, room, now, avoid)
            if others:
                invited = tuple(self._candidate(peer, demand) for peer in (self._me, *others))
                invite = msgspec.structs.replace(
                    lot.invite, candidates=invited, window_us=self._window_us(others)
                )
                lot.put(self._me, invite)
                return

    # Committing

    def on_commit(self, link: bytes, message: messages.Commit, now: Now) -> None:
        """Record a bidder's commitment, and close the window if no other answer is awaited.

        A bidder whose commitment is too late is sent a `Release`.
        """
        lot = self._lots.get(message.lot)
        self.reputations.answer(link)
        if lot is None or self._is_late(lot, link):
            is_mine = lot_boot(message.lot, self._me) is not None
            if is_mine and self.holdings.get(message.lot, link) is None:
                if link != self._me:
                    self.reputations.came_late(link, message.lot, now.monotonic_ns)
                self._outbox.send(link, messages.Release(message.lot, ALL))
            return
        if not lot.awaits_answer(link):
            return
        lot.commitments[link] = message.commitment
        if not lot.is_extended:
            self.reputations.set_distant(link, False)
        elif len(lot.commitments) == 1:  # Others that are about as far away may still compete.
            self._timers.put(("lot", lot.id), now.monotonic_ns + self._parameters.window_ns)
        if lot.unasked and link == self._me:
            self._ask_others(lot, message.commitment)
        if self._is_answered(lot):
            self._close_window(lot, now)

    def _is_answered(self, lot: Lot) -> bool:
        """Return whether all candidates have answered, or one has bid and the rest are distant."""
        if lot.all_answered():
            return True
        has_bid = bool(lot.commitments) and not (lot.is_extended or lot.unasked)
        return has_bid and all(map(self._is_distant, lot.silent()))

    def _is_late(self, lot: Lot, link: bytes) -> bool:
        return lot.phase is not COMMITTING and link not in lot.commitments

    def on_decline(self, link: bytes, message: messages.Decline, now: Now) -> None:
        """Record that a candidate does not bid, unless it has already committed."""
        self.reputations.answer(link)
        lot = self._lots.get(message.lot)
        if lot is None or lot.phase is not COMMITTING or not lot.is_invited(link):
            return
        if link not in lot.commitments and link not in lot.declines:
            lot.declines[link] = message.reason[: messages.REASON_LIMIT]
            if lot.unasked and link == self._me:
                self._widen(lot, self._demands[lot.key], now.monotonic_ns)
                lot.unasked = tuple(c.peer for c in lot.candidates if c.peer != self._me)
                self._ask_others(lot, b"")
            if self._is_answered(lot):
                self._close_window(lot, now)

    def on_vacancy(self, link: bytes, message: messages.Vacancy, now: Now) -> None:
        """Shorten the back-off of the demands that a bidder with newly free slots could serve."""
        skill = (message.skill, message.version)
        if link != self._me and not self._candidates.hosts(skill, link):
            return
        for demand in self._demands_for(skill):
            if link != self._me and not self._candidates.has(link, skill, demand.requires):
                continue
            if demand.lot is not None:
                demand.has_vacancy = True
                is_waiting = demand.lot.is_extended and not demand.lot.commitments
                if is_waiting and not self._is_distant(link):
                    self._close_window(demand.lot, now)
            elif demand.retry_at is not None:
                soonest = demand.last_attempt + self._parameters.vacancy_pause_ns
                demand.retry_at = min(demand.retry_at, max(soonest, now.monotonic_ns))
                self._open_lot_if_needed(demand, now)

    def _window_over(self, lot: Lot, now: Now) -> None:
        """Close the window, or extend it once if only distant candidates may still bid."""
        distant = [] if lot.commitments else list(filter(self._is_distant, lot.silent()))
        left_ns = lot.invite.window_us * MICROSECOND_NS - self._parameters.window_ns
        if lot.is_extended:
            for peer in distant:  # It is silent rather than distant, so no later lot waits for it.
                self.reputations.set_distant(peer, False)
        elif distant and left_ns > 0:
            lot.is_extended = True
            self._timers.put(("lot", lot.id), now.monotonic_ns + left_ns)
            return
        self._close_window(lot, now)

    def _close_window(self, lot: Lot, now: Now) -> None:
        """End the commit phase: send the book, or abandon the lot if it has no bid or no demand."""
        demand = self._demands[lot.key]
        window_ends = lot.opened_at + self._parameters.window_ns
        for peer in lot.silent():
            if now.monotonic_ns < window_ends:
                self.reputations.pass_over(peer, lot.id, window_ends)
            else:
                self.reputations.lapse(peer, now.monotonic_ns)
        if not lot.commitments or self._shortfall(demand) <= 0:
            self._abandon(lot, demand, now)
            return
        lot.close_book()
        window_ns = WINDOW_MOST_NS if lot.is_extended else self._parameters.reveal_window_ns
        self._timers.put(("lot", lot.id), now.monotonic_ns + window_ns)
        book = messages.Book(lot.id, lot.sealed)
        for line in lot.sealed:
            # The other bidder of a pair could work out the book from its invitation, and has
            # already revealed.
            if not lot.is_pair or line.bidder == self._me:
                self._outbox.send(line.bidder, book)

    def _abandon(self, lot: Lot, demand: Demand, now: Now) -> None:
        """End a lot without an award, and release its bidders. Nobody bid, or the demand is met."""
        for bidder in lot.commitments:
            self._outbox.send(bidder, messages.Release(lot.id, ALL))
        self._close(lot, demand)
        if self._shortfall(demand) > 0:
            silent = len(lot.declines) < len(lot.candidates)
            self._report_no_award(lot, demand, "no-bid" if silent else "no-capacity", now)
        self._open_lot_if_needed(demand, now)

    def _report_no_award(self, lot: Lot, demand: Demand, reason: str, now: Now) -> None:
        story = lot.story(now)
        self.history.put(story)
        self._outbox.emit(story)
        self._back_off(demand, now, is_contested=reason == "no-capacity")
        self._report_failure(demand, lot.id, reason, now)

    def _close(self, lot: Lot, demand: Demand) -> None:
        del self._lots[lot.id]
        self._timers.drop(("lot", lot.id))
        demand.lot = None

    # Revealing

    def on_reveal(self, link: bytes, message: messages.Reveal, now: Now) -> None:
        """Record a revealed bid, and clear the lot once all bidders have revealed.

        A reveal that does not match its commitment is discarded, and its sender is blamed.
        """
        lot = self._lots.get(message.lot)
        if lot is None or not lot.awaits_reveal(link):
            return
        opened = messages.Opened(link, message.nonce, message.schedule)
        if len(message.schedule) <= messages.UNITS_PER_BID_LIMIT and opens(
            lot.id, lot.commitments[link], opened
        ):
            if message.seller in lot.shortlisted.get(link, [None]):
                lot.opened[link], lot.sellers[link] = opened, message.seller
            # The seller is not on the shortlist. Its slots would be returned and bought again for
            # ever.
            else:
                lot.mismatched[link] = None
        else:
            lot.mismatched[link] = None
            self._outbox.blame(link, "reveal does not match its commitment")
        if lot.all_revealed():
            self._clear(lot, now)

    def _clear(self, lot: Lot, now: Now) -> None:
        """End the reveal phase: penalise the bidders that did not reveal, and award the lot."""
        demand = self._demands[lot.key]
        for line in lot.sealed:
            if line.bidder not in lot.opened:
                self.reputations.lapse(line.bidder, now.monotonic_ns)
        if self._shortfall(demand) <= 0:
            self._abandon(lot, demand, now)
            return
        self._close(lot, demand)
        lot.phase = AWARDED
        awarded = self._award(lot, now)
        for bidder in lot.opened:
            if bidder not in lot.winners:
                self.reputations.keep(bidder)
        if not awarded:
            self._report_no_award(lot, demand, "no-bid", now)
        elif awarded < lot.invite.units:
            self._back_off(demand, now)
        else:
            demand.failures = 0
            self._stop_waiting(lot)
        self._open_lot_if_needed(demand, now)

    def _stop_waiting(self, lot: Lot) -> None:
        """Tell the hosts that were busy that a lot is filled, so that they keep no slot for it."""
        for peer, reason in lot.declines.items():
            if lot.invite.urgent and reason == messages.BUSY:
                self._outbox.send(peer, messages.Release(lot.id, ALL))

    # Awarding

    def _award(self, lot: Lot, now: Now) -> int:
        """Clear a lot, store and send the award, and return how many slots are newly won.

        A lot is *unsettled* until every winner has answered. Slots that a winner does not take then
        go to the next bids, by another award with lower limits. After that, lost slots need a new
        lot.
        """
        invite = lot.invite
        opened = tuple(lot.opened[bidder] for bidder in sorted(lot.opened))
        winners = clear(
            invite.units,
            multipliers_of(invite),
            invite.seed,
            opened,
            lot.limits,
            delays_of(invite),
        )
        told = [line.bidder for line in lot.sealed] if lot.award is None else []
        limits = tuple(messages.Winner(peer, lot.limits[peer]) for peer in sorted(lot.limits))
        lot.award = messages.Award(lot.id, lot.sealed, opened, winners, limits)
        gains = {
            winner.bidder: winner.slots - lot.winners.get(winner.bidder, 0)
            for winner in winners
            if winner.slots > lot.winners.get(winner.bidder, 0)
        }
        if not gains:
            self._send_award(told, lot.award)
            return 0
        for bidder, gain in gains.items():
            lot.winners[bidder] = lot.winners.get(bidder, 0) + gain
        story = lot.story(now)
        self.history.put(story)
        self._outbox.persist(LotRecord(story))
        self._send_award(told or list(gains), lot.award)
        result = lot.result(story)
        for bidder, gain in gains.items():
            self._win(lot, bidder, gain, result, now)
        self._outbox.emit(story)
        self._unsettled[lot.id] = lot
        lot.expires_at = now.monotonic_ns + self._parameters.lease_ns
        self._timers.put(("award", lot.id), now.monotonic_ns + self._parameters.award_retry_ns)
        return sum(gains.values())

    def _send_award(self, bidders: list[bytes], award: messages.Award) -> None:
        for bidder in bidders:
            self._outbox.send(bidder, award)

    def _win(self, lot: Lot, bidder: bytes, slots: int, result: LotResult, now: Now) -> None:
        self.holdings.add(lot.id, bidder, lot.key, slots)
        lot.unanswered[bidder] = None
        if RENEW not in self._timers:
            self._timers.put(RENEW, now.monotonic_ns + self._parameters.lease_ns // 3)
        claimed = lot.opened[bidder].schedule[0].completion_us
        skill, version, requires, band = lot.key
        won = SlotsWon(
            lot.id,
            skill,
            version,
            bidder,
            slots,
            claimed,
            requires,
            result,
            band,
            lot.sellers[bidder],
        )
        self._outbox.emit(won)

    def on_accept(self, link: bytes, message: messages.Accept, now: Now) -> None:
        """Mark a winner's slots as confirmed, or release them if they are no longer held."""
        self.reputations.answer(link)
        holding = self.holdings.get(message.lot, link)
        if holding is None:
            if lot_boot(message.lot, self._me) is not None:
                self._outbox.send(link, messages.Release(message.lot, ALL))
            return
        if not holding.is_accepted:
            holding.is_accepted = True
            self.reputations.keep(link)
            lot = self._unsettled.get(message.lot)
            if lot is not None and lot.invite.priority != self._priority_of(holding):
                self._renew_soon(now)
            self._answered(message.lot, link)

    def on_forfeit(self, link: bytes, message: messages.Forfeit, now: Now) -> None:
        """Drop the slots that a winner has given up, and look for replacements.

        `kept` is absolute, so a repeated message changes nothing.
        """
        holding = self.holdings.get(message.lot, link)
        if holding is not None and message.kept < holding.slots:
            reason = f"forfeited: {message.reason[: messages.REASON_LIMIT]}"
            self._lose(holding, holding.slots - message.kept, reason, now)
        self._replace_lost(now)

    def _lose(self, holding: Holding, slots: int, reason: str, now: Now) -> None:
        """Drop lost slots from a holding. If the lot is unsettled, award them to the next bids."""
        bidder, key = holding.bidder, holding.key
        self._remove_slots(holding, slots)
        lost = SlotsLost(holding.lot, *key[:2], bidder, slots, reason)
        self._outbox.emit(lost)
        lot = self._unsettled.get(holding.lot)
        if lot is None or holding.is_accepted:
            self._lost.setdefault(key, False)
            return
        self.reputations.lapse(bidder, now.monotonic_ns)
        won = lot.winners[bidder]
        lot.limits[bidder] = min(lot.limits.get(bidder, won), won - slots)
        if not holding.slots:
            lot.unanswered.pop(bidder, None)
        if self._award(lot, now) < slots:
            self._lost[key] = True
        self._settle(lot)

    def _answered(self, name: str, bidder: bytes) -> None:
        lot = self._unsettled.get(name)
        if lot is not None:
            lot.unanswered.pop(bidder, None)
            self._settle(lot)

    def _settle(self, lot: Lot) -> None:
        if not lot.unanswered:
            self._unsettled.pop(lot.id, None)
            self._timers.drop(("award", lot.id))

    def _resend_award(self, name: str, now: Now) -> None:
        """Resend the award to winners that have not answered.

        After a lease, they lose the slots.
        """
        lot = self._unsettled[name]
        assert lot.award is not None, "only an award is repeated"
        if now.monotonic_ns < lot.expires_at:
            self._send_award(list(lot.unanswered), lot.award)
            again = min(now.monotonic_ns + self._parameters.award_retry_ns, lot.expires_at)
            self._timers.put(("award", name), again)
            return
        for bidder in tuple(lot.unanswered):
            holding = self.holdings.get(name, bidder)
            assert holding is not None, "unanswered-slots-are-held"
            self._lose(holding, holding.slots, "no answer to the award", now)
        self._replace_lost(now)

    # Holding

    def release(self, command: SlotsReturned, now: Now) -> None:
        """Return slots to their bidder, up to as many as this issuer holds there from the lot."""
        holding = self.holdings.get(command.lot, command.peer)
        slots = 0 if holding is None else min(command.slots, holding.slots)
        if holding is None or slots <= 0:
            return
        # Between different priorities, the bidders decide who comes next.
        if (was_owed := holding.owed) and holding.is_for_equal:
            self._shared_of(holding.key).rests_until = now.monotonic_ns + CLAIM_NS
        self._remove_slots(holding, slots)
        demand = self._demands.get(holding.key)
        if was_owed and demand is not None and demand.urgent and not self.holdings.sum(demand.key):
            demand.failures, demand.retry_at = 0, None  # All its tasks now wait for the next lot.
        self._outbox.send(command.peer, messages.Release(command.lot, slots, holding.slots))
        if not holding.slots:
            self._answered(command.lot, command.peer)
        self._lost.setdefault(holding.key, False)
        self._replace_lost(now)

    def _remove_slots(self, holding: Holding, slots: int) -> None:
        self.holdings.take(holding, slots)
        if not len(self.holdings):
            self._timers.drop(RENEW)
            self._early_renewal_at = 0

    def _replace_lost(self, now: Now) -> None:
        """Open lots for the demands that lost slots, after a back-off if a winner defaulted."""
        lost = tuple(self._lost.items())
        self._lost.clear()
        for key, was_broken in lost:
            demand = self._demands.get(key)
            if demand is None:
                continue
            if was_broken and demand.lot is None and self._shortfall(demand) > 0:
                self._back_off(demand, now)
            self._open_lot_if_needed(demand, now)

    def _priority_of(self, holding: Holding) -> int:
        demand = self._demands.get(holding.key)
        return 0 if demand is None else demand.priority

    def _renew_soon(self, now: Now) -> None:
        """Schedule an early `Renew` to report a new priority. Changes soon after it share it."""
        if not self._early_renewal_at:
            self._early_renewal_at = now.monotonic_ns + self._parameters.retry_first_ns
        self._timers.put(RENEW, self._early_renewal_at)

    def _renew(self, now: Now) -> None:
        """Send a `Renew` for every confirmed holding, and schedule the next renewal."""
        self._early_renewal_at = 0
        for holding in self.holdings:
            if holding.is_accepted:
                renew = messages.Renew(holding.lot, holding.slots, self._priority_of(holding))
                self._outbox.send(holding.bidder, renew)
        if len(self.holdings):
            self._timers.put(RENEW, now.monotonic_ns + self._parameters.lease_ns // 3)

    def on_recall(self, link: bytes, message: messages.Recall, now: Now) -> None:
        """Decide how many recalled slots to give up, and ask the tasks machine to free them.

        Between equal priorities, this issuer keeps at least as many slots as the waiting one will
        have, and gives up its last slot only to one that holds none. Slots that it has recently
        given up count as held by the waiting issuer, because several bidders may recall slots for
        the same one. Running tasks are not interrupted, and their slots are *owed* until they end.

        A higher priority gets all the slots that are recalled, and a lower one gets them only in
        its turn.
        """
        holding = self.holdings.get(message.lot, link)
        if holding is None:
            return
        key = holding.key
        if message.if_idle:
            idle = min(message.slots, holding.slots)
            self._outbox.emit(SlotsRecalled(message.lot, *key[:2], link, idle, True))
            return
        priority = self._priority_of(holding)
        if message.is_turn or message.priority != priority:
            slots = min(message.slots, holding.slots) - holding.owed
            if slots > 0 and (message.is_turn or message.priority > priority):
                holding.owed, holding.is_for_equal = holding.owed + slots, False
                self._outbox.emit(SlotsRecalled(message.lot, *key[:2], link, slots, is_urgent=True))
            return
        owed = self.holdings.owed(key)
        own = self.holdings.sum(key) - owed
        shared = self._shared_of(key)
        if not owed and now.monotonic_ns - shared.given_at >= TENURE_NS:
            shared.slots = 0
        theirs = message.held + shared.slots
        fair = 1 if own == 1 and not theirs else (own - theirs) // 2
        slots = min(message.slots, fair, holding.slots - holding.owed)
        if slots <= 0:
            return
        holding.owed, holding.is_for_equal = holding.owed + slots, True
        shared.slots += slots
        shared.given_at = now.monotonic_ns
        # An issuer without any slot does not wait for the tasks that were sent ahead.
        demand = self._demands.get(key)
        is_urgent = not message.held and demand is not None and bool(demand.urgent)
        self._outbox.emit(SlotsRecalled(message.lot, *key[:2], link, slots, is_urgent=is_urgent))

    def _shared_of(self, key: Key) -> Shared:
        shared = self._shared.get(key)
        if shared is None:
            if len(self._shared) >= DEMANDS_LIMIT:
                del self._shared[next(iter(self._shared))]
            shared = self._shared[key] = Shared()
        return shared

    def gone(self, bidder: bytes, reason: str, is_back: bool, now: Now) -> None:
        """Drop the slots held at a bidder that is down or has restarted, and stop waiting for it.

        If it `is_back` with a new boot, it may have granted slots before this issuer learned of the
        restart. So it is sent a `Release` for them.
        """
        for lot in tuple(self._lots.values()):
            if not lot.is_invited(bidder):
                continue
            if lot.phase is COMMITTING:
                if lot.commitments.pop(bidder, None) is not None and is_back:
                    self._outbox.send(bidder, messages.Release(lot.id, ALL))
                lot.declines[bidder] = reason[: messages.REASON_LIMIT]
                if self._is_answered(lot):
                    self._close_window(lot, now)
            elif bidder in lot.commitments:
                lot.limits[bidder] = 0
                if bidder not in lot.opened:
                    lot.mismatched[bidder] = None
                if lot.all_revealed():
                    self._clear(lot, now)
        for holding in self.holdings.of(bidder):
            if is_back:
                self._outbox.send(bidder, messages.Release(holding.lot, holding.slots))
            self._lose(holding, holding.slots, reason, now)
        self._replace_lost(now)

    # Time

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no timer is set."""
        return self._timers.next()

    def wake(self, now: Now) -> None:
        """Handle due timers: close windows, retry lots, resend awards and renew leases."""
        for due in self._timers.due(now.monotonic_ns):
            match due:
                case ("lot", str(name)):
                    lot = self._lots[name]
                    if lot.phase is COMMITTING:
                        self._window_over(lot, now)
                    else:
                        self._clear(lot, now)
                case ("demand", (skill, version, requires, band)):
                    self._open_lot_if_needed(self._demands[(skill, version, requires, band)], now)
                case ("award", str(name)):
                    self._resend_award(name, now)
                case _:
                    self._renew(now)

    def check(self) -> None:
        """Assert the issuer's invariants, which `auction.py` lists."""
        self.holdings.check()
        self.history.check()
        assert len(self._demands) <= DEMANDS_LIMIT, "bounded-auction-tables: demands"
        for demand in self._demands.values():
            if demand.lot is not None:
                assert self._lots.get(demand.lot.id) is demand.lot, "one-open-lot: it is not kept"
        for lot in self._lots.values():
            assert self._demands[lot.key].lot is lot, "one-open-lot: a second one"
            assert lot.phase is not AWARDED, "one-open-lot: it was awarded"
            assert ("lot", lot.id) in self._timers, "one-open-lot: its window never closes"
        assert len(self._shared) <= DEMANDS_LIMIT, "bounded-auction-tables: slots given back"
        assert len(self._unsettled) <= LOTS_LIMIT, "bounded-auction-tables: unsettled lots"
        for name, lot in self._unsettled.items():
            assert lot.phase is AWARDED, "settled-lots-are-forgotten: it is still open"
            assert lot.unanswered, "settled-lots-are-forgotten: nobody is awaited"
            assert ("award", name) in self._timers, "settled-lots-are-forgotten: never repeated"
            for bidder in lot.unanswered:
                assert self.holdings.get(name, bidder), "unanswered-slots-are-held"
