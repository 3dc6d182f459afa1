"""Holds back the fast-path calls that a restart has interrupted, so that they do not run twice.

The restart broke their clients' connections, so each may have a *twin*: the same call, submitted
again at another peer, where it may have finished or been cancelled. An interrupted call therefore
starts no attempt until one of these things happens:

- Its client submits it here again.
- Another peer leads its partition. The call moves there, and the import skips it if it has a twin.
  If that peer is the only voter, the call would then depend on it, so the client first gets
  `HOLD_NS` to return.
- This peer leads the partition, which has dropped the calls with recorded twins. That is not enough
  for a single voter with a learner, because the learner has yet to hand over its twins.
- `HOLD_NS` has passed, because acknowledged work has to go on at a peer that is alone.

A frozen call cannot run here, but its twin could not replace it once it is imported. So a single
voter takes its own frozen calls back into the local store, unless the partition has them. It first
waits for `HOLD_NS` too, from when it begins to lead.

A long backlog of twins arrives in many imports, so an import restarts either wait if it takes over
a call that is waiting. Each call counts only once, which bounds the wait.

A cancel stops this peer's copy at once. But it is repeated instead of answered until it can reach
the twin, which may still be running or may have a result.

The only voter of a partition confirms the cancel after 5 s even if its learner is away, and a
result that the learner has by then replaces the cancel.

A voter has no twin, but its vote may have ended. It waits with its calls until its client, the
ballot, either submits it again or cancels it. Undo steps do not wait.
"""

from collections.abc import Iterable

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.context import LeaderContext
from protocols.tasks.ids import HINT_LENGTH, local_hint_in
from protocols.tasks.local_store.promotion import Promotion, group_of, open_voter_above
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart, WorkLists
from protocols.tasks.records import Frozen
from protocols.tasks.state.task import CANCELLED, UNFINISHED, Task

HOLD_NS = 5 * SECOND_NS
"""How long the calls wait after the start, and after each import that takes over one of them."""
WAITS_FOR = "news of whether its client has submitted it elsewhere"
WAITS_FOR_VOTE = "news of whether its vote is still open"


class _OwnImport(msgspec.Struct):
    """The wait of a single voter's frozen calls, in one of its terms."""

    term: int
    due: int
    taken_over: set[str] = msgspec.field(default_factory=set)
    """The frozen tasks whose twins were imported meanwhile. The partition may forget those."""


