"""Decides which slot gets which task: late binding, send windows and the tail rule.

A `Pool` holds the queue of one skill (or of one skill at one peer, for the strategy ``direct``) and
the slots that are held for it. It only decides; `lifecycle/attempts.py` carries out the decisions.
The tail rule keeps the last tasks of a queue away from slow slots.

The leader prefers the slot from which a result would return soonest, so a single short call runs
locally. Near the end of a queue, a slow slot gets no task if the faster ones would finish all
remaining tasks sooner. The leader returns a slot that has been idle for 200 ms, or that the auction
has recalled and whose tasks have ended.

A slot should not be idle during a round trip, so the leader keeps about
`(4 ms + round trip) / mean duration` attempts outstanding in it. Short tasks therefore travel in
batches, and long ones singly. If a batch turns out slow, urgent tasks are still sent, and the host
returns those that would start before them.

A task requires the labels of its skill and those of its call. If no live host has them all, it is
refused as `MissingLabel`.

Invariants:
    slots-add-up: every attempt that occupies a slot is counted at that slot, and at no other.
"""

from collections.abc import Callable, Iterator
from heapq import heapreplace
from itertools import chain, islice
from operator import attrgetter

from mesh.definitions.panel_labels import panel_labels
from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, SECOND_NS
from protocols.signals import LotResult, Shortlist
from protocols.tasks.awards import Claim
from protocols.tasks.messages import BATCH_LIMIT, IN_CROWD
from protocols.tasks.parameters import CROWD, CROWD_LOSSES, NEVER, PARKED_PER_SLOT, PARKED_SPARE
from protocols.tasks.placement.breakers import CLOSED, HALF_OPEN, Breaker, Breakers
from protocols.tasks.placement.queue import Queue
from protocols.tasks.placement.tiers import Tiers, needs_of
from protocols.tasks.skill_specs import KnownSkill
from protocols.tasks.state.task import LOST, TAKER, Attempt, Task

Key = tuple[str, str, bytes, tuple[str, ...], str, *tuple[int, ...]]
"""The skill, its version, the peer for ``direct`` (otherwise empty), the required labels, and the
strategy if it is ``least_loaded``, ``board`` or ``queue`` (otherwise empty). The band follows only
for tasks with limits on bids, because the names of stored lanes are made from these keys."""

MEMORY = 32
"""After this many samples, the mean becomes a moving average with a weight of 1/32 per sample."""
ROUND_TRIP_FIRST_US = 1_000.0
ROUND_TRIP_MOST_US = 250_000.0
AHEAD_MOST = 4
"""The maximum number of long attempts that are outstanding at one slot."""
PLENTY = 2
"""A long task is sent ahead only while the slot can expect more than this many further tasks."""
HANDING_US = 200.0
"""The assumed maximum time to hand a job to a worker process and get its outcome back."""
OWN_SHARE_LEAST = 1 / 64
"""However little a handler does itself, a peer that is very much slower still loses the work."""


