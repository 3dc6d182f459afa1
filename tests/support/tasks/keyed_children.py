"""Workflows that call children with keys."""

from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import hanging, spec


def mesh(leaders, **fields):
    """Return a mesh with three partitions, and a key of the last one."""
    made = founded(hanging, partitions=3, **fields)
    for partition, name in enumerate(leaders):
        made.lead(name, partition)
    return made, made.key_in(2)


def caller(made, partition, skill="flow"):
    (task,) = made.submit("w", spec(skill, key=made.key_in(partition)))
    return Attempt(made, task)
