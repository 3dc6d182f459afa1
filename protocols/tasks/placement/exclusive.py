"""Exclusive tasks wait here until the ordered log grants the lease of their key.

No attempt at an exclusive task starts without a lease. Each attempt has its own lease, and
therefore its own fencing token. Only one task of a key holds the lease at a time, and the others
wait. A lease is released when its attempt is known to have ended. Otherwise it expires. But
while a worker reports a cancelled or timed-out attempt as running, its lease is renewed, because
the worker could enforce its end only by killing other callers' attempts too.

A suspended workflow keeps its key and its token, as it would if it stayed in memory. Its lease is
then renewed less often and for longer, and is renewed for the usual time before the handler runs
again. The workflow gives up the key only for a descendant that needs it, because the two would
otherwise deadlock. It also keeps the key when a worker refuses to resume it.

A lease can still expire under a workflow, when its peer or the whole mesh is away. If another task
has had the key by the time that the workflow gets it back, its recorded steps may be out of date.
The workflow is then reported as *overtaken*.

An attempt's outcome says how far its peer's copy of the blackboard was. The next renewal or the
release puts that version vector into the log, from where the key's next attempt inherits it.

A lease goes through these steps:

1. The leader *acquires* the lease `tasks/KEY` before the task joins its queue, so waiting for a key
   occupies no slot. Each attempt gets a new lease with a higher *fencing token*.
2. The leader *renews* the lease for 10 s every 3 s, and a new leader continues that. If a renewal
   does not succeed in time, the attempt is lost.
3. The worker *stops* the attempt 2 s before its lease ends. One second allows for the log's clock
   being ahead, and one for clock skew.
4. The leader *confirms* a result by renewing the lease once more, which proves that no later
   attempt has started. If the lease has ended, the result does not count.
5. The leader *releases* the lease once it knows that the attempt has stopped. Otherwise it lets the
   lease expire, so a lost peer delays the key's next task by up to 10 s.

A suspended workflow keeps its lease and its token if its caller named the key, and the lease then
lasts 60 s at a time. A workflow gives it up before a retry, at continue-as-new, and for a
descendant that needs the same key.

Each grant of a lease says whether another task has held the key in between. If one has, the
workflow gets a warning, and a strict one fails as `ExclusiveKeyLost`. Electors that have restarted
may report a holder that never existed, but they never miss one. A descendant that borrows the key
is not another task in this sense. A workflow that has lent its key is only warned, even a strict
one, because it gave up the key by its own call.

Invariants:
    one-holder: at most one task of a key holds or requests its lease.
    bounded-leases: the number of leases that are requested or held is bounded.
"""

from collections import OrderedDict, deque
from dataclasses import dataclass

from msgspec.structs import replace

from protocols.machine import SECOND_NS, Now
from protocols.signals import LENDER_MARK, TENANT_MARK
from protocols.tasks.commands import LeaseTold
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import LeaseAsked
from protocols.tasks.messages import AWAY, Beat, Extended, LeaseEnd, ResultsAck
from protocols.tasks.parameters import (
    LAPSING_LIMIT,
    LEASE_TTL_MS,
    LEASES_LIMIT,
    NEVER,
    SUSPENDED_LIMIT,
    SUSPENDED_TTL_MS,
)
from protocols.tasks.parts import TimedPart, WorkLists
from protocols.tasks.placement import transitions
from protocols.tasks.placement.lease_lanes import RESERVE, LeaseLanes
from protocols.tasks.placement.scheduler import Pool, pool_of
from protocols.tasks.state.task import (
    ACCEPTED,
    ACQUIRE,
    ASKING,
    CONFIRMING,
    CRASHED,
    HELD,
    HELD_FIRST_NS,
    HELD_MOST_NS,
    LOST,
    REFUSED,
    RELEASE,
    RENEW,
    RESUMING,
    UNFINISHED,
    Attempt,
    Lease,
    Pending,
    Task,
)

