"""Which ends of a handler are tried again, and when."""

import pytest
import trio

from mesh.agent import Agent, Backoff, Context, NoRetry, RetryAfter, TaskFailed, WorkflowChanged
from mesh.agent.process.execution import end_with_error
from mesh.local.options import Options
from tests.support.workers.custody import Custody


def failed(state: str) -> TaskFailed:
    return TaskFailed("t", state, "ValueError", "no", 3)


def caused(by: BaseException) -> BaseException:
    error = RuntimeError("could not write")
    error.__cause__ = by
    return error


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (ValueError("no"), "failed"),
        (NoRetry("never"), "rejected"),
        (WorkflowChanged("it did"), "spent"),
        (failed("dead"), "spent"),
        (failed("failed"), "spent"),
        (failed("cancelled"), "failed"),
        (failed("expired"), "failed"),
        (caused(failed("dead")), "spent"),
        (caused(OSError("no")), "failed"),
        (BaseExceptionGroup("both", [OSError("no"), failed("dead")]), "spent"),
        (ExceptionGroup("both", [OSError("no"), ExceptionGroup("in", [failed("dead")])]), "spent"),
        (ExceptionGroup("both", [OSError("no")]), "failed"),
    ],
)
def test_an_error_that_no_retry_helps_ends_its_task(error: BaseException, status: str) -> None:
    assert end_with_error(1, 0, error).status == status


def test_an_error_in_a_circle_is_looked_at_for_so_long() -> None:
    one, other = OSError("one"), OSError("other")
    one.__cause__, other.__cause__ = other, one
    assert end_with_error(1, 0, one).status == "failed"


def test_a_handler_says_when_another_attempt_makes_sense() -> None:
    end = end_with_error(1, 0, RetryAfter(2.5, "429"))
    assert (end.status, end.retry_after_ms) == ("failed", 2500)
    with pytest.raises(ValueError, match="seconds"):
        RetryAfter(-1)


def test_only_the_errors_of_a_backoff_are_tried_again() -> None:
    backoff = Backoff(errors=(OSError,))
    ends = [end_with_error(1, 0, error, backoff) for error in (TimeoutError(), ValueError())]
    assert [end.status for end in ends] == ["failed", "rejected"]


def test_waits_grow_up_to_the_most() -> None:
    assert [Backoff(1, 2, 5).pause(n) for n in (1, 2, 3, 4, 10**9)] == [1, 2, 4, 5, 5]


def test_seconds_alone_are_waits_that_stay_the_same() -> None:
    assert Options().changed({"backoff": 3}).fields()["backoff"] == [3000, 1000, 3000]
    assert Options().changed({"backoff": Backoff(0.5)}).fields()["backoff"] == [500, 2000, 60000]
    assert "backoff" not in Options().fields()


@pytest.mark.parametrize(
    ("backoff", "said"),
    [
        (-1, "backoff: first must not be below zero"),
        (Backoff(growth=0.5), "growth must be from 1"),
        (Backoff(errors=("OSError",)), "errors must be exception classes"),
        ("soon", "backoff='soon' is not a duration"),
    ],
)
def test_a_backoff_that_makes_no_sense_is_refused(backoff: object, said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said):
        Agent("a").skill(name="x", backoff=backoff)(lambda: 1)


def test_callers_do_not_name_errors() -> None:
    with pytest.raises(ValueError, match=r"@agent.skill\(backoff"):
        Options().changed({"backoff": Backoff(errors=(OSError,))}).fields()


@pytest.mark.parametrize(
    ("member", "status", "pause"),
    [
        (NoRetry("why"), "rejected", 0),
        (ValueError("why"), "rejected", 0),
        (RetryAfter(2, "why"), "failed", 2000),
    ],
)
def test_a_group_counts_as_its_gravest_member(member, status, pause) -> None:
    group = ExceptionGroup("all", [OSError("beside it"), ExceptionGroup("inner", [member])])
    end = end_with_error(1, 0, group, Backoff(errors=(OSError,)))
    assert (end.status, end.retry_after_ms, end.error_kind) == (
        status,
        pause,
        type(member).__name__,
    )
    assert end.error_message.startswith("why\n")
    assert "beside it" in end.error_message


@pytest.mark.parametrize("named", [OSError, ExceptionGroup])
def test_a_policy_may_name_a_group_or_its_members(named) -> None:
    group = ExceptionGroup("all", [OSError()])
    assert end_with_error(1, 0, group, Backoff(errors=(named,))).status == "failed"


def test_groups_retry_neither_a_final_step_nor_its_workflow() -> None:
    tries = []

    async def charge() -> None:
        tries.append(1)
        raise ExceptionGroup("all", [OSError(), NoRetry("declined")])

    async def flow(ctx: Context) -> None:
        async with trio.open_nursery():
            await ctx.step(charge)

    end = trio.run(Custody(flow).attempt)
    assert (end.status, end.error_kind, tries) == ("spent", "StepFailed", [1])
    assert end.error_message.startswith("charge: NoRetry: declined")
