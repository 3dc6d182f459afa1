"""Redrives of workflows whose last attempt did not say which steps made it fail.

An earlier release stored no such report, and its workers send none.
"""

import pytest

from protocols.tasks import commands
from protocols.tasks.messages import BEGIN, Step
from tests.support.tasks.handlers import Handler, begin, note, workflow


def redriven(steps: list[Step], error_kind: str, is_restarted: bool) -> tuple[Handler, str]:
    """Fail a run after these steps, and redrive it. Return why that was refused, if it was."""
    made, handler = begin(workflow())
    for step in steps:
        handler.keep(step)
    handler.end("spent", error_kind=error_kind)
    if is_restarted:
        made.crash("a")
        made.start("a")
        made.run()
    refused = made["a"].request(commands.RedriveTasks(1, (handler.task,))).refused
    return handler, "".join(reason for _, reason in refused)


def failed(place: str) -> Step:
    return note(place, state="failed")


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize(
    ("steps", "error_kind", "kept"),
    [
        ([note("1"), failed("2")], "StepFailed", ["1"]),
        ([failed("1"), note("2"), failed("3")], "StepFailed", ["1", "2"]),
        ([failed("1"), note("2")], "KeyError", ["1", "2"]),
        ([failed("1.1.1"), note("1.2.1"), failed("1.3.1")], "StepFailed", ["1.2.1"]),
        ([failed("1.1.1"), note("1.1.2"), failed("1.2.1")], "StepFailed", ["1.1.1", "1.1.2"]),
        ([failed("1.1.1"), note("1.2.1"), failed("2")], "StepFailed", ["1.1.1", "1.2.1"]),
        ([note("1"), failed("=pay")], "StepFailed", ["1"]),
        ([failed("=card"), note("1"), failed("2")], "StepFailed", ["=card", "1"]),
        ([failed("=card"), failed("=invoice")], "StepFailed", ["=card"]),
        ([Step("1", BEGIN, "charge")], "OutcomeUnknown", ["1"]),
    ],
    ids=[
        "last step", "caught failure", "bug", "branches", "caught in a branch",
        "caught after branches", "keyed", "caught keyed", "keyed fallback", "unknown outcome",
    ],
)  # fmt: skip
def test_only_failures_after_which_nothing_was_done_are_retried(
    steps, error_kind, kept, is_restarted
) -> None:
    handler, reason = redriven(steps, error_kind, is_restarted)
    assert reason == ""
    handler.again()
    assert [step.place for step in handler.recall().steps] == kept


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize(
    "steps",
    [
        [note("1"), failed("2"), note("3")],
        [note("1"), failed("2"), note("3.1.1")],
        [note("1"), failed("2.1.1"), note("2.2.1"), note("3")],
        [note("1"), failed("2"), note("=unbook")],
        [note("1"), failed("=pay"), note("2")],
        [note("=book"), failed("=pay"), note("=unbook")],
    ],
    ids=["step", "branch", "after branches", "keyed undo", "keyed failure", "both keyed"],
)
def test_a_run_that_went_on_after_the_failure_that_ended_it_is_refused(steps, is_restarted) -> None:
    _, reason = redriven(steps, "StepFailed", is_restarted)
    assert "undone" in reason
