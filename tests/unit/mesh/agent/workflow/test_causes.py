"""Which steps are behind the error that ended a handler."""

import pytest
import trio

from mesh.agent.workflow.failure_causes import FailureCauses
from mesh.agent.workflow.step_positions import Branch


@pytest.mark.parametrize(
    ("kind", "places"),
    [
        (TimeoutError, ["1"]),
        (trio.TooSlowError, ["1"]),
        (type("TimeoutError", (Exception,), {}), []),
    ],
)
def test_only_the_error_of_an_event_loop_stands_for_its_time_limit(kind, places) -> None:
    causes = FailureCauses()
    causes.timed_out(["1"], Branch())
    assert causes.of(kind()) == (places, "")
