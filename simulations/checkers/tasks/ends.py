"""Every end has a reason: nothing is cancelled unasked, expires early, or fails in peace.

Invariants:
    reasoned-end: nothing is cancelled unasked, expires before its deadline, or fails where nothing
        can go wrong.
    deadline-kept: no task is undecided for long after its deadline, unless it is a workflow that
        shows by then that its undo steps are due, and ends after them without a result.
    no-late-start: no attempt that its leader sends long after the task's deadline reaches a
        handler, unless it runs undo steps.
    cancel-ends: who cancels a task is told an end of it, unless it is a workflow that ends after
        its undo steps, without a result.
    cancelled-stays: what was told as cancelled is never done after all, unless it is a child that
        the redrive of a workflow resumes.
"""

import json
from functools import partial

import msgspec

from protocols.chains.waits import POSTER
from protocols.machine import MILLISECOND_NS, Instant
from protocols.tasks.commands import TaskSpec
from protocols.tasks.events import (
    AttemptsStarted,
    CancelAnswered,
    ChildrenAccepted,
    Settled,
    SubmissionRefused,
    TasksAccepted,
    TasksResumed,
    TasksSettled,
)
from protocols.tasks.ids import LOCAL
from protocols.tasks.state.task import CANCELLED, DEAD, FAILED, UNFINISHED
from simulations.world.clock import SKEW_MOST_NS
from simulations.world.observations import (
    Asked,
    CancelAsked,
    ChainCancelAsked,
    JobHanded,
    RedriveAsked,
    RequestRefused,
)
from simulations.world.peer import SimulatedPeer
from simulations.world.replica_disks import has_committed_undo
from simulations.world.world import Violation, World

LATE_NS = 500 * MILLISECOND_NS
"""How much after its deadline a task may be undecided at a leader that runs."""


