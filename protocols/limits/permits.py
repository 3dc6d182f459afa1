r"""Concurrency limits across the mesh. See docs/design/tasks.md#the-gate.

A task's permit is stored in its own partition, in its account and as the row `P/SCOPE\0ID`. So it
fails over with the task, and needs no renewal while the task is suspended or paged out. The limit's
register (`permit_ledger.py`) counts the permits of each partition. A leader raises its count before
it grants a permit, and lowers it after a release is committed. It always writes the count that its
rows show, never a difference, so any later swap repairs what a failover has left behind.

`PermitsWanted` has another leader make such a swap. It is sent to a partition for which a permit is
free, and now and then to those that hold the permits for which tasks wait here.

A task lends its permit to one descendant at a time, because recursion would deadlock otherwise.

A task that has not begun, and waits for a host, a bid or its exclusive key, does so without a
permit. `Gate.may_run` sends it back for one when it could start.

A limit's *scope* is its skill and the value of its `per` input. Each count carries a term, so an
earlier leader cannot change it. Each leader also enters its next 16 waiters into the register, so
that all serve them in the same order.

Invariants:
    permits-are-counted: the register counts every permit that a partition has or may recover.
    permits-have-rows: a task that holds a permit of its own has a row for it.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator
from hashlib import blake2b
from itertools import islice

from msgspec.structs import replace

from mesh.definitions.limits import CONCURRENCY_LIMIT, PERMITS_PREFIX
from protocols.limits.key_lines import KeyLines
from protocols.limits.messages import PermitsWanted
from protocols.limits.permit_ledger import (
    SERVED_LIMIT,
    SHARE_BYTES,
    SHOWN_LIMIT,
    Candidate,
    Entry,
    Ledger,
    Waiter,
    in_order,
    ledger_of,
)
from protocols.limits.registers import Register, Registers
from protocols.limits.scopes import scope_in_words, scope_of, terms_now
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import Permit
from protocols.tasks.context import LeaderContext
from protocols.tasks.parts import Part
from protocols.tasks.placement.backlog import ASIDE
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.rows.tables import PERMITS, end_of
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import ACCEPTED, LEFT, RUNNING, UNFINISHED, Task

PORTION = 128
"""The most permits that one swap grants, and that one audit checks in a partition."""
CALL_AGAIN_NS = 500 * MILLISECOND_NS
CALL_PATIENCE_MS = 2_000
"""A free permit is kept for the waiter of another leader for this long."""
POLL_FIRST_NS, POLL_MOST_NS = 2 * SECOND_NS, 8 * SECOND_NS
"""The first and the longest pause before a full limit is looked at again. The pause doubles."""
POLL_EACH_NS = 20 * MILLISECOND_NS
"""With many full limits, the pause is this long for each of them, which bounds the traffic."""


class _Waiters:
    """The tasks that wait for one limit at this leader, by priority and share."""

    def __init__(self) -> None:
        self.by_arrival: dict[int, Task] = {}
        self.below: dict[str, dict[Task, None]] = {}
        """Those that could borrow a permit, by the ancestor that would lend it."""
        self._places: dict[Task, tuple[Candidate, str]] = {}
        self._levels: dict[int, dict[bytes, list[Candidate]]] = {}
        self._arrivals = 0

    def add(self, task: Task, lender: str) -> bool:
        """Add a task or update its place. Return whether the other leaders should learn of it."""
        envelope = task.envelope
        share = blake2b(envelope.submitter.encode(), digest_size=SHARE_BYTES).digest()
        order = (-envelope.depth, -task.weight_us, task.accepted_wall)
        waiter = Waiter(-envelope.priority, share, *order)
        if (before := self._places.get(task)) is not None:
            if (before[0].waiter, before[1]) == (waiter, lender):
                return False
            self.remove(task)
        self._arrivals += 1
        candidate = Candidate(waiter, task.partition, self._arrivals)
        self.by_arrival[self._arrivals], self._places[task] = task, (candidate, lender)
        if lender:
            self.below.setdefault(lender, {})[task] = None
        line = self._levels.setdefault(waiter.priority, {}).setdefault(share, [])
        insort(line, candidate)
        return candidate in line[:SHOWN_LIMIT]

    def remove(self, task: Task) -> None:
        """Remove a task. Its share goes behind the others."""
        candidate, lender = self._places.pop(task)
        del self.by_arrival[candidate.arrival]
        priority, share = candidate.waiter[:2]
        line = self._levels[priority].pop(share)
        del line[bisect_left(line, candidate)]
        if line:
            self._levels[priority][share] = line
        elif not self._levels[priority]:
            del self._levels[priority]
        if lender:
            del self.below[lender][task]
            if not self.below[lender]:
                del self.below[lender]

    def heads(self, most: int) -> Iterator[Candidate]:
        """Yield the first tasks of the next shares at each priority."""
        for level in self._levels.values():
            for line in islice(level.values(), SERVED_LIMIT):
                yield from line[:most]


class _Semaphore(Register):
    """The register of one limit, with the tasks that hold it or wait for it at this leader."""

    def __init__(self, scope: str, permits: "Permits", leaders: Leaders) -> None:
        super().__init__(PERMITS_PREFIX + scope, is_named=False)
        self.scope = scope
        self.waiters = _Waiters()
        self.holders: dict[tuple[int, int], dict[str, None]] = {}
        """The rows that have been read, by partition and term."""
        self.obstacle = ""
        """What delays its pending swap."""
        self._permits = permits
        self._leaders = leaders
        self._chosen: list[int] = []
        self._called: dict[int, None] = {}
        """The arrivals and the other partitions that the last proposal has free permits for."""
        self._has_more = False
        self._poll_at, self._pause_ns = 0, POLL_FIRST_NS

    def propose(self, time_ms: int) -> bytes | None:
        ledger = ledger_of(self.value)
        for task in islice(self.waiters.by_arrival.values(), 1):
            ledger.limit = self._permits.limit_of(task)
        most = min(ledger.limit, PORTION) + SHOWN_LIMIT
        heads = list(self.waiters.heads(most))
        own = self._write_counts(ledger, {each.partition for each in heads})
        heads = [each for each in heads if each.partition in own]
        others: list[Candidate] = []
        for number, entry in ledger.entries.items():
            if 0 < entry.called_ms < time_ms - CALL_PATIENCE_MS:
                entry.waiters, entry.called_ms = [], 0
            others += [Candidate(waiter, number) for waiter in entry.waiters]
        self._chosen, self._called, self._has_more = [], {}, ledger.free > PORTION
        for each, is_passing in in_order(ledger, heads + others, min(ledger.free, PORTION)):
            entry = ledger.entries[each.partition]
            if each.arrival:
                entry.held += 1
                ledger.serve(each.waiter, is_passing)
                self._chosen.append(each.arrival)
            else:
                entry.called_ms = entry.called_ms or time_ms
                self._called[each.partition] = None
        chosen = set(self._chosen)
        for each, _ in in_order(ledger, [e for e in heads if e.arrival not in chosen], SHOWN_LIMIT):
            ledger.entries[each.partition].waiters.append(each.waiter)
        return ledger.encoded()

    def _write_counts(self, ledger: Ledger, waiting: set[int]) -> set[int]:
        """Replace the entries of this leader's partitions, but none of a later leader."""
        own: set[int] = set()
        for number in sorted(waiting.union(ledger.entries)):
            term, entry = self._leaders.terms.get(number), ledger.entries.get(number)
            if term is not None and (entry is None or entry.term <= term):
                ledger.entries[number] = Entry(term, self._permits.count(self, number), [])
                own.add(number)
        return own

    def agreed(self, now: int) -> None:
        permits, waiting, ledger = self._permits, self.waiters.by_arrival, ledger_of(self.value)
        self.stalled("")
        for task in map(waiting.get, self._chosen):
            if task is None or not permits.grant(self, task):
                self.due = 0  # It has ended meanwhile.
        if self._chosen or not (waiting and self._poll_at):
            self._pause_ns = POLL_FIRST_NS
            self._poll_at = now + permits.stretched(self._pause_ns)
        if self._called:
            self.due = min(self.due, now + CALL_AGAIN_NS)
        elif waiting and self._poll_at <= now:
            self._pause_ns = min(2 * self._pause_ns, POLL_MOST_NS)
            self._poll_at = now + permits.stretched(self._pause_ns)
            self._called = {number: None for number, e in ledger.entries.items() if e.held}
        permits.call(self, list(self._called), now)
        if waiting:
            if self._chosen and (self._has_more or (ledger.free and not self._called)):
                self.due = 0
            self.due = min(self.due, max(self._poll_at, now + CALL_AGAIN_NS))
            permits.explain(self)

    def doubted(self) -> None:
        """Ignore a swap's unknown outcome: the next proposal has the right counts anyway."""

    def stalled(self, why: str) -> None:
        if why != self.obstacle:
            self.obstacle = why
            self._permits.explain(self, PORTION)


