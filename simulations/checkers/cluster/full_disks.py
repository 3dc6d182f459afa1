"""One host's full disk stays that host's trouble.

These are judged until the first fault of another kind, or the second full disk. What may be deleted
is judged throughout, by `world/deletable_tasks.py`.

Invariants:
    full-disk-refuses-nothing: while one of three or more peers has no room, the others refuse no
        task for lack of space.
    full-disk-is-spared: after some seconds, that peer's store does not grow, and it gets no task
        that another peer could have run.
    full-disk-says-stale: it does not call its blackboard current while it lacks writes that all
        the others have had for some seconds.
"""

from collections import deque

import msgspec

from protocols.blackboard.log.version_vectors import Chain, covers, least
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant
from protocols.tasks.events import SubmissionRefused
from simulations.plan import Plan
from simulations.schedule import DiskTrouble
from simulations.world.observations import DiskCrowded, JobHanded, RequestRefused
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

SETTLED_NS = 4 * SECOND_NS


class FullDiskStaysLocal:
    """Watches the mesh while a full disk is the only fault that it has met."""

    hears = (DiskCrowded, JobHanded, SubmissionRefused, RequestRefused)

    def __init__(self, plan: Plan) -> None:
        scenario, faults = plan.scenario, sorted(plan.faults, key=lambda fault: fault.at_ms)
        self._alone_ns = 0
        """For how long the first fault is the only one, if it fills a disk."""
        has_majority = scenario.peers - scenario.spares >= 3 and not scenario.liars
        match faults:
            case [DiskTrouble(kind="crowded") as first, *later] if has_majority:
                alone_ms = min([first.for_ms, *(each.at_ms - first.at_ms for each in later)])
                self._alone_ns = int(alone_ms * MILLISECOND_NS)
        self._runs_anywhere = not (scenario.load.direct or scenario.load.rare)
        self._full: SimulatedPeer | None = None
        self._since: Instant = NEVER
        self._size = 0
        self._others_had: deque[tuple[Instant, dict[Chain, int]]] = deque()

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Judge refusals and attempts, and look at the full peer with each measurement."""
        if self._full is None and isinstance(event, DiskCrowded):
            self._full, self._since = peer, world.now
        if world.is_at_peace or not 0 <= world.now - self._since < self._alone_ns:
            if peer is self._full and isinstance(event, JobHanded):
                world.coverage["a peer works after its disk was full"] += 1
            return
        is_settled = world.now - self._since >= SETTLED_NS
        match event:
            case SubmissionRefused() | RequestRefused() if event.kind == "NoSpace":
                if peer is not self._full:
                    raise Violation(f"full-disk-refuses-nothing: {peer.name} refuses a task")
            case JobHanded() if is_settled:
                world.coverage["work goes on beside a full disk"] += 1
                if peer is self._full and self._runs_anywhere:
                    raise Violation(f"full-disk-is-spared: {peer.name} runs {event.task}")
            case DiskCrowded(is_full=False):
                self._alone_ns = world.now - self._since
            case DiskCrowded():
                before, self._size = self._size, peer.disk.store.size()
                if is_settled and self._size > before:
                    raise Violation(f"full-disk-is-spared: the store of {peer.name} grows")
                self._compare_boards(world, peer)

    def _compare_boards(self, world: World, full: SimulatedPeer) -> None:
        others = [each.core for each in world.peers if each is not full and each.core is not None]
        self._others_had.append((world.now, least(each.board.prefixes() for each in others)))
        if full.core is None or world.now - self._others_had[0][0] < SETTLED_NS:
            return
        board = full.core.board
        if not covers(board.prefixes(), self._others_had.popleft()[1]):
            world.coverage["a full disk misses writes"] += 1
            if board.freshness.standing(full.clock()).state == "current":
                raise Violation(f"full-disk-says-stale: {full.name} calls an old copy current")

    def finish(self, world: World) -> None:
        """Do nothing, because other checkers see to it that all peers catch up."""
