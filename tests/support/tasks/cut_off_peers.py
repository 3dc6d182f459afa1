"""A peer that accepts work while it is cut off, and imports it later."""

from protocols.machine import MILLISECOND_NS, SECOND_NS
from tests.support.tasks.founded_mesh import founded


def cut_off(run=None, **fields):
    """Return a mesh whose only worker, `c`, reaches no other peer. The leader knows its skills."""
    made = founded(run, workers="c", founders="abc", **fields)
    made.isolate("c")
    made.run(SECOND_NS)
    return made


def imported(made, task):
    """Heal the mesh, wait for the import of a task, and return its view."""
    made.heal()
    made.run_until(lambda: made.is_recorded(task) and not made["c"].tasks.importing)
    made.run(100 * MILLISECOND_NS)
    view = made.view(task)
    assert (view.partition, view.leader) == (made.partition_of(task), made["a"].id)
    assert made["c"].tasks.view(task) is None
    return view
