"""A result that a leader acknowledged ends the task; it is never computed again.

Invariants:
    acknowledged-counts: a result that a leader acknowledged ends the task, and is not computed
        again. Only a workflow whose undo steps were due by then goes on, and ends after them.
        Nor does a result count whose work is undone so that its run can fall back.
        A result with deferred memory steps counts only if its attempt had not been given up.
        One that comes after the task has ended without a result does not count, so a redrive
        runs the task again. A redrive takes effect once, between its request and its answer,
        unless it is refused.
"""

from collections import Counter

import msgspec

from protocols.machine import MILLISECOND_NS, Instant
from protocols.tasks.events import (
    AttemptsFailed,
    AttemptsStarted,
    ChildrenSettled,
    Settled,
    TasksAccepted,
    TasksRedriven,
    TasksResumed,
    TasksSettled,
)
from protocols.tasks.lifecycle.redrive_plan import CUT_SHORT
from protocols.tasks.messages import COMPENSATED, Results, ResultsAck
from protocols.tasks.state.task import CANCELLED, DONE, UNFINISHED
from simulations.world import modelled_agents
from simulations.world.observations import JobHanded, RedriveAsked, Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.resumed_children import certainly_refused
from simulations.world.world import Violation, World

GARBLED = msgspec.msgpack.encode(modelled_agents.GARBLED)
AT_ONCE_NS = 10 * MILLISECOND_NS


