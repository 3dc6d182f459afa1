"""What agents say of themselves is kept to: labels, sickness, and who poisoned whom.

Invariants:
    labels-kept: no task begins at a peer that lacks a label which it asks for.
    sick-begin-nothing: nothing begins with an agent that said that it cannot work, but what its
        peer had for it before, and was writing to its disk.
    poison-stopped: a task that ends whoever runs it is never done, and costs two peers a worker
        process, where nobody is stopped or cut off.
    innocents-go-free: nobody who only ran beside a poison task is taken for one, where nothing else
        ends processes.
"""

import msgspec

from protocols.tasks.commands import TaskSpec
from protocols.tasks.events import ChildrenAccepted, TasksAccepted, TasksSettled
from simulations.world.modelled_agents import POISON
from simulations.world.observations import AgentsTold, JobFinished, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

POISONED = "PoisonTask"
PEERS_LOST = 2
"""So many peers lose a worker process to a task, and no more."""


class AgentsAreHeeded:
    """Nothing begins where its labels are missing or the agent is sick; poison is stopped.

    How many peers a poison task costs, and that nobody else is taken for one, is said only of
    runs in which it is the only one and no peer is stopped, cut off or killed.
    """

    hears = (TasksAccepted, ChildrenAccepted, AgentsTold, JobHanded, JobFinished, TasksSettled)

    def __init__(self, is_poison_clear: bool) -> None:
        """`is_poison_clear`: only the poison task ends processes."""
        self._is_poison_clear = is_poison_clear
        self._specs: dict[str, TaskSpec] = {}
        """Tasks that ask for labels, and poison."""
        self._hit: dict[str, dict[bytes, None]] = {}
        """The peers that lost a worker to each poison task."""
        self._on_their_way: dict[tuple[bytes, str], int] = {}
        """Jobs for sick agents that their peer had begun, and not handed over yet."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows tasks from their acceptance to their end."""
        match event:
            case TasksAccepted() | ChildrenAccepted() if event.request in world.requests:
                specs = world.requests[event.request]
                for task, spec in zip(event.tasks, specs, strict=True):
                    if spec.requires or POISON in msgspec.msgpack.decode(spec.input):
                        self._specs[task] = spec
            case AgentsTold():
                for skill, version in peer.sick:
                    self._on_their_way[peer.peer, skill] = _on_their_way(
                        world, peer, skill, version
                    )
            case JobHanded():
                self._handed(peer, event)
            case JobFinished() if event.task in self._specs and event.status == "crashed":
                self._crashed(world, peer, event.task)
            case TasksSettled():
                for settled in event.settled:
                    self._ended(world, settled.task, settled.state, settled.error_kind)

    def _handed(self, peer: SimulatedPeer, event: JobHanded) -> None:
        if (event.skill, "1") in peer.sick:
            left = self._on_their_way[peer.peer, event.skill] = (
                self._on_their_way[peer.peer, event.skill] - 1
            )
            if left < 0:
                raise Violation(f"sick-begin-nothing: {peer.name} begins {event.skill} though sick")
        spec = self._specs.get(event.task)
        labels = peer.labels if event.labels is None else event.labels
        if spec is not None and not set(spec.requires) <= set(labels):
            raise Violation(f"labels-kept: {peer.name} lacks what {event.task} asks for")

    def _crashed(self, world: World, peer: SimulatedPeer, task: str) -> None:
        if POISON not in msgspec.msgpack.decode(self._specs[task].input):
            return
        hit = self._hit.setdefault(task, {})
        hit[peer.peer] = None
        world.coverage["poison ends a worker"] += 1
        if self._is_poison_clear and len(hit) > PEERS_LOST:
            raise Violation(f"poison-stopped: {task} ended workers of {len(hit)} peers")

    def _ended(self, world: World, task: str, state: str, kind: str) -> None:
        is_poison = task in self._hit
        if is_poison and state == "done":
            raise Violation(f"poison-stopped: {task} is done, and ends whoever runs it")
        if kind != POISONED:
            return
        world.coverage["poison is stopped" if is_poison else "taken for poison"] += 1
        if self._is_poison_clear and not is_poison:
            raise Violation(f"innocents-go-free: {task} only ran beside a poison task")

    def finish(self, world: World) -> None:
        """Nothing is left to say: that every task ends, others watch."""


def _on_their_way(world: World, peer: SimulatedPeer, skill: str, version: str) -> int:
    assert peer.core is not None, "it was just told"
    assert peer.workers is not None, "a running peer has workers"
    begun = sum(
        each.running + each.waiting
        for each in peer.core.tasks.occupancy
        if (each.skill, each.version) == (skill, version)
    )
    handed = (world.workflows.skill_of(task) for _, task, _ in peer.workers.handlings)
    return begun - sum(each == skill for each in handed)
