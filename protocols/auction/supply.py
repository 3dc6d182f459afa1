"""A bidder's supply: the slots of each skill that it hosts, which are granted, reserved or free.

A skill has separate slots for the peer's own agents and for each group of remote workers.

For every skill and at all times, granted + reserved <= slots.

A peer also bids for its workers. Those with the same labels form a *group* with its own capacity
and queue, and the peer bids with the cheapest suitable group that has room. Gossip carries only the
groups' labels, so other peers hear nothing of a worker that joins an existing group. Multipliers
and circuit breakers apply to the peer with all its workers.
"""

from collections.abc import Iterator
from zlib import crc32

import msgspec

from protocols.auction.commands import PricedSlots, SetPrice, priced_slots
from protocols.auction.messages import UNITS_PER_BID_LIMIT, Invite, Sellers, Unit
from protocols.auction.parameters import (
    ESTIMATE_UNKNOWN_US,
    GRANTS_LIMIT,
    PRICES_LIMIT,
    TENURE_NS,
)
from protocols.auction.timers import Timers
from protocols.errors import Refused
from protocols.machine import MICROSECOND_NS, Instant, Now
from protocols.outbox import Outbox
from protocols.scores import MILLION
from protocols.signals import NO_PRICE, Group, Labels, Seller, SlotsGranted
from protocols.wire import encode, fitted

Holder = tuple[bytes, Labels, int]
"""An issuer, the labels that it requires, and its band. Slots are shared fairly between these."""


def schedule(
    offered: int,
    slots: int,
    queued: int,
    mean_us: int,
    estimate_us: int,
    cost: int,
    confidence: int,
) -> tuple[Unit, ...]:
    """Build the supply schedule for `offered` slots. Its scores never decrease.

    With q queued tasks and C slots, the i-th further task has q + i others before it, so it ends in
    round (q + i) // C + 1. Each round takes the mean duration of a task.

    Args:
        offered: how many slots are offered.
        slots: how many slots the skill has in all, which is at least `offered`.
        queued: tasks assigned here and not finished.
        mean_us: a task's duration, as its agent states it or as observed; 0 if it is unknown.
        estimate_us: the issuer's expectation, used without an observation; 0 if it has none.
        cost: the cost of one task, in millionths of the unit of account.
        confidence: the chance that a task succeeds, in millionths.
    """
    assert 0 < offered <= slots, "a bid offers some of the slots that there are"
    mean = mean_us or estimate_us or ESTIMATE_UNKNOWN_US
    rounds: dict[int, Unit] = {}
    units = []
    for index in range(offered):
        number = (queued + index) // slots + 1
        unit = rounds.get(number)
        if unit is None:
            unit = rounds[number] = Unit(min(mean * number, 2**62), cost, confidence)
        units.append(unit)
    return tuple(units)


