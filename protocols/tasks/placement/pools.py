"""Where tasks are placed: one `Pool` for each skill and strategy, and what it asks of others.

Strategy ``auction``: demand is stated per skill and not per task: again when it grows,
and lower when slots have been idle for a while. A pool for one peer (``direct``) has
slots of its own, and asks nobody.

Strategy ``least_loaded``: no auction; of two peers sampled, the less loaded takes the task.
The power of two choices (M. Mitzenmacher, 2001): nearly as even as asking everyone,
and what is known of loads may be a little old without all running to the same peer.

Strategy ``board``, the custodian's side: work is offered by a mark, and claimed by marks.
See docs/protocols/tasks.md, "Claimed from the blackboard". A pool has one offer: it says
under a number how many places are wanted in all; claims under that number say how many
each peer has claimed in all. So both only grow, what is lost or doubled on the way does
no harm, and a new number begins anew where nothing has come of the last one.

    nothing waits ──task──► posted ──a claim──► deciding ──claim_window_ns──► tasks go out
                              ▲  └─repost_ns─► posted under a new number         │
                              └────────────── more waits than was asked for ◄────┘

Who gets what is deterministic over what was claimed: whoever has seen the same claims names
the same winners, in whatever order they came. The least loaded come first, equals by lot, and
each is given a place in turn, so that equals share evenly. Nobody is given more than it
claimed, and all together no more than is offered; a claimed place takes one task, and is gone.
"""

import hashlib
import random
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from protocols.signals import SlotsLost, SlotsRecalled, SlotsReturned, SlotsWanted, SlotsWon
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.commands import ClaimSeen
from protocols.tasks.events import ClaimsDecided, OfferPosted
from protocols.tasks.messages import BATCH_LIMIT
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, OFFER_UNITS_LIMIT, PLACES_LIMIT, TaskParameters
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
)
from protocols.tasks.records import Envelope
from protocols.tasks.state.task import SETTLED, WAITING, Task

MICROSECONDS = 1_000
"""In a millisecond, the unit of advertised loads."""
NUMBER_BITS = 48
LEAST_LOADED, BOARD = "least_loaded", "board"
DECISIONS_LIMIT = 1024
"""Decisions on claims that are remembered, for `mesh why`."""
POOLS_LIMIT = 1024
"""Pools beyond which empty ones are forgotten, with what is known of their peers' pace."""


