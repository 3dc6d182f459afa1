"""Reports the tools that a run went on without, because a framework turned their errors into text.

The model is told of such an error, and usually answers anyway. An outage behind it gives the run a
warning. A spent budget also marks the task's result incomplete, unless it is a strict run's own.
That error goes on to the handler, so that the run fails and can be redriven.
"""

from collections.abc import Callable
from functools import partial

from mesh.agent import Gap, StepFailed, current_context
from mesh.agent.context.steps import step_runner_of
from mesh.agent.failures.error_text import shortened, text_of
from mesh.agent.failures.outages import outage_of
from mesh.agent.jobs.children import missing_in
from mesh.agent.masking.redaction import redactor
from mesh.agent.records.step_records import CALL
from mesh.agent.workflow.history import WARNING_LIMIT
from mesh.agent.workflow.step_positions import Branch
from mesh.definitions.replay_rules import Rule
from mesh.integrations.durable import changed_agents, units
from mesh.integrations.durable.contexts.changes import keep_later
from mesh.integrations.durable.failures import causes_of
from mesh.local.errors import BudgetExceeded, Refused, TaskFailed
from mesh.local.ipc.codec import encode_value
from mesh.local.ipc.value_encoding import decode_value

SPENT = "spent budget"
"""The label of the step that records what a result lacks, because a replay skips the tool."""
OnLoop = Callable[[Callable[[], None]], object]


def report(name: str, error: BaseException, on_loop: OnLoop = lambda call: call()) -> None:
    """Reports a tool whose error became text. `on_loop` calls a function on the workflow's loop.

    Raises:
        BaseException: That error itself, if it `ends_run`.
    """
    if ends_run(error):
        raise error
    ctx = current_context()
    step_runner = step_runner_of(ctx)
    if outage := outage_of(error):
        reason = f"the provider {outage.provider} was unavailable"
    elif spent := next(filter(_is_spent_budget, causes_of(error)), None):
        reason = shortened(redactor.clean(f"the budget was spent: {text_of(spent)}"), WARNING_LIMIT)
        _mark_missing(gap := f"{name}: {reason}")
        if step_runner is not None and units.in_unit():
            place = f"{step_runner.branch.next_lane(SPENT).place}0"
            if place not in step_runner.history.steps:
                on_loop(partial(keep_later, step_runner, place, SPENT, encode_value(gap), ""))
    else:
        return
    if step_runner is not None:
        step_runner.history.warn(f"the run went on without {name}, because {reason}")


def ends_run(error: BaseException) -> bool:
    """Returns whether a tool's error shows that a strict run has spent its own budget."""
    ctx = current_context()
    step_runner = step_runner_of(ctx)
    if ctx is None or step_runner is None or not step_runner.stops_as_wrong:
        return False
    spent = next(filter(_is_spent_budget, causes_of(error)), None)
    if isinstance(spent, TaskFailed):  # The message names a child that has a budget of its own.
        return bool(ctx.budget) and f"(task {spent.task})" not in spent.message.partition("\n")[0]
    return spent is not None


def restore(run: Branch) -> None:
    """Notes what an earlier attempt of a run lacked in the tools and nodes that a replay skips.

    That is a tool that it went on without, or a call whose result was incomplete.
    """
    ctx, step_runner = units.workflow()
    for step in changed_agents.steps_in(run):
        if step.label == SPENT:
            _mark_missing(decode_value(step.value))
        missing = missing_in(step) if step.kind == CALL else None
        if missing is not None and step_runner.follows(Rule.GAPS):
            ctx._gaps.note(Gap(task=step.task, skill=step.label, missing=missing))  # noqa: SLF001


def _mark_missing(gap: str) -> None:
    if (ctx := current_context()) is not None and gap not in ctx.missing:
        ctx.missing.append(gap)


def _is_spent_budget(error: BaseException) -> bool:
    is_ours = isinstance(error, Refused | StepFailed | TaskFailed)
    return is_ours and getattr(error, "kind", "") == BudgetExceeded.__name__
