"""Says what a task is waiting for, for `mesh why` and for lists of tasks.

A part that holds a task at the gate notes why in `Task.waits_for`. Every other reason is worked out
here when somebody asks, because it can change while the task is queued or on disk. Each text
continues the words "waits for".
"""

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import PAUSED
from protocols.tasks.context import LeaderContext
from protocols.tasks.dispatch.quoted_tasks import QuotedTasks
from protocols.tasks.messages import AWAY, CALL, LIMITED, OTHER_THAN, OUTDATED
from protocols.tasks.options import QUEUE
from protocols.tasks.parameters import CALLS_CHECKED
from protocols.tasks.placement import exclusive
from protocols.tasks.placement.breakers import CLOSED, Breakers
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.scheduler import avoids, pool_of, runs_in_group
from protocols.tasks.routing.space import awaited_space
from protocols.tasks.rows.index import QUEUED, PagedOut
from protocols.tasks.skills.adverts import eligible
from protocols.tasks.state.failures import failed_attempts
from protocols.tasks.state.missing_writes import WRITES_OF
from protocols.tasks.state.task import ACCEPTED, REFUSED, TAKER, UNFINISHED, Attempt, Task
from protocols.tasks.state.waiting import AWAITED, awaited_steps, awaits
from protocols.tasks.stored.reading import peek_anywhere