class AcknowledgedResultsCount:
    """An acknowledgement leaves only after the end that it acknowledges is on disk.

    Of what modelled handlers answer, only one value breaks a schema.
    """

    hears = (
        Results, ResultsAck, AttemptsStarted, TasksAccepted, TasksSettled, ChildrenSettled,
        JobHanded, RedriveAsked, TasksRedriven, TasksResumed, AttemptsFailed,
    )  # fmt: skip

    def __init__(self) -> None:
        self._batches: dict[tuple[bytes, bytes, int], tuple[tuple[str, int], ...]] = {}
        self._acknowledged: dict[str, tuple[int, Instant]] = {}
        """The attempt whose result was acknowledged first, and when."""
        self._settled: dict[str, str] = {}
        self._stopped: dict[str, int] = {}
        """The tasks that ended without a result and have not gone on, with their last attempt."""
        self._redrives: Counter[str] = Counter()
        """By task: the redrives that have no definite answer, and have started no attempt."""
        self._newest: dict[str, int] = {}
        self._too_late: set[str] = set()
        """Tasks that had ended when their first result was acknowledged."""
        self._shown: set[str] = set()
        """Ends that were there when acknowledged. A leader that fails may never tell them."""
        self._exclusive: set[str] = set()
        """Their results may come when their leases have ended; see `voting/exclusive.py`."""
        self._undoing: set[str] = set()
        """Workflows whose result came when their undo steps were due."""
        self._deferring: set[tuple[str, int]] = set()
        self._given_up: set[tuple[str, int]] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows results, acknowledgements and new attempts."""
        match event:
            case Sent(to, Results() as results):
                self._sent(peer, to, results)
            case Sent(to, ResultsAck() as ack) if peer.liar is None:
                self._acked(world, peer, to, ack)
            case TasksAccepted():
                for task in event.tasks:
                    if self._settled.get(task) == CANCELLED:
                        # Nobody wanted it any more; whoever names its key later has it made anew.
                        self._acknowledged.pop(task, None)
            case TasksSettled():
                for settled in event.settled:
                    self._ended(world, settled)
            case ChildrenSettled():
                for settled in event.settled:
                    if settled.task not in self._settled:
                        self._note_end(settled)
            case RedriveAsked():
                self._redrives[event.task] += 1
            case TasksRedriven():
                self._redrives -= Counter(certainly_refused(event))
                for task in event.tasks:
                    self._use_redrive(task)
            case TasksResumed():
                # A result that came after its task had ended otherwise was not taken.
                for task in event.tasks:
                    if self._settled.get(task, DONE) != DONE:
                        self._acknowledged.pop(task, None)
            case JobHanded() if event.token:
                self._exclusive.add(event.task)
            case AttemptsFailed():
                self._given_up.update(each[:2] for each in event.attempts)
            case AttemptsStarted():
                for key in event.attempts:
                    self._started(world, peer, key.task, key.attempt)

    def _use_redrive(self, task: str) -> None:
        """Use up a redrive, and forget a result that came while the task had ended without one."""
        if self._redrives[task]:
            self._redrives[task] -= 1
            if self._stopped.pop(task, None) is not None and task in self._too_late:
                self._acknowledged.pop(task, None)

    def _started(self, world: World, peer: SimulatedPeer, task: str, number: int) -> None:
        if number > self._stopped.get(task, number):
            self._use_redrive(task)
            self._stopped.pop(task, None)
        self._newest[task] = max(number, self._newest.get(task, 0))
        # A leader that was paused tells late of the attempts that it had committed before.
        attempt, at = self._acknowledged.get(task, (number, world.now))
        is_late = number > attempt and max(at, peer.paused_until) + AT_ONCE_NS < world.now
        if is_late and not world.promises.may_repeat(task):
            raise Violation(
                f"acknowledged-counts: {peer.name} starts {task}/{number}, and the result of "
                f"attempt {attempt} was acknowledged"
            )

    def _sent(self, peer: SimulatedPeer, to: bytes, results: Results) -> None:
        if peer.liar is None:
            done = tuple(
                (each.task, each.attempt)
                for each in results.outcomes
                if each.status == "ok" and bytes(each.value) != GARBLED
            )
            self._batches[peer.peer, to, results.batch] = done
            for each in results.outcomes:
                if each.workflow is not None and each.workflow.deferred:
                    self._deferring.add((each.task, each.attempt))

    def _is_fenced(self, world: World, task: str, attempt: int) -> bool:
        """A leader that failed may not have told that it gave the attempt up."""
        shown = (each for _, view in world.views(task) for each in view.history)
        return (task, attempt) in self._deferring and (
            (task, attempt) in self._given_up
            or any(each.attempt == attempt and each.status in CUT_SHORT for each in shown)
        )

    def _acked(self, world: World, peer: SimulatedPeer, to: bytes, ack: ResultsAck) -> None:
        for batch in ack.batches:
            for task, attempt in self._batches.pop((to, peer.peer, batch), ()):
                if task in self._exclusive:
                    continue
                if self._is_fenced(world, task, attempt):
                    world.coverage["a late result with deferred steps is discarded"] += 1
                    continue
                if _was_given_up_for_rival(world, task, attempt):
                    continue
                # A deposed leader may hold undo steps to be due that it has never committed.
                if world.workflows.is_undoing(world, task, at=peer):
                    world.coverage["a result comes when undo steps are due"] += 1
                    self._undoing.add(task)
                    continue
                if is_shown := world.shows_end(task):
                    self._shown.add(task)
                if task not in self._acknowledged:
                    self._acknowledged[task] = (attempt, world.now)
                    self._too_late.discard(task)
                    if is_shown or attempt <= self._stopped.get(task, 0):
                        self._too_late.add(task)

    def _ended(self, world: World, settled: Settled) -> None:
        task, state = settled.task, settled.state
        is_covered = not world.promises.may_repeat(task)
        if task in self._undoing:
            self._undoing.remove(task)
            if is_covered and not world.workflows.was_undone(settled):
                raise Violation(f"acknowledged-counts: {task} is {state}, and no undo step ran")
        _, at = self._acknowledged.get(task, (0, world.now))
        is_late = not (task in self._settled or task in self._shown) and at + AT_ONCE_NS < world.now
        if is_late and is_covered:
            raise Violation(f"acknowledged-counts: a result of {task} was thrown away")
        self._note_end(settled)

    def _note_end(self, settled: Settled) -> None:
        self._settled[settled.task] = settled.state
        if settled.state == DONE:
            self._stopped.pop(settled.task, None)
        else:
            self._stopped[settled.task] = max(settled.attempts, self._newest.get(settled.task, 0))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


def _was_given_up_for_rival(world: World, task: str, attempt: int) -> bool:
    """Return whether a run that goes on has undone, or is undoing, the work of an attempt."""
    return world.workflows.is_workflow(task) and (
        world.workflows.is_falling_back(world, task)
        or any(
            each.attempt > attempt and each.status == COMPENSATED and view.state in UNFINISHED
            for _, view in world.views(task)
            for each in view.history
        )
    )
