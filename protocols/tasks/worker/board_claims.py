"""The worker's side of the strategy ``board``: a peer with a free place claims offered work.

The peer first waits for a random time, which is longer the busier it is, and meanwhile sees whether
others have claimed everything. So there is usually only one claim. A claim gives no right to a
task: the leader decides who gets what, and sends it (`placement/pools.py`).

Invariants:
    claims-within-offers: a peer claims no more places than it has free, and no more than the offer
        has left. The numbers of offers and claimers are bounded.
"""

import random

from protocols.machine import Now
from protocols.signals import MemberDown
from protocols.tasks.commands import ClaimSeen, OfferGone, OfferSeen
from protocols.tasks.events import PlacesClaimed
from protocols.tasks.messages import Assign
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import (
    CLAIMERS_LIMIT,
    NEVER,
    OFFER_KEPT_NS,
    OFFERS_LIMIT,
    PLACES_LIMIT,
    TaskParameters,
)
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.worker.jobs import Occupancy
from protocols.tasks.worker.worker import Worker

BUSIEST = 3
"""The busiest peer that still has a free place waits this many times as long as an idle one."""


class _Offer:
    """One leader's offer for one skill."""

    def __init__(self, seen: OfferSeen, now: int) -> None:
        self.seen = seen
        self.seen_at = now
        self.claims: dict[bytes, int] = {}
        """Each claimer's total number of places under the offer's number."""
        self.due = NEVER
        self.reserved = 0
        self.reserved_until = 0

    @property
    def left(self) -> int:
        """The number of unclaimed places, as far as this peer knows."""
        return self.seen.units - sum(self.claims.values())


def key_of(seen: OfferSeen) -> tuple[str, str]:
    return seen.skill, seen.version