class WaitReasons:
    """Explains the waits of one leader's tasks. It changes nothing, and pages nothing in."""

    def __init__(
        self, context: LeaderContext, breakers: Breakers, gate: Gate, quoted: QuotedTasks
    ) -> None:
        self._me = context.me
        self._catalogue = context.catalogue
        self._store = context.store
        self._partitions = context.partitions
        self._breakers = breakers
        self._gate = gate
        self._quoted = quoted

    def of(self, task: Task, paged_out: PagedOut | None, now: Now) -> str:
        """Return what a task waits for, or "" if it runs, has ended or only lacks a free slot."""
        if task.state not in UNFINISHED:
            return ""
        if reason := self._obstacle(task, paged_out, now):
            return reason
        for step in awaited_steps(task)[:CALLS_CHECKED]:
            child, stored = self._read(step.child) if step.child else (None, None)
            if child is not None and (reason := self._obstacle(child, stored, now)):
                return f"{AWAITED[CALL]} {child.envelope.skill}, which waits for {reason}"
        return awaits(task) if paged_out is None else paged_out.waits_for

    def is_paused(self, task: Task) -> bool:
        """Return whether an operator's pause applies to an open task."""
        return task.state in UNFINISHED and self._gate.pauses.of(task, self._find) is not None

    def _read(self, task_id: str) -> tuple[Task | None, PagedOut | None]:
        task = self._store.tasks.get(task_id)
        peeked = None if task else peek_anywhere(self._partitions, task_id)
        return (task, None) if peeked is None else (peeked.task, peeked.paged_out)

    def _find(self, task_id: str) -> Task | None:
        return self._read(task_id)[0]

    def _obstacle(self, task: Task, paged_out: PagedOut | None, now: Now) -> str:
        """Return what a task waits for, other than its own steps and a free slot."""
        if task.state not in UNFINISHED:
            return ""
        pause = self._gate.pauses.of(task, self._find)
        if task.current is not None and not (pause and task.current.is_parked):
            return task.waits_for or self._of_attempt(task, task.current)
        if pause is not None:
            return pause.waits_for
        if task in self._store.dormant:
            return "its new leader to finish taking over its run"
        if paged_out is not None and paged_out.is_held and task.state != ACCEPTED:
            return paged_out.waits_for + self._key_holder(task)
        if task.state != ACCEPTED:
            return task.waits_for + self._key_holder(task) or _of_retry(task, now)
        space = self._gate.space
        if (full := space.cause(task)) is not None and not space.is_invited(task):
            return awaited_space(full)
        # A task behind the window of its lane has not been checked, but waits for the same.
        ahead = self._held_ahead(task, paged_out) or task
        is_held = ahead.is_aside and ahead not in self._gate.followed
        if not is_held and (reason := self._of_agents(task, now)):
            return reason
        if ahead.is_aside and (reason := self._of_held(ahead)):
            return reason
        reason = self._of_hosts(task) or self._quoted.awaited_lot(task)
        return reason or ("" if paged_out else _of_queued(task, now))

    def _of_attempt(self, task: Task, attempt: Attempt) -> str:
        if attempt.peer == TAKER:
            return f"{attempt.agent}, who has taken it"
        if task.lease is not None and task.lease.pending is not None:
            return "the electors to confirm that it held its lease until its result"
        if attempt.queued_at == attempt.seen and not attempt.is_parked:
            if attempt.lot.startswith(OTHER_THAN) and (failed := next(failed_attempts(task), None)):
                return (
                    f"a free slot of another agent at {self._name(attempt.peer)}, because "
                    f"{failed.agent} has failed all its attempts but the last"
                )
            return f"a free slot at {self._name(attempt.peer)}, where its attempt is queued"
        if attempt.is_restored and not attempt.is_heard:
            return f"{self._name(attempt.peer)} to report its attempt to its new leader"
        return ""

    def _key_holder(self, task: Task) -> str:
        """Say who holds the key if a turn is in its actor's mailbox."""
        turn, led = task.bounds.turn, self._partitions.by_number.get(task.partition)
        if turn is None or led is None or not task.turn.ticket or task.envelope.stands_for:
            return ""
        holder = self._find(led.actors.get(turn.address).holder)
        if holder is None or not self.is_paused(holder):
            return ""
        return f", which the paused task {holder.id} holds"

    def _held_ahead(self, task: Task, paged_out: PagedOut | None) -> Task | None:
        """Return a held task in the window that this one waits behind, if there is one."""
        backlog = self._gate.backlog
        if paged_out is None:
            is_behind = task.window is not None and task.is_aside and not task.waits_for
            return backlog.held_in(task.window.lane) if task.window and is_behind else None
        index = self._partitions.by_number[task.partition].index
        head = (paged_out.head and index.paged_out(paged_out.head)) or paged_out
        for entry in head.entries:
            held = backlog.held_in(entry.partition(b"\0")[0]) if entry.startswith(QUEUED) else None
            if held is not None and held.envelope.skill == task.envelope.skill:
                return held
        return None

    def _of_held(self, task: Task) -> str:
        return task.waits_for or ("" if task in self._gate.held else exclusive.waits_for(task))

    def _of_agents(self, task: Task, now: Now) -> str:
        """Name the agent that is tried first, if all that could take a task are paused or sick."""
        envelope, catalogue = task.envelope, self._catalogue
        skill, requires = (envelope.skill, envelope.version), envelope.requires
        hosts = catalogue.hosts(*skill, requires) if catalogue.troubled else []
        agents = [
            agent
            for peer in hosts
            for agent in eligible(catalogue.agents_at(peer, skill), requires)
            if envelope.to in (b"", peer) and not agent.is_sick
        ]
        first = min(agents, key=lambda agent: agent.until_ms, default=None)
        if first is None or not first.until_ms:
            return ""
        why = "has reached a usage limit" if first.state == PAUSED else "keeps failing"
        left_s = max(0, first.until_ms - now.wall_ns // MILLISECOND_NS) / 1000
        return f"the agent {first.name}, which {why}, and is tried again in {left_s:.0f} s"

    def _of_hosts(self, task: Task) -> str:
        """Return why no host can take a task, or "" if one can."""
        envelope, catalogue = task.envelope, self._catalogue
        if envelope.strategy == QUEUE:
            labels = " and ".join(envelope.requires)
            return f"a taker with the label {labels}" if labels else "a taker"
        wanted = (envelope.skill, envelope.version, envelope.requires)
        name, hosts = f"{envelope.skill}@{envelope.version}", catalogue.hosts(*wanted)
        if envelope.to:
            peer = "the peer it names" if envelope.to == self._me else self._name(envelope.to)
            return "" if envelope.to in hosts else f"{peer} to be alive and to host {name}"
        if not hosts:
            labels = f" and has the label {' and '.join(envelope.requires)}"
            return f"a peer that hosts {name}{labels if envelope.requires else ''}"
        if not (healthy := catalogue.able(*wanted)):
            text = f"a healthy host: the health check of {envelope.skill} fails at every host"
            if envelope.requires:
                text += " with its labels, or the event loop of its worker is blocked"
            return text
        states = [self._breakers.state_of((*wanted[:2], host)) for host in healthy]
        if CLOSED not in states:
            return f"a circuit breaker to close: {envelope.skill} keeps failing at every host"
        return ""

    def _name(self, peer: bytes) -> str:
        return "its leader's own peer" if peer == self._me else self._catalogue.name_of(peer)


def _of_retry(task: Task, now: Now) -> str:
    if not (task.due_wall and task.history):
        return ""
    last = task.history[-1]
    when = f"in {max(0, task.due_wall - now.wall_ns) / SECOND_NS:.1f} s"
    if last.status == AWAY or last.message.startswith(WRITES_OF):
        return f"{last.message}; the next try is {when}"
    if last.status == LIMITED:
        return ""
    if last.status != REFUSED:
        return f"its next retry, {when}"
    if last.message == OUTDATED:
        return f"a worker that is new enough to read its history; the next try is {when}"
    return f"a host that does not refuse it; the next try is {when}"


def _of_queued(task: Task, now: Now) -> str:
    """Return why a queued task may be passed over although a slot is free."""
    pool = pool_of(task)
    if task.is_kept and task.is_independent:
        return "a free slot at its elector's own agents, because its vote is independent"
    if task.is_kept:
        return "a free slot at its elector's own agents, for at most a quarter of the voting time"
    if pool.is_saturated and pool.queue.holds(task):
        return f"some of the {pool.parked} tasks of its skill that are waiting for their own calls"
    if any(avoids(task, peer, now.monotonic_ns) for peer in task.avoid):
        return "a free slot at another host than that of its last attempt"
    if task.suspicions:
        return "a free slot at a host without another task that is suspected of crashing workers"
    if runs_in_group(task):
        return "its turn among the runs whose worker died twice, which are tried in small groups"
    if pool.ranking is not None and task.bid_limits is not None:
        if pool.ranking.admitted:
            return "a free slot at a host that bids within its max_cost and min_confidence"
        return "a host that is away or has no price, as no other bids within its limits"
    if pool.ranking is not None and pool.ranking.is_holding_out:
        return "a free slot at the host with the best price, for a moment"
    return ""
