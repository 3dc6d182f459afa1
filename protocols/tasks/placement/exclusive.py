"""Exclusive tasks wait here for their key, and join their queue when the log has granted it.

An exclusive task has no attempt without a lease of the ordered log, and each attempt has a lease,
and so a fencing token, of its own. Of the tasks of a key one at a time has it; the others wait.
A lease is given back when the end of its attempt is known; otherwise it ends by itself.

A workflow that is suspended keeps its key and its token, as it would in memory. Its lease is then
renewed for longer and less often, and is renewed for the usual time before its handler runs again.
It lets go of the key only for a task below it, which it would otherwise wait for in vain.

Invariants:
    one-holder: of the tasks of a key, at most one has, or asks for, its lease.
    bounded-leases: leases asked for and held have a limit.
"""

from collections import OrderedDict, deque
from collections.abc import Mapping

from protocols.machine import SECOND_NS, Now
from protocols.tasks.commands import LeaseTold
from protocols.tasks.events import LeaseAsked
from protocols.tasks.messages import AWAY, Extended, LeaseEnd, ResultsAck
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import (
    LAPSING_LIMIT,
    LEASE_TTL_MS,
    LEASES_LIMIT,
    NEVER,
    SUSPENDED_LIMIT,
    SUSPENDED_TTL_MS,
)
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.state.task import (
    ACCEPTED,
    ACQUIRE,
    ASKING,
    CONFIRMING,
    HELD,
    HELD_FIRST_NS,
    HELD_MOST_NS,
    RELEASE,
    RENEW,
    RESUMING,
    Attempt,
    Lease,
    Pending,
    Task,
)

LEASE_AGAIN_NS = SECOND_NS
"""A question that nobody answered is asked again, and others are asked."""
LEASE_PREFIX = "tasks/"
RELEASES_LIMIT = 1024
RELEASE_TRIES = 5


