"""Nothing waits without need: not for the dead to be found out, nor behind something slow.

Invariants:
    losses-seen: where links work, what a dead process ran is seen as lost within half a second.
        That process is a peer, or a remote worker whose connection has closed. The time starts
        again when a pause ends, and allows for three retransmissions if frames get lost.
        What a remote worker ran for a dead peer is first waited for, if the mesh's version lets it
        move: for five seconds, and then until the leader's next sweep.
    nobody-waits-in-vain: no job waits for a place at one peer while another that could run it has
        had nothing to do for a second.
    ends-are-pushed: in a mesh without faults, a call that repeats the key of a task that is done
        is sent the result without asking for it.
"""

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.partitions.events import LeadershipEnded
from protocols.tasks.events import AttemptsFailed, AttemptsStarted, TasksSettled
from protocols.tasks.ids import keyed_id
from protocols.tasks.messages import (
    ANEW,
    AWAY,
    NOT_HELD,
    RETURNED,
    JobMoved,
    Rejected,
    SubmitAnswer,
    SubmitBatch,
    TasksEnded,
)
from protocols.tasks.options import TaskSpec
from protocols.tasks.state.task import DONE, LOST, RUNNING
from simulations.clients.fleet import SKILL as ON_WORKERS
from simulations.world.observations import JobFinished, JobHanded, PeerStarted, PeerStopped, Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

PROMPT_NS = 500 * MILLISECOND_NS
RETRANSMITTED_NS = (1 + 2 + 4) * SECOND_NS
MOVING_NS, SWEEP_NS = 5 * SECOND_NS, SECOND_NS
CAUGHT_UP_NS = 5 * SECOND_NS
"""The replicas of a peer that has started count towards a majority again after this long."""
IN_VAIN_NS = SECOND_NS
"""Leaders that compete for few slots take some hundred milliseconds to hand them round."""
LOOK_NS = 50 * MILLISECOND_NS


