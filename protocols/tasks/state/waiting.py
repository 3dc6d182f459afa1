"""Says in words what a task is waiting for, and which of its steps a lookup shows."""

from itertools import islice

from protocols.tasks.messages import ACQUIRE, ASK, BEGIN, CALL, RECEIVE, REST, SLEEP, UNDO
from protocols.tasks.parameters import CALLS_CHECKED, STEPS_SHOWN
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.steps import is_undo
from protocols.tasks.state.task import UNFINISHED, Task

AWAITED = {
    CALL: "the call of",
    BEGIN: "the step",
    SLEEP: "the end of a",
    ASK: "an answer to:",
    RECEIVE: "a message",
    REST: "the chain",
    ACQUIRE: "its actor's key:",
}
"""The words that come before its label when an awaited step is described."""


def awaits(task: Task) -> str:
    """Describe the steps that an unfinished task waits for, or return "" if there are none.

    For a stand-in, describe the task that it stands for instead.
    """
    if task.envelope.stands_for and task.state in UNFINISHED:
        turn = task.bounds.turn
        what = "which has its key" if turn is None else f"a call of the actor {turn.address.name}"
        return f"the task {task.envelope.stands_for}, {what}"
    awaited = awaited_steps(task)
    if not awaited:
        return "its undo steps" if task.ending is not None and task.state in UNFINISHED else ""
    first = awaited[0]
    more = f", and {len(awaited) - 1} more" if len(awaited) > 1 else ""
    words = AWAITED.get(first.kind, first.kind)
    if first.kind == SLEEP and first.label.startswith("retry of "):
        words = "the next"
    elif first.kind == BEGIN and is_undo(first.place):
        words = "the undo step"
    return f"{words} {first.label}".rstrip() + more


def awaited_steps(task: Task) -> list[StepSnapshot]:
    """Return the open steps that an undecided task waits for."""
    steps = task.steps
    if steps is None or task.state not in UNFINISHED:
        return []
    places = [place for place in steps.awaited if place in steps.open] or list(steps.open)
    return [steps.by_place[place] for place in places if place != UNDO]


def shown_places(task: Task) -> tuple[str, ...]:
    """Return the places of the steps that a task's view shows, or none if it shows them all.

    Of a long history, these are the newest steps and the awaited ones.
    """
    steps = task.steps
    if steps is None or len(steps) <= STEPS_SHOWN:
        return ()
    awaited = [step.place for step in awaited_steps(task)[:CALLS_CHECKED]]
    return tuple(dict.fromkeys([*islice(reversed(steps.by_place), STEPS_SHOWN), *awaited]))