class Permits(Part):
    """Enforces concurrency limits for one leader's tasks, by granting and releasing permits.

    Attributes:
        releases: By partition, the tickets and scopes of the releases that await their commits.
    """

    def __init__(
        self, context: LeaderContext, local: LocalStore, gate: Gate, registers: Registers
    ) -> None:
        self._me = context.me
        self._leaders = context.leaders
        self._catalogue = context.catalogue
        self._store = context.store
        self._local = local
        self._partitions = context.partitions
        self._gate = gate
        self._registers = registers
        self._outbox = context.outbox
        self._waiting: dict[Task, _Semaphore] = {}
        self._wanted: dict[_Semaphore, None] = {}
        """The limits that have waiters."""
        self._key_lines = KeyLines(context.store, gate)
        self._stuck: dict[Task, int] = {}
        """How many audits have found a task unable to use its permit."""
        self.releases: dict[int, deque[tuple[int, str]]] = {}
        self._uncommitted: dict[tuple[int, str], int] = {}

    # Tasks.

    def admits(self, task: Task) -> bool:
        """Return whether a task may start under its concurrency limit, which takes a permit.

        It may borrow an ancestor's. Without a permit, or while its last attempt is still stopping,
        the task waits and is checked again later.
        """
        if task.account.permit is not None:
            if self._gate.lingering.runs(task):
                task.waits_for = "its last attempt to stop, because of its concurrency limit"
                return False
            return True
        if not self._local.replicate(task):
            task.waits_for = "a leader of its partition, because of its concurrency limit"
            return False
        semaphore = self._semaphore(scope_of(task))
        lender = self._lender(task, semaphore.scope)
        if lender is None and not self._key_lines.admits(task, semaphore.scope):
            self._stop_waiting(task)
            return False
        if lender is not None and self._borrows(task, lender):
            self._stop_waiting(task)
            return True
        is_waiting, backlog = self._waiting.get(task) is semaphore, self._gate.backlog
        if not is_waiting:
            self._stop_waiting(task)
        lender_id = "" if lender is None else lender.id
        cause = semaphore.key + lender_id
        task.waits_for = self._reason(task, semaphore)
        # The first task of a value keeps its place while it asks, so that a backlog of many
        # different values is not drawn into memory.
        is_blocked = semaphore.obstacle or semaphore in self._wanted
        if (is_blocked or backlog.has_diverted(task, cause)) and backlog.divert(
            task, cause, keep=is_waiting
        ):
            self._stuck.pop(task, None)  # It may be paged out now.
            return False
        self._waiting[task], self._wanted[semaphore] = semaphore, None
        if semaphore.waiters.add(task, lender_id):
            self._registers.want(semaphore)
        return False

    def look(self, task: Task) -> None:
        """Release a task's permit under a concurrency limit, if it has ended or is in a backoff.

        A workflow that has begun keeps its permit until it ends. No task gives up its permit while
        a stopped attempt may still be running.
        """
        if task.state != ACCEPTED:
            self.withdraw(task)

    def withdraw(self, task: Task) -> None:
        """Stop a task from waiting for a permit, and release its permit unless that is in use."""
        self._stop_waiting(task)
        self._stuck.pop(task, None)
        self._release_unused(task)
        if task.account.permit is None or task.state not in UNFINISHED:
            self._key_lines.leave(task)

    def lacks_host(self, task: Task) -> bool:
        """Return whether no healthy host could run a task now."""
        envelope = task.envelope
        able = self._catalogue.able(envelope.skill, envelope.version, envelope.requires)
        return envelope.to not in able if envelope.to else not able

    def _release_unused(self, task: Task) -> None:
        permit = task.account.permit
        if permit is None or task.state in (RUNNING, LEFT) or self._gate.lingering.runs(task):
            return
        has_begun = task.envelope.is_workflow and task.attempts > permit.attempts
        if self._store.tasks.get(task.id) is task and not (has_begun and task.state in UNFINISHED):
            self._release(task, permit)

    def _stop_waiting(self, task: Task) -> None:
        if (semaphore := self._waiting.pop(task, None)) is not None:
            semaphore.waiters.remove(task)
            if not semaphore.waiters.by_arrival:
                del self._wanted[semaphore]
                if task.account.permit is None or task.account.permit.lender:
                    self._registers.want(semaphore)  # The ledger may still show it.

    def _release(self, task: Task, permit: Permit) -> None:
        """Pass a permit on to its borrower, or back to its lender, or else free it."""
        semaphore, heir = self._semaphore(permit.scope), self._borrower(task)
        self._gate.note(task, permit=None)
        self._gate.recheck(semaphore.waiters.below.get(task.id, ()))
        if heir is not None:
            self._amend(heir, lender=permit.lender)
        if permit.lender:
            if (lender := self._store.tasks.get(permit.lender)) is not None:
                self._amend(lender, borrower="" if heir is None else heir.id)
            self._offer_loan(semaphore, permit.lender)
        elif heir is not None:
            self._set_row(semaphore, task.partition, task.id, is_held=False)
            self._set_row(semaphore, task.partition, heir.id, is_held=True)
        else:
            self._free(semaphore, task.partition, task.id)

    def _reason(self, task: Task, semaphore: _Semaphore) -> str:
        text = f"the concurrency limit {scope_in_words(task)} ({self.limit_of(task)} at a time)"
        return f"{text}, and for {semaphore.obstacle}" if semaphore.obstacle else text

    # Loans.

    def _lender(self, task: Task, scope: str) -> Task | None:
        """Return a task's nearest ancestor that has or will need a permit of the same limit."""
        for above in islice(self._store.lineage(task), 1, None):
            if above.envelope.skill == task.envelope.skill and above.partition == task.partition:
                permit, is_open = above.account.permit, above.state in UNFINISHED
                if scope == (permit.scope if permit else is_open and scope_of(above)):
                    return above
        return None

    def _borrower(self, task: Task) -> Task | None:
        permit = task.account.permit
        below = None if permit is None else self._store.tasks.get(permit.borrower)
        borrowed = None if below is None else below.account.permit
        return below if borrowed is not None and borrowed.lender == task.id else None

    def _borrows(self, task: Task, lender: Task) -> bool:
        permit = lender.account.permit
        if permit is None or self._borrower(lender) is not None:
            return False
        self._amend(lender, borrower=task.id)
        self._gate.note(task, permit=Permit(permit.scope, task.attempts, lender.id))
        self._offer_loan(self._semaphore(permit.scope), task.id)
        return True

    def _amend(self, task: Task, **changes: str) -> None:
        if task.account.permit is not None:
            self._gate.note(task, permit=replace(task.account.permit, **changes))

    def _offer_loan(self, semaphore: _Semaphore, lender: str) -> None:
        self._gate.recheck(islice(semaphore.waiters.below.get(lender, ()), 1))

    # What a register needs.

    def limit_of(self, task: Task) -> int:
        """Return how many tasks may run at once under this task's current concurrency limit."""
        return terms_now(task, self._catalogue).concurrency or CONCURRENCY_LIMIT

    def count(self, semaphore: _Semaphore, partition: int) -> int:
        """Return how many permits a partition holds, or would hold again after a failover."""
        uncommitted = self._uncommitted.get((partition, semaphore.scope), 0)
        return len(self._holders(semaphore, partition)) + uncommitted

    def grant(self, semaphore: _Semaphore, task: Task) -> bool:
        """Give a waiting task a permit that the register already counts.

        Returns:
            False if the task no longer waits, in which case it gets no permit.
        """
        if is_wanted := task.state == ACCEPTED:
            self._set_row(semaphore, task.partition, task.id, is_held=True)
            self._gate.note(task, permit=Permit(semaphore.scope, task.attempts))
            self._gate.touch(task)
            self._offer_loan(semaphore, task.id)
        self._stop_waiting(task)
        return is_wanted

    def explain(self, semaphore: _Semaphore, most: int = 1) -> None:
        """Recheck the first `most` tasks that wait for a concurrency limit.

        They then update their `waits_for` text, and move aside in the backlog so that tasks which
        do not wait for this limit can pass them.
        """
        self._gate.recheck(islice(semaphore.waiters.by_arrival.values(), most))

    def stretched(self, pause_ns: int) -> int:
        """Return how often to poll a concurrency limit that has no free permit.

        That is `pause_ns`, or a longer interval if tasks wait for many such limits.
        """
        return max(pause_ns, POLL_EACH_NS * len(self._wanted))

    def call(self, semaphore: _Semaphore, partitions: list[int], now: int) -> None:
        """Ask the leaders of these partitions to update their counts in a limit's register."""
        for peer in dict.fromkeys([self._leaders.of(each, now) for each in partitions]):
            if peer == self._me:
                self._audit(semaphore)
            elif peer:
                self._outbox.send(peer, PermitsWanted(semaphore.scope), prompt=True)

    def called(self, message: PermitsWanted) -> None:
        """Handle another leader's request to update this leader's counts for a limit."""
        semaphore = self._semaphore(message.scope)
        self._registers.want(semaphore)
        self._audit(semaphore)

    def _audit(self, semaphore: _Semaphore) -> None:
        """Free the permits of tasks that cannot use them, or that were erased or replaced."""
        for number, led in self._partitions.by_number.items():
            holders = self._holders(semaphore, number)
            for holder in list(islice(holders, PORTION)):
                holders[holder] = holders.pop(holder)
                task = self._store.tasks.get(holder)
                if task is None or task.partition != number:
                    is_held = led.index.paged_out(holder) is not None
                else:
                    permit = task.account.permit
                    is_held = permit is not None and permit.scope == semaphore.scope
                    if permit is not None and not permit.lender:
                        self._reclaim(task)
                if not is_held:
                    self._free(semaphore, number, holder)
        for lender in islice(semaphore.waiters.below, PORTION):
            self._offer_loan(semaphore, lender)

    def _reclaim(self, task: Task) -> None:
        """Take a permit from its holder or last borrower, if that needs more than a slot."""
        while (borrower := self._borrower(task)) is not None:
            task = borrower
        if task.state == ACCEPTED and task not in self._gate.held and self._is_stuck(task):
            audits = self._stuck[task] = self._stuck.get(task, 0) + 1
            # It keeps each permit twice as long as the last, so it gets a busy key in the end.
            if audits.bit_count() == 1:
                self._release_unused(task)
                self._gate.touch(task)

    def _is_stuck(self, task: Task) -> bool:
        lease, ranking = task.lease, pool_of(task).ranking
        if task.envelope.exclusive is not None and (lease is None or lease.why):
            return True
        if task in self._gate.followed:
            return task.window is not None and task.window.lane == ASIDE  # Nobody has bid.
        is_priced_out = task.bid_limits is not None and ranking is not None and not ranking.admitted
        return is_priced_out or self.lacks_host(task)

    def _semaphore(self, scope: str) -> _Semaphore:
        found = self._registers.find(PERMITS_PREFIX + scope, _Semaphore)
        return found or _Semaphore(scope, self, self._leaders)

    # Rows.

    def _holders(self, semaphore: _Semaphore, partition: int) -> dict[str, None]:
        leadership = (partition, self._leaders.terms[partition])
        if leadership not in semaphore.holders:
            semaphore.holders = {k: v for k, v in semaphore.holders.items() if k[0] != partition}
            holders = semaphore.holders[leadership] = {}
            rows = self._partitions.by_number[partition].rows
            start = prefix = _row_key(semaphore.scope, "")
            while page := rows.scan(start, end_of(prefix), CONCURRENCY_LIMIT):
                holders |= {key[len(prefix) :].decode(errors="replace"): None for key, _ in page}
                start = page[-1][0] + b"\0"
        return semaphore.holders[leadership]

    def _set_row(self, semaphore: _Semaphore, partition: int, task: str, is_held: bool) -> None:
        changes = self._partitions.change(partition).rows.changes
        changes[_row_key(semaphore.scope, task)] = b"" if is_held else None
        holders = semaphore.holders.get((partition, self._leaders.terms[partition]), {})
        if is_held:
            holders[task] = None
        else:
            holders.pop(task, None)

    def _free(self, semaphore: _Semaphore, partition: int, task: str) -> None:
        self._set_row(semaphore, partition, task, is_held=False)
        scope, ticket = semaphore.scope, self._outbox.ticket(partition)
        self.releases.setdefault(partition, deque()).append((ticket, scope))
        self._uncommitted[partition, scope] = self._uncommitted.get((partition, scope), 0) + 1

    @property
    def has_released(self) -> bool:
        """Whether the release of a permit is committed, and waits for `follow` to report it."""
        return not all(self._outbox.is_held(each[0][0]) for each in self.releases.values())

    def follow(self) -> None:
        """Schedule an update of each limit for which the release of a permit is now committed."""
        for partition, releases in tuple(self.releases.items()):
            while releases and not self._outbox.is_held(releases[0][0]):
                scope = releases.popleft()[1]
                if left := self._uncommitted.pop((partition, scope)) - 1:
                    self._uncommitted[partition, scope] = left
                self._registers.want(self._semaphore(scope))
            if not releases:
                del self.releases[partition]

    def leadership_ended(self, partition: int) -> None:
        """Forget a partition's uncommitted permit releases. The next leader's rows decide them."""
        for _, scope in self.releases.pop(partition, ()):
            self._uncommitted.pop((partition, scope), None)

    def check(self) -> None:
        """Assert that each granted permit is stored, and no awaited limit has been forgotten."""
        for task in self._store.tasks.values():
            if (permit := task.account.permit) is not None and not permit.lender:
                rows = self._partitions.by_number[task.partition].rows
                assert rows.get(_row_key(permit.scope, task.id)) is not None, "permits-have-rows"
        for semaphore in self._wanted:
            is_known = self._registers.find(semaphore.key, _Semaphore) is semaphore
            assert is_known, "permits-are-counted: tasks wait for a forgotten register"


def _row_key(scope: str, task: str) -> bytes:
    return PERMITS + f"{scope}\0{task}".encode()
