"""One peer's auction machine, which issues its own lots and bids in every peer's lots.

It is driven by local commands (demand, capacity and membership), remote messages and time. The
issuer and the bidder share only this class and the outbox. They talk to each other as they do to
other peers, by messages that the peer sends to itself.

Invariants:
    one-winner: of every skill hosted here, granted and reserved slots never exceed the capacity.
    held-slots-add-up: held slots are counted once per lot and bidder, and no holding is empty.
    one-open-lot: a demand has at most one open lot, and every open lot has a demand and a timer.
    unanswered-slots-are-held: a winner whose answer is awaited holds slots of the lot.
    settled-lots-are-forgotten: an awarded lot is dropped once all its winners have answered.
    grants-are-leased: every grant has slots, and a lease that expires.
    reservations-end-with-the-bid: only open bids reserve slots, and every bid has a timer.
    open-bids-add-up: open bids are counted once per issuer.
    bounded-auction-tables: demands, lots, bids, grants, waiting issuers and reports have limits.

Source: a sealed-bid multi-unit auction by commit and reveal; the rules
are on docs/design/market.md#the-auction.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from protocols.auction import commands, messages
from protocols.auction.bidder import Bidder
from protocols.auction.candidates import Candidates, skills_in
from protocols.auction.events import LotCleared
from protocols.auction.issuer import Issuer
from protocols.auction.parameters import AuctionParameters
from protocols.auction.records import LotRecord
from protocols.auction.reputation import Reputation
from protocols.auction.task_lots import TaskBidder, TaskIssuer
from protocols.effects import Effect
from protocols.machine import Instant, Now
from protocols.outbox import Outbox
from protocols.quotes import QuotesMade, QuotesWanted
from protocols.signals import (
    CapacityChanged,
    CompletionObserved,
    LoadChanged,
    MemberDown,
    MemberForgotten,
    MemberUp,
    PeerBarred,
    PricesWanted,
    SlotsReturned,
    SlotsWanted,
    WorkObserved,
)

_TO_BIDDER: dict[type[msgspec.Struct], Callable[[Bidder, bytes, Any, Now], None]] = {
    messages.Invite: Bidder.on_invite,
    messages.AskPrices: Bidder.on_ask_prices,
    messages.AskNewerPrices: Bidder.on_ask_prices,
    messages.Book: Bidder.on_book,
    messages.Reveal: Bidder.on_reveal,
    messages.Award: Bidder.on_award,
    messages.Renew: Bidder.on_renew,
    messages.Release: Bidder.on_release,
}
_TO_ISSUER: dict[type[msgspec.Struct], Callable[[Issuer, bytes, Any, Now], None]] = {
    messages.Commit: Issuer.on_commit,
    messages.Decline: Issuer.on_decline,
    messages.Reveal: Issuer.on_reveal,
    messages.PriceList: Issuer.on_price_list,
    messages.PricesUnchanged: Issuer.on_prices_unchanged,
    messages.Accept: Issuer.on_accept,
    messages.Forfeit: Issuer.on_forfeit,
    messages.Recall: Issuer.on_recall,
    messages.Vacancy: Issuer.on_vacancy,
}
"""The handler of each message type. Tables are faster than a `match`, which tries each class."""


class Auction:
    """One peer's auction state machine, which routes inputs to its issuer and its bidder."""

    def __init__(
        self,
        me: bytes,
        parameters: AuctionParameters,
        rng: random.Random,
        entropy: Callable[[int], bytes],
        boot: int,
    ) -> None:
        """Create the machine with no demands, hosted skills, held slots or grants.

        Args:
            me: this peer's id.
            parameters: windows, leases and pauses.
            rng: chooses whom to invite.
            entropy: secret bytes, for nonces and tie-break seeds.
            boot: how often this peer has started; makes names of lots unique.
        """
        self._me = me
        self._outbox = Outbox()
        self._candidates = Candidates(me, rng)
        self._bidder = Bidder(me, entropy, self._outbox, boot)
        self._issuer = Issuer(
            me,
            boot,
            parameters,
            self._candidates,
            entropy,
            self._bidder.supply.hosts,
            self._outbox,
        )
        self._task_issuer = TaskIssuer(me, boot, self._outbox)
        self._task_bidder = TaskBidder(me, entropy, self._bidder.supply, self._outbox)

    # The interface of a machine.

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Execute a local command about demand, capacity, prices or members; return its effects.

        Raises:
            Refused: a number is negative, or too many skills are sought or priced.
        """
        match command:
            case SlotsWanted():
                self._issuer.seek(command, now)
            case SlotsReturned():
                self._issuer.release(command, now)
            case QuotesWanted():
                self._task_issuer.open(command, now)
            case QuotesMade():
                self._task_bidder.seal(command)
            case CapacityChanged():
                self._set_capacity(command, now)
            case WorkObserved():
                self._bidder.observe(command, now)
            case commands.SetPrice() | commands.SetGroupPrices():
                self._bidder.set_price(command, now)
            case PricesWanted():
                self._issuer.ask_prices(command)
            case CompletionObserved():
                skill = (command.skill, command.version)
                self._issuer.reputations.observe(
                    command.peer, skill, command.claimed_us, command.actual_us
                )
            case PeerBarred():
                self._bar(command, now)
            case MemberUp():
                self._member_up(command, now)
            case MemberDown():
                self._member_down(command, now)
            case MemberForgotten():
                self._issuer.reputations.forget(command.peer)
                self._bidder.reputations.forget(command.peer)
            case LoadChanged():
                self._candidates.loaded(command.peer, command.load)
            case _:
                raise AssertionError(f"no auction command: {type(command).__name__}")
        return self._outbox.take()

    def receive(
        self, link: bytes, author: bytes, message: msgspec.Struct, now: Now
    ) -> tuple[Effect, ...]:
        """Pass a message to the issuer or the bidder, and return its effects.

        A message of an unknown type is dropped.
        """
        if messages.is_task_lot(getattr(message, "lot", "")):
            self._receive_for_task(link, message, now)
            return self._outbox.take()
        kind = type(message)
        if kind in _TO_BIDDER:
            _TO_BIDDER[kind](self._bidder, link, message, now)
        if kind in _TO_ISSUER:
            _TO_ISSUER[kind](self._issuer, link, message, now)
        return self._outbox.take()

    def _receive_for_task(self, link: bytes, message: msgspec.Struct, now: Now) -> None:
        if isinstance(message, messages.InviteQuotes):
            self._task_bidder.on_invite(link, message, now)
        elif isinstance(message, messages.Book):
            self._task_bidder.on_book(link, message)
        elif isinstance(message, messages.ToTaskIssuer):
            self._task_issuer.receive(link, message, now)

    def wake(self, now: Now) -> tuple[Effect, ...]:
        """Handle the timers that are due: close windows, renew or expire leases, and retry lots."""
        self._issuer.wake(now)
        self._bidder.wake(now)
        self._task_issuer.wake(now)
        self._task_bidder.wake(now)
        return self._outbox.take()

    def deadline(self) -> Instant | None:
        """Return the earliest deadline of the issuer and the bidder, or None if there is none."""
        issuer, bidder = self._issuer.deadline(), self._bidder.deadline()
        if self._task_issuer.lots or self._task_bidder.sealed:
            dues = (
                issuer,
                bidder,
                self._task_issuer.timers.next(),
                self._task_bidder.timers.next(),
            )
            return min([due for due in dues if due is not None])
        if issuer is None or bidder is None:
            return bidder if issuer is None else issuer
        return min(issuer, bidder)

    def snapshot(self) -> Iterator[msgspec.Struct]:
        """Yield a record for each awarded lot's report. Slots do not survive a restart."""
        return (LotRecord(story) for story in self._issuer.history.awarded())

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Rebuild the history of awarded lots from the records in the journal."""
        for record in records:
            assert isinstance(record, LotRecord), "an auction records lots only"
            self._issuer.history.put(record.story)

    def check(self) -> None:
        """Assert the invariants that the module docstring lists."""
        self._candidates.check()
        self._issuer.check()
        self._bidder.check()
        self._task_issuer.check()
        self._task_bidder.check()

    # Queries.

    def lot_story(self, lot: str) -> LotCleared | None:
        """Return the report of one of this peer's lots, for `mesh why`; None if it is forgotten."""
        return self._issuer.history.get(lot)

    def stories(self) -> Iterator[LotCleared]:
        """Yield the reports of failed lots and then those of awarded lots, each oldest first."""
        return self._issuer.history.recent()

    def reputation(self, peer: bytes) -> Reputation:
        """Return the reputation that this peer, as an issuer, keeps of a bidder."""
        return self._issuer.reputations.of(peer)

    def issuer_reputation(self, peer: bytes) -> Reputation:
        """Return the reputation that this peer, as a bidder, keeps of an issuer."""
        return self._bidder.reputations.of(peer)

    def held(self, skill: str, version: str, requires: tuple[str, ...] = ()) -> int:
        """Return how many slots this peer has won as an issuer for a skill and labels.

        Only the slots for tasks without limits on their bids count, which form band 0.
        """
        return self._issuer.holdings.sum((skill, version, requires, 0))

    def granted(self, skill: str, version: str) -> int:
        """Return how many of this peer's slots for a skill it has granted to issuers."""
        return sum(hosted.granted for hosted in self._bidder.supply.fitting(skill, version))

    # Membership and capacity.

    def _set_capacity(self, command: CapacityChanged, now: Now) -> None:
        self._bidder.set_capacity(command, now)
        if command.slots:
            self._issuer.retry(now, ((command.skill, command.version),))

    def _bar(self, command: PeerBarred, now: Now) -> None:
        key = (command.skill, command.version)
        self._candidates.bar(key, command.peer, command.is_barred)
        if not command.is_barred:
            self._issuer.retry(now, (key,))

    def _member_up(self, command: MemberUp, now: Now) -> None:
        peer = command.peer
        if peer == self._me:
            gained = frozenset(command.labels).difference(self._bidder.supply.own_labels)
            self._bidder.supply.own_labels = command.labels
            if gained:
                self._issuer.retry(now, tuple(skill.key for skill in command.skills))
            return
        skills = skills_in(command.skills, command.labels)
        boot = self._candidates.boot(peer)
        if boot is not None and command.boot < boot:
            return
        known = self._candidates.skills(peer)
        if boot is not None and command.boot > boot:
            self._candidates.remove(peer)
            self._issuer.reputations.renew(peer)
            self._bidder.reputations.renew(peer)
            self._issuer.gone(peer, "it has restarted", is_back=True, now=now)
            known = {}
        if boot != command.boot:
            # The lots of an earlier boot are void, even if this peer never heard of that boot.
            self._bidder.gone(peer, command.boot, now)
        if self._candidates.put(peer, command.boot, skills):
            new = tuple(skill for skill in skills if skills[skill] != known.get(skill))
            self._issuer.retry(now, new)

    def _member_down(self, command: MemberDown, now: Now) -> None:
        self._candidates.remove(command.peer)
        self._issuer.gone(command.peer, command.reason, is_back=False, now=now)
        self._bidder.gone(command.peer, None, now)
        self._task_issuer.gone(command.peer, now)
        self._task_bidder.gone(command.peer)
