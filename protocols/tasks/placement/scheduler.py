"""Which slot gets which task: late binding, windows, and who is kept out of the tail.

A `Pool` is one skill (or one skill at one peer, for strategy ``direct``): its
queue of tasks, and the slots held for it. Pure: it decides, `lifecycle/attempts.py` acts.

Invariants:
    slots-add-up: every attempt that occupies a slot is counted at that slot, and at no other.
"""

from collections.abc import Iterator
from itertools import chain, islice

from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import BATCH_LIMIT
from protocols.tasks.parameters import NEVER, PARKED_PER_SLOT, PARKED_SPARE
from protocols.tasks.placement.breakers import CLOSED, HALF_OPEN, Breaker, Breakers
from protocols.tasks.placement.queue import Queue
from protocols.tasks.skills import KnownSkill
from protocols.tasks.state.task import Task

Key = tuple[str, str, bytes, tuple[str, ...], str]
"""Skill, version, the one peer for ``direct`` (else empty), the labels asked for, and the
strategy where it places tasks by itself: ``least_loaded`` or ``board`` (else empty)."""

MEMORY = 32
"""Samples after which the mean moves by 1/32 with each further one."""
ROUND_TRIP_FIRST_US = 1_000.0
ROUND_TRIP_MOST_US = 250_000.0
AHEAD_MOST = 4
"""Long attempts that a slot has out at most."""
PLENTY = 2
"""Binding a long one ahead is harmless while a slot can expect to get more than so many."""
HANDING_US = 200.0
"""The most that handing a job to a worker process, and its end back, is taken to last."""