LEASE_AGAIN_NS = SECOND_NS
"""After this long, an unanswered request is sent again, to other electors."""
STREAK_NS = SECOND_NS // 2
"""After passing a key among its own tasks for this long, a leader leaves it free for a moment.
The log has no queue, so other leaders would never get the key otherwise."""
HANDOVER_MS = 2_900
"""If the end of a lease moves by less than a renewal would move it, it has another holder."""
LEASE_PREFIX = "tasks/"
RELEASES_LIMIT = 1024
RELEASE_TRIES = 5


@dataclass
class _Stopping:
    """The lease of an attempt that was told to stop, and its unanswered renewal, if any."""

    peer: bytes
    name: str
    token: int
    partition: int
    request: int = 0


class Exclusion(TimedPart):
    """Acquires, renews and releases the leases that let only one task per key run at a time.

    Attributes:
        due: When `tend_leases` should be called next.
        overtaken: The workflows that have just got their key back after another task had it,
            each with whether it had lent the key to a descendant.
    """

    def __init__(
        self, context: LeaderContext, boot: int, drawn: int, dirty: dict[Pool, None]
    ) -> None:
        """Name the lease holder. `boot` and `drawn` keep it unique over restarts and old disks."""
        self._dirty = dirty
        self.admitted: dict[Pool, None] = {}
        """The pools in which tasks were queued long after they had passed the gate."""
        self._outbox = context.outbox
        self._store = context.store
        self._whose = f"{context.me.hex()}/{boot}.{drawn:x}"
        self._counter = 0
        self._queues: dict[str, deque[Task]] = {}
        self._wanting: dict[str, None] = {}
        """The keys whose lease or next task has changed in this step."""
        self._lanes = LeaseLanes()
        self._streaks: dict[str, int] = {}
        """Since when this leader has had each key without a pause."""
        self._releasers: dict[str, Task] = {}
        """The tasks for whose commits unanswered releases may still be waiting."""
        self._active: dict[str, Lease] = {}
        self._suspended = 0
        """How many of the active leases are held for suspended workflows."""
        self._asked: dict[int, Lease] = {}
        self._releases: OrderedDict[int, tuple[LeaseAsked, Task | None, int, int]] = OrderedDict()
        """Releases that have not been answered yet: the request, the task if it is known,
        the time of the next try, and the number of tries left."""
        self._lapsing: OrderedDict[tuple[str, int], tuple[str, int]] = OrderedDict()
        self._stopping: OrderedDict[tuple[str, int], _Stopping] = OrderedDict()
        """By task and attempt. Unlike `_lapsing`, these stay when their task is paged out."""
        self._unsure: dict[tuple[bytes, int], int] = {}
        """For each batch of results, how many of its results the log has not confirmed yet."""
        self.due = NEVER
        self.overtaken: list[tuple[Task, bool]] = []

    # Tasks.

    def enter(self, task: Task, is_first: bool = False) -> None:
        """Put a ready task into its pool's queue, or make it wait for its exclusive key."""
        name = lease_name(task)
        if task.failures and not name:
            pool_of(task).retried[task] = None
        if task.lease is not None:
            self._resume(task.lease)
        elif name:
            self._lend(name, task)
            transitions.set_aside(task)
            queue = self._queues.setdefault(name, deque())
            (queue.appendleft if is_first else queue.append)(task)
            self._wanting[name] = None
        elif is_first:
            pool_of(task).queue.push_front(task)
        else:
            pool_of(task).queue.push(task)

    def _lend(self, name: str, task: Task) -> None:
        """Make a workflow give up its key while it is suspended, if a descendant needs the key."""
        lease = self._active.get(name)
        above = None if lease is None else self._store.tasks.get(task.envelope.parent)
        while lease is not None and above is not None and above is not lease.task:
            higher = self._store.tasks.get(above.envelope.parent)
            above = higher if higher and higher.envelope.depth < above.envelope.depth else None
        if lease is None or above is None:
            return
        lease.is_wanted_below = True
        if lease.is_suspended:
            self._drop(lease)
            if lease.token:
                self._release(name, lease.token, lease.task, lease.written)

    def _resume(self, lease: Lease) -> None:
        """Make a workflow that is resuming wait until the log has confirmed its lease."""
        assert lease.is_suspended, "one-holder: it has a lease"
        lease.is_suspended = False
        self._suspended -= 1
        transitions.set_aside(lease.task)
        if lease.state == HELD:
            lease.state = RESUMING
        self._asked.pop(lease.request, None)
        lease.request = lease.due = self.due = 0

    def purge(self, task: Task) -> None:
        """Remove an ended task from its key's queue now, because it is about to be redriven."""
        queue = self._queues.get(lease_name(task))
        while queue is not None and task in queue:
            queue.remove(task)
            self._wanting[lease_name(task)] = None

    def leave(self, task: Task) -> bool:
        """Release the lease of a task that is not running, and clear its `is_aside` flag.

        Return whether that flag was set, which means that the task was waiting outside its pool's
        queue: for its exclusive key, at the gate or for quotes.
        """
        was_aside = task.is_aside
        if was_aside:
            transitions.take_from_aside(task)
            if task.envelope.exclusive is not None:
                self._wanting[lease_name(task)] = None
        lease = task.lease
        if lease is not None:
            self._drop(lease)
            if lease.token:
                self._release(lease.name, lease.token, lease.task, lease.written)
        return was_aside

    def take_back(self, task: Task) -> None:
        """Release the exclusive lease of a task that is taken out of its queue.

        A workflow that has recorded steps under the key keeps the lease, as a suspended one does.
        """
        if task.lease is not None and task.lease.state == HELD and relies_on_key(task):
            task.lease.is_suspended = True
            self._suspended += 1
            self._lanes.returned(task.lease.name)
        else:
            self.leave(task)

    def may_run(self, task: Task, now: Now) -> bool:
        """Return whether an exclusive task still has its key's lease, and so may take a slot.

        If the lease has expired, the task waits for a new one.
        """
        lease = task.lease
        if lease is not None and lease.state == HELD and now.monotonic_ns < lease.until:
            return True
        if lease is not None:
            self._drop(lease)
            self._release(lease.name, lease.token, lease.task, lease.written)
        self.enter(task, True)
        return False

    def begun(self, task: Task, attempt: Attempt) -> None:
        """Give a new attempt the fencing token of its task's lease."""
        if task.lease is not None:
            attempt.token = task.lease.token
            self._lanes.passed(task.lease.name)

    def ended(self, task: Task, attempt: Attempt) -> None:
        """Release the exclusive lease of an ended attempt, or let it expire if that may still run.

        `attempt.is_over` means that the attempt is certainly not running anywhere. A suspended
        workflow keeps the lease of a named key instead, unless a descendant needs that key.
        """
        lease = task.lease
        if lease is None:
            return
        is_kept = bool(task.envelope.exclusive) and not lease.is_wanted_below
        never_began = attempt.status == REFUSED and attempt.is_over and relies_on_key(task)
        if (attempt.status == AWAY or never_began) and is_kept and lease.state == HELD:
            lease.is_suspended = True
            self._suspended += 1
            self._lanes.returned(lease.name)
            return
        self._drop(lease)
        if attempt.is_over:
            self._release(lease.name, lease.token, lease.task, lease.written)
            return
        self._lapsing[(task.id, attempt.number)] = (lease.name, lease.token)
        if len(self._lapsing) > LAPSING_LIMIT:
            self._lapsing.popitem(last=False)
        if attempt.status in ("cancelled", "timeout"):
            self._stopping[task.id, attempt.number] = _Stopping(
                attempt.peer, lease.name, lease.token, task.partition
            )
            if len(self._stopping) > LAPSING_LIMIT:
                self._stopping.popitem(last=False)

    def still_held(self, peer: bytes, beat: Beat) -> None:
        """Renew the exclusive leases of attempts that were told to stop, but are still running.

        A worker's heartbeat shows that they run. Their keys must not pass to another task yet.
        """
        for key in (*beat.running, *beat.parked) if self._stopping else ():
            held = self._stopping.get((key.task, key.attempt))
            if held is not None and held.peer == peer:
                self._stopping.move_to_end((key.task, key.attempt))
                self._counter += 1
                held.request = held.request or self._counter
                self._outbox.emit(
                    LeaseAsked(held.request, RENEW, held.name, "", held.token, LEASE_TTL_MS)
                )

    def _extend_stopping(self, command: LeaseTold) -> None:
        for key, held in self._stopping.items():
            if held.request == command.request:
                held.request = 0
                if command.is_done:
                    extended = Extended((LeaseEnd(*key, command.ends_ms),))
                    self._outbox.send_for(held.partition, held.peer, extended)
                elif command.reason == "ended":
                    del self._stopping[key]
                return

    def heard_end(self, task: Task, number: int, seen: bytes = b"") -> None:
        """Handle a worker's report that an attempt has ended, and release an abandoned lease.

        `seen` is the version vector of the worker's blackboard, which the key's next attempt gets.
        """
        seen = seen if task.envelope.exclusive else b""  # Nobody else has a key without a name.
        if seen and task.lease and task.current and task.current.number == number:
            task.lease.written = seen
        self._stopping.pop((task.id, number), None)
        lapsing = self._lapsing.pop((task.id, number), None)
        if lapsing is not None:
            self._release(*lapsing, task, seen)

    def left(self, task: Task) -> None:
        """Forget a task that is no longer led here, and leave its result to the new leader."""
        for attempt in task.history:
            self._lapsing.pop((task.id, attempt.number), None)
        lease = task.lease
        if lease is None:
            return
        if lease.pending is not None:
            # Do not acknowledge the result, because the new leader needs it too.
            self._unsure.pop((lease.pending.link, lease.pending.batch), None)
            lease.pending = None
        self._drop(lease)
        if lease.token and task.current is None and not is_between_steps(task):
            self._release(lease.name, lease.token, lease.task, lease.written)

    def restored(self, task: Task, attempt: Attempt, now: int) -> bool:
        """Restore and renew the lease of an attempt from before a restart or a failover.

        Returns:
            False if another attempt here has had a later lease of the same key.
        """
        before = self._active.get(lease_name(task))
        if before is not None and before.token > attempt.token:
            return False
        if before is not None:
            self._drop(before)
            if before.state in (ASKING, RESUMING):
                self._queues.setdefault(before.name, deque()).appendleft(before.task)
        lease = Lease(lease_name(task), "", task)
        lease.state, lease.token, lease.due = HELD, attempt.token, now
        lease.until = now + LEASE_TTL_MS // 1000 * SECOND_NS
        task.lease = self._active[lease.name] = lease
        self._wanting[lease.name] = None
        self.due = min(self.due, now)
        return True

    # Results.

    def confirm(self, task: Task, pending: Pending, now: Now) -> None:
        """Renew the lease of a result's attempt. The result is valid only if that succeeds."""
        lease = task.lease
        assert lease is not None, "one-holder: an exclusive attempt without a lease"
        if lease.state == CONFIRMING:
            return
        batch = (pending.link, pending.batch)
        self._unsure[batch] = self._unsure.get(batch, 0) + 1
        lease.state, lease.pending = CONFIRMING, pending
        self._ask(lease, RENEW, now)

    def is_unsure(self, link: bytes, batch: int) -> bool:
        """Return whether a batch of results awaits a lease check, and so gets no ack yet."""
        return (link, batch) in self._unsure

    def _drop(self, lease: Lease) -> None:
        lease.task.lease = None
        del self._active[lease.name]
        self._lanes.returned(lease.name)
        self._suspended -= lease.is_suspended
        self._asked.pop(lease.request, None)
        if self._queues.get(lease.name):
            self._wanting[lease.name] = None
        else:
            self._queues.pop(lease.name, None)
            self._streaks.pop(lease.name, None)
        if lease.pending is not None:
            batch = (lease.pending.link, lease.pending.batch)
            left = self._unsure.pop(batch, 0) - 1
            if left > 0:
                self._unsure[batch] = left
            elif not left:
                self._outbox.send(batch[0], ResultsAck((batch[1],)))

    # Requests to the log.

    def _ask(self, lease: Lease, verb: str, now: Now) -> None:
        self._asked.pop(lease.request, None)
        self._counter += 1
        lease.request, lease.verb, lease.asked_at = self._counter, verb, now.monotonic_ns
        lease.ttl_ms = SUSPENDED_TTL_MS if lease.is_suspended else LEASE_TTL_MS
        self._asked[lease.request] = lease
        self._say(lease, now)

    def _say(self, lease: Lease, now: Now) -> None:
        lease.due = now.monotonic_ns + LEASE_AGAIN_NS
        self.due = min(self.due, lease.due)
        asked = LeaseAsked(
            lease.request,
            lease.verb,
            lease.name,
            lease.holder,
            lease.token,
            lease.ttl_ms,
            vector=lease.written,
        )
        if lease.verb == ACQUIRE and (releaser := self._releasers.pop(lease.name, None)):
            self._outbox.emit_about(releaser, replace(asked, follows_release=True))
        else:
            self._outbox.emit(asked)

    def _release(self, name: str, token: int, task: Task | None, seen: bytes = b"") -> None:
        self._counter += 1
        release = LeaseAsked(self._counter, RELEASE, name, "", token, 0, vector=seen)
        self._releases[self._counter] = (release, task, 0, RELEASE_TRIES)
        self.due = 0
        if len(self._releases) > RELEASES_LIMIT:
            self._forget_release(next(iter(self._releases)))

    def _forget_release(self, request: int) -> None:
        self._releasers.pop(self._releases.pop(request)[0].name, None)

    def work_lists(self) -> WorkLists:
        """Return the leases to give back or to ask for."""
        return self._releases, self._wanting, self._lanes.ready

    def finish_input(self, now: Now) -> None:
        """Request the keys that tasks are waiting for, and send the releases that are due."""
        if self._releases and self.due <= now.monotonic_ns:
            self._give_back(now)
        if not (self._wanting or self._lanes.ready):
            return
        for name in self._wanting:
            self._lanes.want(name, None if name in self._active else self._first(name))
        self._wanting.clear()
        spared = min(self._suspended, SUSPENDED_LIMIT)
        while name := self._lanes.take(LEASES_LIMIT + spared - len(self._active)):
            task = self._queues[name].popleft()
            task.lease = self._active[name] = Lease(name, "", task)
            must_yield = self._streaks.get(name, NEVER) + STREAK_NS <= now.monotonic_ns
            self._acquire(task.lease, now, must_yield)

    def _first(self, name: str) -> Task | None:
        """Return the next task that waits for a key, and forget those that have stopped waiting."""
        queue = self._queues.get(name)
        while queue and not (queue[0].state == ACCEPTED and queue[0].is_aside):
            queue.popleft()
        if not queue:
            self._queues.pop(name, None)
            self._streaks.pop(name, None)
        return queue[0] if queue else None

    def _acquire(self, lease: Lease, now: Now, must_yield: bool = False) -> None:
        self._counter += 1
        lease.state, lease.token = ASKING, 0
        lease.holder = f"{self._whose}.{self._counter}{TENANT_MARK}{self._tenant_of(lease)}"
        if must_yield:
            del self._streaks[lease.name]
            lease.due = now.monotonic_ns + HELD_FIRST_NS
            self.due = min(self.due, lease.due)
        else:
            self._ask(lease, ACQUIRE, now)

    def _tenant_of(self, lease: Lease) -> str:
        """Name the task of a lease, and the ancestor from which it borrows the key, if any."""
        sharing = [it.id for it in self._store.lineage(lease.task) if lease_name(it) == lease.name]
        return LENDER_MARK.join(sharing[:2])

    def _give_back(self, now: Now) -> None:
        for request, (release, task, due, tries) in tuple(self._releases.items()):
            if due > now.monotonic_ns:
                continue
            if not tries:
                self._forget_release(request)
                continue
            again = now.monotonic_ns + LEASE_AGAIN_NS
            self._releases[request] = (release, task, again, tries - 1)
            if task is None:
                self._outbox.emit(release)
            else:
                self._outbox.emit_about(task, release)
                self._releasers[release.name] = task
        self._time()

    # The log's answers.

    def told(self, command: LeaseTold, now: Now) -> Lease | None:
        """Handle the ordered log's answer to a request to acquire, renew or release a lease.

        Returns:
            The lease, if the caller has to act on its attempt: either the result is now confirmed
                (the state is `CONFIRMING` and the renewal was granted), or the lease is lost.
        """
        if command.request in self._releases:
            self._forget_release(command.request)
            return None
        lease = self._asked.pop(command.request, None)
        if lease is None:
            self._extend_stopping(command)
            self._came_late(command)
            return None
        lease.request = 0
        if command.is_done:
            lease.vector = command.vector
            if lease.written == command.vector or lease.verb == ACQUIRE:
                lease.written = b""
        if lease.verb == ACQUIRE:
            self._acquired(lease, command, now)
        elif command.is_done:
            lease.granted(command.token, command.ends_ms, now)
            lease.why = ""
            attempt = lease.task.current
            if lease.state == CONFIRMING:
                return lease
            if lease.state == RESUMING:
                self._admit(lease)
            elif attempt is not None:
                end = LeaseEnd(lease.task.id, attempt.number, lease.ends_ms)
                self._outbox.send_about(lease.task, attempt.peer, Extended((end,)))
        elif command.reason == "ended" and (lease.is_suspended or lease.state == RESUMING):
            self._acquire(lease, now)
        elif command.reason == "ended":
            lease.until, lease.due = 0, NEVER
            return lease
        else:
            lease.due = now.monotonic_ns + LEASE_AGAIN_NS
        self.due = min(self.due, lease.due)
        return None

    def _came_late(self, command: LeaseTold) -> None:
        """Release a lease that was granted twice, or that no task wants any more."""
        lease = self._active.get(command.name)
        is_ours = lease is not None and lease.token == command.token
        if command.verb == ACQUIRE and command.is_done and not is_ours:
            self._release(command.name, command.token, None)

    def _acquired(self, lease: Lease, command: LeaseTold, now: Now) -> None:
        if not command.is_done:
            is_held = command.reason == "held"
            if is_held:
                self._lanes.passed(lease.name)
                if 0 < command.ends_ms - lease.held_until_ms < HANDOVER_MS:
                    lease.pause = HELD_FIRST_NS  # It is changing hands, and will be free briefly.
                lease.held_until_ms = command.ends_ms
            lease.due = now.monotonic_ns + (lease.pause if is_held else LEASE_AGAIN_NS)
            lease.pause = min(2 * lease.pause, HELD_MOST_NS) if is_held else HELD_FIRST_NS
            lease.why = command.text
            return
        lease.granted(command.token, command.ends_ms, now)
        lease.why = ""
        if lease.until <= now.monotonic_ns:
            # By this peer's clock the lease has already expired, so it is safer to wait.
            lease.why = f"a lease of {lease.name!r} that has not ended by this peer's clock"
            self._release(lease.name, lease.token, lease.task, lease.written)
            lease.token, lease.due = 0, now.monotonic_ns + HELD_MOST_NS
            return
        self._streaks.setdefault(lease.name, now.monotonic_ns)
        self._note_overtaking(lease.task, command.since or command.token)
        self._admit(lease)

    def _note_overtaking(self, task: Task, since: int) -> None:
        """Note whether a workflow has lost its key to another task in the middle of its work."""
        if not relies_on_key(task):
            return
        last = next((each for each in reversed(task.history) if each.status != REFUSED), None)
        if last is None or last.status not in (AWAY, LOST, CRASHED) or last.token >= since:
            return
        if last.started_wall > task.redriven_wall:
            self.overtaken.append((task, self._has_lent(task, last)))

    def _has_lent(self, task: Task, last: Attempt) -> bool:
        """Return whether a descendant has needed a workflow's key since an attempt began."""
        name, below, seen = lease_name(task), [task.id], {task.id}
        while below:
            for child in map(self._store.tasks.get, self._store.children.get(below.pop(), ())):
                if child is not None and child.id not in seen:
                    is_recent = child.state in UNFINISHED or child.settled_wall >= last.started_wall
                    if is_recent and lease_name(child) == name:
                        return True
                    seen.add(child.id)
                    below.append(child.id)
        return False

    def _admit(self, lease: Lease) -> None:
        """Mark a lease as held, and queue its task unless that is suspended."""
        task = lease.task
        lease.state = HELD
        if lease.is_suspended:
            return
        if lease.ttl_ms > LEASE_TTL_MS:
            lease.state, lease.due = RESUMING, 0
            return
        transitions.take_from_aside(task)
        if task.failures:
            pool_of(task).retried[task] = None
        pool_of(task).queue.push(task)
        self._dirty[pool_of(task)] = self.admitted[pool_of(task)] = None

    # Timers.

    def tend_leases(self, now: Now) -> list[Lease]:
        """Repeat requests, renew leases, and return the expired leases of running attempts."""
        mono = now.monotonic_ns
        if self.due > mono:
            return []
        over: list[Lease] = []
        for lease in tuple(self._active.values()):
            is_out = lease.task.current is not None
            if lease.state == HELD and is_out and lease.until <= mono:
                over.append(lease)
            elif lease.due <= mono:
                if lease.request:
                    self._say(lease, now)
                else:
                    self._ask(lease, ACQUIRE if lease.state == ASKING else RENEW, now)
        self._give_back(now)
        return over

    def _time(self) -> None:
        least = min((due for *_, due, _ in self._releases.values()), default=NEVER)
        for lease in self._active.values():
            least = min(least, lease.due)
            if lease.state == HELD and lease.task.current is not None:
                least = min(least, lease.until)
        self.due = least

    def check(self) -> None:
        """Assert that at most one task has or requests each key's lease, and leases are bounded."""
        assert len(self._active) <= LEASES_LIMIT + RESERVE + SUSPENDED_LIMIT, "bounded-leases"
        assert max(len(self._lapsing), len(self._stopping)) <= LAPSING_LIMIT, "bounded-leases"
        for name, lease in self._active.items():
            assert lease.task.lease is lease, "one-holder: a task has another lease"
            assert lease.name == name == lease_name(lease.task), "one-holder: misfiled"
            is_out_of_queue = lease.task.is_aside or lease.is_suspended
            assert lease.state != ASKING or is_out_of_queue, "one-holder: in a queue"
            assert lease.state == ASKING or lease.token, "one-holder: no token"


def lease_name(task: Task) -> str:
    """Return the name of the lease that a task needs, or "" if the task is not exclusive."""
    key = task.envelope.exclusive
    return "" if key is None else LEASE_PREFIX + (key or task.id)


def relies_on_key(task: Task) -> bool:
    """Return whether a task is a workflow that has recorded steps under a named exclusive key."""
    return bool(task.envelope.is_workflow and task.envelope.exclusive and task.steps)


def is_between_steps(task: Task) -> bool:
    """Return whether a workflow's last attempt ended because it was suspended."""
    return bool(task.history) and task.history[-1].status == AWAY


def waits_for(task: Task) -> str:
    """Describe what an exclusive task is waiting for before it is queued, or return ""."""
    if not task.is_aside or task.envelope.exclusive is None:
        return ""
    name = lease_name(task)
    if task.lease is None:
        return (
            "its turn: another task at the same leader holds or has requested the lease "
            f"{name!r}, or earlier tasks of its submitter have the leases that it may hold"
        )
    return task.lease.why or f"the electors' answer to its request for the lease {name!r}"