class BoardClaims(Part):
    """The offers that this peer has seen, and its claims."""

    def __init__(
        self,
        me: bytes,
        parameters: TaskParameters,
        catalogue: Catalogue,
        worker: Worker,
        outbox: TaskOutbox,
        rng: random.Random,
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._catalogue = catalogue
        self._worker = worker
        self._outbox = outbox
        self._rng = rng
        self._offers: dict[tuple[bytes, str], _Offer] = {}
        self._is_changed = False
        self._occupancy: tuple[Occupancy, ...] = ()
        """The worker's occupancy at the last check."""
        self._look_at = NEVER
        """When the next reservation of places expires."""

    # Offers and claims on the blackboard.

    def offered(self, command: OfferSeen, now: Now) -> None:
        """Record a new or changed offer. An offer for a skill that is not hosted is ignored."""
        key = (command.leader, command.tag)
        if not any((one.skill, one.version) == key_of(command) for one in self._worker.occupancy):
            self._offers.pop(key, None)
            return
        self._is_changed = True
        mono = now.monotonic_ns
        offer = self._offers.get(key)
        if offer is None or offer.seen.number != command.number:
            self._offers.pop(key, None)
            if len(self._offers) >= OFFERS_LIMIT:
                del self._offers[next(iter(self._offers))]
            self._offers[key] = _Offer(command, mono)
            return
        offer.seen, offer.seen_at = command, mono
        # The leader has decided on the earlier claims, so no more jobs will come for them.
        offer.reserved = 0

    def gone(self, command: OfferGone) -> None:
        """Forget an offer that has been withdrawn."""
        self._offers.pop((command.leader, command.tag), None)

    def claimed(self, command: ClaimSeen) -> None:
        """Record that a peer has claimed tasks of an offer on the blackboard, so fewer are left.

        After a restart, the claim may be one of this peer's own.
        """
        offer = self._offers.get((command.leader, command.tag))
        if offer is None or offer.seen.number != command.number:
            return
        if not 0 < command.places <= PLACES_LIMIT:
            return
        if command.claimer in offer.claims or len(offer.claims) < CLAIMERS_LIMIT:
            self._is_changed = True
            before = offer.claims.get(command.claimer, 0)
            offer.claims[command.claimer] = max(before, command.places)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Forget the offers of a member that is gone."""
        for key in [key for key in self._offers if key[0] == member.peer]:
            del self._offers[key]

    def assigned(self, link: bytes, message: Assign) -> None:
        """Count the jobs that a leader has sent against the room reserved for this peer's claim."""
        for (leader, _), offer in self._offers.items():
            seen = offer.seen
            if leader == link and key_of(seen) == (message.skill, message.version):
                self._is_changed = True
                offer.reserved = max(0, offer.reserved - len(message.jobs))

    # This peer's claims.

    def look(self, now: int) -> None:
        """Schedule a claim for each offer that has places left and that this peer has room for."""
        occupancy = self._worker.occupancy
        if not self._is_changed and occupancy == self._occupancy and now < self._look_at:
            return
        self._is_changed, self._occupancy = False, occupancy
        self._look_at = NEVER
        old = [key for key, o in self._offers.items() if now - o.seen_at >= OFFER_KEPT_NS]
        for key in old:
            del self._offers[key]
        spread_ns = self._parameters.claim_spread_ns
        for offer in self._offers.values():
            if offer.reserved and offer.reserved_until > now:
                self._look_at = min(self._look_at, offer.reserved_until)
            if offer.left <= 0 or self._free(offer, now) <= 0:
                offer.due = NEVER
            elif offer.due == NEVER:
                offer.due = now + self._rng.randrange(spread_ns * (1 + self._busyness(offer)))

    def wake(self, now: Now) -> None:
        """Claim tasks of the offers on the blackboard for which the random delay has passed.

        This peer claims no more than it has room for, and than the offer has left.
        """
        mono = now.monotonic_ns
        for (leader, tag), offer in self._offers.items():
            if offer.due > mono:
                continue
            offer.due = NEVER
            self._is_changed = True
            count = min(self._free(offer, mono), offer.left)
            if count > 0:
                places = offer.claims.get(self._me, 0) + count
                offer.claims[self._me] = places
                offer.reserved = count
                offer.reserved_until = mono + self._parameters.claim_patience_ns
                load_ms = self._catalogue.load_of(self._me)
                number = offer.seen.number
                claim = PlacesClaimed(leader, tag, self._me, number, places, load_ms)
                self._outbox.emit(claim)

    def _free(self, offer: _Offer, now: int) -> int:
        """Return how many places for an offer's tasks are neither occupied nor reserved."""
        seen = offer.seen
        if self._worker.is_draining or self._me in seen.avoid:
            return 0
        slots, busy = self._occupied(seen)
        if busy >= slots:
            return 0
        if self._me not in self._catalogue.able(seen.skill, seen.version, seen.requires):
            return 0
        reserved = sum(
            other.reserved
            for other in self._offers.values()
            if other.reserved_until > now and key_of(other.seen) == key_of(seen)
        )
        return slots - busy - reserved

    def _busyness(self, offer: _Offer) -> int:
        """Return a number from 0 to `BUSIEST` - 1, for an offer for which a place is free."""
        slots, busy = self._occupied(offer.seen)
        return BUSIEST * busy // slots

    def _occupied(self, seen: OfferSeen) -> tuple[int, int]:
        groups = self._worker.fitting(*key_of(seen), seen.requires)
        return sum(each.slots for each in groups), sum(each.queued for each in groups)

    def work_lists(self) -> WorkLists:
        """Return the open offers."""
        return (self._offers,)

    def deadline(self) -> int:
        """Return when to wake next, to claim tasks that a leader offers or to free reserved room.

        This peer claims offered tasks on the blackboard after a random delay. It then reserves room
        for them for a limited time, in which the leader may send them.
        """
        least = self._look_at if self._offers else NEVER
        for offer in self._offers.values():
            if offer.due < least:
                least = offer.due
        return least

    def check(self) -> None:
        """Check that the numbers of offers and claimers are within their limits."""
        assert len(self._offers) <= OFFERS_LIMIT, "claims-within-offers: too many offers"
        for offer in self._offers.values():
            assert len(offer.claims) <= CLAIMERS_LIMIT + 1, "claims-within-offers: claimers"
