"""Stops a replay whose agent has changed so that it would pass by what is on record.

A run's steps are found by name (`units.py`), so to a changed agent they look as if they had never
happened. These checks come before new work, and never touch a unit that is on record.
"""

import re
from collections.abc import Callable
from typing import NoReturn

from mesh.agent import WorkflowChanged
from mesh.agent.records.step_records import ASK, CALL, LABEL_LIMIT
from mesh.agent.workflow.step_positions import Branch
from mesh.integrations.durable import units
from mesh.local.messages import KeptStep


def check_name(run: Branch, name: str, operation: str, is_tool: Callable[[str], bool]) -> None:
    """Stops a run that is on record under another agent's name, because it would begin again.

    If that run has neither called a tool nor asked a question, this is an ordinary difference.

    Args:
        run: The lane of the run.
        name: The name of the agent that starts it.
        operation: What follows that name in the label of the run's first step.
        is_tool: Whether a label is that of a tool call.
    """
    steps, other = steps_in(run), ""
    is_own_unit = re.compile(rf"{re.escape(run.place)}@\w+\.0").fullmatch
    for step in steps:
        if operation in step.label and is_own_unit(step.place):
            other = step.label.rpartition(operation)[0]
            # A long label has lost its beginning.
            if name == other or (len(step.label) == LABEL_LIMIT and name.endswith(other)):
                return
    if not other:
        return
    difference = (
        f"the workflow runs the agent {name}, and a run of the agent {other} is on record there"
    )
    if any(step.kind in (ASK, CALL) or is_tool(step.label) for step in steps):
        stop(
            f"{difference}, whose tool calls and questions would be repeated: give the agent "
            "the same name= in every attempt"
        )
    try:
        units.workflow()[1].history.differs(difference)
    except WorkflowChanged as error:
        units.workflow()[1].fail(error)


def steps_in(lane: Branch) -> list[KeptStep]:
    """Returns the recorded steps in and below a lane, if an earlier attempt has begun it."""
    history = units.workflow()[1].history
    if not history.was_begun(lane.place.removesuffix(".")):
        return []
    return [step for place, step in history.steps.items() if place.startswith(lane.place)]


def stop(difference: str) -> NoReturn:
    """Ends the attempt with `WorkflowChanged`, whatever the framework makes of that error."""
    step_runner = units.workflow()[1]
    step_runner.fail(step_runner.history.changed(difference))
