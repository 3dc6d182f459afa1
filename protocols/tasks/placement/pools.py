"""The pools in which tasks are placed, one for each skill and strategy, and their demand.

With the strategy ``auction``, demand is stated for each skill and not for each task. It is raised
when it grows, and lowered when slots have been idle for a while. A pool for one named peer
(``direct``) has its own slots and needs no auction.

For a short skill, an auction and the commit that has to wait for it cost more than a faster host
could save. So the leader keeps one idle slot at its own peer for five seconds, unless another
issuer wants it. It keeps none elsewhere, because that would take renewals over the network, and
could send a task to a peer that has just failed.

With ``least_loaded`` there is no auction either. Two peers are sampled, and the less loaded one
takes the task. This is the power of two choices (M. Mitzenmacher, 2001): the result is nearly as
even as if every peer were asked, and slightly stale loads do not send all tasks to the same peer.

With ``board``, work is offered and claimed through entries on the blackboard. This module has the
leader's side; see docs/design/market.md#strategies-without-an-auction. A pool has one offer,
which has a number and says how many places are wanted in total under that number. Each claim says
how many places its peer has claimed in total under that number. Because these are totals, lost or
duplicated entries do no harm. If an offer gets no result, it is posted again under a new number.

    nothing waits ──task──► posted ──a claim──► deciding ──claim_window_ns──► tasks go out
                              ▲  └─repost_ns─► posted under a new number         │
                              └────────────── more waits than was asked for ◄────┘

The winners depend only on the set of claims, not on the order in which they arrived. Claimers are
ranked by load, with ties broken by a hash, and are given one place each in turn, so that equally
loaded peers share evenly. No peer gets more than it claimed, and the total is at most what was
offered. A claimed place is used for one task only.
"""

import hashlib
import random
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from protocols.machine import SECOND_NS, Now
from protocols.signals import SlotsLost, SlotsRecalled, SlotsReturned, SlotsWanted, SlotsWon
from protocols.tasks import awards
from protocols.tasks.commands import ClaimSeen
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import ClaimsDecided, OfferPosted
from protocols.tasks.messages import BATCH_LIMIT
from protocols.tasks.options import QUEUE
from protocols.tasks.parameters import NEVER, OFFER_UNITS_LIMIT, PLACES_LIMIT, TaskParameters
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement import transitions
from protocols.tasks.placement.breakers import CLOSED, HALF_OPEN, OPEN, Breakers
from protocols.tasks.placement.breakers import Key as BreakerKey
from protocols.tasks.placement.scheduler import (
    DIRECT_SLOTS,
    SUSPECT_PAUSE_NS,
    TAIL_LOOK_LIMIT,
    Key,
    Pool,
    Slots,
    avoids,
    pool_of,
    runs_in_group,
)
from protocols.tasks.placement.tiers import Tiers, band_of
from protocols.tasks.records import Envelope
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import FINISHED, WAITING, Task

MICROSECONDS = 1_000
"""The microseconds in a millisecond, which is the unit of advertised loads."""
NUMBER_BITS = 48
LEAST_LOADED, BOARD = "least_loaded", "board"
DECISIONS_LIMIT = 1024
"""How many decisions on claims are remembered for `mesh why`."""
POOLS_LIMIT = 1024
"""From this many pools on, empty ones are evicted, together with their measured durations."""
SHORT_US, KEPT_NS = 50_000, 5 * SECOND_NS
"""A skill that takes less than the former keeps an idle slot at its leader for the latter."""


