"""Rate limits across the mesh: a sliding window of turns, booked in a register.

A turn is booked at the first time at which it fits, after all that were booked before. A custodian
books a small share of a window at a time, and its submitters take turns, so nobody's backlog keeps
others waiting. A turn that is not used in time is given back and booked anew.

Invariants:
    within-rate: the turns of any window add up to no more than the rate.
"""

import heapq
from collections import deque
from collections.abc import Hashable
from typing import Annotated

import msgspec

from mesh.limits import RATES_PREFIX
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import Amount, Rate, TurnWanted
from protocols.tasks.limits.registers import Register, Registers, decoded
from protocols.tasks.messages import AWAY
from protocols.tasks.parameters import NEVER, REQUESTS_LIMIT
from protocols.tasks.placement.gate import Gate, Request
from protocols.tasks.state.steps import busy
from protocols.tasks.state.task import Task
from protocols.wire import encode

FRESH_MS = 250
"""A turn is committed, and then used, within so long each; else it is booked anew."""
SLOWEST_MS = 8_000
"""Where a swap or the way to a slot always takes longer, up to so much is allowed for it."""
SHARES = 16
BOOKED_LIMIT = 256
"""A custodian has booked one of `SHARES` of a window, and so many turns, at most."""
ENTRIES_LIMIT = 64
"""Times in a window; beyond, the two closest count as the later one."""
NAMES_LIMIT = 1024
"""Registers in use at a custodian, above which handlers name no further rate limit."""

Entries = Annotated[list[tuple[Amount, Amount]], msgspec.Meta(max_length=ENTRIES_LIMIT)]
"""(the partition's time, amount), the earliest first."""