class EndsHaveReasons:
    """Compares how tasks end with what was asked, and with what can go wrong at all."""

    hears = (
        Asked, TasksAccepted, ChildrenAccepted, SubmissionRefused, RequestRefused, TasksSettled,
        CancelAsked, CancelAnswered, ChainCancelAsked,
    )  # fmt: skip

    def __init__(self, can_fail: bool) -> None:
        """`can_fail`: handlers or the mesh may make a task fail, or hold up a commit."""
        self._can_fail = can_fail
        self._skipped_before: dict[str, int] = {}
        self._asked_at: dict[int, Instant] = {}
        """When each request was made that may have had an effect."""
        self._requests: dict[str, list[int]] = {}
        """By keyed task. A request that was never answered may have started its deadline."""
        self._asked: dict[str, tuple[TaskSpec, Instant]] = {}
        """What was accepted, and when it was first asked for."""
        self._creators: dict[str, list[tuple[TaskSpec, Instant]]] = {}
        """The requests that may have created a task, each with its own options and time."""
        self._due: dict[str, Instant] = {}
        self._cancelled: dict[str, None] = {}
        self._cancelled_chains: set[str] = set()
        self._insisted: set[str] = set()
        """Those whose cancellation was more than a caller that gave up waiting."""
        self._undoing: dict[str, str] = {}
        """Workflows that must end after undo steps, and the invariant that says so."""
        self._uncommitted: dict[str, tuple[SimulatedPeer, Instant]] = {}
        """Those whose expiry has been seen only in a leader's memory: at which one, and when."""
        self._vanished: set[str] = set()
        """Those of them whose expiry no peer has shown at some later time."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows tasks from their acceptance to their end."""
        match event:
            case Asked():
                self._asked_at[event.request] = world.now
                for spec in world.requests[event.request]:
                    if spec.key:
                        task = world.turns.keyed_id(spec)
                        self._requests.setdefault(task, []).append(event.request)
            case SubmissionRefused() | RequestRefused() if event.kind != "Unconfirmed":
                self._asked_at.pop(event.request, None)
            case TasksAccepted() | ChildrenAccepted() if event.request:
                self._accepted(world, event)
            case TasksSettled():
                for settled in event.settled:
                    self._ended(world, peer, settled)
            case CancelAsked():
                self._cancelled[event.task] = None
                if not event.gives_up:
                    self._insisted.add(event.task)
            case ChainCancelAsked():
                self._cancelled_chains.add(event.chain)
            case CancelAnswered():
                world.coverage[f"cancel answered: {event.state or 'unknown'}"] += 1
                self._answered(world, event)

    def _accepted(self, world: World, event: TasksAccepted | ChildrenAccepted) -> None:
        for task, spec in zip(event.tasks, world.requests[event.request], strict=True):
            if task in self._asked or (spec.parent and isinstance(event, ChildrenAccepted)):
                continue
            # The leader's clock begins when it is asked, and it answers after the commit.
            keyed = spec.key and world.turns.keyed_id(spec)
            requests = self._requests.get(keyed, [event.request])
            self._skipped_before.setdefault(task, world.skipped_ns)
            asked_at = min(self._asked_at.get(each, world.now) for each in requests)
            self._asked[task] = (spec, asked_at)
            self._creators[task] = [(spec, self._asked_at.get(event.request, world.now))] + [
                (other, self._asked_at[each])
                for each in requests
                if each != event.request and each in self._asked_at
                for other in world.requests[each]
                if other.key and world.turns.keyed_id(other) == keyed
            ]
            if task in world.promises.shared and (
                world.workflows.is_undoing(world, task) or world.shows_end(task, (CANCELLED,))
            ):
                self._cancelled[task] = None  # The client has joined a child that was stopped.
            if spec.deadline_ms and not world.shows_end(task):
                self._due[task] = world.now + spec.deadline_ms * MILLISECOND_NS
                world.at(self._due[task], self._look_at_deadline, world, task)

    def _look_at_deadline(self, world: World, task: str) -> None:
        """Look until the task has ended, or is a workflow that is shown to run its undo steps."""
        if task not in self._due or world.promises.may_repeat(task):
            self._due.pop(task, None)
        elif world.workflows.is_undoing(world, task):
            world.coverage["undo steps run after a deadline"] += 1
            due = self._due.pop(task)
            self._undoing[task] = "deadline-kept"
            leader, view = next(each for each in world.views(task) if each[1].ends_as)
            if view.partition != LOCAL:
                self._uncommitted[task] = (leader, world.now)
                self._vanished.discard(task)
                self._look_for_commit(world, task, due)
        elif world.shows_end(task) or world.workflows.may_have_gone_on(task):
            del self._due[task]
        elif self._is_late(world, task) and any(world.views(task)):
            raise Violation(f"deadline-kept: {task} is still undecided")
        else:
            world.after(LATE_NS // 10, partial(self._look_at_deadline, world, task))

    def _look_for_commit(self, world: World, task: str, due: Instant) -> None:
        """Look until an expiry is committed. If it is lost, the next leader owes the deadline."""
        if task not in self._uncommitted or has_committed_undo(world.peers, task):
            self._uncommitted.pop(task, None)
            return
        if task not in self._due and not world.workflows.is_undoing(world, task):
            self._vanished.add(task)
            self._due[task] = due
            self._look_at_deadline(world, task)
        world.after(LATE_NS // 10, partial(self._look_for_commit, world, task, due))

    def _is_late(self, world: World, task: str) -> bool:
        if task not in self._due:
            return False
        due = self._due[task] + _early_ns(world, task, *self._asked[task])
        return world.now > max(due, world.promises.steady_since(world, task)) + LATE_NS

    def _ended(self, world: World, peer: SimulatedPeer, settled: Settled) -> None:
        task, state, message = settled.task, settled.state, settled.error_message
        world.coverage[f"ended: {state}"] += 1
        rule = self._undoing.pop(task, "")
        leader, seen_at = self._uncommitted.pop(task, (peer, world.now))
        was_lost = task in self._vanished and world.promises.changed_at > seen_at
        if rule == "deadline-kept" and (leader is not peer or was_lost):
            # No client has heard of that expiry, and the next leader has its own clock.
            world.coverage["an expiry is lost with its leader"] += 1
            rule = ""
        if rule and not (world.workflows.was_undone(settled) or world.promises.may_repeat(task)):
            raise Violation(f"{rule}: {task} went on for its undo steps, and is {state} without")
        if task not in self._asked:
            return
        spec, _ = self._asked[task]
        has_parent = bool(spec.parent)
        if not self._can_fail and self._is_late(world, task):
            late_ns = world.now - self._due[task]
            raise Violation(f"deadline-kept: {task} ends {late_ns} ns after its deadline")
        self._due.pop(task, None)
        if world.turns.explains(settled):
            return
        if state == "expired":
            creators = self._creators[task]
            if settled.error_kind == "QueueTimeout":
                spec = msgspec.structs.replace(spec, deadline_ms=_queue_age_ms(world, spec.skill))
                creators = [(spec, at) for _, at in creators]
            now = world.now + world.skipped_ns - self._skipped_before[task]
            if not any(
                it.deadline_ms
                and now >= at + it.deadline_ms * MILLISECOND_NS - _early_ns(world, task, it, at)
                for it, at in creators
            ):
                raise Violation(f"reasoned-end: {task} expired before its deadline")
        elif state == "cancelled":
            is_with_chain = not self._cancelled_chains.isdisjoint(message.split())
            # The end of a poster may be an expiry or a hop's, of which no client hears.
            if (
                not (has_parent or is_with_chain or POSTER in message)
                and task not in self._cancelled
            ):
                raise Violation(f"reasoned-end: nobody asked to cancel {task}")
        elif state in ("failed", "dead") and not self._can_fail:
            may_time_out = spec.deadline_ms or spec.timeout_ms or has_parent
            if not may_time_out:
                raise Violation(f"reasoned-end: {task} is {state} in peace: {message}")

    def _answered(self, world: World, event: CancelAnswered) -> None:
        if event.state not in UNFINISHED:
            return
        if event.task not in self._insisted and world.turns.has_read_calls(event.task):
            return
        if not world.workflows.is_workflow(event.task):
            raise Violation(f"cancel-ends: {event.task} is {event.state} after it was cancelled")
        world.coverage["a cancel waits for undo steps"] += 1
        self._undoing[event.task] = "cancel-ends"

    def finish(self, world: World) -> None:
        """No deadline is overdue."""
        for task in self._due:
            if self._is_late(world, task) and not world.promises.may_repeat(task):
                raise Violation(f"deadline-kept: {task} is still undecided")


def _queue_age_ms(world: World, skill: str) -> int:
    """Return the shortest `max_queue_age` that a host declares for a skill, or 0."""
    specs = [each.spec() for peer in world.peers for each in peer.skills]
    schemas = [json.loads(spec.input_schema) for spec in specs if spec.name == skill]
    ages = [schema.get("x-mesh", {}).get("queue_age_ms", 0) for schema in schemas]
    return min(filter(None, ages), default=0)


def _early_ns(world: World, task: str, spec: TaskSpec, asked_at: Instant) -> int:
    """What troubled clocks do to a deadline. After a restart it is read off the wall clock."""
    drift_ppm = max(peer.clocks.drift_most_ppm for peer in world.peers)
    drift = spec.deadline_ms * MILLISECOND_NS * drift_ppm // 500_000
    jumps = sum(peer.clocks.jumped_ns for peer in world.peers)
    # After a failover or an import, another peer's wall clock says when a deadline is over.
    may_have_moved = world.promises.changed_at >= asked_at or world.promises.began_alone(task)
    return drift + jumps + (2 * SKEW_MOST_NS if may_have_moved else 0)


class NoLateStarts:
    """Compares when attempts leave their leaders with the deadlines that clients have asked for.

    The time from then until a handler starts does not count, because no peer can tell how long a
    message was under way, or unread at a paused peer.
    """

    hears = (Asked, TasksAccepted, ChildrenAccepted, RedriveAsked, AttemptsStarted, JobHanded)

    def __init__(self) -> None:
        self._accepted: dict[str, tuple[Instant, int]] = {}
        """When each task that has a deadline was acknowledged, and how long it may take."""
        self._late: dict[tuple[bytes, str, int], int] = {}
        """How long after the deadline an attempt was sent, by its leader, task and number."""
        self._redriven: set[str] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Note deadlines and late attempts, and object if one of those is run."""
        match event:
            case Asked():
                # The key may make a new task, if the one before it was lost or forgotten.
                for spec in world.requests[event.request]:
                    if spec.key:
                        self._accepted.pop(world.turns.keyed_id(spec), None)
            case TasksAccepted() | ChildrenAccepted() if event.request:
                for task, spec in zip(event.tasks, world.requests[event.request], strict=True):
                    if spec.deadline_ms and not spec.parent:
                        self._accepted[task] = (world.now, spec.deadline_ms * MILLISECOND_NS)
            case RedriveAsked():
                self._redriven.add(event.task)
            case AttemptsStarted():
                for key in event.attempts:
                    self._late.pop((peer.peer, key.task, key.attempt), None)
                    if (late_ns := self._late_ns(world, peer, key.task)) > LATE_NS:
                        world.coverage["an attempt is sent after its deadline"] += 1
                        self._late[peer.peer, key.task, key.attempt] = late_ns
            case JobHanded(leader, task, attempt) if event.has_deadline:
                if late_ns := self._late.get((leader, task, attempt), 0):
                    raise Violation(f"no-late-start: {task} starts {late_ns} ns after its deadline")

    def _late_ns(self, world: World, leader: SimulatedPeer, task: str) -> int:
        """Return by how much a deadline has passed at a leader, whichever peer's clock set it."""
        promises = world.promises
        if task not in self._accepted or task in self._redriven or task in promises.shared:
            return 0
        if promises.may_repeat(task) or promises.may_be_lost(task):
            return 0
        accepted_at, allowed_ns = self._accepted[task]
        clocks = [peer.clocks for peer in world.peers]
        passed = world.now - accepted_at
        latest_wall = max(each.at(world.now).wall_ns for each in clocks)
        behind = latest_wall - leader.clocks.at(world.now).wall_ns
        drift = passed * max(each.drift_most_ppm for each in clocks) // 250_000
        moved = 2 * sum(each.moved_ns for each in clocks)
        # What a leader has decided in time still waits for its journal, or for a pause to end.
        held_up = 2 * leader.disk.slowest_ns
        if world.now <= leader.paused_until + held_up + LATE_NS:
            return 0
        return passed - allowed_ns - behind - drift - moved - held_up

    def finish(self, world: World) -> None:
        """Do nothing, because every start was judged when it happened."""


class CancelledStaysCancelled:
    """A task that was told as cancelled, or whose cancellation was confirmed, has no other end."""

    hears = (CancelAnswered, TasksSettled, TasksAccepted, TasksResumed)

    def __init__(self) -> None:
        self._confirmed: dict[str, None] = {}
        self._ends: dict[str, list[str]] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares answers with ends."""
        match event:
            case CancelAnswered() if event.state == CANCELLED:
                self._confirmed[event.task] = None
            case TasksSettled():
                for settled in event.settled:
                    ends = self._ends.setdefault(settled.task, [])
                    if settled.state not in ends:
                        is_new = world.promises.was_asked_for_again(settled.task)
                        if CANCELLED in ends and not is_new:
                            self._check(world, settled.task, settled.state)
                        ends.append(settled.state)
            case TasksAccepted():
                # A child that nobody asked for any more is asked for again.
                for task in event.tasks:
                    if task not in self._confirmed and (event.parent or world.shows_reuse(task)):
                        self._ends.pop(task, None)
            case TasksResumed():
                for task in event.tasks:
                    self._ends.pop(task, None)
                    self._confirmed.pop(task, None)

    def _check(self, world: World, task: str, state: str) -> None:
        # The end that a task had before a redrive may be told late.
        is_earlier = state in (DEAD, FAILED) and world.workflows.may_have_gone_on(task)
        _, *above = world.lineage.of(task, across_actors=True)
        is_resumed = any(world.workflows.may_have_gone_on(each) for each in above)
        if not (is_earlier or is_resumed or world.promises.may_repeat(task)):
            raise Violation(f"cancelled-stays: {task} is {state} after all")

    def finish(self, world: World) -> None:
        """What was confirmed has that end."""
        for task in self._confirmed:
            ends = self._ends.get(task)
            if ends and CANCELLED not in ends:
                self._check(world, task, ends[-1])
