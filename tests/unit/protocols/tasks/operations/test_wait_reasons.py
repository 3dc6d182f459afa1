"""A lookup says why no host takes a queued task."""

from protocols.machine import MILLISECOND_NS
from tests.support.protocols.members import up
from tests.support.tasks.mesh import Mesh, skill, spec


def test_a_skill_that_is_sick_at_every_host_is_named():
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 1))
    made.run(10 * MILLISECOND_NS)
    hosted = (("echo", "1", skill().digest()),)
    made["a"].command(up(made["b"].id, made["b"].boot, hosted, name="b", sick=(("echo", "1"),)))
    (task,) = made["a"].submit(spec(strategy="least_loaded"))
    assert made.look_up("b", task).view.waits_for.startswith("a healthy host")
