"""Work goes on while links are cut, as long as every two peers can reach a common third one.

Invariants:
    work-passes-cut-links: once lasting cuts have been noticed, every submission is answered within
        three seconds, and never as unavailable or unconfirmed.
"""

import msgspec

from protocols.machine import SECOND_NS, Instant
from protocols.tasks.events import ChildrenAccepted, SubmissionRefused, TasksAccepted
from simulations.plan import Plan
from simulations.schedule import Cut
from simulations.world.observations import Asked, RequestRefused
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

NOTICED_NS = 12 * SECOND_NS
"""By then gossip has probed each member of a small mesh, and elections have ended."""
ANSWERED_NS = 3 * SECOND_NS
PEERS_MOST = 5


def has_only_lasting_cuts(plan: Plan) -> bool:
    """Return whether all faults are cuts that last throughout, too few to separate two peers."""
    scenario = plan.scenario
    peers = scenario.peers - scenario.spares
    is_fit = not scenario.liars and 0 < len(plan.faults) <= peers - 2 and peers <= PEERS_MOST
    return is_fit and all(
        isinstance(fault, Cut) and not fault.at_ms and fault.for_ms >= scenario.duration_s * 1000
        for fault in plan.faults
    )


class WorkPassesCutLinks:
    """Submissions are accepted while the cuts last, and not only after they have healed."""

    hears = (Asked, TasksAccepted, ChildrenAccepted, SubmissionRefused, RequestRefused)

    def __init__(self, applies: bool) -> None:
        """It applies only to plans with `has_only_lasting_cuts`."""
        self._applies = applies
        self._noticed_at: Instant | None = None
        self._open: dict[int, SimulatedPeer] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow the submissions that are made while the cuts last."""
        match event:
            case Asked(request) if self._applies and not world.is_at_peace:
                if self._noticed_at is None:
                    self._noticed_at = world.now + NOTICED_NS
                if world.now >= self._noticed_at:
                    self._open[request] = peer
                    world.after(ANSWERED_NS, lambda: self._overdue(request))
            case TasksAccepted() | ChildrenAccepted() if event.request in self._open:
                del self._open[event.request]
                world.coverage["a submission is accepted while links are cut"] += 1
            case SubmissionRefused() | RequestRefused() if event.request in self._open:
                del self._open[event.request]
                if event.kind in ("Unavailable", "Unconfirmed"):
                    raise Violation(f"work-passes-cut-links: {peer.name} says {event.kind}")

    def _overdue(self, request: int) -> None:
        if request in self._open:
            name = self._open[request].name
            raise Violation(f"work-passes-cut-links: {name} has not answered request {request}")

    def finish(self, world: World) -> None:
        """Nothing is left to say."""
