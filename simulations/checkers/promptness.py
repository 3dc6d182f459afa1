"""Nothing waits without need: not for the dead to be found out, nor behind something slow.

Invariants:
    losses-seen: where links work, what a dead process ran is seen as lost within half a second.
    nobody-waits-in-vain: no job waits for a place at one peer while another that could run it has
        had nothing to do for a second.
"""

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.partitions.events import LeadershipEnded
from protocols.tasks.events import AttemptsFailed, AttemptsStarted, TasksSettled
from protocols.tasks.messages import ANEW, AWAY, RETURNED, Rejected
from simulations.observations import JobFinished, PeerStarted, PeerStopped, Sent
from simulations.peer import SimulatedPeer
from simulations.world import Violation, World

PROMPT_NS = 500 * MILLISECOND_NS
CAUGHT_UP_NS = 5 * SECOND_NS
"""The replicas of a peer that has started count towards a majority again after this long."""
IN_VAIN_NS = SECOND_NS
"""Custodians that compete for few slots take some hundred milliseconds to hand them round."""
LOOK_NS = 50 * MILLISECOND_NS


class LossesAreSeenAtOnce:
    """Where no link is cut and nobody is held up, a closed port frees the work behind it."""

    hears = (
        AttemptsStarted, AttemptsFailed, TasksSettled, JobFinished, PeerStarted, PeerStopped,
        LeadershipEnded,
    )  # fmt: skip

    def __init__(self, applies: bool) -> None:
        """Only in scenarios whose links always work."""
        self._applies = applies
        self._out: dict[str, tuple[SimulatedPeer, bytes]] = {}
        """The leader and the worker of each task that has an attempt."""
        self._lost: dict[str, tuple[SimulatedPeer, Instant]] = {}
        self._started_at: dict[SimulatedPeer, Instant] = {}
        self._settled: set[str] = set()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows attempts, and the deaths of the peers they are at."""
        if not self._applies:
            return
        match event:
            case AttemptsStarted():
                for key in event.attempts:
                    self._ended(world, peer, key.task)
                    self._out[key.task] = (peer, event.peer)
            case AttemptsFailed():
                for attempt in event.attempts:
                    self._ended(world, peer, attempt[0])
            case TasksSettled():
                for settled in event.settled:
                    self._ended(world, peer, settled.task)
                    self._settled.add(settled.task)
            case JobFinished() if event.status in (AWAY, ANEW):
                self._out.pop(event.task, None)
            case PeerStarted() if peer.starts > 1:
                self._started_at[peer] = world.now
            case PeerStopped():
                self._stopped(world, peer)
            case LeadershipEnded():
                self._deposed(peer)

    def _ended(self, world: World, peer: SimulatedPeer, task: str) -> None:
        self._out.pop(task, None)
        lost = self._lost.pop(task, None)
        if lost is not None:
            world.coverage["an attempt is lost with its peer"] += 1
            late = world.now - lost[1]
            if late > PROMPT_NS and peer is lost[0] and not world.promises.may_repeat(task):
                raise Violation(f"losses-seen: {peer.name} finds {task} lost after {late} ns")

    def _deposed(self, peer: SimulatedPeer) -> None:
        self._out = {task: out for task, out in self._out.items() if out[0] is not peer}
        self._lost = {task: lost for task, lost in self._lost.items() if lost[0] is not peer}

    def _stopped(self, world: World, peer: SimulatedPeer) -> None:
        self._deposed(peer)
        for task, (leader, worker) in tuple(self._out.items()):
            if worker == peer.peer:
                self._lost[task] = (leader, world.now)
                del self._out[task]
        # With a second peer missing, a leader may lack the majority to record the loss.
        if any(
            other.core is None
            or self._started_at.get(other, -CAUGHT_UP_NS) + CAUGHT_UP_NS > world.now
            for other in world.peers
            if other.starts and other is not peer
        ):
            self._lost.clear()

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
