"""One idempotency key names one task, wherever and however often it is submitted.

The key of a call of an actor is scoped to that actor.

The other checkers know a task by its id alone, so they notice two tasks under one id.

Invariants:
    one-key-one-task: a key gives the same id at every peer, and no id is given twice. A handler may
        be given a stand-in for a keyed child, which never runs and has no other result than that.
"""

import msgspec

from protocols.tasks.events import ChildrenAccepted, TasksAccepted, TasksSettled
from protocols.tasks.state.task import DONE
from simulations.world.observations import ChildTold, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class OneKeyOneTask:
    """A key gives the same id at every peer, and no two keys give one id."""

    hears = (TasksAccepted, ChildrenAccepted, ChildTold, JobHanded, TasksSettled)

    def __init__(self) -> None:
        self._task_of: dict[str, str] = {}
        self._name_of: dict[str, tuple[int, int] | str] = {}
        self._stand_ins: dict[str, str] = {}
        self._ran: set[str] = set()
        self._results: dict[str, bytes] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares the ids that a request was answered with."""
        match event:
            case ChildTold() if event.key:
                self._named(event.key, event.child, peer)
                if event.stand_in:
                    world.coverage["a child stands in for a task of another partition"] += 1
                    self._stand_ins[event.stand_in] = event.child
            case JobHanded():
                self._ran.add(event.task)
            case TasksSettled():
                done = (each for each in event.settled if each.state == DONE)
                self._results.update({each.task: bytes(each.value) for each in done})
            case TasksAccepted() | ChildrenAccepted() if event.request:
                self._accepted(world, peer, event.request, event.tasks)

    def _accepted(
        self, world: World, peer: SimulatedPeer, request: int, tasks: tuple[str, ...]
    ) -> None:
        for index, (task, spec) in enumerate(zip(tasks, world.requests[request], strict=True)):
            if spec.parent:
                continue  # A later attempt is given the same child.
            address = world.turns.address_of(spec) if spec.key else None
            key = spec.key if address is None else f"{spec.key} of {tuple(address)}"
            if key:
                self._named(key, task, peer)
            name = key or (request, index)
            if self._name_of.setdefault(task, name) != name:
                raise Violation(f"one-key-one-task: {task} is given twice by {peer.name}")

    def _named(self, key: str, task: str, peer: SimulatedPeer) -> None:
        if self._task_of.setdefault(key, task) != task:
            raise Violation(f"one-key-one-task: {key} is {task} at {peer.name} too")

    def finish(self, world: World) -> None:
        """Compares each stand-in with the task that it stands for."""
        for stand_in, task in self._stand_ins.items():
            results = {self._results[each] for each in (stand_in, task) if each in self._results}
            if stand_in in self._ran or (len(results) > 1 and not world.promises.may_repeat(task)):
                raise Violation(f"one-key-one-task: {stand_in} is a second task beside {task}")
