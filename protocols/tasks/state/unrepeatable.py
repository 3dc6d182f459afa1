"""Finds the steps that must not run twice, before a fork or a new use of a key repeats them."""

from collections.abc import Iterator, Mapping

from protocols.tasks.messages import BEGIN, CALL, NOTE, UNDO
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.steps import is_stray, is_undo
from protocols.tasks.state.task import Task, steps_of


def unrepeatable(
    steps: list[StepSnapshot], tasks: Mapping[str, Task], *, but_keyed: bool = False
) -> Iterator[str]:
    """Yield a description of each step that must not run twice, in these steps and below them.

    `but_keyed` leaves out the calls that have a key of their own, which protects their steps.
    """
    waiting = [("", steps)]
    seen: set[str] = set()
    for where, its_steps in waiting:
        for step in its_steps:
            if but_keyed and step.kind == CALL and step.place.startswith("="):
                continue
            is_apart = step.child_version is not None
            if not is_repeatable(step) and (is_apart or is_forward(step.place)):
                yield f"{'a step of ' * is_apart}{step.label} at place {step.place}{where}"
            is_tied = step.kind == CALL and not is_apart
            child = tasks.get(step.child or step.source) if is_tied else None
            if child is not None and child.id not in seen and not (but_keyed and child.key):
                seen.add(child.id)
                waiting.append((f" of task {child.id}", [*steps_of(child).by_place.values()]))


def is_repeatable(step: StepSnapshot) -> bool:
    """Return whether a step is safe to run a second time, as in a fork.

    A step that does not state this is safe unless its start was recorded before it ran.
    """
    if step.kind == NOTE and step.is_repeatable is None:
        # Earlier releases recorded the beginning only of a function that is not repeatable.
        return step.begun_wall_ns == step.ended_wall_ns
    return step.kind != BEGIN if step.is_repeatable is None else step.is_repeatable


def is_forward(place: str) -> bool:
    """Return whether a place belongs to the handler's own work, and not to undoing it."""
    return not (place == UNDO or is_undo(place) or is_stray(place))
