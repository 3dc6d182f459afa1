"""A new leader tells an attempt that runs the undo steps from one that keeps them waiting."""

import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.messages import BEGIN, UNDO, Step
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import hanging, raw, spec


@pytest.mark.parametrize("runs_undo_steps", [False, True])
def test_a_new_leader_stops_only_an_attempt_that_does_not_run_the_undo_steps(runs_undo_steps):
    made = founded(hanging)
    made.lead("a", 0)
    (task,) = made.submit("a", spec("flow", key=made.key_in(0)))
    attempt = Attempt(made, task)
    attempt.begin(Step(UNDO, BEGIN, UNDO, raw(None)))
    made.cancel("a", task)
    if runs_undo_steps:
        assert attempt.history()[UNDO].state != "open"
    made.lead("b", 0)
    made.run(30 * SECOND_NS)
    assert len(made.view(task).history) == (1 if runs_undo_steps else 2)
