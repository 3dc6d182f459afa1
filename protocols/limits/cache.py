"""The result cache: equal calls of a skill share one execution across the mesh, even while it runs.

A peer without a result asks all members that may keep tasks (`Leaders.knowing`), if their
credentials allow the skill. A member that has the result sends it, and one that is computing it
tells the peer to wait. If two peers ask at the same time, the one with the higher id yields (after
Ricart and Agrawala, 1981). A silent member is not waited for long, so the cache never blocks work.

A key is in one of three states: asking, waiting (for another peer), or leading (a task here
computes it). Leading a key has nothing to do with leading a partition.

A result whose handlers have read `ctx.principal` is stored under a key that includes the principal.
The common key then holds a marker, which sends other tasks to their own keys.

The calls that a voter's elector keeps for its own agents have keys of their own too, for which no
other peer is asked or believed.

Invariants:
    one-leader: among peers that can reach each other, at most one leads a key.
    bounded-cache: the results take at most `CACHE_BYTES`.
"""

from collections import OrderedDict
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from protocols.limits.messages import CacheTold, CacheWanted
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import MemberDown, MemberUp
from protocols.sources import Sources, handed_by
from protocols.tasks.messages import INPUT_LIMIT
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.placement.gate import Gate
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.resender import Pace
from protocols.tasks.skill_specs import fault_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import Task

CACHE_BYTES = 64 * 1024 * 1024
"""The maximum size of a peer's cached results. The least recently used one is evicted first."""
ENTRY_BYTES = 256
AGAIN_NS = SECOND_NS // 2
PATIENCE_NS = 2 * SECOND_NS
"""A member that is silent for this long is not waited for until it sends something."""
ASKS = Pace(AGAIN_NS, PATIENCE_NS)
LOOK_NS = 2 * SECOND_NS
LOOKS = Pace(LOOK_NS, 4 * LOOK_NS)
"""How often a waiting peer asks whether the other peer is still computing the result."""
ASKING, WAITING, LEADING = "asking", "waiting", "leading"
PERSONAL = "*"
"""As the `source` of an entry without a value, says that each principal has its own result."""


class Cached(NamedTuple):
    """A cached result of a skill.

    Attributes:
        until: When the result expires, by the monotonic clock.
        source: The id of the task that has computed the result.
        peer: The peer that has handed the result over.
        sources: As in `Envelope`.
    """

    value: msgspec.Raw
    confidence: int
    until: int
    source: str = ""
    peer: bytes = b""
    sources: Sources = ()


class _Flight:
    """A key without a result that tasks here are waiting for. The first of them computes it."""

    def __init__(self) -> None:
        self.state = WAITING
        self.tasks: dict[Task, Gate] = {}
        self.round = self.asked_at = self.ask_pause = self.look_pause = self.due = 0
        self.unanswered: dict[bytes, None] = {}
        self.followers: dict[bytes, int] = {}
        """The peers that are waiting for this peer's result, with the rounds of their requests."""


