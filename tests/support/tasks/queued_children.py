"""Workflows whose children wait in a queue that is longer than memory."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import AWAY, Assign
from protocols.tasks.parameters import TaskParameters
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import workflow
from tests.support.tasks.mesh import echo, hanging, skill, spec
from tests.support.tasks.paged import little_memory

SHORT = TaskParameters()
LONG = little_memory(resident_tasks=4)
both = pytest.mark.parametrize("parameters", [SHORT, LONG], ids=["resident", "paged"])


def mesh(parameters=LONG, called=None, **fields):
    """Return a mesh whose only slot for `echo` is taken by a task that hangs until `drain`."""
    hosted = ((called or skill(), 1), (workflow(), 8))
    made = founded(hanging, hosted=hosted, parameters=parameters, **fields)
    made.blocker = Attempt(made, *made.submit("w", spec(value="blocker")))
    return made


def call(made, *calls, name="flow", suspends=True, **fields):
    """Start a workflow that calls children with these fields. Return it and them."""
    flow = Attempt(made, *made.submit("w", spec(name, **fields)))
    specs = [spec(place=str(at), **each) for at, each in enumerate(calls, 1)]
    children = made.answer("w", flow.peer.call(flow.job, *specs)).tasks
    if suspends:
        flow.end(AWAY, ["1"])
    return flow.task, list(children)


def one_child_each(made, count, **fields):
    """Return suspended workflows, and the child of each."""
    pairs = [call(made, {"value": at, **fields}) for at in range(count)]
    return [flow for flow, _ in pairs], [child for _, (child,) in pairs]


def drain(made, tasks):
    """Free the slot, and return the order in which the leader starts these tasks."""
    made.run_with(echo(50 * MILLISECOND_NS))
    made.blocker.end()
    made.run_until(lambda: all(map(made.starts, tasks)), 60 * SECOND_NS)
    jobs = [job for _, _, sent in made.sent if isinstance(sent, Assign) for job in sent.jobs]
    return [tasks.index(job.task) for job in jobs if job.task in tasks]