class Pace:
    """The mean durations that were measured for one skill at one peer."""

    __slots__ = ("_weighed", "_weighed_us", "interval_us", "mean_us", "round_trip_us", "samples")

    def __init__(self) -> None:
        self.samples = 0
        self.mean_us = 0.0
        self.interval_us = 0.0
        self.round_trip_us = ROUND_TRIP_FIRST_US
        self._weighed = 0.0
        self._weighed_us = 0.0

    def observe(self, count: int, elapsed_us: int) -> None:
        """Update the mean duration with `count` tasks that have taken `elapsed_us` in all."""
        self.samples = min(self.samples + count, 1 << 30)
        share = min(1.0, count / min(self.samples, MEMORY))
        self.mean_us += (elapsed_us / count - self.mean_us) * share

    def observe_weight(self, weight_us: int, elapsed_us: int) -> None:
        """Record a caller's estimate of a task's duration, and the time that it really took.

        The ratio of the two corrects later estimates.
        """
        if self._weighed > weight_us * 4 * MEMORY:
            self._weighed /= 2
            self._weighed_us /= 2
        self._weighed += weight_us
        self._weighed_us += elapsed_us

    def observe_interval(self, interval_us: float) -> None:
        """Record the time between two results of a slot that was never idle."""
        if not self.interval_us:
            self.interval_us = interval_us
        self.interval_us += (interval_us - self.interval_us) / 8

    def observe_round_trip(self, round_trip_us: float) -> None:
        """Record how much longer a single attempt took than its handler did."""
        bounded = min(max(round_trip_us, 0.0), ROUND_TRIP_MOST_US)
        self.round_trip_us += (bounded - self.round_trip_us) / 8

    def expected_us(self, weight_us: int) -> float:
        """Return the expected duration of a task at this peer, or 0 if it is not known."""
        if weight_us and self._weighed:
            return weight_us * self._weighed_us / self._weighed
        return self.mean_us

    def window(self, target_us: int, left: float) -> int:
        """Return how many attempts a slot should have outstanding, or 1 without measurements.

        Args:
            target_us: How much work a slot is given at once.
            left: How many of the queued tasks the slot can expect to get.
        """
        if not self.samples:
            return 1
        # Count the slot's overhead over its handler, but only up to `HANDING_US`. Anything beyond
        # that is time spent waiting for a busy machine, possibly this one, and smaller batches
        # would make that machine busier.
        service_us = max(self.mean_us, min(self.interval_us, self.mean_us + HANDING_US), 1.0)
        window = -int(-(target_us + self.round_trip_us) // service_us)
        if window > 2 or service_us < target_us:
            return window
        # The tasks are long enough to be sent one by one. Sending one ahead hides the round trip,
        # which is worthwhile if that costs over two per cent and many tasks are left. It can take
        # more than one, because round trips between busy machines vary severalfold and some tasks
        # are short.
        if left <= PLENTY or self.round_trip_us * 50 <= service_us:
            return 1
        ahead = 2 + int(self.round_trip_us * 8 / service_us)
        return min(ahead, AHEAD_MOST, max(2, int(left / 2)))


class Recording:
    """Moving averages of how long a skill's attempts wait for their steps to be recorded.

    Attributes:
        requests: How often an attempt has asked its leader to record new steps.
    """

    __slots__ = ("_elapsed_us", "_own_us", "requests")

    def __init__(self) -> None:
        self.requests = self._elapsed_us = self._own_us = 0.0

    def observe(self, requests: int, elapsed_us: int, recording_us: int) -> None:
        """Record an attempt that has ended, and how much of its time it waited for recording."""
        weight = 1 / 8 if self.requests else 1.0
        self.requests += (requests - self.requests) * weight
        self._elapsed_us += (elapsed_us - self._elapsed_us) * weight
        self._own_us += (max(0, elapsed_us - recording_us) - self._own_us) * weight

    @property
    def own_share(self) -> int:
        """The part of an attempt's duration that is its handler's own, in millionths."""
        share = self._own_us / self._elapsed_us if self._elapsed_us >= 1 else 1.0
        return round(max(share, OWN_SHARE_LEAST) * 1_000_000)

    def own_part(self, duration_us: float) -> float:
        """Return a duration without the usual share that is spent waiting for steps' commits.

        Only that part counts when peers are compared, as in the auction.
        """
        return duration_us * self.own_share / 1_000_000


TAIL_PER_SLOT = 4
"""The tail rule applies when at most this many tasks per slot are left."""
FAR = 1 << 30
"""The number of tasks that a slot is assumed to get while the end of the queue is far away."""
TAIL_LOOK_LIMIT = 64
"""The maximum number of tasks, and of busy slots, that one tail estimate considers."""
TAIL_PAUSE_NS = 250 * MILLISECOND_NS
"""The longest time before the tail rule reconsiders a task that it holds back."""
OVERRUN_FACTOR = 8
"""A task that has taken this many times its estimate shows that its peer's pace is not known."""
DIRECT_SLOTS = 4
OVERTAKING_LIMIT = 4
"""How many urgent tasks may be sent to a host beyond the send window."""
ROUND_TRIP_BORNE_US = 8_000
"""The longest round trip that is allowed for when deciding whether a peer's slots are slow."""
RECLAIMED_NS = SECOND_NS
"""How long to wait for an attempt that was reclaimed before reclaiming it again. An attempt also
waits at least this long at its worker before a heartbeat has it reclaimed."""
SUSPECT_PAUSE_NS = 50 * MILLISECOND_NS
"""How soon a suspected poison task is tried again after it found another suspect at a peer."""


class Slots:
    """The worker slots that a pool has won in one auction lot at one peer.

    `running` holds the tasks that occupy them. `owed` counts the slots that have been recalled,
    which take no further task and are given back.
    """

    __slots__ = (
        "answered_at",
        "award",
        "breaker",
        "claim",
        "claimed_us",
        "count",
        "filled",
        "heard_at",
        "is_home",
        "lot",
        "observed_at",
        "owed",
        "pace",
        "peak",
        "peer",
        "pool",
        "result",
        "running",
        "seller",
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
        self.seller: str | None = None
        self.result: LotResult | None = None
        self.award = b""
        self.claim: Claim | None = None
        """The next attempts get these two; see `Attempt`."""
        self.pace = pace
        self.running: dict[Task, None] = {}
        self.told = 0
        """How many attempts were running when the peer last advertised its load."""
        self.window = 1
        self.filled = 0
        """How many attempts the window allows, or more while those of a wider one are out."""
        self.peak = 0
        self.answered_at = 0
        self.heard_at = 0
        """When an attempt last ended here, or when the first of the running ones was sent."""
        self.observed_at = 0

    @property
    def has_let_go(self) -> bool:
        """Whether recalled slots can be returned, as the running attempts fit into the rest."""
        return len(self.running) <= (self.count - self.owed) * self.window

    @property
    def slow_at(self) -> int:
        """The time from which these slots count as slow, so that no task should wait at them."""
        way_us = 2 * min(self.pace.round_trip_us, ROUND_TRIP_BORNE_US)
        return self.heard_at + int(self.pool.target_us + way_us) * MICROSECOND_NS

    def expected_us(self, weight_us: int) -> float:
        """Return a task's expected duration here: as measured, or else as bid, or else 0."""
        return self.pace.expected_us(weight_us) or float(self.claimed_us)

    def answer_us(self) -> float:
        """Return the expected time until a new task's result would be back from here."""
        turns = 1 + len(self.running) // self.count
        return turns * self.expected_us(0) + (0.0 if self.is_home else self.pace.round_trip_us)

    def grow(self, target_us: int) -> None:
        """Double the number of attempts that a slot may have outstanding, after results arrived.

        The number is limited to about `target_us` of work at the measured speed.
        """
        self.window = min(max(self.window * 2, 2), self.pace.window(target_us, FAR), BATCH_LIMIT)


class Pool:
    """The queued tasks of one skill and the worker slots held for them, which it matches up."""

    def __init__(self, key: Key, target_us: int, breakers: Breakers, home: bytes = b"") -> None:
        self.key = key
        self.home = home
        """This peer. Its own slots have no round trip."""
        self.skill, self.version, self.to, self.requires, self.placing = key[:5]
        self.is_for_panel = bool(self.requires and panel_labels(self.requires))
        """Whether its tasks are calls of `ctx.consult_all`, which are always placed by quotes."""
        self.band = key[5] if len(key) > 5 else 0
        self.ranking: Tiers | None = None
        """Whose slots the next task may use, if prices matter. `ranked` says how recent it is."""
        self.ranked = (0, 0, 0)
        self.rivals: tuple[str, ...] | None = None
        """The agents that have its skill if there are several, or None until that is looked up."""
        self.scored: tuple[tuple[int, int], bool] = ((-1, 0), False)
        """When their records were last read, and whether they had scores then."""
        self.shortlist: Shortlist | None = None
        """The sellers that the auction was last told to buy from."""
        self.queue = Queue()
        self.slots: dict[tuple[str, bytes], Slots] = {}
        self.paces: dict[bytes, Pace] = {}
        self.free: dict[Slots, None] = {}
        """The slots that may have room."""
        self.owing: dict[Slots, bool] = {}
        """The slots of which some have been recalled, and whether that is urgent."""
        self.total = 0
        self.running = 0
        """The outstanding attempts that are not parked, including those that hold no slot."""
        self.seated = 0
        """How many of them hold a slot, or were sent ahead to one."""
        self.crowded: dict[Slots, None] = {}
        """The slots that have more attempts than they can run at once."""
        self.parked = 0
        self.delayed = 0
        self.aside = 0
        """The tasks that are waiting at the gate or for their exclusive key."""
        self.retried: dict[Task, None] = {}
        """The tasks with failures that have been queued since the pool was last filled."""
        self.succeeded: dict[str, int] = {}
        """For some of the agents that have failed here, the date of their last success, or 0."""
        self.avoiding = 0
        """Idle slots that the queued tasks avoid. Other slots are requested in addition."""
        self.asked = self.asked_priority = self.asked_urgent = 0
        self.recording = Recording()
        self.known: KnownSkill | None = None
        """The skill as it was when a task was last accepted, or None after a restart."""
        self.check_at = NEVER
        """When to check for idle slots."""
        self.again_at = NEVER
        """When to try again to bind the tasks that were held back."""
        self.target_us = target_us
        self._breakers = breakers

    @property
    def has_no_lots(self) -> bool:
        """Whether the pool makes its own slots, so that no auction grants or recalls them."""
        return bool(self.to or self.placing)

    # Slots.

    def breaker_of(self, peer: bytes) -> Breaker:
        """Return the circuit breaker for this skill at a peer.

        A peer that the call names, and a queue's taker, get a new breaker each time, and so are
        never barred.
        """
        key = (self.skill, self.version, peer)
        return Breaker(key) if self.to or peer == TAKER else self._breakers.of(key)

    def hold(self, lot: str, peer: bytes, count: int, claimed_us: int) -> Slots:
        """Add `count` slots of a lot at a peer to this pool, and return their group."""
        slots = self.slots.get((lot, peer))
        if slots is None:
            pace = self.paces.setdefault(peer, Pace())
            slots = self.slots[(lot, peer)] = Slots(self, lot, peer, claimed_us, pace)
            if pace.samples:
                slots.window = pace.window(self.target_us, FAR)
        slots.count += count
        self._note_crowding(slots)
        slots.peak = slots.count
        self.total += count
        self.free[slots] = None
        return slots

    def drop(self, slots: Slots, count: int) -> None:
        """Give up `count` slots of a group. If none is left, its attempts run on without a slot."""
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
            self.seated -= len(slots.running)
            slots.running.clear()
        self._note_crowding(slots)

    def seat(self, slots: Slots, tasks: list[Task]) -> None:
        """Count the attempts at these tasks as occupying slots."""
        slots.running.update(dict.fromkeys(tasks))
        self.seated += len(tasks)
        self._note_crowding(slots)

    def unseat(self, slots: Slots, task: Task) -> None:
        """Free the slot that the attempt at a task occupies."""
        del slots.running[task]
        self.seated -= 1
        self.free[slots] = None
        if len(slots.running) == slots.count:
            del self.crowded[slots]

    def _note_crowding(self, slots: Slots) -> None:
        if len(slots.running) > slots.count:
            self.crowded[slots] = None
        else:
            self.crowded.pop(slots, None)

    # Demand.

    def demand(self, most: int, now: int) -> int:
        """Return how many slots could be filled now, up to `most`.

        Attempts that have no slot do not count, because a slot that is won for one stays idle.
        Those that were sent ahead count only at first. Later they have either started in a spare
        place at their worker, or its heartbeats have them reclaimed.
        """
        if not self.queue.size:
            self.avoiding = 0
        waiting = self.queue.unheld if self.is_saturated else self.queue.size
        wanted = waiting + self.seated + self.avoiding
        for slots in self.crowded:
            if now >= slots.heard_at + RECLAIMED_NS:
                wanted -= len(slots.running) - slots.count
        if self.ranking is not None:
            # Even with `most` slots held, those of a better seller are still wanted.
            most = max(most, self.ranking.capacity) if self.ranking.admitted else self.total
        return min(most, wanted)

    def has_urgency_changed(self) -> bool:
        """Return whether the auction has to be told again how urgent the queued tasks are.

        That is so if their top priority has changed, or the number of urgent ones has changed much.
        """
        urgent = self.queue.urgent
        if self.queue.priority != self.asked_priority or urgent > 2 * self.asked_urgent:
            return True
        # A queue of short tasks empties and fills faster than slots can change hands.
        is_fewer = 2 * urgent < self.asked_urgent and self.asked > self.total
        return is_fewer and not 0 < self.estimate_us() < self.target_us

    def avoided(self, now: int) -> tuple[bytes, ...]:
        """Return the peers that every queued task avoids, where a slot would be useless.

        A queue of more than `TAIL_LOOK_LIMIT` tasks is not examined, and gives no peers.
        """
        first = self.queue.first()
        if first is None or not first.avoid or self.queue.size > TAIL_LOOK_LIMIT:
            return ()
        tasks = list(self.queue.upcoming())
        return tuple(peer for peer in first.avoid if all(avoids(task, peer, now) for task in tasks))

    @property
    def is_saturated(self) -> bool:
        """Whether so many tasks are parked that their submitters may start only child tasks."""
        return self.parked > PARKED_PER_SLOT * self.total + PARKED_SPARE

    @property
    def is_empty(self) -> bool:
        """Whether the pool has no tasks and no slots, so that it can be evicted."""
        waiting = self.queue.size + self.delayed + self.aside
        return not (waiting or self.running or self.parked or self.slots)

    def has_idle(self) -> bool:
        """Return whether any slot has nothing to run."""
        return any(len(slots.running) < slots.count for slots in self.free)

    def estimate_us(self) -> int:
        """Return the expected duration of a task, averaged over peers, or 0 if it is not known."""
        known = [pace.mean_us for pace in self.paces.values() if pace.samples]
        return int(sum(known) / len(known)) if known else 0

    # Binding.

    def fill(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Yield batches of queued tasks with the slots to run them in, the fastest slots first.

        The caller must bind each batch before taking the next.
        """
        self.again_at = NEVER
        self.avoiding = 0
        if not self.queue.size:
            return
        ready = list(self.slots.values() if self.to else self.free)
        if self.ranking is not None:
            ready = _by_score(ready, self.ranking)
        elif len(ready) > 1:
            ready.sort(key=self._own_answer_us if self.recording.requests else Slots.answer_us)
        for slots in ready:
            if not self.queue.size:
                return
            room = self._room(slots, now)
            if room <= 0:
                self.free.pop(slots, None)
                continue
            # A refill is worth a message only if it is at least a quarter of the window. Idle slots
            # never gain more room: those of a half-open peer have room for one probe.
            if slots.running and slots.window >= 8 and room < slots.window * slots.count // 4:
                continue
            tasks = self._take(slots, self._share(slots, room), now)
            if tasks:
                if self.ranking is not None:
                    _price(slots, self.ranking)
                yield slots, tasks

    def _own_answer_us(self, slots: Slots) -> float:
        expected_us = slots.expected_us(0)
        return slots.answer_us() - expected_us + self.recording.own_part(expected_us)

    def _room(self, slots: Slots, now: int) -> int:
        if slots.breaker.state != CLOSED:
            # A half-open peer runs one probe at a time, and an open one gives its slots back.
            return 1 - len(slots.running) if slots.breaker.state == HALF_OPEN else 0
        window = slots.window
        if is_slow := len(slots.running) >= slots.count and now >= slots.slow_at and not self.to:
            window = 1
        elif window <= AHEAD_MOST and not self.to:
            window = min(window, slots.pace.window(self.target_us, self._left(slots)))
        places, out = (slots.count - slots.owed) * window, len(slots.running)
        slots.filled = max(places, min(slots.filled, out))
        if slots.lot and (out <= places or is_slow or slots.owed):
            return places - out
        return max(places - out, self._room_to_overtake(slots))

    def _room_to_overtake(self, slots: Slots) -> int:
        """Return how many tasks to send so that the most urgent ones reach the host's own queue.

        The window may not open for long. Attempts in assumed slots wait behind those of all other
        leaders, and a whole batch is out if tasks that were short turn out long.
        """
        queue, room = self.queue, slots.filled - len(slots.running)
        newest = islice(reversed(slots.running), 2 * OVERTAKING_LIMIT)
        lower = sum([task.envelope.priority < queue.priority for task in newest])
        if not lower or (first := queue.first()) is None:
            return 0
        is_turn_of_lower = first.envelope.priority < queue.priority
        return min(queue.urgent + is_turn_of_lower, room + min(lower, OVERTAKING_LIMIT))

    # Reclaiming tasks that were sent ahead.

    def behind(self, now: int) -> Iterator[tuple[Slots, list[Task]]]:
        """Yield slow slots with tasks queued in them, which idle slots could finish sooner.

        Nothing is yielded while the pool's own queue has tasks. Each group of slots comes with the
        tasks to ask back. Only the worker knows which of them have not started: an assignment that
        is held for its commit is overtaken by those of the fast path.
        """
        if self.running < 2 or self.queue.size or self.to:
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
            for task in slots.running:
                assert task.current is not None, "slots-add-up: a running task has an attempt"
                asked_at = task.current.reclaimed_at
                if not asked_at or now >= asked_at + RECLAIMED_NS:
                    tasks.append(task)
            if tasks:
                yield slots, tasks

    def in_the_way(self) -> Iterator[tuple[Slots, list[Task]]]:
        """Yield the slots that the auction wants back urgently, with the tasks to take from them.

        These are long tasks that were sent ahead to wait in those slots.
        """
        for slots, is_urgent in self.owing.items():
            if is_urgent and not slots.has_let_go and slots.expected_us(0) >= self.target_us:
                ahead = islice(slots.running, slots.count, None)
                if tasks := [t for t in ahead if t.current and not t.current.reclaimed_at]:
                    yield slots, tasks

    def _idle(self) -> list[Slots]:
        """Return the groups of slots that have an idle slot."""
        return [
            slots
            for slots in self.free
            if slots.breaker.state == CLOSED and len(slots.running) < slots.count - slots.owed
        ]

    def _begun(self, slots: Slots) -> int:
        """Estimate how many attempts have started at these slots."""
        return slots.count

    def _left(self, slots: Slots) -> float:
        """Return how many queued tasks a slot can expect to get. A fast slot gets more."""
        even = self.queue.size / max(1, self.total)
        pace = slots.pace
        if not pace.samples or len(self.slots) > TAIL_LOOK_LIMIT:
            return even
        known = [each for each in self.slots.values() if each.pace.samples]
        mean_rate = sum(each.count / max(each.pace.mean_us, 1.0) for each in known) / sum(
            each.count for each in known
        )
        return even / (max(pace.mean_us, 1.0) * mean_rate)

    def _share(self, slots: Slots, room: int) -> int:
        """Return a batch size: a fair share of the queue, but at least 0.5 ms of work."""
        fair = -(-self.queue.size * slots.count // self.total)
        service_us = slots.pace.mean_us
        least = int(self.target_us / 8 / max(service_us, 1.0)) if slots.pace.samples else 1
        return min(room, BATCH_LIMIT, max(fair, least, slots.count - len(slots.running)))

    def _take(self, slots: Slots, most: int, now: int) -> list[Task]:
        tasks: list[Task] = []
        aside: list[Task] = []
        queue = self.queue
        is_saturated = self.is_saturated
        if is_saturated and not queue.unheld:
            return tasks
        if queue.size <= TAIL_PER_SLOT * self.total and not self._is_worth(slots, now):
            pause = int(slots.expected_us(0) * MICROSECOND_NS) // 8
            self._look_again(now + min(max(pause, MILLISECOND_NS), TAIL_PAUSE_NS))
            return tasks
        is_group_full = False
        while len(tasks) < most and len(aside) < TAIL_LOOK_LIMIT:
            if self.ranking is not None:
                head = queue.head(is_saturated)
                if head is not None and needs_of(head, now) != self.ranking.needs:
                    break
            task = queue.pop(is_saturated)
            if task is None:
                break
            if avoids(task, slots.peer, now):
                self._look_again(task.avoid_until)
                aside.append(task)
            elif (task.suspicions and self._runs_suspect(slots.peer, tasks)) or (
                task.losses
                and runs_in_group(task)
                and (is_group_full := is_group_full or self._runs_group(slots.peer, tasks))
            ):
                self._look_again(now + SUSPECT_PAUSE_NS)
                aside.append(task)
            else:
                tasks.append(task)
        if aside:
            queue.put_back(aside)
            self.avoiding += max(0, slots.count - len(slots.running) - len(tasks))
        return tasks

    def _runs_suspect(self, peer: bytes, taken: list[Task]) -> bool:
        """Return whether a peer has a suspected poison task.

        If two suspects ran there together, a crash could not be attributed to either.
        """
        return any(task.suspicions for task in taken) or any(
            task.suspicions
            for slots in self.slots.values()
            if slots.peer == peer
            for task in slots.running
        )

    def _runs_group(self, peer: bytes, taken: list[Task]) -> bool:
        """Return whether a peer has as many tasks of a crowd as its next crash may affect."""
        there = chain(taken, *(it.running for it in self.slots.values() if it.peer == peer))
        return sum(runs_in_group(task) for task in there if task.losses) >= CROWD

    def _look_again(self, at: int) -> None:
        self.again_at = min(self.again_at, at)

    def _is_worth(self, slots: Slots, now: int) -> bool:
        """Return whether a task would end here before faster slots could finish the queue."""
        if len(self.slots) == 1 or self.queue.size > TAIL_LOOK_LIMIT or self.ranking is not None:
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
        """Return when each faster slot is expected to be free, in microseconds from now."""
        ready: list[tuple[float, Slots]] = []
        for other in self.slots.values():
            if other is slots or not 0 < other.expected_us(weight_us) < mine:
                continue
            if other.breaker.state != CLOSED:
                continue
            if slots.is_home and self.recording.requests:
                gain_us = self.recording.own_part(mine - other.expected_us(weight_us))
                if gain_us <= other.pace.round_trip_us:
                    continue
            busy = [0.0] * other.count
            for task in other.running:
                assert task.current is not None, "slots-add-up: a running task has an attempt"
                expected = other.expected_us(task.weight_us)
                elapsed = (now - task.current.started) / MICROSECOND_NS
                # Without the caller's estimate, the mean says little about the remaining time.
                least = expected / 16 if task.weight_us else expected / 2
                # A task that is taking far longer than expected is not worth waiting for.
                is_unknown = elapsed > OVERRUN_FACTOR * expected + self.target_us
                overrun = mine if is_unknown else elapsed - 2 * expected
                heapreplace(busy, busy[0] + max(expected - elapsed, least, overrun))
            # The first slots to be free are the ones that a recall takes. Of the others, no more
            # can matter than there are tasks to look at.
            soonest = sorted(busy)[other.owed : other.owed + TAIL_LOOK_LIMIT]
            ready.extend((at, other) for at in soonest)
            if len(ready) >= TAIL_LOOK_LIMIT:
                break
        return ready

    def check(self) -> None:
        """Assert that each attempt in a slot is counted there only, and the counts of slots."""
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
        held = self.slots.values()
        assert self.seated == sum(len(each.running) for each in held), "slots-add-up: seated"
        crowded = {each for each in held if len(each.running) > each.count}
        assert self.crowded.keys() == crowded, "slots-add-up: crowded slots"


pool_of: Callable[[Task], Pool] = attrgetter("pool")
slots_of: Callable[[Attempt], Slots | None] = attrgetter("slots")
"""The whole types of what a task and an attempt hold for the scheduler, without a Python call."""


def _by_score(free: list[Slots], ranking: Tiers) -> list[Slots]:
    """Return the slots of the sellers on the shortlist, the best first."""

    def preference(slots: Slots) -> tuple[int, float]:
        delay_us = slots.answer_us() - slots.expected_us(0)
        return ranking.preference(ranking.admitted[slots.peer, slots.seller], delay_us)

    return sorted((it for it in free if (it.peer, it.seller) in ranking.admitted), key=preference)


def _price(slots: Slots, ranking: Tiers) -> None:
    """Give the next attempts in these slots the current prices as their award."""
    assert slots.result is not None, "a seller's slots come from a lot"
    rank = ranking.admitted[slots.peer, slots.seller]
    slots.award, slots.claim = ranking.award(rank, slots.result), ranking.entries[rank].claim


def _gain_ns(slots: Slots, quickest_us: float) -> int:
    """Return how long a slot must be silent before a task waiting there would end sooner elsewhere.

    This assumes that an attempt that has run for some time will run for as long again.
    """
    return int(max(0.0, quickest_us - slots.expected_us(0))) * MICROSECOND_NS


def runs_in_group(task: Task) -> bool:
    """Return whether a task may only run in small groups, in order to isolate a poison task.

    That is so once it has been lost `CROWD_LOSSES` times together with many other tasks.
    """
    if task.losses < CROWD_LOSSES:
        return False
    lost = [attempt.message for attempt in task.history if attempt.status == LOST]
    return sum(message.endswith(IN_CROWD) for message in lost[-task.losses :]) >= CROWD_LOSSES


def avoids(task: Task, peer: bytes, now: int) -> bool:
    """Return whether a task avoids a peer for now, because it failed or was lost there."""
    return bool(task.avoid) and now < task.avoid_until and peer in task.avoid
