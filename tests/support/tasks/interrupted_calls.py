"""A call on the fast path whose client moves to another peer."""

from protocols.machine import SECOND_NS
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, spec

WORK_NS = 20 * SECOND_NS


def with_call(founders, home):
    made = founded(echo(WORK_NS), founders=founders, workers=founders)
    given = spec(key=made.drawn_key(home))
    (task,) = made.submit(home, given, is_awaited=True)
    return made, given, task


def fail_over(made, given, home, other):
    made.submit(other, given, again=True, homes=(made[home].id,), is_awaited=True)