class InterruptedCalls(TimedPart):
    """Holds fast-path calls after a restart, until they are unlikely to be running elsewhere.

    Attributes:
        due: When their wait ends.
    """

    def __init__(self, context: LeaderContext, promotion: Promotion) -> None:
        self._me = context.me
        self._leaders = context.leaders
        self._store = context.store
        self._promotion = promotion
        self._waiting: dict[str, list[Task]] = {}
        """The calls that are not moving yet, by the end of their ids, which names a partition."""
        self._moving: list[Task] = []
        """The calls that were told to move. Those that are still here go on when the wait ends."""
        self._unchecked: set[str] = set()
        """The ids of the calls that are not held, although their partition has not checked them."""
        self._own_imports: dict[int, _OwnImport] = {}
        """By partition: the latest wait before this peer imports its own frozen calls."""
        self._voters: dict[Task, None] = {}
        """The voters that their ballots have not asked for again."""
        self.due = NEVER

    def hold(self) -> None:
        """Hold the open calls that were read from the journal, before any of them is queued."""
        for task in self._store.tasks.values():
            if open_voter_above(task, self._store) is task:
                self._voters[task] = None
            # A call with a local id is submitted again only at this peer.
            if not task.is_awaited or local_hint_in(task.id):
                continue
            if task.state == CANCELLED:
                self._unchecked.add(task.id)  # That cancel may never have been confirmed.
            elif task.state in UNFINISHED:
                self._promotion.interrupted[task] = None
                self._waiting.setdefault(task.id[-HINT_LENGTH:], []).append(task)

    def holds_back(self, task: Task) -> str:
        """Return the `waits_for` text of a task that is held after a restart, or else ""."""
        voter = open_voter_above(task, self._store) if self._voters else None
        if voter is not None and voter in self._voters and voter.ending is None:
            return WAITS_FOR_VOTE
        return WAITS_FOR if task in self._promotion.interrupted else ""

    def held_voters(self) -> list[Task]:
        """Return the voters' tasks that wait after a restart for their ballots to resume them.

        Those that have ended are forgotten.
        """
        self._voters = {it: None for it in self._voters if open_voter_above(it, self._store)}
        return list(self._voters)

    def importing(self, partition: int, tasks: list[str], now: int) -> None:
        """Extend the hold on interrupted calls if an import brings another copy of one of them."""
        store = self._store
        if self.due != NEVER and any(
            store.tasks.get(task) in self._promotion.interrupted for task in tasks
        ):
            self.due = now + HOLD_NS
        own = self._own_imports.get(partition)
        if own is not None and now < own.due:
            twins = {task for task in tasks if task in store.frozen}
            if twins - own.taken_over:
                own.taken_over |= twins
                own.due = now + HOLD_NS

    def delays_import(self, partition: int, tasks: Iterable[str], now: int) -> bool:
        """Return whether importing frozen calls must wait for a learner's copies of those calls."""
        if not self._may_have_learner(partition):
            return False
        if not any(_is_open_call(self._store.frozen[task]) for task in tasks):
            return False
        own, term = self._own_imports.get(partition), self._leaders.terms[partition]
        if own is None or own.term != term:
            own = self._own_imports[partition] = _OwnImport(term, now + HOLD_NS)
        return now < own.due

    def staying_local(self, partition: int, tasks: list[Frozen]) -> list[Frozen]:
        """Return the frozen tasks that this peer takes back into its local store, not importing.

        These are open calls with their descendants, in a partition whose only voter is this peer. A
        learner's copy (twin) of the same call may yet replace each of them.
        """
        if not (self._may_have_learner(partition) and self._leaders.has_one_voter(partition)):
            return []
        roots: dict[str, str] = {}
        for each in sorted(tasks, key=lambda each: each.task.envelope.depth):
            task, envelope = each.task.accepted.task, each.task.envelope
            if envelope.parent in roots:
                roots[task] = roots[envelope.parent]
            elif _is_open_call(each) and not (envelope.parent or envelope.is_workflow):
                roots[task] = task
        # Runs that share a task have to be in one place.
        excluded: set[str | None] = {None}
        for each in tasks:
            sharers = (each.task.accepted.task, *[asker for asker, _ in each.task.askers if asker])
            if len(runs := set(map(roots.get, sharers))) > 1:
                excluded |= runs
        return [each for each in tasks if roots.get(each.task.accepted.task) not in excluded]

    def _may_have_learner(self, partition: int) -> bool:
        """Return whether this peer leads a partition as its only voter, and is not alone."""
        leaders = self._leaders
        has_more_voters = leaders.replicas(partition) and not leaders.has_one_voter(partition)
        if partition not in leaders.terms or has_more_voters:
            return False
        return not leaders.known_peers() <= {self._me}

    def is_own(self, sender: bytes) -> bool:
        return sender == self._me

    def may_have_unseen_twin(self, task: Task, now: int) -> bool:
        """Return whether a client may have resubmitted a local call where this peer cannot see.

        That second copy (twin) may be running, and no other leader of the partition can be asked.
        """
        leader = self._leaders.of(self._leaders.partition_of(task.id), now)
        if task in self._promotion.interrupted:
            return leader in (b"", self._me)
        return not leader and task.id in self._unchecked

    def client_returned(self, task: Task) -> list[Task]:
        """Stop holding a call that its client has submitted again. Return it with its children.

        If the call was not held, return an empty list.
        """
        if task in self._voters:
            del self._voters[task]
            return list(group_of(task, self._store))
        if task not in self._promotion.interrupted:
            return []
        return self._release(list(group_of(task, self._store)), is_checked=True)

    def work_lists(self) -> WorkLists:
        """Return the calls that are held."""
        return (self._waiting,)

    def finish_input(self, now: int) -> list[Task]:
        """Stop holding the calls that a restart has interrupted, as far as their wait is over.

        A call moves into its partition if another peer leads that. The others are released to run
        here, and are returned.
        """
        released: list[Task] = []
        if self.due == NEVER:
            if not self._waiting:
                return released
            self.due = now + HOLD_NS  # Reading a long journal does not count.
        leaders, is_due = self._leaders, self.due <= now
        if is_due:
            released += self._release(self._moving, is_checked=False)
            self._moving = []
        for ending in tuple(self._waiting):
            partition = leaders.partition_of(ending)
            leader = leaders.of(partition, now)
            is_led_elsewhere = leader not in (b"", self._me)
            if is_led_elsewhere and (is_due or not leaders.has_one_voter(partition)):
                self._move(self._waiting.pop(ending))
            elif is_due or self._knows_all_twins(partition):
                released += self._release(self._waiting.pop(ending), is_checked=bool(leader))
        if is_due:
            self.due = now + HOLD_NS if self._moving else NEVER
        return released

    def _release(self, tasks: list[Task], is_checked: bool) -> list[Task]:
        store = self._store
        for task in () if is_checked else tasks:
            if task in self._promotion.interrupted and store.tasks.get(task.id) is task:
                self._unchecked.add(task.id)
        for task in tasks:
            self._promotion.interrupted.pop(task, None)
        return tasks

    def _move(self, tasks: list[Task]) -> None:
        for task in tasks:
            if task in self._promotion.interrupted and task.state in UNFINISHED:
                self._promotion.put_off(task)
            self._moving.append(task)

    def _knows_all_twins(self, partition: int) -> bool:
        """Return whether this peer leads a partition in which no learner takes calls over."""
        replicas = len(self._leaders.replicas(partition))
        if not replicas or partition not in self._leaders.terms:
            return False
        return replicas == 1 or not self._leaders.has_one_voter(partition)


def _is_open_call(frozen: Frozen) -> bool:
    """Return whether a task is an unfinished call that its client may have submitted elsewhere."""
    accepted = frozen.task.accepted
    return accepted.is_awaited and frozen.task.end is None and not local_hint_in(accepted.task)
