"""A mesh with several replicas that has started, and elected its leaders."""

from typing import Any

from protocols.machine import MILLISECOND_NS
from protocols.tasks.parameters import TaskParameters
from tests.support.tasks.handlers import workflow
from tests.support.tasks.mesh import Mesh, Run, skill

HOSTED = tuple((one, 8) for one in (skill(), skill("plain"), workflow()))


def keeping(age_ns: int, **fields: Any) -> TaskParameters:
    """Return parameters with which every ended task and key is kept for this long."""
    ages = ("settled_age_ns", "runs_age_ns", "keys_age_ns", "least_age_ns", "resident_ns")
    return TaskParameters(**dict.fromkeys(ages, age_ns) | fields)


def founded(
    run: Run | None = None,
    founders: str = "abc",
    workers: str = "w",
    hosted: Any = HOSTED,
    **fields: Any,
) -> Mesh:
    """Return a mesh in which `a` leads all partitions, and only the `workers` run handlers."""
    made = Mesh(*dict.fromkeys(founders + workers), founders=founders, **fields)
    for name in made.peers:
        made.start(name, *(hosted if name in workers else ()), run=run)
    made.lead("a")
    made.run(50 * MILLISECOND_NS)
    return made