class Pools(Part):
    """The pools of one leader, by skill, version, peer, labels and strategy."""

    def __init__(self, context: LeaderContext, breakers: Breakers, rng: random.Random) -> None:
        self._me = context.me
        self._parameters = context.parameters
        self._outbox = context.outbox
        self._breakers = breakers
        self._catalogue = context.catalogue
        self._rng = rng
        self._pools: dict[Key, Pool] = {}
        self._timed: dict[Pool, None] = {}
        """The pools that have a timer set."""
        self.dirty: dict[Pool, None] = {}
        """The pools that have to be checked at the end of the step."""
        self.decisions: dict[str, ClaimsDecided] = {}
        """The decisions on claims, by the lot that attempts name. The oldest are evicted first."""

    def of(self, envelope: Envelope) -> Pool:
        """Return the pool for tasks with this envelope."""
        return self._at(_key_of(envelope))

    def find(self, envelope: Envelope) -> Pool | None:
        """Return the pool for tasks with this envelope, without creating it."""
        return self._pools.get(_key_of(envelope))

    def get(
        self,
        skill: str,
        version: str,
        to: bytes,
        requires: tuple[str, ...] = (),
        placing: str = "",
        band: int = 0,
    ) -> Pool:
        """Return or create the pool for a skill, optionally for one peer or for certain labels."""
        key: Key = (skill, version, to, requires, placing)
        if band:
            key = (skill, version, to, requires, placing, band)
        return self._at(key)

    def _at(self, key: Key) -> Pool:
        pool = self._pools.get(key)
        if pool is None:
            if len(self._pools) >= POOLS_LIMIT:
                self._forget_empty(self.all())
            pool = self._pools[key] = self._make(key)
        return pool

    def _make(self, key: Key) -> Pool:
        target_us, breakers = self._parameters.target_us, self._breakers
        if key[4] == BOARD:
            parameters, catalogue = self._parameters, self._catalogue
            return BoardPool(
                key, self._me, parameters, breakers, catalogue, self._rng, self._decided
            )
        if key[4] == LEAST_LOADED:
            return LeastLoadedPool(key, target_us, breakers, self._catalogue, self._rng)
        return Pool(key, target_us, breakers, self._me)

    def touch_spread(self) -> None:
        """Recheck the pools that use no auction, as their eligible peers may have changed."""
        for pool in self._pools.values():
            if pool.has_no_lots and len(pool.queue):
                self.touch(pool)

    def transfer(self, task: Task, new: Pool) -> None:
        """Move a task that is in no queue to another pool."""
        self.dirty[pool_of(task)] = self.dirty[new] = None
        transitions.transfer(task, new)

    def like(self, task: Task) -> Pool:
        """Return the current pool for a task whose own pool may have been evicted."""
        return self.get(*pool_of(task).key)

    def forget_peer(self, peer: bytes) -> None:
        """Drop the empty ``direct`` pools of all peers that are not live, whichever `peer` is."""
        is_here = self._catalogue.is_here
        self._forget_empty([pool for pool in self.all() if pool.to and not is_here(pool.to)])

    def _forget_empty(self, pools: list[Pool]) -> None:
        for pool in pools:
            if pool.is_empty and pool not in self._timed and not pool.asked:
                del self._pools[pool.key]

    def touch(self, pool: Pool) -> None:
        """Mark a pool as changed, so that it is checked at the end of the step."""
        self.dirty[pool] = None

    def all(self) -> list[Pool]:
        return list(self._pools.values())

    # Winning and losing slots.

    def held(self, command: SlotsWon, now: int) -> Pool:
        """Add the slots that an auction has won to their pool, and return that pool.

        If the peer's circuit breaker is half-open, at most one slot is kept. If it is open, all
        are given back.
        """
        pool = self.get(command.skill, command.version, b"", command.requires, "", command.band)
        if command.slots > 0:
            slots = pool.hold(command.lot, command.bidder, command.slots, command.completion_us)
            slots.seller, slots.result = command.seller, command.result
            if command.result is not None:
                award = awards.award_of_lot(command.result, slots.peer, self._catalogue.name_of)
                slots.award = award.encoded()
            breaker = slots.breaker
            if breaker.state == HALF_OPEN:
                others = (each for each in pool.slots.values() if each is not slots)
                is_first = all(each.peer != command.bidder for each in others)
                is_probe = is_first and not breaker.is_barred
                self._breakers.probing(breaker, now)
                if slots.count > is_probe:
                    self._give_back(pool, slots, slots.count - is_probe)
            elif breaker.state == OPEN:
                self._give_back(pool, slots, slots.count)
        return pool

    def shut(self, key: BreakerKey) -> list[Pool]:
        """Give back the slots at a peer whose circuit breaker has opened, and return the pools.

        Running attempts may finish.
        """
        skill, version, peer = key
        found = [
            pool
            for pool in self._pools.values()
            if pool.key[:3] == (skill, version, b"") and not pool.has_no_lots
        ]
        for pool in found:
            for slots in [each for each in pool.slots.values() if each.peer == peer]:
                self._give_back(pool, slots, slots.count)
        return found

    def gone(self, command: SlotsLost) -> None:
        """Remove from their pool the slots that the auction reports as lost.

        The attempts in them keep running unless the peer is gone.
        """
        for pool in self._pools.values():
            slots = pool.slots.get((command.lot, command.bidder))
            if slots is not None and command.slots > 0 and not pool.has_no_lots:
                pool.drop(slots, min(command.slots, slots.count))
                if pool.ranking is not None:
                    self.touch(pool)
                return

    def recalled(self, command: SlotsRecalled, now: int) -> Pool | None:
        """Mark slots that the auction has recalled, to be given back once their attempts end.

        With `command.if_idle`, only the idle ones are given back, at once. Return their pool, or
        None if no pool holds them.
        """
        for pool in self._pools.values():
            slots = pool.slots.get((command.lot, command.bidder))
            if slots is not None and command.slots > 0 and not pool.has_no_lots:
                if command.if_idle:
                    self.vacate(slots, command.slots, now)
                    return pool
                slots.owed = min(slots.count, slots.owed + command.slots)
                pool.owing[slots] = command.is_urgent or pool.owing.get(slots, False)
                return pool
        return None

    def _pay(self, pool: Pool) -> None:
        """Give back the recalled slots that have become free."""
        for slots, is_urgent in tuple(pool.owing.items()):
            if is_urgent and not slots.has_let_go and len(slots.running) < slots.count:
                self._give_back(pool, slots, min(slots.owed, slots.count - len(slots.running)))
            elif slots.has_let_go:
                self._give_back(pool, slots, slots.owed)

    def give_up(self, pool: Pool, lot: str, peer: bytes) -> None:
        """Give back slots that the worker's peer has refused to serve."""
        slots = pool.slots.get((lot, peer))
        if slots is not None and not pool.has_no_lots:
            self._give_back(pool, slots, slots.count)

    def drop_forbidden(self, pool: Pool) -> None:
        """Give up the slots at peers whose hosting limits have come to exclude a pool's skill."""
        limits = self._catalogue.limits
        for slots in [each for each in pool.slots.values() if each.peer in limits]:
            if not self._catalogue.may_host(slots.peer, pool.skill):
                self.give_up(pool, slots.lot, slots.peer)

    def peer_down(self, peer: bytes) -> None:
        """Drop all slots at a peer."""
        for pool in self._pools.values():
            for slots in [each for each in pool.slots.values() if each.peer == peer]:
                pool.drop(slots, slots.count)
            pool.paces.pop(peer, None)

    def loaded(self, peer: bytes) -> None:
        """Record how many attempts a peer has from this leader, as it advertises a new load.

        That load includes them, so ``least_loaded`` adds only later changes to its estimate.
        """
        for pool in self._pools.values():
            slots = pool.slots.get(("", peer)) if pool.placing == LEAST_LOADED else None
            if slots is not None:
                slots.told = len(slots.running)

    def open_direct(self, pool: Pool) -> None:
        """Give a pool for one named peer its `DIRECT_SLOTS` assumed slots, if it has none."""
        if pool.to and not pool.slots:
            pool.hold("", pool.to, DIRECT_SLOTS, 0)

    # Prices.

    def apply_ranking(self, pool: Pool, ranking: Tiers, now: int) -> None:
        """Restrict a pool to the best-ranked sellers, and give back idle slots of the others."""
        pool.ranking = ranking
        for slots in [it for it in pool.free if (it.peer, it.seller) not in ranking.admitted]:
            if (idle := slots.count - len(slots.running)) > 0:
                if pool.shortlist != ranking.shortlist:  # Or the auction would buy them again.
                    self._ask(pool, pool.demand(self._parameters.units, now))
                self._give_back(pool, slots, idle)

    def drop_ranking(self, pool: Pool, now: int) -> None:
        """Let a pool use any host again, and give back the slots that were leased at a price."""
        pool.ranking = None
        self._ask(pool, pool.demand(self._parameters.units, now))
        for slots in pool.slots.values():
            slots.owed = slots.count
            pool.owing.setdefault(slots, False)

    # Demand.

    def settle_demand(self, pool: Pool, now: int) -> None:
        """Bring what a pool asks of the auction, or offers on the blackboard, up to its demand.

        Also give back the recalled slots that have become free, and start the timer for idle ones.
        """
        if pool.has_no_lots:
            if isinstance(pool, BoardPool):
                self._offer(pool, now)
            self._time(pool)
            return
        if pool.owing:
            self._pay(pool)
        wanted = pool.demand(self._parameters.units, now)
        if wanted > pool.asked:
            self._ask(pool, wanted, pool.avoided(now))
        elif pool.asked and pool.has_urgency_changed():
            self._ask(pool, pool.asked, pool.avoided(now))
        elif pool.ranking is not None and pool.asked > pool.total:
            # Lots for slots that are no longer needed would have idle ones recalled from others.
            is_met = wanted <= pool.total
            if is_met or pool.shortlist != pool.ranking.shortlist:
                self._ask(pool, wanted)
        if wanted < pool.asked or (pool.check_at == NEVER and pool.has_idle()):
            pool.check_at = min(pool.check_at, now + self._parameters.idle_ns)
        self._time(pool)

    def stop_buying(self, pool: Pool) -> None:
        """Withdraw the demand and give back the slots of a pool that is served by quotes."""
        if pool.asked:
            self._ask(pool, 0)
        for slots in tuple(pool.slots.values()):
            if pool.has_no_lots:
                pool.drop(slots, slots.count)
            else:
                self._give_back(pool, slots, slots.count)
        pool.check_at = pool.again_at = NEVER
        self._time(pool)

    def claimed(self, claim: ClaimSeen, now: int) -> Pool | None:
        """Pass a peer's claim of work offered on the blackboard to its pool, and return that."""
        for pool in self._pools.values():
            if isinstance(pool, BoardPool) and pool.tag == claim.tag:
                pool.claimed(claim, now)
                return pool
        return None

    def _decided(self, decided: ClaimsDecided) -> None:
        self.decisions[decided.lot] = decided
        if len(self.decisions) > DECISIONS_LIMIT:
            del self.decisions[next(iter(self.decisions))]
        self._outbox.emit(decided)

    def _offer(self, pool: "BoardPool", now: int) -> None:
        posted = pool.offer(now)
        if posted is not None:
            self._outbox.emit(posted)

    def _ask(self, pool: Pool, units: int, avoid: tuple[bytes, ...] = ()) -> None:
        pool.asked = units
        pool.shortlist = None if pool.ranking is None else pool.ranking.shortlist
        pool.asked_priority, pool.asked_urgent = pool.queue.priority, pool.queue.urgent
        trace = ""
        if units and len(pool.queue):
            first = pool.queue.first()
            trace = first.envelope.traceparent if first is not None else ""
        wanted = SlotsWanted(
            pool.skill, pool.version, units, pool.estimate_us(), trace[3:35], avoid, pool.requires,
            round(pool.recording.requests), pool.recording.own_share,
            priority=pool.asked_priority, urgent=pool.asked_urgent,
            band=pool.band, shortlist=pool.shortlist,
        )  # fmt: skip
        self._outbox.emit(wanted)

    def _give_back(self, pool: Pool, slots: Slots, count: int) -> None:
        pool.drop(slots, count)
        self._outbox.emit(SlotsReturned(slots.lot, slots.peer, count))

    def vacate(self, slots: Slots, count: int, now: int) -> None:
        """Give up to `count` of a pool's idle slots back to the auction."""
        pool = slots.pool
        idle = slots.count - len(slots.running)
        count = min(count, idle)
        if pool.has_no_lots or count <= 0 or pool.slots.get((slots.lot, slots.peer)) is not slots:
            return
        # Lower the demand first, or the auction would at once try to replace the returned slots.
        self._ask(pool, min(pool.asked, pool.demand(self._parameters.units, now)))
        self._give_back(pool, slots, count)

    def wake(self, now: Now) -> None:
        """Recheck the pools whose timers are due, and give back slots that have stayed idle."""
        mono = now.monotonic_ns
        for pool in tuple(self._timed):
            if pool.again_at <= mono:
                pool.again_at = NEVER
                self.touch(pool)
            if pool.check_at <= mono:
                pool.check_at = NEVER
                self._look_for_idle(pool, mono)
                self.touch(pool)

    def _look_for_idle(self, pool: Pool, now: int) -> None:
        """Give back the slots that have not been used since the last check."""
        if len(pool.queue) and not pool.is_saturated:
            for slots in pool.slots.values():
                slots.peak = slots.count
            return
        idle = [(slots, slots.count - slots.peak) for slots in pool.slots.values()]
        used = sum(slots.peak for slots in pool.slots.values())
        wanted = min(pool.asked, max(pool.demand(self._parameters.units, now), used))
        if wanted < pool.asked:
            self._ask(pool, wanted)
        kept = None if used else _worth_keeping(pool, now)
        for slots, count in idle:
            slots.peak = min(slots.count, len(slots.running))
            if count > (slots is kept):
                self._give_back(pool, slots, count - (slots is kept))
        if kept is not None:
            pool.check_at = kept.heard_at + KEPT_NS

    def _time(self, pool: Pool) -> None:
        if pool.check_at < NEVER or pool.again_at < NEVER:
            self._timed[pool] = None
        else:
            self._timed.pop(pool, None)

    def work_lists(self) -> WorkLists:
        """Return the pools that have a timer."""
        return (self._timed,)

    def deadline(self) -> int:
        """Return when the timer of any pool is next due, such as that for its idle slots."""
        least = NEVER
        for pool in self._timed:
            if pool.check_at < least:
                least = pool.check_at
            if pool.again_at < least:
                least = pool.again_at
        return least

    def check_counters(self, tasks: Iterable[Task]) -> None:
        """Check the counters of every pool against `tasks`, which must be all tasks."""
        pools = self.all()
        parked, running, delayed, aside = (dict.fromkeys(pools, 0) for _ in range(4))
        for task in tasks:
            if task.state in FINISHED:
                continue
            pool = pool_of(task)
            assert pool in delayed, "one-place: at a pool that is forgotten"
            if task.current is not None:
                (parked if task.current.is_parked else running)[pool] += 1
            elif task.state == WAITING:
                delayed[pool] += 1
            aside[pool] += task.is_aside
        for pool in pools:
            pool.check()
            assert pool.parked == parked[pool], "slots-add-up: parked tasks"
            assert pool.running == running[pool], "slots-add-up: running tasks"
            assert pool.delayed == delayed[pool], "one-place: waiting tasks"
            assert pool.aside == aside[pool], "one-place: tasks that wait for a key"


