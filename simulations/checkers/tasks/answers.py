"""Every submission is answered as long as its peer lives, and the answer is true.

Invariants:
    requests-answered: every submission is answered once, and soon while its peer lives. A handler's
        may wait for as long as its partition has no leader.
    refused-is-void: a task never runs if every submission of its key was refused, unless a refusal
        said that the outcome is unknown. A workflow's call that is withdrawn after its task was
        accepted does not count as refused.
"""

from collections import Counter
from collections.abc import Iterable

import msgspec

from protocols.machine import SECOND_NS, Instant
from protocols.tasks.events import ChildrenAccepted, SubmissionRefused, TasksAccepted
from simulations.world.observations import Asked, JobHanded, PeerStopped, RequestRefused
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

PATIENCE_NS = 15 * SECOND_NS
"""Longer than a caller's key waits for its partition."""
ENDED_ATTEMPT = ("Stopped", "Superseded")
"""Refusals of a handler's open calls, which tell it that their outcome is unknown."""


class RequestsAreAnswered:
    """A submission that was not refused at once is accepted, or refused later, and soon."""

    hears = (
        Asked, TasksAccepted, ChildrenAccepted, SubmissionRefused, RequestRefused, PeerStopped,
        JobHanded,
    )  # fmt: skip

    def __init__(self) -> None:
        self._open: dict[int, tuple[SimulatedPeer, Instant]] = {}
        self._unrefused: Counter[str] = Counter()
        """How many submissions of each keyed task may have had an effect."""
        self._ran: dict[str, None] = {}
        self._children: set[str] = set()
        """The tasks that leaders have accepted for handlers."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follow requests."""
        match event:
            case Asked():
                self._open[event.request] = (peer, world.now)
                self._unrefused.update(_keyed_tasks(world, event.request))
            case TasksAccepted() | ChildrenAccepted() if event.request:
                self._answered(event.request)
            case TasksAccepted() if event.parent:
                self._children.update(event.tasks)
            case SubmissionRefused() | RequestRefused() if event.request:
                self._answered(event.request)
                # A call that was on its way when its attempt ended has an unknown outcome.
                was_under_way = isinstance(event, SubmissionRefused) and event.kind in ENDED_ATTEMPT
                if event.kind != "Unconfirmed" and not was_under_way:
                    tasks = _keyed_tasks(world, event.request)
                    if event.kind == "Withdrawn":
                        # This may answer a second copy of a request whose first answer was lost.
                        tasks = [task for task in tasks if task not in self._children]
                    self._unrefused.subtract(tasks)
                    # By the end, a client that has tried again would have hidden a false refusal.
                    if not _is_of_handler(world, event.request):
                        self._check_void(tasks)
            case JobHanded() if event.task in self._unrefused:
                self._ran[event.task] = None
            case PeerStopped():
                self._open = {key: each for key, each in self._open.items() if each[0] is not peer}

    def _answered(self, request: int) -> None:
        if self._open.pop(request, None) is None:
            raise Violation(f"requests-answered: request {request} is answered again")

    def _check_void(self, tasks: Iterable[str]) -> None:
        for task in tasks:
            if task in self._ran and not self._unrefused[task]:
                raise Violation(f"refused-is-void: {task} was refused, and has run")

    def finish(self, world: World) -> None:
        """Check that requests were answered in time, and no refused task ran."""
        self._check_void(self._ran)
        for request, (peer, asked_at) in self._open.items():
            if not _is_of_handler(world, request) and asked_at + PATIENCE_NS < world.now:
                raise Violation(f"requests-answered: {peer.name} never answered request {request}")


def _is_of_handler(world: World, request: int) -> bool:
    return any(spec.parent for spec in world.requests.get(request, ()))


def _keyed_tasks(world: World, request: int) -> list[str]:
    """Return the ids of the tasks of a request that have keys."""
    specs = world.requests.get(request, ())
    return [world.turns.keyed_id(spec) for spec in specs if spec.key]
