"""Which steps a fork of a run inherits, and which it takes again. Nothing is changed here.

A fork inherits a state that the original could have been in just before the chosen step ended. That
is the history up to there, and those steps that ended later but cannot depend on the chosen one.

Invariants:
    forks-inherit-the-past: no inherited step follows the chosen step in its handler, or follows a
        call that the fork has to make again.
    undone-is-not-inherited: a fork inherits nothing from a run whose undo steps may have run.
"""

import re
from collections.abc import Iterator, Mapping
from itertools import takewhile

from protocols.errors import Refused
from protocols.tasks.lifecycle.redrive_plan import may_have_undone, path_of
from protocols.tasks.messages import BEGIN, CALL, DONE, NOTE, OPEN, UNDO
from protocols.tasks.records import KeptStep
from protocols.tasks.state.steps import Steps, is_fresh, is_stray, is_undo, steps_of
from protocols.tasks.state.task import Task

_PART_OF_A_STEP = re.compile(r"(.*)#[rtp]\d+")
"""The place of a pause before a retry, of a retry, or of parts that were read from a call."""


def split_history(task: Task, place: str) -> tuple[list[KeptStep], list[KeptStep]]:
    """Return the steps that a fork from a place inherits, in their order, and the other ones.

    The place may also be that of a `gather`, a `map` or a framework's run, which has steps below.

    Raises:
        Refused: UnknownStep, or NotForkable.
    """
    steps = steps_of(task)
    history = [step for step in steps.history(0) if _is_forward(step.place)]
    if not any(_is_at(step.place, place) for step in history):
        raise Refused(
            "UnknownStep",
            f"it has no step at place {place!r} to start from: `mesh steps {task.id}` lists them",
        )
    chosen = steps.by_place.get(place)
    if chosen is not None and chosen.is_withdrawn and UNDO not in steps.ended:
        raise Refused(
            "NotForkable",
            f"it stopped waiting for the step at place {place}, and a fork would do the same: fork "
            "from the race, the timeout or the failure that made it stop",
        )
    inherited = {step.place: step for step in _past(task, steps, place)}
    kept = [step for step in inherited.values() if _can_stand(step, inherited)]
    if kept and (any(map(is_undo, steps.by_place)) or may_have_undone(task, steps)):
        raise Refused(
            "NotForkable",
            "its undo steps have run, so a fork would count undone work as done: fork it from its "
            "first step, or submit it as a new task",
        )
    places = {step.place for step in kept}
    others = [step for step in history if step.place not in places]
    _check_calls(kept, others)
    return kept, others


def _past(task: Task, steps: Steps, place: str) -> Iterator[KeptStep]:
    """Yield the ended steps that cannot depend on the step at a place."""
    path = dict(path_of(place))

    def is_later(step: KeptStep) -> bool:
        theirs = path_of(step.place)
        return _is_at(step.place, place) or any(n > path.get(branch, n) for branch, n in theirs)

    def is_earlier(step: KeptStep) -> bool:
        return any(number < path.get(branch, 0) for branch, number in path_of(step.place))

    def is_before_cut(step: KeptStep) -> bool:
        was_stopped = step.state != DONE and 0 < task.settled_wall <= step.ended_wall_ns
        return _is_forward(step.place) and not (was_stopped or is_later(step))

    ended = [steps.by_place[each] for each in steps.ended]
    before = list(takewhile(is_before_cut, ended))
    yield from before
    rest = ended[len(before) :]
    for step in rest:
        is_good = step.state == DONE and not step.is_withdrawn and _is_forward(step.place)
        is_beside = step.begun_wall_ns < rest[0].ended_wall_ns
        if is_good and not is_later(step) and (is_beside or is_earlier(step)):
            yield step


def _can_stand(step: KeptStep, inherited: Mapping[str, KeptStep]) -> bool:
    """A fresh call belongs to its attempt, and a part of a step goes where that step goes."""
    part = _PART_OF_A_STEP.fullmatch(step.place)
    owner = part[1] if part else step.place
    return owner in inherited and not is_fresh(owner)


def _check_calls(inherited: list[KeptStep], others: list[KeptStep]) -> None:
    """Refuse to replace a child with which the handler went on, because it may have used its id."""
    reached: dict[str, int] = {}
    for step in inherited:
        for branch, number in path_of(step.place):
            reached[branch] = max(number, reached.get(branch, 0))
    for step in others:
        is_called_again = step.kind == CALL and not (step.is_withdrawn or is_fresh(step.place))
        if is_called_again and any(n < reached.get(branch, 0) for branch, n in path_of(step.place)):
            how = "has not ended" if step.state == OPEN else "did not succeed"
            raise Refused(
                "NotForkable",
                f"the earlier call of {step.label} at place {step.place} {how}, so a fork cannot "
                f"inherit the steps that follow it: fork from place {step.place}",
            )


def unrepeatable(steps: list[KeptStep], tasks: Mapping[str, Task]) -> Iterator[str]:
    """Describe the functions that must not run twice, among these steps and in their children."""
    waiting = [("", steps)]
    seen: set[str] = set()
    for where, its_steps in waiting:
        for step in its_steps:
            is_apart = step.child_version is not None
            if (is_apart or _is_forward(step.place)) and not is_repeatable(step):
                yield f"{'a step of ' * is_apart}{step.label} at place {step.place}{where}"
            is_tied = step.kind == CALL and not is_apart
            child = tasks.get(step.child or step.source) if is_tied else None
            if child is not None and child.id not in seen:
                seen.add(child.id)
                waiting.append((f" of task {child.id}", [*steps_of(child).by_place.values()]))


def is_repeatable(step: KeptStep) -> bool:
    """Return whether a step may run a second time."""
    if step.kind == NOTE and step.is_repeatable is None:
        # Earlier releases recorded the beginning only of a function that is not repeatable.
        return step.begun_wall_ns == step.ended_wall_ns
    return step.kind != BEGIN if step.is_repeatable is None else step.is_repeatable


def _is_forward(place: str) -> bool:
    return not (place == UNDO or is_undo(place) or is_stray(place))


def _is_at(place: str, chosen: str) -> bool:
    return place == chosen or (place.startswith(chosen) and place[len(chosen)] in ".#!")
