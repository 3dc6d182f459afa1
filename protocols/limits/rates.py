"""Rate limits across the mesh: a sliding window of *bookings*, kept in a register.

A booking is the permission to use an amount at a certain time. It gets the earliest time at
which it fits, after all bookings that were made before it. A leader books only a small share of a
window at a time and serves its submitters round-robin, so one backlog does not block everyone else.
It applies priorities as the queue does, and books nothing while another leader has a `Claim` for
more urgent tasks.
A booking is made again if it is not used in time, or if a worker returns its attempt unstarted. It
keeps its place before later bookings, unless one of those counts on its expiry.

A leader books about a sixteenth of a window at a time, so its backlog does not block the others.
Work starts slightly late, so a booking stays in the window 5 % longer, but at most 250 ms.
If a booking that is made again loses its place, the window stays one short.

Invariants:
    within-rate: the bookings in any window add up to no more than the rate.
"""

import heapq
from bisect import insort
from collections import deque
from collections.abc import Hashable
from typing import Annotated, NamedTuple

import msgspec

from mesh.definitions.limits import RATES_PREFIX
from protocols.errors import Refused
from protocols.limits.registers import Register, Registers
from protocols.limits.scopes import scope_in_words, scope_of
from protocols.machine import MILLISECOND_NS
from protocols.signals import AGEING
from protocols.tasks.bounds import Amount, BookingWanted, Rate
from protocols.tasks.messages import AWAY
from protocols.tasks.parameters import NEVER, REQUESTS_LIMIT
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.attempt_request import AttemptRequest
from protocols.tasks.state.steps import busy
from protocols.tasks.state.task import REFUSED, Task, UsedBooking
from protocols.wire import encode

FRESH_MS = 250
"""A booking must be committed within this time, and then used within it, or it is booked again."""
SLOWEST_MS = 8_000
"""If a swap or getting a slot regularly takes longer, up to this much time is allowed for it."""
SHARES = 16
BOOKED_LIMIT = 256
"""A leader books about 1/`SHARES` of a window ahead, and at most this many bookings."""
ENTRIES_LIMIT = 64
"""The maximum number of entries in a window. Beyond it, the two closest merge into the later
one."""
NAMES_LIMIT = 1024
"""With this many registers in use at a leader, handlers cannot name a new rate limit."""
BY_VALUE = "value/"
"""Marks the registers for one value of an input. Their leaders delete them once they expire."""

Entries = Annotated[list[tuple[Amount, Amount]], msgspec.Meta(max_length=ENTRIES_LIMIT)]
"""Pairs of the partition's time and an amount, earliest first."""


CLAIM_POLL_MS = 50
"""How soon a leader looks again at a claim that is about to be renewed or withdrawn."""


class Claim(NamedTuple):
    """A leader's notice in a rate limit's register, which makes lower priorities elsewhere wait.

    It says that `writer` has more tasks of `priority`, and will book again at about `at_ms`.
    """

    writer: int
    priority: int
    at_ms: Amount


class _Claimed(msgspec.Struct):
    """The value of a register that has a claim. Any other has only its entries."""

    entries: Entries
    claim: Claim


