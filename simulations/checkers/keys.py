"""One idempotency key names one task, wherever and however often it is submitted.

The other checkers know a task by its id alone, so they notice two tasks under one id.

Invariants:
    one-key-one-task: a key gives the same id at every peer, and no id is given twice.
"""

import msgspec

from protocols.tasks.events import ChildrenAccepted, TasksAccepted
from simulations.observations import ChildTold
from simulations.peer import SimulatedPeer
from simulations.world import Violation, World


class OneKeyOneTask:
    """A key gives the same id at every peer, and no two keys give one id."""

    hears = (TasksAccepted, ChildrenAccepted, ChildTold)

    def __init__(self) -> None:
        self._task_of: dict[str, str] = {}
        self._name_of: dict[str, tuple[int, int] | str] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares the ids that a request was answered with."""
        if isinstance(event, ChildTold) and event.key:
            self._named(event.key, event.child, peer)
        if not isinstance(event, TasksAccepted | ChildrenAccepted) or not event.request:
            return
        pairs = zip(event.tasks, world.requests[event.request], strict=True)
        for index, (task, spec) in enumerate(pairs):
            if spec.parent and not spec.key:
                continue  # A later attempt is given the same child.
            if spec.key:
                self._named(spec.key, task, peer)
            name = spec.key or (event.request, index)
            if self._name_of.setdefault(task, name) != name:
                raise Violation(f"one-key-one-task: {task} is given twice by {peer.name}")

    def _named(self, key: str, task: str, peer: SimulatedPeer) -> None:
        if self._task_of.setdefault(key, task) != task:
            raise Violation(f"one-key-one-task: {key} is {task} at {peer.name} too")

    def finish(self, world: World) -> None:
        """Nothing is left to say."""
