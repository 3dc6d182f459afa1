"""The checker of concurrency limits excuses only what the guarantees do."""

from contextlib import nullcontext

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS
from protocols.tasks.events import AttemptsFailed, Settled, TasksSettled
from protocols.wire import encode
from simulations.checkers.tasks.limits import LimitsHold
from simulations.workloads.limits import LimitedWork
from simulations.world.world import Violation
from tests.unit.simulations.checkers.stage import Stage


def work(task, is_start=True):
    return LimitedWork("crunch", "customer", task, 2, is_start, is_audit=False)


def ended(attempt, status="lost"):
    return AttemptsFailed(b"", (("a", attempt, status, "", True),))


@pytest.mark.parametrize(
    ("events", "is_allowed"),
    [
        ([ended(2), work("c")], True),
        ([work("c")], False),
        ([work("c"), ended(2)], False),
        ([ended(1), work("c")], False),
        ([ended(2, "timeout"), work("c")], False),
    ],
)
def test_a_third_task_may_start_only_after_an_attempt_was_given_up(events, is_allowed):
    stage, nothing = Stage(LimitsHold), msgspec.Raw(encode(None))
    for event in (work("a"), work("b"), *events):
        stage.tell(event)
        stage.world.run(MILLISECOND_NS)
    for task in "abc":
        done = Settled(task, "done", nothing, "", "", 2, False, b"", -1, 0)
        stage.tell(work(task, is_start=False), TasksSettled((done,)))
    with nullcontext() if is_allowed else pytest.raises(Violation, match="within-concurrency"):
        stage.finish()
