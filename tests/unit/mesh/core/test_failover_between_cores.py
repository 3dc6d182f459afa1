"""Whole cores in virtual time: one is killed, and another goes on with its tasks."""

from typing import Any

import msgspec
import pytest

from mesh.core.settings import CoreSettings
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.routes import peer_of
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.events import TasksAccepted, TaskView
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Layout, World

SKILL = ModelledSkill("work", 8, timeout_ms=9000, behaviour=Behaviour(duration_ms=1500))


class Accepted:
    """Hears which tasks were accepted, and on how many disks they were then."""

    hears = (TasksAccepted,)

    def __init__(self) -> None:
        self.tasks: dict[str, int] = {}

    def event(self, world: World, peer: SimulatedPeer, event: Any) -> None:
        self.tasks.update(dict.fromkeys(event.tasks, event.copies))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


def views(world: World, task: str) -> list[tuple[str, TaskView]]:
    """Where a task is, and how it stands there."""
    cores = [(peer.name, peer.core) for peer in world.peers if peer.core is not None]
    found = [(name, core.tasks.view(task)) for name, core in cores]
    return [(name, view) for name, view in found if view is not None]


def leader_of(world: World, partition: int) -> bytes:
    return peer_of(world.peers[0].core.partitions.route(partition).leader)


@pytest.mark.parametrize("seed", range(3))
def test_tasks_of_a_peer_that_is_killed_are_finished_by_another(seed: int) -> None:
    accepted = Accepted()
    world = World(seed, 4, CoreSettings(), layout=Layout(count=8), checkers=(accepted,))
    for peer in world.peers:
        peer.start((SKILL,))
    world.run(6 * SECOND_NS)
    first = next(peer for peer in world.peers if peer.peer == leader_of(world, 0))
    inputs = [msgspec.Raw(msgspec.msgpack.encode({"index": index})) for index in range(20)]
    specs = tuple(TaskSpec("work", value) for value in inputs)
    world.submit(first, SubmitTasks(0, specs), lambda request: None)
    world.run(300 * MILLISECOND_NS)
    assert len(accepted.tasks) == 20
    assert min(accepted.tasks.values()) >= 2
    before = {task: view for task in accepted.tasks for _, view in views(world, task)}
    assert {view.leader for view in before.values()} == {first.peer}
    first.stop()
    world.run(15 * SECOND_NS)
    for task in accepted.tasks:
        ((name, view),) = views(world, task)
        assert view.state == "done", f"{name}: {view}"
        survived = [each for each in view.history if each.peer != first.peer]
        assert [each.status for each in survived] == ["ok"]
        assert view.leader == world.peers[int(name[-1]) - 1].peer
    first.start()
    world.run(10 * SECOND_NS)
    assert [view.state for task in accepted.tasks for _, view in views(world, task)] == [
        "done"
    ] * 20
    for peer in world.peers:
        assert peer.core is not None
        peer.core.check()
