"""Pages idle tasks out when memory holds too many, and pages tasks in when their turn has come.

Paging a task out writes only its entries in the index, because its rows are always current. A
family is paged in when a request names one of its members (`LedPartitions.page_in`), when one of
its timers ends, or when its lane of the queue has room. One step does a bounded amount of this
work, and what is not urgent waits until the previous portion has been committed.

Families are paged as follows:

- One that has ended is paged out after a minute, or when more than 512 ended tasks are in memory.
  It is paged in for a request that names a member, such as a repeated key, a cancel or a redrive.
- One that waits for a delay, a retry, a sleep, a message or an answer is paged out when more than
  512 such tasks are in memory. It is paged in for such a request, or when its first timer or
  deadline ends.
- One that has a top-level task that waits for a slot, a rate limit or a budget is paged out when
  512 tasks of its lane are ahead of it. It is paged in for such a request, at its deadline, or when
  its lane has room.
- One that has children that wait in the same way is paged out like a family that waits for a
  message, if 512 tasks of their lanes are ahead of them. It is paged in for such a request, at its
  first deadline, or when one of these lanes has room.

Lookups, lists, questions, streams and waiting for a result read the rows without paging anything
in. Paging in deletes a task's index rows and marks it as being in memory, in the same commit as the
change that follows. A new leader loads only the marked tasks. A family can be paged out only while
none of its members is running or among the first of its lane.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice

from msgspec.structs import replace

from protocols.machine import SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.messages import NIL
from protocols.tasks.paging.early_deletion import EarlyDeletion
from protocols.tasks.paging.entries import describe
from protocols.tasks.paging.expiry import Expiry
from protocols.tasks.paging.families import (
    backoff_wall,
    cached_until_wall,
    due_wall,
    given_up_wall,
    idle_family,
    members,
    queue_entries,
)
from protocols.tasks.paging.idle import IdleGroup, IdleTasks
from protocols.tasks.paging.loading import Loader
from protocols.tasks.paging.unloading import Unloading
from protocols.tasks.parameters import CLOCK_LOOK_NS, NEVER
from protocols.tasks.parts import Part
from protocols.tasks.placement.backlog import Backlog, Overflow
from protocols.tasks.placement.gate import Gate
from protocols.tasks.rows.index import BACKING_OFF, DUE, QUEUED, entry_key, parsed
from protocols.tasks.rows.partition import Partition
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.task import ACCEPTED, FINISHED, WAITING, Task
from protocols.tasks.workflows.separate_children import split_off

TASKS_PER_STEP = 128
"""How many tasks one step pages in of its own accord, or out. It never splits a family."""
AHEAD_PER_WAKE = 64
"""How many queued tasks are paged in between two wakes while their lanes are far from empty. One
input can cause many steps, so a limit for each step alone would not keep a peer responsive."""
MOVES_PER_WAKE = 512
"""Once this many tasks have been paged in or out since the last wake, even an empty window waits
for the next one. Each task that becomes idle allows one more, so that paging out keeps up."""
LINGERING_SHARE = 8
"""Tasks that linger for a reason may take this many times the memory of other idle tasks."""
WAKING_LIMIT = 256
"""A family with more members stays until it has ended, because each wake would load them all."""
FAN_OUT_LIMIT = 1024
"""A family may have this many members instead, if most of them are queued."""
FAN_OUT_REST = 5
"""Such a family leaves only after this many times `page_out_ns`, so requests load it rarely."""
SKEW_NS = SECOND_NS
"""A backoff is timed anew if it was begun or paged out by a clock further ahead than this."""
QUEUE_NUMBERS = 3
"""A lane is sorted by weight, time of acceptance and rank."""
IN_MEMORY = -1
"""Stands for a lane's overflow, where it is merged with the queues of the partitions."""


