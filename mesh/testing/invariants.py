"""What is checked while a test runs, and how a mesh is brought to rest at its end.

These are the simulator's checkers, those aside that know what modelled handlers
compute, or that hold only where a scenario says beforehand what may go wrong.
"""

from collections.abc import Callable

import msgspec

from mesh.testing.long_waits import is_away, kept
from protocols.tasks.commands import AttachTasks, CancelTasks
from simulations.checkers.accepted import AcceptedTasksEnd
from simulations.checkers.acknowledged import AcknowledgedResultsCount
from simulations.checkers.answers import RequestsAreAnswered
from simulations.checkers.attempts import AttemptsRunOnce, ResultsAreEarned
from simulations.checkers.ballots import BallotsAreSound, NobodySignsAgainstItself
from simulations.checkers.blame import NobodyHonestIsBlamed
from simulations.checkers.board import (
    BoardConverges,
    BoardKeepsWhatItAcknowledged,
    BoardMemoryFollowsLiveData,
)
from simulations.checkers.children import ChildrenFollow
from simulations.checkers.claims import ClaimsAreHonoured
from simulations.checkers.ends import CancelledStaysCancelled, EndsHaveReasons
from simulations.checkers.exclusive import ExclusiveTasks
from simulations.checkers.keys import OneKeyOneTask
from simulations.checkers.membership import MembershipConverges, OnlyTheAdmittedAreMembers
from simulations.checkers.nothing_left import CoresHoldTheirInvariants, NothingIsLeft
from simulations.checkers.ordered_log import LogIsLinearisable, OneLog
from simulations.checkers.panels import PanelsAreDrawn
from simulations.checkers.slots import OneWinnerPerSlot
from simulations.models.certificates import Electorate
from simulations.observations import CancelAsked, PeerStarted
from simulations.peer import SimulatedPeer
from simulations.world import Checker, Violation, World

PEACE_S = 60.0
"""So long after faults stop everything has ended, but for handlers that still run."""
STOPPING_S = 30.0
"""So long after they are told to, those have stopped, too."""
CONVERGED_S = 45
"""So long after faults stop every peer sees every other: three push-pulls."""
LEASES_S = 8
"""So long after its issuer has died a slot is free again."""
QUIET_S = 1.0
QUESTIONS = 1 << 48
"""Where the numbers of our own requests begin."""

Advance = Callable[[Callable[[], object], float], bool]
"""Lets time pass until something holds, or so many virtual seconds."""


class Invariants:
    """The checkers of one mesh; itself one of them, to ask again after a restart."""

    hears = (PeerStarted,)

    def __init__(self) -> None:
        self._accepted = AcceptedTasksEnd()
        self._electorate = Electorate()
        self._number = QUESTIONS

    def checkers(self) -> tuple[Checker, ...]:
        """All of them."""
        log = OneLog(self._electorate)
        return (
            self._accepted,
            OneKeyOneTask(),
            AttemptsRunOnce(),
            ResultsAreEarned(),
            OneWinnerPerSlot(),
            ClaimsAreHonoured(),
            AcknowledgedResultsCount(),
            EndsHaveReasons(can_fail=True),
            CancelledStaysCancelled(),
            ChildrenFollow(),
            RequestsAreAnswered(),
            NobodyHonestIsBlamed(),
            OnlyTheAdmittedAreMembers(),
            CoresHoldTheirInvariants(),
            MembershipConverges(),
            NothingIsLeft(),
            BoardConverges(),
            BoardKeepsWhatItAcknowledged(),
            BoardMemoryFollowsLiveData(),
            BallotsAreSound(self._electorate),
            NobodySignsAgainstItself(self._electorate),
            log,
            LogIsLinearisable(self._electorate, log),
            PanelsAreDrawn(self._electorate, log),
            ExclusiveTasks(log, is_timely=False),
            self,
        )

    def begin(self, world: World) -> None:
        """Takes the world, before anybody starts in it."""
        self._electorate.read(world)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """A peer is back: what it accepted and did not tell the end of is asked for again."""
        world.after(1, lambda: self._attach(peer))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""

    def _attach(self, peer: SimulatedPeer) -> None:
        tasks = tuple(task for custodian, task in self.open_tasks if custodian == peer.peer)
        if peer.core is not None and tasks:
            self._number += 1
            peer.submit(AttachTasks(self._number, tasks))

    @property
    def open_tasks(self) -> list[tuple[bytes, str]]:
        """Tasks that were accepted, and whose end was not told: (custodian, task)."""
        settled = self._accepted.settled
        return [key for key in self._accepted.accepted if key not in settled]

    def rest(self, world: World, advance: Advance) -> None:
        """Lets a mesh without faults come to its end.

        Raises:
            Violation: a task is accepted, and nothing happens to it any more.
        """
        if not advance(lambda: not self.open_tasks, PEACE_S):
            # An end that came to count as its shard changed hands is told only to whoever asks.
            for peer in world.peers:
                self._attach(peer)
        if not advance(lambda: not self.open_tasks, QUIET_S):
            stuck = [key for key in self.open_tasks if not _is_away(world, *key)]
            runs = any(peer.workers is not None and peer.workers.handlings for peer in world.peers)
            if stuck and not runs:
                names = [f"{world.by_id[who].name} {task}" for who, task in stuck[:5]]
                raise Violation(f"no-accepted-task-lost: nothing runs, and there are {names}")
            for custodian, task in self.open_tasks:
                self._number += 1
                found = kept(world, custodian, task)
                peer = world.by_id[custodian] if found is None else found[0]
                world.observe(peer, CancelAsked(task))
                peer.submit(CancelTasks(self._number, task, "the mesh of a test ends"))
            advance(lambda: not self.open_tasks, STOPPING_S)
        advance(lambda: False, QUIET_S)

    def converge(self, world: World, advance: Advance) -> None:
        """Lets a mesh that had faults find itself again, and leases of the dead run out."""
        for second in range(CONVERGED_S):
            advance(lambda: False, 1.0)
            if second >= LEASES_S and _has_converged(world):
                return


def _is_away(world: World, custodian: bytes, task: str) -> bool:
    """Whether a task waits for somebody, for the time, or for its turn."""
    found = kept(world, custodian, task)
    return found is not None and (is_away(found[1]) or found[1].is_held)


def _has_converged(world: World) -> bool:
    try:
        MembershipConverges().finish(world)
        BoardConverges().finish(world)
    except Violation:
        return False
    return True