class Pools:
    """Pools by skill, version and peer."""

    def __init__(
        self,
        me: bytes,
        parameters: TaskParameters,
        outbox: TaskOutbox,
        breakers: Breakers,
        catalogue: Catalogue,
        rng: random.Random,
    ) -> None:
        self._me = me
        self._parameters = parameters
        self._outbox = outbox
        self._breakers = breakers
        self._catalogue = catalogue
        self._rng = rng
        self._pools: dict[Key, Pool] = {}
        self._timed: dict[Pool, None] = {}
        """Pools that want to be looked at again."""
        self.dirty: dict[Pool, None] = {}
        """Pools to be looked at when the step ends."""
        self.decisions: dict[str, ClaimsDecided] = {}
        """What came of claims, by the lots that attempts name; the oldest make room."""

    def of(self, envelope: Envelope) -> Pool:
        """The pool for tasks with this envelope."""
        strategy = envelope.strategy
        placing = strategy if strategy in (LEAST_LOADED, BOARD) else ""
        return self.get(envelope.skill, envelope.version, envelope.to, envelope.requires, placing)

    def get(
        self,
        skill: str,
        version: str,
        to: bytes,
        requires: tuple[str, ...] = (),
        placing: str = "",
    ) -> Pool:
        """The pool for a skill, perhaps at one peer, or at peers with certain labels."""
        key = (skill, version, to, requires, placing)
        pool = self._pools.get(key)
        if pool is None:
            if len(self._pools) >= POOLS_LIMIT:
                self._forget_empty()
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

    def spread(self) -> list[Pool]:
        """Pools with work that no auction places: who can take it may have changed."""
        return [pool for pool in self._pools.values() if pool.placing and len(pool.queue)]

    def like(self, task: Task) -> Pool:
        """The pool for a task whose own may have been forgotten."""
        return self.get(*task.pool.key)

    def _forget_empty(self) -> None:
        for key, pool in tuple(self._pools.items()):
            if pool.is_empty and pool not in self._timed and not pool.asked:
                del self._pools[key]

    def touch(self, pool: Pool) -> None:
        """Something changed at a pool; it is looked at when the step ends."""
        self.dirty[pool] = None

    def all(self) -> list[Pool]:
        """Every pool."""
        return list(self._pools.values())

    # Slots come and go.

    def held(self, command: SlotsWon, now: int) -> Pool:
        """The auction won slots. Of a peer that has to prove itself, one is enough."""
        pool = self.get(command.skill, command.version, b"", command.requires)
        if command.slots > 0:
            slots = pool.hold(command.lot, command.bidder, command.slots, command.completion_us)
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
        """A breaker opened: its slots go back, and what runs there is run to its end."""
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
        """Slots are lost; what runs there goes on unless its peer is gone."""
        for pool in self._pools.values():
            slots = pool.slots.get((command.lot, command.bidder))
            if slots is not None and command.slots > 0 and not pool.has_no_lots:
                pool.drop(slots, min(command.slots, slots.count))
                return

    def recalled(self, command: SlotsRecalled) -> Pool | None:
        """Others wait: slots are to be given back when what runs there has ended."""
        for pool in self._pools.values():
            slots = pool.slots.get((command.lot, command.bidder))
            if slots is not None and command.slots > 0 and not pool.has_no_lots:
                if command.if_idle:
                    self.vacate(slots, command.slots)
                    return pool
                slots.owed = min(slots.count, slots.owed + command.slots)
                pool.owing[slots] = None
                return pool
        return None

    def _pay(self, pool: Pool) -> None:
        """Gives back the slots that are owed, as far as they have fallen free."""
        for slots in tuple(pool.owing):
            if slots.has_let_go:
                self._give_back(pool, slots, slots.owed)

    def give_up(self, pool: Pool, lot: str, peer: bytes) -> None:
        """The worker's peer would not serve these slots."""
        slots = pool.slots.get((lot, peer))
        if slots is not None and not pool.has_no_lots:
            self._give_back(pool, slots, slots.count)

    def peer_up(self, peer: bytes) -> list[Pool]:
        """Direct pools for the peer have their slots again; returns those with work for it."""
        found = [pool for pool in self._pools.values() if pool.to == peer and len(pool.queue)]
        for pool in found:
            self.open_direct(pool)
        return [*found, *self.spread()]

    def peer_down(self, peer: bytes) -> None:
        """All slots at a peer are gone."""
        for pool in self._pools.values():
            for slots in [each for each in pool.slots.values() if each.peer == peer]:
                pool.drop(slots, slots.count)
            pool.paces.pop(peer, None)

    def loaded(self, peer: bytes) -> None:
        """A peer said what it has to do: what is out there now is part of that."""
        for pool in self._pools.values():
            slots = pool.slots.get(("", peer)) if pool.placing == LEAST_LOADED else None
            if slots is not None:
                slots.told = len(slots.running)

    def open_direct(self, pool: Pool) -> None:
        """Gives a direct pool its slots, if it has none."""
        if pool.to and not pool.slots:
            pool.hold("", pool.to, DIRECT_SLOTS, 0)

    # Demand.

    def settle_demand(self, pool: Pool, now: int) -> None:
        """States a demand that grew, and begins to watch for idle slots."""
        if pool.has_no_lots:
            if isinstance(pool, BoardPool):
                self._offer(pool, now)
            self._time(pool)
            return
        if pool.owing:
            self._pay(pool)
        wanted = pool.demand(self._parameters.units)
        if wanted > pool.asked:
            self._ask(pool, wanted, pool.avoided(now))
        if pool.check_at == NEVER and (wanted < pool.asked or pool.has_idle()):
            pool.check_at = now + self._parameters.idle_ns
        self._time(pool)

    def claimed(self, claim: ClaimSeen, now: int) -> Pool | None:
        """A peer claims work of one of these pools; returns that pool."""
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
        trace = ""
        if units and len(pool.queue):
            first = pool.queue.first()
            trace = first.envelope.traceparent if first is not None else ""
        wanted = SlotsWanted(
            pool.skill, pool.version, units, pool.estimate_us(), trace[3:35], avoid, pool.requires
        )
        self._outbox.emit(wanted)

    def _give_back(self, pool: Pool, slots: Slots, count: int) -> None:
        pool.drop(slots, count)
        self._outbox.emit(SlotsReturned(slots.lot, slots.peer, count))

    def vacate(self, slots: Slots, count: int) -> None:
        """Gives back slots that have nothing to run, as far as these have not."""
        pool = slots.pool
        idle = slots.count - len(slots.running)
        count = min(count, idle)
        if pool.has_no_lots or count <= 0 or pool.slots.get((slots.lot, slots.peer)) is not slots:
            return
        # The lower demand goes first, or the auction would seek at once what comes back.
        self._ask(pool, min(pool.asked, max(pool.demand(self._parameters.units), 0)))
        self._give_back(pool, slots, count)

    def wake(self, now: int) -> None:
        """Looks again at pools whose time has come."""
        for pool in tuple(self._timed):
            if pool.again_at <= now:
                pool.again_at = NEVER
                self.touch(pool)
            if pool.check_at <= now:
                pool.check_at = NEVER
                self._look_for_idle(pool, now)
                self.touch(pool)

    def _look_for_idle(self, pool: Pool, now: int) -> None:
        """Returns the slots that nothing was put into since the last look."""
        if len(pool.queue) and not pool.is_saturated:
            for slots in pool.slots.values():
                slots.peak = slots.count
            return
        idle = [(slots, slots.count - slots.peak) for slots in pool.slots.values()]
        used = sum(slots.peak for slots in pool.slots.values())
        wanted = min(pool.asked, max(pool.demand(self._parameters.units), used))
        if wanted < pool.asked:
            self._ask(pool, wanted)
        for slots, count in idle:
            slots.peak = min(slots.count, len(slots.running))
            if count > 0:
                self._give_back(pool, slots, count)

    def _time(self, pool: Pool) -> None:
        if pool.check_at < NEVER or pool.again_at < NEVER:
            self._timed[pool] = None
        else:
            self._timed.pop(pool, None)

    def deadline(self) -> int:
        """When `wake` is wanted."""
        least = NEVER
        for pool in self._timed:
            if pool.check_at < least:
                least = pool.check_at
            if pool.again_at < least:
                least = pool.again_at
        return least

    def check(self, tasks: Iterable[Task]) -> None:
        """Asserts that every pool counts right what these tasks, all there are, do at it."""
        pools = self.all()
        parked, running, delayed, aside = (dict.fromkeys(pools, 0) for _ in range(4))
        for task in tasks:
            if task.state in SETTLED:
                continue
            pool = task.pool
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


