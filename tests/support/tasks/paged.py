"""Meshes whose leaders keep so little in memory that a few tasks are enough to be paged out."""

import json
from typing import Any

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import AWAY, Step
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows import tables
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.handlers import timed
from tests.support.tasks.mesh import Mesh, skill, spec

LITTLE = {"resident_tasks": 1, "resident_ns": SECOND_NS, "page_out_ns": 10 * MILLISECOND_NS}


def little_memory(**fields: Any) -> TaskParameters:
    return TaskParameters(**LITTLE | fields)


def with_terms(name, **terms):
    return skill(name, input_schema=json.dumps({"x-mesh": terms}).encode())


def is_paged_out(made: Mesh, task: str) -> bool:
    key = tables.prefix_of(task) + tables.PAGED_OUT
    return any(key in made.rows(partition) for partition in range(made.count))


def in_memory(made: Mesh) -> int:
    """Return how many tasks all peers have in memory."""
    return sum(len(peer.tasks._store.tasks) for peer in made.up())  # noqa: SLF001


def suspended(made: Mesh, step: Step, **fields: Any) -> str:
    """Return a workflow that is suspended until a step ends. Its handler has to be `hanging`."""
    flow = Attempt(made, *made.submit("w", spec("flow", **fields)))
    flow.begin(step)
    flow.end(AWAY, [step.place])
    return flow.task


def push_out(made, *tasks):
    """Have other tasks wait, so that these have no room in memory."""
    made.submit("w", *[spec(terms=Terms(delay_ms=10**9))] * 2)
    suspended(made, timed("1", "receive", 0, "never"))
    made.run(2 * SECOND_NS)
    assert all(is_paged_out(made, task) for task in tasks)