class Pace:
    """Means for one peer and one skill."""

    __slots__ = ("_weighed", "_weighed_us", "interval_us", "mean_us", "round_trip_us", "samples")

    def __init__(self) -> None:
        self.samples = 0
        self.mean_us = 0.0
        self.interval_us = 0.0
        self.round_trip_us = ROUND_TRIP_FIRST_US
        self._weighed = 0.0
        self._weighed_us = 0.0

    def observe(self, count: int, elapsed_us: int) -> None:
        """Takes the sum of the durations of `count` tasks."""
        self.samples = min(self.samples + count, 1 << 30)
        share = min(1.0, count / min(self.samples, MEMORY))
        self.mean_us += (elapsed_us / count - self.mean_us) * share

    def observe_weight(self, weight_us: int, elapsed_us: int) -> None:
        """Takes a caller's estimate beside the truth."""
        if self._weighed > weight_us * 4 * MEMORY:
            self._weighed /= 2
            self._weighed_us /= 2
        self._weighed += weight_us
        self._weighed_us += elapsed_us

    def observe_interval(self, interval_us: float) -> None:
        """Takes the time between results of a slot that was never idle."""
        if not self.interval_us:
            self.interval_us = interval_us
        self.interval_us += (interval_us - self.interval_us) / 8

    def observe_round_trip(self, round_trip_us: float) -> None:
        """Takes what a lone attempt lasted beyond its own duration."""
        bounded = min(max(round_trip_us, 0.0), ROUND_TRIP_MOST_US)
        self.round_trip_us += (bounded - self.round_trip_us) / 8

    def expected_us(self, weight_us: int) -> float:
        """How long a task lasts here; 0 where nothing is known."""
        if weight_us and self._weighed:
            return weight_us * self._weighed_us / self._weighed
        return self.mean_us

    def window(self, target_us: int, left: float) -> int:
        """How many attempts a slot should have out; 1 where nothing is known.

        Args:
            target_us: the work that a slot is given at once.
            left: how many of the tasks in the queue the slot can expect to get.
        """
        if not self.samples:
            return 1
        # What a slot is slower than its handler, up to what handing a job over takes. All
        # beyond is the wait for a busy machine, this one perhaps, and smaller batches
        # would make it busier.
        service_us = max(self.mean_us, min(self.interval_us, self.mean_us + HANDING_US), 1.0)
        window = -int(-(target_us + self.round_trip_us) // service_us)
        if window > 2 or service_us < target_us:
            return window
        # Long enough to go one by one: one more ahead hides the round trip where it would
        # cost above two per cent, as long as the end is far. Round trips of busy machines
        # vary by several times, and some tasks are short: then it takes more than one.
        if left <= PLENTY or self.round_trip_us * 50 <= service_us:
            return 1
        ahead = 2 + int(self.round_trip_us * 8 / service_us)
        return min(ahead, AHEAD_MOST, max(2, int(left / 2)))


TAIL_PER_SLOT = 4
"""The tail begins when so many tasks a slot are left."""
FAR = 1 << 30
"""Tasks that a slot can expect to get where their end is not in sight."""
TAIL_LOOK_LIMIT = 64
"""Tasks, and busy slots, that one tail estimate looks at."""
DIRECT_SLOTS = 4
ROUND_TRIP_BORNE_US = 8_000
"""The most that one way to a peer and back is taken to last, before its slots count as slow."""
RECLAIMED_NS = SECOND_NS
"""So long an attempt that was asked back is on its way; then it is asked for again."""
SUSPECT_PAUSE_NS = 50 * MILLISECOND_NS
"""How soon a suspect of poison that found another one at a peer is offered again."""


class Slots:
    """Slots of one lot at one peer.

    `running` are attempts that occupy them; `owed` slots take nothing more, and go back.
    """

    __slots__ = (
        "answered_at",
        "breaker",
        "claimed_us",
        "count",
        "heard_at",
        "is_home",
        "lot",
        "observed_at",
        "owed",
        "pace",
        "peak",
        "peer",
        "pool",
        "running",
        "told",
        "window",
    )  # fmt: skip

    def __init__(self, pool: "Pool", lot: str, peer: bytes, claimed_us: int, pace: Pace) -> None:
        self.pool = pool
        self.breaker = pool.breaker_of(peer)
        self.lot = lot
        self.peer = peer
        self.is_home = peer == pool.home
        self.count = 0
        self.owed = 0
        self.claimed_us = claimed_us
        self.pace = pace
        self.running: dict[Task, None] = {}
        self.told = 0
        """How many were running when the peer said last what it has to do."""
        self.window = 1
        self.peak = 0
        self.answered_at = 0
        self.heard_at = 0
        """When an attempt ended here, or the first of those that run was sent."""
        self.observed_at = 0

    @property
    def has_let_go(self) -> bool:
        """What runs fits the slots that are not owed."""
        return len(self.running) <= (self.count - self.owed) * self.window

    @property
    def slow_at(self) -> int:
        """From when on what runs here takes longer than anybody should wait behind it."""
        way_us = 2 * min(self.pace.round_trip_us, ROUND_TRIP_BORNE_US)
        return self.heard_at + int(self.pool.target_us + way_us) * MICROSECOND_NS

    def expected_us(self, weight_us: int) -> float:
        """How long a task would last here: measured, else claimed; 0 where unknown."""
        return self.pace.expected_us(weight_us) or float(self.claimed_us)

    def answer_us(self) -> float:
        """How long until the result of a task would be back from here."""
        turns = 1 + len(self.running) // self.count
        return turns * self.expected_us(0) + (0.0 if self.is_home else self.pace.round_trip_us)

    def grow(self, target_us: int) -> None:
        """Results came: the window may double, up to what the pace allows."""
        self.window = min(max(self.window * 2, 2), self.pace.window(target_us, FAR), BATCH_LIMIT)


class Pool:
    """One skill's queue, slots and demand."""

    def __init__(self, key: Key, target_us: int, breakers: Breakers, home: bytes = b"") -> None:
        self.key = key
        self.home = home
        """The peer that this is at: the way to its own slots takes no time."""
        self.skill, self.version, self.to, self.requires, self.placing = key
        self.queue = Queue()
        self.slots: dict[tuple[str, bytes], Slots] = {}
        self.paces: dict[bytes, Pace] = {}
        self.free: dict[Slots, None] = {}
        """Slots that may have room."""
        self.owing: dict[Slots, None] = {}
        """Slots of which some are to be given back."""
        self.total = 0
        self.running = 0
        """Attempts out that are not parked, those without slots of ours included."""
        self.parked = 0
        self.delayed = 0
        self.aside = 0
        """Exclusive tasks that wait for their key."""
        self.avoiding = 0
        """Idle slots that the tasks of the queue avoid: others are wanted beside them."""
        self.asked = 0
        self.known: KnownSkill | None = None
        """The skill as it was when a task was accepted last; None after a restart."""
        self.check_at = NEVER
        """When to look for idle slots."""
        self.again_at = NEVER
        """When to try again to bind what was held back."""
        self.target_us = target_us
        self._breakers = breakers

    @property
    def has_no_lots(self) -> bool:
        """Its slots are its own: no auction gave them, and none takes them back."""
        return bool(self.to or self.placing)

    # Slots.

    def breaker_of(self, peer: bytes) -> Breaker:
        """The breaker of a peer; who names a peer (``direct``) is not kept from it."""
        key = (self.skill, self.version, peer)
        return Breaker(key) if self.to else self._breakers.of(key)

    def hold(self, lot: str, peer: bytes, count: int, claimed_us: int) -> Slots:
        """More slots are held."""
        slots = self.slots.get((lot, peer))
        if slots is None:
            pace = self.paces.setdefault(peer, Pace())
            slots = self.slots[(lot, peer)] = Slots(self, lot, peer, claimed_us, pace)
            if pace.samples:
                slots.window = pace.window(self.target_us, FAR)
        slots.count += count
        slots.peak = slots.count
        self.total += count
        self.free[slots] = None
        return slots

    def drop(self, slots: Slots, count: int) -> None:
        """Slots are held no more; what runs there goes on without."""
        assert 0 < count <= slots.count, "slots-add-up: only slots that are held are given up"
        slots.count -= count
        self.total -= count
        slots.owed = max(0, slots.owed - count)
        if not slots.owed:
            self.owing.pop(slots, None)
        if not slots.count:
            del self.slots[(slots.lot, slots.peer)]
            self.free.pop(slots, None)
            for task in slots.running:
                assert task.current is not None, "slots-add-up: a running task has an attempt"
                task.current.slots = None
            slots.running.clear()

    # Demand.

    def demand(self, most: int) -> int:
        """How many slots could be filled now."""
        if not len(self.queue):
            self.avoiding = 0
        waiting = self.queue.children if self.is_saturated else len(self.queue)
        return min(most, waiting + self.running + self.avoiding)

    def avoided(self, now: int) -> tuple[bytes, ...]:
        """The peers that every task of the queue avoids: a slot there would be of no use."""
        first = self.queue.first()
        if first is None or not first.avoid or len(self.queue) > TAIL_LOOK_LIMIT:
            return ()
        tasks = list(self.queue.upcoming())
        return tuple(peer for peer in first.avoid if all(avoids(task, peer, now) for task in tasks))

    @property
    def is_saturated(self) -> bool:
        """So many tasks are parked that only children may start."""
        return self.parked > PARKED_PER_SLOT * self.total + PARKED_SPARE

    @property
    def is_empty(self) -> bool:
        """Nothing is known here that would be missed."""
        waiting = len(self.queue) + self.delayed + self.aside
        return not (waiting or self.running or self.parked or self.slots)

    def has_idle(self) -> bool:
        """Whether a slot has nothing to run."""
        return any(len(slots.running) < slots.count for slots in self.free)

    def estimate_us(self) -> int:
        """The expected duration of one task, over all peers; 0 where unknown."""
        known = [pace.mean_us for pace in self.paces.values() if pace.samples]
        return int(sum(known) / len(known)) if known else 0

    # Binding.

    def fill(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Yields tasks for slots, soonest back first; the caller binds them before going on."""
        self.again_at = NEVER
        self.avoiding = 0
        if not len(self.queue) or not self.free:
            return
        ready = list(self.free)
        if len(ready) > 1:
            ready.sort(key=Slots.answer_us)
        for slots in ready:
            if not len(self.queue):
                return
            room = self._room(slots, now)
            if room <= 0:
                del self.free[slots]
                continue
            # A refill is worth a message when it is a good part of the window.
            if slots.window >= 8 and 0 < room < slots.window * slots.count // 4:
                continue
            tasks = self._take(slots, self._share(slots, room), now)
            if tasks:
                yield slots, tasks

    def _room(self, slots: Slots, now: int) -> int:
        if slots.breaker.state != CLOSED:
            # A probe goes alone; what is open gives its slots back.
            return 1 - len(slots.running) if slots.breaker.state == HALF_OPEN else 0
        if len(slots.running) >= slots.count and now >= slots.slow_at and not self.to:
            return 0
        window = slots.window
        if window <= AHEAD_MOST and not self.to:
            window = min(window, slots.pace.window(self.target_us, self._left(slots)))
        return (slots.count - slots.owed) * window - len(slots.running)

    # What was bound ahead comes back.

    def behind(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Yields what waits at slots that turned out slow, where others have nothing to do."""
        if self.running < 2 or len(self.queue) or self.to:
            return
        idle = self._idle()
        if not idle:
            return
        quickest = min(slots.expected_us(0) for slots in idle)
        for slots in islice(tuple(self.slots.values()), TAIL_LOOK_LIMIT):
            if len(slots.running) <= self._begun(slots):
                continue
            worth_at = max(slots.slow_at, slots.heard_at + _gain_ns(slots, quickest))
            if now < worth_at:
                self._look_again(worth_at)
                continue
            tasks: list[Task] = []
            for task in islice(slots.running, self._begun(slots), None):
                assert task.current is not None, "slots-add-up: a running task has an attempt"
                asked_at = task.current.reclaimed_at
                if not asked_at or now >= asked_at + RECLAIMED_NS:
                    tasks.append(task)
            if tasks:
                yield slots, tasks

    def _idle(self) -> list[Slots]:
        """Those with a slot that has nothing to run."""
        return [
            slots
            for slots in self.free
            if slots.breaker.state == CLOSED and len(slots.running) < slots.count - slots.owed
        ]

    def _begun(self, slots: Slots) -> int:
        """How many attempts there have begun, as far as can be told from here: the first ones."""
        return slots.count

    def _left(self, slots: Slots) -> float:
        """How many of the tasks in the queue a slot can expect to get: more where it is fast."""
        even = len(self.queue) / max(1, self.total)
        pace = slots.pace
        if not pace.samples or len(self.slots) > TAIL_LOOK_LIMIT:
            return even
        known = [each for each in self.slots.values() if each.pace.samples]
        mean_rate = sum(each.count / max(each.pace.mean_us, 1.0) for each in known) / sum(
            each.count for each in known
        )
        return even / (max(pace.mean_us, 1.0) * mean_rate)

    def _share(self, slots: Slots, room: int) -> int:
        """At most a fair part of what is left, but no less than half a millisecond's work."""
        fair = -(-len(self.queue) * slots.count // self.total)
        service_us = slots.pace.mean_us
        least = int(self.target_us / 8 / max(service_us, 1.0)) if slots.pace.samples else 1
        return min(room, BATCH_LIMIT, max(fair, least, slots.count - len(slots.running)))

    def _take(self, slots: Slots, most: int, now: int) -> list[Task]:
        tasks: list[Task] = []
        aside: list[Task] = []
        queue = self.queue
        only_children = self.is_saturated
        if only_children and not queue.children:
            return tasks
        if len(queue) <= TAIL_PER_SLOT * self.total and not self._is_worth(slots, now):
            pause = int(slots.expected_us(0) * MICROSECOND_NS) // 8
            self._look_again(now + max(pause, MILLISECOND_NS))
            return tasks
        while len(tasks) < most and len(aside) < TAIL_LOOK_LIMIT:
            task = queue.pop(only_children)
            if task is None:
                break
            if avoids(task, slots.peer, now):
                self._look_again(task.avoid_until)
                aside.append(task)
            elif task.suspicions and self._runs_suspect(slots.peer, tasks):
                self._look_again(now + SUSPECT_PAUSE_NS)
                aside.append(task)
            else:
                tasks.append(task)
        if aside:
            queue.put_back(aside)
            self.avoiding += max(0, slots.count - len(slots.running) - len(tasks))
        return tasks

    def _runs_suspect(self, peer: bytes, taken: list[Task]) -> bool:
        """Whether a suspect is at a peer: two together could not be told apart if it ends."""
        return any(task.suspicions for task in taken) or any(
            task.suspicions
            for slots in self.slots.values()
            if slots.peer == peer
            for task in slots.running
        )

    def _look_again(self, at: int) -> None:
        self.again_at = min(self.again_at, at)

    def _is_worth(self, slots: Slots, now: int) -> bool:
        """Whether a task here would end before all that is left could on faster slots."""
        if len(self.slots) == 1 or len(self.queue) > TAIL_LOOK_LIMIT:
            return True
        tasks = self.queue.upcoming()
        first = next(tasks)
        mine = slots.expected_us(first.weight_us)
        if mine * MICROSECOND_NS < MILLISECOND_NS:
            return True
        ready = self._faster(slots, mine, first.weight_us, now)
        if not ready:
            return True
        for task in chain((first,), tasks):
            best, end = -1, mine
            for index, (at, other) in enumerate(ready):
                ends = at + other.expected_us(task.weight_us)
                if ends <= end and not avoids(task, other.peer, now):
                    best, end = index, ends
            if best < 0:
                return True
            ready[best] = (end, ready[best][1])
        return False

    def _faster(
        self, slots: Slots, mine: float, weight_us: int, now: int
    ) -> list[tuple[float, Slots]]:
        """When each faster slot is expected to be free, microseconds from now."""
        ready: list[tuple[float, Slots]] = []
        for other in self.slots.values():
            if other is slots or other.expected_us(weight_us) >= mine:
                continue
            busy = [0.0] * other.count
            for task in other.running:
                assert task.current is not None, "slots-add-up: a running task has an attempt"
                expected = other.expected_us(task.weight_us)
                elapsed = (now - task.current.started) / MICROSECOND_NS
                # A guess without weight says little of what is left.
                least = expected / 16 if task.weight_us else expected / 2
                # One that takes far longer than it should is not worth waiting for.
                overrun = elapsed - 2 * expected
                first = busy.index(min(busy))
                busy[first] += max(expected - elapsed, least, overrun)
            ready.extend((at, other) for at in busy)
            if len(ready) >= TAIL_LOOK_LIMIT:
                break
        return ready

    def check(self) -> None:
        """Asserts that counts are counts."""
        total = 0
        for (lot, peer), slots in self.slots.items():
            total += slots.count
            assert slots.count > 0, "slots-add-up: empty slots are kept"
            assert 0 <= slots.owed <= slots.count, "slots-add-up: more is owed than held"
            assert (slots.owed > 0) == (slots in self.owing), "slots-add-up: owed and forgotten"
            assert (slots.lot, slots.peer) == (lot, peer), "slots-add-up: misfiled"
            for task in slots.running:
                attempt = task.current
                assert attempt is not None, "slots-add-up: a running task has an attempt"
                assert attempt.slots is slots, "slots-add-up: an attempt at two slots"
        assert total == self.total, "slots-add-up: the total is wrong"


def _gain_ns(slots: Slots, quickest_us: float) -> int:
    """After how much silence of a slot a task that waits there would end sooner elsewhere.

    What has run for a while is taken to run for as long again.
    """
    return int(max(0.0, quickest_us - slots.expected_us(0))) * MICROSECOND_NS


def avoids(task: Task, peer: bytes, now: int) -> bool:
    """Whether a task insists on another peer: it failed, or was lost, at this one."""
    return bool(task.avoid) and now < task.avoid_until and peer in task.avoid