def span_of(rate: Rate) -> int:
    """How long a turn counts: a little longer than its window, for work begins a little late."""
    return rate.window_ms + min(FRESH_MS, rate.window_ms // 20)


def entries_of(value: bytes | None) -> Entries:
    """The turns that the register of a rate limit holds."""
    return decoded(value, Entries, [])


def has_passed(key: str, value: bytes, time_ms: int) -> bool:
    """Whether no turn in a register counts any more. Its key ends with the window."""
    window = key.rpartition("/")[2]
    span_ms = FRESH_MS + (int(window) if window.isascii() and window.isdigit() else 0)
    return all(at_ms + span_ms <= time_ms for at_ms, _ in entries_of(value))


def book(entries: Entries, rate: Rate, amount: int, time_ms: int) -> int:
    """Adds a turn, and returns its time."""
    assert amount <= rate.most, "within-rate: it never fits"
    at = max(time_ms, entries[-1][0]) if entries else time_ms
    room = rate.most - amount
    for then, taken in reversed(entries):
        room -= taken
        if room < 0:
            at = max(at, then + span_of(rate))
            break
    if entries and entries[-1][0] == at:
        amount += entries.pop()[1]
    entries.append((at, amount))
    _merge(entries)
    return at


def _merge(entries: Entries) -> None:
    while len(entries) > ENTRIES_LIMIT:
        _, first = min((entries[i + 1][0] - entries[i][0], i) for i in range(len(entries) - 1))
        (_, one), (then, other) = entries[first : first + 2]
        entries[first : first + 2] = [(then, one + other)]


def unbook(entries: Entries, at_ms: int, amount: int) -> None:
    """Takes out a turn that still counts."""
    for index, (then, taken) in enumerate(entries):
        if then >= at_ms:
            entries[index : index + 1] = [(then, taken - amount)] if taken > amount else []
            return


class _Turn(msgspec.Struct, eq=False):
    """A task's wait for its next attempt, or a running attempt's `request`."""

    line: "_Line"
    task: Task
    request: Request | None
    rate: Rate
    amount: int
    since: int
    attempts: int
    at_ms: int = 0
    misses: int = 0

    @property
    def lane(self) -> Hashable:
        """Turns of one submitter that want the same slots keep their order."""
        envelope = self.task.envelope
        return envelope.submitter, envelope.priority, self.task.pool, envelope.exclusive is None

    @property
    def fresh_ns(self) -> int:
        """How long it may be used: from the second miss on, twice as long each time."""
        return min(FRESH_MS << max(0, self.misses - 1), SLOWEST_MS) * MILLISECOND_NS


class _Line(Register):
    """Who waits here for one rate limit."""

    def __init__(self, key: str, name: str, span_ms: int, rates: "Rates") -> None:
        super().__init__(key)
        self.name = name
        self._span_ms = span_ms
        self._rates = rates
        self.lanes: dict[Hashable, deque[_Turn]] = {}
        self.chosen: list[_Turn] = []
        """Those that the next swap books; the first `_proposed` are in the one under way."""
        self.booked: dict[_Turn, None] = {}
        self.slotless: dict[_Turn, None] = {}
        """Those whose turn has passed while they waited for a slot; their lanes wait with them."""
        self.unused: list[tuple[int, int]] = []
        """Turns to be given back; the first `_returned` are in the swap under way."""
        self.late: list[tuple[int, int]] = []
        """When turns were really used; the first `_moved` are in the swap under way."""
        self._proposed = self._returned = self._moved = self._proposed_ms = 0
        self._took_ms = self._lead_ms = 0
        """How far ahead turns are booked, where swaps are slow."""

    def propose(self, time_ms: int) -> bytes | None:
        oldest = time_ms - self._span_ms
        entries = [each for each in entries_of(self.value) if each[0] > oldest]
        for at_ms, amount in self.unused:
            if at_ms > oldest:
                unbook(entries, at_ms, amount)
        entries, self._moved = sorted([*entries, *self.late]), len(self.late)
        _merge(entries)
        self._choose()
        for turn in self.chosen:
            turn.at_ms = book(entries, turn.rate, turn.amount, time_ms + self._lead_ms)
        self._proposed_ms = time_ms
        self._proposed, self._returned = len(self.chosen), len(self.unused)
        return encode(entries) if entries else None

    def _choose(self) -> None:
        self.chosen = [turn for turn in self.chosen if self._rates.is_wanted(turn)]
        ahead = sum([turn.amount for turn in (*self.chosen, *self.booked)])
        blocked = {turn.lane for turn in self.slotless}
        ready = deque(whose for whose in self.lanes if whose not in blocked)
        while ready and len(self.chosen) + len(self.booked) < BOOKED_LIMIT:
            whose = ready.popleft()
            lane = self.lanes[whose]
            if ahead * SHARES >= lane[0].rate.most:
                return
            turn = self.lanes.pop(whose).popleft()
            if lane:
                self.lanes[whose] = lane
                ready.append(whose)
            if self._rates.is_wanted(turn):
                self.chosen.append(turn)
                ahead += turn.amount

    def agreed(self, now: int) -> None:
        turns, self.chosen = self.chosen[: self._proposed], self.chosen[self._proposed :]
        del self.unused[: self._returned], self.late[: self._moved]
        took_ms = self.time_ms - self._proposed_ms
        # One slow swap may have waited for a failover, which says nothing about the next.
        usual_ms, self._took_ms = min(took_ms, self._took_ms), took_ms
        self._lead_ms = min(usual_ms, SLOWEST_MS) if usual_ms > FRESH_MS else 0
        for turn in turns:
            self.booked[turn] = None
            self._rates.booked(turn, turn.at_ms - self.time_ms, now)
        if self.value is not None or self.booked or self.slotless:
            # Whoever looks when all turns have passed deletes the key.
            self.due = min(self.due, now + (self._span_ms + FRESH_MS) * MILLISECOND_NS)

    def doubted(self) -> None:
        del self.unused[: self._returned]

    def stalled(self, why: str) -> None:
        for turn in (*self.chosen, *[lane[0] for lane in self.lanes.values()]):
            turn.task.waits_for = f"the rate limit {self.name}, and for {why}"


class Rates:
    """The turns that the tasks of one custodian wait for."""

    def __init__(self, gate: Gate, registers: Registers) -> None:
        self._gate = gate
        self._registers = registers
        self._turns: dict[object, _Turn] = {}
        """By task, or by the key of a request."""
        self._coming: list[tuple[int, int, _Turn]] = []
        """When turns come, and when those of tasks pass."""
        self._order = 0

    def admits(self, task: Task, rate: Rate, now: int) -> bool:
        """Whether it is the turn of a task at the gate; it is touched when it is."""
        if task.history and task.history[-1].status == AWAY:
            return True  # a workflow that goes on is no new call
        turn = self._turns.get(task)
        if turn is None:
            skill = task.envelope.skill
            line = self._line(f"skill/{skill}", f"of {skill}", rate)
            turn = self._turns[task] = _Turn(line, task, None, rate, 1, now, task.attempts)
            self._queue(turn)
        elif task in self._gate.turn_ends:
            if self._gate.turn_ends[task] >= now:
                return True
            del self._gate.turn_ends[task]
            turn.since, turn.misses = now, turn.misses + 1
            self._again(turn)
        task.waits_for = f"the rate limit {turn.line.name}"
        return False

    def wanted(self, request: Request, wanted: TurnWanted, now: int) -> None:
        """A running attempt waits for a turn.

        Raises:
            Refused: it can have none.
        """
        if request.key in self._turns:
            return
        name, rate, task = request.step.label, wanted.rate, request.task
        if wanted.amount > rate.most:
            text = f"{wanted.amount} {rate.unit} never fit into the {rate.most} of {name!r}"
            raise Refused("TooLarge", f"{text}: ask for less at once, or raise the rate")
        line = self._line(f"named/{name}", repr(name), rate)
        is_crowded = not line.writer and len(self._registers) >= NAMES_LIMIT
        if is_crowded or len(self._turns) >= REQUESTS_LIMIT:
            raise busy("too many wait for rate limits here")
        turn = _Turn(line, task, request, rate, wanted.amount, now, task.attempts, wanted.unused_ms)
        self._turns[request.key] = turn
        task.waits_for = f"the rate limit {line.name}"
        (self._again if wanted.unused_ms else self._queue)(turn)

    def look(self, task: Task, now: int) -> None:
        """A task may have used its turn, or have ended without."""
        turn = self._turns.get(task)
        if turn is not None and (task.attempts > turn.attempts or not self._gate.keeps(task)):
            del self._turns[task]
            self._gate.turn_ends.pop(task, None)
            self._pass(turn, now if task.attempts > turn.attempts else None)

    def is_wanted(self, turn: _Turn) -> bool:
        """Whether somebody still waits for a turn; a request that is not is forgotten."""
        if turn.request is None:
            return self._turns.get(turn.task) is turn
        if not turn.request.is_live:
            self._turns.pop(turn.request.key, None)
        return turn.request.is_live

    def booked(self, turn: _Turn, in_ms: int, now: int) -> None:
        """The register has a turn, which comes in so long."""
        if in_ms < -FRESH_MS:
            self._again(turn)
        else:
            self._look_at(now + max(0, in_ms) * MILLISECOND_NS, turn)

    def _look_at(self, due: int, turn: _Turn) -> None:
        self._order += 1
        heapq.heappush(self._coming, (due, self._order, turn))

    def follow(self, now: int) -> None:
        """Gives the turns that have come."""
        while self._coming and self._coming[0][0] <= now:
            due, _, turn = heapq.heappop(self._coming)
            ends, task = due + turn.fresh_ns, turn.task
            if self._turns.get(task) is turn and task in self._gate.turn_ends:
                if task.attempts == turn.attempts:
                    self._pass(turn)
                    turn.line.slotless[turn] = None
            elif not self.is_wanted(turn) or not self._gate.keeps(task):
                self._pass(turn)
            elif ends < now:
                self._again(turn)  # this process was stopped
            else:
                waited_ms = (now - turn.since) // MILLISECOND_NS
                self._gate.note_limited(task, waited_ms)
                if turn.request is None:
                    self._gate.turn_ends[task] = ends
                    self._gate.touch(task)
                    self._look_at(ends + 1, turn)
                else:
                    del self._turns[turn.request.key]
                    turn.request.answer(turn.at_ms)
                    self._pass(turn, now)

    def deadline(self) -> int:
        """When `follow` is wanted."""
        return self._coming[0][0] if self._coming else NEVER

    def _line(self, path: str, name: str, rate: Rate) -> _Line:
        key = f"{RATES_PREFIX}{path}/{rate.unit}/{rate.window_ms}"
        return self._registers.find(key, _Line) or _Line(key, name, span_of(rate), self)

    def _queue(self, turn: _Turn) -> None:
        line = turn.line
        if turn.lane not in line.lanes:
            self._registers.want(line)
        line.lanes.setdefault(turn.lane, deque()).append(turn)

    def _again(self, turn: _Turn) -> None:
        line = turn.line
        line.booked.pop(turn, None)
        if turn in line.slotless:
            del line.slotless[turn]
        else:
            line.unused.append((turn.at_ms, turn.amount))
        line.chosen.append(turn)
        self._registers.want(line)

    def _pass(self, turn: _Turn, used_at: int | None = None) -> None:
        """A turn is over. One that was not used is given back, and a late one counts from then."""
        line = turn.line
        if turn in line.slotless:
            del line.slotless[turn]
            self._registers.want(line)
        if turn not in line.booked:
            return
        del line.booked[turn]
        grace_ms = (span_of(turn.rate) - turn.rate.window_ms) // 2
        if used_at is None or line.time_at(used_at) > turn.at_ms + grace_ms:
            line.unused.append((turn.at_ms, turn.amount))
            if used_at is not None:
                line.late.append((line.time_at(used_at), turn.amount))
        if line.lanes or line.unused:
            self._registers.want(line)