def span_of(rate: Rate) -> int:
    """Return for how many ms a booking counts against a rate limit: its window, plus a margin.

    The margin allows for the delay between the booked time and the start of the work.
    """
    return rate.window_ms + min(FRESH_MS, rate.window_ms // 20)


def _decode(value: bytes | None) -> tuple[Entries, Claim | None]:
    found: Entries | _Claimed = decoded(value, Entries | _Claimed, [])
    return (found.entries, found.claim) if isinstance(found, _Claimed) else (found, None)


def has_passed(key: str, value: bytes, time_ms: int) -> bool:
    """Return whether all bookings in a rate limit's register have expired, so that it can go.

    The register's key ends with the limit's window in ms.
    """
    window = key.rpartition("/")[2]
    span_ms = FRESH_MS + (int(window) if window.isascii() and window.isdigit() else 0)
    return all(at_ms + span_ms <= time_ms for at_ms, _ in _decode(value)[0])


def needs_booking(task: Task) -> bool:
    """Return whether a task's next attempt counts against its rate limit.

    The attempt does not count if it only resumes a suspended workflow.
    """
    begun = (each.status for each in reversed(task.history) if each.status != REFUSED)
    return next(begun, None) != AWAY


def _returned_booking(task: Task, key: str) -> UsedBooking | None:
    """Return the booking in a register that a task's last attempt had, if that never began."""
    last = task.history[-1] if task.history else None
    if last is None or last.status != REFUSED or not last.is_over:
        return None
    return last.booking if last.booking and last.booking.key == key else None


def book(entries: Entries, rate: Rate, amount: int, time_ms: int) -> int:
    """Add `amount` to a rate's sliding window at the earliest time that fits, and return that."""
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


def rebook(entries: Entries, rate: Rate, amount: int, at_ms: int, time_ms: int) -> int:
    """Move an unused booking under a rate limit from `at_ms` to a later time, and return that.

    The booking has not expired yet. Postponing it adds only to the windows that begin after
    `at_ms`. So it fits anywhere among the later bookings if all of those together leave room for
    it.
    """
    unbook(entries, at_ms, amount)
    room = rate.most - sum([taken for then, taken in entries if then > at_ms])
    if room < amount or not (entries and at_ms <= time_ms < entries[-1][0]):
        return book(entries, rate, amount, time_ms)
    insort(entries, (time_ms, amount))
    _merge(entries)
    return time_ms


def _merge(entries: Entries) -> None:
    while len(entries) > ENTRIES_LIMIT:
        _, first = min((entries[i + 1][0] - entries[i][0], i) for i in range(len(entries) - 1))
        (_, one), (then, other) = entries[first : first + 2]
        entries[first : first + 2] = [(then, one + other)]


def unbook(entries: Entries, at_ms: int, amount: int) -> None:
    """Remove the `amount` that was booked for `at_ms` from a rate's sliding window."""
    for index, (then, taken) in enumerate(entries):
        if then >= at_ms:
            entries[index : index + 1] = [(then, taken - amount)] if taken > amount else []
            return


class _Booking(msgspec.Struct, eq=False):
    """A booking for a task's next attempt, or for the `request` of a running attempt."""

    line: "_Line"
    task: Task
    request: AttemptRequest | None
    rate: Rate
    amount: int
    since: int
    attempts: int
    at_ms: int = 0
    misses: int = 0
    was_passed: bool = False
    """It expired while its task had no bid, so the next ones of its lane went on to their lots."""
    lined_up_with: int = 0
    """The priority that it had when it joined its lane."""

    @property
    def lane(self) -> Hashable:
        """The lane in which it keeps its order. Children do not share their callers' lanes."""
        envelope = self.task.envelope
        slots = (pool_of(self.task), envelope.exclusive is None)
        return envelope.submitter, envelope.priority, envelope.depth, slots

    @property
    def priority(self) -> int:
        """The task's priority. Running attempts all have 0, because their timeouts run."""
        return self.task.envelope.priority if self.request is None else 0

    @property
    def fresh_ns(self) -> int:
        """How long it may be used. From the second miss on, this doubles with each miss."""
        return min(FRESH_MS << max(0, self.misses - 1), SLOWEST_MS) * MILLISECOND_NS

    @property
    def margin_ms(self) -> int:
        """How much longer than the rate's window this booking counts against the limit."""
        return span_of(self.rate) - self.rate.window_ms

    def is_late(self, now: int) -> bool:
        """Return whether its entry in the window has to be moved if it is used now."""
        return self.line.time_at(now) > self.at_ms + self.margin_ms // 2

    def used(self, now: int) -> UsedBooking:
        """Return its record for an attempt sent now, which expires with the margin."""
        time_ms = self.line.time_at(now)
        if self.is_late(now):
            return UsedBooking(self.line.key, time_ms, 0)
        left_ms = self.at_ms + self.margin_ms - time_ms
        return UsedBooking(self.line.key, self.at_ms, now + left_ms * MILLISECOND_NS)


class _Line(Register):
    """The register of one rate limit, with the bookings that are waiting for it at this peer."""

    def __init__(self, key: str, name: str, span_ms: int, rates: "Rates") -> None:
        super().__init__(key, is_named=not key.startswith(RATES_PREFIX + BY_VALUE))
        self.name = name
        self._span_ms = span_ms
        self._rates = rates
        self.lanes: dict[Hashable, deque[_Booking]] = {}
        self.chosen: list[_Booking] = []
        """The bookings that the next swap books. The first `_proposed` are in the pending swap."""
        self.booked: dict[_Booking, None] = {}
        self.slotless: dict[_Booking, None] = {}
        """The bookings that expired while their task waited for a slot. They block their lanes."""
        self.unused: dict[_Booking, int] = {}
        self._returned: list[_Booking] = []
        """The bookings to give back, with their times, and those in the pending swap."""
        self.late: list[tuple[int, int]] = []
        """When late bookings were actually used. The first `_moved` are in the pending swap."""
        self._proposed = self._moved = self._proposed_ms = 0
        self._passed = 0
        """How many bookings have been chosen while lower priorities were waiting."""
        self._yields_since_ms = 0
        """Since when the claims of others have kept it from booking, or 0."""
        self._yields_to: Claim | None = None
        self._took_ms = self._lead_ms = 0
        """`_lead_ms` is how far ahead bookings are booked when swaps are slow."""

    def propose(self, time_ms: int) -> bytes | None:
        oldest = time_ms - self._span_ms
        entries, claim = _decode(self.value)
        entries = [each for each in entries if each[0] > oldest]
        if claim and (claim.writer == self.writer or claim.at_ms + 2 * FRESH_MS < time_ms):
            claim = None
        entries, self._moved = sorted([*entries, *self.late]), len(self.late)
        left = self._choose(claim, time_ms)
        self._book_chosen(entries, time_ms)
        self._proposed, self._proposed_ms = len(self.chosen), time_ms
        is_ahead = left is not None and (claim is None or claim.priority <= left.lined_up_with)
        if left and is_ahead and left.request is None:
            at_ms = max([booking.at_ms for booking in (*self.chosen, *self.booked)])
            claim = Claim(self.writer, left.lined_up_with, at_ms)
        return encode(_Claimed(entries, claim) if claim else entries) if entries else None

    def _book_chosen(self, entries: Entries, time_ms: int) -> None:
        """Give back the unused bookings, and book the chosen ones."""
        # While later bookings are booked, nobody could use a booking sooner than its own task will.
        kept = self.slotless if entries and entries[-1][0] > time_ms + FRESH_MS else {}
        self._returned = [
            booking for booking in self.unused if booking not in kept or booking.was_passed
        ]
        oldest, soonest = time_ms - self._span_ms, time_ms + self._lead_ms
        unused = {
            booking: self.unused[booking]
            for booking in self._returned
            if self.unused[booking] > oldest
        }
        again = {booking: unused.pop(booking) for booking in self.chosen if booking in unused}
        for booking, at_ms in unused.items():
            unbook(entries, at_ms, booking.amount)
        _merge(entries)
        for booking in self.chosen:
            if booking in again:
                booking.at_ms = rebook(
                    entries, booking.rate, booking.amount, again[booking], soonest
                )
            else:
                booking.at_ms = book(entries, booking.rate, booking.amount, soonest)

    def _forget_returned(self) -> None:
        while self._returned:
            del self.unused[self._returned.pop()]

    def _choose(self, claim: Claim | None, time_ms: int) -> _Booking | None:
        """Choose the bookings to make. If enough are made, return the most urgent that is left."""
        self._yields_to = None
        self.chosen = [booking for booking in self.chosen if self._rates.is_wanted(booking)]
        ahead = sum([booking.amount for booking in (*self.chosen, *self.booked)])
        blocked = {booking.lane for booking in self.slotless if not self._rates.lacks_bid(booking)}
        ready: dict[int, deque[Hashable]] = {}
        for whose, lane in self.lanes.items():
            if whose not in blocked:
                ready.setdefault(lane[0].lined_up_with, deque()).append(whose)
        while ready:
            priority, *lower = sorted(ready, reverse=True)
            first = self.lanes[ready[priority][0]][0]
            if len(self.chosen) + len(self.booked) >= BOOKED_LIMIT:
                return first
            if claim and claim.priority > priority and not self._has_aged(first.rate, time_ms):
                self._yields_to = claim
                return None
            if lower and self._passed % AGEING == AGEING - 1:
                priority = lower[self._passed // AGEING % len(lower)]
            whose = ready[priority].popleft()
            lane = self.lanes[whose]
            if ahead * SHARES >= lane[0].rate.most:
                return first
            booking = self.lanes.pop(whose).popleft()
            if lane:
                self.lanes[whose] = lane
                ready[priority].append(whose)
            elif not ready[priority]:
                del ready[priority]
            if self._rates.is_wanted(booking):
                self.chosen.append(booking)
                ahead += booking.amount
                self._passed += bool(lower)
        return None

    def _has_aged(self, rate: Rate, time_ms: int) -> bool:
        """Return whether it has yielded for as long as others need to book `AGEING` times."""
        patience_ms = AGEING * self._span_ms // min(rate.most, SHARES)
        return 0 < self._yields_since_ms <= time_ms - patience_ms

    def agreed(self, now: int) -> None:
        bookings, self.chosen = self.chosen[: self._proposed], self.chosen[self._proposed :]
        del self.late[: self._moved]
        self._forget_returned()
        took_ms = self.time_ms - self._proposed_ms
        # A single slow swap may have waited for a failover, so it does not predict the next one.
        usual_ms, self._took_ms = min(took_ms, self._took_ms), took_ms
        self._lead_ms = min(usual_ms, SLOWEST_MS) if usual_ms > FRESH_MS else 0
        for booking in bookings:
            self.booked[booking] = None
            self._rates.booked(booking, booking.at_ms - self.time_ms, now)
        if bookings or self._yields_to is None:
            self._yields_since_ms = 0
        if self._yields_to is not None:
            self._yields_since_ms = self._yields_since_ms or self.time_ms
            in_ms = min(max(0, self._yields_to.at_ms - self.time_ms), SLOWEST_MS) + CLAIM_POLL_MS
            self.due = min(self.due, now + in_ms * MILLISECOND_NS)
            for lane in self.lanes.values():
                self._rates.make_way(lane[0])
        if (self.value is not None and self.is_named) or self.booked or self.slotless:
            # Swap again when all bookings have expired, which deletes the register.
            self.due = min(self.due, now + (self._span_ms + FRESH_MS) * MILLISECOND_NS)

    def doubted(self) -> None:
        self._forget_returned()

    def stalled(self, why: str) -> None:
        for booking in (*self.chosen, *[lane[0] for lane in self.lanes.values()]):
            booking.task.waits_for = f"the rate limit {self.name}, and for {why}"
            self._rates.make_way(booking)


class Rates:
    """Enforces rate limits for one leader's tasks, by booking a start time for each."""

    def __init__(self, gate: Gate, registers: Registers) -> None:
        self._gate = gate
        self._registers = registers
        self._bookings: dict[object, _Booking] = {}
        """The bookings, by task or by the key of their request."""
        self._coming: list[tuple[int, int, _Booking]] = []
        """A heap of the times at which bookings start, and at which those of tasks expire."""
        self._order = 0

    def admits(self, task: Task, rate: Rate, now: int) -> bool:
        """Return whether a rate limit lets a task start now.

        If not, a start time is booked for the task, and it is checked again at that time.
        """
        booking = self._bookings.get(task)
        if booking is None or booking.lined_up_with != booking.priority:
            self.withdraw(task)
            line = self._line_of(task, rate)
            booking = self._bookings[task] = _Booking(line, task, None, rate, 1, now, task.attempts)
            if used := _returned_booking(task, line.key):
                self._restore(booking, used, now)
            else:
                self._line_up(booking)
        if task in self._gate.booking_ends:
            if self._gate.booking_ends[task] >= now:
                return True
            del self._gate.booking_ends[task]
            booking.since = now
            if booking.was_passed and booking in booking.line.slotless:
                self._rejoin(booking)
            else:
                booking.misses += 1
                self._again(booking)
        task.waits_for = f"the rate limit {booking.line.name}"
        return False

    def _restore(self, booking: _Booking, used: UsedBooking, now: int) -> None:
        """Give a task the booking of its returned attempt, or a new one if that has expired."""
        task, booking.at_ms = booking.task, used.at_ms
        task.history[-1].booking, booking.lined_up_with = None, booking.priority
        if used.ends < now:
            self._again(booking)
        else:
            booking.line.booked[booking] = None
            self._gate.booking_ends[task] = used.ends
            self._look_at(used.ends + 1, booking)

    def diverts(self, task: Task, rate: Rate) -> bool:
        """Move a task to a side lane if others with its `per` value wait for the rate limit.

        Tasks with other values can then pass it. See `placement/backlog.py`.

        Returns:
            Whether the task is now so far back in that lane that it can be paged out.
        """
        if task in self._bookings:
            return False
        line, backlog = self._line_of(task, rate), self._gate.backlog
        if _returned_booking(task, line.key):
            return False
        if not (line.lanes or line.chosen or line.booked or backlog.has_diverted(task, line.key)):
            return False
        task.waits_for = f"the rate limit {line.name}"
        return backlog.divert(task, line.key, keep=task.account.permit is not None)

    def make_way(self, booking: _Booking) -> None:
        """Move aside a task that waits for its rate limit, so that other `per` values can pass."""
        if not booking.line.is_named and self.is_wanted(booking):
            self._gate.backlog.divert(booking.task, booking.line.key, keep=True)

    def wanted(self, request: AttemptRequest, wanted: BookingWanted, now: int) -> None:
        """Line up a running attempt's request to use an amount under a named rate limit.

        Raises:
            Refused: The amount exceeds the rate, or too many requests are waiting.
        """
        if request.key in self._bookings:
            return
        name, rate, task = request.step.label, wanted.rate, request.task
        if wanted.amount > rate.most:
            text = (
                f"the request for {wanted.amount} {rate.unit} can never be granted, because the "
                f"rate limit {name!r} allows only {rate.most}"
            )
            raise Refused("TooLarge", f"{text}: ask for less at once, or raise the rate")
        line = self._line(f"named/{name}", repr(name), rate)
        is_crowded = not line.writer and self._registers.named >= NAMES_LIMIT
        if is_crowded or len(self._bookings) >= REQUESTS_LIMIT:
            raise busy("too many requests are waiting for rate limits here: try again shortly")
        booking = _Booking(
            line, task, request, rate, wanted.amount, now, task.attempts, wanted.unused_ms
        )
        self._bookings[request.key] = booking
        task.waits_for = f"the rate limit {line.name}"
        (self._again if wanted.unused_ms else self._line_up)(booking)

    def look(self, task: Task, now: int) -> None:
        """Close a task's booking under its rate limit if it has started, or no longer needs it."""
        booking = self._bookings.get(task)
        if booking is None:
            return
        if task.attempts > booking.attempts:
            if task.current is not None and booking in booking.line.booked:
                task.current.booking = booking.used(now)
            self.withdraw(task, now)
        elif task.current is not None or not self._gate.keeps(task):
            self.withdraw(task)

    def withdraw(self, task: Task, used_at: int | None = None) -> None:
        """Stop a task from waiting for its rate limit, and free its booked time if unused."""
        if (booking := self._bookings.pop(task, None)) is not None:
            self._gate.booking_ends.pop(task, None)
            self._pass(booking, used_at)

    def lacks_bid(self, booking: _Booking) -> bool:
        """Return whether a task with a rate limit booking still waits for quotes.

        Such a task must not block the next one under that limit.
        """
        return self._gate.followed.get(booking.task, False)

    def is_wanted(self, booking: _Booking) -> bool:
        """Return whether a task or a running attempt still needs its rate limit booking.

        If an attempt's request is no longer needed, it is forgotten.
        """
        if booking.request is None:
            return self._bookings.get(booking.task) is booking
        if not booking.request.is_live:
            self._bookings.pop(booking.request.key, None)
        return booking.request.is_live

    def booked(self, booking: _Booking, in_ms: int, now: int) -> None:
        """Set the timer for a booking under a rate limit, whose time comes in `in_ms`.

        If that time has long passed, book again instead.
        """
        if in_ms < -FRESH_MS:
            self._again(booking)
        else:
            self._look_at(now + max(0, in_ms) * MILLISECOND_NS, booking)
            if in_ms > FRESH_MS:
                self.make_way(booking)

    def _look_at(self, due: int, booking: _Booking) -> None:
        self._order += 1
        heapq.heappush(self._coming, (due, self._order, booking))

    def follow(self, now: int) -> None:
        """Let the tasks and requests go on whose booked time under a rate limit has come."""
        while self._coming and self._coming[0][0] <= now:
            due, _, booking = heapq.heappop(self._coming)
            ends, task = due + booking.fresh_ns, booking.task
            if self._bookings.get(task) is booking and task in self._gate.booking_ends:
                if task.attempts == booking.attempts:
                    self._pass(booking)
                    booking.line.slotless[booking] = None
                    booking.was_passed = self.lacks_bid(booking)
            elif not self.is_wanted(booking) or not self._gate.keeps(task):
                self._pass(booking)
            elif ends < now:
                self._again(booking)  # This process was paused for too long.
            else:
                waited_ms = (now - booking.since) // MILLISECOND_NS
                self._gate.note_limited(task, waited_ms)
                if booking.request is None:
                    self._gate.booking_ends[task] = ends
                    self._gate.touch(task)
                    self._look_at(ends + 1, booking)
                else:
                    del self._bookings[booking.request.key]
                    booking.request.answer(booking.at_ms)
                    self._pass(booking, now)

    def deadline(self) -> int:
        """Return when the next booked time under a rate limit comes or expires, or `NEVER`."""
        return self._coming[0][0] if self._coming else NEVER

    def _line_of(self, task: Task, rate: Rate) -> _Line:
        per = task.bounds.skill.per
        path = BY_VALUE + scope_of(task) if per else f"skill/{task.envelope.skill}"
        return self._line(path, scope_in_words(task), rate)

    def _line(self, path: str, name: str, rate: Rate) -> _Line:
        key = f"{RATES_PREFIX}{path}/{rate.unit}/{rate.window_ms}"
        return self._registers.find(key, _Line) or _Line(key, name, span_of(rate), self)

    def _line_up(self, booking: _Booking) -> None:
        line, booking.lined_up_with = booking.line, booking.priority
        if booking.lane not in line.lanes:
            self._registers.want(line)
        line.lanes.setdefault(booking.lane, deque()).append(booking)

    def _rejoin(self, booking: _Booking) -> None:
        """Put a booking back into its lane, before those whose tasks have yet to be quoted."""
        self._pass(booking)
        lane = booking.line.lanes.setdefault(booking.lane, deque())
        lane.insert(
            next((at for at, it in enumerate(lane) if not it.was_passed), len(lane)), booking
        )

    def _again(self, booking: _Booking) -> None:
        line = booking.line
        line.booked.pop(booking, None)
        if booking in line.slotless:
            del line.slotless[booking]
        else:
            line.unused[booking] = booking.at_ms
        line.chosen.append(booking)
        self._registers.want(line)

    def _pass(self, booking: _Booking, used_at: int | None = None) -> None:
        """Finish a booking. Give it back if it is unused, or move it to its time of use if late."""
        line = booking.line
        if booking in line.slotless:
            del line.slotless[booking]
            self._registers.want(line)
        if booking not in line.booked:
            return
        del line.booked[booking]
        if used_at is None or booking.is_late(used_at):
            line.unused[booking] = booking.at_ms
            if used_at is not None:
                line.late.append((line.time_at(used_at), booking.amount))
        if line.lanes or line.unused:
            self._registers.want(line)
