"""The auction of one peer: issuer of its own lots, bidder in everybody's, its own included.

Driven by local commands (demand, capacity, who is there), remote messages and
time. The issuer's half and the bidder's half share nothing but this face and
the list of effects; they speak to each other as they do to other peers, by
messages to oneself.

Invariants:
    one-winner: of every skill hosted here, granted and reserved slots never exceed the capacity.
    held-slots-add-up: held slots are counted once per lot and bidder, and none is empty.
    one-open-lot: a demand has at most one open lot, and every open lot a demand and a timer.
    unanswered-slots-are-held: a winner whose answer is awaited holds slots of the lot.
    settled-lots-are-forgotten: a lot with no answer to come is not kept.
    grants-are-leased: every grant has slots, and a lease that runs out.
    reservations-end-with-the-bid: only open bids reserve, and every bid has a timer.
    open-bids-add-up: open bids are counted once per issuer.
    bounded-auction-tables: demands, lots, bids, grants, waiting issuers and stories have limits.

Source: a sealed-bid multi-unit auction by commit and reveal; the rules
are on docs/design/market.md#the-auction.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from protocols.auction import commands, messages
from protocols.auction.bidder import Bidder
from protocols.auction.candidates import Candidates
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
from protocols.versions import ActiveVersion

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
"""Who takes what: tables, since a `match` would ask a message for one class after another."""


class Auction:
    """One peer's auction machine."""

    def __init__(
        self,
        me: bytes,
        parameters: AuctionParameters,
        rng: random.Random,
        entropy: Callable[[int], bytes],
        boot: int,
        version: ActiveVersion,
    ) -> None:
        """Starts with nothing sought, hosted, held or granted.

        Args:
            me: this peer's id.
            parameters: windows, leases and pauses.
            rng: chooses whom to invite.
            entropy: secret bytes, for nonces and tie-break seeds.
            boot: how often this peer has started; makes names of lots unique.
            version: says which formats may be sent.
        """
        self._me = me
        self._outbox = Outbox()
        self._candidates = Candidates(me, rng)
        self._bidder = Bidder(me, entropy, self._outbox, boot, version)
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
        self._task_bidder = TaskBidder(me, entropy, self._bidder.supply, self._outbox, version)

    # The interface of a machine.

    def submit(self, command: msgspec.Struct, now: Now) -> tuple[Effect, ...]:
        """Takes local intent: demand, release, capacity, observations, who is there.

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
        """Takes a remote message; what does not fit is dropped."""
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
        """Closes windows, renews leases, tries again: whatever is due."""
        self._issuer.wake(now)
        self._bidder.wake(now)
        self._task_issuer.wake(now)
        self._task_bidder.wake(now)
        return self._outbox.take()

    def deadline(self) -> Instant | None:
        """The least instant of both halves; None when nothing is sought, held or granted."""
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
        """The stories of awarded lots; slots do not survive a restart."""
        return (LotRecord(story) for story in self._issuer.history.awarded())

    def restore(self, records: Iterable[msgspec.Struct], now: Now) -> None:
        """Takes the stories back."""
        for record in records:
            assert isinstance(record, LotRecord), "an auction records lots only"
            self._issuer.history.put(record.story)

    def check(self) -> None:
        """Asserts the invariants of both halves."""
        self._candidates.check()
        self._issuer.check()
        self._bidder.check()
        self._task_issuer.check()
        self._task_bidder.check()

    # Queries.

    def lot_story(self, lot: str) -> LotCleared | None:
        """What happened in a lot of this peer, for `mesh why`; None if it is forgotten."""
        return self._issuer.history.get(lot)

    def stories(self) -> Iterator[LotCleared]:
        """The stories that are kept, lots without award first, each kind oldest first."""
        return self._issuer.history.recent()

    def reputation(self, peer: bytes) -> Reputation:
        """What this peer, as issuer, remembers of a bidder."""
        return self._issuer.reputations.of(peer)

    def issuer_reputation(self, peer: bytes) -> Reputation:
        """What this peer, as bidder, remembers of an issuer."""
        return self._bidder.reputations.of(peer)

    def held(self, skill: str, version: str, requires: tuple[str, ...] = ()) -> int:
        """How many slots are held for a demand."""
        return self._issuer.holdings.sum((skill, version, requires, 0))

    def granted(self, skill: str, version: str) -> int:
        """How many slots of a skill hosted here are granted."""
        return sum(hosted.granted for hosted in self._bidder.supply.fitting(skill, version))

    # Who is there.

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
        skills = {
            each.key: each.label_sets or (command.labels,)
            for each in command.skills
            if not each.sick
        }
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
            # What an earlier boot had opened is void, also where this peer never heard of it.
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