class HostedSkill:
    """The slots, load and prices of one skill at this peer, in one group of workers.

    Attributes:
        slots: the total number of slots.
        granted: the slots that issuers hold under leases.
        reserved: the slots that are offered in open bids.
        queued, mean_us, waiting_priority: the load from which bids are made (`WorkObserved`).
        direct: places taken by tasks that hold no slot (`WorkObserved`).
        price: the price that the skill's agent states, if any.
        prices: the prices that the group's remote workers state instead, the cheapest first.
        sold: the granted and reserved slots of each seller that was on a shortlist.
        by_agent, agents: as in `CapacityChanged`.
    """

    __slots__ = (
        "agents",
        "by_agent",
        "direct",
        "granted",
        "group",
        "mean_us",
        "price",
        "prices",
        "queued",
        "reserved",
        "skill",
        "slots",
        "sold",
        "version",
        "waiting_priority",
    )

    def __init__(
        self, skill: str, version: str, price: SetPrice | None = None, group: Group = None
    ) -> None:
        self.group = group
        self.prices: tuple[PricedSlots, ...] = ()
        self.skill = skill
        self.version = version
        self.slots = 0
        self.granted = 0
        self.reserved = 0
        self.queued = 0
        self.mean_us = 0
        self.price = price or SetPrice(skill, version)
        self.direct = 0
        self.waiting_priority: int | None = None
        self.sold: dict[str, int] = {}
        self.by_agent: tuple[tuple[Labels, int], ...] = ()
        self.agents: tuple[Seller, ...] = ()

    @property
    def unpromised(self) -> int:
        """The number of slots that are neither granted nor reserved."""
        return self.slots - self.granted - self.reserved

    @property
    def free(self) -> int:
        """The number of slots that can be offered: unpromised, and not used by slotless tasks."""
        return max(0, self.unpromised - self.direct)

    @property
    def is_priced(self) -> bool:
        """Whether any agent or worker that runs the skill in this group states a price."""
        own = self.price
        return bool(self.prices) or (own.duration_us, own.cost, own.confidence, own.usd) != NO_PRICE

    @property
    def sellers(self) -> tuple[Seller, ...]:
        """The skill's slots as sellers, each with one standing price, the cheapest first."""
        if self.agents and not (self.is_priced or self.price.sellers or self.price.is_unknown):
            return self.agents
        if self.group is None and not self.price.sellers:
            own = self.price
            price = (own.duration_us, own.cost, own.confidence, own.is_unknown)
            return (Seller("", fitted(own.agent), self.slots, *price, own.usd, own.category),)
        listed = tuple(
            Seller(
                it.name, it.title, it.slots, it.duration_us, it.cost, it.confidence,
                it.is_unknown, it.usd, it.category,
            )
            for it in self.prices or self.price.sellers
        )  # fmt: skip
        unpriced = Seller(f"all-{crc32(encode(self.group)):x}", "remote workers", self.slots)
        return listed or (unpriced,)

    def slots_for(self, requires: Labels) -> int:
        """Return how many of its slots are at agents that have these labels."""
        fitting = [slots for lacks, slots in self.by_agent if set(lacks).isdisjoint(requires)]
        return sum(fitting) if fitting else self.slots

    def sell(self, seller: str | None, slots: int) -> None:
        """Add `slots` to a seller's count of promised slots. A negative number frees them."""
        if seller is not None and (sold := self.sold.pop(seller, 0) + slots):
            self.sold[seller] = sold

    def first_with_room(self, wanted: Sellers, free: int) -> Seller | None:
        """Return the first seller in `wanted` that has free slots, or None if none has.

        In the result, `slots` is the number of free ones, and `confidence` has the issuer's
        correction.
        """
        rooms: dict[str, tuple[Seller, int]] = {}
        # Jobs that are not bound to a seller go to the cheapest ones.
        unbound = max(0, self.slots - free - sum(self.sold.values()))
        for seller in self.sellers:
            unsold = max(0, seller.slots - self.sold.get(seller.name, 0))
            if unsold > unbound:
                rooms[seller.name] = (seller, unsold - unbound)
            unbound = max(0, unbound - unsold)
        for name, correction in wanted:
            if name in rooms:
                seller, room = rooms[name]
                confidence = seller.confidence * correction // MILLION
                return msgspec.structs.replace(seller, slots=room, confidence=confidence)
        return None

    def offer(
        self, invite: Invite, waited_ns: int, kept: int = 0
    ) -> tuple[tuple[Unit, ...], str | None]:
        """Return the schedule to bid for an invitation, and its seller if there is a shortlist.

        The schedule is empty if no slot is free beyond the `kept` ones, which are withheld for
        other issuers. Tasks without a slot cannot shut an issuer out for ever: once `waited_ns` is
        twice the time that the queue should take, their places are offered too. They are offered at
        once to an issuer of higher priority.
        """
        turn_ns = 2 * self.mean_us * MICROSECOND_NS * (self.queued // self.slots + 1)
        is_its_turn = turn_ns and waited_ns >= max(turn_ns, TENURE_NS)
        is_urgent = self.waiting_priority is not None and invite.priority > self.waiting_priority
        free = self.unpromised if is_its_turn or is_urgent else self.free
        offered = min(invite.units, free - kept, UNITS_PER_BID_LIMIT)
        if offered <= 0:
            return (), None
        if invite.sellers is not None:
            if (seller := self.first_with_room(invite.sellers, free)) is None:
                return (), None
            return schedule(
                min(offered, seller.slots), self.slots, self.queued,
                seller.duration_us or self.mean_us, invite.estimate_us, seller.cost,
                seller.confidence,
            ), seller.name  # fmt: skip
        units: list[Unit] = []
        # Jobs go to the cheapest workers, so those are the ones whose slots are taken.
        taken = self.slots - free
        own = PricedSlots(
            self.slots, self.price.duration_us, self.price.cost, self.price.confidence
        )
        for price in self.prices or (own,):
            count = min(price.slots - taken, offered - len(units))
            taken = max(0, taken - price.slots)
            if count > 0:
                units += schedule(
                    count,
                    self.slots,
                    self.queued + len(units),
                    price.duration_us or self.mean_us,
                    invite.estimate_us,
                    price.cost,
                    price.confidence,
                )
        return tuple(units), None


class Supply:
    """All skills that this peer hosts, by name, version and group of workers."""

    def __init__(self) -> None:
        self.own_labels: Labels = ()
        self._hosts: dict[str, dict[tuple[str, Group], HostedSkill]] = {}
        self._prices: dict[tuple[str, str], SetPrice] = {}
        """The agents' prices. They are kept while a skill has no slots, as during an outage."""

    def __iter__(self) -> Iterator[HostedSkill]:
        for versions in self._hosts.values():
            yield from versions.values()

    def exact(self, skill: str, version: str, group: Group = None) -> HostedSkill | None:
        """Return the hosted skill with exactly this version and group, or None."""
        return self._hosts.get(skill, {}).get((version, group))

    def add(self, skill: str, version: str, group: Group = None) -> HostedSkill:
        """Return the hosted skill with exactly this version and group, creating it if necessary."""
        price = self._prices.get((skill, version)) if group is None else None
        return self._hosts.setdefault(skill, {}).setdefault(
            (version, group), HostedSkill(skill, version, price, group)
        )

    def price(self, command: SetPrice) -> None:
        """Record an agent's price for a skill, with its numbers clamped to their ranges.

        Raises:
            Refused: too many skills have a price.
        """
        key = (command.skill, command.version)
        asked = priced_slots(0, command)
        price = msgspec.structs.replace(
            command, duration_us=asked.duration_us, cost=asked.cost, confidence=asked.confidence,
            usd=asked.usd, category=asked.category,
        )  # fmt: skip
        if price == SetPrice(*key, agent=command.agent):
            self._prices.pop(key, None)
        elif key not in self._prices and len(self._prices) >= PRICES_LIMIT:
            raise Refused(
                "TooManyPrices",
                f"this peer already has prices for {PRICES_LIMIT} skills, which is the limit",
            )
        else:
            self._prices[key] = price
        hosted = self.exact(*key)
        if hosted is not None:
            hosted.price = price

    def withdraw(self, hosted: HostedSkill) -> None:
        """Remove a hosted skill, which must have no granted or reserved slots."""
        assert hosted.granted + hosted.reserved == 0, "a skill is withdrawn when nobody uses it"
        versions = self._hosts[hosted.skill]
        del versions[hosted.version, hosted.group]
        if not versions:
            del self._hosts[hosted.skill]

    def labels_of(self, hosted: HostedSkill) -> Labels:
        """Return the labels that a group's slots have."""
        return self.own_labels if hosted.group is None else hosted.group

    def fitting(self, skill: str, version: str, requires: Labels = ()) -> list[HostedSkill]:
        """Return the groups that can serve a lot, by most free slots, then by highest version."""
        found = [
            hosted
            for hosted in self._hosts.get(skill, {}).values()
            if version in ("", hosted.version)
            and (not requires or set(requires).issubset(self.labels_of(hosted)))
        ]
        if len(found) > 1:
            found.sort(key=lambda hosted: (hosted.free, hosted.version), reverse=True)
        return found

    def hosts(self, skill: str, version: str, requires: Labels = ()) -> bool:
        """Return whether this peer hosts the skill in a group that has the required labels."""
        return bool(self.fitting(skill, version, requires))


class Grant:
    """The slots that this bidder has leased to an issuer in one lot."""

    __slots__ = (
        "asked_at",
        "given_at",
        "holder",
        "hosted",
        "issuer",
        "lease_ns",
        "lot",
        "priority",
        "recalled",
        "recalled_at",
        "seller",
        "slots",
    )

    def __init__(self, lot: str, holder: Holder, hosted: HostedSkill, lease_ns: int) -> None:
        self.lot = lot
        self.holder = holder
        self.issuer = holder[0]
        self.hosted = hosted
        self.lease_ns = lease_ns
        self.seller: str | None = None
        self.given_at = 0
        self.asked_at = 0
        """When the issuer was last asked to return idle slots."""
        self.priority = 0
        """The priority of the tasks that its issuer puts into the slots."""
        self.recalled = self.recalled_at = 0
        """How many of the slots were recalled for another priority, and when last."""
        self.slots = 0


class Grants:
    """All grants of this bidder by lot, with their leases.

    Each change updates the hosted skill's count of granted slots, and emits `SlotsGranted`.
    """

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._grants: dict[str, Grant] = {}
        self._leases: Timers[str] = Timers()

    def __len__(self) -> int:
        return len(self._grants)

    def __iter__(self) -> Iterator[Grant]:
        return iter(tuple(self._grants.values()))

    def __contains__(self, lot: str) -> bool:
        return lot in self._grants

    def of(self, lot: str, issuer: bytes) -> Grant | None:
        """Return the grant of a lot if it belongs to `issuer`, and otherwise None."""
        grant = self._grants.get(lot)
        return grant if grant is not None and grant.issuer == issuer else None

    def has_room(self) -> bool:
        """Return whether the number of grants is below its limit."""
        return len(self._grants) < GRANTS_LIMIT

    def give(
        self,
        lot: str,
        issuer: bytes,
        hosted: HostedSkill,
        slots: int,
        lease_ns: int,
        now: Now,
        requires: Labels = (),
        band: int = 0,
        seller: str | None = None,
    ) -> None:
        """Grant an issuer slots of a lot, adding to any earlier ones, and restart the lease."""
        grant = self._grants.get(lot)
        if grant is None:
            grant = self._grants[lot] = Grant(lot, (issuer, requires, band), hosted, lease_ns)
        grant.slots += slots
        grant.given_at = now.monotonic_ns
        hosted.granted += slots
        grant.seller = seller
        hosted.sell(seller, slots)
        self.extend(grant, now)
        self._report(grant)

    def extend(self, grant: Grant, now: Now) -> None:
        """Restart a grant's lease from now."""
        self._leases.put(grant.lot, now.monotonic_ns + grant.lease_ns)

    def keep(self, grant: Grant, slots: int) -> int:
        """Reduce a grant to at most `slots` slots, and return how many it has lost."""
        lost = grant.slots - min(grant.slots, slots)
        if not lost:
            return 0
        grant.slots -= lost
        grant.recalled = max(0, grant.recalled - lost)
        grant.hosted.granted -= lost
        grant.hosted.sell(grant.seller, -lost)
        if not grant.slots:
            del self._grants[grant.lot]
            self._leases.drop(grant.lot)
        self._report(grant)
        return lost

    def expired(self, now: Now) -> Iterator[Grant]:
        """Yield the grants whose leases have expired."""
        for lot in self._leases.due(now.monotonic_ns):
            yield self._grants[lot]

    def deadline(self) -> Instant | None:
        """Return when the next lease expires, or None if there is no grant."""
        return self._leases.next()

    def _report(self, grant: Grant) -> None:
        hosted = grant.hosted
        has_sellers = hosted.prices or hosted.price.sellers or hosted.agents
        self._outbox.emit(
            SlotsGranted(
                grant.lot,
                grant.issuer,
                hosted.skill,
                hosted.version,
                grant.slots,
                hosted.group,
                (grant.seller or "") if has_sellers else "",
                is_priced=grant.seller is not None,
            )
        )

    def check(self) -> None:
        """Assert that every grant has slots and a lease."""
        assert len(self._grants) <= GRANTS_LIMIT, "bounded-auction-tables: grants"
        assert len(self._leases) == len(self._grants), "grants-are-leased: leases differ"
        for lot, grant in self._grants.items():
            assert grant.slots > 0, "grants-are-leased: an empty grant is kept"
            assert lot in self._leases, "grants-are-leased: a grant without lease"