class LeastLoadedPool(Pool):
    """One skill's queue for this strategy, with a few slots of its own at each host."""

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
        """Yields tasks for peers, as the load decides; the caller binds them before going on."""
        self.again_at = NEVER
        if not len(self.queue):
            return
        room = self._rooms(now)
        chosen: dict[Slots, list[Task]] = {}
        aside: list[Task] = []
        only_children = self.is_saturated
        while room and len(aside) < TAIL_LOOK_LIMIT:
            task = self.queue.pop(only_children)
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

    def _rooms(self, now: int) -> dict[Slots, int]:
        """How many more tasks each host that can work may have."""
        rooms: dict[Slots, int] = {}
        for peer in self._catalogue.able(self.skill, self.version, self.requires):
            slots = self.slots.get(("", peer)) or self.hold("", peer, DIRECT_SLOTS, 0)
            room = min(self._room(slots, now), BATCH_LIMIT)
            if room > 0:
                rooms[slots] = room
        return rooms

    def _idle(self) -> list[Slots]:
        """Hosts that have nothing to do, as far as is known."""
        hosts = self._catalogue.able(self.skill, self.version, self.requires)
        rested = [self.slots.get(("", peer)) for peer in hosts if not self._catalogue.load_of(peer)]
        return [
            slots
            for slots in rested
            if slots is not None and not slots.running and slots.breaker.state == CLOSED
        ]

    def _begun(self, slots: Slots) -> int:
        """One at least: how many slots a peer has nobody says."""
        return 1

    def _choose(
        self, task: Task, room: dict[Slots, int], chosen: dict[Slots, list[Task]], now: int
    ) -> Slots | None:
        ready = list(room)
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
        """What a peer said that it has to do, and what it was sent from here since.

        What was out there when it spoke it has counted itself; of what has ended since, it
        may not have spoken again. And the number alone where nothing is known of how long
        the tasks take.
        """
        out = len(slots.running) + len(chosen.get(slots, ()))
        expected_us = slots.expected_us(task.weight_us)
        load_us = self._catalogue.load_of(slots.peer) * MICROSECONDS
        return max(load_us + (out - slots.told) * expected_us, out * expected_us), out


