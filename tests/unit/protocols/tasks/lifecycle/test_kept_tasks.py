"""Tasks that ended are kept while a step names them, and what goes on keeps what it had."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands
from protocols.tasks.messages import Outcome
from tests.support.tasks.handlers import Handler, begin, call, timed, workflow
from tests.support.tasks.mesh import Mesh, raw
from tests.support.tasks.stores import in_both_stores


def end(made: Mesh, task: str, status: str = "ok") -> None:
    """Ends the current attempt at a task."""
    made.run(20 * MILLISECOND_NS)
    attempt = made["a"].view(task).history[-1]
    outcome = Outcome(task, attempt.attempt, status, raw(1), 1000)
    made.by_id[attempt.peer].end((made["a"].id, task, attempt.attempt), outcome)
    made.run(5 * MILLISECOND_NS)
    made["a"].tasks.check()


def test_a_workflow_that_began_anew_keeps_its_state_before_its_first_step() -> None:
    made, handler = begin(workflow())
    made.run(5 * MILLISECOND_NS)
    handler.end("anew", [1, "state"])
    made.run(20 * MILLISECOND_NS)
    handler.keep(timed("1", "sleep", 100))
    handler.end("away", ["1"])
    made.run(SECOND_NS)
    (job,) = handler.peer.running.values()
    assert (job.attempt, job.state) == (3, raw([1, "state"]))


def test_a_task_that_ended_stays_with_the_step_that_names_it_by_its_key() -> None:
    made, handler = begin()
    first = handler.keep(call("~x.0", key="k")).steps[0].task
    end(made, first)
    handler.end()
    made["a"].tasks.check()
    (other,) = made["a"].submit(commands.TaskSpec("echo", raw(2)))
    second = Handler(made, made["a"], other)
    second.again()
    assert second.keep(call("~x.0", key="k")).steps[0].task == first
    made["a"].tasks.check()
    second.end()
    made["a"].tasks.check()


def test_what_a_child_left_running_is_kept_once() -> None:
    made, handler = begin()
    child = Handler(made, made["a"], handler.keep(call("~x.0")).steps[0].task)
    child.again()
    left = child.keep(call("~y.0")).steps[0].task
    end(made, child.task)
    end(made, left)
    handler.end()
    made["a"].tasks.check()


@pytest.mark.parametrize("is_workflow", [False, True])
@in_both_stores
def test_a_redriven_child_goes_on_after_a_restart_though_its_parent_had_failed(
    is_workflow: bool,
) -> None:
    made, handler = begin(*[workflow()] * is_workflow)
    child = handler.keep(call("~x.0", retries=1)).steps[0].task
    end(made, child, "failed")
    made.run(SECOND_NS)
    end(made, child, "failed")
    handler.end("spent")
    assert {made["a"].view(each).state for each in (handler.task, child)} == {"dead"}
    made["a"].request(commands.RedriveTasks(1, (child,)))
    made.crash("a")
    made.start("a")
    made.run(SECOND_NS)
    made["a"].tasks.check()
    assert made["a"].view(child).state == "running"