class Exclusion:
    """The keys of one custodian's exclusive tasks.

    Attributes:
        due: when `wake` is wanted.
    """

    def __init__(
        self,
        me: bytes,
        boot: int,
        drawn: int,
        dirty: dict[Pool, None],
        outbox: TaskOutbox,
        tasks: Mapping[str, Task],
    ) -> None:
        """Takes who asks; `boot` and `drawn` keep holders apart over restarts and old disks."""
        self._dirty = dirty
        self._outbox = outbox
        self._tasks = tasks
        self._whose = f"{me.hex()}/{boot}.{drawn:x}"
        self._counter = 0
        self._queues: dict[str, deque[Task]] = {}
        self._wanting: dict[str, None] = {}
        """Keys that tasks wait for while no task here has them."""
        self._active: dict[str, Lease] = {}
        self._suspended = 0
        """How many of those are held for suspended workflows."""
        self._asked: dict[int, Lease] = {}
        self._releases: OrderedDict[int, tuple[str, int, int, int]] = OrderedDict()
        """Leases to be given back, until that is answered: name, token, when again, tries left."""
        self._lapsing: OrderedDict[tuple[str, int], tuple[str, int]] = OrderedDict()
        self._unsure: dict[tuple[bytes, int], int] = {}
        """Batches of results, and how many in each are not confirmed yet."""
        self.due = NEVER

    # Tasks come and go.

    def enter(self, task: Task, is_first: bool = False) -> None:
        """A task is to be run: it joins its queue, or waits here for its key."""
        name = lease_name(task)
        if task.lease is not None:
            self._resume(task.lease)
        elif name:
            self._lend(name, task)
            task.is_aside = True
            task.pool.aside += 1
            queue = self._queues.setdefault(name, deque())
            (queue.appendleft if is_first else queue.append)(task)
            self._wanting[name] = None
        elif is_first:
            task.pool.queue.push_front(task)
        else:
            task.pool.queue.push(task)

    def _lend(self, name: str, task: Task) -> None:
        """A workflow lets go of its key, while it is suspended, for a task below that needs it."""
        lease = self._active.get(name)
        above = None if lease is None else self._tasks.get(task.envelope.parent)
        while lease is not None and above is not None and above is not lease.task:
            higher = self._tasks.get(above.envelope.parent)
            above = higher if higher and higher.envelope.depth < above.envelope.depth else None
        if lease is None or above is None:
            return
        lease.is_wanted_below = True
        if lease.is_suspended:
            self._drop(lease)
            if lease.token:
                self._release(name, lease.token)

    def _resume(self, lease: Lease) -> None:
        """A suspended workflow is to run: it waits until the log confirms its lease."""
        assert lease.is_suspended, "one-holder: it has a lease"
        lease.is_suspended = False
        self._suspended -= 1
        lease.task.is_aside = True
        lease.task.pool.aside += 1
        if lease.state == HELD:
            lease.state = RESUMING
        self._asked.pop(lease.request, None)
        lease.request = lease.due = self.due = 0

    def purge(self, task: Task) -> None:
        """Take a task that has ended out of its key's queue now, because it is about to go on."""
        queue = self._queues.get(lease_name(task))
        while queue is not None and task in queue:
            queue.remove(task)

    def leave(self, task: Task) -> bool:
        """A task without an attempt out is settled; answers whether it was waiting here."""
        was_aside = task.is_aside
        if was_aside:
            task.is_aside = False
            task.pool.aside -= 1
        lease = task.lease
        if lease is not None:
            self._drop(lease)
            if lease.token:
                self._release(lease.name, lease.token)
        return was_aside

    def may_run(self, task: Task, now: Now) -> bool:
        """Whether an exclusive task may go to a slot now; one whose lease ran out waits anew."""
        lease = task.lease
        if lease is not None and lease.state == HELD and now.monotonic_ns < lease.until:
            return True
        if lease is not None:
            self._drop(lease)
            self._release(lease.name, lease.token)
        self.enter(task, True)
        return False

    def begun(self, task: Task, attempt: Attempt) -> None:
        """An attempt goes out under the task's lease."""
        if task.lease is not None:
            attempt.token = task.lease.token

    def ended(self, task: Task, attempt: Attempt) -> None:
        """An attempt is out no more; `attempt.is_over` where it runs nowhere for certain."""
        lease = task.lease
        if lease is None:
            return
        is_kept = bool(task.envelope.exclusive) and not lease.is_wanted_below
        if attempt.status == AWAY and is_kept and lease.state == HELD:
            lease.is_suspended = True
            self._suspended += 1
            return
        self._drop(lease)
        if attempt.is_over:
            self._release(lease.name, lease.token)
            return
        self._lapsing[(task.id, attempt.number)] = (lease.name, lease.token)
        if len(self._lapsing) > LAPSING_LIMIT:
            self._lapsing.popitem(last=False)

    def heard_end(self, task: str, number: int) -> None:
        """An attempt that was given up has ended after all: its key is free."""
        lapsing = self._lapsing.pop((task, number), None)
        if lapsing is not None:
            self._release(*lapsing)

    def left(self, task: Task) -> None:
        """Another peer keeps a task now: whether its lease goes on, and its result counts."""
        for attempt in task.history:
            self._lapsing.pop((task.id, attempt.number), None)
        lease = task.lease
        if lease is None:
            return
        if lease.pending is not None:
            # Never acknowledged here: that one has to have it, too.
            self._unsure.pop((lease.pending.link, lease.pending.batch), None)
            lease.pending = None
        self._drop(lease)
        if lease.token and task.current is None and not is_between_steps(task):
            self._release(lease.name, lease.token)

    def restored(self, task: Task, attempt: Attempt, now: int) -> bool:
        """An attempt of an earlier life may still run: its lease is asked for more time.

        False where another attempt here has had a later lease of the same key.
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
        self.due = min(self.due, now)
        return True

    # Results.

    def confirm(self, task: Task, pending: Pending, now: Now) -> None:
        """A result came: it counts if the log says that the lease is still held."""
        lease = task.lease
        assert lease is not None, "one-holder: an exclusive attempt without a lease"
        if lease.state == CONFIRMING:
            return
        batch = (pending.link, pending.batch)
        self._unsure[batch] = self._unsure.get(batch, 0) + 1
        lease.state, lease.pending = CONFIRMING, pending
        self._ask(lease, RENEW, now)

    def is_unsure(self, link: bytes, batch: int) -> bool:
        """Whether a batch of results must not be acknowledged yet."""
        return (link, batch) in self._unsure

    def _drop(self, lease: Lease) -> None:
        lease.task.lease = None
        del self._active[lease.name]
        self._suspended -= lease.is_suspended
        self._asked.pop(lease.request, None)
        if self._queues.get(lease.name):
            self._wanting[lease.name] = None
        else:
            self._queues.pop(lease.name, None)
        if lease.pending is not None:
            batch = (lease.pending.link, lease.pending.batch)
            left = self._unsure.pop(batch, 0) - 1
            if left > 0:
                self._unsure[batch] = left
            elif not left:
                self._outbox.send(batch[0], ResultsAck((batch[1],)))

    # Asking the log.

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
        self._outbox.emit(
            LeaseAsked(
                lease.request, lease.verb, lease.name, lease.holder, lease.token, lease.ttl_ms
            )
        )

    def _release(self, name: str, token: int) -> None:
        self._counter += 1
        self._releases[self._counter] = (name, token, 0, RELEASE_TRIES)
        self.due = 0
        if len(self._releases) > RELEASES_LIMIT:
            self._releases.popitem(last=False)

    def end_step(self, now: Now) -> None:
        """Asks for keys that tasks wait for, and gives back what is to be given back."""
        if self._releases and self.due <= now.monotonic_ns:
            self._give_back(now)
        if not self._wanting:
            return
        for name in tuple(self._wanting):
            if len(self._active) - min(self._suspended, SUSPENDED_LIMIT) >= LEASES_LIMIT:
                return
            del self._wanting[name]
            if name not in self._active:
                self._next(name, now)

    def _next(self, name: str, now: Now) -> None:
        queue = self._queues.get(name)
        while queue:
            task = queue.popleft()
            if task.state == ACCEPTED and task.is_aside:
                task.lease = self._active[name] = Lease(name, "", task)
                self._acquire(task.lease, now)
                return
        self._queues.pop(name, None)

    def _acquire(self, lease: Lease, now: Now) -> None:
        self._counter += 1
        lease.state, lease.holder, lease.token = ASKING, f"{self._whose}.{self._counter}", 0
        self._ask(lease, ACQUIRE, now)

    def _give_back(self, now: Now) -> None:
        for request, (name, token, due, tries) in tuple(self._releases.items()):
            if due > now.monotonic_ns:
                continue
            if not tries:
                del self._releases[request]
                continue
            again = now.monotonic_ns + LEASE_AGAIN_NS
            self._releases[request] = (name, token, again, tries - 1)
            self._outbox.emit(LeaseAsked(request, RELEASE, name, "", token, 0))
        self._time()

    # The log's answers.

    def told(self, command: LeaseTold, now: Now) -> Lease | None:
        """The log's answer; returns a lease whose attempt is to be looked at.

        That is one whose result counts now (`CONFIRMING`, and granted), or that is lost.
        """
        if self._releases.pop(command.request, None) is not None:
            return None
        lease = self._asked.pop(command.request, None)
        if lease is None:
            self._came_late(command)
            return None
        lease.request = 0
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
                self._outbox.send(attempt.peer, Extended((end,)))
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
        """A lease was granted that nobody wants any more, or that was granted twice."""
        lease = self._active.get(command.name)
        is_ours = lease is not None and lease.token == command.token
        if command.verb == ACQUIRE and command.is_done and not is_ours:
            self._release(command.name, command.token)

    def _acquired(self, lease: Lease, command: LeaseTold, now: Now) -> None:
        if not command.is_done:
            is_held = command.reason == "held"
            lease.due = now.monotonic_ns + (lease.pause if is_held else LEASE_AGAIN_NS)
            lease.pause = min(2 * lease.pause, HELD_MOST_NS) if is_held else HELD_FIRST_NS
            lease.why = command.text
            return
        lease.granted(command.token, command.ends_ms, now)
        lease.why = ""
        if lease.until <= now.monotonic_ns:
            # By this clock it has ended already: better wait than run on it.
            lease.why = f"a lease of {lease.name!r} that has not ended by this peer's clock"
            self._release(lease.name, lease.token)
            lease.token, lease.due = 0, now.monotonic_ns + HELD_MOST_NS
            return
        self._admit(lease)

    def _admit(self, lease: Lease) -> None:
        """The lease is held: its task joins its queue, unless it is suspended."""
        task = lease.task
        lease.state = HELD
        if lease.is_suspended:
            return
        if lease.ttl_ms > LEASE_TTL_MS:
            lease.state, lease.due = RESUMING, 0
            return
        task.is_aside = False
        task.pool.aside -= 1
        task.pool.queue.push(task)
        self._dirty[task.pool] = None

    # Time.

    def wake(self, now: Now) -> list[Lease]:
        """Asks again, and for more time; returns leases of attempts that ran out."""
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
        least = min((due for _, _, due, _ in self._releases.values()), default=NEVER)
        for lease in self._active.values():
            least = min(least, lease.due)
            if lease.state == HELD and lease.task.current is not None:
                least = min(least, lease.until)
        self.due = least

    def check(self) -> None:
        """Asserts what is said on top."""
        assert len(self._active) <= LEASES_LIMIT + SUSPENDED_LIMIT, "bounded-leases"
        assert len(self._lapsing) <= LAPSING_LIMIT, "bounded-leases"
        for name, lease in self._active.items():
            assert lease.task.lease is lease, "one-holder: a task has another lease"
            assert lease.name == name == lease_name(lease.task), "one-holder: misfiled"
            is_out_of_queue = lease.task.is_aside or lease.is_suspended
            assert lease.state != ASKING or is_out_of_queue, "one-holder: in a queue"
            assert lease.state == ASKING or lease.token, "one-holder: no token"


def lease_name(task: Task) -> str:
    """The lease that an attempt at a task needs; "" for a task that is not exclusive."""
    key = task.envelope.exclusive
    return "" if key is None else LEASE_PREFIX + (key or task.id)


def is_between_steps(task: Task) -> bool:
    """Whether a workflow's last attempt ended by its suspension."""
    return bool(task.history) and task.history[-1].status == AWAY


def waits_for(task: Task) -> str:
    """What an exclusive task waits for before it joins its queue; "" where it does not."""
    if not task.is_aside or task.envelope.exclusive is None:
        return ""
    name = lease_name(task)
    if task.lease is None:
        return (
            f"its turn: another task of this custodian has the lease {name!r}, or asks for it, or "
            "this custodian holds as many leases as it may"
        )
    return task.lease.why or f"the electors' answer, whether it may have the lease {name!r}"
