"""Stores the finished calls of a large run apart from their caller, so that families stay small.

A family is paged in and out in one step, which must be short. So once a caller's history is long,
or a child has much below it, the step of a call that succeeds takes a copy of the result and stops
being the child's asker. The child notes the place of that step instead, and is neither deleted nor
erased on its own while the step is there (`Partition.is_called_at`). It is deleted with that step.
The step also notes whether a fork may repeat the call, so that no fork has to load the child.

Only what can never change again is stored apart. Another run could join a task with an idempotency
key, and a redrive could reopen a failed one. So such families form trees, each below one caller.
"""

from msgspec.structs import replace

from protocols.tasks.lifecycle.redrive_plan import has_undo_left
from protocols.tasks.messages import DONE
from protocols.tasks.records import KeptStep
from protocols.tasks.replication.partition import Partition
from protocols.tasks.state.steps import children_apart, steps_of, weight_of
from protocols.tasks.state.store import TaskStore, keeps_child
from protocols.tasks.state.task import DEAD, FAILED, SETTLED, Task
from protocols.tasks.stored.reading import paged_out_children
from protocols.tasks.workflows.fork_plan import unrepeatable


def set_apart(
    store: TaskStore, partition: Partition, caller: Task, step: KeptStep, child: Task, most: int
) -> None:
    """Separate a child whose call has just ended, if its family could reach `most` tasks.

    Each of the caller's steps may tie an equal share of `most` to it.
    """
    asker, steps = (caller.id, step.place), steps_of(caller)
    if child.state != DONE or tuple(store.askers[child.id]) != (asker,):
        return
    is_large = child.envelope.parent == caller.id and _is_over(store, child, most / len(steps))
    if is_large and _is_closed(store, partition, child):
        is_repeatable = not any(unrepeatable([step], store.tasks))
        version = child.envelope.version
        steps.change(replace(step, is_own=True, child_version=version, is_repeatable=is_repeatable))
        child.account = replace(child.account, called_at=step.place)
        store.unask(child.id, asker)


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


def _is_closed(store: TaskStore, partition: Partition, top: Task) -> bool:
    """Return whether a task and all its descendants have ended for good, and none has a key."""
    tasks, seen = [top], {top.id}
    for task in tasks:
        is_shared = (task.key or task.envelope.stands_for) and task.bounds.turn is None
        if is_shared or not _is_final(task):
            return False
        if task.steps is not None and _has_unseen_child(partition, task):
            return False
        children = [child for child in store.children.get(task.id, ()) if child not in seen]
        seen.update(children)
        tasks += filter(None, map(store.tasks.get, children))
    return True


def _is_final(task: Task) -> bool:
    """Return whether a task has ended, and cannot be redriven by itself."""
    has_failed = task.state == DEAD or (task.state == FAILED and task.envelope.is_workflow)
    return task.state in SETTLED and not (has_failed or has_undo_left(task))


def _has_unseen_child(partition: Partition, task: Task) -> bool:
    """Return whether a child is paged out that is not known to be closed."""
    apart = children_apart(task)
    return any(child not in apart for child in paged_out_children(partition, task.id))
