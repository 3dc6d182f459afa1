"""An attempt runs once, at one peer, and only its peer's own run can end its task.

Invariants:
    one-peer-an-attempt: no two peers get the same attempt, unless its worker takes it along
        from a process that has stopped, or that has lost the worker.
    one-run-an-attempt: a process hands an attempt to its agents once. A worker that it has lost
        may bring the attempt back.
    earned-result: a task is done only by a peer whose own handler ended it well, or by people where
        it is put to them. A call of an actor may take its result from a turn that earned it.
        A queue's task is done by its last taker. One that only collects bids is done by its
        leader, and is never handed to an agent.
"""

import msgspec

from mesh.definitions.limits import PEOPLE
from mesh.definitions.panel_labels import BIDS
from protocols.partitions.events import LeadershipStarted
from protocols.tasks.events import AttemptsStarted, QuestionOpened, TasksSettled, TaskView
from protocols.tasks.options import QUEUE
from protocols.tasks.state.task import CANCELLED, LOST, OK
from simulations.world.observations import JobFinished, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class AttemptsRunOnce:
    """A core hands an attempt to its agents once; no two peers ever get the same one."""

    hears = (AttemptsStarted, JobHanded, JobFinished, TasksSettled, LeadershipStarted)

    def __init__(self) -> None:
        self._handed: dict[tuple[str, int], tuple[str, int]] = {}
        self._lost: set[tuple[str, int]] = set()
        """The attempts whose peers have lost their remote workers."""
        self._on_the_way: dict[str, dict[tuple[bytes, bytes, int], bool]] = {}
        """For each keyed child, the leader, peer and number of the attempts that have not arrived.

        The value says whether the child has been stopped since, which frees its key.
        """

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Takes note of what agents are given."""
        if isinstance(event, AttemptsStarted):
            for key in event.attempts:
                if key.task in world.promises.shared:
                    sent = self._on_the_way.setdefault(key.task, {})
                    sent[peer.peer, event.peer, key.attempt] = False
            return
        if isinstance(event, LeadershipStarted):
            # The previous leader may have failed before it could tell of such an end.
            for task in world.promises.shared:
                if world.shows_end(task, (CANCELLED,)):
                    self._free(task)
            return
        if isinstance(event, TasksSettled):
            for each in event.settled:
                if each.state == CANCELLED and each.task in world.promises.shared:
                    self._free(each.task)
            return
        assert isinstance(event, JobHanded | JobFinished), "it hears nothing else"
        attempt, where = (event.task, event.attempt), (peer.name, peer.starts)
        before = self._handed.get(attempt)
        if isinstance(event, JobFinished):
            # One that was returned never began, and is sent again where word of that is lost.
            if event.status == "returned" and before == where:
                self._handed[attempt] = (peer.name, 0)
            if event.status == LOST and before == where:
                self._lost.add(attempt)
            return
        if event.is_brought and attempt in self._lost:
            self._lost.remove(attempt)
            self._handed[attempt] = where
            return
        sent = self._on_the_way.get(event.task, {})
        if sent.pop((event.leader, peer.peer, event.attempt), False):
            return  # It belongs to the task that had the key before.
        if world.by_id[event.leader].liar is not None or world.promises.may_repeat(event.task):
            return
        if event.is_brought:
            if any((it.name, it.starts) == before and it.core is not None for it in world.peers):
                raise Violation(f"one-peer-an-attempt: {event.task} is taken from {before}")
        elif before is not None and before[0] != peer.name:
            raise Violation(f"one-peer-an-attempt: {event.task} at {before[0]} and {peer.name}")
        if before == where:
            raise Violation(f"one-run-an-attempt: {event.task}/{event.attempt} at {peer.name}")
        self._handed[attempt] = where

    def _free(self, task: str) -> None:
        """Forget a stopped child's attempts: a caller in another partition starts again at 1."""
        self._handed = {key: where for key, where in self._handed.items() if key[0] != task}
        self._on_the_way[task] = dict.fromkeys(self._on_the_way.get(task, ()), True)

    def finish(self, world: World) -> None:
        """Does nothing, because all checks are made during the run."""


def _collects_bids(world: World, task: str) -> bool:
    return any(BIDS in it.core.tasks.required_labels(task) for it in world.peers if it.core)


def _was_finished_by_taker(view: TaskView) -> bool:
    return view.strategy == QUEUE and bool(view.history) and view.history[-1].status == OK


class ResultsAreEarned:
    """A task is done only by a peer whose own handler ended it well.

    A liar need not have ended what it was handed: nobody can tell an answer that it made up
    from that of its handler. An attempt that it was never handed it can end as little as anyone.
    """

    hears = (JobHanded, JobFinished, QuestionOpened, TasksSettled)

    def __init__(self) -> None:
        self._finished: dict[tuple[str, bytes], int] = {}
        self._handed_to_liars: dict[tuple[str, bytes], int] = {}
        self._latest: dict[str, int] = {}
        self._told: dict[str, None] = {}
        self._put: dict[str, None] = {}
        """Tasks that people answer."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares producers with what handlers did."""
        match event:
            case JobHanded():
                self._latest[event.task] = max(event.attempt, self._latest.get(event.task, 0))
                if peer.liar is not None:
                    self._handed_to_liars[event.task, peer.peer] = event.attempt
            case JobFinished() if event.status == "ok":
                if any((event.task, each.peer) in self._finished for each in world.peers):
                    world.coverage["a task runs to its end twice"] += 1
                self._finished[event.task, peer.peer] = event.attempt
            case QuestionOpened() if event.skill == PEOPLE:
                self._put[event.task] = None
            case TasksSettled():
                for settled in event.settled:
                    if settled.state == "done" and (
                        settled.producer or settled.task not in self._put
                    ):
                        self._check(world, peer, settled.task, settled.producer)

    def _check(self, world: World, peer: SimulatedPeer, task: str, producer: bytes) -> None:
        if not producer and _collects_bids(world, task):
            if task in self._latest:
                raise Violation(f"earned-result: an agent got {task}, which only collects bids")
            return
        if not producer and any(view.is_cached for _, view in world.views(task)):
            return
        if not producer and any(_was_finished_by_taker(view) for _, view in world.views(task)):
            return  # `handlers/takers.py` compares its result with what the takers have sent.
        if task in world.turns.calls:
            turns = () if producer else world.turns.answerers(task)
            if any((turn, each.peer) in self._finished for turn in turns for each in world.peers):
                return
        elif task not in self._latest and any(
            t in world.promises.shared for t, _ in self._finished
        ):
            return  # It stands in for a keyed child; see `keys.py`.
        key = (task, producer)
        attempt = self._finished.get(key, self._handed_to_liars.get(key))
        if attempt is None:
            name = world.by_id[producer].name if producer in world.by_id else "a stranger"
            raise Violation(f"earned-result: {name} never ended {task}, as {peer.name} says")
        if task not in self._told:
            self._told[task] = None
            if attempt < self._latest[task]:
                world.coverage["a late result counts"] += 1

    def finish(self, world: World) -> None:
        """Does nothing, because all checks are made during the run."""
