"""A mesh with several leaders, and lists of their tasks."""

from typing import Any

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import Mesh, skill


def answer(made: Mesh, name: str, command: msgspec.Struct, kind: Any, run_ns: int = 0) -> Any:
    """What a peer is told of its command, within a moment or `run_ns`."""
    made[name].command(command)
    made.run(run_ns or 50 * MILLISECOND_NS)
    return next(event for event in made[name].seen(kind) if event.request == command.request)


def listed(made: Mesh, name: str, **fields: Any) -> events.TasksListed:
    made.request += 1
    command = commands.ListTasks(made.request, **fields)
    told: events.TasksListed = answer(made, name, command, events.TasksListed, 3 * SECOND_NS)
    return told


def plain(*names: str) -> Mesh:
    """Return a mesh of three, in which each of these peers leads a partition and hosts a skill."""
    leaders = "".join(names)
    made = founded(workers=leaders, hosted=[(skill(retries=1), 4)], partitions=len(names))
    made.lead_one_each(leaders)
    return made