class Pager(Part):
    """Moves the tasks of one leader's partitions between memory and disk."""

    def __init__(
        self,
        context: LeaderContext,
        questions: Questions,
        backlog: Backlog,
        gate: Gate,
        stopping: Stopping,
        unloading: Unloading,
        loader: Loader,
        idle: IdleTasks,
        is_needed: Callable[[list[Task]], bool],
    ) -> None:
        """`is_needed` says whether a family has to stay in memory for an unfinished redrive."""
        self._idle = idle
        self._is_needed = is_needed
        self._store = context.store
        self._questions = questions
        self._partitions = context.partitions
        self._backlog = backlog
        self._gate = gate
        self._stopping = stopping
        self._unloading = unloading
        self._loader = loader
        self._outbox = context.outbox
        self._parameters = parameters = context.parameters
        self._leaders = context.leaders
        self._expiry = Expiry(context)
        self._early = EarlyDeletion(context, self._expiry)
        tasks, size = parameters.resident_tasks, parameters.resident_bytes
        self._ended = IdleGroup(tasks, size, parameters.resident_ns)
        self._waiting = IdleGroup(tasks, size, NEVER)
        lingering = (
            LINGERING_SHARE * tasks,
            LINGERING_SHARE * size,
            parameters.settled_age_ns,
        )
        self._given_up = IdleGroup(*lingering)
        """Tasks that linger so that their workers can be told to stop, also by a new leader."""
        self._cached = IdleGroup(*lingering)
        """Tasks that linger so that a new leader puts their results back into the cache."""
        self._busy = IdleGroup(NEVER, NEVER, parameters.resident_ns)
        """Tasks whose families were not idle, and are looked at again after a while."""
        self._resting = IdleGroup(NEVER, NEVER, FAN_OUT_REST * parameters.page_out_ns)
        """The members of large fan-outs, which leave if nothing happens to them for a while."""
        self._groups = (
            self._ended, self._waiting, self._given_up, self._cached, self._busy, self._resting,
        )  # fmt: skip
        self._oversized: set[str] = set()
        self._oversized_until = 0
        """The callers whose families were too large a moment ago, so that one search is enough."""
        self._to_split: OrderedDict[Task, None] = OrderedDict()
        """The ended members of such families."""
        self._pinned: OrderedDict[str, int] = OrderedDict()
        """Until when each task stays, because a request about it is carried out in portions."""
        self._idle_due = NEVER
        self._timers: dict[int, int] = {}
        self._expiries: dict[int, int] = {}
        """By partition: the wall-clock times of its first timer and of its first expiry."""
        self._wall_due = self._look_at = NEVER
        """The earliest of these times, and when to look at the wall clock next."""
        self._latest_wall = 0
        self._offset = NEVER
        """How far the wall clock was ahead of the monotonic one at the last step."""
        self._ahead, self._moves = AHEAD_PER_WAKE, MOVES_PER_WAKE
        self._background = self._stalled = 0
        """The tickets of the last step that served timers, and of the last that had to wait."""

    def deadline(self) -> int:
        """Return when tasks next have to be paged in or out, or deleted.

        Work that has to wait for a commit first does not count.
        """
        if (self._backlog.low or self._to_split) and self._may_fill():
            return 0
        if self._look_at == NEVER or self._outbox.is_held(self._background):
            return self._idle_due
        return min(self._idle_due, self._look_at)

    def is_due(self, now: Now) -> bool:
        """Return whether it is time to page tasks in or out, or to delete expired ones.

        If the wall clock has jumped forward, expiry is suspended for a while. If it was set back,
        all timers on disk are checked again.
        """
        before, self._offset = self._offset, now.wall_ns - now.monotonic_ns
        if self._offset - before > SKEW_NS:
            self._expiry.doubt_clock(self._partitions.by_number, now)  # It was set forward.
        if now.wall_ns > self._latest_wall:
            self._latest_wall = now.wall_ns
        elif now.wall_ns < self._latest_wall - SKEW_NS:
            self._latest_wall = now.wall_ns
            self.look_again()  # The clock was set back.
        is_time = min(self._idle_due, self._look_at) <= now.monotonic_ns
        return is_time or bool(self._backlog.low or self._to_split) or self._wall_due <= now.wall_ns

    # Leaderships.

    def leadership_started(self, partition: int, now: Now) -> None:
        """Start watching the timers, expiries and queues of a partition's paged-out tasks."""
        self._expiry.doubt_clock((partition,), now)  # The last leader's may have been slow.
        self.look_again()
        for lane in self._partitions.by_number[partition].index.ranges(QUEUED):
            self._backlog.mark_long(lane)

    def look_again(self) -> None:
        """Have all timers and expiries on disk checked with this input, as when space is short."""
        for number, led in self._partitions.by_number.items():
            if led.index.exists or led.tombstones.may_exist:
                self._timers[number] = self._expiries[number] = self._wall_due = self._look_at = 0

    def leadership_ended(self, partition: int) -> None:
        """Stop watching the timers and expiries of a partition that is no longer led here."""
        self._timers.pop(partition, None)
        self._expiries.pop(partition, None)
        self._early.forget(partition)

    def pin(self, task: Task, now: Now) -> None:
        """Keep a task in memory for a while, because a request about it is done in batches."""
        pinned = self._pinned
        while pinned and next(iter(pinned.values())) <= now.monotonic_ns:
            pinned.popitem(last=False)
        pinned[task.id] = now.monotonic_ns + FAN_OUT_REST * self._parameters.page_out_ns
        pinned.move_to_end(task.id)

    # Paging in.

    def wake(self, now: Now) -> None:
        """Renew the limits on how many tasks are paged in or out until the next wake."""
        self._ahead, self._moves = AHEAD_PER_WAKE, MOVES_PER_WAKE

    def page_in(self, now: Now) -> None:
        """Load a batch of tasks whose queue turn or timer has come, and delete expired tasks."""
        left, wall = TASKS_PER_STEP, now.wall_ns
        for lane in tuple(islice(self._backlog.low, TASKS_PER_STEP)):
            most = left if self._backlog.room(lane, 1) > 0 else min(left, self._ahead)
            if most > 0 and self._moves > 0 and self._may_fill():
                count = self._fill(lane, most, now)
                left, self._ahead = left - count, self._ahead - count
        if self._to_split and self._moves > 0 and self._may_fill():
            self._split()
        if self._wall_due > wall or self._outbox.is_held(self._background):
            return
        left, led = TASKS_PER_STEP, self._partitions.by_number
        for number in sorted(self._timers, key=self._timers.__getitem__):
            if left > 0 and self._timers[number] <= wall:
                left -= self._wake(led[number], left, now)
        for number in sorted(self._expiries, key=self._expiries.__getitem__):
            if self._expiries[number] <= wall:
                if (due := self._expiry.expire(led[number], now)) > wall:
                    due = min(due, self._early.make_room(led[number], now))
                self._expiries[number] = due
                if due <= wall:
                    self._background = self._ticket_in(number)
                    break
        self._wall_due = min((NEVER, *self._timers.values(), *self._expiries.values()))

    def _split(self) -> None:
        """Store a step's worth of children apart, so that their families can be paged out."""
        left = TASKS_PER_STEP
        while self._to_split and left > 0:
            task = self._to_split.popitem(last=False)[0]
            led = self._partitions.by_number[task.partition] if task.state in FINISHED else None
            callers = 0 if led is None else split_off(self._store, led, task, left)
            left -= max(1, callers)
            if callers:
                self._stalled = self._ticket_in(task.partition)
        self._moves -= TASKS_PER_STEP - left

    def _may_fill(self) -> bool:
        return not (self._outbox.is_full or self._outbox.is_held(self._stalled))

    def _ticket_in(self, number: int) -> int:
        """Return a ticket that is held until a partition has committed this step."""
        self._partitions.confirm(number)
        return self._outbox.ticket(number)

    def _fill(self, lane: bytes, most: int, now: Now) -> int:
        """Refill a lane's window from its overflow and from disk. Return how many were loaded."""
        backlog, count = self._backlog, 0
        room, overflow = max(0, backlog.room(lane)), backlog.overflows.get(lane)
        most = min(most, room)
        heads = [] if overflow is None else [(key, IN_MEMORY) for key in overflow.keys[:room]]
        for number, led in self._partitions.by_number.items():
            if lane in led.index.counts and most > 0:
                keys = led.index.first(lane, most)
                heads += [(key, number) for key in keys]
                if not keys:
                    self._partitions.change(number).index.forget(lane)
        for key, number in sorted(heads):
            if count >= most or backlog.room(lane) <= 0:
                break
            head = parsed(key, QUEUE_NUMBERS)[1]
            if number == IN_MEMORY:
                self._admit([self._store.tasks[head]], lane)
            elif (family := self._load(number, key, head, now)) is None:
                break
            else:
                count += max(1, len(family))
                # Its relatives in this lane move up with it, or each would load the family again.
                mine = [task for task in family[1:] if backlog.lane_of(task) == lane]
                self._admit(family[:1] + mine, lane)
        # The lane goes to the end, so that the others have their turn first.
        del backlog.low[lane]
        backlog.review(lane)
        return max(count, 1)

    def _admit(self, tasks: list[Task], lane: bytes) -> None:
        """Put those of these tasks that wait at the gate into a lane's window."""
        for task in tasks:
            if task.state == ACCEPTED and task in self._gate.held:
                self._backlog.admit(task, lane)
                self._gate.touch(task)

    def _wake(self, partition: Partition, most: int, now: Now) -> int:
        """Load the families of a partition whose timers have ended, and return how many tasks."""
        number, count = partition.number, 0
        # A faster clock has paged these out, so their timers would end late. Loading a task times
        # its backoff again by this peer's clock.
        skewed = partition.index.from_number(BACKING_OFF, now.wall_ns + SKEW_NS, most)
        keys = skewed or partition.index.first(DUE, most)
        self._timers[number] = now.wall_ns if keys else NEVER
        for key in keys:
            due, head = parsed(key)
            if due > now.wall_ns and not skewed:
                self._timers[number] = due
                break
            self._background = self._ticket_in(number)
            if count >= most or (family := self._load(number, key, head, now)) is None:
                break
            count += max(1, len(family))
        return count

    def _load(self, number: int, entry: bytes, head: str, now: Now) -> list[Task] | None:
        """Load the family of an entry and return it, or None if that has to wait."""
        loader, partition = self._loader, self._partitions.by_number[number]
        if self._partitions.has_loaded_enough:
            return None
        found = partition.index.paged_out(head)
        if found is not None and not loader.page_in(partition, head, found, now, can_wait=True):
            self._stalled = self._ticket_in(number)
            return None
        self._partitions.change(number).index.discard(entry)
        task = self._store.tasks.get(head)
        family = [] if task is None else list(members(task, self._store))
        self._moves -= len(family)
        return family

    # Paging out.

    def page_out(self, written: list[Task], now: Now) -> None:
        """Page out the idle tasks that exceed the memory limits. `written` have just changed."""
        mono = now.monotonic_ns
        is_crowded = len(self._store.tasks) > self._parameters.portion_tasks
        for led in self._partitions.by_number.values() if is_crowded else ():
            if not led.index.exists and len(led.in_memory) > self._parameters.portion_tasks:
                # This writes a row for each task, so it cannot wait until the first one leaves.
                self._partitions.change(led.number).index.create(led.in_memory)
        queued = self._line_up() if self._backlog.turned_away else {}
        for task in written:
            if task.state in FINISHED:
                self._idle.keep([task], self._ended, mono)
            elif task.state != WAITING:
                self._idle.forget(task)
                if isinstance(task.window, Overflow):
                    queued[task] = None
            elif task.attempts or task.envelope.parent or not self._waiting.is_over(7):
                self._idle.keep([task], self._waiting, mono)
            else:
                self._page_out_idle(task, now)  # A delayed task is no more use than older ones.
        for task in queued:
            # A child is looked at when its parent is, and not once for each of its siblings.
            if task.envelope.parent not in self._store.tasks:
                self._page_out_idle(task, now)
        left = TASKS_PER_STEP + len(written)
        newly_idle = sum([task in self._idle.group_of for task in written])
        self._moves = min(self._moves + newly_idle, MOVES_PER_WAKE)
        for idle in self._groups:
            while idle.is_active and min(left, self._moves) > 0:
                if (oldest := idle.next(mono)) is None:
                    break
                count = self._page_out_idle(oldest, now, idle)
                left, self._moves = left - count, self._moves - count
        self._idle_due = min([NEVER] + [it.deadline() for it in self._groups if it.is_active])
        self._look_at = NEVER
        if self._wall_due < NEVER:
            self._look_at = mono + max(0, min(self._wall_due - now.wall_ns, CLOCK_LOOK_NS))

    def _line_up(self) -> dict[Task, None]:
        """Put the tasks that this step has turned away into their overflows, and return them."""
        backlog = self._backlog
        turned_away, backlog.turned_away = backlog.turned_away, {}
        queued = {task: None for task in turned_away if task.state == ACCEPTED}
        for task in queued:
            backlog.line_up(task, turned_away[task])
        for lane in dict.fromkeys(turned_away.values()):
            backlog.review(lane)
        return queued

    def _page_out_idle(self, task: Task, now: Now, kept_in: IdleGroup | None = None) -> int:
        """Page out a task's family if that is idle. Return the work done, counted in tasks."""
        self._idle.forget(task)
        is_idle = task.state in (*FINISHED, WAITING) or isinstance(task.window, Overflow)
        if self._store.tasks.get(task.id) is not task or not is_idle:
            return 1
        is_forced = kept_in in (self._given_up, self._cached)
        family, is_idle = self._family_of(task, now)
        due = due_wall(family) if is_idle else NEVER
        if not is_idle or self._must_stay(family, due, now):
            self._idle.keep(family, self._busy, now.monotonic_ns)
        elif len(family) == 1 and not task.history:
            self._page_out(family, due, now)  # Only attempts give a task a reason to linger.
        elif not is_forced and self._is_abandoned(family, now):
            self._idle.keep(family, self._given_up, now.monotonic_ns)
        elif not is_forced and now.wall_ns < cached_until_wall(family):
            self._idle.keep(family, self._cached, now.monotonic_ns)
        elif _is_large(family) and not is_forced and kept_in is not self._resting:
            self._idle.keep(family, self._resting, now.monotonic_ns)
        else:
            self._page_out(family, due, now)
        return len(family)

    def _family_of(self, task: Task, now: Now) -> tuple[list[Task], bool]:
        """Return what `idle_family` does, and have a family split that is too large to leave."""
        store, most = self._store, self._parameters.portion_tasks
        if self._oversized and self._oversized_until <= now.monotonic_ns:
            self._oversized.clear()
        family, is_idle = idle_family(task, store, most, self._oversized)
        if len(family) > most:
            if not self._oversized:
                self._oversized_until = now.monotonic_ns + self._parameters.page_out_ns
            self._oversized.update([each.id for each in family if each.id in store.children])
        if len(family) > most or family[-1].id in self._oversized:
            self._to_split.update({each: None for each in family if each.state in FINISHED})
        return family, is_idle and not self._lacks_caller(family, now)

    def _lacks_caller(self, family: list[Task], now: Now) -> bool:
        """Return whether a large family is only partly loaded, and then ask for the rest."""
        store, loader = self._store, self._loader
        for task in family:
            for caller, place in store.askers.get(task.id, ()):
                is_absent = place and caller not in store.tasks
                found = self._partitions.paged_out(caller, task.partition) if is_absent else None
                if found is not None:
                    loader.load_in_portions(found[0], found[1].head or caller)
                    return True
        return False

    def _must_stay(self, family: list[Task], due: int, now: Now) -> bool:
        """Return whether a family is about to change anyway, or is too large to wake often."""
        if self._pinned and any(self._pinned.get(t.id, 0) > now.monotonic_ns for t in family):
            return True
        if self._is_needed(family):
            return True
        if _is_large(family):
            queued = sum([task.state == ACCEPTED for task in family])
            if len(family) > FAN_OUT_LIMIT or 2 * queued <= len(family):
                return True
        is_soon = due < now.wall_ns + self._parameters.page_out_ns
        return is_soon or (len(family) > 1 and bool(self._stopping.queue))

    def _is_abandoned(self, family: list[Task], now: Now) -> bool:
        return now.wall_ns < given_up_wall(family) + self._parameters.settled_age_ns

    def _page_out(self, family: list[Task], due: int, now: Now) -> None:
        head, number = family[0], family[0].partition
        partition = self._partitions.change(number)
        entries, without_caller = queue_entries(family), b""
        if head.state in FINISHED and all(task.state in FINISHED for task in family):
            entry, expires, without_caller = self._expiry.entry_of(family)
            entries.append(entry)
            if self._leaders.is_short_of_space(number):
                expires = now.wall_ns
            self._expiries[number] = min(expires, self._expiries.get(number, NEVER))
            self._wall_due = min(self._wall_due, expires)
        elif due < NEVER:
            entries.append(entry_key(DUE, head.id, due))
            if timed := backoff_wall(family, now.wall_ns):
                entries.append(entry_key(BACKING_OFF, head.id, timed))
                if timed > now.wall_ns + SKEW_NS:
                    due = now.wall_ns
            self._timers[number] = min(due, self._timers.get(number, NEVER))
            self._wall_due = min(self._wall_due, due)
        for at, task in enumerate(family):
            mine = dict.fromkeys(() if at else entries, b"")
            paged_out = describe(family, at, mine, partition, self._store, self._questions)
            if without_caller and paged_out.callers:
                paged_out = replace(paged_out, without_caller=without_caller)
            partition.index.add(task.id, paged_out, mine)
        self._unloading.leave(family)
        for task in family:
            self._gate.forget(task)
            self._outbox.changed.pop(task.id, None)
            task.input, task.value, task.steps = NIL, NIL, None  # Stale timers still refer to it.


def _is_large(family: list[Task]) -> bool:
    """Return whether a family is unfinished, and costs too much to load for every event."""
    return len(family) > WAKING_LIMIT and any(task.state not in FINISHED for task in family)