class LossesAreSeenAtOnce:
    """Where no link is cut, a closed port or connection frees the work behind it."""

    hears = (
        AttemptsStarted, AttemptsFailed, TasksSettled, JobFinished, PeerStarted, PeerStopped,
        LeadershipEnded, Rejected, JobMoved, JobHanded,
    )  # fmt: skip

    def __init__(self, applies: bool, is_lossy: bool = False) -> None:
        """Only in scenarios whose links always work, although they may lose a few frames."""
        self._within_ns = PROMPT_NS + is_lossy * RETRANSMITTED_NS
        self._applies = applies
        self._out: dict[str, tuple[SimulatedPeer, bytes, int]] = {}
        """The leader, the executing peer and the number of each task's current attempt."""
        self._lost: dict[str, tuple[SimulatedPeer, Instant, str]] = {}
        self._started_at: dict[SimulatedPeer, Instant] = {}
        self._settled: set[str] = set()
        self._on_workers: set[str] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows attempts, and the deaths of the peers they are at."""
        if not self._applies:
            return
        for task, (_, _, lost_with) in self._lost.items():
            if lost_with == "worker":  # A later failover does not excuse what is overdue.
                self._check_delay(world, task)
        match event:
            case AttemptsStarted():
                for key in event.attempts:
                    self._ended(world, peer, key.task)
                    self._out[key.task] = (peer, event.peer, key.attempt)
                    if event.skill == ON_WORKERS:
                        self._on_workers.add(key.task)
            case Sent(_, JobMoved(key, job)) if job is not None and key.task in self._lost:
                self._check_delay(world, key.task)
                del self._lost[key.task]
            case JobHanded() if event.is_brought:
                self._brought(world.by_id[event.leader], peer, event)
            case AttemptsFailed():
                for attempt in event.attempts:
                    self._ended(world, peer, attempt[0])
            case TasksSettled():
                for settled in event.settled:
                    self._ended(world, peer, settled.task)
                    self._settled.add(settled.task)
            case JobFinished() if event.status in (AWAY, ANEW):
                self._out.pop(event.task, None)
            case JobFinished() if event.status == LOST:
                self._worker_lost(world, peer, event)
            case Sent(to, Rejected() as rejected) if rejected.reason != NOT_HELD:
                self._rejected(world.by_id[to], peer, rejected)
            case PeerStarted() if peer.starts > 1:
                self._started_at[peer] = world.now
            case PeerStopped():
                self._stopped(world, peer)
            case LeadershipEnded():
                self._deposed(peer)

    def _ended(self, world: World, peer: SimulatedPeer, task: str) -> None:
        self._out.pop(task, None)
        if (lost := self._lost.get(task)) is not None:
            world.coverage[f"an attempt is lost with its {lost[2]}"] += 1
            if peer is lost[0]:
                self._check_delay(world, task)
            del self._lost[task]

    def _brought(self, leader: SimulatedPeer, peer: SimulatedPeer, job: JobHanded) -> None:
        view = None if leader.core is None else leader.core.tasks.view(job.task)
        if view is not None and view.state == RUNNING:
            self._out[job.task] = (leader, peer.peer, job.attempt)

    def _rejected(self, leader: SimulatedPeer, peer: SimulatedPeer, rejected: Rejected) -> None:
        """Forget attempts that a peer refuses to run, because they cannot be lost with it."""
        for key in rejected.jobs:
            if self._out.get(key.task) == (leader, peer.peer, key.attempt):
                del self._out[key.task]

    def _check_delay(self, world: World, task: str) -> None:
        leader, since, lost_with = self._lost[task]
        late = world.now - max(since, *(each.paused_until for each in world.peers))
        if lost_with == "peer" and task in self._on_workers:
            late -= MOVING_NS + SWEEP_NS
        if late > self._within_ns and not world.promises.may_repeat(task):
            raise Violation(f"losses-seen: {leader.name} has not found {task} lost in {late} ns")

    def _deposed(self, peer: SimulatedPeer) -> None:
        self._out = {task: out for task, out in self._out.items() if out[0] is not peer}
        self._lost = {task: lost for task, lost in self._lost.items() if lost[0] is not peer}

    def _stopped(self, world: World, peer: SimulatedPeer) -> None:
        self._deposed(peer)
        for task, (leader, worker, _) in tuple(self._out.items()):
            if worker == peer.peer:
                self._lost[task] = (leader, world.now, "peer")
                del self._out[task]
        # With a second peer missing, a leader may lack the majority to record the loss.
        if self._missing(world) - {peer}:
            self._lost.clear()

    def _worker_lost(self, world: World, peer: SimulatedPeer, job: JobFinished) -> None:
        leader = world.by_id[job.leader]
        is_current = self._out.get(job.task) == (leader, peer.peer, job.attempt)
        if is_current and len(self._missing(world)) <= 1:
            self._lost[job.task] = (leader, world.now, "worker")
            del self._out[job.task]

    def _missing(self, world: World) -> set[SimulatedPeer]:
        starting = {peer for peer, at in self._started_at.items() if at + CAUGHT_UP_NS > world.now}
        return starting | {peer for peer in world.peers if peer.starts and peer.core is None}

    def finish(self, world: World) -> None:
        """Check that every lost attempt that somebody waits for has been noticed.

        A restored disk may start a task again that has already ended. Its partition drops that
        duplicate when it is imported, so nobody waits for the duplicate's attempt.
        """
        for task in self._lost:
            if not (task in self._settled and world.promises.may_repeat(task)):
                raise Violation(f"losses-seen: {task} is still out")


class NobodyWaitsBehindASlowOne:
    """No job waits for a place at one peer while another one has had nothing to do for long."""

    hears = (PeerStarted, Rejected)

    def __init__(self, applies: bool) -> None:
        """Only where every task may run at every peer, and all of them are well."""
        self._applies = applies
        self._is_looking = False
        self._waits: dict[tuple[str, bytes], Instant] = {}
        self._idles: dict[tuple[str, bytes], Instant] = {}
        """Since when jobs of a skill have waited at a peer, or none has run there."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Begins to look with the first peer."""
        match event:
            case PeerStarted() if self._applies and not self._is_looking:
                self._is_looking = True
                world.after(LOOK_NS, lambda: self._look(world))
            case Sent(_, Rejected(reason=reason)) if reason == RETURNED:
                world.coverage["a task comes back from a slow slot"] += 1

    def _look(self, world: World) -> None:
        waits, idles = self._waits, self._idles
        self._waits, self._idles = {}, {}
        for peer in world.peers:
            for busy in peer.core.tasks.occupancy if peer.core is not None else ():
                key = (busy.skill, peer.peer)
                if busy.waiting:
                    self._waits[key] = waits.get(key, world.now)
                elif not busy.running:
                    self._idles[key] = idles.get(key, world.now)
        for (skill, where), since in self._waits.items():
            for (other, idle), rested in self._idles.items():
                if other == skill and world.now - max(since, rested) > IN_VAIN_NS:
                    names = world.by_id[where].name, world.by_id[idle].name
                    raise Violation(
                        f"nobody-waits-in-vain: {skill} waits at {names[0]}, and {names[1]} idles"
                    )
        world.after(LOOK_NS, lambda: self._look(world))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class EndsArePushed:
    """A peer that has to ask for a result does so only after a second, so its caller would wait."""

    def __init__(self, applies: bool) -> None:
        """Only where no leader is lost between an acknowledgement and the result."""
        self.hears = (TasksSettled, SubmitBatch, SubmitAnswer, TasksEnded) if applies else ()
        self._done: set[str] = set()
        self._unsent: dict[tuple[bytes, str], int] = {}
        """The request of each repeated call that lacks its result, by its peer and its task."""
        self._accepted: set[tuple[bytes, int]] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the calls of tasks that are done, and what their leaders send back."""
        match event:
            case TasksSettled():
                self._done.update(each.task for each in event.settled if each.state == DONE)
            case Sent(_, SubmitBatch(is_followed=True, is_dry_run=False) as batch):
                for spec in msgspec.msgpack.decode(batch.specs, type=list[TaskSpec]):
                    if (task := spec.id or keyed_id(spec.space, spec.key)) in self._done:
                        world.coverage["a call repeats the key of a task that is done"] += 1
                        self._unsent[peer.peer, task] = batch.request
            case Sent(to, SubmitAnswer(request, copies)) if copies:
                self._accepted.add((to, request))
            case Sent(to, TasksEnded(ends, round=0)):  # Any other round answers a question.
                for end in ends:
                    self._unsent.pop((to, end.task), None)

    def finish(self, world: World) -> None:
        """Check that each of those calls that was accepted was also sent its result."""
        for (peer, task), request in self._unsent.items():
            if (peer, request) in self._accepted:
                raise Violation(f"ends-are-pushed: {world.by_id[peer].name} must ask for {task}")
