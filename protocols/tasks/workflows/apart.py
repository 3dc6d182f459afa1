"""Stores the finished calls of a large run apart from their caller, so that families stay small.

A family is paged in and out in one step, which must be short. So once a caller's history is long,
or a child has much below it, the step of a call that succeeds takes a copy of the result and stops
being the child's asker. The child notes the place of that step instead, and is neither deleted nor
erased on its own while the step is there (`Partition.is_called_at`). It is deleted with that step.
The step also notes whether a fork may repeat the call, so that no fork has to load the child.

Nothing with an idempotency key is stored apart, because other runs could join it. So such families
form trees, and each belongs to one caller.
"""

from msgspec.structs import replace

from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import CALL, DONE
from protocols.tasks.records import KeptStep
from protocols.tasks.state.steps import steps_of
from protocols.tasks.state.store import TaskStore, keeps_child
from protocols.tasks.state.task import SETTLED, Task
from protocols.tasks.workflows.fork_plan import unrepeatable

STEPS_LIKE_A_TASK = 8
"""Loading this many steps takes about as long as loading one task."""


def set_apart(store: TaskStore, caller: Task, step: KeptStep, child: Task, most: int) -> None:
    """Separate a child whose call has just ended, if its family could reach `most` tasks.

    Each of the caller's steps may tie an equal share of `most` to it.
    """
    asker, steps = (caller.id, step.place), steps_of(caller)
    if (
        child.state != DONE
        or caller.partition == LOCAL
        or tuple(store.askers[child.id]) != (asker,)
    ):
        return
    is_large = child.envelope.parent == caller.id and _is_over(store, child, most / len(steps))
    if is_large and _is_closed(store, child):
        is_repeatable = not any(unrepeatable([step], store.tasks))
        version = child.envelope.version
        steps.change(replace(step, is_own=True, child_version=version, is_repeatable=is_repeatable))
        child.account = replace(child.account, called_at=step.place)
        store.unask(child.id, asker)


def weight_of(task: Task) -> float:
    """Return what it costs to load a task with its steps, counted in tasks."""
    return 1 + len(task.steps or ()) / STEPS_LIKE_A_TASK


def _is_over(store: TaskStore, top: Task, share: float) -> bool:
    """Return whether a task, its steps and the tasks that are tied to it reach a share."""
    left = [top]
    while left:
        task = left.pop()
        share -= weight_of(task)
        if share <= 0:
            return True
        steps = () if task.steps is None else task.steps.by_place.values()
        children = [store.tasks.get(step.child) for step in steps if keeps_child(task, step)]
        left += filter(None, children)
    return False


def _is_closed(store: TaskStore, top: Task) -> bool:
    """Return whether a task and its descendants have all ended, have no key, and can be seen."""
    tasks, seen = [top], {top.id}
    for task in tasks:
        if task.key or task.envelope.stands_for or task.state not in SETTLED:
            return False
        steps = steps_of(task).by_place.values()
        if any(s.kind == CALL and s.source and s.source not in store.tasks for s in steps):
            return False  # A call that it gave up may have had a step that is not repeatable.
        children = [child for child in store.children.get(task.id, ()) if child not in seen]
        seen.update(children)
        tasks += filter(None, map(store.tasks.get, children))
    return True