class Cache(TimedPart):
    """The cached results of one peer, for all partitions that it leads and its local store."""

    def __init__(
        self, me: bytes, boot: int, catalogue: Catalogue, leaders: Leaders, outbox: TaskOutbox
    ) -> None:
        self._leaders = leaders
        self._me = me
        self._rounds = boot << 32
        self._catalogue = catalogue
        self._outbox = outbox
        self._results: OrderedDict[bytes, Cached] = OrderedDict()
        self._bytes = 0
        self._flights: dict[bytes, _Flight] = {}
        self._silent: dict[bytes, None] = {}
        self.due = NEVER

    # For `cache_checks.py`.

    def get(self, key: bytes, now: int) -> Cached | None:
        """Return the result for a key, unless there is none or it has expired."""
        found = self._results.get(key)
        if found is None or found.until <= now:
            return None
        self._results.move_to_end(key)
        return found

    def put(self, key: bytes, cached: Cached, now: int) -> None:
        """Store a result, and pass it to the tasks and peers that are waiting for it."""
        self.forget(key)
        self._results[key] = cached
        self._bytes += len(cached.value) + ENTRY_BYTES
        while self._bytes > CACHE_BYTES:
            self.forget(next(iter(self._results)))
        if key in self._flights:
            self._land(key, now)

    def leader(self, key: bytes, task: Task, gate: Gate, now: int) -> Task | None:
        """Make a task wait for a result, and return the one that computes it here, if any.

        The waiting task is checked again when the result arrives, or when it has to compute it.
        """
        flight = self._flights.get(key)
        if flight is None:
            flight = self._flights[key] = _Flight()
        flight.tasks[task] = gate
        if task.current is not None and flight.state != LEADING:
            # The task was restored with an attempt that is already running.
            flight.tasks, flight.state = {task: gate, **flight.tasks}, LEADING
            self._look_in(flight, now + LOOK_NS)
        elif not flight.due:
            self._ask(key, flight, now)
        return next(iter(flight.tasks)) if flight.state == LEADING else None

    def is_asking_for(self, key: bytes, task: Task) -> bool:
        """Return whether `task` will compute a cache key's result unless another member has it.

        That is so while the members are still being asked, and `task` is the first that waits here.
        """
        flight = self._flights[key]
        return flight.state == ASKING and next(iter(flight.tasks)) is task

    def leave(self, key: bytes, task: Task, now: int) -> None:
        """Remove a task from the waiters for a key. If it was computing, the next takes over."""
        flight = self._flights.get(key)
        if flight is None or flight.tasks.pop(task, None) is None:
            return
        if flight.tasks:
            self._touch(*next(iter(flight.tasks.items())))
        else:
            self._land(key, now)

    # Between peers.

    def wanted(self, link: bytes, message: CacheWanted, now: Now) -> None:
        """Answer a peer that asks whether this peer has a key's result or is computing it."""
        self._silent.pop(link, None)
        flight, mono = self._flights.get(message.key), now.monotonic_ns
        if flight is not None and flight.state == ASKING and link < self._me:
            flight.state = WAITING
            self._look_in(flight, mono + AGAIN_NS // 10)
        if flight is None or flight.state == WAITING:
            self._tell(link, message.key, message.round, mono)
        else:
            flight.followers[link] = message.round
            self._outbox.send(link, CacheTold(message.key, message.round, True))

    def told(self, link: bytes, message: CacheTold, now: Now) -> None:
        """Handle a member's answer, or its notice that the awaited computation has ended."""
        self._silent.pop(link, None)
        flight, mono = self._flights.get(message.key), now.monotonic_ns
        if flight is None or flight.round != message.round or flight.state == LEADING:
            return
        task = next(iter(flight.tasks))
        if not self._catalogue.may_host(link, task.pool.skill):
            return
        if message.left_ms and (message.source == PERSONAL or self._fits(task, message.value)):
            left_ns = min(message.left_ms, task.bounds.skill.cache_ms) * MILLISECOND_NS
            cached = Cached(
                message.value.copy(), message.confidence, mono + left_ns, message.source, link,
                message.sources,
            )  # fmt: skip
            self.put(message.key, cached, mono)
        elif message.is_busy:
            if flight.state == ASKING:
                flight.look_pause = LOOKS.after(flight.look_pause)
            flight.state = WAITING
            self._look_in(flight, mono + (flight.look_pause or LOOK_NS))
            self._touch(task, flight.tasks[task])  # It gives up its place in its lane's window.
        else:
            flight.unanswered.pop(link, None)
            self._lead_if_free(flight, mono)

    def _fits(self, task: Task, value: msgspec.Raw) -> bool:
        known = task.pool.known or self._catalogue.remembered(task.pool.skill, task.pool.version)
        check = None if known is None else known.check_output
        return len(value) <= INPUT_LIMIT and fault_of(check, value) is None

    def _tell(self, peer: bytes, key: bytes, number: int, now: int) -> None:
        found = self.get(key, now)
        told = CacheTold(key, number)
        if found is not None:
            left_ms = (found.until - now) // MILLISECOND_NS
            sources = found.sources and handed_by(found.peer, found.sources)
            told = CacheTold(
                key, number, False, left_ms, found.value, found.confidence, found.source, sources
            )
        self._outbox.send(peer, told)

    def _ask(self, key: bytes, flight: _Flight, now: int) -> None:
        self._rounds += 1
        flight.state, flight.round = ASKING, self._rounds
        flight.asked_at, flight.ask_pause = now, 0
        first = next(iter(flight.tasks))
        skill = first.pool.skill
        others = (
            [] if first.is_kept else [it for it in self._leaders.knowing(now) if it != self._me]
        )
        flight.unanswered = {peer: None for peer in others if self._catalogue.may_host(peer, skill)}
        self._send(key, flight, now)

    def _send(self, key: bytes, flight: _Flight, now: int) -> None:
        gives_up_at = flight.asked_at + PATIENCE_NS
        if now >= gives_up_at:
            self._silent |= flight.unanswered
        for peer in flight.unanswered:
            self._outbox.send(peer, CacheWanted(key, flight.round), prompt=True)
        flight.ask_pause = ASKS.after(flight.ask_pause)
        again_at = now + flight.ask_pause
        self._look_in(flight, min(again_at, gives_up_at) if now < gives_up_at else again_at)
        self._lead_if_free(flight, now)

    def _lead_if_free(self, flight: _Flight, now: int) -> None:
        members = self._catalogue.members
        awaited = (peer in members and peer not in self._silent for peer in flight.unanswered)
        if flight.state == ASKING and not any(awaited):
            flight.state = LEADING
            self._look_in(flight, now + LOOK_NS)
            self._touch(*next(iter(flight.tasks.items())))

    def _land(self, key: bytes, now: int) -> None:
        flight = self._flights.pop(key)
        for task, gate in flight.tasks.items():
            self._touch(task, gate)
        for peer, number in flight.followers.items():
            self._tell(peer, key, number, now)

    def _touch(self, task: Task, gate: Gate) -> None:
        if task in gate.held:
            gate.touch(task)

    def forget(self, key: bytes) -> None:
        """Drop the result for a key, if there is one."""
        if key in self._results:
            self._bytes -= len(self._results.pop(key).value) + ENTRY_BYTES

    def results_erased(self, keys: Sequence[bytes]) -> None:
        """Drop the results that were erased, or found to be bad."""
        for key in keys:
            self.forget(key)

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Wait for a member's answers to cache requests again, because the member is back."""
        self._silent.pop(member.peer, None)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Forget a member's silence, and soon ask again for what it may have been computing."""
        self._silent.pop(member.peer, None)
        for flight in self._flights.values():
            if flight.state == WAITING and member.peer in flight.unanswered:
                self._look_in(flight, min(flight.due, now.monotonic_ns + AGAIN_NS))

    # Timers.

    def _look_in(self, flight: _Flight, at: int) -> None:
        # Round the time up, so that many keys are handled in one step.
        flight.due = at + -at % (AGAIN_NS // 10)
        self.due = min(self.due, flight.due)

    def wake(self, now: Now) -> None:
        """Repeat the requests that are due, and forget tasks that are no longer led here."""
        mono = now.monotonic_ns
        if self.due > mono:
            return
        for key, flight in [each for each in self._flights.items() if each[1].due <= mono]:
            for task in [task for task, gate in flight.tasks.items() if not gate.keeps(task)]:
                self.leave(key, task, mono)
            if flight.state == LEADING or not flight.tasks:
                self._look_in(flight, mono + LOOK_NS)
            else:
                (self._send if flight.state == ASKING else self._ask)(key, flight, mono)
        self.due = min((flight.due for flight in self._flights.values()), default=NEVER)

    def check(self) -> None:
        """Assert that the cached results take at most `CACHE_BYTES`."""
        size = sum([len(each.value) + ENTRY_BYTES for each in self._results.values()])
        assert size == self._bytes <= CACHE_BYTES, "bounded-cache"