class Claim(NamedTuple):
    """A peer says that it has places for so many tasks, and how much it has to do, in ms."""

    peer: bytes
    places: int
    load_ms: int


class BoardPool(Pool):
    """One skill's queue for this strategy, and its offer."""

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
        """Takes whom this is for, and `tell`, which hears of decisions before tasks go out."""
        super().__init__(key, parameters.target_us, breakers)
        self._me = me
        self._parameters = parameters
        self._catalogue = catalogue
        self._rng = rng
        self.tag = tag_of(key)
        self.number = 0
        self.units = 0
        """Places asked for under the number, in all."""
        self._claims: dict[bytes, Claim] = {}
        """By claimer, what it claimed under the number in all; hosts alone, so bounded."""
        self._settled: dict[bytes, int] = {}
        """How many of those places were decided on, given or not."""
        self._decide_at = NEVER
        self._repost_at = NEVER
        self._pause_ns = parameters.repost_ns
        self._decisions = 0
        self._tell = tell

    # Claims come, and are decided on.

    def claimed(self, claim: ClaimSeen, now: int) -> None:
        """A mark of somebody who has places."""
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
            if fresh > 0:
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
        """What a peer may be given at once: one task where it has to prove itself."""
        breaker = self.breaker_of(peer)
        if breaker.state == CLOSED:
            return OFFER_UNITS_LIMIT
        busy = any(slots.peer == peer and slots.running for slots in self.slots.values())
        return 1 if breaker.state == HALF_OPEN and not busy else 0

    # Binding.

    def fill(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Yields tasks for those that claimed places; the caller binds them before going on."""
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
        """Whoever claims is free now; nobody is waited for."""
        return True

    def spend(self) -> None:
        """Places whose task has ended, or that no task came for, are no more."""
        for slots in list(self.slots.values()):
            idle = slots.count - len(slots.running)
            if idle > 0:
                self.drop(slots, idle)

    # The offer.

    def offer(self, now: int) -> OfferPosted | None:
        """The mark to leave now, or None where the last one says it; and when to look again."""
        self.spend()
        wanted = min(self._waiting, OFFER_UNITS_LIMIT)
        if not wanted:
            # Nothing is left for those that claimed and were not decided on.
            self._settled.update((peer, claim.places) for peer, claim in self._claims.items())
        settled = sum(self._settled.values())
        is_open = self.units - settled
        posted = None
        if not wanted:
            self._decide_at = self._repost_at = NEVER
            if is_open > 0:
                self.units = settled  # so nobody claims any more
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
        """Tasks that may go out: children alone, where too many are parked."""
        return self.queue.children if self.is_saturated else len(self.queue)

    def _begin(self, units: int, now: int) -> None:
        """A new number: what was claimed under the last one is void."""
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
    """How many tasks each claimer is given, the first winner first; losers are left out."""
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
    """The name of a pool's offer, the same after a restart."""
    state = hashlib.blake2b(digest_size=8, person=b"mesh offer")
    for text in (key[0], key[1], *key[3]):
        state.update(len(text.encode()).to_bytes(4, "big") + text.encode())
    return state.hexdigest()