def _worth_keeping(pool: Pool, now: int) -> Slots | None:
    """Return the idle slots of which a pool keeps one, as the module's docstring says."""
    for slots in pool.slots.values() if pool.ranking is None else ():
        is_short = slots.pace.samples and slots.pace.mean_us < SHORT_US
        if slots.is_home and is_short and now < slots.heard_at + KEPT_NS:
            return slots
    return None


class LeastLoadedPool(Pool):
    """The pool of one skill for ``least_loaded``. It assumes a few slots at each host."""

    def __init__(
        self,
        key: Key,
        target_us: int,
        breakers: Breakers,
        catalogue: Catalogue,
        rng: random.Random,
    ) -> None:
        super().__init__(key, target_us, breakers)
        self._catalogue = catalogue
        self._rng = rng

    def fill(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Take tasks off the queue, and yield them in batches for the less loaded hosts' slots.

        The caller must start each batch's attempts before it takes the next.
        """
        self.again_at = NEVER
        if not len(self.queue):
            return
        chosen: dict[Slots, list[Task]] = {}
        room, priority = self._rooms(chosen, now), self.queue.priority
        aside: list[Task] = []
        is_saturated = self.is_saturated
        while room and len(aside) < TAIL_LOOK_LIMIT:
            if self.queue.priority != priority:  # Some of the room was only for the urgent tasks.
                room, priority = self._rooms(chosen, now), self.queue.priority
                continue
            task = self.queue.pop(is_saturated)
            if task is None:
                break
            slots = self._choose(task, room, chosen, now)
            if slots is None:
                is_kept_off = now < task.avoid_until
                self._look_again(task.avoid_until if is_kept_off else now + SUSPECT_PAUSE_NS)
                aside.append(task)
                continue
            chosen.setdefault(slots, []).append(task)
            room[slots] -= 1
            if not room[slots]:
                del room[slots]
        if aside:
            self.queue.put_back(aside)
        yield from chosen.items()

    def _rooms(self, chosen: dict[Slots, list[Task]], now: int) -> dict[Slots, int]:
        """Return how many more tasks each healthy host may be given."""
        rooms: dict[Slots, int] = {}
        for peer in self._catalogue.able(self.skill, self.version, self.requires):
            slots = self.slots.get(("", peer)) or self.hold("", peer, DIRECT_SLOTS, 0)
            room = min(self._room(slots, now), BATCH_LIMIT) - len(chosen.get(slots, ()))
            if room > 0:
                rooms[slots] = room
        return rooms

    def _idle(self) -> list[Slots]:
        """Return the slots of the hosts that are idle, as far as this peer knows."""
        hosts = self._catalogue.able(self.skill, self.version, self.requires)
        rested = [self.slots.get(("", peer)) for peer in hosts if not self._catalogue.load_of(peer)]
        return [
            slots
            for slots in rested
            if slots is not None and not slots.running and slots.breaker.state == CLOSED
        ]

    def _begun(self, slots: Slots) -> int:
        """Return 1, the minimum, because peers do not advertise how many slots they have."""
        return 1

    def _choose(
        self, task: Task, room: dict[Slots, int], chosen: dict[Slots, list[Task]], now: int
    ) -> Slots | None:
        ready = list(room)
        if runs_in_group(task):
            ready = [it for it in ready if not self._runs_group(it.peer, chosen.get(it, []))]
        if task.avoid or task.suspicions:
            ready = [
                slots
                for slots in ready
                if not avoids(task, slots.peer, now)
                and not (task.suspicions and self._runs_suspect(slots.peer, chosen.get(slots, [])))
            ]
        if len(ready) < 2:
            return ready[0] if ready else None
        first, second = self._rng.sample(ready, 2)
        return min(first, second, key=lambda slots: self._weight(slots, task, chosen))

    def _weight(
        self, slots: Slots, task: Task, chosen: dict[Slots, list[Task]]
    ) -> tuple[float, int]:
        """Estimate a peer's load from its advertised load and the tasks sent to it since.

        The advertised load already includes the attempts that the peer had at that time, but may
        not reflect those that have ended since. The second value, the number of attempts, decides
        when the duration of the tasks is not known.
        """
        out = len(slots.running) + len(chosen.get(slots, ()))
        expected_us = slots.expected_us(task.weight_us)
        load_us = self._catalogue.load_of(slots.peer) * MICROSECONDS
        return max(load_us + (out - slots.told) * expected_us, out * expected_us), out


class Claim(NamedTuple):
    """A peer's claim: how many tasks it has places for, and its load in milliseconds."""

    peer: bytes
    places: int
    load_ms: int


class BoardPool(Pool):
    """A pool for the strategy ``board``: it offers work on the blackboard, and peers claim it."""

    def __init__(
        self,
        key: Key,
        me: bytes,
        parameters: TaskParameters,
        breakers: Breakers,
        catalogue: Catalogue,
        rng: random.Random,
        tell: Callable[[ClaimsDecided], None],
    ) -> None:
        """Create the pool. `tell` is called with each decision before its tasks are sent."""
        super().__init__(key, parameters.target_us, breakers)
        self._me = me
        self._parameters = parameters
        self._catalogue = catalogue
        self._rng = rng
        self.tag = tag_of(key)
        self.number = 0
        self.units = 0
        """The total number of places requested under the current offer number."""
        self._claims: dict[bytes, Claim] = {}
        """Each claimer's total under that number. Only hosts count, so this is bounded."""
        self._settled: dict[bytes, int] = {}
        """How many of each claimer's places have been decided on, whether won or not."""
        self._decide_at = NEVER
        self._repost_at = NEVER
        self._pause_ns = parameters.repost_ns
        self._decisions = 0
        self._tell = tell

    # Claims and decisions.

    def claimed(self, claim: ClaimSeen, now: int) -> None:
        """Record the claim of a peer that has free places."""
        if claim.number != self.number or not 0 < claim.places <= PLACES_LIMIT:
            return
        hosts = self._catalogue.able(self.skill, self.version, self.requires)
        if claim.claimer not in hosts or claim.places <= self._places(claim.claimer):
            return
        load_ms = max(0, claim.load_ms)
        self._claims[claim.claimer] = Claim(claim.claimer, claim.places, load_ms)
        if self._decide_at == NEVER:
            self._decide_at = now + self._parameters.claim_window_ns
        if all(self._places(host) > self._settled.get(host, 0) for host in hosts):
            self._decide_at = now
        self._look_again(self._decide_at)

    def _places(self, peer: bytes) -> int:
        claim = self._claims.get(peer)
        return claim.places if claim is not None else 0

    def _decide(self, now: int) -> None:
        self._decide_at = NEVER
        self._decisions += 1
        lot = f"board-{self.tag[:8]}-{self.number:x}-{self._decisions}"
        claims: list[Claim] = []
        for peer, claim in self._claims.items():
            fresh = claim.places - self._settled.get(peer, 0)
            self._settled[peer] = claim.places
            if fresh > 0 and self._catalogue.may_host(peer, self.skill):
                claims.append(Claim(peer, min(fresh, self._allowed(peer)), claim.load_ms))
        won = winners(lot, claims, min(self._waiting, OFFER_UNITS_LIMIT))
        for peer, places in won.items():
            self.hold(lot, peer, places, 0)
        if won:
            self._pause_ns = self._parameters.repost_ns
            self._repost_at = now + self._pause_ns
        told = tuple((*claim, won.get(claim.peer, 0)) for claim in claims)
        self._tell(ClaimsDecided(lot, self.skill, self.version, told))

    def _allowed(self, peer: bytes) -> int:
        """Return how many tasks a peer may be given at once. A half-open peer gets one."""
        breaker = self.breaker_of(peer)
        if breaker.state == CLOSED:
            return OFFER_UNITS_LIMIT
        busy = any(slots.peer == peer and slots.running for slots in self.slots.values())
        return 1 if breaker.state == HALF_OPEN and not busy else 0

    # Binding.

    def fill(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Take tasks off the queue, and yield them in batches for the peers that claimed them.

        The caller must start each batch's attempts before it takes the next.
        """
        self.again_at = NEVER
        self.avoiding = 0
        self.spend()
        if self._decide_at <= now:
            self._decide(now)
        for slots in list(self.slots.values()):
            tasks = self._take(slots, slots.count - len(slots.running), now)
            if tasks:
                yield slots, tasks
        self.spend()

    def _is_worth(self, slots: Slots, now: int) -> bool:
        """Return True, because a claimer is free now and no faster slot is worth waiting for."""
        return True

    def spend(self) -> None:
        """Drop the idle slots that peers have claimed, because each serves only one task."""
        for slots in list(self.slots.values()):
            idle = slots.count - len(slots.running)
            if idle > 0:
                self.drop(slots, idle)

    # The offer.

    def offer(self, now: int) -> OfferPosted | None:
        """Return the offer to post, or None if the last one still holds, and set the timer."""
        self.spend()
        wanted = min(self._waiting, OFFER_UNITS_LIMIT)
        if not wanted:
            # No task is left for the claims that have not been decided on.
            self._settled.update((peer, claim.places) for peer, claim in self._claims.items())
        settled = sum(self._settled.values())
        is_open = self.units - settled
        posted = None
        if not wanted:
            self._decide_at = self._repost_at = NEVER
            if is_open > 0:
                self.units = settled  # This stops further claims.
                posted = self._mark(now)
        elif not self.number or self._repost_at <= now:
            self._begin(wanted, now)
            posted = self._mark(now)
        elif is_open <= 0 or wanted > 2 * is_open:
            self.units = settled + wanted
            self._repost_at = now + self._pause_ns
            posted = self._mark(now)
        elif self._repost_at == NEVER:
            self._repost_at = now + self._pause_ns
        self._look_again(min(self._decide_at, self._repost_at))
        return posted

    @property
    def _waiting(self) -> int:
        """The number of tasks that may be sent. Those of held lanes do not count."""
        return self.queue.unheld if self.is_saturated else len(self.queue)

    def _begin(self, units: int, now: int) -> None:
        """Start a new offer number, which voids all claims under the previous one."""
        self.number = self._rng.getrandbits(NUMBER_BITS) or 1
        self.units = units
        self._claims.clear()
        self._settled.clear()
        self._decide_at = NEVER
        self._repost_at = now + self._pause_ns
        self._pause_ns = min(2 * self._pause_ns, self._parameters.repost_most_ns)

    def _mark(self, now: int) -> OfferPosted:
        avoid = self.avoided(now)
        return OfferPosted(
            self._me, self.tag, self.skill, self.version, self.requires,
            self.number, self.units, avoid,
        )  # fmt: skip


def winners(offer: str, claims: Iterable[Claim], units: int) -> dict[bytes, int]:
    """Share out `units` offered tasks among the peers that have claimed them on the blackboard.

    Return how many each gets, the least loaded first. Peers that get none are left out.
    """
    ranked = sorted(claims, key=lambda claim: (claim.load_ms, _drawn(offer, claim.peer)))
    given: dict[bytes, int] = {}
    left = units
    while left > 0:
        round_began = left
        for claim in ranked:
            has = given.get(claim.peer, 0)
            if left > 0 and has < claim.places:
                given[claim.peer] = has + 1
                left -= 1
        if left == round_began:
            break
    return given


def _drawn(offer: str, peer: bytes) -> bytes:
    return hashlib.blake2b(offer.encode() + peer, digest_size=8, person=b"mesh claim").digest()


def tag_of(key: Key) -> str:
    """Return the name of a pool's offer of work on the blackboard, the same after a restart."""
    state = hashlib.blake2b(digest_size=8, person=b"mesh offer")
    for text in (key[0], key[1], *key[3]):
        state.update(len(text.encode()).to_bytes(4, "big") + text.encode())
    return state.hexdigest()


def _key_of(envelope: Envelope) -> Key:
    placing = envelope.strategy if envelope.strategy in (LEAST_LOADED, BOARD, QUEUE) else ""
    key = (envelope.skill, envelope.version, envelope.to, envelope.requires, placing)
    band = 0 if envelope.bid_limits is None else band_of(envelope.bid_limits)
    return (*key, band) if band else key
