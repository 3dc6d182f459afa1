"""Stores the finished calls of a large run apart from their caller, so that families stay small.

A family is paged in and out in one step, which must be short. So once a caller's history is long,
or a child has much below it, the step of a call that ends takes a copy of the outcome and stops
being the child's asker. The child notes the place of that step instead, and is neither deleted nor
erased on its own while the step is there (`Partition.is_called_at`). It is deleted with that step.
The step also notes whether a fork may repeat the call, so that no fork has to load the child.

Only the child's parent keeps it in this way. Another caller, which has joined it by its key, just
takes the copy. A redrive ties a child to its parent again.

A finished child is *stored apart* if its caller has at least 256 steps, or if it would make the
family too large. A family of more than 1,024 tasks is never paged out whole, and a long history is
read in portions. The rule looks only at the length of the caller's history and at what is tied to
the child, so it needs no counter that a failover would have to restore. It applies in the commit
that ends the call, which writes both rows anyway.

The step's row is the only record that the child is still needed. Expiry and erasure read it.
Continue-as-new and redrives can therefore drop steps without loading or changing their children. If
a child's retention ends while the step still exists, the leader checks again at growing intervals.
Deleting the step makes it expire at once.

When the parent is deleted, a key still stays for its 24 hours, and a family that was shared or
redriven keeps its own retention. Two ended families that only keep each other expire.
"""

from itertools import islice

from msgspec.structs import replace

from protocols.tasks.messages import OPEN
from protocols.tasks.records import StepSnapshot
from protocols.tasks.rows.partition import Partition
from protocols.tasks.state.resident_tasks import ResidentTasks, keeps_child
from protocols.tasks.state.task import (
    Task,
    steps_of,
    weight_of,
)
from protocols.tasks.state.unrepeatable import unrepeatable
from protocols.tasks.stored.descendants import Descendants

EXAMINED_LIMIT = 16_384
"""A child with more to examine below it counts as not repeatable, so a fork has to confirm it."""


def set_apart(
    store: ResidentTasks,
    partition: Partition,
    caller: Task,
    step: StepSnapshot,
    child: Task,
    most: int,
) -> None:
    """Let an ended child be paged separately from its caller, if the run would be too large.

    A caller and the tasks that are paged with it (its family) should stay below `most` tasks. Each
    of the caller's steps may tie an equal share of `most` to it. A child with unfinished
    descendants stays with its caller.
    """
    if not _is_over(store, child, most / len(steps_of(caller))):
        return
    if not child.is_unasked and store.is_at_rest(child):
        _separate(store, partition, caller, step, child)


def split_off(store: ResidentTasks, partition: Partition, child: Task, most: int) -> int:
    """Copy an ended child's outcome into up to `most` steps that have called it; return how many.

    Those steps then no longer need the child in memory, so that it can be paged out separately.
    """
    if child.is_unasked or not store.is_named(child.id):
        return 0
    count = 0
    askers = list(islice(store.askers[child.id], most)) if store.is_at_rest(child) else []
    for caller_id, place in askers:
        caller = store.tasks.get(caller_id)
        step = None if caller is None else steps_of(caller).by_place.get(place)
        if caller is not None and step is not None and step.state != OPEN:
            _separate(store, partition, caller, step, child)
            count += 1
    return count


def _separate(
    store: ResidentTasks, partition: Partition, caller: Task, step: StepSnapshot, child: Task
) -> None:
    is_repeatable, version = True, child.envelope.version
    if child.steps is not None:
        below = Descendants(partition, store.tasks, (step,))
        is_repeatable = below.read_on(EXAMINED_LIMIT) and not any(unrepeatable([step], below.tasks))
    own = replace(step, is_own=True, child_version=version, is_repeatable=is_repeatable)
    steps_of(caller).change(own)
    store.touch(caller)
    if child.envelope.parent == caller.id:
        child.account = replace(child.account, called_at=step.place)
    else:
        child.account = replace(child.account, is_shared=True)
    if store.unask(child.id, (caller.id, step.place)) and child.id in store.askers:
        store.reshelve((child,), 0)  # This drops the askers that are not steps.


def _is_over(store: ResidentTasks, top: Task, share: float) -> bool:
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
